//! Takes the jobs of one queue, and never more than can start at once.
//!
//! There is one slot for each job that may run at a time. A slot is free, or belongs to a request for jobs, or to a job.
//! A job that succeeds hands its slot to a batch of acknowledgements, which takes the next jobs in the same request. So
//! a busy queue needs one request for each batch. That request does not wait: it frees the slots that it cannot fill,
//! and a poll waits with those.
//!
//! A result needs a request of its own. Its job hands its slot to the batch too, and sends the result right before the
//! batch is sent. So both leave in one write, and share a sync of the node's disk. The results of a map's jobs
//! share a request too, which leaves in the same way.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};
use trine_protocol::ErrorCode;
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::operations::{Acks, Queue, Received, ack_all};
use trine_protocol::queue::{ATTEMPTS_DEFAULT, Dequeue, QueueReceipt};

use super::delivery;
use super::handler::Handler;
use super::items::Items;
use super::permissions::{self, RECHECK_AFTER};
use super::service::{CONSUMER, Service};
use super::suspects;
use crate::clock;
use crate::error::Error;
use crate::failure::Outcome;
use crate::host::Load;
use crate::retry::{is_refusal, pause_after};

/// A poll is short, because a drain lets it end. Dropping it could lose an answer, whose jobs would then stay hidden
/// and use up an attempt.
const POLL_WAIT_MS: u32 = 1_000;
/// How long a batch waits for the jobs that still run. That is less than one more request would take.
const LINGER: Duration = Duration::from_millis(1);
/// How long the worker relies on the number of partitions that it has learnt.
const PARTITIONS_KNOWN_FOR: Duration = Duration::from_secs(10);

/// By the name of their task.
pub(super) type Handlers = BTreeMap<&'static str, Arc<Handler>>;
/// One or more slots, which are free again when this is dropped.
pub(super) type Slots = OwnedSemaphorePermit;

pub(super) struct Intake {
    pub(super) service: Arc<Service>,
    pub(super) queue: String,
    pub(super) handlers: Handlers,
    load: Arc<Load>,
    /// The queue with its number of partitions, and since when that is known.
    partitions: Mutex<(Arc<Queue>, Instant)>,
    succeeded: mpsc::UnboundedSender<Succeeded>,
    /// Bounds the jobs that have given up their slots before their results are stored.
    results_without_slot: Semaphore,
}

/// What a job has to know of the request that has brought it.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    /// Its lease counts from here.
    pub(super) at: Instant,
    /// The request has promised to start no last attempt.
    pub(super) holds_back: bool,
}

impl Asked {
    fn now(request: &Dequeue) -> Self {
        Self { at: clock::now(), holds_back: request.holds_back_from > 0 }
    }
}

/// What a batch does for a job.
enum Ending {
    Ack(QueueReceipt),
    /// Gives this result to the job's map.
    Item(QueueReceipt, String),
    /// The job sends its result itself.
    OwnRequest,
}

/// A job that waits for a batch of acknowledgements.
struct Succeeded {
    ending: Ending,
    slot: Slots,
    /// Tells the job that the batch has acknowledged it, or that it is time for its result. Dropped if the batch fails.
    reply: oneshot::Sender<()>,
}

/// The acknowledgements of some jobs, and the slots that their request is to fill.
#[derive(Default)]
struct Batch {
    acks: Acks,
    /// The job of each acknowledgement.
    waiting: Vec<oneshot::Sender<()>>,
    items: Items,
    slots: Option<Slots>,
}

impl Batch {
    /// Lets the jobs that have a result send it, and gathers the rest.
    fn release_results(jobs: Vec<Succeeded>) -> Self {
        let mut batch = Self::default();
        for Succeeded { ending, slot, reply } in jobs {
            match ending {
                Ending::Ack(delivery) => {
                    batch.acks.deliveries.push(delivery);
                    batch.waiting.push(reply);
                }
                Ending::Item(delivery, result) => batch.items.push(delivery, result, reply),
                Ending::OwnRequest => {
                    let _ = reply.send(());
                }
            }
            match &mut batch.slots {
                Some(slots) => slots.merge(slot),
                None => batch.slots = Some(slot),
            }
        }
        batch
    }
}

