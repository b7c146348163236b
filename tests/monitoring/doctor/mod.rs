//! `trine doctor` on real nodes: it finds each planted fault, and nothing on a healthy cluster.
//!
//! `faults` plants faults of nodes and queues, `links` those between nodes, and `sight` limits what the doctor may see.
//! A busy machine causes true findings for a moment, so each test waits until the findings are exactly the planted ones.
//! `disk.c` makes the speed of the machine's disk irrelevant.

mod faults;
mod links;
mod sight;

use std::process::Command;

use rustix::process::{Resource, getrlimit};
use serde_json::{Value, json};
use trine_testkit::http;
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::process::{Process, command};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::{PATIENCE, until_blocking};

use crate::TRINE;
use crate::support::preload::preload;

struct Ward {
    sandbox: Sandbox,
    /// The number of the client port that commands use.
    port: usize,
    /// Whether the doctor is told to skip the limit of open files.
    skips_descriptors: bool,
}

/// The hard limit of open files that the nodes inherit, if it is so low that the doctor rightly warns of it.
fn low_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).maximum.filter(|limit| *limit < 4_096)
}

impl Ward {
    fn new() -> Self {
        Self { sandbox: Sandbox::new(TRINE), port: 1, skips_descriptors: low_file_limit().is_some() }
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.sandbox.folder().join(name), text).expect("a file");
    }

    fn spawn(&self, command: &mut Command, name: &str) -> Process {
        command.envs(preload("monitoring/doctor/disk.c")).env("SLOW_IF", format!("slow-{name}"));
        Process::spawn(command, self.sandbox.folder(), name)
    }

    fn serve(&self, node: usize, flags: &str) -> Process {
        self.spawn(
            command(TRINE).args(self.sandbox.serve_arguments(node)).args(flags.split_whitespace()),
            &format!("node{node}"),
        )
    }

    /// Returns the exit code and the output of a client's command.
    fn run(&self, line: &str) -> (i32, String) {
        let skip = if self.skips_descriptors && line.starts_with("doctor") { "--skip descriptors" } else { "" };
        let line = format!("{line} {skip} --endpoints {}", self.sandbox.endpoints(&[self.port]));
        let ended = self.sandbox.run(line.split_whitespace());
        (ended.code, ended.printed)
    }

    fn done(&self, line: &str) -> String {
        until_blocking(line, PATIENCE, || Some(self.run(line)).filter(|(code, _)| *code == 0)).1
    }

    /// The temporary folder of some machines is in memory. The doctor is right to say so, and the tests overlook that.
    fn is_in_memory(&self) -> bool {
        rustix::fs::statfs(self.sandbox.folder()).expect("a file system").f_type == 0x0102_1994
    }

    /// Whether the findings, as `severity check: text`, begin with these texts and are no more.
    fn are(&self, report: &Value, expected: &[&str]) -> bool {
        let found = report["findings"].as_array().expect("findings").iter().map(|finding| {
            let [severity, check, text, advice] =
                ["severity", "check", "text", "advice"].map(|name| finding[name].as_str().expect("a text"));
            assert!(!advice.is_empty(), "{finding}");
            format!("{severity} {check}: {text}")
        });
        let is_about_this_machine = |line: &String| {
            let is_inherited = |limit| line.contains("descriptors") && line.contains(&format!(" is {limit},"));
            (self.is_in_memory() && line.contains("file-system")) || low_file_limit().is_some_and(is_inherited)
        };
        let found = Vec::from_iter(found.filter(|line| !is_about_this_machine(line)));
        found.len() == expected.len() && found.iter().zip(expected).all(|(line, start)| line.starts_with(start))
    }

    /// Waits for exactly these findings, and checks the exit code.
    fn finds(&self, flags: &str, expected: &[&str]) -> Value {
        let skip = if self.is_in_memory() { "--skip file-system" } else { "" };
        // Leaders that an election has piled up take half a minute to spread.
        let (code, report) = until_blocking(&format!("{expected:?}"), 3 * PATIENCE, || {
            let (code, printed) = self.run(&format!("doctor --json {skip} {flags}"));
            let report = serde_json::from_str(&printed).expect("an object");
            self.are(&report, expected).then_some((code, report))
        });
        assert_eq!(code, expected.first().map_or(0, |worst| if worst.starts_with("problem") { 5 } else { 7 }));
        report
    }

    /// The same for the doctor and for the console's route.
    fn all_find(&self, expected: &[&str]) {
        self.finds("", expected);
        until_blocking("the same findings over HTTP", 3 * PATIENCE, || {
            let all = json!({ "activity": true, "queues": true });
            let shown = http::post(self.sandbox.address(QUEUE_HTTP, 1), "/v1/cluster/show", &all).ok()?;
            self.are(&shown.json(), expected).then_some(())
        });
    }

    /// Gives a queue a dead message.
    fn bury(&self, queue: &str, flags: &str) {
        // A command that timed out and ran again would count twice.
        let flags = format!("{flags} --deadline 20s");
        self.done(&format!("queue push {queue} private-body {flags}"));
        let taken: Value =
            serde_json::from_str(&self.done(&format!("queue pull {queue} --json {flags}"))).expect("a message");
        let receipt = taken["receipt"].as_str().expect("a receipt");
        self.done(&format!("queue nack {queue} {receipt} --reject --reason private-reason {flags}"));
    }
}

#[test]
fn a_fresh_cluster_has_no_finding_and_a_missing_one_is_a_problem() {
    let ward = Ward::new();
    ward.finds("--deadline 300ms --skip nodes --bundle none.json", &["problem nodes: no node answers"]);
    let (code, printed) = ward.run("doctor --deadline 300ms --bundle none.json");
    assert!(code == 1 && printed.contains("\n  do: ") && printed.contains("does not exist yet"), "{printed}");
    let offset = (ward.sandbox.address(QUEUE_HTTP, 1).port() - QUEUE_HTTP).to_string();
    let _up = ward.spawn(command(TRINE).args(["up", "--port-offset", &offset]), "up");
    ward.all_find(&[]);
    assert_eq!(ward.done("doctor --skip file-system"), "checked 3 nodes, 6 links and 0 queues: no finding\n");
}
