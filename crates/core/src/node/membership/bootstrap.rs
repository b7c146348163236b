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
//! - The floor needs feature level 3. With an older version among them, or with `--no-auto-upgrade`, the founders wait
//!   for each other.
//! - The floor is above earlier tokens if the clock is right, the earlier cluster wrote under 32,000 entries a second
//!   to a group on average, and was not restored from a backup. The tokens of a restored cluster stay higher, and
//!   none repeats.

use crate::bugs::{self, Bug};
use crate::ids::{NodeId, Now};
use crate::{level, record};

use crate::node::Replica;
use crate::node::machine::command::Command;
use crate::node::membership::roster::{Raised, Roster};
use crate::node::membership::start::list;

/// 2020-01-01 in milliseconds since 1970.
const EPOCH_MS: u64 = 1_577_836_800_000;
/// The floor is the seconds since 2020, shifted left by this many bits.
pub const TOKEN_FLOOR_BITS: u32 = 15;
/// The highest floor, which leaves half of a token's 48 bits to the index.
pub(crate) const TOKEN_FLOOR_MAX: u64 = 1 << 47;
/// An objection counts for this long. Peers repeat theirs at least twice as often.
const OBJECTION_US: u64 = 2_500_000;

/// The number that the tokens of restored clusters have reached at a time, in milliseconds since 1970. It grows faster
/// than a log: by 32 in a millisecond.
pub fn position_of(wall_ms: u64) -> u64 {
    let since_ms = wall_ms.saturating_sub(EPOCH_MS);
    let seconds = (since_ms / 1_000).min((TOKEN_FLOOR_MAX >> TOKEN_FLOOR_BITS) - 1);
    (seconds << TOKEN_FLOOR_BITS) + since_ms % 1_000 * 32
}

/// The conditions that a replica of group 0 waits for before it bootstraps the cluster.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    /// Since when a majority of the founders has met.
    majority_us: Option<u64>,
    /// Until when a peer's objection counts.
    objected_until_us: u64,
    /// A peer of this cluster has data, so blank nodes must not elect one of their own.
    defers: bool,
    /// Why this node stands for no election; empty if it does.
    pub(crate) waits_for: String,
}

impl Replica {
    /// Notes that a peer already has a cluster, or other settings for it, so this node must not bootstrap one.
    pub(crate) fn hear_objection(&mut self, now: Now, lasts: bool) {
        self.gathering.objected_until_us = now.mono_us + OBJECTION_US;
        self.gathering.defers |= lasts;
    }

    /// Whether this replica must not stand for election, as the cluster is not bootstrapped yet.
    pub(crate) fn gathers(&mut self, now: Now) -> bool {
        let needs_bootstrap = self.needs_bootstrap() && !self.leads();
        self.gathering.waits_for =
            if needs_bootstrap { self.waits_for(now).unwrap_or_default() } else { String::new() };
        !self.gathering.waits_for.is_empty()
    }

    fn needs_bootstrap(&self) -> bool {
        (self.setup.bootstraps || self.roster.is_restored()) && self.roster.version == 0
    }

    /// What this node waits for before it may stand for election, if anything.
    fn waits_for(&mut self, now: Now) -> Option<String> {
        if self.setup.group.0 != 0 {
            return Some("group 0 to bootstrap the cluster".to_owned());
        }
        if self.roster.is_restored() || self.ephemeral.is_some() {
            return None;
        }
        if self.gathering.defers && self.member.raft.last_index() == 0 {
            return Some("a node that has the data of this cluster".to_owned());
        }
        let absent = self.absent_founders();
        if absent.len() * 2 >= self.roster.nodes.len() {
            return Some(format!("a majority of the founders: it has not met {}", list(&absent)));
        }
        let since_us = *self.gathering.majority_us.get_or_insert(now.mono_us);
        let timing = &self.setup.timing;
        // A sole founder has no peer to ask, so a cluster that knew it needs time to connect.
        if now.mono_us < self.gathering.objected_until_us.max(since_us + timing.election_us_min) {
            return Some("other nodes, which may have a cluster already".to_owned());
        }
        if absent.is_empty() {
            return None;
        }
        // A bootstrap in the log shows that the founders have met, so a majority may complete it.
        if self.bootstrap_level() < level::TOKEN_FLOOR && !self.has_found_entry() {
            return Some(format!("{}: below feature level 3, all founders are needed", list(&absent)));
        }
        if now.mono_us < since_us + timing.gather_us {
            return Some(list(&absent));
        }
        None
    }

    fn absent_founders(&self) -> Vec<NodeId> {
        self.roster.names().into_iter().filter(|node| self.level_read_by(*node).is_none()).collect()
    }

    /// The highest feature level that all founders who have met can read.
    fn bootstrap_level(&self) -> u32 {
        if self.setup.timing.auto_upgrade_us.is_none() {
            return level::FIRST;
        }
        let levels = self.roster.names().into_iter().filter_map(|node| self.level_read_by(node));
        levels.min().unwrap_or(level::FIRST)
    }

    /// The first list of nodes, as this node would bootstrap the cluster now.
    pub(crate) fn first_roster(&self, now: Now) -> Roster {
        let roster = self.first_nodes(now);
        Roster { table: self.first_table(&roster).map(Into::into), ..roster }
    }

    fn first_nodes(&self, now: Now) -> Roster {
        // Read from the machine, because a blank node has the restored list there too once it has caught up.
        let restored = self.member.machine.roster();
        if restored.is_restored() {
            // The logs of all groups begin at the same index.
            let token_floor = position_of(now.wall_ms).saturating_sub(self.member.raft.base().index);
            return Roster { token_floor, ..restored.at_addresses_of(&self.setup.roster) };
        }
        let mut roster = self.setup.roster.clone();
        if !self.setup.bootstraps {
            return roster;
        }
        let level = self.bootstrap_level();
        let is_whole = self.absent_founders().is_empty();
        // An absent founder may run an older version. Only the floor justifies shutting that version out.
        if is_whole || level >= level::TOKEN_FLOOR {
            roster.raised = Raised::to(level);
        }
        if !is_whole && level >= level::TOKEN_FLOOR && !bugs::has(Bug::TokensBeginAgain) {
            let seconds = match now.wall_ms.saturating_sub(EPOCH_MS) / 1_000 {
                // The clock is not set. A random floor at least keeps tokens from repeating.
                0 => (1 << 25) | (self.setup.seed >> 39),
                seconds => seconds,
            };
            roster.token_floor = seconds.min(TOKEN_FLOOR_MAX >> TOKEN_FLOOR_BITS) << TOKEN_FLOOR_BITS;
        }
        roster
    }

    fn has_found_entry(&self) -> bool {
        let raft = &self.member.raft;
        let mut entries = (raft.base().index + 1..=raft.last_index()).filter_map(|index| raft.entry(index));
        entries.any(|entry| matches!(Command::read(entry, u32::MAX), Ok(Some(Command::Found(_)))))
    }

    /// Writes the entries that must precede the commands of clients, as a newly elected leader.
    pub(crate) fn begin_term(&mut self, now: Now) {
        let machine = &self.member.machine;
        let command = match self.setup.group.0 {
            0 if self.needs_bootstrap() && !self.has_found_entry() => Command::Found(self.first_roster(now)),
            0 => return,
            _ if self.roster.token_floor > machine.token_floor() => Command::TokenFloor(self.roster.token_floor),
            _ => return,
        };
        // A new leader has room for the entry, and hands nothing over yet.
        let _ = self.member.raft.propose(now, record::encode(&command).into());
    }
}