impl Intake {
    pub(super) fn start(service: Arc<Service>, queue: String, handlers: Handlers) {
        let load = service.host.loads[&queue].clone();
        let (succeeded, to_acknowledge) = mpsc::unbounded_channel();
        let intake = Arc::new(Self {
            service,
            partitions: Mutex::new((Arc::new(Queue::new(&queue)), clock::now())),
            queue,
            handlers,
            succeeded,
            results_without_slot: Semaphore::new(load.concurrency),
            load,
        });
        intake.service.work.spawn(intake.clone().poll_until_stopped());
        // A drain need not wait for this task, because each job waits until its batch is sent.
        tokio::spawn(intake.acknowledge_in_batches(to_acknowledge));
    }

    /// No refusal tells of added partitions, and asking needs the permission `queue:look`. So this starts over with a
    /// new [`Queue`] now and then, which learns the number from its first request.
    fn partitions(&self) -> Arc<Queue> {
        let mut known = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::now();
        if now > known.1 + PARTITIONS_KNOWN_FOR {
            *known = (Arc::new(Queue::new(&self.queue)), now);
        }
        known.0.clone()
    }

    fn request_for(&self, slots: &Slots, wait_ms: u32) -> Dequeue {
        let count_max = slots.num_permits() as u32;
        let holds_back_from = if suspects::is_in_round() { self.lowest_attempt_limit() } else { 0 };
        let (queue, consumer) = (self.queue.clone(), CONSUMER.clone());
        Dequeue { queue, visibility_ms: 0, count_max, wait_ms, consumer, holds_back_from }
    }

    fn lowest_attempt_limit(&self) -> u32 {
        let limits = self.handlers.values().map(|handler| handler.task.retries().max_deliveries);
        limits.min().unwrap_or(ATTEMPTS_DEFAULT)
    }

    async fn poll_until_stopped(self: Arc<Self>) {
        let service = &self.service;
        let free = Arc::new(Semaphore::new(self.load.concurrency));
        let permission = permissions::to_take(&self.queue);
        let mut is_in_outage = false;
        while let Some(Ok(mut slots)) = service.stopping.run_until_cancelled(free.clone().acquire_owned()).await {
            if service.lacks(&permission).await || service.stopping.is_cancelled() {
                service.stopping.run_until_cancelled(sleep(RECHECK_AFTER)).await;
                continue;
            }
            let more = free.available_permits().min(BATCH_MAX as usize - 1);
            if let Ok(more) = free.clone().try_acquire_many_owned(more as u32) {
                slots.merge(more);
            }
            let request = self.request_for(&slots, POLL_WAIT_MS);
            let asked = Asked::now(&request);
            match self.partitions().receive(&service.client, &request).await {
                Ok(received) => {
                    is_in_outage = false;
                    self.start_jobs(received, slots, asked);
                }
                Err(error) => {
                    let Some(pause) = self.pause_after_failed_poll(&error).await else {
                        return service.stop_with(error.into());
                    };
                    if !is_in_outage {
                        tracing::warn!(queue = self.queue, %error, "the worker cannot take jobs, and keeps trying");
                    }
                    is_in_outage = true;
                    service.stopping.run_until_cancelled(sleep(pause)).await;
                }
            }
        }
    }

    /// None if the error ends the worker.
    async fn pause_after_failed_poll(&self, error: &trine_protocol::Error) -> Option<Duration> {
        // The other queues may still be permitted. Nor do all nodes get a new access file at the same moment.
        if error.code == ErrorCode::Forbidden {
            self.service.check_permissions().await;
            return self.service.permissions.can_be_checked().then_some(RECHECK_AFTER);
        }
        // The number of partitions may be changing.
        (!is_refusal(error) || error.code == ErrorCode::QueuePartitioned).then(|| pause_after(error))
    }

    /// Gives a slot to each job, and frees the rest.
    fn start_jobs(self: &Arc<Self>, received: Received, mut slots: Slots, asked: Asked) {
        for delivery in received.deliveries {
            let slot = slots.split(1).expect("a node delivers no more jobs than it is asked for");
            self.load.running.fetch_add(1, Relaxed);
            self.service.work.spawn(delivery::work(self.clone(), received.queue.clone(), delivery, slot, asked));
        }
    }

    /// Notes that a job has its outcome. If it goes on to a batch, it must do so without a pause.
    pub(super) fn note_ended(&self) {
        self.load.running.fetch_sub(1, Relaxed);
    }

