//! Removes what a group still has of finished jobs.
//!
//! A deduplication id and the unique key of a moved job outlast their jobs, and keep work from running twice or out of
//! order. So an erasure replaces each with a hash, which still does that.

use trine_primitives::ids::Index;
use trine_protocol::queue::is_temporary;

use super::Engine;
use crate::history::Erasure;

impl Engine {
    /// Replaces the keys and drops the reasons of the jobs after this id, within the budget of an entry. Returns the id
    /// up to which that is done, if more are left.
    pub(crate) fn erase_keys(&mut self, erasure: &Erasure, after: Index) -> Option<Index> {
        let Self { store, jobs, .. } = self;
        let first = erasure.first.max(after.saturating_add(1));
        if first > erasure.last {
            return None;
        }
        let rows_max = store.capacity.budget.scans_max;
        let of_ids = store.dedup.hash_ids(&mut store.ledger, &store.rules, erasure, first, rows_max);
        let of_traces = jobs.moves.traces.erase(erasure, first, rows_max);
        of_ids.into_iter().chain(of_traces).min()
    }

    /// Erases the streams, and orders each replica to erase the history.
    pub(crate) fn erase(&mut self, erasure: Erasure) {
        self.jobs.steps.erase_streams(&erasure);
        self.monitor.histories.erase(&erasure);
        self.record_erasure(&erasure);
        self.store.remember_erasure(erasure);
    }

    /// Erases the history of a queue whose deletion has just ended. One that was only emptied is still declared.
    pub(super) fn erase_deleted(&mut self, queue: &str) {
        let store = &self.store;
        // A temporary queue has replies and no tasks, and a cluster deletes such queues all day.
        if store.rules.erases_thoroughly && !store.declarations.contains_key(queue) && !is_temporary(queue) {
            // The ids of the current entry may yet go to a new message.
            let last = (store.index + store.id_offset()).saturating_sub(1);
            self.erase(Erasure { index: store.index, queue: queue.to_owned(), first: 0, last, is_prefix: false });
        }
    }
}
