//! Where jobs have moved to, from feature level 5.
//!
//! A *trace* leads from a job's old id and its unique key to its new place. It lasts for as long as the job does: once a
//! week the leader asks the target, and removes the traces of the jobs that are gone. Asking is cheaper than a report
//! from the target, which would add work to every acknowledgement there.
//!
//! Neighbours that have moved alike share a row, because a record for each would cost more than the move itself.
//!
//! *Neighbours* are jobs in one *bucket* of 64 consecutive ids. A *check* is the leader's question about the jobs of a
//! row.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Payer, Table};
use trine_protocol::queue::{DeadLetter, DeadReason, JobPlace, MessageState, PeekedMessage};

use super::{FORWARDING_MS_MIN, FORWARDINGS_MAX, Forwarding, key_hash};
use crate::history::{Erasure, HASH_PREFIX};
use crate::request::transfer::DueTraces;
use crate::store::Store;
use crate::store::bitmap::{BUCKET_INDICES, bucket_of};
use crate::store::side_table::{Row, SideTable};

/// The memory for the traces of one group. Above it, the identity that has the most loses its oldest.
const TRACE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// What the parts of a row take with their indexes, beside their texts.
const ROW_BYTES: usize = 512;
const KEY_BYTES: usize = 80;
const TRACE_BYTES: usize = 32;
const DETAILS_BYTES: usize = 48;
/// The rows that one check asks about.
const CHECKED_ROWS_MAX: usize = 64;
/// Stands for the time of the next check while a row waits for the leader to do that check.
const IS_DUE: u64 = u64::MAX;

/// What the jobs of one row have in common.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Shared {
    queue: String,
    to: String,
    sender: Identity,
    /// The reason and the note of their death, if they left as dead letters.
    death: Option<(DeadReason, String)>,
    consumer: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Trace {
    id: Index,
    new_id: Index,
    /// The job has come back, and `new_id` is of this queue.
    is_back: bool,
    /// A job that replaces it was sent after its death.
    is_outdated: bool,
    /// None for a job that has come back, and for one that has left alive without a unique key. That halves its trace.
    details: Option<Box<Details>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Details {
    unique: Option<Box<str>>,
    // These are shown of a dead letter.
    deliveries: u32,
    token: u64,
    age_ms: u64,
    died_ms: u64,
}

/// Traces of ids in one bucket, under the first of those ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TraceRow {
    shared: Shared,
    /// The log time of the next check.
    check_ms: u64,
    /// In the order of their ids.
    traces: Vec<Trace>,
}

impl Row for TraceRow {
    const LETTER: u8 = b'R';
    const TABLES: &[Table] = &[Table::Tombstones];
    const IS_BY_IDENTITY: bool = true;

    fn due_ms(&self) -> Option<u64> {
        Some(self.check_ms)
    }

    fn identity(&self) -> &Identity {
        &self.shared.sender
    }
}

impl TraceRow {
    /// An estimate that is the same on every machine.
    fn bytes(&self) -> usize {
        let Shared { queue, to, death, consumer, .. } = &self.shared;
        let texts = queue.len() + to.len() + consumer.len() + death.as_ref().map_or(0, |(_, note)| note.len());

        ROW_BYTES + texts + self.traces.iter().map(Trace::bytes).sum::<usize>()
    }
}

impl Trace {
    fn bytes(&self) -> usize {
        let Some(details) = &self.details else { return TRACE_BYTES };
        TRACE_BYTES + DETAILS_BYTES + details.unique.as_ref().map_or(0, |key| KEY_BYTES + key.len())
    }

    /// Its entry in [`Indexes::by_key`].
    fn key_entry(&self, queue: &str) -> Option<(u128, Index)> {
        let key = self.details.as_ref()?.unique.as_ref().filter(|_| !self.is_outdated)?;
        Some((hash_of(queue, key), self.id))
    }
}

