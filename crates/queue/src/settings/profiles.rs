//! Profiles of declared queues: their attributes, conditions on their version, and the records of their moves.
//!
//! No entry reaches another group, so the state only says which moves are due. A [`Mover`](crate::Mover) does them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::At;
use trine_base::ledger::{Fill, Identity, Table};
use trine_base::record;
use trine_base::refusal::{invalid, too_large};
use trine_protocol::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_MAX, MOVES_KEPT_MAX};
use trine_protocol::queue::{
    Amend, CancelMove, Header, IfQueue, JobState, MoveByCauseStarted, MoveCancelled, MoveSettled, MoveStarted,
    MoveState, MoveTask, Profile, Setting, SettleMove, StartMove, StartMoveByCause,
};
use trine_protocol::{Error, ErrorCode};

use crate::state::State;
use crate::store::stored::Kind;
use crate::store::table::Slot;
use crate::store::timed::Row;
use crate::{Handle, Progress};

/// Bytes of the attributes and moves of all queues of a group; above it `TooLarge`. Every replica keeps them in memory.
pub const PROFILE_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The bytes that an attribute counts beside its text, and that a move counts.
const ATTRIBUTE_BYTES: usize = 64;
const MOVE_BYTES: usize = 1_024;
/// The trouble of a task that has skipped messages.
const SOME_STAY: &str = "some jobs stay: they belong to joins, are too large for the target, or their unique keys are held \
    or replaced there; for those that come from no queue with this dead_to, name a target";
/// The letter of the table in the keys of its records.
pub(crate) const LETTER: u8 = b'p';

/// The moves that have work to do, by queue and task (0 for dead messages), and who pays for their copies.
pub type DueMoves = BTreeMap<(Arc<str>, u64), Identity>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredProfile {
    profile: Profile,
    /// Who has made the profile grow last.
    identity: Identity,
    /// Who has set `dead_to`.
    dead_payer: Identity,
    /// Who has started the newest move.
    task_payer: Identity,
    /// The last message that this move has had to leave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    skipped: Option<u64>,
    /// All that it has left are of other causes than its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    only_unwanted: bool,
}

impl StoredProfile {
    fn bytes(&self) -> usize {
        let Profile { attributes, moves, .. } = &self.profile;
        Header::bytes(attributes) + attributes.len() * ATTRIBUTE_BYTES + moves.len() * MOVE_BYTES
    }
}

impl Row for StoredProfile {
    const TABLES: &[Table] = &[Table::ProfileBytes];

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn amount(&self, _: Table) -> usize {
        self.bytes()
    }
}

/// Whether a record is of a queue whose messages can move to another one: as dead letters, or with a move task.
pub fn can_move(key: &[u8], value: &[u8]) -> bool {
    key.starts_with(&[record::prefix::QUEUE, Kind::Job.letter(), LETTER])
        && record::decode(key, value)
            .is_ok_and(|StoredProfile { profile, .. }| !profile.dead_to.is_empty() || !profile.moves.is_empty())
}

/// Whether a queue with this version meets a condition.
pub(crate) fn holds(condition: IfQueue, version: Option<u64>) -> bool {
    match condition {
        _ if bugs::has(Bug::QueueNotDemanded) => true,
        IfQueue::Declared => version.is_some(),
        IfQueue::Undeclared => version.is_none(),
        IfQueue::Version(wanted) => version == Some(wanted),
    }
}

impl Handle<StartMove> for State {
    fn handle(&mut self, at: At, start: &StartMove, _: Progress) -> Result<MoveStarted, Error> {
        start.check()?;
        Ok(MoveStarted { task: self.start_move(at, start, None)? })
    }
}

impl Handle<StartMoveByCause> for State {
    fn handle(&mut self, at: At, by_cause: &StartMoveByCause, _: Progress) -> Result<MoveByCauseStarted, Error> {
        by_cause.check()?;
        Ok(MoveByCauseStarted { task: self.start_move(at, &by_cause.start, Some(by_cause.cause.clone()))? })
    }
}

