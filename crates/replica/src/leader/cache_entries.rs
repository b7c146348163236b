//! Entries that the cache shares among many keys: a client's batch of writes, and the home's
//! write-backs and removals of one step.
//!
//! # Invariants
//! - Once the leader has accepted a batch, only the log answers it. The stream of the batch's node accepts a duplicate
//!   from then on, so the answer "not done" could turn out to be false. While the log is full, the batch waits and
//!   keeps its keys.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use trine_cache::{self as cache, Applied, Batch, Committed, Proposal, WriteId};
use trine_primitives::ids::Index;
use trine_primitives::ledger::Payer;
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record;
use trine_protocol::cache::{OnlyIf, WriteKeys, check_distinct};
use trine_protocol::{Error, ErrorCode};

use crate::answer::ReplyTo;
use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::requests::entry_for;
use crate::leader::results::{Waiter, marked_if_stored, response_to};
use crate::machine::command::{Answer, Command, Once, Operation, Outcome};
use crate::step::Step;

/// Batches at one home, and their bytes; one more gets `Overloaded`.
const BATCHES_MAX: usize = 4_096;
const BATCH_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Commands of the home in one entry. The entry is also closed once it has this many bytes.
const BATCHED_MAX: usize = 1_024;
const BATCHED_BYTES_MAX: usize = 512 * 1024;

/// The writes that wait at a leader to share an entry.
#[derive(Debug, Default)]
pub(super) struct CacheEntries {
    requesters: BTreeMap<WriteId, Requester>,
    bytes: usize,
    /// The entries of batches whose keys are held, until the log takes them.
    ready: VecDeque<ReadyBatch>,
    batched: Vec<Proposal>,
    batched_bytes: usize,
}

#[derive(Clone, Debug)]
struct ReadyBatch {
    write: WriteId,
    entry: Bytes,
    has_conditions: bool,
}

/// The request that a batch came with.
#[derive(Debug)]
pub(super) struct Requester {
    pub(super) reply_to: ReplyTo,
    pub(super) acked_below: u64,
    pub(super) payer: Payer,
    pub(super) bytes: usize,
}

impl CacheEntries {
    pub(super) fn check_invariants(&self) {
        let bytes: usize = self.requesters.values().map(|requester| requester.bytes).sum();
        assert_eq!(bytes, self.bytes, "bytes of the waiting batches");
    }

    /// Refuses a new batch if too many wait.
    pub(super) fn check_room(&self, write: WriteId) -> Result<(), Error> {
        let has_room = self.requesters.len() < BATCHES_MAX && self.bytes < BATCH_BYTES_MAX;
        if has_room || self.requesters.contains_key(&write) {
            return Ok(());
        }
        let what = "too many batches of writes wait at the leader of their group";
        Err(Error::new(ErrorCode::Overloaded, what).retry_after(50))
    }
}

impl Leadership {
    /// Passes a client's batch to the home. A duplicate of a pending batch is dropped, because the answer to the
    /// original serves both.
    pub(super) fn take_batch(
        &mut self,
        group: &Group,
        step: &mut Step,
        write: WriteId,
        mut requester: Requester,
        request: WriteKeys,
    ) {
        let CacheEntries { requesters, bytes, .. } = &mut self.cache_entries;
        if requesters.contains_key(&write) {
            return mark(Rare::CommandUnderWay);
        }
        if let Err(error) = check_distinct(&request.writes) {
            return step.answer(requester.reply_to, Err(error));
        }
        let from = requester.reply_to.0.unwrap_or(group.setup.node);
        let payer = requester.payer.clone();
        requester.bytes += request.writes.iter().map(|write| write.key().len()).sum::<usize>();
        *bytes += requester.bytes;
        requesters.insert(write, requester);
        self.with_home(group, step, |home, turn| home.take_batch(turn, write, from, payer, request));
    }

    /// Proposes a batch whose keys the home holds.
    fn propose_batch(&mut self, group: &mut Group, step: &mut Step, write: WriteId, batch: Batch) {
        let Some(requester) = self.cache_entries.requesters.get(&write) else { return };
        let has_conditions = batch.request.writes.iter().any(|write| write.only_if() != OnlyIf::Anything);
        let once = Once::new(write.session, write.sequence, requester.acked_below, Operation::Write(batch));
        let command = entry_for(group, step.now, requester.payer.clone(), once);
        self.cache_entries.ready.push_back(ReadyBatch {
            write,
            entry: record::encode(&command).into(),
            has_conditions,
        });
        self.propose_ready_batches(group, step);
    }

