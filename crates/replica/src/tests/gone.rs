//! Clients that disconnect while their requests wait, or just when they are granted something.

use trine_protocol::cluster::OpenSession;
use trine_protocol::lock::{Acquire, Cancel, Release};
use trine_protocol::queue::{Delivery, Flow, Receipt, SetFlow};

use super::*;
use crate::claim::{self, Claim, Won};

const LONG_MS: u32 = 30_000;

fn dequeue(wait_ms: u32) -> Dequeue {
    Dequeue { queue: "q".into(), visibility_ms: 3_600_000, wait_ms, ..Dequeue::default() }
}

fn acquire(client: &str, wait_ms: u32) -> Acquire {
    Acquire { wait_ms, ..Acquire::new("l", client, 3_600_000) }
}

impl Alone {
    fn goes(&mut self, id: u64) {
        assert_eq!(self.replies.get(&RequestId(id)), None, "it still waits");
        self.handle(Input::Gone { id: RequestId(id) });
        assert!(self.replies[&RequestId(id)].is_err(), "its entry in the shell has to end");
    }

    fn delivered(&mut self, id: u64) -> Vec<Delivery> {
        self.answer_fetches();
        match self.replies.remove(&RequestId(id)) {
            Some(Ok(Response::Dequeue(dequeued))) => dequeued.deliveries,
            other => panic!("{other:?}"),
        }
    }

    fn won(&self, id: u64, request: Request) -> Won {
        let response = self.replies[&RequestId(id)].as_ref().unwrap();
        Claim::of(&request, None).unwrap().won(response).expect("it won something")
    }

