//! Every command in one table.
//!
//! A row has the code, the request, its service, its answer, whether a client may repeat it, and the feature level that
//! the cluster needs for it. Its section says who executes it. Facts that depend on a request's fields stand in its
//! `Spec`, without which the row does not compile.
//!
//! Other crates expand the table with `rows!` and match on its sections with `requests!`, so the compiler names each
//! handler that a new row lacks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::handshake::offers::FullHeader;
use crate::limits::REASON_BYTES_MAX;
use crate::needs::Need;
use crate::spec::{Effect, Routing, Sends, Spec};
use crate::{cache, cluster, codec, lock, queue};

/// The lowest feature level of a cluster that the clients of this version work with.
#[doc(hidden)]
pub const LEVEL_MIN: u32 = 6;
/// The highest feature level whose commands and fields this version knows.
#[doc(hidden)]
pub const LEVEL_MAX: u32 = 7;

/// The first part of every request's body, before the message. Every field has a default, so a header may end after any
/// of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHeader {
    /// Milliseconds from the request's arrival to its deadline, capped at [`crate::limits::DEADLINE_MS_MAX`]; 0 means
    /// [`crate::limits::DEADLINE_MS_DEFAULT`].
    #[serde(default)]
    pub remaining_ms: u32,
    /// The session in the request's group, or 0.
    #[serde(default)]
    pub session: u64,
    /// The request's number in the session, starting at 1. Each request has its own, and a repeated request keeps it.
    #[serde(default)]
    pub sequence: u64,
    /// All answers of the session below this number have arrived, so the cluster can forget them.
    #[serde(default)]
    pub acked_below: u64,
}

impl Request {
    /// The lock grant that must be active for the write to take effect, if the request names one. A transaction may
    /// name two: see its steps.
    pub fn demands(&self) -> Option<&lock::IfToken> {
        self.effect().if_token
    }

    /// All permissions that a client must have for it. See [`crate::needs`].
    pub fn needs(&self) -> Vec<Need<'_>> {
        let mut needs = Vec::new();
        self.each_need(&mut |need| needs.push(need));
        needs
    }

    /// The feature level that a cluster needs for it: that of its command, or of its newest field.
    pub fn level(&self) -> u32 {
        self.command().level().max(self.level_of_fields())
    }

    /// How many milliseconds the request waits for a message, the end of a job or a change. Its deadline needs that much more.
    pub fn wait_ms(&self) -> u32 {
        match self {
            Self::ShowJob(show) => show.wait_ms,
            Self::ReadJobValue(read) => read.wait_ms,
            Self::ReadEvents(read) => read.wait_ms,
            Self::WatchKey(watch) => watch.wait_ms,
            Self::WatchPrefix(watch) => watch.wait_ms,
            _ => self.dequeue().map_or(0, |dequeue| dequeue.wait_ms),
        }
    }

    /// The dequeue of a request that may wait for messages.
    pub fn dequeue(&self) -> Option<&queue::Dequeue> {
        match self {
            Self::Dequeue(dequeue) | Self::Receive(queue::Receive { dequeue, .. }) => Some(dequeue),
            _ => None,
        }
    }

    /// The messages of a batch or a publish.
    #[doc(hidden)]
    pub fn batch(&self) -> Option<&queue::EnqueueBatch> {
        match self {
            Self::EnqueueBatch(batch) | Self::Publish(queue::Publish { batch }) => Some(batch),
            _ => None,
        }
    }

    /// Shortens a text that is only informative and over its limit, so that it does not fail the request.
    pub fn cut_notes(&mut self) {
        if let Self::Nack(queue::Nack { reason, .. })
        | Self::Decline(queue::Decline { reason, .. })
        | Self::UpdateSteps(queue::UpdateSteps { change: queue::StepChange::RejectUnstored(reason), .. }) = self
        {
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            reason.shrink_to(REASON_BYTES_MAX);
        }
    }

    /// Where the request is answered. That depends on its command, except for a dequeue that waits: it stays with the
    /// leader until there is a message for it. A transaction with a cache write goes the way of that write.
    pub fn answered_by(&self) -> AnsweredBy {
        match self {
            Self::Dequeue(_) | Self::Receive(_) if self.wait_ms() > 0 => AnsweredBy::Leader,
            Self::Transact(transact) if transact.write.is_some() => AnsweredBy::Cache,
            other => other.command().answered_by(),
        }
    }

    /// Whether the request may be repeated if its outcome is unknown. That depends on its command, except for a dequeue
    /// that waits: it has no session, because it would hold up the session's window. Messages in a lost answer return
    /// after their visibility timeout. A transaction with a cache write has no session either, like that write.
    pub fn repeat(&self) -> Repeat {
        match self {
            Self::Dequeue(_) | Self::Receive(_) if self.wait_ms() > 0 => Repeat::Freely,
            Self::Transact(transact) if transact.write.is_some() => Repeat::Never,
            other => other.command().repeat(),
        }
    }
}

