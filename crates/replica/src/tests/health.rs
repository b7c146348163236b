//! An unhealthy replica says so and lets its clients go. The simulator checks the pauses of whole clusters.

use trine_cache::{BusMessage, LeaseTag, ToHome, ToNode};
use trine_primitives::level;
use trine_protocol::cache::{Put, WriteKey};
use trine_protocol::queue::{
    BatchMessage, CacheWrite, EnqueueBatch, ExplainQueue, HandOff, Header, MOVED_DEDUP_PREFIX, QueueReceipt, SendJob,
    Submit, SubmitFenced, Transact,
};

use super::*;
use crate::health::{Fault, UNFLUSHED_WRITES_MAX};

type Replies = Vec<(RequestId, Result<Response, Error>)>;

impl Follower {
    /// Runs for so many heartbeats, which announce this commit index. The leader answers nothing.
    fn run(&mut self, heartbeats: u64, commit: u64) -> Replies {
        let mut replies = Vec::new();
        for _ in 0..heartbeats {
            self.now.mono_us += Timing::default().heartbeat_us;
            let body = Body::Append {
                prev_index: 0,
                prev_term: 0,
                entries: Vec::new(),
                commit,
                round: 1,
                log_time_ms: 1,
                outages_counted: false,
            };
            self.receive(GroupMessage::Raft(Message::new(1, body)));
            replies.extend(self.replica.handle(self.now, Input::Tick).reply);
        }
        replies
    }

    /// The replies that a request gets at once.
    fn try_request(&mut self, id: u64, request: impl Into<Request>) -> Replies {
        self.replica.handle(self.now, request_input(id, None, u64::MAX / 2, request.into())).reply
    }
}

fn enqueue() -> Enqueue {
    Enqueue { queue: "q".into(), ..Enqueue::default() }
}

#[test]
fn a_replica_that_gets_no_answer_ends_its_requests_and_refuses_new_ones() {
    let mut follower = Follower::new();
    follower.request(1, Some(SESSION));
    // This one is never sent, because the node has no session.
    follower.request(2, None);
    assert_eq!(follower.run(15, 0), [], "an election takes this long");
    let ended = follower.run(10, 0);
    assert_eq!([code(&ended), code(&ended[1..])], [ErrorCode::OutcomeUnknown, ErrorCode::NoLeader]);
    assert_eq!(code(&follower.try_request(3, enqueue())), ErrorCode::NoLeader);
    let explained = follower.try_request(4, ExplainQueue { queue: "q".into(), ..ExplainQueue::default() });
    assert!(explained[0].1.is_ok(), "{explained:?}");

    follower.receive(heartbeat(2, 1));
    assert_eq!(follower.request(5, Some(SESSION)).len(), 1, "a new leader gets its chance");
}

#[test]
fn a_deposed_leader_that_gets_no_answer_holds_its_clients_for_less_than_three_seconds() {
    let mut follower = Follower::new();
    follower.request(1, Some(SESSION));
    assert_eq!(follower.run(12, 0), [], "the longest election timeout");
    follower.replica.requests.leader = Some((follower.replica.group.setup.node, 0));
    let ended = follower.run(15, 0);
    assert_eq!(code(&ended), ErrorCode::OutcomeUnknown);
}

#[test]
fn a_cache_write_ends_if_the_answers_of_the_leader_are_too_late_for_a_bus_lease() {
    let registered = |number, round| {
        GroupMessage::Bus(BusMessage::ToNode(ToNode::Registered { tag: LeaseTag { term: 1, number }, round }))
    };
    let mut follower = Follower::with_session();
    follower.receive(registered(1, follower.now.mono_us));
    assert_eq!(follower.try_request(1, Put { key: "k".into(), ..Put::default() }), []);
    follower.request(2, Some(SESSION));

    let mut run_with_late_answers = |heartbeats| {
        let mut replies = Vec::new();
        for _ in 0..heartbeats {
            follower.receive(registered(2, follower.now.mono_us - Timing::default().cache.lease_us));
            replies.extend(follower.run(1, 0));
        }
        replies
    };
    assert_eq!(run_with_late_answers(20), [], "a failover takes this long");
    let ended = run_with_late_answers(7);
    assert_eq!((ended.len(), ended[0].0, code(&ended)), (1, RequestId(1), ErrorCode::OutcomeUnknown));
    assert!(!follower.replica.is_cut_off(), "the enqueue can still be answered");
}

