//! Entries that the cache shares among many keys, from feature level 3: a client's batch of writes, and the home's
//! write-backs and removals of one step.
//!
//! # Invariants
//! - Once the leader has accepted a batch, only the log answers it. The stream of the batch's node accepts a duplicate
//!   from then on, so the answer "not done" could turn out to be false. While the log is full, the batch waits and
//!   keeps its keys.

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
/// Commands of the home in one entry. The entry is also closed once it has this many bytes.
const BATCHED_MAX: usize = 1_024;
const BATCHED_BYTES_MAX: usize = 512 * 1024;

/// The writes that wait at a leader to share an entry.
#[derive(Debug, Default)]
pub(crate) struct Batches {
    requesters: BTreeMap<WriteId, Requester>,
    bytes: usize,
    /// The entries of batches whose keys are held, until the log takes them.
    ready: VecDeque<(WriteId, Bytes)>,
    batched: Vec<Proposal>,
    batched_bytes: usize,
}

/// The request that a batch came with.
#[derive(Debug)]
pub(crate) struct Requester {
    pub(crate) reply_to: ReplyTo,
    pub(crate) acked_below: u64,
    pub(crate) payer: Payer,
    pub(crate) bytes: usize,
}

impl Batches {
    /// Refuses a new batch if too many wait.
    pub(crate) fn check_room(&self, write: WriteId) -> Result<(), Error> {
        let has_room = self.requesters.len() < BATCHES_MAX && self.bytes < BATCH_BYTES_MAX;
        if has_room || self.requesters.contains_key(&write) {
            return Ok(());
        }
        let what = "too many batches of writes wait at the leader of their group";
        Err(Error::new(ErrorCode::Overloaded, what).retry_after(50))
    }
}

impl Replica {
    /// Passes a client's batch to the home. A duplicate of a pending batch is dropped, because the answer to the
    /// original serves both.
    pub(crate) fn take_batch(&mut self, step: &mut Step, write: WriteId, mut requester: Requester, request: WriteKeys) {
        let Some(leadership) = &mut self.member.leadership else { return };
        let Batches { requesters, bytes, .. } = &mut leadership.batches;
        if requesters.contains_key(&write) {
            return mark(Rare::CommandUnderWay);
        }
        if let Err(error) = check_distinct(&request.writes) {
            return self.answer(step, requester.reply_to, Err(error));
        }
        let from = requester.reply_to.0.unwrap_or(self.setup.node);
        let payer = requester.payer.clone();
        requester.bytes += request.writes.iter().map(|write| write.key().len()).sum::<usize>();
        *bytes += requester.bytes;
        requesters.insert(write, requester);
        self.with_home(step, |home, turn| home.take_batch(turn, write, from, payer, request));
    }

    /// Proposes a batch whose keys the home holds.
    pub(super) fn propose_batch(&mut self, step: &mut Step, write: WriteId, batch: Batch) {
        let Some(leadership) = &self.member.leadership else { return };
        let Some(requester) = leadership.batches.requesters.get(&write) else { return };
        let once = Once::new(write.session, write.sequence, requester.acked_below, Operation::Write(batch));
        let command = self.entry_for(step.now, requester.payer.clone(), once);
        if let Some(leadership) = &mut self.member.leadership {
            leadership.batches.ready.push_back((write, record::encode(&command).into()));
        }
        self.propose_ready_batches(step);
    }

    fn propose_ready_batches(&mut self, step: &Step) {
        let Some(leadership) = &mut self.member.leadership else { return };
        while let Some((write, data)) = leadership.batches.ready.front() {
            // If the log is full, `propose_batched` tries again.
            let Ok(index) = self.member.raft.propose(step.now, data.clone()) else { return };
            leadership.waiting.insert(index, Waiter::Batch(*write));
            leadership.batches.ready.pop_front();
        }
    }

    /// Frees the keys of a batch, and answers its client.
    pub(crate) fn batch_applied(&mut self, step: &mut Step, write: WriteId, outcome: Outcome) {
        let Some(leadership) = &mut self.member.leadership else { return };
        let Some(requester) = leadership.batches.requesters.remove(&write) else { return };
        let Outcome::Once { result, .. } = outcome else { return };
        leadership.batches.bytes -= requester.bytes;
        let done = if let Ok(Answer::Written(done)) = &result { Some(done) } else { None };
        self.with_home(step, |home, turn| home.batch_ended(turn, write, done));
        let result = self.response(result).map_err(|error| self.marked_if_stored(write, error));
        self.answer(step, requester.reply_to, result);
    }

    /// Adds a proposal of the home to the next shared entry. Returns the proposal if it needs an entry of its own.
    pub(super) fn add_to_batch(&mut self, step: &mut Step, proposal: Proposal) -> Option<Proposal> {
        let bytes = match &proposal.command {
            cache::Command::WriteBack(back) => back.key.len() + back.dirty.as_ref().map_or(0, |dirty| dirty.bytes()),
            cache::Command::Remove(remove) | cache::Command::Flushed(remove) => remove.key.len(),
            _ => return Some(proposal),
        };
        if self.roster.level() < level::CACHE_BATCHES {
            return Some(proposal);
        }
        let Some(leadership) = &mut self.member.leadership else { return Some(proposal) };
        let batches = &mut leadership.batches;
        batches.batched.push(proposal);
        batches.batched_bytes += bytes;
        if batches.batched.len() >= BATCHED_MAX || batches.batched_bytes >= BATCHED_BYTES_MAX {
            self.propose_batched(step);
        }
        None
    }

    /// Proposes the collected commands, and the batches for which the log had no room earlier.
    pub(crate) fn propose_batched(&mut self, step: &mut Step) {
        self.propose_ready_batches(step);
        let Some(leadership) = &mut self.member.leadership else { return };
        let batches = &mut leadership.batches;
        if batches.batched.is_empty() {
            return;
        }
        batches.batched_bytes = 0;
        let proposals = std::mem::take(&mut batches.batched);
        let command = Command::Buses(proposals.iter().map(|proposal| proposal.command.clone()).collect());
        match self.member.raft.propose(step.now, record::encode(&command).into()) {
            Ok(index) => self.wait_for_entry(index, Waiter::Batched(proposals)),
            Err(_) => self.with_home(step, |home, turn| {
                for proposal in &proposals {
                    home.rejected(turn, proposal);
                }
            }),
        }
    }

    /// Tells the home that an entry with several of its commands was applied.
    pub(crate) fn batched_applied(&mut self, step: &mut Step, proposals: &[Proposal], results: Vec<Applied>) {
        if proposals.len() > 1 {
            mark(Rare::CommandsBatched);
        }
        self.with_home(step, |home, turn| {
            let results = results.into_iter().map(Committed::Applied);
            home.all_committed(turn, proposals.iter().zip(results));
        });
    }
}