/// The hash of a unique key, or of the one that an erasure has replaced with this text.
fn hash_of(queue: &str, key: &str) -> u128 {
    let erased = key.strip_prefix(HASH_PREFIX).and_then(|hash| u128::from_str_radix(hash, 16).ok());
    erased.unwrap_or_else(|| key_hash(queue, key))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Indexes {
    /// The jobs that their unique keys find.
    by_key: BTreeSet<(u128, Index)>,
    /// The rows that wait for a check, by their targets.
    due: BTreeSet<(String, Index)>,
    count: usize,
    bytes: usize,
}

impl Indexes {
    fn add(&mut self, key: Index, row: &TraceRow) {
        self.by_key.extend(row.traces.iter().filter_map(|trace| trace.key_entry(&row.shared.queue)));
        if row.check_ms == IS_DUE {
            self.due.insert((row.shared.to.clone(), key));
        }
        self.count += row.traces.len();
        self.bytes += row.bytes();
    }

    fn remove(&mut self, key: Index, row: &TraceRow) {
        for entry in row.traces.iter().filter_map(|trace| trace.key_entry(&row.shared.queue)) {
            self.by_key.remove(&entry);
        }
        self.due.remove(&(row.shared.to.clone(), key));
        self.count -= row.traces.len();
        self.bytes -= row.bytes();
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Traces {
    pub(super) rows: SideTable<Index, TraceRow>,
    indexes: Indexes,
}

/// Reading.
impl Traces {
    /// The key of the row with the trace of this id, and the trace's position there.
    fn position(&self, queue: &str, id: Index) -> Option<(Index, usize)> {
        let mut rows = self.rows.range(bucket_of(id) * BUCKET_INDICES..=id);
        rows.find_map(|(key, row)| {
            let position = row.traces.binary_search_by_key(&id, |trace| trace.id).ok()?;
            (row.shared.queue == queue).then_some((*key, position))
        })
    }

    fn find(&self, queue: &str, id: Index) -> Option<(&Shared, &Trace)> {
        let (key, position) = self.position(queue, id)?;
        self.rows.get(&key).map(|row| (&row.shared, &row.traces[position]))
    }

    pub(crate) fn has(&self, queue: &str, id: Index) -> bool {
        self.position(queue, id).is_some()
    }

    /// Where a job has gone, if this payer's commands may follow it. A dead letter still belongs to the queue in which it
    /// died. Any other job may have gone from a shared queue to that of one team, so only its sender follows it.
    pub(crate) fn place_for(&self, payer: &Payer, queue: &str, id: Index) -> Option<JobPlace> {
        let (shared, trace) = self.find(queue, id)?;
        self.place(queue, id).filter(|_| trace.is_back || shared.death.is_some() || payer.knows(&shared.sender))
    }

    fn place(&self, queue: &str, id: Index) -> Option<JobPlace> {
        let (shared, trace) = self.find(queue, id)?;
        Some(JobPlace { queue: if trace.is_back { &shared.queue } else { &shared.to }.clone(), id: trace.new_id })
    }

    pub(super) fn forwarding(&self, queue: &str, id: Index) -> Option<Forwarding> {
        let (shared, trace) = self.find(queue, id)?;
        let dead = shared.death.clone().zip(trace.details.as_ref()).map(|((reason, note), details)| {
            Box::new(PeekedMessage {
                id,
                state: MessageState::Dead,
                age_ms: details.age_ms,
                deliveries: details.deliveries,
                token: details.token,
                consumer: shared.consumer.clone(),
                dead: Some(DeadLetter { reason, note, since_ms: details.died_ms }),
                ..PeekedMessage::default()
            })
        });
        let to = self.place(queue, id)?;
        Some(Forwarding { queue: queue.to_owned(), to, dead, until_ms: 0, identity: shared.sender.clone() })
    }

    /// The jobs with a unique key that have left a queue and are not outdated, newest first.
    pub(crate) fn with_key(&self, queue: &str, key: &str) -> impl Iterator<Item = Index> + use<'_> {
        let hash = key_hash(queue, key);
        self.indexes.by_key.range((hash, 0)..=(hash, Index::MAX)).rev().map(|(_, id)| *id)
    }

    pub(crate) fn is_outdated(&self, queue: &str, id: Index) -> bool {
        self.find(queue, id).is_some_and(|(_, trace)| trace.is_outdated)
    }

    /// The target of each row that waits for a check.
    pub(crate) fn due_targets(&self) -> impl Iterator<Item = &String> {
        self.indexes.due.iter().map(|(target, _)| target)
    }

    pub(crate) fn due(&self, target: &str) -> DueTraces {
        let due = self.indexes.due.range((target.to_owned(), 0)..=(target.to_owned(), Index::MAX));
        let rows = Vec::from_iter(due.take(CHECKED_ROWS_MAX).map(|(_, key)| *key));
        let new_ids =
            self.traces_in(&rows).filter(|(_, trace)| !trace.is_back).map(|(_, trace)| trace.new_id).collect();
        DueTraces { rows, new_ids }
    }

    /// The queue and the new id of each job in these rows that has come back.
    pub(crate) fn returned_in<'a>(&'a self, rows: &'a [Index]) -> impl Iterator<Item = (&'a str, Index)> {
        self.traces_in(rows).filter(|(_, trace)| trace.is_back).map(|(queue, trace)| (queue, trace.new_id))
    }

    fn traces_in<'a>(&'a self, rows: &'a [Index]) -> impl Iterator<Item = (&'a str, &'a Trace)> {
        let rows = rows.iter().filter_map(|key| self.rows.get(key));
        rows.flat_map(|row| row.traces.iter().map(|trace| (row.shared.queue.as_str(), trace)))
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.rows.next_due_ms().filter(|due_ms| *due_ms != IS_DUE)
    }

    fn recount(&self) -> Indexes {
        let mut indexes = Indexes::default();
        for (key, row) in self.rows.iter() {
            indexes.add(*key, row);
        }
        indexes
    }

    pub(super) fn check_invariants(&self, store: &Store) {
        assert_eq!(self.indexes, self.recount(), "the indexes of traces");
        let mut traces = self.rows.iter().flat_map(|(_, row)| &row.traces);
        assert!(traces.all(|trace| !store.is_live(trace.id)), "a job has a trace and is still there");
    }
}