/// A client's options if it does not know whether a command was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Repeat it, with another request id and over another connection if necessary: it is idempotent.
    Freely,
    /// Repeat it with the same (session, sequence). It is executed once, and answered the same way again. Without a
    /// session, report that the outcome is unknown.
    InSession,
    /// Report that the outcome is unknown. A repeated write could undo somebody else's.
    Never,
}

/// Where a command is answered. Clients and nodes route requests by this column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// By the node, for the connection that the request came over.
    Connection,
    /// By the asked node, from its own state.
    Node,
    /// By the cache of the asked node. The request is never forwarded.
    Cache,
    /// By the leader of the group, from its state and without a log entry.
    Leader,
    /// By an entry in the group's log, which every replica executes.
    Log,
}

/// The part of Trine that a command belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Service {
    /// Sessions, nodes and backups.
    Cluster,
    /// Queues, jobs, schedules and topics.
    Queue,
    /// Locks and fences.
    Lock,
    /// The cache.
    Cache,
}

/// A request with the type of its answer.
pub trait Rpc: Into<Request> {
    /// The answer.
    type Answer;

    /// The answer in a response. None if the response belongs to another command.
    fn answer(response: Response) -> Option<Self::Answer>;
}

const fn by_code<const N: usize>(mut commands: [Command; N]) -> [Command; N] {
    let mut at = 1;
    while at < N {
        if at > 0 && commands[at - 1].code() > commands[at].code() {
            commands.swap(at - 1, at);
            at -= 1;
        } else {
            at += 1;
        }
    }
    commands
}

