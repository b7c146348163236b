//! The profile of a declared queue, conditions on it, and messages that move to another queue.

use serde::{Deserialize, Serialize};

use super::{Header, JobState};
use crate::spec::specs;

/// The attributes of a declared queue, and where its messages move. The first [`super::Amend`] that sets one of these,
/// or that has a condition, gives a queue its profile. A [`super::Declare`] only raises its version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// Rises with each amendment, and is never used again, not even by a later queue of the same name.
    pub version: u64,
    /// The wall-clock time of the first version, in milliseconds since 1970.
    pub created_ms: u64,
    /// The wall-clock time of this version.
    pub changed_ms: u64,
    /// Text for clients, ordered by name. The cluster only stores it.
    pub attributes: Vec<Header>,
    /// The declared queue to which dead messages move; empty if they stay.
    pub dead_to: String,
    /// Why that queue has refused the last dead message; empty if it has not.
    pub trouble: String,
    /// The last [`crate::limits::MOVES_KEPT_MAX`] moves of ready messages, newest first.
    pub moves: Vec<MoveTask>,
    /// Where the ends of its jobs are published; nil if that was never set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<EndEvents>,
}

/// Publishes a message, exactly once, whenever a job of a queue ends. Its routing key is the state, a dot and the task's
/// name, as in `dead.send_mail`. Its body is a JSON object with `state`, `queue`, `partition`, `id`, `task_name`,
/// `tenant`, `attempts` and `reason`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndEvents {
    /// A topic or a queue of any group; empty for none.
    pub to: String,
    /// The ends that are published, 1 to 3.
    pub states: Vec<JobEnd>,
}

/// An end of a job that can be published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobEnd {
    /// It has become dead.
    #[default]
    Dead,
    /// It was cancelled, or removed while it was unfinished.
    Cancelled,
    /// It was acknowledged.
    Done,
}

impl JobEnd {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Dead, Self::Cancelled, Self::Done];

    /// The state that it is published as.
    pub const fn state(self) -> JobState {
        match self {
            Self::Dead => JobState::Dead,
            Self::Cancelled => JobState::Cancelled,
            Self::Done => JobState::Done,
        }
    }
}

impl Default for EndEvents {
    fn default() -> Self {
        Self { to: String::new(), states: JobEnd::ALL.to_vec() }
    }
}

impl Header {
    /// Marks a message that tells of a job's end. Its own end is not published, so that no circle can arise.
    pub const ENDED: &str = "trine:ended";
}

/// A condition on a queue, checked in the entry of its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IfQueue {
    /// The queue is declared; otherwise `NoSuchQueue`.
    Declared,
    /// The queue is not declared; otherwise `VersionMismatch`.
    Undeclared,
    /// The queue is declared, and has this [`Profile::version`], or no profile for 0; otherwise `NoSuchQueue` or
    /// `VersionMismatch`.
    Version(u64),
}

/// A move of a queue's ready messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveTask {
    /// Its id. It takes only messages with lower ids, which were sent before it.
    pub task: u64,
    /// As in [`StartMove::to`].
    pub to: String,
    /// As in [`StartMove::per_second`].
    pub per_second: u32,
    /// Its start, in milliseconds since 1970.
    pub started_ms: u64,
    /// The messages that were ready then.
    pub messages: u64,
    /// The messages that it has moved.
    pub moved: u64,
    /// Its state.
    pub state: MoveState,
    /// Why it has failed or waits; empty otherwise.
    pub trouble: String,
    /// As in [`StartMoveByCause::cause`]; nil for all messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

/// The state of a [`MoveTask`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveState {
    /// It moves messages, or waits for room at their target.
    #[default]
    Running,
    /// It ends after the messages that are on their way.
    Cancelling,
    /// None of its messages is ready any more.
    Completed,
    /// It was cancelled.
    Cancelled,
    /// A message has no target that could take it, and stays with the rest; or some jobs could not move.
    Failed,
}

/// Moves the ready messages of a declared queue to another one, where they are new messages. The cluster does the work
/// by itself. It never loses a message, and never doubles one.
///
/// Errors: `NoSuchQueue`; `QueuePartitioned`; `VersionMismatch` while another move of the queue runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartMove {
    /// Name of the queue.
    pub queue: String,
    /// A declared queue of any group. If empty, each message goes back to the queue in which it died, provided that
    /// this is still that queue's [`Profile::dead_to`].
    #[serde(default)]
    pub to: String,
    /// Most messages a second; 0 means 500.
    #[serde(default)]
    pub per_second: u32,
}

/// Answer to [`StartMove`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStarted {
    /// [`MoveTask::task`].
    pub task: u64,
}

