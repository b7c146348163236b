//! Schedules: one message for each fire time, whoever leads.
//!
//! The leader turns a schedule that is due into a [`Firing`]: an entry with the message and the next fire time. The
//! entry names the revision of the schedule that it was made from, and is void if the schedule has changed since. So
//! two leaders cannot both send a fire time, and replicas never read a calendar.
//!
//! ```text
//!   Put, Resume --> no next fire time -- Firing without a message --> next fire time -- Firing with its message --.
//!                                                                         ^-----------------------------------'
//! ```
//!
//! All times here are dates. Jitter is a delay of the message, so it moves no firing, and may exceed the interval.
//!
//! # Caveats
//! - If the date is set back by more than [`SET_BACK_MS`], the fire times come again. Otherwise a clock that was a year
//!   ahead for a minute would silence every schedule for a year.

use std::ops::Bound;

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::ledger::{Fill, Identity, Payer, Table, Terms};
use trine_base::refusal::invalid;
use trine_protocol::limits::{SCHEDULE_LATE_MS, SCHEDULES_LISTED_MAX};
use trine_protocol::placement::{hash, partition_name, partition_of};
use trine_protocol::queue::{
    CatchUp, ChangeSchedule, FurtherCause, Header, ListSchedules, PutSchedule, PutScheduleWithin, Runs, Schedule,
    ScheduleChange, ScheduleChanged, ScheduleLine, SchedulePut, SchedulePutWithin, ScheduleShown, ScheduleWindow,
    Schedules, Submit,
};
use trine_protocol::{Error, ErrorCode};

use super::Calendar;
use super::calendar::check_dialect;
use crate::commands::enqueue::New;
use crate::state::State;
use crate::store::timed::Row;
use crate::{Handle, Progress};

/// Schedules of one group.
pub const SCHEDULES_MAX: usize = 100_000;
/// Bytes of the bodies and headers in the schedules of one group.
pub const SCHEDULE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// See the module. Cron daemons take a change of three hours for a correction too.
const SET_BACK_MS: u64 = 3 * 3_600_000;
/// A leader that is this far behind its schedules gives up the fire times in between, as after an outage.
const BEHIND_MS_MAX: u64 = 600_000;
/// Bounds of the wait after a refusal, which is as long as the fire time is late.
const RETRY_MS: (u64, u64) = (100, 10_000);
const UPCOMING: usize = 5;

/// The name of a schedule, and its queue.
pub type ScheduleKey = (String, String);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredSchedule {
    definition: Schedule,
    paused: bool,
    /// The entry that has changed it last.
    revision: Index,
    /// No fire time up to this one is sent any more.
    through_ms: u64,
    /// The log did not know the date of its last restart, so no fire time before the next firing counts as missed.
    is_undated: bool,
    /// The first fire time after `through_ms`; 0 until a leader has computed it.
    next_ms: u64,
    /// When to try again after trouble.
    retry_ms: u64,
    runs: Runs,
    /// Who has put it last. It pays for the messages too, under these quotas unless a [`Firing`] has others.
    payer: Payer,
    #[serde(default, skip_serializing_if = "ScheduleWindow::is_open")]
    window: ScheduleWindow,
}

impl Row for StoredSchedule {
    const TABLES: &[Table] = &[Table::Schedules, Table::ScheduleBytes];
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        self.payer.identity()
    }

    fn amount(&self, table: Table) -> usize {
        if table == Table::ScheduleBytes { self.bytes() } else { 1 }
    }

    fn due_ms(&self) -> Option<u64> {
        (!self.paused && !self.runs.ended).then(|| self.next_ms.max(self.retry_ms))
    }
}

impl StoredSchedule {
    pub(super) fn bytes(&self) -> usize {
        self.definition.body.len() + Header::bytes(&self.definition.headers)
    }

    /// Goes on with the first fire time after this date.
    fn restart(&mut self, date_ms: Option<u64>) {
        (self.through_ms, self.next_ms, self.retry_ms) = (self.through_ms.max(date_ms.unwrap_or(0)), 0, 0);
        self.is_undated = date_ms.is_none();
        self.runs.trouble.clear();
        self.runs.ended = false;
    }

    /// The date from which the calendar is read for the first fire time after this one.
    fn not_before_start(&self, after_ms: u64) -> u64 {
        after_ms.max(self.window.start_ms.saturating_sub(1))
    }

