//! A leader whose state is read for a snapshot, and a follower that restores one over many ticks.

use trine_cache::JournalRecord;
use trine_primitives::record;
use trine_protocol::cache::Version;

use super::*;
use crate::effect::{SnapshotIo, SnapshotIoDone};

/// The state of a group in which this many sessions were opened.
fn group_with(sessions: u64) -> Machine {
    let mut machine = Machine::new(0);
    for index in 1..=sessions {
        let entry = raft::Entry { index, term: 1, log_ms: 1, elapsed_ms: 0, data: Bytes::new(), membership: None };
        machine.apply(&entry, Some(&Command::OpenSession));
    }
    machine
}

impl Follower {
    /// Receives a snapshot in one piece. The state store stages it, and loads all of its records at once. Returns the
    /// writes that this has led to.
    fn receive_snapshot(&mut self, group: &Machine, records: &[(Vec<u8>, Vec<u8>)]) -> Vec<effect::Write> {
        let mut data = Vec::new();
        records.iter().for_each(|(key, value)| record::push_change(&mut data, key, Some(value)));
        let piece = Body::Piece { number: 1, offset: 0, data: data.into(), end: Some(group.applied().clone()) };
        let mut effects = self.receive(GroupMessage::Raft(Message::new(1, piece)));
        let mut writes = std::mem::take(&mut effects.persist);
        let [(_, SnapshotIo::Stage(stage))] = effects.snapshot_io.as_slice() else { panic!("{effects:?}") };
        let staged = SnapshotIoDone::Staged { ticket: stage.ticket, readable: true };
        let loaded = records.iter().map(|(key, value)| (key.clone(), Bytes::from(value.clone()))).collect();
        let no_more = SnapshotIoDone::Loaded { records: Vec::new() };
        for done in [staged, SnapshotIoDone::Loaded { records: loaded }, no_more] {
            writes.extend(self.replica.handle(self.now, Input::SnapshotIoDone(done)).persist);
        }
        writes
    }
}

/// A follower that restores one record at each tick.
fn slow_follower() -> Follower {
    Follower::with(Timing { restore_bytes_max: 1, ..Timing::default() })
}

/// The messages that raft sends.
fn answers(effects: &Effects) -> Vec<Body> {
    let answer = |(_, message): &(NodeId, std::sync::Arc<GroupMessage>)| match &**message {
        GroupMessage::Raft(message) => Some(message.body.clone()),
        _ => None,
    };
    effects.send.iter().filter_map(answer).collect()
}

#[test]
fn a_follower_answers_heartbeats_while_it_restores_a_snapshot() {
    let mut follower = slow_follower();
    let group = group_with(20);
    let received = follower.receive_snapshot(&group, &group.records());
    assert!(received.is_empty(), "the disk keeps the old state until the new one is read");
    let mut round = 1;
    let written = loop {
        round += 1;
        let heard = follower.hear(round);
        assert!(answers(&heard).contains(&Body::Appended { index: 0, round }), "{heard:?}");
        assert_eq!(follower.replica.group.machine.applied().index, 0);
        let ticked = follower.replica.handle(follower.now, Input::Tick);
        if !ticked.persist.is_empty() {
            break ticked.persist;
        }
    };
    assert!(round > 15, "only {round} heartbeats");
    assert!(written[0].raft.as_ref().is_some_and(|raft| raft.snapshot.is_some()), "{written:?}");
    let sequence = written[written.len() - 1].sequence;
    let done = follower.replica.handle(follower.now, Input::Persisted { sequence });
    let installed = Body::SnapshotReply { index: 20, next_offset: 0, installed: true };
    assert!(answers(&done).contains(&installed), "{done:?}");
    assert_eq!(follower.replica.group.machine.records(), group.records());
}

impl Follower {
    /// Receives a message of raft while a snapshot is being restored. Returns the immediate write, and the answers once
    /// that write is durable.
    fn decides(&mut self, from: usize, term: u64, body: Body) -> (raft::HardState, Vec<Body>) {
        let message = GroupMessage::Raft(Message::new(term, body));
        let effects =
            self.replica.handle(self.now, Input::Peer { from: NodeId::numbered(from), message: Box::new(message) });
        assert!(answers(&effects).is_empty(), "nothing is durable: {effects:?}");
        let [write] = effects.persist.as_slice() else { panic!("{effects:?}") };
        let raft = write.raft.as_ref().expect("a decision of raft");
        assert!(raft.snapshot.is_none() && raft.entries.is_empty(), "{raft:?}");
        let durable = self.replica.handle(self.now, Input::Persisted { sequence: write.sequence });
        (raft.hard_state.expect("a term"), answers(&durable))
    }

    /// Restores the rest of the snapshot. Returns the writes that follow.
    fn restores(&mut self) -> Vec<effect::Write> {
        let mut ticks = (0..100).map(|_| self.replica.handle(self.now, Input::Tick).persist);
        ticks.find(|persist| !persist.is_empty()).expect("the snapshot ends")
    }
}

