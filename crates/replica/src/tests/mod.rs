//! A single replica, driven by hand: how it reacts to messages from others.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Incarnation, Index, NodeId, Now};
use trine_primitives::level;
use trine_primitives::record::Change;
use trine_protocol::cluster::SessionOpened;
use trine_protocol::lock::{Acquire, Observe, Release};
use trine_protocol::queue::{Dequeue, Enqueue, EnqueueOptions};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_queue as queue;
use trine_raft::{self as raft, Body, Message};

use crate::effect::{Effects, Fetch, Input, RequestId, SessionRef};
use crate::machine::command::{Command, Once, Operation};
use crate::message::{Answer, Forward, GroupMessage};
use crate::step::Step;
use crate::*;

mod admission;
mod barrier;
#[cfg(target_os = "linux")]
mod budget;
mod gone;
mod health;
mod key_batches;
mod lock_waits;
mod membership;
mod parts;
mod polls;
mod quotas;
mod repair;
mod replay;
mod rest;
mod schedules;
mod snapshots;
mod stored;
mod unique_tasks;
mod upgrade;

/// A replica on one of the nodes that the group was created with.
pub(super) fn setup(node: NodeId, founders: Vec<NodeId>) -> Setup {
    Setup {
        redis: false,
        group: GroupId(0),
        node,
        incarnation: Incarnation(1),
        joins: false,
        lived_before: false,
        bootstraps: false,
        addresses: None,
        planning: None,
        roster: roster::testing::of(&founders),
        founders,
        generation: 0,
        build: trine_primitives::level::this_build(false),
        seed: 1,
        timing: Timing::default(),
    }
}

fn new_step(now: Now) -> Step {
    Step::new(now, Box::default(), Default::default())
}

/// A replica on node 2 that follows node 1.
struct Follower {
    replica: Replica,
    now: Now,
}

impl Follower {
    fn new() -> Self {
        Self::with(Timing::default())
    }

    fn with(timing: Timing) -> Self {
        let nodes: Vec<NodeId> = (1..=3).map(NodeId::numbered).collect();
        let setup = Setup { timing, ..setup(nodes[1], nodes) };
        let now = Now { mono_us: 1_000_000, wall_ms: 0 };
        let replica = Replica::new(setup, Recovered::default(), now).expect("there are no records");
        let mut follower = Self { replica, now };
        follower.hear(1);
        follower
    }

    /// A follower whose own session is open.
    fn with_session() -> Self {
        let mut follower = Self::new();
        let tick = follower.replica.handle(follower.now, Input::Tick);
        let open = sent(&tick, |request| matches!(request, Request::OpenSession(_)));
        follower.answer(open[0].id, Ok(Response::OpenSession(SessionOpened { session: 5, timeout_ms: 60_000 })));
        follower
    }

    /// Receives a heartbeat.
    fn hear(&mut self, round: u64) -> Effects {
        self.receive(heartbeat(1, round))
    }

    fn receive(&mut self, message: GroupMessage) -> Effects {
        let effects =
            self.replica.handle(self.now, Input::Peer { from: NodeId::numbered(1), message: Box::new(message) });
        // The disk is instantaneous.
        for write in &effects.persist {
            self.replica.handle(self.now, Input::Persisted { sequence: write.sequence });
        }
        effects
    }

    fn request(&mut self, id: u64, session: Option<SessionRef>) -> Vec<Forward> {
        let request = Enqueue { queue: "q".into(), body: "body".into(), ..Enqueue::default() }.into();
        let deadline_us = self.now.mono_us + 60_000_000;
        forwards(&self.replica.handle(self.now, request_input(id, session, deadline_us, request)))
    }

    /// Lets time pass.
    fn wait(&mut self, us: u64) -> Vec<Forward> {
        self.now.mono_us += us;
        forwards(&self.replica.handle(self.now, Input::Tick))
    }

    fn answer(&mut self, id: u64, result: Result<Response, Error>) -> Vec<(RequestId, Result<Response, Error>)> {
        self.receive(GroupMessage::Answer(Box::new(Answer { id, result }))).reply
    }
}

fn heartbeat(term: u64, round: u64) -> GroupMessage {
    let body = Body::Append {
        prev_index: 0,
        prev_term: 0,
        entries: Vec::new(),
        commit: 0,
        round,
        log_time_ms: 1,
        outages_counted: false,
    };
    GroupMessage::Raft(Message::new(term, body))
}

