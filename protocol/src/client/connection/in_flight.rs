//! The requests of one connection that have no answer yet, and the bytes of those that are not written yet.
//!
//! Callers encode their requests into one buffer, and the writer task takes all of it as a *batch*. When the connection ends, the
//! requests of the batch that was not taken were certainly not sent, and all others may have been.
//!
//! One timer serves all requests ([`InFlight::expire`]). It is moved only for a request that is due before all others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

use foldhash::HashMap;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::client::clock;
use crate::client::health::Health;
use crate::client::mutex::Mutex;
use crate::command::{Command, Request, Response, Service};
use crate::error::{Error, ErrorCode};
use crate::frame::Frame;
use crate::handshake::offers::FullHeader;
use crate::queue::Pushed;
use crate::small_code::SharedSort;

use super::pause::PauseDetector;
use super::{Failure, Pushes};

/// Pings and pongs in one batch. Further ones are dropped.
const CONTROLS_MAX: usize = 16;

type Outcome = Result<Response, Failure>;
/// A request's slot among all requests in flight, and among those that may take long.
pub(super) type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// State shared by callers and the connection's tasks.
#[derive(Default)]
pub(super) struct InFlight {
    requests: Mutex<Requests>,
    /// The receiver of each subscription's deliveries. Credit limits how many can pile up.
    pub(super) subscribers: Mutex<HashMap<u64, Pushes>>,
    /// Learns of the node's silence before any caller does.
    pub(super) health: OnceLock<Arc<Health>>,
    pub(super) pauses: Mutex<PauseDetector>,
    timer_moved: Notify,
    pub(super) closed: CancellationToken,
    /// The same as `closed`, for every request to read without a lock.
    is_closed: AtomicBool,
}

#[derive(Default)]
struct Requests {
    waiting: HashMap<u64, Waiting>,
    /// The frames of the next batch. The permits bound their number.
    unsent: Vec<u8>,
    unsent_controls: usize,
    /// The number of the next batch.
    batch: u64,
    writer: Option<Waker>,
    /// No caller gives up before this time.
    timer: Option<Instant>,
    lost: Option<Error>,
}

/// A request that waits for its answer. The permits are returned when the answer arrives, even if the caller has given up.
pub(super) struct Waiting {
    pub(super) command: Command,
    /// None once the caller has its outcome.
    reply: Option<oneshot::Sender<Outcome>>,
    until: Instant,
    batch: u64,
    permits: Permits,
}

impl Waiting {
    pub(super) fn tell(&mut self, outcome: Outcome) {
        if let Some(reply) = self.reply.take() {
            drop(reply.send(outcome));
        }
    }
}

impl InFlight {
    /// Passes deliveries to their subscription. If it is gone, the deliveries time out and return to the queue.
    pub(super) fn pushed(&self, pushed: Pushed) {
        let mut subscribers = self.subscribers.lock();
        let Some(subscriber) = subscribers.get(&pushed.subscription) else { return };
        let ended = pushed.error.is_some();
        let _ = subscriber.send(pushed.error.map_or(Ok(pushed.deliveries), Err));
        if ended {
            subscribers.remove(&pushed.subscription);
        }
    }

    /// Ends every subscription with this error.
    pub(super) fn end_subscriptions(&self, error: &Error) {
        for subscriber in std::mem::take(&mut *self.subscribers.lock()).into_values() {
            let _ = subscriber.send(Err(error.clone()));
        }
    }

    /// Adds a request to the next batch. Its outcome comes at `until` at the latest.
    pub(super) fn send(
        &self,
        id: u64,
        header: &FullHeader,
        request: &Request,
        until: Instant,
        permits: Permits,
    ) -> Result<oneshot::Receiver<Outcome>, Failure> {
        let (reply, outcome) = oneshot::channel();
        let mut requests = self.requests.lock();
        if let Some(error) = &requests.lost {
            return Err(not_sent(error));
        }
        Frame::append_full_request(&mut requests.unsent, id, header, request)
            .map_err(|error| Failure::Node(error.to_error()))?;
        let waiting = Waiting { command: request.command(), reply: Some(reply), until, batch: requests.batch, permits };
        requests.waiting.insert(id, waiting);
        if requests.timer.is_none_or(|timer| until < timer) {
            requests.timer = Some(until);
            self.timer_moved.notify_one();
        }
        wake_writer(requests);
        Ok(outcome)
    }

    /// Adds a ping or a pong to the next batch.
    pub(super) fn send_control(&self, frame: &Frame) {
        let mut requests = self.requests.lock();
        if requests.unsent_controls < CONTROLS_MAX && frame.append_to(&mut requests.unsent).is_ok() {
            requests.unsent_controls += 1;
            wake_writer(requests);
        }
    }

