//! Snapshots that arrive in pieces: a generation of a group's records that the pointer does not refer to yet.

use trine_primitives::ids::GroupId;
use trine_primitives::record::Change;

use super::{SledStore, last_of_each};
use crate::StorageError;

impl SledStore {
    /// A generation of the group that has no records.
    pub(super) fn next_generation(&self, group: GroupId) -> u32 {
        let dead = self.dead.iter().filter(|(of, _)| *of == group).map(|(_, generation)| *generation);
        let used = dead.chain(self.staging.get(&group).copied()).max().unwrap_or(0);
        self.pointer(group).generation.max(used) + 1
    }

    pub(super) fn write_staged(&mut self, group: GroupId, first: bool, changes: &[Change]) -> Result<(), StorageError> {
        if first {
            let generation = self.next_generation(group);
            let before = self.staging.insert(group, generation);
            self.dead.extend(before.map(|before| (group, before)));
        }
        if changes.is_empty() {
            return Ok(());
        }
        let staging = self.staging.get(&group).copied();
        let generation = staging.ok_or_else(|| self.corrupt(&format!("{group}: a snapshot has no beginning")))?;
        self.write_changes(group, generation, last_of_each(changes).into_iter(), None)
    }
}
