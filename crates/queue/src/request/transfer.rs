//! The steps and queries of transfers, which travel as bytes in `ApplyTransfer` and `ReadTransfer`. `transfers` says
//! in which order they come.
//!
//! The log stores the steps, and nodes of different versions exchange all of these types. So the rules for formats
//! apply: no variant is renamed, and a new field goes last, with a default.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Payer};
use trine_protocol::Error;
use trine_protocol::queue::{
    EnqueueOptions, JobPlace, JobState, JobSteps, LargeValue, MoveTask, MovingMessage, StepLine, WhichJob,
};

use super::step_details::StepDetails;

/// Something that a group's leader has to do with the help of other groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Takes jobs out of a queue.
    Move(Move),
    /// Copies the messages of a topic to the queue that has the subscription with this id.
    Subscription { id: u64, queue: String },
    /// Asks whether the jobs that have moved to this queue still exist.
    Traces { queue: String },
    /// Asks what has become of the jobs that steps have sent to this queue.
    Calls { queue: String },
    /// Cancels the jobs that steps have sent to this queue, and whose callers have left undone.
    Cancels { queue: String },
    /// Publishes the ends of jobs.
    Endings(Outbox),
    /// Asks by how much transfers have put an identity over its quota in another group.
    Quota { identity: Identity, group: u32 },
}

/// Names the ends of a group's jobs that go to one topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Outbox {
    /// The topic.
    pub to: String,
    /// Who has set it on the jobs' queues, and so publishes.
    pub identity: Identity,
}

/// A job's end, which waits in an outbox until its topic has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ending {
    pub(crate) queue: String,
    pub(crate) id: Index,
    pub(crate) state: JobState,
    pub(crate) task: String,
    pub(crate) tenant: String,
    pub(crate) attempts: u32,
    pub(crate) reason: String,
}

/// One reason for which jobs leave one queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Move {
    /// The queue that they leave.
    pub queue: String,
    /// The reason.
    pub kind: MoveKind,
}

/// Why jobs leave a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MoveKind {
    /// They are dead, and the queue has a `dead_to`.
    DeadLetters,
    /// The move task with this number takes them.
    Task(u64),
    /// A schedule or a topic has left them under the name of a partitioned queue, and they go on to their partitions.
    ToPartitions,
}

/// Names one batch among all that a group ever sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchId {
    pub(crate) stream: u32,
    /// The token of the entry that has made the batch. Tokens grow, even through a restore.
    pub(crate) number: u64,
}

/// Jobs that have left their queue, and whose target has not answered yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) of: Move,
    /// The target as its user knows it.
    pub(crate) destination: String,
    /// That queue, or the partition of it that gets the jobs.
    pub(crate) to: String,
    /// In rising order.
    pub(crate) ids: Vec<Index>,
}

/// What a job brings along that a message of a client cannot have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobRecord {
    /// Its id at the source.
    pub(crate) id: Index,
    /// The token of its last delivery there.
    pub(crate) token: u64,
    pub(crate) payer: Identity,
    pub(crate) steps: Option<JobSteps>,
    #[serde(default)]
    pub(crate) step_details: Vec<StepDetails>,
    /// Its caller has gone on without it.
    #[serde(default)]
    pub(crate) is_given_up: bool,
    /// It is dead only of its result. From feature level 6.
    #[serde(default)]
    pub(crate) is_result_unstored: bool,
    /// The number of its [`Piece`]s. From feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pieces: Option<u32>,
    /// It is a dead join, which stays at the source. It then has a number of `pieces`, which is 0. From feature level 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_copy: bool,
}

/// What a stream knows of a part of its job that has emitted: see `jobs::steps::restarts`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Emitter {
    /// The token of the delivery whose events count; 0 if that attempt is over.
    pub(crate) token: u64,
    /// The stream's newest offset at the last bookmark of this part; 0 for none.
    pub(crate) bookmark: u64,
    /// Whether it has emitted since that bookmark and its last restart.
    pub(crate) has_events: bool,
}

/// A part of a job's data that is sent ahead of the job: see `jobs::steps::moving`. From feature level 7.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// The job's id at the source.
    pub(crate) job: Index,
    pub(crate) position: u32,
    pub(crate) kind: PieceKind,
    /// Its value on disk at the source.
    pub(crate) value: Option<LargeValue>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PieceKind {
    Step(StepLine, Box<StepDetails>),
    /// The job has a stream, whose first event follows the offset `dropped`.
    Stream {
        dropped: u64,
        keep_ms: u64,
    },
    /// A batch of that stream, up to this offset.
    Events {
        last: u64,
    },
    /// A step that has emitted events, and may run again.
    Emitter(String, Emitter),
    Traceback,
    Progress {
        left_ms: Option<u64>,
    },
}

