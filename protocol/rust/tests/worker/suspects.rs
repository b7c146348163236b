//! Jobs that may have crashed a worker, in the cases where the node alone does not keep them apart.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Barrier, Semaphore, mpsc, oneshot};
use trine_protocol::operations::{ask, declare};
use trine_protocol::queue::{Dequeue, Policy, Receipt, ShowQueue};
use trine_testkit::wait::{self, PATIENCE};
use trine_testkit::{paths, process};
use trine_worker::{BackOff, SendOptions, Sent, Task, Worker};

use crate::{HOUR, Node, Running, soon};

/// The node does not learn a limit from this task.
const UNLIMITED: Task<(), u32> = Task::new("risky").back_off(BackOff::None).keep(HOUR);
/// A job of this task is a suspect after one timeout.
const TWICE: Task<(), u32> = UNLIMITED.max_attempts(2);

/// Runs the calling test in a new process. A suspect affects all workers of its process, and so would affect other tests.
fn in_own_process<F: Future<Output = ()>>(test: F) {
    const VARIABLE: &str = "TEST_HAS_OWN_PROCESS";
    if std::env::var_os(VARIABLE).is_some() {
        return tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    }
    // The type of the block is `worker::suspects::NAME::{{closure}}`.
    let name = std::any::type_name::<F>().trim_start_matches("worker::").trim_end_matches("::{{closure}}");
    let mut command = process::command(std::env::current_exe().unwrap());
    let ended = command.args(["--exact", name]).env(VARIABLE, "1").env("TRINE_BIN", paths::trine()).output().unwrap();
    let printed = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success() && printed.contains(" 1 passed"), "{printed}");
}

/// Takes the job as a worker that will never report.
async fn take(node: &Node, sent: &Sent) -> Receipt {
    let (queue, consumer) = (sent.job.queue.clone(), "crashed".into());
    let dequeue = Dequeue { queue, consumer, count_max: 1, visibility_ms: 600_000, ..Dequeue::default() };
    node.client.dequeue_with(dequeue).await.unwrap().deliveries[0].receipt()
}

async fn time_out(node: &Node, sent: &Sent, receipt: Receipt) {
    node.client.extend(&sent.job.queue, receipt, 1).await.unwrap();
}

/// Sends a job of each task, and lets its first delivery time out.
async fn crash(node: &Node, tasks: [&Task<(), u32>; 2]) -> Vec<Sent> {
    let mut taken = Vec::new();
    for task in tasks {
        let sent = task.send(&node.client, &()).await.unwrap();
        taken.push((take(node, &sent).await, sent));
    }
    for (receipt, sent) in &taken {
        time_out(node, sent, *receipt).await;
    }
    taken.into_iter().map(|(_, sent)| sent).collect()
}

/// A worker whose jobs run until the gate is closed.
fn gated(node: &Node, task: &Task<(), u32>, gate: &Arc<Semaphore>) -> Worker {
    let gate = gate.clone();
    node.worker().handle(task, move |(), job| {
        let gate = gate.clone();
        async move {
            let _ = gate.acquire().await;
            Ok(job.attempt())
        }
    })
}

async fn assert_one_waits_for_the_other(node: &Node, jobs: &[Sent], gate: &Semaphore) {
    wait::until("one declined job", PATIENCE, async || {
        let mut declined = 0;
        for job in jobs {
            let reason = TWICE.state(&node.client, job).await.unwrap().reason;
            declined += u8::from(reason.contains("waiting for another job that may have crashed a worker"));
        }
        (declined == 1).then_some(())
    })
    .await;
    gate.close();
    for job in jobs {
        assert_eq!(node.result(&TWICE, job).await, 2);
    }
}

#[test]
fn timed_out_jobs_run_apart_in_the_last_attempt_that_only_the_worker_knows_of() {
    in_own_process(async {
        let (node, gate) = (Node::start().await, Arc::new(Semaphore::new(0)));
        let jobs = crash(&node, [&UNLIMITED, &UNLIMITED]).await;
        let running = Running::start(gated(&node, &TWICE, &gate));
        assert_one_waits_for_the_other(&node, &jobs, &gate).await;
        running.drain().await;
    });
}

#[test]
fn timed_out_jobs_with_more_attempts_run_side_by_side() {
    in_own_process(async {
        let node = Node::start().await;
        let jobs = crash(&node, [&UNLIMITED, &UNLIMITED]).await;
        let both_run = Arc::new(Barrier::new(2));
        let running = Running::start(node.worker().handle(&UNLIMITED, move |(), job| {
            let both_run = both_run.clone();
            async move {
                both_run.wait().await;
                Ok(job.attempt())
            }
        }));
        for job in &jobs {
            assert_eq!(node.result(&UNLIMITED, job).await, 2);
        }
        running.drain().await;
    });
}

