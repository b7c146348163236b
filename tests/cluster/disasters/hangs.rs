//! A disk that does not answer, and a log that nobody reads: the node says so, and goes on with what it can.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use rustix::process::Signal;
use trine_testkit::ports::{CLIENT, PEER, QUEUE_HTTP};
use trine_testkit::process::{Process, command};
use trine_testkit::sandbox::{CLUSTER_ID, Sandbox};
use trine_testkit::{http, wait};

use crate::TRINE;
use crate::support::preload::preload;

/// Far longer than anything here takes on an idle machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Starts three nodes, the first of them with the disk of `stall.c`.
async fn start_with_faulty_disk(sandbox: &Sandbox) -> [Process; 3] {
    let folder = sandbox.folder();
    let small = ["--memory-mb", "64"];
    let mut first = command(TRINE);
    first.args(sandbox.serve_arguments(1)).args(small).envs(preload("cluster/disasters/stall.c"));
    let nodes = [Process::spawn(&mut first, folder, "node1"), sandbox.serve(2, &small), sandbox.serve(3, &small)];
    sandbox.ready(&[1, 2, 3]).await;
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sync_of_the_state_store_ends_the_process() {
    let sandbox = Sandbox::new(TRINE);
    let mut nodes = start_with_faulty_disk(&sandbox).await;
    let client = sandbox.patient_client(&[2, 3]).await;
    fs::write(sandbox.folder().join("fail"), "/state/sled-").expect("a file");
    let status = wait::until("the end of the node", PATIENCE, async || {
        client.enqueue("q", vec![7; 500_000]).await.expect("two nodes are a majority");
        nodes[0].exit_status()
    })
    .await;
    assert_eq!(status.code(), Some(1));
    assert!(nodes[0].printed().contains("Input/output error"));
}

/// Lets the syncs of the first node's files with this in their paths hang, while a client sends messages of so many bytes.
async fn hang(part: &str, message_bytes: Option<usize>, work: &str, named: &str) {
    let sandbox = Sandbox::new(TRINE);
    let folder = sandbox.folder();
    let nodes = start_with_faulty_disk(&sandbox).await;
    let client = sandbox.patient_client(&[2, 3]).await;
    fs::write(folder.join("stall"), part).expect("a file");
    if let Some(bytes) = message_bytes {
        for _ in 0..8 {
            client.enqueue("q", vec![7; bytes]).await.expect("two nodes are a majority");
        }
    }
    let page = |path| http::get(sandbox.address(QUEUE_HTTP, 1), path).expect("an answer");
    let complaint = format!("the disk does not answer: {named}");
    wait::until("a node that says that its disk hangs", PATIENCE, async || {
        let ready = page("/readyz");
        let is_logged = nodes[0].printed().contains("the disk does not answer");
        (ready.status == 503 && ready.text().contains(&complaint) && is_logged).then_some(())
    })
    .await;
    assert!(http::metric(page("/metrics").text(), "trine_disk_wait_seconds", work) >= 5.0);
    for asked in ["status", "health"] {
        let said = sandbox.run([asked, "--endpoints", &sandbox.endpoints(&[1])]);
        assert!(said.code == 5 && said.printed.contains(&complaint), "{said:?}");
    }
    fs::remove_file(folder.join("stall")).expect("it exists");
    sandbox.ready(&[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until a sync counts as hung"]
async fn a_log_that_does_not_sync_makes_its_node_not_ready() {
    hang("/log/", Some(1), "log", "the log").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until a sync counts as hung"]
async fn a_state_store_that_does_not_sync_makes_its_node_not_ready() {
    hang("/state/", Some(1_000_000), "state", "the state store").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until a sync counts as hung"]
async fn an_idle_node_notices_that_its_disk_hangs() {
    // Whichever work comes first.
    hang("/node1", None, "", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sync_that_hangs_between_the_tasks_stops_no_request_and_no_shutdown() {
    let sandbox = Sandbox::new(TRINE);
    let folder = sandbox.folder();
    let mut alone = command(TRINE);
    alone.args(["serve", "--node", "node1", "--data-dir", "data", "--threads", "1", "--member", &sandbox.member(1)]);
    alone.args(["--cluster-id", CLUSTER_ID]);
    let mut node = Process::spawn(alone.envs(preload("cluster/disasters/stall.c")), folder, "node1");
    sandbox.ready(&[1]).await;
    let client = sandbox.patient_client(&[1]).await;
    let sender = tokio::spawn(async move { while client.enqueue("q", "m").await.is_ok() {} });
    let hang = async || {
        fs::write(folder.join("stall-tasks"), "/log/").expect("a file");
        wait::until("a sync between the tasks", PATIENCE, async || folder.join("stall").exists().then_some(())).await;
        sandbox.status(1).await.expect("the node answers");
    };
    hang().await;
    fs::remove_file(folder.join("stall")).expect("it exists");
    // A second hang shows that the node has recovered from the first.
    hang().await;
    sender.abort();
    node.signal(Signal::TERM);
    wait::until("the drain", PATIENCE, async || node.printed().contains("draining").then_some(())).await;
    fs::remove_file(folder.join("stall")).expect("it exists");
    assert_eq!(node.exit_within(PATIENCE).code(), Some(0));
}

#[tokio::test]
async fn a_node_refuses_connections_while_it_loads_its_data() {
    let sandbox = Sandbox::new(TRINE);
    let data = sandbox.data(1);
    fs::create_dir_all(&data).expect("a folder");
    // The node reads this file first, and a read of an empty pipe waits.
    let identity = data.join("identity");
    mkfifoat(CWD, &identity, Mode::RWXU).expect("a pipe");
    let _node = sandbox.serve(1, &[]);
    // This succeeds only once the pipe has a reader.
    let open = async || rustix::fs::open(&identity, OFlags::WRONLY | OFlags::NONBLOCK, Mode::empty()).ok();
    let _pipe = wait::until("the node's first read", PATIENCE, open).await;

    for family in [CLIENT, PEER, QUEUE_HTTP] {
        let refusal = TcpStream::connect(sandbox.address(family, 1)).expect_err("nobody would answer");
        assert_eq!(refusal.kind(), ErrorKind::ConnectionRefused);
    }
}

/// Makes a pipe that is full, and stays so until somebody reads from it.
fn full_pipe(path: &Path) -> File {
    mkfifoat(CWD, path, Mode::RWXU).expect("a pipe");
    let mut pipe =
        File::from(rustix::fs::open(path, OFlags::RDWR | OFlags::NONBLOCK, Mode::empty()).expect("it opens"));
    while pipe.write(b"\n").is_ok() {}
    File::options().read(true).write(true).open(path).expect("it opens")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_nobody_reads_stops_no_request_and_no_shutdown() {
    let sandbox = Sandbox::new(TRINE);
    let pipes = ["text", "json"].map(|name| full_pipe(&sandbox.folder().join(name)));
    let start = |node, log: &str, format| {
        let mut shell = command("sh");
        shell.args(["-c", &format!("exec \"$@\" 2>{log}"), "sh", TRINE]).args(sandbox.serve_arguments(node));
        Process::spawn(shell.args(["--threads", "1", "--log-format", format]), sandbox.folder(), "shell")
    };
    let mut nodes = [start(1, "text", "text"), start(2, "json", "json"), start(3, "/dev/full", "text")];
    sandbox.ready(&[1, 2, 3]).await;
    sandbox.patient_client(&[1]).await.enqueue("q", "unseen").await.expect("the nodes work");
    let mut lines = BufReader::new(&pipes[1]).lines().map(|line| line.expect("a line"));
    assert!(lines.any(|line| line.contains("\"serving\"")), "what waited arrives");
    wait::until("lines that are counted as dropped", PATIENCE, async || {
        let page = http::get(sandbox.address(QUEUE_HTTP, 3), "/metrics").ok()?;
        (http::metric(page.text(), "trine_log_lines_dropped_total", "") > 0.0).then_some(())
    })
    .await;
    for node in &mut nodes {
        node.signal(Signal::TERM);
        assert_eq!(node.exit_within(PATIENCE).code(), Some(0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminal_that_nobody_reads_stops_no_cluster_and_no_shutdown() {
    let sandbox = Sandbox::new(TRINE);
    let _pipe = full_pipe(&sandbox.folder().join("terminal"));
    let offset = (sandbox.address(QUEUE_HTTP, 1).port() - QUEUE_HTTP).to_string();
    let mut shell = command("sh");
    shell.args(["-c", "exec \"$@\" >terminal 2>&1", "sh", TRINE, "up", "--port-offset", &offset]);
    let mut up = Process::spawn(&mut shell, sandbox.folder(), "shell");
    sandbox.ready(&[1, 2, 3]).await;
    let log = sandbox.folder().join("trine-data/node3/log");
    let starts = || fs::read_to_string(&log).unwrap_or_default().matches("serving").count();
    wait::until("the node's first start", PATIENCE, async || (starts() == 1).then_some(())).await;
    // By the time that this node is back, `up` has had something to say.
    rustix::process::kill_process(up.children()[2], Signal::KILL).expect("a node of ours");
    wait::until("the node's second start", PATIENCE, async || (starts() == 2).then_some(())).await;
    up.signal(Signal::TERM);
    assert_eq!(up.exit_within(PATIENCE).code(), Some(0));
}
