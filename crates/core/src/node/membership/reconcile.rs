//! Changes the membership of a group step by step until it matches the list of nodes. The group's leader does this.
//!
//! ```text
//!   wanted: Roster::placement                    current: raft's membership
//!     1. a node that should vote or learn, but has no replica, becomes a learner
//!     2. all future voters have caught up: should this leader vote? ── no ──▶ hand over to one that should
//!                                                │ yes
//!     3. exchange the voters through a joint majority; this removes learners that are no longer wanted, too
//!     4. remove unlisted nodes from the bus, once their bus lease has expired
//! ```
//!
//! Nothing is remembered between the steps. If the leader dies, the next one continues from the current membership.
//!
//! # Invariants
//! - The voters are only exchanged while a majority of the new ones answers, so that a change does not cost the group
//!   its quorum.
//! - A learner becomes a voter only when it is at most [`LAG_MAX`] entries behind.
//!
//! # Caveats
//! - Below feature level 5, the log and the state of a removed replica stay on its node.

use std::collections::{BTreeMap, BTreeSet};

use trine_protocol::small_code::CollectByInsert;

use crate::bugs::{self, Bug};
use crate::cache;
use crate::ids::{NodeId, ReplicaId, Term};
use crate::raft::FollowerStatus;
use crate::record;

use crate::node::machine::command::Command;
use crate::node::message::GroupMessage;
use crate::node::{Replica, Step};

/// A learner may become a voter if it is at most this many entries behind: a fraction of a second in a busy group.
const LAG_MAX: u64 = 1_000;
/// What a change waits for after the leader has proposed it.
const WAITS_FOR_COMMIT: &str = "both majorities to commit the change";

/// Retry timers, and what is reported about changes.
#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    /// For each node, the version of the list that it knows, and when to send it the newest one again. In group 0 only.
    told: BTreeMap<NodeId, (u64, u64)>,
    /// When the leader of group 0 may propose the first list again.
    bootstrap_us: u64,
    /// When a leader rehearses the next version again.
    pub(crate) rehearsal_us: u64,
    /// When a leader may propose the wall clock's offset again.
    pub(crate) wall_clock_us: u64,
    /// When this node may report its move again.
    pub(crate) moved_us: u64,
    /// When to propose again that a node leaves the bus.
    leaving_us: u64,
    /// Since when the group has had all its copies on other nodes.
    pub(crate) moved_away_us: Option<u64>,
    /// The node to which an operator has asked this one to transfer the lead, and in which term.
    pub(crate) chosen_leader: Option<(NodeId, Term)>,
    /// The reason why a membership change waits; empty if there is no change.
    pub(crate) change_waits_for: String,
}

impl Replica {
    /// Creates the list of nodes, as the leader of group 0, and sends it to every node until that node confirms. Every
    /// node that knows the list sends it, because a node that has just joined may not know the leader.
    pub(crate) fn spread_roster(&mut self, step: &mut Step) {
        let now_us = step.now.mono_us;
        if self.setup.group.0 != 0 {
            return;
        }
        let settled = self.leads() && self.leader_view(step.now).settled;
        if settled && self.member.machine.roster().version == 0 && now_us >= self.upkeep.bootstrap_us {
            self.upkeep.bootstrap_us = now_us + self.setup.timing.resend_us;
            let command = record::encode(&Command::Found(self.first_roster(step.now)));
            // If this fails, it is proposed again later. The machine only accepts the first list.
            let _ = self.member.raft.propose(step.now, command.into());
        }
        let version = self.roster.version;
        for node in self.roster.names() {
            let (known, told_us) = self.upkeep.told.get(&node).copied().unwrap_or((0, 0));
            if node != self.setup.node && known < version && now_us >= told_us {
                self.upkeep.told.insert(node, (known, now_us + self.setup.timing.resend_us));
                step.send(node, GroupMessage::Roster(Box::new(self.roster.clone())));
            }
        }
    }

    /// Handles a list of nodes from another node or from the log.
    pub(crate) fn receive_roster(&mut self, step: &mut Step, roster: crate::node::Roster) {
        if self.adopt_roster(&roster) {
            step.effects.roster = Some(Box::new(roster));
        }
    }