#[test]
fn suspects_of_two_partitions_run_apart() {
    in_own_process(async {
        let (node, gate) = (Node::start().await, Arc::new(Semaphore::new(0)));
        node.client.declare_partitioned("tasks", Policy { partitions: 2, ..Policy::default() }).await.unwrap();
        let jobs = crash(&node, [&TWICE.queue("tasks#0"), &TWICE.queue("tasks#1")]).await;
        let running = Running::start(gated(&node, &TWICE, &gate));
        assert_one_waits_for_the_other(&node, &jobs, &gate).await;
        running.drain().await;
    });
}

#[test]
fn suspects_of_two_workers_in_one_process_run_apart() {
    in_own_process(async {
        let (node, gate) = (Node::start().await, Arc::new(Semaphore::new(0)));
        let tasks = [&TWICE.queue("a"), &TWICE.queue("b")];
        let jobs = crash(&node, tasks).await;
        let workers = tasks.map(|task| Running::start(gated(&node, task, &gate)));
        assert_one_waits_for_the_other(&node, &jobs, &gate).await;
        for running in workers {
            running.drain().await;
        }
    });
}

#[test]
fn a_held_job_that_the_node_no_longer_suspects_keeps_no_last_attempt_away() {
    in_own_process(async {
        let node = Node::start().await;
        let (first, second) = (TWICE.queue("a"), UNLIMITED.queue("b").max_attempts(1));
        // The worker learns of the cancel below only by asking for the suspicion, and not by a renewal.
        declare(&node.client, "a", &Policy { visibility_ms: 600_000, ..Policy::default() }).await.unwrap();
        let held = first.send(&node.client, &()).await.unwrap();
        time_out(&node, &held, take(&node, &held).await).await;

        let (tell_start, mut starts) = mpsc::unbounded_channel();
        let places = Arc::new(Semaphore::new(1));
        let places_of_first = places.clone();
        let worker = node.worker().grace(Duration::ZERO).handle(&first, move |(), _| {
            let place = places_of_first.clone().try_acquire_owned().unwrap();
            tell_start.send(()).unwrap();
            async move {
                let _until_dropped = place;
                pending().await
            }
        });
        let running = Running::start(worker.handle(&second, move |(), _| {
            let first_is_running = places.available_permits() == 0;
            async move { Ok(first_is_running.into()) }
        }));
        soon(starts.recv()).await;
        first.cancel(&node.client, &held).await.unwrap();
        let next = second.send(&node.client, &()).await.unwrap();
        assert_eq!(node.result(&second, &next).await, 1, "it has waited until the first handler was dropped");
        running.drain().await;
    });
}

#[test]
fn a_last_attempt_waits_for_a_suspect_and_its_slot_rests_for_a_while() {
    const ONCE: Task<(), u32> = Task::new("once").queue("others").max_attempts(1).keep(HOUR);
    in_own_process(async {
        let node = Node::start().await;
        let suspect = TWICE.send(&node.client, &()).await.unwrap();
        time_out(&node, &suspect, take(&node, &suspect).await).await;
        let (tell_start, mut starts) = mpsc::unbounded_channel();
        let worker = node.worker().concurrency(1).handle(&TWICE, move |(), _| {
            let (end, ended) = oneshot::channel::<()>();
            tell_start.send(end).unwrap();
            async move { Ok(ended.await.map_or(0, |()| 1)) }
        });
        let running = Running::start(worker.handle(&ONCE, async |(), job| Ok(job.attempt())));
        let end_suspect = soon(starts.recv()).await.unwrap();

        let first = ONCE.send(&node.client, &()).await.unwrap();
        let second = ONCE.send(&node.client, &()).await.unwrap();
        // A free slot would fetch the second job at once.
        let delivered = wait::until("the decline", PATIENCE, async || {
            let queue = ask(&node.client, ShowQueue { queue: "others".into() }).await.unwrap().line;
            queue.traffic.map(|traffic| traffic.delivered).filter(|delivered| queue.ready == 2 && *delivered > 0)
        });
        assert_eq!(delivered.await, 1);

        // The slot rests only for a while, so a job with more attempts gets its turn beside the suspect.
        ONCE.cancel(&node.client, &second).await.unwrap();
        let ordinary =
            ONCE.send_with(&node.client, &(), &SendOptions::new().max_attempts(3).priority(9)).await.unwrap();
        assert_eq!(node.result(&ONCE, &ordinary).await, 1);

        end_suspect.send(()).unwrap();
        assert_eq!(node.result(&ONCE, &first).await, 1);
        running.drain().await;
    });
}
