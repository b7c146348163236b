//! A call that may wait for a long time. It is sent repeatedly, each time for a short slice and under the same (session, sequence), so
//! that it does not depend on a single connection, node or leader.
//!
//! ```text
//!   send 1 ──▶ StillWaiting ──▶ send 2 ──▶ StillWaiting ──▶ send 3 ──▶ Granted
//!                               '-- the grant happened after this, so the lease counts from here
//! ```
//!
//! The lease of a lock begins with the grant, and the client does not know when that happened. It does know that the acquire was still
//! waiting at the last send that was answered with `StillWaiting`, so it counts from there. A slice is a small part of the lease.
//!
//! An outage does not end a wait. If the cluster has given up the waiter or its session meanwhile, the acquire joins the line again.
//!
//! # Invariants
//! - Dropping the future cancels the wait and releases what was granted in the meantime. A separate task does so in the same session, and
//!   keeps the sequence in use until it has finished. It needs no room in a window, and repeats the cancellation if a node is overloaded.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use super::{Call, Case, Failure, Verdict, is_of_endpoint, is_stored, judge, may_be_done};
use crate::command::{Repeat, Request, Response};
use crate::error::{Error, ErrorCode, Outcome};
use crate::lock::{Acquire, Cancel};
use crate::small_code::boxed;

use crate::client::clock::{self, LeaseTime};
use crate::client::endpoint::Endpoint;
use crate::client::session::{Sequenced, Session};
use crate::client::shared::Shared;

/// How much longer than a slice the client waits for the node's answer.
const GRACE: Duration = Duration::from_secs(1);
/// The length of a wait without a limit.
const FAR: Duration = Duration::from_secs(10 * 365 * 86_400);
/// How long to try to cancel a wait. After that, the cluster has given up the waiter by itself.
const CANCEL_FOR: Duration = Duration::from_secs(20);
/// The pause between two attempts of that, and between two acquires meanwhile.
const CANCEL_PAUSE: Duration = Duration::from_millis(100);
/// The pause between two acquires while a grant that the client has never heard of is in the way.
const UNHEARD_GRANT_PAUSE: Duration = Duration::from_millis(500);

/// The result of a wait.
pub(crate) struct Waited {
    pub(crate) response: Response,
    /// An instant before the grant.
    pub(crate) after: LeaseTime,
    /// The session of the grant.
    pub(crate) session: Option<Arc<Session>>,
    /// Whether a send has failed, so that `after` may be long before the answer.
    pub(crate) was_interrupted: bool,
}

/// Cancels a wait if it is dropped before the wait has a result.
struct CancelOnDrop {
    shared: Arc<Shared>,
    group: u32,
    cancel: Cancel,
    /// None once there is nothing to cancel.
    sequenced: Option<Sequenced>,
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let Some(sequenced) = self.sequenced.take() else { return };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let cancelling = take_back(self.shared.clone(), self.group, self.cancel.clone(), sequenced);
            let under_way = self.shared.cancelled_waits.token();
            runtime.spawn(boxed(async move {
                cancelling.await;
                drop(under_way);
            }));
        }
    }
}

/// Drops a wait that has ended without cancelling it, so that the next attempt gets a sequence of its own.
fn forget(back: &mut Option<CancelOnDrop>) -> Option<Sequenced> {
    back.take()?.sequenced.take()
}

/// Cancels the wait with this sequence. The sequence stays in use until then, so that the cluster still remembers the wait.
async fn take_back(shared: Arc<Shared>, group: u32, mut cancel: Cancel, sequenced: Sequenced) {
    cancel.sequence = sequenced.sequence();
    let request: Request = cancel.into();
    let number = sequenced.session().begin_beyond_window();
    let until = clock::now() + CANCEL_FOR;
    while clock::now() < until {
        let endpoint = shared.routes.leader_or_preferred(Some(group));
        let attempt_until = until.min(clock::now() + Duration::from_secs(2));
        let answer = match shared.connection(&endpoint, attempt_until).await {
            Ok(connection) => connection.call(number.header(), &request, attempt_until).await,
            Err(error) => Err(Failure::NotSent(error)),
        };
        match answer {
            Ok(_) => return,
            Err(Failure::Node(error)) if error.code == ErrorCode::SessionExpired => return,
            Err(failure) if is_of_endpoint(&failure) => shared.routes.forget(Some(group), &endpoint),
            Err(_) => {}
        }
        sleep(CANCEL_PAUSE).await;
    }
}

fn timed_out() -> Error {
    Error::new(ErrorCode::LockTimeout, "the lock did not become free in time")
}

