//! The commands in the log, and their results.
//!
//! The log and the snapshots store the names of the variants. Renaming one needs `serde(rename)` with the old name.

#![deny(clippy::wildcard_enum_match_arm)]

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use trine_cache as cache;
use trine_lock as lock;
use trine_primitives::fingerprint::{self, Fingerprint};
use trine_primitives::ids::{Index, NodeId};
use trine_primitives::ledger::Payer;
use trine_primitives::level;
use trine_primitives::record::BadRecord;
use trine_protocol::cluster::{DrainNode, HoldPlacement, Reshape, Reshaping};
use trine_protocol::lock::Acquire;
use trine_protocol::queue::{Dequeue, Enqueue, EnqueueBatch, EnqueueOptions, HandOff, Publish, Receive, Transact};
use trine_protocol::spec::{Effect, Spec};
use trine_protocol::{Command as Row, Error, Request, requests};
use trine_queue as queue;
use trine_raft::Entry;

use crate::cluster::placement::Table;
use crate::cluster::roster::{Addresses, Roster};
use crate::machine::session_id;

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Only carries the time, because a deadline has passed.
    Tick,
    /// Opens a session, whose id is the index of this entry.
    OpenSession,
    /// A session's command, executed once.
    Once(Once),
    /// A command of the cache's home. It has no effect if its target has changed meanwhile.
    Bus(cache::Command),
    /// The nodes that the cluster was created with. Only the first such entry counts, in group 0.
    Found(Roster),
    /// Opens a session that expires after this many milliseconds without a command.
    OpenSessionFor(u32),
    /// Replay only: a dequeue that waited for messages. It belongs to no session.
    Poll(Dequeue),
    /// The cluster's feature level rises to this one, in group 0.
    Upgrade(u32),
    /// Wall-clock time is ahead of elapsed time by this many milliseconds.
    Date(i64),
    /// A command that only the next version reads: see [`rehearsal`](crate::rehearsal).
    Rehearse,
    /// Like [`Command::Once`], but elapsed time may yet jump, as by the last outage of all replicas, so the command's
    /// durations count in log time. The number is the leader's estimate of the outage, in milliseconds, for people who
    /// read the log.
    OnceBeforeGap(Once, u64),
    /// Opens the session with this id, which expires after this many milliseconds without a command; 0 for the default.
    OpenSessionAs(u64, u32),
    /// Tokens begin above this number. In every group but the first, which has the number from [`Command::Found`].
    TokenFloor(u64),
    /// A node is at other addresses now, in group 0.
    Move(NodeId, Addresses),
    /// A schedule sends its message, or learns its next fire time.
    Fire(Box<queue::Firing>),
    /// Like [`Command::OpenSessionAs`], for an identity.
    OpenSessionBy(u64, u32, Payer),
    /// Several commands of the cache's home, about different keys.
    Buses(Vec<cache::Command>),
    /// Replay only: like [`Command::Poll`], for a receive.
    PollReceive(Box<Receive>),
    /// A dequeue or a receive that waited for messages, with the client's node and that node's number for the request.
    /// It belongs to no session.
    PollFor(NodeId, u64, Box<queue::Command>),
    /// The placement of the replicas changes, in group 0, if the list of nodes still has this version.
    Place(Index, Arc<Table>),
    /// A unique job that was stored below feature level 7 calls this task; empty for none.
    NameTask(Index, String),
}

/// See [`Command::Once`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Once {
    /// Id of the session.
    pub session: u64,
    /// Number of the command in the session.
    pub sequence: u64,
    /// The client has received all results below this number, so they can be dropped.
    pub acked_below: u64,
    /// The operation to execute.
    pub operation: Operation,
    /// Present from feature level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent: Option<Sent>,
    /// A field that only the next version reads: see [`rehearsal`](crate::rehearsal).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearsed: bool,
}

/// Who sent a command, and in which form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Sent {
    /// Who pays for what the command adds.
    #[serde(default)]
    pub payer: Payer,
    /// The digest of the operation as the client sent it, if the leader has converted its times or named its tasks.
    #[serde(default)]
    pub digest: Option<u64>,
    /// The feature level whose rules the group follows from this entry on; 0 if it knows that already. From level 7, an
    /// entry with messages always has it.
    #[serde(default)]
    pub level: u32,
    /// [`SessionRef::opens`](crate::effect::SessionRef::opens).
    #[serde(default)]
    pub opens: u64,
}