#[test]
fn a_replica_that_gets_no_answer_lets_its_bus_lease_expire_and_keeps_asking() {
    let mut follower = Follower::new();
    let mut registered_us = Vec::new();
    for round in 1..=60 {
        follower.now.mono_us += Timing::default().heartbeat_us;
        let mut sent = follower.hear(round).send;
        sent.extend(follower.replica.handle(follower.now, Input::Tick).send);
        let registers =
            |message: &GroupMessage| matches!(message, GroupMessage::Bus(BusMessage::ToHome(ToHome::Register { .. })));
        if sent.iter().any(|(_, message)| registers(message)) {
            registered_us.push(follower.now.mono_us);
        }
    }
    let lease_us = Timing::default().cache.home_lease_us();
    let expiries = registered_us.windows(2).filter(|pair| pair[1] - pair[0] > lease_us).count();
    assert!(expiries >= 2, "{registered_us:?}");
}

#[test]
fn a_pause_of_the_process_ends_no_request() {
    let mut follower = Follower::new();
    follower.run(1, 0);
    follower.request(1, Some(SESSION));
    follower.now.mono_us += 10_000_000;
    assert_eq!(follower.run(5, 0), []);
}

#[test]
fn a_replica_that_falls_behind_is_not_ready_and_refuses_new_requests() {
    let mut follower = Follower::new();
    follower.run(2, 0);
    follower.request(1, Some(SESSION));
    follower.run(9, 93);
    assert_eq!(follower.replica.check_health(&enqueue().into()), Ok(()));
    assert_eq!(follower.run(3, 93), [], "the leader still answers what is in flight");
    let status = follower.replica.status(follower.now);
    assert!(!status.ready && status.why_not_ready.contains("0 of 93"), "{status:?}");
    assert_eq!(code(&follower.try_request(2, enqueue())), ErrorCode::NotReady);
    let release = Release { lock: "l".into(), client: "c".into(), ..Release::default() };
    assert_eq!(follower.try_request(3, release), [], "work that has begun can end");
}

#[test]
fn a_replica_is_ready_only_with_a_commit_index_that_it_has_seen_under_its_bus_lease() {
    for (commit, is_ready) in [(0, true), (93, false)] {
        let mut follower = Follower::with_session();
        let registered = ToNode::Registered { tag: LeaseTag { term: 1, number: 1 }, round: follower.now.mono_us };
        // This heartbeat may have been on its way for long.
        follower.run(1, 0);
        follower.receive(GroupMessage::Bus(BusMessage::ToNode(registered)));
        follower.run(1, commit);
        let status = follower.replica.status(follower.now);
        assert_eq!((status.bus_lease, status.ready), (true, is_ready), "{status:?}");
    }
}

#[test]
fn a_replica_asks_for_pauses_only_until_it_has_first_caught_up_and_only_for_30_seconds() {
    let asks_after = |follower: &mut Follower, heartbeats, commit| {
        follower.replica.group.roster.raised = roster::Raised::to(level::CATCH_UP_PAUSES);
        follower.run(heartbeats, commit);
        let tick = follower.replica.handle(follower.now, Input::Tick);
        tick.send.iter().any(|(_, message)| **message == GroupMessage::CatchingUp)
    };
    let mut behind = Follower::new();
    assert!(asks_after(&mut behind, 5, 93));
    assert!(asks_after(&mut behind, 290, 93));
    assert!(!asks_after(&mut behind, 10, 93));

    let mut slow = Follower::new();
    assert!(!asks_after(&mut slow, 5, 0));
    assert!(!asks_after(&mut slow, 50, 93));
}

#[test]
fn a_replica_that_falls_behind_forwards_the_messages_that_its_node_moves() {
    let mut follower = Follower::new();
    follower.run(2, 0);
    follower.run(12, 93);
    let batch = |dedup_id: String| {
        let options = Some(Box::new(EnqueueOptions { dedup_id, ..EnqueueOptions::default() }));
        let messages = vec![BatchMessage { options, ..BatchMessage::default() }];
        Request::from(EnqueueBatch { queue: "q".into(), messages, ..EnqueueBatch::default() })
    };
    assert_eq!(follower.replica.check_health(&batch("order-7".into())).unwrap_err().code, ErrorCode::NotReady);
    assert_eq!(follower.replica.check_health(&batch(format!("{MOVED_DEDUP_PREFIX}7"))), Ok(()));
}

/// Each command that can send one message on behalf of a delivery.
fn sends(if_delivery: Option<QueueReceipt>) -> Vec<Request> {
    let job = Submit { if_delivery: if_delivery.clone(), ..Submit::new(enqueue()) };
    vec![
        job.clone().into(),
        SendJob::new(job.clone()).into(),
        SubmitFenced::new(job, Default::default()).into(),
        Transact { if_delivery: if_delivery.clone(), enqueue: Some(Box::new(enqueue())), ..Transact::default() }.into(),
        HandOff { ack: if_delivery.clone(), enqueue: Some(enqueue()), lock: None }.into(),
        EnqueueBatch { if_delivery, ..EnqueueBatch::new("q", [BatchMessage::default()]) }.into(),
    ]
}

