//! `trine-loadgen compare` with slow disks, from end to end.
//!
//! The launcher `slow_disk.c` is built for each test, and has its own tests in `test_slow_disk.py`.
//!
//! A busy machine can make any call slow, so times are checked only against lower bounds.

use std::path::PathBuf;

use serde_json::Value;
use trine_testkit::ports::CLIENT;
use trine_testkit::process::command;
use trine_testkit::sandbox::Sandbox;

const LOADGEN: &str = env!("CARGO_BIN_EXE_trine-loadgen");

fn launcher(sandbox: &Sandbox) -> PathBuf {
    let launcher = sandbox.folder().join("slow-disk");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/slow_disk.c");
    assert!(command("cc").args([source, "-pthread", "-o"]).arg(&launcher).status().unwrap().success());
    launcher
}

#[test]
fn a_delay_that_differs_from_the_flag_or_misses_a_server_is_refused() {
    let sandbox = Sandbox::new(crate::trine());
    let launcher = launcher(&sandbox);
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    for (flags, expected) in [
        (["--sync-delay-ms=0", "--rows=commit-1"], "runs under `slow-disk 2`, but --sync-delay-ms is 0"),
        (["--sync-delay-ms=2", "--rows=commit-1"], "must run on this machine under `slow-disk 2`"),
        (["--sync-delay-ms=2", "--rows=hit-1x50"], "is not about syncs"),
    ] {
        let compare = ["2", LOADGEN, "compare", "--alone", "--endpoints", address.as_str()];
        let ended = command(&launcher).args(compare).args(flags).output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(1) && ended.stdout.is_empty() && said.contains(expected), "{said}");
    }
}

#[test]
#[ignore = "long: a cluster, and several measurements of a second"]
fn the_delay_shows_in_trines_latency_and_in_the_limit() {
    let sandbox = Sandbox::busy(crate::trine());
    let ended = command(launcher(&sandbox))
        .args(["5", LOADGEN, "compare", "--alone", "--sync-delay-ms=5", "--rows=send-to-start,limit"])
        .args(["--runs=1", "--seconds=1", "--json"])
        .arg(format!("--trine={}", sandbox.trine().display()))
        .arg(format!("--data-dir={}", sandbox.folder().display()))
        .arg(format!("--port-offset={}", sandbox.address(CLIENT, 1).port() - CLIENT))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && said.contains("the delay reaches Trine x3"), "{said}");

    let pairs: Vec<Value> = serde_json::from_slice(&ended.stdout).unwrap();
    for figure in ["sync_delay_ms", "ours_p50_ms", "peer_p50_ms", "limit_ms"] {
        assert!(pairs[0][figure].as_f64().unwrap() >= 5.0, "{figure}: {}", pairs[0]);
    }
    // A row without a peer shows only its runs.
    let run = said.lines().find(|line| line.starts_with("send-to-start 1/1")).unwrap();
    let p50_ms: f64 = run.split(' ').skip_while(|word| *word != "p50").nth(1).unwrap().parse().unwrap();
    assert!(p50_ms >= 5.0 && run.contains(" 0.00 % failed"), "{run}");
}
