//! Counts the messages that are in the leader's log, but not applied yet.
//!
//! A waiting dequeue is proposed right behind them, so that a job starts one commit after it is sent, and not two. The
//! count is a guess: a message may turn out to be a duplicate, or be refused. The dequeue then finds nothing and goes on
//! waiting, at the cost of one small entry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_protocol::queue::EnqueueOptions;

use crate::machine::command::Command;

/// A wrong guess costs at most so many entries, as with a large batch under one ordering key. Further dequeues are
/// proposed once the messages are applied.
const COUNTED_MAX: u64 = 32;

/// The messages on their way to queues at which dequeues wait.
#[derive(Debug, Default)]
pub(super) struct Arriving {
    /// The index, the queue and the number of messages of each entry, in log order.
    entries: VecDeque<(Index, Arc<str>, u64)>,
    by_queue: BTreeMap<Arc<str>, u64>,
    /// The queues that have got entries since their dequeues were last served.
    pub(super) unserved: BTreeSet<Arc<str>>,
}

impl Arriving {
    pub(super) fn add(&mut self, index: Index, queue: &str, messages: u64) {
        let queue = self.by_queue.get_key_value(queue).map_or_else(|| queue.into(), |(known, _)| Arc::clone(known));
        *self.by_queue.entry(Arc::clone(&queue)).or_default() += messages;
        self.unserved.insert(Arc::clone(&queue));
        self.entries.push_back((index, queue, messages));
    }

    pub(super) fn forget_through(&mut self, applied: Index) {
        while let Some((index, queue, messages)) = self.entries.front()
            && *index <= applied
        {
            let left = self.by_queue.get_mut(queue).expect("each entry is counted");
            *left -= messages;
            if *left == 0 {
                self.by_queue.remove(queue);
            }
            self.entries.pop_front();
        }
    }

    pub(super) fn count_at(&self, queue: &str) -> u64 {
        self.by_queue.get(queue).copied().unwrap_or(0).min(COUNTED_MAX)
    }
}

/// The queue to which a command sends messages without a delay, and their number. None if it sends none.
pub(super) fn sent_by(command: &Command) -> Option<(&str, u64)> {
    let (Command::Once(once) | Command::OnceBeforeGap(once, _)) = command else { return None };
    let is_due =
        |options: Option<&EnqueueOptions>| options.is_none_or(|options| options.delay_ms == 0 && options.at_ms == 0);
    if let Some(batch) = once.operation.batch() {
        let due = batch.messages.iter().filter(|message| is_due(message.options.as_deref())).count();
        return (due > 0).then_some((&batch.queue, due as u64));
    }
    let enqueue = once.operation.enqueue()?;
    is_due(enqueue.options.as_deref()).then_some((&enqueue.queue, 1))
}
