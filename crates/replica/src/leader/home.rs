//! Runs the cache's home, which the leader of a group is for all its keys, and answers the requests about it.
//!
//! The home's commands go to the log through `cache_entries`. Its messages go through `Bodies`, which adds the large
//! values.

use std::collections::BTreeSet;

use trine_cache::{Home, HomeOut, HomeTurn, LeaderView, ToNode};
use trine_primitives::ids::{NodeId, Now};
use trine_primitives::refusal::invalid;
use trine_protocol::cache::{
    EndFills, Evacuated, Explained, ListKeys, OwnersAway, ReadVersions, ReleaseKeys, VersionsRead,
};
use trine_protocol::cluster::NodeStanding;
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, ErrorCode, Response};

use crate::group::Group;
use crate::handoff::ToBodies;
use crate::leader::Leadership;
use crate::message::GroupMessage;
use crate::repair::rebuild::LeaderReport;
use crate::step::Step;

impl Leadership {
    /// Runs the home, and collects its effects.
    pub(crate) fn with_home<T>(
        &mut self,
        group: &Group,
        step: &mut Step,
        act: impl FnOnce(&mut Home, &mut HomeTurn<'_>) -> T,
    ) -> T {
        let leader = self.leader_view(group, step.now);
        let mut out = HomeOut::default();
        let mut turn = HomeTurn { leader, uses: &mut self.standby.uses, memory: group.machine.memory(), out: &mut out };
        let result = act(&mut self.home, &mut turn);
        for proposal in std::mem::take(&mut out.propose) {
            step.bus.propose.push_back(proposal);
        }
        for batch in std::mem::take(&mut out.batches) {
            step.bus.batches.push_back(batch);
        }
        if !out.to_node.is_empty() || !out.redis.is_empty() {
            step.hand_off(ToBodies::SendForHome(out));
        }
        result
    }

    /// This node's leadership as the home needs to know it.
    pub(super) fn leader_view(&self, group: &Group, now: Now) -> LeaderView {
        let settled = group.is_settled();
        let now_us = now.mono_us;
        LeaderView {
            now_us,
            leader_until_us: group.raft.lease_until_us(),
            settled,
            clocks: group.clocks(now),
            redis: self.redis_status(group),
        }
    }

    /// Discards the writes that a dead node has not written back, on behalf of an operator.
    pub(super) fn evacuate(&mut self, group: &Group, step: &mut Step, node: &str) -> Result<Response, Error> {
        let node: NodeId = node.parse().map_err(|what: String| invalid(what))?;
        let result = self.with_home(group, step, |home, turn| home.evacuate(turn, node));
        result.map(|keys| Response::Evacuate(Evacuated { keys }))
    }

    /// Does the same for a node that an operator has removed or replaced.
    pub(super) fn release_keys(
        &mut self,
        group: &Group,
        step: &mut Step,
        release: &ReleaseKeys,
    ) -> Result<Response, Error> {
        let node: NodeId = release.node.parse().map_err(|what: String| invalid(what))?;
        // By an older list, the node's new data directory could be taken for a former one.
        if group.roster.version < release.nodes_version {
            let what = "the group's leader does not have that version of the list of nodes yet";
            return Err(Error::new(ErrorCode::NotReady, what).retry_after(200));
        }
        let member = group.roster.nodes.get(&node).filter(|listed| listed.standing != NodeStanding::Leaving);
        if member.is_some_and(|listed| listed.is_founder()) {
            return Err(invalid(format!("{node} is a member of the cluster: remove or replace it first")));
        }
        let incarnation = member.and_then(|listed| listed.incarnation);
        let result = self.with_home(group, step, |home, turn| home.release_keys(turn, node, incarnation));
        result.map(|keys| Response::ReleaseKeys(Evacuated { keys }))
    }

    pub(super) fn list_owners_away(
        &mut self,
        group: &Group,
        step: &mut Step,
        with_keys: bool,
    ) -> Result<Response, Error> {
        let result = self.with_home(group, step, |home, turn| home.owners_away(turn, with_keys));
        result.map(|owners| Response::ListOwnersAway(OwnersAway::new(owners)))
    }

    pub(super) fn end_fills(&mut self, group: &Group, step: &mut Step, request: &EndFills) -> Result<Response, Error> {
        let result = self.with_home(group, step, |home, turn| home.end_fills(turn, request));
        result.map(Response::EndFills)
    }

    /// What a damaged node has to know of this leader. None while the leader cannot vouch for it.
    pub(crate) fn leader_report(&self, group: &Group, now: Now) -> Option<LeaderReport> {
        let (raft, memory) = (&group.raft, group.machine.memory());
        let home = &self.home;
        let view = self.leader_view(group, now);
        let has_lease = view.leader_until_us.is_some_and(|until_us| now.mono_us < until_us);
        if !has_lease || !view.settled || home.readiness(memory, view).is_err() {
            return None;
        }
        let following = raft.followers().into_iter().filter(|follower| follower.active && !follower.lost);
        let following: BTreeSet<_> =
            following.map(|follower| follower.replica).chain([raft.replica()]).collect_by_insert();
        let keys_of = |node: NodeId| memory.owners().filter(|(_, owner)| owner.node == node).count() as u64;
        let away = group.roster.names().into_iter().filter(|node| !home.has_lease(*node, now.mono_us));
        Some(LeaderReport {
            voters: raft.membership().voters.iter().map(|voter| (voter.node, following.contains(voter))).collect(),
            is_changing: raft.change_in_progress(),
            away: away.map(|node| (node, keys_of(node))).collect(),
        })
    }

    /// Lets time pass for the home. `room_bytes` is how much of the evictable values fits on all replicas.
    pub(crate) fn tick_home(&mut self, group: &Group, step: &mut Step, room_bytes: Option<u64>) {
        self.close_unused_redis(group, step);
        self.home.describe_cluster(group.roster.is_restored());
        self.home.set_bounds(group.setup.timing.cache.memory_bytes_max, room_bytes);
        self.with_home(group, step, |home, turn| home.tick(turn));
    }

    /// Tells the followers how often keys were read since the last call.
    pub(crate) fn share_uses(&mut self, group: &Group, step: &mut Step) {
        let Some(news) = self.standby.uses.take_news() else { return };
        for follower in group.raft.followers().iter().filter(|follower| follower.active) {
            step.send(follower.replica.node, GroupMessage::Uses(news.clone()));
        }
    }

    /// Adds what the home knows of a key to its explanation.
    pub(crate) fn explain_key(&self, group: &Group, now: Now, key: &str, explained: &mut Explained) {
        explained.home = Some(Box::new(self.home.explain(key, group.machine.memory(), self.leader_view(group, now))));
    }

    /// Why the home does not serve; None if it does.
    pub(crate) fn why_home_waits(&self, group: &Group, now: Now) -> Option<String> {
        let why = self.home.readiness(group.machine.memory(), self.leader_view(group, now)).err()?;
        match &self.redis.outage {
            Some(outage) if !group.machine.memory().is_backed_by_redis() => Some(format!("{why}: {outage}")),
            _ => Some(why),
        }
    }

    pub(crate) fn evicted_values(&self) -> u64 {
        self.home.evicted()
    }
}

pub(super) fn list_keys(group: &Group, step: &Step, list: &ListKeys) -> Result<Response, Error> {
    group.machine.memory().list(&list.prefix, &list.after, group.clocks(step.now)).map(Response::ListKeys)
}

pub(super) fn read_versions(group: &Group, read: &ReadVersions) -> Response {
    let memory = group.machine.memory();
    let version_of = |key: &String| {
        let cell = memory.summary(key).filter(|cell| cell.has_value && memory.is_authoritative(key))?;
        Some(cell.version)
    };
    Response::ReadVersions(VersionsRead::new(read.keys.iter().map(version_of).collect()))
}

/// Tells the nodes without a replica that the home is here now, because they get no heartbeats.
pub(crate) fn announce_home(group: &Group, step: &mut Step) {
    if group.leads() {
        let own = group.setup.node;
        let raft = &group.raft;
        for replica in group.roster.replicas() {
            if replica.node != own && !raft.membership().contains(replica) {
                let redirect = ToNode::NotHome { leader: Some(own), term: raft.term() };
                step.bus.to_node.push_back((replica.node, redirect));
            }
        }
    }
}