/// `$d` is a dollar sign, for the macros that this one defines.
macro_rules! commands {
    (@service cluster) => { Service::Cluster };
    (@service queue) => { Service::Queue };
    (@service lock) => { Service::Lock };
    (@service cache) => { Service::Cache };
    ($d:tt $($section:ident by $answered_by:ident {
        $($code:literal $name:ident: $module:ident -> $answer:ident $(as $stored:literal)?, $repeat:ident, level $level:literal;)*
    })*) => {
        /// `requests!(Queue, Lock)` is a pattern for all requests of these sections of the table.
        #[doc(hidden)]
        #[macro_export]
        macro_rules! requests {
            $(($section) => { $($crate::Request::$name(_))|* };)*
            ($d first:ident, $d($d others:ident),+) => { $crate::requests!($d first) | $crate::requests!($d($d others),+) };
        }

        /// `rows!(Queue, callback)` calls a macro with `Request -> Answer;` for each row of a section.
        /// `Answer as "Name"` gives the name under which the log stores the answer.
        #[doc(hidden)]
        #[macro_export]
        macro_rules! rows {
            $(($section, $d callback:ident) => { $d callback! { $($name -> $answer $(as $stored)?;)* } };)*
        }

        commands! { @types $($($code $name: $module -> $answer, $repeat, $answered_by, $level;)*)* }
    };
    (@types $($code:literal $name:ident: $module:ident -> $answer:ident, $repeat:ident, $answered_by:ident, $level:literal;)*) => {
        /// The commands for clients. Their codes are part of the wire contract.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum Command { $(#[doc = concat!("[`", stringify!($module), "::", stringify!($name), "`]")] $name = $code,)* }

        impl Command {
            /// Every command, ordered by code.
            pub const ALL: &'static [Command] = &by_code([$(Command::$name),*]);

            /// The command with this code.
            pub const fn from_code(code: u16) -> Option<Self> { match code { $($code => Some(Self::$name),)* _ => None } }

            /// The code, as in a frame.
            pub const fn code(self) -> u16 { self as u16 }

            /// The name used in the documentation.
            pub const fn name(self) -> &'static str { match self { $(Self::$name => stringify!($name)),* } }

            /// The module that defines it: `cluster`, `queue`, `lock` or `cache`.
            pub const fn module(self) -> &'static str { match self { $(Self::$name => stringify!($module)),* } }

            /// Its service.
            pub const fn service(self) -> Service { match self { $(Self::$name => commands!(@service $module)),* } }

            /// The name of its answer's type.
            pub const fn answer_name(self) -> &'static str { match self { $(Self::$name => stringify!($answer)),* } }

            /// Whether it may be repeated if its outcome is unknown.
            pub const fn repeat(self) -> Repeat { match self { $(Self::$name => Repeat::$repeat),* } }

            /// The feature level that a cluster needs for it.
            pub const fn level(self) -> u32 { match self { $(Self::$name => $level),* } }

            /// Where it is answered.
            pub const fn answered_by(self) -> AnsweredBy { match self { $(Self::$name => AnsweredBy::$answered_by),* } }
        }

        /// A request from a client.
        #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Request {$(
            #[doc = concat!("[`", stringify!($module), "::", stringify!($name), "`]")]
            $name(#[serde(serialize_with = "codec::out_of_line")] $module::$name),
        )*}

        // A derived `clone` is `#[inline]`, so each crate would compile it for all commands.
        impl Clone for Request {
            fn clone(&self) -> Self { match self { $(Self::$name(it) => Self::$name(Clone::clone(it))),* } }
        }

        impl Request {
            /// Its command.
            pub const fn command(&self) -> Command { match self { $(Self::$name(_) => Command::$name),* } }

            /// Checks that every field is in range.
            ///
            /// # Errors
            /// `TooLarge` if a name, key, value or body is too long; `InvalidArgument` if a name or key is empty or a
            /// number is out of range. The message names the field, its value and the allowed ones.
            pub fn check(&self) -> Result<(), Error> { match self { $(Self::$name(it) => Spec::check(it)),* } }

            /// Its effects on a node and a group.
            #[doc(hidden)]
            pub fn effect(&self) -> Effect<'_> { match self { $(Self::$name(it) => it.effect()),* } }

            /// See [`Spec::sends`].
            #[doc(hidden)]
            pub fn sends(&self) -> Sends<'_> { match self { $(Self::$name(it) => it.sends()),* } }

            /// See [`Spec::begins_work`].
            #[doc(hidden)]
            pub fn begins_work(&self) -> bool { match self { $(Self::$name(it) => it.begins_work()),* } }

            /// See [`Spec::frees_room`].
            #[doc(hidden)]
            pub fn frees_room(&self) -> bool { match self { $(Self::$name(it) => it.frees_room()),* } }

            /// See [`Spec::applies_to_topic`].
            #[doc(hidden)]
            pub fn applies_to_topic(&self) -> bool { match self { $(Self::$name(it) => it.applies_to_topic()),* } }

            pub(crate) fn routing(&self) -> Routing { match self { $(Self::$name(it) => it.routing()),* } }

            fn level_of_fields(&self) -> u32 { match self { $(Self::$name(it) => Spec::level(it)),* } }

            pub(crate) fn each_need<'a>(&'a self, visit: &mut dyn FnMut(Need<'a>)) {
                match self { $(Self::$name(it) => it.each_need(visit)),* }
            }

            /// The body of the frame: `[header, message]`, or `[level, header, message]` if a field needs a higher feature
            /// level than the command.
            pub fn encode_body(&self, header: &RequestHeader) -> Bytes {
                let mut body = Vec::new();
                self.encode_into(&(*header).into(), &mut body);
                body.into()
            }

            pub(crate) fn encode_into(&self, header: &FullHeader, bytes: &mut Vec<u8>) {
                codec::begin_request(self.command(), self.level(), header, bytes);
                match self { $(Self::$name(message) => codec::encode_into(message, bytes)),* }
            }

            /// Reads back what [`Request::encode_body`] made.
            ///
            /// # Errors
            /// `MalformedBody`; `InvalidArgument` if a list has more than [`crate::limits::LIST_MAX`] items, or if the request
            /// states a feature level that this version does not know.
            pub fn decode(command: Command, body: &[u8]) -> Result<(RequestHeader, Self), Error> {
                Self::decode_with_items(command, body).map(|(header, request, _)| (header.into(), request))
            }

            pub(crate) fn decode_with_items(command: Command, body: &[u8]) -> Result<(FullHeader, Self, usize), Error> {
                codec::decode_request_with(command, body, |decoder| match command {
                    $(Command::$name => Deserialize::deserialize(decoder).map(Self::$name),)*
                })
            }
        }

        /// An answer to a client.
        #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Response {$(
            #[doc = concat!("Answer to [`", stringify!($module), "::", stringify!($name), "`].")]
            $name(#[serde(serialize_with = "codec::out_of_line")] $module::$answer),
        )*}

        // A derived `clone` is `#[inline]`, so each crate would compile it for all commands.
        impl Clone for Response {
            fn clone(&self) -> Self { match self { $(Self::$name(it) => Self::$name(Clone::clone(it))),* } }
        }

        impl Response {
            /// The command it answers.
            pub const fn command(&self) -> Command { match self { $(Self::$name(_) => Command::$name),* } }

            /// The body of the frame.
            pub fn encode_body(&self) -> Bytes {
                let mut body = Vec::new();
                self.encode_into(&mut body);
                body.into()
            }

            pub(crate) fn encode_into(&self, bytes: &mut Vec<u8>) {
                match self { $(Self::$name(message) => codec::encode_into(message, bytes)),* }
            }

            /// Reads back what [`Response::encode_body`] made.
            ///
            /// # Errors
            /// `MalformedBody`.
            pub fn decode(command: Command, body: &[u8]) -> Result<Self, Error> {
                let decoded = codec::decode_with(body, |decoder| match command {
                    $(Command::$name => Deserialize::deserialize(decoder).map(Self::$name),)*
                });
                decoded.map_err(|malformed| malformed.to_error(&format!("answer to {}", command.name())))
            }
        }

        $(impl From<$module::$name> for Request { fn from(request: $module::$name) -> Self { Self::$name(request) } })*

        $(impl Rpc for $module::$name {
            type Answer = $module::$answer;

            fn answer(response: Response) -> Option<Self::Answer> {
                if let Response::$name(answer) = response { Some(answer) } else { None }
            }
        })*
    };
}

