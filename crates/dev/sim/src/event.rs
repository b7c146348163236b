//! The events of a run. `run` gives each one to its owner.

use std::sync::Arc;

use trine_cache::Found;
use trine_primitives::ids::GroupId;
use trine_protocol::{Error, Response};
use trine_replica::effect::{Input, RequestId};
use trine_replica::message::GroupMessage;

use crate::clients::flights::Sending;
use crate::clients::near::NearEvent;
use crate::faults::long::LongFault;
use crate::faults::outages::Outage;
use crate::faults::recurring::Fault;
use crate::faults::zones::ZoneFault;
use crate::redis::RedisEvent;
use crate::run::callers::CallerEvent;
use crate::run::flood::FloodEvent;
use crate::world::disk::Thread;
use crate::world::network::{NodeIndex, Passage};

/// Everything that can happen in a run.
#[derive(Debug)]
pub(crate) enum Event {
    /// A message arrives.
    Deliver { from: NodeIndex, to: NodeIndex, group: GroupId, message: Arc<GroupMessage>, passage: Passage },
    /// A node's timer fires.
    Tick { node_index: NodeIndex, boot: u64 },
    /// A storage thread has finished its current work.
    Disk { node_index: NodeIndex, boot: u64, thread: Thread },
    /// A replica's task runs.
    Turn { node_index: NodeIndex, boot: u64, group: GroupId },
    /// An input arrives at a replica.
    Input { node_index: NodeIndex, boot: u64, group: GroupId, input: Input },
    /// A request arrives at its node.
    Request { boot: u64, sending: Sending },
    /// A reader that has found a cache line reads the clock.
    Reader { boot: u64, pauses: u64, sending: Sending, found: Found },
    /// An answer arrives at its client.
    Reply { id: RequestId, result: Result<Response, Error> },
    /// A client stops waiting: its time is up, or its connection is gone.
    GiveUp { id: RequestId, sent_us: u64 },
    /// The connection of a request ends.
    HangUp { id: RequestId },
    /// A process dies and starts again at once.
    Restart { node_index: NodeIndex, boot: u64 },
    /// An operation is resent.
    Resend { number: u64 },
    /// The first command of an offered session is sent, or repeated.
    SingleMessage,
    /// A client begins its next operation.
    Wake { client: usize },
    /// Something happens to the client-side caches.
    Near(NearEvent),
    /// Something happens to Redis, or to a message on its way there.
    Redis(RedisEvent),
    /// The operator takes a step on the way back from Redis.
    LeaveRedis,
    /// A fault strikes.
    Fault(Fault),
    /// A body may be damaged, and the rebuilds of damaged nodes go on.
    Damage,
    /// The loss of a message's last copy takes its next step.
    LastCopy,
    /// Nodes learn how much space is free, and a worker sends a job.
    LowSpace,
    /// The long fault of the seed strikes.
    LongFault(LongFault),
    /// A fault of a seed with zones strikes.
    ZoneFault(ZoneFault),
    /// The outage of the seed begins.
    Outage(Outage),
    /// A client that measures availability takes a step.
    Caller(CallerEvent),
    /// The senders of a flood start.
    FloodBegins,
    /// One of them sends a request.
    Flood(FloodEvent),
    /// Checks that clients are served despite the outage.
    CheckAvailability(Outage),
    /// A node is restarted to install another version.
    OtherVersion,
    /// The operator continues its current task.
    Operator,
    /// The operator restarts a node with other flags.
    Mistake,
    /// A node calls the peers that it is not connected to.
    Call { node_index: NodeIndex, boot: u64 },
    /// The process of a node that has just become leader dies.
    KillNewLeader { node_index: NodeIndex, boot: u64 },
    /// A fault ends.
    Repair(Repair),
    /// All faults end.
    Heal,
    /// Every group must have a leader by now.
    CheckLeaders,
    /// Moves on to the next phase if the current one is complete.
    CheckProgress,
}

impl Event {
    /// The node whose process has to run for the event to take effect.
    pub(crate) fn process(&self) -> Option<NodeIndex> {
        match self {
            Self::Deliver { to: node_index, .. }
            | Self::Tick { node_index, .. }
            | Self::Disk { node_index, .. }
            | Self::Turn { node_index, .. }
            | Self::Input { node_index, .. }
            | Self::Near(NearEvent::Request { node_index, .. }) => Some(*node_index),
            Self::Request { sending, .. } | Self::Reader { sending, .. } => Some(sending.node_index),
            _ => None,
        }
    }

    /// The node and its boot, if the event is void once that process has died.
    pub(crate) fn boot(&self) -> Option<(NodeIndex, u64)> {
        match self {
            Self::Tick { node_index, boot }
            | Self::Disk { node_index, boot, .. }
            | Self::Turn { node_index, boot, .. }
            | Self::Input { node_index, boot, .. }
            | Self::Restart { node_index, boot }
            | Self::KillNewLeader { node_index, boot }
            | Self::Repair(
                Repair::Resume { node_index, boot }
                | Repair::EndStarvation { node_index, boot, .. }
                | Repair::Drained { node_index, boot, .. },
            ) => Some((*node_index, *boot)),
            Self::Request { boot, sending } | Self::Reader { boot, sending, .. } => Some((sending.node_index, *boot)),
            _ => None,
        }
    }
}

/// The end of one fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    /// The partition of this number heals.
    Partition(u64),
    /// A dead process starts.
    Start { node_index: NodeIndex },
    /// A full disk has free space again.
    FreeSpace { node_index: NodeIndex },
    /// A paused process goes on.
    Resume { node_index: NodeIndex, boot: u64 },
    /// A wall clock that was an hour ahead is right again.
    WallBack { node_index: NodeIndex },
    /// A replica's task gets CPU time again.
    EndStarvation { node_index: NodeIndex, boot: u64, group: GroupId },
    /// Checks whether a draining node is ready to stop.
    Drained { node_index: NodeIndex, boot: u64, tries: u32 },
}
