//! Sessions: which requests are retried, and under which numbers.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::cluster::{Kept, SessionOpened};
use trine_protocol::error::{Outcome, STORED};
use trine_protocol::frame::Frame;
use trine_protocol::limits::SESSION_WINDOW_MAX;
use trine_protocol::lock::{Cancelled, Fence, Granted, Released};
use trine_protocol::operations::ask;
use trine_protocol::queue::{
    Enqueue, Enqueued, EnqueuedBatch, HandOff, Header, QueueReceipt, RefusedMessages, Submit, SubmitFenced, Transact,
};
use trine_protocol::{Command, Error, ErrorCode, Request, Response};

use super::server::{Incoming, Manner, Server, config, unbatched};

fn enqueued(id: u64) -> Response {
    Response::Enqueue(Enqueued { id, ..Enqueued::default() })
}

/// The session of a request, its number in it, and the number below which the client has all answers.
fn header(incoming: &Incoming) -> (u64, u64, u64) {
    let header = incoming.header;
    (header.session, header.sequence, header.acked_below)
}

async fn enqueue(client: &Client) -> Result<u64, Error> {
    ask(client, unbatched("body")).await.map(|enqueued| enqueued.id)
}

#[tokio::test]
async fn commands_are_numbered_and_reads_are_not() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    for (sequence, acked_below) in [(1, 1), (2, 2), (3, 3)] {
        let (result, ()) = tokio::join!(enqueue(&client), async {
            let incoming = server.next().await;
            assert_eq!(header(&incoming), (100, sequence, acked_below));
            incoming.answer(enqueued(sequence));
        });
        assert_eq!(result.unwrap(), sequence);
    }
    let (_, ()) = tokio::join!(client.put("k", "v"), async {
        let incoming = server.next().await;
        assert_eq!(header(&incoming), (0, 0, 0), "a cache write is local to its node");
        incoming.fail(ErrorCode::InvalidArgument);
    });
    assert_eq!(server.sessions(), 1);
}

#[tokio::test]
async fn what_was_cut_off_is_repeated_under_its_number() {
    let mut first = Server::start(Manner::default()).await;
    let mut second = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&first, &second])).await.unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async {
        let once = first.next().await;
        let number = header(&once);
        let request = once.request.clone();
        once.cut();
        let twice = second.next().await;
        assert_eq!((header(&twice), &twice.request), (number, &request));
        twice.fail(ErrorCode::OutcomeUnknown);
        let thrice = tokio::select! { incoming = first.next() => incoming, incoming = second.next() => incoming };
        assert_eq!((header(&thrice), &thrice.request), (number, &request));
        thrice.answer(enqueued(4));
    });
    assert_eq!(result.unwrap(), 4);
    assert_eq!((first.sessions(), second.sessions()), (1, 0), "no second session was opened");
}

#[tokio::test]
async fn an_answer_that_is_still_wanted_is_not_acknowledged() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let slow = tokio::spawn({
        let client = client.clone();
        async move { enqueue(&client).await }
    });
    let oldest = server.next().await;
    assert_eq!(header(&oldest), (100, 1, 1));
    for sequence in [2, 3] {
        let (result, ()) = tokio::join!(enqueue(&client), async {
            let incoming = server.next().await;
            assert_eq!(header(&incoming), (100, sequence, 1));
            incoming.answer(enqueued(sequence));
        });
        result.unwrap();
    }
    oldest.answer(enqueued(1));
    slow.await.unwrap().unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async {
        let incoming = server.next().await;
        assert_eq!(header(&incoming), (100, 4, 4));
        incoming.answer(enqueued(4));
    });
    result.unwrap();
}

#[tokio::test]
async fn what_was_sent_once_under_an_expired_session_is_sent_in_a_new_one() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async {
        let incoming = server.next().await;
        assert_eq!(header(&incoming), (100, 1, 1));
        incoming.fail(ErrorCode::SessionExpired);
        let again = server.next().await;
        assert_eq!(header(&again), (101, 1, 1));
        again.answer(enqueued(8));
    });
    assert_eq!(result.unwrap(), 8);
}

#[tokio::test]
async fn a_refusal_does_not_count_as_sent() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async {
        server.next().await.fail(ErrorCode::Overloaded);
        server.next().await.fail(ErrorCode::SessionExpired);
        let again = server.next().await;
        assert_eq!(header(&again), (101, 1, 1));
        again.answer(enqueued(8));
    });
    assert_eq!(result.unwrap(), 8);
}