commands! {
    $
    // Changes one queue. Its entry, its stored answer and its way to the handler follow from the row.
    Queue by Log {
        0x0203 Ack: queue -> Acked, InSession, level 1;
        0x0204 Extend: queue -> Extended, InSession, level 1;
        0x0205 Nack: queue -> Nacked, InSession, level 1;
        0x0206 AckMany: queue -> AckedMany, InSession, level 1;
        0x0207 Declare: queue -> Declared, InSession, level 1;
        0x0208 Undeclare: queue -> Undeclared, InSession, level 1;
        0x0209 SetFlow: queue -> FlowSet, InSession, level 1;
        0x020a Purge: queue -> Purged, InSession, level 1;
        0x020b Redrive: queue -> Redriven, InSession, level 1;
        0x0214 GiveBack: queue -> GivenBack, InSession, level 2;
        0x0216 Repartition: queue -> Repartitioned, InSession, level 3;
        0x0217 Submit: queue -> Submitted, InSession, level 3;
        0x0219 CancelJob: queue -> JobCancelled, InSession, level 3;
        0x021a RunJob: queue -> JobReadied, InSession, level 3;
        0x021c Amend: queue -> Amended, InSession, level 3;
        0x021d Snooze: queue -> Snoozed, InSession, level 3;
        0x021e Hold: queue -> Held, InSession, level 3;
        0x021f DeleteQueue: queue -> QueueDeleted, InSession, level 3;
        0x0220 PutSchedule: queue -> SchedulePut, InSession, level 3;
        0x0221 ChangeSchedule: queue -> ScheduleChanged, InSession, level 3;
        0x0233 RedriveNoted: queue -> NotedRedriven, InSession, level 3;
        0x0224 EnqueueBatch: queue -> EnqueuedBatch, InSession, level 3;
        0x0225 AckBatch: queue -> AckedBatch, InSession, level 3;
        0x0241 Retime: queue -> Retimed, InSession, level 3;
        0x0242 StartMove: queue -> MoveStarted, InSession, level 3;
        0x0243 CancelMove: queue -> MoveCancelled, InSession, level 3;
        // 0x0244, 0x0246 and 0x0247 stay unused: nodes up to 0.5.0 read them as the commands of their moves.
        0x0248 StartMoveByCause: queue -> MoveByCauseStarted, InSession, level 4;
        0x024b SubmitFenced: queue -> FencedSubmitted, InSession, level 4;
        0x0249 TakeStep: queue -> JobSteps, InSession, level 4;
        0x024a Signal: queue -> Signalled, InSession, level 4;
        0x024c PutScheduleWithin: queue -> SchedulePutWithin, InSession, level 4;
        0x0236 ChangeMessages: queue -> MessagesChanged, InSession, level 4;
        0x024d SendJob: queue -> JobSent, InSession, level 5;
        0x024e Decline: queue -> Declined, InSession, level 5;
        0x0250 ApplyTransfer: queue -> TransferApplied, InSession, level 5;
        0x0252 StartMoveBySource: queue -> MoveBySourceStarted, InSession, level 5;
        0x0253 DeclareTopic: queue -> TopicDeclared, InSession, level 5;
        0x0254 SubscribeQueue: queue -> QueueSubscribed, InSession, level 5;
        0x0255 UnsubscribeQueue: queue -> QueueUnsubscribed, InSession, level 5;
        0x0259 UpdateSteps: queue -> StepHistory, InSession, level 5;
        0x025a Publish: queue -> PublishedBatch, InSession, level 6;
        0x0260 SetRetention: queue -> RetentionSet, InSession, level 6;
        0x0261 EraseHistory: queue -> HistoryErased, InSession, level 6;
        0x0262 ReportAttempts: queue -> AttemptsReported, InSession, level 6;
        0x0270 ResumeSteps: queue -> StepsResumed, Freely, level 7;
        0x0271 BeginCall: queue -> CallBegun, Freely, level 7;
        0x0272 SaveProgress: queue -> ProgressSaved, Freely, level 7;
        0x0273 EmitEvents: queue -> EventsEmitted, InSession, level 7;
        0x0278 OpenMap: queue -> MapOpened, Freely, level 7;
        0x0279 FinishItems: queue -> ItemsFinished, InSession, level 7;
    }
    // The same for locks.
    Lock by Log {
        0x0302 Release: lock -> Released, InSession, level 1;
        0x0305 Cancel: lock -> Cancelled, InSession, level 1;
        0x0306 ForceRelease: lock -> ForceReleased as "Forced", InSession, level 1;
        0x0307 Fence: lock -> Fenced, Freely, level 1;
        0x030c FenceFor: lock -> FencedFor, Freely, level 3;
        0x030d Unfence: lock -> Unfenced, InSession, level 3;
        0x030e UnfencePrefix: lock -> PrefixUnfenced, InSession, level 3;
        0x0310 HoldAtLeast: lock -> HeldAtLeast, InSession, level 4;
        0x0311 ForceReleaseSeen: lock -> SeenReleased, InSession, level 4;
        0x0312 KeepPlace: lock -> PlaceKept, Freely, level 4;
    }
    // In the log, with a hand-written entry or answer:
    // it waits, has a body, gives its client something, or spans services.
    Log by Log {
        0x0102 OpenSession: cluster -> SessionOpened, Freely, level 1;
        0x0103 KeepAlive: cluster -> Kept, Freely, level 1;
        0x0104 Reshape: cluster -> Reshaped, InSession, level 1;
        0x0110 HoldPlacement: cluster -> Reshaped, InSession, level 5;
        0x0111 DrainNode: cluster -> Reshaped, InSession, level 6;
        0x0201 Enqueue: queue -> Enqueued, InSession, level 1;
        0x0202 Dequeue: queue -> Dequeued, InSession, level 1;
        0x0210 HandOff: queue -> HandedOff, InSession, level 1;
        0x0215 Transact: queue -> Transacted, InSession, level 2;
        0x0226 AckAndDequeue: queue -> AckedAndDequeued, InSession, level 3;
        0x0240 Receive: queue -> ReceivedMessages, InSession, level 3;
        0x0301 Acquire: lock -> Granted, InSession, level 1;
        0x0303 Renew: lock -> Granted, InSession, level 1;
        0x0313 AcquireInLine: lock -> Granted, InSession, level 5;
        0x0412 WriteKeys: cache -> KeysWritten, Never, level 3;
    }
    // Read from the state once a majority has confirmed the leader.
    Read by Leader {
        0x0106 Backup: cluster -> BackupBegun, Freely, level 1;
        0x020c Peek: queue -> Peeked, Freely, level 1;
        0x020d ListQueues: queue -> Queues, Freely, level 1;
        0x020e ShowQueue: queue -> QueueShown, Freely, level 1;
        0x020f ExplainQueue: queue -> ExplainedQueue, Freely, level 1;
        0x0218 ShowJob: queue -> JobShown, Freely, level 3;
        0x021b ListMembers: queue -> Members, Freely, level 3;
        0x0222 ShowSchedule: queue -> ScheduleShown, Freely, level 3;
        0x0223 ListSchedules: queue -> Schedules, Freely, level 3;
        0x0230 RankQueues: queue -> QueueRanking, Freely, level 3;
        0x0231 CountDead: queue -> DeadCounted, Freely, level 3;
        0x0232 FindDead: queue -> DeadFound, Freely, level 3;
        0x0234 ListConsumers: queue -> Consumers, Freely, level 3;
        0x0235 SearchMessages: queue -> MessagesFound, Freely, level 4;
        0x0237 ShowHistory: queue -> QueueHistory, Freely, level 4;
        0x0245 ListSources: queue -> Sources, Freely, level 3;
        0x024f ShowJobs: queue -> JobsShown, Freely, level 5;
        0x0251 ReadTransfer: queue -> TransferRead, Freely, level 5;
        0x0256 ShowTopic: queue -> TopicShown, Freely, level 5;
        0x0257 ListTopics: queue -> Topics, Freely, level 5;
        0x0258 ListLosses: queue -> Losses, Freely, level 5;
        0x025b DescribeTopic: queue -> TopicDescribed, Freely, level 6;
        0x025c ListFeeds: queue -> Feeds, Freely, level 6;
        0x0263 ShowRetention: queue -> Retention, Freely, level 6;
        0x0264 ShowTasks: queue -> TasksShown, Freely, level 6;
        0x0274 ReadJobValue: queue -> JobValueRead, Freely, level 7;
        0x0275 ReadEvents: queue -> EventsRead, Freely, level 7;
        0x027a ShowChildren: queue -> ChildrenShown, Freely, level 7;
        0x0304 Inspect: lock -> Inspected, Freely, level 1;
        0x0308 ExplainLock: lock -> LockExplained, Freely, level 1;
        0x0309 ExplainClient: lock -> ClientExplained, Freely, level 1;
        0x030a ListLocks: lock -> LockPage, Freely, level 1;
        0x030b Observe: lock -> Observed, Freely, level 1;
        0x030f ListFences: lock -> FencePage, Freely, level 3;
        0x040a ListKeys: cache -> Keys, Freely, level 1;
        0x0413 EndFills: cache -> Keys, Freely, level 4;
        0x041e ReadVersions: cache -> VersionsRead, Freely, level 6;
    }
    // Done by the leader at once.
    Leader by Leader {
        0x0105 Transfer: cluster -> Transferring, Freely, level 1;
        0x040d Evacuate: cache -> Evacuated, Freely, level 1;
        0x041a ListOwnersAway: cache -> OwnersAway, Freely, level 5;
        0x041b ReleaseKeys: cache -> Evacuated, Freely, level 5;
        0x041c LeaveRedis: cache -> LeaveProgress, Freely, level 6;
    }
    Cache by Cache {
        0x0401 Get: cache -> Got, Freely, level 1;
        0x0402 Put: cache -> Written, Never, level 1;
        0x0403 Delete: cache -> Written, Never, level 1;
        0x0404 WriteBack: cache -> WrittenBack, Freely, level 1;
        0x0405 WriteBackAll: cache -> AllWrittenBack, Freely, level 1;
        0x0406 Add: cache -> Added, Never, level 1;
        0x0407 GetOrFill: cache -> Filling, Freely, level 1;
        0x0408 MultiGet: cache -> MultiGot, Freely, level 1;
        0x0409 MultiPut: cache -> MultiWritten, Never, level 1;
        0x040b DeletePrefix: cache -> DeletedPrefix, Never, level 1;
        0x040c Explain: cache -> Explained, Freely, level 1;
        0x040e GetCopy: cache -> CopyGot, Freely, level 1;
        0x040f KeepCopies: cache -> CopiesKept, Freely, level 1;
        0x0410 DropCopies: cache -> CopiesDropped, Freely, level 1;
        0x0411 AddExpiring: cache -> Added, Never, level 3;
        0x0414 ReportCopies: cache -> CopiesReported, Freely, level 4;
        0x0415 GetTtl: cache -> TtlGot, Freely, level 4;
        0x0416 SetTtl: cache -> Written, Never, level 4;
        0x0417 PutEphemeral: cache -> Written, Never, level 4;
        0x0418 WatchKey: cache -> KeyWatched, Freely, level 4;
        0x0419 WriteKey: cache -> KeyWritten, Never, level 1;
    }
    Node by Node {
        0x0101 Status: cluster -> NodeStatus, Freely, level 1;
        0x0107 BackupRead: cluster -> BackupPart, Freely, level 1;
        0x0108 ListRefusals: cluster -> RefusalsListed, Freely, level 1;
        0x0109 BackupReplica: cluster -> BackupBegun, Freely, level 1;
        0x010a Survey: cluster -> Surveyed, Freely, level 1;
        0x010b Examine: cluster -> Examined, Freely, level 1;
        0x010c NoteBackup: cluster -> BackupNoted, Freely, level 1;
        0x010d HoldMoves: cluster -> MovesHeld, Freely, level 1;
        0x010e ShowTimeline: cluster -> Timeline, Freely, level 1;
        0x010f ShowPlacement: cluster -> PlacementShown, Freely, level 1;
        0x0112 CheckPermissions: cluster -> PermissionsChecked, Freely, level 1;
        0x041d WatchPrefix: cache -> PrefixWatched, Freely, level 1;
        0x0265 SearchJobs: queue -> JobsFound, Freely, level 6;
        0x0266 ShowJobRecord: queue -> JobRecordShown, Freely, level 6;
        0x0267 AnnounceWorker: queue -> WorkerAnnounced, Freely, level 1;
        0x0268 ListWorkers: queue -> Workers, Freely, level 1;
        0x0276 CallJob: queue -> JobCalled, Freely, level 6;
        0x0277 MapJobs: queue -> JobsMapped, Freely, level 7;
        0x027b EraseJobs: queue -> JobsErased, Freely, level 6;
        0x027c RerunJob: queue -> JobRerun, Freely, level 6;
        0x027d ListRetentions: queue -> Retentions, Freely, level 6;
    }
    Connection by Connection {
        0x0211 Subscribe: queue -> Subscribed, Never, level 1;
        0x0212 Credit: queue -> Credited, Never, level 1;
        0x0213 Unsubscribe: queue -> Unsubscribed, Never, level 1;
    }
}