    fn propose_ready_batches(&mut self, group: &mut Group, step: &mut Step) {
        while let Some(ReadyBatch { write, entry, has_conditions }) = self.cache_entries.ready.front().cloned() {
            let begins_again =
                has_conditions && self.with_home(group, step, |home, turn| home.restart_batch_if_expired(turn, write));
            if !begins_again {
                // If the log is full, `propose_batched` tries again.
                let Ok(index) = group.raft.propose(step.now, entry) else { return };
                self.waiting.insert(index, Waiter::Batch(write));
            }
            self.cache_entries.ready.pop_front();
        }
    }

    /// Frees the keys of a batch, and answers its client.
    pub(super) fn batch_applied(&mut self, group: &Group, step: &mut Step, write: WriteId, outcome: Outcome) {
        let Some(requester) = self.cache_entries.requesters.remove(&write) else { return };
        let Outcome::Once { result, .. } = outcome else { return };
        self.cache_entries.bytes -= requester.bytes;
        let done = if let Ok(Answer::Written(done)) = &result { Some(done) } else { None };
        self.with_home(group, step, |home, turn| home.batch_ended(turn, write, done));
        let result = response_to(group, result).map_err(|error| marked_if_stored(group, write, error));
        step.answer(requester.reply_to, result);
    }

    /// Adds a proposal of the home to the next shared entry. Returns the proposal if it needs an entry of its own.
    fn add_to_batch(&mut self, group: &mut Group, step: &mut Step, proposal: Proposal) -> Option<Proposal> {
        let bytes = match &proposal.command {
            cache::Command::WriteBack(back) => back.key.len() + back.dirty.as_ref().map_or(0, |dirty| dirty.bytes()),
            cache::Command::Remove(remove) | cache::Command::Flushed(remove) | cache::Command::DropReminder(remove) => {
                remove.key.len()
            }
            cache::Command::Import(import) => import.key.len() + import.value.bytes(),
            _ => return Some(proposal),
        };
        let batches = &mut self.cache_entries;
        batches.batched.push(proposal);
        batches.batched_bytes += bytes;
        if batches.batched.len() >= BATCHED_MAX || batches.batched_bytes >= BATCHED_BYTES_MAX {
            self.propose_batched(group, step);
        }
        None
    }

    /// Proposes the collected commands, and the batches for which the log had no room earlier.
    pub(crate) fn propose_batched(&mut self, group: &mut Group, step: &mut Step) {
        self.propose_ready_batches(group, step);
        let batches = &mut self.cache_entries;
        if batches.batched.is_empty() {
            return;
        }
        batches.batched_bytes = 0;
        let proposals = std::mem::take(&mut batches.batched);
        let command = Command::Buses(proposals.iter().map(|proposal| proposal.command.clone()).collect());
        match group.raft.propose(step.now, record::encode(&command).into()) {
            Ok(index) => self.wait_for_entry(index, Waiter::Batched(proposals)),
            Err(_) => self.with_home(group, step, |home, turn| {
                for proposal in &proposals {
                    home.rejected(turn, proposal);
                }
            }),
        }
    }

    /// Tells the home that an entry with several of its commands was applied.
    pub(super) fn batched_applied(
        &mut self,
        group: &Group,
        step: &mut Step,
        proposals: &[Proposal],
        results: Vec<Applied>,
    ) {
        if proposals.len() > 1 {
            mark(Rare::CommandsBatched);
        }
        self.with_home(group, step, |home, turn| {
            let results = results.into_iter().map(Committed::Applied);
            home.all_committed(turn, proposals.iter().zip(results));
        });
    }

    /// Proposes the home's commands.
    pub(crate) fn propose_for_home(&mut self, group: &mut Group, step: &mut Step) {
        while let Some((write, batch)) = step.bus.batches.pop_front() {
            self.propose_batch(group, step, write, batch);
        }
        while let Some(proposal) = step.bus.propose.pop_front() {
            let Some(proposal) = self.add_to_batch(group, step, proposal) else { continue };
            // A write that takes ownership runs in its writer's session, so that it is executed once.
            let command = match (&proposal.command, proposal.write) {
                (cache::Command::Own(own), Some((write, acked_below))) => {
                    let once = Once::new(write.session, write.sequence, acked_below, Operation::Own(own.clone()));
                    entry_for(group, step.now, own.payer.clone(), once)
                }
                (command, _) => Command::Bus(command.clone()),
            };
            match group.raft.propose(step.now, record::encode(&command).into()) {
                Ok(index) => self.wait_for_entry(index, Waiter::Home(Box::new(proposal))),
                Err(_) => self.with_home(group, step, |home, turn| home.rejected(turn, &proposal)),
            }
        }
    }

    fn wait_for_entry(&mut self, index: Index, waiter: Waiter) {
        self.waiting.insert(index, waiter);
    }
}
