//! The systems of each row: Trine and its peers, each with the work that it runs.

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use crate::cluster::{Cluster, Setup};
use crate::failure::Failure;

use super::Arguments;
use super::clusters::Clusters;
use super::cost;
use super::figures::Sample;
use super::limit::{self, Limit};
#[cfg(feature = "peers")]
use super::others::of as other_systems;
use super::peers::copies::TrineCopies;
use super::peers::trine::Trine;
use super::rows::{Kind, Load, Row};
use super::slow_disk::{Check, check_queues};
use super::systems::{Locks, Queues, Store, Topics};
use super::work::{
    self, BatchCycles, Commits, Cycles, FanOut, Hits, KeyWrites, OwnWrites, Pipeline, SendToStart, SharedWrites,
};

/// One run of one row on one system.
pub(super) type Trial = Pin<Box<dyn Future<Output = Result<Sample, Failure>> + Send>>;

/// A system with the work of a row.
pub(super) struct Contender {
    /// Its name, with its number of nodes.
    pub(super) name: &'static str,
    /// Its answer's meaning: where the data is, and whether it was flushed to disk.
    pub(super) durability: &'static str,
    /// Runs the row once, for so long. The run number makes the names of the run unique.
    pub(super) trial: Box<dyn Fn(Duration, u64) -> Trial + Send>,
}

/// The name of a system, and what its answer means.
pub(super) type Title = (&'static str, &'static str);

const TRINE: Title = ("Trine x3", "majority, flushed");
const COPIES: Title = ("Trine x3, copies", "majority, flushed");
const NO_COPIES: Title = ("Trine x3, no copies", "the same");
const BASELINE: Title = ("Trine x3, baseline", "the same");
const SECURE: Title = ("Trine x3, TLS", "the same");
#[cfg(feature = "rabbit")]
pub(super) const RABBIT: Title = ("RabbitMQ quorum x3", "majority, flushed");
const SYNC: Title = ("one fdatasync", "one file, flushed");
const ROUND_TRIP: Title = ("one round trip", "loopback, not on disk");

impl Contender {
    pub(super) fn new(title: Title, trial: impl Fn(Duration, u64) -> Trial + Send + 'static) -> Self {
        Self { name: title.0, durability: title.1, trial: Box::new(trial) }
    }

    fn limit(title: Title, measure: impl Fn(Duration) -> io::Result<Sample> + Send + 'static) -> Self {
        // Blocking is harmless: nothing else runs in this process meanwhile.
        Self::new(title, move |seconds, _| {
            let failed = |error: io::Error| Failure { name: "limit", unknown: false, text: error.to_string() };
            Box::pin(std::future::ready(measure(seconds).map_err(failed)))
        })
    }

    /// The same system, which measures the row's limit on this directory's disk after each run.
    fn with_limit(self, row: &Row, directory: PathBuf) -> Self {
        let Some(limit) = Limit::of(row) else { return self };
        Self::new((self.name, self.durability), move |seconds, run| {
            let (trial, directory) = ((self.trial)(seconds, run), directory.clone());
            Box::pin(async move {
                let sample = trial.await?;
                // The systems can be compared without it, for example from a read-only directory.
                let measured = limit.measure_ms(&directory).inspect_err(|error| {
                    eprintln!("trine-loadgen: the limit cannot be measured in {}: {error}", directory.display());
                });
                Ok(Sample { limit_ms: measured.ok(), ..sample })
            })
        })
    }

    fn trine(title: Title, trine: Trine, row: &'static Row) -> Self {
        match row.kind {
            Kind::OwnLock => Self::locks(title, trine, row),
            Kind::HotLock => Self::locks(title, trine.waiting_in_line(), row),
            Kind::Queue { .. } | Kind::Pipeline | Kind::SendToStart | Kind::Commit | Kind::Limit => {
                Self::queues(title, trine, row)
            }
            Kind::FanOut { queues } => Self::topics(title, trine.with_longest_deadline(), queues, row),
            Kind::Hit | Kind::SharedWrite => Self::store(title, trine, row),
            Kind::OwnedWrite => Self::store(title, trine.writing_back(true), row),
            Kind::KeyWrite { keys, writes_back } => {
                let trine = trine.writing_back(writes_back);
                Self::new(title, move |seconds, run| {
                    work::run(trine.clone(), KeyWrites { prefix: format!("compare:{run:x}:"), keys }, seconds, row)
                })
            }
            Kind::CopyHit | Kind::OneCopyWrite | Kind::TwoCopiesWrite => {
                Self::store(title, TrineCopies::new(trine), row)
            }
            Kind::Load(_) | Kind::Idle => unreachable!("{} has fresh clusters", row.name),
        }
    }

    /// A new Trine cluster for each run, which takes this load or idles.
    fn fresh(title: Title, setup: Setup, load: Option<Load>, row: &'static Row) -> Self {
        Self::new(title, move |seconds, _| {
            let setup = setup.clone();
            Box::pin(async move {
                let mut cluster = Cluster::start(&setup).await?;
                let endpoints = cluster.endpoints();
                let sample = match load {
                    Some(load) => cost::load(Trine::new(&endpoints, None), load, row.clients).await,
                    None => cost::idle(endpoints, seconds).await,
                };
                cluster.stop().await?;
                // If this fails, the next start says that the directory is not empty.
                drop(std::fs::remove_dir_all(&setup.data_dir));
                sample
            })
        })
    }

    pub(super) fn locks<S: Locks + Clone>(title: Title, system: S, row: &'static Row) -> Self {
        let is_shared = row.kind == Kind::HotLock;
        Self::new(title, move |seconds, run| work::run(system.clone(), Cycles { run, is_shared }, seconds, row))
    }

