//! The subcommand `sqs` on real nodes.

use serde_json::Value;
use trine_testkit::ports::{ClosedPort, SQS};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, process};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqs_measures_each_system_and_names_one_that_fails() {
    let sandbox = Sandbox::busy(crate::trine());
    let _up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    let beside = |other: std::net::SocketAddr| {
        process::command(env!("CARGO_BIN_EXE_trine-loadgen"))
            .args(["sqs", "--json", "--clients", "3", "--queues", "2", "--runs", "3", "--duration", "50ms"])
            .args(["--endpoints", &sandbox.endpoints(&[1, 2, 3]), "--other", &other.to_string()])
            .args(["--sqs-addresses", &sandbox.address(SQS, 1).to_string()])
            .output()
            .expect("the generator starts")
    };
    let ended = beside(sandbox.address(SQS, 2));
    assert!(ended.status.success(), "{ended:?}");
    let figures: Value = serde_json::from_slice(&ended.stdout).expect("JSON");
    for system in ["native", "sqs", "other"] {
        let mut runs: [f64; 3] = serde_json::from_value(figures[system]["runs"].clone()).expect("three runs");
        runs.sort_by(f64::total_cmp);
        assert!(runs[1] > 0.0 && figures[system]["per_second"] == runs[1], "{figures}");
    }
    let listed = http::get(sandbox.address(SQS, 3), "/?Action=ListQueues").expect("an answer");
    assert!(listed.status == 200 && !listed.text().contains("loadgen"), "{}", listed.text());

    let closed = ClosedPort::take();
    let ended = beside(closed.address());
    let is_named = String::from_utf8_lossy(&ended.stderr).contains("other: unreachable");
    assert!(ended.status.code() == Some(1) && is_named, "{ended:?}");
}
