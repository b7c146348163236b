//! The replicated part of the history of jobs: what is kept, and what was erased.

use trine_primitives::ids::Index;

use super::Store;
use super::side_table::Row;
use crate::history::retention::Chosen;
use crate::history::{Erasure, Retentions};

/// Queues with a retention of their own. One identity may set a quarter of them.
pub(crate) const RETENTIONS_MAX: usize = 4_096;
/// Erasures that a group remembers for replicas that are away. One that has missed more deletes all its history.
const ERASURES_MAX: usize = 10_000;

impl Row for Chosen {
    const LETTER: u8 = b'Y';
}

impl Row for Erasure {
    const LETTER: u8 = b'Z';
}

impl Store {
    pub(crate) fn retentions(&self, is_new_cluster: bool) -> Retentions {
        let mut retentions = Retentions { is_new_cluster, ..Retentions::default() };
        retentions.chosen.extend(self.retentions.iter().map(|(queue, chosen)| (queue.clone(), chosen.clone())));
        retentions
    }

    pub(crate) fn remember_erasure(&mut self, erasure: Erasure) {
        if let Some(oldest) = self.next_erasure_to_forget() {
            self.erasures.remove(&oldest);
        }
        self.erasures.insert(erasure.index, erasure);
    }

    /// The entry of the oldest erasure, if the table is full.
    pub(crate) fn next_erasure_to_forget(&self) -> Option<Index> {
        self.erasures.iter().next().map(|(index, _)| *index).filter(|_| self.erasures.len() >= ERASURES_MAX)
    }
}
