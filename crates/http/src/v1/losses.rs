//! Shows what one queue has lately refused or lost. `/v1/cluster/show` has the worst of all queues.

use trine_diagnostics::losses::{self, Impact};
use trine_gateway::paging;
use trine_protocol::Error;
use trine_protocol::placement::partition;
use trine_protocol::queue::{ListLosses, Loss};

use super::common::OF_QUEUE;
use super::form::{FLAG, Form, NUMBER, TEXT, choice};
use super::node::Caller;

pub(super) const LOSS_KIND: Form = choice("LossKind", &losses::KINDS);

answers! {
    LOSS = Loss(loss: Loss) {
        queue: TEXT, "The queue, partition or topic.";
        kind: LOSS_KIND, "What has happened.";
        expected: FLAG, "Whether somebody has asked for it, as for `dropped` and `unrouted`."
            => Impact::of(loss) == Impact::Discarded;
        count: NUMBER, "The messages or attempts, counted since the last hour without any.";
        first_ms: NUMBER, "The time since the first of them.";
        last_ms: NUMBER, "The time since the last of them.";
        sentence: TEXT, "The same for a person, with the last reason.";
    };
}

routes! {
    /// Lists what a queue or topic has refused or lost in the last hour.
    reads "/v1/queue/losses" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: QueueLosses(losses: Vec<Loss>) { *losses: LOSS.list(), "One for each partition and kind." },
        execute: |caller| losses_of(caller, &queue).await?,
    }
}

async fn losses_of(caller: Caller<'_>, queue: &str) -> Result<Vec<Loss>, Error> {
    let mut losses = Vec::new();
    let mut keep_own = |loss: Loss| {
        if loss.queue == queue || partition(&loss.queue).is_some_and(|(whole, _)| whole == queue) {
            losses.push(loss);
        }
    };
    // Any group may have a partition of the queue.
    for group in 0..caller.groups() {
        paging::each(caller.node, ListLosses::new(group, queue), &mut keep_own).await?;
    }
    Ok(losses)
}