/// The messages of a kind that a follower sends to its leader.
fn sent(effects: &Effects, which: fn(&Request) -> bool) -> Vec<Forward> {
    let forward = |(_, message): &(NodeId, std::sync::Arc<GroupMessage>)| match &**message {
        GroupMessage::Forward(forward) if which(&forward.request) => Some((**forward).clone()),
        _ => None,
    };
    effects.send.iter().filter_map(forward).collect()
}

/// The forwarded enqueues among the effects.
fn forwards(effects: &Effects) -> Vec<Forward> {
    sent(effects, |request| matches!(request, Request::Enqueue(_)))
}

/// The request of a client without an identity.
fn request_input(id: u64, session: Option<SessionRef>, deadline_us: u64, request: Request) -> Input {
    Input::Request {
        id: RequestId(id),
        connection: 1,
        session,
        deadline_us,
        payer: Default::default(),
        request: Box::new(request),
    }
}

/// An append of one entry of this size.
fn append(index: u64, bytes: usize) -> Input {
    let data = vec![b'x'; bytes].into();
    let entry = raft::Entry { index, term: 1, log_ms: 1, elapsed_ms: 0, data, membership: None };
    let prev_index = index - 1;
    let prev_term = u64::from(index > 1);
    let body = Body::Append {
        prev_index,
        prev_term,
        entries: vec![entry],
        commit: 0,
        round: 1,
        log_time_ms: 1,
        outages_counted: false,
    };
    Input::Peer { from: NodeId::numbered(1), message: Box::new(GroupMessage::Raft(Message::new(1, body))) }
}

const SESSION: SessionRef = SessionRef { session: 9, sequence: 4, acked_below: 1, opens: 0 };

fn expired() -> Result<Response, Error> {
    Err(Error::new(ErrorCode::SessionExpired, "session 9 has ended"))
}

fn code(replies: &[(RequestId, Result<Response, Error>)]) -> ErrorCode {
    replies[0].1.as_ref().expect_err("an error").code
}

#[test]
fn a_joining_node_ignores_lists_before_the_first_that_names_it() {
    let nodes: Vec<NodeId> = (1..=3).map(NodeId::numbered).collect();
    let roster = roster::testing::of(&nodes);
    let life = Incarnation(77);
    let setup = Setup { incarnation: life, joins: true, founders: Vec::new(), ..setup(nodes[1], nodes.clone()) };
    let now = Now { mono_us: 1_000_000, wall_ms: 0 };
    let mut replica = Replica::new(setup, Recovered::default(), now).expect("there are no records");
    let mut receive = |version, incarnation| {
        let mut list = crate::Roster { version, ..roster.clone() };
        list.nodes.get_mut(&nodes[1]).expect("it is listed").incarnation = incarnation;
        let message = GroupMessage::Roster(Box::new(list));
        replica
            .handle(now, Input::Peer { from: nodes[0], message: Box::new(message) })
            .roster
            .map(|taken| taken.version)
    };
    assert_eq!(receive(5, None), None, "a list from before it joined, in the part of the log that is sent first");
    assert_eq!(receive(9, Some(Incarnation(66))), None, "another life of the node");
    assert_eq!(receive(12, Some(life)), Some(12));
    assert_eq!(receive(11, Some(life)), None, "older");
    assert_eq!(receive(20, Some(Incarnation(88))), Some(20), "from then on every newer list");
}

#[test]
fn a_command_sent_once_into_an_expired_session_was_not_executed() {
    let mut follower = Follower::new();
    let sent = follower.request(1, Some(SESSION));
    assert_eq!(code(&follower.answer(sent[0].id, expired())), ErrorCode::SessionExpired);
}

#[test]
fn a_command_repeated_into_an_expired_session_has_an_unknown_outcome() {
    let mut follower = Follower::new();
    let sent = follower.request(1, Some(SESSION));
    let again = follower.wait(Timing::default().resend_us);
    assert_eq!((again.len(), again[0].id, again[0].at), (1, sent[0].id, sent[0].at));
    assert_eq!(code(&follower.answer(sent[0].id, expired())), ErrorCode::OutcomeUnknown);
}

