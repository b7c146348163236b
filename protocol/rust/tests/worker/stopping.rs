//! Timeouts, drains, and handlers that do not cooperate.

use std::future::pending;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use tokio::sync::mpsc;
use trine_protocol::queue::{Dequeue, Policy};
use trine_testkit::wait::PATIENCE;
use trine_worker::{Error, Task};

use crate::{HOUR, Node, Running, soon};

const TIMED: Task<()> = Task::new("timed").timeout(Duration::from_millis(50)).max_attempts(1).keep(HOUR);
const ONCE: Task<(), u32> = Task::new("once").max_attempts(1).keep(HOUR);

#[tokio::test]
async fn a_handler_is_told_of_its_timeout() {
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&TIMED, async |(), job| {
        job.stopped().await;
        assert!(matches!(job.check(), Err(Error::Stopped(_))));
        Err("cleaned up".into())
    }));
    let job = TIMED.send(&node.client, &()).await.unwrap();
    assert_eq!(node.death(&TIMED, &job).await, "timeout: the attempt has taken more than 50ms: cleaned up");
}

#[tokio::test]
async fn a_handler_that_ignores_its_timeout_is_dropped_and_frees_its_slot() {
    let node = Node::start().await;
    let worker = node.worker().concurrency(1).handle(&TIMED, |(), _| pending()).handle(&ONCE, async |(), _| Ok(1));
    let _running = Running::start(worker);
    let hanging = TIMED.send(&node.client, &()).await.unwrap();
    let next = ONCE.send(&node.client, &()).await.unwrap();
    assert!(node.death(&TIMED, &hanging).await.starts_with("timeout"));
    assert_eq!(node.result(&ONCE, &next).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_worker_whose_slots_are_all_blocked_ends_with_an_error() {
    let node = Node::start().await;
    let (_unblock, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Arc::new(std::sync::Mutex::new(blocked));
    let job = TIMED.send(&node.client, &()).await.unwrap();
    let worker = node.worker().concurrency(1).handle(&TIMED, move |(), _| {
        let _ = blocked.lock().unwrap().recv();
        async { Ok(()) }
    });
    let ended = soon(worker.run_until(pending::<()>())).await;
    assert!(matches!(ended, Err(Error::Stuck { handlers: 1, .. })), "{ended:?}");
    assert!(node.death(&TIMED, &job).await.starts_with("timeout"));
}

#[tokio::test]
async fn a_handler_that_blocks_the_only_thread_keeps_its_job() {
    let node = Node::start().await;
    node.client.declare("tasks", Policy { visibility_ms: 6_000, ..Policy::default() }).await.unwrap();
    // Before the worker starts, or its handler could keep this thread from reading the answer.
    let job = ONCE.send_with(&node.client, &(), &trine_worker::SendOptions::new().max_attempts(2)).await.unwrap();
    let (started, rival_done) = (Arc::new(Barrier::new(2)), Arc::new(Barrier::new(2)));
    let barriers = (started.clone(), rival_done.clone());
    let _running = Running::start(node.worker().concurrency(1).handle(&ONCE, move |(), job| {
        barriers.0.wait();
        barriers.1.wait();
        async move { Ok(job.attempt()) }
    }));

    let config = node.client.config().clone();
    let rival = std::thread::spawn(move || {
        started.wait();
        let taken = tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = trine_worker::Client::connect(config).await?;
            client.dequeue_with(Dequeue { queue: "tasks".into(), wait_ms: 7_000, ..Dequeue::default() }).await
        });
        rival_done.wait();
        taken
    });
    assert_eq!(node.result(&ONCE, &job).await, 1);
    assert_eq!(rival.join().unwrap().unwrap().deliveries, []);
}

#[tokio::test]
async fn a_drain_acknowledges_what_finishes_in_its_clean_up_and_gives_the_rest_back() {
    const STOPS: Task<bool, u32> = Task::new("stops").max_attempts(1).keep(HOUR);
    let node = Node::start().await;
    let (tell_start, mut starts) = mpsc::unbounded_channel();
    let running = Running::start(node.worker().grace(Duration::ZERO).handle(&STOPS, move |finishes, job| {
        tell_start.send(()).unwrap();
        async move {
            let stop = job.stopped().await;
            if finishes { Ok(0) } else { Err(stop.into()) }
        }
    }));
    let finishing = STOPS.send(&node.client, &true).await.unwrap();
    let unfinished = STOPS.send(&node.client, &false).await.unwrap();
    for _ in 0..2 {
        soon(starts.recv()).await;
    }
    running.drain().await;

    let _next = Running::start(node.worker().handle(&STOPS, async |_, job| Ok(job.attempt())));
    assert_eq!(node.result(&STOPS, &finishing).await, 0);
    assert_eq!(node.result(&STOPS, &unfinished).await, 1);
}

#[tokio::test]
async fn a_worker_whose_future_is_dropped_gives_its_job_back() {
    let node = Node::start().await;
    node.client.declare("tasks", Policy { visibility_ms: 600_000, ..Policy::default() }).await.unwrap();
    let (tell_start, mut starts) = mpsc::unbounded_channel();
    let running = Running::start(node.worker().concurrency(1).grace(Duration::ZERO).handle(&ONCE, move |(), job| {
        tell_start.send(()).unwrap();
        async move { Err(job.stopped().await.into()) }
    }));
    let job = ONCE.send(&node.client, &()).await.unwrap();
    soon(starts.recv()).await;
    running.ended.abort();
    let dequeue = Dequeue { queue: "tasks".into(), wait_ms: PATIENCE.as_millis() as u32, ..Dequeue::default() };
    let taken = node.client.dequeue_with(dequeue).await.unwrap().deliveries;
    assert_eq!((taken[0].id, taken[0].deliveries), (job.job.id, 1));
}

#[tokio::test]
async fn a_full_queue_does_not_hold_up_another() {
    let node = Node::start().await;
    let (slow, fast) = (ONCE.queue("slow"), ONCE.queue("fast"));
    slow.send(&node.client, &()).await.unwrap();
    let worker = node.worker().concurrency(1).handle(&slow, |(), _| pending()).handle(&fast, async |(), _| Ok(7));
    let _running = Running::start(worker);
    for _ in 0..3 {
        let job = fast.send(&node.client, &()).await.unwrap();
        assert_eq!(node.result(&fast, &job).await, 7);
    }
}
