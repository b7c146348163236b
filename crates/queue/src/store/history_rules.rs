//! The replicated part of the history of jobs: what is kept, and what was erased.

use trine_primitives::ids::Index;
use trine_protocol::queue::RetentionLine;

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
        let chosen = self.retentions.iter().map(|(queue, chosen)| (queue.clone(), chosen.clone()));
        Retentions::new(chosen.collect(), self.rules.erases_thoroughly, is_new_cluster)
    }

    /// The settings that somebody has chosen.
    pub(crate) fn retention_lines(&self) -> Vec<RetentionLine> {
        let line = |(queue, chosen): (&String, &Chosen)| {
            let mut line = RetentionLine::default();
            line.queue.clone_from(queue);
            (line.keep_ms, line.messages, line.values) = (chosen.keep_ms, chosen.messages, chosen.values);
            line
        };
        self.retentions.iter().filter(|(_, chosen)| !chosen.is_unset()).map(line).collect()
    }

    pub(crate) fn remember_erasure(&mut self, erasure: Erasure) {
        if let Some(oldest) = self.next_erasure_to_forget() {
            self.erasures.remove(&oldest);
        }
        // One entry can end the deletion of several queues.
        self.erasures.insert(erasure.index.max(self.last_erasure() + 1), erasure);
    }

    /// A number that grows with each erasure, and is at least the index of its entry. 0 before the first.
    pub(crate) fn last_erasure(&self) -> Index {
        self.erasures.range(..).next_back().map_or(0, |(index, _)| *index)
    }

    /// The entry of the oldest erasure, if the table is full.
    pub(crate) fn next_erasure_to_forget(&self) -> Option<Index> {
        self.erasures.iter().next().map(|(index, _)| *index).filter(|_| self.erasures.len() >= ERASURES_MAX)
    }
}
