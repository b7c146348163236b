//! Both ends of the numbered streams between groups. `transfers` describes the protocol.
//!
//! A stream of a move has one batch under way at a time, and any move may use it afterwards. So a target needs only as
//! many rows as a source ever had batches under way at once, and can keep them for ever.
//!
//! # Invariants
//! - Each job in transit is in exactly one batch.
//! - A move has at most one batch for each destination, which keeps its jobs in order.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::At;
use trine_protocol::small_code::CollectByInsert;

use super::event::{Effects, JobEvent, JobRef, Part};
use crate::request::transfer::{Batch, BatchId, Move, MoveKind, PublishNumber, Verdict};
use crate::store::Store;
use crate::store::side_table::{Records, Row, SideTable};

/// How long a queue remembers a subscription that has ended, in case a former leader's request is still under way.
const CLOSED_MS: u64 = 3_600_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Outbound {
    number: u64,
    batch: Batch,
}

impl Row for Outbound {
    const LETTER: u8 = b'O';
}

/// The batch with the highest number that a stream has brought here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Inbound {
    number: u64,
    verdict: Verdict,
}

impl Row for Inbound {
    const LETTER: u8 = b'I';
}

/// The message with the highest number that a subscription has brought here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LastCopy {
    number: PublishNumber,
    /// The log time at which the row is removed, if the subscription has ended.
    closed_until_ms: Option<u64>,
    /// The generation of the cluster in which it has ended. A restore begins a new one, and may undo the end.
    closed_in: Option<u16>,
}

impl Row for LastCopy {
    const LETTER: u8 = b'C';

    fn due_ms(&self) -> Option<u64> {
        self.closed_until_ms
    }
}

/// What the profile of a queue lacks about its running move task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct TaskState {
    source: Option<String>,
    version: u64,
}

impl Row for TaskState {
    const LETTER: u8 = b'M';
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Streams {
    /// By stream.
    outbound: SideTable<u32, Outbound>,
    /// By the group of the source, and stream.
    inbound: SideTable<(u32, u32), Inbound>,
    /// By the group of the topic, and subscription.
    last_copies: SideTable<(u32, u64), LastCopy>,
    /// By queue.
    tasks: SideTable<String, TaskState>,
}

/// At the source.
impl Streams {
    pub(crate) fn batches(&self) -> impl Iterator<Item = (BatchId, &Batch)> {
        self.outbound.iter().map(|(stream, row)| (BatchId { stream: *stream, number: row.number }, &row.batch))
    }

    pub(crate) fn batch(&self, id: BatchId) -> Option<&Batch> {
        self.outbound.get(&id.stream).filter(|row| row.number == id.number).map(|row| &row.batch)
    }

    /// Appends a batch to the first stream that has none under way.
    pub(crate) fn append(&mut self, number: u64, batch: Batch) -> BatchId {
        let busy = (0..).zip(self.outbound.iter()).take_while(|(position, (stream, _))| position == *stream);
        let stream = busy.count() as u32;
        self.outbound.insert(stream, Outbound { number, batch });
        BatchId { stream, number }
    }

    /// Removes a batch. None if it has ended before.
    pub(crate) fn end(&mut self, id: BatchId) -> Option<Batch> {
        self.batch(id)?;
        self.outbound.remove(&id.stream).map(|row| row.batch)
    }

    /// The number of a task's batches that have ended; 0 for any other move.
    ///
    /// A leader keeps its position in a task in memory. If a batch of a former leader ends, its jobs may return behind
    /// that position. The version then differs from the leader's own count, and the leader starts over.
    pub(crate) fn version(&self, of: &Move) -> u64 {
        let task = self.tasks.get(&of.queue).filter(|_| matches!(of.kind, MoveKind::Task(_)));
        task.map_or(0, |task| task.version)
    }

    /// Whether the running task of a queue has used a stream.
    pub(crate) fn has_begun(&self, queue: &str, task: u64) -> bool {
        let of = Move { queue: queue.to_owned(), kind: MoveKind::Task(task) };
        self.version(&of) > 0 || self.batches().any(|(_, batch)| batch.of == of)
    }

