//! One call: its attempts, and what follows from each that fails.
//!
//! ```text
//!            +------------------- wait a little, choose an endpoint -----------------+
//!            v                                                                       |
//!   --> [attempt] -- answer ------------------------------------------> done         |
//!            |                                                                       |
//!            +-- not sent, or an error with the outcome NotDone ---------------------+
//!            |      the session has stored it ---------------------- new sequence ---+
//!            +-- an error with the outcome Refused -------------------> that error   |
//!            +-- connection lost, or OutcomeUnknown                                  |
//!            |      idempotent, or in a session ------------------- same sequence ---+
//!            |      otherwise ------------------------------------> OutcomeUnknown   |
//!            +-- SessionExpired                                                      |
//!                   first attempt --------------- new session, new sequence ---------+
//!                   an earlier attempt has an unknown outcome -----> SessionExpired
//! ```
//!
//! The futures of rare steps are boxed. Every call would otherwise carry and copy the kilobytes that a TLS handshake needs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use crate::command::{AnsweredBy, Repeat, Request, Response, Service};
use crate::error::{Error, ErrorCode, Outcome};
use crate::handshake::offers::FullHeader;
use crate::new_work::NewWork;
use crate::spec::Sends;

use super::backoff::{ATTEMPT_MIN, Backoff};
use super::batching::{self, Batched};
use super::clock;
use super::connection::{Connection, Failure};
use super::endpoint::Endpoint;
use super::handover;
use super::order::Position;
use super::route::{self, Chosen, Routes};
use super::session::{Purpose, Sequenced};
use super::shared::Shared;

pub(super) mod wait;

/// A cluster that has not served a call within this time counts as away, and not merely as slow.
const AWAY_AFTER: Duration = Duration::from_secs(2);

/// The reaction to a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    GiveUp,
    Again,
    AgainInNewSession,
}

/// A verdict's inputs besides the failure.
#[derive(Clone, Copy, Debug)]
struct Case {
    repeat: Repeat,
    in_session: bool,
    /// An earlier attempt may have been executed.
    maybe_done: bool,
}

fn judge(case: Case, failure: &Failure) -> Verdict {
    let if_repeatable = match (case.repeat, case.in_session) {
        (Repeat::Freely, _) | (Repeat::InSession, true) => Verdict::Again,
        (Repeat::InSession, false) | (Repeat::Never, _) => Verdict::GiveUp,
    };
    match failure {
        Failure::CutOff(error) if error.code == ErrorCode::DeadlineExceeded => Verdict::GiveUp,
        Failure::CutOff(_) => if_repeatable,
        Failure::NotSent(error) | Failure::Node(error) => match (error.code.outcome(), error.code) {
            (Outcome::Refused, _) => Verdict::GiveUp,
            (Outcome::NotDone, _) => Verdict::Again,
            (Outcome::Unknown, ErrorCode::OutcomeUnknown) => if_repeatable,
            (Outcome::Unknown, ErrorCode::SessionExpired) if case.in_session && !case.maybe_done => {
                Verdict::AgainInNewSession
            }
            (Outcome::Unknown, _) => Verdict::GiveUp,
        },
    }
}

/// Whether the request may have been executed despite the failure.
fn may_be_done(failure: &Failure) -> bool {
    match failure {
        Failure::CutOff(_) => true,
        Failure::NotSent(_) => false,
        Failure::Node(error) => matches!(error.code, ErrorCode::OutcomeUnknown | ErrorCode::DeadlineExceeded),
    }
}

/// Whether the failure is the final answer to its sequence: no attempt was executed, and none will be.
fn is_stored(failure: &Failure) -> bool {
    matches!(failure, Failure::Node(error) if error.is_stored())
}

/// Whether the failure concerns the endpoint and not the request.
pub(super) fn is_of_endpoint(failure: &Failure) -> bool {
    match failure {
        Failure::CutOff(_) => true,
        Failure::NotSent(error) => error.code != ErrorCode::TooManyInFlight,
        Failure::Node(error) => {
            use ErrorCode::{DeadlineExceeded, NotLeader, OutcomeUnknown};
            cannot_serve(error) || matches!(error.code, NotLeader | OutcomeUnknown | DeadlineExceeded)
        }
    }
}

