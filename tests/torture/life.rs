//! The history of one data directory, from its first start on, on a disk that loses unsynced data.
//!
//! No cut damages what was synced, so a node that refuses to start breaks a promise.

use std::time::Duration;

use crate::torture::check;
use crate::torture::disk::{Cut, Disk, Machine as _, Manner};
use crate::torture::load::{Load, Shared};
use crate::torture::node::{Node, Setup};
use crate::torture::random::Random;
use crate::torture::report::Report;
use trine_testkit::wait;

/// Longest time under load before a kill, in milliseconds.
const LOAD_MS_MAX: u64 = 140;
/// Longest time from the start of a process to a kill during its start, in milliseconds.
const START_MS_MAX: u64 = 90;

/// A data directory, the disk below it, and the ledger of what the nodes on it acknowledged.
#[derive(Debug)]
pub(crate) struct Life {
    pub(crate) disk: Disk,
    pub(crate) setup: Setup,
    pub(crate) ledger: Shared,
    pub(crate) report: Report,
}

impl Life {
    pub(crate) fn new(groups: u32) -> Self {
        Self { disk: Disk::new(), setup: Setup::new(1, groups), ledger: Shared::new(), report: Report::default() }
    }

    pub(crate) fn node(&mut self, manner: &Manner) -> Node {
        self.report.starts += 1;
        Node::start(&self.setup.serve(0, &self.disk.data()), &self.disk.environment(manner))
    }

    /// Starts the node and kills it before it listens, or shortly after.
    pub(crate) async fn kill_at_start(&mut self, manner: &Manner, random: &mut Random) -> Result<(), String> {
        let node = self.node(manner);
        tokio::time::sleep(Duration::from_micros(random.below(START_MS_MAX * 1000))).await;
        self.report.killed_at_start += 1;
        Ok(node.kill().await?)
    }

    /// Starts the node and lets it die at this step of its start. False if the start has fewer steps.
    pub(crate) async fn die_at_start(&mut self, step: u64) -> Result<bool, String> {
        let mut node = self.node(&Manner::DeadlyAt(step));
        match node.listens().await {
            Ok(()) => {
                node.kill().await?;
                Ok(false)
            }
            Err(ended) if ended.is_kill() => {
                self.report.killed_at_start += 1;
                Ok(true)
            }
            Err(ended) => Err(ended.to_string()),
        }
    }

    /// Starts the node, checks its keys and locks, puts it under load, and kills it.
    pub(crate) async fn kill_under_load(&mut self, manner: &Manner, random: &mut Random) -> Result<(), String> {
        let started = wait::now();
        let mut node = self.node(manner);
        node.listens().await?;
        let listens = started.elapsed();
        let client = self.setup.client(0).await;
        check::keys_and_locks(&client, &self.ledger).await?;
        self.report.started(listens, started.elapsed());
        check::history(&client).await?;
        let load = Load::start(&client, &self.ledger, random.chance(60), Duration::ZERO);
        tokio::time::sleep(Duration::from_micros(random.below(LOAD_MS_MAX * 1000))).await;
        let killed = node.kill().await;
        load.stop().await;
        self.report.killed_under_load += 1;
        killed?;
        self.ledger.lock().broken.take().map_or(Ok(()), Err)
    }

    /// Starts the node and checks everything.
    pub(crate) async fn check(&mut self) -> Result<(), String> {
        let mut node = self.node(&Manner::Good);
        node.listens().await?;
        let client = self.setup.client(0).await;
        check::keys_and_locks(&client, &self.ledger).await?;
        check::queues(&client, &self.ledger).await?;
        self.report.drains += 1;
        Ok(node.kill().await?)
    }

    /// Cuts the power after the node was killed.
    pub(crate) fn cut(&mut self, cut: Cut, random: &mut Random) {
        let damage = self.disk.cut(cut, random);
        self.report.cuts += 1;
        self.report.cuts_that_cost += u64::from(damage.is_any());
        self.report.damage.add(damage);
    }

    /// The report of this history. If a promise was broken, an error says which one, and where the disk is left to look
    /// at.
    pub(crate) fn end(mut self, lived: Result<(), String>) -> Result<Report, String> {
        match lived {
            Ok(()) => {
                self.report.acknowledged = self.ledger.lock().acknowledged;
                Ok(self.report)
            }
            Err(broken) => Err(format!("{broken}\nthe disk is left in {}", self.disk.leave().display())),
        }
    }
}
