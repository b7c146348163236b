//! Unique jobs, cancelling, snoozing, rates, joins, results, deleting and schedules, each with a leader that dies at
//! the worst moment. All queues have one tag, so one death hits every verb of a test.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use trine_protocol::client::{Client, SubscriptionConfig};
use trine_protocol::operations::{self, Sent};
use trine_protocol::placement::partition_of;
use trine_protocol::queue::{
    Amend, BackOff, CANCELLED, Delivery, Dequeue, Enqueue, EnqueueOptions, INSTANT_HEADER, JobState, Join, Member,
    Nack, Policy, PutSchedule, PutScheduleWithin, Rate, Schedule, ScheduleChange, ScheduleWindow, Setting, Submit,
    Timing, Unique,
};
use trine_protocol::{ErrorCode, Response};
use trine_testkit::clients::drain;
use trine_testkit::cluster::{Cluster, others};
use trine_testkit::wait;

use crate::TRINE;

const HOUR_MS: u64 = 3_600_000;

/// Three nodes, the leader of the tag `{t}`, and a client that knows all three.
struct Doomed {
    cluster: Cluster,
    leader: usize,
    client: Client,
}

impl Doomed {
    async fn start() -> Self {
        let cluster = Cluster::start(TRINE).await;
        let group = cluster.sandbox.client(1).await.ring().group_of_queue("{t}");
        let leader = cluster.sandbox.leader(group).await;
        // The client's own cache is that of the leader too.
        let client = cluster.sandbox.patient_client(&[vec![leader], others(leader)].concat()).await;
        Self { cluster, leader, client }
    }

    fn kill(&mut self) {
        self.cluster.node(self.leader).kill();
    }
}

fn job(queue: &str, body: &str) -> Submit {
    Submit::new(Enqueue { queue: queue.into(), body: body.to_owned().into(), ..Enqueue::default() })
}

fn unique(key: &str, replace: bool, job: Submit) -> Submit {
    Submit { unique: Some(Unique { key: key.into(), replace, latest_ms: 0 }), ..job }
}

fn with(options: EnqueueOptions, mut job: Submit) -> Submit {
    job.enqueue.options = Some(Box::new(options));
    job
}

/// Waits for the next message, and keeps it for longer than any test takes.
async fn take(client: &Client, queue: &str) -> Delivery {
    let dequeue = Dequeue { queue: queue.into(), visibility_ms: 600_000, wait_ms: 1_000, ..Dequeue::default() };
    wait::until("a message", wait::PATIENCE, async || client.dequeue_with(dequeue.clone()).await.ok()?.deliveries.pop())
        .await
}

async fn state(client: &Client, queue: &str, id: u64) -> JobState {
    client.job(queue, id).await.expect("a state").shown.state
}

