//! Schedules, which send a message to a queue at recurring fire times.
//!
//! A schedule lives in the group of its queue, so its name and its queue together identify it. Fire times are in
//! milliseconds since 1970.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Enqueue, EnqueueOptions, Header, Submit, Unique};
use crate::error::Error;
use crate::limits::*;
use crate::spec::{Spec, specs};
use crate::validate::{self, at_most, holds, in_range};

/// The header with the name of the schedule that has sent a message.
pub const SCHEDULE_HEADER: &str = "trine-schedule";
/// The header with the fire time that a message was sent for, in milliseconds since 1970. A run by hand has none.
pub const INSTANT_HEADER: &str = "trine-scheduled-ms";
/// How the unique key of a schedule's jobs begins.
pub const SCHEDULE_KEY_PREFIX: &str = "schedule:";

/// Creates a schedule, or replaces its definition. A pause stays. With the same `timing` the next fire time stays too,
/// so any number of programs may put the same schedule.
///
/// Errors: `InvalidArgument` for a cron expression or a zone that the leader cannot read, that names no fire time, or
/// that Quartz would read differently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutSchedule {
    /// The queue that gets the messages. Of a queue with partitions, the first one gets them.
    pub queue: String,
    /// 1 to [`crate::limits::SCHEDULE_NAME_BYTES_MAX`] bytes.
    pub schedule: String,
    /// The definition.
    pub definition: Box<Schedule>,
}

/// When a schedule sends, and what.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The fire times.
    pub timing: Timing,
    /// The body of each message, at most [`crate::limits::SCHEDULE_BODY_BYTES_MAX`] bytes.
    pub body: Bytes,
    /// Its headers. Each message also gets `trine-schedule` and `trine-scheduled-ms`, which count for the limits.
    #[serde(default)]
    pub headers: Vec<Header>,
    /// Its options, without `at_ms` and `dedup_id`.
    #[serde(default)]
    pub options: Option<Box<EnqueueOptions>>,
    /// As in [`Submit::keep_ms`].
    #[serde(default)]
    pub keep_ms: u64,
    /// The rule for fire times that passed during an outage.
    #[serde(default)]
    pub catch_up: CatchUp,
    /// Skips a fire time while the last job is unfinished. The jobs then have the unique key `schedule:` and the name.
    #[serde(default)]
    pub skip_if_unfinished: bool,
    /// The program that has put the schedule, so that it finds those that it no longer has. At most
    /// [`crate::limits::SCHEDULE_NAME_BYTES_MAX`] bytes, may be empty.
    #[serde(default)]
    pub source: String,
}

/// The fire times of a schedule: `cron` with a `zone`, or `every_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// Five fields from the minute to the weekday, six with the second before them, or a word such as `@daily`. At most
    /// [`crate::limits::CRON_BYTES_MAX`] bytes.
    #[serde(default)]
    pub cron: String,
    /// The IANA name of the expression's time zone, such as `Europe/Berlin`; empty for UTC.
    #[serde(default)]
    pub zone: String,
    /// The fire times are the multiples of this many milliseconds, [`crate::limits::EVERY_MS_MIN`] to
    /// [`crate::limits::TTL_MS_MAX`]; 0 with `cron`.
    #[serde(default)]
    pub every_ms: u64,
}

/// The rule for the fire times that passed while the group had no leader, or while the queue refused messages. It applies
/// once the first of them is [`crate::limits::SCHEDULE_LATE_MS`] late, so a failover costs no fire time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatchUp {
    /// One message makes up for all of them.
    #[default]
    One,
    /// They are skipped.
    Skip,
}

/// Answer to [`PutSchedule`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulePut {
    /// False if the schedule existed.
    pub made: bool,
    /// False if it had this very definition.
    pub changed: bool,
}

/// A [`PutSchedule`] with a start, an end or jitter. A plain put removes the three.
///
/// Errors: those of [`PutSchedule`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PutScheduleWithin {
    /// The schedule.
    pub put: PutSchedule,
    /// Its start, end and jitter.
    pub window: ScheduleWindow,
}

/// The fire times of a [`Timing`] that count, and how late their messages may become ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleWindow {
    /// No fire time is before this date, at most [`crate::limits::SCHEDULE_DATE_MS_MAX`]; 0 for no start.
    #[serde(default)]
    pub start_ms: u64,
    /// No fire time is after this date, at most [`crate::limits::SCHEDULE_DATE_MS_MAX`]; 0 for no end.
    #[serde(default)]
    pub end_ms: u64,
    /// Delays each message by up to this many milliseconds, at most [`crate::limits::TTL_MS_MAX`]. The delay follows
    /// from the schedule's name, its queue and the fire time.
    #[serde(default)]
    pub jitter_ms: u64,
}

