//! The status that a replica reports to its node, to operators and to tests.

use trine_cache::{Agent, Clocks};
use trine_lock as lock;
use trine_primitives::ids::{Index, Now, ReplicaId};
use trine_primitives::ledger::Usage;
use trine_protocol::cluster::{GroupStatus, Role};
use trine_raft::{self as raft, Raft};

use crate::cluster::placement::GroupReport;
use crate::leader::Leadership;
use crate::membership::group_report;
use crate::redis::RedisReport;
use crate::repair::RepairStatus;
use crate::repair::rebuild::ReplicaReport;
use crate::replica::Replica;
use crate::{Machine, Roster, WipeStatus};

impl Replica {
    /// Raft, if this node has a replica of the group.
    pub fn raft(&self) -> Option<&Raft> {
        if self.group.takes_part() { Some(&self.group.raft) } else { None }
    }

    /// The applied state, if this node has a replica of the group.
    pub fn machine(&self) -> Option<&Machine> {
        self.group.applied_state()
    }

    /// Whether this node leads the group, and has applied the barrier.
    pub fn leads_past_barrier(&self) -> bool {
        self.group.leads() && self.group.may_serve()
    }

    /// The last applied entry that may have moved messages to another queue. A checkpoint or a snapshot does not tell,
    /// so its last entry counts as one.
    pub fn last_move(&self) -> Index {
        self.group.last_move
    }

    /// The work with other groups that may have come up since the last call. Only a leader does it, but every replica has
    /// to be asked, or the list would grow.
    pub fn take_new_work(&mut self) -> std::collections::BTreeSet<trine_queue::transfers::Work> {
        self.group.machine.queue.take_new_work()
    }

    /// What was recorded for the history of jobs since the last call. The first call begins the recording.
    pub fn take_history(&mut self) -> Option<trine_queue::history::Batch> {
        self.group.records_history = true;
        let applied = self.group.keep_recording();
        let mut batch = self.group.machine.queue.take_recorded(applied)?;
        // A node that has given the group up hears of no further erasure.
        if let Some(start) = batch.start.as_mut().filter(|_| self.group.machine.is_discarded) {
            start.forgotten_index = Index::MAX;
        }
        Some(batch)
    }

    /// Notes whether the node is copying the history of jobs from other replicas. None if it has yet to find out whether
    /// it has to, after a batch with a start.
    pub fn note_history_copy(&mut self, is_copying: Option<bool>) {
        if let Some(is_copying) = is_copying {
            self.group.history_through = (!is_copying).then_some(self.group.machine.applied().index);
        }
    }

    /// How far the erasures of this group are taken out of the state store and the log.
    pub fn wipe_status(&self) -> WipeStatus {
        self.durability.wipe_status(&self.group)
    }

    /// The newest list of nodes that this node knows.
    pub fn roster(&self) -> &Roster {
        &self.group.roster
    }

    /// The cache's lines on this node.
    pub fn agent(&self) -> &Agent {
        self.cache.agent()
    }

    /// The grants that ended since the last call, for metrics.
    pub fn take_ended_locks(&mut self) -> Vec<lock::EndedGrant> {
        self.group.machine.lock.take_ended_grants()
    }

    /// The wait time of each grant since the last call, in milliseconds, for metrics.
    pub fn take_waited(&mut self) -> Vec<u64> {
        self.group.machine.lock.take_waited()
    }

    /// How full the group's tables on this node are, by identity.
    pub fn usage(&self) -> Vec<Usage> {
        let mut usage: Vec<Usage> = self.requests.usage(self.group.setup.timing.pending_max).collect();
        if let Some(machine) = self.machine() {
            usage.extend(machine.usage(self.group.setup.timing.cache.memory_bytes_max));
        }
        if let Some(leadership) = self.role.leadership() {
            usage.extend(leadership.usage());
        }
        usage
    }

    /// The group's status on this node.
    pub fn status(&self, now: Now) -> GroupStatus {
        let leader = self.group.leader();
        let why_not_ready = self.why_not_ready(now).unwrap_or_default();
        let raft = self.raft();
        GroupStatus {
            group: self.group.setup.group.0,
            role: match raft.map(Raft::role) {
                None => Role::Outside,
                Some(raft::Role::Leader) => Role::Leader,
                Some(raft::Role::Follower) => Role::Follower,
                Some(raft::Role::PreCandidate | raft::Role::Candidate) => Role::Candidate,
            },
            term: raft.map_or(leader.map_or(0, |(_, term)| term), Raft::term),
            voted_for: raft.and_then(Raft::vote).map(|node| node.to_string()),
            leader: leader.map(|(node, _)| node.to_string()),
            last_index: raft.map_or(0, Raft::last_index),
            commit_index: raft.map_or(0, Raft::commit),
            applied_index: self.machine().map_or(0, |machine| machine.applied().index),
            bus_lease: self.cache.has_lease(now),
            ready: why_not_ready.is_empty(),
            why_not_ready,
            voters: raft.map_or(Vec::new(), |raft| names(raft.membership().all_voters())),
            learners: raft.map_or(Vec::new(), |raft| names(raft.membership().learners.iter().copied())),
            change: self.membership.change_waits_for().to_owned(),
            full: self.group.why_full().unwrap_or_default(),
        }
    }

