use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::watch;
use trine_cache::{LeaseTag, Line, LineChange, Versioned, Visits};
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::build::Build;
use trine_protocol::cache::{Get, Keys, KeysWritten, MultiGet, MultiPut, OnlyIf, Put, Version, Written};
use trine_protocol::cluster::{KeepAlive, OpenSession, Status};
use trine_protocol::limits::{KEY_BYTES_MAX, MULTI_MAX, VALUE_BYTES_MAX};
use trine_protocol::queue::Enqueue;
use trine_replica::Roster;
use trine_replica::effect::{Input, SessionRef};

use super::*;
use crate::node::replicas::inbox::Inbox;
use crate::node::replicas::reply_table::{RETRY_AFTER_MS, UNANSWERED_MAX};
use crate::node::replicas::task::{GroupHealth, not_started};

const GROUPS: u32 = 3;

struct Bench {
    gateway: NodeGateway,
    inboxes: Vec<Arc<Inbox>>,
    health: Vec<watch::Sender<GroupHealth>>,
    lines: Arc<SharedLines>,
    replies: Arc<ReplyTable>,
    ring: Ring,
}

fn bench() -> Bench {
    bench_with(Roster::default())
}

fn bench_with(roster: Roster) -> Bench {
    let ring = Ring::new(GROUPS).unwrap();
    let lines = Arc::new(SharedLines::new(GROUPS));
    let replies = Arc::new(ReplyTable::default());
    let inboxes: Vec<Arc<Inbox>> = (0..GROUPS).map(|_| Arc::default()).collect();
    let health: Vec<_> = (0..GROUPS).map(|group| watch::channel(not_started(GroupId(group))).0).collect();
    let channels = inboxes.iter().zip(&health);
    let groups = channels
        .map(|(inbox, health)| GroupHandle {
            last_move: Arc::default(),
            wiped: Arc::default(),
            inbox: Arc::clone(inbox),
            health: health.subscribe(),
            work: Arc::default(),
        })
        .collect();
    let identity = NodeIdentity {
        node: NodeId::numbered(1),
        incarnation: Incarnation(7),
        cluster_id: 5,
        groups: GROUPS,
        credentials: Bytes::new(),
        build: Build::default(),
    };
    let node = NodeInfo {
        identity: Arc::new(identity),
        standing: Arc::new(Standing::of_node1(roster)),
        protection: Protection::default(),
        others: Others::new(crate::native::peer::Arrivals::default(), crate::native::Outbox::default()),
        examiner: Arc::default(),
        history: crate::node::disk::history::NodeHistory::new(Default::default(), 0, 0, 0),
        redis: None,
    };
    let gateway =
        NodeGateway::new(node, ring.clone(), groups, Arc::clone(&lines), Arc::clone(&replies), Arc::default(), None);
    Bench { gateway, inboxes, health, lines, replies, ring }
}

impl Bench {
    fn inputs(&self, group: u32) -> Vec<Input> {
        let mut inputs = Vec::new();
        self.inboxes[group as usize].take(1_000, &mut inputs);
        inputs
    }

    fn line(&self, key: &str, until_us: u64) {
        let group = GroupId(self.ring.group_of_key(key));
        let tag = LeaseTag { term: 1, number: 1 };
        let value = Versioned::new(Version { epoch: 4, count: 2 }, Some("held".into()));
        let line = Line { state: LineState::M, value, tag, until_us: u64::MAX, visits: Visits::default() };
        self.lines.apply(group, vec![LineChange::Lease(tag, until_us), LineChange::Put(key.into(), line)]);
    }

    fn code_now(&self, request: impl Into<Request>, options: CallOptions) -> Option<ErrorCode> {
        self.gateway.call(request.into(), options).now_or_never().and_then(Result::err).map(|error| error.code)
    }
}

fn get(key: &str) -> Request {
    Get { key: key.into() }.into()
}

