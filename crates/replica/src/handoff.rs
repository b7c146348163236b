//! What one part of a replica asks another one to do.
//!
//! No part calls another. It leaves a [`Handoff`] in the [`Step`](crate::step::Step) and returns, and the replica
//! passes the handoff on. For example, `Requests` hands a command to the leader on this node, which hands its answer
//! back.
//!
//! The part finishes first. Then its handoffs run in their order, and all that follows from one is done before the next
//! one begins. So a part whose next move depends on the result of a handoff leaves a task for itself behind that handoff.

use std::sync::Arc;

use trine_cache::{CacheOperation, HomeOut, RedisAnswer};
use trine_primitives::bugs;
use trine_primitives::ids::{Index, NodeId, Term};
use trine_protocol::cache::Got;
use trine_protocol::lock::Cancel;
use trine_protocol::{Error, Request, Response};

use crate::answer::{ReplyTo, WithoutBodies};
use crate::cluster::placement::NodeReport;
use crate::effect::RequestId;
use crate::machine::command::Stored;
use crate::message::{Forward, GroupMessage};
use crate::recent_acquires::AcquireId;

/// Work for a part of the replica.
#[derive(Debug)]
pub(crate) enum Handoff {
    Requests(ToRequests),
    Leader(ToLeader),
    Cache(ToCache),
    Bodies(ToBodies),
    Health(ToHealth),
    /// For `Durability`: the group will not move to this node after all, so its snapshot needs no space.
    SnapshotGivenUp,
    /// A message that must not overtake those of earlier handoffs.
    Send(NodeId, Arc<GroupMessage>),
    /// The same for the answer to a client.
    Reply(RequestId, Result<Response, Error>),
}

/// Work for `Requests`. An `id` is that of a request in its table.
#[derive(Debug)]
pub(crate) enum ToRequests {
    /// The leader on this node has answered.
    LeaderAnswered {
        id: u64,
        result: Result<Response, Error>,
    },
    /// The request is over, with this result.
    Finish {
        id: u64,
        result: Result<Response, Error>,
    },
    /// The leader on this node misses a command of this stream.
    OutOfOrder {
        stream: u64,
    },
    /// The leader on this node asks whether the request still waits.
    Probe {
        id: u64,
    },
    /// Send a command on behalf of the node itself.
    SendOwn(Request),
    /// An operator has asked the leader of this term to hand over to that node.
    LeaderChosen(NodeId, Term),
    /// End the requests of all clients, so that they can go to another node.
    InterruptAll {
        why: String,
    },
    /// The same for the requests that wait for a bus lease.
    InterruptCache,
    Task(RequestTask),
}

/// What `Requests` leaves for itself, because a leader on this node may answer in between. For example, once the leader
/// has refused one resent command, the later ones must wait for the next stream.
#[derive(Debug)]
pub(crate) enum RequestTask {
    Dispatch { id: u64 },
    Interrupt { id: u64, why: String },
    InterruptWait { id: u64 },
    Abandon { id: u64, result: Result<Response, Error> },
    CancelForClient { session: u64, cancel: Cancel },
    TimeOutOverdue,
    RestartStream,
    DispatchDue,
    OpenWaitSession,
    KeepSession,
    CancelAbandoned,
}

/// Work for the leader. A node that does not lead refuses a `Forward`, and drops the others.
#[derive(Debug)]
pub(crate) enum ToLeader {
    /// A request of this node.
    Forward(Forward),
    /// The report of this node to the planner.
    Report(NodeReport),
    /// A call did not go to Redis, and the home gets this answer instead.
    RedisAnswer(RedisAnswer),

    // The leader leaves these for itself, because an answer to a client that is gone makes this node propose a command.
    /// The wait of an acquire has ended with this result.
    EndLockWait(AcquireId, Stored),
    /// It is the turn of this acquire.
    FollowTurn(AcquireId),
    /// This queue may have messages left for waiting dequeues.
    ServeDequeues(String),
}

/// Work for `CacheNode`. An `id` is that of a request in the table of `Requests`.
#[derive(Debug)]
pub(crate) enum ToCache {
    /// No copy of a client is in the way of this operation.
    Begin { id: u64, key: String, operation: CacheOperation },
    /// Nobody waits for this operation any more.
    Abandon { id: u64 },
    /// The watch is answered.
    EndWatch { id: u64 },
    /// The node's own read of a watched key is done.
    WatchRead { id: u64, key: Arc<str>, result: Result<Response, Error> },
    /// Answer this read, and let its client keep a copy if it may.
    GrantCopy { request: RequestId, client: u64, key: String, got: Got },
    /// The client that has won this fill lease is gone.
    ReturnFill { key: String, token: u64 },
    /// Drop the bus lease, and take a new one.
    DoubtLease,
}

/// Work for `Bodies`.
#[derive(Debug)]
pub(crate) enum ToBodies {
    /// Send this answer with the bodies of its messages.
    Answer(ReplyTo, WithoutBodies),
    /// Read the task of this unique job from its body, and propose it.
    NameTask(Index),
    /// Send these messages of the home with their large values.
    SendForHome(HomeOut),
    /// The connection to Redis has changed, and the home has forgotten its calls.
    ForgetRedisCalls,
}

/// Evidence for `Health`.
#[derive(Debug)]
pub(crate) enum ToHealth {
    OwnCommandCommitted {
        id: u64,
    },
    /// `was_deposed` means that this node was the last leader.
    LeaderChanged {
        was_deposed: bool,
    },
}

impl From<ToRequests> for Handoff {
    fn from(work: ToRequests) -> Self {
        Self::Requests(work)
    }
}

impl From<ToLeader> for Handoff {
    fn from(work: ToLeader) -> Self {
        Self::Leader(work)
    }
}

impl From<ToCache> for Handoff {
    fn from(work: ToCache) -> Self {
        Self::Cache(work)
    }
}

impl From<ToBodies> for Handoff {
    fn from(work: ToBodies) -> Self {
        Self::Bodies(work)
    }
}

impl From<ToHealth> for Handoff {
    fn from(work: ToHealth) -> Self {
        Self::Health(work)
    }
}

impl From<RequestTask> for Handoff {
    fn from(task: RequestTask) -> Self {
        ToRequests::Task(task).into()
    }
}

/// The capacity that [`Handoffs`] keeps after a burst, such as the resends after a failover.
const SPARE_HANDOFFS_MAX: usize = 256;

/// The handoffs that are still to be passed on.
#[derive(Debug, Default)]
pub(crate) struct Handoffs {
    /// First the older ones, as a stack. Then those of the running part, in the order in which it has left them.
    list: Vec<Handoff>,
    older: usize,
}

impl Handoffs {
    pub(crate) fn push(&mut self, handoff: Handoff) {
        self.list.push(handoff);
    }

    /// Whether any was added since the last one was taken.
    pub(crate) fn has_new(&self) -> bool {
        self.list.len() > self.older
    }

    /// Catches a missing `pass_on` in tests. A late handoff would find a state that has changed since it was made.
    pub(crate) fn check_passed_on(&self) {
        if bugs::EXTRA_CHECKS {
            assert!(self.list.is_empty(), "not passed on: {:?}", self.list);
        }
    }

    /// Takes the first of the new handoffs, or else the next of the older ones.
    pub(crate) fn take_next(&mut self) -> Option<Handoff> {
        if self.list.is_empty() {
            self.list.shrink_to(SPARE_HANDOFFS_MAX);
            return None;
        }
        self.list[self.older..].reverse();
        self.older = self.list.len() - 1;
        self.list.pop()
    }
}
