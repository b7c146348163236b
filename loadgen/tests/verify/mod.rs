//! `trine-loadgen --verify` against a correct server, and against the same server with one planted error.
//!
//! With the correct server it must end with 0. Each planted error must be found by its own check alone, and end the run
//! with 1. A generator that checks nothing fails all tests but the first; one with false alarms fails the first.

mod model;
mod server;

use std::process::{Output, Stdio};
use std::time::Duration;

use model::Lie;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use server::{Server, Stall};
use trine_testkit::turn::Turn;
use trine_testkit::{process, wait};

/// Longest time for one run of the generator.
const PATIENCE: Duration = Duration::from_secs(90);

async fn run(server: &Server, arguments: &[&str]) -> (Output, Value) {
    let mut command = tokio::process::Command::from(process::command(env!("CARGO_BIN_EXE_trine-loadgen")));
    command.args(arguments).args(["--json", "--quiet", "--endpoints", server.address()]).kill_on_drop(true);
    let output = tokio::time::timeout(PATIENCE, command.output()).await.expect("an end in time").expect("a process");
    let json = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));
    (output, json)
}

/// So few reads and writes that the newest value of a key is mostly about 80 ms old.
const RARE_WRITES: [&str; 9] = ["cache", "--names", "8", "--read-percent", "50", "--rate", "200", "--duration", "2s"];

/// The checks that found something.
fn found(json: &Value) -> Vec<&str> {
    let checks = json["checks"].as_object().expect("checks");
    checks.iter().filter(|(_, count)| count.as_u64() != Some(0)).map(|(name, _)| name.as_str()).collect()
}

/// The generator finds this lie with exactly one check.
async fn finds(lie: Lie, name: &str, arguments: &[&str]) {
    let turn = Turn::quiet();
    let server = Server::start(Some(lie), None).await;
    let arguments = [arguments, &["--verify"]].concat();
    // After the lie, the generator may only wait for a visibility timeout, which need not hold up other tests.
    let lied = async {
        wait::until(&format!("an occasion for {lie:?}"), wait::PATIENCE, async || server.has_lied().then_some(()))
            .await;
        drop(turn);
    };
    let ((output, json), ()) = tokio::join!(run(&server, &arguments), lied);
    assert_eq!(found(&json), [name], "{lie:?}: {json}");
    assert_eq!(output.status.code(), Some(1), "{lie:?}");
    assert!(json["evidence"][0].as_str().is_some_and(|evidence| evidence.starts_with(name)), "{json}");
}

#[tokio::test]
async fn the_truth_passes() {
    let _turn = Turn::alone();
    let passes = async |workload: &str| {
        let server = Server::start(None, None).await;
        let (output, json) = run(&server, &[workload, "--verify", "--duration", "1s", "--names", "8"]).await;
        assert_eq!(found(&json), [""; 0], "{json}");
        assert_eq!(output.status.code(), Some(0), "{json}");
        // Each check ran, and had something to check.
        let names: &[(&str, &str)] = match workload {
            "queue" => &[("lost", "enqueues_confirmed"), ("duplicated", "enqueues_confirmed")],
            "lock" => &[("two_holders", "grants"), ("token_inversions", "grants"), ("forgotten_grants", "grants")],
            "cache" => &[("stale_reads", "reads_checked"), ("lost_writes", "writes_confirmed")],
            _ => &[("lost", "enqueues_confirmed"), ("two_holders", "grants"), ("stale_reads", "reads_checked")],
        };
        for (check, note) in names {
            assert!(json["checks"][check].is_u64(), "{check}: {json}");
            assert!(json["notes"][note].as_u64().is_some_and(|count| count > 50), "{note}: {json}");
        }
    };
    tokio::join!(passes("queue"), passes("lock"), passes("cache"), passes("mixed"));
}

#[tokio::test]
async fn a_lost_message_is_found() {
    finds(Lie::LoseMessage, "lost", &["queue", "--names", "4", "--duration", "500ms"]).await;
}

#[tokio::test]
#[ignore = "slow: waits for a visibility timeout"]
async fn a_message_that_comes_back_after_its_ack_is_found() {
    finds(Lie::DeliverAgain, "duplicated", &["queue", "--names", "4", "--duration", "500ms"]).await;
}

#[tokio::test]
#[ignore = "slow: waits for a visibility timeout"]
async fn an_ack_that_the_cluster_forgets_is_found() {
    finds(Lie::ForgetAck, "duplicated", &["queue", "--names", "4", "--duration", "500ms"]).await;
}

#[tokio::test]
#[ignore = "slow: waits for a visibility timeout"]
async fn a_message_that_two_have_at_once_is_found() {
    finds(Lie::DeliverTwice, "duplicated", &["queue", "--names", "1", "--duration", "500ms"]).await;
}

#[tokio::test]
#[ignore = "slow: waits for a visibility timeout"]
async fn a_body_from_nowhere_is_found() {
    finds(Lie::InventBody, "out_of_nothing", &["queue", "--names", "4", "--duration", "500ms"]).await;
}

#[tokio::test]
async fn a_stale_read_is_found() {
    finds(Lie::ReadStale, "stale_reads", &RARE_WRITES).await;
}

#[tokio::test]
async fn a_stale_value_under_a_new_version_is_found() {
    finds(Lie::ReadStaleWithNewVersion, "stale_reads", &RARE_WRITES).await;
}

