//! The deduplication id of a batch, which stands for an id in each message that has none of its own.
//!
//! Messages that are stored one after the other form a *run*, and the queue remembers one id for it. Mostly the whole
//! batch is one run. A message that is refused, is a duplicate or has its own id ends the run before it, so that a
//! repetition of the batch stores exactly the messages that are still missing.

use std::ops::Range;

use trine_primitives::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::queue::dedup_stream::StreamId;
use trine_protocol::queue::{EnqueueBatch, Submitted};

use super::enqueue::{check_new_dedup_id, end_of_dedup, remember};
use crate::lifecycle::Engine;
use crate::request::dedup_id_of;
use crate::store::Store;
use crate::store::dedup::Remembered;

/// The ids of a batch that is being stored.
pub(super) struct BatchIds<'a> {
    batch: &'a EnqueueBatch,
    dedup_id: StreamId<'a>,
    at: At,
    /// For each position, the message that an earlier try has stored.
    stored_before: Vec<Option<Index>>,
    /// The positions of the run that is not remembered yet.
    run: Range<usize>,
}

impl<'a> BatchIds<'a> {
    /// None for a batch without an id.
    pub(super) fn of(store: &Store, at: At, batch: &'a EnqueueBatch) -> Option<Self> {
        let dedup_id = StreamId::parse(&batch.dedup_id)?;
        let stored_before = store.dedup.find_each(&batch.queue, dedup_id, batch.messages.len());
        Some(Self { batch, dedup_id, at, stored_before, run: 0..0 })
    }

    /// Calls `send` for the next message, unless that is a duplicate by the batch's id.
    pub(super) fn send_once(
        &mut self,
        engine: &mut Engine,
        position: usize,
        send: &mut dyn FnMut(&mut Engine) -> Result<Submitted, Error>,
    ) -> Result<Submitted, Error> {
        let has_own_id = !dedup_id_of(&self.batch.messages[position]).is_empty();
        if has_own_id || self.run.end != position {
            self.end_run(&mut engine.store);
        }
        if has_own_id {
            return send(engine);
        }
        if let Some(first) = self.stored_before[position] {
            engine.store.counts.duplicates += 1;
            return Ok(Submitted { id: first, duplicate: true, ..Submitted::default() });
        }
        if self.run.is_empty() {
            self.run = position..position;
            let queue = &self.batch.queue;
            check_new_dedup_id(&engine.store, queue, &self.dedup_id.of_message(position))
                .inspect_err(|error| engine.store.record_refusal(queue, 1, error))?;
        }
        let submitted = send(engine)?;
        if !submitted.duplicate {
            self.run.end = position + 1;
        }
        Ok(submitted)
    }

    /// Remembers the messages that were stored since the last run. Call it after the last message too.
    pub(super) fn end_run(&mut self, store: &mut Store) {
        let run = std::mem::take(&mut self.run);
        if run.is_empty() {
            return;
        }
        let name = self.batch.queue.as_str();
        let until = end_of_dedup(store, self.at, store.queues.get(name), 0);
        let dedup_id = self.dedup_id.of_message(run.start);
        let remembered = Remembered::new(&name.into(), &dedup_id, until, store.ledger.identity());
        let first_message = store.first_id(self.at) + run.start as u64;
        remember(store, first_message, remembered.with_following(run.len() as u32 - 1));
    }
}
