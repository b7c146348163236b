//! Requests that wait for a replica's answer, each under the id that it has at the replica.
//!
//! A request's *claim* says what it can *win*: a lock, deliveries or a fill lease, which nobody else can have
//! meanwhile.
//!
//! # Invariants
//! - At most [`NEW_WORK_MAX`] requests that begin work, and [`UNANSWERED_MAX`] others, wait on a node; further ones are
//!   rejected. The front ends bound their bytes.
//! - A caller that stops waiting, because of its deadline or a closed connection, removes its entry. A later answer is
//!   dropped.
//! - If the request can win something ([`Claim`]), the entry stays, and the replica is notified that the caller is
//!   gone. The acquired resources of an answer that no caller takes go back to the replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::HashMap;
use tokio::sync::oneshot;
use trine_gateway::PushClients;
use trine_primitives::ledger::{Identity, Ledger, Payer, Table};
use trine_protocol::new_work::NewWork;
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::claim::{Claim, Won};
use trine_replica::effect::{Input, RequestId};
use trine_runtime::mutex::Mutex;
use trine_telemetry::metrics;

use super::inbox::Inbox;

/// Requests without an answer, apart from new work. Each takes some hundred bytes.
pub(crate) const UNANSWERED_MAX: usize = 65_536;
/// New work without an answer. It is counted apart, so that a flood leaves room for renewals. A native connection is
/// not read long before this limit, because the memory for requests holds no more.
pub(crate) const NEW_WORK_MAX: usize = 131_072;
/// After how long a client should retry on a node that is full.
pub(crate) const RETRY_AFTER_MS: u32 = 100;

type Outcome = Result<Response, Error>;

#[derive(Debug, Default)]
struct Entries {
    by_id: HashMap<u64, Entry>,
    /// Counts the requests that are no new work.
    ledger: Ledger,
    new_work: usize,
}

#[derive(Debug)]
struct Entry {
    caller: oneshot::Sender<Answered>,
    /// The identity in the ledger. None for new work.
    counted_for: Option<Identity>,
    claim: Option<Claim>,
}

/// An answer on its way to the caller, and the request's claim.
#[derive(Debug)]
struct Answered {
    outcome: Outcome,
    claim: Option<Claim>,
}

impl Answered {
    /// The acquired resources that go back if no caller takes the answer.
    fn undelivered(self) -> Option<Won> {
        self.claim?.won(&self.outcome.ok()?)
    }
}

/// The requests of one node that have no answer yet.
#[derive(Debug, Default)]
pub(crate) struct ReplyTable {
    entries: Mutex<Entries>,
    next: AtomicU64,
    /// The connections that take pushes.
    pub(crate) push_clients: Arc<PushClients>,
}

/// The caller's end of one entry. Dropping it means that the caller no longer waits.
#[derive(Debug)]
pub(crate) struct ReplyHandle {
    table: Arc<ReplyTable>,
    id: u64,
    answer: oneshot::Receiver<Answered>,
    /// The inbox of the replica that has the request, if the replica has to hear that the caller is gone.
    replica: Option<Arc<Inbox>>,
    /// Whether the caller has the answer, and with it the acquired resources. The entry is gone then.
    is_answered: bool,
}

impl ReplyTable {
    /// Adds an entry for a request, with its claim.
    pub(crate) fn register(
        self: &Arc<Self>,
        request: &Request,
        payer: &Payer,
        claim: Option<Claim>,
    ) -> Result<ReplyHandle, Error> {
        let counted_for = NewWork::of(request).is_none().then(|| payer.identity().clone());
        let id = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let (caller, answer) = oneshot::channel();
        let mut entries = self.entries.lock();
        if let Some(identity) = &counted_for {
            let others = entries.by_id.len() - entries.new_work;
            entries.ledger.check_for(payer, Table::NodeRequests.at(others, UNANSWERED_MAX), 1)?;
            entries.ledger.add(Table::NodeRequests, identity, 1);
        } else if entries.new_work < NEW_WORK_MAX {
            entries.new_work += 1;
        } else {
            let message = "too many requests on this node wait for their turn";
            return Err(Error::new(ErrorCode::Overloaded, message).retry_after(RETRY_AFTER_MS));
        }
        entries.by_id.insert(id, Entry { caller, counted_for, claim });
        metrics::node().requests_in_flight.set(entries.by_id.len() as f64);
        Ok(ReplyHandle { table: Arc::clone(self), id, answer, replica: None, is_answered: false })
    }

    /// Passes a replica's answer to the caller. Returns the acquired resources that go back because the caller is gone.
    pub(crate) fn answer(&self, id: RequestId, outcome: Outcome) -> Option<Won> {
        let Entry { caller, claim, .. } = self.remove(id.0)?;
        caller.send(Answered { outcome, claim }).err()?.undelivered()
    }

    fn remove(&self, id: u64) -> Option<Entry> {
        let mut entries = self.entries.lock();
        let entry = entries.by_id.remove(&id)?;
        match &entry.counted_for {
            Some(identity) => entries.ledger.remove(Table::NodeRequests, identity, 1),
            None => entries.new_work -= 1,
        }
        metrics::node().requests_in_flight.set(entries.by_id.len() as f64);
        Some(entry)
    }

    /// The number of entries.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.entries.lock().by_id.len()
    }
}

impl ReplyHandle {
    /// The id that the request has at the replica.
    pub(crate) fn id(&self) -> RequestId {
        RequestId(self.id)
    }

