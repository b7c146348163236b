//! Rebuilds a node whose log or state store is damaged from the other nodes, if [`rebuild::decide`] allows it.
//!
//! ```text
//!   a start finds damage ──▶ ask the others ──▶ note `rebuilding`, set the data aside ──▶ restart ──▶ ask to be readmitted
//! ```
//!
//! An *incarnation* is the random id of a data directory, so a rebuilt node has a new one. The *note* is the file
//! `rebuilding`, which keeps the former incarnation and the peers' addresses over the restart.
//!
//! # Invariants
//! - The damaged data is moved, never deleted. Before the decision, no file changes.
//! - The directory is not locked while the node asks, so an operator's command does not have to wait.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use trine_gateway::inquiry::{Question, RebuildEvidence, Report};
use trine_primitives::ids::NodeId;
use trine_replica::Roster;
use trine_replica::repair::rebuild::{self, Readmit, Refusal, Reports};
use trine_runtime::clock;
use trine_settings::ServeConfig;
use trine_storage::{DataDirectory, Rebuilding, StorageError};
use trine_telemetry::metrics;
use trine_tls::{Dialer, Tls};

use super::error::ServeError;
use super::memory_budget::Budget;
use super::{data_directory, run};
use crate::native::{NodeIdentity, Outbox};
use crate::node::health::process;
use crate::node::peers::roster_task::RosterTask;
use crate::node::peers::standing::Standing;

const LOG_TARGET: &str = "trine::server::rebuild";

/// How long a damaged node waits for the others to become healthy. That covers a failover, or their own start.
const PATIENCE_US: u64 = 10_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that takes longer to answer counts as away.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The way to the other nodes for one that they do not accept as a peer.
struct Asker {
    identity: Arc<NodeIdentity>,
    outbox: Outbox,
    peers: BTreeSet<(NodeId, String)>,
}

impl Asker {
    fn learn(&mut self, roster: &Roster) {
        let others = roster.nodes.iter().filter(|(node, _)| **node != self.identity.node);
        self.peers.extend(others.map(|(node, listed)| (*node, listed.peer.clone())));
    }

