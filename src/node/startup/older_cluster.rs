//! Keeps this node out of a running cluster that is below [`level::LOWEST_SERVED`].
//!
//! This node would raise its groups with a barrier, which the running nodes may be unable to read, and after which
//! none could go back. So while its own list of nodes is below that level, the node asks its peers what they run:
//!
//! - before it changes its data directory at a start;
//! - when a node of an earlier release connects, which may have been down at the start;
//! - when the first list of a new cluster arrives, which a founder of an earlier release may have written.
//!
//! The list on this node's disk proves nothing, because the level may have risen while the node was down.
//!
//! # Invariants
//! - It is this node that exits. An older node that is refused with a version in the hint would exit too, so it gets
//!   none.
//! - An inquiry leaves no trace on the asked node.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use trine_primitives::ids::{Incarnation, NodeId};
use trine_primitives::level;
use trine_protocol::build::Build;
use trine_settings::ServeConfig;
use trine_storage::DataDirectory;
use trine_tls::{Dialer, Tls};

use super::run;
use crate::native::peer::inquiry::NoReport;
use crate::native::{NodeIdentity, Outbox};

/// A node that takes longer to answer counts as down. Less than the time for a handshake.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// A running node of an earlier release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OlderNode {
    pub(crate) node: NodeId,
    /// None if it is too old to be asked.
    pub(crate) build: Option<Build>,
    /// The level in its list of nodes. None if it has none yet, or has not told.
    pub(crate) level: Option<u32>,
}

/// Whether a build would serve below the level at which this one does.
pub(crate) fn is_earlier_release(build: &Build) -> bool {
    build.level_max <= level::LOWEST_SERVED
}

/// Asks the nodes at these addresses, and returns those that run an earlier release.
pub(crate) async fn find(outbox: &Outbox, own: &NodeIdentity, peers: BTreeSet<(NodeId, String)>) -> Vec<OlderNode> {
    let ask = |(node, address): (NodeId, String)| async move {
        match timeout(ANSWER_MAX, outbox.ask_status(node, address, own)).await.ok()? {
            Ok(report) if is_earlier_release(&report.status.build) => {
                let level = (report.status.nodes_version > 0).then_some(report.status.level);
                Some(OlderNode { node, build: Some(report.status.build), level })
            }
            Err(NoReport::TooOld) => Some(OlderNode { node, build: None, level: None }),
            Ok(_) | Err(NoReport::NoAnswer) => None,
        }
    };
    let others = peers.into_iter().filter(|(node, _)| *node != own.node);
    join_all(others.map(ask)).await.into_iter().flatten().collect()
}

/// Decides whether this node may run beside these nodes.
///
/// # Errors
/// One line that tells the operator what to do.
pub(crate) fn judge(older: &[OlderNode], own: &Build) -> Result<(), String> {
    const SERVED: u32 = level::LOWEST_SERVED;
    // Levels never fall, so the nodes that report a lower one are behind.
    if older.iter().any(|peer| peer.level >= Some(SERVED)) {
        return Ok(());
    }
    let (own, previous) = (&own.version, level::version_of(SERVED));
    let full_stop = format!("stop all nodes, install Trine {own} on each, and start them");
    let cannot_rise = |peer: &&OlderNode| peer.build.as_ref().is_none_or(|build| build.level_max < SERVED);
    if let Some(OlderNode { node, build, .. }) = older.iter().find(cannot_rise) {
        let version = build.as_ref().map_or("0.1", |build| &build.version);
        return Err(format!(
            "{node} runs Trine {version}, and a rolling upgrade to {own} works only from {previous}: make a \
             backup, {full_stop}. Until then, this node can run its old version"
        ));
    }
    match older.iter().find_map(|peer| Some((peer.node, peer.level?))) {
        Some((node, level)) => Err(format!(
            "{node} runs Trine {previous} at feature level {level}, and a rolling upgrade to {own} needs level \
             {SERVED}: start this node with {previous}, and run `trine cluster upgrade` first. \
             Or make a backup, {full_stop}"
        )),
        // The founders have yet to bootstrap their cluster.
        None => Ok(()),
    }
}

/// Asks the nodes of the stored list and of the flags, unless the stored list has the level.
///
/// # Errors
/// As [`judge`].
pub(crate) async fn check_at_start(config: &ServeConfig, tls: &Tls) -> Result<(), String> {
    // The start itself reports what is wrong with the directory.
    let (identity, stored) = DataDirectory::peek(&config.flags.data_dir);
    if stored.as_ref().is_some_and(|roster| roster.level() >= level::LOWEST_SERVED) {
        return Ok(());
    }
    let Some(cluster_id) = identity.and_then(|identity| identity.cluster).or(config.flags.cluster_id) else {
        return Ok(());
    };
    // The asked node ignores the incarnation, unless it is 0.
    let own = run::identity(config, cluster_id, identity.map_or(Incarnation(1), |identity| identity.incarnation));
    let listed = stored.into_iter().chain([config.roster()]).flat_map(|roster| roster.nodes);
    let peers: BTreeSet<(NodeId, String)> = listed.map(|(node, listed)| (node, listed.peer)).collect();
    let outbox = Outbox::over(Dialer::new(tls, config.tls_peer));
    judge(&find(&outbox, &own, peers).await, &own.build)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u32, reads: u32, level: Option<u32>) -> OlderNode {
        let build = Build { level_min: 1, level_max: reads, version: level::version_of(reads).to_owned() };
        OlderNode { node: NodeId::numbered(number as _), build: Some(build), level }
    }

    fn judged(older: &[OlderNode]) -> Result<(), String> {
        judge(older, &level::this_build(false))
    }

    #[test]
    fn a_node_joins_the_previous_release_at_its_highest_level() {
        assert_eq!(judged(&[]), Ok(()));
        assert_eq!(judged(&[node(2, 6, Some(6))]), Ok(()));
        assert_eq!(judged(&[node(2, 6, Some(4)), node(3, 6, Some(6))]), Ok(()), "node2 has missed the rise");
        assert_eq!(judged(&[node(2, 6, None)]), Ok(()), "they found a cluster together");
    }

    #[test]
    fn beside_anything_older_it_tells_the_operator_what_to_do() {
        let below = judged(&[node(2, 6, Some(5))]).unwrap_err();
        assert!(below.starts_with("node2 runs Trine 0.5.0 at feature level 5"), "{below}");
        assert!(below.contains("`trine cluster upgrade` first") && below.contains("stop all nodes"), "{below}");
        for level in [None, Some(5)] {
            let mixed = judged(&[node(2, 6, Some(5)), node(3, 5, level)]).unwrap_err();
            assert!(mixed.starts_with("node3 runs Trine 0.4.0,") && mixed.contains("stop all nodes"), "{mixed}");
        }
        let first = judged(&[OlderNode { build: None, ..node(2, 1, None) }]).unwrap_err();
        assert!(first.starts_with("node2 runs Trine 0.1,"), "{first}");
    }
}