impl Call<'_> {
    /// Repeats an acquire in slices until it is granted or rejected, for at most `total`.
    pub(crate) async fn run_waiting(
        mut self,
        acquire: &Acquire,
        slice: Duration,
        total: Option<Duration>,
    ) -> Result<Waited, Error> {
        self.until = clock::now() + total.unwrap_or(FAR).min(FAR);
        let mut after = LeaseTime::now();
        // Takes the wait back if this future is dropped. It is set once the acquire has a sequence in a session.
        let mut back = None;
        let mut was_interrupted = false;
        // For how much longer a grant may last that was made in an expired session. Only time in which the cluster answers counts,
        // because leases stand still in an outage.
        let mut unheard_grant_left = Duration::ZERO;
        loop {
            let target = self.target();
            self.shared.refresh_leaders(self.group);
            let (sent, is_cancelling) = (LeaseTime::now(), !self.shared.cancelled_waits.is_empty());
            let may_block_itself = is_cancelling || !unheard_grant_left.is_zero();
            let failure = match self.slice(&target, slice, acquire, &mut back).await {
                Ok(response) => {
                    let session = forget(&mut back).map(|sequenced| sequenced.session().clone());
                    if let Some(session) = &session {
                        session.renew(after);
                    }
                    return Ok(Waited { response, after, session, was_interrupted });
                }
                Err(failure) => failure,
            };
            if is_stored(&failure) {
                forget(&mut back);
                (after, self.maybe_done) = (LeaseTime::now(), false);
            }
            let verdict = match &failure {
                Failure::Node(error) if error.code == ErrorCode::StillWaiting => {
                    (after, self.maybe_done) = (sent, true);
                    if let Some(sequenced) = back.as_ref().and_then(|back: &CancelOnDrop| back.sequenced.as_ref()) {
                        sequenced.session().renew(sent);
                    }
                    self.backoff = Default::default();
                    if clock::now() < self.until {
                        continue;
                    }
                    if back.is_some() {
                        // Dropping it cancels the wait.
                        return Err(timed_out());
                    }
                    Verdict::GiveUp
                }
                // Nobody else can cancel this wait, so the cluster gave it up because it did not hear from us for a moment.
                Failure::Node(error) if error.code == ErrorCode::WaitCancelled && self.shared.config.retry => {
                    forget(&mut back);
                    (after, self.maybe_done) = (LeaseTime::now(), false);
                    Verdict::Again
                }
                // The client was cut off for longer than its session lasts, and the wait has ended with that.
                Failure::Node(error) if error.code == ErrorCode::SessionExpired && self.may_rejoin(acquire) => {
                    if self.maybe_done && !acquire.through_session {
                        unheard_grant_left = Duration::from_millis(acquire.lease_ms.into()) + GRACE;
                    }
                    (after, self.maybe_done) = (LeaseTime::now(), false);
                    Verdict::AgainInNewSession
                }
                // A release by name could end the grant of another process with this name, so the lease has to run out.
                // A wait that this client has dropped is in the way too, until its cancel has arrived.
                Failure::Node(error) if error.code == ErrorCode::Deadlock && may_block_itself => {
                    forget(&mut back);
                    let pause = if is_cancelling { CANCEL_PAUSE } else { UNHEARD_GRANT_PAUSE };
                    unheard_grant_left = unheard_grant_left.saturating_sub(pause);
                    sleep_until(self.until.min(clock::now() + pause)).await;
                    if clock::now() >= self.until {
                        return Err(timed_out());
                    }
                    (after, self.maybe_done) = (LeaseTime::now(), false);
                    continue;
                }
                Failure::CutOff(error) | Failure::Node(error) if error.code == ErrorCode::DeadlineExceeded => {
                    self.maybe_done = true;
                    // The slice ended without an answer: the request may only be repeated if it is idempotent or has a sequence.
                    match back.is_some() || self.request.command().repeat() == Repeat::Freely {
                        true => Verdict::Again,
                        false => Verdict::GiveUp,
                    }
                }
                failure => self.judge_failure(failure, back.is_some()),
            };
            was_interrupted = true;
            self.prepare_next_send(verdict, &target, failure, &mut back).await?;
        }
    }

    /// Acts on a verdict: waits until the next send is due, or returns the error that ends the call.
    async fn prepare_next_send(
        &mut self,
        verdict: Verdict,
        target: &Arc<Endpoint>,
        failure: Failure,
        back: &mut Option<CancelOnDrop>,
    ) -> Result<(), Error> {
        if verdict == Verdict::AgainInNewSession {
            self.sequenced = forget(back).or(self.sequenced.take());
            self.leave_session().await;
        }
        let wait = self.reroute(target, &failure);
        let resume = clock::now() + wait;
        if verdict == Verdict::GiveUp || resume >= self.until {
            // Nothing is left to cancel if the node rejected the request for good.
            if matches!(&failure, Failure::Node(error) if error.code.outcome() == Outcome::Refused) {
                forget(back);
            }
            return Err(self.final_error(failure));
        }
        sleep_until(resume).await;
        Ok(())
    }

    /// Whether an acquire that has lost its place begins a new wait.
    fn may_rejoin(&self, acquire: &Acquire) -> bool {
        acquire.wait_ms > 0 && self.shared.config.retry
    }

    /// Judges a failure that means the same for a wait as for any other call.
    fn judge_failure(&mut self, failure: &Failure, in_session: bool) -> Verdict {
        let case = Case { repeat: self.request.command().repeat(), in_session, maybe_done: self.maybe_done };
        self.maybe_done |= may_be_done(failure);
        if self.shared.config.retry { judge(case, failure) } else { Verdict::GiveUp }
    }

    async fn slice(
        &mut self,
        target: &Arc<Endpoint>,
        slice: Duration,
        acquire: &Acquire,
        back: &mut Option<CancelOnDrop>,
    ) -> Result<Response, Failure> {
        // Two slices, because `connection` gives an endpoint only half of the time if there are others to try.
        let until = self.until.min(clock::now() + 2 * slice);
        let connection = self.shared.connection(target, until).await.map_err(Failure::NotSent)?;
        if back.is_none() {
            self.header(&connection).await?;
            *back = self.sequenced.take().zip(self.group).map(|(sequenced, group)| CancelOnDrop {
                shared: self.shared.clone(),
                group,
                cancel: Cancel {
                    lock: acquire.lock.clone(),
                    client: acquire.client.clone(),
                    also: acquire.also.clone(),
                    give_back: true,
                    sequence: 0,
                },
                sequenced: Some(sequenced),
            });
        }
        let header = back.as_ref().and_then(|back| back.sequenced.as_ref()).map(Sequenced::header);
        let until = self.until.min(clock::now() + slice);
        connection.call_with_grace(header.unwrap_or_default(), self.request, until, GRACE).await
    }
}