    /// Records the replica that has the request, which is notified if the caller goes.
    pub(crate) fn tell(&mut self, replica: &Arc<Inbox>) {
        self.replica = Some(Arc::clone(replica));
    }

    /// Waits for the answer; None if the replica has exited.
    pub(crate) async fn answer(&mut self) -> Option<Outcome> {
        let answered = (&mut self.answer).await.ok()?;
        self.is_answered = true;
        Some(answered.outcome)
    }
}

impl Drop for ReplyHandle {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        let Some(replica) = &self.replica else {
            self.table.remove(self.id);
            return;
        };
        // The replica may answer while the caller leaves. If it answers before this close, `try_recv` finds the answer,
        // and what was won goes back here. If it answers later, `ReplyTable::answer` finds no caller, and returns what
        // was won.
        self.answer.close();
        match self.answer.try_recv() {
            Ok(Answered { outcome: Err(_), .. }) => {}
            Ok(answered) => match answered.undelivered() {
                Some(won) => replica.put(Input::Undelivered(won)),
                // Acquired in the client's own session, where the replica knows what was acquired.
                None => replica.put(Input::Gone { id: self.id() }),
            },
            Err(_) => replica.put(Input::Gone { id: self.id() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::cache::{Get, Put};
    use trine_protocol::cluster::Kept;

    use super::*;

    fn get() -> Request {
        Get { key: "k".into() }.into()
    }

    #[tokio::test]
    async fn an_answer_finds_its_request_and_removes_its_entry() {
        let replies = Arc::new(ReplyTable::default());
        let mut first = replies.register(&get(), Payer::NOBODY, None).unwrap();
        let mut second = replies.register(&get(), Payer::NOBODY, None).unwrap();
        assert_ne!(first.id(), second.id());
        assert_eq!(replies.answer(second.id(), Err(Error::new(ErrorCode::NoLeader, ""))), None);
        assert_eq!(replies.answer(first.id(), Ok(Response::KeepAlive(Kept {}))), None);
        assert_eq!(first.answer().await, Some(Ok(Response::KeepAlive(Kept {}))));
        assert_eq!(second.answer().await.unwrap().unwrap_err().code, ErrorCode::NoLeader);
        assert_eq!(replies.count(), 0);
        assert_eq!(replies.answer(first.id(), Err(Error::new(ErrorCode::Internal, "a second answer"))), None);
    }

    #[test]
    fn a_caller_that_goes_while_its_answer_is_on_its_way_is_reported() {
        let replies = Arc::new(ReplyTable::default());
        let inbox = Arc::new(Inbox::default());
        let mut handle = replies.register(&get(), Payer::NOBODY, None).unwrap();
        handle.tell(&inbox);
        let id = handle.id();
        let Entry { caller, claim, .. } = replies.remove(id.0).unwrap();
        drop(handle);
        assert!(caller.send(Answered { outcome: Ok(Response::KeepAlive(Kept {})), claim }).is_err(), "nobody takes it");
        let mut inputs = Vec::new();
        inbox.take(1, &mut inputs);
        assert!(matches!(inputs.as_slice(), [Input::Gone { id: gone }] if *gone == id), "{inputs:?}");
    }

    #[test]
    fn an_identity_has_a_share_of_the_unanswered_requests_of_a_node() {
        let replies = Arc::new(ReplyTable::default());
        let [a, b] = ["a", "b"].map(Payer::named);
        let register = |payer: &Payer| replies.register(&get(), payer, None);
        let mut handles: Vec<ReplyHandle> = (0..UNANSWERED_MAX / 4).map(|_| register(&a).unwrap()).collect();
        let error = register(&a).unwrap_err();
        assert_eq!(error.code, ErrorCode::Overloaded);
        assert!(error.message.contains("raise shares.node_requests of [identity.a]"), "{error}");
        assert!(register(&b).is_ok());
        // One request is answered, and the caller of another stops waiting.
        replies.answer(handles[0].id(), Ok(Response::KeepAlive(Kept {})));
        handles.pop();
        handles.extend([register(&a).unwrap(), register(&a).unwrap()]);
        assert!(register(&a).is_err());
        drop(handles);
        assert_eq!(replies.entries.lock().ledger, Ledger::default());
    }

    #[test]
    fn new_work_and_other_requests_are_bounded_apart() {
        let replies = Arc::new(ReplyTable::default());
        let handles: Vec<ReplyHandle> =
            (0..UNANSWERED_MAX).map(|_| replies.register(&get(), Payer::NOBODY, None).unwrap()).collect();
        assert_eq!(replies.register(&get(), Payer::NOBODY, None).unwrap_err().code, ErrorCode::Overloaded);
        drop(handles);
        assert_eq!(replies.count(), 0, "a caller that stops waiting removes its entry");

        let put = Request::from(Put { key: "k".into(), value: "v".into(), ..Put::default() });
        let handles: Vec<ReplyHandle> =
            (0..NEW_WORK_MAX).map(|_| replies.register(&put, Payer::NOBODY, None).unwrap()).collect();
        assert_eq!(replies.register(&put, Payer::NOBODY, None).unwrap_err().code, ErrorCode::Overloaded);
        assert!(replies.register(&get(), Payer::NOBODY, None).is_ok(), "a flood leaves room for the rest");
        drop(handles);
        assert!(replies.register(&put, Payer::NOBODY, None).is_ok());
    }
}
