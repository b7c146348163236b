//! A cluster starts to enforce TLS under load, and one that enforces it gets new certificates and a new CA. The
//! commands are those of docs/reference/tls.md.

use std::fs;
use std::time::Duration;

use trine_testkit::process::Process;
use trine_testkit::sandbox::{Ended, Sandbox};
use trine_testkit::wait;

use super::Nodes;
use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};

const OPEN_PORTS: &str = "--open-port client --open-port peer --open-port http --open-port sqs";
const REQUIRE_TLS: [&str; 6] = ["--tls-peer", "demand", "--tls-client", "demand", "--tls-http", "demand"];
/// The interval at which a node polls its certificates, plus time to reload them.
const RELOADS_WITHIN: Duration = Duration::from_secs(20);
/// Time for all changes of certificates.
const ROTATION: Duration = Duration::from_secs(60);

fn done(sandbox: &Sandbox, line: &str) -> Ended {
    let ended = sandbox.run(line.split(' '));
    assert_eq!(ended.code, 0, "{line}: {}", ended.printed);
    ended
}

/// The certificate in a file of a CA, without its key.
fn certificate(sandbox: &Sandbox, file: &str) -> String {
    let text = fs::read_to_string(sandbox.folder().join(file)).expect("the CA");
    let end = "-----END CERTIFICATE-----\n";
    text.split_inclusive(end).next().expect("a certificate").to_owned()
}

fn append(sandbox: &Sandbox, file: &str, text: &str) {
    let path = sandbox.folder().join(file);
    let before = fs::read_to_string(&path).expect("a file");
    fs::write(&path, before + text).expect("a file");
}

fn replace(sandbox: &Sandbox, new: &str, old: &str) {
    fs::rename(sandbox.folder().join(new), sandbox.folder().join(old)).expect("a file");
}

/// Waits until each node has changed its certificates so many times. Meanwhile new clients connect.
fn wait_for_change(sandbox: &Sandbox, nodes: &[Process], times: usize) {
    let all = sandbox.endpoints(&[1, 2, 3]);
    wait::until_blocking("new certificates on all nodes", RELOADS_WITHIN, || {
        done(sandbox, &format!("queue push newcomers hello --endpoints {all} --tls-dir billing.pem"));
        let changes = |node: &Process| node.printed().matches("this node has a new certificate").count();
        nodes.iter().all(|node| changes(node) == times).then_some(())
    });
}

#[test]
#[ignore = "long: 60 s of load"]
fn certificates_and_their_ca_are_replaced_without_a_failed_call() {
    let sandbox = Sandbox::busy(crate::trine());
    done(&sandbox, "cert authority");
    done(&sandbox, "cert authority --out next.pem");
    done(&sandbox, "cert client billing");
    let nodes: Vec<Process> = (1..=3)
        .map(|node| {
            done(&sandbox, &format!("cert node node{node}"));
            sandbox.serve(node, &[&["--tls-dir", &format!("node{node}.pem")], &REQUIRE_TLS[..]].concat())
        })
        .collect();
    let all = sandbox.endpoints(&[1, 2, 3]);
    let health = format!("health --endpoints {all} --tls-dir billing.pem");
    wait::until_blocking("the cluster to be ready", PATIENCE, || {
        (sandbox.run(health.split(' ')).code == 0).then_some(())
    });
    // Clients read their certificates when they start, so theirs know the new CA first.
    let (old, next) = (certificate(&sandbox, "authority.pem"), certificate(&sandbox, "next.pem"));
    append(&sandbox, "billing.pem", &next);
    let mut generator = Generator::start_with(&sandbox, &[1, 2, 3], ROTATION, &["--tls-dir", "billing.pem"]);

    for node in 1..=3 {
        done(&sandbox, &format!("cert node node{node} --days 100 --out new.pem"));
        replace(&sandbox, "new.pem", &format!("node{node}.pem"));
    }
    wait_for_change(&sandbox, &nodes, 1);
    (1..=3).for_each(|node| append(&sandbox, &format!("node{node}.pem"), &next));
    wait_for_change(&sandbox, &nodes, 2);
    for node in 1..=3 {
        done(&sandbox, &format!("cert node node{node} --authority next.pem --out new.pem"));
        append(&sandbox, "new.pem", &old);
        replace(&sandbox, "new.pem", &format!("node{node}.pem"));
    }
    wait_for_change(&sandbox, &nodes, 3);
    done(&sandbox, "cert client sales --authority next.pem");
    done(&sandbox, &format!("status --endpoints {all} --tls-dir sales.pem"));

    assert!(generator.is_running(), "the load ended before the last change");
    let json = generator.finish();
    for (name, operation) in json["operations"].as_object().expect("operations by name") {
        assert!(operation["failed"] == 0 && operation["unknown"] == 0, "{name}: {operation}");
    }
}