    fn is_set_back(&self, now_ms: u64) -> bool {
        let set_back_ms = if bugs::has(Bug::FireTimesRepeatedAfterSetBack) { 0 } else { SET_BACK_MS };
        self.through_ms > now_ms.saturating_add(set_back_ms)
    }

    /// The date after which its next fire time comes.
    fn after_ms(&self, now_ms: u64) -> u64 {
        let is_over = self.is_set_back(now_ms) || (self.is_undated && self.through_ms < now_ms);
        if is_over { now_ms } else { self.through_ms }
    }

    /// A schedule of nobody is older than the access file, or the cluster's own. Its queue tells whose it is, except to
    /// an administrator, whose grants cover all queues.
    fn is_foreign_to(&self, asker: &Payer) -> bool {
        self.identity() != asker.identity() && (!self.identity().is_nobody() || asker.administers())
    }

    fn line(&self, (schedule, queue): &ScheduleKey) -> ScheduleLine {
        let Self { definition, paused, next_ms, runs, .. } = self;
        ScheduleLine {
            schedule: schedule.clone(),
            queue: queue.clone(),
            timing: definition.timing.clone(),
            source: definition.source.clone(),
            paused: *paused,
            next_ms: if *paused || runs.ended { 0 } else { *next_ms },
            runs: runs.clone(),
            window: Some(self.window).filter(|window| !window.is_open()),
            foreign: false,
        }
    }
}

/// The same job with a longer delay, which costs it no time to live.
fn put_off(mut job: Submit, by_ms: u64) -> Submit {
    if by_ms > 0 {
        let options = job.enqueue.options.get_or_insert_default();
        options.delay_ms = options.delay_ms.saturating_add(by_ms);
        options.ttl_ms = if options.ttl_ms == 0 { 0 } else { options.ttl_ms.saturating_add(by_ms) };
    }
    job
}

/// The jitter of one fire time. Not a random number, so that every leader chooses the same one.
fn jitter_ms((name, queue): &ScheduleKey, fire_ms: u64, max_ms: u64) -> u64 {
    hash(&[name.as_bytes(), queue.as_bytes(), &fire_ms.to_be_bytes()].concat()) % (max_ms + 1)
}

/// The leader's decision about a schedule that is due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firing {
    /// The schedule.
    pub key: ScheduleKey,
    revision: Index,
    /// The message for the schedule's next fire time, if one is sent.
    pub job: Option<Submit>,
    through_ms: u64,
    next_ms: u64,
    missed: u64,
    /// Why this leader cannot tell the next fire time or address the message; empty if it can.
    trouble: String,
    /// The present quotas of the schedule's identity, if they are not those of its put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payer: Option<Payer>,
}

/// The access file of a node. Only a leader asks it, and writes the answer into the log.
pub trait Grants: std::fmt::Debug + Send + Sync {
    /// The present terms of an identity that sends to this queue. None if it may not, which the audit log then has.
    fn sender(&self, identity: &Identity, queue: &str) -> Option<Payer>;
}

impl Handle<PutSchedule> for State {
    fn handle(&mut self, at: At, put: &PutSchedule, _: Progress) -> Result<SchedulePut, Error> {
        put.check()?;
        self.put_schedule(at, put, ScheduleWindow::default())
    }
}

impl Handle<PutScheduleWithin> for State {
    fn handle(&mut self, at: At, within: &PutScheduleWithin, _: Progress) -> Result<SchedulePutWithin, Error> {
        within.check()?;
        Ok(SchedulePutWithin { put: self.put_schedule(at, &within.put, within.window)? })
    }
}

