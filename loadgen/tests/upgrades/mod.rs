//! Upgrades: from the last release node by node and under load, and from the data of every release with a full stop.

mod enforce_tls;
mod fixtures;
mod older;
mod program;
mod release;
mod removal;
mod replicas;
mod stored;

use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use trine_primitives::level::HIGHEST as HIGHEST_LEVEL;
use trine_testkit::ports::{QUEUE_HTTP, SQS};
use trine_testkit::process::{self, Process};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};

/// Three nodes that may run different versions.
pub(crate) struct Nodes {
    pub(crate) processes: Vec<Process>,
    pub(crate) sandbox: Sandbox,
}

impl Nodes {
    pub(crate) fn start(trine: &Path) -> Self {
        Self::start_with(trine, &[])
    }

    fn start_with(trine: &Path, more: &[&str]) -> Self {
        Self::start_each(|sandbox, node| Self::serve(sandbox, trine, node, more))
    }

    fn start_with_sqs(trine: &Path) -> Self {
        Self::start_each(|sandbox, node| {
            Self::serve(sandbox, trine, node, &["--listen-sqs", &sandbox.address(SQS, node).to_string()])
        })
    }

    fn start_each(serve: impl Fn(&Sandbox, usize) -> Process) -> Self {
        let sandbox = Sandbox::busy(crate::trine());
        let nodes = Self { processes: (1..=3).map(|node| serve(&sandbox, node)).collect(), sandbox };
        nodes.wait_until_ready();
        nodes
    }

