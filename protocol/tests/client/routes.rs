//! Which node a request goes to.

use std::time::Duration;

use trine_protocol::cache::{Filling, Got, LineState, Source, Version};
use trine_protocol::client::{Client, ClientConfig, SubscriptionConfig};
use trine_protocol::queue::Enqueued;
use trine_protocol::{Command, Error, ErrorCode, Response};

use super::server::{Manner, Server, config};

pub(crate) fn enqueued(id: u64) -> Response {
    Response::Enqueue(Enqueued { id, ..Enqueued::default() })
}

pub(crate) fn got() -> Response {
    Response::Get(Got {
        value: None,
        version: Version::default(),
        state: LineState::S,
        source: Source::MainMemory,
        content_type: String::new(),
    })
}

#[tokio::test]
async fn a_hint_is_followed_and_remembered() {
    let mut first = Server::start(Manner::default()).await;
    let mut leader = Server::start(Manner::default()).await;
    // The client's configuration does not name the leader; only the hint does.
    let client = Client::connect(config(&[&first])).await.unwrap();
    let not_leader = Error::new(ErrorCode::NotLeader, "ask another").with_hint(&leader.address);
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async {
        first.next().await.error(not_leader);
        leader.next().await.answer(enqueued(1));
    });
    assert_eq!(result.unwrap().id, 1);
    let (result, ()) = tokio::join!(client.enqueue("q", "2"), async { leader.next().await.answer(enqueued(2)) });
    assert_eq!(result.unwrap().id, 2);
    assert!(first.is_idle());
}

#[tokio::test]
async fn the_status_tells_who_leads() {
    let mut leader = Server::start(Manner::default()).await;
    let manner = Manner { leader: Some(leader.address.clone()), ..Manner::default() };
    let mut first = Server::start(manner).await;
    let client = Client::connect(config(&[&first])).await.unwrap();
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async { leader.next().await.answer(enqueued(1)) });
    assert_eq!(result.unwrap().id, 1);
    // A cache request goes to the configured node all the same.
    let (result, ()) = tokio::join!(client.get("k"), async { first.next().await.answer(got()) });
    result.unwrap();
    assert!(leader.is_idle());
}

#[tokio::test]
async fn a_leader_that_cannot_be_reached_is_gone_round() {
    let gone = Server::start(Manner::default()).await.stop().await;
    let mut first = Server::start(Manner { leader: Some(gone), ..Manner::default() }).await;
    let client = Client::connect(config(&[&first])).await.unwrap();
    for id in 1..3 {
        let (result, ()) = tokio::join!(client.enqueue("q", "1"), async { first.next().await.answer(enqueued(id)) });
        assert_eq!(result.unwrap().id, id);
    }
}

#[tokio::test]
async fn another_node_takes_over_queues_and_locks() {
    let first = Server::start(Manner::default()).await;
    let mut second = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&first, &second])).await.unwrap();
    first.stop().await;
    for id in 1..3 {
        let (result, ()) = tokio::join!(client.enqueue("q", "1"), async { second.next().await.answer(enqueued(id)) });
        assert_eq!(result.unwrap().id, id);
    }
}

#[tokio::test]
async fn a_first_endpoint_that_is_down_does_not_keep_from_connecting() {
    let gone = Server::start(Manner::default()).await.stop().await;
    let mut second = Server::start(Manner::default()).await;
    let endpoints = vec![gone, second.address.clone()];
    let client = Client::connect(ClientConfig { endpoints, ..config(&[&second]) }).await.unwrap();
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async { second.next().await.answer(enqueued(1)) });
    assert_eq!(result.unwrap().id, 1);
}

#[tokio::test]
async fn a_cache_request_stays_at_a_node_that_the_caller_has_named() {
    let first = Server::start(Manner::default()).await;
    let mut second = Server::start(Manner::default()).await;
    let deadline = Duration::from_millis(300);
    let client = Client::connect(ClientConfig { deadline, ..config(&[&first, &second]) }).await.unwrap();
    let client = client.at(&first.stop().await).unwrap();
    for _ in 0..2 {
        let error = client.get("k").await.unwrap_err();
        assert!(matches!(error.code, ErrorCode::Unreachable | ErrorCode::OutcomeUnknown), "{error}");
    }
    assert!(second.is_idle());
    assert_eq!(second.connections(), 0);
    // It goes there only if the caller names the node.
    let there = client.at(&second.address).unwrap();
    assert_eq!(there.cache_endpoint(), second.address);
    let (result, ()) = tokio::join!(there.get("k"), async { second.next().await.answer(got()) });
    result.unwrap();
}