/// Changing.
impl Traces {
    /// Adds the traces of jobs in transit, given as old and new ids in rising order. Returns the targets whose traces
    /// have become due for a check.
    pub(crate) fn add(&mut self, store: &Store, to: &str, moved: &[(Index, Index)]) -> Vec<String> {
        let now = store.time.now;
        let mut rows: Vec<TraceRow> = Vec::new();
        for &(id, new_id) in moved {
            let Some(PeekedMessage { deliveries, token, age_ms, consumer, dead, .. }) = store.peek_in_transit(now, id)
            else {
                continue;
            };
            let died_ms = dead.as_ref().map_or(0, |dead| dead.since_ms);
            let unique = store.unique_key_of(id).map(Box::from);
            let is_outdated = store.is_outdated(id);
            let has_details = dead.is_some() || unique.is_some();
            let details = has_details.then(|| Box::new(Details { unique, deliveries, token, age_ms, died_ms }));
            let trace = Trace { id, new_id, is_back: false, is_outdated, details };
            let shared = Shared {
                queue: store.queue_of(id).name.to_string(),
                to: to.to_owned(),
                sender: store.sender_of(id),
                death: dead.map(|dead| (dead.reason, dead.note)),
                consumer,
            };
            let mut of_bucket = rows.iter_mut().rev().take_while(|row| bucket_of(row.traces[0].id) == bucket_of(id));
            match of_bucket.find(|row| row.shared == shared) {
                Some(row) => row.traces.push(trace),
                None => rows.push(TraceRow { shared, check_ms: now.log_ms + FORWARDING_MS_MIN, traces: vec![trace] }),
            }
        }

        let mut due = Vec::new();
        for row in rows {
            // With many traces, each new row has two old ones checked early. So most of the memory is for living jobs.
            if self.indexes.count > FORWARDINGS_MAX || self.indexes.bytes > TRACE_BYTES_MAX / 2 {
                // At the time `IS_DUE - 1`, every row is due that does not wait for a check already.
                due.extend((0..2).filter_map(|_| self.begin_check(IS_DUE - 1)));
            }
            self.insert(row.traces[0].id, row);
        }
        while self.indexes.bytes > TRACE_BYTES_MAX
            && let Some(key) = self.rows.next_to_evict(Table::Tombstones)
        {
            self.remove(key);
        }
        due
    }