#[test]
fn a_batch_of_inputs_leads_to_one_write_and_one_message() {
    let mut follower = Follower::new();
    let mut inputs = (1..=5).map(|index| (follower.now, append(index, 1))).collect::<Vec<_>>().into_iter();
    let effects = follower.replica.handle_all(&mut inputs);
    assert_eq!(inputs.len(), 0);
    let written: Vec<u64> =
        effects.persist.iter().flat_map(|write| &write.raft).map(|raft| raft.entries.len() as u64).collect();
    assert_eq!(written, [5], "one write");
    let sequence = effects.persist[0].sequence;
    let sent = follower.replica.handle(follower.now, Input::Persisted { sequence }).send;
    let [(_, message)] = sent.as_slice() else { panic!("{sent:?}") };
    assert!(
        matches!(&**message, GroupMessage::Raft(Message { body: Body::Appended { index: 5, .. }, .. })),
        "{message:?}"
    );
}

#[test]
fn inputs_beyond_the_size_of_a_write_are_left_for_the_next_call() {
    let mut follower = Follower::new();
    let now = follower.now;
    let mut inputs = (1..=5).map(|index| (now, append(index, replica::TOGETHER_BYTES_MAX / 2)));
    let effects = follower.replica.handle_all(&mut inputs);
    assert_eq!((effects.persist.len(), inputs.count()), (1, 3));
}

#[test]
fn commands_after_a_lost_one_are_sent_again_in_order() {
    let mut follower = Follower::new();
    let mut sent: Vec<Forward> = Vec::new();
    for id in 1..=3 {
        sent.extend(follower.request(id, Some(SessionRef { sequence: id, ..SESSION })));
    }
    let positions: Vec<u64> = sent.iter().map(|forward| forward.at.position).collect();
    assert_eq!(positions, [1, 2, 3]);
    follower.answer(sent[0].id, Err(Error::new(ErrorCode::QueueFull, "")));
    follower.receive(GroupMessage::OutOfOrder(sent[0].at.stream));
    assert!(
        follower.request(4, Some(SessionRef { sequence: 4, ..SESSION })).is_empty(),
        "it waits for the next stream"
    );
    let again = follower.wait(Timing::default().resend_us / 50);
    let sequences: Vec<(u64, u64)> = again.iter().map(|forward| (forward.at.position, forward.sequence)).collect();
    assert_eq!(sequences, [(1, 2), (2, 3), (3, 4)]);
    assert!(again.iter().all(|forward| forward.at.stream != sent[0].at.stream));
    follower.receive(GroupMessage::OutOfOrder(sent[0].at.stream));
    assert_eq!(
        follower.request(5, Some(SessionRef { sequence: 5, ..SESSION })).len(),
        1,
        "a message about an old stream changes nothing"
    );
}

/// The only replica of a group. Its disk is instantaneous; its state store answers when the test says so.
struct Alone {
    replica: Replica,
    now: Now,
    store: BTreeMap<Vec<u8>, Bytes>,
    fetches: Vec<Fetch>,
    /// The state store's contents at each read for a snapshot, and the end of the log that it had then.
    states_read: Vec<(raft::SnapshotMeta, BTreeMap<Vec<u8>, Bytes>)>,
    replies: BTreeMap<RequestId, Result<Response, Error>>,
    /// While the disk hangs: the writes that it has not finished.
    hanging: Option<Vec<Input>>,
}

impl Alone {
    /// A leader whose log is compacted as early as possible.
    fn new() -> Self {
        Self::with(Timing::default())
    }

    fn with(timing: Timing) -> Self {
        let mut alone = Self::starting(timing, Recovered::default(), 0);
        (0..200).for_each(|_| alone.wait());
        alone
    }

    /// A leader that has not run for long enough to rely on its wall clock, which showed this at the start.
    fn unsettled(recovered: Recovered, wall_ms: u64) -> Self {
        let mut alone = Self::starting(Timing::default(), recovered, wall_ms);
        (0..40).for_each(|_| alone.wait());
        alone
    }