    pub(crate) fn raise_version(&mut self, queue: &str) {
        let task = self.tasks.remove(&queue.to_owned()).unwrap_or_default();
        self.tasks.insert(queue.to_owned(), TaskState { version: task.version + 1, ..task });
    }

    /// The queue whose dead letters the running task of a queue takes, if it takes no others.
    pub(crate) fn task_source(&self, queue: &str) -> Option<&str> {
        self.tasks.find(|| queue.to_owned())?.source.as_deref()
    }

    pub(crate) fn set_task_source(&mut self, queue: &str, source: &str) {
        self.tasks.insert(queue.to_owned(), TaskState { source: Some(source.to_owned()), version: 0 });
    }

    pub(crate) fn forget_task(&mut self, queue: &str) {
        self.tasks.remove(&queue.to_owned());
    }
}

/// At the target.
impl Streams {
    /// The answer to a batch that is not new. The source has ended any batch before the last, so it ignores that answer.
    pub(crate) fn earlier_verdict(&self, from: u32, id: BatchId) -> Option<Verdict> {
        let last = self.inbound.get(&(from, id.stream)).filter(|last| last.number >= id.number)?;
        Some(if last.number == id.number { last.verdict.clone() } else { Verdict::default() })
    }

    pub(crate) fn record_verdict(&mut self, from: u32, id: BatchId, verdict: Verdict) {
        self.inbound.insert((from, id.stream), Inbound { number: id.number, verdict });
    }

    pub(crate) fn last_copy(&self, from: u32, subscription: u64) -> PublishNumber {
        self.last_copies.get(&(from, subscription)).map(|last| last.number).unwrap_or_default()
    }

    pub(crate) fn is_closed(&self, at: At, from: u32, subscription: u64) -> bool {
        self.last_copies.get(&(from, subscription)).is_some_and(|last| last.closed_in == Some(at.generation))
    }

    pub(crate) fn record_copy(&mut self, from: u32, subscription: u64, number: PublishNumber) {
        self.last_copies.insert((from, subscription), LastCopy { number, closed_until_ms: None, closed_in: None });
    }

    /// Notes the end of a subscription. Returns false if that is known already.
    pub(crate) fn close(&mut self, at: At, from: u32, subscription: u64) -> bool {
        let key = (from, subscription);
        let was_open = self.last_copies.get(&key).is_none_or(|last| last.closed_until_ms.is_none());
        let closed_until_ms = Some(at.log_ms + CLOSED_MS);
        let number = self.last_copy(from, subscription);
        self.last_copies.insert(key, LastCopy { number, closed_until_ms, closed_in: Some(at.generation) });
        was_open
    }
}

impl Part for Streams {
    /// A job in transit has no events.
    #[inline(always)]
    fn on_event(&mut self, _: &Store, _: JobRef, _: JobEvent) -> Effects {
        Effects::new()
    }

    fn next_due_ms(&self) -> Option<u64> {
        self.last_copies.next_due_ms()
    }

    fn expire_next(&mut self, store: &Store) -> Effects {
        if let Some(key) = self.last_copies.first_due(store.time.now.log_ms) {
            self.last_copies.remove(&key);
        }
        Effects::new()
    }

    fn has_rows(&self) -> bool {
        !(self.outbound.is_empty() && self.inbound.is_empty() && self.last_copies.is_empty() && self.tasks.is_empty())
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.outbound, &self.inbound, &self.last_copies, &self.tasks]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.outbound, &mut self.inbound, &mut self.last_copies, &mut self.tasks]
    }

    fn check_invariants(&self, store: &Store) {
        let mut ids = Vec::from_iter(self.batches().flat_map(|(_, batch)| &batch.ids));
        ids.sort_unstable();
        assert_eq!(ids, Vec::from_iter(store.jobs_in_transit()), "the jobs in transit");
        let routes: BTreeSet<_> = self.batches().map(|(_, batch)| (&batch.of, &batch.destination)).collect_by_insert();
        assert_eq!(routes.len(), self.outbound.len(), "two batches of one move have the same destination");
    }
}