#[tokio::test]
async fn what_was_repeated_under_an_expired_session_is_of_unknown_outcome() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async {
        server.next().await.cut();
        server.next().await.fail(ErrorCode::SessionExpired);
    });
    let error = result.unwrap_err();
    assert_eq!((error.code, error.code.outcome()), (ErrorCode::SessionExpired, Outcome::Unknown));
    assert!(server.is_idle());
}

#[tokio::test]
async fn a_refusal_that_may_not_come_from_the_session_does_not_hide_an_earlier_attempt() {
    for code in [ErrorCode::UnknownCommand, ErrorCode::Forbidden, ErrorCode::InvalidArgument, ErrorCode::StaleToken] {
        let mut server = Server::start(Manner::default()).await;
        let client = Client::connect(config(&[&server])).await.unwrap();
        let (result, ()) = tokio::join!(enqueue(&client), async {
            server.next().await.cut();
            server.next().await.fail(code);
        });
        assert_eq!(
            result.unwrap_err().code,
            if code == ErrorCode::StaleToken { code } else { ErrorCode::OutcomeUnknown }
        );
    }
}

#[tokio::test]
async fn an_attempt_that_was_not_sent_does_not_hide_one_that_was() {
    let mut server = Server::start(Manner::default()).await;
    let deadline = Duration::from_millis(500);
    let client = Client::connect(ClientConfig { deadline, ..config(&[&server]) }).await.unwrap();
    let call = tokio::spawn(async move { enqueue(&client).await });
    let _half_way = server.next().await;
    server.stop().await;
    // All further attempts reach nobody, but the first one may have been executed.
    assert_eq!(call.await.unwrap().unwrap_err().code, ErrorCode::OutcomeUnknown);
}

#[tokio::test]
async fn a_session_is_kept_alive_and_opened_anew_when_it_has_ended() {
    let mut server = Server::start(Manner { session_timeout_ms: None, ..Manner::default() }).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let open = |incoming: Incoming, session| {
        assert_eq!(incoming.request.command(), Command::OpenSession);
        incoming.answer(Response::OpenSession(SessionOpened { session, timeout_ms: 150 }));
    };
    let (result, ()) = tokio::join!(enqueue(&client), async {
        open(server.next().await, 7);
        server.next().await.answer(enqueued(1));
    });
    result.unwrap();
    for sequence in 2..5 {
        let keep_alive = server.next().await;
        assert_eq!((keep_alive.request.command(), header(&keep_alive)), (Command::KeepAlive, (7, sequence, sequence)));
        keep_alive.answer(Response::KeepAlive(Kept {}));
    }
    let ended = server.next().await;
    ended.send(Frame::error(ended.id(), Command::KeepAlive.code(), &Error::new(ErrorCode::SessionExpired, "")));
    // After the pong the client knows that the session has expired: it opens a new one before it sends the next
    // command.
    ended.send(Frame::ping(1));
    assert_eq!(server.pong().await, 1);
    let (result, ()) = tokio::join!(enqueue(&client), async {
        open(server.next().await, 8);
        let incoming = server.next().await;
        assert_eq!(header(&incoming), (8, 1, 1));
        incoming.answer(enqueued(2));
    });
    assert_eq!(result.unwrap(), 2);
}

#[tokio::test]
async fn a_keep_alive_that_fails_is_repeated_soon() {
    let mut server = Server::start(Manner { session_timeout_ms: Some(3_000), ..Manner::default() }).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async { server.next().await.answer(enqueued(1)) });
    result.unwrap();
    server.next().await.fail(ErrorCode::NoLeader);
    let again = tokio::time::timeout(Duration::from_millis(700), server.next()).await;
    let again = again.expect("another attempt before the next keep-alive, which is due after a second");
    assert_eq!(again.request.command(), Command::KeepAlive);
}

/// A group with sessions: it executes each number once, and repeats its answer if the number comes again.
#[derive(Default)]
struct Group {
    answers: BTreeMap<(u64, u64), u64>,
    executed: Vec<Bytes>,
}

