//! Messages as jobs: unique ones, joins, and commands on one job by its id or unique key.

use std::fmt;

use bytes::Bytes;
use serde::ser::SerializeTuple;
use serde::{Deserialize, Serialize, Serializer};

use super::{
    DeliveryTerms, Enqueue, EnqueueOptions, Header, JobMoves, MessageState, PeekedMessage, QueueReceipt, StepLine,
};
use crate::error::Error;
use crate::limits::{JOIN_MEMBERS_MAX, TTL_MS_MAX, UNIQUE_KEY_BYTES_MAX};
use crate::spec::{Spec, specs};
use crate::validate::{self, holds};

/// An [`Enqueue`] whose message may be unique, wait for a join, or be a member of one.
///
/// Errors: those of [`Enqueue`]; `StaleReceipt` for `if_delivery`; `NoSuchJob` if the join of `member` is gone;
/// `NotColocated` if that join is in another group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submit {
    /// The message.
    pub enqueue: Enqueue,
    /// As in [`super::Transact::headers`].
    #[serde(default)]
    pub headers: Vec<Header>,
    /// As in [`super::Transact::if_delivery`].
    #[serde(default)]
    pub if_delivery: Option<QueueReceipt>,
    /// Makes the job the only one of its queue with a key.
    #[serde(default)]
    pub unique: Option<Unique>,
    /// How long [`ShowJob`] tells how the job has ended, in milliseconds of log time, up to
    /// [`crate::limits::TTL_MS_MAX`]. With 0, only a job that was cancelled or replaced is remembered, for
    /// [`crate::limits::ENDING_MS_DEFAULT`].
    #[serde(default)]
    pub keep_ms: u64,
    /// Makes the job wait until other jobs, its members, are done. Send it first, and the members with its id.
    #[serde(default)]
    pub join: Option<Join>,
    /// Makes the job a member of a join. A member has neither `unique` nor a `dedup_id`: its index in the join serves as both.
    #[serde(default)]
    pub member: Option<Member>,
}

/// A key that one job of a queue holds until it is done, dead or cancelled.
///
/// A job with the header `trine:again` is no duplicate of a holder that has been delivered. It is stored, and is
/// delayed until the holder has ended. Until then, later jobs with the key are its duplicates, or replace it.
///
/// From feature level 7, a job gets `UniqueHeld` if it and the holder call different tasks. A job calls a task if its body
/// is a JSON object with the member `task`, and with `args` or `kwargs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unique {
    /// 1 to [`crate::limits::UNIQUE_KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// If the holder is waiting or delayed, this job replaces it under a new id. A running job and a join are not
    /// replaced. From feature level 7, this job then runs after the holder, as with the header `trine:again`.
    #[serde(default)]
    pub replace: bool,
    /// With `replace`: `delay_ms` ends at most this many milliseconds after the first of the replaced jobs was sent.
    /// From then on, the holder is replaced only if that does not move it back in the queue. 0 for ten times `delay_ms`,
    /// and at least a minute.
    #[serde(default)]
    pub latest_ms: u64,
}

/// The members that a job waits for. A join that fails is dead. After a redrive it waits for its members again; if one
/// is missing for good, only [`RunJob`] starts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// Number of members, 0 to [`crate::limits::JOIN_MEMBERS_MAX`].
    pub members: u32,
    /// How a dead member counts.
    #[serde(default)]
    pub on_dead: OnDead,
    /// How a member counts that was cancelled, purged or dropped.
    #[serde(default)]
    pub on_cancelled: OnCancelled,
    /// The join fails if members are missing and none has arrived for this many milliseconds of log time; 0 for
    /// [`crate::limits::JOIN_OPEN_MS_DEFAULT`].
    #[serde(default)]
    pub open_ms: u32,
}

/// How a dead member counts for its join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnDead {
    /// The join fails.
    #[default]
    Fail,
    /// It counts as finished.
    Count,
    /// The join waits until the member is redriven and done, or removed.
    Wait,
}

