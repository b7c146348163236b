//! The state machine of a group: sessions, queues, locks and the cache's main memory, changed by one log entry at a
//! time.
//!
//! Deterministic: replicas that applied the same entries have the same records, byte for byte. Leases, visibility
//! timeouts and sessions expire by log time, before the entry that carries the time is applied. From feature level 2
//! on, an entry expires a bounded number of them, and the next entries continue.
//!
//! Every comparison with a level up to [`level::LOWEST_SERVED`] is for replay only: it gives an entry before the
//! group's barrier the result that it had when it was written.
//!
//! | module | job |
//! | --- | --- |
//! | `command` | the commands in the log, and their results |
//! | `session`, [`session_id`] | execute each command once, and tie a session to its owner |
//! | `transaction` | changes queues, locks and the cache atomically |
//! | `locks` | the effects of locks on sessions and on ephemeral values |
//! | `body` | message bodies, which stay on disk |
//! | [`rehearsal`] | a feature level for testing the next upgrade |

pub(super) mod body;
pub(super) mod command;
mod locks;
pub mod rehearsal;
pub(super) mod session;
pub mod session_id;
pub(super) mod transaction;
pub(super) mod wall_clock;

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::refusal::invalid;
use trine_protocol::cluster::{Reshape, Reshaping};
use trine_protocol::lock::IfToken;
use trine_protocol::queue::{SendJob, SubmitFenced};
use trine_protocol::{Error, ErrorCode};

use crate::cluster::roster::Roster;
use crate::cluster::token_floor::TOKEN_FLOOR_MAX;
use command::{Answer, Command, Once, Operation, Outcome, Stored};
use session::{Admission, Sessions};
use trine_cache as cache;
use trine_lock as lock;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Payer, Usage};
use trine_primitives::level;
use trine_primitives::record::{self, BadRecord, Change, prefix};
use trine_queue as queue;
use trine_raft::{Entry, SnapshotMeta};

/// The state of one group.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    generation: u16,
    /// Whether the records contain the generation, because the state was restored from a backup.
    restored: bool,
    token_floor: u64,
    /// The highest feature level that an entry has announced; 0 for none.
    announced_level: u32,
    applied: SnapshotMeta,
    sessions: Sessions,
    pub(crate) queue: queue::State,
    pub(crate) lock: lock::State,
    pub(crate) memory: cache::Memory,
    roster: Roster,
    finished_waits: Vec<(u64, u64, Stored)>,
    /// Number of applied entries of the level [`level::REHEARSAL`].
    rehearsals: u64,
    /// By how many milliseconds wall-clock time is ahead of elapsed time, once the log knows it.
    wall_offset_ms: Option<i64>,
    /// The keys of the [`Machine::own_records`] that changed since the last checkpoint.
    changed: BTreeSet<&'static [u8]>,
    /// Whether no session and no lock expires, because the clock of an ephemeral node is moving.
    spares_clients: bool,
    /// The group has moved away from this node, and this empty state stands in for the real one.
    pub(crate) is_discarded: bool,
}

impl Machine {
    /// The state of an empty group.
    pub fn new(generation: u16) -> Self {
        Self { generation, ..Self::default() }
    }

    /// Restores the state from its records; bodies are skipped. A generation in the records replaces the argument, so
    /// that the generation travels with the state: a node that joins a restored cluster then issues the same tokens as
    /// the others.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn restore(
        generation: u16,
        applied: SnapshotMeta,
        records: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<Self, BadRecord> {
        let mut machine = Self::unrestored(generation, applied);
        for (key, value) in records {
            machine.restore_record(key.as_ref(), value.as_ref())?;
        }
        let mut finishing = queue::Finishing::default();
        while !machine.finish_restore(&mut finishing, usize::MAX)? {}
        Ok(machine)
    }

    /// A state without its records yet. It can be used after [`Machine::restore_record`] for each, and
    /// [`Machine::finish_restore`] until that returns true.
    pub(crate) fn unrestored(generation: u16, applied: SnapshotMeta) -> Self {
        Self { generation, applied, ..Self::default() }
    }