/// Leaves out the last fields while they have their defaults.
impl Serialize for Sent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self { payer, digest, level, opens: opens @ 1.. } => (payer, digest, level, opens).serialize(serializer),
            Self { payer, digest, level: level @ 1.., .. } => (payer, digest, level).serialize(serializer),
            Self { payer, digest: Some(digest), .. } => (payer, digest).serialize(serializer),
            Self { payer, .. } if payer.is_nobody() => [0_u8; 0].serialize(serializer),
            Self { payer, .. } => (payer,).serialize(serializer),
        }
    }
}

/// The operation of a session's command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// A command for a queue.
    Queue(queue::Command),
    /// A command for a lock.
    Lock(lock::Command),
    /// A cache write that makes its writer the owner.
    Own(cache::Own),
    /// A keepalive for the session, with no other effect.
    KeepAlive,
    /// Changes the list of nodes, in group 0.
    Reshape(Reshape),
    /// Several steps on queues and locks: all of them, or none.
    HandOff(HandOff),
    /// A transaction without a cache write. One with a cache write is part of [`Operation::Own`].
    Transact(Transact),
    /// Cache writes that take no ownership.
    Write(cache::Batch),
    /// Stops or resumes the moves of replicas, in group 0.
    HoldPlacement(HoldPlacement),
    /// Begins or ends the drain of a node.
    DrainNode(DrainNode),
}

/// The result of a session's command. The session stores it, and returns it again if the command is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// From a queue.
    Queue(queue::Answer),
    /// From a lock.
    Lock(lock::Answer),
    /// From the cache's main memory.
    Own(cache::Applied),
    /// The session was kept alive.
    Kept,
    /// The list of nodes now has this version.
    Reshaped(Index),
    /// All steps were done.
    HandedOff {
        /// The message that was acknowledged.
        acked: Option<Index>,
        /// The message that was enqueued, and whether it was a duplicate.
        enqueued: Option<(Index, bool)>,
    },
    /// All steps of a transaction were done.
    Transacted(cache::StepsDone),
    /// From a batch of cache writes.
    Written(cache::BatchDone),
    /// The list of nodes has this version after a hold.
    PlacementHeld(Index),
    /// The same after a drain has begun or ended.
    DrainNoted(Index),
}

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The entry has no result that a request waits for.
    Nothing,
    /// The id of the new session, or why none was opened.
    Session(Result<u64, Error>),
    /// Result of a session's command.
    Once {
        /// The result.
        result: Stored,
        /// An earlier entry executed the command.
        repeated: bool,
    },
    /// Result of a command of the cache's home.
    Bus(cache::Applied),
    /// Results of several commands of the cache's home.
    Buses(Vec<cache::Applied>),
    /// The messages for a dequeue that waited.
    Polled(Result<queue::Answer, Error>),
}

/// The result of a session's command, as the session stores it.
pub type Stored = Result<Answer, Error>;

impl Command {
    /// The command in an entry; None if the entry has none.
    ///
    /// # Errors
    /// If the entry is from a newer version than one that reads up to `level_max`.
    pub fn read(entry: &Entry, level_max: u32) -> Result<Option<Self>, BadRecord> {
        if entry.data.is_empty() {
            return Ok(None);
        }
        let command: Self =
            trine_protocol::codec::decode_sliced(&entry.data).map_err(|why| BadRecord { key: Vec::new(), why })?;
        let level = command.level();
        if level > level_max {
            return Err(BadRecord { key: Vec::new(), why: format!("it has feature level {level}") });
        }
        Ok(Some(command))
    }

