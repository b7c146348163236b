//! Moves a producer that is never idle to its group's new leader.
//!
//! The old leader forwards requests, so an enqueue that went straight to the new one could overtake earlier ones. The client therefore
//! changes over only while none is in flight. If there is no such moment, it makes one: new enqueues are held until the earlier ones have
//! ended, which takes about one round trip.
//!
//! ```text
//!   enqueue 1 --> old leader ------> answer
//!   enqueue 2 --> held ................|--> new leader
//!   enqueue 3 --> held ................|--> new leader
//! ```
//!
//! # Invariants
//! - One task sends all held enqueues in their order. If their callers took turns instead, one that is not polled would stop the others.
//! - If the earlier enqueues do not end in time, the held ones follow them to the old leader, and the client tries again later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode};
use crate::small_code::boxed;

use super::call::Call;
use super::clock;
use super::mutex::Mutex;
use super::route::Chosen;
use super::shared::Shared;

/// The longest time for which enqueues are held. They also keep three quarters of their deadline.
const HELD_FOR_MAX: Duration = Duration::from_secs(1);
/// Interval between polls of the enqueues in flight. A signal would cost every enqueue something.
const POLL_EVERY: Duration = Duration::from_millis(1);
/// The time after a handover that has failed in which no other begins.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The groups whose enqueues are held.
#[derive(Default)]
pub(super) struct Handovers {
    state: Mutex<State>,
    /// The length of `State::holding`, so that other enqueues take no lock.
    holding_count: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// By group.
    holding: BTreeMap<u32, mpsc::UnboundedSender<Held>>,
    retry_at: Option<Instant>,
}

/// An enqueue that has not been sent.
struct Held {
    request: Request,
    chosen: Chosen,
    until: Instant,
    in_batch: bool,
    runtime: Handle,
    caller: oneshot::Sender<Result<Response, Error>>,
}

impl Handovers {
    /// Whether the enqueues of any group are held.
    pub(super) fn is_holding(&self) -> bool {
        self.holding_count.load(Ordering::Acquire) > 0
    }
}

/// Holds an enqueue back if a handover of its group is under way or due, and returns its result. None if the caller sends it.
pub(super) fn hold(
    shared: &Arc<Shared>,
    chosen: &Chosen,
    (group, until): (u32, Instant),
    request: &Request,
    in_batch: bool,
) -> Option<impl Future<Output = Result<Response, Error>> + use<>> {
    let runtime = Handle::try_current().ok()?;
    let mut state = shared.handovers.state.lock();
    // The task of a handover ends with its runtime.
    state.holding.retain(|_, holding| !holding.is_closed());
    let may_begin = state.retry_at.is_none_or(|retry_at| clock::now() >= retry_at);
    if may_begin && !state.holding.contains_key(&group) && !shared.routes.follow_successor(group, &shared.order) {
        let (holding, held) = mpsc::unbounded_channel();
        state.holding.insert(group, holding);
        runtime.spawn(boxed(hand_over(shared.clone(), group, held)));
    }
    shared.handovers.holding_count.store(state.holding.len(), Ordering::Release);
    let holding = state.holding.get(&group)?;
    let (caller, result) = oneshot::channel();
    holding.send(Held { request: request.clone(), chosen: chosen.clone(), until, in_batch, runtime, caller }).ok()?;
    let ended = |_| Err(Error::new(ErrorCode::OutcomeUnknown, "the runtime of the call has ended"));
    Some(async move { result.await.unwrap_or_else(ended) })
}

/// Changes the group's leader once its enqueues have ended, and sends those that were held meanwhile.
async fn hand_over(shared: Arc<Shared>, group: u32, mut held: mpsc::UnboundedReceiver<Held>) {
    let until = clock::now() + HELD_FOR_MAX.min(shared.config.deadline / 4);
    let has_followed = loop {
        let has_followed = shared.routes.follow_successor(group, &shared.order);
        if has_followed || clock::now() >= until {
            break has_followed;
        }
        sleep(POLL_EVERY).await;
    };
    // Locked while the enqueues are sent, so that no later one overtakes them.
    let mut state = shared.handovers.state.lock();
    while let Ok(enqueue) = held.try_recv() {
        enqueue.send(&shared);
    }
    if !has_followed {
        state.retry_at = Some(clock::now() + RETRY_AFTER);
    }
    state.holding.remove(&group);
    shared.handovers.holding_count.store(state.holding.len(), Ordering::Release);
}

impl Held {
    /// Makes the first attempt now, and leaves the rest to a task.
    fn send(self, shared: &Arc<Shared>) {
        let Self { request, chosen, until, in_batch, runtime, mut caller } = self;
        if caller.is_closed() {
            return;
        }
        let shared = shared.clone();
        let mut sending = Box::pin(async move {
            let call = Call::new(&shared, &request, &chosen).until(until);
            let mut call = if in_batch { call.in_batch() } else { call };
            let result = tokio::select! {
                biased;
                result = call.run_unheld() => result,
                () = caller.closed() => return,
            };
            // The caller's next call then acknowledges this answer.
            drop(call);
            drop(caller.send(result));
        });
        let _in_runtime = runtime.enter();
        if sending.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            runtime.spawn(boxed(sending));
        }
    }
}