#[test]
fn a_change_is_pending_while_a_leader_has_an_older_list_than_its_node() {
    let bench = bench_with(Roster { version: 7, ..Roster::default() });
    for (roster_version, is_pending) in [(6, true), (7, false)] {
        bench.health[1].send_modify(|health| {
            health.status.role = Role::Leader;
            health.roster_version = roster_version;
        });
        assert_eq!(!bench.gateway.status().groups[1].change.is_empty(), is_pending);
    }
}

#[test]
fn a_hit_is_answered_on_the_spot_and_no_replica_hears_of_it() {
    let bench = bench();
    bench.line("key", clock::mono_us() + 60_000_000);
    let answer = bench.gateway.call(get("key"), CallOptions::default()).now_or_never();
    let Some(Ok(Response::Get(got))) = answer else { panic!("{answer:?}") };
    assert_eq!((got.value.as_deref(), got.source), (Some(b"held".as_slice()), Source::LocalCache));
    assert_eq!((got.state, got.version), (LineState::M, Version { epoch: 4, count: 2 }));
    assert!((0..GROUPS).all(|group| bench.inputs(group).is_empty()));
}

#[test]
fn a_hit_without_a_future_needs_a_lease_and_a_node_that_serves() {
    let bench = bench();
    bench.line("key", clock::mono_us());
    assert_eq!(bench.gateway.hit(&get("key")), None);
    bench.line("key", clock::mono_us() + 60_000_000);
    let called = bench.gateway.call(get("key"), CallOptions::default()).now_or_never().unwrap().unwrap();
    assert_eq!(bench.gateway.hit(&get("key")), Some(called));
    bench.gateway.shut_down();
    assert_eq!(bench.gateway.hit(&get("key")), None);
}

#[test]
fn a_line_whose_lease_has_run_out_is_no_hit() {
    let bench = bench();
    bench.line("key", clock::mono_us());
    let call = bench.gateway.call(get("key"), CallOptions::default());
    assert_eq!(bench.inputs(bench.ring.group_of_key("key")).len(), 1, "it goes to the replica");
    drop(call);
    assert_eq!(bench.replies.count(), 0, "a caller that stops waiting removes its entry");
}