/// What a group knows of a job by its id alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Whereabouts {
    /// It is in some queue.
    Queued,
    /// It has left this queue.
    Left(String),
    Unknown,
}

/// What the queue or partition that a unique job has left knows about newer edits: see `store::edits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Standing {
    /// The job returns to the same name, which knows every edit since.
    Current,
    /// A newer edit has come, or nobody can tell.
    Outdated,
    /// None has come until the change of partitions with this token. The job's new partition knows the rest.
    BeforeChange { token: u64 },
}

/// What a target has done with a batch. It never changes its mind. Every job that it has not stored goes back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// The old id and the new id of each job that it has stored, in the order of the batch.
    pub(crate) stored: Vec<(Index, Index)>,
    /// The jobs that it would refuse again: they are too large, were given up, or cannot have their unique keys.
    pub(crate) rejected: Vec<Index>,
    /// Why it has stopped before the end of the batch.
    pub(crate) error: Option<Error>,
}

/// The number of a published message in the streams of its topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PublishNumber {
    /// A token from the time of the publish. It comes first, because a restored cluster may use an id again.
    pub(crate) token: u64,
    pub(crate) id: Index,
}

/// By how much an identity is over its quotas in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Excess {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

/// A change of a group's state. Its result is `()` unless it names another one. `from` is the group of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// At the source: takes these jobs out of their queue, as far as they are still there. Gives `Option<BatchId>`.
    Depart { batch: Batch, version: u64 },
    /// At the target: stores the messages of the request, each with its record. Gives a [`Verdict`].
    Arrive {
        from: u32,
        id: BatchId,
        of: Move,
        jobs: Vec<JobRecord>,
        /// Of the unique jobs that come back to this queue, by their ids at the source. From feature level 7.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        standings: Vec<(Index, Standing)>,
    },
    /// At the target: keeps pieces of a batch's jobs, each with the bytes of its value. From feature level 7.
    Stage { from: u32, id: BatchId, pieces: Vec<(Piece, Bytes)> },
    /// At the source: ends a batch. `other_group` is the target's group, unless that is this one.
    Settle { id: BatchId, verdict: Verdict, other_group: Option<u32> },
    /// At the source: records why a move waits, or that it no longer does.
    Report { of: Move, error: String },
    /// At the source: ends a move task, with an error if it has failed.
    EndTask { of: Move, version: u64, error: String },
    /// At a subscribed queue: stores the messages of the request. Gives [`Copied`].
    Copy {
        from: u32,
        subscription: u64,
        numbers: Vec<PublishNumber>,
        /// From feature level 6.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        to_listener: bool,
    },
    /// At the topic: ends the subscription of a listener that has fallen behind. From feature level 6.
    EndListener { subscription: u64 },
    /// At the topic: which adopted messages match a subscription. From feature level 6.
    MatchAdopted { subscription: u64, wanted: Vec<Index>, unwanted: Vec<Index> },
    /// At the topic: a queue has all its messages up to this id, and may have refused the next one.
    Confirm { subscription: u64, through: Index, error: String },
    /// At a queue whose subscription has ended.
    Close { from: u32, subscription: u64, temporary_queue: Option<String> },
    /// At the topic: that queue knows.
    Forget { subscription: u64 },
    /// At the source: keeps these rows of traces for longer, except for the jobs with these new ids.
    RenewTraces { rows: Vec<Index>, gone: Vec<Index> },
    /// At the source: what another group has said, when the row had this version. Jobs have moved on from there
    /// to the `further_groups`.
    SetExcess { identity: Identity, group: u32, version: u64, excess: Excess, further_groups: Vec<u32> },
    /// At the callers: what has become of the jobs with these unique keys, which they have sent to a queue.
    UpdateCalls { queue: String, states: Vec<(String, CallState)> },
    /// At called jobs: marks those that are dead as given up. Gives a [`CallState`] for each.
    GiveUpCalls { queue: String, calls: Vec<OpenCall> },
    /// At called jobs: their callers have the results with these unique keys.
    ReleaseResults { queue: String, keys: Vec<String> },
    /// At called jobs: these calls are over, so any later job with one of their keys is a duplicate.
    RetireCalls { queue: String, calls: Vec<OpenCall> },
    /// At called jobs: cancels those with these unique keys and ids, with 0 for an unknown id. Gives a [`CallState`] for
    /// each. From feature level 7, as are the following steps.
    CancelCalls { queue: String, calls: Vec<(String, Index)> },
    /// At the callers: the calls with these unique keys need no further cancel.
    EndCancels { queue: String, keys: Vec<String> },
    /// At a topic: stores the messages of the request, which tell of ends. Gives [`Copied`].
    PublishEndings { from: u32, stream: u64, numbers: Vec<PublishNumber> },
    /// At the jobs' group: the topic has the endings up to this number.
    ConfirmEndings { outbox: Outbox, through: PublishNumber },
    /// At a job's queue: records why its ending waits, or that it no longer does.
    ReportEndings { queue: String, error: String },
    /// At the jobs' group: drops the first endings if their queues have been told to publish elsewhere, or not at all.
    DropEndings { outbox: Outbox },
}

