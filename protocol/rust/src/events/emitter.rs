//! Buffers the events of one delivery, and sends them in order.
//!
//! One request is in flight at a time, and the next one takes all that has gathered meanwhile. So a single event leaves
//! at once, and a burst needs few commits. The requests run on the worker's own thread, and therefore go on while the
//! handler blocks, and after it was dropped.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use trine_protocol::Error;
use trine_protocol::limits::{LIST_MAX, VALUE_BYTES_MAX};
use trine_protocol::operations::{Call, ask};
use trine_protocol::queue::{EmitEvents, NewEvent, QueueReceipt};

use crate::failure::{Fault, Outcome};
use crate::retry::{is_void, until_answered};

const BUFFER_EVENTS_MAX: usize = 4_096;
const BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) struct Emitter {
    node: Box<dyn Call + Send>,
    runtime: Handle,
    delivery: QueueReceipt,
    keep_ms: u64,
    buffer: Mutex<Buffer>,
    answered: Notify,
}

#[derive(Default)]
struct Buffer {
    /// The events that are not known to be stored, with those in flight. A task sends them whenever there are any.
    events: VecDeque<NewEvent>,
    /// The size of their values.
    bytes: usize,
    /// How many events of this delivery are stored.
    stored: u64,
    /// Why the cluster takes no more events of this delivery.
    refusal: Option<Error>,
}

impl Buffer {
    fn next_batch(&self) -> Vec<NewEvent> {
        let mut bytes = 0;
        let fits = |event: &&NewEvent| {
            bytes += event.value.len();
            bytes <= VALUE_BYTES_MAX
        };
        self.events.iter().take(LIST_MAX).take_while(fits).cloned().collect()
    }

    fn note_answer(&mut self, answer: Result<usize, Error>) {
        match answer {
            Ok(count) => {
                self.bytes -= self.events.drain(..count).map(|event| event.value.len()).sum::<usize>();
                self.stored += count as u64;
            }
            Err(error) => {
                let message = format!("the job's events are not stored: {}", error.message);
                (self.events, self.bytes) = (VecDeque::new(), 0);
                self.refusal = Some(Error { message, ..error });
            }
        }
    }
}

impl Emitter {
    pub(super) fn new(node: Box<dyn Call + Send>, runtime: Handle, delivery: QueueReceipt, keep_ms: u64) -> Arc<Self> {
        Arc::new(Self { node, runtime, delivery, keep_ms, buffer: Mutex::default(), answered: Notify::new() })
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if the cluster has refused events.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.buffer().refusal.clone().map_or(Ok(()), Err)
    }

    /// Adds an event, whose value has at most [`VALUE_BYTES_MAX`] bytes.
    pub(crate) fn push(self: &Arc<Self>, event: NewEvent) {
        let mut buffer = self.buffer();
        if buffer.refusal.is_some() {
            return;
        }
        let was_idle = buffer.events.is_empty();
        buffer.bytes += event.value.len();
        buffer.events.push_back(event);
        drop(buffer);
        if was_idle {
            self.runtime.spawn(self.clone().send_until_empty());
        }
    }

    pub(super) async fn until_room(&self) -> Result<(), Error> {
        self.until(|buffer| buffer.events.len() < BUFFER_EVENTS_MAX && buffer.bytes < BUFFER_BYTES_MAX).await
    }

