//! The inbox of one replica. Each kind of input has a limit and a rule of its own.
//!
//! | input | limit | above the limit |
//! | --- | --- | --- |
//! | `Persisted`, `Checkpointed` | one each: a later one includes the earlier ones | merged |
//! | `SnapshotIoDone` | one per effect that asks for it | cannot happen |
//! | `Roster` | one: the newest | replaced |
//! | `Objection`, `Shortages`, `LinesBytesMax`, `CacheBounds`, `SpareSpace`, `DiskHangs`, `Wipe` | one each: the newest | replaced |
//! | `PeerBuild` | one per node: the newest | replaced |
//! | `GroupReport` | one per group: the newest | replaced |
//! | `Fetched` | one per ticket that the replica issued | cannot happen |
//! | `MainMemory` | one per call of the home, and the pushes that the connection to Redis holds | cannot happen |
//! | `Peer` | [`PEER_MESSAGES_MAX`] and [`PEER_BYTES_MAX`], for Raft and for the rest | dropped and counted; a loss is allowed |
//! | `Request`, `Gone`, `Undelivered` | one per request that waits for its answer | cannot happen |
//! | `Advance` | one: the next waits for its end | cannot happen |
//!
//! # Invariants
//! - Adding an input never waits, so a replica that waits for the storage threads cannot block them.
//! - Reports of the storage come first, because answers wait for them. Raft, the other messages of peers, and clients
//!   then take turns, so that no vote or heartbeat waits behind forwarded requests. Each keeps its order of arrival.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;
use trine_primitives::ids::{GroupId, Index, NodeId};
use trine_replica::effect::Input;
use trine_replica::message::GroupMessage;
use trine_runtime::mutex::Mutex;

/// Messages from peers in one lane. That is more than their windows of appends and of new work allow.
pub(crate) const PEER_MESSAGES_MAX: usize = 65_536;
/// Bytes of those messages as received: a full window of appends of 1 MiB.
pub(crate) const PEER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Messages of peers, each with its sender and its bytes.
#[derive(Debug, Default)]
struct PeerLane {
    messages: VecDeque<(NodeId, GroupMessage, usize)>,
    bytes: usize,
}

impl PeerLane {
    fn take(&mut self) -> Option<Input> {
        let (from, message, bytes) = self.messages.pop_front()?;
        self.bytes -= bytes;
        Some(Input::Peer { from, message: Box::new(message) })
    }
}

#[derive(Debug, Default)]
struct Inputs {
    persisted: Option<u64>,
    /// Whether any of the fields from here to `drain` has an input. Most turns need not look at them.
    has_rare: bool,
    checkpointed: Option<Index>,
    snapshot_io: Vec<Input>,
    fetched: Vec<Input>,
    roster: Option<Input>,
    builds: BTreeMap<NodeId, Input>,
    group_reports: BTreeMap<GroupId, Input>,
    /// Set if this node must not bootstrap a cluster. True if that lasts, which a later false does not undo.
    objection: Option<bool>,
    shortages: Option<Input>,
    lines_bytes_max: Option<Input>,
    cache_bounds: Option<Input>,
    spare_space: Option<Input>,
    disk_hangs: Option<Input>,
    wipe: Option<Input>,
    main_memory: Vec<Input>,
    drain: Option<Input>,
    raft: PeerLane,
    peers: PeerLane,
    /// Requests, and the inputs that keep their order with them, such as that a caller is gone.
    clients: VecDeque<Input>,
}

impl Inputs {
    fn take_rare(&mut self, taken: &mut Vec<Input>) {
        // Before the later checkpoints, which would shorten the log that the receiver of the last piece needs.
        taken.append(&mut self.snapshot_io);
        taken.extend(self.checkpointed.take().map(|index| Input::Checkpointed { index }));
        taken.append(&mut self.fetched);
        taken.extend(std::mem::take(&mut self.group_reports).into_values());
        taken.extend(self.roster.take());
        taken.extend(std::mem::take(&mut self.builds).into_values());
        taken.extend(self.objection.take().map(|lasts| Input::Objection { lasts }));
        taken.extend(self.shortages.take());
        taken.extend(self.lines_bytes_max.take());
        taken.extend(self.cache_bounds.take());
        taken.extend(self.spare_space.take());
        taken.extend(self.disk_hangs.take());
        taken.extend(self.wipe.take());
        taken.append(&mut self.main_memory);
        taken.extend(self.drain.take());
    }
}

/// The inbox of one replica.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    inputs: Mutex<Inputs>,
    wake: Notify,
    has_worked: AtomicBool,
}

impl Inbox {
    /// Notes that the replica has written or answered something.
    pub(crate) fn note_work(&self) {
        self.has_worked.store(true, Ordering::Relaxed);
    }

    /// Whether the replica has done so since the last call.
    pub(crate) fn take_has_worked(&self) -> bool {
        self.has_worked.swap(false, Ordering::Relaxed)
    }