    pub(crate) fn restore_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        // A body stays on the disk.
        trine_primitives::marks::handled_records(usize::from(record::is_loaded(key)));
        match key.first() {
            _ if key == GENERATION_KEY => {
                self.generation = record::decode(key, value)?;
                self.restored = true;
            }
            _ if key == TOKEN_FLOOR_KEY => self.token_floor = record::decode::<u64>(key, value)?.min(TOKEN_FLOOR_MAX),
            _ if key == DISCARDED_KEY => self.is_discarded = true,
            _ if key == LAPSED_OFFER_KEY => self.sessions.lapsed_offer = record::decode(key, value)?,
            _ if key == LEVEL_KEY => self.announced_level = record::decode(key, value)?,
            _ if key == wall_clock::KEY => self.wall_offset_ms = Some(record::decode(key, value)?),
            _ if key == rehearsal::KEY => self.rehearsals = record::decode(key, value)?,
            _ if key.starts_with(queue::TRANSITION_PREFIX) => self.queue.restore(key, value)?,
            Some(&prefix::SESSION) => self.sessions.restore(key, value)?,
            Some(&prefix::QUEUE) => self.queue.restore(key, value)?,
            Some(&prefix::LOCK) => self.lock.restore(key, value)?,
            Some(&(prefix::CACHE | prefix::META)) => self.memory.restore(key, value)?,
            Some(&prefix::NODES) => self.roster = record::decode(key, value)?,
            Some(&prefix::BODY) if record::is_loaded(key) => self.memory.restore(key, value)?,
            Some(&prefix::BODY) => {}
            _ => return Err(BadRecord::new(key, "nobody's")),
        }
        Ok(())
    }

    /// Rebuilds the derived state for about `messages_max` messages at a time. Returns whether it is complete.
    pub(crate) fn finish_restore(
        &mut self,
        finishing: &mut queue::Finishing,
        messages_max: usize,
    ) -> Result<bool, BadRecord> {
        if let Some(ahead_ms) = self.wall_offset_ms {
            self.queue.set_wall_offset(ahead_ms);
        }
        self.set_rules(self.level(), level::FIRST);
        let finished = self.queue.finish_restore_part(finishing, messages_max)?;
        if finished {
            self.memory.advance(self.applied.index);
            self.memory.ended_grants = self.ended_grants();
        }
        Ok(finished)
    }

    /// Makes an entry the last applied one, and returns the position and the times at which its command runs.
    fn advance_to(&mut self, entry: &Entry) -> At {
        let Entry { index, term, log_ms, elapsed_ms, .. } = *entry;
        let membership = entry.membership.clone().or_else(|| self.applied.membership.take());
        if term != self.applied.term {
            self.queue.restart_traffic();
        }
        self.applied = SnapshotMeta { index, term, log_ms, elapsed_ms, membership };
        let log_ms = if bugs::has(Bug::LeasesByWallClock) { elapsed_ms } else { log_ms };
        At { index, log_ms, elapsed_ms, generation: self.generation, token_floor: self.token_floor }
    }

    /// Applies the next entry, with its command as [`Command::read`] found it.
    pub fn apply(&mut self, entry: &Entry, command: Option<&Command>) -> Outcome {
        assert_eq!(entry.index, self.applied.index + 1, "entries are applied in order, each once");
        let last = (self.applied.log_ms, self.applied.elapsed_ms);
        let at = self.advance_to(entry);
        let entry_level = command.map_or(level::FIRST, Command::level);
        self.begin_entry(at, command, entry_level);
        let level =
            if bugs::has(Bug::OldEntriesUnderNewRules) { self.level().max(level::LOWEST_SERVED) } else { self.level() };
        self.set_rules(level, entry_level);
        self.note_outage(last, entry, command);
        self.expire(at, level);
        let Some(command) = command else { return Outcome::Nothing };
        let awaits_gap = matches!(command, Command::OnceBeforeGap(..));
        self.memory.set_counts_outages(level >= level::EXACT_EXPIRY && !awaits_gap);
        self.lock.set_counts_outages(level >= level::ELAPSED_LEAST_TIMES && !awaits_gap);
        match command {
            Command::Tick => Outcome::Nothing,
            Command::OpenSession => Outcome::Session(self.sessions.open(at, at.index, 0, false)),
            Command::OpenSessionFor(timeout_ms) => {
                Outcome::Session(self.sessions.open(at, at.index, *timeout_ms, false))
            }
            Command::OpenSessionAs(id, timeout_ms) => Outcome::Session(self.sessions.open(at, *id, *timeout_ms, true)),
            Command::OpenSessionBy(id, timeout_ms, payer) => {
                let opened = self.paid_by(Some(payer), |machine| machine.sessions.open(at, *id, *timeout_ms, true));
                Outcome::Session(opened)
            }
            Command::Once(once) => self.once(at, once),
            Command::OnceBeforeGap(once, _) => {
                self.queue.expect_gap(true);
                let outcome = self.once(at, once);
                self.queue.expect_gap(false);
                outcome
            }
            Command::Poll(dequeue) => {
                let dequeue = queue::Command::Dequeue(dequeue.clone());
                Outcome::Polled(self.queue.apply(at, &dequeue))
            }
            Command::PollReceive(receive) => {
                let receive = queue::Command::Receive(receive.clone());
                Outcome::Polled(self.queue.apply(at, &receive))
            }
            Command::PollFor(.., dequeue) => Outcome::Polled(self.queue.apply(at, dequeue)),
            Command::Bus(command) => Outcome::Bus(self.memory.apply(at, command)),
            Command::Buses(commands) => {
                let mut results = Vec::with_capacity(commands.len());
                for command in commands {
                    results.push(self.memory.apply(at, command));
                }
                Outcome::Buses(results)
            }
            Command::Found(roster) => {
                self.set_first_roster(at, roster);
                Outcome::Nothing
            }
            Command::TokenFloor(floor) => {
                self.raise_token_floor(*floor);
                Outcome::Nothing
            }
            Command::Move(node, addresses) => self.change_roster(|roster| roster.move_node(at.index, *node, addresses)),
            Command::Place(made_for, table) => self.change_roster(|roster| roster.place(at.index, *made_for, table)),
            Command::Upgrade(level) => {
                let change = Reshaping::Upgrade(*level);
                // Refused if the level has risen further since the proposal. No request waits for this entry.
                let _ = self.reshape(at, &Reshape { change, at_version: None });
                Outcome::Nothing
            }
            Command::Date(ahead_ms) => {
                self.wall_offset_ms = Some(*ahead_ms);
                self.changed.insert(wall_clock::KEY);
                self.queue.set_wall_offset(*ahead_ms);
                Outcome::Nothing
            }
            Command::Fire(firing) => {
                self.queue.fire(at, firing);
                Outcome::Nothing
            }
            Command::NameTask(id, task) => {
                self.queue.name_task(*id, task);
                Outcome::Nothing
            }
            Command::Rehearse => {
                self.count_rehearsal();
                Outcome::Nothing
            }
        }
    }

    /// Sets the rules for an entry of `entry_level` in a group that has reached `level`.
    ///
    /// A leader may learn of a new level only after it has proposed entries that follow the rise. So the entry's own
    /// level says whether it names its tasks.
    fn set_rules(&mut self, level: u32, entry_level: u32) {
        let rules = queue::Rules::at(level);
        let names_tasks = entry_level >= level::QUEUE_RULES_V7;
        self.queue.set_rules(if names_tasks { rules } else { rules.without_named_tasks() });
        self.memory.set_keeps_grants(level >= level::KEPT_LIFETIMES);
        self.memory.set_locks_are_declared(level >= level::DECLARED_LOCKS);
    }

    fn begin_entry(&mut self, at: At, command: Option<&Command>, entry_level: u32) {
        self.memory.begin_entry(at.index, entry_level >= level::PACKED_CELLS);
        if command.is_some_and(Command::is_barrier_after_stop) {
            self.queue.begin_after_upgrade(at);
        }
        self.note_level(command);
    }

    /// Tells the queues by how much elapsed time gains on log time between two entries.
    fn note_outage(&mut self, (log_ms, elapsed_ms): (u64, u64), next: &Entry, command: Option<&Command>) {
        if elapsed_ms > 0 {
            let passed_ms = next.elapsed_ms.saturating_sub(elapsed_ms);
            let gained_ms = passed_ms.saturating_sub(next.log_ms.saturating_sub(log_ms));
            let is_of_queue = matches!(
                command,
                Some(Command::Once(once) | Command::OnceBeforeGap(once, _)) if matches!(once.operation, Operation::Queue(_))
            );
            self.queue.note_outage(log_ms.min(next.log_ms.saturating_sub(1)), gained_ms, next.term, is_of_queue);
        }
    }

    /// Keeps the feature level that a command announces.
    fn note_level(&mut self, command: Option<&Command>) {
        if let Some(Command::Once(once) | Command::OnceBeforeGap(once, _)) = command
            && let Some(sent) = once.sent.as_ref().filter(|sent| sent.level > self.announced_level)
        {
            self.announced_level = sent.level;
            self.changed.insert(LEVEL_KEY);
        }
    }

    /// Stores the list of nodes that the cluster was created with. Only the first such list counts.
    fn set_first_roster(&mut self, at: At, roster: &Roster) {
        if self.roster.version == 0 {
            self.roster = Roster { version: at.index, ..roster.clone() };
            self.changed.insert(ROSTER_KEY);
            self.raise_token_floor(roster.token_floor);
        }
    }

    fn change_roster(&mut self, change: impl FnOnce(&mut Roster)) -> Outcome {
        change(&mut self.roster);
        self.changed.insert(ROSTER_KEY);
        Outcome::Nothing
    }

    fn raise_token_floor(&mut self, floor: u64) {
        if floor > self.token_floor {
            self.token_floor = floor.min(TOKEN_FLOOR_MAX);
            self.changed.insert(TOKEN_FLOOR_KEY);
        }
    }

    fn count_rehearsal(&mut self) {
        self.rehearsals += 1;
        self.changed.insert(rehearsal::KEY);
    }

    /// Expires everything that is due. The state's level decides the budget, so all replicas start to enforce it at the
    /// same entry.
    fn expire(&mut self, at: At, level: u32) {
        let budgeted = level >= level::GRADUAL;
        self.lock.set_fixed_sizes(level < level::RESIZES);
        self.queue.begin_entry(at);
        self.queue.expire(at.log_ms, at.elapsed_ms);
        if self.spares_clients {
            return;
        }
        let steps_max = if budgeted { lock::EXPIRIES_MAX } else { usize::MAX };
        let due = self.sessions.due(at.log_ms, steps_max);
        let ended = self.lock.expire_part(at, &due, steps_max);
        let lapsed_before = self.sessions.lapsed_offer;
        self.sessions.end(&due[..ended]);
        if self.sessions.lapsed_offer != lapsed_before {
            self.changed.insert(LAPSED_OFFER_KEY);
        }
        self.follow_locks();
    }

    /// Lets only the queues expire, until [`Machine::resume_clients`]. No client's command may be applied meanwhile.
    pub(super) fn spare_clients(&mut self) {
        self.spares_clients = true;
    }

    /// Lets everything expire again. The time in between counts for leases, and not for sessions and waits.
    pub(super) fn resume_clients(&mut self, spared_ms: u64) {
        self.spares_clients = false;
        self.sessions.postpone(spared_ms);
        self.lock.postpone_waits(spared_ms);
    }

    /// Whether the last entry left work that was due by log time.
    pub(crate) fn is_behind(&self) -> bool {
        let deadlines = [self.sessions.next_deadline_ms(), self.queue.next_deadline_ms()];
        self.lock.is_behind()
            || self.lock.has_overdue_fences()
            || deadlines.into_iter().flatten().any(|due_ms| due_ms <= self.applied.log_ms)
    }

    /// Resumes a repeated command if it is unfinished, and returns its new result.
    fn resume(&mut self, at: At, once: &Once) -> Option<Stored> {
        let Once { session, sequence, operation: Operation::Queue(command), .. } = once else { return None };
        let progress = self.sessions.unfinished(*session, *sequence)?;
        let answer = self.queue.resume(at, command, progress);
        self.sessions.set_unfinished(*session, *sequence, self.queue.take_unfinished());
        let result = Ok(Answer::Queue(answer.ok()?));
        self.sessions.replace_result(*session, *sequence, result.clone());
        Some(result)
    }

    /// Runs `execute`, and charges what it adds to `payer`. There is no payer if the entry is from below feature level
    /// 3.
    fn paid_by<T>(&mut self, payer: Option<&Payer>, execute: impl FnOnce(&mut Self) -> T) -> T {
        self.set_payer(payer);
        let result = execute(self);
        self.set_payer(None);
        result
    }

    fn set_payer(&mut self, payer: Option<&Payer>) {
        for ledger in [&mut self.sessions.ledger, self.queue.ledger(), &mut self.lock.ledger, &mut self.memory.ledger] {
            ledger.set_payer(payer.cloned());
        }
    }

    /// How full the tables are, by identity. `memory_bytes_max` is the limit of the cache's main memory.
    pub fn usage(&self, memory_bytes_max: usize) -> impl Iterator<Item = Usage> {
        let memory = self.memory.usage(memory_bytes_max);
        self.queue.usage().chain(self.lock.usage()).chain(self.sessions.usage()).chain(memory)
    }

    fn once(&mut self, at: At, once: &Once) -> Outcome {
        let payer = once.sent.as_ref().map(|sent| &sent.payer);
        let outcome = self.paid_by(payer, |machine| machine.execute_once(at, once));
        // A batch uses its ids even if it is refused or repeated, so that ids follow from the log alone.
        if let Some(batch) = once.operation.batch() {
            self.queue.use_ids(batch);
        }
        outcome
    }

    fn execute_once(&mut self, at: At, once: &Once) -> Outcome {
        if once.rehearsed {
            self.count_rehearsal();
        }
        if once.opens() != 0
            && let Err(error) = self.sessions.open_offered(at, once.session, once.opens())
        {
            return Outcome::Once { result: Err(error), repeated: false };
        }
        let admission = self.sessions.admit(at, once.session, once.sequence, once.acked_below);
        let by = lock::Caller { session: once.session, sequence: once.sequence };
        for (session, sequence) in self.sessions.take_abandoned() {
            self.lock.abandon_wait(at, lock::Caller { session, sequence });
        }
        let admission = match admission {
            Admission::New => match self.sessions.check_quota(once.session, once.operation.has_large_answer()) {
                Ok(()) => Admission::New,
                Err(error) => Admission::Refused(error),
            },
            other => other,
        };
        let outcome = match admission {
            Admission::Refused(error) => Outcome::Once { result: Err(error), repeated: false },
            Admission::Repeated(result) => {
                if result == Ok(Answer::Lock(lock::Answer::Waiting)) {
                    self.lock.keep_alive(at, by);
                }
                // Refusing a reused sequence changes only the answer, never the state, because a version without this
                // check may apply the same entry.
                let stored = self.sessions.fingerprint(once.session, once.sequence);
                let is_other_command = stored.is_some_and(|stored| once.differs_from(stored));
                let result = match result {
                    _ if is_other_command => Err(sequence_reused(once)),
                    Ok(answer) if !once.operation.can_have(&answer) => Err(sequence_reused(once)),
                    Ok(Answer::Lock(lock::Answer::Waiting)) => self.repeat_wait(at, by, &once.operation),
                    result => self.resume(at, once).unwrap_or(result),
                };
                Outcome::Once { result, repeated: true }
            }
            Admission::New => {
                let result = self.execute(at, by, &once.operation);
                // Void means that the line had changed, so nothing happened. The writer may retry under the same
                // number.
                if result != Ok(Answer::Own(cache::Applied::Void)) {
                    self.sessions.store_result(once.session, once.sequence, result.clone(), || once.fingerprint());
                }
                if let Some(progress) = self.queue.take_unfinished() {
                    self.sessions.set_unfinished(once.session, once.sequence, Some(progress));
                }
                Outcome::Once { result, repeated: false }
            }
        };
        if let Operation::Queue(queue::Command::EraseHistory(_) | queue::Command::DeleteQueue(_)) = &once.operation
            && self.level() >= level::QUEUE_RULES_V7
            && self.queue.last_erasure() >= at.index
        {
            self.sessions.forget_attributes(&|id| !self.queue.is_live(id));
        }
        self.follow_locks();
        outcome
    }

    /// Refuses a write whose lock grant is not active.
    pub(crate) fn check_required_token(&self, required: Option<&IfToken>) -> Result<(), Error> {
        match required {
            Some(grant) if !bugs::has(Bug::TokenNotRequired) => self.lock.check_token(&grant.lock, grant.token),
            _ => Ok(()),
        }
    }

    fn execute(&mut self, at: At, by: lock::Caller, operation: &Operation) -> Stored {
        self.check_required_token(operation.effect().if_token)?;
        match operation {
            Operation::Queue(
                command @ (queue::Command::SubmitFenced(SubmitFenced { fence, .. })
                | queue::Command::SendJob(SendJob { fence: Some(fence), .. })),
            ) => {
                self.lock.check_fence(at, fence)?;
                let answer = self.queue.apply(at, command)?;
                self.lock.apply(at, by, &lock::Command::Fence(fence.clone())).expect("its token was checked");
                Ok(Answer::Queue(answer))
            }
            Operation::Queue(command) => self.queue.apply(at, command).map(Answer::Queue),
            Operation::Lock(command) => self.execute_lock(at, by, command).map(Answer::Lock),
            Operation::Own(own) => self.write(at, by, own).map(Answer::Own),
            Operation::Write(batch) => {
                let check_token = |grant: &IfToken| self.lock.check_token(&grant.lock, grant.token);
                self.memory.write_batch(at, batch, check_token).map(Answer::Written)
            }
            Operation::KeepAlive => Ok(Answer::Kept),
            Operation::Reshape(reshape) => self.reshape(at, reshape).map(Answer::Reshaped),
            Operation::HoldPlacement(hold) => {
                let version = self.roster.hold(at.index, hold)?;
                self.changed.insert(ROSTER_KEY);
                Ok(Answer::PlacementHeld(version))
            }
            Operation::DrainNode(drain) => {
                let version = self.roster.drain(at.index, drain)?;
                self.changed.insert(ROSTER_KEY);
                Ok(Answer::DrainNoted(version))
            }
            Operation::HandOff(hand_off) => self.hand_off(at, by, hand_off),
            Operation::Transact(transact) => self.transact(at, by, transact, None).map(Answer::Transacted),
        }
    }

    fn reshape(&mut self, at: At, reshape: &Reshape) -> Result<Index, Error> {
        if self.roster.version == 0 {
            let message = "the cluster has just begun, and has no list of nodes yet";
            return Err(Error::new(ErrorCode::NotReady, message).retry_after(200));
        }
        self.changed.insert(ROSTER_KEY);
        self.roster.apply(at.index, reshape)
    }

    /// The list of nodes. That of group 0 is the cluster's.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The lowest feature level that has all of this state.
    pub fn level(&self) -> u32 {
        let mut needed = self.roster.level().max(self.announced_level);
        // Every entry asks, so the usual case comes first.
        if needed >= level::HIGHEST && self.rehearsals == 0 {
            return needed;
        }
        let uses = [
            (self.wall_offset_ms.is_some(), level::WALL_CLOCK),
            (self.token_floor > 0, level::TOKEN_FLOOR),
            (self.queue.has_jobs(), level::JOBS),
            (self.memory.is_packed(), level::PACKED_CELLS),
            (self.queue.id_offset() > 0, level::BATCHES),
            (self.rehearsals > 0, level::REHEARSAL),
        ];

        for (is_used, level) in uses {
            if is_used {
                needed = needed.max(level);
            }
        }
        needed
    }

    /// By how many milliseconds wall-clock time is ahead of elapsed time, if the log knows that.
    pub fn wall_offset_ms(&self) -> Option<i64> {
        self.wall_offset_ms
    }

    /// The top bits of every token, which a restore sets.
    pub fn generation(&self) -> u16 {
        self.generation
    }

    /// The number above which tokens begin.
    pub fn token_floor(&self) -> u64 {
        self.token_floor
    }

    /// The last applied entry.
    pub fn applied(&self) -> &SnapshotMeta {
        &self.applied
    }

    /// The log time at which something is due next.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        if self.spares_clients {
            return self.queue.next_deadline_ms();
        }
        [self.sessions.next_deadline_ms(), self.queue.next_deadline_ms(), self.lock.next_deadline_ms()]
            .into_iter()
            .flatten()
            .min()
    }

    /// The queues that got deliverable messages since the last call. Empty if `waits` is false: no dequeue waits for
    /// messages.
    pub fn take_refilled_queues(&mut self, waits: bool) -> Vec<Arc<str>> {
        self.queue.take_refilled(waits)
    }

    /// The highest message id that the applied entries have used.
    pub fn last_id(&self) -> Index {
        self.applied.index + self.queue.id_offset()
    }

    /// The queues.
    pub fn queue(&self) -> &queue::State {
        &self.queue
    }

    /// The locks.
    pub fn lock(&self) -> &lock::State {
        &self.lock
    }

    /// The cache's main memory.
    pub fn memory(&self) -> &cache::Memory {
        &self.memory
    }

    /// The sessions.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The records that changed since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = self.memory.take_changes();
        changes.extend(self.queue.take_value_changes());
        changes.extend(self.lock.take_changes());
        changes.extend(self.queue.take_changes());
        changes.extend(self.sessions.take_changes());
        if !self.changed.is_empty() {
            let own = self.own_records().into_iter().filter(|(key, ..)| self.changed.contains(key));
            changes.extend(own.map(|(key, _, value)| Change { key: key.to_vec(), value: Some(value) }));
            self.changed.clear();
        }
        changes
    }

    /// The records that belong to no part of the state, in key order: the key, whether the record exists, its value.
    fn own_records(&self) -> [(&'static [u8], bool, Vec<u8>); 7] {
        [
            (rehearsal::KEY, self.rehearsals > 0, record::encode(&self.rehearsals)),
            (wall_clock::KEY, self.wall_offset_ms.is_some(), record::encode(&self.wall_offset_ms)),
            (TOKEN_FLOOR_KEY, self.token_floor > 0, record::encode(&self.token_floor)),
            (GENERATION_KEY, self.restored, record::encode(&self.generation)),
            (LAPSED_OFFER_KEY, self.sessions.lapsed_offer > 0, record::encode(&self.sessions.lapsed_offer)),
            (LEVEL_KEY, self.announced_level > 0, record::encode(&self.announced_level)),
            (ROSTER_KEY, self.roster.version > 0 || self.roster.is_restored(), record::encode(&self.roster)),
        ]
    }

    /// All records except for the bodies, in key order.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let own = self.own_records().into_iter().filter(|(_, exists, _)| *exists);
        let mut records: Vec<_> = own.map(|(key, _, value)| (key.to_vec(), value)).collect();
        records.extend(self.memory.records());
        records.extend(self.lock.records());
        records.extend(self.queue.records());
        records.extend(self.sessions.records());
        // The queues have some records among the metadata.
        records.sort_by_key(|(key, _)| key[0]);
        trine_primitives::marks::handled_records(records.len());
        records
    }
}

