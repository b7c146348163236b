//! Writes all tables as records, and restores them. `store::stored` has the format of the records.
//!
//! A restart restores each record, in any order, and then derives everything else: the states of the messages, the
//! lanes, the keys, the timers. A restored replica therefore answers like one that applied every command.

use std::collections::BTreeSet;
use std::ops::Bound;

use trine_primitives::ids::Index;
use trine_primitives::record::{self, BadRecord, Change};

use super::Engine;
use crate::scheduling::Origin;
use crate::scheduling::rebuild::Rebuild;
use crate::store::side_table::Records;
use crate::store::stored::{self, Kind};
use crate::store::table::Slot;

/// How far a restore has come in deriving what is not stored.
#[derive(Debug, Default)]
pub struct Finishing {
    /// The last message whose attributes were applied.
    last_message: Index,
    /// The last job that was indexed.
    last_job: Index,
    /// Whether the queues have their settings.
    has_settings: bool,
    /// The queues whose order is still to be built.
    unordered: BTreeSet<Slot>,
    /// The queue whose order is being built.
    rebuild: Option<Rebuild>,
}

impl Engine {
    fn side_tables(&self) -> impl Iterator<Item = &dyn Records> {
        let of_parts = self.jobs.parts().into_iter().flat_map(|part| part.tables());
        self.store.side_tables().into_iter().chain(of_parts)
    }

    fn side_tables_mut(&mut self) -> impl Iterator<Item = &mut dyn Records> {
        let of_parts = self.jobs.parts_mut().into_iter().flat_map(|part| part.tables_mut());
        // The store's tables come first, because a restore looks for them most often.
        self.store.side_tables_mut().into_iter().chain(of_parts)
    }

    /// The records that changed since the last call, in key order.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = self.store.take_changes();
        changes.extend(self.order_tables.take_changes());
        for table in self.side_tables_mut() {
            changes.extend(table.take_changes());
        }
        // Each table's records are in order already, and this sort only merges such runs.
        record::sort_changes(&mut changes);
        changes
    }

    /// All records, in key order.
    pub(crate) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = self.store.records();
        records.extend(self.order_tables.records());
        for table in self.side_tables() {
            records.extend(table.records());
        }
        record::sort_records(&mut records);
        records
    }

    /// Restores one record into the table that it belongs to.
    pub(crate) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        if key.starts_with(stored::TRANSITION_PREFIX) {
            return self.order_tables.restore_transition(key, value);
        }
        match stored::kind_of(key)? {
            Kind::Pass => self.order_tables.restore_pass(key, value),
            Kind::Turn => self.order_tables.restore_turn(key, value),
            Kind::Job => {
                let letter = key.get(2).copied();
                match self.side_tables_mut().find(|table| Some(table.letter()) == letter) {
                    Some(table) => table.restore(key, value),
                    None => Err(BadRecord::new(key, "no table of jobs has this letter")),
                }
            }
            kind => self.store.restore(kind, key, value),
        }
    }

    /// Derives what is not stored, for about `messages_max` messages. Returns whether that was all.
    pub(crate) fn finish_restore(&mut self, finishing: &mut Finishing, messages_max: usize) -> Result<bool, BadRecord> {
        let mut left = messages_max;
        left -= self.apply_restored_attributes(finishing, left)?;
        if left == 0 {
            return Ok(false);
        }
        left -= self.index_restored_jobs(finishing, left)?;
        if left == 0 {
            return Ok(false);
        }
        if !finishing.has_settings {
            finishing.has_settings = true;
            finishing.unordered.extend(self.store.apply_restored_settings()?);
            finishing.unordered.extend(self.order_tables.apply_restored_transitions(&mut self.store));
            for part in self.jobs.parts_mut() {
                part.rebuild(&self.store);
            }
        }
        let is_done = self.rebuild_orders(finishing, left);
        // No dequeue waits at a replica that is being restored.
        self.order_tables.clear_woken();
        Ok(is_done)
    }

    /// Returns the number of messages that it has handled.
    fn apply_restored_attributes(&mut self, finishing: &mut Finishing, count_max: usize) -> Result<usize, BadRecord> {
        let rest = self.store.attributes.range((Bound::Excluded(finishing.last_message), Bound::Unbounded));
        let ids: Vec<Index> = rest.map(|(id, _)| *id).take(count_max).collect();
        for id in &ids {
            if let Some(slot) = self.store.apply_restored_attributes(*id)? {
                finishing.unordered.insert(slot);
            }
            finishing.last_message = *id;
        }
        Ok(ids.len())
    }

    /// Returns the number of jobs that it has handled.
    fn index_restored_jobs(&mut self, finishing: &mut Finishing, count_max: usize) -> Result<usize, BadRecord> {
        let mut count = 0;
        for (id, _) in self.store.job_options.range(finishing.last_job + 1..).take(count_max) {
            self.jobs.index_restored_job(&self.store, *id)?;
            finishing.last_job = *id;
            count += 1;
        }
        Ok(count)
    }

    /// Builds the order of one queue after the other. Returns whether all have theirs.
    fn rebuild_orders(&mut self, finishing: &mut Finishing, mut steps_left: usize) -> bool {
        loop {
            if let Some(rebuild) = &mut finishing.rebuild {
                steps_left -= self.order().continue_rebuild(rebuild, steps_left);
                if !rebuild.is_done() {
                    return false;
                }
                self.order().update_age_timer(rebuild.slot);
                finishing.rebuild = None;
            }
            let Some(slot) = finishing.unordered.pop_first() else { return true };
            self.store.queues[slot].features.get_or_insert_default();
            finishing.rebuild = Some(self.order().begin_rebuild(slot, Origin::Restore));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_table_has_the_letter_that_released_versions_store() {
        let mut engine = Engine::default();
        let letters: Vec<u8> = engine.side_tables().map(|table| table.letter()).collect();
        let for_writing: Vec<u8> = engine.side_tables_mut().map(|table| table.letter()).collect();
        assert_eq!(letters, for_writing);
        let distinct: BTreeSet<u8> = letters.iter().copied().collect();
        assert_eq!(distinct.len(), letters.len(), "two tables share a letter");
        assert!(distinct.is_superset(&b"ceghijklmoprstuvwy".iter().copied().collect()));
    }
}
