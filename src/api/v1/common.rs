//! Members that the routes of several services share: names, data, receipts and conditions.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use trine_protocol::limits::{NAME_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX};
use trine_protocol::lock::IfToken;
use trine_protocol::queue::QueueReceipt;

use crate::api::http::reply::Failure;
use crate::api::receipt;

use super::input::Input;
use super::json::Json;
use super::shape::{Kind, Member, NUMBER, POSITIVE, Pattern, Rule, Shape, Words, name, optional, required, words};

pub(super) const NAME: Kind = name(NAME_BYTES_MAX);
pub(super) const TTL_MS: Kind = Kind::Integer { min: 1, max: TTL_MS_MAX as i64 };
pub(super) const QUEUE: Member = required("queue", NAME, "Name of the queue.");
pub(super) const LOCK: Member = required("lock", NAME, "Name of the lock.");
pub(super) const TOKEN: Member = required("token", POSITIVE, "The fencing token of the grant.");
pub(super) const ID: Member = required("id", NUMBER, "The message's id, unique in its partition.");
pub(super) const PARTITION: Member = optional("partition", NUMBER, "The partition, if the queue has several.");
pub(super) const FAILED: Member = required("failed", NUMBER, "How many results have `error`.");
pub(super) const ATOMIC: Member =
    optional("atomic", Kind::Flag, "All or nothing: one refusal fails the request. Needs a single partition.");
pub(super) const OF_QUEUE: Shape = Shape::new("QueueRequest", &[&[QUEUE]]);

/// The body of a message, or a cached value.
pub(super) const DATA: Kind = Kind::Object(
    &Shape::new(
        "Data",
        &[&[
            optional("text", Kind::Text, "A text, stored as UTF-8."),
            optional("json", Kind::Json, "Any JSON, stored as it was written."),
            optional("base64", Kind::Base64, "Any bytes."),
        ]],
    )
    .with(Rule::ExactlyOne),
);

pub(super) fn data(input: &mut Input, name: &str) -> Result<Bytes, Failure> {
    let given = |data: &mut Input| ["text", "json", "base64"].iter().find_map(|form| data.bytes_if(form));
    let bytes = input.part(name).and_then(given).unwrap_or_default();
    if bytes.len() > VALUE_BYTES_MAX { Err(Failure::TooLarge { bytes_max: VALUE_BYTES_MAX }) } else { Ok(bytes) }
}

/// How a client wants to get data.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Text,
    Json,
    Base64,
}

const ENCODINGS: Words<Encoding> =
    words!("Encoding": Encoding::Text => "text", Encoding::Json => "json", Encoding::Base64 => "base64");
pub(super) const ENCODING: Member = optional(
    "encoding",
    ENCODINGS.kind,
    "The form of data in the answer; by default `text`. What is not JSON comes as text, what is not UTF-8 as base64.",
);

impl Encoding {
    pub(super) fn read(input: &mut Input) -> Self {
        input.choice("encoding", &ENCODINGS).unwrap_or(Self::Text)
    }

    pub(super) fn show(self, bytes: &[u8]) -> Json {
        match (self, std::str::from_utf8(bytes)) {
            (Self::Base64, _) | (_, Err(_)) => Json::new().text("base64", &STANDARD.encode(bytes)),
            (Self::Text, Ok(text)) => Json::new().text("text", text),
            (Self::Json, Ok(text)) => match serde_json::from_str(text) {
                Ok(json) => Json::new().raw("json", json),
                Err(_) => Json::new().text("text", text),
            },
        }
    }
}

/// As on the command line, it ends with the number of the partition if the node chose one.
pub(super) const RECEIPT_TEXT: Kind = Kind::Pattern(&Pattern {
    regex: "^(0|[1-9a-f][0-9a-f]{0,15})-(0|[1-9a-f][0-9a-f]{0,15})(#([1-5]?[0-9]|6[0-3]))?$",
    fits: |text| receipt::read_in("", text).is_some(),
    expected: "the receipt of a delivery, such as \"a-c\"",
});
pub(super) const RECEIPT: Member = required("receipt", RECEIPT_TEXT, "Names one delivery of a message.");
pub(super) const DELIVERY: Kind = Kind::Object(&Shape::new("QueueReceipt", &[&[QUEUE, RECEIPT]]));

/// Reads `queue` and `receipt`.
pub(super) fn delivery(input: &mut Input) -> QueueReceipt {
    receipt::read_in(&input.text("queue"), &input.text("receipt")).expect("the shape demands a receipt that fits")
}

pub(super) const IF_DELIVERY: Member =
    optional("if_delivery", DELIVERY, "Only while this delivery could be acknowledged; otherwise `StaleReceipt`.");

pub(super) fn if_delivery(input: &mut Input) -> Option<QueueReceipt> {
    input.part("if_delivery").map(delivery)
}

pub(super) const IF_TOKEN: Member = optional(
    "if_token",
    Kind::Object(&Shape::new("LockToken", &[&[LOCK, TOKEN]])),
    "Only while this grant is active; otherwise `StaleToken` or `LockNotHeld`.",
);

pub(super) fn if_token(input: &mut Input) -> Option<IfToken> {
    input.part("if_token").map(|grant| IfToken { lock: grant.text("lock"), token: grant.number("token") })
}

/// A version, or a position in a queue.
pub(super) const PAIR: Kind = Kind::Pattern(&Pattern {
    regex: r"^[0-9]{1,19}\.[0-9]{1,19}$",
    fits: |text| pair(text).is_some(),
    expected: "a string from an earlier answer, such as \"12.0\"",
});

pub(super) fn pair(text: &str) -> Option<(u64, u64)> {
    let number = |text: &str| text.parse().ok().filter(|_| text.len() <= 19 && !text.starts_with('+'));
    let (first, second) = text.split_once('.')?;
    Some((number(first)?, number(second)?))
}