impl Group {
    fn execute(&mut self, incoming: &Incoming) -> Response {
        let Request::Enqueue(enqueue) = &incoming.request else { panic!("{:?}", incoming.request) };
        let (session, sequence, acked_below) = header(incoming);
        assert!(sequence >= acked_below, "number {sequence} comes after its acknowledgement");
        let executed = &mut self.executed;
        let id = self.answers.entry((session, sequence)).or_insert_with(|| {
            executed.push(enqueue.body.clone());
            executed.len() as u64
        });
        enqueued(*id)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_a_connection_that_is_cut_all_the_time_each_command_is_executed_once() {
    const CALLS: u64 = 200;
    let mut server = Server::start(Manner { in_flight_max: 8, ..Manner::default() }).await;
    let config = ClientConfig { deadline: Duration::from_secs(30), ..config(&[&server]) };
    let client = Client::connect(config).await.unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..CALLS {
        let client = client.clone();
        calls.spawn(async move { (number, ask(&client, unbatched(number.to_string())).await.unwrap().id) });
    }
    let mut group = Group::default();
    let mut turn = 0_u64;
    let mut cuts = 0;
    let mut ids = BTreeMap::new();
    while ids.len() < CALLS as usize {
        let incoming = tokio::select! {
            incoming = server.next() => incoming,
            Some(call) = calls.join_next() => {
                let (number, id) = call.unwrap();
                ids.insert(number, id);
                continue;
            }
        };
        turn += 1;
        match turn % 13 {
            0 => {
                cuts += 1;
                incoming.cut();
            }
            7 => {
                cuts += 1;
                group.execute(&incoming);
                incoming.cut();
            }
            10 => incoming.fail(ErrorCode::Overloaded),
            _ => {
                let answer = group.execute(&incoming);
                incoming.answer(answer);
            }
        }
    }
    assert!(cuts > 20, "only {cuts} cuts");
    assert_eq!(group.executed.len() as u64, CALLS, "every command is executed once");
    for (number, id) in ids {
        assert_eq!(group.executed[id as usize - 1], number.to_string(), "a retry gets the first answer");
    }
}

#[tokio::test]
async fn many_calls_share_one_session() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let client = client.clone();
        calls.spawn(async move { enqueue(&client).await.unwrap() });
    }
    let mut numbers = Vec::new();
    for _ in 0..50 {
        let incoming = server.next().await;
        numbers.push(header(&incoming).1);
        incoming.answer(enqueued(1));
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=50).collect::<Vec<_>>());
    assert_eq!((calls.join_all().await.len(), server.sessions()), (50, 1));
}

#[tokio::test]
async fn each_group_has_its_own_session() {
    let mut server = Server::start(Manner { groups: 3, ..Manner::default() }).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let mut sessions = BTreeMap::new();
    for number in 0..30 {
        let queue = format!("q{number}");
        let (result, session) = tokio::join!(client.enqueue(queue.as_str(), "b"), async {
            let incoming = server.next().await;
            let session = incoming.header.session;
            incoming.answer(enqueued(1));
            session
        });
        result.unwrap();
        let group = client.ring().group_of_queue(&queue);
        assert_eq!(*sessions.entry(group).or_insert(session), session);
    }
    assert_eq!(sessions.len(), 3);
    assert_eq!(server.sessions(), 3);
}

#[tokio::test]
async fn a_session_that_cannot_be_opened_keeps_the_command_back() {
    let mut server = Server::start(Manner { session_timeout_ms: None, ..Manner::default() }).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async {
        server.next().await.fail(ErrorCode::NoLeader);
        server.next().await.cut();
        let opening = server.next().await;
        assert_eq!(opening.request.command(), Command::OpenSession);
        opening.answer(Response::OpenSession(SessionOpened { session: 5, timeout_ms: 60_000 }));
        let command = server.next().await;
        assert_eq!(header(&command), (5, 1, 1));
        command.answer(enqueued(1));
    });
    assert_eq!(result.unwrap(), 1);
}

fn granted(token: u64) -> Response {
    Response::Acquire(Granted { token, lease_ms: 60_000, ..Granted::default() })
}

/// Starts to wait for a lock that somebody else has, and returns the first request for it.
async fn wait_for_lock(client: &Client, server: &mut Server) -> (tokio::task::JoinHandle<()>, Incoming) {
    let request = client.lock("held").lease(Duration::from_secs(60));
    let waiting = tokio::spawn(async move { drop(request.acquire().await) });
    let incoming = server.next().await;
    assert_eq!(incoming.request.command(), Command::Acquire);
    (waiting, incoming)
}

/// The next request other than a copy of that acquire, which the client repeats while it waits.
async fn next_besides(server: &mut Server, acquire: (u64, u64, u64)) -> Incoming {
    loop {
        let incoming = server.next().await;
        if (incoming.header.session, incoming.header.sequence) != (acquire.0, acquire.1) {
            return incoming;
        }
    }
}

