//! One bad node among several: calls go on elsewhere, within their deadline.

use std::time::Duration;

use tokio::net::TcpListener;
use trine_protocol::cache::{AllWrittenBack, LineState, MultiGot, Version, WriteBackAll, Written, WrittenBack};
use trine_protocol::client::{Client, ClientConfig, SubscriptionConfig};
use trine_protocol::frame::Frame;
use trine_protocol::lock::{Granted, Released};
use trine_protocol::push::Push;
use trine_protocol::queue::{AckedMany, Delivery, Enqueue, Pushed, Submit, Submitted, Subscribed};
use trine_protocol::{Command, Error, ErrorCode, Request, Response};

use super::routes::{enqueued, got};
use super::server::{Incoming, Manner, Server, config, unbatched};

/// Two nodes, of which the first leads, and a client with default settings.
async fn pair(first: Manner) -> (Server, Server, Client) {
    let first = Server::start(first).await;
    let second = Server::start(Manner { is: ("node2", 2), ..Manner::default() }).await;
    let lists = vec![("node1", first.address.clone(), 1), ("node2", second.address.clone(), 2)];
    for server in [&first, &second] {
        server.change_status(|status| (status.lists, status.leader) = (lists.clone(), Some(first.address.clone())));
    }
    let client = Client::connect(config(&[&first, &second])).await.unwrap();
    (first, second, client)
}

/// An error that asks for a pause beyond the deadline.
fn for_long(code: ErrorCode) -> Error {
    Error::new(code, "not now").retry_after(60_000)
}

async fn read_at(server: &mut Server, client: &Client) {
    tokio::join!(client.get("k"), async { server.next().await.answer(got()) }).0.unwrap();
}

async fn enqueue_at(server: &mut Server, client: &Client) {
    tokio::join!(client.enqueue("q", "1"), async { server.next().await.answer(enqueued(1)) }).0.unwrap();
}

#[tokio::test]
async fn the_cache_leaves_a_node_that_refuses() {
    for code in [ErrorCode::NoLeader, ErrorCode::NotReady, ErrorCode::BusLeaseLapsed, ErrorCode::ShuttingDown] {
        let (mut first, mut second, client) = pair(Manner { ready: false, ..Manner::default() }).await;
        tokio::join!(read_at(&mut second, &client), async { first.next().await.error(for_long(code)) });
        read_at(&mut second, &client).await;
    }
}

#[tokio::test]
async fn the_cache_leaves_a_node_that_refuses_each_key_by_itself() {
    let (mut first, mut second, client) = pair(Manner::default()).await;
    let refused = |code| Response::MultiGet(MultiGot { results: vec![Err(for_long(code))] });
    let (result, ()) = tokio::join!(client.multi_get(vec!["k".into()]), async {
        first.next().await.answer(refused(ErrorCode::BusLeaseLapsed));
        second.next().await.answer(refused(ErrorCode::NoLeader));
    });
    assert_eq!(result.unwrap().results, [Err(for_long(ErrorCode::NoLeader))]);
}

#[tokio::test]
async fn the_cache_returns_only_to_a_node_that_is_ready() {
    let (mut first, mut second, client) = pair(Manner { ready: false, ..Manner::default() }).await;
    tokio::join!(read_at(&mut second, &client), async { first.next().await.fail(ErrorCode::NotReady) });
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    // One status when the client connects, one after the failure, and one to see whether the node is back.
    while first.statuses() < 3 {
        pace.tick().await;
        read_at(&mut second, &client).await;
    }
    read_at(&mut second, &client).await;
    first.change_status(|status| status.ready = true);
    let reading = async {
        loop {
            pace.tick().await;
            read_at(&mut second, &client).await;
        }
    };
    tokio::select! {
        _ = first.next() => {}
        () = reading => {}
    }
}

