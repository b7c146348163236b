//! One delivery in a worker: decides whether its handler starts, and watches that handler until it has an outcome.
//!
//! The *lease* is the delivery's visibility timeout, which the worker keeps renewing. The job is *lost* when that
//! fails. The *report* tells the cluster the outcome. *Admission* keeps a job that may have crashed a worker, a
//! *suspect*, apart from jobs in their last attempt: see `suspects`.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, timeout};
use tracing::Instrument;
use trine_protocol::limits::VISIBILITY_MS_DEFAULT;
use trine_protocol::operations::{self, Retries, result_wanted_ms};
use trine_protocol::queue::{Delivery, DeliveryTerms, Header, QueueReceipt};

use super::handler::Handler;
use super::intake::{Asked, Intake, Slots};
use super::lease::Lease;
use super::panics;
use super::permissions;
use super::report::{Destination, Report};
use super::start::Start;
use super::suspects::{self, Admission};
use crate::arguments::Body;
use crate::clock::{self, ms};
use crate::events::Emitter;
use crate::failure::{Fault, Outcome};
use crate::job::Attempt;
use crate::job_log::Tail;

/// How long a handler has after it is told to stop, before it is dropped.
pub(super) const CLEAN_UP_TIME: Duration = Duration::from_secs(5);
/// A handler that cannot be dropped within this time blocks its thread.
const DROP_TIME: Duration = Duration::from_secs(1);

/// Why a handler is told to stop.
enum Interruption {
    Timeout(Duration),
    GraceOver,
    Lost(String),
}

/// Completes when the job is lost, with the reason.
type Loss<'a> = Pin<&'a mut (dyn Future<Output = String> + Send + 'a)>;

struct Work<'a> {
    intake: &'a Intake,
    receipt: &'a QueueReceipt,
    delivery: Delivery,
    terms: DeliveryTerms,
    visibility_ms: u32,
    /// When the attempt has begun, if it has timed out.
    timed_out_start: Option<Instant>,
    /// Known once the body is read, if the worker has the task.
    handler: Option<&'a Arc<Handler>>,
    admission: Admission,
    /// A handler that still blocks its thread after the attempt has ended.
    stuck: Option<JoinHandle<Outcome>>,
    /// Set once a handler that has emitted events has its outcome.
    emitter: Option<Arc<Emitter>>,
    /// What the handler has logged, if the history is to get it.
    log: String,
}

/// Runs one job and reports on it. `queue` may be a partition.
pub(super) async fn work(intake: Arc<Intake>, queue: String, delivery: Delivery, slot: Slots, asked: Asked) {
    let client = &intake.service.client;
    let receipt = &QueueReceipt { queue, receipt: delivery.receipt() };
    let terms = delivery.terms.as_deref().copied().unwrap_or_default();
    let visibility_ms = if terms.visibility_ms == 0 { VISIBILITY_MS_DEFAULT } else { terms.visibility_ms };
    let was_late = &AtomicBool::new(false);
    let first_lease = Lease { client, delivery: receipt, visibility_ms, since: asked.at, was_late };
    let mut lease = first_lease;
    let mut work = Work {
        intake: &intake,
        receipt,
        delivery,
        terms,
        visibility_ms,
        timed_out_start: None,
        handler: None,
        admission: Admission::new(asked.holds_back),
        stuck: None,
        emitter: None,
        log: String::new(),
    };

    let confirmed = lease.confirm().await;
    // The renewals go on until the report has arrived, so that an outage does not make it too late.
    let mut renewing = pin!(lease.keep());
    let mut is_lost = confirmed.is_err();
    let mut outcome = if is_lost {
        Outcome::GIVEN_BACK
    } else {
        let loss = pin!(async {
            let why = renewing.as_mut().await;
            is_lost = true;
            why
        });
        work.run(loss).await
    };
    if let Some(emitter) = work.emitter.take() {
        outcome = while_renewing(Box::pin(emitter.finish(outcome)), renewing.as_mut(), &mut is_lost).await;
    }
    if let Some(began) = work.timed_out_start
        && matches!(outcome, Outcome::Failed(_))
    {
        let (elections, queue, job) = (&intake.service.elections, &receipt.queue, receipt.receipt.id);
        // The handler may have spent its time waiting for the cluster, or for one of its groups.
        let asking =
            Box::pin(async move { first_lease.has_met_outage().await || elections.was_group_away(queue, began).await });
        if while_renewing(asking, renewing.as_mut(), &mut is_lost).await {
            tracing::warn!(queue, job, "a job has timed out in an outage, and goes back without using an attempt");
            outcome = Outcome::GIVEN_BACK;
        }
    }
    work.admission.begin_report();
    intake.note_ended();

    let mut slot = Some(slot);
    if let Some(handler) = work.stuck.take()
        && let Some(slot) = slot.take()
    {
        tokio::spawn(intake.clone().keep_slot_of_stuck(handler, slot));
    }
    if let Some(round_over) = work.admission.held_back_until.take()
        && let Some(slot) = slot.take()
    {
        // A free slot would fetch and decline a whole backlog again and again.
        tokio::spawn(intake.service.stopping.clone().run_until_cancelled_owned(async move {
            suspects::rest_slot(round_over).await;
            drop(slot);
        }));
    }
    while_renewing(pin!(work.report(outcome, slot)), renewing, &mut is_lost).await;
}

