//! The console in a real browser, on real nodes. The scenarios are the Python files of this folder.

use std::path::Path;

use sha2::{Digest, Sha256};
use trine_testkit::ports::{QUEUE_HTTP, SQS};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, python};

use super::sqs::clients as sqs;
use crate::TRINE;

/// Runs the scenarios of one file on three nodes, which they may kill.
async fn browse(sandbox: &Sandbox, more: &[&str], scenarios: &str) {
    let nodes = sqs::start(sandbox, more).await;
    let addresses = [1, 2, 3].map(|node| format!("http://{}", sandbox.address(QUEUE_HTTP, node)));
    let ended = process::command_with_default_signals(python::with(&["playwright", "axe_playwright_python"]))
        .args(["-B", "-m", "unittest", scenarios])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/api/console"))
        .env("TRINE_URLS", addresses.join(","))
        .env("TRINE_SQS_ADDRESS", sandbox.address(SQS, 2).to_string())
        .env("TRINE_PIDS", nodes.each_ref().map(|node| node.pid().as_raw_nonzero().to_string()).join(","))
        .output()
        .expect("python3 starts");
    let printed = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && !printed.contains("Ran 0 tests"), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium, and the Playwright that .ci/python installs"]
async fn an_operator_uses_the_console() {
    browse(&Sandbox::busy(TRINE), &[], "test_operator").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Chromium, and the Playwright that .ci/python installs"]
async fn the_console_finds_messages_and_changes_only_those_that_it_names() {
    browse(&Sandbox::busy(TRINE), &[], "test_messages").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Chromium, and the Playwright that .ci/python installs"]
async fn the_console_tells_what_became_of_a_job() {
    browse(&Sandbox::busy(TRINE), &[], "test_jobs").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Chromium, and the Playwright that .ci/python installs"]
async fn the_console_runs_finished_jobs_again() {
    browse(&Sandbox::busy(TRINE), &[], "test_reruns").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Chromium, and the Playwright that .ci/python installs"]
async fn the_console_shows_a_stream_live_and_large_values_on_demand() {
    browse(&Sandbox::busy(TRINE), &[], "test_streams").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium, and the Playwright that .ci/python installs"]
async fn a_page_shows_each_event_once_through_a_killed_worker_a_killed_leader_and_a_reconnect() {
    browse(&Sandbox::busy(TRINE), &["--groups", "1"], "test_event_source").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Chromium, and the Playwright that .ci/python installs"]
async fn the_console_shows_the_cause_and_the_start_of_an_incident() {
    browse(&Sandbox::busy(TRINE), &[], "test_incidents").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Chromium, and the Playwright that .ci/python installs"]
async fn the_console_follows_the_permissions_of_a_token() {
    let sandbox = Sandbox::busy(TRINE);
    let identity = |(name, may): (&str, &str)| {
        format!(
            "[identity.{name}]\ntokens = [\"sha256:{}\"]\nmay = [{may}]\n",
            hex::encode(Sha256::digest(format!("token-of-{name}")))
        )
    };
    let identities = [
        ("admin", r#""queue:* *", "lock:* *", "cache:* *", "node:metrics""#),
        ("viewer", r#""queue:look *", "lock:look *", "cache:look *""#),
        ("billing", r#""queue:* invoices*""#),
        ("support", r#""queue:look *", "queue:send sent", "queue:take taken", "queue:send both", "queue:take both""#),
    ];
    let file = sandbox.folder().join("access.toml");
    std::fs::write(&file, identities.map(identity).concat()).unwrap();
    browse(&sandbox, &["--access", file.to_str().unwrap()], "test_tokens").await;
}
