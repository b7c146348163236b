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
//! All times here are wall-clock times. Jitter is a delay of the message, so it moves no firing, and may exceed the
//! interval.
//!
//! A schedule's *revision* is the index of the last entry that has changed it. Its *window* has its start, its end and
//! its jitter, and its *payer* is the identity whose quotas it uses. `through_ms` is the time up to which its fire
//! times are dealt with.
//!
//! # Invariants
//! - A fire time is sent at most once, unless the wall clock is set back by hours.

mod calendar;
mod schedule;

use std::ops::Bound;

pub use calendar::Calendar;
pub use schedule::{Firing, ScheduleKey};
use schedule::{StoredSchedule, Undated};
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Fill, Identity, Payer, Table, Terms, Usage};
use trine_primitives::refusal::invalid;
use trine_protocol::limits::{SCHEDULE_LATE_MS, SCHEDULES_LISTED_MAX};
use trine_protocol::placement::{hash, partition_name, partition_of};
use trine_protocol::queue::{
    self as wire, CatchUp, ListSchedules, PutSchedule, Schedule, ScheduleChange, ScheduleLine, SchedulePut,
    ScheduleShown, ScheduleWindow, Submit, Submitted,
};
use trine_protocol::{Error, ErrorCode};

use super::event::{Effects, JobEvent, JobRef, Part};
use super::topics::check_routing_key;
use crate::request::{NewMessage, routing_key_in};
use crate::store::side_table::{Records, Row, SideTable};
use crate::store::{Store, validate};

/// Schedules of one group.
pub const SCHEDULES_MAX: usize = 100_000;
/// Bytes of the bodies and headers in the schedules of one group.
pub const SCHEDULE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A leader that is this far behind its schedules gives up the fire times in between, as after an outage.
const BEHIND_MS_MAX: u64 = 600_000;
/// After a refusal, a schedule waits for as long as its fire time is already late, within these bounds.
const RETRY_MS_MIN: u64 = 100;
const RETRY_MS_MAX: u64 = 10_000;
/// The number of fire times that are shown with a schedule.
const UPCOMING: usize = 5;

/// The access file of a node. Only a leader asks it, and writes the answer into the log.
pub trait Permissions: std::fmt::Debug + Send + Sync {
    /// The present quotas of an identity that sends to this queue. None if it may not, which the audit log then has.
    fn sender(&self, identity: &Identity, queue: &str) -> Option<Payer>;
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Schedules {
    table: SideTable<ScheduleKey, StoredSchedule>,
    /// The sum of the sizes of their messages.
    bytes: usize,
}

/// The queue that gets the messages of a schedule, or its first partition: only that one is sure to be in this group.
///
/// The order and the limit of a key hold only within its own partition. So a message with a key of another partition is
/// stored under the queue's own name, and a transfer takes it on. Below feature level 5 it is refused.
fn destination(store: &Store, queue: &str, definition: &Schedule) -> Result<String, Error> {
    let count = store.partitions_of(queue);
    if count == 1 {
        return Ok(queue.to_owned());
    }
    let key = definition.options.as_ref().map_or("", |options| &options.key);
    let number = if key.is_empty() { 0 } else { partition_of(key, count) };
    let name = partition_name(queue, number);
    if number == 0 {
        return Ok(name);
    }
    if store.rules.uses_streams {
        return Ok(queue.to_owned());
    }
    Err(invalid(format!(
        "a schedule of '{queue}' sends to the first partition, and the key '{key}' belongs to '{name}': name that as the queue, or leave the key out"
    )))
}

/// The same job with a longer delay, which costs it no time to live.
fn postponed(mut job: Submit, by_ms: u64) -> Submit {
    if by_ms > 0 {
        let options = job.enqueue.options.get_or_insert_default();
        options.delay_ms = options.delay_ms.saturating_add(by_ms);
        if options.ttl_ms > 0 {
            options.ttl_ms = options.ttl_ms.saturating_add(by_ms);
        }
    }
    job
}

/// The jitter of one fire time. Not a random number, so that every leader chooses the same one.
fn jitter_ms((name, queue): &ScheduleKey, fire_ms: u64, max_ms: u64) -> u64 {
    hash(&[name.as_bytes(), queue.as_bytes(), &fire_ms.to_be_bytes()].concat()) % (max_ms + 1)
}

/// What log entries do. Every replica does the same.
impl Schedules {
    pub(crate) fn put(
        &mut self,
        store: &Store,
        at: At,
        put: &PutSchedule,
        window: ScheduleWindow,
    ) -> Result<SchedulePut, Error> {
        destination(store, &put.queue, &put.definition)?;
        if put.definition.skip_if_unfinished && store.find_topic(&put.queue).is_ok() {
            return Err(invalid("a topic cannot tell when its messages are finished: leave out skip_if_unfinished"));
        }
        let key = (put.schedule.clone(), put.queue.clone());
        let payer = store.ledger.payer();
        let old = self.table.get(&key);
        let made = old.is_none();
        let changed = old.is_none_or(|old| old.definition != *put.definition || old.window != window);
        // Programs put their schedules at each start, and that must not make a firing void.
        if !changed && old.is_some_and(|old| old.payer == *payer) {
            return Ok(SchedulePut { made, changed });
        }
        if changed && let Some(queue) = store.queues.get(&put.queue) {
            let latest_job = postponed(put.definition.job(&put.queue, &put.schedule, None), window.jitter_ms);
            validate::check_message(store, &NewMessage::decode(&latest_job.enqueue), queue.policy())?;
        }

        let may_be_topic = store.queues.get(&put.queue).is_none_or(|queue| queue.is_topic() || !queue.is_declared());
        if changed && may_be_topic && store.rules.topics_refuse_queue_settings {
            check_routing_key(routing_key_in(&put.definition.headers))?;
        }

        let mut new = old.cloned().unwrap_or_default();
        // A new end keeps the next fire time, unless that changes whether the schedule is over.
        let is_retimed = new.definition.timing != put.definition.timing
            || new.window.start_ms != window.start_ms
            || new.runs.ended != window.is_over_at(new.next_ms);
        new.definition = (*put.definition).clone();
        new.revision = at.index;
        new.payer = payer.clone();
        new.window = window;
        self.check_quota(old, &new)?;
        if is_retimed {
            new.restart(store, at);
        }
        self.bytes = self.bytes - old.map_or(0, StoredSchedule::bytes) + new.bytes();
        self.table.insert(key, new);
        Ok(SchedulePut { made, changed })
    }

