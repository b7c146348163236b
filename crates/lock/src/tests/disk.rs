//! A stand-in for the state store: applies the changes of each checkpoint to a map.

use std::collections::BTreeMap;

use trine_primitives::record::Change;

use crate::{Bounds, State};

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Disk {
    /// Takes a checkpoint and checks that the map then equals the state, and that every change was
    /// necessary.
    pub(super) fn checkpoint(&mut self, state: &mut State) -> Vec<Change> {
        let changes = state.take_changes();
        assert!(changes.is_sorted_by(|one, other| one.key < other.key), "changes in key order");
        for Change { key, value } in changes.clone() {
            match value {
                Some(value) => drop(self.records.insert(key, value)),
                None => assert!(self.records.remove(&key).is_some(), "a record is deleted that does not exist"),
            }
        }
        let records = state.records();
        assert!(records.is_sorted_by(|one, other| one.0 < other.0), "records in key order");
        assert_eq!(self.records, records.into_iter().collect(), "the checkpoints add up to the state");
        assert!(state.take_changes().is_empty(), "each change is returned once");
        changes
    }

    /// The state as a restarted node would load it.
    pub(super) fn restore(&self, bounds: Bounds) -> State {
        let mut state = State::default();
        state.bounds = bounds;
        for (key, value) in &self.records {
            state.restore(key, value).expect("what was written can be read");
        }
        assert!(state.take_changes().is_empty(), "a restored state has no changes");
        state
    }
}
