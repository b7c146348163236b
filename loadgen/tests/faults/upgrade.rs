//! Two versions in one cluster: the first release and this one, forth and back under load, and then the new feature level.
//!
//! `.ci/released` puts the binaries of the first release where these tests look for them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use trine_testkit::process::{self, Process};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{long, slow, tool, wait};

use crate::PATIENCE;
use crate::generator::Generator;
use crate::replicas;

/// How long the load runs: longer than all restarts take.
const DURATION: Duration = Duration::from_secs(45);

/// A program of the first release; None if it is not there.
pub(crate) fn released(program: &str) -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let path = root.join("target/released/23f64be").join(program);
    let found = path.exists() || tool::skip("the first release", "run .ci/released", "TRINE_REQUIRE_RELEASED");
    found.then_some(path)
}

/// Three nodes that may run different versions.
pub(crate) struct Nodes {
    pub(crate) processes: Vec<Process>,
    pub(crate) sandbox: Sandbox,
}

impl Nodes {
    pub(crate) fn start(trine: &Path) -> Self {
        let sandbox = Sandbox::alone(crate::trine());
        let processes = (1..=3).map(|node| Self::serve(&sandbox, trine, node, &[])).collect();
        let nodes = Self { processes, sandbox };
        nodes.wait_until_ready();
        nodes
    }

    pub(crate) fn serve(sandbox: &Sandbox, trine: &Path, node: usize, more: &[&str]) -> Process {
        let mut arguments = sandbox.serve_arguments(node);
        arguments.extend(more.iter().map(|argument| (*argument).to_owned()));
        Process::start(trine, sandbox.folder(), &format!("node{node}"), arguments)
    }

    pub(crate) fn wait_until_ready(&self) {
        wait::until_blocking("the cluster to be ready", PATIENCE, || {
            (1..=3).all(|node| self.sandbox.is_ready(node)).then_some(())
        });
    }

    /// Installs a version on every node, one after the other, as an operator does.
    pub(crate) fn install(&mut self, trine: &Path, more: &[&str]) {
        for node in 1..=3 {
            let old = &mut self.processes[node - 1];
            old.signal(Signal::TERM);
            assert!(old.exit_within(PATIENCE).success(), "node{node} drains and ends");
            self.processes[node - 1] = Self::serve(&self.sandbox, trine, node, more);
            self.wait_until_ready();
        }
    }

    pub(crate) fn upgrade(&self) -> Value {
        let endpoints = self.sandbox.endpoints(&[1, 2, 3]);
        let ended = self.sandbox.run(["cluster", "upgrade", "--json", "--endpoints", &endpoints]);
        assert_eq!(ended.code, 0, "{ended:?}");
        serde_json::from_str(ended.printed.trim()).expect("one object")
    }
}

#[test]
fn nodes_go_to_the_new_version_and_back_under_load_and_the_level_rises_at_the_end() {
    if !long::runs("two versions take turns on every node under load", DURATION) {
        return;
    }
    let Some(old) = released("trine") else { return };
    let new = crate::trine();
    let mut nodes = Nodes::start(&old);
    let mut generator = Generator::start(&nodes.sandbox, &[1, 2, 3], DURATION);
    for version in [&new, &old, &new, &old, &new] {
        nodes.install(version, &[]);
    }
    assert_eq!(nodes.upgrade()["level"], 2);
    assert!(generator.is_running(), "the load ended before the upgrade did");
    generator.finish();
    replicas::assert_they_agree(&nodes.sandbox);

    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &old, 1, &[]);
    assert!(!nodes.processes[0].exit_within(PATIENCE).success());
    let printed = nodes.processes[0].printed();
    assert!(printed.contains("it has format 2, this program reads format 1"), "{printed}");
}

#[test]
fn what_the_next_version_adds_is_written_once_every_node_reads_it() {
    if !slow::runs() {
        return;
    }
    let new = crate::trine();
    let next = ["--rehearse-next-level"];
    let mut nodes = Nodes::start(&new);
    nodes.install(&new, &next);
    let generator = Generator::start(&nodes.sandbox, &[1, 2, 3], Duration::from_secs(10));
    assert_eq!(nodes.upgrade()["level"], 3);
    generator.finish();
    replicas::assert_they_agree(&nodes.sandbox);
    // The version before it cannot go on from here, and says what to install.
    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &new, 1, &[]);
    assert!(!nodes.processes[0].exit_within(PATIENCE).success());
    let printed = nodes.processes[0].printed();
    assert!(printed.contains("the cluster has feature level 3"), "{printed}");
}

#[test]
fn the_old_command_line_and_load_generator_work_with_new_nodes_and_the_new_ones_with_old_nodes() {
    if !slow::runs() {
        return;
    }
    let (Some(old), Some(old_loadgen)) = (released("trine"), released("trine-loadgen")) else { return };
    let new = crate::trine();
    let new_loadgen = Path::new(env!("CARGO_BIN_EXE_trine-loadgen"));
    for (serves, asks, loads) in [(&new, &old, old_loadgen.as_path()), (&old, &new, new_loadgen)] {
        let nodes = Nodes::start(serves);
        let endpoints = nodes.sandbox.endpoints(&[1, 2, 3]);
        let run = |program: &Path, arguments: &[&str]| {
            let mut command: Command = process::command(program);
            let output = command.args(arguments).args(["--endpoints", &endpoints]).output().expect("it starts");
            let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            assert!(output.status.success(), "{arguments:?}: {output:?}");
            printed
        };
        run(asks, &["queue", "push", "orders", "first order"]);
        let pulled: Value =
            serde_json::from_str(&run(asks, &["queue", "pull", "orders", "--json"])).expect("an object");
        run(asks, &["queue", "ack", "orders", pulled["receipt"].as_str().expect("a receipt")]);
        let token = run(asks, &["lock", "acquire", "report", "--client", "a", "--lease-ms", "60000"]);
        run(asks, &["lock", "release", "report", "--client", "a", "--token", &token]);
        run(asks, &["cache", "put", "key", "value"]);
        assert_eq!(run(asks, &["cache", "get", "key"]), "value");
        run(asks, &["status", "--json"]);
        run(loads, &["mixed", "--verify", "--json", "--clients", "4", "--duration", "3s"]);
    }
}