/// The result of [`Step::Copy`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Copied {
    /// How many of the first messages the queue has got, now or before.
    pub(crate) count: usize,
    /// Why it has not taken the next one.
    pub(crate) error: Option<Error>,
}

/// A question to a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Gives a [`MovePage`], with the contents of its candidates.
    Move { of: Move, after: Index, count_max: u32 },
    /// Gives the jobs of a batch as `Vec<Outgoing>`, which is empty if the batch has ended.
    Batch { id: BatchId, with_contents: bool },
    /// Gives the next pieces of a batch's jobs as `Vec<Piece>`, from this job and position on, with the contents of their
    /// values. From feature level 7.
    Pieces { id: BatchId, from: (Index, u32) },
    /// Whether a queue would take a body of this size from a move, or for None from a topic. Gives a [`Target`].
    Target { queue: String, kind: Option<MoveKind>, body_bytes: u32 },
    /// Gives `Option<SubscriptionPage>`, with the contents of its messages.
    Subscription { id: u64, after: Index, count_max: u32 },
    /// Gives the [`DueTraces`] that lead to a queue.
    Traces { queue: String },
    /// Gives those of these ids that a queue knows nothing about.
    Gone { queue: String, ids: Vec<Index> },
    /// Gives the last known [`Excess`] in another group with its version, as an `Option`.
    KnownExcess { identity: Identity, group: u32 },
    /// Gives the [`Excess`] in this group, and the other groups in which this one knows of some.
    Excess { payer: Payer },
    /// Gives [`Located`], with the places to which this payer may follow a job.
    Locate { queue: String, job: WhichJob, payer: Payer },
    /// Gives the [`Standing`] of each job that has left a queue under one of these ids, and is to go to the name `to`. From
    /// feature level 7.
    Standings { queue: String, ids: Vec<Index>, to: String },
    /// Gives the [`Whereabouts`] of each of these ids.
    Whereabouts { ids: Vec<Index> },
    /// Gives the retentions that somebody has set, as `Vec<RetentionLine>`.
    Retentions,
    /// Whether a subscription or a `dead_to` of this group names a queue. Gives a `bool`.
    IsTarget { queue: String },
    /// At the callers: gives the next calls to a queue after this unique key, as `Vec<OpenCall>`.
    OpenCalls { queue: String, after: String },
    /// At called jobs: gives a [`CallState`] for each.
    CallStates { queue: String, calls: Vec<OpenCall> },
    /// At the callers: gives the next unique keys and ids to cancel in a queue. From feature level 7.
    OpenCancels { queue: String, after: String },
    /// Gives the next [`Ending`]s with their numbers, and whether any up to `after` is left. From feature level 7.
    Endings { outbox: Outbox, after: PublishNumber },
}

/// A called job that the leader of its caller's group polls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenCall {
    /// Its unique key.
    pub(crate) key: String,
    pub(crate) id: Index,
    pub(crate) interest: Interest,
    /// Its key has to be retired when it has ended, because a stalled worker may send it again.
    pub(crate) may_be_resent: bool,
    /// For a map, the position of the first outcome that the caller lacks. From feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_place: Option<u32>,
}

/// What the caller's group waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Interest {
    /// That the called job ends or dies.
    End,
    /// That it is no longer dead.
    Redrive,
    /// That it is given up, or no longer dead.
    GivingUp,
    /// That its result is released, or that it is given up. No caller waits.
    CleanUp,
    /// Nothing for now, because the caller is in transit.
    Later,
}

/// What a queue knows of a called job. The texts say why it has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CallState {
    Unfinished,
    /// The value is None if it is too large for a step. `cached_as` is the job's id if its record has the value too.
    Done {
        value: Option<String>,
        cached_as: Option<Index>,
    },
    Dead(String),
    /// It has done its work, and is dead because its result cannot be stored. From feature level 6.
    Unstored,
    /// It is dead, and has just been marked so that no bulk retry runs it.
    GivenUp,
    Lost(String),
    Moved {
        to: JobPlace,
        why: String,
    },
    /// It is in transit, or its result does not fit into this answer.
    Unknown,
    /// It is a complete map, whose outcomes from a position on are this JSON. `next` is that of the following page. From
    /// feature level 7.
    Outcomes {
        from: u32,
        list: String,
        next: Option<u32>,
    },
}

