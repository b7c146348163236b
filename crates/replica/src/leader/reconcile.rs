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
//! - A learner becomes a voter only when it has caught up.
//! - While all voters answer, none is removed before the future ones have the history of jobs.

use std::collections::{BTreeMap, BTreeSet};

use trine_cache as cache;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{NodeId, Now, ReplicaId};
use trine_primitives::record;
use trine_protocol::small_code::CollectByInsert;
use trine_raft::FollowerStatus;

use crate::group::Group;
use crate::leader::Leadership;
use crate::machine::command::Command;
use crate::step::Step;

/// What a change waits for after the leader has proposed it.
const WAITS_FOR_COMMIT: &str = "both majorities to commit the change";
/// For so many of its intervals, what a replica has said of its history counts.
const HISTORY_NEWS_INTERVALS: u64 = 6;

impl Leadership {
    /// Takes the next step towards the list of nodes, if one is due. Returns what the change waits for,
    /// which is empty if there is no change.
    ///
    /// `trine cluster` reports a change as done once no leader waits for anything. So a leader must name what it waits
    /// for at every moment until the members match the list.
    pub(crate) fn reconcile(&mut self, group: &mut Group, step: &mut Step) -> String {
        let mut waits_for = String::new();
        if group.roster.version == 0 || !group.leads() {
            return waits_for;
        }
        if let Some(table) = &group.roster.table {
            if table.is_outdated {
                return "the leader of group 0 to place the replicas".into();
            }
            // The move counts until the planner has ended it, because the same entry begins the next one.
            if table.moving.is_some_and(|moving| moving.group == group.setup.group) {
                waits_for = "the leader of group 0 to end the move".into();
            }
        }
        if !group.is_settled() {
            if !members_match_roster(group) {
                waits_for = "its new leader to commit an entry".into();
            }
            return waits_for;
        }
        let raft = &group.raft;
        if raft.change_in_progress() && !bugs::has(Bug::ChangeDuringAChange) {
            return WAITS_FOR_COMMIT.into();
        }
        let copying = self.copying_history(group, step.now);
        if let Err(why) = take_reconcile_step(group, step, &copying) {
            waits_for = why;
        } else if group.raft.change_in_progress() {
            waits_for = WAITS_FOR_COMMIT.into();
        } else if let Some(voter) = copying.intersection(&group.raft.membership().voters).next() {
            // It has replaced a voter that was gone, and the operator may be about to replace the next one.
            waits_for = waits_for_history(voter);
        }
        if let Some(ReplicaId { node, .. }) = group.lost_entries().first() {
            waits_for = format!(
                "`trine cluster replace {node}`, because the disk of {node} lacks entries that it had confirmed"
            );
        }
        self.remove_from_bus(group, step);
        waits_for
    }

    pub(crate) fn hear_of_history(&mut self, from: NodeId, has_history: bool, now: Now) {
        self.histories.insert(from, (has_history, now.mono_us));
    }

    /// The members that do not have the history of jobs yet.
    fn copying_history(&mut self, group: &Group, now: Now) -> BTreeSet<ReplicaId> {
        if !group.copies_history() {
            return BTreeSet::new();
        }
        let lasts_us = HISTORY_NEWS_INTERVALS * group.setup.timing.resend_us;
        self.histories.retain(|_, (_, heard_us)| now.mono_us < *heard_us + lasts_us);
        let has_history = |id: &ReplicaId| match *id == group.raft.replica() {
            true => Some(group.history_through.is_some()),
            false => self.histories.get(&id.node).map(|(has_history, _)| *has_history),
        };
        let members = group.raft.membership();
        let learners = members.learners.iter().filter(|id| has_history(id) != Some(true));
        let voters = members.voters.iter().filter(|id| has_history(id) == Some(false));
        learners.chain(voters).copied().collect_by_insert()
    }

    /// Removes a node that is not listed in its present incarnation from the bus, once its lease has expired. A new
    /// home then need not wait for it.
    fn remove_from_bus(&mut self, group: &mut Group, step: &mut Step) {
        let home = &self.home;
        let listed = |node: &NodeId, incarnation| match group.roster.nodes.get(node) {
            None => false,
            Some(listed) => listed.incarnation.is_none_or(|known| known == incarnation),
        };
        let bus_members = group.machine.memory().members();
        let mut gone = bus_members.iter().filter(|(node, incarnation)| !listed(node, **incarnation));
        let Some((node, incarnation)) = gone.find(|(node, _)| !home.has_lease(**node, step.now.mono_us)) else {
            return;
        };
        let active = home.readiness(group.machine.memory(), self.leader_view(group, step.now)).is_ok();
        if active && step.now.mono_us >= self.standby.leaving_us {
            self.standby.leaving_us = step.now.mono_us + group.setup.timing.resend_us;
            let command = Command::Bus(cache::Command::Leave { node: *node, incarnation: *incarnation });
            // If this fails, it is proposed again later.
            let _ = group.raft.propose(step.now, record::encode(&command).into());
        }
    }
}

