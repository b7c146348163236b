//! Messages as jobs, from feature level 3. The log decides each of these, so no client races and none polls.
//!
//! | module | job |
//! | --- | --- |
//! | `submit` | unique keys, and replacing the holder of one |
//! | `followers` | a unique job that runs once more after the holder of its key |
//! | `one` | shows, cancels and runs one job, and remembers how jobs have ended |
//! | `joins` | a job that waits for others |
//! | `steps` | the stored results, sleeps and waits of a job |
//! | `endless` | a job that waits for others does not age, and is not dropped |
//! | `moved`, `arrivals` | a job that leaves for another queue, and its copy there |
//! | `gates` | rates, maximums in flight, holds, snoozes |
//! | `parking` | keys and tenants whose gate does not fit into a quota |
//! | `places` | a cancelled job counts in the limits until its worker has stopped |
//! | `chores` | work on a whole queue that takes several entries: deletion, old dead messages, a new rate |
//! | `schedules`, `calendar` | recurring messages, and their fire times |
//! | `explain` | the sentences for these causes of waiting |
//!
//! All of this lives in side tables, so a message that uses none of it takes no more memory, and its commands only ask
//! whether a table is empty. The rest of the queue calls in where a message changes its state: [`State::job_left`],
//! [`State::job_died`], [`State::job_revived`], [`State::flight_began`], [`State::flight_ended`].
//!
//! The key of a record is `'q' 'x'`, the letter of its table, and the table's key as MessagePack.
//!
//! # Invariants
//! - An entry handles at most a budget of the due rows of each table. Rows store whether they were handled, so a
//!   restored replica goes on like the others.

mod arrivals;
mod calendar;
pub(super) mod chores;
mod endless;
mod explain;
mod followers;
mod gates;
mod joins;
mod moved;
mod one;
mod parking;
mod places;
mod schedules;
mod steps;
mod submit;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use calendar::Calendar;
use chores::{Chore, ChoreKind};
use endless::Endless;
pub use gates::GATES_MAX;
use gates::{Gate, GateKey};
pub(super) use joins::FOR_MEMBERS_MS;
pub use joins::JOIN_MEMBERS_PER_GROUP_MAX;
use joins::{JoinState, MemberState};
use moved::{Earlier, MovedKey, Trace};
pub use one::ENDINGS_MAX;
use one::Ending;
use parking::{Parked, Sender};
use places::{Place, PlaceKey, Taken};
use schedules::StoredSchedule;
pub use schedules::{Firing, Grants, SCHEDULE_BYTES_MAX, SCHEDULES_MAX, ScheduleKey};
use serde::{Deserialize, Serialize};
pub use steps::STEP_BYTES_MAX;
pub(super) use steps::steps_header;
use steps::{Caller, Steps};
pub(super) use submit::Admission;
use trine_base::ids::Index;
use trine_base::ledger::{Identity, Usage};
use trine_base::record::{BadRecord, Change};
use trine_protocol::queue::{JobState, QueueLimits};

use super::inspect::queries::Instants;
use super::settings::profiles::StoredProfile;
pub(super) use super::settings::profiles::holds;
pub use super::settings::profiles::{DueMoves, PROFILE_BYTES_MAX, can_move};
use super::state::State;
use super::store::headers::LargeHeaders;
pub(super) use super::store::headers::large_header_bytes;
use super::store::table::Slot;
use super::store::timed::{Records, Row, Timed};
use crate::settings::profiles;
use crate::store::timed;

