//! Eight processes of the Python package with tasks, locks and cache operations, while nodes are killed, frozen and cut
//! off, and the processes themselves are killed and frozen. `trine-loadgen judge` checks what they have recorded.
//!
//! Each kind of fault happens once. With `TRINE_PYTHON_SECONDS=60` the faults go on for that long.

use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use trine_testkit::cluster::NODES;
use trine_testkit::process::{Process, command};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{python, wait};

use super::cluster::{Cluster, FAULTS};
use crate::PATIENCE;
use crate::generator::NOTES;

const PROCESSES: usize = 8;
/// A history's text for each kind of successful work.
const SUCCESSES: [&[&str]; 5] = [
    &["\"sent\"", "\"done\""],
    &["\"acknowledged\"", "\"done\""],
    &["\"held\""],
    &["\"wrote\"", "\"done\""],
    &["\"read\""],
];

/// Processes of `protocol/python/tests/load.py`.
struct Load {
    python: PathBuf,
    /// One for each process that was started.
    histories: Vec<PathBuf>,
}

impl Load {
    fn new() -> Self {
        Self { python: python::with(&["msgpack"]), histories: Vec::new() }
    }

    /// Returns the number of the new process too. Processes take turns in which node's cache they use.
    fn start(&mut self, sandbox: &Sandbox, role: &str) -> (usize, Process) {
        let number = self.histories.len();
        self.histories.push(sandbox.folder().join(format!("{number}.history")));
        let nodes: Vec<usize> = (0..NODES).map(|index| (number + index) % NODES + 1).collect();
        let mut program = command(&self.python);
        program.env("PYTHONPATH", python::package().join("src")).arg(python::package().join("tests/load.py"));
        program.env("TRINE_BINARY", crate::trine());
        program.args([role, &number.to_string(), &sandbox.endpoints(&nodes)]);
        (number, Process::spawn(&mut program, sandbox.folder(), &format!("python{number}")))
    }

    fn history(&self, number: usize) -> String {
        std::fs::read_to_string(&self.histories[number]).unwrap_or_default()
    }

    /// Waits until each process has done each kind of work so many times more. One that hangs would break no rule.
    fn progress(&self, processes: &mut [(usize, Process)], times: usize) {
        let before: Vec<usize> = processes.iter().map(|(number, _)| self.history(*number).len()).collect();
        for ((number, process), before) in processes.iter_mut().zip(before) {
            for words in SUCCESSES {
                wait::until_blocking(&format!("{words:?} of process {number}"), PATIENCE, || {
                    assert_eq!(process.exit_status(), None, "process {number} has ended");
                    let history = self.history(*number);
                    let found = history[before..].lines().filter(|line| words.iter().all(|word| line.contains(word)));
                    (found.count() >= times).then_some(())
                });
            }
        }
    }

    fn judge(&self) -> (Option<i32>, Value) {
        let mut judge = command(env!("CARGO_BIN_EXE_trine-loadgen"));
        let output = judge.args(["judge", "--visibility", "1s"]).args(&self.histories).output().expect("the judge");
        let json = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        (output.status.code(), json)
    }
}

#[test]
#[ignore = "long: five faults under Python processes"]
fn python_processes_lose_nothing_under_kills_freezes_and_cuts() {
    let seconds = std::env::var("TRINE_PYTHON_SECONDS").map_or(0, |it| it.parse().expect("a number of seconds"));
    let duration = Duration::from_secs(seconds);
    let mut load = Load::new();
    let mut cluster = Cluster::start(&[]);
    let mut processes: Vec<_> = (0..PROCESSES).map(|_| load.start(&cluster.sandbox, "load")).collect();
    load.progress(&mut processes, 3);
    let started = wait::now();
    let mut faults = 0;
    while faults < FAULTS || started.elapsed() < duration {
        let [killed, frozen] = [faults, faults + PROCESSES / 2].map(|index| index % PROCESSES);
        assert_eq!(processes[killed].1.exit_status(), None, "a process has ended by itself");
        processes[killed].1.kill();
        processes[killed] = load.start(&cluster.sandbox, "load");
        processes[frozen].1.signal(Signal::STOP);
        cluster.break_something(faults);
        processes[frozen].1.signal(Signal::CONT);
        faults += 1;
        if faults % FAULTS == 0 {
            load.progress(&mut processes, 1);
        }
    }
    processes.iter_mut().for_each(|(_, process)| process.kill());
    let (_, mut last) = load.start(&cluster.sandbox, "last");
    assert!(last.exit_within(PATIENCE).success());

    let (code, json) = load.judge();
    println!("{faults} faults; {json}");
    assert_eq!(code, Some(0), "{json}");
    for note in NOTES {
        assert!(json["notes"][note].as_u64() > Some(20), "{note}: {json}");
    }
}

#[test]
#[ignore = "needs Python with msgpack"]
fn python_processes_that_share_no_cluster_are_found_out() {
    let mut load = Load::new();
    let sandbox = Sandbox::busy(crate::trine());
    let mut processes: Vec<_> = (0..3).map(|_| load.start(&sandbox, "fake")).collect();
    load.progress(&mut processes, 1);
    // A history ends where the judge reads it, so a message that is delayed just then is lost.
    let kinds = ["two_holders", "token_inversions", "stale_reads", "lost"];
    wait::until_blocking("each kind of violation", PATIENCE, || {
        let (code, json) = load.judge();
        let is_found = |check: &&str| json["checks"][check].as_u64() > Some(0);
        (code == Some(1) && kinds.iter().all(is_found)).then_some(())
    });
}
