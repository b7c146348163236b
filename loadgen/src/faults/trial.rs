//! One trial: start a cluster, put it under load, apply a fault, and watch the clients.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use rustix::process::Signal;
use tokio::time::sleep;
use trine_protocol::client::lock::LEASE_DEFAULT;

use crate::clock;
use crate::cluster::{NODES, failure};
use crate::failure::Failure;
use crate::nodes::{Layout, Nodes, POLL_EVERY, STEP_MAX, retry};

use super::Arguments;
use super::disk::SlowDisk;
use super::fault::Fault;
use super::figures::{self, Figures, LATENCY_WINDOW, SETTLED_AFTER, Timeline};
use super::links::Links;
use super::probe::{Operation, Record};
use super::subjects::{Load, Subject};

/// Load before the fault, once every probe has succeeded.
const WARM_UP: Duration = Duration::from_secs(1);
/// Load after the fault. It outlasts a lease, so that a holder that can no longer renew loses its lock.
const WATCH: Duration = LEASE_DEFAULT.saturating_add(Duration::from_millis(500));
/// A probe that is paused is watched for this long after the fault. Its pause then counts as unfinished.
const WATCH_MAX: Duration = Duration::from_secs(20);
/// Messages that a node misses while it restarts. They have 16 MiB, after which a replica of Trine needs a snapshot.
const BACKLOG_MESSAGES: usize = 64;
const BACKLOG_MESSAGE_BYTES: usize = 256 * 1024;
/// Rest after each of them, so that the pauses are those of the restart and not of a burst.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(25);

/// Runs a trial on a new cluster, and removes the cluster.
pub(super) async fn run(
    subject: &impl Subject,
    fault: Fault,
    victim: u16,
    arguments: &Arguments,
) -> Result<Figures, Failure> {
    let mut layout = Layout::new(&arguments.data_dir, arguments.port_offset)?;
    layout.has_proxies = fault == Fault::CutOff;
    layout.keeps_logs = arguments.keep_logs;
    let mut trial = Trial { nodes: Nodes::new(subject, &layout), fault, victim, links: None };
    let figures = trial.measure().await;
    for node in 1..=NODES {
        trial.nodes.stop(node, Signal::KILL).await?;
    }
    if let Some(links) = trial.links {
        links.stop().await;
    }
    figures
}

struct Trial<'a, S> {
    nodes: Nodes<'a, S>,
    fault: Fault,
    victim: u16,
    links: Option<Links>,
}

impl<S: Subject> Trial<'_, S> {
    async fn measure(&mut self) -> Result<Figures, Failure> {
        self.start().await?;
        let Load { probes, holders, backlog } =
            retry("setting up the clients", async || self.nodes.server.load(self.nodes.layout).await).await?;
        let lost_locks = Cell::new(0);
        let holding = FuturesUnordered::from_iter(holders).for_each(async |()| lost_locks.set(lost_locks.get() + 1));
        let probing = FuturesUnordered::from_iter(probes.loops).count();
        let timeline = tokio::select! {
            timeline = self.apply_and_watch(&probes.records, &backlog) => timeline?,
            _ = async { tokio::join!(holding, probing) } => unreachable!("probes never end"),
        };
        self.nodes.check_running()?;
        Ok(figures::of(&probes.records, lost_locks.get(), &timeline))
    }

    async fn start(&mut self) -> Result<(), Failure> {
        (1..=NODES).try_for_each(|node| self.nodes.start(node))?;
        if self.fault == Fault::CutOff {
            let links = Links::start(self.nodes.layout, self.victim, self.nodes.pid(self.victim)).await;
            self.links = Some(links.map_err(|error| failure(format!("the proxies cannot be started: {error}")))?);
        }
        for node in 1..=NODES {
            self.nodes.ready(node).await?;
        }
        Ok(())
    }

    async fn apply_and_watch(&mut self, records: &[Rc<Record>], backlog: &S::Backlog) -> Result<Timeline, Failure> {
        let (warm_up, watch) = match self.fault {
            Fault::SlowDisk => (WARM_UP + LATENCY_WINDOW, SETTLED_AFTER + LATENCY_WINDOW),
            _ => (WARM_UP, WATCH),
        };
        if !all_succeed(records, clock::now() + STEP_MAX).await {
            return Err(failure("the load does not run even without a fault".into()));
        }
        sleep(warm_up).await;
        let began = clock::now();
        let disk = self.apply(backlog).await?;
        let applied = clock::now();
        sleep(watch).await;
        all_succeed(records, applied + WATCH_MAX).await;
        disk.as_ref().map_or(Ok(()), SlowDisk::check_effect)?;
        Ok(Timeline { fault: self.fault, began, applied, watched: applied + watch, ended: clock::now() })
    }

    async fn apply(&mut self, backlog: &S::Backlog) -> Result<Option<SlowDisk>, Failure> {
        match self.fault {
            Fault::Sigterm => self.nodes.stop(self.victim, Signal::TERM).await?,
            Fault::RollingRestart => self.restart_all(backlog).await?,
            Fault::Kill => self.nodes.stop(self.victim, Signal::KILL).await?,
            Fault::Frozen => self.nodes.freeze(self.victim)?,
            Fault::CutOff => self.links.as_ref().expect("the proxies were started").cut(),
            Fault::HungDisk | Fault::SlowDisk => {
                let delay = self.fault.sync_delay().expect("a fault of the disk has a delay");
                let threads = if self.fault == Fault::SlowDisk { S::SYNCING_THREADS } else { &[] };
                let disk = SlowDisk::attach(self.nodes.pid(self.victim), threads, delay, &self.nodes.layout.folder);
                return disk.await.map(Some);
            }
        }
        Ok(None)
    }

    /// Stops the next node as soon as the previous one says that it is ready, as an operator's script would.
    async fn restart_all(&mut self, backlog: &S::Backlog) -> Result<(), Failure> {
        // Random bodies, so that no system can compress the backlog away.
        let mut body = vec![0; BACKLOG_MESSAGE_BYTES];
        Xoshiro256PlusPlus::seed_from_u64(0).fill_bytes(&mut body);
        for node in (self.victim..=NODES).chain(1..self.victim) {
            self.nodes.stop(node, Signal::TERM).await?;
            for _ in 0..BACKLOG_MESSAGES {
                retry("writing the backlog", async || S::add_to(backlog, body.clone().into()).await).await?;
                sleep(BACKLOG_INTERVAL).await;
            }
            self.nodes.start(node)?;
            self.nodes.ready(node).await?;
        }
        Ok(())
    }
}

/// Waits until each probe whose pauses count has succeeded once more. False if the deadline comes first.
async fn all_succeed(records: &[Rc<Record>], deadline: Instant) -> bool {
    let since = clock::now();
    for record in records.iter().filter(|record| record.operation != Operation::ReadWriteBack) {
        while !record.has_succeeded_since(since) {
            if clock::now() >= deadline {
                return false;
            }
            sleep(POLL_EVERY).await;
        }
    }
    true
}
