//! The command table says which requests apply to a topic. This compares it with what a node does.

use std::collections::BTreeSet;

use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::command::{AnsweredBy, Service};
use trine_protocol::needs::Need;
use trine_protocol::{Command, Request};
use trine_testkit::samples;

use super::Node;

/// The request with this topic in place of its first queue. None if it names no queue.
fn for_topic(request: &Request, topic: &str) -> Option<Request> {
    let Need::On(_, queue) = *request.needs().first()? else { return None };
    let json = serde_json::to_string(request).unwrap().replace(&format!("\"{queue}\""), &format!("\"{topic}\""));
    Some(serde_json::from_str(&json).unwrap())
}

#[tokio::test]
async fn a_topic_refuses_exactly_the_requests_that_do_not_apply_to_it() {
    let node = Node::start();
    let client = Client::connect(ClientConfig::new([node.address("client").to_string()])).await.unwrap();
    let mut requests = samples::requests();
    requests.retain(|request| request.command().service() == Service::Queue);
    requests.retain(|request| request.answered_by() != AnsweredBy::Connection && request.wait_ms() == 0);

    let mut refused = BTreeSet::new();
    let mut accepted = BTreeSet::new();
    for (number, request) in requests.iter().enumerate() {
        let topic = format!("topic-{number}");
        let Some(mut request) = for_topic(request, &topic) else { continue };
        // These go to every group, and only the topic's own knows it.
        match &mut request {
            Request::SetRetention(set) => set.group = client.ring().group_of_queue(&topic),
            Request::EraseHistory(erase) => erase.group = client.ring().group_of_queue(&topic),
            _ => {}
        }
        client.declare_topic(&topic).await.unwrap();
        let result = client.call(request.clone()).await;
        if result.is_ok() && !request.applies_to_topic() && request.answered_by() == AnsweredBy::Log {
            accepted.insert(request.command());
        }
        if result.is_err_and(|error| error.message.contains("is a topic")) {
            assert!(!request.applies_to_topic(), "{request:?}");
            refused.insert(request.command());
        }
    }
    // These answer for each receipt, id or message by itself.
    use Command::{AckBatch, AckMany, EnqueueBatch, FinishItems, GiveBack, ReportAttempts, Retime};
    let of_lists = [AckBatch, AckMany, EnqueueBatch, FinishItems, GiveBack, ReportAttempts, Retime];
    // This only prepares a declaration, which the topic then refuses.
    accepted.remove(&Command::Repartition);
    assert!(accepted.is_subset(&of_lists.into()), "{accepted:?}");
    assert!(refused.is_superset(&[Command::Dequeue, Command::Undeclare, Command::StartMove].into()), "{refused:?}");
}