#[tokio::test]
async fn a_refused_request_does_not_wait_for_the_frozen_leader_that_has_caused_the_refusal() {
    let (mut first, mut third) = (Server::start(Manner::default()).await, Server::start(Manner::default()).await);
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoints = [first.address.clone(), frozen.local_addr().unwrap().to_string(), third.address.clone()];
    let client = Client::connect(ClientConfig::new(endpoints)).await.unwrap();
    let (result, ()) = tokio::join!(client.get("k"), async {
        first.next().await.fail(ErrorCode::BusLeaseLapsed);
        let incoming = third.next().await;
        assert!(incoming.header.remaining_ms > 3_000, "a handshake has taken 2 s of 5");
        incoming.answer(got());
    });
    result.unwrap();
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_is_not_resent_but_counts_against_its_node() {
    for code in [ErrorCode::OutcomeUnknown, ErrorCode::DeadlineExceeded] {
        let (mut first, mut second, client) = pair(Manner::default()).await;
        let (result, ()) = tokio::join!(client.put("k", "v"), async { first.next().await.fail(code) });
        assert_eq!(result.unwrap_err().code, code);
        read_at(&mut second, &client).await;
    }
}

#[tokio::test]
async fn an_unknown_outcome_is_settled_at_another_node() {
    let (mut first, mut second, client) = pair(Manner::default()).await;
    for server in [&first, &second] {
        server.change_status(|status| status.leader = None);
    }
    let unknown = for_long(ErrorCode::OutcomeUnknown);
    tokio::join!(enqueue_at(&mut second, &client), async { first.next().await.error(unknown) });
    assert_eq!(second.sessions(), 0, "it stays in its session");
}

#[tokio::test]
async fn a_request_about_one_node_stays_there_and_pauses_only_briefly() {
    let (mut first, _second, client) = pair(Manner::default()).await;
    let (result, ()) = tokio::join!(client.write_back("k"), async {
        first.next().await.error(for_long(ErrorCode::NotReady));
        first.next().await.fail(ErrorCode::NotWrittenHere);
    });
    assert_eq!(result.unwrap_err().code, ErrorCode::NotWrittenHere);
}

#[tokio::test]
async fn write_backs_reach_the_node_that_has_taken_the_writes() {
    let (mut first, mut second, client) = pair(Manner { ready: false, ..Manner::default() }).await;
    let (result, ()) = tokio::join!(client.put("k", "v"), async {
        first.next().await.fail(ErrorCode::NotReady);
        second.next().await.answer(Response::Put(Written { version: Version::default() }));
    });
    result.unwrap();
    let (result, _unanswered) = tokio::join!(client.write_back("k"), async {
        let unanswered = first.next().await;
        second.next().await.answer(Response::WriteBack(WrittenBack { state: LineState::E }));
        unanswered
    });
    result.unwrap();

    let (all, lines) = (|| WriteBackAll { group: 0 }, |lines| Response::WriteBackAll(AllWrittenBack { lines }));
    let pinned = client.at(&first.address).unwrap();
    tokio::join!(pinned.call(all()), async { first.next().await.answer(lines(0)) }).0.unwrap();
    let (result, ()) = tokio::join!(client.call(all()), async {
        first.next().await.answer(lines(0));
        second.next().await.fail(ErrorCode::DeadlineExceeded);
    });
    assert_eq!(result.unwrap_err().code, ErrorCode::DeadlineExceeded);
    let (result, ()) = tokio::join!(client.call(all()), async {
        first.next().await.answer(lines(1));
        second.next().await.answer(lines(2));
    });
    assert_eq!(result.unwrap(), lines(3));
    // The second node has taken no write since.
    tokio::join!(client.call(all()), async { first.next().await.answer(lines(0)) }).0.unwrap();
}

#[tokio::test]
async fn a_silent_first_node_gets_only_a_part_of_the_deadline() {
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut second = Server::start(Manner::default()).await;
    let config = ClientConfig::new([frozen.local_addr().unwrap().to_string(), second.address.clone()]);
    let client = Client::connect(ClientConfig { deadline: Duration::from_secs(2), ..config }).await.unwrap();
    read_at(&mut second, &client).await;
}

#[tokio::test]
async fn a_stale_hint_does_not_lead_back_to_a_silent_node() {
    let (mut first, mut second, client) = pair(Manner { silent: true, ready: false, ..Manner::default() }).await;
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async {
        let _unanswered = first.next().await;
        second.next().await.error(Error::new(ErrorCode::NotLeader, "not I").with_hint(&first.address));
        second.next().await.answer(enqueued(1));
    });
    result.unwrap();
    read_at(&mut second, &client).await;
    assert!(first.is_idle());
}

#[tokio::test]
async fn the_leader_of_a_higher_term_is_followed_once_no_enqueue_can_be_overtaken() {
    let (mut first, mut second, client) = pair(Manner::default()).await;
    let (result, ()) = tokio::join!(client.call(unbatched("earlier")), async {
        let earlier = first.next().await;
        first.change_status(|status| (status.leader, status.term) = (Some(second.address.clone()), 2));
        // A failure makes the client ask for the status, which is answered before the next one on that connection.
        tokio::join!(read_at(&mut second, &client), async { first.next().await.fail(ErrorCode::NotReady) });
        client.status().await.unwrap();
        enqueue_at(&mut first, &client).await;
        earlier.answer(enqueued(1));
    });
    result.unwrap();
    enqueue_at(&mut second, &client).await;
}

