//! Sends, results, and the settings that are refused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::Semaphore;
use trine_protocol::ErrorCode;
use trine_protocol::queue::Policy;
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::{BackOff, Error, JobState, SendOptions, Task};

use crate::{HOUR, Node, Running, soon};

const DOUBLE: Task<u32, u32> = Task::new("double").keep(HOUR);
const COUNT: Task<u32> = Task::new("count");

#[tokio::test]
async fn many_jobs_have_their_own_results_in_a_queue_with_partitions() {
    let node = Node::start().await;
    node.client.declare_partitioned("tasks", Policy { partitions: 3, ..Policy::default() }).await.unwrap();
    let sent = DOUBLE.send_many(&node.client, 0..20, &SendOptions::new()).await.unwrap();
    let _running = Running::start(node.worker().handle(&DOUBLE, async |number, _| Ok(2 * number)));
    for (number, job) in (0..).zip(sent) {
        assert_eq!(node.result(&DOUBLE, &job.unwrap()).await, 2 * number);
    }
}

#[tokio::test]
async fn a_repeated_send_many_stores_only_the_missing_jobs() {
    let node = Node::start().await;
    let options = SendOptions::new().dedup_id("backfill");
    COUNT.send_many(&node.client, 0..1_100, &options).await.unwrap();
    let again = COUNT.send_many(&node.client, 0..1_500, &options).await.unwrap();
    let duplicates = Vec::from_iter(again.into_iter().map(|sent| sent.unwrap().duplicate));
    assert_eq!(duplicates, [[true].repeat(1_100), [false].repeat(400)].concat());
}

#[tokio::test]
async fn a_worker_holds_no_more_jobs_than_it_has_slots_and_runs_each_once() {
    let node = Node::start().await;
    COUNT.send_many(&node.client, 0..500, &SendOptions::new()).await.unwrap();
    let (gate, runs) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
    let shared = (gate.clone(), runs.clone());
    let running = Running::start(node.worker().concurrency(7).handle(&COUNT, move |_, _| {
        let (gate, runs) = shared.clone();
        async move {
            runs.fetch_add(1, SeqCst);
            gate.acquire().await?.forget();
            Ok(())
        }
    }));
    let counts = async || node.client.show_queue("tasks").await.unwrap().line;
    for done in [0, 3, 200] {
        wait::until("full slots", PATIENCE, async || (runs.load(SeqCst) >= done + 7).then_some(())).await;
        let counts = counts().await;
        assert_eq!((counts.in_flight, counts.ready), (7, 493 - done as u64));
        gate.add_permits(if done == 0 { 3 } else { 197 });
    }
    gate.add_permits(500);
    wait::until("all jobs", PATIENCE, async || (runs.load(SeqCst) >= 500).then_some(())).await;
    running.drain().await;
    let counts = counts().await;
    assert_eq!((runs.load(SeqCst), counts.in_flight, counts.ready), (500, 0, 0));
}

#[tokio::test]
async fn a_unique_job_is_replaced_and_cancelled() {
    let node = Node::start().await;
    let client = &node.client;
    let unique = SendOptions::new().unique("report").delay(HOUR);
    let first = DOUBLE.send_with(client, &1, &unique).await.unwrap();
    assert!(DOUBLE.send_with(client, &2, &unique).await.unwrap().duplicate);
    let last = DOUBLE.send_with(client, &3, &unique.replace()).await.unwrap();
    assert_eq!(DOUBLE.state(client, &first).await.unwrap().state, JobState::Replaced);
    assert_eq!(DOUBLE.state(client, &last).await.unwrap().state, JobState::Delayed);
    DOUBLE.cancel(client, &last).await.unwrap();
    assert!(matches!(DOUBLE.result(client, &last).await, Err(Error::NoResult { state: JobState::Cancelled, .. })));
}

