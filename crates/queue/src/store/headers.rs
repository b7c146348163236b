//! The sizes of headers beyond [`HEADERS_BYTES_MAX`]. An answer has room for smaller ones beside its bodies; these
//! count like a body, in an answer and in their sender's quota.

use serde::{Deserialize, Serialize};
use trine_base::ids::Index;
use trine_base::ledger::Table;
use trine_protocol::limits::HEADERS_BYTES_MAX;
use trine_protocol::queue::{BatchMessage, Header};

use super::timed::Row;
use crate::state::State;

/// Bytes of the headers of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LargeHeaders(u32);

impl Row for LargeHeaders {}

/// The bytes of a message's headers if they are large, otherwise 0.
pub(crate) fn large_header_bytes(message: &BatchMessage) -> usize {
    Some(Header::bytes(&message.headers)).filter(|bytes| *bytes > HEADERS_BYTES_MAX).unwrap_or(0)
}

impl State {
    /// The bytes that a message counts in an answer.
    pub(crate) fn answer_bytes(&self, id: Index) -> usize {
        self.messages[id].bytes as usize + self.jobs.headers.get(&id).map_or(0, |headers| headers.0 as usize)
    }

    pub(crate) fn charge_headers(&mut self, id: Index, bytes: usize) {
        self.jobs.headers.insert(id, LargeHeaders(bytes as u32));
        self.ledger.add(Table::MessageBytes, &self.sender_of(id), bytes);
    }

    pub(crate) fn refund_headers(&mut self, id: Index) {
        if let Some(LargeHeaders(bytes)) = self.jobs.headers.remove(&id) {
            self.ledger.remove(Table::MessageBytes, &self.sender_of(id), bytes as usize);
        }
    }

    pub(crate) fn restore_headers(&mut self) {
        for (id, LargeHeaders(bytes)) in self.jobs.headers.range(..) {
            self.ledger.add(Table::MessageBytes, &self.sender_of(*id), *bytes as usize);
        }
    }
}