#[tokio::test]
async fn a_producer_that_is_never_idle_follows_the_leader_of_a_higher_term_in_order() {
    const ROUND: u64 = 3;
    let (mut first, mut second, client) = pair(Manner::default()).await;
    let mut numbers = 0_u64..;
    // Jobs and plain messages share the order of their queue.
    let mut start_round = || {
        for number in numbers.by_ref().take(ROUND as usize) {
            let enqueue = unbatched(number.to_string());
            let request: Request = match number % ROUND {
                1 => enqueue.into(),
                _ => Submit { enqueue, ..Submit::default() }.into(),
            };
            let client = client.clone();
            tokio::spawn(async move { client.call(request).await });
        }
    };
    enqueue_at(&mut first, &client).await;
    start_round();
    first.change_status(|status| (status.leader, status.term) = (Some(second.address.clone()), 2));
    let mut earlier = vec![first.next().await, first.next().await, first.next().await];
    // A failure makes the client ask for the status. It has no connection to the second node yet.
    let pinned = client.at(&first.address).unwrap();
    tokio::join!(pinned.put("k", "v"), async { first.next().await.fail(ErrorCode::OutcomeUnknown) }).0.unwrap_err();

    let patience = tokio::spawn(tokio::time::sleep(Duration::from_secs(15)));
    let (mut expected, mut has_moved) = (ROUND, false);
    while !has_moved {
        assert!(!patience.is_finished(), "the producer stays with the old leader");
        start_round();
        client.status().await.unwrap();
        assert!(second.is_idle(), "a message has overtaken those at the old leader");
        for incoming in earlier.drain(..) {
            let is_job = incoming.request.command() == Command::Submit;
            incoming.answer(if is_job { Response::Submit(Submitted::default()) } else { enqueued(1) });
        }
        for _ in 0..ROUND {
            let incoming;
            (incoming, has_moved) = tokio::select! {
                incoming = first.next() => (incoming, false),
                incoming = second.next() => (incoming, true),
            };
            let body = match &incoming.request {
                Request::Submit(submit) => &submit.enqueue.body,
                Request::Enqueue(enqueue) => &enqueue.body,
                other => panic!("{other:?}"),
            };
            assert_eq!(*body, expected.to_string());
            expected += 1;
            earlier.push(incoming);
        }
    }
}

#[tokio::test]
async fn a_job_is_not_overtaken_on_the_way_to_the_leader_of_a_higher_term() {
    let (mut first, mut second, client) = pair(Manner::default()).await;
    let submit = Submit { enqueue: Enqueue { queue: "q".into(), ..Enqueue::default() }, ..Submit::default() };
    let (result, ()) = tokio::join!(client.call(submit), async {
        let earlier = first.next().await;
        first.change_status(|status| (status.leader, status.term) = (Some(second.address.clone()), 2));
        tokio::join!(read_at(&mut second, &client), async { first.next().await.fail(ErrorCode::NotReady) });
        client.status().await.unwrap();
        tokio::select! {
            () = enqueue_at(&mut first, &client) => {}
            _ = second.next() => panic!("a message has overtaken the job"),
        }
        earlier.answer(Response::Submit(Submitted::default()));
    });
    result.unwrap();
}

#[tokio::test]
async fn a_subscription_leaves_a_node_that_is_cut_off() {
    let (mut first, mut second, client) = pair(Manner::default()).await;
    let config = SubscriptionConfig { visibility_ms: 30_000, ..SubscriptionConfig::new("c") };
    let _subscription = client.subscribe("q", config).unwrap();
    let incoming = first.next().await;
    let subscription = incoming.id();
    incoming.answer(Response::Subscribe(Subscribed { subscription }));
    first.change_status(|status| status.ready = false);
    second.change_status(|status| (status.leader, status.term) = (Some(second.address.clone()), 2));
    assert_eq!(second.next().await.request.command(), Command::Subscribe);
}