#[tokio::test]
async fn a_cache_request_goes_on_where_any_cache_will_do() {
    let first = Server::start(Manner::default()).await;
    let mut second = Server::start(Manner::default()).await;
    let client = Client::connect(ClientConfig { cache_any: true, ..config(&[&first, &second]) }).await.unwrap();
    let client = client.at(&first.stop().await).unwrap();
    let (result, ()) = tokio::join!(client.get("k"), async { second.next().await.answer(got()) });
    result.unwrap();
}

#[tokio::test]
async fn a_watch_leaves_a_node_that_is_cut_off_from_the_others() {
    let mut first = Server::start(Manner::default()).await;
    let mut second = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&first, &second])).await.unwrap();
    let (result, ()) = tokio::join!(client.changed("k", None), async {
        first.next().await.fail(ErrorCode::BusLeaseLapsed);
        second.next().await.fail(ErrorCode::Forbidden);
    });
    assert_eq!(result.unwrap_err().code, ErrorCode::Forbidden);
}

#[tokio::test]
async fn a_watch_leaves_its_only_endpoint_for_a_node_that_it_has_heard_of() {
    let mut other = Server::start(Manner { is: ("node2", 22), ..Manner::default() }).await;
    let lists = vec![("node2", other.address.clone(), 22)];
    let mut given = Server::start(Manner { is: ("node1", 11), lists, ..Manner::default() }).await;
    let client = Client::connect(config(&[&given])).await.unwrap();
    let (result, ()) = tokio::join!(client.changed("k", None), async {
        given.next().await.fail(ErrorCode::BusLeaseLapsed);
        other.next().await.fail(ErrorCode::Forbidden);
    });
    assert_eq!(result.unwrap_err().code, ErrorCode::Forbidden);
}

#[tokio::test]
async fn nodes_that_each_name_the_other_do_not_spin() {
    let mut first = Server::start(Manner::default()).await;
    let mut second = Server::start(Manner::default()).await;
    let deadline = Duration::from_millis(400);
    let client =
        Client::connect(ClientConfig { deadline, session: false, ..config(&[&first, &second]) }).await.unwrap();
    let hint = |address: &str| Error::new(ErrorCode::NotLeader, "not I").with_hint(address);
    let to_first = hint(&first.address);
    let to_second = hint(&second.address);
    let answering = async {
        let mut answers = 0;
        loop {
            tokio::select! {
                incoming = first.next() => incoming.error(to_second.clone()),
                incoming = second.next() => incoming.error(to_first.clone()),
            }
            answers += 1;
            assert!(answers < 100, "the client spins");
        }
    };
    let error = tokio::select! {
        result = client.enqueue("q", "1") => result.unwrap_err(),
        () = answering => unreachable!("it loops"),
    };
    assert_eq!(error.code, ErrorCode::NotLeader);
}

#[tokio::test]
async fn a_stranger_at_an_advertised_address_gets_no_request() {
    let refusals = [ErrorCode::WrongCluster, ErrorCode::Unauthenticated].map(|code| Some(Error::new(code, "no")));
    for refusal in [None].into_iter().chain(refusals) {
        // The asked node is told apart without an incarnation, which older nodes do not list.
        for (name, incarnation) in [("node1", 0), ("node2", 2)] {
            let stranger = Server::start(Manner { is: (name, 9), refusal: refusal.clone(), ..Manner::default() }).await;
            let (leader, lists) = (Some(stranger.address.clone()), vec![(name, stranger.address.clone(), incarnation)]);
            let mut far = Server::start(Manner { leader, lists, ..Manner::default() }).await;
            let client = Client::connect(config(&[&far])).await.unwrap();
            let (result, ()) = tokio::join!(client.enqueue("q", "1"), async { far.next().await.answer(enqueued(1)) });
            assert_eq!((result.unwrap().id, stranger.sessions()), (1, 0));
        }
    }
}