/// How a cancelled member counts for its join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnCancelled {
    /// The join fails.
    #[default]
    Fail,
    /// It counts as finished.
    Count,
}

/// A slot in a join. A second job for the same slot is a duplicate, so a sender can start over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The queue of the job that waits. It must be in the group of the member's queue.
    pub queue: String,
    /// The id of that job.
    pub id: u64,
    /// The index of the member, from 0, below [`Join::members`].
    pub place: u32,
}

/// Answer to [`Submit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitted {
    /// The job's id. If `duplicate`, the id of the first job.
    pub id: u64,
    /// Another job has this unique key, deduplication id or slot in a join, so this one was not stored.
    pub duplicate: bool,
    /// That other job is running, so it may have read its data before this request.
    pub running: bool,
    /// The id of the job that this one has replaced; 0 for none.
    pub replaced: u64,
}

/// Names one job of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhichJob {
    /// The job with this id.
    Id(u64),
    /// The job that holds this unique key. If none does, the newest one with the key that is dead or has moved.
    Unique(String),
}

/// The state of a job. From `Done` on, the job has left its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum JobState {
    /// It is ready, and waits for a consumer, its key or a limit.
    Waiting,
    /// It waits for a time, or for the members of its join.
    Delayed,
    /// A consumer has it.
    Running,
    /// It is not delivered any more unless it is redriven, or it has moved to a dead-letter queue.
    Dead,
    /// It was acknowledged.
    Done,
    /// It was cancelled.
    Cancelled,
    /// A later job with its unique key has replaced it.
    Replaced,
    /// It has expired, or was dropped, purged or moved.
    Removed,
    /// The group has no record of it: it never existed, or its end is not remembered.
    #[default]
    Gone,
}

/// Returns the state of one job, at once or when it has ended.
///
/// Errors: `QueuePartitioned`; `StillWaiting` if the deadline comes before the end of `wait_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowJob {
    /// Name of the queue.
    pub queue: String,
    /// The job.
    pub job: WhichJob,
    /// Waits this many milliseconds, 0 to [`crate::limits::WAIT_MS_MAX`], until the job is dead or has left its queue.
    /// A request that is waiting at that moment learns the end even without [`Submit::keep_ms`].
    #[serde(default)]
    pub wait_ms: u32,
    /// The client is the job's consumer, so it needs the permission `queue:take` instead of `queue:look`.
    #[serde(default)]
    pub as_consumer: bool,
    /// Asks for [`JobShown::result`]. It has no effect for a unique key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_result: bool,
}

impl ShowJob {
    /// Asks for the state of a job, without a wait.
    pub fn new(queue: impl Into<String>, job: impl Into<WhichJob>) -> Self {
        Self { queue: queue.into(), job: job.into(), wait_ms: 0, as_consumer: false, with_result: false }
    }
}

/// Answer to [`ShowJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct JobShown {
    /// The job's id, which is a new one after a move back; 0 if no job holds the unique key.
    pub id: u64,
    /// Its state.
    pub state: JobState,
    /// Why it is in this state, as a sentence for people to read.
    pub summary: String,
    /// The message, without body and headers; nil if it has left its queue, unless it has moved as a dead letter.
    pub message: Option<Box<PeekedMessage>>,
    /// Its unique key; empty for none.
    pub unique: String,
    /// The job that has replaced it; 0 for none.
    pub replaced_by: u64,
    /// Its members, if it is a join.
    pub join: Option<JoinLine>,
    /// The message's own [`super::EnqueueOptions::max_deliveries`], 0 for none. Nil if the job has left its queue
    /// without a move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_deliveries: Option<u32>,
    /// Its other ids if it has moved. Then `max_deliveries` is present too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves: Option<Box<JobMoves>>,
    /// If the job has terms or steps. Then `moves` is present too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<JobRun>>,
    /// With [`ShowJob::with_result`]: the result of a job that is done. Absent if the node could not read one, or the
    /// client may not. Then the job's record tells which.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Bytes>,
}