impl State {
    fn start_move(&mut self, at: At, start: &StartMove, cause: Option<String>) -> Result<u64, Error> {
        let StartMove { queue, to, per_second } = start.clone();
        self.check_queue_is(&queue, Some(IfQueue::Declared))?;
        let messages = self.find_unpartitioned(&queue)?.map_or(0, |slot| self.queues[slot].ready.len());
        let mut stored = self.profile_or_new(at, &queue);
        if let Some(MoveTask { task, .. }) = stored.profile.running() {
            let why = format!("move {task} of queue '{queue}' still runs: wait for its end, or cancel it");
            return Err(Error::new(ErrorCode::VersionMismatch, why).with_hint(task.to_string()));
        }
        let (task, started_ms) = (self.first_id(at), self.date_now_ms(at));
        stored
            .profile
            .moves
            .insert(0, MoveTask { task, to, per_second, started_ms, messages, cause, ..MoveTask::default() });
        stored.profile.moves.truncate(MOVES_KEPT_MAX);
        (stored.task_payer, stored.skipped, stored.only_unwanted) = (self.ledger.identity(), None, false);
        let stored = self.charged(&queue, stored)?;
        self.set_profile(&queue, Some(stored));
        // A first profile changes the version that a waiting receive may demand.
        self.queues.find(&queue).into_iter().for_each(|slot| self.note_refilled(slot));
        Ok(task)
    }
}

impl Handle<CancelMove> for State {
    fn handle(&mut self, _: At, CancelMove { queue, task }: &CancelMove, _: Progress) -> Result<MoveCancelled, Error> {
        self.check_queue_is(queue, Some(IfQueue::Declared))?;
        let Some(&MoveTask { moved, .. }) =
            self.profile(queue).and_then(Profile::running).filter(|it| it.task == *task)
        else {
            return Err(Error::new(ErrorCode::NoSuchJob, format!("queue '{queue}' has no running move {task}")));
        };
        self.jobs.profiles.update(queue, |stored| stored.profile.moves[0].state = MoveState::Cancelling);
        Ok(MoveCancelled { moved })
    }
}

impl Handle<SettleMove> for State {
    fn handle(&mut self, _: At, settle: &SettleMove, _: Progress) -> Result<MoveSettled, Error> {
        settle.check()?;
        let SettleMove { queue, task, ids, trouble, ends } = settle;
        self.hold_for_move(queue, *task, false);
        let mut removed = 0;
        for id in ids {
            if self.messages.get(*id).is_some_and(|message| *self.queues[message.slot].name == **queue) {
                self.take_away(*id, JobState::Removed);
                removed += 1;
            }
        }
        self.jobs.profiles.update(queue, |StoredProfile { profile, skipped, only_unwanted, .. }| {
            if *task == 0 {
                return profile.trouble.clone_from(trouble);
            }
            let runs = profile.running().is_some_and(|running| running.task == *task);
            let Some(task) = profile.moves.iter_mut().find(|it| it.task == *task) else { return };
            task.moved += u64::from(removed);
            if runs {
                let is_short = *ends && trouble.is_empty() && skipped.is_some() && !*only_unwanted;
                task.trouble = if is_short { SOME_STAY.to_owned() } else { trouble.clone() };
                task.state = match task.state {
                    MoveState::Cancelling => MoveState::Cancelled,
                    _ if !ends => MoveState::Running,
                    _ if task.trouble.is_empty() => MoveState::Completed,
                    _ => MoveState::Failed,
                };
            }
        });
        self.queues.find(queue).into_iter().for_each(|slot| self.update_due_moves(slot));
        Ok(MoveSettled { removed })
    }
}

impl State {
    pub(crate) fn profile(&self, queue: &str) -> Option<&Profile> {
        self.jobs.profiles.find(|| queue.to_owned()).map(|stored| &stored.profile)
    }

    /// Whether the dead messages of a queue move to another one.
    pub(crate) fn moves_dead(&self, slot: Slot) -> bool {
        self.profile(&self.queues[slot].name).is_some_and(|profile| !profile.dead_to.is_empty())
    }