#[test]
fn a_replica_that_falls_behind_refuses_every_send_but_those_of_a_running_job() {
    let mut follower = Follower::new();
    follower.run(2, 0);
    follower.run(12, 93);
    let refusal = |send: &Request| follower.replica.check_health(send).err().map(|error| error.code);
    for send in sends(None) {
        assert_eq!(refusal(&send), Some(ErrorCode::NotReady), "{send:?}");
    }
    let call = Submit { headers: vec![Header::new("trine-caller", "7@q")], ..Submit::new(enqueue()) };
    assert_eq!(refusal(&call.into()), None);
    for send in sends(Some(QueueReceipt::default())) {
        assert_eq!(refusal(&send), None, "{send:?}");
    }
}

#[test]
fn a_job_can_store_its_result_through_a_replica_that_is_behind_or_whose_disk_hangs() {
    let put = Put { key: "result".into(), ..Put::default() };
    let finish = Transact { write: Some(Box::new(CacheWrite::Put(put.clone()))), ..Transact::default() };
    for fault in [Fault::Behind, Fault::DiskHangs] {
        let mut replica = Follower::new().replica;
        replica.health.fault = Some(fault);
        assert_eq!(replica.check_health(&put.clone().into()).unwrap_err().code, ErrorCode::NotReady);
        assert_eq!(replica.check_health(&finish.clone().into()), Ok(()), "{fault:?}");
    }
}

#[test]
fn a_subscription_goes_on_at_a_replica_that_is_behind_or_whose_disk_hangs() {
    let poll = Dequeue { queue: "q".into(), wait_ms: 20_000, ..Dequeue::default() };
    for fault in [Fault::Behind, Fault::DiskHangs] {
        let mut replica = Follower::new().replica;
        replica.health.fault = Some(fault);
        assert_eq!(replica.check_health(&poll.clone().into()), Ok(()), "{fault:?}");
    }
}

#[test]
fn writes_to_an_owned_key_do_not_pile_up_while_every_disk_hangs() {
    // Writes that have timed out leave their window, but still wait for the disk. A wide window stands in for that.
    let mut alone = Alone::with(Timing { window_bytes_max: 1 << 30, ..Timing::default() });
    let write_back = WriteKey::put(Put { key: "k".into(), ..Put::default() }).write_back();
    let put = |id| request_input(id, None, u64::MAX / 2, write_back.clone().into());
    alone.handle(put(0));
    assert_eq!(alone.replica.agent().state_name("k"), "M");
    alone.hanging = Some(Vec::new());
    let writes = UNFLUSHED_WRITES_MAX as u64 + 100;
    (1..=writes).for_each(|id| alone.handle(put(id)));
    let waiting = alone.hanging.take().unwrap();
    assert_eq!(waiting.len(), UNFLUSHED_WRITES_MAX);
    waiting.into_iter().for_each(|persisted| alone.handle(persisted));
    assert!((1..=writes).all(|id| alone.replies[&RequestId(id)].is_ok()));
}

#[test]
fn the_cache_writes_through_while_its_journal_is_slow() {
    let mut alone = Alone::new();
    // Writes a key with syncs that take so many ticks, and returns whether the node owns it then.
    let put = |alone: &mut Alone, key: &str, ticks: u32| {
        alone.hanging.get_or_insert_default();
        let put = Put { key: key.into(), value: "v".into(), ..Put::default() };
        alone.handle(request_input(1, None, u64::MAX / 2, WriteKey::put(put).write_back().into()));
        while !alone.replies.contains_key(&RequestId(1)) {
            let syncing = alone.hanging.replace(Vec::new()).unwrap();
            (0..ticks).for_each(|_| alone.wait());
            syncing.into_iter().for_each(|persisted| alone.handle(persisted));
        }
        assert!(alone.replies.remove(&RequestId(1)).unwrap().is_ok());
        alone.replica.agent().state_name(key) == "M"
    };
    assert!((0..20).all(|_| put(&mut alone, "fast", 1)));
    assert!((0..20).any(|_| !put(&mut alone, "slow", 3)));
    assert!(!put(&mut alone, "other", 1));
    alone.hanging.take().unwrap().into_iter().for_each(|persisted| alone.handle(persisted));
    (0..620).for_each(|_| alone.wait());
    assert!(put(&mut alone, "later", 1));
}

#[test]
fn a_draining_leader_tries_to_leave_the_bus_for_longer_than_a_lease() {
    let mut alone = Alone::new();
    alone.hanging = Some(Vec::new());
    alone.handle(Input::Drain);
    (0..30).for_each(|_| alone.wait());
    assert!(!alone.replica.is_drained(alone.now), "the next home would wait for its lease");
    alone.hanging.take().unwrap().into_iter().for_each(|persisted| alone.handle(persisted));
    (0..4).for_each(|_| alone.wait());
    assert!(alone.replica.is_drained(alone.now));
}
