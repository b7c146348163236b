//! Requests that name deliveries by their receipts.

use trine_protocol::queue::{GiveBack, Receipt};

use crate::rules::Rules;

/// A receipt that no delivery has, which marks a `GiveBack` if it comes first.
///
/// A `Receive` can have a name (`attempt`). A retry with the same name then returns the same deliveries. If the answer
/// to such a receive reaches no client, the node gives its deliveries back with this mark. They stay in flight if there
/// was a retry, because the client may have got them from that one.
pub const ONLY_UNREPEATED: Receipt = Receipt { id: u64::MAX, token: u64::MAX };

/// The acknowledgement of one message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) receipt: Receipt,
    /// It is for the message, whoever has its newest delivery. SQS deletes by an old receipt handle in this way.
    pub(crate) any_delivery: bool,
}

impl Acknowledgement {
    pub(crate) fn decode(receipt: Receipt, rules: &Rules) -> Self {
        Self { receipt, any_delivery: rules.acks_any_delivery && receipt.token == Receipt::ANY_TOKEN }
    }
}

/// A decoded `GiveBack`: deliveries that no consumer has seen, and that return to their queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnseenDeliveries<'a> {
    pub(crate) queue: &'a str,
    /// As on the wire, with the mark if there is one, because the answer refers to them by their positions.
    pub(crate) receipts: &'a [Receipt],
    /// Only those return whose receive was not repeated.
    pub(crate) only_unrepeated: bool,
}

impl<'a> UnseenDeliveries<'a> {
    pub(crate) fn decode(give_back: &'a GiveBack, rules: &Rules) -> Self {
        let has_marker = give_back.receipts.first() == Some(&ONLY_UNREPEATED);
        let only_unrepeated = has_marker && rules.tracks_repeated_receives;
        Self { queue: &give_back.queue, receipts: &give_back.receipts, only_unrepeated }
    }
}