/// Leaves out the last fields while they are nil.
impl Serialize for JobShown {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { id, state, summary, message, unique, replaced_by, join, max_deliveries, moves, run, result } = self;
        let are_present = [max_deliveries.is_some(), moves.is_some(), run.is_some(), result.is_some()];
        let optional = are_present.iter().rposition(|is_present| *is_present).map_or(0, |last| last + 1);
        let mut fields = serializer.serialize_tuple(7 + optional)?;
        fields.serialize_element(id)?;
        fields.serialize_element(state)?;
        fields.serialize_element(summary)?;
        fields.serialize_element(message)?;
        fields.serialize_element(unique)?;
        fields.serialize_element(replaced_by)?;
        fields.serialize_element(join)?;
        if optional > 0 {
            fields.serialize_element(max_deliveries)?;
        }
        if optional > 1 {
            fields.serialize_element(moves)?;
        }
        if optional > 2 {
            fields.serialize_element(run)?;
        }
        if optional > 3 {
            fields.serialize_element(result)?;
        }
        fields.end()
    }
}

/// What the workers of a job go by.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// The terms of its last delivery.
    pub terms: Option<Box<DeliveryTerms>>,
    /// Its newest steps, at most [`crate::limits::STEPS_SHOWN_MAX`]. Their values are empty without
    /// [`ShowJob::as_consumer`], and after a wait.
    pub steps: Vec<StepLine>,
    /// The number of its steps before those.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_steps: Option<u32>,
}

/// How far the members of a join are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinLine {
    /// As in [`Join::members`].
    pub members: u32,
    /// Members that were sent.
    pub sent: u32,
    /// Members that are waiting, delayed or running.
    pub unfinished: u32,
    /// Members that are dead.
    pub dead: u32,
    /// Members that were acknowledged.
    pub done: u32,
}

/// Removes one job in any state. The receipt of a running job is void, and its errors have the hint `cancelled`.
/// Cancelling it again succeeds while its end is remembered.
///
/// Errors: `NoSuchJob`; `QueuePartitioned`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelJob {
    /// Name of the queue.
    pub queue: String,
    /// The job. An id needs the permission `queue:manage`, a unique key `queue:send`.
    pub job: WhichJob,
}

/// Answer to [`CancelJob`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCancelled {
    /// The job's id.
    pub id: u64,
    /// Its state before.
    pub was: JobState,
}

/// Makes a delayed or dead job ready now, also a join whose members are not done. Leaves a waiting or running job as it
/// is.
///
/// Errors: `NoSuchJob`; `UniqueHeld` if another job holds its unique key; `QueuePartitioned`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunJob {
    /// Name of the queue.
    pub queue: String,
    /// The job. An id needs the permission `queue:manage`, a unique key `queue:send`.
    pub job: WhichJob,
}

/// Answer to [`RunJob`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobReadied {
    /// The job's id.
    pub id: u64,
    /// Its state before.
    pub was: JobState,
}

/// Lists the members of a join by index, for as long as its job is in the queue.
///
/// Errors: `NoSuchJob`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListMembers {
    /// The queue of the job that waits.
    pub queue: String,
    /// The id of that job.
    pub id: u64,
    /// The first index: for the next page, one more than the last index of the previous one.
    #[serde(default)]
    pub from: u32,
}

/// Answer to [`ListMembers`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The members that were sent, at most [`crate::limits::MEMBERS_LISTED_MAX`].
    pub members: Vec<MemberLine>,
    /// Whether more members follow.
    pub more: bool,
}

/// A member of a join.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLine {
    /// Its index in the join.
    pub place: u32,
    /// Its queue.
    pub queue: String,
    /// Its id.
    pub id: u64,
    /// Its state.
    pub state: JobState,
}

/// The hint of `NotInFlight` and `StaleReceipt` for a job that was cancelled.
pub const CANCELLED: &str = "cancelled";