    /// Waits for the events so far. Those that other branches add meanwhile do not prolong the wait.
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        let emitted = {
            let buffer = self.buffer();
            buffer.stored + buffer.events.len() as u64
        };
        self.until(|buffer| buffer.stored >= emitted).await
    }

    /// Flushes at the end of the attempt, and returns what to report in place of this outcome.
    pub(crate) async fn finish(&self, outcome: Outcome) -> Outcome {
        let Err(error) = self.flush().await else { return outcome };
        match outcome {
            Outcome::Done(_) | Outcome::Snoozed(_) if is_void(&error) => Outcome::GIVEN_BACK,
            Outcome::Done(_) | Outcome::Snoozed(_) => Outcome::Failed(Fault::new(error.to_string())),
            _ => outcome,
        }
    }

    async fn until(&self, holds: impl Fn(&Buffer) -> bool) -> Result<(), Error> {
        loop {
            let answered = self.answered.notified();
            {
                let buffer = self.buffer();
                if let Some(refusal) = &buffer.refusal {
                    return Err(refusal.clone());
                }
                if holds(&buffer) {
                    return Ok(());
                }
            }
            answered.await;
        }
    }

    async fn send_until_empty(self: Arc<Self>) {
        let mut has_more = true;
        while has_more {
            let answer = self.send_batch().await;
            let mut buffer = self.buffer();
            buffer.note_answer(answer);
            has_more = !buffer.events.is_empty();
            self.answered.notify_waiters();
        }
    }

    /// Sends the oldest events until a node has stored or refused them. Returns their number.
    async fn send_batch(&self) -> Result<usize, Error> {
        let mut request = EmitEvents::new(&self.delivery.queue, self.delivery.receipt, self.buffer().next_batch());
        request.emitted = Some(self.buffer().stored);
        request.keep_ms = self.keep_ms;
        until_answered(|| ask(&*self.node, request.clone())).await?;
        Ok(request.events.len())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use tokio::sync::{mpsc, oneshot};
    use trine_protocol::queue::{EventsEmitted, Receipt};
    use trine_protocol::{ErrorCode, Request, Response};

    use super::*;

    type Asked = (Request, oneshot::Sender<Result<Response, Error>>);

    /// Passes each request on to the test, which plays the node.
    struct Relay(mpsc::UnboundedSender<Asked>);

    impl Call for Relay {
        fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
            let (reply, answer) = oneshot::channel();
            self.0.send((request, reply)).unwrap();
            Box::pin(async { answer.await.unwrap() })
        }
    }

    struct Node(mpsc::UnboundedReceiver<Asked>);

    impl Node {
        /// Answers the next request. Returns its `emitted`, and the number of its events.
        async fn answer(&mut self, error: Option<ErrorCode>) -> (u64, usize) {
            let (request, reply) = self.0.recv().await.unwrap();
            request.check().unwrap();
            let Request::EmitEvents(emit) = request else { panic!("{request:?}") };
            let stored = Ok(Response::EmitEvents(EventsEmitted::new(0)));
            reply.send(error.map_or(stored, |code| Err(Error::new(code, "no")))).unwrap();
            (emit.emitted.unwrap(), emit.events.len())
        }
    }

    fn emitter_with(count: usize, bytes_each: usize) -> (Arc<Emitter>, Node) {
        let (relay, requests) = mpsc::unbounded_channel();
        let delivery = QueueReceipt { queue: "tasks".into(), receipt: Receipt { id: 1, token: 1 } };
        let emitter = Emitter::new(Box::new(Relay(relay)), Handle::current(), delivery, 0);
        for _ in 0..count {
            assert_eq!(emitter.until_room().now_or_never(), Some(Ok(())));
            emitter.push(NewEvent { step: String::new(), value: "1".repeat(bytes_each) });
        }
        (emitter, Node(requests))
    }

    #[tokio::test]
    async fn a_full_buffer_waits_for_the_next_answer() {
        for (count, bytes_each, batch) in [(BUFFER_EVENTS_MAX, 1, LIST_MAX), (8, BUFFER_BYTES_MAX / 8, 2)] {
            let (emitter, mut node) = emitter_with(count, bytes_each);
            let mut room = pin!(emitter.until_room());
            assert_eq!(room.as_mut().now_or_never(), None);
            assert_eq!(node.answer(None).await, (0, batch));
            assert_eq!(room.await, Ok(()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_repeated_with_its_count_until_it_is_stored() {
        let (emitter, mut node) = emitter_with(LIST_MAX + 3, 1);
        assert_eq!(node.answer(None).await, (0, LIST_MAX));
        for error in [ErrorCode::OutcomeUnknown, ErrorCode::NoLeader, ErrorCode::Overloaded] {
            assert_eq!(node.answer(Some(error)).await, (LIST_MAX as u64, 3));
        }
        assert_eq!(emitter.flush().now_or_never(), None);
        assert_eq!(node.answer(None).await, (LIST_MAX as u64, 3));
        assert_eq!(emitter.flush().await, Ok(()));
    }

    async fn reported(outcome: Outcome, error: ErrorCode) -> Outcome {
        let (emitter, mut node) = emitter_with(BUFFER_EVENTS_MAX, 1);
        let (outcome, _) = tokio::join!(emitter.finish(outcome), node.answer(Some(error)));
        assert_eq!(emitter.until_room().await.unwrap_err().code, error);
        assert!(emitter.buffer().events.is_empty());
        outcome
    }

    #[tokio::test]
    async fn a_job_whose_events_are_refused_is_not_acknowledged() {
        let forbidden = reported(Outcome::Done(None), ErrorCode::Forbidden).await;
        assert!(matches!(&forbidden, Outcome::Failed(fault) if fault.reason.contains("events")), "{forbidden:?}");
        let lost = reported(Outcome::Done(None), ErrorCode::NotInFlight).await;
        assert!(matches!(lost, Outcome::Snoozed(Duration::ZERO)), "{lost:?}");
    }

    #[tokio::test]
    async fn a_full_quota_fails_the_attempt_and_does_not_reject_the_job() {
        let outcome = reported(Outcome::Snoozed(Duration::from_secs(7)), ErrorCode::TooLarge).await;
        assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    }
}
