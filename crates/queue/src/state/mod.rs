//! The queue's public type. It has no logic of its own: each method passes its arguments to the module that has.
//!
//! This file has what log entries, checkpoints and restores call. `reads` has the questions that change nothing.
//!
//! # Invariants
//! - The same calls in the same order give the same answers and the same records on every replica.
//! - A state that was restored from its records continues like the one that wrote them.

mod history;
mod job_data;
mod reads;

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::Ledger;
use trine_primitives::record::{BadRecord, Change};
use trine_protocol::Error;
use trine_protocol::queue::{Enqueue, EnqueueBatch, Header, Receipt};

use crate::command::{Answer, Command};
use crate::commands::{ack, enqueue, schedules};
use crate::jobs::schedules::Firing;
use crate::lifecycle::{Engine, Finishing};
use crate::request::transfer::Work;
use crate::request::{Acknowledgement, NewMessage, Progress};
use crate::rules::Rules;
use crate::time::Instants;

/// All queues of one group. Every replica applies the same commands to it and gets the same answers.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub(crate) engine: Engine,
}

/// Log entries. For each one, call `set_rules`, `begin_entry` and `expire`, and then apply its command if it has one.
impl State {
    /// Sets the rules for the following entries.
    pub fn set_rules(&mut self, rules: Rules) {
        if rules.keeps_history && !self.engine.store.rules.keeps_history {
            self.engine.record_beginning();
        }
        let gains_prefixes = rules.erases_thoroughly && !self.engine.store.rules.erases_thoroughly;
        self.engine.store.rules = rules;
        if gains_prefixes {
            self.engine.record_retentions();
        }
    }

    /// Notes that the next entry is the first after an upgrade in which all nodes were stopped. Call it before
    /// `set_rules`.
    pub fn begin_after_upgrade(&mut self, at: At) {
        if !self.engine.store.rules.uses_streams {
            crate::legacy::copy_ids::keep_through_upgrade(&mut self.engine.store, at);
        }
    }

    /// Starts an entry. Without this call, a search cannot tell which messages have changed.
    pub fn begin_entry(&mut self, at: At) {
        self.engine.store.token = at.token();
        self.engine.store.index = at.index;
        self.engine.monitor.changes.begin_entry(at, self.engine.store.first_id(at));
    }

    /// Notes by how much elapsed time has gained on log time since the entry before, which had this log time.
    #[inline]
    pub fn note_outage(&mut self, log_ms: u64, gained_ms: u64, term: u64, is_command: bool) {
        self.engine.store.note_outage(log_ms, gained_ms, term, is_command);
    }

    /// Handles what is due at the times of an entry, and returns the number of deliveries that timed out.
    pub fn expire(&mut self, log_ms: u64, elapsed_ms: u64) -> usize {
        self.engine.expire(Instants { log_ms, elapsed_ms })
    }

    /// Applies one command.
    ///
    /// # Errors
    /// Every error is an answer, the same on each replica.
    pub fn apply(&mut self, at: At, command: &Command) -> Result<Answer, Error> {
        command.apply(&mut self.engine, at)
    }

    /// How far the last command came, if it has to be [resumed](State::resume). Its answer counts what is done so far.
    pub fn take_unfinished(&mut self) -> Option<Progress> {
        self.engine.unfinished.take()
    }

    /// Goes on with a command that its last entry left unfinished.
    ///
    /// # Errors
    /// Those of [`State::apply`].
    pub fn resume(&mut self, at: At, command: &Command, from: Progress) -> Result<Answer, Error> {
        command.execute(&mut self.engine, at, from)
    }

    /// Applies the leader's decision about a schedule. If the queue refuses the message, the fire time stays due.
    pub fn fire(&mut self, at: At, firing: &Firing) {
        schedules::fire(&mut self.engine, at, firing);
    }

    /// The unique jobs that were stored without their task, and whose task a command has needed since the last call. The
    /// leader reads the body of each, and proposes an entry for [`State::name_task`].
    pub fn take_tasks_to_read(&mut self) -> Vec<Index> {
        std::mem::take(&mut self.engine.tasks_to_read)
    }

    /// Stores the task of a unique job, unless that job is gone.
    pub fn name_task(&mut self, id: Index, task: &str) {
        self.engine.store.job_options.update(&id, |options| options.task = Some(task.to_owned()));
    }

    /// Moves on behind the ids of a batch. Call this at the end of every entry that has one, executed or not.
    pub fn use_ids(&mut self, batch: &EnqueueBatch) {
        self.engine.store.use_ids(batch.messages.len());
    }

    /// Sets by how many milliseconds the wall clock is ahead of elapsed time from now on.
    pub fn set_wall_offset(&mut self, offset_ms: i64) {
        self.engine.store.time.wall_offset_ms = Some(offset_ms);
    }

    /// Sets whether elapsed time has yet to include an outage of all replicas. If so, the delays and times to live of
    /// the commands that follow count in log time.
    pub fn expect_gap(&mut self, before_gap: bool) {
        self.engine.store.time.outage_is_uncounted = before_gap;
    }

