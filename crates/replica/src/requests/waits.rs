//! Waits of clients at the leader: dequeues for messages, acquires for locks, observers for the next holder.
//!
//! A command travels in a session: that of its client, or, if the client has none (as over REST), one of this node's
//! *own*. That decides what can become of a wait when this node stops or dies. A client with a session repeats its
//! command at another node, and keeps its position in the line. A wait in the node's own session ends with the node.

use trine_lock::{ALIVE_MS_MAX, ALIVE_MS_MIN};
use trine_primitives::refusal::invalid;
use trine_protocol::lock::{Acquire, AcquireInLine, Cancel};
use trine_protocol::queue::Receive;
use trine_protocol::{Error, ErrorCode, Request};

use crate::claim::{cancellation, no_messages};
use crate::group::Group;
use crate::handoff::{RequestTask, ToRequests};
use crate::requests::Requests;
use crate::requests::table::LeaderRequest;
use crate::setup::OBSERVE_AGAIN_US;
use crate::step::Step;

/// How much earlier than the request's deadline the wait of a dequeue ends.
const MARGIN_US: u64 = 200_000;

/// How much earlier than its deadline a wait without a client's session ends, in milliseconds, so that the answer
/// arrives in time.
const WAY_MS: u32 = 500;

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
    // `wait_ms` is 0 for an acquire, whose wait is in the log.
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
pub(crate) fn cap_wait(request: &mut Request, left_us: u64) {
    let wait_ms = match request {
        Request::Dequeue(dequeue) | Request::Receive(Receive { dequeue, .. }) => &mut dequeue.wait_ms,
        Request::WatchKey(watch) => &mut watch.wait_ms,
        _ => return,
    };
    let available_ms = left_us.saturating_sub(MARGIN_US) / 1_000;
    let wait_ms_max = u32::try_from(available_ms).unwrap_or(u32::MAX);
    *wait_ms = wait_ms_max.min(*wait_ms);
}

/// Whether the client can continue the wait through another node.
pub(super) fn continues_elsewhere(sent: &LeaderRequest) -> bool {
    // These only read, so anyone can ask again without a session.
    let is_read = matches!(
        sent.request,
        Request::Observe(_) | Request::ShowJob(_) | Request::ReadJobValue(_) | Request::ReadEvents(_)
    );
    sent.waits_at_leader && (!sent.own_session || is_read)
}

/// Replaces an `AcquireInLine` by its acquire, so that the table has one kind of them. Returns its `keep_ms`.
pub(super) fn unwrap_acquire(request: &mut Request) -> Option<u32> {
    let Request::AcquireInLine(in_line) = request else { return None };
    let keep_ms = in_line.keep_ms;
    *request = std::mem::take(&mut *in_line.acquire).into();
    Some(keep_ms)
}

/// A request in the form that the leader gets. Only an acquire has more than one form.
///
/// The log does not show when a node dies, so a lock must not simply go to a waiter in a node's own session. Such a
/// waiter is sent as an `AcquireInLine`. It gets the lock only when it is sent once more in its turn, which shows that
/// its client is still there (see `confirm` in the crate of the lock). A client can also choose that form, with a
/// `keep_ms` for which its position in the line outlasts the wait.
///
/// | an acquire in that form | is sent as | because |
/// | --- | --- | --- |
/// | whose node is stopping | `AcquireInLine` without a wait | that ends the wait, and keeps the position for `keep_ms` |
/// | whose client is there | `AcquireInLine` | |
/// | whose client has gone | plain `Acquire` | it must neither take the lock, nor replace a newer wait of that client |
pub(super) fn for_leader(sent: &LeaderRequest, has_client: bool) -> Request {
    let Request::Acquire(acquire) = &sent.request else { return sent.request.clone() };
    let must_confirm_turn = sent.own_session && acquire.wait_ms > 0;
    if !must_confirm_turn && sent.keep_ms.is_none() {
        return sent.request.clone();
    }
    let keep_ms = sent.keep_ms.unwrap_or(0);
    if sent.is_interrupted {
        AcquireInLine::new(Acquire { wait_ms: 0, ..acquire.clone() }, keep_ms).into()
    } else if has_client {
        AcquireInLine::new(acquire.clone(), keep_ms).into()
    } else {
        sent.request.clone()
    }
}

