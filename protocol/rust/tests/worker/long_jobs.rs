//! Jobs with many steps and calls: what their worker asks for, and how their time counts.

use std::io;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use trine_testkit::wait;
use trine_worker::protocol::frame::HEADER_BYTES;
use trine_worker::protocol::{Request, codec};
use trine_worker::{BackOff, Branch, Client, ClientConfig, Failure, Task, Worker};

use crate::{HOUR, Node, Running, soon};

const FLOW: Task<()> = Task::new("flow").keep(HOUR);
const TOOL: Task<()> = Task::new("tool").queue("tools");

type Requests = Arc<Mutex<Vec<Request>>>;

/// Passes a connection on to the node, and notes its requests.
async fn relay(mut client: TcpStream, node_address: String, requests: Requests) -> io::Result<()> {
    let mut node = TcpStream::connect(node_address).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_node, mut to_node) = node.split();
    let pass_requests = async {
        while let Ok(length) = from_client.read_u32().await {
            let mut frame = vec![0; length as usize];
            from_client.read_exact(&mut frame).await?;
            let (header, body) = frame.split_at(HEADER_BYTES);
            let command = u16::from_be_bytes(*header.last_chunk().unwrap());
            requests.lock().unwrap().extend(codec::decode_request(command, body).map(|(_, request)| request));
            to_node.write_all(&[&length.to_be_bytes(), frame.as_slice()].concat()).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = pass_requests => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_client) => ended.map(drop),
    }
}

/// Runs one job of [`FLOW`] to its end, and returns the requests of its worker.
async fn requests_of(set_up: impl FnOnce(Worker) -> Worker) -> Vec<Request> {
    let node = Node::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = ClientConfig::new([listener.local_addr().unwrap().to_string()]);
    let (requests, node_address) = (Requests::default(), node.address.clone());
    let noted = requests.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, node_address.clone(), noted.clone()));
        }
    });
    let _running = Running::start(set_up(Worker::new(&Client::connect(config).await.unwrap())));
    node.result(&FLOW, &FLOW.send(&node.client, &()).await.unwrap()).await;
    requests.lock().unwrap().clone()
}

#[tokio::test]
async fn a_worker_resumes_with_the_steps_that_it_has_read_before() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let requests = requests_of(|worker| {
        worker.handle(&FLOW, async |(), job| {
            let run = RUNS.fetch_add(1, SeqCst);
            for turn in 0..=run {
                let answer = job.step(&turn.to_string(), async |_| Ok(run.to_string().repeat(600_000))).await?;
                if answer != turn.to_string().repeat(600_000) {
                    return Err(Failure::reject(format!("step {turn} has another value in run {run}")));
                }
            }
            if run < 4 { Err(Failure::snooze(Duration::ZERO)) } else { Ok(()) }
        })
    });
    let has_known = |request| match request {
        Request::ResumeSteps(resume) => Some(!resume.known.is_empty()),
        _ => None,
    };
    // Each resume fits one page, because it brings only the step of the run before. The first one brings none.
    assert_eq!(Vec::from_iter(requests.await.into_iter().filter_map(has_known)), [false, false, true, true, true]);
}

#[tokio::test]
async fn a_call_waits_unless_it_is_in_a_branch_or_needs_its_own_slot() {
    const NEIGHBOUR: Task<()> = Task::new("neighbour");
    let requests = requests_of(|worker| {
        let worker = worker.concurrency(1).handle(&TOOL, async |(), _| Ok(())).handle(&NEIGHBOUR, async |(), _| Ok(()));
        worker.handle(&FLOW, async |(), mut job| {
            job.call("free", &TOOL, &()).await?;
            job.call("full", &NEIGHBOUR, &()).await?;
            job.all(vec![Branch::new("only", async |mut job| Ok(job.call("branch", &TOOL, &()).await?))]).await?;
            Ok(())
        })
    });
    let mut calls = Vec::from_iter(requests.await.into_iter().filter_map(|request| match request {
        Request::CallJob(call) => Some((call.name, call.may_wait)),
        _ => None,
    }));
    calls.dedup_by(|later, first| later.0 == first.0);
    assert_eq!(calls, [("free".into(), true), ("full".into(), false), ("branch".into(), false)]);
}

#[tokio::test]
async fn the_time_before_a_call_does_not_count_after_it() {
    const LIMIT: Duration = Duration::from_secs(2);
    static FIRST_CALLED: OnceLock<Instant> = OnceLock::new();
    let timed = FLOW.timeout(LIMIT).back_off(BackOff::None);
    let node = Node::start().await;
    let (tell_stop, mut stops) = mpsc::unbounded_channel();
    let worker = node.worker().handle(&TOOL, async |(), _| Ok(())).handle(&timed, move |(), mut job| {
        let tell_stop = tell_stop.clone();
        async move {
            job.step("think", |_| tokio::time::sleep(LIMIT / 4).map(Ok)).await?;
            FIRST_CALLED.get_or_init(wait::now);
            job.call("tool", &TOOL, &()).await?;
            job.stopped().await;
            Ok(tell_stop.send(wait::now())?)
        }
    });
    let _running = Running::start(worker);
    timed.send(&node.client, &()).await.unwrap();
    let time_after_call = soon(stops.recv()).await.unwrap() - *FIRST_CALLED.get().unwrap();
    assert!(time_after_call >= LIMIT, "{time_after_call:?}");
}
