//! A stand-in for the state store: a map that takes the changes of each checkpoint.

use std::collections::BTreeMap;

use trine_primitives::record::Change;

use crate::store::Capacity;
use crate::{Finishing, State};

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Disk {
    /// Takes a checkpoint. Checks that the map then equals the state, and that no change was superfluous.
    pub(super) fn checkpoint(&mut self, state: &mut State) -> Vec<Change> {
        let changes = state.take_changes();
        assert!(changes.is_sorted_by(|one, other| one.key < other.key), "changes in key order");
        for Change { key, value } in changes.clone() {
            match value {
                Some(value) => drop(self.records.insert(key, value)),
                None => assert!(self.records.remove(&key).is_some(), "a record is deleted that never existed"),
            }
        }
        let records = state.records();
        assert!(records.is_sorted_by(|one, other| one.0 < other.0), "records in key order");
        assert_eq!(self.records, records.into_iter().collect(), "the checkpoints add up to the state");
        assert!(state.take_changes().is_empty(), "changes are returned once");
        changes
    }

    /// The state that a starting node restores.
    pub(super) fn restore(&self, capacity: Capacity) -> State {
        let mut state = State::default();
        state.engine.store.capacity = capacity;
        for (key, value) in &self.records {
            state.restore(key, value).expect("what was written can be read");
        }
        let mut finishing = Finishing::default();
        while !state.finish_restore_part(&mut finishing, 3).expect("what was written fits together") {}
        assert!(state.take_changes().is_empty(), "what was read needs no writing");
        state
    }
}