/// The answer to an acquire whose wait ends with its node.
pub(super) fn interrupted() -> Error {
    Error::new(ErrorCode::ShuttingDown, "this node is about to stop; wait for the lock at another one")
}

impl Requests {
    /// Ends a request that waits at the leader, because this node is about to stop.
    ///
    /// An acquire in this node's session is not answered until the leader has ended its wait. So if the lock was granted
    /// just before, the client gets it. And its request at the next node does not wait behind this one.
    pub(super) fn interrupt_wait(&mut self, group: &Group, step: &mut Step, id: u64) {
        let has_client = self.table.has_client(id);
        let Some(sent) = self.table.for_leader_mut(id) else { return };
        if continues_elsewhere(sent) {
            let what = "this node is about to stop; send the same (session, sequence) to another one";
            return self.reply(group, step, id, Err(Error::new(ErrorCode::StillWaiting, what)));
        }
        if !has_client {
            return;
        }
        let Request::Acquire(acquire) = &sent.request else { return };
        let Some(slot) = sent.slot else { return };
        sent.is_interrupted = true;
        if sent.keep_ms.is_some() {
            // A cancel would give up its position in the line. `for_leader` now sends it without a wait instead.
            return self.dispatch(group, step, id);
        }
        let cancel = Cancel { give_back: false, ..cancellation(acquire, slot.sequence) };
        self.cancel_wait(group, step, slot.session, cancel.into());
    }

    /// Answers the interrupted acquires without the leader, if it takes too long.
    pub(super) fn abandon_interrupted(&mut self, group: &Group, step: &mut Step) {
        if group.draining_since_us.is_some_and(|since_us| step.now.mono_us >= since_us + group.setup.timing.resend_us) {
            for id in self.table.matching(|sent| sent.is_interrupted) {
                step.hand_off(RequestTask::Abandon { id, result: Err(interrupted()) });
            }
        }
    }

    /// Ends all waits, because this node is about to stop: dequeues with no message, those that can continue
    /// elsewhere with `StillWaiting`, and the others with `ShuttingDown`.
    pub(crate) fn end_waits(&mut self, step: &mut Step) {
        for id in self.table.matching(|sent| sent.waits_at_leader) {
            step.hand_off(RequestTask::InterruptWait { id });
        }
        let is_unsent_acquire =
            |sent: &LeaderRequest| sent.own_session && sent.sends == 0 && waits_for_lock(&sent.request);
        for id in self.table.matching(is_unsent_acquire) {
            step.hand_off(ToRequests::Finish { id, result: Err(interrupted()) });
        }
        for id in self.table.matching(|sent| dequeue_wait_ms(&sent.request) > 0) {
            let Some(sent) = self.table.for_leader(id) else { continue };
            let empty = no_messages(&sent.request);
            step.hand_off(RequestTask::Abandon { id, result: Ok(empty) });
        }
    }
}

/// How long a node waits before it repeats a request that is known to wait.
pub(super) fn again_us(request: &Request) -> u64 {
    match request {
        Request::Acquire(acquire) => {
            // Three times before the waiter would be dropped, so that two messages may be lost.
            let alive_ms = acquire.lease_ms.clamp(ALIVE_MS_MIN, ALIVE_MS_MAX);
            u64::from(alive_ms) * 1_000 / 3
        }
        _ => OBSERVE_AGAIN_US,
    }
}

/// Rejects requests that need a client session, and caps the wait: it cannot be resumed without a session.
pub(super) fn check_without_session(request: &mut Request, remaining_us: u64) -> Result<(), Error> {
    let wrong = |what: &str| Err(invalid(what));
    match request {
        Request::Cancel(_) => wrong("a cancellation must use the session of its acquire: this request has none"),
        Request::Acquire(Acquire { through_session: true, .. }) => {
            wrong("a grant that ends with its session needs one: this request has none")
        }
        Request::Acquire(acquire) => {
            let remaining_ms = u32::try_from(remaining_us / 1_000).unwrap_or(u32::MAX);
            let way_ms = WAY_MS.min(remaining_ms / 2);
            acquire.wait_ms = acquire.wait_ms.min(remaining_ms - way_ms);
            Ok(())
        }
        _ => Ok(()),
    }
}
