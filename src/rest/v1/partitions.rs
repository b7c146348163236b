//! Lets a partitioned queue work by its own name.
//!
//! A handler first asks for the name as it is. The refusal `QueuePartitioned` tells the number of partitions, and needs no further grant.
//! The number is not remembered: after the queue was deleted, a message would go to a partition that nobody reads.

use trine_protocol::placement::{partition_name, partition_of};
use trine_protocol::queue::{QueueShown, ShowQueue, Transact};
use trine_protocol::{Error, ErrorCode, Response};

use super::node::{Caller, answer};
use super::shape::{Member, NUMBER, optional};

pub(super) const PARTITION: Member = optional("partition", NUMBER, "The partition, if the queue has several.");

/// The number of partitions, if this is the refusal of a partitioned queue.
pub(super) fn refused(result: &Result<Response, Error>) -> Option<u32> {
    let error = result.as_ref().err().filter(|error| error.code == ErrorCode::QueuePartitioned)?;
    error.hint.parse().ok().filter(|count| *count > 1)
}

/// The number of partitions of the queue to which these steps send, if that may be why they were refused.
pub(super) async fn of_refused(caller: Caller<'_>, steps: &Transact, result: &Result<Response, Error>) -> Option<u32> {
    if !result.as_ref().is_err_and(|error| error.code == ErrorCode::NotColocated) {
        return refused(result);
    }
    // The node compares the groups before the queue is asked, and the partition may be in the right one.
    let (shown, _) = show(caller, &steps.enqueue.as_ref()?.queue).await.ok()?;
    shown.policy.map(|policy| policy.partitions).filter(|count| *count > 1)
}

pub(super) fn names(queue: &str, count: u32) -> Vec<String> {
    (0..count).map(|number| partition_name(queue, number)).collect()
}

/// Shows a queue, and returns the names of its partitions too: none if it is one queue.
pub(super) async fn show(caller: Caller<'_>, queue: &str) -> Result<(QueueShown, Vec<String>), Error> {
    let shown = answer!(ShowQueue, caller.call(ShowQueue { queue: queue.to_owned() }.into()).await?);
    let count = shown.policy.as_ref().map(|policy| policy.partitions).filter(|count| *count > 1);
    Ok((shown, names(queue, count.unwrap_or(0))))
}

/// A partition by chance. A counter that all queues share could fall into step with a client, and starve a partition.
pub(super) fn any(count: u32) -> u32 {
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
