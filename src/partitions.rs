//! What the command line and REST both need to work with a partitioned queue by its own name.

use trine_protocol::placement::{partition_name, partition_of};
use trine_protocol::queue::Transact;
use trine_protocol::{Error, ErrorCode};

/// The number of partitions, if this is the refusal of a partitioned queue.
pub(crate) fn refused<T>(answer: &Result<T, Error>) -> Option<u32> {
    let error = answer.as_ref().err().filter(|error| error.code == ErrorCode::QueuePartitioned)?;
    error.hint.parse().ok().filter(|count| *count > 1)
}

/// Whether this refusal may hide that the queue has partitions. The node compares the groups of a transaction's steps before it asks
/// the queue, and the partition may be in the right one.
pub(crate) fn may_hide_them<T>(answer: &Result<T, Error>) -> bool {
    answer.as_ref().is_err_and(|error| error.code == ErrorCode::NotColocated)
}

/// The names of so many partitions. There are none for 0 and 1, which mean one queue.
pub(crate) fn names(queue: &str, count: u32) -> Vec<String> {
    (0..count).filter(|_| count > 1).map(|number| partition_name(queue, number)).collect()
}

/// A partition by chance. A counter that all queues share could fall into step with a client, and starve a partition.
pub(crate) fn any(count: u32) -> u32 {
    getrandom::u32().unwrap_or_default() % count
}

/// Addresses the message among these steps to its partition, as native clients do, and returns that.
pub(crate) fn place(steps: &mut Transact, count: u32) -> Option<u32> {
    let Transact { if_delivery, ack, enqueue, headers: _, lock, fence, write } = steps;
    let enqueue = enqueue.as_mut()?;
    let has_condition = if_delivery.is_some() || enqueue.if_token.is_some();
    let has_other_steps = ack.is_some() || lock.is_some() || fence.is_some() || write.is_some();
    let mut keys = enqueue.options.iter().flat_map(|options| [&options.key, &options.dedup_id]);
    let number = match keys.find(|key| !key.is_empty()) {
        Some(key) => partition_of(key, count),
        // It is in the group of the queue's own name, where the other names are.
        None if has_condition || has_other_steps => 0,
        None => any(count),
    };
    enqueue.queue = partition_name(&enqueue.queue, number);
    Some(number)
}
