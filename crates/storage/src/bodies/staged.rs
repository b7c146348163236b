//! The bodies of snapshots in pieces, on the node that sends them and on the one that receives them.
//!
//! A received body goes into the body files like any other. The index records that refer to it are staged with the rest
//! of the snapshot. Until that is installed, the body counts as live, so that its file stays.

use trine_primitives::ids::GroupId;
use trine_primitives::record::Change;
use trine_raft::Snapshot;
use trine_replica::body_key;

use super::Bodies;
use super::index::{Bucket, Turnover, bucket_key, bucket_of, id_of_key, locations};
use crate::log::Medium;
use crate::{Part, Records, StateLoad, StorageError};

/// Bytes of index records that are read at a time.
const INDEX_BYTES: usize = 64 * 1024;
/// The least size charged to a body, because each is a read of its own.
const BODY_BYTES_MIN: usize = 1024;
/// The index records of a snapshot that is staged.
const STAGED: Part = Part { staged: true, bodies: true };

impl<S: StateLoad, M: Medium> Bodies<S, M> {
    /// Reads the bodies after this one, until they have `bytes_max` bytes; at least one if there is any. A damaged
    /// body ends the part, and is an error only if it comes first.
    pub(super) fn bodies_after(
        &self,
        group: GroupId,
        part: Part,
        after: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<Records, StorageError> {
        let after = after.map(|key| id_of_key(group, key)).transpose()?;
        let mut found = Records::new();
        let mut bytes = 0;
        let mut last = after.map(bucket_of).and_then(key_before);
        loop {
            let buckets = self.records.part(group, part, last.as_deref(), INDEX_BYTES)?;
            let Some((key, _)) = buckets.last() else { return Ok(found) };
            last = Some(key.clone());
            for (key, value) in &buckets {
                for (id, location) in locations(group, key, value)? {
                    if after.is_some_and(|after| id <= after) {
                        continue;
                    }
                    let body = match self.files.read(group, id, location) {
                        Err(StorageError::DamagedBody { .. }) if !found.is_empty() => return Ok(found),
                        read => read?,
                    };
                    bytes += body.len().max(BODY_BYTES_MIN);
                    found.push((body_key(id), body));
                    if bytes >= bytes_max {
                        return Ok(found);
                    }
                }
            }
        }
    }

    /// Writes changes to the snapshot that is staged.
    pub(super) fn write_staged(&mut self, group: GroupId, first: bool, changes: &[Change]) -> Result<(), StorageError> {
        if first {
            // It frees space, and can be done again.
            self.discard_staged(group)?;
        }
        self.check_space_for_changes(changes)?;
        let (below, turnover) = self.append_bodies(group, changes, true)?;
        if below.is_empty() {
            return Ok(());
        }
        // The slabs of the cache are read back before the snapshot is installed.
        self.files.write()?;
        self.staging.insert(group);
        self.records.stage(group, false, &below)?;
        self.files.turn_over(&turnover);
        Ok(())
    }

    pub(super) fn staged_bucket(&self, group: GroupId, number: u64) -> Result<Bucket, StorageError> {
        let key = bucket_key(number);
        let next = self.records.part(group, STAGED, key_before(number).as_deref(), 1)?;
        match next.first().filter(|(found, _)| *found == key) {
            Some((_, value)) => Bucket::decode(group, &key, value),
            None => Ok(Bucket::default()),
        }
    }

    /// Discards what is staged and frees its space, so that another snapshot can begin.
    fn discard_staged(&mut self, group: GroupId) -> Result<(), StorageError> {
        let mut turnover = Turnover::default();
        let mut last: Option<Vec<u8>> = None;
        loop {
            let buckets = self.records.part(group, STAGED, last.as_deref(), INDEX_BYTES)?;
            let Some((key, _)) = buckets.last() else { break };
            last = Some(key.clone());
            for (key, value) in &buckets {
                turnover.remove_all(group, key, value)?;
            }
        }
        self.records.stage(group, true, &[])?;
        self.files.turn_over(&turnover);
        // A sync removes the files. No checkpoint would bring one: the group stands still until it has a snapshot.
        if self.staging.remove(&group) { self.make_durable() } else { Ok(()) }
    }

    /// Puts what is staged in the place of the group's state.
    pub(super) fn install_staged(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        let mut turnover = Turnover::default();
        self.records.for_each_body(group, &mut |key, value| turnover.remove_all(group, key, value))?;
        self.files.sync()?;
        self.records.install(group, snapshot)?;
        self.files.turn_over(&turnover);
        self.applied.insert(group, snapshot.meta.clone());
        self.staging.remove(&group);
        self.make_durable()
    }
}

/// The key of the index record before that of this bucket.
fn key_before(number: u64) -> Option<Vec<u8>> {
    number.checked_sub(1).map(bucket_key)
}
