//! More new work than a group can finish.

use trine_primitives::ledger::Payer;
use trine_protocol::lock::IfToken;
use trine_protocol::lock::Renew;

use super::*;

/// A follower whose window holds two small requests. The test answers in place of its leader.
struct Busy {
    follower: Follower,
    requests: u64,
    /// What the follower has sent to the leader, and the test has not answered.
    forwarded: VecDeque<Forward>,
    replies: Vec<(RequestId, Result<Response, Error>)>,
}

impl Busy {
    fn new() -> Self {
        let follower = Follower::with(Timing { window_bytes_max: 8_192, ..Timing::default() });
        Self { follower, requests: 0, forwarded: VecDeque::new(), replies: Vec::new() }
    }

    fn note(&mut self, effects: Effects) {
        self.forwarded.extend(sent(&effects, |request| !matches!(request, Request::OpenSession(_))));
        self.replies.extend(effects.reply);
    }

    fn handle(&mut self, input: Input) {
        let effects = self.follower.replica.handle(self.follower.now, input);
        self.note(effects);
    }

    fn ask_as(&mut self, payer: Payer, connection: u64, request: impl Into<Request>) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests);
        let session = Some(SessionRef { sequence: self.requests, ..SESSION });
        let deadline_us = self.follower.now.mono_us + 1_000_000;
        self.handle(Input::Request { id, connection, session, deadline_us, payer, request: Box::new(request.into()) });
        id
    }

    fn ask(&mut self, connection: u64, request: impl Into<Request>) -> RequestId {
        self.ask_as(Payer::default(), connection, request)
    }

    /// Answers everything that is forwarded, oldest first. Returns what it was.
    fn answer_all(&mut self) -> Vec<String> {
        let mut answered = Vec::new();
        while let Some(Forward { id, request, .. }) = self.forwarded.pop_front() {
            answered.push(match request {
                Request::Enqueue(enqueue) => String::from_utf8_lossy(&enqueue.body).into_owned(),
                other => other.command().name().to_owned(),
            });
            let answer = Answer { id, result: Err(Error::new(ErrorCode::NoSuchQueue, "")) };
            let effects = self.follower.receive(GroupMessage::Answer(Box::new(answer)));
            self.note(effects);
        }
        answered
    }

    fn wait(&mut self, us: u64) {
        self.follower.now.mono_us += us;
        self.handle(Input::Tick);
    }
}

fn send(queue: &str, body: &str) -> Enqueue {
    Enqueue { queue: queue.into(), body: body.to_owned().into(), ..Enqueue::default() }
}

fn fenced(body: &str, token: u64) -> Enqueue {
    Enqueue { if_token: Some(IfToken { lock: "l".into(), token }), ..send("q", body) }
}

fn release(token: u64) -> Release {
    Release { lock: "l".into(), client: "c".into(), token, ..Release::default() }
}

#[test]
fn connections_and_queues_take_turns_and_each_keeps_its_order() {
    let mut busy = Busy::new();
    for body in ["a1", "a2", "a3", "a4", "a5"] {
        busy.ask(1, send("q", body));
    }
    for body in ["b1", "b2"] {
        busy.ask(2, send("q", body));
    }
    busy.ask(1, send("mail", "m1"));
    assert_eq!(busy.forwarded.len(), 2, "the others wait");
    assert_eq!(busy.answer_all(), ["a1", "a2", "a3", "b1", "m1", "a4", "b2", "a5"]);
    busy.follower.replica.check_invariants();
}

/// A follower that has begun a pause for a peer that catches up.
fn pausing() -> Busy {
    let mut busy = Busy::new();
    busy.ask(1, send("q", &"x".repeat(1_000_000)));
    busy.answer_all();
    busy.follower.receive(GroupMessage::CatchingUp);
    busy
}

#[test]
fn a_pause_for_a_peer_that_catches_up_holds_only_sends_back() {
    let mut busy = pausing();
    busy.ask(1, send("q", "a"));
    busy.ask(1, release(7));
    assert_eq!(busy.answer_all(), ["Release"]);
    busy.wait(100_000);
    assert!(busy.answer_all().contains(&"a".to_owned()));
}

#[test]
fn a_send_with_little_time_ends_a_pause() {
    let mut busy = pausing();
    let deadline_us = busy.follower.now.mono_us + 150_000;
    busy.handle(request_input(99, Some(SessionRef { sequence: 2, ..SESSION }), deadline_us, send("q", "a").into()));
    assert_eq!(busy.answer_all(), ["a"]);
}

