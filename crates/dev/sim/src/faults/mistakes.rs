//! An operator who does what operators do: gives other flags, moves machines, empties disks, and sets a cluster up
//! slowly.
//!
//! | when | the operator |
//! | --- | --- |
//! | at first | starts one machine hours before the others, others seconds late, and one perhaps never |
//! | among the faults | restarts nodes with other members and replicas, at other addresses, or on a directory without a bootstrap |
//! | when `churn` replaces a node | leaves out `--join`, and perhaps the other members too |
//! | before the audit | restores a backup (`restores`) |
//! | after the audit | loses all disks but one and bootstraps the cluster again; later the survivor returns |
//!
//! # What is checked
//! - Every other promise, through all of this. No two nodes of the cluster ever take each other for strangers.
//! - At the end, a cluster of one version has that version's level, and its list has each node's addresses.
//! - A cluster that was bootstrapped again keeps apart from the old one (`checker::earlier_cluster`).

use trine_primitives::ids::NodeId;
use trine_primitives::random::Random;
use trine_replica::start::Flags;

use crate::checker::Check;
use crate::cluster::Cluster;
use crate::event::{Event, Repair};
use crate::swarm::{Every, Swarm};
use crate::world::network::NodeIndex;
use crate::world::node::listed;
use crate::world::{Phase, World};

/// Selects the seeds with mistakes. The random stream is its own, so that the other seeds stay as they are.
const STREAM: u64 = 9_104_113 << 20;
/// Out of 1,000 seeds, how many have mistakes.
const PER_MILLE: u64 = 300;
/// The shortest and longest time that passes with all machines off. No wall clock is wrong by that much.
const HOURS_US: (u64, u64) = (2 * 3_600_000_000, 9 * 3_600_000_000);

const OTHER_MEMBERS: &str = "restart with other members";
const OTHER_REPLICAS: &str = "restart with other replicas";
const ONE_MOVES: &str = "one node moves";
const ALL_MOVE: &str = "all nodes move";
const NO_BOOTSTRAP: &str = "directory without a bootstrap";
const EMPTIED: &str = "empty disk without --join";
const SLOW_SETUP: &str = "machines set up hours apart";
pub(crate) const BOOTSTRAPPED_AGAIN: &str = "cluster bootstrapped again";
pub(crate) const RESTORED: &str = "backup restored";
/// The names of the mistakes, as in [`Report::faults`](crate::Report).
pub(crate) const NAMES: [&str; 9] = [
    OTHER_MEMBERS,
    OTHER_REPLICAS,
    ONE_MOVES,
    ALL_MOVE,
    NO_BOOTSTRAP,
    EMPTIED,
    SLOW_SETUP,
    BOOTSTRAPPED_AGAIN,
    RESTORED,
];

/// The mistakes of a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mistakes {
    /// Restarts with other flags.
    pub restart: Every,
    /// The machines are set up one after the other.
    pub slow_setup: bool,
    /// The last founder is absent until the cluster is bootstrapped again.
    pub absent_founder: bool,
    /// Before the audit, the cluster is restored from a backup.
    pub restore: bool,
    /// After the audit, all disks but one are lost.
    pub bootstrapped_again: bool,
}

impl Swarm {
    /// Gives some seeds an operator who makes mistakes.
    pub fn choose_mistakes(&mut self, seed: u64) {
        let mut random = Random::new(seed ^ STREAM);
        if !random.chance(PER_MILLE) || self.hazards.steady {
            return;
        }
        // Without one node, each group still has a majority. Flipped bits and `churn` would take more nodes away.
        let spares_one = self.nodes.min(self.replicas) >= 3 && self.disk.rot.is_none();
        self.process.old_copy = None;
        // No floor is above the tokens of a restored cluster, so a seed has one of the two.
        let bootstrapped_again = spares_one && random.chance(250);
        self.mistakes = Some(Mistakes {
            restart: random.chance(800).then(|| random.between(400_000, 3_000_000)),
            slow_setup: random.chance(400),
            absent_founder: spares_one && self.process.churn.is_none() && random.chance(200),
            restore: !bootstrapped_again && random.chance(400),
            bootstrapped_again,
        });
    }
}

/// The operator who makes the [`Mistakes`] of a seed.
pub(crate) struct CarelessOperator {
    random: Random,
    /// The cluster was restored after everything had healed.
    pub(crate) has_restored: bool,
}