/// The error for a command that reuses another command's sequence. The stored answer would claim that this one was
/// executed.
fn sequence_reused(once: &Once) -> Error {
    let Once { session, sequence, .. } = once;
    let what = format!("sequence {sequence} of session {session} belongs to another command, which was executed");
    invalid(what)
}

/// Key of the generation, which only a state that was restored from a backup has. It sorts before the cache's other
/// metadata.
pub const GENERATION_KEY: &[u8] = &[prefix::META, b'g', b'e', b'n'];

/// Key of the number above which tokens begin. It sorts between the wall clock's offset and the generation.
pub const TOKEN_FLOOR_KEY: &[u8] = &[prefix::META, b'f', b'l', b'o', b'o', b'r'];

/// Key of the highest offer of a session that has expired. It sorts between the generation and the feature level.
const LAPSED_OFFER_KEY: &[u8] = &[prefix::META, b'l', b'a', b'p', b's', b'e', b'd'];

/// Key of the announced feature level. It sorts between the generation and the cache's metadata.
const LEVEL_KEY: &[u8] = &[prefix::META, b'l', b'e', b'v', b'e', b'l'];

/// Key of the list of nodes.
pub const ROSTER_KEY: &[u8] = &[prefix::NODES];

/// The only record of a state that was discarded.
pub(crate) const DISCARDED_KEY: &[u8] = &[prefix::META, b'g', b'o', b'n', b'e'];

#[cfg(test)]
mod tests;
