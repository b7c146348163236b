//! Waits of clients at the leader: dequeues for messages, acquires for locks, observers for the next holder.

use trine_protocol::queue::Receive;
use trine_protocol::{Error, ErrorCode, Request};

use super::claim::no_messages;
use super::table::LeaderRequest;
use crate::node::{Replica, Step};

/// How much earlier than the request's deadline the wait of a dequeue ends.
const MARGIN_US: u64 = 200_000;

/// How often the time between two sends doubles at most.
const RESEND_DOUBLINGS_MAX: u32 = 2;

/// How long a dequeue may wait for messages; 0 for other requests.
pub(super) fn dequeue_wait_ms(request: &Request) -> u32 {
    request.dequeue().map_or(0, |dequeue| dequeue.wait_ms)
}

/// Whether a request may use its sequence for long, because it waits for a lock.
pub(super) fn waits_for_lock(request: &Request) -> bool {
    matches!(request, Request::Acquire(acquire) if acquire.wait_ms > 0)
}

/// Whether a request needs no sequence. An `OpenSession` creates its session. A request for a message, a holder or
/// the end of a job waits outside the log, and would block a sequence for its whole wait.
pub(super) fn is_sessionless(request: &Request) -> bool {
    matches!(request, Request::OpenSession(_) | Request::Observe(_)) || request.wait_ms() > 0
}

/// How long to wait for an answer before a request is sent again. The time doubles with each send, because a slow
/// leader must not get more to do. A dequeue that waits is sent at even intervals, which tell the leader that it still
/// waits.
pub(super) fn resend_us(sent: &LeaderRequest, shortest_us: u64) -> u64 {
    match dequeue_wait_ms(&sent.request) {
        0 => shortest_us << sent.sends.min(RESEND_DOUBLINGS_MAX),
        _ => shortest_us,
    }
}

/// Caps the wait of a dequeue or a watch, so that its answer comes before this node times the request out.
pub(super) fn cap(request: &mut Request, left_us: u64) {
    let wait_ms = match request {
        Request::Dequeue(dequeue) | Request::Receive(Receive { dequeue, .. }) => &mut dequeue.wait_ms,
        Request::WatchKey(watch) => &mut watch.wait_ms,
        _ => return,
    };
    *wait_ms = u32::try_from(left_us.saturating_sub(MARGIN_US) / 1_000).unwrap_or(u32::MAX).min(*wait_ms);
}

/// Whether the client can continue the wait through another node.
pub(super) fn continues_elsewhere(sent: &LeaderRequest) -> bool {
    sent.waits_at_leader && (!sent.own_session || matches!(sent.request, Request::Observe(_) | Request::ShowJob(_)))
}

impl Replica {
    /// Ends all waits, because this node is about to stop: dequeues with no message, and those that can continue
    /// elsewhere with `StillWaiting`.
    pub(crate) fn end_waits(&mut self, step: &mut Step) {
        for id in self.watches.callers() {
            let what = "this node is about to stop; watch the key at another one";
            self.reply(step, id, Err(Error::new(ErrorCode::ShuttingDown, what)));
        }
        for id in self.requests.table.chosen(continues_elsewhere) {
            let what = "this node is about to stop; send the same (session, sequence) to another one";
            self.reply(step, id, Err(Error::new(ErrorCode::StillWaiting, what)));
        }
        for id in self.requests.table.chosen(|sent| dequeue_wait_ms(&sent.request) > 0) {
            if let Some(none) = self.requests.table.for_leader(id).map(|sent| no_messages(&sent.request)) {
                self.abandon(step, id, Ok(none));
            }
        }
    }
}
