//! Commands that show the state of the cluster.

use std::fmt::Write as _;

use goldenscript::ArgumentConsumer;
use trine_primitives::ids::NodeId;

use super::{Result, nodes};
use crate::common::RoleState;
use crate::progress::SendState;
use crate::tests::cluster::{Cluster, Flight};
use crate::tests::trace;
use crate::{Entry, Raft, Role, Stats};

/// The commands of this module.
pub(super) const COMMANDS: [&str; 12] =
    ["flights", "status", "members", "votes", "logs", "stamps", "walls", "progress", "lags", "lease", "counts", "size"];

/// Runs one of [`COMMANDS`], none of which changes anything.
pub(super) fn show(cluster: &Cluster, name: &str, arguments: &mut ArgumentConsumer<'_>) -> Result<String> {
    let mut shown = String::new();
    if name == "flights" {
        for Flight { from, to, message } in &cluster.flights {
            let (from, to) = (trace::number(*from), trace::number(*to));
            writeln!(shown, "n{from}@{} → n{to} {}", message.term, trace::message(message, message.term))?;
        }
        return Ok(shown);
    }
    for id in nodes(cluster, arguments)? {
        let number = trace::number(id);
        let Some(raft) = cluster.raft(id) else {
            writeln!(shown, "n{number} is down")?;
            continue;
        };
        let text = match name {
            "status" => {
                let role = trace::State::of(raft).name(id);
                let (commit, applied, last) = (raft.commit(), raft.applied(), raft.last_index());
                format!("{role} commit={commit} applied={applied} last={last}")
            }
            "members" => format!("n{number} {}", trace::membership(raft.membership())),
            "votes" => {
                let vote = raft.vote().map_or("nobody".into(), |id| format!("n{}", trace::number(id)));
                format!("n{number}@{} voted for {vote}", raft.term())
            }
            "logs" => format!("n{number} after {}: {}", trace::meta(raft.base()), trace::entries(&log(raft))),
            "stamps" => {
                let stamps: Vec<u64> = log(raft).iter().map(|entry| entry.log_ms).collect();
                format!("n{number} log time {}, stamps {stamps:?}", raft.log_time_ms(cluster.clock(id)))
            }
            "walls" => {
                let walls: Vec<u64> = log(raft).iter().map(|entry| entry.elapsed_ms).collect();
                format!("n{number} wall stamps {walls:?}")
            }
            "lease" => lease(cluster, id, raft),
            "size" => format!("n{number} holds {} bytes of entries", raft.log_bytes()),
            "counts" => format!("n{number} {}", counts(raft.stats())),
            "lags" => format!("n{number} {}", lags(raft)),
            _ if raft.role() == Role::Leader => progress(raft),
            _ => format!("n{number} leads nobody"),
        };
        writeln!(shown, "{}", text.trim_end())?;
    }
    Ok(shown)
}

fn log(raft: &Raft) -> Vec<Entry> {
    (raft.base().index + 1..=raft.last_index()).filter_map(|index| raft.entry(index).cloned()).collect()
}

fn lease(cluster: &Cluster, id: NodeId, raft: &Raft) -> String {
    let left = raft.lease_until_us().map(|until_us| until_us.saturating_sub(cluster.clock(id).mono_us) / 1000);
    format!("n{} lease: {}", trace::number(id), left.map_or("none".into(), |left| format!("{left} ms")))
}

fn lags(raft: &Raft) -> String {
    let lags: Vec<String> = raft.lags().iter().map(|(id, lag)| format!("n{} by {lag}", trace::number(*id))).collect();
    if lags.is_empty() { "knows of nobody's lag".into() } else { format!("is ahead of {}", lags.join(", ")) }
}

fn counts(stats: Stats) -> String {
    let Stats { elections, leader_changes, refused_not_leader, refused_overloaded, refused_transferring, .. } = stats;
    format!(
        "stood {elections} times, knew {leader_changes} leaders, refused {refused_not_leader} not leading, \
         {refused_overloaded} overloaded, {refused_transferring} handing over"
    )
}

fn progress(raft: &Raft) -> String {
    let mut shown = String::new();
    if let RoleState::Leader(leader) = &raft.core.role {
        for (id, progress) in &leader.followers {
            let state = match &progress.state {
                SendState::Probe { waiting: true } => "probe, waiting".into(),
                SendState::Probe { waiting: false } => "probe".into(),
                SendState::Replicate => "replicate".into(),
                SendState::Snapshot { snapshot } => match raft.snapshot_progress() {
                    Some((to, offset)) if to == id.node => format!("snapshot {snapshot} from byte {offset}"),
                    _ => format!("needs snapshot {snapshot}"),
                },
            };
            let (matched, next) = (progress.matched, progress.next);
            let lost = if progress.lost { ", has lost entries" } else { "" };
            shown += &format!("n{}: {state} match={matched} next={next}{lost}\n", trace::number(id.node));
        }
    }
    shown
}