    /// Checks that the payer of `new` may put it instead of `old`.
    fn check_quota(&self, old: Option<&StoredSchedule>, new: &StoredSchedule) -> Result<(), Error> {
        for mut fill in self.fills() {
            let mut more = new.amount(fill.table);
            match old {
                Some(old) if old.identity() == new.identity() => more = more.saturating_sub(old.amount(fill.table)),
                // Another identity takes the schedule over, and pays for all of it.
                Some(old) => fill.used -= old.amount(fill.table) as u64,
                None => {}
            }
            self.table.ledger.check_for(&new.payer, fill, more)?;
        }
        Ok(())
    }

    /// Pauses, resumes or removes a schedule. Returns whether it was paused.
    pub(crate) fn change(
        &mut self,
        store: &Store,
        at: At,
        key: &ScheduleKey,
        change: ScheduleChange,
    ) -> Result<bool, Error> {
        let schedule = self.find(key)?;
        let was_paused = schedule.paused;
        let paused = change == ScheduleChange::Pause;
        if change == ScheduleChange::Remove {
            self.bytes -= schedule.bytes();
            self.table.remove(key);
        } else if paused != was_paused {
            self.table.update(key, |schedule| {
                schedule.paused = paused;
                schedule.revision = at.index;
                schedule.restart(store, at);
            });
        }
        Ok(was_paused)
    }

    /// Who pays for the message of a firing. None if the firing is void, because its schedule has changed since.
    pub(crate) fn payer_of(&self, firing: &Firing) -> Option<Payer> {
        let schedule = self.table.get(&firing.key).filter(|schedule| schedule.revision == firing.revision)?;
        Some(firing.payer.as_ref().unwrap_or(&schedule.payer).clone())
    }

    /// Moves a schedule on to its next fire time. `sent` is the firing's job, if it had one.
    pub(crate) fn record_firing(&mut self, at: At, firing: &Firing, sent: Option<Submitted>) {
        self.table.update(&firing.key, |schedule| {
            let runs = &mut schedule.runs;
            match sent {
                // The schedule's last job is unfinished.
                Some(job) if job.duplicate => runs.skipped += 1,
                Some(job) => {
                    runs.last_ms = schedule.next_ms;
                    runs.last_id = job.id;
                    runs.sent += 1;
                }
                None => {}
            }
            runs.missed += firing.missed;
            runs.trouble.clear();
            schedule.revision = at.index;
            schedule.retry_ms = 0;
            if let Undated::Since(restart_ms) = std::mem::take(&mut schedule.undated) {
                // This firing has the present wall-clock time. The next one finds the first fire time after the restart.
                let restart_wall_ms = firing.through_ms.saturating_sub(at.log_ms.saturating_sub(restart_ms));
                schedule.through_ms = schedule.through_ms.clamp(restart_wall_ms, firing.through_ms);
                return;
            }
            runs.ended = schedule.window.is_over_at(firing.next_ms);
            schedule.through_ms = firing.through_ms;
            schedule.next_ms = firing.next_ms;
        });
    }

