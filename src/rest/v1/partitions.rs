//! Lets a partitioned queue work by its own name.
//!
//! A handler first asks for the name as it is. The refusal `QueuePartitioned` tells the number of partitions, and needs no further grant.
//! The number is not remembered: after the queue was deleted, a message would go to a partition that nobody reads.

use trine_protocol::queue::{QueueShown, ShowQueue, Transact};
use trine_protocol::{Error, Response};

use crate::partitions::may_hide_them;
pub(super) use crate::partitions::{any, names, place, refused};

use super::node::{Caller, answer};
use super::shape::{Member, NUMBER, optional};

pub(super) const PARTITION: Member = optional("partition", NUMBER, "The partition, if the queue has several.");

/// The number of partitions of the queue to which these steps send, if that may be why they were refused.
pub(super) async fn of_refused(caller: Caller<'_>, steps: &Transact, result: &Result<Response, Error>) -> Option<u32> {
    if !may_hide_them(result) {
        return refused(result);
    }
    let (shown, _) = show(caller, &steps.enqueue.as_ref()?.queue).await.ok()?;
    shown.policy.map(|policy| policy.partitions).filter(|count| *count > 1)
}

/// Shows a queue, and returns the names of its partitions too: none if it is one queue.
pub(super) async fn show(caller: Caller<'_>, queue: &str) -> Result<(QueueShown, Vec<String>), Error> {
    let shown = answer!(ShowQueue, caller.call(ShowQueue { queue: queue.to_owned() }.into()).await?);
    let count = shown.policy.as_ref().map_or(0, |policy| policy.partitions);
    Ok((shown, names(queue, count)))
}