impl JobState {
    /// The word for it in lower case, such as `running`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Delayed => "delayed",
            Self::Running => "running",
            Self::Dead => "dead",
            Self::Done => "done",
            Self::Cancelled => CANCELLED,
            Self::Replaced => "replaced",
            Self::Removed => "removed",
            Self::Gone => "gone",
        }
    }

    /// Whether the job is dead or has left its queue.
    pub fn has_ended(self) -> bool {
        self >= Self::Dead
    }
}

impl From<MessageState> for JobState {
    fn from(state: MessageState) -> Self {
        match state {
            MessageState::Ready => Self::Waiting,
            MessageState::Delayed => Self::Delayed,
            MessageState::InFlight => Self::Running,
            MessageState::Dead => Self::Dead,
        }
    }
}

impl From<u64> for WhichJob {
    fn from(id: u64) -> Self {
        Self::Id(id)
    }
}

impl From<&str> for WhichJob {
    fn from(unique_key: &str) -> Self {
        Self::Unique(unique_key.to_owned())
    }
}

impl fmt::Display for WhichJob {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => write!(formatter, "job {id}"),
            Self::Unique(key) => write!(formatter, "job with the unique key '{key}'"),
        }
    }
}

impl JobShown {
    /// The job's steps.
    pub fn steps(&self) -> &[StepLine] {
        self.run.as_ref().map_or(&[], |run| &run.steps)
    }
}

impl WhichJob {
    pub(super) fn check(&self) -> Result<(), Error> {
        match self {
            Self::Id(_) => Ok(()),
            Self::Unique(key) => unique_key(key),
        }
    }

    /// Whoever may send can replace a job by its key anyway. An id reaches every message.
    fn action(&self) -> crate::needs::Action {
        match self {
            Self::Id(_) => crate::needs::Action::QueueManage,
            Self::Unique(_) => crate::needs::Action::QueueSend,
        }
    }
}

fn unique_key(key: &str) -> Result<(), Error> {
    validate::not_empty("the unique key", key)?;
    validate::at_most("the unique key", key.len(), UNIQUE_KEY_BYTES_MAX)
}

impl Header {
    /// Lets a [`Unique`] job run once more after a holder that has begun, whatever its value.
    // A header, because programs fill in `Unique` and each struct around it, so that none can get a field.
    pub const AGAIN: &str = "trine:again";
    /// The value that this crate gives that header.
    pub(super) const AGAIN_VALUE: &str = "1";
}

/// Whether a job becomes a rerun if the holder of its unique key has begun.
pub(super) fn runs_again(unique: Option<&Unique>, headers: &[Header]) -> bool {
    unique.is_some() && Header::find(headers, Header::AGAIN).is_some()
}

impl Submit {
    /// The same unique job, which runs once more if the holder of its key has begun.
    pub fn again(mut self) -> Self {
        if Header::find(&self.headers, Header::AGAIN).is_none() {
            self.headers.push(Header::new(Header::AGAIN, Header::AGAIN_VALUE));
        }
        self
    }

    /// Whether it is unique, and has the header of [`Submit::again`].
    pub fn runs_again(&self) -> bool {
        runs_again(self.unique.as_ref(), &self.headers)
    }

    /// A job with this message and no other option.
    pub fn new(enqueue: Enqueue) -> Self {
        Self { enqueue, ..Self::default() }
    }

    /// Whether it has none of the options of a job, so that an enqueue or a transaction says the same.
    pub fn is_plain(&self) -> bool {
        self.unique.is_none() && self.keep_ms == 0 && self.join.is_none() && self.member.is_none()
    }