#[test]
fn requests_are_queued_when_call_returns_and_keep_their_order() {
    let bench = bench();
    let enqueue = |body: u8| Enqueue { queue: "q".into(), body: vec![body].into(), ..Enqueue::default() }.into();
    // None of these futures is ever polled.
    let calls: Vec<_> = (0..50).map(|body| bench.gateway.call(enqueue(body), CallOptions::default())).collect();
    let bodies: Vec<u8> = bench
        .inputs(bench.ring.group_of_queue("q"))
        .into_iter()
        .map(|input| match input {
            Input::Request { request, .. } => match *request {
                Request::Enqueue(enqueue) => enqueue.body[0],
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(bodies, (0..50).collect::<Vec<u8>>());
    assert_eq!(bench.replies.count(), calls.len());
}

#[tokio::test]
async fn an_answer_reaches_its_caller() {
    let bench = bench();
    let put = Put { key: "key".into(), value: "v".into(), ..Put::default() };
    let call = bench.gateway.call(put.into(), CallOptions::default());
    let inputs = bench.inputs(bench.ring.group_of_key("key"));
    let [Input::Request { id, .. }] = inputs[..] else { panic!("{inputs:?}") };
    let written = Response::Put(Written { version: Version { epoch: 9, count: 0 } });
    bench.replies.answer(id, Ok(written.clone()));
    assert_eq!(call.await, Ok(written));
}

#[tokio::test]
async fn a_replica_that_says_nothing_does_not_hold_the_caller() {
    let bench = bench();
    let options = CallOptions { deadline: Duration::from_millis(5), ..CallOptions::default() };
    let before_us = clock::mono_us();
    let error = bench.gateway.call(get("key"), options).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::DeadlineExceeded);
    assert!(clock::mono_us() - before_us >= 255_000, "the replica has its grace");
    assert_eq!(bench.replies.count(), 0);
    let inputs = bench.inputs(bench.ring.group_of_key("key"));
    let [Input::Request { deadline_us, .. }] = inputs[..] else { panic!("{inputs:?}") };
    assert!((5_000..1_000_000).contains(&(deadline_us - before_us)), "the deadline is the request's own");
}

#[tokio::test]
async fn what_no_group_needs_to_see_is_refused_by_the_gateway() {
    let bench = bench();
    let plain = CallOptions::default;
    assert_eq!(bench.code_now(OpenSession { group: GROUPS, timeout_ms: 0 }, plain()), Some(ErrorCode::InvalidArgument));
    assert_eq!(bench.code_now(KeepAlive { group: u32::MAX }, plain()), Some(ErrorCode::InvalidArgument));
    assert_eq!(bench.code_now(get(""), plain()), Some(ErrorCode::InvalidArgument));
    assert_eq!(bench.code_now(get(&"k".repeat(KEY_BYTES_MAX + 1)), plain()), Some(ErrorCode::TooLarge));
    let value = vec![0; VALUE_BYTES_MAX + 1].into();
    assert_eq!(bench.code_now(Put { key: "k".into(), value, ..Put::default() }, plain()), Some(ErrorCode::TooLarge));
    let session = Some(SessionRef { session: 4, sequence: 0, acked_below: 0, opens: 0 });
    assert_eq!(bench.code_now(get("k"), CallOptions { session, ..plain() }), Some(ErrorCode::InvalidArgument));
    assert!((0..GROUPS).all(|group| bench.inputs(group).is_empty()));
    assert_eq!(bench.code_now(get(&"k".repeat(KEY_BYTES_MAX)), plain()), None, "the longest key is allowed");
}

#[tokio::test]
async fn an_invalid_batch_gets_one_error_and_not_one_for_each_key() {
    let bench = bench();
    let plain = CallOptions::default;
    for (keys, code) in [
        (vec!["k".to_owned(); MULTI_MAX + 1], ErrorCode::InvalidArgument),
        (Vec::new(), ErrorCode::InvalidArgument),
        (vec!["k".to_owned(), String::new()], ErrorCode::InvalidArgument),
        (vec!["k".to_owned(), "k".repeat(KEY_BYTES_MAX + 1)], ErrorCode::TooLarge),
    ] {
        let puts: Vec<Put> = keys.iter().map(|key| Put { key: key.clone(), ..Put::default() }).collect();
        let writes = puts.iter().cloned().map(KeyWrite::Put).collect();
        assert_eq!(bench.code_now(WriteKeys { writes, ..WriteKeys::default() }, plain()), Some(code));
        assert_eq!(bench.code_now(MultiPut { puts }, plain()), Some(code));
        assert_eq!(bench.code_now(MultiGet { keys }, plain()), Some(code));
    }
    assert!((0..GROUPS).all(|group| bench.inputs(group).is_empty()));
}

#[test]
fn a_node_full_of_requests_is_overloaded_and_says_when_to_come_back() {
    let bench = bench();
    let calls: Vec<_> = (0..UNANSWERED_MAX).map(|_| bench.gateway.call(get("key"), CallOptions::default())).collect();
    let error = bench.gateway.call(get("key"), CallOptions::default()).now_or_never().unwrap().unwrap_err();
    assert_eq!((error.code, error.retry_after_ms), (ErrorCode::Overloaded, RETRY_AFTER_MS));
    assert_eq!(bench.replies.count(), calls.len(), "the refused one keeps no slot");
}

#[test]
fn readiness_names_what_is_missing_and_a_shutdown_refuses() {
    let bench = bench();
    assert_eq!(
        bench.gateway.readiness(),
        Err("group 0 is starting; group 1 is starting; group 2 is starting".to_owned())
    );
    for health in &bench.health {
        health.send_modify(|health| health.status.ready = true);
    }
    assert_eq!(bench.gateway.readiness(), Ok(()));
    bench.line("key", u64::MAX);
    bench.gateway.shut_down();
    assert!(bench.gateway.readiness().is_err());
    assert_eq!(bench.code_now(get("key"), CallOptions::default()), Some(ErrorCode::ShuttingDown));
    let status = bench.gateway.call(Status {}.into(), CallOptions::default()).now_or_never();
    let Some(Ok(Response::Status(status))) = status else { panic!("{status:?}") };
    assert_eq!((status.node.as_str(), status.cluster_id, status.groups.len()), ("node1", 5, 3));
}

/// Executes a request, while replicas give these answers to each write. Each group lists one key.
/// Also returns the requests that the replicas got.
async fn execute(
    request: impl Into<Request>,
    answer: impl Fn(u32, &KeyWrite) -> Option<ErrorCode>,
) -> (Result<Response, ErrorCode>, Vec<Request>) {
    let bench = bench();
    let mut call = std::pin::pin!(bench.gateway.call(request.into(), CallOptions::default()));
    let mut asked = Vec::new();
    loop {
        if let Some(result) = call.as_mut().now_or_never() {
            return (result.map_err(|error| error.code), asked);
        }
        for group in 0..GROUPS {
            let written = |write: &KeyWrite| match answer(group, write) {
                Some(code) => Err(Error::new(code, "as the test says")),
                None => Ok(Written { version: Version { epoch: 9, count: 0 } }),
            };
            for input in bench.inputs(group) {
                let Input::Request { id, request, .. } = input else { panic!("{input:?}") };
                asked.push((*request).clone());
                let outcome = match *request {
                    Request::EndFills(_) => Ok(Response::EndFills(Keys { keys: vec![key_in(group)], more: false })),
                    Request::WriteKeys(keys) => {
                        Ok(Response::WriteKeys(KeysWritten { results: keys.writes.iter().map(written).collect() }))
                    }
                    other => panic!("{other:?}"),
                };
                bench.replies.answer(id, outcome);
            }
        }
        tokio::task::yield_now().await;
    }
}

fn key_in(group: u32) -> String {
    let ring = Ring::new(GROUPS).unwrap();
    (0..1_000).map(|number| format!("p:{number}")).find(|key| ring.group_of_key(key) == group).unwrap()
}

fn put_in(group: u32) -> Put {
    Put { key: key_in(group), ..Put::default() }
}

#[tokio::test]
async fn a_batch_has_a_request_for_each_group_and_round() {
    let batch = |groups: &[u32]| {
        let writes = groups.iter().map(|group| KeyWrite::Put(put_in(*group))).collect();
        Request::from(WriteKeys { writes, atomic: false, evictable: true })
    };
    let (_, asked) = execute(batch(&[2, 0, 2]), |_, _| None).await;
    assert_eq!(asked, [batch(&[0]), batch(&[2]), batch(&[2])]);
}

#[tokio::test]
async fn a_batch_fails_as_a_whole_only_if_all_its_writes_may_be_sent_again() {
    use ErrorCode::{ConditionFailed, NoLeader, OutcomeUnknown, Overloaded};
    let puts = vec![put_in(1), put_in(0)];
    let batch = WriteKeys { writes: puts.iter().cloned().map(KeyWrite::Put).collect(), ..WriteKeys::default() };
    let codes = async |request: Request, of_first: Option<ErrorCode>| {
        let answer = |group: u32, _: &KeyWrite| if group == 1 { of_first } else { Some(Overloaded) };
        let results = match execute(request, answer).await.0? {
            Response::WriteKeys(KeysWritten { results }) | Response::MultiPut(MultiWritten { results }) => results,
            other => panic!("{other:?}"),
        };
        Ok::<_, ErrorCode>(Vec::from_iter(results.into_iter().map(|result| result.err().map(|error| error.code))))
    };
    for first in [None, Some(ConditionFailed), Some(OutcomeUnknown)] {
        assert_eq!(codes(batch.clone().into(), first).await, Ok(vec![first, Some(Overloaded)]));
    }
    assert_eq!(codes(batch.into(), Some(NoLeader)).await, Err(NoLeader));
    assert_eq!(codes(MultiPut { puts }.into(), Some(NoLeader)).await, Ok(vec![Some(NoLeader), Some(Overloaded)]));
}

#[tokio::test]
async fn a_multi_get_fetches_few_values_that_its_answer_has_no_room_for() {
    for (bytes, rounds, answered) in [(100, vec![16, 240], 256), (100_000, vec![16, 5], 20), (400_000, vec![16], 5)] {
        let bench = bench();
        bench.line("key", u64::MAX);
        let (hit, _) = bench.gateway.router.hit(GroupId(bench.ring.group_of_key("key")), "key").unwrap();
        let got = Got { value: Some(vec![0; bytes].into()), ..hit };
        let keys = (0..MULTI_MAX).map(|number| number.to_string()).collect();
        let mut call = std::pin::pin!(tokio::task::unconstrained(
            bench.gateway.call(MultiGet { keys }.into(), CallOptions::default())
        ));
        for round in rounds {
            assert!(call.as_mut().now_or_never().is_none());
            let inputs = Vec::from_iter((0..GROUPS).flat_map(|group| bench.inputs(group)));
            assert_eq!(inputs.len(), round);
            for input in inputs {
                let Input::Request { id, .. } = input else { panic!("{input:?}") };
                bench.replies.answer(id, Ok(Response::Get(got.clone())));
            }
        }
        let Ok(Response::MultiGet(all)) = call.await else { panic!("no answer") };
        assert_eq!((all.results.len(), all.results.iter().flatten().count()), (MULTI_MAX, answered));
    }
}

async fn delete_prefix(answer: impl Fn(u32, &KeyWrite) -> Option<ErrorCode>) -> Result<u64, ErrorCode> {
    match execute(DeletePrefix { prefix: "p:".into() }, answer).await.0? {
        Response::DeletePrefix(deleted) => Ok(deleted.deleted),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_key_that_cannot_be_deleted_stops_no_other_one() {
    let away = |group: u32, write: &KeyWrite| {
        (group == 0 && write.only_if() == OnlyIf::Present).then_some(ErrorCode::OwnerAway)
    };
    assert_eq!(delete_prefix(away).await, Ok(3), "a deletion without a condition needs no owner");
    let gone = |group: u32, _: &KeyWrite| (group == 1).then_some(ErrorCode::ConditionFailed);
    assert_eq!(delete_prefix(gone).await, Ok(2), "somebody else deleted it first");
    let deleted = std::cell::Cell::new(0);
    let full = |group: u32, _: &KeyWrite| {
        deleted.set(deleted.get() + u32::from(group > 0));
        (group == 0).then_some(ErrorCode::Overloaded)
    };
    assert_eq!(delete_prefix(full).await, Err(ErrorCode::Overloaded));
    assert_eq!(deleted.get(), 2, "the other groups' keys are gone all the same");
}

#[tokio::test]
async fn a_deletion_that_runs_out_of_time_says_how_far_it_got() {
    let bench = bench();
    let mut call =
        std::pin::pin!(bench.gateway.call(DeletePrefix { prefix: "p:".into() }.into(), CallOptions::default()));
    let error = loop {
        if let Some(result) = call.as_mut().now_or_never() {
            break result.unwrap_err();
        }
        for input in (0..GROUPS).flat_map(|group| bench.inputs(group)) {
            let Input::Request { id, request, .. } = input else { panic!("{input:?}") };
            let outcome = match *request {
                Request::EndFills(end) if end.group == 0 => Err(Error::new(ErrorCode::NoLeader, "")),
                Request::EndFills(end) if !end.after.is_empty() => Err(Error::new(ErrorCode::DeadlineExceeded, "")),
                Request::EndFills(end) => Ok(Response::EndFills(Keys { keys: vec![key_in(end.group)], more: true })),
                _ => {
                    Ok(Response::WriteKeys(KeysWritten { results: vec![Ok(Written { version: Version::default() })] }))
                }
            };
            bench.replies.answer(id, outcome);
        }
        tokio::task::yield_now().await;
    };
    assert_eq!((error.code, error.hint.as_str()), (ErrorCode::DeadlineExceeded, "2"));
    assert!(error.message.starts_with("2 keys are deleted"), "{error}");
}
