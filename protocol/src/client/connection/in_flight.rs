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
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::client::clock;
use crate::client::health::Health;
use crate::client::mutex::Mutex;
use crate::command::{Command, Request, Response, Service};
use crate::error::{Error, ErrorCode};
use crate::frame::Frame;
use crate::limits::DEADLINE_MS_MAX;
use crate::queue::Pushed;
use crate::small_code::SharedSort;

use super::backlog::{Backlog, Outgoing};
use super::pause::PauseDetector;
use super::{Failure, Pushes};

/// Pings and pongs in one batch. Further ones are dropped.
const CONTROLS_MAX: usize = 16;

pub(super) type Outcome = Result<Response, Failure>;
/// A request's slot among all requests in flight, and among those that may take long.
pub(super) type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// State shared by callers and the connection's tasks.
pub(super) struct InFlight {
    /// The slots for requests in flight.
    pub(super) permits: Arc<Semaphore>,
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
    backlog: Backlog,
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
struct Waiting {
    command: Command,
    /// None once the caller has its outcome.
    reply: Option<oneshot::Sender<Outcome>>,
    until: Instant,
    batch: u64,
    /// What it counts in the window of sends.
    cost: usize,
    written_at: Instant,
    permits: Permits,
}

impl Waiting {
    fn tell(&mut self, outcome: Outcome) {
        if let Some(reply) = self.reply.take() {
            drop(reply.send(outcome));
        }
    }
}

impl Requests {
    /// Adds a request that has its slot to the next batch.
    fn write(&mut self, outgoing: Outgoing, request: &Request) {
        let Outgoing { id, mut header, until, given_up_at, cost, permits, reply } = outgoing;
        let written_at = clock::now();
        let remaining_ms = until.saturating_duration_since(written_at).as_millis();
        header.remaining_ms = u32::try_from(remaining_ms).unwrap_or(u32::MAX).clamp(1, DEADLINE_MS_MAX);
        if let Err(error) = Frame::append_full_request(&mut self.unsent, id, &header, request) {
            return drop(reply.send(Err(Failure::Node(error.to_error()))));
        }
        let (command, permits) = (request.command(), permits.expect("it has a slot"));
        let waiting =
            Waiting { command, reply: Some(reply), until: given_up_at, batch: self.batch, cost, written_at, permits };
        self.waiting.insert(id, waiting);
        if cost > 0 {
            self.backlog.note_written(cost, written_at);
        }
    }