/// Answer to [`PutScheduleWithin`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulePutWithin {
    /// As for a plain put.
    pub put: SchedulePut,
}

/// Pauses, resumes or removes a schedule.
///
/// Errors: `NoSuchSchedule`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSchedule {
    /// Its queue.
    pub queue: String,
    /// Its name.
    pub schedule: String,
    /// The change.
    pub change: ScheduleChange,
}

/// A change of a schedule. The messages that it has sent stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleChange {
    /// It sends nothing.
    Pause,
    /// It sends again, from the next fire time on.
    Resume,
    /// It is removed.
    Remove,
}

/// Answer to [`ChangeSchedule`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleChanged {
    /// Whether it was paused before.
    pub was_paused: bool,
}

/// Returns a schedule with its message. To run it by hand, submit that message.
///
/// Errors: `NoSuchSchedule`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowSchedule {
    /// Its queue.
    pub queue: String,
    /// Its name.
    pub schedule: String,
}

/// Answer to [`ShowSchedule`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleShown {
    /// The summary.
    pub line: Box<ScheduleLine>,
    /// The definition.
    pub definition: Box<Schedule>,
    /// The next five fire times; none while it is paused, and fewer before its end.
    pub upcoming_ms: Vec<u64>,
}

/// Lists the schedules of a group, ordered by name and queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSchedules {
    /// The group.
    pub group: u32,
    /// Only the schedules with this name; empty for all.
    #[serde(default)]
    pub schedule: String,
    /// Only those of the queues whose names begin so.
    #[serde(default)]
    pub queue_prefix: String,
    /// For the next page, the name in the last line of the previous one.
    #[serde(default)]
    pub after_schedule: String,
    /// The queue in that line.
    #[serde(default)]
    pub after_queue: String,
}

/// Answer to [`ListSchedules`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedules {
    /// At most [`crate::limits::SCHEDULES_LISTED_MAX`].
    pub schedules: Vec<ScheduleLine>,
    /// Whether more schedules follow.
    pub more: bool,
}

/// Summary of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleLine {
    /// Its name.
    pub schedule: String,
    /// Its queue.
    pub queue: String,
    /// Its fire times.
    pub timing: Timing,
    /// As in [`Schedule::source`].
    pub source: String,
    /// Whether it is paused.
    pub paused: bool,
    /// The next fire time; 0 if it has none.
    pub next_ms: u64,
    /// Its past.
    pub runs: Runs,
    /// Its start, end and jitter. Nil if it has none, unless `foreign` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<ScheduleWindow>,
    /// In a list: it belongs to another identity than the client's, so no put of the client moves it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub foreign: bool,
}

/// The past of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    /// The fire time of the last message; 0 if there was none.
    pub last_ms: u64,
    /// The id of that message.
    pub last_id: u64,
    /// Messages that were sent.
    pub sent: u64,
    /// Fire times that were skipped because the last job was unfinished.
    pub skipped: u64,
    /// Fire times that got no message because of an outage. Of a cron expression, at most 100 count for one outage.
    pub missed: u64,
    /// Why the next fire time gets no message, such as a full queue; empty if nothing is wrong. The leader keeps trying.
    pub trouble: String,
    /// No fire time is left before [`ScheduleWindow::end_ms`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

impl PutScheduleWithin {
    /// Gives a schedule this window.
    pub fn new(put: PutSchedule, window: ScheduleWindow) -> Self {
        Self { put, window }
    }
}

impl ScheduleWindow {
    /// A window with these fields; 0 leaves one out.
    pub fn new(start_ms: u64, end_ms: u64, jitter_ms: u64) -> Self {
        Self { start_ms, end_ms, jitter_ms }
    }

    /// Whether it has neither a start, nor an end, nor jitter.
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a fire time is after the end.
    pub fn is_over_at(&self, fire_ms: u64) -> bool {
        (1..fire_ms).contains(&self.end_ms)
    }

    fn check(&self) -> Result<(), Error> {
        in_range("start_ms", self.start_ms, 0, SCHEDULE_DATE_MS_MAX)?;
        in_range("end_ms", self.end_ms, 0, SCHEDULE_DATE_MS_MAX)?;
        holds(!self.is_over_at(self.start_ms), "the schedule ends before its start: give a later end, or none")?;
        in_range("jitter_ms", self.jitter_ms, 0, TTL_MS_MAX)
    }
}

