//! The queue's own request types.
//!
//! A released wire struct cannot gain fields, so some options travel in a header, as a reserved receipt, or as a
//! reserved number. This module decodes each of them once, into a field that says what it means. The rest of the crate
//! never looks at those encodings.
//!
//! | on the wire | here |
//! | --- | --- |
//! | the header `trine:again` | [`UniqueKey::rerun`] |
//! | a delay of `u64::MAX` | [`Delay::UntilReleased`] |
//! | a receipt with the token `ANY_TOKEN` | [`Acknowledgement::any_delivery`] |
//! | the first receipt is [`ONLY_UNREPEATED`] | [`UnseenDeliveries::only_unrepeated`] |
//! | the prefix of a deduplication id, and the headers that a move writes | [`MovedCopy`] |
//! | the header `trine:routing_key` | [`NewMessage::routing_key`], [`Routes`] |
//! | the bytes of `ApplyTransfer` and `ReadTransfer` | [`transfer::Step`], [`transfer::Query`] |

mod moved_copy;
pub(crate) mod past;
mod receipts;
mod routes;
mod send;
pub(crate) mod step_details;
pub(crate) mod transfer;

#[cfg(test)]
pub(crate) use moved_copy::steps_header;
pub(crate) use moved_copy::{CopyKind, MovedCopy, TASK_PREFIX};
pub use receipts::ONLY_UNREPEATED;
pub(crate) use receipts::{Acknowledgement, UnseenDeliveries};
pub(crate) use routes::Routes;
pub(crate) use send::{
    Delay, MessageOptions, NewJob, NewMessage, UniqueKey, Via, check_body, dedup_id_of, job_of_batch, routing_key_in,
};
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;

/// The last error of a move task that has had to skip messages, as the entries of feature level 4 store it.
pub(crate) const SOME_STAY: &str = "some jobs stay: they belong to joins, are too large for the target, or their unique keys are held \
    or replaced there; for those that come from no queue with this dead_to, name a target";

/// How far a command has come that needs several entries, such as a purge or a redrive. Sessions store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The id of its first entry. Messages that came later have higher ids.
    pub(crate) began: Index,
    /// The last message that it has scanned.
    pub(crate) through: Index,
    /// How many messages it has taken.
    pub(crate) messages: u32,
}

impl Progress {
    pub(crate) fn new(began: Index) -> Self {
        Self { began, through: 0, messages: 0 }
    }
}
