//! The way from a message's id to its body in the log.
//!
//! An entry has one id, and a batch has one for each of its messages (`queue::batch`). So a replica lists the batches
//! in its log. The list is not stored: a start derives it from the entries, backwards from the id offset of the state.
//!
//! The first read of a batch notes where each body lies in the entry. From then on a body is a slice of the entry, so
//! a dequeue of one message neither decodes the others nor copies anything.
//!
//! # Invariants
//! - The list has exactly the batches that are applied and not compacted.

use std::collections::VecDeque;
use std::sync::OnceLock;

use serde::Deserialize;
use serde::de::IgnoredAny;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_protocol::codec;
use trine_raft::Entry;

use crate::Machine;
use crate::group::Group;
use crate::machine::body::Content;

/// An empty list in MessagePack.
const EMPTY_LIST: u8 = 0x90;

/// The batches of messages in a replica's log.
#[derive(Debug)]
pub(crate) struct MessageIds {
    /// By how much ids are ahead of log indexes before the first of them.
    id_offset_before: u64,
    /// In the order of the log.
    batches: VecDeque<Batch>,
}

#[derive(Debug)]
struct Batch {
    index: Index,
    first_id: Index,
    last_id: Index,
    /// The start and the end of each body in the entry. The headers follow the body.
    bodies: OnceLock<Box<[(u32, u32)]>>,
}

impl MessageIds {
    /// The batches in these entries, the last of which is the last one that the machine has applied.
    pub(crate) fn new<'a>(machine: &Machine, entries: impl Iterator<Item = &'a Entry>) -> Self {
        // The index and the number of messages of each batch.
        let mut found = Vec::new();
        if !bugs::has(Bug::BatchesForgottenAtRestart) {
            for entry in entries {
                if let Some(messages) = messages_in(entry) {
                    found.push((entry.index, messages.len()));
                }
            }
        }
        // Each message of a batch but the first has raised the id offset by one.
        let extra_ids: u64 = found.iter().map(|(_, count)| count.saturating_sub(1) as u64).sum();
        let id_offset_before = machine.queue().id_offset().saturating_sub(extra_ids);
        let mut batches = Self { id_offset_before, batches: VecDeque::new() };
        for (index, count) in found {
            batches.push(index, count);
        }
        batches
    }

    /// Adds the batch that was just applied.
    pub(crate) fn push(&mut self, index: Index, count: usize) {
        let first_id = index + self.id_offset_after(self.batches.len());
        let last_id = first_id + count.saturating_sub(1) as u64;
        self.batches.push_back(Batch { index, first_id, last_id, bodies: OnceLock::new() });
    }

    /// Forgets the batches up to this entry.
    pub(crate) fn compact(&mut self, index: Index) {
        let count = self.batches.partition_point(|batch| batch.index <= index);
        self.id_offset_before = self.id_offset_after(count);
        self.batches.drain(..count);
    }

    /// The highest id of the entries up to this one, which must not be before the last compacted one.
    pub(crate) fn last_id(&self, index: Index) -> Index {
        let count = self.batches.partition_point(|batch| batch.index <= index);
        index + self.id_offset_after(count)
    }

    /// The entry with this id. If that is compacted, some entry that is compacted too.
    pub(crate) fn entry_of(&self, id: Index) -> Index {
        self.find(id).0
    }

    /// The content of a message, if the log still has it.
    pub(crate) fn content<'a>(&self, id: Index, entry: impl FnOnce(Index) -> Option<&'a Entry>) -> Option<Content> {
        let (index, batch) = self.find(id);
        let entry = entry(index)?;
        let Some(batch) = batch else { return Content::of(entry) };
        let bodies = batch.bodies.get_or_init(|| {
            // A decoded body borrows from the entry, so its address gives its position there.
            let range_of = |message: &Message<'_>| {
                let start = message.body.as_ptr().addr() - entry.data.as_ptr().addr();
                (start as u32, (start + message.body.len()) as u32)
            };
            messages_in(entry).unwrap_or_default().iter().map(range_of).collect()
        });
        let (start, end) = *bodies.get((id - batch.first_id) as usize)?;
        let headers = match &entry.data[end as usize..] {
            [EMPTY_LIST, ..] => Vec::new(),
            rest => record::decode(&[], rest).ok()?,
        };
        Some(Content { body: entry.data.slice(start as usize..end as usize), headers })
    }

    /// The index of the entry with this id, and its batch if it is one.
    fn find(&self, id: Index) -> (Index, Option<&Batch>) {
        let before = self.batches.partition_point(|batch| batch.last_id < id);
        match self.batches.get(before).filter(|batch| batch.first_id <= id) {
            Some(batch) => (batch.index, Some(batch)),
            None => (id.saturating_sub(self.id_offset_after(before)), None),
        }
    }

    /// The id offset after the first `count` batches.
    fn id_offset_after(&self, count: usize) -> u64 {
        if count == 0 {
            return self.id_offset_before;
        }
        let last = &self.batches[count - 1];
        last.last_id - last.index
    }
}

impl Group {
    /// The content of a message if the log still has it, or a value of a job that is still in memory.
    pub(crate) fn content(&self, id: Index) -> Option<Content> {
        if id >= record::JOB_VALUE_FIRST {
            return self.machine.queue().value_in_memory(id).map(Content::of_value);
        }
        self.message_ids.content(id, |index| self.raft.entry(index))
    }

    /// The bodies of the messages up to this id are in the state store only.
    pub(crate) fn last_compacted_id(&self) -> Index {
        self.message_ids.last_id(self.raft.base().index)
    }
}