    async fn ask_all(&self, question: &Question) -> Vec<(NodeId, Report)> {
        let ask = |(node, address): (NodeId, String)| async move {
            let asked = self.outbox.inquire_at(node, address, &self.identity, question);
            Some((node, timeout(ANSWER_MAX, asked).await.ok()??))
        };
        join_all(self.peers.clone().into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Asks until the rules allow the rebuild, or there is no more hope that they will.
    async fn wait_for_consent(&mut self, mut newest: Option<Roster>) -> Result<(), String> {
        let NodeIdentity { node, incarnation, groups, .. } = *self.identity;
        let began_us = clock::mono_us();
        loop {
            let waited_us = clock::mono_us() - began_us;
            let mut reports = Reports::new();
            let mut is_known = false;
            for (peer, report) in self.ask_all(&Question::Rebuild).await {
                let Some(RebuildEvidence { roster, groups, age_us }) = report.rebuild else { continue };
                is_known |= report.status.nodes.iter().any(|listed| listed.incarnation == incarnation.0);
                self.learn(&roster);
                newest = newest.into_iter().chain([roster]).max_by_key(|roster| roster.version);
                // An older report may be from when this node still ran.
                if age_us < waited_us {
                    reports.insert(peer, groups);
                }
            }
            let why = match newest.as_ref().map(|roster| rebuild::decide((node, incarnation), roster, groups, &reports))
            {
                Some(Ok(())) if is_known => return Ok(()),
                Some(Err(Refusal::Lasting(why))) => return Err(why),
                Some(Err(Refusal::NotYet(why))) => why,
                // The others may have bootstrapped a new cluster, and then only this disk has the old one.
                Some(Ok(())) | None => "no other node knows its data directory".to_owned(),
            };
            if waited_us >= PATIENCE_US || self.peers.is_empty() {
                return Err(why);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Makes the next start set the damaged data aside, if the other nodes have everything. Blocks for moments, which is
/// harmless before the node runs.
///
/// # Errors
/// Why the data stays in place.
pub(crate) async fn set_aside(config: &ServeConfig, tls: &Tls, damage: &ServeError) -> Result<(), String> {
    if config.flags.accept_old_copy {
        return Err("--accept-old-copy would take the data back".to_owned());
    }
    let path = &config.flags.data_dir;
    let open = || DataDirectory::open(path, &data_directory::claim(config));
    let directory = open().map_err(|_| "it cannot read its own identity")?;
    let former = *directory.identity();
    // A note about this very incarnation is from a start that ended before it had set anything aside.
    if Rebuilding::read(path).is_ok_and(|note| note.is_some_and(|note| note.former != former.incarnation)) {
        return Err("its data was damaged again during a rebuild, so its disk is probably failing".to_owned());
    }
    let roster = directory.roster().ok().flatten();
    let folders = [directory.log_path(), directory.state_path()];
    drop(directory);

    let cluster_id = former.cluster.ok_or("it belongs to no cluster")?;
    let identity = Arc::new(run::identity(config, cluster_id, former.incarnation));
    let mut asker = Asker { identity, outbox: Outbox::over(Dialer::new(tls, config.tls_peer)), peers: BTreeSet::new() };
    roster.iter().chain([&config.roster()]).for_each(|roster| asker.learn(roster));
    asker.wait_for_consent(roster).await?;
    check_space(config, &folders)?;

    let failed = |error: StorageError| format!("its data cannot be set aside: {error}");
    let mut directory = open().map_err(failed)?;
    if directory.identity().incarnation != former.incarnation {
        // An operator has been faster.
        return Ok(());
    }
    Rebuilding { former: former.incarnation, peers: asker.peers }.keep(path).map_err(failed)?;
    let folder = directory.set_aside().map_err(failed)?;
    tracing::error!(
        target: LOG_TARGET,
        "{damage}. The other nodes have all data, so this node rebuilds itself from them. It keeps the damaged data in \
         {}: check the disk, and delete that folder afterwards",
        folder.display()
    );
    Ok(())
}

/// A node that is short of space makes its groups refuse writes everywhere, which is worse than a node that is down.
fn check_space(config: &ServeConfig, folders: &[impl AsRef<Path>]) -> Result<(), String> {
    let data_bytes: Result<u64, _> = folders.iter().map(|folder| Rebuilding::bytes_below(folder.as_ref())).sum();
    let needed = data_bytes.map_err(|error| error.to_string())? + Budget::of(config).disk_reserve();
    let free = process::measure(&config.flags.data_dir).disk_free_bytes;
    if free < needed {
        return Err(format!("a second copy of its data needs {} MiB, and {} MiB are free", needed >> 20, free >> 20));
    }
    Ok(())
}

/// The task that gets a node readmitted after it has set damaged data aside. On any other node it ends at once.
pub(crate) fn rejoin(
    config: &ServeConfig,
    standing: Arc<Standing>,
    task: &RosterTask,
) -> impl Future<Output = ()> + use<> {
    let path = config.flags.data_dir.clone();
    let note = Rebuilding::read(&path).unwrap_or_else(|error| {
        tracing::warn!(target: LOG_TARGET, %error, "if this node waits to be admitted, run `trine cluster replace`");
        None
    });
    let mut asker = Asker { identity: Arc::clone(&task.identity), outbox: task.outbox.clone(), peers: BTreeSet::new() };
    asker.learn(&config.roster());
    let show = |standing: &Standing, is_rebuilding: bool| {
        standing.is_rebuilding.store(is_rebuilding, Relaxed);
        metrics::gauge("trine_rebuilding", &[]).set(if is_rebuilding { 1.0 } else { 0.0 });
    };
    show(&standing, note.is_some());
    let rejoining = async move {
        let Some(Rebuilding { former, peers }) = note else { return };
        asker.peers.extend(peers);
        let readmit = Question::Readmit(Readmit { node: asker.identity.node, former, new: asker.identity.incarnation });
        loop {
            // None until the node is readmitted. Then, the number of groups in which it votes, and in which it should.
            match standing.voting() {
                None => drop(asker.ask_all(&readmit).await),
                Some((voting, placed)) if voting == placed => break,
                Some(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        show(&standing, false);
        tracing::info!(target: LOG_TARGET, "this node is rebuilt, and votes in all its groups again");
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || Rebuilding::end(&path)).await {
            tracing::warn!(target: LOG_TARGET, %error, "the next start removes the note of the rebuild");
        }
    };
    let close = task.close.clone();
    async move { close.run_until_cancelled(rejoining).await.unwrap_or_default() }
}