    /// The lowest feature level that has this command.
    pub fn level(&self) -> u32 {
        match self {
            Self::Upgrade(level) => *level,
            Self::Found(roster) => roster.level(),
            Self::TokenFloor(_) => level::TOKEN_FLOOR,
            Self::Place(..) => level::PLACEMENT,
            Self::NameTask(..) => level::QUEUE_RULES_V7,
            Self::Move(..) => level::ADDRESS_CHANGES,
            Self::Fire(firing) if firing.names_task() => level::QUEUE_RULES_V7,
            Self::Fire(firing) if firing.payer.is_some() => level::QUEUE_RULES_V4,
            Self::Fire(_) => level::JOBS,
            Self::Bus(command) => command.level(),
            Self::Buses(commands) => commands.iter().map(cache::Command::level).fold(level::CACHE_BATCHES, u32::max),
            Self::PollFor(.., dequeue) => level::PROBES.max(dequeue.level()),
            Self::PollReceive(receive) => Row::Receive.level().max(receive.level()),
            Self::Date(_) => level::WALL_CLOCK,
            Self::Rehearse => level::REHEARSAL,
            Self::Once(once) => once.level(),
            Self::OpenSessionBy(..) => level::QUOTAS,
            Self::OpenSessionAs(..) => level::OWNED_SESSIONS,
            Self::OnceBeforeGap(once, _) => once.level().max(level::COUNTS_GAPS),
            Self::Poll(dequeue) => dequeue.level(),
            Self::Tick | Self::OpenSession | Self::OpenSessionFor(_) => level::FIRST,
        }
    }
}

impl Once {
    /// A command as the first feature level writes it.
    pub fn new(session: u64, sequence: u64, acked_below: u64, operation: Operation) -> Self {
        Self { session, sequence, acked_below, operation, sent: None, rehearsed: false }
    }

    /// The fingerprint by which the session will recognise this command. A node never reuses a sequence, so from
    /// feature level 3 its own sessions keep none.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        match &self.sent {
            None => self.operation.fingerprint().map(u64::from),
            Some(_) if session_id::is_of_node(self.session) => None,
            Some(sent) => Some(sent.digest.unwrap_or_else(|| self.operation.digest())),
        }
    }

    /// Keeps the digest of the operation as the client sent it. The leader calls this before it changes the operation.
    pub(crate) fn keep_digest(&mut self) {
        let digest = self.fingerprint();
        if let Some(sent) = &mut self.sent {
            sent.digest = digest;
        }
    }

    /// Whether the fingerprint that the session has stored for this sequence is known to belong to another command. It
    /// may predate an upgrade, so its form decides how this command's fingerprint is computed.
    pub(crate) fn differs_from(&self, stored: u64) -> bool {
        let own = if !fingerprint::is_digest(stored) {
            self.operation.fingerprint().map(u64::from)
        } else if self.sent.is_some() {
            self.fingerprint()
        } else {
            None
        };
        own.is_some_and(|own| own != stored)
    }

    fn level(&self) -> u32 {
        let of_sent = self.sent.as_ref().map_or(level::FIRST, |sent| sent.level.max(level::QUOTAS));
        let of_session = if self.opens() == 0 { level::FIRST } else { level::OFFERED_SESSIONS };
        self.level_of_operation().max(of_sent).max(of_session)
    }

    /// [`Sent::opens`].
    pub fn opens(&self) -> u64 {
        self.sent.as_ref().map_or(0, |sent| sent.opens)
    }

    fn level_of_operation(&self) -> u32 {
        match &self.operation {
            _ if self.rehearsed => level::REHEARSAL,
            Operation::Queue(queue::Command::DeclareGradual(declare)) => level::GRADUAL.max(declare.level()),
            Operation::Queue(command) => command.level(),
            Operation::Lock(command) => command.row().level().max(command.spec().level()),
            Operation::HoldPlacement(_) => level::PLACEMENT,
            Operation::DrainNode(_) => level::DRAINS,
            Operation::Write(_) => level::CACHE_BATCHES,
            Operation::Own(own) if own.spares_redis => level::REDIS_STAGES,
            Operation::Own(own) if own.needs_level_5() => level::COMBINED_WRITES,
            Operation::Own(own) if !own.expires.is_of_first_level() => level::LIFETIMES,
            Operation::Transact(_) | Operation::Own(cache::Own { steps: Some(_), .. }) => level::TRANSACTS,
            Operation::Reshape(Reshape { change: Reshaping::Upgrade(level), .. }) => *level,
            Operation::Own(_) | Operation::KeepAlive | Operation::Reshape(_) | Operation::HandOff(_) => level::FIRST,
        }
    }
}