/// Starts each node again with these arguments, one after the other, as an operator does.
fn restart(nodes: &mut Nodes, trine: &std::path::Path, more: impl Fn(usize) -> Vec<String>) {
    for node in 1..=3 {
        nodes.stop(node);
        let more = more(node);
        let arguments: Vec<&str> = more.iter().map(String::as_str).collect();
        nodes.processes[node - 1] = Nodes::serve(&nodes.sandbox, trine, node, &arguments);
        // Some nodes may speak no TLS yet, and others nothing else.
        let sandbox = &nodes.sandbox;
        let health = |node: usize| format!("health --endpoints {} --tls-dir load.pem", sandbox.endpoints(&[node]));
        let is_ready = |node: usize| sandbox.is_ready(node) || sandbox.run(health(node).split(' ')).code == 0;
        wait::until_blocking("every node to be ready", PATIENCE, || (1..=3).all(is_ready).then_some(()));
    }
}

#[test]
#[ignore = "upgrades: two rolling restarts under load"]
fn a_cluster_starts_to_enforce_tls_node_by_node() {
    let new = crate::trine();
    let mut nodes = Nodes::start(&new);
    done(&nodes.sandbox, "cert authority");
    done(&nodes.sandbox, "cert client load");
    (1..=3).for_each(|node| drop(done(&nodes.sandbox, &format!("cert node node{node}"))));
    let mut open = Generator::start(&nodes.sandbox, &[1, 2, 3], UNTIL_ENDED);

    let words = |text: String| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let access = nodes.sandbox.folder().join("access.toml");
    let rules = |mode: &str| {
        let may = r#"["queue:* *", "lock:* *", "cache:* *"]"#;
        fs::write(&access, format!("mode = \"{mode}\"\n[identity.load]\nmay = {may}\n")).expect("the access file");
    };
    rules("observe");
    restart(&mut nodes, &new, |node| words(format!("--tls-dir node{node}.pem --access access.toml {OPEN_PORTS}")));
    let endpoints = nodes.sandbox.endpoints(&[1, 2, 3]);
    let asked = format!("access refusals --endpoints {endpoints} --tls-dir node1.pem");
    let noted = done(&nodes.sandbox, &asked).printed;
    assert!(noted.contains("anyone"), "clients without a certificate would be refused: {noted}");
    open.works_on();
    open.end_load();
    open.finish();

    let mut closed = Generator::start_with(&nodes.sandbox, &[1, 2, 3], UNTIL_ENDED, &["--tls-dir", "load.pem"]);
    rules("enforce");
    restart(&mut nodes, &new, |node| {
        [words(format!("--tls-dir node{node}.pem --access access.toml")), REQUIRE_TLS.map(str::to_owned).to_vec()]
            .concat()
    });
    closed.works_on();
    closed.end_load();
    closed.finish();
    let refused = done(&nodes.sandbox, &asked).printed;
    assert!(!refused.contains("load"), "{refused}");
    let stranger = nodes.sandbox.run(["status", "--endpoints", &endpoints]);
    assert!(stranger.code != 0 && stranger.printed.contains("requires TLS"), "{}", stranger.printed);
}
