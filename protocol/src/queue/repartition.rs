//! The steps in which a node changes the number of a queue's partitions.

use serde::{Deserialize, Serialize};

use crate::spec::specs;

/// One step of a change of partitions. Clients do not need this command: the node that receives a
/// [`Declare`](super::Declare) or an [`Undeclare`](super::Undeclare) of a partitioned queue sends it.
///
/// Errors: `VersionMismatch` if a later change has replaced this one; `QueuePartitioned` if the partition to close has a
/// message; `InvalidArgument` if the step is for a partition and the name is not that of one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repartition {
    /// Name of the queue, or for `Close` and `Settle` of one partition.
    pub queue: String,
    /// The step.
    pub step: RepartitionStep,
}

/// The steps of a change of partitions, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepartitionStep {
    /// Starts a change under a new fencing token, or joins an unfinished change to the same number.
    Begin {
        /// The new number, 1 to [`crate::limits::PARTITIONS_MAX`].
        partitions: u32,
    },
    /// Closes an empty partition: an enqueue gets `QueueDraining`.
    Close {
        /// The token of `Begin`.
        token: u64,
    },
    /// Lets a `Declare` or an `Undeclare` give the queue its new number.
    Allow {
        /// The token of `Begin`.
        token: u64,
    },
    /// Finishes the change, whether or not the number has changed, and answers with a new token.
    End {
        /// The token of `Begin`.
        token: u64,
    },
    /// Opens a partition, or retires it if the queue no longer has it.
    Settle {
        /// The token of `End`.
        token: u64,
        /// The number of partitions that `End` has answered.
        partitions: u32,
    },
}

/// Answer to [`Repartition`]. All fields are 0 after a step for a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repartitioned {
    /// The fencing token for the next steps.
    pub token: u64,
    /// The number of partitions now; 1 for a queue without partitions.
    pub partitions: u32,
    /// The highest number that the queue has had in a change. So many partitions need `Settle`.
    pub widest: u32,
}

specs! {
    Repartition { queue, step } {
        check: [
            name("queue", queue),
            match step {
                RepartitionStep::Begin { partitions } | RepartitionStep::Settle { partitions, .. } => {
                    in_range("partitions", *partitions, 1, PARTITIONS_MAX)
                }
                RepartitionStep::Close { .. } | RepartitionStep::Allow { .. } | RepartitionStep::End { .. } => Ok(()),
            },
        ],
        // A step with an invented token could close a partition for good, so a permission for the queue is not enough.
        needs: [On(QueueManage, queue), Somewhere(ClusterChange)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
