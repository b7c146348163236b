//! The bodies of snapshots in pieces, on the node that sends them and on the one that receives them.
//!
//! A received body goes into the body files like any other. The index records that refer to it are staged with the rest
//! of the snapshot. Until that is installed, the body counts as live, so that its file stays.

use crate::log::Medium;
use crate::{Part, Records, StateLoad, StateStore, StorageError};
use trine_core::ids::{GroupId, Index};
use trine_core::node::body_key;
use trine_core::raft::Snapshot;
use trine_core::record::Change;

use super::index::{Bucket, Turnover, bucket_key, bucket_of, id_of_key, locations};
use super::{Bodies, BodyChanges, is_body};

/// Bytes of index records that are read at a time.
const INDEX_BYTES: usize = 64 * 1024;
/// The index records of a snapshot that is staged.
const STAGED: Part = Part { staged: true, bodies: true };

impl<S: StateStore + StateLoad, M: Medium> Bodies<S, M> {
    /// Reads the bodies after this one, until they have `bytes_max` bytes; at least one if there is any.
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
        let mut last = after.and_then(before_bucket_of);
        loop {
            let buckets = self.records.part(group, part, last.as_deref(), INDEX_BYTES)?;
            let Some((key, _)) = buckets.last() else { return Ok(found) };
            last = Some(key.clone());
            for (key, value) in &buckets {
                for (id, location) in locations(group, key, value)? {
                    if after.is_some_and(|after| id <= after) {
                        continue;
                    }
                    let body = self.files.read(group, id, location)?;
                    bytes += body.len().max(super::BODY_BYTES_MIN);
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
            // It makes room, and can be done again.
            self.discard_staged(group)?;
        }
        self.check_room_for(changes.iter().map(|change| (change.key.as_slice(), change.value.as_ref().map(Vec::len))))?;
        let mut bodies = BodyChanges::new();
        for change in changes.iter().filter(|change| is_body(&change.key)) {
            bodies.insert(id_of_key(group, &change.key)?, change.value.as_deref());
        }
        let mut below: Vec<Change> = changes.iter().filter(|change| !is_body(&change.key)).cloned().collect();
        let mut turnover = Turnover::default();
        let mut bodies = bodies.into_iter().peekable();
        while let Some((first, _)) = bodies.peek() {
            let number = bucket_of(*first);
            let mut bucket = self.staged_bucket(group, number)?;
            while let Some((id, body)) = bodies.next_if(|(id, _)| bucket_of(*id) == number) {
                let location = body.map(|body| self.files.append(group, id, body)).transpose()?;
                turnover.replaced(id, bucket.set(id, location), location);
            }
            below.push(bucket.change(number));
        }
        if below.is_empty() {
            return Ok(());
        }
        // The runs of the cache are read back before the snapshot is installed.
        self.files.write()?;
        self.staging.insert(group);
        self.records.stage(group, false, &below)?;
        self.files.turn_over(&turnover);
        Ok(())
    }

    fn staged_bucket(&self, group: GroupId, number: u64) -> Result<Bucket, StorageError> {
        let key = bucket_key(number);
        let before = number.checked_sub(1).map(bucket_key);
        let next = self.records.part(group, STAGED, before.as_deref(), 1)?;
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
        Ok(())
    }
}

/// The key of the index record before the one that has this message.
fn before_bucket_of(id: Index) -> Option<Vec<u8>> {
    bucket_of(id).checked_sub(1).map(bucket_key)
}