    /// The ledger of the messages and queues. It also says who pays for the current entry.
    pub fn ledger(&mut self) -> &mut Ledger {
        &mut self.engine.store.ledger
    }
}

/// The steps of a transaction. The caller checks all of them first, with the methods in `reads`.
impl State {
    /// Stores the only message of an entry. Returns its id, and whether it is a duplicate.
    ///
    /// # Errors
    /// Those of [`State::check_enqueue`].
    pub fn enqueue_one(&mut self, at: At, enqueue: &Enqueue, headers: &[Header]) -> Result<(Index, bool), Error> {
        let id = self.engine.store.first_id(at);
        let stored =
            enqueue::store_message(&mut self.engine, at, id, &NewMessage::decode(enqueue).with_headers(headers), None)?;
        Ok((stored.id, stored.duplicate))
    }

    /// [`State::check_enqueue`] for a message with headers. Its queue records a refusal.
    ///
    /// # Errors
    /// Those of an enqueue.
    pub fn admit(&mut self, enqueue: &Enqueue, headers: &[Header]) -> Result<(), Error> {
        let checked = enqueue::check_message(&self.engine, &NewMessage::decode(enqueue).with_headers(headers), None);
        checked.map(drop).inspect_err(|error| self.engine.store.record_refusal(&enqueue.queue, 1, error))
    }

    /// Removes a message whose receipt has passed [`State::check_receipt`], and returns its id.
    /// `result` is what the same entry writes to the job's record. If a step has called the job, it is kept for that too.
    pub fn acknowledge(&mut self, receipt: Receipt, result: Option<&[u8]>) -> Index {
        if let Some(result) = result {
            self.engine.record_result(receipt.id, result);
            let is_cached = true;
            self.engine.jobs.keep_result(&self.engine.store, receipt.id, result, is_cached);
        }
        ack::finish(&mut self.engine, Acknowledgement { receipt, any_delivery: false })
    }

    /// Notes that a worker has returned a receipt. If its job was cancelled, that frees the job's slot.
    pub fn release_slot_of(&mut self, queue: &str, receipt: Receipt) {
        self.engine.release_slot_of(queue, receipt);
    }
}

/// What the replica does between entries.
impl State {
    /// The messages removed since the last call. Their bodies are no longer needed.
    pub fn take_removed(&mut self) -> Vec<Index> {
        std::mem::take(&mut self.engine.removed)
    }

    /// The queues that got deliverable messages or were retired since the last call, for the dequeues that wait at
    /// them. Empty if `waits` is false: no dequeue waits.
    pub fn take_refilled(&mut self, waits: bool) -> Vec<Arc<str>> {
        if waits {
            return self.engine.order_tables.take_woken(&self.engine.store);
        }
        self.engine.order_tables.clear_woken();
        Vec::new()
    }

    /// The part of [`State::due_work`] that may have come up since the last call.
    pub fn take_new_work(&mut self) -> BTreeSet<Work> {
        self.engine.take_new_work()
    }

    /// Whether a step of a transfer that must not fall into a backup was applied since the last call.
    pub fn take_has_transferred(&mut self) -> bool {
        std::mem::take(&mut self.engine.has_transferred)
    }

    /// Learns the task of a message that was sent before this replica's start, from the body of its delivery.
    pub fn learn_task(&mut self, id: Index, read_task: impl FnOnce() -> Option<trine_protocol::queue::JobTask>) {
        self.engine.monitor.learn_task(&self.engine.store, id, read_task);
    }

    /// Sets the traffic counters of all queues to 0.
    pub fn restart_traffic(&mut self) {
        self.engine.store.queues.reset_traffic();
    }
}

/// Checkpoints and restores.
impl State {
    /// The records that changed since the last call, in key order. A message that was added and removed in between
    /// changes none.
    pub fn take_changes(&mut self) -> Vec<Change> {
        self.engine.take_changes()
    }

    /// All records, in key order.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.engine.records()
    }

    /// Restores one record of [`State::records`] into a new state. Call this once for each record, in any order, and
    /// then [`State::finish_restore`].
    ///
    /// # Errors
    /// If this crate would not write such a record. The state is then unusable.
    pub fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        self.engine.restore(key, value)
    }

    /// Derives from the restored records what is not stored.
    ///
    /// # Errors
    /// If the records contradict each other.
    pub fn finish_restore(&mut self) -> Result<(), BadRecord> {
        self.engine.finish_restore(&mut Finishing::default(), usize::MAX).map(drop)
    }

    /// [`State::finish_restore`] in parts: goes on with about `messages_max` messages, which must not be 0, and returns
    /// whether that was all. A million messages with priorities take a second.
    ///
    /// # Errors
    /// If the records contradict each other.
    pub fn finish_restore_part(&mut self, finishing: &mut Finishing, messages_max: usize) -> Result<bool, BadRecord> {
        self.engine.finish_restore(finishing, messages_max)
    }
}