    fn token(&self, id: u64) -> u64 {
        match &self.replies[&RequestId(id)] {
            Ok(Response::Acquire(granted)) => granted.token,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_message_passes_by_the_consumers_that_have_gone() {
    let mut alone = Alone::new();
    (1..=50).for_each(|id| alone.request(id, dequeue(LONG_MS)));
    assert_eq!(alone.replica.waiting_dequeues(), 50);
    (1..=50).for_each(|id| alone.goes(id));
    assert_eq!(alone.replica.waiting_dequeues(), 0);
    alone.enqueue(51, "q", "body");
    alone.request(52, dequeue(0));
    assert_eq!(alone.delivered(52)[0].deliveries, 1, "nobody had it before");
}

#[test]
fn a_message_that_nobody_took_is_there_for_the_next_consumer() {
    let mut alone = Alone::new();
    alone.request(1, dequeue(LONG_MS));
    alone.enqueue(2, "q", "body");
    let won = alone.won(1, dequeue(0).into());
    alone.request(3, dequeue(LONG_MS));
    alone.handle(Input::Undelivered(won));
    assert_eq!(alone.delivered(3)[0].body, "body");
}

#[test]
fn a_lock_passes_by_the_clients_that_have_gone() {
    let mut alone = Alone::new();
    alone.request(1, acquire("holder", 0));
    (2..=50).for_each(|id| alone.request(id, acquire(&format!("c{id}"), LONG_MS)));
    alone.request(51, acquire("last", LONG_MS));
    (2..=50).for_each(|id| alone.goes(id));
    let (lock, client) = ("l".to_owned(), "holder".to_owned());
    alone.request(52, Release { lock, client, ..Release::default() });
    let token = alone.token(51);
    assert_eq!(alone.replica.group.machine.lock().holder("l").map(|grant| grant.token), Some(token));
}

#[test]
fn a_lock_that_nobody_took_is_free_at_once() {
    let mut alone = Alone::new();
    alone.request(1, acquire("gone", 0));
    let won = alone.won(1, acquire("gone", 0).into());
    alone.handle(Input::Undelivered(won));
    alone.request(2, acquire("next", 0));
    assert!(alone.token(2) > 0);
}

impl Alone {
    /// Opens a session for a client.
    fn session(&mut self, id: u64) -> u64 {
        self.request(id, OpenSession { group: 0, timeout_ms: 60_000 });
        match &self.replies[&RequestId(id)] {
            Ok(Response::OpenSession(opened)) => opened.session,
            other => panic!("{other:?}"),
        }
    }

    fn acquire_in(&mut self, id: u64, session: u64) {
        let session = Some(SessionRef { session, sequence: 1, acked_below: 1, opens: 0 });
        let deadline_us = self.now.mono_us + 60_000_000;
        let request = acquire("c", LONG_MS).into();
        self.handle(request_input(id, session, deadline_us, request));
        self.wait();
    }

    fn release(&mut self, id: u64) {
        self.request(id, Release { lock: "l".into(), client: "holder".into(), ..Release::default() });
    }
}

#[test]
fn a_client_that_does_not_return_within_half_a_second_waits_for_nothing() {
    let mut alone = Alone::new();
    let session = alone.session(1);
    alone.request(2, acquire("holder", 0));
    alone.acquire_in(3, session);
    alone.goes(3);
    (0..12).for_each(|_| alone.wait());
    alone.release(4);
    alone.request(5, acquire("next", 0));
    assert!(alone.token(5) > 0);
}

#[test]
fn a_client_that_returns_through_another_connection_keeps_its_position() {
    let mut alone = Alone::new();
    let session = alone.session(1);
    alone.request(2, acquire("holder", 0));
    alone.acquire_in(3, session);
    // The new connection may be served before the node notices that the old one has closed.
    alone.acquire_in(4, session);
    alone.goes(3);
    (0..12).for_each(|_| alone.wait());
    alone.release(5);
    assert!(alone.token(4) > 0);
    (0..12).for_each(|_| alone.wait());
    assert!(alone.replica.group.machine.lock().holder("l").is_some(), "it keeps what it was granted");
}

#[test]
fn a_grant_in_a_session_whose_answer_nobody_took_is_released() {
    let mut alone = Alone::new();
    let session = alone.session(1);
    alone.acquire_in(2, session);
    assert!(alone.token(2) > 0);
    alone.handle(Input::Gone { id: RequestId(2) });
    (0..12).for_each(|_| alone.wait());
    alone.request(3, acquire("next", 0));
    assert!(alone.token(3) > 0);
    // A client that returns too late must not believe the stored answer.
    alone.acquire_in(4, session);
    assert_eq!(code(&[(RequestId(4), alone.replies[&RequestId(4)].clone())]), ErrorCode::WaitCancelled);
}

#[test]
fn what_the_leader_grants_to_a_client_that_has_gone_goes_back() {
    let mut follower = Follower::with_session();
    let asked = |request: &Request| matches!(request, Request::Dequeue(_));
    let returned = |request: &Request| matches!(request, Request::GiveBack(_));
    let request = dequeue(LONG_MS).into();
    let deadline_us = follower.now.mono_us + 60_000_000;
    let input = request_input(1, None, deadline_us, request);
    let first = sent(&follower.replica.handle(follower.now, input), asked);
    let left = follower.replica.handle(follower.now, Input::Gone { id: RequestId(1) });
    let last = sent(&left, asked);
    assert_eq!((last[0].id, left.reply.len()), (first[0].id, 1), "a copy ends the wait");
    assert!(matches!(&last[0].request, Request::Dequeue(dequeue) if dequeue.wait_ms == 1));
    let delivery = Delivery { id: 7, token: 9, deliveries: 1, ..Delivery::default() };
    let dequeued = trine_protocol::queue::Dequeued { deliveries: vec![delivery] };
    let answer = Answer { id: last[0].id, result: Ok(Response::Dequeue(dequeued)) };
    let effects = follower.receive(GroupMessage::Answer(Box::new(answer)));
    assert!(effects.reply.is_empty(), "the client was answered already");
    let back = sent(&effects, returned);
    assert!(matches!(&back[0].request, Request::GiveBack(back) if back.receipts == [Receipt { id: 7, token: 9 }]));
    // The request has to succeed, so a temporary refusal is retried.
    let refused = Err(Error::new(ErrorCode::Overloaded, ""));
    follower.receive(GroupMessage::Answer(Box::new(Answer { id: back[0].id, result: refused })));
    follower.now.mono_us += Timing::default().resend_us;
    let again = sent(&follower.replica.handle(follower.now, Input::Tick), returned);
    assert_eq!((again[0].id, again[0].sequence), (back[0].id, back[0].sequence));
}

#[test]
fn what_a_leader_granted_while_it_was_out_of_sight_goes_back() {
    let mut follower = Follower::with_session();
    let request = dequeue(LONG_MS).into();
    let deadline_us = follower.now.mono_us + 60_000_000;
    let input = request_input(1, None, deadline_us, request);
    let first = sent(&follower.replica.handle(follower.now, input), |request| matches!(request, Request::Dequeue(_)));
    follower.replica.handle(follower.now, Input::Gone { id: RequestId(1) });
    follower.wait(2 * Timing::default().election_us_max);
    assert_eq!(follower.replica.group.leader(), None);
    follower.hear(2);
    assert!(follower.replica.group.leader().is_some(), "the same one in the same term");
    let delivery = Delivery { id: 7, token: 9, deliveries: 1, ..Delivery::default() };
    let dequeued = trine_protocol::queue::Dequeued { deliveries: vec![delivery] };
    let answer = Answer { id: first[0].id, result: Ok(Response::Dequeue(dequeued)) };
    let back = sent(&follower.receive(GroupMessage::Answer(Box::new(answer))), |request| {
        matches!(request, Request::GiveBack(_))
    });
    assert!(matches!(&back[0].request, Request::GiveBack(back) if back.receipts == [Receipt { id: 7, token: 9 }]));
}

#[test]
fn a_node_that_sends_no_copies_gets_no_messages() {
    let mut alone = Alone::new();
    let forward = forwarded(77);
    let other = NodeId::numbered(2);
    let mut step = new_step(alone.now);
    alone.replica.role.take_forward(&mut alone.replica.group, &mut step, forward.clone(), Some(other));
    alone.now.mono_us += alone.replica.group.setup.timing.resend_overdue_us() + 1;
    alone.enqueue(1, "q", "body");
    alone.request(2, dequeue(LONG_MS));
    assert_eq!(alone.delivered(2)[0].deliveries, 1);
    (0..40).for_each(|_| alone.wait());
    assert_eq!(alone.replica.waiting_dequeues(), 0, "it is forgotten");
    // Its node was only slow, and asks again.
    alone.replica.role.take_forward(&mut alone.replica.group, &mut new_step(alone.now), forward, Some(other));
    assert_eq!(alone.replica.waiting_dequeues(), 1);
}

#[test]
fn a_cancellation_that_an_overloaded_leader_refuses_is_sent_again() {
    let opens = |request: &Request| matches!(request, Request::OpenSession(_));
    let acquires = |request: &Request| matches!(request, Request::AcquireInLine(_));
    let cancels = |request: &Request| matches!(request, Request::Cancel(_));
    let answer = |id, result| GroupMessage::Answer(Box::new(Answer { id, result }));
    let mut follower = Follower::new();
    let request = acquire("impatient", LONG_MS).into();
    let deadline_us = follower.now.mono_us + 60_000_000;
    let input = request_input(1, None, deadline_us, request);
    let open = sent(&follower.replica.handle(follower.now, input), opens);
    let opened = SessionOpened { session: 77, timeout_ms: 60_000 };
    let waits = sent(&follower.receive(answer(open[0].id, Ok(Response::OpenSession(opened)))), acquires);
    assert_eq!((waits[0].session, waits[0].sequence), (77, 1));
    follower.receive(answer(waits[0].id, Err(Error::new(ErrorCode::StillWaiting, ""))));
    let mut effects = follower.replica.handle(follower.now, Input::Gone { id: RequestId(1) });
    for round in 2..5 {
        let cancel = &sent(&effects, cancels)[0];
        let slot = (cancel.session, cancel.sequence, cancel.acked_below);
        assert_eq!(slot, (77, 2, 1), "the acquire's result is kept until its cancellation is done");
        follower.receive(answer(cancel.id, Err(Error::new(ErrorCode::Overloaded, ""))));
        follower.hear(round);
        follower.now.mono_us += Timing::default().resend_us;
        effects = follower.replica.handle(follower.now, Input::Tick);
    }
}

/// A dequeue that another node forwards.
fn forwarded(id: u64) -> Forward {
    let request = dequeue(LONG_MS).into();
    Forward {
        id,
        session: 0,
        sequence: 0,
        acked_below: 0,
        opens: 0,
        request,
        at: Default::default(),
        payer: Default::default(),
    }
}

#[test]
fn a_late_copy_of_an_answered_dequeue_takes_no_messages() {
    let mut alone = Alone::new();
    let other = Some(NodeId::numbered(2));
    alone.replica.role.take_forward(&mut alone.replica.group, &mut new_step(alone.now), forwarded(77), other);
    alone.enqueue(1, "q", "a");
    alone.replica.role.take_forward(&mut alone.replica.group, &mut new_step(alone.now), forwarded(77), other);
    alone.enqueue(2, "q", "b");
    alone.request(3, dequeue(0));
    alone.answer_fetches();
    assert_eq!(alone.delivered(3)[0].body, "b");
}

#[test]
fn whoever_waits_gets_what_did_not_fit_into_the_answer_before() {
    let mut alone = Alone::new();
    let flow = |flow| SetFlow { queue: "q".into(), flow };
    alone.request(1, flow(Flow::Paused));
    (2..5).for_each(|id| alone.enqueue(id, "q", &"x".repeat(1_000_000)));
    (5..7).for_each(|id| alone.request(id, Dequeue { count_max: 10, ..dequeue(LONG_MS) }));
    alone.request(7, flow(Flow::Open));
    alone.answer_fetches();
    assert_eq!((alone.delivered(5).len(), alone.delivered(6).len()), (2, 1));
}

impl Alone {
    /// A waiter with a session of its own, whose acquire another node forwards. Returns that session.
    fn waiter_of_another_node(&mut self, id: u64) -> u64 {
        let (session, other) = (self.session(id), NodeId::numbered(2));
        let request = acquire("c", LONG_MS).into();
        let forward = Forward {
            id,
            session,
            sequence: 1,
            acked_below: 1,
            opens: 0,
            request,
            at: Default::default(),
            payer: Default::default(),
        };
        self.replica.role.take_forward(&mut self.replica.group, &mut new_step(self.now), forward, Some(other));
        self.replica.role.leadership_mut().expect("it leads").heard(other, self.now);
        self.wait();
        assert!(self.replica.group.machine.lock().is_waiting(session, 1));
        session
    }
}

#[test]
fn a_lock_passes_by_the_waiters_of_a_silent_node() {
    let mut alone = Alone::new();
    alone.request(1, acquire("holder", 0));
    let session = alone.waiter_of_another_node(2);
    alone.request(3, acquire("next", LONG_MS));
    alone.now.mono_us += Timing::default().silent_us;
    alone.release(4);
    assert!(alone.token(3) > 0);
    // Its client was alive after all, and must not believe the stored answer.
    alone.acquire_in(5, session);
    assert_eq!(code(&[(RequestId(5), alone.replies[&RequestId(5)].clone())]), ErrorCode::WaitCancelled);
}

#[test]
fn a_waiter_gets_the_lock_if_its_node_is_heard_or_it_has_moved_to_another() {
    for moves in [false, true] {
        let mut alone = Alone::new();
        alone.request(1, acquire("holder", 0));
        let session = alone.waiter_of_another_node(2);
        if moves {
            alone.now.mono_us += Timing::default().silent_us;
            alone.acquire_in(3, session);
        }
        alone.release(4);
        assert_eq!(alone.replica.group.machine.lock().holder("l").map(|grant| &*grant.client), Some("c"));
    }
}

impl Alone {
    /// Another node forwards a request for the first command of this session: the acquire, or its cancellation.
    fn hears(&mut self, node: usize, id: u64, session: u64, request: Request) {
        let sequence = u64::from(matches!(request, Request::Acquire(_)));
        let forward = Forward {
            id,
            session,
            sequence,
            acked_below: 0,
            opens: 0,
            request,
            at: Default::default(),
            payer: Default::default(),
        };
        self.replica.role.take_forward(
            &mut self.replica.group,
            &mut new_step(self.now),
            forward,
            Some(NodeId::numbered(node)),
        );
        self.wait();
    }

    fn waits_s(&mut self, seconds: u64) {
        (0..20 * seconds).for_each(|_| self.wait());
    }

    fn holder(&self) -> Option<&str> {
        self.replica.group.machine.lock().holder("l").map(|grant| &*grant.client)
    }
}

fn leader_with_session() -> (Alone, u64) {
    let mut alone = Alone::new();
    let session = alone.session(1);
    (alone, session)
}

fn asks() -> Request {
    acquire("c", LONG_MS).into()
}

/// The cancellation that a node sends when its client has left. Nodes of 0.1.1 set `give_back`.
fn cancels(give_back: bool) -> Request {
    Cancel { give_back, ..claim::cancellation(&acquire("c", LONG_MS), 1) }.into()
}

#[test]
fn a_grant_is_released_only_for_the_one_request_that_has_heard_of_it() {
    const OTHER_LIFE: u64 = 1 << 50;
    // Each with the requests as (node, id), the cancellation as (node, id, give_back), and whether the client keeps the
    // lock.
    let cases = [
        ("its only request is given up", vec![(2, 10)], (2, 11, false), false),
        ("a paused node reads the acquire late", vec![(3, 10), (2, 10)], (2, 11, false), true),
        ("a paused node does not even pass it on", vec![(3, 10)], (2, 11, false), true),
        ("the first to hear was cut off", vec![(2, 10), (3, 10)], (2, 11, false), true),
        ("the cancellation is older than the request", vec![(2, 12)], (2, 11, false), true),
        ("an earlier life has passed the grant on", vec![(2, 10)], (2, OTHER_LIFE, false), true),
        ("a node of 0.1.1 cancels", vec![(2, 10)], (2, 11, true), true),
    ];
    for (case, requests, (node, id, give_back), keeps) in cases {
        let (mut alone, session) = leader_with_session();
        for (node, id) in requests {
            alone.hears(node, id, session, asks());
            alone.waits_s(12);
        }
        assert_eq!(alone.holder(), Some("c"), "{case}");
        alone.hears(node, id, session, cancels(give_back));
        assert_eq!(alone.holder(), keeps.then_some("c"), "{case}");
    }
}

#[test]
fn a_grant_stays_that_another_request_gets_while_the_cancellation_is_in_the_log() {
    let (mut alone, session) = leader_with_session();
    alone.request(2, acquire("holder", 0));
    alone.hears(2, 10, session, asks());
    alone.acquire_in(3, session);
    alone.hanging = Some(Vec::new());
    alone.release(4);
    alone.waits_s(9);
    alone.hears(2, 11, session, cancels(false));
    alone.hanging.take().into_iter().flatten().for_each(|persisted| alone.handle(persisted));
    assert!(alone.token(3) > 0);
    assert_eq!(alone.holder(), Some("c"));
    alone.acquire_in(5, session);
    assert_eq!(alone.token(5), alone.token(3), "the stored answer is still true");
}

#[test]
fn a_connection_that_is_read_late_does_not_end_what_another_has_got_from_the_same_node() {
    let (mut alone, session) = leader_with_session();
    alone.acquire_in(2, session);
    alone.acquire_in(3, session);
    alone.handle(Input::Gone { id: RequestId(3) });
    alone.waits_s(1);
    assert_eq!(alone.holder(), Some("c"));
}

#[test]
fn a_node_asks_no_leader_to_release_what_the_client_may_have_got_elsewhere() {
    let mut follower = Follower::new();
    let session = Some(SessionRef { session: 5, sequence: 1, acked_below: 1, opens: 0 });
    let deadline_us = follower.now.mono_us + 60_000_000;
    follower.replica.handle(follower.now, request_input(1, session, deadline_us, asks()));
    follower.replica.handle(follower.now, Input::Gone { id: RequestId(1) });
    follower.now.mono_us += 500_000;
    let tick = follower.replica.handle(follower.now, Input::Tick);
    assert_eq!(sent(&tick, |request| matches!(request, Request::Cancel(_)))[0].request, cancels(false));
}