#[tokio::test]
async fn a_unique_key_names_its_job_in_any_partition() {
    let node = Node::start().await;
    let client = &node.client;
    client.declare_partitioned("tasks", Policy { partitions: 3, ..Policy::default() }).await.unwrap();
    for key in ["a", "b", "c"] {
        // The key for the order chooses the partition.
        let sent = DOUBLE.send_with(client, &1, &SendOptions::new().unique("report").key(key)).await.unwrap();
        assert_eq!(DOUBLE.find_unique(client, "report").await.unwrap().as_ref(), Some(&sent.job));
        assert!(!DOUBLE.signal_unique(client, "report", "go", &1).await.unwrap().duplicate);
        assert!(DOUBLE.signal(client, &sent, "go", &2).await.unwrap().duplicate);
        DOUBLE.cancel_unique(client, "report").await.unwrap();
        assert_eq!(DOUBLE.state(client, &sent).await.unwrap().state, JobState::Cancelled);
    }
    assert_eq!(DOUBLE.find_unique(client, "report").await.unwrap(), None);
    assert_eq!(DOUBLE.cancel_unique(client, "report").await.unwrap_err().code(), Some(ErrorCode::NoSuchJob));
    assert_eq!(DOUBLE.signal_unique(client, "report", "go", &1).await.unwrap_err().code(), Some(ErrorCode::NoSuchJob));
}

#[tokio::test]
async fn a_wrong_send_is_refused_and_stores_nothing() {
    let node = Node::start().await;
    let client = &node.client;
    let plain = SendOptions::new;
    let wrong = [plain().replace(), plain().again(), plain().max_attempts(0), plain().priority(200)];
    for options in wrong.into_iter().chain([plain().dedup_id(""), plain().unique("")]) {
        let error = COUNT.send_with(client, &1, &options).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::InvalidArgument), "{options:?}");
    }
    assert!(COUNT.send_many(client, [1, 2], &plain().unique("one")).await.is_err());
    let by_pair = Task::<BTreeMap<(u8, u8), u8>>::new("pairs");
    let all_args = [BTreeMap::new(), BTreeMap::from([((1, 2), 3)])];
    assert!(matches!(by_pair.send_many(client, all_args, &plain()).await, Err(Error::Json { .. })));
    assert_eq!(client.show_queue("tasks").await.unwrap().line.ready, 0);
}

#[tokio::test]
async fn a_job_is_sent_without_a_trace_that_does_not_fit() {
    let node = Node::start().await;
    let parent = DOUBLE.max_attempts(1);
    let _running = Running::start(node.worker().handle(&parent, async |number, job| {
        let full = SendOptions::new().header("a", "x".repeat(4_095));
        COUNT.queue("children").send_with(job.client(), &number, &full).await?;
        Ok(number)
    }));
    let traced = SendOptions::new().header("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    let sent = parent.send_with(&node.client, &7, &traced).await.unwrap();
    assert_eq!(node.result(&parent, &sent).await, 7);
}

#[tokio::test]
async fn a_worker_with_a_wrong_setting_does_not_start() {
    let node = Node::start().await;
    let with = |task: Task<u32>| node.worker().handle(&task, async |_, _| Ok(()));
    let wrong = [
        (node.worker(), "no handler"),
        (with(COUNT).concurrency(0), "concurrency is 0"),
        (with(COUNT).queue_concurrency("other", 1), "'other'"),
        (with(COUNT).handle(&COUNT, async |_, _| Ok(())), "two handlers"),
        (with(Task::new("")), "name of a task"),
        (with(COUNT.queue("")), "queue"),
        (with(COUNT.max_attempts(0)), "0 attempts"),
        (with(COUNT.timeout(Duration::ZERO)), "timeout of 0"),
        (with(COUNT.back_off(BackOff::Fixed { ms: u32::MAX })), "task 'count' has a wrong setting"),
        (with(COUNT.keep(Duration::MAX)), "keep"),
    ];
    for (worker, words) in wrong {
        let error = soon(worker.run_until(std::future::pending::<()>())).await.unwrap_err();
        assert!(error.code() == Some(ErrorCode::InvalidArgument) && error.to_string().contains(words), "{error}");
    }
}

#[tokio::test]
async fn a_call_that_fails_while_the_own_cluster_works_uses_an_attempt() {
    let node = Node::start().await;
    let task = DOUBLE.max_attempts(1);
    let _running = Running::start(node.worker().handle(&task, async |number, _| {
        let sent: Result<(), _> = Err(trine_protocol::Error::new(ErrorCode::Unreachable, "a wrong address"));
        sent?;
        Ok(number)
    }));
    let sent = task.send(&node.client, &7).await.unwrap();
    assert!(node.death(&task, &sent).await.contains("a wrong address"));
}
