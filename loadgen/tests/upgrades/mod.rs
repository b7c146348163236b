//! Two versions in one cluster: a released one and this one, forth and back under load, and then the new feature level.

mod enforce_tls;
mod program;
mod release;
mod removal;
mod replicas;
mod stored;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::process::{self, Process};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};
use release::{FIFTH, FIRST, FOURTH, LEVEL, Release, SECOND, SIXTH, THIRD};

/// Three nodes that may run different versions.
pub(crate) struct Nodes {
    pub(crate) processes: Vec<Process>,
    pub(crate) sandbox: Sandbox,
}

impl Nodes {
    pub(crate) fn start(trine: &Path) -> Self {
        let sandbox = Sandbox::busy(crate::trine());
        let processes = (1..=3).map(|node| Self::serve(&sandbox, trine, node, &[])).collect();
        let nodes = Self { processes, sandbox };
        nodes.wait_until_ready();
        nodes
    }

    /// A cluster of a release, at the feature level of that release.
    pub(crate) fn of(release: &Release) -> Self {
        let nodes = Self::start(&release.file("trine"));
        // A new cluster of 0.1.1 may stay at level 1.
        if release.level > FIRST.level {
            assert_eq!(nodes.upgrade()["level"], release.level);
        }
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

fn go_forth_and_back_under_load(release: &Release) {
    let (old, mut nodes) = (release.file("trine"), Nodes::of(release));
    let new = crate::trine();
    let mut generator = Generator::start(&nodes.sandbox, &[1, 2, 3], UNTIL_ENDED);
    for version in [&new, &old, &new] {
        nodes.install(version, &[]);
    }
    assert_eq!(nodes.upgrade()["level"], LEVEL);
    generator.works_on();
    generator.end_load();
    generator.finish();
    replicas::assert_they_agree(&nodes.sandbox);

    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &old, 1, &[]);
    assert!(!nodes.processes[0].exit_within(PATIENCE).success());
    let printed = nodes.processes[0].printed();
    let why = if release.level == FIRST.level { "this program reads format 1" } else { "install Trine 0.6.0 or later" };
    assert!(printed.contains(why), "{printed}");
}

#[test]
#[ignore = "upgrades: needs the released binaries"]
fn nodes_of_the_first_release_go_to_the_new_version_and_back_under_load_and_the_level_rises_at_the_end() {
    go_forth_and_back_under_load(&FIRST);
}

#[test]
#[ignore = "slow: needs the released binaries"]
fn nodes_of_the_second_release_go_to_the_new_version_and_back_under_load_and_the_level_rises_at_the_end() {
    go_forth_and_back_under_load(&SECOND);
}

#[test]
#[ignore = "slow: needs the released binaries"]
fn nodes_of_the_third_release_go_to_the_new_version_and_back_under_load_and_the_level_rises_at_the_end() {
    go_forth_and_back_under_load(&THIRD);
}

#[test]
#[ignore = "slow: needs the released binaries"]
fn nodes_of_the_fourth_release_go_to_the_new_version_and_back_under_load_and_the_level_rises_at_the_end() {
    go_forth_and_back_under_load(&FOURTH);
}

#[test]
#[ignore = "upgrades: needs the released binaries"]
fn nodes_of_the_fifth_release_go_to_the_new_version_and_back_under_load() {
    go_forth_and_back_under_load(&FIFTH);
}

#[test]
#[ignore = "upgrades: needs the released binaries"]
fn nodes_of_the_sixth_release_go_to_the_new_version_and_back_under_load() {
    go_forth_and_back_under_load(&SIXTH);
}

#[test]
#[ignore = "upgrades: needs the released binaries"]
fn the_doctor_and_the_backups_of_both_versions_work_in_the_middle_of_an_upgrade() {
    let (old, new) = (THIRD.file("trine"), crate::trine());
    let mut nodes = Nodes::of(&THIRD);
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
        assert!(said.contains("node2 (0.2.0), node3 (0.2.0)") && !said.contains("[measurements]"), "{said}");
        // Until the level rises, whoever goes back to the old version can restore each backup.
        let saved = run(asks, "backup mixed.bak --force", node);
        assert!(saved.status.success(), "{saved:?}");
        let restored = run(other, &format!("restore mixed.bak --data-dir restored{node}"), node);
        assert!(restored.status.success(), "{restored:?}");
    }
}

#[test]
#[ignore = "upgrades: needs the released binaries"]
fn a_new_node_takes_older_ones_for_neither_dead_nor_lost() {
    let mut nodes = Nodes::of(&SECOND);
    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &crate::trine(), 1, &[]);
    nodes.wait_until_ready();
    let address = nodes.sandbox.address(QUEUE_HTTP, 1);
    let until_shown = |what: &str, is_it: &dyn Fn(&Value) -> bool| {
        let show = || http::post(address, "/v1/cluster/show", &json!({})).expect("an answer").json();
        wait::until_blocking(what, PATIENCE, || Some(show()).filter(is_it))
    };
    let shown = until_shown("no problem", &|shown| shown["problems"] == json!([]));
    assert!(
        shown["warnings"][0].as_str().is_some_and(|it| it.starts_with("node2 is connected and runs 0.1.1")),
        "{shown}"
    );
    assert_eq!(shown["nodes"][2]["version"], "0.1.1");
    for endpoint in [1, 2].map(|node| nodes.sandbox.endpoints(&[node])) {
        let said = wait::until_blocking("a doctor that finds no problem", PATIENCE, || {
            Some(nodes.sandbox.run(["doctor", "--endpoints", &endpoint])).filter(|said| said.code == 7)
        });
        assert!(said.printed.contains("[versions]") && said.printed.contains("node2, node3 are unknown"), "{said:?}");
    }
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
    assert_eq!(nodes.upgrade()["level"], LEVEL + 1);
    generator.finish();
    replicas::assert_they_agree(&nodes.sandbox);
    // The version before it cannot go on from here, and says what to install.
    nodes.processes[0].kill();
    nodes.processes[0] = Nodes::serve(&nodes.sandbox, &new, 1, &[]);
    assert!(!nodes.processes[0].exit_within(PATIENCE).success());
    let printed = nodes.processes[0].printed();
    assert!(printed.contains(&format!("the cluster has feature level {}", LEVEL + 1)), "{printed}");
}

#[test]
#[ignore = "upgrades: needs the released binaries"]
fn the_old_command_line_and_load_generator_work_with_new_nodes_and_the_new_ones_with_old_nodes() {
    std::thread::scope(|scope| {
        for release in [FIRST, SECOND, THIRD, FOURTH] {
            scope.spawn(move || clients_and_nodes_mix(&release));
        }
    });
}

fn clients_and_nodes_mix(release: &Release) {
    let (old, old_loadgen) = (release.file("trine"), release.file("trine-loadgen"));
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
        run(loads, &["mixed", "--verify", "--json", "--clients", "4", "--duration", "2s"]);
    }
}
