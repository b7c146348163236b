//! The inbox of one replica. Each kind of input has a limit and a rule of its own.
//!
//! | input | limit | above the limit |
//! | --- | --- | --- |
//! | `Persisted`, `Checkpointed` | one each: a later one includes the earlier ones | merged |
//! | `StateRead` | one per checkpoint that asks for a snapshot | cannot happen |
//! | `PieceworkDone` | one per effect that asks for it | cannot happen |
//! | `Roster` | one: the newest | replaced |
//! | `Objection`, `Shortages`, `LinesBytesMax` | one each: the newest | replaced |
//! | `PeerBuild` | one per node: the newest | replaced |
//! | `Fetched` | one per ticket that the replica issued | cannot happen |
//! | `MainMemory` | one per call of the home, and the pushes that the connection to Redis holds | cannot happen |
//! | `Peer` | [`PEER_MESSAGES_MAX`] and [`PEER_BYTES_MAX`] | dropped and counted; a loss is allowed |
//! | `Request` | [`REQUESTS_MAX`] | rejected with `Overloaded` |
//! | `Gone`, `Undelivered` | one per request that waits for its answer | cannot happen |
//!
//! # Invariants
//! - Adding an input never waits, so a replica that waits for the storage threads cannot block them.
//! - Reports of the storage come first, because answers wait for them. Peers and clients then take turns, so that
//!   neither starves the other; each kind keeps its order of arrival.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;
use trine_core::ids::{Index, NodeId, Term};
use trine_core::ledger::Payer;
use trine_core::node::Roster;
use trine_core::node::claim::Won;
use trine_core::node::effect::{Input, PieceworkDone, RequestId, SessionRef};
use trine_core::node::free_space::Shortages;
use trine_core::node::message::GroupMessage;
use trine_core::node::redis::MainMemoryEvent;
use trine_core::raft::Snapshot;
use trine_protocol::Request;
use trine_protocol::build::Build;

/// Messages from peers. A follower's window is 64 appends; the rest are bus messages, each of which awaits its answer.
pub(super) const PEER_MESSAGES_MAX: usize = 16_384;
/// Bytes of those messages as received: a full window of appends of 1 MiB.
pub(super) const PEER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Requests from clients: a quarter of a second's worth for a replica that executes 30,000 a second.
pub(super) const REQUESTS_MAX: usize = 8_192;

/// A request on its way to a replica.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) id: RequestId,
    pub(super) session: Option<SessionRef>,
    pub(super) deadline_us: u64,
    pub(super) payer: Payer,
    pub(super) request: Request,
}

/// An input from this node's clients; these keep their order.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most inputs are requests, and a box would allocate for each")]
enum FromClient {
    Request(Queued),
    /// The caller no longer waits for this answer.
    Gone(RequestId),
    /// The winnings of an answer that no caller took.
    Undelivered(Won),
}

/// The inbox has no room for another request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Full;

/// The key of a record that the replica fetches, and its value, if it exists.
pub(super) type Fetched = (Vec<u8>, Option<Bytes>);

#[derive(Debug, Default)]
struct Inputs {
    persisted: Option<u64>,
    checkpointed: Option<Index>,
    states_read: VecDeque<Option<Snapshot>>,
    piecework: VecDeque<PieceworkDone>,
    drain: bool,
    objection: Option<bool>,
    roster: Option<Roster>,
    builds: BTreeMap<NodeId, Build>,
    shortages: Option<Shortages>,
    lines_bytes_max: Option<usize>,
    main_memory: VecDeque<(Term, MainMemoryEvent)>,
    fetched: VecDeque<(u64, Vec<Fetched>)>,
    peers: VecDeque<(NodeId, GroupMessage, usize)>,
    peer_bytes: usize,
    clients: VecDeque<FromClient>,
}

/// The inbox of one replica.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    inputs: Mutex<Inputs>,
    wake: Notify,
    has_worked: AtomicBool,
}

impl Inbox {
    /// Notes that the replica has written or answered something.
    pub(super) fn note_work(&self) {
        self.has_worked.store(true, Ordering::Relaxed);
    }

    /// Whether the replica has done so since the last call.
    pub(super) fn take_has_worked(&self) -> bool {
        self.has_worked.swap(false, Ordering::Relaxed)
    }

    /// Reports that every write up to this one is durable.
    pub(super) fn persisted(&self, sequence: u64) {
        self.change(|state| state.persisted = state.persisted.max(Some(sequence)));
    }

    /// Reports that the checkpoint up to this index is durable.
    pub(super) fn checkpointed(&self, index: Index) {
        self.change(|state| state.checkpointed = state.checkpointed.max(Some(index)));
    }

