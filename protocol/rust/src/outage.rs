//! Keeps an outage of the worker's own cluster from using up the attempts of a job.
//!
//! The error of a call does not prove an outage: its client may have a wrong address, or too short a deadline. No wait
//! repairs that, so such a job has to fail.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::timeout;
use trine_protocol::client::Client;
use trine_protocol::queue::QueueReceipt;

use crate::failure::{Fault, Outcome};
use crate::job::Attempt;
use crate::retry::is_outage;

/// Only a part of the cluster may be away, and the job would otherwise come back at once.
const SNOOZE: Duration = Duration::from_secs(1);
/// A cluster that does not answer within this time counts as away.
const PROBE_TIME: Duration = Duration::from_secs(2);

/// Finds out with a renewal whether the cluster is away now.
pub(crate) async fn is_away(client: &Client, delivery: &QueueReceipt, visibility_ms: u32) -> bool {
    let probe = client.extend(&delivery.queue, delivery.receipt, visibility_ms);
    match timeout(PROBE_TIME, probe).await {
        Ok(answer) => answer.is_err_and(|error| is_outage(&error)),
        Err(_) => true,
    }
}

impl Attempt {
    /// The snooze that replaces a failure, if an outage explains it.
    pub(crate) async fn snooze_if_outage(&self, fault: &Fault) -> Option<Outcome> {
        if !fault.is_unserved {
            return None;
        }
        let was_away = self.client.calls_lost_to_outages() > self.calls_lost_before;
        // Every handler's future contains this one. With the client's futures in its type, it would be nested too deeply
        // for the compiler to prove that it is `Send`.
        let probe: Pin<Box<dyn Future<Output = bool> + Send + '_>> =
            Box::pin(is_away(&self.client, &self.delivery, self.visibility_ms));
        if !was_away && !probe.await {
            return None;
        }
        let (queue, job, reason) = (&self.delivery.queue, self.delivery.receipt.id, &fault.reason);
        tracing::warn!(queue, job, reason, "a job goes back without using an attempt, because the cluster is away");
        Some(Outcome::Snoozed(SNOOZE))
    }
}
