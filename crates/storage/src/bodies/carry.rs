//! Carrying: appends the live bodies of a mostly dead file to the current file, so that the old one can be removed.
//!
//! The file is read from its beginning, one piece at a time. A record is live if the state still refers to exactly that
//! location. Moved bodies are durable before the state refers to their new locations. The old file is removed with the
//! next sync of the state, like any other file without live bodies.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use trine_primitives::ids::{GroupId, Index};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::prefix;
use trine_replica::effect::Checkpoint;

use super::files::{HEADER_BYTES, Record, name_of, peek_bytes, read_unless_bad};
use super::index::{BodyLocation, Bucket, Turnover, bucket_of, locations};
use super::{Bodies, CARRY_BYTES};
use crate::log::Medium;
use crate::{StateLoad, StorageError};

/// How far a file has been carried.
#[derive(Clone, Copy, Debug)]
pub(super) struct Carrying {
    file: u64,
    offset: u64,
}

/// A record found in the file.
struct StoredBody {
    group: GroupId,
    id: Index,
    body: Vec<u8>,
    location: BodyLocation,
}

impl<S: StateLoad, M: Medium> Bodies<S, M> {
    /// Carries one piece if there is anything to carry. Returns true if there is more.
    pub(super) fn carry(&mut self) -> Result<bool, StorageError> {
        let begun = self.carrying.take().or_else(|| Some(Carrying { file: self.files.emptiest()?, offset: 0 }));
        let Some(mut carrying) = begun else {
            self.files.is_shrinking = false;
            return Ok(false);
        };
        // The file's bodies may have died in the meantime.
        if self.files.living_in(carrying.file) == 0 {
            return Ok(self.files.emptiest().is_some());
        }
        self.check_space_for(std::iter::once((&[prefix::BODY][..], Some(CARRY_BYTES))))?;
        let found = self.read_piece(&mut carrying)?;
        if found.is_empty() {
            return self.carry_around_damage(carrying.file);
        }
        self.move_bodies(&found)?;
        if self.files.living_in(carrying.file) == 0 {
            self.make_durable()?;
            return Ok(self.files.emptiest().is_some());
        }
        self.carrying = Some(carrying);
        Ok(true)
    }

    /// Carries the rest of a file in which a damaged record hides where the next one begins. Only the index knows that.
    ///
    /// # Errors
    /// [`StorageError::DamagedBody`] if a live body has to stay behind.
    fn carry_around_damage(&mut self, file: u64) -> Result<bool, StorageError> {
        let (mut intact, mut damage) = (Vec::new(), None);
        for &group in self.applied.keys() {
            self.records.for_each_body(group, &mut |key, value| {
                for (id, location) in locations(group, key, value)?.into_iter().filter(|(_, at)| at.file == file) {
                    match self.files.read(group, id, location) {
                        Err(error @ StorageError::DamagedBody { .. }) => damage = Some(error),
                        read => intact.push(StoredBody { group, id, body: read?.to_vec(), location }),
                    }
                }
                Ok(())
            })?;
        }
        self.check_space_for(intact.iter().map(|found| (&[prefix::BODY][..], Some(found.body.len()))))?;
        self.move_bodies(&intact)?;
        self.files.note_only_damage(file);
        self.make_durable()?;
        damage.map_or(Ok(self.files.emptiest().is_some()), Err)
    }

    /// Reads some records of a file; empty if there is no intact record.
    fn read_piece(&self, carrying: &mut Carrying) -> Result<Vec<StoredBody>, StorageError> {
        let medium = self.files.medium();
        let name = name_of(carrying.file);
        let mut data = read_unless_bad(&**medium, carrying.file, carrying.offset, CARRY_BYTES)?;
        if let Some(bytes) = peek_bytes(&data)
            && HEADER_BYTES + bytes > data.len()
            // The length may be damaged.
            && bytes as u64 <= medium.length(&name)?
        {
            data = read_unless_bad(&**medium, carrying.file, carrying.offset, HEADER_BYTES + bytes)?;
        }
        let mut found = Vec::new();
        let mut at = 0;
        while let Some(Record { group, id, body }) =
            Record::parse(carrying.file, carrying.offset + at as u64, &data[at..])
        {
            let bytes = u32::try_from(body.len()).expect("its length was four bytes");
            let location = BodyLocation { file: carrying.file, offset: carrying.offset + at as u64, bytes };
            found.push(StoredBody { group, id, body: body.to_vec(), location });
            at += HEADER_BYTES + body.len();
        }
        carrying.offset += at as u64;
        Ok(found)
    }

    /// Appends the bodies that are still live, and updates their locations in the state.
    fn move_bodies(&mut self, found: &[StoredBody]) -> Result<(), StorageError> {
        let mut buckets: BTreeMap<(GroupId, u64), Bucket> = BTreeMap::new();
        let mut turnover = Turnover::default();
        for StoredBody { group, id, body, location } in found {
            let key = (*group, bucket_of(*id));
            let bucket = match buckets.entry(key) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(self.bucket(*group, key.1)?),
            };
            if bucket.get(*id) == Some(*location) {
                mark(Rare::BodyCarried);
                let moved = self.files.append(*group, *id, body)?;
                turnover.replaced(*id, bucket.set(*id, Some(moved)), Some(moved));
            }
        }
        self.files.sync()?;
        let mut changes: BTreeMap<GroupId, Vec<_>> = BTreeMap::new();
        for ((group, number), bucket) in &buckets {
            changes.entry(*group).or_default().push(bucket.change(*number));
        }
        for (group, changes) in changes {
            let meta = self.applied.get(&group).cloned().unwrap_or_default();
            self.records.checkpoint(&Checkpoint { group, meta, changes, whole: false })?;
        }
        self.files.turn_over(&turnover);
        Ok(())
    }
}