/// The side tables.
#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    jobs: Timed<Index, Job>,
    endings: Timed<Index, Ending>,
    joins: Timed<Index, JoinState>,
    /// By join and place.
    members: Timed<(Index, u32), MemberState>,
    pub(super) limits: Timed<String, QueueLimits>,
    gates: Timed<GateKey, Gate>,
    parked: Timed<GateKey, Parked>,
    senders: Timed<Identity, Sender>,
    places: Timed<PlaceKey, Place>,
    chores: Timed<(String, ChoreKind), Chore>,
    schedules: Timed<ScheduleKey, StoredSchedule>,
    pub(super) profiles: Timed<String, StoredProfile>,
    pub(super) headers: Timed<Index, LargeHeaders>,
    traces: Timed<Index, Trace>,
    earlier: Timed<Index, Earlier>,
    /// By queue and unique key.
    moved_keys: Timed<(String, String), MovedKey>,
    steps: Timed<Index, Steps>,
    /// By the called job.
    callers: Timed<Index, Caller>,

    // Derived.
    /// The holder of each unique key.
    uniques: BTreeMap<(Slot, String), Index>,
    /// The job that takes a unique key when its holder has ended.
    followers: BTreeMap<(Slot, String), Index>,
    /// The dead jobs with a unique key that are not outdated.
    dead_uniques: BTreeSet<(Slot, String, Index)>,
    taken: Taken,
    pub(super) endless: Endless,
    /// Bytes of the messages in `schedules`.
    schedule_bytes: usize,
    pub(super) profile_bytes: usize,
    step_bytes: usize,
    /// Each queue that gets dead messages, with each queue that they come from.
    pub(super) sources: BTreeSet<(String, String)>,
    pub(super) due_moves: Arc<DueMoves>,
    /// The dead messages that do not move, for each queue that has any.
    staying_dead: BTreeMap<Slot, BTreeSet<Index>>,

    /// The times of the current entry.
    pub(super) now: Instants,
    /// The jobs that have died or left their queue in the current entry.
    ended: Vec<(Index, JobState)>,
}

/// The options of a message that came with a `Submit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Job {
    /// Empty for none. A dead job keeps its key, and does not hold it.
    unique: String,
    /// Log time at which the first of the jobs was sent that this one has replaced, or else this one.
    first_ms: u64,
    keep_ms: u64,
    /// Its join, and its place there.
    member: Option<(Index, u32)>,
    #[serde(default, skip_serializing_if = "Stays::is_default")]
    stays: Stays,
}

/// Why a dead job stays where it is, from feature level 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stays {
    /// A job with its unique key and `replace` was stored while this one was dead or ran, so no redrive of all takes it.
    outdated: bool,
    /// It has gone round in dead-letter queues, or is too large for the next one. A redrive ends that.
    cannot_move: bool,
}

impl Stays {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Job {
    fn dies_in_place(&self, is_join: bool) -> bool {
        is_join || self.member.is_some() || self.stays.cannot_move
    }
}

/// Rows that last `until_ms`. In a full table, the `identity` with the most rows loses one.
macro_rules! lasting {
    ($($row:ty),*) => {$(
        impl crate::store::timed::Row for $row {
            const TABLES: &[Table] = &[Table::Endings];
            const IS_BY_IDENTITY: bool = true;

            fn identity(&self) -> &Identity {
                &self.identity
            }

            fn due_ms(&self) -> Option<u64> {
                Some(self.until_ms)
            }
        }
    )*};
}
use lasting;

impl Row for Job {}
impl Row for QueueLimits {}

/// Each table with its letter, in the order of the letters.
macro_rules! tables {
    ($jobs:expr, $($borrow:tt)+) => {
        [
            (b'c', $($borrow)+ $jobs.chores as $($borrow)+ dyn Records),
            (b'e', $($borrow)+ $jobs.endings),
            (b'g', $($borrow)+ $jobs.gates),
            (b'h', $($borrow)+ $jobs.headers),
            (b'i', $($borrow)+ $jobs.senders),
            (b'j', $($borrow)+ $jobs.jobs),
            (b'k', $($borrow)+ $jobs.parked),
            (b'l', $($borrow)+ $jobs.limits),
            (b'm', $($borrow)+ $jobs.members),
            (b'o', $($borrow)+ $jobs.earlier),
            (profiles::LETTER, $($borrow)+ $jobs.profiles),
            (b'r', $($borrow)+ $jobs.places),
            (b's', $($borrow)+ $jobs.schedules),
            (b't', $($borrow)+ $jobs.traces),
            (b'u', $($borrow)+ $jobs.moved_keys),
            (b'v', $($borrow)+ $jobs.steps),
            (b'w', $($borrow)+ $jobs.joins),
            (b'y', $($borrow)+ $jobs.callers),
        ]
    };
}

impl Jobs {
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        tables!(self, &mut).into_iter().flat_map(|(letter, table)| table.take_changes(letter)).collect()
    }

