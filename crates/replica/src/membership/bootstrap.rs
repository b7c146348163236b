//! The first entries of a new cluster: its list of nodes, its feature level, and where its tokens begin.
//!
//! ```text
//!   group 0:       founders meet ──▶ election ──▶ Found(list of nodes, level, token floor)
//!   other groups:                                   └─▶ the list arrives ──▶ election ──▶ TokenFloor
//! ```
//!
//! Blank nodes cannot tell a first start from the loss of their disks. If all founders meet and all are blank, the
//! cluster is new. If one is absent, it may have the data of an earlier cluster, whose tokens clients still hold. A
//! majority then bootstraps the cluster all the same, and its tokens begin at a **floor** that grows with the wall
//! clock.
//!
//! A restored cluster gets a floor too, which lifts its tokens to the time of its first start. So they are above those
//! of every cluster that ran before, whenever and however its directories were made.
//!
//! # Invariants
//! - A leader writes `Found` or `TokenFloor` before any command of a client.
//! - No group but the first elects a leader before the cluster is bootstrapped, so a minority of the founders serves
//!   nothing.
//!
//! # Caveats
//! - The floor is above earlier tokens if the clock is right, the earlier cluster wrote under 32,000 entries a second
//!   to a group on average, and was not restored from a backup. The tokens of a restored cluster stay higher, and
//!   none repeats.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{NodeId, Now};
use trine_primitives::{level, record};

use crate::cluster::roster::{Raised, Roster};
use crate::cluster::start::list;
use crate::cluster::token_floor::{EPOCH_MS, TOKEN_FLOOR_BITS, TOKEN_FLOOR_MAX, position_of};
use crate::group::Group;
use crate::machine::command::Command;
use crate::membership::Membership;
use crate::membership::barrier::{announce_level, raise_roster};

/// An objection counts for this long. Peers repeat theirs at least twice as often.
const OBJECTION_US: u64 = 2_500_000;

/// The conditions that a replica of group 0 waits for before it bootstraps the cluster.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// Since when a majority of the founders has met.
    majority_us: Option<u64>,
    /// Until when a peer's objection counts.
    objected_until_us: u64,
    /// A peer of this cluster has data, so blank nodes must not elect one of their own.
    defers: bool,
    /// Why this node stands for no election; empty if it does.
    pub(super) waits_for: String,
}

impl Membership {
    /// Notes that a peer already has a cluster, or other settings for it, so this node must not bootstrap one.
    pub(crate) fn hear_objection(&mut self, now: Now, lasts: bool) {
        self.gathering.objected_until_us = now.mono_us + OBJECTION_US;
        self.gathering.defers |= lasts;
    }

    /// Whether this replica must not stand for election, as the cluster is not bootstrapped yet.
    pub(crate) fn gathers(&mut self, group: &Group, now: Now, is_ephemeral: bool) -> bool {
        let needs_bootstrap = needs_bootstrap(group) && !group.leads();
        self.gathering.waits_for =
            if needs_bootstrap { self.waits_for(group, now, is_ephemeral).unwrap_or_default() } else { String::new() };
        !self.gathering.waits_for.is_empty()
    }

    /// What this node waits for before it may stand for election, if anything.
    pub(super) fn waits_for(&mut self, group: &Group, now: Now, is_ephemeral: bool) -> Option<String> {
        if group.setup.group.0 != 0 {
            return Some("group 0 to bootstrap the cluster".to_owned());
        }
        if group.roster.is_restored() || is_ephemeral {
            return None;
        }
        if self.gathering.defers && group.raft.last_index() == 0 {
            return Some("a node that has the data of this cluster".to_owned());
        }
        let absent = absent_founders(group);
        if absent.len() * 2 >= group.roster.nodes.len() {
            return Some(format!("a majority of the founders: it has not met {}", list(&absent)));
        }
        let since_us = *self.gathering.majority_us.get_or_insert(now.mono_us);
        let timing = &group.setup.timing;
        // A sole founder has no peer to ask, so a cluster that knew it needs time to connect.
        if now.mono_us < self.gathering.objected_until_us.max(since_us + timing.election_us_min) {
            return Some("other nodes, which may have a cluster already".to_owned());
        }
        if absent.is_empty() {
            return None;
        }
        if now.mono_us < since_us + timing.gather_us {
            return Some(list(&absent));
        }
        None
    }
}

fn needs_bootstrap(group: &Group) -> bool {
    (group.setup.bootstraps || group.roster.is_restored()) && group.roster.version == 0
}

fn absent_founders(group: &Group) -> Vec<NodeId> {
    group.roster.names().into_iter().filter(|node| group.level_read_by(*node).is_none()).collect()
}

/// The highest feature level that all founders who have met can read.
fn bootstrap_level(group: &Group) -> u32 {
    let levels = group.roster.names().into_iter().filter_map(|node| group.level_read_by(node));
    levels.min().unwrap_or(level::LOWEST_SERVED)
}

/// The first list of nodes, as this node would bootstrap the cluster now.
pub(super) fn first_roster(group: &Group, now: Now) -> Roster {
    let mut roster = first_nodes(group, now);
    // An older version has made or restored the data directory, and has stopped before it wrote the first list.
    if roster.level() < level::LOWEST_SERVED {
        roster.raised = Raised::to(level::LOWEST_SERVED);
    }
    Roster { table: group.first_table(&roster).map(Into::into), ..roster }
}

fn first_nodes(group: &Group, now: Now) -> Roster {
    // Read from the machine, because a blank node has the restored list there too once it has caught up.
    let restored = group.machine.roster();
    if restored.is_restored() {
        // The logs of all groups begin at the same index.
        let token_floor = position_of(now.wall_ms).saturating_sub(group.raft.base().index);
        return Roster { token_floor, ..restored.at_addresses_of(&group.setup.roster) };
    }
    let mut roster = group.setup.roster.clone();
    if !group.setup.bootstraps {
        return roster;
    }
    let level = bootstrap_level(group);
    let is_whole = absent_founders(group).is_empty();
    roster.raised = Raised::to(level).map(|raised| Raised { founded_at: Some(level), ..raised });
    if !is_whole && !bugs::has(Bug::TokensBeginAgain) {
        let seconds = match now.wall_ms.saturating_sub(EPOCH_MS) / 1_000 {
            // The clock is not set. A random floor at least keeps tokens from repeating.
            0 => (1 << 25) | (group.setup.seed >> 39),
            seconds => seconds,
        };
        roster.token_floor = seconds.min(TOKEN_FLOOR_MAX >> TOKEN_FLOOR_BITS) << TOKEN_FLOOR_BITS;
    }
    roster
}

fn has_found_entry(group: &Group) -> bool {
    let raft = &group.raft;
    let mut entries = (raft.base().index + 1..=raft.last_index()).filter_map(|index| raft.entry(index));
    entries.any(|entry| matches!(Command::read(entry, u32::MAX), Ok(Some(Command::Found(_)))))
}

/// Writes the entries that must precede the commands of clients, as a newly elected leader.
pub(crate) fn begin_term(group: &mut Group, now: Now) {
    announce_level(group, now);
    let machine = &group.machine;
    let command = match group.setup.group.0 {
        0 if machine.roster().version > 0 || has_found_entry(group) => return raise_roster(group, now),
        0 => Command::Found(first_roster(group, now)),
        _ if group.roster.token_floor > machine.token_floor() => Command::TokenFloor(group.roster.token_floor),
        _ => return,
    };
    // A new leader has room for the entry, and hands nothing over yet.
    let _ = group.raft.propose(now, record::encode(&command).into());
}
