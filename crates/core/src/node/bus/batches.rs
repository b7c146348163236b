//! Entries that the cache shares among many keys, from feature level 3: a client's batch of writes, and the home's
//! write-backs and removals of one step.
//!
//! # Invariants
//! - A batch that was taken gets its answer from the log alone. Its node's stream accepts a duplicate from then on, so
//!   "not done" could prove untrue. While the log takes no more, the batch waits and keeps its keys.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use trine_protocol::cache::{WriteKeys, check_distinct};
use trine_protocol::{Error, ErrorCode};

use crate::cache::{self, Applied, Batch, Committed, Proposal, WriteId};
use crate::ledger::Payer;
use crate::marks::{Rare, mark};
use crate::node::apply::Waiter;
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::machine::command::{Answer, Command, Once, Operation, Outcome};
use crate::node::{Replica, Step};
use crate::{level, record};

/// Batches at one home, and their bytes; one more gets `Overloaded`.
const BATCHES_MAX: usize = 4_096;
const BATCH_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Commands of the home in one entry. The entry is closed, too, once it has so many bytes.
const BATCHED_MAX: usize = 1_024;
const BATCHED_BYTES_MAX: usize = 512 * 1024;

/// What waits at a leader to share an entry.
#[derive(Debug, Default)]
pub(crate) struct Batches {
    askers: BTreeMap<WriteId, Asker>,
    bytes: usize,
    /// The entries of batches whose keys are held, until the log takes them.
    ready: VecDeque<(WriteId, Bytes)>,
    batched: Vec<Proposal>,
    batched_bytes: usize,
}

/// The request that a batch came with.
#[derive(Debug)]
pub(crate) struct Asker {
    pub(crate) reply_to: ReplyTo,
    pub(crate) acked_below: u64,
    pub(crate) payer: Payer,
    pub(crate) bytes: usize,
}

impl Batches {
    /// Refuses a new batch if too many wait.
    pub(crate) fn check_room(&self, write: WriteId) -> Result<(), Error> {
        if self.askers.contains_key(&write) || (self.askers.len() < BATCHES_MAX && self.bytes < BATCH_BYTES_MAX) {
            return Ok(());
        }
        let what = "too many batches of writes wait at the leader of their group";
        Err(Error::new(ErrorCode::Overloaded, what).retry_after(50))
    }
}

impl Replica {
    /// Passes a client's batch to the home. A duplicate of one that is there is answered with it.
    pub(crate) fn take_batch(&mut self, step: &mut Step, write: WriteId, mut asker: Asker, request: WriteKeys) {
        let Some(Batches { askers, bytes, .. }) = self.member.leadership.as_mut().map(|it| &mut it.batches) else {
            return;
        };
        if askers.contains_key(&write) {
            return mark(Rare::CommandUnderWay);
        }
        if let Err(error) = check_distinct(&request.writes) {
            return self.answer(step, asker.reply_to, Err(error));
        }
        let (from, payer) = (asker.reply_to.0.unwrap_or(self.setup.node), asker.payer.clone());
        asker.bytes += request.writes.iter().map(|write| write.key().len()).sum::<usize>();
        *bytes += asker.bytes;
        askers.insert(write, asker);
        self.with_home(step, |home, turn| home.take_batch(turn, write, from, payer, request));
    }

    /// Proposes a batch whose keys the home holds.
    pub(super) fn propose_batch(&mut self, step: &mut Step, write: WriteId, batch: Batch) {
        let Some(asker) = self.member.leadership.as_ref().and_then(|it| it.batches.askers.get(&write)) else { return };
        let once = Once::new(write.session, write.sequence, asker.acked_below, Operation::Write(batch));
        let command = self.entry_for(step.now, asker.payer.clone(), once);
        if let Some(leadership) = &mut self.member.leadership {
            leadership.batches.ready.push_back((write, record::encode(&command).into()));
        }
        self.propose_ready_batches(step);
    }

    fn propose_ready_batches(&mut self, step: &Step) {
        let Some(leadership) = &mut self.member.leadership else { return };
        while let Some((write, data)) = leadership.batches.ready.front()
            && let Ok(index) = self.member.raft.propose(step.now, data.clone())
        {
            leadership.waiting.insert(index, Waiter::Batch(*write));
            leadership.batches.ready.pop_front();
        }
    }

    /// Frees the keys of a batch, and answers its client.
    pub(crate) fn batch_applied(&mut self, step: &mut Step, write: WriteId, outcome: Outcome) {
        let Some(batches) = self.member.leadership.as_mut().map(|it| &mut it.batches) else { return };
        let (Some(asker), Outcome::Once { result, .. }) = (batches.askers.remove(&write), outcome) else { return };
        batches.bytes -= asker.bytes;
        let done = if let Ok(Answer::Written(done)) = &result { Some(done) } else { None };
        self.with_home(step, |home, turn| home.batch_ended(turn, write, done));
        let result = self.response(result).map_err(|error| self.marked_if_stored(write, error));
        self.answer(step, asker.reply_to, result);
    }

    /// Keeps a proposal of the home for an entry that it shares with others. Returns it if it needs its own.
    pub(super) fn add_to_batch(&mut self, step: &mut Step, proposal: Proposal) -> Option<Proposal> {
        let bytes = match &proposal.command {
            cache::Command::WriteBack(back) => back.key.len() + back.dirty.as_ref().map_or(0, |dirty| dirty.bytes()),
            cache::Command::Remove(remove) | cache::Command::Flushed(remove) => remove.key.len(),
            _ => return Some(proposal),
        };
        let may_batch = self.roster.level() >= level::CACHE_BATCHES;
        let Some(leadership) = self.member.leadership.as_mut().filter(|_| may_batch) else { return Some(proposal) };
        let batches = &mut leadership.batches;
        batches.batched.push(proposal);
        batches.batched_bytes += bytes;
        if batches.batched.len() >= BATCHED_MAX || batches.batched_bytes >= BATCHED_BYTES_MAX {
            self.propose_batched(step);
        }
        None
    }

    /// Proposes the commands that have gathered, and the batches that the log did not take before.
    pub(crate) fn propose_batched(&mut self, step: &mut Step) {
        self.propose_ready_batches(step);
        let Some(batches) = self.member.leadership.as_mut().map(|it| &mut it.batches) else { return };
        if batches.batched.is_empty() {
            return;
        }
        batches.batched_bytes = 0;
        let proposals = std::mem::take(&mut batches.batched);
        let command = Command::Buses(proposals.iter().map(|proposal| proposal.command.clone()).collect());
        match self.member.raft.propose(step.now, record::encode(&command).into()) {
            Ok(index) => self.wait_for_entry(index, Waiter::Batched(proposals)),
            Err(_) => self.with_home(step, |home, turn| proposals.iter().for_each(|it| home.rejected(turn, it))),
        }
    }

    /// Tells the home that an entry with several of its commands was applied.
    pub(crate) fn batched_applied(&mut self, step: &mut Step, proposals: &[Proposal], results: Vec<Applied>) {
        if proposals.len() > 1 {
            mark(Rare::CommandsBatched);
        }
        self.with_home(step, |home, turn| {
            home.all_committed(turn, proposals.iter().zip(results.into_iter().map(Committed::Applied)));
        });
    }
}