    /// Adopts a list if it is newer, and returns whether it is. The next tick acts on it.
    ///
    /// A joining node ignores all lists up to the first one that names it in its present incarnation. The log contains
    /// older lists too, and a node that followed one of them would reject the nodes that have joined since.
    pub(crate) fn adopt_roster(&mut self, roster: &crate::node::Roster) -> bool {
        let own = self.member.raft.replica();
        let waits = self.setup.joins && self.roster.version == 0 && roster.replica(own.node) != Some(own);
        let is_newer = roster.version > self.roster.version && !waits;
        if is_newer {
            self.check_level(roster);
            self.roster = roster.clone();
            self.update_raft_peers();
            self.allow_discarding();
            if roster.table.is_some() && !self.takes_part() && !roster.placement(self.setup.group, true).contains(&own)
            {
                // A move to this node may have been given up, for example because the group did not fit.
                self.member.no_space_at = None;
                self.member.raft.give_up_snapshot();
            }
            self.upkeep.change_waits_for = "a look at the new list of nodes".into();
        }
        is_newer
    }

    /// Tells raft about all listed replicas. Any of them may lead by now, so raft asks them all if it hears no leader.
    pub(crate) fn update_raft_peers(&mut self) {
        self.member.raft.set_extra_peers(self.roster.replicas());
    }

    /// Notes which list a node knows.
    pub(crate) fn roster_seen(&mut self, from: NodeId, version: u64) {
        let told_us = self.upkeep.told.get(&from).map_or(0, |(_, told_us)| *told_us);
        self.upkeep.told.insert(from, (version, told_us));
    }

    /// Takes the next step towards the list of nodes, if one is due.
    ///
    /// `trine cluster` reports a change as done once no leader waits for anything. So a leader must name what it waits
    /// for at every moment until the members match the list.
    pub(crate) fn reconcile(&mut self, step: &mut Step) {
        self.upkeep.change_waits_for.clear();
        if self.roster.version == 0 || !self.leads() {
            return;
        }
        if let Some(table) = &self.roster.table {
            if table.is_outdated {
                self.upkeep.change_waits_for = "the leader of group 0 to place the replicas".into();
                return;
            }
            // The move counts until the planner has ended it, because the same entry begins the next one.
            if table.moving.is_some_and(|moving| moving.group == self.setup.group) {
                self.upkeep.change_waits_for = "the leader of group 0 to end the move".into();
            }
        }
        if !self.leader_view(step.now).settled {
            if !self.members_match_roster() {
                self.upkeep.change_waits_for = "its new leader to commit an entry".into();
            }
            return;
        }
        let raft = &self.member.raft;
        if raft.change_in_progress() && !bugs::has(Bug::ChangeDuringAChange) {
            self.upkeep.change_waits_for = WAITS_FOR_COMMIT.into();
            return;
        }
        if let Err(waits_for) = self.take_reconcile_step(step) {
            self.upkeep.change_waits_for = waits_for;
        } else if self.member.raft.change_in_progress() {
            self.upkeep.change_waits_for = WAITS_FOR_COMMIT.into();
        }
        if let Some(ReplicaId { node, .. }) = self.lost_entries().first() {
            self.upkeep.change_waits_for = format!(
                "`trine cluster replace {node}`, because the disk of {node} lacks entries that it had confirmed"
            );
        }
        self.remove_from_bus(step);
    }

    /// Whether the group has committed exactly the voters and learners that the list of nodes gives it.
    fn members_match_roster(&self) -> bool {
        let voters: BTreeSet<_> = self.roster.placement(self.setup.group, false).into_iter().collect_by_insert();
        let future_voters: BTreeSet<_> = self.roster.placement(self.setup.group, true).into_iter().collect_by_insert();
        let learners = &future_voters - &voters;
        let current = self.member.raft.membership();
        current.voters == voters && current.learners == learners && !self.member.raft.change_in_progress()
    }

    /// The listed replicas that, as this leader knows, have lost entries which they had confirmed.
    pub fn lost_entries(&self) -> Vec<ReplicaId> {
        let lost = self.member.raft.followers().into_iter().filter(|follower| follower.lost);
        let replicas = lost.map(|follower| follower.replica);
        replicas.filter(|replica| self.roster.replica(replica.node) == Some(*replica)).collect()
    }

    /// Whether a follower of this leader has the group's data, but for the newest entries.
    pub(super) fn has_caught_up(&self, follower: &FollowerStatus) -> bool {
        let raft = &self.member.raft;
        // In a short log of large entries, a learner that has nothing yet is only a few entries behind.
        let is_copying = self.roster.table.is_some()
            && raft.membership().learners.contains(&follower.replica)
            && follower.matched < raft.membership_index();
        follower.active && !follower.lost && !is_copying && follower.matched + LAG_MAX >= raft.last_index()
    }