#[tokio::test]
async fn a_wait_for_a_lock_holds_up_no_other_command_and_can_be_given_up_at_any_time() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (waiting, acquire) = wait_for_lock(&client, &mut server).await;
    let waits = header(&acquire);
    for sequence in 1..=SESSION_WINDOW_MAX + 1 {
        let (result, ()) = tokio::join!(enqueue(&client), async {
            let incoming = next_besides(&mut server, waits).await;
            assert_eq!((header(&incoming).1, header(&incoming).2), (sequence, sequence), "nothing is unanswered");
            assert_ne!(header(&incoming).0, waits.0);
            incoming.answer(enqueued(sequence));
        });
        result.unwrap();
    }
    waiting.abort();
    for code in [ErrorCode::Overloaded, ErrorCode::NoLeader] {
        let cancel = next_besides(&mut server, waits).await;
        assert_eq!(header(&cancel), (waits.0, 2, 1), "the acquire is not acknowledged before its cancellation");
        cancel.fail(code);
    }
    let cancel = next_besides(&mut server, waits).await;
    assert!(matches!(&cancel.request, Request::Cancel(cancel) if cancel.sequence == waits.1 && cancel.give_back));
    cancel.answer(Response::Cancel(Cancelled::default()));
}

#[tokio::test]
async fn a_wait_that_the_cluster_gave_up_while_the_client_was_away_begins_anew() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let request = client.lock("held").lease(Duration::from_secs(60)).without_renewal();
    let waiting = tokio::spawn(async move { request.acquire().await.map(|guard| guard.keep().token) });
    let first = server.next().await;
    let waits = header(&first);
    first.cut();
    let again = server.next().await;
    assert_eq!(header(&again), waits);
    again.fail(ErrorCode::WaitCancelled);
    let anew = next_besides(&mut server, waits).await;
    assert_eq!(anew.request.command(), Command::Acquire);
    assert_eq!(header(&anew), (waits.0, waits.1 + 1, waits.1 + 1));
    anew.answer(granted(7));
    assert_eq!(waiting.await.unwrap().unwrap(), 7);
}

#[tokio::test]
async fn a_long_wait_for_a_lock_holds_up_no_other_one() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (waiting, acquire) = wait_for_lock(&client, &mut server).await;
    let waits = header(&acquire);
    let mut sessions = Vec::new();
    for token in 1..=SESSION_WINDOW_MAX + 1 {
        let (guard, ()) = tokio::join!(client.lock("free").without_renewal().acquire(), async {
            let incoming = next_besides(&mut server, waits).await;
            sessions.push(incoming.header.session);
            incoming.answer(granted(token));
        });
        guard.unwrap().keep();
    }
    let first = waits.0;
    assert_eq!(sessions.iter().filter(|session| **session == first).count() as u64, SESSION_WINDOW_MAX - 1);
    assert_eq!(server.sessions(), 2, "one more session is enough for the others");
    waiting.abort();
    let cancel = next_besides(&mut server, waits).await;
    assert_eq!((cancel.header.session, cancel.header.acked_below), (first, 1));
}

#[tokio::test]
async fn waits_leave_room_on_the_connection() {
    const SLOTS: u32 = 8;
    let mut server = Server::start(Manner { in_flight_max: SLOTS, ..Manner::default() }).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let mut waits = tokio::task::JoinSet::new();
    for _ in 0..2 * SLOTS {
        let request = client.lock("held").lease(Duration::from_secs(60));
        waits.spawn(async move { drop(request.acquire().await) });
    }
    let mut unanswered = Vec::new();
    for _ in 0..6 {
        unanswered.push(server.next().await);
    }
    let (result, ()) = tokio::join!(enqueue(&client), async {
        let incoming = server.next().await;
        assert_eq!(incoming.request.command(), Command::Enqueue);
        incoming.answer(enqueued(1));
    });
    result.unwrap();
}

/// Answers the next request, which has to be a release. `depth` releases are left then.
async fn release(server: &mut Server, depth: u32) {
    let incoming = server.next().await;
    assert_eq!(incoming.request.command(), Command::Release);
    incoming.answer(Response::Release(Released { was_held: true, depth }));
}