/// A [`StartMove`] of only the dead letters that have died of one cause.
///
/// Errors: those of [`StartMove`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StartMoveByCause {
    /// The queue, the target and the pace.
    pub start: StartMove,
    /// A [`super::CauseGroup::cause`].
    pub cause: String,
}

/// Answer to [`StartMoveByCause`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveByCauseStarted {
    /// [`MoveTask::task`].
    pub task: u64,
}

impl StartMoveByCause {
    /// Limits a move to this cause.
    pub fn new(start: StartMove, cause: impl Into<String>) -> Self {
        Self { start, cause: cause.into() }
    }
}

/// A [`StartMove`] of only the dead letters that have come from one queue.
///
/// Errors: those of [`StartMove`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StartMoveBySource {
    /// The queue, the target and the pace.
    pub start: StartMove,
    /// The queue in which they have died. It includes its partitions.
    pub source: String,
    /// As in [`StartMoveByCause::cause`]; nil for any cause.
    #[serde(default)]
    pub cause: Option<String>,
}

/// Answer to [`StartMoveBySource`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveBySourceStarted {
    /// [`MoveTask::task`].
    pub task: u64,
}

impl StartMoveBySource {
    /// Limits a move to this source, and to a cause if one is given.
    pub fn new(start: StartMove, source: impl Into<String>, cause: Option<String>) -> Self {
        Self { start, source: source.into(), cause }
    }
}

/// Stops a move. The messages that have moved stay at their target.
///
/// Errors: `NoSuchQueue`; `NoSuchJob` if no such move runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelMove {
    /// Name of the queue.
    pub queue: String,
    /// [`MoveTask::task`].
    pub task: u64,
}

/// Answer to [`CancelMove`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveCancelled {
    /// The messages that have moved so far.
    pub moved: u64,
}

/// Lists the queues of a group whose dead messages move to one queue, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSources {
    /// The group.
    pub group: u32,
    /// Their [`Profile::dead_to`].
    pub queue: String,
    /// Only queues after this name: for the next page, the last name of the previous one.
    #[serde(default)]
    pub after: String,
}

/// Answer to [`ListSources`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sources {
    /// At most [`crate::limits::QUEUES_LISTED_MAX`].
    pub queues: Vec<String>,
    /// Whether more queues follow.
    pub more: bool,
}

impl Profile {
    /// The value of an attribute.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        Header::find(&self.attributes, name)
    }

    /// The move that has not ended yet.
    pub fn running(&self) -> Option<&MoveTask> {
        self.moves.first().filter(|task| matches!(task.state, MoveState::Running | MoveState::Cancelling))
    }
}

impl Header {
    /// When the message was sent, in milliseconds since 1970. A moved message has this, and so has one from SQS.
    pub const SENT_MS: &str = "trine:sent_ms";
    /// The queue in which a moved message has died.
    pub const DIED_IN: &str = "trine:died_in";
    /// Why it died there.
    pub const DIED_OF: &str = "trine:died_of";
    /// The first id and queue of such a message, as `ID@QUEUE`.
    pub const FIRST_ID: &str = "trine:first_id";
    /// The wall-clock time of its first delivery, if a [`super::Receive`] made that.
    pub const FIRST_DELIVERY_MS: &str = "trine:first_delivery_ms";
    /// Its deliveries in the queues before.
    pub const DELIVERIES: &str = "trine:deliveries";

    /// The value of one of these headers.
    pub fn find<'a>(headers: &'a [Self], name: &str) -> Option<&'a str> {
        headers.iter().find(|header| header.name == name).map(|header| header.value.as_str())
    }
}

specs! {
    StartMove { queue, to, per_second } {
        check: [
            name("queue", queue),
            at_most("to", to.len(), NAME_BYTES_MAX),
            validate::holds(to != queue, "messages cannot move to their own queue: name another one"),
        ],
        needs: [On(QueueManage, queue), On(QueueTake, queue), (!to.is_empty()).then_some(On(QueueSend, to))],
        routing: FirstName,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        // It does not count as growth, because running dead letters again is a way to free a full disk.
        effect: Effect::NONE,
    }
    StartMoveByCause { start, cause } {
        check: [start.check(), at_most("cause", cause.len(), REASON_BYTES_MAX)],
        needs: [start],
        routing: FirstName,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: crate::spec::Spec::effect(start),
    }
    StartMoveBySource { start, source, cause } {
        check: [
            start.check(),
            name("source", source),
            at_most("cause", cause.as_ref().map_or(0, String::len), REASON_BYTES_MAX),
        ],
        needs: [start],
        routing: FirstName,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: crate::spec::Spec::effect(start),
    }
    CancelMove { queue, task } {
        check: [name("queue", queue)],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ListSources { group, queue, after } {
        check: [name("queue", queue), at_most("after", after.len(), NAME_BYTES_MAX)],
        needs: [On(QueueLook, queue)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
