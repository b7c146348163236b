//! What all parts of a replica work on: the group's log, the state that follows from it, and this node's view of the
//! cluster. The replica lends it to one part at a time.
//!
//! | module | job |
//! | --- | --- |
//! | `entries` | reads and applies an entry |
//! | `message_ids` | finds the body of a message in the log |
//! | `leader_search` | finds the leader, also without a log |
//! | `levels` | keeps requests within the cluster's feature level |
//! | [`free_space`] | refuses growth while a node is short of disk or memory |

mod entries;
pub mod free_space;
mod leader_search;
mod levels;
pub(super) mod message_ids;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trine_protocol::build::Build;
use trine_protocol::{Error, ErrorCode};

use crate::cluster::placement::Table;
use crate::machine::wall_clock;
use crate::recovered::Recovered;
use crate::{Machine, Roster, Setup};
use free_space::Shortages;
use leader_search::LeaderSearch;
use message_ids::MessageIds;
use trine_cache::Clocks;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId, Now, ReplicaId};
use trine_primitives::level;
use trine_primitives::record::BadRecord;
use trine_queue::Permissions;
use trine_raft::{self as raft, FollowerStatus, InitialState, Raft};

/// A learner has caught up if it is at most this many entries behind: a fraction of a second in a busy group.
const LAG_MAX: u64 = 1_000;

/// One group, as this node knows it.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) setup: Setup,
    /// The node's access file, for the schedules. Without one, they send with the permissions and quotas that applied
    /// when they were created.
    pub(crate) permissions: Option<Arc<dyn Permissions>>,

    // The log and the state stay empty if the node is neither voter nor learner.
    /// Decides which entries are committed.
    pub(crate) raft: Raft,
    /// Sessions, queues, locks and main memory, as of the last applied entry.
    pub(crate) machine: Machine,
    /// Which entries of the log have the bodies of which messages.
    pub(crate) message_ids: MessageIds,
    /// The last applied entry that may have moved messages to another queue.
    pub(crate) last_move: Index,
    /// Whether somebody takes the events for the history of jobs.
    pub(crate) records_history: bool,
    /// The entry up to which the node has all of that history that it can get. None while it copies some.
    pub(crate) history_through: Option<Index>,
    /// The machine is outdated, and a snapshot is about to replace it.
    pub(crate) is_restoring: bool,
    /// Numbers the fetches, and the reads that wait until a majority has confirmed the leader.
    last_ticket: u64,

    // This node's view of the cluster.
    /// The newest list of nodes. Only `Membership` changes it.
    pub(crate) roster: Roster,
    /// The builds of the other nodes. Empty in all groups but the first.
    builds: BTreeMap<NodeId, Build>,
    /// The nodes that are short of space.
    pub(crate) shortages: Shortages,
    leader_search: LeaderSearch,

    // Shutdown.
    /// When the node began to drain.
    pub(crate) draining_since_us: Option<u64>,
    /// Why the replica cannot continue.
    pub(crate) fatal: Option<String>,
}

impl Group {
    /// Restores the log and the state that the node found on disk.
    pub(crate) fn restore(
        setup: Setup,
        mut recovered: Recovered,
        more: &mut dyn Iterator<Item = (Vec<u8>, Bytes)>,
        now: Now,
    ) -> Result<Self, BadRecord> {
        let records = recovered.state.drain(..).chain(more);
        let mut machine = Machine::restore(setup.generation, recovered.applied.clone(), records)?;
        machine.memory.set_evictable(&setup.timing.cache.evictable);
        if let Err(why) = level::check(&setup.build, machine.level(), machine.roster().version_needed()) {
            return Err(BadRecord { key: Vec::new(), why });
        }
        // This replica may lead, and count lost time by the wall clock, before it has applied the end of its log.
        let wall_offset_ms = wall_clock::newest_in(&recovered.entries).or(machine.wall_offset_ms());
        let applied =
            recovered.entries.iter().filter(|entry| entry.index <= recovered.applied.index && !machine.is_discarded);
        let message_ids = MessageIds::new(&machine, applied);
        let restart = InitialState {
            hard_state: recovered.hard_state,
            base: recovered.base,
            entries: recovered.entries,
            applied: recovered.applied.index,
        };
        let mut raft = Raft::new(setup.raft(), restart, now);
        raft.set_wall_offset(wall_offset_ms.unwrap_or(0));
        if machine.is_discarded {
            raft.set_lacks_state();
        }
        Ok(Self {
            roster: setup.roster.clone(),
            setup,
            permissions: None,
            raft,
            machine,
            message_ids,
            last_move: recovered.applied.index,
            is_restoring: false,
            last_ticket: 0,
            builds: BTreeMap::new(),
            shortages: Shortages::default(),
            leader_search: LeaderSearch::default(),
            draining_since_us: None,
            fatal: None,
            records_history: false,
            history_through: Some(0),
        })
    }