    /// Acknowledges a job with the next batch. Returns whether that has worked: a batch is not repeated.
    pub(super) async fn acknowledge(&self, delivery: QueueReceipt, slot: Slots) -> bool {
        self.join_batch(Ending::Ack(delivery), slot).await
    }

    /// The same for a job of a map, with its result.
    pub(super) async fn finish_item(&self, delivery: QueueReceipt, result: String, slot: Slots) -> bool {
        self.join_batch(Ending::Item(delivery, result), slot).await
    }

    /// Runs `store` right before the next batch, which fills the slot. If too many results are under way, it runs at
    /// once and keeps the slot.
    pub(super) async fn store_with_batch(&self, slot: Slots, store: impl Future<Output = ()>) {
        let room = self.results_without_slot.try_acquire();
        if room.is_ok() {
            self.join_batch(Ending::OwnRequest, slot).await;
        }
        store.await;
    }

    async fn join_batch(&self, ending: Ending, slot: Slots) -> bool {
        let (reply, answer) = oneshot::channel();
        let _ = self.succeeded.send(Succeeded { ending, slot, reply });
        answer.await.is_ok()
    }

    async fn acknowledge_in_batches(self: Arc<Self>, mut succeeded: mpsc::UnboundedReceiver<Succeeded>) {
        // With more batches at a time than the slots need, small ones would never merge again.
        let in_flight = Arc::new(Semaphore::new(self.load.concurrency.div_ceil(BATCH_MAX as usize)));
        while let Some(first) = succeeded.recv().await {
            let turn = in_flight.clone().acquire_owned().await;
            let mut batch = vec![first];
            // Short jobs that have started together can end in one batch.
            let linger_end = clock::now() + LINGER;
            while batch.len() < BATCH_MAX as usize && (!succeeded.is_empty() || self.load.running.load(Relaxed) > 0) {
                let room = BATCH_MAX as usize - batch.len();
                if timeout_at(linger_end, succeeded.recv_many(&mut batch, room)).await.is_err() {
                    break;
                }
            }
            // This thread runs tasks in the order in which they wake: the results, the batch, and then the writer.
            let Batch { acks, waiting, items, slots } = Batch::release_results(batch);
            let intake = self.clone();
            // A drain has to wait for the answer, whose jobs would otherwise stay hidden and use up an attempt.
            self.service.work.spawn(async move {
                let finishing = items.finish(&intake.service.client);
                tokio::join!(biased; finishing, intake.acknowledge_and_take(acks, waiting, slots));
                drop(turn);
            });
        }
    }

    /// Acknowledges jobs, and fills their slots with new ones unless the worker stops.
    async fn acknowledge_and_take(
        self: &Arc<Self>,
        acks: Acks,
        waiting: Vec<oneshot::Sender<()>>,
        slots: Option<Slots>,
    ) {
        let client = &self.service.client;
        let results = match slots.filter(|_| !self.service.stopping.is_cancelled()) {
            None => ack_all(client, &acks).await,
            Some(slots) => {
                let request = self.request_for(&slots, 0);
                let asked = Asked::now(&request);
                let answer = self.partitions().ack_and_receive(client, &acks, &request).await;
                answer.map(|(results, received)| {
                    self.start_jobs(received, slots, asked);
                    results
                })
            }
        };
        for (result, acknowledged) in results.unwrap_or_default().into_iter().zip(waiting) {
            if result.is_ok() {
                let _ = acknowledged.send(());
            }
        }
    }

    /// Keeps the slot of a handler that cannot be dropped, until it yields its thread. The worker stops if such handlers
    /// have all slots of a queue, or all threads of their runtime.
    pub(super) async fn keep_slot_of_stuck(self: Arc<Self>, handler: JoinHandle<Outcome>, _slot: Slots) {
        let service = &self.service;
        let of_queue = self.load.stuck.fetch_add(1, Relaxed) + 1;
        let of_worker = service.stuck.fetch_add(1, Relaxed) + 1;
        let is_used_up =
            of_queue >= self.load.concurrency || of_worker >= service.runtime_of_handlers.metrics().num_workers();
        if is_used_up && !service.stopping.is_cancelled() {
            service.stop_with(Error::Stuck { handlers: of_worker });
        }
        let _ = handler.await;
        self.load.stuck.fetch_sub(1, Relaxed);
        service.stuck.fetch_sub(1, Relaxed);
    }
}
