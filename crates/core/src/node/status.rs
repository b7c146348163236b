//! The status that a replica reports to its node, to operators and to tests.

use trine_protocol::cluster::{GroupStatus, Role};

use crate::cache::Agent;
use crate::ids::{Index, Now, ReplicaId};
use crate::ledger::Usage;
use crate::lock;
use crate::raft::{self, Raft};

use crate::node::{Machine, Replica, Roster};

impl Replica {
    /// Raft, if this node has a replica of the group.
    pub fn raft(&self) -> Option<&Raft> {
        if self.takes_part() { Some(&self.member.raft) } else { None }
    }

    /// The applied state, if this node has a replica of the group.
    pub fn machine(&self) -> Option<&Machine> {
        if self.takes_part() && !self.member.machine.is_discarded { Some(&self.member.machine) } else { None }
    }

    /// The last applied entry that may have moved messages to another queue. A checkpoint or a snapshot does not tell,
    /// so its last entry counts as one.
    pub fn last_move(&self) -> Index {
        self.member.last_move
    }

    /// The work with other groups that may have come up since the last call. Only a leader does it, but every replica has
    /// to be asked, or the list would grow.
    pub fn take_new_work(&mut self) -> std::collections::BTreeSet<crate::queue::transfers::Work> {
        self.member.machine.queue.take_new_work()
    }

    /// The newest list of nodes that this node knows.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The cache's lines on this node.
    pub fn agent(&self) -> &Agent {
        &self.agent
    }

    /// The grants that ended since the last call, for metrics.
    pub fn take_ended_locks(&mut self) -> Vec<lock::EndedGrant> {
        self.member.machine.lock.take_ended_grants()
    }

    /// The wait time of each grant since the last call, in milliseconds, for metrics.
    pub fn take_waited(&mut self) -> Vec<u64> {
        self.member.machine.lock.take_waited()
    }

    /// How full the group's tables on this node are, by identity.
    pub fn usage(&self) -> Vec<Usage> {
        let mut usage: Vec<Usage> = self.requests.usage(self.setup.timing.pending_max).collect();
        if let Some(machine) = self.machine() {
            usage.extend(machine.usage(self.setup.timing.cache.memory_bytes_max));
        }
        if let Some(leadership) = &self.member.leadership {
            usage.extend(leadership.dequeues.usage());
            usage.extend(leadership.lock_waits.usage());
            usage.extend(leadership.job_waits.usage());
        }
        usage
    }

    /// The group's status on this node.
    pub fn status(&self, now: Now) -> GroupStatus {
        let leader = self.leader();
        let why_not_ready = self.why_not_ready(now).unwrap_or_default();
        let raft = self.raft();
        GroupStatus {
            group: self.setup.group.0,
            role: match raft.map(Raft::role) {
                None => Role::Outside,
                Some(raft::Role::Leader) => Role::Leader,
                Some(raft::Role::Follower) => Role::Follower,
                Some(raft::Role::PreCandidate | raft::Role::Candidate) => Role::Candidate,
            },
            term: raft.map_or(self.leader_search.hint.map_or(0, |hint| hint.term), Raft::term),
            voted_for: raft.and_then(Raft::vote).map(|node| node.to_string()),
            leader: leader.map(|(node, _)| node.to_string()),
            last_index: raft.map_or(0, Raft::last_index),
            commit_index: raft.map_or(0, Raft::commit),
            applied_index: self.machine().map_or(0, |machine| machine.applied().index),
            bus_lease: self.agent.valid_tag(now.mono_us).is_some(),
            ready: why_not_ready.is_empty(),
            why_not_ready,
            voters: raft.map_or(Vec::new(), |raft| names(raft.membership().all_voters())),
            learners: raft.map_or(Vec::new(), |raft| names(raft.membership().learners.iter().copied())),
            change: self.upkeep.change_waits_for.clone(),
            full: self.why_full().unwrap_or_default(),
        }
    }

    /// Why the replica is not ready, in a sentence that begins with the group. None if it is ready.
    pub(super) fn why_not_ready(&self, now: Now) -> Option<String> {
        let group = self.setup.group.0;
        if self.lacks_space() {
            let node = self.setup.node;
            return Some(format!(
                "group {group} does not fit on the disk of {node}: free some space there, consume or purge messages, or run `trine cluster replace {node} ADDRESS`"
            ));
        }
        if self.leader().is_none() {
            let waits = if self.gathering.waits_for.is_empty() { "" } else { ", and waits for " };
            return Some(format!(
                "group {group} has no leader that this node knows{waits}{}",
                self.gathering.waits_for
            ));
        }
        if let Some(why) = self.why_unhealthy() {
            return Some(why);
        }
        if let Some(leadership) = &self.member.leadership
            && let Err(why) = leadership.home.readiness(self.member.machine.memory(), self.leader_view(now))
        {
            let why = self.redis.refusal.clone().unwrap_or(why);
            return Some(format!("group {group}: {why}"));
        }
        if self.agent.valid_tag(now.mono_us).is_none() {
            return Some(format!("group {group} has given this node no bus lease"));
        }
        if self.requests.sessions.commands.session().is_none() {
            return Some(format!("group {group} has opened no session for this node"));
        }
        None
    }
}

fn names(replicas: impl IntoIterator<Item = ReplicaId>) -> Vec<String> {
    replicas.into_iter().map(|replica| replica.to_string()).collect()
}
