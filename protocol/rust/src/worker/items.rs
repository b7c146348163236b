//! Ends the jobs of maps, many in one request. Their results go to the map, and not to the cache.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use trine_protocol::Error;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::operations::{Call, ask};
use trine_protocol::queue::{FinishItems, QueueReceipt};

/// The jobs of maps in one batch of the intake, which also bounds their number.
#[derive(Default)]
pub(super) struct Items {
    /// By queue or partition.
    parts: BTreeMap<String, Vec<Part>>,
}

/// The jobs of one request.
struct Part {
    request: FinishItems,
    bytes: usize,
    waiting: Vec<oneshot::Sender<()>>,
}

impl Items {
    /// Adds a job. `finished` is dropped unless the job is known to be done.
    pub(super) fn push(&mut self, delivery: QueueReceipt, result: String, finished: oneshot::Sender<()>) {
        let parts = self.parts.entry(delivery.queue.clone()).or_default();
        if parts.last().is_none_or(|part| part.bytes + result.len() > VALUE_BYTES_MAX) {
            parts.push(Part { request: FinishItems::new(delivery.queue, []), bytes: 0, waiting: Vec::new() });
        }
        let part = parts.last_mut().expect("there is a part by now");
        part.bytes += result.len();
        part.request.receipts.push(delivery.receipt);
        part.request.results.push(result);
        part.waiting.push(finished);
    }

    /// Sends all requests at once, and repeats none.
    pub(super) async fn finish(self, node: &dyn Call) {
        join_all(self.parts.into_values().flatten().map(|part| part.finish(node))).await;
    }
}

impl Part {
    async fn finish(self, node: &dyn Call) {
        let Ok(answer) = ask(node, self.request).await else { return };
        for (result, finished) in answer.results(self.waiting.len()).into_iter().zip(self.waiting) {
            if result.is_ok() {
                let _ = finished.send(());
            }
        }
    }
}

/// Ends one job by itself.
pub(super) async fn finish_alone(node: &dyn Call, delivery: &QueueReceipt, result: String) -> Result<(), Error> {
    let answer = ask(node, FinishItems::new(&delivery.queue, [(delivery.receipt, result)])).await?;
    answer.results(1).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::Receipt;

    use super::*;

    #[test]
    fn a_request_has_one_partition_and_results_that_fit() {
        let mut items = Items::default();
        let half = VALUE_BYTES_MAX / 2;
        let jobs = [("a#0", half), ("a#1", 1), ("a#0", half), ("a#0", 1), ("a#0", 3 * half), ("a#0", 1)];
        for (id, (queue, bytes)) in (1..).zip(jobs) {
            let delivery = QueueReceipt { queue: queue.into(), receipt: Receipt { id, token: 1 } };
            items.push(delivery, "1".repeat(bytes), oneshot::channel().0);
        }
        let ids = |part: &Part| Vec::from_iter(part.request.receipts.iter().map(|receipt| receipt.id));
        let requests = Vec::from_iter(items.parts.values().flatten().map(ids));
        assert_eq!(requests, [vec![1, 3], vec![4], vec![5], vec![6], vec![2]]);
    }
}