/// Sends a job 200 times, from several tasks.
async fn crowd(client: &Client, job: Submit) -> Vec<Sent> {
    let sender = async |_| {
        let mut all = Vec::new();
        for _ in 0..50 {
            all.push(client.submit(job.clone()).await.expect("a retry in a session"));
        }
        all
    };
    join_all((0..4).map(sender)).await.concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unique_and_replaced_jobs_stay_single_if_the_leader_dies_under_their_senders() {
    let mut doomed = Doomed::start().await;
    let client = doomed.client.clone();
    let later = EnqueueOptions { delay_ms: HOUR_MS, ..EnqueueOptions::default() };
    let kill = async {
        while client.job("{t}debounced", "k").await.expect("a state").shown.id == 0 {}
        doomed.kill();
    };
    let (once, debounced, ()) = tokio::join!(
        crowd(&client, unique("k", false, job("{t}once", "m"))),
        crowd(&client, unique("k", true, with(later, job("{t}debounced", "m")))),
        kill,
    );
    assert_eq!(once.iter().filter(|sent| !sent.submitted.duplicate).count(), 1);
    assert_eq!(BTreeSet::from_iter(once.iter().map(|sent| sent.submitted.id)).len(), 1);
    assert_eq!(drain(&client, "{t}once").await.len(), 1);

    // Each job has replaced the one before it, so none was stored twice.
    let mut chain = Vec::from_iter(debounced.iter().map(|sent| (sent.submitted.replaced, sent.submitted.id)));
    chain.sort_unstable();
    assert!(chain[0].0 == 0 && chain.windows(2).all(|pair| pair[0].1 == pair[1].0), "{chain:?}");
    assert_eq!(client.show_queue("{t}debounced").await.unwrap().line.delayed, 1);
    assert_eq!(client.run_job("{t}debounced", "k").await.unwrap().answer.id, chain[199].1);
    assert_eq!(client.job("{t}debounced", chain[0].1).await.unwrap().shown.replaced_by, chain[1].1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_a_snooze_and_a_used_rate_outlive_the_leader() {
    let mut doomed = Doomed::start().await;
    let client = doomed.client.clone();
    client.amend("{t}slow", vec![Setting::Rate(Rate { count: 1, per_ms: HOUR_MS as u32 })]).await.unwrap();
    client.amend("{t}snoozed", vec![Setting::MaxDeliveries(1)]).await.unwrap();
    for queue in ["{t}cancelled", "{t}snoozed", "{t}snoozed", "{t}slow", "{t}slow"] {
        client.enqueue(queue, "m").await.unwrap();
    }
    let (running, snoozed) = (take(&client, "{t}cancelled").await, take(&client, "{t}snoozed").await);
    take(&client, "{t}slow").await;
    // The commands are on their way when the leader dies.
    let (cancel, snooze, ()) = tokio::join!(
        biased;
        client.cancel_job("{t}cancelled", running.id),
        client.snooze("{t}snoozed", &snoozed, HOUR_MS, false),
        async { doomed.kill() },
    );
    assert_eq!((cancel.unwrap().answer.was, snooze.unwrap().held), (JobState::Running, None));

    let late = client.ack_result("{t}cancelled", &running, "1", 0).await.unwrap_err();
    assert_eq!(late.hint, CANCELLED, "{late}");
    let cancelled = client.job("{t}cancelled", running.id).await.unwrap();
    assert_eq!((cancelled.shown.state, cancelled.result), (JobState::Cancelled, None));

    // With a credit of 1, the second delivery needs the credit of the first.
    let config = SubscriptionConfig { credit: 1, ..SubscriptionConfig::new("worker") };
    let mut deliveries = client.subscribe("{t}snoozed", config).unwrap();
    let other = deliveries.next().await.unwrap().unwrap();
    deliveries.snooze(&other, HOUR_MS, false).await.unwrap();
    assert_eq!(client.run_job("{t}snoozed", snoozed.id).await.unwrap().answer.was, JobState::Delayed);
    let again = tokio::time::timeout(wait::PATIENCE, deliveries.next()).await.expect("credit").unwrap().unwrap();
    assert_eq!((again.id, again.deliveries), (snoozed.id, 1));

    assert!(client.dequeue("{t}slow", 1_000, 1).await.unwrap().deliveries.is_empty());
    client.amend("{t}slow", vec![Setting::Rate(Rate { count: 100, per_ms: 1_000 })]).await.unwrap();
    take(&client, "{t}slow").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_runs_once_and_its_result_is_awaited_although_sender_and_leader_die() {
    let mut doomed = Doomed::start().await;
    let client = doomed.client.clone();
    let (sum, parts) = (unique("sum", false, job("{t}sums", "sum")), ["1", "2", "3"].map(|body| job("{t}parts", body)));
    // The first sender stops after one member.
    let join = Some(Join { members: 3, ..Join::default() });
    let id = client.submit(Submit { join, ..sum.clone() }).await.unwrap().submitted.id;
    let member = Some(Member { queue: "{t}sums".into(), id, place: 0 });
    client.submit(Submit { member, ..parts[0].clone() }).await.unwrap();
    let waiter = client.clone();
    let awaited = tokio::spawn(async move { waiter.job_result("{t}sums", id, Duration::MAX).await });
    let joined = client.join(sum, parts.into()).await.unwrap();
    let duplicates = Vec::from_iter(joined.members.iter().map(|sent| sent.submitted.duplicate));
    assert_eq!((joined.join.submitted.id, duplicates), (id, vec![true, false, false]));
    for _ in 0..2 {
        let part = take(&client, "{t}parts").await;
        client.ack_result("{t}parts", &part, part.body.clone(), 0).await.unwrap();
    }
    let last = take(&client, "{t}parts").await;
    assert_eq!(state(&client, "{t}sums", id).await, JobState::Delayed);
    let (acked, ()) = tokio::join!(biased; client.ack("{t}parts", &last), async { doomed.kill() });
    acked.unwrap();

    let released = take(&client, "{t}sums").await;
    let members = client.members("{t}sums", released.id).await.unwrap();
    let results = Vec::from_iter(members.into_iter().map(|(line, result)| (line.state, result)));
    assert_eq!(results, [Some("1".into()), Some("2".into()), None].map(|result| (JobState::Done, result)));
    assert!(!awaited.is_finished(), "{:?}", awaited.await);
    client.ack_result("{t}sums", &released, "6", 0).await.unwrap();
    let done = awaited.await.unwrap().unwrap();
    assert_eq!((done.shown.state, done.result), (JobState::Done, Some("6".into())));
    assert!(drain(&client, "{t}sums").await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_is_finished_by_the_next_leader() {
    let mut doomed = Doomed::start().await;
    let client = doomed.client.clone();
    let message = |number: u32| {
        with(EnqueueOptions { dedup_id: number.to_string(), ..EnqueueOptions::default() }, job("{t}old", "m")).enqueue
    };
    // The messages of one call share a deadline, which all 10,000 can miss on a busy machine.
    for first in (0..10_000).step_by(500) {
        for sent in client.enqueue_many((first..first + 500).map(message).collect()).await {
            sent.unwrap();
        }
    }
    let begun = operations::delete(&client, "{t}old", &|| false).await.unwrap();
    doomed.kill();
    assert_eq!((begun.existed, begun.progress.messages, begun.progress.more), (true, 10_000, true));

    let sent = wait::until("the end of the deletion", wait::PATIENCE, async || {
        let sent = client.submit(Submit::new(message(9_999))).await;
        sent.inspect_err(|error| assert_eq!(error.code, ErrorCode::QueueDraining)).ok()
    });
    assert!(!sent.await.submitted.duplicate);
    assert_eq!(drain(&client, "{t}old").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rerun_a_used_burst_a_long_back_off_and_a_schedules_end_outlive_the_leader() {
    const EVERY_MS: u64 = 200;
    let mut doomed = Doomed::start().await;
    let client = doomed.client.clone();
    let page = unique("k", false, job("{t}pages", "m")).again();
    client.submit(page.clone()).await.unwrap();
    let holder = take(&client, "{t}pages").await;

    let rate = Setting::Rate(Rate { count: 1, per_ms: HOUR_MS as u32 });
    let month = Setting::BackOff(BackOff::Fixed { ms: 30 * 24 * HOUR_MS as u32 });
    client.call(Amend::new("{t}calls", vec![rate, Setting::Burst(3), month])).await.unwrap();
    for _ in 0..5 {
        client.submit(job("{t}calls", "m")).await.unwrap();
    }
    let [failed, _] = [take(&client, "{t}calls").await, take(&client, "{t}calls").await];
    client.call(Nack { queue: "{t}calls".into(), receipt: failed.receipt(), ..Nack::default() }).await.unwrap();

    let definition = Schedule { timing: Timing { every_ms: EVERY_MS, ..Timing::default() }, ..Schedule::default() };
    let put = PutSchedule { queue: "{t}ticks".into(), schedule: "tick".into(), definition: Box::new(definition) };
    let line = async || client.show_schedule("tick", Some("{t}ticks")).await.expect("the schedule").line;
    client.call(PutScheduleWithin::new(put.clone(), ScheduleWindow::new(0, 0, 500))).await.unwrap();
    wait::until("a fire time", wait::PATIENCE, async || (line().await.runs.sent > 0).then_some(())).await;
    let end_ms = line().await.next_ms + 10 * EVERY_MS;
    client.call(PutScheduleWithin::new(put, ScheduleWindow::new(0, end_ms, 500))).await.unwrap();

    let before = crowd(&client, page.clone()).await;
    doomed.kill();
    let sent = [before, crowd(&client, page).await].concat();
    assert_eq!(sent.iter().filter(|sent| !sent.submitted.duplicate).count(), 1);
    assert_eq!(drain(&client, "{t}pages").await.len(), 0);
    client.ack("{t}pages", &holder).await.unwrap();
    assert_eq!(Vec::from_iter(drain(&client, "{t}pages").await.iter().map(|one| one.id)), [sent[0].submitted.id]);

    assert_eq!(drain(&client, "{t}calls").await.len(), 1);
    let waiting = client.job("{t}calls", failed.id).await.unwrap().shown.message.unwrap();
    assert!(waiting.due_in_ms > 29 * 24 * HOUR_MS, "{waiting:?}");

    let ended = async || Some(line().await.runs).filter(|runs| runs.ended);
    let runs = wait::until("the end", wait::PATIENCE, ended).await;
    let mut instants = BTreeSet::new();
    for _ in 0..runs.sent {
        let instant = take(&client, "{t}ticks").await.header(INSTANT_HEADER).unwrap().parse::<u64>().unwrap();
        assert!(instant % EVERY_MS == 0 && instants.insert(instant), "{instant} after {instants:?}");
    }
    // On a busy machine, a takeover may take long enough to count as an outage.
    let last_ms = end_ms.max(runs.last_ms);
    assert_eq!((last_ms - instants.first().unwrap()) / EVERY_MS + 1, runs.sent + runs.missed, "{instants:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_sends_each_instant_once_if_the_leader_dies_at_one() {
    const EVERY_MS: u64 = 100;
    let mut doomed = Doomed::start().await;
    let client = doomed.client.clone();
    let timing = Timing { every_ms: EVERY_MS, ..Timing::default() };
    client.put_schedule("tick", "{t}ticks", Schedule { timing, ..Schedule::default() }).await.unwrap();
    let runs = async || client.show_schedule("tick", Some("{t}ticks")).await.expect("the schedule").line.runs;
    // The leader has just sent an instant, which the others may not know to be committed.
    while runs().await.sent < 3 {}
    doomed.kill();
    let at_failover = runs().await.sent;
    wait::until("more instants", wait::PATIENCE, async || (runs().await.sent > at_failover + 30).then_some(())).await;
    client.change_schedule("tick", None, ScheduleChange::Pause).await.unwrap();

    let (runs, sent) = (runs().await, drain(&client, "{t}ticks").await);
    let instants = Vec::from_iter(sent.iter().map(|one| one.header(INSTANT_HEADER).unwrap().parse::<u64>().unwrap()));
    assert!(instants.windows(2).all(|pair| pair[0] < pair[1]), "{instants:?}");
    // On a busy machine, a takeover may take long enough to count as an outage.
    let all = (instants[instants.len() - 1] - instants[0]) / EVERY_MS + 1;
    assert_eq!((instants.len() as u64, all), (runs.sent, runs.sent + runs.missed), "{instants:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_id_of_a_job_follows_it_through_dead_letter_queues() {
    let Doomed { cluster: _cluster, client, .. } = Doomed::start().await;
    for (queue, to) in [("third", ""), ("second", "third"), ("first", "second")] {
        client.call(Amend::new(queue, vec![Setting::DeadTo(to.into())])).await.unwrap();
    }
    let Ok(Response::Submit(sent)) = client.call(job("first", "a")).await else { panic!("not sent") };
    for queue in ["first", "second", "third"] {
        let dequeue = Dequeue { queue: queue.into(), wait_ms: 20_000, ..Dequeue::default() };
        let Ok(Response::Dequeue(taken)) = client.call(dequeue).await else { panic!("not taken") };
        client.reject(queue, &taken.deliveries[0], format!("fails in {queue}")).await.unwrap();
    }
    let shown = wait::until("both moves to be recorded", wait::PATIENCE, async || {
        let shown = operations::show_job(&client, client.ring(), "first", &sent.id.into()).await.unwrap().shown;
        shown.summary.contains("fails in third").then_some(shown)
    })
    .await;
    assert_eq!((shown.state, shown.moves.unwrap().to.unwrap().queue), (JobState::Dead, "third".into()));

    let signal = trine_protocol::queue::Signal::new("first", sent.id.into(), "go", "1");
    assert!(!client.signal(&signal).await.unwrap().answer.duplicate);
    for was in [JobState::Dead, JobState::Cancelled] {
        assert_eq!(client.cancel_job("first", sent.id).await.unwrap().answer.was, was);
    }

    // A unique key finds each dead letter that has it, the newest first, and none once they are gone.
    let unique = Some(Unique { key: "k".into(), ..Unique::default() });
    let mut ids = Vec::new();
    for _ in 0..2 {
        ids.push(client.submit(Submit { unique: unique.clone(), ..job("first", "b") }).await.unwrap().submitted.id);
        let Ok(Response::Dequeue(taken)) = client.call(Dequeue { queue: "first".into(), ..Dequeue::default() }).await
        else {
            panic!("not taken")
        };
        client.reject("first", &taken.deliveries[0], "fails").await.unwrap();
    }
    let has_moved = async || client.job("first", ids[1]).await.ok()?.shown.moves?.to;
    wait::until("both letters to move", wait::PATIENCE, has_moved).await;
    for id in ids.into_iter().rev() {
        assert_eq!(client.job("first", "k").await.unwrap().shown.id, id);
        assert_eq!(client.cancel_job("first", "k").await.unwrap().answer.was, JobState::Waiting);
    }
    assert_eq!(client.job("first", "k").await.unwrap().shown.state, JobState::Gone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_job_does_not_hide_the_holder_of_its_key_in_another_partition() {
    let Doomed { cluster: _cluster, client, .. } = Doomed::start().await;
    let declare = async |partitions| client.declare_partitioned("q", Policy { partitions, ..Policy::default() }).await;
    let name_where = |fits: fn(&str) -> bool| (0..1_000).map(|number| format!("n{number}")).find(|name| fits(name));
    // A lookup begins in partition 0, which the ordering key leaves when the queue grows.
    let key = name_where(|name| partition_of(name, 3) == 0).unwrap();
    let order = name_where(|name| partition_of(name, 2) == 0 && partition_of(name, 3) != 0).unwrap();
    let send = unique(&key, false, with(EnqueueOptions { key: order, ..EnqueueOptions::default() }, job("q", "a")));

    declare(2).await.unwrap();
    for (queue, to) in [("dead", ""), ("q#0", "dead")] {
        client.call(Amend::new(queue, vec![Setting::DeadTo(to.into())])).await.unwrap();
    }
    client.submit(send.clone()).await.unwrap();
    client.reject("q#0", &take(&client, "q#0").await, "fails").await.unwrap();
    wait::until("the letter to leave", wait::PATIENCE, async || declare(3).await.ok()).await;
    client.submit(send).await.unwrap();

    for state in [JobState::Waiting, JobState::Dead] {
        assert_eq!(client.job("q", key.as_str()).await.unwrap().shown.state, state);
        client.cancel_job("q", key.as_str()).await.unwrap();
    }
}

#[tokio::test]
async fn a_unique_key_finds_the_dead_letter_of_a_removed_partition() {
    let Doomed { cluster: _cluster, client, .. } = Doomed::start().await;
    let declare = async |partitions| client.declare_partitioned("q", Policy { partitions, ..Policy::default() }).await;
    let key = (0..1_000).map(|number| format!("n{number}")).find(|name| partition_of(name, 3) == 2).unwrap();
    declare(3).await.unwrap();
    for (queue, to) in [("dead", ""), ("q#2", "dead")] {
        client.call(Amend::new(queue, vec![Setting::DeadTo(to.into())])).await.unwrap();
    }
    client.submit(unique(&key, false, job("q", "a"))).await.unwrap();
    client.reject("q#2", &take(&client, "q#2").await, "fails").await.unwrap();
    wait::until("the letter to leave", wait::PATIENCE, async || declare(2).await.ok()).await;
    client.cancel_job("q", key.as_str()).await.expect("the letter is found");
}