/// Whether the node would answer so if its leader had failed.
pub(super) fn may_be_of_another_node(failure: &Failure) -> bool {
    use ErrorCode::{BusLeaseLapsed, NoLeader, NotLeader, NotReady, OutcomeUnknown};
    matches!(
        failure,
        Failure::Node(Error { code: NotLeader | NoLeader | NotReady | BusLeaseLapsed | OutcomeUnknown, .. })
    )
}

/// Whether the node answers, but cannot serve now, perhaps because it does not reach the others.
fn cannot_serve(error: &Error) -> bool {
    use ErrorCode::{BusLeaseLapsed, NoLeader, NotReady, ShuttingDown};
    matches!(error.code, NoLeader | NotReady | BusLeaseLapsed | ShuttingDown)
}

/// Whether a node or a leader was away, which a short deadline alone does not explain.
fn shows_outage(failure: &Failure) -> bool {
    match failure {
        Failure::NotSent(_) => false,
        Failure::CutOff(error) | Failure::Node(error) => cannot_serve(error) || error.code == ErrorCode::OutcomeUnknown,
    }
}

/// After a node behind a load balancer has said that it cannot serve, lets the balancer choose again.
pub(super) fn rebalance(routes: &Routes, target: &Endpoint, failure: &Failure) {
    if matches!(failure, Failure::Node(error) if cannot_serve(error)) && routes.may_balance(target) {
        target.retire_connection();
    }
}

/// Whether the request takes or renews a lock or a delivery.
fn takes_lease(request: &Request) -> bool {
    use Request::{Acquire, AcquireInLine, Dequeue, Extend, Receive, Renew};
    matches!(request, Acquire(_) | AcquireInLine(_) | Renew(_) | Dequeue(_) | Receive(_) | Extend(_))
}

/// The queue in whose order the request takes part.
fn ordered_queue(request: &Request) -> Option<&str> {
    match request.sends() {
        Sends::Only(queue) => Some(queue),
        Sends::Nothing | Sends::WithOtherSteps => None,
    }
}

/// A request and the state of its attempts.
pub(super) struct Call<'a> {
    shared: &'a Arc<Shared>,
    request: &'a Request,
    group: Option<u32>,
    /// The endpoint of a cache request; otherwise None.
    cache: Option<Arc<Endpoint>>,
    /// The endpoint that the caller chose for such requests.
    chosen: &'a Chosen,
    until: Instant,
    sequenced: Option<Sequenced>,
    maybe_done: bool,
    /// An attempt has found a node or a leader away.
    has_met_outage: bool,
    /// A stored error ends the call, and is returned with its hint.
    in_batch: bool,
    /// A cache request goes to another node if the chosen one fails.
    fails_over: bool,
    /// Enqueues in flight keep the client from the group's new leader.
    needs_handover: bool,
    backoff: Backoff,
    /// Number of endpoints tried in a row without a wait.
    hops: usize,
}

impl<'a> Call<'a> {
    pub(super) fn new(shared: &'a Arc<Shared>, request: &'a Request, chosen: &'a Chosen) -> Self {
        let (group, fails_over) = (shared.group_of(request), chosen.fails_over && !route::is_about_one_node(request));
        let led_group = group.filter(|_| !route::is_for_chosen_node(request));
        let needs_handover = led_group.is_some_and(|group| {
            let uses_session = request.repeat() == Repeat::InSession && Purpose::of(request) == Purpose::Commands;
            // The change to the leader keeps only the order of enqueues, so other work on queues goes there at once.
            let may_detour = ordered_queue(request).is_some() || request.command().service() != Service::Queue;
            let begins_detour = uses_session && shared.avoid_handshake(group, may_detour);
            !begins_detour && !shared.routes.follow_successor(group, &shared.order)
        });
        Self {
            shared,
            request,
            group,
            cache: route::is_for_chosen_node(request).then(|| match request.answered_by() {
                AnsweredBy::Cache => shared.cache_or_next(&chosen.endpoint, fails_over),
                _ => chosen.endpoint.clone(),
            }),
            chosen,
            until: clock::now() + shared.config.deadline + Duration::from_millis(request.wait_ms().into()),
            sequenced: None,
            maybe_done: false,
            has_met_outage: false,
            in_batch: false,
            fails_over,
            needs_handover,
            backoff: Backoff::default(),
            hops: 0,
        }
    }