    pub(super) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        tables!(self, &).into_iter().flat_map(|(letter, table)| table.records(letter)).collect()
    }

    pub(super) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        match tables!(self, &mut).into_iter().find(|(letter, _)| key.get(2) == Some(letter)) {
            Some((_, table)) => table.restore(key, value),
            None => Err(BadRecord::new(key, "no table of jobs has this letter")),
        }
    }

    /// The log time at which [`State::expire_jobs`] has something to do.
    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        let due = [
            self.endings.next_due_ms(),
            self.joins.next_due_ms(),
            self.gates.next_due_ms(),
            self.chores.next_due_ms(),
            self.places.next_due_ms(),
            self.senders.next_due_ms(),
            self.traces.next_due_ms(),
            self.moved_keys.next_due_ms(),
        ];
        due.iter().filter_map(|due_ms| *due_ms).min()
    }

    /// The limits of a queue.
    pub(super) fn limits_of(&self, queue: &str) -> Option<QueueLimits> {
        self.limits.find(|| queue.to_owned()).copied()
    }

    /// Starts an entry.
    pub(super) fn begin_entry(&mut self, now: Instants) {
        self.now = now;
        self.ended.clear();
    }
}

/// The rows of a group's side tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobTotals {
    /// Unique keys that a job holds.
    pub unique_keys: u64,
    /// Jobs whose end is remembered.
    pub endings: u64,
    /// Joins, also those that no longer wait.
    pub joins: u64,
    /// Queues, keys and tenants that have used their rate or are held.
    pub gates: u64,
    /// Schedules.
    pub schedules: u64,
}

impl State {
    /// Whether the state has anything that needs the feature level of jobs.
    pub fn has_jobs(&self) -> bool {
        tables!(self.jobs, &).iter().any(|(_, table)| !table.is_empty())
    }

    /// The jobs that have died or left their queue in the last entry.
    pub fn ended_jobs(&self) -> &[(Index, JobState)] {
        &self.jobs.ended
    }

    pub(super) fn job_totals(&self) -> JobTotals {
        let Jobs { uniques, endings, joins, gates, schedules, .. } = &self.jobs;
        let [unique_keys, endings, joins, gates, schedules] =
            [uniques.len(), endings.len(), joins.len(), gates.len(), schedules.len()].map(|rows| rows as u64);
        JobTotals { unique_keys, endings, joins, gates, schedules }
    }

    /// How full the side tables are, and with whose rows.
    pub(super) fn job_usage(&self) -> impl Iterator<Item = Usage> {
        let of_schedules = self.schedule_fills().into_iter().flat_map(|fill| self.jobs.schedules.ledger.usage(fill));
        of_schedules
            .chain(self.jobs.members.ledger.usage(self.members_fill()))
            .chain(self.jobs.gates.ledger.usage(self.gates_fill()))
            .chain(self.jobs.steps.ledger.usage(self.steps_fill()))
            .chain(self.jobs.profiles.ledger.usage(self.profiles_fill()))
    }

    /// Handles the rows that are due.
    pub(super) fn expire_jobs(&mut self) {
        let now_ms = self.jobs.now.log_ms;
        if self.jobs.next_deadline_ms().is_none_or(|due_ms| due_ms > now_ms) {
            return;
        }
        for _ in 0..self.limits.budget.changes_max {
            if let Some(id) = self.jobs.endings.first_due(now_ms) {
                self.jobs.endings.remove(&id);
            }
            if let Some(id) = self.jobs.traces.first_due(now_ms) {
                self.jobs.traces.remove(&id);
            }
            if let Some(key) = self.jobs.moved_keys.first_due(now_ms) {
                self.jobs.moved_keys.remove(&key);
            }
            if let Some(key) = self.jobs.gates.first_due(now_ms) {
                self.gate_is_due(&key);
            }
            if let Some(id) = self.jobs.joins.first_due(now_ms) {
                self.join_is_due(id);
            }
            if let Some(key) = self.jobs.places.first_due(now_ms) {
                self.free_place(&key);
            }
        }
        if let Some(identity) = self.jobs.senders.first_due(now_ms) {
            self.sender_is_due(&identity);
        }
        if let Some(key) = self.jobs.chores.first_due(now_ms) {
            self.do_chore(&key);
        }
    }

    /// Notes that a message is about to leave its queue for good.
    pub(super) fn job_left(&mut self, id: Index, end: JobState) {
        self.jobs.ended.push((id, end));
        self.refund_headers(id);
        self.unpark_message(id);
        self.index_dead_job(id, false);
        self.jobs.earlier.remove(&id);
        self.remove_steps(id);
        self.tell_caller(id);
        let job = self.jobs.jobs.remove(&id);
        self.remember_ending(id, end, job.as_ref().map_or(0, |job| job.keep_ms));
        let Some(job) = job else { return };
        let slot = self.messages[id].slot;
        let was_dead = self.queues[slot].dead.contains(&id);
        if !was_dead {
            self.pass_key_on(slot, id, job.unique);
        }
        self.join_left(id);
        if let Some(member) = job.member {
            self.member_left(member, was_dead, end);
        }
    }