    fn starting(timing: Timing, recovered: Recovered, wall_ms: u64) -> Self {
        let nodes = vec![NodeId::numbered(1)];
        // The level rises at once, as that of a new cluster is the highest.
        let auto_upgrade_us = timing.auto_upgrade_us.map(|_| 0);
        let timing = Timing { checkpoint_entries: 4, retain_bytes: 0, auto_upgrade_us, ..timing };
        let setup = Setup { timing, ..setup(nodes[0], nodes) };
        let now = Now { mono_us: 1_000_000, wall_ms };
        let replica = Replica::new(setup, recovered, now).expect("there are no records");
        let store = BTreeMap::new();
        let fetches = Vec::new();
        let states_read = Vec::new();
        let replies = BTreeMap::new();
        Self { replica, now, store, fetches, states_read, replies, hanging: None }
    }

    fn wait(&mut self) {
        self.now.mono_us += 50_000;
        self.now.wall_ms += 50;
        self.handle(Input::Tick);
    }

    fn handle(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let effects = self.replica.handle(self.now, input);
            let persisted = effects.persist.iter().map(|write| Input::Persisted { sequence: write.sequence });
            match &mut self.hanging {
                Some(hanging) => hanging.extend(persisted),
                None => inputs.extend(persisted),
            }
            let mut checkpointed = None;
            for checkpoint in effects.checkpoint {
                for Change { key, value } in checkpoint.changes {
                    match value {
                        Some(value) => drop(self.store.insert(key, value.into())),
                        None => drop(self.store.remove(&key)),
                    }
                }
                inputs.push_back(Input::Checkpointed { index: checkpoint.meta.index });
                checkpointed = Some(checkpoint.meta);
            }
            if effects.snapshot_io.iter().any(|(_, work)| matches!(work, effect::SnapshotIo::Read(_))) {
                let meta = checkpointed.expect("a snapshot begins with a checkpoint");
                self.states_read.push((meta, self.store.clone()));
            }
            self.fetches.extend(effects.fetch);
            self.replies.extend(effects.reply);
        }
    }

    fn request(&mut self, id: u64, request: impl Into<Request>) {
        let deadline_us = self.now.mono_us + 60_000_000;
        let request = request.into();
        self.handle(request_input(id, None, deadline_us, request));
        self.wait();
    }

    fn enqueue(&mut self, id: u64, queue: &str, body: &str) {
        self.request(id, Enqueue { queue: queue.into(), body: body.to_owned().into(), ..Enqueue::default() });
        assert!(matches!(self.replies[&RequestId(id)], Ok(Response::Enqueue(_))), "{:?}", self.replies);
    }

    /// Lets the state store answer all reads.
    fn answer_fetches(&mut self) {
        for Fetch { ticket, keys, .. } in std::mem::take(&mut self.fetches) {
            let records = keys.into_iter().map(|key| (key.clone(), self.store.get(&key).cloned())).collect();
            self.handle(Input::Fetched { ticket, records, damaged: Vec::new() });
        }
    }
}

/// Enqueues a message. Returns the end of its delay, its expiry and its wall-clock time, as its entry has them.
fn times_in_log(alone: &mut Alone, options: EnqueueOptions) -> (u64, u64, u64) {
    // Uncommitted entries stay in the log.
    alone.hanging = Some(Vec::new());
    alone.request(1, Enqueue { queue: "q".into(), options: Some(Box::new(options)), ..Enqueue::default() });
    let log = &alone.replica.group.raft;
    let times = (1..=log.last_index()).filter_map(|index| log.entry(index)).find_map(|entry| {
        let command = Command::read(entry, u32::MAX).expect("our own entry")?;
        let Command::Once(Once { operation: Operation::Queue(queue::Command::Enqueue(enqueue)), .. }) = command else {
            return None;
        };
        let options = enqueue.options.expect("it was given some");
        Some((entry.elapsed_ms + options.delay_ms, entry.elapsed_ms + options.ttl_ms, options.at_ms))
    });
    times.expect("it is in the log")
}

#[test]
fn a_wall_clock_time_becomes_a_delay_while_the_log_lacks_the_offset() {
    let mut alone = Alone::unsettled(Recovered::default(), 7_000_000);
    let at_ms = alone.now.wall_ms + 5_000;
    let (ready_ms, _, date_ms) = times_in_log(&mut alone, EnqueueOptions { at_ms, ..EnqueueOptions::default() });
    assert_eq!((ready_ms, date_ms), (at_ms, 0));
}

