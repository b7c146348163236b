//! Schedules, which send a message at recurring times.

use bytes::Bytes;
use trine_protocol::Error;
use trine_protocol::limits::{
    CRON_BYTES_MAX, EVERY_MS_MIN, NAME_BYTES_MAX, SCHEDULE_DATE_MS_MAX, SCHEDULE_NAME_BYTES_MAX, TTL_MS_MAX,
};
use trine_protocol::operations::{self, Scheduled};
use trine_protocol::queue::{
    Attributes, CatchUp, ListSchedules, PutSchedule, Schedule, ScheduleChange, ScheduleLine, ScheduleShown,
    ScheduleWindow, Schedules, Submit, Timing,
};
use trine_text::missing;

use super::common::{ENCODING, NAME, QUEUE, TTL_MS};
use super::deliveries::{ATTRIBUTES, BODY};
use super::form::{FLAG, Form, NUMBER, TEXT, Words, nonempty, plain, text};
use super::node::Caller;
use super::send::{KEEP_MS, MESSAGE, SENT};
use super::shape::{Kind, Rule};

const EXAMPLE: &str = r#"{"schedule": "nightly", "queue": "jobs"}"#;
const SCHEDULE: Form = nonempty(SCHEDULE_NAME_BYTES_MAX).about("Name of the schedule.");
const CRON: Form =
    nonempty(CRON_BYTES_MAX).about("Five fields, six with the second first, or a word such as `@daily`.");
const ZONE: Form = nonempty(CRON_BYTES_MAX).about("The time zone of `cron`, such as `Europe/Berlin`; by default UTC.");
const EVERY_MS: Form = plain(Kind::Integer { min: EVERY_MS_MIN as i64, max: TTL_MS_MAX as i64 })
    .about("In place of `cron`: each multiple of this time since 1970.");
const WALL_MS: Form = plain(Kind::Integer { min: 1, max: SCHEDULE_DATE_MS_MAX as i64 });
const START_MS: Form = WALL_MS.about("No fire time is before this one, in milliseconds since 1970.");
const END_MS: Form = WALL_MS.about("No fire time is after this one, in milliseconds since 1970.");
const JITTER_MS: Form = TTL_MS.about("Delays each message by up to this time.");
const SOURCE: Form = SCHEDULE.about("The program that owns it. A put moves only one of the same source.");
const CATCH_UP: Form<Words<CatchUp>> = CATCH_UPS.about("Whether one message makes up for an outage; by default `one`.");
const SKIP: Form = FLAG.about("Skips a fire time while the last job is unfinished.");

/// A schedule as a request names it.
#[derive(Default)]
struct Named {
    schedule: String,
    queue: Option<String>,
}

words! {
    CATCH_UPS = CatchUp(CatchUp) { One => "one", Skip => "skip" };
}

requests! {
    OF_SCHEDULE = ScheduleRequest(named: Named) {
        schedule: SCHEDULE;
        queue?: NAME, "Its queue; needed only if several have the name.";
    };
    TIMING = Timing(timing: Timing) { cron?: CRON; zone?: ZONE; every_ms?: EVERY_MS };
    WINDOW = Window(window: ScheduleWindow) { start_ms?: START_MS; end_ms?: END_MS; jitter_ms?: JITTER_MS };
    DEFINITION = Definition(definition: Schedule) {
        ..TIMING => definition.timing;
        source?: SOURCE;
        message: MESSAGE, "With at most 16 KiB of body, and without `at_ms` and `dedup_id`."
            => set_message(definition, message);
        catch_up?: CATCH_UP;
        skip_if_unfinished?: SKIP;
        keep_ms?: KEEP_MS;
    };
    AFTER = SchedulePosition(schedule: String, queue: String) { *schedule: SCHEDULE; *queue: QUEUE };
}

answers! {
    POSITION = SchedulePosition(line: ScheduleLine) { schedule: SCHEDULE; queue: QUEUE };
    SHOWN_WINDOW = Window(window: ScheduleWindow) { start_ms?: START_MS; end_ms?: END_MS; jitter_ms?: JITTER_MS };
    SUMMARY = ScheduleSummary(line: ScheduleLine) {
        ..POSITION;
        cron?: CRON => line.timing.cron;
        zone?: ZONE => line.timing.zone;
        every_ms?: EVERY_MS => line.timing.every_ms;
        ..SHOWN_WINDOW => line.window.unwrap_or_default();
        source?: SOURCE;
        paused: FLAG, "Whether it is paused.";
        ended?: FLAG, "Present if no fire time is left before its end." => line.runs.ended;
        next_ms?: NUMBER, "The next fire time, in milliseconds since 1970.";
        last_ms?: NUMBER, "The fire time of the last message." => line.runs.last_ms;
        last_id?: NUMBER, "The id of that message." => line.runs.last_id;
        sent: NUMBER, "Messages that it has sent." => line.runs.sent;
        skipped: NUMBER, "Fire times at which the last job was unfinished." => line.runs.skipped;
        missed: NUMBER, "Fire times that got no message because of an outage." => line.runs.missed;
        trouble?: TEXT, "Why the queue refuses its message. The leader keeps trying." => line.runs.trouble;
    };
    SCHEDULED = ScheduledMessage(body: Bytes, attributes: Attributes) { *body: BODY; ..ATTRIBUTES => attributes };
    FIRE_TIME = Instant(at_ms: u64) { *at_ms: NUMBER, "Milliseconds since 1970." };
    CHANGED = ScheduleChanged(queue: String, was_paused: bool) {
        *queue: QUEUE;
        *was_paused: FLAG, "Whether it was paused before.";
    };
}