impl Operation {
    /// The operation for a client's request; None if the request does not go through the log in a session.
    pub fn of(request: Request) -> Option<Self> {
        match request {
            requests!(Queue) => queue::Command::of(request).map(Self::Queue),
            requests!(Lock) => lock::Command::of(request).map(Self::Lock),
            Request::Enqueue(enqueue) => Some(Self::Queue(queue::Command::Enqueue(enqueue))),
            Request::Dequeue(dequeue) => Some(Self::Queue(queue::Command::Dequeue(dequeue))),
            Request::Receive(receive) => Some(Self::Queue(queue::Command::Receive(Box::new(receive)))),
            Request::AckAndDequeue(step) => Some(Self::Queue(queue::Command::AckAndDequeue(Box::new(step)))),
            Request::Acquire(acquire) => Some(Self::Lock(lock::Command::Acquire(acquire))),
            Request::AcquireInLine(in_line) => Some(Self::Lock(lock::Command::AcquireInLine(in_line))),
            Request::Renew(renew) => Some(Self::Lock(lock::Command::Renew(renew))),
            Request::HandOff(hand_off) => Some(Self::HandOff(hand_off)),
            Request::Transact(transact) if transact.write.is_none() => Some(Self::Transact(transact)),
            // A transaction with a cache write goes through the cache.
            Request::Transact(_) => None,
            Request::KeepAlive(_) => Some(Self::KeepAlive),
            Request::HoldPlacement(hold) => Some(Self::HoldPlacement(hold)),
            Request::DrainNode(drain) => Some(Self::DrainNode(drain)),
            Request::Reshape(reshape) => Some(Self::Reshape(reshape)),
            Request::OpenSession(_) | Request::WriteKeys(_) | requests!(Read, Leader, Cache, Node, Connection) => None,
        }
    }

    /// The operation as a leader writes it. A plain `Declare` in the log means the rules of feature level 1.
    pub(crate) fn in_logged_form(self) -> Self {
        if let Self::Queue(queue::Command::Declare(declare)) = self {
            return Self::Queue(queue::Command::DeclareGradual(declare));
        }
        self
    }

    /// The digest of all bytes of a client's command. Only the wait of an acquire does not count: a client that repeats
    /// the command may send the time that is left.
    pub(crate) fn digest(&self) -> u64 {
        if let Self::Lock(lock::Command::Acquire(acquire @ Acquire { wait_ms: 1.., .. })) = self {
            return Self::Lock(lock::Command::Acquire(Acquire { wait_ms: 0, ..acquire.clone() })).digest();
        }
        if let Self::Lock(lock::Command::AcquireInLine(in_line)) = self
            && in_line.acquire.wait_ms > 0
        {
            let mut in_line = in_line.clone();
            in_line.acquire.wait_ms = 0;
            return Self::Lock(lock::Command::AcquireInLine(in_line)).digest();
        }
        if let Self::Write(batch) = self {
            // The home adds the other fields, which may differ between duplicates.
            return fingerprint::digest(&batch.request);
        }
        fingerprint::digest(self)
    }

    /// The fingerprint of a client's command below feature level 3. None for a cache write: its node numbers the write,
    /// and changes it until it succeeds.
    pub(crate) fn fingerprint(&self) -> Option<u32> {
        let hash = match self {
            Self::Own(_) | Self::Write(_) => return None,
            Self::Queue(command) => command.fingerprint(),
            Self::Lock(command) => command.fingerprint(),
            Self::KeepAlive => Fingerprint::of(Row::KeepAlive),
            Self::HoldPlacement(hold) => Fingerprint::of(Row::HoldPlacement).all(hold),
            Self::DrainNode(drain) => Fingerprint::of(Row::DrainNode).all(drain),
            Self::Reshape(reshape) => Fingerprint::of(Row::Reshape).all(reshape),
            Self::HandOff(HandOff { ack, enqueue, lock }) => {
                let steps = Fingerprint::of(Row::HandOff).all(ack).all(lock);
                match enqueue {
                    Some(enqueue) => steps.enqueue(enqueue),
                    None => steps,
                }
            }
            Self::Transact(Transact { if_delivery, ack, enqueue, headers, lock, fence, write: _ }) => {
                let steps = Fingerprint::of(Row::Transact).all(&(if_delivery, ack, headers, lock, fence));
                match enqueue {
                    Some(enqueue) => steps.enqueue(enqueue),
                    None => steps,
                }
            }
        };
        Some(hash.finish())
    }

