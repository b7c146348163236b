//! Keeps a delivery hidden from other workers.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};
use trine_protocol::client::Client;
use trine_protocol::queue::QueueReceipt;

use crate::clock;
use crate::outage::is_away;
use crate::retry::{is_outage, until_answered};

/// The longest time between two renewals, by which a worker also learns of a cancel.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(super) struct Lease<'a> {
    pub(super) client: &'a Client,
    pub(super) delivery: &'a QueueReceipt,
    pub(super) visibility_ms: u32,
    /// A time before the cluster last started the visibility timeout.
    pub(super) since: Instant,
    /// Set once no node has served a renewal before its deadline.
    pub(super) was_late: &'a AtomicBool,
}

impl Lease<'_> {
    fn length(&self) -> Duration {
        Duration::from_millis(self.visibility_ms.into())
    }

    /// Renews at once if the wait for the job may have used up much of the lease. The error says why the job is lost.
    pub(super) async fn confirm(&mut self) -> Result<(), String> {
        let now = clock::now();
        if now < self.since + self.length() / 3 { Ok(()) } else { self.renew(now + self.length()).await }
    }

    /// Renews until the job is lost, and returns why.
    pub(super) async fn keep(&mut self) -> String {
        loop {
            sleep_until(self.since + (self.length() / 3).min(RENEWAL_INTERVAL_MAX)).await;
            // Clocks differ in speed, timers are late, and the handler needs time to stop.
            let margin = self.length() / 10;
            if let Err(why) = self.renew(self.since + self.length() - margin).await {
                return why;
            }
        }
    }

    /// Whether the cluster was away during this lease, or is now.
    pub(super) async fn has_met_outage(self) -> bool {
        self.was_late.load(Relaxed) || is_away(self.client, self.delivery, self.visibility_ms).await
    }

    async fn renew(&mut self, until: Instant) -> Result<(), String> {
        let Self { client, delivery, visibility_ms, was_late, .. } = *self;
        let extend = || async move {
            let asked = clock::now();
            let answer = client.extend(&delivery.queue, delivery.receipt, visibility_ms).await;
            if answer.as_ref().is_err_and(is_outage) {
                was_late.store(true, Relaxed);
            }
            answer.map(|_| asked)
        };
        let renewed = timeout_at(until, until_answered(extend)).await;
        let renewed =
            renewed.map_err(|_| format!("the job is lost: no renewal was confirmed in {visibility_ms} ms"))?;
        self.since = renewed.map_err(|refusal| format!("the job is lost: {refusal}"))?;
        Ok(())
    }
}