#[tokio::test]
async fn a_subscription_that_moves_keeps_its_deliveries() {
    let (mut first, mut second, client) = pair(Manner::default()).await;
    let config = SubscriptionConfig { credit: 3, visibility_ms: 300_000, ..SubscriptionConfig::new("c") };
    let mut jobs = client.subscribe("q", config).unwrap();
    let old = first.next().await;
    let subscription = old.id();
    old.send(Frame::response(subscription, &Response::Subscribe(Subscribed { subscription })));
    let push = |id| {
        let deliveries = vec![Delivery { id, token: id, deliveries: 1, ..Delivery::default() }];
        old.send(Push::from(Pushed { subscription, deliveries, error: None }).to_frame());
    };
    push(1);
    let held = jobs.next().await.unwrap().unwrap();
    first.change_status(|status| status.ready = false);
    second.change_status(|status| (status.leader, status.term) = (Some(second.address.clone()), 2));
    let [extend, new] = next_two(&mut second).await;
    assert_eq!(extend.request.command(), Command::Extend);
    assert!(matches!(&new.request, Request::Subscribe(subscribe) if subscribe.credit == 2));
    new.send(Frame::response(new.id(), &Response::Subscribe(Subscribed { subscription: new.id() })));

    let (result, ()) = tokio::join!(jobs.ack(&held), async {
        let [ack, credit] = next_two(&mut second).await;
        assert!(matches!(&credit.request, Request::Credit(credit) if credit.more == 1));
        // The old stream is open until the acknowledgement is answered, and what it pushes goes back.
        push(2);
        for (command, code) in [(Command::Snooze, ErrorCode::UnknownCommand), (Command::Nack, ErrorCode::NotInFlight)] {
            let incoming = second.next().await;
            assert_eq!(incoming.request.command(), command);
            incoming.fail(code);
        }
        assert!(first.is_idle());
        ack.answer(Response::AckMany(AckedMany::default()));
    });
    result.unwrap();
    assert_eq!(first.next().await.request.command(), Command::Unsubscribe);
}

#[tokio::test]
async fn a_subscription_that_is_sent_away_keeps_its_deliveries() {
    let (mut first, mut second, client) = pair(Manner::default()).await;
    let config = SubscriptionConfig { credit: 3, visibility_ms: 300_000, ..SubscriptionConfig::new("c") };
    let mut jobs = client.subscribe("q", config).unwrap();
    let old = first.next().await;
    let subscription = old.id();
    old.send(Frame::response(subscription, &Response::Subscribe(Subscribed { subscription })));
    let deliveries = vec![Delivery { id: 1, token: 1, deliveries: 1, ..Delivery::default() }];
    old.send(Push::from(Pushed { subscription, deliveries, error: None }).to_frame());
    jobs.next().await.unwrap().unwrap();
    first.change_status(|status| status.ready = false);
    old.send(Frame::goodbye(&trine_protocol::Error::new(ErrorCode::NoLeader, "cut off")));
    second.change_status(|status| (status.leader, status.term) = (Some(second.address.clone()), 2));
    let [extend, new] = next_two(&mut second).await;
    assert_eq!(extend.request.command(), Command::Extend);
    assert!(matches!(&new.request, Request::Subscribe(subscribe) if subscribe.credit == 2));
}

/// The next two requests, sorted by the names of their commands.
async fn next_two(server: &mut Server) -> [Incoming; 2] {
    let mut both = [server.next().await, server.next().await];
    both.sort_by_key(|incoming| incoming.request.command().name());
    both
}

#[tokio::test]
async fn copies_come_from_another_node_if_the_first_is_cut_off() {
    let (mut first, mut second, client) = pair(Manner { ready: false, ..Manner::default() }).await;
    let near = client.near_cache(1_000_000);
    let (result, ()) = tokio::join!(near.get("k"), async {
        first.next().await.fail(ErrorCode::BusLeaseLapsed);
        second.next().await.answer(got());
    });
    result.unwrap();
    tokio::select! {
        result = near.get("k") => panic!("nobody has answered: {result:?}"),
        incoming = second.next() => assert_eq!(incoming.request.command(), Command::GetCopy),
    }
}

#[tokio::test]
async fn a_lost_grant_is_released_before_its_holder_acquires_again() {
    let granted = |token, lease_ms| Response::Acquire(Granted { token, lease_ms, ..Granted::default() });
    for keeps_guard in [false, true] {
        let mut server = Server::start(Manner::default()).await;
        let client = Client::connect(config(&[&server])).await.unwrap();
        let acquire = || async { client.lock("l").without_renewal().acquire().await.unwrap() };
        let (guard, ()) = tokio::join!(acquire(), async { server.next().await.answer(granted(7, 1)) });
        guard.lost().await;
        let _lost = keeps_guard.then_some(guard);
        let (_held, ()) = tokio::join!(acquire(), async {
            let incoming = server.next().await;
            assert!(matches!(&incoming.request, Request::Release(release) if release.token == 7));
            incoming.answer(Response::Release(Released::default()));
            server.next().await.answer(granted(8, 60_000));
        });
        // A grant in use stays.
        let _shared = tokio::join!(acquire(), async { server.next().await.answer(granted(9, 60_000)) });
    }
}