    /// Adds an input by the rule of its kind.
    ///
    /// # Panics
    /// For a peer's message, which may be dropped and has a method of its own, and the inputs that the replica's task makes.
    pub(crate) fn put(&self, input: Input) {
        self.change(|inputs| {
            inputs.has_rare |= !matches!(input, Input::Persisted { .. } | Input::Request { .. });
            match input {
                Input::Persisted { sequence } => inputs.persisted = inputs.persisted.max(Some(sequence)),
                Input::Checkpointed { index } => inputs.checkpointed = inputs.checkpointed.max(Some(index)),
                Input::SnapshotIoDone(_) => inputs.snapshot_io.push(input),
                Input::Fetched { .. } | Input::Damaged { .. } => inputs.fetched.push(input),
                Input::Roster(_) => inputs.roster = Some(input),
                Input::PeerBuild { node, .. } => drop(inputs.builds.insert(node, input)),
                Input::GroupReport { group, .. } => drop(inputs.group_reports.insert(group, input)),
                Input::Objection { lasts } => inputs.objection = inputs.objection.max(Some(lasts)),
                Input::Shortages(_) => inputs.shortages = Some(input),
                Input::LinesBytesMax(_) => inputs.lines_bytes_max = Some(input),
                Input::CacheBounds { .. } => inputs.cache_bounds = Some(input),
                Input::SpareSpace(_) => inputs.spare_space = Some(input),
                Input::DiskHangs(_) => inputs.disk_hangs = Some(input),
                Input::MainMemory { .. } => inputs.main_memory.push(input),
                Input::Wipe => inputs.wipe = Some(input),
                Input::Drain => inputs.drain = Some(input),
                Input::Request { .. } | Input::Gone { .. } | Input::Undelivered(_) | Input::Advance { .. } => {
                    inputs.clients.push_back(input)
                }
                Input::Peer { .. } | Input::Tick | Input::Replay | Input::Paused => {
                    unreachable!("{input:?}")
                }
            }
        });
    }

    /// The number of pending events from Redis.
    pub(crate) fn main_memory_pending(&self) -> usize {
        self.inputs.lock().main_memory.len()
    }

    /// Delivers a peer's message of about this many bytes. Returns false if it was dropped.
    pub(crate) fn peer(&self, from: NodeId, message: GroupMessage, bytes: usize) -> bool {
        self.change(|inputs| {
            let lane = if matches!(message, GroupMessage::Raft(_)) { &mut inputs.raft } else { &mut inputs.peers };
            let fits = lane.messages.len() < PEER_MESSAGES_MAX && lane.bytes + bytes <= PEER_BYTES_MAX;
            if fits {
                lane.bytes += bytes;
                lane.messages.push_back((from, message, bytes));
            }
            fits
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut Inputs) -> T) -> T {
        let changed = change(&mut self.inputs.lock());
        self.wake.notify_one();
        changed
    }

    /// Takes about `inputs_max` inputs of peers and clients, and everything else. Returns true if more wait.
    pub(crate) fn take(&self, inputs_max: usize, taken: &mut Vec<Input>) -> bool {
        let mut inputs = self.inputs.lock();
        taken.extend(inputs.persisted.take().map(|sequence| Input::Persisted { sequence }));
        if std::mem::take(&mut inputs.has_rare) {
            inputs.take_rare(taken);
        }
        let longest = inputs.raft.messages.len().max(inputs.peers.messages.len()).max(inputs.clients.len());
        let rounds = inputs_max.div_ceil(2).min(longest);
        for _ in 0..rounds {
            taken.extend(inputs.raft.take());
            taken.extend(inputs.peers.take());
            taken.extend(inputs.clients.pop_front());
        }
        rounds < longest
    }

    /// Waits until an input may have been added since the last call.
    pub(crate) async fn filled(&self) {
        self.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use trine_primitives::ledger::Payer;
    use trine_protocol::cluster::KeepAlive;
    use trine_raft as raft;
    use trine_replica::effect::RequestId;

    use super::*;

    fn message(term: u64) -> GroupMessage {
        GroupMessage::Raft(raft::Message::new(term, raft::Body::TimeoutNow))
    }

    fn request(id: u64) -> Input {
        Input::Request {
            id: RequestId(id),
            connection: 1,
            session: None,
            deadline_us: 1,
            payer: Payer::default(),
            request: Box::new(KeepAlive { group: 0 }.into()),
        }
    }

    fn names(inputs: &[Input]) -> Vec<String> {
        let name = |input: &Input| match input {
            Input::Peer { message, .. } => match &**message {
                GroupMessage::Raft(message) => format!("peer {}", message.term),
                other => panic!("{other:?}"),
            },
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
            inbox.put(request(id));
            assert!(inbox.peer(NodeId::numbered(2), message(id), 10));
        }
        inbox.put(Input::Persisted { sequence: 4 });
        inbox.put(Input::Persisted { sequence: 9 });
        inbox.put(Input::Persisted { sequence: 7 });
        inbox.put(Input::Checkpointed { index: 5 });
        inbox.put(Input::Fetched { ticket: 1, records: Vec::new(), damaged: Vec::new() });
        inbox.put(Input::Fetched { ticket: 2, records: Vec::new(), damaged: Vec::new() });
        inbox.put(Input::Drain);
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
    fn messages_are_bounded_by_bytes_and_taking_makes_room() {
        let inbox = Inbox::default();
        let from = NodeId::numbered(2);
        assert!(inbox.peer(from, message(1), PEER_BYTES_MAX - 1));
        assert!(!inbox.peer(from, message(2), 2), "over the bytes");
        assert!(inbox.peer(from, message(3), 1), "exactly at the bytes");
        let mut inputs = Vec::new();
        inbox.take(2, &mut inputs);
        assert!(inbox.peer(from, message(4), 2));
    }

    #[test]
    fn a_message_of_raft_does_not_wait_behind_those_of_a_flood() {
        let inbox = Inbox::default();
        let from = NodeId::numbered(2);
        while inbox.peer(from, GroupMessage::Probe(1), 10) {}
        assert!(inbox.peer(from, message(7), 10));
        let mut inputs = Vec::new();
        inbox.take(1, &mut inputs);
        assert_eq!(names(&inputs[..1]), ["peer 7"]);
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
        inbox.put(Input::Persisted { sequence: 1 });
        inbox.filled().await;
        let mut inputs = Vec::new();
        inbox.take(1, &mut inputs);
        assert_eq!(inputs.len(), 1);
    }
}
