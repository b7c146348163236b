//! Operations in flight: where each was sent, whether it is resent, and what its client may conclude.
//!
//! If a client has a session, it resends an operation with the same (session, sequence) when no answer arrives or the
//! answer leaves the outcome open. Without a session it sends an operation once. It ignores answers to a send that it
//! gave up, because that connection is closed.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_primitives::level;
use trine_protocol::error::Outcome;
use trine_protocol::queue::SendJob;
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::effect::{RequestId, SessionRef};

use crate::checker::{Operation, Verdict};
use crate::world::network::NodeIndex;

/// How often an operation is sent before the client gives up with an unknown outcome.
const SENDS_MAX: u32 = 6;

/// A request on its way to a node.
#[derive(Clone, Debug)]
pub(crate) struct Sending {
    pub(crate) id: RequestId,
    /// The number of the operation.
    pub(crate) number: u64,
    pub(crate) node_index: NodeIndex,
    pub(crate) group: GroupId,
    pub(crate) session: Option<SessionRef>,
    pub(crate) request: Request,
}

/// The client's next step after an answer, or after none.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it lives for one event")]
pub(crate) enum Step {
    /// Nothing: it had given this send up.
    Ignored,
    /// It resends the operation of that number.
    Resend(u64),
    /// It is done with the operation, and knows all that it ever will.
    Ended(Box<Operation>, Verdict, Option<SessionRef>),
}

#[derive(Debug)]
struct Flight {
    operation: Operation,
    session: Option<SessionRef>,
    sends: u32,
    /// An earlier send may have been executed, or may still be.
    maybe_executed: bool,
    /// The operation is a `Submit`, and every send wraps it in a `SendJob`.
    is_send_job: bool,
}

/// All operations without a verdict.
#[derive(Debug, Default)]
pub(crate) struct Flights {
    flights: BTreeMap<u64, Flight>,
    /// For each unanswered send: the operation, the node, and the time.
    sends: BTreeMap<RequestId, (u64, NodeIndex, u64)>,
    operations: u64,
    requests: u64,
}

impl Flights {
    /// Begins an operation, which [`Flights::send`] then sends.
    pub(crate) fn begin(
        &mut self,
        now_us: u64,
        client: usize,
        group: GroupId,
        request: Request,
        session: Option<SessionRef>,
    ) -> Operation {
        self.operations += 1;
        let operation = Operation {
            number: self.operations,
            client,
            group,
            request,
            sent_us: now_us,
            from_us: now_us,
            waiting_us: None,
        };
        let flight =
            Flight { operation: operation.clone(), session, sends: 0, maybe_executed: false, is_send_job: false };
        self.flights.insert(operation.number, flight);
        operation
    }

    /// Makes a `Submit` travel as a `SendJob`. Call it before the first send: a session refuses a resend that differs
    /// from the original.
    pub(crate) fn use_send_job(&mut self, number: u64) {
        self.flights.get_mut(&number).expect("an operation without a verdict").is_send_job = true;
    }

    /// Sends an operation for the first time, or resends it.
    pub(crate) fn send(&mut self, now_us: u64, number: u64, node_index: NodeIndex) -> Sending {
        let flight = self.flights.get_mut(&number).expect("an operation without a verdict");
        flight.sends += 1;
        self.requests += 1;
        let id = RequestId(self.requests);
        self.sends.insert(id, (number, node_index, now_us));
        let Operation { group, request, .. } = &flight.operation;
        let request = match request.clone() {
            Request::Submit(job) if flight.is_send_job => SendJob::new(job).into(),
            other => other,
        };
        Sending { id, number, node_index, group: *group, session: flight.session, request }
    }

    /// The client abandons the operation of this request: it is not sent again.
    pub(crate) fn send_no_more(&mut self, id: RequestId) {
        if let Some(flight) = self.sends.get(&id).and_then(|(number, ..)| self.flights.get_mut(number)) {
            flight.sends = SENDS_MAX;
        }
    }

    /// The node that has a request, if the client still waits for the answer.
    pub(crate) fn node_index(&self, id: RequestId) -> Option<NodeIndex> {
        self.sends.get(&id).map(|(_, node_index, _)| *node_index)
    }

    /// The requests that wait for an answer of that node.
    pub(crate) fn waiting_for(&self, node_index: NodeIndex) -> Vec<RequestId> {
        self.sends.iter().filter(|(_, (_, at, _))| *at == node_index).map(|(id, _)| *id).collect()
    }

    /// The client that waits for a request.
    pub(crate) fn client(&self, id: RequestId) -> Option<usize> {
        let (number, ..) = self.sends.get(&id)?;
        self.flights.get(number).map(|flight| flight.operation.client)
    }

    /// The client of an operation.
    pub(crate) fn client_of(&self, number: u64) -> usize {
        self.flights[&number].operation.client
    }

    /// Whether every operation has its verdict.
    pub(crate) fn is_empty(&self) -> bool {
        self.flights.is_empty()
    }

    /// The operations without a verdict.
    pub(crate) fn open(&self) -> impl Iterator<Item = &Operation> {
        self.flights.values().map(|flight| &flight.operation)
    }