    /// Ready if there is something to write, with the number of requests in flight.
    pub(super) fn poll_unsent(&self, context: &Context<'_>) -> Poll<usize> {
        let mut requests = self.requests.lock();
        if requests.unsent.is_empty() {
            requests.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(requests.waiting.len())
    }

    /// Takes the next batch in exchange for an empty buffer. From now on its requests may have been sent.
    pub(super) fn take_batch(&self, buffer: &mut Vec<u8>) {
        let mut requests = self.requests.lock();
        std::mem::swap(&mut requests.unsent, buffer);
        requests.unsent_controls = 0;
        requests.batch += 1;
    }

    pub(super) fn remove(&self, id: u64) -> Option<Waiting> {
        self.requests.lock().waiting.remove(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.lock().waiting.is_empty()
    }

    /// Whether a queue command has no answer yet, apart from those that wait for an event.
    pub(super) fn has_queue_commands(&self) -> bool {
        self.requests.lock().waiting.values().any(|waiting| {
            let (_, long_permit) = &waiting.permits;
            waiting.command.service() == Service::Queue && long_permit.is_none()
        })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Acquire)
    }

    /// Tells the callers whose time is up, for ever.
    pub(super) async fn expire(&self) {
        loop {
            match self.expire_at(clock::now()) {
                Some(next) => drop(timeout_at(next, self.timer_moved.notified()).await),
                None => self.timer_moved.notified().await,
            }
        }
    }

    /// Returns when to check again.
    fn expire_at(&self, now: Instant) -> Option<Instant> {
        let mut requests = self.requests.lock();
        if requests.timer.is_some_and(|timer| timer <= now) {
            for waiting in
                requests.waiting.values_mut().filter(|waiting| waiting.until <= now && waiting.reply.is_some())
            {
                waiting.tell(Err(Failure::CutOff(Error::new(ErrorCode::DeadlineExceeded, "no answer came in time"))));
            }
            requests.timer = requests.waiting.values().map(|waiting| waiting.until).filter(|until| *until > now).min();
        }
        requests.timer
    }

    /// Fails every request in flight. Only the first reason counts.
    pub(super) fn close(&self, error: Error) {
        let mut requests = self.requests.lock();
        let error = requests.lost.get_or_insert(error).clone();
        let mut waiting = Vec::from_iter(std::mem::take(&mut requests.waiting));
        let unsent = requests.batch;
        requests.unsent = Vec::new();
        self.is_closed.store(true, Ordering::Release);
        drop(requests);
        self.closed.cancel();
        self.subscribers.lock().clear();
        // The callers retry in the order in which they hear of it, and that has to be the order of their requests.
        waiting.shared_sort_by_key(|(id, _)| *id);
        for (_, mut waiting) in waiting {
            waiting.tell(Err(if waiting.batch == unsent { not_sent(&error) } else { Failure::CutOff(error.clone()) }));
        }
    }
}

fn wake_writer(mut requests: MutexGuard<'_, Requests>) {
    let writer = requests.writer.take();
    drop(requests);
    writer.into_iter().for_each(Waker::wake);
}

/// Turns the reason of the loss into the failure of a request that was not sent.
fn not_sent(lost: &Error) -> Failure {
    Failure::NotSent(Error::new(ErrorCode::Unreachable, lost.message.clone()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::Semaphore;

    use super::*;

    fn send(in_flight: &InFlight, id: u64, seconds: u64) -> Result<oneshot::Receiver<Outcome>, Failure> {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let until = clock::now() + Duration::from_secs(seconds);
        in_flight.send(id, &FullHeader::default(), &crate::cluster::Status {}.into(), until, (permit, None))
    }

    #[tokio::test]
    async fn what_counts_as_not_sent_never_reaches_the_writer() {
        let in_flight = InFlight::default();
        let taken = send(&in_flight, 1, 5).unwrap();
        in_flight.take_batch(&mut Vec::new());
        let left = send(&in_flight, 2, 5).unwrap();
        in_flight.close(Error::new(ErrorCode::OutcomeUnknown, "lost"));
        assert!(matches!(taken.await, Ok(Err(Failure::CutOff(_)))));
        assert!(matches!(left.await, Ok(Err(Failure::NotSent(_)))));
        assert!(matches!(send(&in_flight, 3, 5), Err(Failure::NotSent(_))));
        let mut batch = Vec::new();
        in_flight.take_batch(&mut batch);
        assert!(batch.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn each_request_expires_at_its_own_time_and_keeps_its_slot() {
        let in_flight = Arc::new(InFlight::default());
        let shared = in_flight.clone();
        tokio::spawn(async move { shared.expire().await });
        let started = clock::now();
        let late = send(&in_flight, 1, 30).unwrap();
        tokio::task::yield_now().await;
        for (outcome, seconds) in [(send(&in_flight, 2, 2).unwrap(), 2), (late, 30)] {
            assert_eq!(outcome.await.unwrap().unwrap_err().into_error().code, ErrorCode::DeadlineExceeded);
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
        assert!(send(&in_flight, 3, 1).unwrap().await.unwrap().is_err(), "the timer starts again");
        assert!(in_flight.remove(1).is_some(), "the node still counts it");
    }
}
