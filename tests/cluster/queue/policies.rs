//! Queues beyond first in, first out: their policies hold on every node and outlive a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use trine_protocol::ErrorCode;
use trine_protocol::client::{Client, SubscriptionConfig};
use trine_protocol::limits::PURGE_MAX;
use trine_protocol::lock::Release;
use trine_protocol::placement::partition_of;
use trine_protocol::queue::{
    About, BackOff, Cause, DeadReason, Dequeue, Enqueue, EnqueueOptions, Flow, HandOff, LockStep, MessageState,
    Overflow, Policy, QueueReceipt, Redrive, TenantWeight,
};

use trine_testkit::clients::{bodies, drain, name_where};
use trine_testkit::cluster::{Cluster, GROUPS, NODES, others};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

/// Longest wait for anything that needs no takeover.
const SOON: Duration = Duration::from_secs(15);

fn waiting(queue: &str, wait_ms: u32) -> Dequeue {
    Dequeue { queue: queue.into(), wait_ms, ..Dequeue::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn messages_go_through_all_their_states_on_every_node() {
    let cluster = Cluster::start(TRINE).await;
    for node in 1..=NODES {
        let client = cluster.sandbox.patient_client(&[node]).await;
        let queue = format!("orders-{node}");
        let policy = Policy { max_deliveries: 2, back_off: BackOff::Fixed { ms: 100 }, ..Policy::default() };
        assert!(client.declare(&queue, policy.clone()).await.unwrap().made);
        let enqueued = client.enqueue(&queue, "poison").await.unwrap();
        let reached = enqueued.reached.expect("a fresh answer says what it reached");
        assert!(reached.flushed && reached.index == enqueued.id && reached.term > 0, "{reached:?}");
        assert!(reached.replicas >= 2 && reached.voters == 3, "{reached:?}");

        let first = client.dequeue(&queue, 60_000, 1).await.unwrap().deliveries.remove(0);
        client.extend(&queue, &first, 120_000).await.unwrap();
        assert_eq!(client.nack(&queue, &first, None, "no customer").await.unwrap().state, MessageState::Delayed);
        assert_eq!(client.ack(&queue, &first).await.unwrap_err().code, ErrorCode::NotInFlight);
        let mut again = client.dequeue_with(waiting(&queue, 5_000)).await.unwrap().deliveries;
        let second = again.pop().expect("it comes back by itself");
        assert_eq!(second.deliveries, 2);
        assert_eq!(client.extend(&queue, &first, 1).await.unwrap_err().code, ErrorCode::StaleReceipt);
        assert_eq!(client.nack(&queue, &second, None, "still none").await.unwrap().state, MessageState::Dead);

        let dead = client.peek(&queue, MessageState::Dead, 0, 10).await.unwrap().messages.remove(0);
        let letter = dead.dead.expect("it is dead");
        assert_eq!((letter.reason, letter.note.as_str()), (DeadReason::MaxDeliveries, "still none"));
        assert_eq!((dead.history.len(), dead.body.as_ref()), (2, b"poison".as_slice()));
        let explained = client.explain_queue(&queue, About::Message(enqueued.id)).await.unwrap();
        assert!(matches!(explained.causes[0], Cause::Dead { reason: DeadReason::MaxDeliveries, .. }), "{explained:?}");

        let redrive = Redrive { queue: queue.clone(), ..Redrive::default() };
        assert_eq!(client.redrive(redrive).await.unwrap().messages, 1);
        assert_eq!(bodies(&drain(&client, &queue).await), ["poison"]);
        let shown = client.show_queue(&queue).await.unwrap();
        assert_eq!((shown.policy, shown.line.ready, shown.line.dead), (Some(Box::new(policy)), 0, 0));
        assert_eq!(shown.group, client.ring().group_of_queue(&queue));
        limits_and_flow(&client, &format!("limited-{node}")).await;
    }
    let client = cluster.sandbox.patient_client(&[1]).await;
    let mut listed = BTreeSet::new();
    for group in 0..GROUPS {
        listed.extend(client.list_queues(group, "").await.unwrap().queues.into_iter().map(|line| line.queue));
    }
    assert!((1..=NODES).all(|node| listed.contains(&format!("orders-{node}"))), "{listed:?}");
}

async fn limits_and_flow(client: &Client, queue: &str) {
    client.declare(queue, Policy { messages_max: 2, ..Policy::default() }).await.unwrap();
    let three =
        ["one", "two", "three"].map(|body| Enqueue { queue: queue.into(), body: body.into(), ..Enqueue::default() });
    let impatient = client.enqueue_many(three.to_vec());
    let answers = tokio::time::timeout(Duration::from_secs(20), impatient).await.expect("an answer to each");
    assert!(answers[0].is_ok() && answers[1].is_ok(), "{answers:?}");
    let full = answers[2].as_ref().unwrap_err();
    assert!(full.code == ErrorCode::QueueFull && full.retry_after_ms > 0, "{full:?}");
    let explained = client.explain_queue(queue, About::Queue).await.unwrap();
    assert!(explained.causes.iter().any(|cause| matches!(cause, Cause::LimitReached { max: 2, .. })), "{explained:?}");

    assert_eq!(client.set_flow(queue, Flow::Paused).await.unwrap().before, Flow::Open);
    assert!(client.dequeue(queue, 0, 1).await.unwrap().deliveries.is_empty());
    assert_eq!(client.explain_queue(queue, About::Queue).await.unwrap().causes[0], Cause::Paused);
    client.set_flow(queue, Flow::Open).await.unwrap();
    let both = client.dequeue(queue, 0, 2).await.unwrap().deliveries;
    let receipts = both.iter().map(trine_protocol::queue::Delivery::receipt).collect();
    assert_eq!(client.ack_many(queue, receipts).await.unwrap().refused, []);
    client.enqueue(queue, "four").await.unwrap();
    let purged = client.purge(queue, None).await.unwrap();
    assert!(purged.messages == 1 && !purged.more && purged.messages < PURGE_MAX, "{purged:?}");
    assert!(client.undeclare(queue).await.unwrap().was_declared);
    assert_eq!(client.show_queue(queue).await.unwrap().line.queue, "", "gone with its declaration");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedules_keys_ids_and_waits_outlive_the_leader() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let queue = "jobs";
    let policy =
        Policy { fair: true, weights: vec![TenantWeight { tenant: "eu".into(), weight: 2 }], ..Policy::default() };
    client.declare(queue, Policy { overflow: Overflow::DropOldest, ..policy }).await.unwrap();
    let base = EnqueueOptions::default;
    let sent = wait::now();
    client.enqueue_with(queue, "later", EnqueueOptions { delay_ms: 4_000, ..base() }).await.unwrap();
    let keyed = || EnqueueOptions { key: "k".into(), ..base() };
    client.enqueue_with(queue, "k1", keyed()).await.unwrap();
    let behind = client.enqueue_with(queue, "k2", keyed()).await.unwrap();
    client.enqueue_with(queue, "urgent", EnqueueOptions { priority: 9, ..base() }).await.unwrap();
    let once = || EnqueueOptions { dedup_id: "once".into(), priority: 8, ..base() };
    let first = client.enqueue_with(queue, "once", once()).await.unwrap();
    let taken = client.dequeue(queue, 60_000, 1).await.unwrap().deliveries;
    assert_eq!(bodies(&taken), ["urgent"]);
    let next = client.dequeue_with(Dequeue {
        consumer: "c1".into(),
        count_max: 9,
        visibility_ms: 60_000,
        ..waiting(queue, 0)
    });
    let next = next.await.unwrap().deliveries;
    assert_eq!(bodies(&next), ["once", "k1"], "k2 waits for k1");

    let group = client.ring().group_of_queue(queue);
    let leader = cluster.sandbox.leader(group).await;
    // A consumer waits at the leader that dies.
    let survivor = cluster.sandbox.patient_client(&others(leader)).await;
    let waiter = tokio::spawn({
        let survivor = survivor.clone();
        async move { survivor.dequeue_with(waiting("late", 20_000)).await }
    });
    cluster.node(leader).kill();

    let again = survivor.enqueue_with(queue, "once", once()).await.unwrap();
    assert!(again.duplicate && again.id == first.id, "{again:?} after {first:?}");
    let held = survivor.explain_queue(queue, About::Message(behind.id)).await.unwrap();
    let by_c1 = held.causes.iter().any(|cause| matches!(cause, Cause::HeldByKey { consumer, .. } if consumer == "c1"));
    assert!(by_c1, "{held:?}");
    survivor.ack(queue, &next[1]).await.unwrap();
    let k2 = survivor.dequeue_with(waiting(queue, 3_000)).await.unwrap().deliveries;
    assert_eq!(bodies(&k2), ["k2"]);
    let later = survivor.dequeue_with(waiting(queue, 15_000)).await.unwrap().deliveries;
    assert_eq!(bodies(&later), ["later"]);
    assert!(sent.elapsed() >= Duration::from_millis(3_900), "delivered early, after {:?}", sent.elapsed());

    survivor.enqueue("late", "woken").await.unwrap();
    let woken = tokio::time::timeout(SOON, waiter).await.expect("the consumer is woken").unwrap().unwrap();
    assert_eq!(bodies(&woken.deliveries), ["woken"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_pushes_within_its_credit_and_gives_back_what_a_lost_consumer_had() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let config = SubscriptionConfig { credit: 2, visibility_ms: 600, ..SubscriptionConfig::new("worker1") };
    let mut subscription = client.subscribe("work", config).unwrap();
    for body in ["a", "b", "c", "d"] {
        client.enqueue("work", body).await.unwrap();
    }
    let first = subscription.next().await.unwrap().unwrap();
    let second = subscription.next().await.unwrap().unwrap();
    assert_eq!(bodies(&[first.clone(), second.clone()]), ["a", "b"]);
    // Much longer than the visibility timeout, which the subscription extends. The credit is used up, so nothing more
    // comes.
    let third = tokio::time::timeout(Duration::from_millis(1_500), subscription.next()).await;
    assert!(third.is_err(), "{third:?}");
    let explained = client.explain_queue("work", About::Consumer("worker1".into())).await.unwrap();
    assert_eq!(explained.causes[0], Cause::NoCredit { holds: 2 }, "{explained:?}");
    let (one, other) = tokio::join!(subscription.ack(&first), subscription.ack(&second));
    one.unwrap();
    other.unwrap();
    assert_eq!(subscription.ack(&first).await.unwrap_err().code, ErrorCode::NotInFlight);
    let third = subscription.next().await.unwrap().unwrap();
    let fourth = subscription.next().await.unwrap().unwrap();
    assert_eq!(bodies(&[third.clone(), fourth]), ["c", "d"]);
    subscription.nack(&third, Some(0), "not me").await.unwrap();

    // The consumer is gone: its messages come back at once, not after their visibility timeout.
    drop(subscription);
    let other =
        client.subscribe("work", SubscriptionConfig { visibility_ms: 60_000, ..SubscriptionConfig::new("worker2") });
    let mut other = other.unwrap();
    let mut back = Vec::new();
    while back.len() < 2 {
        let delivery = tokio::time::timeout(SOON, other.next()).await.expect("it comes back").unwrap().unwrap();
        other.ack(&delivery).await.unwrap();
        back.push(delivery);
    }
    let all: BTreeSet<String> = bodies(&back).into_iter().collect();
    assert_eq!(all, BTreeSet::from(["c".to_owned(), "d".to_owned()]));
    other.close().await;
    assert_eq!(client.show_queue("work").await.unwrap().line.queue, "", "everything was acknowledged");
    client.declare("parts", Policy { partitions: 2, ..Policy::default() }).await.unwrap();
    let mut refused = client.subscribe("parts", SubscriptionConfig::new("worker1")).unwrap();
    assert_eq!(refused.next().await.unwrap().unwrap_err().code, ErrorCode::QueuePartitioned);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_off_does_all_of_it_or_nothing() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let queue = "{flow}in";
    let next = "{flow}out";
    let lock = "{flow}work";
    client.enqueue(queue, "job").await.unwrap();
    let delivery = client.dequeue(queue, 60_000, 1).await.unwrap().deliveries.remove(0);
    let grant = client.acquire(lock, "worker1", 60_000).await.unwrap();
    let hand_off = |token: u64| HandOff {
        ack: Some(QueueReceipt { queue: queue.into(), receipt: delivery.receipt() }),
        enqueue: Some(Enqueue { queue: next.into(), body: "result".into(), ..Enqueue::default() }),
        lock: Some(LockStep::Release(Release {
            lock: lock.into(),
            client: "worker1".into(),
            token,
            ..Release::default()
        })),
    };
    // The token is stale, as if somebody else had got the lock: nothing is acknowledged, enqueued or released.
    assert_eq!(client.hand_off(hand_off(grant.token - 1)).await.unwrap_err().code, ErrorCode::StaleToken);
    assert_eq!(client.show_queue(queue).await.unwrap().line.in_flight, 1);
    assert_eq!(client.show_queue(next).await.unwrap().line.ready, 0);
    assert_eq!(client.inspect(lock).await.unwrap().token, grant.token);

    let done = client.hand_off(hand_off(grant.token)).await.unwrap();
    assert_eq!(done.acked, Some(delivery.id));
    assert!(done.enqueued.is_some_and(|enqueued| enqueued.reached.is_some()), "{done:?}");
    assert_eq!(client.inspect(lock).await.unwrap().token, 0);
    assert_eq!(bodies(&drain(&client, next).await), ["result"]);
    assert_eq!(client.hand_off(hand_off(grant.token)).await.unwrap_err().code, ErrorCode::NotInFlight);

    let ring = client.ring();
    let here = ring.group_of_queue(queue);
    let elsewhere = name_where("elsewhere", |name| ring.group_of_queue(name) != here);
    let mut apart = hand_off(grant.token);
    apart.enqueue = Some(Enqueue { queue: elsewhere.clone(), body: "result".into(), ..Enqueue::default() });
    let error = client.hand_off(apart).await.unwrap_err();
    assert_eq!((error.code, error.hint.as_str()), (ErrorCode::NotColocated, elsewhere.as_str()), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn partitions_lie_in_all_groups_and_keep_the_order_of_keys_and_no_majority_is_explained() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let policy = Policy { partitions: GROUPS, ..Policy::default() };
    let queue = client.declare_partitioned("wide", policy).await.unwrap();
    let groups: BTreeSet<u32> = queue.names().iter().map(|name| client.ring().group_of_queue(name)).collect();
    assert_eq!(groups.len(), GROUPS as usize, "each group must have one partition");
    for number in 0..30 {
        let options = EnqueueOptions { key: format!("key{}", number % 7), ..EnqueueOptions::default() };
        queue.enqueue(number.to_string(), options).await.unwrap();
    }
    let mut last = [-1_i64; 7];
    let mut names = BTreeSet::new();
    for _ in 0..30 {
        let (name, deliveries) = queue.dequeue(waiting("", 3_000)).await.unwrap().expect("one more");
        let number: i64 = bodies(&deliveries)[0].parse().unwrap();
        let seen = &mut last[(number % 7) as usize];
        assert!(number > *seen, "{number} after {seen} of the same key");
        *seen = number;
        queue.ack(&name, &deliveries[0]).await.unwrap();
        names.insert(name);
    }
    assert!(names.len() > 1, "all seven keys are in one partition: {names:?}");
    assert_eq!(queue.dequeue(waiting("", 300)).await.unwrap(), None);
    assert_eq!(client.enqueue("wide", "x").await.unwrap_err().code, ErrorCode::QueuePartitioned);

    for node in [2, 3] {
        cluster.node(node).kill();
    }
    let last_one = cluster.sandbox.patient_client(&[1]).await;
    let explained = wait::until("an explanation without a majority", Duration::from_secs(30), async || {
        last_one.explain_queue("wide#0", About::Queue).await.ok()
    })
    .await;
    assert!(matches!(explained.causes[0], Cause::NoQuorum { .. }), "{explained:?}");
}

/// Runs `trine queue` with the words of a line, asserts its exit code, and returns what it printed.
#[track_caller]
fn queue_command(sandbox: &Sandbox, line: &str, code: i32) -> String {
    let ended = sandbox.run(format!("queue {line} --endpoints {}", sandbox.endpoints(&[1])).split(' '));
    assert_eq!(ended.code, code, "{line}: {}", ended.printed);
    ended.printed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn the_command_line_manages_all_partitions_and_strands_no_message() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let run = |line: &str, code: i32| queue_command(&cluster.sandbox, line, code);
    run("declare clicks --partitions 3", 0);
    for part in ["clicks#1", "clicks#2"] {
        client.enqueue(part, "home").await.unwrap();
    }
    assert!(run("show clicks", 0).starts_with("clicks\t2 ready"));
    assert_eq!(run("peek clicks", 0).lines().count(), 2);
    assert_eq!(run("peek clicks --count 1 --json", 0).matches(r#""partition":"#).count(), 1);
    run("pause clicks", 0);
    run("pull clicks", 3);
    assert!(run("explain clicks", 0).contains("clicks#2: the queue is paused"));
    run("drain clicks", 0);
    assert_eq!(client.enqueue("clicks#1", "late").await.unwrap_err().code, ErrorCode::QueueDraining);
    run("drain clicks --off", 0);
    for part in ["clicks#1", "clicks#2"] {
        let taken = client.dequeue(part, 60_000, 1).await.unwrap().deliveries;
        client.reject(part, taken[0].receipt(), "broken").await.unwrap();
    }
    for line in ["declare clicks", "set clicks --partitions 2", "set clicks --partitions 4", "undeclare clicks"] {
        assert!(run(line, 4).contains("'clicks#1' has 1 messages"), "{line}");
    }
    run("set clicks --max-deliveries 5", 0);
    run("redrive clicks --id 1", 4);
    assert_eq!(run("redrive clicks", 0), "redriven 2\n");
    assert_eq!(run("purge clicks --accept-loss", 0), "purged 2\n");

    run("set clicks --partitions 2", 0);
    assert!(client.show_queue("clicks#2").await.unwrap().policy.is_none(), "a dropped partition stays declared");
    run("pause clicks", 0);
    run("set clicks --partitions 3", 0);
    assert_eq!(client.show_queue("clicks#2").await.unwrap().line.flow, Flow::Paused);
    run("undeclare clicks", 0);
    assert_eq!(run("ls", 0), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn partitions_are_managed_without_the_permission_to_look() {
    let sandbox = Sandbox::new(TRINE);
    let access = sandbox.folder().join("access.toml");
    std::fs::write(&access, "[identity.anyone]\nmay = [\"queue:manage *\", \"queue:send *\"]\n").unwrap();
    let _up = sandbox.up(&["--nodes", "1", "--access", access.to_str().unwrap()]);
    wait::until_blocking("the node", wait::PATIENCE, || sandbox.is_ready(1).then_some(()));
    let client = sandbox.patient_client(&[1]).await;
    client.declare("clicks", Policy { partitions: 2, ..Policy::default() }).await.unwrap();
    queue_command(&sandbox, "drain clicks", 0);
    assert_eq!(client.enqueue("clicks#1", "late").await.unwrap_err().code, ErrorCode::QueueDraining);
    // This client cannot see whether the partitions are empty.
    queue_command(&sandbox, "undeclare clicks", 4);
    for line in ["declare plain", "pause plain", "undeclare plain"] {
        queue_command(&sandbox, line, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_under_a_condition_goes_to_a_partition_in_the_group_of_the_condition() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let run = |line: &str, code: i32| queue_command(&cluster.sandbox, line, code);
    run("declare clicks --partitions 3", 0);
    let lock = "{clicks}lock";
    let token = client.acquire(lock, "holder", 3_600_000).await.unwrap().token;
    // A choice by chance would be right ten times in one run of 59,049.
    for _ in 0..10 {
        assert!(run(&format!("push clicks home --if-token {lock}:{token} --json"), 0).contains("clicks#0"));
    }

    let ring = client.ring();
    let namespace = name_where("n", |name| ring.group_of_lock(&format!("{name}/x")) == ring.group_of_queue("clicks#1"));
    let token = client.acquire(format!("{namespace}/x"), "holder", 3_600_000).await.unwrap().token;
    let push = |partition: u32| {
        let key = name_where("k", |key| partition_of(key, 3) == partition);
        format!("push clicks home --key {key} --if-token {namespace}/x:{token} --json")
    };
    assert!(run(&push(1), 0).contains("clicks#1"));
    assert!(run(&push(2), 4).contains("NotColocated"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_queue_is_pushed_to_and_pulled_from_by_its_own_name() {
    let cluster = Cluster::start(TRINE).await;
    let run = |line: &str, code: i32| queue_command(&cluster.sandbox, line, code);
    run("declare clicks --partitions 3", 0);
    for partition in 0..3 {
        let key = name_where("k", |key| partition_of(key, 3) == partition);
        let pushed = run(&format!("push clicks for-{partition} --key {key} --json"), 0);
        assert!(pushed.contains(&format!("clicks#{partition}")), "{pushed}");
    }
    let mut pulled = BTreeSet::new();
    for _ in 0..3 {
        let line = run("pull clicks", 0);
        let (receipt, body) = line.trim_end().split_once('\t').unwrap();
        assert_eq!(receipt.split_once('#').unwrap().1, body.trim_start_matches("for-"), "{line}");
        run(&format!("ack clicks {receipt}"), 0);
        pulled.insert(body.to_owned());
    }
    assert_eq!(pulled.len(), 3);
    run("push clicks keyless", 0);
    assert_eq!(run("pull clicks --ack", 0), "keyless\n");
    run("pull clicks --wait-ms 100", 3);
}