    /// Delivers the state that was read for a snapshot; None if it is too large for one.
    pub(super) fn state_read(&self, snapshot: Option<Snapshot>) {
        self.change(|state| state.states_read.push_back(snapshot));
    }

    /// Reports work on a snapshot in pieces.
    pub(super) fn piecework_done(&self, done: PieceworkDone) {
        self.change(|state| state.piecework.push_back(done));
    }

    /// Delivers the records of a fetch.
    pub(super) fn fetched(&self, ticket: u64, records: Vec<Fetched>) {
        self.change(|state| state.fetched.push_back((ticket, records)));
    }

    /// Tells the replica to prepare for the node's shutdown.
    pub(super) fn drain(&self) {
        self.change(|state| state.drain = true);
    }

    /// Delivers the newest roster.
    pub(super) fn roster(&self, roster: Roster) {
        self.change(|state| state.roster = Some(roster));
    }

    /// Reports the build of a node that has connected.
    pub(super) fn peer_build(&self, node: NodeId, build: Build) {
        self.change(|state| state.builds.insert(node, build));
    }

    /// Reports that a peer objects to the founding of a cluster.
    pub(super) fn objection(&self, lasts: bool) {
        self.change(|state| state.objection = state.objection.max(Some(lasts)));
    }

    /// Delivers the list of nodes that are short of room.
    pub(super) fn shortages(&self, shortages: Shortages) {
        self.change(|state| state.shortages = Some(shortages));
    }

    /// Limits the bytes of the cache's lines.
    pub(super) fn limit_lines(&self, bytes_max: usize) {
        self.change(|state| state.lines_bytes_max = Some(bytes_max));
    }

    /// Delivers an event from the connection to Redis.
    pub(super) fn main_memory(&self, term: Term, event: MainMemoryEvent) {
        self.change(|state| state.main_memory.push_back((term, event)));
    }

    /// The number of waiting events from Redis.
    pub(super) fn main_memory_waiting(&self) -> usize {
        self.lock().main_memory.len()
    }

    /// Delivers a peer's message of about this many bytes. Returns false if it was dropped.
    pub(super) fn peer(&self, from: NodeId, message: GroupMessage, bytes: usize) -> bool {
        self.change(|state| {
            let room = state.peers.len() < PEER_MESSAGES_MAX && state.peer_bytes + bytes <= PEER_BYTES_MAX;
            if room {
                state.peer_bytes += bytes;
                state.peers.push_back((from, message, bytes));
            }
            room
        })
    }

    /// Delivers a client's request.
    pub(super) fn request(&self, queued: Queued) -> Result<(), Full> {
        self.change(|state| {
            if state.clients.len() >= REQUESTS_MAX {
                return Err(Full);
            }
            state.clients.push_back(FromClient::Request(queued));
            Ok(())
        })
    }

    /// Reports that the caller no longer waits for an answer.
    pub(super) fn gone(&self, id: RequestId) {
        self.change(|state| state.clients.push_back(FromClient::Gone(id)));
    }

    /// Returns the winnings of an answer that no caller took.
    pub(super) fn undelivered(&self, won: Won) {
        self.change(|state| state.clients.push_back(FromClient::Undelivered(won)));
    }

    fn change<T>(&self, change: impl FnOnce(&mut Inputs) -> T) -> T {
        let changed = change(&mut self.lock());
        self.wake.notify_one();
        changed
    }

    fn lock(&self) -> MutexGuard<'_, Inputs> {
        // No change can panic halfway, so the inbox is consistent even if the lock is poisoned.
        self.inputs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes about `inputs_max` inputs of peers and clients, and everything else. Returns true if more wait.
    pub(super) fn take(&self, inputs_max: usize, taken: &mut Vec<Input>) -> bool {
        let mut inputs = self.lock();
        taken.extend(inputs.persisted.take().map(|sequence| Input::Persisted { sequence }));
        taken.extend(inputs.states_read.drain(..).map(|snapshot| Input::StateRead { snapshot }));
        // Before the later checkpoints, which would shorten the log that the receiver of the last piece needs.
        taken.extend(inputs.piecework.drain(..).map(Input::PieceworkDone));
        taken.extend(inputs.checkpointed.take().map(|index| Input::Checkpointed { index }));
        taken.extend(inputs.fetched.drain(..).map(|(ticket, records)| Input::Fetched { ticket, records }));
        taken.extend(inputs.roster.take().map(Input::Roster));
        let builds = std::mem::take(&mut inputs.builds);
        taken.extend(builds.into_iter().map(|(node, build)| Input::PeerBuild { node, build }));
        taken.extend(inputs.objection.take().map(|lasts| Input::Objection { lasts }));
        taken.extend(inputs.shortages.take().map(Input::Shortages));
        taken.extend(inputs.lines_bytes_max.take().map(Input::LinesBytesMax));
        taken.extend(inputs.main_memory.drain(..).map(|(term, event)| Input::MainMemory { term, event }));
        if std::mem::take(&mut inputs.drain) {
            taken.push(Input::Drain);
        }
        for _ in 0..inputs_max.div_ceil(2).min(inputs.peers.len().max(inputs.clients.len())) {
            if let Some((from, message, bytes)) = inputs.peers.pop_front() {
                inputs.peer_bytes -= bytes;
                taken.push(Input::Peer { from, message });
            }
            taken.extend(inputs.clients.pop_front().map(|from_client| match from_client {
                FromClient::Request(Queued { id, session, deadline_us, payer, request }) => {
                    Input::Request { id, session, deadline_us, payer, request }
                }
                FromClient::Gone(id) => Input::Gone { id },
                FromClient::Undelivered(won) => Input::Undelivered(won),
            }));
        }
        !inputs.peers.is_empty() || !inputs.clients.is_empty()
    }

