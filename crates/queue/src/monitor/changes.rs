//! When each message last changed, so that a search can ask for the messages that are unchanged since a moment.
//!
//! An id says when a message came, and a token when it was delivered. This table has the token of the entry in which it
//! took any other state. No record has those, so a replica refuses a moment from before its restart.

use std::collections::BTreeMap;

use trine_primitives::ids::{At, Index};
use trine_protocol::queue::Moment;

#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// The first token for which `tokens` is complete.
    first_token: u64,
    /// Messages with lower ids were restored from records.
    first_id: Index,
    /// The current entry: its index, its first id and its token.
    entry_index: Index,
    entry_id: Index,
    entry_token: u64,
    tokens: BTreeMap<Index, u64>,
}

impl Changes {
    pub(crate) fn begin_entry(&mut self, at: At, first_id: Index) {
        let is_first_entry = self.entry_index == 0;
        if is_first_entry {
            self.first_token = at.token().saturating_sub(1);
            self.first_id = first_id;
        }
        self.entry_index = at.index;
        self.entry_id = first_id;
        self.entry_token = at.token();
    }

    /// Notes that a message has changed its state without a new delivery.
    pub(crate) fn note(&mut self, id: Index) {
        // The id of a message of the current entry says as much.
        if id < self.entry_id {
            self.tokens.insert(id, self.entry_token);
        }
    }

    pub(crate) fn forget(&mut self, id: Index) {
        self.tokens.remove(&id);
    }

    /// The token of the entry in which a message last changed without a delivery; 0 if there was none.
    pub(crate) fn token_of(&self, id: Index) -> u64 {
        self.tokens.get(&id).copied().unwrap_or(0)
    }

    /// The moment right after the current entry.
    pub(crate) fn now(&self, id_offset: u64) -> Moment {
        Moment { id: self.entry_index + 1 + id_offset, token: self.entry_token }
    }

    /// Whether this replica has seen all changes since a moment.
    pub(crate) fn knows_since(&self, moment: Moment) -> bool {
        moment.token >= self.first_token
    }

    /// Whether a message was sent before this replica's first entry.
    pub(super) fn was_restored(&self, id: Index) -> bool {
        id < self.first_id
    }
}
