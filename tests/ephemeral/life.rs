//! The start and the end of an ephemeral node.

use std::io::ErrorKind;
use std::net::TcpListener;

use rustix::process::{Pid, Signal};
use trine_testkit::process::{command, runs};

use super::*;

#[test]
fn every_service_answers_at_once_and_a_signal_leaves_nothing() {
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        let mut node = Node::start();
        assert_eq!(http::get(node.address("sqs"), "/readyz").unwrap().status, 200);
        node.ok("cache/put", json!({ "key": "k", "value": { "text": "v" } }));
        node.ok("lock/acquire", json!({ "lock": "l", "client": "c", "lease_ms": 1_000 }));
        node.send("q", 0);
        let used = Command::new("du").arg("-sk").arg(node.data_dir()).output().unwrap().stdout;
        let used_kib: u64 = String::from_utf8(used).unwrap().split('\t').next().unwrap().parse().unwrap();
        assert!(used_kib * 1024 < 5_000_000, "{used_kib} KiB");
        assert_eq!(node.line["durable"], false);
        node.process.signal(signal);
        assert!(node.process.exit_within(wait::PATIENCE).success());
        assert!(!node.data_dir().exists());
    }
}

#[test]
fn messages_that_are_larger_than_its_files_come_back_after_a_checkpoint() {
    let (node, text) = (Node::start(), "x".repeat(1_000_000));
    for _ in 0..20 {
        node.ok("queue/send", json!({ "queue": "q", "body": { "text": text } }));
    }
    assert!(node.ok("queue/receive", json!({ "queue": "q" }))["messages"][0]["body"]["text"] == text);
}

#[test]
fn it_ends_with_a_parent_that_is_killed() {
    let mut node = Node::of(command("sh").args(["-c", r#""$0" up --ephemeral; true"#, TRINE]), None);
    let pid = Pid::from_raw(node.line["pid"].as_i64().unwrap() as i32).unwrap();
    let program = Path::new(TRINE).canonicalize().unwrap();
    assert!(runs(pid, &program));
    node.process.kill();
    wait::until_blocking("the end of the node", wait::PATIENCE, || (!runs(pid, &program)).then_some(()));
    assert!(!node.data_dir().exists());
}

#[test]
fn it_outlives_the_thread_that_started_it() {
    let node = std::thread::spawn(Node::start).join().unwrap();
    // The wait spans several polls of the parent.
    assert_eq!(node.ok("queue/receive", json!({ "queue": "q", "wait_ms": 350 }))["messages"], json!([]));
}

#[test]
fn the_next_node_removes_the_folder_of_a_killed_one_and_no_other() {
    let living = Node::start();
    let mut killed = Node::of(&mut up(), Some(living.folder.path()));
    killed.process.kill();
    assert!(killed.data_dir().exists());
    let next = Node::of(&mut up(), Some(living.folder.path()));
    assert_eq!([&living, &killed, &next].map(|node| node.data_dir().exists()), [true, false, true]);
}

#[test]
fn the_variables_of_a_real_cluster_do_not_count() {
    let (data, redis) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let mut command = up();
    command
        .env("TRINE_DATA_DIR", data.path())
        .env("TRINE_MAIN_MEMORY", format!("redis://{}", redis.local_addr().unwrap()));
    for name in ["CONFIG", "ACCESS", "TLS_DIR", "CREDENTIALS", "CACHE_MB", "JOIN", "GROUPS", "LISTEN_METRICS"] {
        command.env(format!("TRINE_{name}"), "wrong");
    }
    let node = Node::of(&mut command, None);
    node.ok("cache/put", json!({ "key": "k", "value": { "text": "v" }, "ttl_ms": 1_000 }));
    redis.set_nonblocking(true).unwrap();
    assert_eq!(redis.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    assert_eq!(data.path().read_dir().unwrap().count(), 0);
}

#[test]
fn the_flags_of_a_real_cluster_are_refused() {
    for flag in ["--data-dir=d", "--config=c", "--main-memory=m", "--nodes=3", "--fresh", "--all-interfaces"] {
        let output = up().arg(flag).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains("trine up --ephemeral [--groups"), "{output:?}");
    }
}
