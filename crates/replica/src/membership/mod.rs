//! This node's membership in the cluster: it learns and spreads the list of nodes, and reports on itself. Changing a
//! group's voters to match that list is the leader's work (`leader::reconcile`).
//!
//! | module | job |
//! | --- | --- |
//! | `bootstrap` | writes the first entries of a cluster |
//! | `barrier` | raises a group with older data to the level at which it serves |
//! | `moves` | follows a node to other addresses |
//! | `upgrade` | raises the feature level |
//! | `reports` | tells the planner about this node and its groups |
//! | `history` | tells the leader whether a new replica has the history of jobs |
//! | `discard` | frees the space of a group that has moved away |
//!
//! # Invariants
//! - The version of the list of nodes, and the feature level, only rise.

mod barrier;
mod bootstrap;
mod discard;
mod history;
mod moves;
mod reports;
mod upgrade;

use std::collections::BTreeMap;

use crate::Roster;
use crate::group::Group;
use crate::handoff::Handoff;
use crate::machine::command::Command;
use crate::message::GroupMessage;
use crate::step::Step;
use bootstrap::{Gathering, first_roster};
use discard::allow_discarding;
use reports::Reporter;
use trine_primitives::ids::NodeId;
use trine_primitives::record;

pub(crate) use bootstrap::begin_term;
pub(crate) use moves::hear_of_move;
pub(crate) use reports::group_report;

#[derive(Debug, Default)]
pub(crate) struct Membership {
    /// The highest version and the highest level of any list that this replica has adopted.
    highest: (u64, u32),
    /// The reason why a change of the group's members waits; empty if there is no change.
    change_waits_for: String,
    /// The conditions for bootstrapping the cluster.
    gathering: Gathering,
    /// Since when the group has had all its copies on other nodes.
    moved_away_us: Option<u64>,
    told_of_history: history::Told,

    // Only group 0 uses these.
    /// For each node, the version of the list that it knows, and when to send it the newest one again.
    told: BTreeMap<NodeId, (u64, u64)>,
    /// When the leader may propose the first list again.
    bootstrap_us: u64,
    /// When this node may report its new addresses again.
    moved_us: u64,
    /// The next feature level, if every node can read it, and since when.
    next_level: Option<(u32, u64)>,
    reporter: Reporter,
}

impl Membership {
    pub(crate) fn new(group: &mut Group) -> Self {
        update_raft_peers(group);
        allow_discarding(group);
        // A list without a version comes from the node's flags, and promises no level.
        let level = if group.roster.version > 0 { group.roster.level() } else { 0 };
        Self { highest: (group.roster.version, level), ..Self::default() }
    }

    pub(crate) fn tick(&mut self, group: &mut Group, step: &mut Step) {
        self.spread_roster(group, step);
        self.tick_moves(group, step);
        self.tick_upgrade(group, step);
        self.report_history(group, step);
        if group.plans_placement() {
            self.send_report(group, step);
        }
    }

    /// Creates the list of nodes, as the leader of group 0, and sends it to every node until that node confirms. Every
    /// node that knows the list sends it, because a node that has just joined may not know the leader.
    fn spread_roster(&mut self, group: &mut Group, step: &mut Step) {
        let now_us = step.now.mono_us;
        if group.setup.group.0 != 0 {
            return;
        }
        let settled = group.leads() && group.is_settled();
        if settled && group.machine.roster().version == 0 && now_us >= self.bootstrap_us {
            self.bootstrap_us = now_us + group.setup.timing.resend_us;
            let command = record::encode(&Command::Found(first_roster(group, step.now)));
            // If this fails, it is proposed again later. The machine only accepts the first list.
            let _ = group.raft.propose(step.now, command.into());
        }
        let version = group.roster.version;
        for node in group.roster.names() {
            let (known, told_us) = self.told.get(&node).copied().unwrap_or((0, 0));
            if node != group.setup.node && known < version && now_us >= told_us {
                self.told.insert(node, (known, now_us + group.setup.timing.resend_us));
                step.send(node, GroupMessage::Roster(Box::new(group.roster.clone())));
            }
        }
    }

    /// Handles a list of nodes from another node or from the log.
    pub(crate) fn receive_roster(&mut self, group: &mut Group, step: &mut Step, roster: Roster) {
        if self.adopt_roster(group, step, &roster) {
            step.effects.roster = Some(Box::new(roster));
        }
    }

    /// Adopts a list if it is newer, and returns whether it is. The next tick acts on it.
    ///
    /// A joining node ignores all lists up to the first one that names it in its present incarnation. The log contains
    /// older lists too, and a node that followed one of them would reject the nodes that have joined since.
    pub(crate) fn adopt_roster(&mut self, group: &mut Group, step: &mut Step, roster: &Roster) -> bool {
        let own = group.raft.replica();
        let waits = group.setup.joins && group.roster.version == 0 && roster.replica(own.node) != Some(own);
        let is_newer = roster.version > group.roster.version && !waits;
        if is_newer {
            group.check_level(roster);
            group.roster = roster.clone();
            self.highest = (roster.version.max(self.highest.0), roster.level().max(self.highest.1));
            update_raft_peers(group);
            allow_discarding(group);
            if roster.table.is_some()
                && !group.takes_part()
                && !roster.placement(group.setup.group, true).contains(&own)
            {
                // A move to this node may have been given up, for example because the group did not fit.
                step.hand_off(Handoff::SnapshotGivenUp);
                group.raft.give_up_snapshot();
            }
            self.change_waits_for = "a look at the new list of nodes".into();
        }
        is_newer
    }

    /// Notes which list a node knows.
    pub(crate) fn roster_seen(&mut self, from: NodeId, version: u64) {
        let told_us = self.told.get(&from).map_or(0, |(_, told_us)| *told_us);
        self.told.insert(from, (version, told_us));
    }

    /// Adopts the list that an entry has changed. Only the log of group 0 does that.
    pub(crate) fn follow_log(&mut self, group: &mut Group, step: &mut Step) {
        if group.setup.group.0 == 0 && group.machine.roster().version > group.roster.version {
            let roster = group.machine.roster().clone();
            self.receive_roster(group, step, roster);
        }
    }

    /// What a change of the group's members waits for; empty if there is no change.
    pub(crate) fn change_waits_for(&self) -> &str {
        &self.change_waits_for
    }

    pub(crate) fn set_change_waits_for(&mut self, what: String) {
        self.change_waits_for = what;
    }

    /// What this node waits for before it bootstraps the cluster; empty if there is nothing.
    pub(crate) fn bootstrap_waits_for(&self) -> &str {
        &self.gathering.waits_for
    }

    pub(crate) fn check_invariants(&self, group: &Group) {
        let (version, level) = self.highest;
        assert!(group.roster.version >= version, "the list of nodes has gone back from version {version}");
        assert!(group.roster.level() >= level, "the feature level has fallen from {level}");
    }
}

/// Tells raft about all listed replicas. Any of them may lead by now, so raft asks them all if it hears no leader.
fn update_raft_peers(group: &mut Group) {
    group.raft.set_extra_peers(group.roster.replicas());
}
