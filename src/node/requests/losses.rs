//! Explains the losses of a partitioned queue that belong to none of its partitions.
//!
//! Schedules and topics send to the queue's own name, so their refusals and blocked transfers are listed there. Clients
//! ask only the partitions, so the first one tells of them.

use std::time::Duration;

use trine_gateway::CallOptions;
use trine_protocol::operations::answer;
use trine_protocol::placement::partition;
use trine_protocol::queue::{About, ExplainQueue, FurtherCause, ListLosses};
use trine_protocol::{Error, Response};

use super::Router;

/// The queue's own group may be down, and the partition's explanation is useful without it.
const PATIENCE: Duration = Duration::from_secs(1);

impl Router {
    pub(super) async fn explain_queue(&self, explain: ExplainQueue, options: CallOptions) -> Result<Response, Error> {
        let patience = CallOptions::within(PATIENCE.min(options.deadline / 2));
        let mut explained = answer::<ExplainQueue>(self.execute(explain.clone().into(), options).await?)?;
        if let Some(whole) = queue_to_include(&explain) {
            let list = ListLosses::new(self.ring.group_of_queue(whole), whole);
            let listed = self.execute(list.into(), patience).await.and_then(answer::<ListLosses>).unwrap_or_default();
            for loss in listed.losses.into_iter().filter(|loss| loss.queue == whole) {
                explained.further.push(FurtherCause { kind: "Loss".into(), sentence: loss.sentence, ends_in_ms: 0 });
            }
        }
        Ok(Response::ExplainQueue(explained))
    }
}

/// The partitioned queue whose losses belong in this explanation.
pub(super) fn queue_to_include(explain: &ExplainQueue) -> Option<&str> {
    let (whole, number) = partition(&explain.queue)?;
    (number == 0 && explain.about == About::Queue).then_some(whole)
}