impl Timing {
    fn check(&self) -> Result<(), Error> {
        let Self { cron, zone, every_ms } = self;
        holds(cron.is_empty() != (*every_ms == 0), "a schedule has either a cron expression or an interval")?;
        at_most("cron", cron.len(), CRON_BYTES_MAX)?;
        at_most("zone", zone.len(), CRON_BYTES_MAX)?;
        if *every_ms == 0 {
            return Ok(());
        }
        holds(zone.is_empty(), "an interval is the same in every zone: leave the zone out")?;
        in_range("every_ms", *every_ms, EVERY_MS_MIN, TTL_MS_MAX)
    }
}

impl Schedule {
    /// The job of the schedule with this name: for a fire time, or without one for a run by hand.
    pub fn job(&self, queue: &str, name: &str, instant_ms: Option<u64>) -> Submit {
        let mut headers = self.headers.clone();
        headers.push(Header::new(SCHEDULE_HEADER, name));
        headers.extend(instant_ms.map(|instant_ms| Header::new(INSTANT_HEADER, instant_ms.to_string())));
        let unique = self
            .skip_if_unfinished
            .then(|| Unique { key: format!("{SCHEDULE_KEY_PREFIX}{name}"), ..Unique::default() });
        let (body, options) = (self.body.clone(), self.options.clone());
        let enqueue = Enqueue { queue: queue.to_owned(), body, if_token: None, options };
        Submit { headers, unique, keep_ms: self.keep_ms, ..Submit::new(enqueue) }
    }

    fn check(&self, queue: &str, name: &str) -> Result<(), Error> {
        self.timing.check()?;
        at_most("the body of a schedule", self.body.len(), SCHEDULE_BODY_BYTES_MAX)?;
        at_most("source", self.source.len(), SCHEDULE_NAME_BYTES_MAX)?;
        validate::headers(&self.headers)?;
        if let Some(options) = self.options.as_deref() {
            validate::options(options)?;
            holds(
                options.at_ms == 0 && options.dedup_id.is_empty(),
                "the message of a schedule has no at_ms and no dedup_id",
            )?;
        }
        self.job(queue, name, Some(u64::MAX)).check()
    }
}

fn schedule_name(name: &str) -> Result<(), Error> {
    validate::not_empty("the name of the schedule", name)?;
    at_most("the name of the schedule", name.len(), SCHEDULE_NAME_BYTES_MAX)
}

specs! {
    PutSchedule { queue, schedule, definition } {
        check: [name("queue", queue), schedule_name(schedule), definition.check(queue, schedule)],
        needs: [On(QueueManage, queue), On(QueueSend, queue)],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            begins_work: false,
            frees_room: false,
            applies_to_topic: !definition.skip_if_unfinished,
        },
        effect: Effect {
            payload_bytes: definition.body.len() + Header::bytes(&definition.headers),
            grows: Some(Growth::Other),
            has_spans: true,
            ..Effect::NONE
        },
        level: Spec::level(&definition.job(queue, schedule, None)),
    }
    PutScheduleWithin { put, window } {
        check: [put.check(), window.check()],
        needs: [put],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            begins_work: false,
            frees_room: false,
            applies_to_topic: put.applies_to_topic(),
        },
        effect: Spec::effect(put),
        level: Spec::level(put),
    }
    ChangeSchedule { queue, schedule, change } {
        check: [name("queue", queue), schedule_name(schedule)],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            begins_work: false,
            frees_room: *change == ScheduleChange::Remove,
            applies_to_topic: true,
        },
        effect: Effect { has_spans: true, ..Effect::NONE },
    }
    // It shows a body that senders write, and a run by hand needs no other permission.
    ShowSchedule { queue, schedule } {
        check: [name("queue", queue), schedule_name(schedule)],
        needs: [On(QueueSend, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    ListSchedules { group, schedule, queue_prefix, after_schedule, after_queue } {
        check: [
            at_most("schedule", schedule.len(), SCHEDULE_NAME_BYTES_MAX),
            at_most("queue_prefix", queue_prefix.len(), NAME_BYTES_MAX),
            at_most("after_schedule", after_schedule.len(), SCHEDULE_NAME_BYTES_MAX),
            at_most("after_queue", after_queue.len(), NAME_BYTES_MAX),
        ],
        needs: [OnAll(QueueLook, queue_prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