    /// Lets a running task go on behind this message.
    pub(crate) fn skip_in_move(&mut self, queue: &String, task: u64, through: u64, unwanted: bool) {
        if through > 0 && self.profile(queue).and_then(Profile::running).is_some_and(|running| running.task == task) {
            self.jobs.profiles.update(queue, |stored| {
                stored.only_unwanted = unwanted && (stored.only_unwanted || stored.skipped.is_none());
                stored.skipped = stored.skipped.max(Some(through));
            });
        }
    }

    /// The message behind which the newest task of a queue goes on; 0 if it has skipped none.
    pub(crate) fn skipped_in_move(&self, queue: &str) -> u64 {
        self.jobs.profiles.find(|| queue.to_owned()).and_then(|stored| stored.skipped).unwrap_or(0)
    }

    /// The moves that have work to do. A caller that keeps a clone sees a change by the pointer.
    pub fn due_moves(&self) -> &Arc<DueMoves> {
        &self.jobs.due_moves
    }

    /// The queues after this name whose dead messages move to `target`.
    pub fn sources<'a>(&'a self, target: &'a str, after: &str) -> impl Iterator<Item = String> + 'a {
        let rest = self.jobs.sources.range((Bound::Excluded((target.to_owned(), after.to_owned())), Bound::Unbounded));
        rest.take_while(move |(to, _)| to == target).map(|(_, source)| source.clone())
    }

    /// The version of a declared queue.
    pub(crate) fn version_of(&self, queue: &str) -> Option<u64> {
        self.declarations.get(queue).map(|_| self.profile(queue).map_or(0, |profile| profile.version))
    }

    /// Tells clients that a whole policy was replaced. The version stays at or below the id of the current entry.
    pub(crate) fn raise_version(&mut self, queue: &String) {
        self.jobs.profiles.update(queue, |stored| stored.profile.version += 1);
    }

    pub(crate) fn check_queue_is(&self, queue: &str, condition: Option<IfQueue>) -> Result<(), Error> {
        let Some(condition) = condition else { return Ok(()) };
        match self.version_of(queue) {
            version if holds(condition, version) => Ok(()),
            None => {
                Err(Error::new(ErrorCode::NoSuchQueue, format!("queue '{queue}' is not declared: declare it first")))
            }
            Some(version) => {
                let why = format!("queue '{queue}' is declared, and has version {version}: read it again");
                Err(Error::new(ErrorCode::VersionMismatch, why).with_hint(version.to_string()))
            }
        }
    }

    /// The profile after an amendment; None if the queue needs none.
    pub(crate) fn amended_profile(&self, at: At, amend: &Amend) -> Result<Option<StoredProfile>, Error> {
        let needs_one = amend.if_queue.is_some() || amend.settings.iter().any(Setting::is_of_profile);
        if !needs_one && self.profile(&amend.queue).is_none() {
            return Ok(None);
        }
        let mut stored = self.profile_or_new(at, &amend.queue);
        (stored.profile.version, stored.profile.changed_ms) = (self.first_id(at), self.date_now_ms(at));
        for setting in &amend.settings {
            setting.apply_to_profile(&mut stored.profile);
            if matches!(setting, Setting::DeadTo(_)) {
                stored.dead_payer = self.ledger.identity();
            }
        }
        let (count, bytes) = (stored.profile.attributes.len(), Header::bytes(&stored.profile.attributes));
        if count > ATTRIBUTES_MAX {
            let why = format!("the queue would have {count} attributes, at most {ATTRIBUTES_MAX} are allowed");
            return Err(invalid(why));
        }
        if bytes > ATTRIBUTES_BYTES_MAX {
            return Err(too_large("list of attributes", bytes, ATTRIBUTES_BYTES_MAX));
        }
        self.charged(&amend.queue, stored).map(Some)
    }

    fn profile_or_new(&self, at: At, queue: &str) -> StoredProfile {
        self.jobs.profiles.find(|| queue.to_owned()).cloned().unwrap_or_else(|| {
            let (version, now_ms) = (self.first_id(at), self.date_now_ms(at));
            let profile = Profile { version, created_ms: now_ms, changed_ms: now_ms, ..Profile::default() };
            StoredProfile { profile, ..StoredProfile::default() }
        })
    }