impl CarelessOperator {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed ^ STREAM ^ 1), has_restored: false }
    }

    /// Moves all clocks hours ahead. No process runs meanwhile.
    pub(crate) fn let_hours_pass(&mut self, world: &mut World) {
        let hours_us = self.random.between(HOURS_US.0, HOURS_US.1);
        world.nodes.iter_mut().for_each(|node| node.clock.before_us += hours_us);
    }

    /// Starts the nodes of a new cluster.
    pub(crate) fn set_up(&mut self, cluster: &mut Cluster) -> Check {
        let world = &mut cluster.world;
        let mistakes = world.swarm.mistakes.clone().unwrap_or_default();
        if mistakes.absent_founder {
            world.nodes[world.swarm.nodes - 1].lost = true;
        }
        let node_indexes: Vec<NodeIndex> =
            (0..world.swarm.nodes).filter(|node_index| !world.nodes[*node_index].is_gone()).collect();
        self.schedule(world);
        if !mistakes.slow_setup {
            return node_indexes.into_iter().try_for_each(|node_index| cluster.start(node_index));
        }
        // One machine is tried out, and switched off again until the others are ready.
        let first = *self.random.pick(&node_indexes);
        count(&mut cluster.world, SLOW_SETUP, first);
        cluster.start(first)?;
        cluster.stop(first, true);
        self.let_hours_pass(&mut cluster.world);
        for node_index in node_indexes {
            let delay_us = *self.random.pick(&[0, 0, 500_000, 2_000_000, 7_000_000]);
            cluster.world.schedule.after(delay_us, Event::Repair(Repair::Start { node_index }));
        }
        Ok(())
    }

    pub(crate) fn schedule(&mut self, world: &mut World) {
        if let Some(every_us) = world.swarm.mistakes.as_ref().and_then(|mistakes| mistakes.restart) {
            world.schedule.after(self.random.between(every_us / 4, every_us * 7 / 4), Event::Mistake);
        }
    }

    /// Restarts a node that has data with other flags.
    pub(crate) fn make_mistake(&mut self, cluster: &mut Cluster) {
        let world = &mut cluster.world;
        if world.phase != Phase::Faulty {
            return;
        }
        self.schedule(world);
        let has_data =
            |node_index: &NodeIndex| world.nodes[*node_index].is_up() && world.nodes[*node_index].roster.version > 0;
        let node_indexes: Vec<NodeIndex> = (0..world.nodes.len()).filter(has_data).collect();
        if node_indexes.is_empty() {
            return;
        }
        let node_index = *self.random.pick(&node_indexes);
        let name =
            *self.random.pick(&[OTHER_MEMBERS, OTHER_MEMBERS, OTHER_REPLICAS, ONE_MOVES, ALL_MOVE, NO_BOOTSTRAP]);
        count(world, name, node_index);
        let (random, node) = (&mut self.random, &mut world.nodes[node_index]);
        let flags = &mut node.starts.flags.roster;
        match name {
            OTHER_MEMBERS => {
                let keeps_per_mille = *random.pick(&[0, 0, 500]);
                flags.nodes.retain(|member, _| *member == node.id || random.chance(keeps_per_mille));
                flags.nodes.extend(random.chance(200).then(|| (NodeId::numbered(99), listed(99, 0))));
            }
            OTHER_REPLICAS => flags.replicas = *random.pick(&[1, 1, 2, 5]),
            NO_BOOTSTRAP => node.starts.bootstrap = None,
            ONE_MOVES => move_nodes(cluster, &[node_index]),
            _ => move_nodes(cluster, &node_indexes),
        }
        cluster.crash(node_index, false);
    }

    /// Starts a node with an empty disk. All that it knows of the cluster is in its flags.
    pub(crate) fn start_with_empty_disk(&mut self, cluster: &mut Cluster, node_index: NodeIndex) -> Check {
        let flags = self.flags_for_empty_disk(&mut cluster.world, node_index);
        cluster.start_empty_with(node_index, flags)
    }

    /// The flags for a node that has lost its disk. The others notice that without `--join`, if each of them has heard
    /// of its old disk. With itself as the only member, one of them has to reach it in time.
    fn flags_for_empty_disk(&mut self, world: &mut World, node_index: NodeIndex) -> Flags {
        let id = world.nodes[node_index].id;
        let others: Vec<NodeIndex> =
            (0..world.nodes.len()).filter(|other| *other != node_index && !world.nodes[*other].absent).collect();
        let knows = |other: NodeIndex| {
            let node = &world.nodes[other];
            node.roster.version > 0
                && node
                    .roster
                    .nodes
                    .get(&id)
                    .is_some_and(|listed| listed.incarnation.is_some() || node.starts.known.contains_key(&id))
        };
        let is_known =
            world.swarm.mistakes.is_some() && !world.nodes[node_index].absent && others.iter().copied().all(knows);
        let is_called = others.iter().any(|other| world.finds(*other, node_index));
        if !is_known || self.random.chance(300) {
            return world.right_flags(node_index, true);
        }
        count(world, EMPTIED, node_index);
        let mut flags = world.right_flags(node_index, false);
        if is_called && self.random.chance(500) {
            flags.roster.nodes.retain(|member, _| *member == id);
        }
        flags
    }
}

pub(crate) fn count(world: &mut World, name: &'static str, node_index: NodeIndex) {
    world.count_fault(name);
    world.record(&[20, name.len() as u64, node_index as u64], || format!("operator: {name}, n{node_index}"));
}

/// The nodes start again at other addresses. Their own flags have these, and the flags of the others do not.
fn move_nodes(cluster: &mut Cluster, node_indexes: &[NodeIndex]) {
    for node_index in node_indexes {
        cluster.crash(*node_index, false);
        cluster.world.nodes[*node_index].starts.moves += 1;
    }
    for node_index in node_indexes {
        cluster.world.nodes[*node_index].starts.flags = cluster.world.right_flags(*node_index, false);
    }
}

/// When everything heals, the operator tells a node where the others are, if it cannot find one of them and none
/// finds it.
pub(crate) fn correct_flags(cluster: &mut Cluster) -> Check {
    if cluster.world.swarm.mistakes.is_none() {
        return Ok(());
    }
    for node_index in 0..cluster.world.nodes.len() {
        let is_lost = |other: &NodeIndex| {
            !cluster.world.reaches(node_index, *other) && !cluster.world.reaches(*other, node_index)
        };
        let mut others =
            (0..cluster.world.nodes.len()).filter(|other| *other != node_index && cluster.world.nodes[*other].is_up());
        if cluster.world.nodes[node_index].is_up()
            && cluster.world.nodes[node_index].roster.version > 0
            && others.any(|other| is_lost(&other))
        {
            cluster.stop(node_index, false);
            cluster.world.nodes[node_index].starts.flags = cluster.world.right_flags(node_index, false);
            cluster.start(node_index)?;
        }
    }
    Ok(())
}