/// The messages of an entry with a batch, borrowed from the entry. These types follow
/// [`Command`](crate::Command) on the way to [`EnqueueBatch`](trine_protocol::queue::EnqueueBatch).
fn messages_in(entry: &Entry) -> Option<Vec<Message<'_>>> {
    #[derive(Deserialize)]
    enum Command<'a> {
        Once(#[serde(borrow)] Once<'a>),
        OnceBeforeGap(#[serde(borrow)] Once<'a>, IgnoredAny),
    }
    #[derive(Deserialize)]
    struct Once<'a> {
        _session: u64,
        _sequence: u64,
        _acked_below: u64,
        #[serde(borrow)]
        operation: Operation<'a>,
        #[serde(default)]
        _sent: IgnoredAny,
        #[serde(default)]
        _rehearsed: bool,
    }
    #[derive(Deserialize)]
    enum Operation<'a> {
        Queue(#[serde(borrow)] OfQueue<'a>),
    }
    #[derive(Deserialize)]
    enum OfQueue<'a> {
        EnqueueBatch(#[serde(borrow)] Messages<'a>),
        ApplyTransfer(IgnoredAny, IgnoredAny, #[serde(borrow)] Option<Messages<'a>>, #[serde(default)] IgnoredAny),
        Publish(#[serde(borrow)] (Messages<'a>,)),
    }
    #[derive(Deserialize)]
    struct Messages<'a> {
        _queue: IgnoredAny,
        #[serde(borrow)]
        messages: Vec<Message<'a>>,
        _atomic: IgnoredAny,
        _if_token: IgnoredAny,
        _if_delivery: IgnoredAny,
        #[serde(default)]
        _if_queue: IgnoredAny,
        #[serde(default)]
        _dedup_id: IgnoredAny,
    }
    let (Command::Once(once) | Command::OnceBeforeGap(once, _)) = codec::decode_stored(&entry.data).ok()?;
    match once.operation {
        Operation::Queue(OfQueue::EnqueueBatch(batch) | OfQueue::Publish((batch,))) => Some(batch.messages),
        Operation::Queue(OfQueue::ApplyTransfer(_, _, batch, _)) => Some(batch?.messages),
    }
}

#[derive(Deserialize)]
struct Message<'a> {
    body: &'a [u8],
    _headers: IgnoredAny,
    _options: IgnoredAny,
    _job: IgnoredAny,
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::{
        ApplyTransfer, BatchJob, BatchMessage, Enqueue, EnqueueBatch, EnqueueOptions, Header, Publish,
    };
    use trine_queue as queue;

    use super::*;
    use crate::machine::command::Sent;
    use crate::{Command, Once, Operation};

    /// A log of single messages and batches in every form, and the content of each id from 1 on.
    fn log() -> (Vec<Entry>, Vec<Content>) {
        let (mut entries, mut contents) = (Vec::new(), Vec::<Content>::new());
        for (index, count) in (1..).zip([0, 3, 0, 0, 1, 256, 2, 4, 5, 0]) {
            let message = |id: usize| BatchMessage {
                body: "x".repeat(id - 1).into(),
                headers: Vec::from_iter((count > 0 && id.is_multiple_of(3)).then(|| Header::new("id", id.to_string()))),
                options: id.is_multiple_of(2).then(Box::<EnqueueOptions>::default),
                job: id.is_multiple_of(5).then(Box::<BatchJob>::default),
            };
            let messages: Vec<_> = (contents.len() + 1..).take(count.max(1)).map(message).collect();
            contents.extend(messages.iter().map(|it| Content { body: it.body.clone(), headers: it.headers.clone() }));
            let command = match count {
                0 => queue::Command::Enqueue(Enqueue { body: messages[0].body.clone(), ..Enqueue::default() }),
                4 => queue::Command::Publish(Publish::new(EnqueueBatch::new("t", messages))),
                5 | 256 => {
                    let mut transfer = ApplyTransfer::new(0, "step", Some(EnqueueBatch::new("q", messages)));
                    transfer.is_admitted = count == 5;
                    queue::Command::ApplyTransfer(transfer)
                }
                _ => {
                    let dedup_id = "an id".repeat(count % 2);
                    queue::Command::EnqueueBatch(EnqueueBatch { dedup_id, ..EnqueueBatch::new("q", messages) })
                }
            };
            let once = Once::new(7, index, 0, Operation::Queue(command));
            let command = match count {
                3 => Command::OnceBeforeGap(once, 5),
                2 => Command::Once(Once { sent: Some(Sent::default()), rehearsed: true, ..once }),
                _ => Command::Once(once),
            };
            let data = record::encode(&command).into();
            entries.push(Entry { index, term: 1, log_ms: 0, elapsed_ms: 0, membership: None, data });
        }
        (entries, contents)
    }

    #[test]
    fn every_id_leads_to_its_content_after_any_compaction_and_start() {
        let (entries, contents) = log();
        let mut machine = Machine::new(0);
        let mut last_ids = vec![0];
        for entry in &entries {
            // The session does not exist, and the batches use their ids all the same.
            machine.apply(entry, Command::read(entry, u32::MAX).unwrap().as_ref());
            last_ids.push(machine.last_id());
        }
        assert_eq!(last_ids, [0, 1, 4, 5, 6, 7, 263, 265, 269, 274, 275]);
        let mut running = MessageIds::new(&machine, entries.iter());
        for base in 0..=entries.len() {
            running.compact(base as Index);
            for batches in [&running, &MessageIds::new(&machine, entries[base..].iter())] {
                assert!((base..last_ids.len()).all(|index| batches.last_id(index as Index) == last_ids[index]));
                for (id, content) in (1..).zip(&contents) {
                    let found = batches.content(id, |index| entries[base..].iter().find(|entry| entry.index == index));
                    assert_eq!(found.as_ref(), (id > last_ids[base]).then_some(content), "{id} from base {base}");
                }
            }
        }
    }
}
