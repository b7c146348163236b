//! The programs of `protocol/conformance`, which start their own nodes and build the driver of each language.

use trine_testkit::paths::{root, trine};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, python};

/// Runs a program, and checks that it succeeds and that each language has taken part.
fn passes(program: &str, arguments: &[&str]) {
    passes_in(&["go", "python", "rust", "typescript"], program, arguments);
}

fn passes_in(languages: &[&str], program: &str, arguments: &[&str]) {
    let sandbox = Sandbox::busy(trine());
    let ended = process::command_with_default_signals(python::with(&["msgpack"]))
        .arg("-B")
        .arg(root().join("protocol/conformance").join(program))
        .args(arguments)
        .env("TRINE_BIN", trine())
        .env("TMPDIR", sandbox.folder())
        .output()
        .expect("python3 starts");
    let printed = format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    println!("{printed}");
    assert!(ended.status.success(), "{program} has failed");
    for &language in languages {
        assert!(printed.split(|c: char| !c.is_alphabetic()).any(|word| word == language), "nothing of {language}");
    }
}

#[test]
#[ignore = "needs Python with msgpack, node, tsc and go"]
fn every_client_passes_the_scenarios() {
    passes("run.py", &[]);
}

/// The leader freezes, so its connections stay open and tell the client nothing.
#[test]
#[ignore = "needs Python with msgpack, node, tsc and go"]
fn every_client_outlasts_a_frozen_leader() {
    passes("run.py", &["--long", "--jobs", "4", "one bad node causes no error and costs no lock (freeze, leader)"]);
}

#[test]
#[ignore = "long: 60 clusters with a bad node, some behind HAProxy or nginx"]
fn every_client_outlasts_each_fault_of_one_node() {
    passes("run.py", &["--long", "--jobs", "4"]);
}

#[test]
#[ignore = "slow: 700 jobs, and each fault once"]
fn jobs_cross_languages_while_nodes_and_workers_die() {
    passes("trial.py", &["--jobs", "700", "--rounds", "1"]);
}

#[test]
#[ignore = "long: 20,000 jobs under 54 faults"]
fn twenty_thousand_jobs_cross_languages_while_nodes_and_workers_die() {
    passes("trial.py", &[]);
}

#[test]
#[ignore = "slow: each fault once, which takes a minute"]
fn concurrent_callers_lose_no_send_and_read_nothing_stale() {
    passes_in(&["go", "typescript"], "load.py", &[]);
}

#[test]
#[ignore = "long: a job uses up ten attempts with the default timeouts, which takes up to ten minutes"]
fn a_crash_a_hang_and_a_deploy_cost_no_other_job() {
    passes("deploy.py", &[]);
}