    /// Passes a message to raft. Stops the replica if the leader has replaced an entry that is committed here.
    pub(crate) fn step_raft(&mut self, now: Now, from: NodeId, message: raft::Message) {
        self.raft.step(now, from, message);
        if let Some(conflict) = self.raft.conflict() {
            self.fatal.get_or_insert(format!(
                "{conflict}: a majority has lost data that was acknowledged. This node has it, and keeps its disk as it is. \
                 To go on with this node's data, stop all nodes and run `trine recover` here"
            ));
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.role() == raft::Role::Leader
    }

    /// Whether this node has a replica of the group, as a voter or a learner, according to its own log. A leader that
    /// is being removed has one until it steps down, and a voter for as long as the others need it.
    pub(crate) fn takes_part(&self) -> bool {
        let raft = &self.raft;
        self.leads() || raft.membership().contains(raft.replica()) || raft.is_still_needed()
    }

    /// The time by which the cache's values expire. Only a leader knows it.
    pub(crate) fn clocks(&self, now: Now) -> Clocks {
        let raft = &self.raft;
        Clocks {
            log_ms: raft.log_time_ms(now),
            elapsed_ms: raft.elapsed_time_ms(now),
            uncounted_ms: raft.uncounted_ms(now),
        }
    }

    /// The first instant of the heartbeats' grid after this one.
    pub(crate) fn heartbeat_after_us(&self, now_us: u64) -> u64 {
        let heartbeat_us = self.setup.timing.heartbeat_us;
        (now_us / heartbeat_us).saturating_add(1).saturating_mul(heartbeat_us)
    }

    pub(crate) fn not_leader(&self) -> Error {
        let leader = self.leader().map(|(leader, _)| leader);
        let listed = leader.and_then(|leader| self.roster.nodes.get(&leader));
        let address = listed.map(|listed| listed.client.clone()).unwrap_or_default();
        let what = format!("{} does not lead {}", self.setup.node, self.setup.group);
        Error::new(ErrorCode::NotLeader, what).with_hint(address).retry_after(50)
    }

    /// Whether a follower of this leader has the group's data, but for the newest entries.
    pub(crate) fn has_caught_up(&self, follower: &FollowerStatus) -> bool {
        let raft = &self.raft;
        // In a short log of large entries, a learner that has nothing yet is only a few entries behind.
        let is_copying = self.roster.table.is_some()
            && raft.membership().learners.contains(&follower.replica)
            && follower.matched < raft.membership_index();
        follower.active && !follower.lost && !is_copying && follower.matched + LAG_MAX >= raft.last_index()
    }

    /// The other nodes that have a replica of the group.
    pub(crate) fn peers_with_copies(&self) -> Vec<NodeId> {
        let membership = self.raft.membership();
        let replicas = membership.all_voters().into_iter().chain(membership.learners.iter().copied());
        replicas.map(|replica| replica.node).filter(|node| *node != self.setup.node).collect()
    }

    /// The listed replicas that, as this leader knows, have lost entries which they had confirmed.
    pub(crate) fn lost_entries(&self) -> Vec<ReplicaId> {
        let lost = self.raft.followers().into_iter().filter(|follower| follower.lost);
        let replicas = lost.map(|follower| follower.replica);
        replicas.filter(|replica| self.roster.replica(replica.node) == Some(*replica)).collect()
    }

    /// The table with which a cluster of this list begins. None if it cannot have one.
    pub(crate) fn first_table(&self, roster: &Roster) -> Option<Table> {
        let planning = self.setup.planning.as_ref()?;
        Some(Table::by_names(roster, planning.groups))
    }

    /// The applied state, if this node has a replica of the group.
    pub(crate) fn applied_state(&self) -> Option<&Machine> {
        if self.takes_part() && !self.machine.is_discarded { Some(&self.machine) } else { None }
    }

    /// Whether all entries of earlier terms are applied, and the barrier. A leader's term begins with a no-op, which
    /// shows the former.
    pub(crate) fn is_settled(&self) -> bool {
        let has_earlier_terms = bugs::has(Bug::HomeBeforeNoOp) || self.machine.applied().term == self.raft.term();
        has_earlier_terms && self.may_serve()
    }

    /// Lets time pass for raft. Without `may_campaign`, this node stands for no election.
    pub(crate) fn tick(&mut self, now: Now, may_campaign: bool) {
        self.raft.set_state_bytes(self.machine.queue().bytes() + self.machine.memory().bytes() as u64);
        if may_campaign {
            self.raft.tick(now);
        } else {
            self.raft.postpone_election(now);
        }
    }

    /// A number that no other fetch or read of this replica has.
    pub(crate) fn new_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Whether this is the group whose leader places the replicas, in a cluster that is ready for that.
    pub(crate) fn plans_placement(&self) -> bool {
        self.setup.group.0 == 0 && self.roster.version > 0
    }
}