    /// Notes that a firing has failed. Its fire time stays due, and is tried again after a pause.
    pub(crate) fn record_error(&mut self, index: Index, key: &ScheduleKey, error: String, now_ms: u64) {
        self.table.update(key, |schedule| {
            let late_ms = now_ms.saturating_sub(schedule.next_ms);
            schedule.revision = index;
            schedule.retry_ms = now_ms + late_ms.clamp(RETRY_MS_MIN, RETRY_MS_MAX);
            schedule.runs.trouble = error;
        });
    }

    fn find(&self, key: &ScheduleKey) -> Result<&StoredSchedule, Error> {
        let (name, queue) = key;
        let missing = || Error::new(ErrorCode::NoSuchSchedule, format!("queue '{queue}' has no schedule '{name}'"));
        self.table.get(key).ok_or_else(missing)
    }

    fn fills(&self) -> [Fill; 2] {
        [Table::Schedules.at(self.table.len(), SCHEDULES_MAX), Table::ScheduleBytes.at(self.bytes, SCHEDULE_BYTES_MAX)]
    }

    fn count_bytes(&self) -> usize {
        self.table.iter().map(|(_, schedule)| schedule.bytes()).sum()
    }
}

/// What only a leader does, because it reads a calendar or an access file.
impl Schedules {
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// The schedules that are due, earliest first.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = &ScheduleKey> {
        self.table.all_due(now_ms)
    }

