//! A handler that blocks the only thread for handlers: what becomes of the jobs behind it, and of the process.

use std::env;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::{Client, ClientConfig, Error, Sent, Task, Worker};

use crate::{HOUR, Node, Running, soon};

const BLOCK: Task<()> = Task::new("block");
const TIMED: Task<(), u32> = Task::new("timed").timeout(Duration::from_secs(1)).max_attempts(1).keep(HOUR);

fn runtime_with_one_thread() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// A worker on a runtime of its own, whose thread is blocked by one job while a timed job waits for it.
struct Blocked {
    unblock: std::sync::mpsc::Sender<()>,
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<Result<(), Error>>,
    waiting: Sent,
}

impl Blocked {
    async fn start(node: &Node) -> Self {
        let (unblock, unblocked) = std::sync::mpsc::channel::<()>();
        let (unblocked, (tell_start, mut starts)) = (Mutex::new(unblocked), mpsc::unbounded_channel());
        let worker = node.worker().grace(Duration::ZERO).handle(&TIMED, async |(), job| Ok(job.attempt()));
        let worker = worker.handle(&BLOCK, move |(), _| {
            let _ = tell_start.send(());
            let _ = unblocked.lock().unwrap().recv();
            async { Ok(()) }
        });
        let ((stop, stopped), (tell_end, ended)) = (oneshot::channel(), oneshot::channel());
        std::thread::spawn(move || {
            let runtime = runtime_with_one_thread();
            let _ = tell_end.send(runtime.block_on(worker.run_until(stopped)));
        });
        BLOCK.send(&node.client, &()).await.unwrap();
        soon(starts.recv()).await;
        let waiting = TIMED.send(&node.client, &()).await.unwrap();
        wait::until("both jobs in the worker", PATIENCE, async || {
            (node.client.show_queue("tasks").await.unwrap().line.in_flight == 2).then_some(())
        })
        .await;
        Self { unblock, stop, ended, waiting }
    }
}

#[tokio::test]
async fn a_job_that_has_waited_for_a_thread_runs_in_its_first_attempt() {
    let node = Node::start().await;
    let Blocked { unblock, stop, ended, waiting } = Blocked::start(&node).await;
    drop(unblock);
    assert_eq!(node.result(&TIMED, &waiting).await, 1);
    drop(stop);
    soon(ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_drain_gives_back_a_job_that_never_started_and_counts_only_the_other_as_stuck() {
    let node = Node::start().await;
    let Blocked { unblock: _unblock, stop, ended, waiting } = Blocked::start(&node).await;
    drop(stop);
    let ended = soon(ended).await.unwrap();
    assert!(matches!(ended, Err(Error::Stuck { handlers: 1, .. })), "{ended:?}");
    let _next = Running::start(node.worker().handle(&TIMED, async |(), job| Ok(job.attempt())));
    assert_eq!(node.result(&TIMED, &waiting).await, 1);
}

/// What `#[tokio::main]` makes of a program that returns the result of `run`. It hangs in the drop of its runtime.
fn program_that_never_exits(endpoint: &str) {
    tracing_subscriber::fmt().init();
    let _ = runtime_with_one_thread().block_on(async {
        let client = Client::connect(ClientConfig::new([endpoint])).await?;
        BLOCK.send(&client, &()).await?;
        let worker = Worker::new(&client).grace(Duration::ZERO).handle(&BLOCK, async |(), _| {
            println!("the handler blocks");
            loop {
                std::thread::park();
            }
        });
        worker.run().await.inspect_err(|error| println!("run returns {error:?}"))
    });
}

#[tokio::test]
async fn one_signal_drains_a_blocked_worker_and_the_next_ends_its_process() {
    const THIS_TEST: &str = "blocking::one_signal_drains_a_blocked_worker_and_the_next_ends_its_process";
    const ENDPOINT: &str = "ENDPOINT_OF_BLOCKED_PROGRAM";
    if let Ok(endpoint) = env::var(ENDPOINT) {
        return std::thread::spawn(move || program_that_never_exits(&endpoint)).join().unwrap();
    }
    let node = Node::start().await;
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", THIS_TEST, "--nocapture"]).env(ENDPOINT, &node.client.config().endpoints[0]);
    let mut program = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let pid = Pid::from_raw(program.id().unwrap() as i32).unwrap();
    let mut lines = BufReader::new(program.stdout.take().unwrap()).lines();
    let mut printed =
        async |words: &str| while !soon(lines.next_line()).await.unwrap().expect(words).contains(words) {};

    printed("the handler blocks").await;
    kill_process(pid, Signal::TERM).unwrap();
    printed("restart the process").await;
    printed("run returns Stuck").await;
    kill_process(pid, Signal::TERM).unwrap();
    assert_eq!(soon(program.wait()).await.unwrap().code(), Some(143));
}