/// What a queue knows of the jobs that an id or a unique key may name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Located {
    /// The job with the id, or a holder of the key, is in this queue.
    pub is_here: bool,
    /// Otherwise the id that each of them has had here, and the place to ask next, newest first.
    pub next: Vec<(Index, JobPlace)>,
    /// The number of the queue's partitions.
    pub partitions: u32,
    /// The most that it has had.
    pub widest: u32,
}

/// The state of a move, and the next jobs that it could take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MovePage {
    /// Its batches that have not ended, without their ids.
    pub(crate) batches: Vec<(BatchId, Batch)>,
    /// None if it takes no more jobs.
    pub(crate) terms: Option<MoveTerms>,
    /// See `Streams::version`.
    pub(crate) version: u64,
    pub(crate) candidates: Vec<Candidate>,
    /// The first scanned job that is in flight or delayed, and so may become ready later.
    pub(crate) first_busy: Option<Index>,
    /// The last id that was scanned, if more may follow.
    pub(crate) next: Option<Index>,
    /// The leader has to ask for the [`Standing`] of unique jobs. From feature level 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_standings: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MoveTerms {
    /// Its target, rate, cause and last error. A move that is no task has only the first and the last.
    pub(crate) task: MoveTask,
    /// It takes only the dead letters of this queue.
    pub(crate) source: Option<String>,
    /// Who has set it up, and so needs the permissions.
    pub(crate) identity: Identity,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub(crate) id: Index,
    /// Its ordering key and its unique key; empty for none.
    pub(crate) key: String,
    pub(crate) unique: String,
    /// It is in flight or backs off, so later jobs with its ordering key have to wait for it.
    pub(crate) holds_key: bool,
    pub(crate) in_join: bool,
}

/// A job of a batch, without its contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outgoing {
    pub(crate) moving: MovingMessage,
    /// What is left of its time to live; 0 for none.
    pub(crate) ttl_ms: u64,
    /// When it becomes ready, as in `EnqueueOptions`.
    pub(crate) at_ms: u64,
    pub(crate) delay_ms: u64,
    pub(crate) payer: Identity,
    pub(crate) step_details: Vec<StepDetails>,
    pub(crate) is_given_up: bool,
    /// It is dead only of its result. From feature level 6.
    #[serde(default)]
    pub(crate) is_result_unstored: bool,
    /// The number of its [`Piece`]s. From feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pieces: Option<u32>,
    /// It is a dead join, which stays at the source. It then has a number of `pieces`, which is 0. From feature level 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_copy: bool,
}

/// A queue as the target of a transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) is_declared: bool,
    pub(crate) partitions: u32,
    pub(crate) dead_to: String,
    /// Why it would refuse the message now.
    pub(crate) error: Option<Error>,
    /// How many messages are worth sending; at least 1.
    pub(crate) room: usize,
    /// From feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) supply: Option<Supply>,
}

/// What a queue has for its consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Supply {
    /// They have run out of messages, so they can free no room until a transfer brings more.
    pub(crate) has_run_empty: bool,
    /// The age of the oldest ready message.
    pub(crate) oldest_ready_ms: u64,
    /// Its messages in all states, and their bytes.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// The capacity of its group, from which the default quota follows.
    pub(crate) group_messages_max: u64,
}

/// A subscription, and the next messages that its queue has to get.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscriptionPage {
    pub(crate) topic: String,
    pub(crate) identity: Identity,
    /// Nothing more is sent under this id.
    pub(crate) has_ended: bool,
    /// The queue ends with it.
    pub(crate) temporary: bool,
    pub(crate) last_error: String,
    pub(crate) messages: Vec<(PublishNumber, Option<Box<EnqueueOptions>>)>,
    pub(crate) more: bool,
    /// From feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<PageDetails>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PageDetails {
    /// The subscription may be ended if it falls behind, because its client would learn of that.
    pub(crate) is_listener: bool,
    /// If the page has adopted messages: the last such id, and the filters that they have yet to pass.
    pub(crate) adopted: Option<(Index, Vec<String>)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DueTraces {
    pub(crate) rows: Vec<Index>,
    /// The ids that their jobs have got at the target.
    pub(crate) new_ids: Vec<Index>,
}