    /// Leaves a stored error to the caller, who knows whether another attempt would come after later commands.
    pub(super) fn in_batch(self) -> Self {
        Self { in_batch: true, ..self }
    }

    /// Lets any node's cache answer, whatever the configuration says.
    pub(super) fn anywhere(self) -> Self {
        let cache = self.cache.as_ref().map(|_| self.shared.cache_or_next(&self.chosen.endpoint, true));
        Self { cache, fails_over: true, ..self }
    }

    /// Sends a request that any node can answer to the leader of this group.
    pub(super) fn through(self, group: u32) -> Self {
        Self { group: Some(group), ..self }
    }

    /// For a call that continues another one, and has only the rest of its time.
    pub(super) fn until(self, until: Instant) -> Self {
        Self { until, ..self }
    }

    /// Gives the call as much time again as it had at first.
    pub(super) fn extend(&mut self) {
        self.until = clock::now() + self.shared.config.deadline;
    }

    /// Repeats the request until there is an answer, a final error, or no time left.
    pub(super) async fn run(&mut self) -> Result<Response, Error> {
        let (shared, request) = (self.shared, self.request);
        if (self.needs_handover || shared.handovers.is_holding())
            && let Some(group) = self.group.filter(|_| ordered_queue(request).is_some())
            && let Some(result) = handover::hold(shared, self.chosen, (group, self.until), request, self.in_batch)
        {
            return result.await;
        }
        self.run_unheld().await
    }

    /// Like [`Call::run`], but does not wait for a handover.
    pub(super) async fn run_unheld(&mut self) -> Result<Response, Error> {
        let (shared, request) = (self.shared, self.request);
        let mut position = ordered_queue(request).map(|queue| shared.order.enter(queue, self.group));
        let may_join = !self.in_batch && !position.as_ref().is_some_and(Position::must_wait);
        let flight = shared.batching.begin(request).filter(|_| may_join);
        let joined =
            flight.as_ref().and_then(|flight| flight.join(shared, self.chosen, (self.group?, self.until), request));
        let ended = match joined {
            Some(joined) => self.in_batched(joined, &mut position).await,
            None => {
                self.group.into_iter().for_each(|group| batching::send_open(shared, group));
                None
            }
        };
        let result = match ended {
            Some(result) => result,
            None => self.attempts(&mut position).await,
        };
        if let (Some(position), Err(error)) = (&mut position, &result) {
            position.failed(error);
        }
        result
    }

    /// Runs a batch of joined calls. Each of those has its position in the order, and handles a stored error.
    pub(super) async fn run_batched(&mut self, until: Instant) -> Result<Response, Error> {
        (self.until, self.in_batch) = (until, true);
        self.attempts(&mut None).await
    }

    /// The result of a call that has joined others. None if nothing was done, and the call goes on alone.
    async fn in_batched(
        &mut self,
        joined: Batched,
        position: &mut Option<Position<'a>>,
    ) -> Option<Result<Response, Error>> {
        let error = match joined.result().await {
            Err(error) if error.is_stored() => error,
            result => return Some(result),
        };
        position.iter_mut().for_each(|position| position.refused(&error));
        let wait = self.backoff.next().max(Duration::from_millis(error.retry_after_ms.into()));
        let Some(resume) = self.retry_time(wait).filter(|_| self.shared.config.retry) else {
            return Some(Err(error.without_stored()));
        };
        Box::pin(sleep_until(resume)).await;
        None
    }