#[test]
fn a_large_send_waits_for_one_round_of_small_ones() {
    let mut busy = Busy::new();
    for connection in [1, 2].repeat(20) {
        busy.ask(connection, send("q", "small"));
    }
    busy.ask(3, send("q", &"x".repeat(100_000)));
    let place = busy.answer_all().iter().position(|body| body != "small");
    assert_eq!(place, Some(4), "after the two in flight, and one of each connection");
}

#[test]
fn a_send_whose_client_has_gone_is_never_sent() {
    let mut busy = Busy::new();
    let [.., id, _] = ["a", "b", "gone", "c"].map(|body| busy.ask(1, send("q", body)));
    busy.handle(Input::Gone { id });
    assert_eq!(busy.answer_all(), ["a", "b", "c"]);
}

#[test]
fn an_identity_gains_nothing_from_more_connections() {
    let mut busy = Busy::new();
    for number in 0..200 {
        busy.ask_as(Payer::named("many"), number % 10, send("q", "many"));
        busy.ask_as(Payer::named("some"), 10, send("q", "some"));
    }
    let of_one_connection = busy.answer_all()[..200].iter().filter(|body| *body == "some").count();
    assert!((90..=110).contains(&of_one_connection), "{of_one_connection} of 200");
}

#[test]
fn work_that_has_begun_and_consumers_pass_a_flood_on_their_own_connection() {
    let mut busy = Busy::new();
    for body in ["1", "2", "3"] {
        busy.ask(1, send("q", body));
    }
    busy.ask(1, Renew { lock: "l".into(), client: "c".into(), token: 7, ..Renew::default() });
    busy.ask(1, release(7));
    busy.ask(1, Dequeue { queue: "q".into(), ..Dequeue::default() });
    assert_eq!(busy.answer_all(), ["1", "2", "Renew", "Release", "Dequeue", "3"]);
}

#[test]
fn a_release_does_not_overtake_a_send_under_its_token() {
    let mut busy = Busy::new();
    for enqueue in [send("q", "1"), send("q", "2"), send("q", "3"), fenced("under 7", 7), fenced("under 8", 8)] {
        busy.ask(1, enqueue);
    }
    busy.ask(1, release(7));
    assert_eq!(busy.answer_all(), ["1", "2", "3", "under 7", "Release", "under 8"]);
}

#[test]
fn a_request_whose_time_runs_out_is_refused_and_never_sent() {
    let mut busy = Busy::new();
    let [_, _, late] = ["1", "2", "3"].map(|body| busy.ask(1, send("q", body)));
    busy.wait(499_000);
    assert_eq!(busy.replies, []);
    busy.wait(1_000);
    let [(id, Err(error))] = &busy.replies[..] else { panic!("{:?}", busy.replies) };
    assert_eq!((*id, error.code, error.retry_after_ms), (late, ErrorCode::Overloaded, 500));
    assert!(!busy.answer_all().contains(&"3".to_owned()));
    assert_eq!(busy.follower.replica.admission_stats(busy.follower.now)[0].refused, 1);
}

#[test]
fn a_node_that_stops_refuses_what_waits_at_once() {
    let mut busy = Busy::new();
    ["1", "2", "3"].into_iter().for_each(|body| _ = busy.ask(1, send("q", body)));
    busy.handle(Input::Drain);
    assert_eq!((busy.replies.len(), code(&busy.replies)), (1, ErrorCode::ShuttingDown));
}

#[test]
fn an_acquire_whose_client_has_gone_is_never_sent() {
    let mut busy = Busy::new();
    let [_, _, gone] = ["a", "b", "c"].map(|lock| busy.ask(1, Acquire::new(lock, "client", 1_000)));
    busy.handle(Input::Gone { id: gone });
    assert_eq!(code(&busy.replies), ErrorCode::WaitCancelled);
    assert_eq!(busy.answer_all().len(), 2);
}

#[test]
fn only_the_newest_of_the_sends_that_are_on_their_way_is_repeated() {
    let mut follower = Follower::new();
    let sent: Vec<Forward> =
        (1..=3).flat_map(|id| follower.request(id, Some(SessionRef { sequence: id, ..SESSION }))).collect();
    let ids = |forwards: Vec<Forward>| Vec::from_iter(forwards.iter().map(|forward| forward.id));
    assert_eq!(ids(follower.wait(Timing::default().resend_us)), [sent[2].id]);
    // The answer to the last one shows that those to the others are lost.
    follower.answer(sent[2].id, Err(Error::new(ErrorCode::NoSuchQueue, "")));
    assert_eq!(ids(follower.wait(Timing::default().resend_us / 5)), [sent[0].id, sent[1].id]);
}