    /// Handles the answer to a request. If the client gives up, the result is `OutcomeUnknown`.
    pub(crate) fn answered(&mut self, now_us: u64, id: RequestId, result: Result<Response, Error>) -> Step {
        let Some((number, _, sent_us)) = self.sends.remove(&id) else { return Step::Ignored };
        let flight = self.flights.get_mut(&number).expect("a request belongs to an operation");
        if result.as_ref().is_err_and(|error| error.code == ErrorCode::StillWaiting) {
            // The request was waiting when this send arrived, so any grant is later.
            flight.operation.from_us = sent_us;
            flight.operation.waiting_us.get_or_insert(now_us);
        }
        let verdict = match result {
            Ok(response) => Verdict::Answered(response),
            // The checkers then hold the cluster to its word that no send is executed, however late it arrives.
            Err(error) if error.is_stored() => Verdict::NotExecuted(error.code),
            Err(error) => match flight.verdict_for(error.code) {
                Some(verdict) => verdict,
                None => return Step::Resend(number),
            },
        };
        let flight = self.flights.remove(&number).expect("just seen");
        Step::Ended(Box::new(flight.operation), verdict, flight.session)
    }
}

impl Flight {
    /// The verdict after an error, or None to resend the operation.
    fn verdict_for(&mut self, code: ErrorCode) -> Option<Verdict> {
        let known = |maybe_executed| if maybe_executed { Verdict::Unknown } else { Verdict::NotExecuted(code) };
        // The protocol lets a node give this before it looks into the session, as one does that is behind the
        // cluster's feature level. Only commands of a later level get that leeway here.
        let is_early = code == ErrorCode::InvalidArgument && self.operation.request.level() > level::LOWEST_SERVED;
        match code.outcome() {
            Outcome::Refused if is_early => return Some(known(self.maybe_executed)),
            // In a session this is the answer of the only execution, whichever send brought it.
            Outcome::Refused => return Some(known(self.maybe_executed && self.session.is_none())),
            Outcome::Unknown if code == ErrorCode::SessionExpired => return Some(known(self.maybe_executed)),
            Outcome::Unknown => self.maybe_executed = true,
            Outcome::NotDone => {}
        }
        let again = self.session.is_some() && self.sends < SENDS_MAX;
        (!again).then(|| known(self.maybe_executed))
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::cache::Get;

    use super::*;

    fn begun(session: bool) -> (Flights, u64) {
        let mut flights = Flights::default();
        let session = session.then_some(SessionRef { session: 9, sequence: 1, acked_below: 1, opens: 0 });
        let operation = flights.begin(0, 0, GroupId(0), Get { key: "k".into() }.into(), session);
        (flights, operation.number)
    }

    fn answer(flights: &mut Flights, number: u64, code: ErrorCode) -> Step {
        let id = flights.send(0, number, 0).id;
        flights.answered(1, id, Err(Error::new(code, "")))
    }

    fn verdict(step: Step) -> Verdict {
        match step {
            Step::Ended(_, verdict, _) => verdict,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn without_a_session_the_first_answer_decides() {
        let after = |code| {
            let (mut flights, number) = begun(false);
            verdict(answer(&mut flights, number, code))
        };
        assert_eq!(after(ErrorCode::NoLeader), Verdict::NotExecuted(ErrorCode::NoLeader));
        assert_eq!(after(ErrorCode::LockHeld), Verdict::NotExecuted(ErrorCode::LockHeld));
        assert_eq!(after(ErrorCode::DeadlineExceeded), Verdict::Unknown);
    }

    #[test]
    fn under_a_session_doubt_stays_until_an_answer_of_the_machine() {
        let (mut flights, number) = begun(true);
        assert!(matches!(answer(&mut flights, number, ErrorCode::OutcomeUnknown), Step::Resend(_)));
        assert!(matches!(answer(&mut flights, number, ErrorCode::NoLeader), Step::Resend(_)));
        assert_eq!(verdict(answer(&mut flights, number, ErrorCode::SessionExpired)), Verdict::Unknown);
        let (mut flights, number) = begun(true);
        assert!(matches!(answer(&mut flights, number, ErrorCode::OutcomeUnknown), Step::Resend(_)));
        let refused = Verdict::NotExecuted(ErrorCode::LockHeld);
        assert_eq!(verdict(answer(&mut flights, number, ErrorCode::LockHeld)), refused);
    }

    #[test]
    fn a_client_gives_up_after_some_sends_and_ignores_what_comes_later() {
        let (mut flights, number) = begun(true);
        let mut steps = (0..SENDS_MAX).map(|_| answer(&mut flights, number, ErrorCode::NoLeader));
        let last = steps.by_ref().last().unwrap();
        assert_eq!(verdict(last), Verdict::NotExecuted(ErrorCode::NoLeader));
        assert!(flights.is_empty());
        let late = flights.answered(2, RequestId(1), Err(Error::new(ErrorCode::NoLeader, "")));
        assert!(matches!(late, Step::Ignored));
    }
}
