//! The ends of jobs that a queue publishes.

use serde_json::{Value, json};
use trine_protocol::limits::ENDINGS_WAITING_MAX;

use super::topics::topic_with;
use super::*;
use crate::transfers::{Stepper, Work};

const CALL: &str = r#"{"task": "mail.send", "args": []}"#;

/// `q` publishes its ends to the topic `t`, whose subscriber is `alerts`.
fn publishing() -> Group {
    let mut group = topic_with(&["alerts"]);
    group.call(Amend::new("q", vec![Setting::EventsTo("t".into())])).unwrap();
    group
}

impl Group {
    fn routing_keys(&mut self) -> Vec<String> {
        self.quiesce();
        let key =
            |message: PeekedMessage| Header::find(&message.attributes.headers, Header::ROUTING_KEY).unwrap().to_owned();
        self.messages("alerts").into_iter().map(key).collect()
    }
}

#[test]
fn each_end_is_published_with_its_task_and_a_move_is_no_end() {
    let mut group = publishing();
    group.declare("dead", Policy::default());
    group.call(Amend::new("q", vec![Setting::DeadTo("dead".into())])).unwrap();
    let [dead, _, cancelled, _] = [CALL, CALL, CALL, "plain"].map(|body| group.submit("q", body, BatchJob::default()));
    group.nack("q", true);
    group.ack("q");
    group.cancel("q", cancelled);
    group.quiesce();
    group.call(Purge { queue: "q".into(), ..Purge::default() }).unwrap();
    assert_eq!(group.routing_keys(), ["dead.mail.send", "done.mail.send", "cancelled.mail.send", "cancelled"]);
    let mut body: Value = serde_json::from_slice(&group.messages("alerts")[0].body).unwrap();
    assert!(body["reason"].take().as_str().unwrap().contains("declined"));
    let expected = json!({
        "state": "dead", "queue": "q", "partition": null, "id": dead, "task_name": "mail.send", "tenant": "",
        "attempts": 1, "reason": null,
    });
    assert_eq!(body, expected);
}

#[test]
fn only_the_chosen_ends_are_published_and_never_that_of_such_a_message() {
    let mut group = publishing();
    group.call(Amend::new("q", vec![Setting::Events(vec![JobEnd::Dead])])).unwrap();
    group.call(Amend::new("alerts", vec![Setting::EventsTo("t".into())])).unwrap();
    group.send("q", "ab");
    group.ack("q");
    group.nack("q", true);
    assert_eq!(group.routing_keys(), ["dead"]);
    group.ack("alerts");
    assert!(group.routing_keys().is_empty());
}

#[test]
fn a_leader_that_crashes_at_any_request_publishes_each_end_once() {
    for requests in 1..6 {
        let mut group = publishing();
        group.send("q", "ab");
        group.ack("q");
        let is_endings = |work: &Work| matches!(work, Work::Endings(_));
        let mut stepper = Stepper::new(0, group.state.due_work().into_iter().find(is_endings).unwrap(), |_| 0, DATE_MS);
        for _ in 0..requests {
            let Some(request) = stepper.request().cloned() else { break };
            stepper.answer(group.call(request));
        }
        group.nack("q", true);
        assert_eq!(group.routing_keys(), ["done", "dead"], "after {requests} requests");
    }
}

#[test]
fn ends_wait_for_a_full_topic_until_their_queue_takes_no_more_jobs() {
    let mut group = Group::default();
    group.declare("full", Policy { messages_max: 1, ..Policy::default() });
    group.call(Amend::new("q", vec![Setting::EventsTo("full".into())])).unwrap();
    group.send("q", "ab");
    group.ack("q");
    group.ack("q");
    group.run();
    assert_eq!(group.losses(), ["q transfer_blocked 1"]);
    group.ack("full");
    group.run();
    assert_eq!(group.messages("full").len(), 1);

    let batch = EnqueueBatch::new("q", vec![BatchMessage::new("a"); 250]);
    let mut sent = 0;
    while let Ok(Response::EnqueueBatch(EnqueuedBatch { first_id, refused, .. })) = group.execute(batch.clone().into())
        && refused.is_empty()
    {
        (first_id..first_id + 250).for_each(|id| group.state.engine.remove_message(id, JobState::Done));
        sent += 250;
    }
    assert_eq!(sent, ENDINGS_WAITING_MAX);
}

#[test]
fn an_end_that_matches_no_subscription_holds_up_no_other() {
    let mut group = publishing();
    group.call(DeclareTopic::new("t").refuse_unrouted(true)).unwrap();
    group.call(SubscribeQueue::new("t", "alerts").filter("dead.#")).unwrap();
    group.send("q", "ab");
    group.ack("q");
    group.nack("q", true);
    assert_eq!(group.routing_keys(), ["dead"]);
}

#[test]
fn ends_that_are_refused_for_long_are_dropped_only_if_their_queue_no_longer_publishes_them() {
    let mut group = Group::default();
    group.declare("full", Policy { messages_max: 1, ..Policy::default() });
    group.send("full", "a");
    group.call(Amend::new("q", vec![Setting::EventsTo("full".into())])).unwrap();
    group.send("q", "a");
    group.ack("q");
    let mut stepper = Stepper::new(0, group.state.due_work().pop_first().unwrap(), |_| 0, DATE_MS);
    let mut ends_within = |group: &mut Group, requests| {
        (0..requests).any(|_| stepper.request().cloned().map(|request| stepper.answer(group.call(request))).is_none())
    };
    assert!(!ends_within(&mut group, 3_000));
    group.call(Amend::new("q", vec![Setting::EventsTo(String::new())])).unwrap();
    assert!(ends_within(&mut group, 30));
    assert!(group.losses().contains(&"q unrouted 1".to_owned()));
}