/// Awaits `work` to its end, and renews the lease meanwhile unless the job is lost.
async fn while_renewing<T>(
    mut work: impl Future<Output = T> + Unpin,
    renewing: Pin<&mut impl Future>,
    is_lost: &mut bool,
) -> T {
    tokio::select! {
        biased;
        output = &mut work => output,
        _ = renewing, if !*is_lost => {
            *is_lost = true;
            work.await
        }
    }
}

impl Work<'_> {
    /// Deliveries before the last redrive are `forgiven`: they are no attempts.
    fn attempt_number(&self) -> u32 {
        self.delivery.deliveries.saturating_sub(self.terms.forgiven)
    }

    fn retries(&self) -> Retries {
        self.handler.map_or_else(Retries::default, |handler| handler.task.retries())
    }

    /// Includes the `excused` attempts, which belong to the job's steps, as [`Self::attempt_number`] does.
    fn attempts_max(&self) -> u32 {
        let of_task = self.retries().max_deliveries.saturating_add(self.terms.excused);
        if self.terms.max_deliveries == 0 { of_task } else { self.terms.max_deliveries }
    }

    fn is_last_attempt(&self) -> bool {
        self.attempt_number() >= self.attempts_max()
    }

    fn destination(&self) -> Destination {
        let of_task = self.handler.map_or(0, |handler| ms(handler.task.keep));
        if !operations::is_called(&self.delivery) {
            let keep_ms = of_task.max(result_wanted_ms(&self.delivery).unwrap_or(0));
            return if keep_ms == 0 { Destination::Nowhere } else { Destination::Cache { keep_ms } };
        }
        match (self.delivery.header(Header::ITEM), of_task) {
            (None, _) => Destination::Caller,
            (Some(_), 0) => Destination::Map,
            (Some(_), keep_ms) => Destination::Cache { keep_ms },
        }
    }

    async fn run(&mut self, mut loss: Loss<'_>) -> Outcome {
        let Some(body) = Body::read(&self.delivery.body) else {
            return Outcome::Rejected(Fault::new("no task: the body is not a JSON object with task, args and kwargs"));
        };
        let Some(handler) = self.intake.handlers.get(body.task.as_str()) else {
            let reason = format!("unknown task '{:.100}': deploy a worker that has a handler for it", body.task);
            return Outcome::Declined(reason);
        };
        self.handler = Some(handler);
        // Unless the job or its queue has a limit, the node learns that of the task only from the report of a failure.
        // A job that kills its worker never gets such a report.
        if self.terms.max_deliveries == 0 && self.attempt_number() > self.attempts_max() {
            return Outcome::Rejected(Fault::new("WorkerLost: the worker of the last attempt has never reported"));
        }
        let service = &self.intake.service;
        if matches!(self.destination(), Destination::Cache { .. }) {
            let need = permissions::to_store_results(service.client.ring(), &self.receipt.queue);
            let is_missing = tokio::select! {
                biased;
                is_missing = service.lacks(&need) => is_missing,
                _ = &mut loss => return Outcome::GIVEN_BACK,
            };
            if is_missing {
                return Outcome::Declined(format!("the worker may not store the result: it needs \"{need}\""));
            }
        }
        let stopping = &service.stopping;
        let (attempt, is_last) = (self.attempt_number(), self.is_last_attempt());
        let may_start = tokio::select! {
            biased;
            may_start = self.admission.admit(&self.intake.service.client, self.receipt, attempt, is_last) => may_start,
            _ = &mut loss => return Outcome::GIVEN_BACK,
            () = stopping.cancelled() => return Outcome::GIVEN_BACK,
        };
        if !may_start {
            return Outcome::WaitsForSuspect;
        }
        if stopping.is_cancelled() {
            return Outcome::GIVEN_BACK;
        }
        let attempt = self.new_attempt(handler);
        let outcome = self.run_handler(handler, &attempt, body, loss).await;
        attempt.cache_steps(&outcome);
        self.emitter = attempt.emitter.get().cloned();
        self.log = attempt.log.as_ref().map(Tail::text).unwrap_or_default();
        outcome
    }

    fn new_attempt(&self, handler: &Handler) -> Arc<Attempt> {
        let service = &self.intake.service;
        Arc::new(Attempt {
            host: service.host.clone(),
            client: service.client_of_handlers.clone(),
            delivery: self.receipt.clone(),
            visibility_ms: self.visibility_ms,
            calls_lost_before: service.client_of_handlers.calls_lost_to_outages(),
            headers: self.delivery.headers().to_vec(),
            number: self.attempt_number(),
            is_last: self.is_last_attempt(),
            attempts_max: self.attempts_max().saturating_sub(self.terms.excused),
            retries: self.retries(),
            keep_ms: ms(handler.task.keep),
            stop: Default::default(),
            timer: Default::default(),
            steps: Default::default(),
            emitter: Default::default(),
            saves: Default::default(),
            has_read_progress: Default::default(),
            log: handler.task.logs.unwrap_or(service.logs).then(Tail::default),
            panic_location: Default::default(),
        })
    }

    async fn run_handler(
        &mut self,
        handler: &Arc<Handler>,
        attempt: &Arc<Attempt>,
        body: Body,
        mut loss: Loss<'_>,
    ) -> Outcome {
        let service = &self.intake.service;
        let (task, queue, id) = (handler.task.name, &self.receipt.queue, self.delivery.id);
        let _listed = service.presence.list(self.receipt, task);
        let span = tracing::info_span!("job", task, queue, id, attempt = attempt.number);
        let keeps_result = self.destination() != Destination::Nowhere;
        let running = handler.clone().run(body, attempt.clone(), keeps_result).instrument(span);
        let began = handler.task.timeout.map(|_| service.elections.begin_attempt(queue));
        let start = Arc::new(Start::default());
        let mut running = service.runtime_of_handlers.spawn({
            let start = start.clone();
            async move { if start.begin() { running.await } else { Outcome::GIVEN_BACK } }
        });

        let grace_over = async {
            service.stopping.cancelled().await;
            // Only a handler that has begun has a grace period.
            if !start.prevent() {
                service.grace_over.cancelled().await;
            }
        };
        let interruption = tokio::select! {
            biased;
            ended = &mut running => return outcome_of(ended, attempt),
            why = &mut loss => Interruption::Lost(why),
            limit = start.elapsed(&attempt.timer, handler.task.timeout) => Interruption::Timeout(limit),
            () = grace_over => Interruption::GraceOver,
        };
        if start.prevent() {
            return Outcome::GIVEN_BACK;
        }
        if let Interruption::Lost(reason) = &interruption {
            tracing::warn!(task, queue, job = id, reason, "the worker stops a handler");
        }
        self.timed_out_start = began.filter(|_| matches!(interruption, Interruption::Timeout(_)));
        attempt.stop.request(interruption.reason());
        let mut cleaning_up = pin!(self.await_or_drop(running));
        // Polling for a loss is what renews the lease meanwhile.
        let ended = tokio::select! {
            biased;
            ended = &mut cleaning_up => ended,
            _ = loss, if !matches!(interruption, Interruption::Lost(_)) => cleaning_up.await,
        };
        interruption.outcome(ended.map(|ended| outcome_of(ended, attempt)))
    }

    /// Waits for a handler that is told to stop. None if it has not returned in time.
    async fn await_or_drop(&mut self, mut running: JoinHandle<Outcome>) -> Option<Result<Outcome, JoinError>> {
        if let Ok(ended) = timeout(CLEAN_UP_TIME, &mut running).await {
            return Some(ended);
        }
        running.abort();
        match timeout(DROP_TIME, &mut running).await {
            Ok(ended) => ended.ok().map(Ok),
            Err(_) => {
                let (queue, job) = (&self.receipt.queue, self.delivery.id);
                tracing::error!(queue, job, "a handler blocks its thread, and cannot be stopped");
                self.stuck = Some(running);
                None
            }
        }
    }

    /// The log goes together with the outcome, so that both can share a sync. A job does not depend on it.
    async fn report(&self, outcome: Outcome, slot: Option<Slots>) {
        if self.log.is_empty() {
            return self.report_outcome(outcome, slot).await;
        }
        let log = operations::report_log(&self.intake.service.client, self.receipt, &self.log);
        let (_, ()) = Box::pin(futures_util::future::join(log, self.report_outcome(outcome, slot))).await;
    }

    async fn report_outcome(&self, outcome: Outcome, slot: Option<Slots>) {
        match (&outcome, slot) {
            (Outcome::Done(None), Some(slot)) => {
                if !self.intake.acknowledge(self.receipt.clone(), slot).await {
                    self.report_alone(outcome).await;
                }
            }
            (Outcome::Done(Some(result)), Some(slot)) if self.destination() == Destination::Map => {
                let delivery = self.receipt.clone();
                // A map takes a plain acknowledgement for `null`, which saves a request.
                let is_finished = match String::from_utf8_lossy(result) {
                    json if json == "null" => self.intake.acknowledge(delivery, slot).await,
                    json => self.intake.finish_item(delivery, json.into_owned(), slot).await,
                };
                if !is_finished {
                    self.report_alone(outcome).await;
                }
            }
            (Outcome::Done(Some(_)), Some(slot)) => {
                self.intake.store_with_batch(slot, self.report_alone(outcome)).await
            }
            (_, _held_until_reported) => self.report_alone(outcome).await,
        }
    }

    /// Boxed, because every job would otherwise carry the kilobytes of these rarer requests.
    async fn report_alone(&self, outcome: Outcome) {
        if let Outcome::Declined(reason) = &outcome
            && self.intake.service.declines.is_news(reason, clock::now())
        {
            tracing::warn!(queue = self.receipt.queue, job = self.delivery.id, reason, "the worker declines a job");
        }
        let report = Report {
            service: &self.intake.service,
            client: &self.intake.service.client,
            delivery: self.receipt,
            task: self.handler.map_or("", |handler| handler.task.name),
            attempt: self.attempt_number(),
            retries: self.retries(),
            destination: self.destination(),
            admission: &self.admission,
        };
        Box::pin(report.send(outcome)).await;
    }
}