routes! {
    /// Creates a schedule, replaces it, or moves it to this queue. Repeat it if it fails half-way.
    changes "/v1/schedule/put" {
        example: r#"{"schedule": "nightly", "queue": "jobs", "cron": "0 3 * * *", "message": {"body": {"json": {}}}}"#,
        request: PutScheduleRequest(put: PutSchedule, window: ScheduleWindow) {
            schedule: SCHEDULE;
            queue: QUEUE;
            ..DEFINITION => *put.definition;
            ..WINDOW => *window;
        } where Rule::NotBoth("cron", "every_ms"),
        answer: SchedulePut(scheduled: Scheduled) {
            made: FLAG, "False if the queue had the schedule." => scheduled.put.made;
            changed: FLAG, "False if it had this very definition." => scheduled.put.changed;
            moved_from: TEXT.list(), "The queues that no longer have the schedule.";
        },
        execute: |caller| operations::put_schedule_within(caller.node, caller.groups(), &put, window).await?,
    }

    /// Shows a schedule with its message and its next fire times.
    reads "/v1/schedule/show" {
        example: EXAMPLE,
        request: ShowScheduleRequest(named: Named) { ..OF_SCHEDULE; ..ENCODING },
        answer: ScheduleShown(shown: ScheduleShown) {
            ..SUMMARY => shown.line;
            catch_up?: CATCH_UP => Some(shown.definition.catch_up);
            skip_if_unfinished?: SKIP => Some(shown.definition.skip_if_unfinished);
            keep_ms?: KEEP_MS => shown.definition.keep_ms;
            message: SCHEDULED, "What it sends." => message_of(&shown.definition);
            upcoming: FIRE_TIME.list(), "The next five fire times, unless it is paused or ends." => shown.upcoming_ms;
        },
        execute: |caller| {
            let (name, queue) = (&named.schedule, named.queue.as_deref());
            found(caller, name, operations::show_schedule(caller.node, caller.groups(), name, queue).await).await?
        },
    }

    /// Lists the schedules.
    reads "/v1/schedule/list" {
        example: r#"{"queue_prefix": "jo"}"#,
        request: ListSchedulesRequest(list: ListSchedules) {
            queue_prefix?: text(NAME_BYTES_MAX), "The start of the names of their queues.";
            after?: AFTER, "`next` of the page before." => (list.after_schedule, list.after_queue) = after;
        },
        answer: SchedulePage(page: Schedules) {
            items: SUMMARY.list(), "Ordered by name and queue." => page.schedules;
            next?: POSITION, "Present if more follow." => page.schedules.last().filter(|_| page.more);
        },
        execute: |caller| operations::schedule_page(caller.node, caller.groups(), &list).await?,
    }

    /// Sends the message of a schedule now. Its fire times stay as they are.
    changes "/v1/schedule/run" {
        example: EXAMPLE,
        request: OF_SCHEDULE(named),
        answer: SENT,
        execute: |caller| {
            let (name, queue) = (&named.schedule, named.queue.as_deref());
            found(caller, name, operations::run_schedule(caller.node, caller.groups(), name, queue).await).await?
        },
    }

    /// Stops a schedule until it is resumed.
    changes "/v1/schedule/pause" {
        example: EXAMPLE,
        request: OF_SCHEDULE(named),
        answer: CHANGED,
        execute: |caller| change(caller, named, ScheduleChange::Pause).await?,
    }

    /// Lets a paused schedule send again, from its next fire time on.
    changes "/v1/schedule/resume" {
        example: EXAMPLE,
        request: OF_SCHEDULE(named),
        answer: CHANGED,
        execute: |caller| change(caller, named, ScheduleChange::Resume).await?,
    }

    /// Removes a schedule. The messages that it has sent stay.
    changes "/v1/schedule/delete" {
        example: EXAMPLE,
        request: OF_SCHEDULE(named),
        answer: CHANGED,
        execute: |caller| change(caller, named, ScheduleChange::Remove).await?,
    }
}

/// The message does not get the trace of this request: what the schedule sends later is no part of that trace.
fn set_message(definition: &mut Schedule, message: Submit) {
    definition.body = message.enqueue.body;
    definition.headers = message.headers;
    definition.options = message.enqueue.options;
}

fn message_of(definition: &Schedule) -> (Bytes, Attributes) {
    let Schedule { body, headers, options, .. } = definition.clone();
    let options = *options.unwrap_or_default();
    (body, Attributes { priority: options.priority, key: options.key, tenant: options.tenant, headers })
}

/// Passes the result on. If the schedule does not exist, the error suggests one with a similar name.
async fn found<T>(caller: Caller<'_>, name: &str, result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(error) => Err(missing::with_near_schedule(caller.node, caller.groups(), name, error).await),
        found => found,
    }
}

async fn change(caller: Caller<'_>, named: Named, change: ScheduleChange) -> Result<(String, bool), Error> {
    let (name, queue) = (&named.schedule, named.queue.as_deref());
    found(caller, name, operations::change_schedule(caller.node, caller.groups(), name, queue, change).await).await
}