    /// Whether a stored answer can belong to this command.
    pub(crate) fn can_have(&self, answer: &Answer) -> bool {
        match self {
            Self::Queue(command) => matches!(answer, Answer::Queue(answer) if command.can_have(answer)),
            Self::Lock(command) => matches!(answer, Answer::Lock(answer) if command.can_have(answer)),
            Self::Own(_) => matches!(answer, Answer::Own(_)),
            Self::Write(_) => matches!(answer, Answer::Written(_)),
            Self::KeepAlive => matches!(answer, Answer::Kept),
            Self::HoldPlacement(_) => matches!(answer, Answer::PlacementHeld(_)),
            Self::DrainNode(_) => matches!(answer, Answer::DrainNoted(_)),
            Self::Reshape(_) => matches!(answer, Answer::Reshaped(_)),
            Self::HandOff(_) => matches!(answer, Answer::HandedOff { .. }),
            Self::Transact(_) => matches!(answer, Answer::Transacted(_)),
        }
    }

    /// Its acquire, if it is one.
    pub(crate) fn acquire(&self) -> Option<&Acquire> {
        if let Self::Lock(command) = self { command.acquire() } else { None }
    }

    /// The steps of its transaction, if it is one.
    pub(crate) fn transact(&self) -> Option<&Transact> {
        match self {
            Self::Transact(transact) => Some(transact),
            Self::Own(own) => own.steps.as_ref().map(|steps| &*steps.0),
            Self::Queue(_)
            | Self::Lock(_)
            | Self::KeepAlive
            | Self::HoldPlacement(_)
            | Self::DrainNode(_)
            | Self::Reshape(_)
            | Self::HandOff(_)
            | Self::Write(_) => None,
        }
    }

    /// The message that it enqueues.
    pub(crate) fn enqueue(&self) -> Option<&Enqueue> {
        match self {
            Self::Queue(queue::Command::Enqueue(enqueue)) => Some(enqueue),
            Self::Queue(queue::Command::Submit(submit)) => Some(&submit.enqueue),
            Self::Queue(queue::Command::SubmitFenced(fenced)) => Some(&fenced.job.enqueue),
            Self::Queue(queue::Command::SendJob(send)) => Some(&send.job.enqueue),
            Self::Queue(queue::Command::BeginCall(call)) => call.job.as_ref().map(|job| &job.enqueue),
            Self::HandOff(hand_off) => hand_off.enqueue.as_ref(),
            Self::Transact(_) | Self::Own(_) => self.transact()?.enqueue.as_deref(),
            Self::Queue(_)
            | Self::Lock(_)
            | Self::KeepAlive
            | Self::HoldPlacement(_)
            | Self::DrainNode(_)
            | Self::Reshape(_)
            | Self::Write(_) => None,
        }
    }

    /// [`Operation::enqueue`], for a change.
    pub(crate) fn enqueue_mut(&mut self) -> Option<&mut Enqueue> {
        match self {
            Self::Queue(queue::Command::Enqueue(enqueue)) => Some(enqueue),
            Self::Queue(queue::Command::Submit(submit)) => Some(&mut submit.enqueue),
            Self::Queue(queue::Command::SubmitFenced(fenced)) => Some(&mut fenced.job.enqueue),
            Self::Queue(queue::Command::SendJob(send)) => Some(&mut send.job.enqueue),
            Self::Queue(queue::Command::BeginCall(call)) => call.job.as_mut().map(|job| &mut job.enqueue),
            Self::HandOff(hand_off) => hand_off.enqueue.as_mut(),
            Self::Transact(transact) => transact.enqueue.as_deref_mut(),
            Self::Own(own) => own.steps.as_mut()?.0.enqueue.as_deref_mut(),
            Self::Queue(_)
            | Self::Lock(_)
            | Self::KeepAlive
            | Self::HoldPlacement(_)
            | Self::DrainNode(_)
            | Self::Reshape(_)
            | Self::Write(_) => None,
        }
    }