/// Whether the group has committed exactly the voters and learners that the list of nodes gives it.
fn members_match_roster(group: &Group) -> bool {
    let voters: BTreeSet<_> = group.roster.placement(group.setup.group, false).into_iter().collect_by_insert();
    let future_voters: BTreeSet<_> = group.roster.placement(group.setup.group, true).into_iter().collect_by_insert();
    let learners = &future_voters - &voters;
    let current = group.raft.membership();
    current.voters == voters && current.learners == learners && !group.raft.change_in_progress()
}

fn waits_for_history(replica: &ReplicaId) -> String {
    format!("{} to copy the history of jobs", replica.node)
}

/// Takes the next of steps 1 to 3 in the module's description. The members in `copying` lack the history of jobs.
///
/// # Errors
/// The reason why the change waits.
fn take_reconcile_step(group: &mut Group, step: &mut Step, copying: &BTreeSet<ReplicaId>) -> Result<(), String> {
    let group_id = group.setup.group;
    let own = group.raft.replica();
    let wanted: BTreeSet<ReplicaId> = group.roster.placement(group_id, false).into_iter().collect_by_insert();
    // The voters once the nodes that are listed as learners have been promoted.
    let future: BTreeSet<ReplicaId> = group.roster.placement(group_id, true).into_iter().collect_by_insert();
    let current = group.raft.membership().clone();
    let learners: BTreeSet<ReplicaId> =
        wanted.union(&future).copied().filter(|id| !current.voters.contains(id)).collect_by_insert();
    let followers = group.raft.followers();
    let caught_up = followers.iter().filter(|follower| group.has_caught_up(follower));
    let caught_up: BTreeSet<ReplicaId> = caught_up.map(|follower| follower.replica).collect_by_insert();
    let followers: BTreeMap<ReplicaId, FollowerStatus> =
        followers.into_iter().map(|follower| (follower.replica, follower)).collect_by_insert();
    let last_index = group.raft.last_index();
    let is_active = |id: &ReplicaId| followers.get(id).is_some_and(|follower| follower.active);
    let has_caught_up = |id: &ReplicaId| caught_up.contains(id);

    // The voters stay as they are, and only the learners may change.
    if wanted == current.voters || wanted.is_empty() {
        return change_members(group, step, &current.voters, &learners, &current);
    }
    // A new voter catches up as a learner first.
    if let Some(late) = wanted.iter().find(|id| !current.voters.contains(id) && !has_caught_up(id)) {
        change_members(group, step, &current.voters, &learners, &current)?;
        let matched = followers.get(late).map_or(0, |follower| follower.matched);
        return Err(format!("{late} to catch up: it has entry {matched} of {last_index}"));
    }
    let answering = wanted.iter().filter(|id| **id == own || is_active(id)).count();
    if answering <= wanted.len() / 2 {
        return Err(format!("a majority of the new voters to answer: {answering} of {} do", wanted.len()));
    }
    // A group that lacks a voter needs the new one at once, which then copies from those that stay.
    let is_whole = current.voters.iter().all(|id| *id == own || is_active(id));
    if is_whole
        && !current.voters.is_subset(&wanted)
        && let Some(new) = wanted.intersection(copying).next()
    {
        return Err(waits_for_history(new));
    }
    // If the change removes this leader and a remaining voter is ready, the leader hands over first.
    if !wanted.contains(&own) {
        let stays = |id: &&ReplicaId| current.voters.contains(id) && has_caught_up(id);
        // A voter whose disk hangs still answers, and counts as caught up for a while. But it has fewer entries.
        let lag = |id: &&ReplicaId| last_index.saturating_sub(followers.get(id).map_or(0, |follower| follower.matched));
        if let Some(successor) = wanted.iter().filter(stays).min_by_key(lag) {
            group.raft.transfer_to(step.now, successor.node);
            return Err(format!("{successor} to take over the lead"));
        }
    }
    let learners = future.difference(&wanted).copied().collect();
    change_members(group, step, &wanted, &learners, &current)
}

fn change_members(
    group: &mut Group,
    step: &Step,
    voters: &BTreeSet<ReplicaId>,
    learners: &BTreeSet<ReplicaId>,
    current: &trine_raft::Membership,
) -> Result<(), String> {
    let is_on_its_way = current.is_joint() && bugs::has(Bug::ChangeDuringAChange);
    if *voters == current.voters && *learners == current.learners && !is_on_its_way {
        return Ok(());
    }
    let changed = group.raft.change_membership(step.now, voters.clone(), learners.clone());
    changed.map(drop).map_err(|refusal| refusal.to_string())
}