    /// Lets the current entry pay for a profile that has grown.
    fn charged(&self, queue: &str, stored: StoredProfile) -> Result<StoredProfile, Error> {
        let before = self.jobs.profiles.find(|| queue.to_owned()).map_or(0, StoredProfile::bytes);
        if stored.bytes() <= before {
            return Ok(stored);
        }
        let identity = self.ledger.identity();
        let more = stored.bytes() - if identity == stored.identity { before } else { 0 };
        self.jobs.profiles.ledger.check_for(self.ledger.payer(), self.profiles_fill(), more)?;
        Ok(StoredProfile { identity, ..stored })
    }

    pub(crate) fn profiles_fill(&self) -> Fill {
        Table::ProfileBytes.at(self.jobs.profile_bytes, PROFILE_BYTES_MAX)
    }

    pub(crate) fn set_profile(&mut self, queue: &str, stored: Option<StoredProfile>) {
        if let Some(before) = self.jobs.profiles.remove(&queue.to_owned()) {
            self.jobs.profile_bytes -= before.bytes();
            self.jobs.sources.remove(&(before.profile.dead_to, queue.to_owned()));
        }
        if let Some(stored) = stored {
            self.jobs.profiles.insert(queue.to_owned(), stored);
        }
        self.index_profile(queue);
    }

    fn index_profile(&mut self, queue: &str) {
        if let Some(stored) = self.jobs.profiles.find(|| queue.to_owned()) {
            self.jobs.profile_bytes += stored.bytes();
            let target = Some(stored.profile.dead_to.clone()).filter(|target| !target.is_empty());
            self.jobs.sources.extend(target.map(|target| (target, queue.to_owned())));
        }
        self.queues.find(queue).into_iter().for_each(|slot| self.update_due_moves(slot));
    }

    /// Derives the indexes of the restored profiles.
    pub(crate) fn restore_profiles(&mut self) {
        let queues = Vec::from_iter(self.jobs.profiles.range(..).map(|(queue, _)| queue.clone()));
        queues.iter().for_each(|queue| self.index_profile(queue));
    }

    fn due_moves_of(&self, slot: Slot) -> DueMoves {
        let queue = &self.queues[slot];
        let Some(stored) = self.jobs.profiles.find(|| queue.name.to_string()) else { return DueMoves::new() };
        let is_due = !stored.profile.dead_to.is_empty() && self.count_dead_letters(slot) > 0;
        let dead = is_due.then_some((0, &stored.dead_payer));
        let task = stored.profile.running().map(|running| (running.task, &stored.task_payer));
        dead.into_iter().chain(task).map(|(task, payer)| ((Arc::clone(&queue.name), task), payer.clone())).collect()
    }

    /// Call this after a change of a queue's profile, and when it gets its first dead letter or loses its last.
    pub(crate) fn update_due_moves(&mut self, slot: Slot) {
        let (due, name) = (self.due_moves_of(slot), &self.queues[slot].name);
        let known = self.jobs.due_moves.range((Arc::clone(name), 0)..=(Arc::clone(name), u64::MAX));
        if known.clone().ne(&due) {
            let keys = Vec::from_iter(known.map(|(key, _)| key.clone()));
            let all = Arc::make_mut(&mut self.jobs.due_moves);
            keys.iter().for_each(|key| drop(all.remove(key)));
            all.extend(due);
        }
    }

    /// See [`State::check_invariants`].
    pub(crate) fn check_profiles(&self) {
        let all = || self.jobs.profiles.range(..);
        assert!(
            all().all(|(queue, _)| self.declarations.contains_key(queue.as_str())),
            "a profile without a declaration"
        );
        assert_eq!(
            self.jobs.profile_bytes,
            all().map(|(_, stored)| stored.bytes()).sum::<usize>(),
            "bytes of profiles"
        );
        let sources = all().map(|(queue, stored)| (stored.profile.dead_to.clone(), queue.clone()));
        assert_eq!(self.jobs.sources, sources.filter(|(target, _)| !target.is_empty()).collect(), "sources");
        let due = self.queues.iter().flat_map(|(slot, _)| self.due_moves_of(slot));
        assert_eq!(*self.jobs.due_moves, due.collect(), "moves that are due");
    }
}
