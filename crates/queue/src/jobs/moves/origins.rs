//! Where the jobs that have moved here have come from, from feature level 5. One record has a bucket of 64 ids.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::queue::JobPlace;

use super::key_hash;
use crate::store::Store;
use crate::store::bitmap::bucket_of;
use crate::store::side_table::{Row, SideTable};

/// The options of a dead letter that do not apply in its dead-letter queue, and apply again when it moves on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dormant {
    /// Empty for none.
    pub(crate) unique: String,
    pub(crate) max_deliveries: u32,
}

/// One id that a job had before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Previous {
    /// The id that it has now.
    job: Index,
    /// A position in [`OriginRow::queues`].
    queue: usize,
    id: Index,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OriginRow {
    queues: Vec<String>,
    /// Newest first for each job.
    previous: Vec<Previous>,
    dormant: Vec<(Index, Dormant)>,
}

impl Row for OriginRow {
    const LETTER: u8 = b'P';
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Origins {
    pub(super) rows: SideTable<u64, OriginRow>,
    /// The dead letters by their dormant unique keys.
    by_key: BTreeSet<(u128, Index)>,
}

fn key_entry(store: &Store, id: Index, dormant: &Dormant) -> Option<(u128, Index)> {
    (!dormant.unique.is_empty() && store.is_live(id)).then(|| (key_hash(&store.queue_of(id).name, &dormant.unique), id))
}

impl Origins {
    pub(super) fn previous_ids(&self, id: Index) -> Vec<JobPlace> {
        let Some(row) = self.rows.get(&bucket_of(id)) else { return Vec::new() };
        let place =
            |previous: &Previous| Some(JobPlace { queue: row.queues.get(previous.queue)?.clone(), id: previous.id });
        row.previous.iter().filter(|previous| previous.job == id).filter_map(place).collect()
    }

    pub(crate) fn dormant(&self, id: Index) -> Option<&Dormant> {
        self.rows.get(&bucket_of(id))?.dormant.iter().find(|(job, _)| *job == id).map(|(_, dormant)| dormant)
    }

    /// The dead letters in a queue that had this unique key, newest first.
    pub(crate) fn with_key(&self, queue: &str, key: &str) -> impl Iterator<Item = Index> + use<'_> {
        let hash = key_hash(queue, key);
        self.by_key.range((hash, 0)..=(hash, Index::MAX)).rev().map(|(_, id)| *id)
    }

    pub(super) fn add_previous(&mut self, job: Index, places: Vec<JobPlace>) {
        self.change(job, |row| {
            for JobPlace { queue: name, id } in places {
                let queue = row.queues.iter().position(|known| *known == name).unwrap_or(row.queues.len());
                if queue == row.queues.len() {
                    row.queues.push(name);
                }
                row.previous.push(Previous { job, queue, id });
            }
        });
    }

    pub(crate) fn add_dormant(&mut self, store: &Store, id: Index, dormant: Dormant) {
        if dormant != Dormant::default() {
            self.by_key.extend(key_entry(store, id, &dormant));
            self.change(id, |row| row.dormant.push((id, dormant)));
        }
    }

    #[inline(never)]
    pub(super) fn remove(&mut self, store: &Store, id: Index) {
        if !self.rows.contains(&bucket_of(id)) {
            return;
        }
        if let Some(entry) = self.dormant(id).and_then(|dormant| key_entry(store, id, dormant)) {
            self.by_key.remove(&entry);
        }
        self.change(id, |row| {
            row.previous.retain(|previous| previous.job != id);
            row.dormant.retain(|(job, _)| *job != id);
        });
    }

    /// Changes the row of a job. A row exists only while it has anything.
    fn change(&mut self, id: Index, change: impl FnOnce(&mut OriginRow)) {
        let bucket = bucket_of(id);
        if !self.rows.contains(&bucket) {
            self.rows.insert(bucket, OriginRow::default());
        }
        let is_empty = self.rows.update(&bucket, |row| {
            change(row);
            row.previous.is_empty() && row.dormant.is_empty()
        });
        if is_empty == Some(true) {
            self.rows.remove(&bucket);
        }
    }

    fn list_keys(&self, store: &Store) -> BTreeSet<(u128, Index)> {
        let dormant = self.rows.iter().flat_map(|(_, row)| &row.dormant);
        dormant.filter_map(|(id, dormant)| key_entry(store, *id, dormant)).collect()
    }

    pub(super) fn rebuild(&mut self, store: &Store) {
        self.by_key = self.list_keys(store);
    }

    pub(super) fn check_invariants(&self, store: &Store) {
        assert_eq!(self.by_key, self.list_keys(store), "the unique keys of dead letters");
        for (_, row) in self.rows.iter() {
            let mut jobs =
                row.previous.iter().map(|previous| previous.job).chain(row.dormant.iter().map(|(id, _)| *id));
            assert!(jobs.all(|id| store.is_live(id)), "the origin of no message");
        }
    }
}