    /// The same, one of each identity in turn, beginning with the identity after this one.
    pub(crate) fn due_in_turns<'a>(
        &'a self,
        now_ms: u64,
        after: &Identity,
    ) -> impl Iterator<Item = (&'a Identity, &'a ScheduleKey)> + use<'a> {
        self.table.due_in_turns(now_ms, after)
    }

    /// When the next schedule is due.
    pub(crate) fn next_wall_ms(&self) -> Option<u64> {
        self.table.next_due_ms()
    }

    /// The schedules after this one, each with whether it waits for a time that the wall clock has been set back from.
    pub(crate) fn ahead_of_clock(&self, after: ScheduleKey, now_ms: u64) -> impl Iterator<Item = (&ScheduleKey, bool)> {
        self.table.range((Bound::Excluded(after), Bound::Unbounded)).map(move |(key, schedule)| {
            let retries_too_late = schedule.retry_ms > now_ms.saturating_add(RETRY_MS_MAX);
            (key, schedule.is_set_back(now_ms) || retries_too_late)
        })
    }

    /// Refuses a timing whose fire times this node cannot tell, or that is ambiguous and new to its schedule.
    pub(crate) fn check_timing(&self, PutSchedule { queue, schedule, definition }: &PutSchedule) -> Result<(), Error> {
        let stored = self.table.get(&(schedule.clone(), queue.clone()));
        if stored.is_none_or(|stored| stored.definition.timing != definition.timing) {
            calendar::check_dialect(&definition.timing.cron)?;
        }
        Calendar::of(&definition.timing)?.check()
    }

    /// Decides about a schedule that is due, or far ahead. The leader has been able to send since `awake_ms`.
    pub(crate) fn plan(&self, store: &Store, key: &ScheduleKey, now_ms: u64, awake_ms: u64) -> Option<Firing> {
        let schedule = self.table.get(key)?;
        let mut firing = Firing { key: key.clone(), revision: schedule.revision, ..Firing::default() };
        if let Err(error) = fill_in_firing(&mut firing, store, schedule, now_ms, awake_ms) {
            firing.job = None;
            firing.error = error.message;
        }
        Some(firing)
    }

    /// Checks the message of a firing like a request of the identity that has put its schedule.
    pub(crate) fn authorize(&self, store: &Store, firing: &mut Firing, permissions: &dyn Permissions) {
        let Some(StoredSchedule { payer: stored_payer, .. }) = self.table.get(&firing.key) else { return };
        if firing.job.is_none() || stored_payer.is_nobody() {
            return;
        }
        let identity = stored_payer.identity();
        let (_, queue) = &firing.key;
        let Some(mut payer) = permissions.sender(identity, queue) else {
            firing.job = None;
            firing.error = format!(
                "'{identity}' has put it, and may no longer send to its queue: grant queue:send, or put it as another identity"
            );
            return;
        };
        if payer.is_nobody() {
            // The access file is gone, and with it all quotas.
            payer = Terms { identity: identity.clone(), administers: true, ..Terms::default() }.into();
        }
        let has_new_quotas = payer != *stored_payer && store.rules.schedules_use_current_quotas;
        firing.payer = has_new_quotas.then_some(payer);
    }

    /// The schedules that go on sending to a queue or to its first partition: the name of each, and its last error.
    pub(crate) fn of_queue<'a>(&'a self, queue: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let sends_here = move |target: &str| target == queue || queue.strip_suffix("#0") == Some(target);
        let active = self.table.iter().filter(move |((_, target), it)| sends_here(target) && it.due_ms().is_some());
        active.map(|((name, _), schedule)| (name.as_str(), schedule.runs.trouble.as_str()))
    }

    /// The first of those that cannot send.
    pub(crate) fn first_refused<'a>(&'a self, queue: &'a str) -> Option<(&'a str, &'a str)> {
        self.of_queue(queue).find(|(_, error)| !error.is_empty())
    }

    pub(crate) fn show(&self, key: &ScheduleKey, now_ms: u64) -> Result<ScheduleShown, Error> {
        let schedule = self.find(key)?;
        let (line, upcoming_ms) = schedule.line_with_upcoming(key, now_ms, UPCOMING);
        Ok(ScheduleShown { line: Box::new(line), definition: Box::new(schedule.definition.clone()), upcoming_ms })
    }

    /// A page of the schedules. One is *foreign* if it does not count as the asker's own. Without an asker, none is.
    pub(crate) fn list(&self, list: &ListSchedules, asker: Option<&Payer>, now_ms: u64) -> wire::Schedules {
        let last_listed = (list.after_schedule.clone(), list.after_queue.clone());
        let before_name = (list.schedule.clone(), String::new());
        let following = self.table.range((Bound::Excluded(last_listed.max(before_name)), Bound::Unbounded));
        let named = following.take_while(|((name, _), _)| list.schedule.is_empty() || *name == list.schedule);
        let matching = named.filter(|((_, queue), _)| queue.starts_with(&list.queue_prefix));
        let mut lines = matching.map(|(key, schedule)| {
            // A calendar is costly to read, and is needed only until the first firing after a put or a resume.
            let line = match schedule.next_ms {
                0 => schedule.line_with_upcoming(key, now_ms, 1).0,
                _ => schedule.line(key),
            };
            match asker {
                // An answer can leave out only its last fields, and `foreign` follows `window`.
                Some(asker) if schedule.is_foreign_to(asker) => {
                    ScheduleLine { window: Some(schedule.window), foreign: true, ..line }
                }
                Some(_) | None => line,
            }
        });
        let schedules = lines.by_ref().take(SCHEDULES_LISTED_MAX).collect();
        wire::Schedules { schedules, more: lines.next().is_some() }
    }
}

/// Fills in the job and the times of a firing.
fn fill_in_firing(
    firing: &mut Firing,
    store: &Store,
    schedule: &StoredSchedule,
    now_ms: u64,
    awake_ms: u64,
) -> Result<(), Error> {
    let StoredSchedule { definition, runs, window, .. } = schedule;
    let calendar = Calendar::of(&definition.timing)?;
    firing.through_ms = schedule.after_ms(now_ms);

    let fire_ms = schedule.next_ms;
    // 0 means that no firing has computed the next fire time yet.
    let has_fire_time_come = fire_ms > 0 && fire_ms <= now_ms && !runs.ended;
    if has_fire_time_come {
        // A fire time is missed if nobody could send it in time: no leader was there, or the queue refused.
        let hindered_until_ms = if runs.trouble.is_empty() { awake_ms } else { now_ms };
        let is_missed = fire_ms + SCHEDULE_LATE_MS < hindered_until_ms || fire_ms + BEHIND_MS_MAX < now_ms;
        let sends = !is_missed || definition.catch_up == CatchUp::One;
        if sends {
            let (name, queue) = &firing.key;
            let job = definition.job(&destination(store, queue, definition)?, name, Some(fire_ms));
            firing.job = Some(postponed(job, jitter_ms(&firing.key, fire_ms, window.jitter_ms)));
        }
        if is_missed {
            // Skip all fire times up to now, instead of sending them in a burst.
            let last_ms = if window.is_over_at(now_ms) { window.end_ms } else { now_ms };
            firing.through_ms = now_ms;
            firing.missed = calendar.count(fire_ms, last_ms) + u64::from(!sends);
        } else {
            firing.through_ms = fire_ms;
        }
    }
    firing.next_ms = calendar.after(schedule.not_before_start(firing.through_ms))?;
    Ok(())
}