#[tokio::test]
async fn queue_and_cache_follow_a_node_that_moves() {
    let mut new = Server::start(Manner::default()).await;
    let lists = vec![("node1", new.address.clone(), 1), ("node2", "127.0.0.1:2".into(), 2)];
    let other = Manner { is: ("node2", 2), leader: Some(new.address.clone()), lists, ..Manner::default() };
    let mut other = Server::start(other).await;
    let lists = vec![("node1", "127.0.0.1:1".into(), 1), ("node2", other.address.clone(), 2)];
    let old = Server::start(Manner { lists, ..Manner::default() }).await;
    let client = Client::connect(config(&[&old])).await.unwrap();
    old.stop().await;
    let (result, ()) = tokio::join!(client.get("k"), async { new.next().await.answer(got()) });
    result.unwrap();
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async { new.next().await.answer(enqueued(1)) });
    assert_eq!(result.unwrap().id, 1);
    assert!(other.is_idle());
}

#[tokio::test]
async fn a_load_balancer_gets_a_new_connection_if_its_node_has_no_leader() {
    let lists = vec![("node1", "127.0.0.1:1".into(), 1)];
    let mut balancer = Server::start(Manner { lists, ..Manner::default() }).await;
    let client = Client::connect(config(&[&balancer])).await.unwrap();
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async {
        loop {
            match balancer.next().await {
                first if first.connection == 0 => first.fail(ErrorCode::NoLeader),
                second => return second.answer(enqueued(1)),
            }
        }
    });
    assert_eq!(result.unwrap().id, 1);
}

#[tokio::test]
async fn a_subscription_behind_a_load_balancer_gets_a_new_connection_too() {
    let lists = vec![("node1", "127.0.0.1:1".into(), 1)];
    let mut balancer = Server::start(Manner { lists, ..Manner::default() }).await;
    let client = Client::connect(config(&[&balancer])).await.unwrap();
    let config = SubscriptionConfig { visibility_ms: 30_000, ..SubscriptionConfig::new("c") };
    let _subscription = client.subscribe("q", config).unwrap();
    let moved = async {
        loop {
            match balancer.next().await {
                first if first.connection == 0 => first.fail(ErrorCode::NoLeader),
                second => return second.request.command(),
            }
        }
    };
    assert_eq!(tokio::time::timeout(Duration::from_secs(30), moved).await, Ok(Command::Subscribe));
}

#[tokio::test]
async fn a_retired_connection_stays_open_for_its_fill_lease() {
    let lists = vec![("node1", "127.0.0.1:1".into(), 1)];
    let mut balancer = Server::start(Manner { lists, ..Manner::default() }).await;
    let client = Client::connect(config(&[&balancer])).await.unwrap();
    let (filling, ping) = tokio::join!(client.get_or_fill("k", 60_000), async {
        let incoming = balancer.next().await;
        let ping = incoming.pinger();
        incoming.answer(Response::GetOrFill(Filling::yours(7)));
        ping
    });
    assert_eq!(filling.unwrap().token, 7);
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async {
        loop {
            match balancer.next().await {
                first if first.connection == 0 => first.fail(ErrorCode::NoLeader),
                second => return second.answer(enqueued(1)),
            }
        }
    });
    result.unwrap();
    ping(9);
    assert_eq!(balancer.pong().await, 9);
}

#[tokio::test]
async fn another_cluster_is_gone_round_and_behind_all_endpoints_it_is_refused_with_the_way_out() {
    let first = Server::start(Manner::default()).await;
    let mut second = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&first, &second])).await.unwrap();
    let restored = Manner { cluster_id: 0xc2, ..Manner::default() };
    let _first = Server::start_at(&first.stop().await, restored.clone()).await;
    let (result, ()) = tokio::join!(client.enqueue("q", "1"), async { second.next().await.answer(enqueued(1)) });
    assert_eq!(result.unwrap().id, 1);
    let _second = Server::start_at(&second.stop().await, restored).await;
    for error in [client.inspect("lock").await.unwrap_err(), client.get("k").await.unwrap_err()] {
        assert_eq!(error.code, ErrorCode::WrongCluster, "{error}");
        assert!(error.message.contains("restored or recovered, restart the program"), "{error}");
    }
}