    /// Lets the first row wait for a check, if its time has come. Returns its target.
    pub(super) fn begin_check(&mut self, now_ms: u64) -> Option<String> {
        let key = self.rows.first_due(now_ms)?;
        let target = self.rows.update(&key, |row| {
            row.check_ms = IS_DUE;
            row.shared.to.clone()
        })?;
        self.indexes.due.insert((target.clone(), key));
        Some(target)
    }

    /// Ends the check of these rows. The sets have the new ids of the jobs that are gone, at the target and here.
    pub(crate) fn end_check(&mut self, now_ms: u64, rows: &[Index], there: &BTreeSet<Index>, here: &BTreeSet<Index>) {
        for key in rows {
            let Some(mut row) = self.remove(*key) else { continue };
            row.traces.retain(|trace| !if trace.is_back { here } else { there }.contains(&trace.new_id));
            if !row.traces.is_empty() {
                self.insert(*key, TraceRow { check_ms: now_ms + FORWARDING_MS_MIN, ..row });
            }
        }
    }

    /// Replaces the unique keys of erased jobs with their hashes, and drops the note of their deaths, which their
    /// neighbours then lose too. It looks at about `traces_max` traces from the id `first` on, and returns the last id
    /// that it has reached if more follow.
    pub(crate) fn erase(&mut self, erasure: &Erasure, first: Index, traces_max: usize) -> Option<Index> {
        let (mut keys, mut traces, mut through) = (Vec::new(), 0, None);
        let mut bucket = bucket_of(first);
        for (key, row) in self.rows.range(bucket * BUCKET_INDICES..=erasure.last) {
            if bucket_of(*key) != bucket && traces >= traces_max {
                through = Some(bucket_of(*key) * BUCKET_INDICES - 1);
                break;
            }
            bucket = bucket_of(*key);
            traces += row.traces.len();
            keys.extend(row.traces.iter().any(|trace| erasure.has(&row.shared.queue, trace.id)).then_some(*key));
        }
        for key in keys {
            let mut row = self.remove(key).expect("the row was found");
            row.shared.death.iter_mut().for_each(|(_, note)| note.clear());
            let queue = &row.shared.queue;
            let erased = row.traces.iter_mut().filter(|trace| erasure.has(queue, trace.id));
            for unique in erased.filter_map(|trace| trace.details.as_mut()?.unique.as_mut()) {
                *unique = format!("{HASH_PREFIX}{:032x}", hash_of(queue, unique)).into();
            }
            self.insert(key, row);
        }
        through
    }

    /// Lets an old id lead to the job that has come back to its queue.
    pub(super) fn mark_back(&mut self, queue: &str, id: Index, new_id: Index) {
        self.take_key_from(queue, id, |trace| {
            trace.is_back = true;
            trace.new_id = new_id;
            trace.details = None;
        });
    }

    /// Marks the newest jobs with a unique key as outdated.
    pub(super) fn outdate(&mut self, queue: &str, key: &str, count_max: usize) {
        for id in Vec::from_iter(self.with_key(queue, key).take(count_max)) {
            self.take_key_from(queue, id, |trace| trace.is_outdated = true);
        }
    }

    /// Makes a change after which a job's unique key no longer finds its trace.
    fn take_key_from(&mut self, queue: &str, id: Index, change: impl FnOnce(&mut Trace)) {
        let Some((key, position)) = self.position(queue, id) else { return };
        self.rows.update(&key, |row| {
            let trace = &mut row.traces[position];
            if let Some(entry) = trace.key_entry(queue) {
                self.indexes.by_key.remove(&entry);
            }
            self.indexes.bytes -= trace.bytes();
            change(trace);
            self.indexes.bytes += trace.bytes();
        });
    }

    fn insert(&mut self, key: Index, mut row: TraceRow) {
        row.traces.shrink_to_fit();
        self.indexes.add(key, &row);
        self.rows.insert(key, row);
    }

    fn remove(&mut self, key: Index) -> Option<TraceRow> {
        let row = self.rows.remove(&key)?;
        self.indexes.remove(key, &row);
        Some(row)
    }

    pub(super) fn rebuild(&mut self) {
        self.indexes = self.recount();
    }
}