impl State {
    fn put_schedule(&mut self, at: At, put: &PutSchedule, window: ScheduleWindow) -> Result<SchedulePut, Error> {
        self.destination(&put.queue, &put.definition)?;
        let key = (put.schedule.clone(), put.queue.clone());
        let before = self.jobs.schedules.get(&key);
        let made = before.is_none();
        let changed = before.is_none_or(|before| before.definition != *put.definition || before.window != window);
        let payer = self.ledger.payer();
        if before.is_some_and(|before| !changed && before.payer == *payer) {
            return Ok(SchedulePut { made, changed });
        }
        if let Some(slot) = self.queues.find(&put.queue).filter(|_| changed) {
            let job = put_off(put.definition.job(&put.queue, &put.schedule, None), window.jitter_ms);
            self.check_message_makes_sense(&job.enqueue, self.queues[slot].policy())?;
        }
        let before = before.cloned().unwrap_or_default();
        // Another end keeps a next fire time that is before it.
        let is_retimed = before.definition.timing != put.definition.timing
            || before.window.start_ms != window.start_ms
            || before.runs.ended != window.is_over_at(before.next_ms);
        let definition = (*put.definition).clone();
        let mut schedule =
            StoredSchedule { definition, revision: at.index, payer: payer.clone(), window, ..before.clone() };
        // Another identity that takes the schedule over pays for all of it.
        let is_own = !made && before.identity() == payer.identity();
        for fill in self.schedule_fills() {
            let old = if made { 0 } else { before.amount(fill.table) };
            let (kept, freed) = if is_own { (old, 0) } else { (0, old as u64) };
            let more = schedule.amount(fill.table).saturating_sub(kept);
            self.jobs.schedules.ledger.check_for(payer, Fill { used: fill.used - freed, ..fill }, more)?;
        }
        let bytes = self.jobs.schedule_bytes - before.bytes() + schedule.bytes();
        if is_retimed {
            schedule.restart(self.known_date_ms(at));
        }
        self.jobs.schedule_bytes = bytes;
        self.jobs.schedules.insert(key, schedule);
        Ok(SchedulePut { made, changed })
    }
}

impl Handle<ChangeSchedule> for State {
    fn handle(&mut self, at: At, change: &ChangeSchedule, _: Progress) -> Result<ScheduleChanged, Error> {
        change.check()?;
        let key = (change.schedule.clone(), change.queue.clone());
        let was_paused = self.find_schedule(&key)?.paused;
        let (paused, date_ms) = (change.change == ScheduleChange::Pause, self.known_date_ms(at));
        if change.change == ScheduleChange::Remove {
            self.jobs.schedule_bytes -= self.jobs.schedules.remove(&key).map_or(0, |schedule| schedule.bytes());
        } else if paused != was_paused {
            self.jobs.schedules.update(&key, |schedule| {
                (schedule.paused, schedule.revision) = (paused, at.index);
                schedule.restart(date_ms);
            });
        }
        Ok(ScheduleChanged { was_paused })
    }
}

impl State {
    pub(super) fn schedule_fills(&self) -> [Fill; 2] {
        let bytes = Table::ScheduleBytes.at(self.jobs.schedule_bytes, SCHEDULE_BYTES_MAX);
        [Table::Schedules.at(self.jobs.schedules.len(), SCHEDULES_MAX), bytes]
    }

    /// The date of an entry, unless elapsed time lacks an outage or the log has no date yet.
    fn known_date_ms(&self, at: At) -> Option<u64> {
        self.date_ms(at.elapsed_ms).filter(|_| !self.before_gap)
    }

    fn find_schedule(&self, key: &ScheduleKey) -> Result<&StoredSchedule, Error> {
        let missing =
            || Error::new(ErrorCode::NoSuchSchedule, format!("queue '{}' has no schedule '{}'", key.1, key.0));
        self.jobs.schedules.get(key).ok_or_else(missing)
    }

    /// The schedules that are due at this date, earliest first.
    pub fn due_schedules(&self, now_ms: u64) -> impl Iterator<Item = &ScheduleKey> {
        self.jobs.schedules.all_due(now_ms)
    }