    /// Why the replica is not ready, in a sentence that begins with the group. None if it is ready.
    pub(super) fn why_not_ready(&self, now: Now) -> Option<String> {
        let group = self.group.setup.group.0;
        if self.lacks_space() {
            let node = self.group.setup.node;
            return Some(format!(
                "group {group} does not fit on the disk of {node}: free some space there, consume or purge messages, or run `trine cluster replace {node} ADDRESS`"
            ));
        }
        if self.group.leader().is_none() {
            let waits = if self.membership.bootstrap_waits_for().is_empty() { "" } else { ", and waits for " };
            return Some(format!(
                "group {group} has no leader that this node knows{waits}{}",
                self.membership.bootstrap_waits_for()
            ));
        }
        if let Some(why) = self.health.why_unhealthy(&self.group) {
            return Some(why);
        }
        if let Some(leadership) = self.role.leadership()
            && let Some(why) = leadership.why_home_waits(&self.group, now)
        {
            return Some(format!("group {group}: {why}"));
        }
        if !self.cache.has_lease(now) {
            return Some(format!("group {group} has given this node no bus lease"));
        }
        if !self.requests.has_session() {
            return Some(format!("group {group} has opened no session for this node"));
        }
        None
    }

    /// Number of dequeues that wait at this node.
    pub fn waiting_dequeues(&self) -> usize {
        self.role.leadership().map_or(0, Leadership::waiting_dequeues)
    }

    /// The number of values that this node has evicted from main memory in its present term as the leader.
    pub fn evicted_values(&self) -> u64 {
        self.role.leadership().map_or(0, Leadership::evicted_values)
    }

    /// The state of Redis, if this node leads and Redis matters to the group.
    pub fn redis_report(&self) -> Option<RedisReport> {
        self.role.leadership()?.redis_report(&self.group)
    }

    /// Whether this node has a state of the group, even an outdated one.
    pub fn has_state(&self) -> bool {
        self.group.machine.applied().index > 0 && !self.group.machine.is_discarded
    }

    /// This replica's part of the evidence for [`decide`](crate::repair::rebuild::decide).
    pub fn rebuild_report(&self, now: Now) -> ReplicaReport {
        let is_healthy =
            self.group.takes_part() && self.why_not_ready(now).is_none() && self.bodies.repairs().damaged() == 0;
        ReplicaReport {
            is_healthy,
            lead: self.role.leadership().and_then(|leadership| leadership.leader_report(&self.group, now)),
        }
    }

    /// The time by which the cache's values expire. Only a leader knows it.
    pub fn clocks(&self, now: Now) -> Clocks {
        self.group.clocks(now)
    }

    /// The listed replicas that, as this leader knows, have lost entries which they had confirmed.
    pub fn lost_entries(&self) -> Vec<ReplicaId> {
        self.group.lost_entries()
    }

    /// Whether no leader has answered for longer than a failover takes.
    pub fn is_cut_off(&self) -> bool {
        self.health.is_cut_off()
    }

    /// The number of copies that clients of this node have, and the number of notices sent to them.
    pub fn copies(&self) -> (usize, u64) {
        self.cache.copies()
    }

    /// The bytes of evictable keys and values that fit on this node and, if it leads, on all replicas.
    pub fn room_bytes(&self) -> Option<u64> {
        self.cache.room_bytes(&self.group)
    }

    /// Whether this replica is stalled because the last snapshot did not fit on its disk.
    pub fn lacks_space(&self) -> bool {
        self.durability.lacks_space(&self.group)
    }

    /// The progress of this replica's repairs, and of the snapshot that it sends.
    pub fn repair_status(&self) -> RepairStatus {
        self.bodies.repair_status(&self.group)
    }

    /// This replica's part of its node's report. The caller passes each change to the node's replica of group 0, as
    /// [`Input::GroupReport`](crate::effect::Input::GroupReport).
    pub fn group_report(&self) -> Option<GroupReport> {
        group_report(&self.group, self.lacks_space(), || self.bodies.repairs().lacks_copy())
    }
}

fn names(replicas: impl IntoIterator<Item = ReplicaId>) -> Vec<String> {
    replicas.into_iter().map(|replica| replica.to_string()).collect()
}