#[tokio::test]
async fn a_guard_releases_the_lock_as_often_as_it_has_entered_it() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let request = client.lock("free").without_renewal();
    let (guard, ()) = tokio::join!(request.clone().acquire(), async { server.next().await.answer(granted(7)) });
    let guard = guard.unwrap();
    let (entered, ()) = tokio::join!(guard.reenter(), async { server.next().await.answer(granted(7)) });
    entered.unwrap();
    drop(guard);
    release(&mut server, 1).await;
    release(&mut server, 0).await;

    let (guard, ()) = tokio::join!(request.acquire(), async { server.next().await.answer(granted(8)) });
    // Somebody else is inside the same grant, and leaves it later.
    let (released, ()) = tokio::join!(guard.unwrap().release(), release(&mut server, 1));
    assert_eq!(released.unwrap().depth, 1);
    let (result, ()) = tokio::join!(enqueue(&client), async {
        let incoming = server.next().await;
        assert_eq!(incoming.request.command(), Command::Enqueue);
        incoming.answer(enqueued(1));
    });
    result.unwrap();
}

#[tokio::test]
async fn a_release_of_unknown_outcome_is_settled_under_its_sequence_before_the_next_acquire() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let granted = trine_protocol::lock::Granted { token: 7, lease_ms: 3_600_000, ..Default::default() };
    let (guard, ()) = tokio::join!(client.lock("door").try_acquire(), async {
        server.next().await.answer(trine_protocol::Response::Acquire(granted))
    });
    let (released, first) = tokio::join!(guard.unwrap().release_leaving("page 7"), async {
        let incoming = server.next().await;
        let first = (incoming.request.clone(), header(&incoming));
        incoming.fail(ErrorCode::DeadlineExceeded);
        first
    });
    assert_eq!(released.unwrap_err().code, ErrorCode::DeadlineExceeded);
    let (guard, ()) = tokio::join!(client.lock("door").try_acquire(), async {
        let again = server.next().await;
        assert_eq!((again.request.clone(), header(&again)), first);
        again.answer(Response::Release(Released { was_held: true, depth: 0 }));
        // A second release would end the entry of somebody else.
        server.next().await.answer(self::granted(8));
    });
    assert_eq!(guard.unwrap().token(), 8);
}

#[tokio::test]
async fn the_release_of_a_lock_without_a_lease_is_repeated_under_its_sequence() {
    for is_dropped in [false, true] {
        let mut server = Server::start(Manner::default()).await;
        let client = Client::connect(config(&[&server])).await.unwrap();
        let granted = trine_protocol::lock::Granted { token: 7, ..Default::default() };
        let (guard, ()) = tokio::join!(client.lock("door").through_session().try_acquire(), async {
            server.next().await.answer(trine_protocol::Response::Acquire(granted))
        });
        let releases = async {
            if !is_dropped {
                assert_eq!(guard.unwrap().release().await.unwrap_err().code, ErrorCode::DeadlineExceeded);
            } else {
                drop(guard);
            }
        };
        let (first, ()) = tokio::join!(
            async {
                let first = server.next().await;
                let header = first.header;
                first.fail(ErrorCode::DeadlineExceeded);
                header
            },
            releases
        );
        let again = server.next().await;
        assert_eq!(again.request.command(), trine_protocol::Command::Release);
        assert_eq!((again.header.session, again.header.sequence), (first.session, first.sequence));
    }
}

fn stored() -> Error {
    Error::new(ErrorCode::QueueFull, "full").with_hint(STORED)
}

#[tokio::test]
async fn a_stored_error_settles_its_number_and_the_command_gets_a_new_one() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (result, ()) = tokio::join!(enqueue(&client), async {
        server.next().await.fail(ErrorCode::OutcomeUnknown);
        server.next().await.fail(ErrorCode::QueueFull);
        let same = server.next().await;
        assert_eq!(header(&same), (100, 1, 1));
        same.error(stored());
        let new = server.next().await;
        assert_eq!(header(&new), (100, 2, 2));
        new.error(stored().retry_after(u32::MAX));
    });
    assert_eq!(result.map_err(|error| (error.code, error.hint)), Err((ErrorCode::QueueFull, String::new())));
}

#[tokio::test]
async fn a_batch_repeats_only_what_keeps_its_order() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let message = |number: u8| Enqueue { queue: "q".into(), body: vec![number].into(), ..Enqueue::default() };
    let (answers, ()) = tokio::join!(client.enqueue_many((0..4).map(message).collect()), async {
        let full = |place, count| RefusedMessages { place, count, error: stored().without_stored() };
        let only_the_second =
            EnqueuedBatch { first_id: 0, refused: vec![full(0, 1), full(2, 2)], ..Default::default() };
        server.next().await.answer(Response::EnqueueBatch(only_the_second));
        for (number, is_full) in [(2, true), (2, false), (3, false)] {
            let incoming = server.next().await;
            assert_eq!(incoming.request, message(number).into());
            if is_full { incoming.error(stored()) } else { incoming.answer(enqueued(number.into())) }
        }
    });
    let ids: Vec<_> = answers.into_iter().map(|answer| answer.map(|enqueued| enqueued.id)).collect();
    assert_eq!(ids, [Err(stored().without_stored()), Ok(1), Ok(2), Ok(3)]);
}

