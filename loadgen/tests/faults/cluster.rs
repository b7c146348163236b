//! Three nodes behind links that can be cut, and the faults that happen to them in turn.

use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use trine_testkit::cluster::NODES;
use trine_testkit::ports::{PEER, QUEUE_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use super::links::{Link, Links};
use crate::PATIENCE;

/// Kinds of faults.
pub(crate) const FAULTS: usize = 5;
/// How long a fault lasts: long enough for a takeover.
const FAULT: Duration = Duration::from_millis(2_500);

/// Copies that the nodes' auditors compared with the owner's value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Audit {
    pub(crate) checks: f64,
    pub(crate) violations: f64,
}

/// Three nodes behind their links.
pub(crate) struct Cluster {
    nodes: Vec<Process>,
    pub(crate) sandbox: Sandbox,
    links: Links,
    more: Vec<String>,
    /// The findings of processes that are gone.
    pub(crate) audit: Audit,
}

impl Cluster {
    pub(crate) fn start(more: &[&str]) -> Self {
        let sandbox = Sandbox::busy(crate::trine());
        let peers: Vec<_> = (1..=NODES).map(|node| sandbox.address(PEER, node)).collect();
        let links = Links::start(&peers);
        let more = more.iter().map(|text| (*text).to_owned()).collect();
        let mut cluster = Self { nodes: Vec::new(), sandbox, links, more, audit: Audit::default() };
        cluster.nodes = (1..=NODES).map(|node| cluster.serve(node)).collect();
        cluster.ready();
        cluster
    }

    /// Starts a node that knows the proxies as the peers' addresses.
    fn serve(&self, node: usize) -> Process {
        let mut arguments = self.sandbox.serve_arguments(node);
        for member in 1..=NODES {
            let address = self.sandbox.address(PEER, member).to_string();
            let proxy = self.links.proxy(member).to_string();
            for argument in &mut arguments {
                *argument = argument.replace(&address, &proxy);
            }
        }
        arguments.extend(["--listen-peer".to_owned(), self.sandbox.address(PEER, node).to_string()]);
        // The load's keys begin with `loadgen:`. Two nodes write them back and one writes them through, so each key meets
        // both modes.
        if node > 1 {
            arguments.extend(["--write-back".to_owned(), "loadgen:".to_owned()]);
        }
        arguments.extend(self.more.iter().cloned());
        self.sandbox.start(&format!("node{node}"), arguments)
    }

    fn ready(&self) {
        wait::until_blocking("every node to be ready", PATIENCE, || {
            (1..=NODES).all(|node| self.sandbox.is_ready(node)).then_some(())
        });
    }

    /// Adds the findings of a node's auditor.
    pub(crate) fn note_audit(&mut self, node: usize) {
        let Ok(page) = http::get(self.sandbox.address(QUEUE_HTTP, node), "/metrics") else { return };
        self.audit.checks += http::metric(page.text(), "trine_cache_coherence_checks_total", "");
        self.audit.violations += http::metric(page.text(), "trine_cache_coherence_violations_total", "");
    }

    /// Causes one fault and ends it. The kinds take turns, and so do the nodes.
    pub(crate) fn break_something(&mut self, number: usize) -> &'static str {
        let node = number / FAULTS % NODES + 1;
        let other = node % NODES + 1;
        let fault = match number % FAULTS {
            0 => {
                self.note_audit(node);
                self.nodes[node - 1].kill();
                self.nodes[node - 1] = self.serve(node);
                "kill -9"
            }
            1 => {
                self.nodes[node - 1].signal(Signal::STOP);
                sleep(FAULT);
                self.nodes[node - 1].signal(Signal::CONT);
                "SIGSTOP"
            }
            2 => {
                self.links.set(node, other, Link::Cut);
                self.links.set(other, node, Link::Cut);
                sleep(FAULT);
                "a link cut both ways"
            }
            3 => {
                self.links.set(node, other, Link::Silent);
                sleep(FAULT);
                "a link silent one way"
            }
            _ => {
                for peer in (1..=NODES).filter(|peer| *peer != node) {
                    self.links.set(peer, node, Link::Silent);
                    self.links.set(node, peer, Link::Silent);
                }
                sleep(FAULT);
                "a node cut off"
            }
        };
        self.links.heal();
        self.ready();
        fault
    }
}