    /// The same, one of each identity in turn, beginning with the identity after this one.
    pub fn schedules_in_turns<'a>(
        &'a self,
        now_ms: u64,
        after: &Identity,
    ) -> impl Iterator<Item = (&'a Identity, &'a ScheduleKey)> + use<'a> {
        self.jobs.schedules.due_in_turns(now_ms, after)
    }

    /// The date at which the next schedule is due.
    pub fn next_schedule_ms(&self) -> Option<u64> {
        self.jobs.schedules.next_due_ms()
    }

    /// Refuses a timing whose fire times this node cannot tell, or that is ambiguous and new to its schedule.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub fn check_timing(&self, PutSchedule { queue, schedule, definition }: &PutSchedule) -> Result<(), Error> {
        let stored = self.jobs.schedules.get(&(schedule.clone(), queue.clone()));
        if stored.is_none_or(|stored| stored.definition.timing != definition.timing) {
            check_dialect(&definition.timing.cron)?;
        }
        Calendar::of(&definition.timing)?.check()
    }

    /// The schedules after this one, each with whether its fire times or its next try are far ahead of this date.
    pub fn schedules_ahead(&self, after: ScheduleKey, now_ms: u64) -> impl Iterator<Item = (&ScheduleKey, bool)> {
        let schedules = self.jobs.schedules.range((Bound::Excluded(after), Bound::Unbounded));
        schedules.map(move |(key, it)| (key, it.is_set_back(now_ms) || it.retry_ms > now_ms.saturating_add(RETRY_MS.1)))
    }

    /// Decides about a schedule that is due, or far ahead. The leader has been able to send since `awake_ms`.
    pub fn plan_firing(&self, key: &ScheduleKey, now_ms: u64, awake_ms: u64) -> Option<Firing> {
        let schedule = self.jobs.schedules.get(key)?;
        let StoredSchedule { definition, revision, next_ms: fire_ms, runs, window, .. } = schedule;
        let mut firing = Firing { key: key.clone(), revision: *revision, ..Firing::default() };
        let planned = Calendar::of(&definition.timing).and_then(|calendar| {
            firing.through_ms = schedule.after_ms(now_ms);
            if (1..=now_ms).contains(fire_ms) && !runs.ended {
                let hindered_until_ms = if runs.trouble.is_empty() { awake_ms } else { now_ms };
                let is_missed = fire_ms + SCHEDULE_LATE_MS < hindered_until_ms || fire_ms + BEHIND_MS_MAX < now_ms;
                let sends = !is_missed || definition.catch_up == CatchUp::One;
                if sends {
                    let job = definition.job(&self.destination(&key.1, definition)?, &key.0, Some(*fire_ms));
                    firing.job = Some(put_off(job, jitter_ms(key, *fire_ms, window.jitter_ms)));
                }
                firing.through_ms = if is_missed { now_ms } else { *fire_ms };
                let last_ms = if window.is_over_at(now_ms) { window.end_ms } else { now_ms };
                firing.missed = if is_missed { calendar.count(*fire_ms, last_ms) + u64::from(!sends) } else { 0 };
            }
            calendar.after(schedule.not_before_start(firing.through_ms))
        });
        Some(match planned {
            Ok(next_ms) => Firing { next_ms, ..firing },
            Err(error) => Firing { job: None, trouble: error.message, ..firing },
        })
    }

    /// Checks the message of a firing like a request of the identity that has put its schedule.
    pub fn authorize(&self, firing: &mut Firing, grants: &dyn Grants) {
        let Some(StoredSchedule { payer: before, .. }) = self.jobs.schedules.get(&firing.key) else { return };
        if firing.job.is_none() || before.is_nobody() {
            return;
        }
        let identity = before.identity();
        let Some(mut payer) = grants.sender(identity, &firing.key.1) else {
            firing.job = None;
            firing.trouble = format!(
                "'{identity}' has put it, and may no longer send to its queue: grant queue:send, or put it as another identity"
            );
            return;
        };
        if payer.is_nobody() {
            // The access file is gone, and with it all quotas.
            payer = Terms { identity: identity.clone(), administers: true, ..Terms::default() }.into();
        }
        firing.payer = Some(payer).filter(|payer| payer != before && !self.old_rules);
    }

    /// The first schedule of a queue or of its first partition that cannot send, and why.
    pub(crate) fn refused_schedule(&self, queue: &str) -> Option<FurtherCause> {
        let ((name, _), schedule) = self.jobs.schedules.range(..).find(|((_, own), it)| {
            !it.runs.trouble.is_empty() && (own == queue || queue.strip_suffix("#0") == Some(own))
        })?;
        let sentence = format!("schedule '{name}' cannot send: {}", schedule.runs.trouble);
        Some(FurtherCause { kind: "Schedule".to_owned(), sentence, ends_in_ms: 0 })
    }

    /// The queue that gets the messages of a schedule, or its first partition: only that one is sure to be in this group.
    /// A key of another partition is refused, because its order and its limit hold only within one partition.
    fn destination(&self, queue: &str, definition: &Schedule) -> Result<String, Error> {
        let count = self.queues.find(queue).map_or(0, |slot| self.queues[slot].policy().partitions);
        if count <= 1 {
            return Ok(queue.to_owned());
        }
        let key = definition.options.as_ref().map_or("", |options| &options.key);
        let number = if key.is_empty() { 0 } else { partition_of(key, count) };
        let name = partition_name(queue, number);
        if number == 0 {
            return Ok(name);
        }
        let why = format!(
            "a schedule of '{queue}' sends to the first partition, and the key '{key}' belongs to '{name}': name that as the queue, or leave the key out"
        );
        Err(invalid(why))
    }

    /// Applies the leader's decision. If the queue refuses the message, the fire time stays due.
    pub fn fire(&mut self, at: At, firing: &Firing) {
        let Some(schedule) = self.jobs.schedules.get(&firing.key).filter(|it| it.revision == firing.revision) else {
            return;
        };
        self.ledger.set_payer(Some(firing.payer.as_ref().unwrap_or(&schedule.payer).clone()));
        self.note_quota();
        let enqueue = |job| self.enqueue(at, self.first_id(at), New::Job(job)).map_err(|error| error.message);
        let sent = match firing.trouble.as_str() {
            "" => firing.job.as_ref().map(enqueue).transpose(),
            trouble => Err(trouble.to_owned()),
        };
        self.ledger.set_payer(None);
        let now_ms = self.date_now_ms(at);
        let counts = &mut self.counts;
        self.jobs.schedules.update(&firing.key, |schedule| {
            schedule.revision = at.index;
            let runs = &mut schedule.runs;
            match sent {
                Err(trouble) => {
                    schedule.retry_ms = now_ms + now_ms.saturating_sub(schedule.next_ms).clamp(RETRY_MS.0, RETRY_MS.1);
                    runs.trouble = trouble;
                    counts.schedule_refused += 1;
                    return;
                }
                Ok(Some(sent)) if sent.duplicate => {
                    runs.skipped += 1;
                    counts.schedule_skipped += 1;
                }
                Ok(Some(sent)) => {
                    (runs.last_ms, runs.last_id, runs.sent) = (schedule.next_ms, sent.id, runs.sent + 1);
                    counts.schedule_sent += 1;
                }
                Ok(None) => {}
            }
            runs.missed += firing.missed;
            counts.schedule_missed += firing.missed;
            runs.trouble.clear();
            runs.ended = schedule.window.is_over_at(firing.next_ms);
            schedule.is_undated = false;
            (schedule.through_ms, schedule.next_ms, schedule.retry_ms) = (firing.through_ms, firing.next_ms, 0);
        });
    }

    /// Shows a schedule at this date.
    ///
    /// # Errors
    /// `NoSuchSchedule`.
    pub fn show_schedule(&self, key: &ScheduleKey, now_ms: u64) -> Result<ScheduleShown, Error> {
        let schedule = self.find_schedule(key)?;
        let calendar = Calendar::of(&schedule.definition.timing).ok().filter(|_| !schedule.paused);
        let after_ms = schedule.not_before_start(schedule.after_ms(now_ms));
        let upcoming = calendar.iter().flat_map(|calendar| calendar.fire_times(after_ms)).take(UPCOMING);
        let upcoming_ms: Vec<u64> = upcoming.take_while(|ms| !schedule.window.is_over_at(*ms)).collect();
        let mut line = ScheduleLine { next_ms: upcoming_ms.first().copied().unwrap_or(0), ..schedule.line(key) };
        // Right after a put, no firing has noted the end yet.
        line.runs.ended |= calendar.is_some() && upcoming_ms.is_empty() && schedule.window.end_ms > 0;
        Ok(ScheduleShown { line: Box::new(line), definition: Box::new(schedule.definition.clone()), upcoming_ms })
    }

    /// A page of the schedules. Without an asker, none is foreign.
    pub fn list_schedules(&self, list: &ListSchedules, asker: Option<&Payer>) -> Schedules {
        let after = (list.after_schedule.clone(), list.after_queue.clone()).max((list.schedule.clone(), String::new()));
        let all = self.jobs.schedules.range((Bound::Excluded(after), Bound::Unbounded));
        let named = all.take_while(|((name, _), _)| list.schedule.is_empty() || *name == list.schedule);
        let mut lines = named.filter(|((_, queue), _)| queue.starts_with(&list.queue_prefix)).map(|(key, it)| {
            let (line, foreign) = (it.line(key), asker.is_some_and(|asker| it.is_foreign_to(asker)));
            ScheduleLine { window: line.window.or(foreign.then_some(it.window)), foreign, ..line }
        });
        Schedules { schedules: lines.by_ref().take(SCHEDULES_LISTED_MAX).collect(), more: lines.next().is_some() }
    }
}