#[test]
fn a_command_is_recognised_although_the_leader_converts_its_times_anew() {
    let mut alone = Alone::unsettled(Recovered::default(), 7_000_000);
    alone.replica.group.roster.raised = Some(roster::Raised { level: 3, version: String::new(), founded_at: None });
    let options = EnqueueOptions { at_ms: alone.now.wall_ms + 5_000, ..EnqueueOptions::default() };
    let enqueue = Enqueue { queue: "q".into(), options: Some(Box::new(options)), ..Enqueue::default() };
    let once = Once::new(7, 1, 1, Operation::Queue(queue::Command::Enqueue(enqueue)));
    let [first, second] = [0, 1_000].map(|later_ms| {
        let now = Now { mono_us: alone.now.mono_us + later_ms * 1_000, wall_ms: alone.now.wall_ms + later_ms };
        match leader::requests::entry_for(&alone.replica.group, now, Default::default(), once.clone()) {
            Command::Once(once) | Command::OnceBeforeGap(once, _) => once,
            other => panic!("{other:?}"),
        }
    });
    assert_ne!(first.operation, second.operation);
    assert!(!second.differs_from(first.fingerprint().expect("a digest")));
}

/// A leader that has just started after an hour in which it was down.
fn after_an_outage() -> Alone {
    let data = Bytes::new();
    let last = raft::Entry { index: 1, term: 1, log_ms: 700, elapsed_ms: 1_000_000, data, membership: None };
    let hard_state = raft::HardState { term: 1, vote: None };
    let recovered = Recovered { hard_state, entries: vec![last], ..Recovered::default() };
    Alone::unsettled(recovered, 4_600_000)
}

#[test]
fn a_delay_that_begins_right_after_every_replica_was_down_is_marked() {
    let id = EnqueueOptions { dedup_id: "id".into(), ..EnqueueOptions::default() };
    let delay = EnqueueOptions { delay_ms: 60_000, ..EnqueueOptions::default() };
    let priority = EnqueueOptions { priority: 1, ..EnqueueOptions::default() };
    for (options, expected) in [(&id, 1), (&delay, 1), (&priority, 0)] {
        let mut alone = after_an_outage();
        alone.hanging = Some(Vec::new());
        let now_ms = alone.now.wall_ms;
        let options = Some(Box::new(options.clone()));
        alone.request(1, Enqueue { queue: "q".into(), options, ..Enqueue::default() });
        let log = &alone.replica.group.raft;
        let counted = (1..=log.last_index()).filter_map(|index| log.entry(index)).filter(|entry| {
            let command = Command::read(entry, u32::MAX).expect("our own entry");
            matches!(command, Some(Command::OnceBeforeGap(_, gap_ms)) if entry.elapsed_ms + gap_ms == now_ms)
        });
        assert_eq!(counted.count(), expected, "{:?}", alone.replies);
    }
}

#[test]
fn a_time_to_live_that_begins_after_a_pause_of_the_machine_is_marked_until_the_log_has_the_new_time() {
    for (waits, expected) in [(0, true), (190, true), (220, false)] {
        let mut alone = Alone::unsettled(Recovered::default(), 7_000_000);
        (0..200).for_each(|_| alone.wait());
        alone.now.wall_ms += 3_600_000;
        (0..waits).for_each(|_| alone.wait());
        let options = Some(Box::new(EnqueueOptions { ttl_ms: 60_000, ..EnqueueOptions::default() }));
        let enqueue = Enqueue { queue: "q".into(), options, ..Enqueue::default() };
        let once = Once::new(7, 1, 1, Operation::Queue(queue::Command::Enqueue(enqueue)));
        let command = leader::requests::entry_for(&alone.replica.group, alone.now, Default::default(), once);
        assert_eq!(matches!(command, Command::OnceBeforeGap(..)), expected, "after {waits} ticks");
    }
}

#[test]
fn a_leader_forgets_the_offset_of_an_entry_that_was_deleted() {
    let mut alone = Alone::unsettled(Recovered::default(), 7_000_000);
    (0..200).for_each(|_| alone.wait());
    alone.replica.group.raft.set_wall_offset(-5_000);
    assert!(alone.replica.group.raft.elapsed_time_may_jump(alone.now));
    alone.wait();
    assert!(!alone.replica.group.raft.elapsed_time_may_jump(alone.now));
}