    /// The text that chooses the job's partition. Empty for the first partition, which is in the group of the queue's
    /// name like joins, schedules and conditions. None if any partition will do.
    pub fn partition_key(&self) -> Option<&str> {
        let options = self.enqueue.options.as_deref();
        let (key, dedup_id) = options.map_or(("", ""), |options| (&options.key, &options.dedup_id));
        let unique = self.unique.as_ref().map_or("", |unique| &unique.key);
        let is_first = self.join.is_some() || self.member.is_some() || unique.starts_with(super::SCHEDULE_KEY_PREFIX);
        let has_condition = self.if_delivery.is_some() || self.enqueue.if_token.is_some();
        let keys = if is_first { [key, "", ""] } else { [key, unique, dedup_id] };
        keys.into_iter().find(|key| !key.is_empty()).or((is_first || has_condition).then_some(""))
    }
}

pub(super) fn check_parts(
    options: Option<&EnqueueOptions>,
    headers: &[Header],
    unique: Option<&Unique>,
    join: Option<&Join>,
    member: Option<&Member>,
) -> Result<(), Error> {
    if let Some(Unique { key, replace, latest_ms }) = unique {
        unique_key(key)?;
        holds(*replace || *latest_ms == 0, "a latest time belongs to a job that replaces: add replace")?;
        holds(!replace || join.is_none(), "a join cannot replace a job: leave replace out")?;
        validate::in_range("latest_ms", *latest_ms, 0, TTL_MS_MAX)?;
    }
    if let Some(join) = join {
        validate::in_range("members", join.members, 0, JOIN_MEMBERS_MAX)?;
        holds(!runs_again(unique, headers), "a join cannot follow a running job: leave again out")?;
        let is_delayed = options.is_some_and(|options| options.delay_ms > 0 || options.at_ms > 0);
        holds(!is_delayed, "a join waits for its members, and not for a time: delay the members")?;
    }
    if let Some(member) = member {
        validate::name("member.queue", &member.queue)?;
        let has_key = unique.is_some() || options.is_some_and(|options| !options.dedup_id.is_empty());
        holds(!has_key, "a member of a join has no unique key and no dedup_id: give them to the join")?;
    }
    Ok(())
}

/// The feature level that the options of a job need, as far as its headers have them.
pub(super) fn level_of_job(unique: Option<&Unique>, headers: &[Header]) -> u32 {
    if Header::find(headers, Header::DETACHED).is_some() {
        7
    } else if runs_again(unique, headers) {
        4
    } else {
        1
    }
}

specs! {
    Submit { enqueue, headers, if_delivery, unique, keep_ms, join, member } {
        check: [
            enqueue.check(),
            validate::headers(headers),
            if_delivery.as_ref().map_or(Ok(()), |of| name("if_delivery.queue", &of.queue)),
            in_range("keep_ms", *keep_ms, 0, TTL_MS_MAX),
            check_parts(enqueue.options.as_deref(), headers, unique.as_ref(), join.as_ref(), member.as_ref()),
        ],
        needs: [enqueue, if_delivery.as_ref(), member.as_ref().map(|member| On(QueueSend, &member.queue))],
        routing: Names,
        class: {
            sends: enqueue.sends(),
            // A running job needs its sends and its calls to finish.
            begins_work: if_delivery.is_none() && Header::find(headers, Header::CALLER).is_none(),
            frees_room: false,
            applies_to_topic: unique.is_none() && join.is_none() && member.is_none(),
        },
        effect: Effect { payload_bytes: enqueue.body.len() + Header::bytes(headers), ..enqueue.effect() },
        level: Spec::level(enqueue).max(level_of_job(unique.as_ref(), headers)),
    }
    ShowJob { queue, job, wait_ms, as_consumer, with_result } {
        check: [name("queue", queue), job.check(), in_range("wait_ms", *wait_ms, 0, WAIT_MS_MAX)],
        needs: [On(if *as_consumer { QueueTake } else { QueueLook }, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect { waits: *wait_ms > 0, ..Effect::NONE },
    }
    CancelJob { queue, job } {
        check: [name("queue", queue), job.check()],
        needs: [On(job.action(), queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: true },
        effect: Effect::NONE,
    }
    RunJob { queue, job } {
        check: [name("queue", queue), job.check()],
        needs: [On(job.action(), queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    ListMembers { queue, id, from } {
        check: [name("queue", queue)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