fn outcome_of(ended: Result<Outcome, JoinError>, attempt: &Attempt) -> Outcome {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(outcome) => outcome,
        Err(Ok(payload)) => Outcome::Failed(panics::fault_of(&*payload, attempt)),
        // The runtime of the handlers has shut down.
        Err(Err(_)) => Outcome::GIVEN_BACK,
    }
}

impl Interruption {
    fn reason(&self) -> String {
        match self {
            Self::Timeout(limit) => format!("timeout: the attempt has taken more than {limit:?}"),
            Self::GraceOver => "the worker stops".into(),
            Self::Lost(why) => why.clone(),
        }
    }

    /// How the attempt ends, given the outcome of the handler if that has returned.
    fn outcome(&self, returned: Option<Outcome>) -> Outcome {
        let reason = self.reason();
        match (self, returned) {
            // A reject, snooze or decline by the handler overrides the interruption, and so does the retry of a step.
            (
                _,
                Some(
                    decided @ (Outcome::Rejected(_)
                    | Outcome::Unstored(_)
                    | Outcome::Snoozed(_)
                    | Outcome::RetriesStep(..)
                    | Outcome::Declined(_)
                    | Outcome::WaitsForSuspect),
                ),
            ) => decided,
            // A lost job can still be acknowledged, until another worker has it.
            (Self::GraceOver | Self::Lost(_), Some(done @ Outcome::Done(_))) => done,
            // The job is not at fault. After an outage, the receipt of a lost one is still valid.
            (Self::GraceOver | Self::Lost(_), _) => Outcome::GIVEN_BACK,
            (_, Some(Outcome::Failed(fault))) if fault.reason.contains(&reason) => Outcome::Failed(fault),
            (_, Some(Outcome::Failed(fault))) => {
                Outcome::Failed(Fault { reason: format!("{reason}: {}", fault.reason), ..fault })
            }
            (_, Some(Outcome::Done(_)) | None) => Outcome::Failed(Fault::new(reason)),
        }
    }
}