    /// Takes the next of steps 1 to 3 in the module's description.
    ///
    /// # Errors
    /// The reason why the change waits.
    fn take_reconcile_step(&mut self, step: &mut Step) -> Result<(), String> {
        let group = self.setup.group;
        let own = self.member.raft.replica();
        let wanted: BTreeSet<ReplicaId> = self.roster.placement(group, false).into_iter().collect_by_insert();
        // The voters once the nodes that are listed as learners have been promoted.
        let future: BTreeSet<ReplicaId> = self.roster.placement(group, true).into_iter().collect_by_insert();
        let current = self.member.raft.membership().clone();
        let learners: BTreeSet<ReplicaId> =
            wanted.union(&future).copied().filter(|id| !current.voters.contains(id)).collect_by_insert();
        let followers = self.member.raft.followers();
        let caught_up = followers.iter().filter(|follower| self.has_caught_up(follower));
        let caught_up: BTreeSet<ReplicaId> = caught_up.map(|follower| follower.replica).collect_by_insert();
        let followers: BTreeMap<ReplicaId, FollowerStatus> =
            followers.into_iter().map(|follower| (follower.replica, follower)).collect_by_insert();
        let last_index = self.member.raft.last_index();
        let is_active = |id: &ReplicaId| followers.get(id).is_some_and(|follower| follower.active);
        let has_caught_up = |id: &ReplicaId| caught_up.contains(id);

        // The voters stay as they are, and only the learners may change.
        if wanted == current.voters || wanted.is_empty() {
            return self.change(step, &current.voters, &learners, &current);
        }
        // A new voter catches up as a learner first.
        if let Some(late) = wanted.iter().find(|id| !current.voters.contains(id) && !has_caught_up(id)) {
            self.change(step, &current.voters, &learners, &current)?;
            let matched = followers.get(late).map_or(0, |follower| follower.matched);
            return Err(format!("{late} to catch up: it has entry {matched} of {last_index}"));
        }
        let answering = wanted.iter().filter(|id| **id == own || is_active(id)).count();
        if answering <= wanted.len() / 2 {
            return Err(format!("a majority of the new voters to answer: {answering} of {} do", wanted.len()));
        }
        // A leader that is to be removed hands over first, if one of the remaining voters is ready.
        if !wanted.contains(&own) {
            let stays = |id: &&ReplicaId| current.voters.contains(id) && has_caught_up(id);
            if let Some(successor) = wanted.iter().find(stays) {
                self.member.raft.transfer_to(step.now, successor.node);
                return Err(format!("{successor} to take over the lead"));
            }
        }
        let learners = future.difference(&wanted).copied().collect();
        self.change(step, &wanted, &learners, &current)
    }

    fn change(
        &mut self,
        step: &Step,
        voters: &BTreeSet<ReplicaId>,
        learners: &BTreeSet<ReplicaId>,
        current: &crate::raft::Membership,
    ) -> Result<(), String> {
        let is_on_its_way = current.is_joint() && bugs::has(Bug::ChangeDuringAChange);
        if *voters == current.voters && *learners == current.learners && !is_on_its_way {
            return Ok(());
        }
        let changed = self.member.raft.change_membership(step.now, voters.clone(), learners.clone());
        changed.map(drop).map_err(|refusal| refusal.to_string())
    }

    /// Removes a node that is not listed in its present incarnation from the bus, once its lease has expired. A new
    /// home then need not wait for it.
    fn remove_from_bus(&mut self, step: &mut Step) {
        let member = &self.member;
        let Some(leadership) = &member.leadership else { return };
        let home = &leadership.home;
        let listed = |node: &NodeId, incarnation| match self.roster.nodes.get(node) {
            None => false,
            Some(listed) => listed.incarnation.is_none_or(|known| known == incarnation),
        };
        let bus_members = member.machine.memory().members();
        let mut gone = bus_members.iter().filter(|(node, incarnation)| !listed(node, **incarnation));
        let Some((node, incarnation)) = gone.find(|(node, _)| !home.has_lease(**node, step.now.mono_us)) else {
            return;
        };
        let active = home.readiness(member.machine.memory(), self.leader_view(step.now)).is_ok();
        if active && step.now.mono_us >= self.upkeep.leaving_us {
            self.upkeep.leaving_us = step.now.mono_us + self.setup.timing.resend_us;
            let command = Command::Bus(cache::Command::Leave { node: *node, incarnation: *incarnation });
            // If this fails, it is proposed again later.
            let _ = self.member.raft.propose(step.now, record::encode(&command).into());
        }
    }
}
