//! Nodes on machines of their own, whose power is cut at chosen moments. Everything here panics on a broken promise.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use tempfile::TempDir;
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::{http, wait};

use crate::torture::disk::{Cut, Machine};
use crate::torture::load::{Load, Shared};
use crate::torture::node::{Node, Setup};
use crate::torture::random::Random;
use crate::torture::{check, import, replicas};

const GROUPS: u32 = 3;
/// Longest time under load until a moment comes.
const REACHED_WITHIN: Duration = Duration::from_secs(300);
/// The pause of the other tasks during an import. It keeps their messages few, which a check takes one by one.
const PAUSE: Duration = Duration::from_millis(200);

/// The moment at which a node dies; `aim.h` explains each.
#[derive(Clone, Debug)]
pub(crate) enum Aim {
    Segment(u64),
    Reuse(u64),
    Sync { number: u64, from: String },
}

/// The nodes, numbered from 0, and the ledger of what they acknowledged.
pub(crate) struct Cluster<M> {
    // Fields are dropped in this order: the nodes end before their disks.
    nodes: Vec<Option<Node>>,
    machines: Vec<M>,
    setup: Setup,
    aims: TempDir,
    pub(crate) ledger: Shared,
    pub(crate) random: Random,
    /// Cuts of one machine that lost something.
    pub(crate) cuts_that_cost: u64,
}

impl<M: Machine> Cluster<M> {
    /// Starts a new cluster.
    pub(crate) async fn found(machines: Vec<M>, random: Random) -> Self {
        let nodes = machines.iter().map(|_| None).collect();
        let setup = Setup::new(machines.len(), GROUPS);
        let aims = tempfile::tempdir().expect("a folder");
        let mut cluster = Self { nodes, machines, setup, aims, ledger: Shared::new(), random, cuts_that_cost: 0 };
        cluster.check().await;
        cluster
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.machines[node].data()
    }

    fn aim_file(&self, node: usize) -> PathBuf {
        self.aims.path().join(node.to_string())
    }

    /// Lets a node die at this moment, unless its power is cut before.
    pub(crate) fn aim(&self, node: usize, aim: &Aim) {
        let line = match aim {
            Aim::Segment(number) => format!("segment {number}"),
            Aim::Reuse(number) => format!("reuse {number}"),
            Aim::Sync { number, from } => format!("sync {number} {from}"),
        };
        fs::write(self.aim_file(node), line).expect("our own file can be written");
    }

    /// How many nodes have died at their moments.
    pub(crate) fn hits(&self) -> usize {
        self.nodes.iter().flatten().filter(|node| node.is_hit()).count()
    }

    /// Starts the nodes that do not run.
    pub(crate) async fn start(&mut self) {
        for (number, machine) in self.machines.iter().enumerate() {
            let mut variables = machine.variables();
            variables.push(("UNSYNCED_AIM", self.aim_file(number).into()));
            let start = || Node::start(&self.setup.serve(number, &machine.data()), &variables);
            self.nodes[number].get_or_insert_with(start);
        }
        for (number, node) in (1..).zip(self.nodes.iter_mut().flatten()) {
            if let Err(ended) = node.listens().await {
                assert!(ended.is_kill(), "node{number} does not start: {ended}");
            }
        }
    }

    /// Starts the nodes that do not run, and checks all replicas against each other and the leaders against the ledger.
    pub(crate) async fn check(&mut self) {
        let started = wait::now();
        self.start().await;
        let checks = async {
            let client = self.setup.patient_client().await;
            check::keys_and_locks(&client, &self.ledger).await?;
            if self.nodes.len() > 1 {
                // Before the drain, which removes the messages.
                let nodes = join_all((0..self.nodes.len()).map(|node| self.setup.client(node))).await;
                for group in 0..GROUPS {
                    replicas::agree(&nodes, group).await?;
                }
            }
            for machine in &self.machines {
                assert!(!machine.data().join("old-copy-1").exists(), "a rebuild hides the damage of a power cut");
            }
            import::check(&client, &self.ledger).await?;
            check::queues(&client, &self.ledger).await
        };
        tokio::select! {
            checked = checks => checked.unwrap_or_else(|broken| panic!("{broken}")),
            () = self.until("the end of a check", async |_| false) => {}
        }
        let ledger = self.ledger.lock();
        let (acknowledged, imported) = (ledger.acknowledged, ledger.import.messages());
        println!("{acknowledged} operations and {imported} imported messages, checked in {:?}", started.elapsed());
    }

    /// Waits for an event. No node may end meanwhile, except at its moment.
    pub(crate) async fn until(&self, what: &str, is_reached: impl AsyncFn(&Self) -> bool) {
        wait::until(what, REACHED_WITHIN, async || {
            let has_failed = |node: &Node| node.has_ended() && !node.is_hit();
            assert!(!self.nodes.iter().flatten().any(has_failed), "a node has ended by itself before {what}");
            is_reached(self).await.then_some(())
        })
        .await;
    }

    /// Begins an import, with some requests of every other kind beside it.
    pub(crate) async fn import(&self) -> Load {
        let load = Load::start(&self.setup.client(0).await, &self.ledger, true, PAUSE);
        load.and_import(&self.setup.patient_client().await, &self.ledger)
    }

    /// Begins to send requests of every kind as fast as the nodes answer.
    pub(crate) async fn load(&self) -> Load {
        Load::start(&self.setup.client(0).await, &self.ledger, true, Duration::ZERO)
    }

    /// The snapshots that a node has installed since its start; 0 if it does not answer.
    pub(crate) fn snapshots_installed(&self, node: usize) -> f64 {
        let metrics = http::get(self.setup.address(LOCK_HTTP, node), "/metrics").ok().filter(|it| it.status == 200);
        metrics.map_or(0.0, |answer| http::metric(answer.text(), "trine_snapshots_installed_total", ""))
    }

    /// Kills these nodes, and cuts their power.
    pub(crate) async fn cut(&mut self, nodes: &[usize], cut: Cut) {
        let running = nodes.iter().filter_map(|node| self.nodes[*node].take());
        for killed in join_all(running.map(Node::kill)).await {
            killed.unwrap_or_else(|ended| panic!("{ended}"));
        }
        for node in nodes {
            let _ = fs::remove_file(self.aim_file(*node));
            self.cuts_that_cost += u64::from(self.machines[*node].cut_power(cut, &mut self.random));
        }
    }

    /// Cuts the power of all nodes under this load, starts them again and checks them.
    pub(crate) async fn survive(&mut self, load: Load, cut: Cut) {
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        self.cut(&all, cut).await;
        load.stop().await;
        assert_eq!(self.ledger.lock().broken.take(), None);
        self.check().await;
    }

    /// Imports until a majority of the nodes has died at this moment, and survives the cut.
    pub(crate) async fn survive_at(&mut self, aim: &Aim, cut: Cut) {
        let started = wait::now();
        (0..self.nodes.len()).for_each(|node| self.aim(node, aim));
        let load = self.import().await;
        self.until(&format!("the moment {aim:?}"), async |it| it.hits() * 2 > it.nodes.len()).await;
        println!("{aim:?} is reached after {:?}", started.elapsed());
        self.survive(load, cut).await;
    }
}

impl<M> Drop for Cluster<M> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (number, node) in (1..).zip(&self.nodes) {
                eprintln!("---- node{number}\n{}", node.as_ref().map(Node::printed).unwrap_or_default());
            }
        }
    }
}