#[tokio::test]
async fn an_enqueue_that_is_overtaken_is_not_repeated() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (opened, ()) = tokio::join!(enqueue(&client), async { server.next().await.answer(enqueued(1)) });
    opened.unwrap();
    let (first, second, ()) = tokio::join!(enqueue(&client), enqueue(&client), async {
        let (first, second) = (server.next().await, server.next().await);
        first.error(stored());
        second.answer(enqueued(2));
    });
    let mut results = [first, second];
    results.sort_by_key(Result::is_ok);
    assert_eq!(results, [Err(stored().without_stored()), Ok(2)]);
    assert!(server.is_idle());
}

#[tokio::test]
async fn a_later_enqueue_waits_for_one_that_is_repeated() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (first, second) = tokio::join!(client.enqueue("q", "first"), async {
        server.next().await.error(stored());
        let again = server.next().await;
        let request = again.request.clone();
        let (second, ()) = tokio::join!(enqueue(&client), async {
            again.error(stored());
            let third = server.next().await;
            assert_eq!(third.request, request);
            third.answer(enqueued(1));
            server.next().await.answer(enqueued(2));
        });
        second
    });
    assert_eq!((first.unwrap().id, second), (1, Ok(2)));
}

/// Whether a request waits for an earlier enqueue to `q` that has found the queue full.
async fn waits_in_line(later: Request) -> bool {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (_, has_waited) = tokio::join!(client.enqueue("q", "first"), async {
        server.next().await.error(stored());
        let again = server.next().await;
        let (_, has_waited) = tokio::join!(client.call(later.clone()), async {
            again.error(stored());
            let next = server.next().await;
            let has_waited = next.request != later;
            next.fail(ErrorCode::Forbidden);
            server.next().await.fail(ErrorCode::Forbidden);
            has_waited
        });
        has_waited
    });
    has_waited
}

#[tokio::test]
async fn no_send_overtakes_at_a_full_queue_unless_it_acknowledges() {
    let message = Enqueue { queue: "q".into(), ..Enqueue::default() };
    let headers = vec![Header::new("traceparent", "00")];
    let with_headers = Transact { enqueue: Some(Box::new(message.clone())), headers, ..Transact::default() };
    let fenced = SubmitFenced::new(Submit::new(message.clone()), Fence { resource: "{q}row".into(), token: 1 });
    assert!(waits_in_line(with_headers.clone().into()).await);
    assert!(waits_in_line(fenced.into()).await);
    assert!(waits_in_line(HandOff { enqueue: Some(message), ..HandOff::default() }.into()).await);

    let ack = Some(QueueReceipt { queue: "q".into(), ..QueueReceipt::default() });
    assert!(!waits_in_line(Transact { ack, ..with_headers }.into()).await, "it frees the room that the others need");
}

#[tokio::test]
async fn the_first_write_after_a_freeze_takes_a_new_connection() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    for (frozen, connection) in [(Duration::ZERO, 0), (Duration::from_secs(3), 1), (Duration::ZERO, 1)] {
        // The runtime has one thread, so this stops all tasks of the client.
        std::thread::sleep(frozen);
        let (_, ()) = tokio::join!(client.put("k", "v"), async {
            let incoming = server.next().await;
            assert_eq!(incoming.connection, connection);
            incoming.fail(ErrorCode::InvalidArgument);
        });
    }
}

#[tokio::test]
async fn an_enqueue_after_a_freeze_does_not_overtake_one_in_flight() {
    let mut server = Server::start(Manner::default()).await;
    let patient = ClientConfig { deadline: Duration::from_secs(30), ..config(&[&server]) };
    let client = Client::connect(patient).await.unwrap();
    let (first, (second, ())) = tokio::join!(enqueue(&client), async {
        let first = server.next().await;
        std::thread::sleep(Duration::from_secs(3));
        tokio::join!(enqueue(&client), async {
            let second = server.next().await;
            assert_eq!(second.connection, first.connection);
            first.answer(enqueued(1));
            second.answer(enqueued(2));
        })
    });
    assert_eq!((first.unwrap(), second.unwrap()), (1, 2));
}
