//! Tells the cluster how one delivery has ended. A report is repeated through any outage; the handler never is.

use std::time::Duration;

use bytes::Bytes;
use trine_protocol::client::Client;
use trine_protocol::operations::{self, Retries};
use trine_protocol::queue::{AckWhich, Decline, Declined, Nack, QueueReceipt};
use trine_protocol::{Error, ErrorCode};

use super::items;
use super::service::Service;
use super::suspects::Admission;
use crate::clock::ms;
use crate::failure::{Fault, Outcome};
use crate::retry::{is_void, until_answered};

/// Where the result of a job goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    Nowhere,
    /// Under the key of the job's result, for so long. A map that waits for it gets it too.
    Cache {
        keep_ms: u64,
    },
    /// To the step that has called the job.
    Caller,
    /// Only to the map that has sent the job.
    Map,
}

pub(super) struct Report<'a> {
    pub(super) service: &'a Service,
    pub(super) client: &'a Client,
    pub(super) delivery: &'a QueueReceipt,
    /// Empty if the worker does not have the task.
    pub(super) task: &'a str,
    pub(super) attempt: u32,
    pub(super) retries: Retries,
    pub(super) destination: Destination,
    pub(super) admission: &'a Admission,
}

impl Report<'_> {
    pub(super) async fn send(self, outcome: Outcome) {
        let Self { client, delivery, .. } = self;
        let QueueReceipt { queue, receipt } = delivery;
        let reported = match outcome {
            Outcome::Done(None) => {
                let which = AckWhich::Receipt { id: receipt.id, token: receipt.token };
                until_answered(|| client.ack(queue, which.clone())).await.map(drop)
            }
            Outcome::Done(Some(result)) => self.store_result(result).await,
            Outcome::Unstored(why) => self.reject_unstored(&why).await,
            Outcome::Failed(fault) => self.fail(fault, false).await,
            Outcome::Rejected(fault) => self.fail(fault, true).await,
            Outcome::RetriesStep(fault, delay) => {
                let delay_ms = Some(ms(delay).try_into().unwrap_or(u32::MAX));
                self.nack(fault, Nack { delay_ms, ..Nack::default() }, None).await
            }
            Outcome::Snoozed(delay) => self.snooze(delay).await,
            Outcome::Declined(reason) => self.decline(Decline::new(queue, *receipt, reason)).await.map(drop),
            Outcome::WaitsForSuspect => self.wait_for_suspect().await,
        };
        match reported {
            Ok(()) => {}
            // An earlier try of the report may have worked.
            Err(error) if is_void(&error) => tracing::debug!(queue, job = receipt.id, %error, "a report is void"),
            Err(error) => tracing::warn!(queue, job = receipt.id, %error, "the cluster refuses the report of a job"),
        }
    }

    async fn store_result(&self, result: Bytes) -> Result<(), Error> {
        let QueueReceipt { queue, receipt } = self.delivery;
        let Self { client, delivery, .. } = *self;
        let json = || String::from_utf8_lossy(&result).into_owned();
        let stored = match self.destination {
            Destination::Nowhere => unreachable!("a handler encodes only a result that is wanted"),
            Destination::Cache { keep_ms } => {
                until_answered(|| client.ack_result(queue, *receipt, result.clone(), keep_ms)).await
            }
            Destination::Caller => {
                until_answered(|| operations::finish_call(client, client.ring(), delivery, json())).await
            }
            Destination::Map => until_answered(|| items::finish_alone(client, delivery, json())).await,
        };
        if stored.as_ref().is_err_and(|error| error.code == ErrorCode::Forbidden) {
            // Otherwise jobs would keep dying until the next regular check.
            self.service.check_permissions().await;
        }
        match stored {
            Err(error) if !is_void(&error) => self.reject_unstored(&error.to_string()).await,
            stored => stored,
        }
    }

    /// Another attempt would repeat the work, and fail in the same way.
    async fn reject_unstored(&self, why: &str) -> Result<(), Error> {
        let Self { client, delivery, task, attempt, .. } = *self;
        let (queue, job) = (&delivery.queue, delivery.receipt.id);
        tracing::warn!(task, queue, job, attempt, reason = why, "the result of a job cannot be stored");
        until_answered(|| operations::reject_unstored(client, client.ring(), delivery, why, "")).await.map(drop)
    }

    async fn decline(&self, decline: Decline) -> Result<Declined, Error> {
        until_answered(|| operations::decline_with_delay(self.client, self.client.ring(), &decline)).await
    }

    async fn wait_for_suspect(&self) -> Result<(), Error> {
        let reason = "waiting for another job that may have crashed a worker";
        let decline = Decline::new(&self.delivery.queue, self.delivery.receipt, reason).waits_for_suspect(true);
        let declined = self.decline(decline).await?;
        self.admission.expect_back(Duration::from_millis(declined.delay_ms.into()));
        Ok(())
    }

    async fn snooze(&self, delay: Duration) -> Result<(), Error> {
        let QueueReceipt { queue, receipt } = self.delivery;
        match until_answered(|| self.client.snooze(queue, *receipt, ms(delay), false)).await {
            Err(error) if !is_void(&error) => self.fail(Fault::new(format!("cannot snooze: {error}")), false).await,
            snoozed => snoozed.map(drop),
        }
    }

    async fn fail(&self, fault: Fault, reject: bool) -> Result<(), Error> {
        self.nack(fault, Nack { reject, ..Nack::default() }, Some(self.retries)).await
    }

    /// `retries` are the limits of the task, if they apply.
    async fn nack(&self, fault: Fault, nack: Nack, retries: Option<Retries>) -> Result<(), Error> {
        let Self { client, delivery: QueueReceipt { queue, receipt }, task, attempt, .. } = *self;
        let traceback = fault.traceback();
        let Fault { reason, location, .. } = fault;
        tracing::warn!(task, queue, job = receipt.id, attempt, reason, place = location, "a job has failed");
        let nack = Nack { queue: queue.clone(), receipt: *receipt, reason, ..nack };
        let report = || operations::fail(client, client.ring(), nack.clone(), retries, &traceback);
        until_answered(report).await.map(drop)
    }
}