    /// Waits until an input may have been added since the last call.
    pub(super) async fn filled(&self) {
        self.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use trine_core::raft;
    use trine_protocol::cluster::KeepAlive;

    use super::*;

    fn message(term: u64) -> GroupMessage {
        GroupMessage::Raft(raft::Message::new(term, raft::Body::TimeoutNow))
    }

    fn request(id: u64) -> Queued {
        Queued {
            id: RequestId(id),
            session: None,
            deadline_us: 1,
            payer: Payer::default(),
            request: KeepAlive { group: 0 }.into(),
        }
    }

    fn names(inputs: &[Input]) -> Vec<String> {
        let name = |input: &Input| match input {
            Input::Peer { message: GroupMessage::Raft(message), .. } => format!("peer {}", message.term),
            Input::Request { id, .. } => format!("request {}", id.0),
            Input::Persisted { sequence } => format!("persisted {sequence}"),
            Input::Checkpointed { index } => format!("checkpointed {index}"),
            Input::Fetched { ticket, .. } => format!("fetched {ticket}"),
            Input::Drain => "drain".to_owned(),
            other => format!("{other:?}"),
        };
        inputs.iter().map(name).collect()
    }

    #[test]
    fn storage_comes_first_and_is_merged_and_the_rest_takes_turns_in_order() {
        let inbox = Inbox::default();
        for id in 1..=3 {
            assert_eq!(inbox.request(request(id)), Ok(()));
            assert!(inbox.peer(NodeId::numbered(2), message(id), 10));
        }
        inbox.persisted(4);
        inbox.persisted(9);
        inbox.persisted(7);
        inbox.checkpointed(5);
        inbox.fetched(1, Vec::new());
        inbox.fetched(2, Vec::new());
        inbox.drain();
        let mut inputs = Vec::new();
        assert!(inbox.take(4, &mut inputs), "more wait");
        let expected = [
            "persisted 9",
            "checkpointed 5",
            "fetched 1",
            "fetched 2",
            "drain",
            "peer 1",
            "request 1",
            "peer 2",
            "request 2",
        ];
        assert_eq!(names(&inputs), expected);
        inputs.clear();
        assert!(!inbox.take(4, &mut inputs));
        assert_eq!(names(&inputs), ["peer 3", "request 3"]);
    }

    #[test]
    fn each_kind_has_its_bound_and_taking_makes_room() {
        let inbox = Inbox::default();
        for id in 0..REQUESTS_MAX as u64 {
            assert_eq!(inbox.request(request(id)), Ok(()));
        }
        assert_eq!(inbox.request(request(0)), Err(Full));
        let from = NodeId::numbered(2);
        assert!(inbox.peer(from, message(1), PEER_BYTES_MAX - 1));
        assert!(!inbox.peer(from, message(2), 2), "over the bytes");
        assert!(inbox.peer(from, message(3), 1), "exactly at the bytes");
        let mut inputs = Vec::new();
        inbox.take(2, &mut inputs);
        assert!(inbox.peer(from, message(4), 2) && inbox.request(request(0)).is_ok());
    }

    #[test]
    fn messages_are_bounded_by_count_as_well() {
        let inbox = Inbox::default();
        let taken = (0..2 * PEER_MESSAGES_MAX).filter(|_| inbox.peer(NodeId::numbered(2), message(1), 0)).count();
        assert_eq!(taken, PEER_MESSAGES_MAX);
    }

    #[tokio::test]
    async fn what_is_put_in_before_the_wait_is_not_slept_over() {
        let inbox = Inbox::default();
        inbox.persisted(1);
        inbox.filled().await;
        let mut inputs = Vec::new();
        inbox.take(1, &mut inputs);
        assert_eq!(inputs.len(), 1);
    }
}