impl Part for Schedules {
    #[inline(always)]
    fn on_event(&mut self, _: &Store, _: JobRef, event: JobEvent) -> Effects {
        match event {
            // A schedule does not follow its jobs. One that skips while a job is unfinished gives its jobs a unique key.
            JobEvent::Delivered
            | JobEvent::DeliveryUnused { .. }
            | JobEvent::Requeued
            | JobEvent::RunNow { .. }
            | JobEvent::Died { .. }
            | JobEvent::Revived
            | JobEvent::Left { .. } => Effects::new(),
        }
    }

    fn has_rows(&self) -> bool {
        !self.table.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.table]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.table]
    }

    fn rebuild(&mut self, _: &Store) {
        self.bytes = self.count_bytes();
    }

    fn usage(&self) -> Vec<Usage> {
        self.fills().into_iter().flat_map(|fill| self.table.ledger.usage(fill)).collect()
    }

    fn check_invariants(&self, _: &Store) {
        assert_eq!(self.bytes, self.count_bytes(), "bytes of schedules");
    }
}

#[cfg(test)]
mod tests {
    use trine_primitives::record;
    use trine_protocol::queue::Timing;

    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn key() -> ScheduleKey {
        ("tick".into(), "q".into())
    }

    fn at(index: Index, log_ms: u64) -> At {
        At { index, log_ms, elapsed_ms: log_ms + 1, generation: 0, token_floor: 0 }
    }

    fn put_every(store: &Store, every_ms: u64) -> Schedules {
        let definition = Schedule { timing: Timing { every_ms, ..Timing::default() }, ..Schedule::default() };
        let (schedule, queue) = key();
        let put = PutSchedule { queue, schedule, definition: Box::new(definition) };
        let mut schedules = Schedules::default();
        schedules.put(store, at(1, 0), &put, ScheduleWindow::default()).unwrap();
        schedules
    }

    #[test]
    fn a_schedule_that_is_put_before_the_wall_clock_is_known_sends_every_fire_time_since() {
        let store = Store::default();
        let mut schedules = put_every(&store, 1_000);
        let stored = schedules.find(&key()).unwrap();
        assert_eq!(record::decode::<StoredSchedule>(&[], &record::encode(stored)).unwrap(), *stored);
        // The put was 2.5 s ago.
        let now_ms = 13_100;
        let mut sent = Vec::new();
        while schedules.due(now_ms).next().is_some() {
            let firing = schedules.plan(&store, &key(), now_ms, now_ms).unwrap();
            sent.extend(firing.job.as_ref().map(|_| firing.through_ms));
            schedules.record_firing(at(2, 2_500), &firing, None);
        }
        assert_eq!(sent, [11_000, 12_000, 13_000]);
    }

    /// A schedule for every minute, whose next fire time is the first minute.
    fn every_minute() -> (Store, Schedules) {
        let mut store = Store::default();
        store.time.wall_offset_ms = Some(0);
        let mut schedules = put_every(&store, MINUTE_MS);
        let first = schedules.plan(&store, &key(), 1, 0).unwrap();
        assert_eq!(first.job, None, "the first firing only computes the fire time");
        schedules.record_firing(at(2, 0), &first, None);
        assert_eq!(schedules.next_wall_ms(), Some(MINUTE_MS));
        (store, schedules)
    }

    #[test]
    fn of_two_firings_for_one_fire_time_the_second_is_void() {
        let (store, mut schedules) = every_minute();
        let firing = schedules.plan(&store, &key(), MINUTE_MS, 0).unwrap();
        assert!(firing.job.is_some() && schedules.payer_of(&firing).is_some());
        schedules.record_firing(at(3, 0), &firing, Some(Submitted::default()));
        assert_eq!(schedules.payer_of(&firing), None);
        assert_eq!(schedules.next_wall_ms(), Some(2 * MINUTE_MS));
    }

    #[test]
    fn a_refused_fire_time_stays_due_after_a_pause() {
        let (store, mut schedules) = every_minute();
        schedules.record_error(3, &key(), "full".into(), MINUTE_MS);
        assert_eq!(schedules.first_refused("q"), Some(("tick", "full")));
        assert_eq!(schedules.next_wall_ms(), Some(MINUTE_MS + RETRY_MS_MIN));
        let retry = schedules.plan(&store, &key(), MINUTE_MS + RETRY_MS_MIN, 0).unwrap();
        assert_eq!((retry.job.is_some(), retry.through_ms, retry.missed), (true, MINUTE_MS, 0));
    }
}
