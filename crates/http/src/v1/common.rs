//! Members that the routes of several services share: names, receipts and conditions.

use trine_protocol::limits::{NAME_BYTES_MAX, TTL_MS_MAX};
use trine_protocol::lock::IfToken;
use trine_protocol::queue::{QueueReceipt, Receipt};

use crate::receipt;

use super::form::{Asked, FLAG, Form, NUMBER, POSITIVE, nonempty, plain};
use super::input::{Input, pair};
use super::json::Encoding;
use super::shape::{Kind, Pattern};

pub(super) const NAME: Form = nonempty(NAME_BYTES_MAX);
pub(super) const TTL_MS: Form = plain(Kind::Integer { min: 1, max: TTL_MS_MAX as i64 });
pub(super) const QUEUE: Form = NAME.about("Name of the queue.");
pub(super) const LOCK: Form = NAME.about("Name of the lock.");
pub(super) const TOKEN: Form = POSITIVE.about("The fencing token of the grant.");
pub(super) const ID: Form = NUMBER.about("The message's id, unique in its partition.");
pub(super) const PARTITION: Form = NUMBER.about("The partition, if the queue has several.");
pub(super) const ATOMIC: Form = FLAG.about("All or nothing: one refusal fails the request. Needs a single partition.");
pub(super) const IF_DELIVERY: Asked<QueueReceipt> =
    DELIVERY.about("Only while this delivery could be acknowledged; otherwise `StaleReceipt`.");
pub(super) const IF_TOKEN: Asked<IfToken> =
    GRANT.about("Only while this grant is active; otherwise `StaleToken` or `LockNotHeld`.");

/// A version, or a position in a queue.
pub(super) const PAIR: Form = plain(Kind::Pattern(&Pattern {
    regex: r"^[0-9]{1,19}\.[0-9]{1,19}$",
    fits: |text| pair(text).is_some(),
    expected: "a string from an earlier answer, such as \"12.0\"",
}));

/// As on the command line, it ends with the number of the partition if the node chose one.
pub(super) const RECEIPT: Form = plain(Kind::Pattern(&Pattern {
    regex: "^(0|[1-9a-f][0-9a-f]{0,15})-(0|[1-9a-f][0-9a-f]{0,15})(#([1-5]?[0-9]|6[0-3]))?$",
    fits: |text| receipt::read_in("", text).is_some(),
    expected: "the receipt of a delivery, such as \"a-c\"",
}))
.about("Names one delivery of a message.");

requests! {
    pub(super) OF_QUEUE = QueueRequest(queue: String) { *queue: QUEUE };
    pub(super) DELIVERY = QueueReceipt(delivery: QueueReceipt) {
        queue: QUEUE;
        receipt: RECEIPT => delivery.receipt = read_receipt(receipt, &mut delivery.queue);
    };
    GRANT = LockToken(grant: IfToken) { lock: LOCK; token: TOKEN };
}

/// Reads a receipt. If it names a partition, `queue` becomes the name of that.
pub(super) fn read_receipt(text: String, queue: &mut String) -> Receipt {
    let delivery = receipt::read_in(queue, &text).expect("the schema requires a receipt that fits");
    *queue = delivery.queue;
    delivery.receipt
}

/// On a call stream, `check` also accepts [`RAW`].
const ENCODINGS: Kind = Kind::Choice { name: "Encoding", words: &["text", "json", "base64"] };
pub(super) const RAW: &str = "raw";

requests! {
    ENCODING_MEMBER = Encoded(encoding: String) {
        *encoding?: plain(ENCODINGS), "The form of data in the answer; by default `text`. What is not JSON comes as text, \
            what is not UTF-8 as base64.";
    };
}

/// `..ENCODING` gives a request the member `encoding`. Its value goes to the writer of the answer, not to a handler.
pub(super) const ENCODING: Form<ForWriter> = Form::new(ENCODING_MEMBER.kind, ForWriter);

#[derive(Clone, Copy)]
pub(super) struct ForWriter;

impl Form<ForWriter> {
    pub(super) fn fill<T>(self, _: &mut Input, _: &mut T) {}
}

pub(super) fn encoding(request: &mut Input) -> Encoding {
    match ENCODING_MEMBER.parse(request).as_str() {
        "json" => Encoding::Json,
        "base64" => Encoding::Base64,
        RAW => Encoding::Raw,
        _ => Encoding::Text,
    }
}