#[test]
fn a_body_compacted_while_others_are_read_is_still_delivered() {
    let mut alone = Alone::new();
    alone.enqueue(1, "q", "old");
    (2..10).for_each(|id| alone.enqueue(id, "other", "x"));
    // Right after a compaction, the next two entries stay in the log.
    let base = alone.replica.group.raft.base().index;
    while alone.replica.group.raft.base().index == base {
        alone.enqueue(9, "other", "x");
    }
    alone.enqueue(10, "q", "new");
    alone.request(11, Dequeue { queue: "q".into(), visibility_ms: 60_000, count_max: 2, ..Dequeue::default() });
    assert_eq!(alone.fetches.len(), 1, "only the older message is no longer in the log");
    assert_eq!(alone.fetches[0].keys.len(), 1, "only the older message is no longer in the log");
    (12..24).for_each(|id| alone.enqueue(id, "other", "x"));
    alone.answer_fetches();
    let Some(Ok(Response::Dequeue(dequeued))) = alone.replies.get(&RequestId(11)) else { panic!("no answer") };
    let bodies: Vec<&[u8]> = dequeued.deliveries.iter().map(|delivery| delivery.body.as_ref()).collect();
    assert_eq!(bodies, [b"old", b"new"]);
}

#[test]
fn a_command_that_a_slow_disk_delays_is_in_the_log_once() {
    let mut alone = Alone::new();
    alone.enqueue(1, "q", "before");
    let before = alone.replica.group.raft.last_index();
    alone.hanging = Some(Vec::new());
    alone.request(2, Enqueue { queue: "q".into(), body: "slow".into(), ..Enqueue::default() });
    // Any longer, and the leader would step down.
    let until_us = alone.now.mono_us + 2 * Timing::default().resend_us;
    while alone.now.mono_us < until_us {
        alone.wait();
    }
    assert_eq!(alone.replies.get(&RequestId(2)).map(Result::is_ok), None, "the disk has not answered");
    assert_eq!(alone.replica.group.raft.last_index(), before + 1);
    for input in alone.hanging.take().expect("the disk hung") {
        alone.handle(input);
    }
    assert!(matches!(alone.replies[&RequestId(2)], Ok(Response::Enqueue(_))), "{:?}", alone.replies);
}

#[test]
fn what_waits_for_a_lock_uses_no_number_of_other_commands() {
    let mut alone = Alone::new();
    alone.request(1, Acquire::new("l", "holder", 600_000));
    let Some(Ok(Response::Acquire(held))) = alone.replies.get(&RequestId(1)).cloned() else { panic!("no grant") };
    alone.request(2, Acquire { wait_ms: 50_000, ..Acquire::new("l", "waits", 600_000) });
    alone.request(3, Observe { lock: "l".into(), seen: held.token });
    for id in 4..100 {
        alone.enqueue(id, "q", "short");
        assert_eq!(
            alone.replica.requests.sequences().span(),
            0,
            "all commands are answered, so all can be acknowledged"
        );
    }
    assert!(!alone.replies.contains_key(&RequestId(2)) && !alone.replies.contains_key(&RequestId(3)));
    alone.request(100, Release { lock: "l".into(), client: "holder".into(), token: held.token, ..Release::default() });
    assert!(matches!(alone.replies[&RequestId(2)], Ok(Response::Acquire(_))), "{:?}", alone.replies);
    assert!(matches!(alone.replies[&RequestId(3)], Ok(Response::Observe(_))), "{:?}", alone.replies);
}

#[test]
fn waits_that_fill_a_node_leave_room_for_commands() {
    let mut alone = Alone::with(Timing { pending_max: 4, ..Timing::default() });
    alone.request(1, Acquire::new("l", "holder", 600_000));
    for id in 2..=6 {
        alone.request(id, Acquire { wait_ms: 50_000, ..Acquire::new("l", id.to_string(), 600_000) });
    }
    let refused = alone.replies.get(&RequestId(6)).cloned().map(|result| result.map_err(|error| error.code));
    assert_eq!(refused, Some(Err(ErrorCode::Overloaded)));
    assert_eq!(alone.replies.len(), 2, "the others wait");
    alone.enqueue(7, "q", "short");
}
