//! A replica whose group has a node that is short of space.

use trine_primitives::ids::{GroupId, Now};
use trine_protocol::cache::{Delete, Get, Put};
use trine_protocol::queue::{
    Ack, AckWhich, AttemptReport, CacheWrite, Declare, Dequeue, Enqueue, HandOff, Purge, QueueReceipt, Receipt,
    ReportAttempts, SendJob, Submit, Transact,
};

use super::*;
use crate::effect::{Input, RequestId};
use crate::{Recovered, Replica, Setup, roster, tests};

const NOW: Now = Now { mono_us: 1_000_000, wall_ms: 0 };

/// Node 2 of five. Nodes 1 to 3 hold the group.
fn replica() -> Replica {
    let nodes: Vec<NodeId> = (1..=5).map(NodeId::numbered).collect();
    let setup = tests::setup(nodes[1], nodes[..3].to_vec());
    let setup = Setup { group: GroupId(0), roster: roster::testing::of(&nodes), ..setup };
    Replica::new(setup, Recovered::default(), NOW).expect("there is nothing to read")
}

fn short(nodes: &[usize]) -> Input {
    let what = || "the disk of /data".to_owned();
    let shortage = || Shortage { what: what(), size: 400 * MIB, free: 12 * MIB, reserve: 72 * MIB };
    Input::Shortages(nodes.iter().map(|number| (NodeId::numbered(*number), shortage())).collect())
}

/// The error with which a request is answered at once, if it is.
fn refusal(replica: &mut Replica, request: impl Into<Request>) -> Option<Error> {
    let deadline_us = NOW.mono_us + 1_000_000;
    let input = Input::Request {
        id: RequestId(1),
        connection: 1,
        session: None,
        deadline_us,
        payer: Default::default(),
        request: Box::new(request.into()),
    };
    replica.handle(NOW, input).reply.pop().and_then(|(_, result)| result.err())
}

fn enqueue() -> Enqueue {
    Enqueue { queue: "q".into(), body: "body".into(), ..Enqueue::default() }
}

#[test]
fn what_grows_is_refused_and_what_makes_room_is_not() {
    let mut replica = replica();
    assert_eq!(refusal(&mut replica, enqueue()), None);
    replica.handle(NOW, short(&[3]));
    let refused = refusal(&mut replica, enqueue()).expect("it is refused");
    assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::QueueFull, RETRY_AFTER_MS));
    let named = "node3 is short of space: the disk of /data has 12 of 400 MiB free, and 72 must stay free";
    assert!(refused.message.contains(named), "{refused}");
    assert_eq!(refused.hint, "short_of_space");
    assert_eq!(replica.status(NOW).full, named);
    let hand_off = HandOff { enqueue: Some(enqueue()), ..HandOff::default() };
    assert_eq!(refusal(&mut replica, hand_off).map(|error| error.code), Some(ErrorCode::QueueFull));
    let put = Put { key: "k".into(), value: "v".into(), ..Put::default() };
    assert_eq!(refusal(&mut replica, put).map(|error| error.code), Some(ErrorCode::Overloaded));
    let declare = Declare { queue: "q".into(), ..Declare::default() };
    assert_eq!(refusal(&mut replica, declare).map(|error| error.code), Some(ErrorCode::Overloaded));
    // The cache has no lease here, so it refuses for another reason.
    let refuses_for_space = |error: Option<Error>| error.is_some_and(|error| error.message.contains("short of space"));
    assert!(!refuses_for_space(refusal(&mut replica, Delete { key: "k".into(), ..Delete::default() })));
    assert!(!refuses_for_space(refusal(&mut replica, Get { key: "k".into() })));
    assert_eq!(refusal(&mut replica, Dequeue { queue: "q".into(), ..Dequeue::default() }), None);
    assert_eq!(
        refusal(&mut replica, Ack { queue: "q".into(), which: AckWhich::Receipt { id: 1, token: 2 }, if_token: None }),
        None
    );
    assert_eq!(refusal(&mut replica, Purge { queue: "q".into(), ..Purge::default() }), None);
    // A refused report would hold up the worker that drains the queue.
    let report = AttemptReport::new(Receipt { id: 1, token: 2 }, "line 3");
    assert!(!refuses_for_space(refusal(&mut replica, ReportAttempts::new("q", vec![report]))));
    replica.handle(NOW, short(&[]));
    assert_eq!(refusal(&mut replica, enqueue()), None);
    assert_eq!(replica.status(NOW).full, "");
}

#[test]
fn only_nodes_that_hold_the_group_and_this_one_count() {
    let mut replica = replica();
    for (node, refuses) in [(1, true), (2, true), (3, true), (4, false), (5, false)] {
        replica.handle(NOW, short(&[node]));
        assert_eq!(refusal(&mut replica, enqueue()).is_some(), refuses, "node{node}");
    }
}

#[test]
fn a_queue_is_explained_by_the_shortage_first() {
    let mut replica = replica();
    replica.handle(NOW, short(&[1]));
    let before =
        ExplainedQueue { summary: Cause::NoQueue.to_string(), causes: vec![Cause::NoQueue], further: Vec::new() };
    let explained = replica.group.explain_shortage(&About::Queue, before.clone());
    let limit = "bytes used on node1 (the disk of /data)".to_owned();
    let reached = Cause::LimitReached { limit, is: 388 * MIB, max: 328 * MIB };
    assert_eq!((explained.summary, explained.causes), (reached.to_string(), vec![reached, Cause::NoQueue]));
    assert_eq!(replica.group.explain_shortage(&About::Message(7), before.clone()), before);
}

#[test]
fn a_step_that_acknowledges_goes_on_until_hardly_any_room_is_left() {
    let ack = Some(QueueReceipt { queue: "q".into(), receipt: Receipt { id: 1, token: 2 } });
    let hand_off = HandOff { ack: ack.clone(), enqueue: Some(enqueue()), ..HandOff::default() };
    let result = CacheWrite::Put(Put { key: "q".into(), value: "v".into(), ..Put::default() });
    let with_result = Transact { ack, write: Some(Box::new(result)), ..Transact::default() };

    for (free, reserve, refuses) in [(18, 72, false), (17, 72, true), (32, 100_000, false), (31, 100_000, true)] {
        let mut replica = replica();
        let of =
            |free, reserve| Shortage { what: String::new(), size: 400 * MIB, free: free * MIB, reserve: reserve * MIB };
        let short = [(NodeId::numbered(1), of(70, 72)), (NodeId::numbered(3), of(free, reserve))];
        replica.handle(NOW, Input::Shortages(short.into()));

        for request in [Request::from(hand_off.clone()), with_result.clone().into()] {
            let refused = refusal(&mut replica, request).is_some_and(|error| error.message.contains("short of space"));
            assert_eq!(refused, refuses, "{free} MiB of a reserve of {reserve}");
        }
    }
}

#[test]
fn a_job_may_use_half_of_the_reserve_if_it_asks() {
    let job = SendJob::new(Submit::new(enqueue()));
    for (free, refuses) in [(36, false), (35, true)] {
        let mut replica = replica();
        let of = |free| Shortage { what: String::new(), size: 400 * MIB, free: free * MIB, reserve: 72 * MIB };
        replica.handle(NOW, Input::Shortages([(NodeId::numbered(1), of(70)), (NodeId::numbered(3), of(free))].into()));
        let mut lacks_space = |job| refusal(&mut replica, job).is_some_and(|error| error.code == ErrorCode::QueueFull);
        assert!(lacks_space(job.clone()));
        assert_eq!(lacks_space(job.clone().uses_reserve()), refuses, "{free} MiB");
    }
}