    /// Writes requests of the backlog as long as it lets them go and there are slots. Returns whether there was one.
    #[inline]
    fn write_backlog(&mut self, slots: &Arc<Semaphore>) -> bool {
        let unsent_before = self.unsent.len();
        while self.backlog.next().is_some_and(|next| next.take_slot(slots)) {
            let (outgoing, request) = self.backlog.take_next().expect("it is next");
            // A caller that has given up while its request waited here leaves nothing behind.
            if !outgoing.reply.is_closed() {
                self.write(outgoing, &request);
            }
        }
        self.unsent.len() > unsent_before
    }
}

impl Outgoing {
    /// Returns false if it has no slot, and none is free.
    fn take_slot(&mut self, slots: &Arc<Semaphore>) -> bool {
        if self.permits.is_none() {
            self.permits = Arc::clone(slots).try_acquire_owned().ok().map(|permit| (permit, None));
        }
        self.permits.is_some()
    }
}

impl InFlight {
    pub(super) fn new(in_flight_max: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(in_flight_max)),
            requests: Mutex::default(),
            subscribers: Mutex::default(),
            health: OnceLock::new(),
            pauses: Mutex::default(),
            timer_moved: Notify::new(),
            closed: CancellationToken::new(),
            is_closed: AtomicBool::new(false),
        }
    }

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

    pub(super) fn expect_renewals(&self) {
        self.requests.lock().backlog.expect_renewals();
    }

    /// Adds a request to the next batch, or to the backlog.
    pub(super) fn send(&self, mut outgoing: Outgoing, request: &Request) {
        let mut requests = self.requests.lock();
        if let Some(error) = &requests.lost {
            return drop(outgoing.reply.send(Err(not_sent(error))));
        }
        let passes = requests.backlog.lets_pass(outgoing.cost, request) && outgoing.take_slot(&self.permits);
        let due = if passes { outgoing.given_up_at } else { outgoing.until };
        if requests.timer.is_none_or(|timer| due < timer) {
            requests.timer = Some(due);
            self.timer_moved.notify_one();
        }
        if passes {
            requests.write(outgoing, request);
        } else {
            requests.backlog.add(outgoing, request.clone());
            requests.write_backlog(&self.permits);
        }
        wake_writer(requests);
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

    /// Gives a request its answer, and its slot to the next one.
    pub(super) fn answer(&self, id: u64, outcome: impl FnOnce(Command) -> Outcome) {
        let mut requests = self.requests.lock();
        let Some(Waiting { command, reply, cost, written_at, permits, .. }) = requests.waiting.remove(&id) else {
            return;
        };
        drop(permits);
        if cost > 0 {
            requests.backlog.note_answered(cost, written_at, clock::now());
        }
        if requests.write_backlog(&self.permits) {
            wake_writer(requests);
        } else {
            drop(requests);
        }
        if let Some(reply) = reply {
            drop(reply.send(outcome(command)));
        }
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
            for late in requests.backlog.take_where(|outgoing| outgoing.until <= now) {
                let why =
                    "the node has not answered the sends before this one: keep fewer in flight, or allow more time";
                drop(late.reply.send(Err(Failure::NotSent(Error::new(ErrorCode::TooManyInFlight, why)))));
            }
            let in_flight = requests.waiting.values().map(|waiting| waiting.until).filter(|until| *until > now);
            requests.timer = in_flight.chain(requests.backlog.next_deadline()).min();
        }
        let timer = requests.timer;
        if requests.write_backlog(&self.permits) {
            wake_writer(requests);
        }
        timer
    }

    /// Fails every request in flight. Only the first reason counts.
    pub(super) fn close(&self, error: Error) {
        let mut requests = self.requests.lock();
        let error = requests.lost.get_or_insert(error).clone();
        let mut waiting = Vec::from_iter(std::mem::take(&mut requests.waiting));
        let backlog = requests.backlog.take_where(|_| true);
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
        backlog.into_iter().for_each(|outgoing| drop(outgoing.reply.send(Err(not_sent(&error)))));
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

    use super::*;
    use crate::client::connection::backlog::cost_of;
    use crate::lock::{IfToken, Release};
    use crate::queue::Enqueue;

    fn send_request(in_flight: &InFlight, id: u64, seconds: u64, request: &Request) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        let until = clock::now() + Duration::from_secs(seconds);
        let cost = cost_of(request).unwrap_or(0);
        let header = Default::default();
        in_flight.send(Outgoing { id, header, until, given_up_at: until, cost, permits: None, reply }, request);
        outcome
    }

    fn send(in_flight: &InFlight, id: u64, seconds: u64) -> oneshot::Receiver<Outcome> {
        send_request(in_flight, id, seconds, &crate::cluster::Status {}.into())
    }

    /// Four of these fill the connection.
    fn large(if_token: Option<IfToken>) -> Request {
        Enqueue { queue: "q".into(), body: vec![0; 64 * 1024].into(), if_token, ..Enqueue::default() }.into()
    }

    /// The ids of the requests in the next batch.
    fn written(in_flight: &InFlight) -> Vec<u64> {
        let mut batch = Vec::new();
        in_flight.take_batch(&mut batch);
        let (mut ids, mut rest) = (Vec::new(), &batch[..]);
        while let Some((length, frame)) = rest.split_first_chunk::<4>() {
            ids.push(u64::from_be_bytes(frame[1..9].try_into().unwrap()));
            rest = &frame[u32::from_be_bytes(*length) as usize..];
        }
        ids
    }

    fn refuse(in_flight: &InFlight, id: u64) {
        in_flight.answer(id, |_| Err(Failure::Node(Error::new(ErrorCode::QueueFull, ""))));
    }

    #[tokio::test]
    async fn other_requests_pass_a_backlog_of_sends_which_keeps_its_order() {
        let in_flight = InFlight::new(100);
        let _callers = Vec::from_iter((1..=6).map(|id| send_request(&in_flight, id, 5, &large(None))));
        let _renewal = send(&in_flight, 7, 5);
        assert_eq!(written(&in_flight), [1, 2, 3, 4, 7]);
        refuse(&in_flight, 2);
        assert_eq!(written(&in_flight), [5, 6], "a quick answer also widens the window");
    }

    #[tokio::test]
    async fn only_a_request_that_names_a_sends_token_takes_that_send_along() {
        let in_flight = InFlight::new(100);
        let token = |id| (id == 6).then(|| IfToken { lock: "l".into(), token: 9 });
        let _callers = Vec::from_iter((1..=7).map(|id| send_request(&in_flight, id, 5, &large(token(id)))));
        let release = |token| Release { lock: "l".into(), token, ..Release::default() }.into();
        let _of_another_grant = send_request(&in_flight, 8, 5, &release(3));
        assert_eq!(written(&in_flight), [1, 2, 3, 4, 8]);
        let _of_its_grant = send_request(&in_flight, 9, 5, &release(9));
        assert_eq!(written(&in_flight), [5, 6, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_send_whose_time_ends_in_the_backlog_is_never_written() {
        let in_flight = InFlight::new(100);
        let _callers = Vec::from_iter((1..=4).map(|id| send_request(&in_flight, id, 5, &large(None))));
        let late = send_request(&in_flight, 5, 1, &large(None));
        in_flight.expire_at(clock::now() + Duration::from_secs(1));
        assert!(matches!(late.await, Ok(Err(Failure::NotSent(_)))));
        refuse(&in_flight, 1);
        assert_eq!(written(&in_flight), [1, 2, 3, 4]);
    }

    #[tokio::test]
    async fn what_counts_as_not_sent_never_reaches_the_writer() {
        let in_flight = InFlight::new(100);
        let taken = send(&in_flight, 1, 5);
        in_flight.take_batch(&mut Vec::new());
        let left = send(&in_flight, 2, 5);
        in_flight.close(Error::new(ErrorCode::OutcomeUnknown, "lost"));
        assert!(matches!(taken.await, Ok(Err(Failure::CutOff(_)))));
        assert!(matches!(left.await, Ok(Err(Failure::NotSent(_)))));
        assert!(matches!(send(&in_flight, 3, 5).await, Ok(Err(Failure::NotSent(_)))));
        let mut batch = Vec::new();
        in_flight.take_batch(&mut batch);
        assert!(batch.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn each_request_expires_at_its_own_time_and_keeps_its_slot() {
        let in_flight = Arc::new(InFlight::new(100));
        let shared = in_flight.clone();
        tokio::spawn(async move { shared.expire().await });
        let started = clock::now();
        let late = send(&in_flight, 1, 30);
        tokio::task::yield_now().await;
        for (outcome, seconds) in [(send(&in_flight, 2, 2), 2), (late, 30)] {
            assert_eq!(outcome.await.unwrap().unwrap_err().into_error().code, ErrorCode::DeadlineExceeded);
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
        assert!(send(&in_flight, 3, 1).await.unwrap().is_err(), "the timer starts again");
        assert!(in_flight.requests.lock().waiting.contains_key(&1), "the node still counts it");
    }
}