    /// A new cluster of the last release, which has the feature level of that release.
    fn of_last_release() -> Self {
        let old = release::file("trine");
        let nodes = Self::start(&old);
        assert_eq!(nodes.level(&old), release::LEVEL);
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
            self.install_on(node, trine, more);
        }
    }

    fn install_on(&mut self, node: usize, trine: &Path, more: &[&str]) {
        self.stop(node);
        self.processes[node - 1] = Self::serve(&self.sandbox, trine, node, more);
        self.wait_until_ready();
    }

    fn stop(&mut self, node: usize) {
        let process = &mut self.processes[node - 1];
        process.signal(Signal::TERM);
        assert!(process.exit_within(PATIENCE).success(), "node{node} drains and ends");
    }

    /// The feature level, as this command line reports it.
    fn level(&self, trine: &Path) -> u32 {
        let mut command = process::command(trine);
        command.args(["status", "--json", "--endpoints", &self.sandbox.endpoints(&[1, 2, 3])]);
        let status: Value = serde_json::from_slice(&command.output().expect("it starts").stdout).expect("one object");
        serde_json::from_value(status["level"].clone()).unwrap_or_else(|_| panic!("no level: {status}"))
    }

    pub(crate) fn upgrade(&self) -> Value {
        let endpoints = self.sandbox.endpoints(&[1, 2, 3]);
        let ended = self.sandbox.run(["cluster", "upgrade", "--json", "--endpoints", &endpoints]);
        assert_eq!(ended.code, 0, "{ended:?}");
        serde_json::from_str(ended.printed.trim()).expect("one object")
    }
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn a_rolling_upgrade_under_load_fails_no_call_and_can_be_taken_back_until_the_level_rises() {
    let (old, new) = (release::file("trine"), crate::trine());
    let mut nodes = Nodes::of_last_release();
    let mut generator = Generator::start(&nodes.sandbox, &[1, 2, 3], UNTIL_ENDED);
    for version in [&new, &old, &new] {
        nodes.install(version, &[]);
        generator.works_on();
    }
    assert_eq!(nodes.upgrade()["level"], HIGHEST_LEVEL);
    generator.works_on();
    generator.end_load();
    let report = generator.finish();
    for (name, operation) in report["operations"].as_object().expect("operations by name") {
        assert!(operation["failed"] == 0 && operation["unknown"] == 0, "{name}: {operation}");
    }
    replicas::assert_they_agree(&nodes.sandbox);

    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &old, 1, &[]);
    assert!(!nodes.processes[0].exit_within(PATIENCE).success());
    let printed = nodes.processes[0].printed();
    assert!(printed.contains("install Trine 0.6.0 or later"), "{printed}");
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn cluster_upgrade_fails_while_a_node_of_the_last_release_is_left() {
    let new = crate::trine();
    let mut nodes = Nodes::of_last_release();
    let endpoints = nodes.sandbox.endpoints(&[1, 2, 3]);
    let ended = nodes.sandbox.run(["cluster", "upgrade", "--endpoints", &endpoints]);
    assert!(ended.code != 0 && ended.printed.contains("runs Trine 0.5.0"), "{ended:?}");

    for node in [1, 2] {
        nodes.install_on(node, &new, &[]);
    }
    let ended = nodes.sandbox.run(["cluster", "upgrade", "--endpoints", &endpoints]);
    assert!(ended.code != 0 && ended.printed.contains("node3"), "{ended:?}");
    assert_eq!(nodes.level(&new), release::LEVEL);

    nodes.install_on(3, &new, &[]);
    assert_eq!(nodes.upgrade()["level"], HIGHEST_LEVEL);
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn a_node_of_the_last_release_is_not_added_to_a_cluster_whose_level_it_cannot_read() {
    let nodes = Nodes::start(&crate::trine());
    let sandbox = &nodes.sandbox;
    let _joining = Nodes::serve(sandbox, &release::file("trine"), 4, &[]);
    let (endpoints, address) = (sandbox.endpoints(&[1, 2, 3]), sandbox.endpoints(&[4]));
    wait::until_blocking("node4 to listen", PATIENCE, || TcpStream::connect(&address).ok());

    for change in [&["add", &address][..], &["replace", "node3", &address]] {
        let ended = sandbox.run([&["cluster"], change, &["--endpoints", &endpoints]].concat());
        assert!(ended.code != 0 && ended.printed.contains("install Trine 0.6.0 or later"), "{ended:?}");
    }
    let status = sandbox.run(["status", "--endpoints", &endpoints]);
    assert!(!status.printed.contains("node4"), "{status:?}");
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn the_doctor_and_the_backups_of_both_versions_work_in_the_middle_of_an_upgrade() {
    let (old, new) = (release::file("trine"), crate::trine());
    let mut nodes = Nodes::of_last_release();
    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &new, 1, &[]);
    nodes.wait_until_ready();
    let run = |trine: &Path, line: &str, node: usize| {
        let mut command = process::command(trine);
        command.args(line.split(' ')).env("TRINE_ENDPOINTS", nodes.sandbox.endpoints(&[node]));
        command.current_dir(nodes.sandbox.folder()).output().expect("it starts")
    };
    for (asks, other, node) in [(&new, &old, 2), (&old, &new, 1)] {
        let said = wait::until_blocking("a doctor that finds no problem", PATIENCE, || {
            Some(run(asks, "doctor", node)).filter(|said| said.status.code() == Some(7))
        });
        let said = String::from_utf8_lossy(&said.stdout);
        assert!(said.contains("node2 (0.5.0), node3 (0.5.0)") && !said.contains("[measurements]"), "{said}");
        // Until the level rises, whoever goes back to the old version can restore each backup.
        let saved = run(asks, "backup mixed.bak --force", node);
        assert!(saved.status.success(), "{saved:?}");
        let restored = run(other, &format!("restore mixed.bak --data-dir restored{node}"), node);
        assert!(restored.status.success(), "{restored:?}");
    }
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn a_new_node_takes_older_ones_for_neither_dead_nor_lost() {
    let mut nodes = Nodes::of_last_release();
    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &crate::trine(), 1, &[]);
    nodes.wait_until_ready();
    let address = nodes.sandbox.address(QUEUE_HTTP, 1);
    let until_shown = |what: &str, is_it: &dyn Fn(&Value) -> bool| {
        let show = || http::post(address, "/v1/cluster/show", &json!({})).expect("an answer").json();
        wait::until_blocking(what, PATIENCE, || Some(show()).filter(is_it))
    };
    let shown = until_shown("no problem", &|shown| shown["problems"] == json!([]));
    assert_eq!(shown["nodes"][2]["version"], release::VERSION, "{shown}");
    nodes.processes[2].kill();
    until_shown("a dead node", &|shown| shown["problems"] == json!(["node3 does not answer"]));
}

#[test]
#[ignore = "slow: a long scenario on real nodes"]
fn what_the_next_version_adds_is_written_once_every_node_reads_it() {
    let new = crate::trine();
    let next = ["--rehearse-next-level"];
    let mut nodes = Nodes::start(&new);
    nodes.install(&new, &next);
    let generator = Generator::start(&nodes.sandbox, &[1, 2, 3], Duration::from_secs(10));
    assert_eq!(nodes.upgrade()["level"], HIGHEST_LEVEL + 1);
    generator.finish();
    replicas::assert_they_agree(&nodes.sandbox);
    // The version before it cannot go on from here, and says what to install.
    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &new, 1, &[]);
    assert!(!nodes.processes[0].exit_within(PATIENCE).success());
    let printed = nodes.processes[0].printed();
    assert!(printed.contains(&format!("the cluster has feature level {}", HIGHEST_LEVEL + 1)), "{printed}");
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn the_old_command_line_and_load_generator_work_with_new_nodes_and_the_new_ones_with_old_nodes() {
    let (old, old_loadgen) = (release::file("trine"), release::file("trine-loadgen"));
    let new = crate::trine();
    let new_loadgen = Path::new(env!("CARGO_BIN_EXE_trine-loadgen"));
    for (serves, asks, loads) in [(&new, &old, old_loadgen.as_path()), (&old, &new, new_loadgen)] {
        let nodes = Nodes::start(serves);
        let endpoints = nodes.sandbox.endpoints(&[1, 2, 3]);
        let run = |program: &Path, arguments: &[&str]| {
            let mut command = process::command(program);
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
        run(loads, &["mixed", "--verify", "--json", "--clients", "4", "--duration", "2s"]);
    }
}
