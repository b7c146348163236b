//! The profile of a queue: its attributes, its dead-letter queue, and moves of its messages.

use trine_protocol::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_MAX, NAME_BYTES_MAX};
use trine_protocol::operations;
use trine_protocol::queue::{
    CancelMove, Header, JobEnd, MoveCancelled, MoveState, MoveTask, Profile, Setting, StartMove, StartMoveBySource,
};

use super::common::{NAME, QUEUE};
use super::form::{Form, NUMBER, TEXT, nonempty, plain, range, text};
use super::policy::CHANGES;
use super::search::CAUSE;
use super::shape::{Kind, Rule};

const ATTRIBUTE_NAME: Form = nonempty(ATTRIBUTES_BYTES_MAX);
const ATTRIBUTES: Form =
    plain(Kind::Map { names: &ATTRIBUTE_NAME.kind, of: &text(ATTRIBUTES_BYTES_MAX).kind, max: ATTRIBUTES_MAX });
const TASK: Form = NUMBER.about("The id of the move.");
const MOVED: Form = NUMBER.about("The messages that have moved so far.");
const TO: Form = NAME.about("A declared queue; if absent, each message goes back to the queue in which it died.");
const PER_SECOND: Form = range(1, u32::MAX).about("The most messages a second; by default 500.");

words! {
    STATES = MoveState(MoveState) {
        Running => "running",
        Cancelling => "cancelling",
        Completed => "completed",
        Cancelled => "cancelled",
        Failed => "failed",
    };
}

words! {
    END = JobEnd(JobEnd) { Dead => "dead", Cancelled => "cancelled", Done => "done" };
}

requests! {
    pub(super) SETTINGS = Settings(settings: Vec<Setting>) {
        ..CHANGES;
        dead_to?: text(NAME_BYTES_MAX), "The declared queue to which dead letters move; if empty, they stay."
            => settings.push(Setting::DeadTo(dead_to));
        events_to?: text(NAME_BYTES_MAX), "The topic to which the ends of jobs are published; if empty, none."
            => settings.push(Setting::EventsTo(events_to));
        events?: END.list_of(1, JobEnd::ALL.len()), "The ends that are published; by default all."
            => settings.push(Setting::Events(events));
        attributes?: ATTRIBUTES, "Sets these attributes. The others stay." => set_attributes(settings, attributes);
        remove_attributes?: ATTRIBUTE_NAME.list_of(0, ATTRIBUTES_MAX), "Removes these attributes first."
            => remove_first(settings, remove_attributes);
    } where Rule::AtLeastOne;
}

fn set_attributes(settings: &mut Vec<Setting>, attributes: Vec<Header>) {
    settings.extend(attributes.into_iter().map(Setting::Attribute));
}

fn remove_first(settings: &mut Vec<Setting>, names: Vec<String>) {
    let index = settings.partition_point(|setting| !matches!(setting, Setting::Attribute(_)));
    settings.splice(index..index, names.into_iter().map(Setting::NoAttribute));
}

answers! {
    MOVE = MoveTask(task: MoveTask) {
        task: TASK;
        to?: TO;
        per_second?: PER_SECOND;
        state: STATES, "How far it is.";
        started_ms: NUMBER, "Milliseconds since 1970.";
        messages: NUMBER, "The messages that were ready then.";
        moved: MOVED;
        cause?: TEXT, "The cause of the dead letters that it takes, if it takes only some.";
        trouble?: TEXT, "Why it has failed or waits.";
    };
    pub(super) PROFILE = Profile(profile: Profile) {
        created_ms: NUMBER, "When the queue got its profile, in milliseconds since 1970.";
        changed_ms: NUMBER, "When it was amended last.";
        attributes: ATTRIBUTES, "Texts that clients have stored with the queue.";
        dead_to?: NAME, "The queue to which dead letters move.";
        trouble?: TEXT, "Why that queue has refused the last one.";
        events_to?: NAME, "The topic to which the ends of jobs are published."
            => profile.events.as_ref().map(|events| events.to.clone()).filter(|to| !to.is_empty());
        events?: END.list(), "The ends that are published, if that was ever set."
            => profile.events.as_ref().map(|events| events.states.clone());
        moves: MOVE.list(), "The last moves of ready messages, newest first.";
    };
}

routes! {
    /// Starts to move the ready messages of a declared queue to another one. `show` tells how far it is.
    changes "/v1/queue/start-move" {
        example: r#"{"queue": "failed", "to": "jobs", "per_second": 100}"#,
        request: StartMoveRequest(start: StartMove, cause: Option<String>, source: Option<String>) {
            queue: QUEUE;
            to?: TO;
            per_second?: PER_SECOND;
            *cause?: CAUSE, "Only the dead letters with this `cause` of `/v1/queue/causes`.";
            *source?: NAME, "Only the dead letters that have died in this queue.";
        },
        answer: MoveStarted(task: u64) { *task: TASK },
        execute: |caller| match source {
            Some(source) => caller.ask(StartMoveBySource::new(start, source, cause)).await?.task,
            None => operations::start_move(caller.node, start, cause).await?,
        },
    }

    /// Stops a move. The messages that have moved stay at their target.
    changes "/v1/queue/cancel-move" {
        example: r#"{"queue": "failed", "task": 17}"#,
        request: CancelMoveRequest(cancel: CancelMove) { queue: QUEUE; task: TASK },
        answer: MoveCancelled(cancelled: MoveCancelled) { moved: MOVED },
    }
}