    /// The batch of messages that it enqueues. `message_ids` has to read each such command too.
    pub(crate) fn batch(&self) -> Option<&EnqueueBatch> {
        if let Self::Queue(queue::Command::ApplyTransfer(transfer)) = self {
            return transfer.batch.as_deref();
        }
        if let Self::Queue(queue::Command::EnqueueBatch(batch) | queue::Command::Publish(Publish { batch, .. })) = self
        {
            Some(batch)
        } else {
            None
        }
    }

    /// Replay only: whether it removes messages whose copies another queue has stored, below feature level 5.
    pub(crate) fn ends_move(&self) -> bool {
        matches!(self, Self::Queue(queue::Command::SettleMove(settle)) if !settle.ids.is_empty())
            || matches!(self, Self::Queue(queue::Command::RecordMove(record)) if !record.moved.is_empty())
    }

    /// The body and the options of each message that it enqueues.
    #[allow(clippy::wildcard_enum_match_arm, reason = "`enqueue_mut` names every operation")]
    pub(crate) fn messages_mut(&mut self) -> impl Iterator<Item = (&[u8], &mut Option<Box<EnqueueOptions>>)> {
        let (batch, single) = match self {
            Self::Queue(queue::Command::ApplyTransfer(transfer)) => (transfer.batch.as_deref_mut(), None),
            Self::Queue(queue::Command::EnqueueBatch(batch) | queue::Command::Publish(Publish { batch, .. })) => {
                (Some(batch), None)
            }
            other => (None, other.enqueue_mut()),
        };
        let of_batch = batch.into_iter().flat_map(|batch| &mut batch.messages);
        let single = single.map(|enqueue| (&*enqueue.body, &mut enqueue.options));
        of_batch.map(|message| (&*message.body, &mut message.options)).chain(single)
    }

    /// The options of the messages that it enqueues.
    pub(crate) fn options_mut(&mut self) -> impl Iterator<Item = &mut EnqueueOptions> {
        self.messages_mut().filter_map(|(_, options)| options.as_deref_mut())
    }

    /// Whether its answer can be much larger than the others.
    pub(crate) fn has_large_answer(&self) -> bool {
        use queue::Command::{AckAndDequeue, AckBatch, Dequeue, EnqueueBatch, Publish, Receive, Retime};
        matches!(
            self,
            Self::Queue(Dequeue(_) | AckBatch(_) | AckAndDequeue(_) | Receive(_) | Retime(_))
                | Self::Queue(EnqueueBatch(_) | Publish(_))
                | Self::Lock(lock::Command::Acquire(_) | lock::Command::AcquireInLine(_))
        )
    }

    /// The effects of its request that the log needs: the lock grant that it requires, and whether it has durations.
    pub(crate) fn effect(&self) -> Effect<'_> {
        match self {
            Self::Queue(command) => command.effect(),
            Self::Lock(command) => command.spec().effect(),
            Self::HandOff(hand_off) => hand_off.effect(),
            Self::Transact(transact) => transact.effect(),
            Self::Own(own) => {
                let steps = self.transact().map_or(Effect::NONE, Spec::effect);
                let has_spans =
                    steps.has_spans || matches!(own.expires, cache::Expires::In(_) | cache::Expires::SetTtl(1..));
                Effect { if_token: own.if_token.as_ref(), has_spans, ..steps }
            }
            Self::Write(batch) => {
                let has_spans = batch.request.writes.iter().any(|write| write.put().is_some_and(|put| put.ttl_ms > 0));
                Effect { has_spans, ..Effect::NONE }
            }
            Self::KeepAlive | Self::HoldPlacement(_) | Self::DrainNode(_) | Self::Reshape(_) => Effect::NONE,
        }
    }
}