#[test]
fn the_next_leader_and_its_votes_do_not_wait_for_a_snapshot() {
    let mut follower = slow_follower();
    let group = group_with(20);
    follower.receive_snapshot(&group, &group.records());
    let ask = Body::Vote { last_index: 30, last_term: 1, transfer: true };
    let (state, replies) = follower.decides(3, 2, ask);
    assert_eq!((state.term, state.vote.map(|vote| vote.node)), (2, Some(NodeId::numbered(3))));
    assert_eq!(replies, [Body::VoteReply { granted: true }]);
    let GroupMessage::Raft(heard) = heartbeat(3, 1) else { panic!("it is raft's") };
    let (state, replies) = follower.decides(3, 3, heard.body);
    assert_eq!((state.term, replies), (3, vec![Body::Appended { index: 0, round: 1 }]));
    let written = follower.restores();
    let raft = written.iter().filter_map(|write| write.raft.as_ref());
    let order: Vec<_> = raft.map(|raft| (raft.snapshot.is_some(), raft.hard_state)).collect();
    assert_eq!(order, [(true, None), (false, None), (false, None)], "an older vote must not replace the newest");
}

#[test]
fn nobody_campaigns_without_the_state_of_its_snapshot() {
    let mut follower = slow_follower();
    let group = group_with(20);
    follower.receive_snapshot(&group, &group.records());
    let (state, requests) = follower.decides(1, 1, Body::TimeoutNow);
    assert_eq!((state.term, requests), (2, vec![]));
    let written = follower.restores();
    let sequence = written[written.len() - 1].sequence;
    let done = follower.replica.handle(follower.now, Input::Persisted { sequence });
    assert!(answers(&done).iter().any(|body| matches!(body, Body::Vote { .. })), "{done:?}");
}

#[test]
fn the_journal_of_the_cache_does_not_wait_for_a_snapshot() {
    let mut follower = slow_follower();
    let group = group_with(5);
    follower.receive_snapshot(&group, &group.records());
    let mut step = new_step(follower.now);
    step.journal.push(JournalRecord::Ended { key: "k".to_owned(), version: Version { epoch: 1, count: 0 } });
    follower.replica.settle(&mut step);
    let [journal] = step.effects.persist.as_slice() else { panic!("{:?}", step.effects) };
    assert!(journal.journal.len() == 1 && journal.raft.is_none(), "{journal:?}");
    let durable = follower.replica.handle(follower.now, Input::Persisted { sequence: journal.sequence });
    assert!(durable.persist.is_empty() && answers(&durable).is_empty(), "the snapshot is not durable: {durable:?}");
    let mut ticks = (0..100).map(|_| follower.replica.handle(follower.now, Input::Tick).persist);
    let written = ticks.find(|persist| !persist.is_empty()).expect("the snapshot ends");
    assert!(written[0].raft.as_ref().is_some_and(|raft| raft.snapshot.is_some()), "{written:?}");
    assert_eq!(written[0].sequence, journal.sequence + 1);
}

#[test]
fn a_snapshot_that_cannot_be_read_to_its_end_changes_nothing_on_disk() {
    let mut follower = slow_follower();
    let group = group_with(5);
    let mut records = group.records();
    records.push((b"z".to_vec(), Vec::new()));
    follower.receive_snapshot(&group, &records);
    let ticks = (0..100).map(|_| follower.replica.handle(follower.now, Input::Tick));
    let mut until_fatal = ticks.take_while(|effects| effects.fatal.is_none());
    assert!(until_fatal.all(|effects| effects.persist.is_empty()));
    let why = follower.replica.group.fatal.clone().expect("nobody knows the last record");
    assert!(why.contains("the snapshot from the leader cannot be read"), "{why}");
}

#[test]
fn the_state_store_has_every_body_when_it_is_read_for_a_snapshot() {
    let mut alone = Alone::new();
    (1..=10).for_each(|id| alone.enqueue(id, "q", "body"));
    assert_eq!(alone.states_read.len(), 0, "nobody needs a snapshot");
    let first = raft::PieceWanted { number: 1, first: true, bytes_max: 1_000 };
    let Replica { durability, group, .. } = &mut alone.replica;
    durability.begin_snapshot_io(group, &mut new_step(alone.now), Some(first), false, None);
    alone.wait();
    let [(meta, state)] = alone.states_read.as_slice() else { panic!("{:?}", alone.states_read) };
    let records = state.iter().map(|(key, value)| (key.as_slice(), value.as_ref()));
    let restored = Machine::restore(0, meta.clone(), records).expect("it is what a restart would find");
    let messages = restored.queue().live_bodies(0, restored.last_id());
    assert_eq!(messages.len(), 10);
    let bodies = messages.into_iter().map(|id| state.get(&body_key(id)).map(|body| &body[..]));
    assert!(bodies.eq(std::iter::repeat_n(Some(&b"body"[..]), 10)));
}
