//! Checks that a cluster with a healthy majority serves its clients, as other checks make sure that it loses nothing.
//!
//! Some seeds have one lasting [`Outage`] in place of their other faults. Beside the usual workload they have `run::callers`,
//! which behave like the real clients with default settings. The run fails if:
//!
//! - a caller waits longer than [`Outage::pause_us_max`];
//! - a replica calls itself ready while it lacks entries that were committed long ago;
//! - the node with the one slow disk still leads after [`HANDED_OVER_US`];
//! - disks that are all equally slow, or a flood, cause an election.

use std::collections::VecDeque;

use trine_primitives::ids::{GroupId, Index};

use super::Check;
use super::raft::RaftChecker;
use crate::faults::outages::Outage;
use crate::world::World;
use crate::world::network::NodeIndex;
use crate::world::node::leader;

/// A ready replica has what was committed this long ago: the second that it may lag, and the second of its bus lease,
/// for which it may be cut off without knowing.
const READY_LAG_US_MAX: u64 = 2_200_000;
/// How long a slow leader may take to hand over.
const HANDED_OVER_US: u64 = 10_000_000;

/// The state of the check.
#[derive(Debug, Default)]
pub(crate) struct Availability {
    begun: Option<Begun>,
    /// The commit index of each group at the recent checks, oldest first.
    commits: VecDeque<(u64, Vec<Index>)>,
}

#[derive(Clone, Copy, Debug)]
struct Begun {
    at_us: u64,
    victim: NodeIndex,
    elections: u64,
}

impl Availability {
    pub(crate) fn outage_began(&mut self, world: &World, consensus: &RaftChecker, victim: NodeIndex) {
        self.begun = Some(Begun { at_us: world.now_us(), victim, elections: consensus.elections() });
    }

    pub(crate) fn check(&mut self, world: &World, consensus: &RaftChecker, outage: Outage) -> Check {
        let now_us = world.now_us();
        self.check_readiness(world)?;
        let Some(Begun { at_us, victim, elections }) = self.begun else { return Ok(()) };
        let victim_leads = world.nodes[victim].replicas.values().any(|replica| leader(replica).is_some());
        match outage {
            Outage::SlowDisk if victim_leads && now_us > at_us + HANDED_OVER_US => {
                Err(format!("node {victim} still leads, although only its disk is slow"))
            }
            Outage::SlowDisks if consensus.elections() > elections => {
                Err("a leader was replaced, although no disk is faster than its own".to_owned())
            }
            Outage::Flood if consensus.elections() > elections => Err("a flood has replaced a leader".to_owned()),
            _ => Ok(()),
        }
    }

    fn check_readiness(&mut self, world: &World) -> Check {
        let now_us = world.now_us();
        let commits = &mut self.commits;
        let committed = world.groups().map(|group| known_commit(world, group));
        commits.push_back((now_us, committed.collect()));
        if commits[0].0 + READY_LAG_US_MAX > now_us {
            return Ok(());
        }
        let (_, long_committed) = commits.pop_front().expect("one was just added");
        for (node_index, node) in world.nodes.iter().enumerate() {
            for (group, replica) in &node.replicas {
                let Some(applied) = replica.machine().map(|machine| machine.applied().index) else { continue };
                let committed = long_committed[group.0 as usize];
                if applied < committed && replica.status(node.clock.at(now_us)).ready {
                    return Err(format!("{group}: node {node_index} is ready with entry {applied} of {committed}"));
                }
            }
        }
        Ok(())
    }
}

/// The highest commit index among a group's running replicas. A leader may crash before it announces a commit. No
/// replica can know of that one until the next leader has committed an entry of its own.
fn known_commit(world: &World, group: GroupId) -> Index {
    let rafts = world.nodes.iter().filter_map(|node| node.replicas.get(&group)?.raft());
    rafts.map(|raft| raft.commit()).max().unwrap_or(0)
}