    pub(super) fn queues<S: Queues + Clone>(title: Title, system: S, row: &'static Row) -> Self {
        Self::new(title, move |seconds, run| {
            let system = system.clone();
            let queue = format!("compare-{run:x}");
            match row.kind {
                Kind::Queue { batch } => work::run(system, BatchCycles { queue, batch }, seconds, row),
                Kind::Pipeline => work::run(system, Pipeline::new(queue, row.clients), seconds, row),
                Kind::SendToStart => work::run(system, SendToStart { queue }, seconds, row),
                _ => work::run(system, Commits { queue }, seconds, row),
            }
        })
    }

    pub(super) fn topics<S: Topics + Clone>(title: Title, system: S, queues: usize, row: &'static Row) -> Self {
        Self::new(title, move |seconds, run| Box::pin(FanOut::new(system.clone(), row, queues, run).run(seconds)))
    }

    pub(super) fn store<S: Store + Clone>(title: Title, system: S, row: &'static Row) -> Self {
        Self::new(title, move |seconds, run| {
            let system = system.clone();
            let read_by = |readers| SharedWrites { key: format!("compare:{run:x}"), readers };
            match row.kind {
                Kind::Hit | Kind::CopyHit => work::run(system, Hits::new(run), seconds, row),
                Kind::SharedWrite | Kind::TwoCopiesWrite => work::run(system, read_by(&[1, 2]), seconds, row),
                Kind::OneCopyWrite => work::run(system, read_by(&[0]), seconds, row),
                _ => work::run(system, OwnWrites { run, clients: row.clients }, seconds, row),
            }
        })
    }
}

/// The keys that a row loads in this comparison.
pub(super) fn load_of(row: &Row, arguments: &Arguments) -> Option<Load> {
    let Kind::Load(load) = row.kind else { return None };
    Some(Load { keys: load.keys * usize::from(arguments.load_percent) / 100, ..load })
}

/// Trine and its peers in a row.
pub(super) fn of(row: &'static Row, arguments: &Arguments, clusters: &Clusters) -> (Contender, Vec<Contender>) {
    if let Some(binary) = arguments.trine.as_deref().filter(|_| row.kind.is_cost()) {
        let load = load_of(row, arguments);
        let mut peers = other_systems(row, arguments, clusters);
        peers
            .extend(arguments.baseline.as_deref().map(|old| Contender::fresh(BASELINE, clusters.next(old), load, row)));
        return (Contender::fresh(TRINE, clusters.next(binary), load, row), peers);
    }
    let directory = arguments.data_dir.clone();
    let (title, mut peers) = match row.kind {
        Kind::CopyHit | Kind::OneCopyWrite | Kind::TwoCopiesWrite => {
            (COPIES, vec![Contender::store(NO_COPIES, clusters.ours.clone(), row)])
        }
        Kind::Limit => {
            let sync = Contender::limit(SYNC, move |seconds| limit::sync(&directory, seconds));
            (TRINE, vec![sync, Contender::limit(ROUND_TRIP, limit::round_trip)])
        }
        _ => (TRINE, other_systems(row, arguments, clusters)),
    };
    for (title, cluster) in [(BASELINE, &clusters.baseline), (SECURE, &clusters.secure)] {
        peers.extend(cluster.clone().map(|trine| Contender::trine(title, trine, row)));
    }
    (Contender::trine(title, clusters.ours.clone(), row).with_limit(row, arguments.data_dir.clone()), peers)
}

/// A check of the sync delay for each durable system that runs throughout these rows.
pub(super) fn checks(
    rows: &[&'static Row],
    arguments: &Arguments,
    clusters: &Clusters,
    delay: Duration,
) -> Vec<(Title, Check)> {
    let mut checks = vec![(TRINE, check_queues(clusters.ours.clone(), delay))];
    for (title, cluster) in [(BASELINE, &clusters.baseline), (SECURE, &clusters.secure)] {
        checks.extend(cluster.clone().map(|trine| (title, check_queues(trine, delay))));
    }
    #[cfg(feature = "peers")]
    checks.extend(super::others::checks(arguments, delay));
    #[cfg(all(feature = "rabbit", not(feature = "peers")))]
    checks.push((RABBIT, check_queues(super::peers::rabbit::Rabbit::new(&arguments.rabbit), delay)));

    let mut names = Vec::new();
    for row in rows.iter().filter(|row| row.kind.depends_on_syncs()) {
        let (_, peers) = of(row, arguments, clusters);
        names.extend(peers.iter().map(|peer| peer.name).chain([TRINE.0]));
    }
    checks.retain(|((name, _), _)| names.contains(name));
    checks
}

#[cfg(all(feature = "rabbit", not(feature = "peers")))]
fn other_systems(row: &'static Row, arguments: &Arguments, _: &Clusters) -> Vec<Contender> {
    let rabbit = super::peers::rabbit::Rabbit::new(&arguments.rabbit);
    match row.kind {
        _ if arguments.alone => Vec::new(),
        Kind::Queue { .. } | Kind::Pipeline | Kind::SendToStart => vec![Contender::queues(RABBIT, rabbit, row)],
        Kind::FanOut { queues } => vec![Contender::topics(RABBIT, rabbit, queues, row)],
        _ => Vec::new(),
    }
}

#[cfg(not(feature = "rabbit"))]
fn other_systems(_: &Row, _: &Arguments, _: &Clusters) -> Vec<Contender> {
    Vec::new()
}