#[tokio::test]
async fn a_value_from_nowhere_is_found() {
    finds(Lie::InventValue, "out_of_nothing", &["cache", "--names", "4", "--duration", "500ms"]).await;
}

#[tokio::test]
async fn a_lost_write_is_found() {
    // Without reads during the load, only the final check can find it.
    let writes = ["cache", "--names", "4", "--read-percent", "0", "--duration", "500ms"];
    finds(Lie::LoseWrite, "lost_writes", &writes).await;
}

#[tokio::test]
async fn two_holders_are_found() {
    finds(Lie::GrantTwice, "two_holders", &["lock", "--names", "1", "--hold", "200ms", "--duration", "1s"]).await;
}

#[tokio::test]
async fn a_token_that_falls_is_found() {
    finds(Lie::LowerToken, "token_inversions", &["lock", "--names", "4", "--duration", "1s"]).await;
}

#[tokio::test]
async fn a_grant_that_the_cluster_forgets_is_found() {
    // One client, so that nobody else gets the lock meanwhile.
    let alone = ["lock", "--names", "4", "--clients", "1", "--in-flight", "1", "--duration", "500ms"];
    finds(Lie::ForgetGrant, "forgotten_grants", &alone).await;
}

#[tokio::test]
#[ignore = "slow: waits for reads that never succeed"]
async fn values_that_cannot_be_read_are_no_success() {
    let _turn = Turn::quiet();
    let server = Server::start(Some(Lie::FailReads), None).await;
    let arguments = ["cache", "--names", "1", "--duration", "500ms", "--verify"];
    let (output, json) = run(&server, &arguments).await;
    assert!(server.has_lied(), "{json}");
    assert_eq!((output.status.code(), found(&json)), (Some(1), vec![]), "{json}");
    assert_eq!(json["notes"]["last_reads_unanswered"], 1, "{json}");
    let why = json["incomplete"][0].as_str().expect("a sentence");
    assert!(why.starts_with("1 last reads had no answer") && why.contains("BusLeaseLapsed"), "{why}");
}

#[tokio::test]
async fn an_interrupt_ends_the_checks_and_keeps_the_measurements() {
    let _turn = Turn::quiet();
    let server = Server::start(None, None).await;
    let mut command = tokio::process::Command::from(process::command(env!("CARGO_BIN_EXE_trine-loadgen")));
    command.args(["queue", "--verify", "--duration", "200ms", "--json", "--quiet", "--endpoints", server.address()]);
    let child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("a process");
    // The rounds are over by then, and the checks take longer than a visibility timeout.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
    kill_process(pid, Signal::INT).expect("a signal");
    let output = tokio::time::timeout(PATIENCE, child.wait_with_output()).await.expect("an end").unwrap();
    let json: Value = serde_json::from_slice(&output.stdout).expect("the measurements");
    assert_eq!((output.status.code(), &json["incomplete"][0]), (Some(1), &"Ctrl-C ended the checks".into()), "{json}");
    assert!(json["operations"]["enqueue"]["count"].as_u64() > Some(0), "{json}");
}

#[tokio::test]
async fn the_open_loop_shows_what_a_stall_makes_wait() {
    let _turn = Turn::alone();
    let arguments = ["queue", "--clients", "4", "--rate", "200", "--duration", "2s"];
    let calm = Server::start(None, None).await;
    let (_, json) = run(&calm, &arguments).await;
    let p99_us = |json: &Value| json["operations"]["round"]["p99_us"].as_u64().expect("rounds");
    assert!(p99_us(&json) < 200_000, "without a stall: {json}");
    assert_eq!((json["loop"]["due"].as_u64(), json["loop"]["never_begun"].as_u64()), (Some(400), Some(0)), "{json}");
    let stalling = Server::start(None, Some(Stall { after: 300, length: Duration::from_millis(500) })).await;
    let (_, json) = run(&stalling, &arguments).await;
    // 100 of the 400 rounds are due during the stall, so the slowest hundredth waited for nearly all of it, although
    // only four requests were in flight.
    assert!(p99_us(&json) > 400_000, "with a stall: {json}");
    assert!(json["loop"]["late"].as_u64() > Some(50), "{json}");
}

#[tokio::test]
async fn what_no_server_can_do_in_time_is_counted() {
    let _turn = Turn::quiet();
    let stalled = Server::start(None, Some(Stall { after: 300, length: Duration::from_secs(3) })).await;
    let (_, json) = run(&stalled, &["queue", "--clients", "2", "--rate", "400", "--duration", "1s"]).await;
    assert_eq!(json["loop"]["due"].as_u64(), Some(400), "{json}");
    let never_begun = json["loop"]["never_begun"].as_u64();
    assert!(never_begun > Some(50), "rounds that are due during the stall cannot begin: {json}");
}

#[tokio::test]
async fn the_same_seed_sends_the_same_requests() {
    let _turn = Turn::alone();
    let counts = async |seed: &str| {
        let server = Server::start(None, None).await;
        // One client at a fixed rate, so that the number of rounds is the same, too.
        let arguments =
            ["cache", "--clients", "1", "--rate", "100", "--duration", "1s", "--zipf", "1.1", "--seed", seed];
        let (_, json) = run(&server, &arguments).await;
        ["put", "get hit"].map(|name| json["operations"][name]["count"].as_u64())
    };
    let first = counts("7").await;
    assert_eq!(first, counts("7").await);
    assert_ne!(first, counts("8").await);
}