    /// Notes that a message has become dead.
    pub(super) fn job_died(&mut self, slot: Slot, id: Index) {
        self.jobs.ended.push((id, JobState::Dead));
        self.plan_dead_chore(slot);
        self.tell_caller(id);
        self.index_dead_job(id, true);
        let Some(Job { unique, member, .. }) = self.jobs.jobs.get(&id).cloned() else { return };
        self.pass_key_on(slot, id, unique);
        self.join_died(id);
        if let Some(member) = member {
            self.member_died(member);
        }
    }

    /// Notes that a dead message lives again. Returns whether it is a join that has members to wait for.
    pub(super) fn job_revived(&mut self, slot: Slot, id: Index) -> bool {
        self.index_dead_job(id, false);
        self.redrive_steps(id);
        let Some(Job { unique, member, stays, .. }) = self.jobs.jobs.get(&id).cloned() else { return false };
        if stays.cannot_move {
            self.jobs.jobs.update(&id, |job| job.stays.cannot_move = false);
        }
        if !unique.is_empty() {
            self.jobs.uniques.insert((slot, unique), id);
        }
        if let Some(member) = member {
            self.member_revived(member);
        }
        self.join_revived(id)
    }

    /// Derives the unique keys of at most `jobs_max` jobs with ids above `through`. Returns how many they were.
    pub(super) fn restore_jobs(&mut self, through: &mut Index, jobs_max: usize) -> Result<usize, BadRecord> {
        if *through == 0 {
            self.jobs.step_bytes = self.jobs.sum_step_bytes();
        }
        let Jobs {
            jobs,
            joins,
            uniques,
            followers,
            dead_uniques,
            staying_dead,
            schedules,
            schedule_bytes,
            places,
            taken,
            ..
        } = &mut self.jobs;
        if *through == 0 {
            *taken = Taken::of(places.range(..));
            *schedule_bytes = schedules.range(..).map(|(_, schedule)| schedule.bytes()).sum();
        }
        let mut count = 0;
        for (id, job) in jobs.range(*through + 1..).take(jobs_max) {
            let bad = || BadRecord { key: timed::record_key(b'j', id), why: "options of no message".into() };
            let slot = self.messages.get(*id).ok_or_else(bad)?.slot;
            if !job.unique.is_empty() && !self.queues[slot].dead.contains(id) {
                let key = (slot, job.unique.clone());
                let keys = if uniques.contains_key(&key) { &mut *followers } else { &mut *uniques };
                keys.insert(key, *id);
            } else if job.can_be_outdated() {
                dead_uniques.insert((slot, job.unique.clone(), *id));
            }
            if self.queues[slot].dead.contains(id) && job.dies_in_place(joins.get(id).is_some()) {
                staying_dead.entry(slot).or_default().insert(*id);
            }
            (*through, count) = (*id, count + 1);
        }
        Ok(count)
    }

    /// See [`State::check_invariants`].
    pub(super) fn check_jobs(&self) {
        let mut held = 0;
        for (id, job) in self.jobs.jobs.range(..) {
            let slot = self.messages[*id].slot;
            if !job.unique.is_empty() && !self.queues[slot].dead.contains(id) && self.followed_by(*id).is_none() {
                held += 1;
                assert_eq!(self.jobs.uniques.get(&(slot, job.unique.clone())), Some(id), "holder of '{}'", job.unique);
            }
        }
        assert_eq!(held, self.jobs.uniques.len(), "unique keys");
        let bytes: usize = self.jobs.schedules.range(..).map(|(_, schedule)| schedule.bytes()).sum();
        assert_eq!(bytes, self.jobs.schedule_bytes, "bytes of schedules");
        for (_, queue) in self.queues.iter() {
            let stored = self.jobs.limits_of(&queue.name).unwrap_or_default();
            assert_eq!(queue.limits(), stored, "limits of {}", queue.name);
        }
        assert_eq!(self.jobs.taken, Taken::of(self.jobs.places.range(..)), "places");
        self.check_dead_jobs();
        self.check_endless();
        self.check_followers();
        self.check_joins();
        self.check_moved();
        self.check_profiles();
        self.check_steps();
    }
}