    async fn attempts(&mut self, position: &mut Option<Position<'a>>) -> Result<Response, Error> {
        loop {
            if let Some(position) = position.as_mut()
                && position.must_wait()
            {
                Box::pin(position.turn(self.until)).await?;
            }
            let target = self.target();
            if self.cache.is_none() {
                self.shared.refresh_leaders(self.group);
            }
            let failure = match self.attempt(&target).await {
                Ok(response) if self.reroute_keys(&target, &response).await => continue,
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if is_stored(&failure) {
                if self.in_batch {
                    return Err(failure.into_error());
                }
                if let (Some(position), Failure::Node(error)) = (position.as_mut(), &failure) {
                    position.refused(error);
                }
                (self.sequenced, self.maybe_done) = (None, false);
            }
            let case = Case {
                repeat: self.request.repeat(),
                in_session: self.sequenced.is_some(),
                maybe_done: self.maybe_done,
            };
            self.maybe_done |= may_be_done(&failure);
            self.has_met_outage |= shows_outage(&failure);
            if !self.shared.config.retry {
                return Err(self.final_error(failure));
            }
            if self.cache.is_some() && self.fails_over && may_be_of_another_node(&failure) {
                Box::pin(self.shared.check_others(&target, self.until)).await;
            }
            // Also if this call ends here, the next one should go elsewhere.
            let wait = self.reroute(&target, &failure);
            let verdict = judge(case, &failure);
            if verdict == Verdict::GiveUp {
                return Err(self.final_error(failure));
            }
            if verdict == Verdict::AgainInNewSession {
                Box::pin(self.leave_session()).await;
            }
            let Some(resume) = self.retry_time(wait) else { return Err(self.final_error(failure)) };
            Box::pin(sleep_until(resume)).await;
        }
    }

    /// When the attempt after this wait begins. None if the deadline would probably cut it off, and so hide the last error.
    fn retry_time(&self, wait: Duration) -> Option<Instant> {
        let resume = clock::now() + wait;
        // The first waits are short, so a call with a short deadline still retries.
        let margin = wait.min(ATTEMPT_MIN);
        (resume + margin < self.until).then_some(resume)
    }

    fn target(&self) -> Arc<Endpoint> {
        match &self.cache {
            Some(endpoint) => endpoint.clone(),
            None => self.shared.routes.leader_or_preferred(self.group),
        }
    }

    async fn attempt(&mut self, target: &Arc<Endpoint>) -> Result<Response, Failure> {
        let connection = match self.cache.is_some() && !self.fails_over && Arc::ptr_eq(target, &self.chosen.endpoint) {
            true => self.shared.connection_to_chosen(target, self.until).await,
            false => self.shared.connection(target, self.until).await,
        };
        let connection = connection.map_err(Failure::NotSent)?;
        if takes_lease(self.request) {
            self.shared.holds_leases.store(true, Ordering::Relaxed);
        } else if self.shared.holds_leases.load(Ordering::Relaxed) && NewWork::of(self.request).is_some() {
            connection.expect_renewals();
        }
        let header = self.header(&connection).await?;
        let result = connection.call(header, self.request, self.until).await;
        let is_substitute =
            self.cache.is_some() && self.chosen.fails_over && !Arc::ptr_eq(target, &self.chosen.endpoint);
        if is_substitute && route::may_write(self.request) && result.as_ref().err().is_none_or(may_be_done) {
            self.chosen.substitutes.note_write(target);
        }
        let response = result?;
        if let Some(sequenced) = self.sequenced.as_ref().filter(|_| header.opens != 0) {
            sequenced.session().note_open();
        }
        if let (Request::GetOrFill(asked), Response::GetOrFill(filling)) = (self.request, &response)
            && filling.token != 0
        {
            target.keep_open(connection, Duration::from_millis(asked.lease_ms.into()));
        }
        Ok(response)
    }

    /// The header of the request. If the command uses a session, every attempt has the same sequence, until one gets a stored error.
    async fn header(&mut self, connection: &Arc<Connection>) -> Result<FullHeader, Failure> {
        let group = match self.group {
            Some(group) if self.shared.config.session && self.request.repeat() == Repeat::InSession => group,
            _ => return Ok(FullHeader::default()),
        };
        if self.sequenced.is_none() {
            self.sequenced = self.shared.sessions.try_begin(group, self.request);
        }
        if self.sequenced.is_none() {
            self.sequenced = Some(Box::pin(self.begin(group, connection)).await?);
        }
        Ok(self.sequenced.as_ref().map(Sequenced::header).unwrap_or_default())
    }

    /// Takes a sequence for the command.
    async fn begin(&self, group: u32, connection: &Arc<Connection>) -> Result<Sequenced, Failure> {
        let until = self.until.min(clock::now() + self.shared.config.deadline);
        let purpose = Purpose::of(self.request);
        loop {
            let session = self.shared.session(group, purpose, connection, until).await?;
            if purpose == Purpose::Commands {
                let full = |_| Failure::NotSent(Error::new(ErrorCode::TooManyInFlight, "the session's window is full"));
                return timeout_at(until, session.begin(self.request)).await.map_err(full);
            }
            if let Some(sequenced) = session.try_begin(self.request) {
                return Ok(sequenced);
            }
            // An acquire that waits for long fills the window, so the others go on in another session.
            self.shared.sessions.leave(group, purpose, &session).await;
        }
    }

    async fn leave_session(&mut self) {
        if let (Some(sequenced), Some(group)) = (self.sequenced.take(), self.group) {
            self.shared.sessions.leave(group, Purpose::of(self.request), sequenced.session()).await;
        }
    }

    /// Chooses the endpoint of the next attempt. Returns how long to wait before it, which is zero for an endpoint that has not been
    /// tried in this round.
    fn reroute(&mut self, target: &Arc<Endpoint>, failure: &Failure) -> Duration {
        if is_of_endpoint(failure) {
            self.leave(target, failure);
            if !Arc::ptr_eq(&self.target(), target) && self.hops < self.shared.routes.configured().len() {
                self.hops += 1;
                return Duration::ZERO;
            }
        }
        self.hops = 0;
        let (Failure::Node(error) | Failure::NotSent(error) | Failure::CutOff(error)) = failure;
        if is_of_endpoint(failure) && error.code != ErrorCode::TooManyConnections {
            // A node can only guess when a failover ends, and speaks for no other node.
            return self.backoff.next_in_outage();
        }
        self.backoff.next().max(Duration::from_millis(error.retry_after_ms.into()))
    }

    /// Counts a failure against its endpoint.
    fn leave(&mut self, target: &Arc<Endpoint>, failure: &Failure) {
        let (routes, chosen) = (&self.shared.routes, &self.chosen.endpoint);
        rebalance(routes, target, failure);
        // A node that refuses a cache request may still be the best one for queues and locks.
        if self.cache.is_none() || !matches!(failure, Failure::Node(_)) {
            routes.forget(self.group, target);
        }
        self.shared.refresh_members();
        match (failure, self.group, &mut self.cache) {
            // A watch has no deadline that would end its stay at a node that is cut off.
            (_, _, Some(cache)) if matches!(self.request, Request::WatchKey(_)) => *cache = routes.next_node(target),
            (_, _, Some(cache)) if self.fails_over => {
                target.health.avoid();
                *cache = self.shared.cache_or_next(chosen, true);
            }
            (_, _, Some(cache)) if Arc::ptr_eq(target, chosen) => {
                *cache = routes.moved(target).unwrap_or_else(|| target.clone())
            }
            (Failure::NotSent(_), _, Some(cache)) => *cache = chosen.clone(),
            (Failure::Node(error), Some(group), None)
                if error.code == ErrorCode::NotLeader && !error.hint.is_empty() =>
            {
                routes.learn(group, &error.hint);
            }
            _ => {}
        }
    }

    /// A node that cannot serve refuses the keys of a request one by one. Returns whether to ask another node. Each is asked only once,
    /// because a group may be down everywhere, and the caller should then get the results of the other keys.
    async fn reroute_keys(&mut self, target: &Arc<Endpoint>, response: &Response) -> bool {
        fn is_refused<T>(result: &Result<T, Error>) -> bool {
            result.as_ref().is_err_and(cannot_serve)
        }
        let may_repeat = match response {
            Response::MultiGet(got) if got.results.iter().any(is_refused) => true,
            Response::MultiPut(written) if written.results.iter().any(is_refused) => {
                written.results.iter().all(is_refused)
            }
            _ => return false,
        };
        if !self.fails_over || !self.shared.config.retry {
            return false;
        }
        Box::pin(self.shared.check_others(target, self.until)).await;
        target.health.avoid();
        self.cache = Some(self.shared.cache_or_next(&self.chosen.endpoint, true));
        self.hops += 1;
        let has_time = clock::now() + self.shared.config.deadline / 4 < self.until;
        may_repeat && has_time && self.hops < self.shared.routes.configured().len()
    }

    /// The error for the caller. If an earlier attempt may have been executed, the failure of the last one does not settle the outcome.
    fn final_error(&self, failure: Failure) -> Error {
        let has_tried_long = clock::now() + self.shared.config.deadline >= self.until + AWAY_AFTER;
        if is_of_endpoint(&failure) && (self.has_met_outage || has_tried_long) {
            self.shared.calls_lost_to_outages.fetch_add(1, Ordering::Relaxed);
        }
        let answered = matches!(&failure, Failure::Node(error) if error.code.outcome() == Outcome::Refused);
        let error = failure.into_error().without_stored();
        // A node may give these before it checks the session. A wait that ends so is cancelled.
        let is_early =
            matches!(error.code, ErrorCode::UnknownCommand | ErrorCode::Forbidden | ErrorCode::InvalidArgument);
        let answered = answered && (!is_early || Purpose::of(self.request) == Purpose::Waits);
        let harmless = self.request.repeat() == Repeat::Freely;
        if !self.maybe_done || answered || harmless || error.code.outcome() == Outcome::Unknown {
            return with_upgrade_advice(self.request, error);
        }
        let message = format!("an attempt was cut off, and the last one ended so: {error}");
        Error::new(ErrorCode::OutcomeUnknown, message)
    }
}

/// A node that is too old for a request and a cluster whose level is too low have one remedy, and so give one error.
fn with_upgrade_advice(request: &Request, error: Error) -> Error {
    if error.code != ErrorCode::UnknownCommand && error.reason() != Some(crate::Reason::NeedsLevel) {
        return error;
    }
    Error::needs_level(request.command().name(), request.level())
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_SESSION: Case = Case { repeat: Repeat::InSession, in_session: true, maybe_done: false };

    fn node(code: ErrorCode) -> Failure {
        Failure::Node(Error::new(code, ""))
    }

    fn cut_off() -> Failure {
        Failure::CutOff(Error::new(ErrorCode::OutcomeUnknown, ""))
    }

    #[test]
    fn what_was_not_done_is_done_again_and_what_was_refused_is_not() {
        for repeat in [Repeat::Freely, Repeat::InSession, Repeat::Never] {
            for code in ErrorCode::ALL {
                let verdict = judge(Case { repeat, in_session: false, maybe_done: false }, &node(*code));
                match code.outcome() {
                    Outcome::NotDone => assert_eq!(verdict, Verdict::Again, "{code:?}"),
                    Outcome::Refused => assert_eq!(verdict, Verdict::GiveUp, "{code:?}"),
                    Outcome::Unknown => {
                        let again = *code == ErrorCode::OutcomeUnknown && repeat == Repeat::Freely;
                        assert_eq!(verdict == Verdict::Again, again, "{repeat:?} {code:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn an_unknown_outcome_is_repeated_only_where_twice_is_once() {
        for failure in [cut_off(), node(ErrorCode::OutcomeUnknown)] {
            let verdict = |repeat, in_session| judge(Case { repeat, in_session, maybe_done: false }, &failure);
            assert_eq!(verdict(Repeat::Freely, false), Verdict::Again);
            assert_eq!(verdict(Repeat::InSession, true), Verdict::Again);
            assert_eq!(verdict(Repeat::InSession, false), Verdict::GiveUp);
            assert_eq!(verdict(Repeat::Never, false), Verdict::GiveUp);
            assert_eq!(verdict(Repeat::Never, true), Verdict::GiveUp);
        }
    }

    #[test]
    fn an_expired_session_is_left_only_by_what_was_sent_once() {
        let expired = node(ErrorCode::SessionExpired);
        assert_eq!(judge(IN_SESSION, &expired), Verdict::AgainInNewSession);
        assert_eq!(judge(Case { maybe_done: true, ..IN_SESSION }, &expired), Verdict::GiveUp);
        assert_eq!(judge(Case { in_session: false, ..IN_SESSION }, &expired), Verdict::GiveUp);
    }

    #[test]
    fn no_time_is_no_time() {
        let late = Failure::CutOff(Error::new(ErrorCode::DeadlineExceeded, ""));
        assert_eq!(judge(IN_SESSION, &late), Verdict::GiveUp);
        assert_eq!(judge(IN_SESSION, &node(ErrorCode::DeadlineExceeded)), Verdict::GiveUp);
    }
}
