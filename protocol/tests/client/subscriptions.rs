//! Subscriptions whose connection is lost while the consumer works.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use trine_protocol::client::{Client, ClientConfig, SubscriptionConfig};
use trine_protocol::push::Push;
use trine_protocol::queue::{AckedMany, Credited, Delivery, Policy, Pushed, QueueShown, Subscribed, Unsubscribed};
use trine_protocol::{ErrorCode, Request, Response};

use super::server::{Incoming, Manner, Server, config};

fn one_at_a_time() -> SubscriptionConfig {
    SubscriptionConfig { credit: 1, visibility_ms: 30_000, ..SubscriptionConfig::new("c") }
}

/// Answers a subscription, and pushes one message over it.
fn subscribed(incoming: &Incoming, message: u64) {
    assert!(matches!(&incoming.request, Request::Subscribe(subscribe) if subscribe.credit == 1));
    let subscription = incoming.id();
    let answer = Response::Subscribe(Subscribed { subscription });
    incoming.send(trine_protocol::frame::Frame::response(subscription, &answer));
    let deliveries = vec![Delivery { id: message, token: message, deliveries: 1, ..Delivery::default() }];
    incoming.send(Push::from(Pushed { subscription, deliveries, error: None }).to_frame());
}

/// Answers what follows from an acknowledgement, until both kinds of requests have come. Returns the credit.
async fn settle(server: &mut Server, acked: u64, mut credit: Option<u32>) -> u32 {
    let mut seen = false;
    loop {
        let incoming = server.next().await;
        match incoming.request.clone() {
            Request::AckMany(ack) => {
                seen |= ack.receipts.iter().any(|receipt| receipt.id == acked);
                incoming.answer(Response::AckMany(AckedMany::default()));
            }
            Request::Credit(given) => {
                credit = Some(credit.unwrap_or(0) + given.more);
                incoming.answer(Response::Credit(Credited { credit: 1 }));
            }
            other => panic!("{other:?}"),
        }
        if let Some(credit) = credit.filter(|_| seen) {
            return credit;
        }
    }
}

#[tokio::test]
async fn a_late_acknowledgement_of_a_lost_connection_gives_the_next_one_no_credit() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let mut subscription = client.subscribe("q", one_at_a_time()).unwrap();
    let first = server.next().await;
    subscribed(&first, 1);
    let late = subscription.next().await.unwrap().unwrap();
    first.cut();
    let second = server.next().await;
    subscribed(&second, 2);
    let next = subscription.next().await.unwrap().unwrap();
    let (acked, credit) = tokio::join!(subscription.ack(&late), settle(&mut server, 1, Some(0)));
    acked.unwrap();
    assert_eq!(credit, 0, "it was the lost connection that had this delivery");
    let (acked, credit) = tokio::join!(subscription.ack(&next), settle(&mut server, 2, None));
    acked.unwrap();
    assert_eq!(credit, 1, "one delivery at a time");
}

#[tokio::test]
async fn a_subscription_that_is_dropped_before_its_answer_takes_no_messages() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let subscription = client.subscribe("q", one_at_a_time()).unwrap();
    let opening = server.next().await;
    let id = opening.id();
    drop(subscription);
    opening.answer(Response::Subscribe(Subscribed { subscription: id }));
    let end = server.next().await;
    assert!(matches!(&end.request, Request::Unsubscribe(end) if end.subscription == id), "{:?}", end.request);
}

#[tokio::test]
async fn the_visibility_timeout_is_that_of_the_queue() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let own = SubscriptionConfig { visibility_ms: 0, ..one_at_a_time() };
    let _subscription = client.subscribe("q", own.clone()).unwrap();
    let policy = Some(Box::new(Policy { visibility_ms: 600, ..Policy::default() }));
    server.next().await.answer(Response::ShowQueue(QueueShown { policy, ..QueueShown::default() }));
    let asked = server.next().await;
    assert!(matches!(&asked.request, Request::Subscribe(asked) if asked.visibility_ms == 600), "{:?}", asked.request);
    subscribed(&asked, 1);
    let extension = server.next().await.request;
    assert!(matches!(&extension, Request::Extend(extend) if extend.visibility_ms == 600), "{extension:?}");

    // A client may have the permission `queue:take` without `queue:look`.
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let _subscription = client.subscribe("q", own).unwrap();
    server.next().await.fail(ErrorCode::Forbidden);
    let asked = server.next().await.request;
    assert!(matches!(&asked, Request::Subscribe(asked) if asked.visibility_ms == 30_000), "{asked:?}");
}

#[tokio::test]
async fn a_subscription_leaves_a_node_that_has_vanished_and_stays_with_one_that_is_quiet() {
    let connections = async |silent| {
        let mut server = Server::start(Manner { silent, ..Manner::default() }).await;
        let client = Client::connect(config(&[&server])).await.unwrap();
        let mut subscription = client.subscribe("q", one_at_a_time()).unwrap();
        subscribed(&server.next().await, 1);
        let delivery = subscription.next().await.unwrap().unwrap();
        let (acked, _) = tokio::join!(subscription.ack(&delivery), settle(&mut server, 1, None));
        acked.unwrap();
        // Nothing is in flight now, and the connection is open.
        tokio::time::sleep(Duration::from_secs(8)).await;
        server.connections()
    };
    let (vanished, quiet) = tokio::join!(connections(true), connections(false));
    assert!(vanished > 1 && quiet == 1, "{vanished} and {quiet} connections");
}

#[tokio::test]
async fn what_is_acknowledged_before_the_end_is_not_given_back() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let mut subscription = client.subscribe("q", one_at_a_time()).unwrap();
    subscribed(&server.next().await, 1);
    let delivery = subscription.next().await.unwrap().unwrap();
    {
        // The consumer does not wait for the answer.
        let mut ack = pin!(subscription.ack(&delivery));
        assert!(ack.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    let ((), acked) = tokio::join!(subscription.close(), async {
        let mut acked = false;
        loop {
            let incoming = server.next().await;
            match incoming.request.clone() {
                Request::AckMany(_) => {
                    acked = true;
                    incoming.answer(Response::AckMany(AckedMany::default()));
                }
                Request::Credit(_) => incoming.answer(Response::Credit(Credited { credit: 1 })),
                Request::Unsubscribe(_) => {
                    incoming.answer(Response::Unsubscribe(Unsubscribed {}));
                    return acked;
                }
                other => panic!("{other:?}"),
            }
        }
    });
    assert!(acked, "the node would have returned the message to the queue");
}

#[tokio::test]
async fn a_subscription_ends_also_while_no_node_can_be_reached() {
    let mut server = Server::start(Manner::default()).await;
    let deadline = Duration::from_millis(300);
    let client = Client::connect(ClientConfig { deadline, ..config(&[&server]) }).await.unwrap();
    let mut subscription = client.subscribe("q", one_at_a_time()).unwrap();
    subscribed(&server.next().await, 1);
    let delivery = subscription.next().await.unwrap().unwrap();
    server.stop().await;
    let ending = async {
        assert!(subscription.ack(&delivery).await.is_err());
        subscription.close().await;
    };
    tokio::time::timeout(Duration::from_secs(10), ending).await.expect("nobody waits for a node to come back");
}
