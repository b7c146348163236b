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
//! - The tokens of a cluster that was bootstrapped again are above the old ones. The survivor is not accepted, and no
//!   node gives up data.

use trine_core::ids::NodeId;
use trine_core::level;
use trine_core::node::start::{Flags, Progress, Reaction};
use trine_core::node::{Replica, Roster};
use trine_core::random::Random;
use trine_protocol::{Error, Response};

use super::checker::Check;
use super::cluster::{Cluster, Event, Phase, Repair};
use super::network::NodeIndex;
use super::node::{bootstrap_roster, listed};
use super::starts::Side;
use super::swarm::{Every, Swarm};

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
const BOOTSTRAPPED_AGAIN: &str = "cluster bootstrapped again";
pub(crate) const RESTORED: &str = "backup restored";
/// The names of the mistakes, as in [`Report::faults`](super::Report).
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

/// What a run has to remember about the operator's mistakes.
pub(crate) struct MistakeState {
    random: Random,
    /// The one node of an earlier cluster that has kept its disk.
    survivor: Option<Side>,
    /// No token of the earlier cluster is higher.
    token_before: u64,
    /// The cluster was restored after everything had healed.
    pub(crate) is_restored: bool,
}

impl MistakeState {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed ^ STREAM ^ 1), survivor: None, token_before: 0, is_restored: false }
    }
}

impl Cluster {
    pub(crate) fn count_mistake(&mut self, name: &'static str, node_index: NodeIndex) {
        *self.counts.faults.entry(name).or_default() += 1;
        self.record(&[20, name.len() as u64, node_index as u64], || format!("operator: {name}, n{node_index}"));
    }

    /// Moves all clocks hours ahead. No process runs meanwhile.
    fn let_hours_pass(&mut self) {
        let hours_us = self.mistake_state.random.between(HOURS_US.0, HOURS_US.1);
        self.nodes.iter_mut().for_each(|node| node.clock.before_us += hours_us);
    }

    /// Starts the nodes of a new cluster.
    pub(crate) fn set_up(&mut self) -> Check {
        let mistakes = self.swarm.mistakes.clone().unwrap_or_default();
        if mistakes.absent_founder && self.versions.may_rise() {
            self.nodes[self.swarm.nodes - 1].lost = true;
        }
        let node_indexes: Vec<NodeIndex> =
            (0..self.swarm.nodes).filter(|node_index| !self.nodes[*node_index].is_gone()).collect();
        self.schedule_mistake();
        if !mistakes.slow_setup {
            return node_indexes.into_iter().try_for_each(|node_index| self.start(node_index));
        }
        let first = *self.mistake_state.random.pick(&node_indexes);
        self.count_mistake(SLOW_SETUP, first);
        self.start(first)?;
        self.stop(first, true);
        self.let_hours_pass();
        for node_index in node_indexes {
            let delay_us = *self.mistake_state.random.pick(&[0, 0, 500_000, 2_000_000, 7_000_000]);
            self.schedule.after(delay_us, Event::Repair(Repair::Start { node_index }));
        }
        Ok(())
    }

    fn schedule_mistake(&mut self) {
        if let Some(every_us) = self.swarm.mistakes.as_ref().and_then(|mistakes| mistakes.restart) {
            self.schedule.after(self.mistake_state.random.between(every_us / 4, every_us * 7 / 4), Event::Mistake);
        }
    }

    /// Flags that name the founders, this node and whoever has joined, each where it is now.
    pub(crate) fn right_flags(&self, node_index: NodeIndex, join: bool) -> Flags {
        let mut roster = bootstrap_roster(self.swarm.nodes, self.swarm.replicas);
        // Without handshakes, the flags need no addresses.
        let others = if self.swarm.mistakes.is_some() { &self.nodes[..] } else { &[] };
        for (other, node) in others.iter().enumerate() {
            if other < self.swarm.nodes || other == node_index || !node.absent {
                roster.nodes.insert(node.id, listed(other, node.starts.moves));
            }
        }
        Flags { node: self.nodes[node_index].id, roster, groups: self.swarm.groups, join }
    }

    /// Restarts a node that has data with other flags.
    pub(crate) fn make_mistake(&mut self) {
        if self.phase != Phase::Faulty {
            return;
        }
        self.schedule_mistake();
        let has_data =
            |node_index: &NodeIndex| self.nodes[*node_index].is_up() && self.nodes[*node_index].roster.version > 0;
        let node_indexes: Vec<NodeIndex> = (0..self.nodes.len()).filter(has_data).collect();
        if node_indexes.is_empty() {
            return;
        }
        let node_index = *self.mistake_state.random.pick(&node_indexes);
        let name = *self.mistake_state.random.pick(&[
            OTHER_MEMBERS,
            OTHER_MEMBERS,
            OTHER_REPLICAS,
            ONE_MOVES,
            ALL_MOVE,
            NO_BOOTSTRAP,
        ]);
        self.count_mistake(name, node_index);
        let (random, node) = (&mut self.mistake_state.random, &mut self.nodes[node_index]);
        let flags = &mut node.starts.flags.roster;
        match name {
            OTHER_MEMBERS => {
                let keeps_per_mille = *random.pick(&[0, 0, 500]);
                flags.nodes.retain(|member, _| *member == node.id || random.chance(keeps_per_mille));
                flags.nodes.extend(random.chance(200).then(|| (NodeId::numbered(99), listed(99, 0))));
            }
            OTHER_REPLICAS => flags.replicas = *random.pick(&[1, 1, 2, 5]),
            NO_BOOTSTRAP => node.starts.bootstrap = None,
            ONE_MOVES => self.move_nodes(&[node_index]),
            _ => self.move_nodes(&node_indexes),
        }
        self.crash(node_index, false);
    }

    /// The nodes start again at other addresses. Their own flags have these, and the flags of the others do not.
    fn move_nodes(&mut self, node_indexes: &[NodeIndex]) {
        for node_index in node_indexes {
            self.crash(*node_index, false);
            self.nodes[*node_index].starts.moves += 1;
        }
        for node_index in node_indexes {
            self.nodes[*node_index].starts.flags = self.right_flags(*node_index, false);
        }
    }

    /// The flags for a node that has lost its disk. The others notice that without `--join`, if each of them has heard
    /// of its old disk. With itself as the only member, one of them has to reach it in time.
    pub(crate) fn flags_for_empty_disk(&mut self, node_index: NodeIndex) -> Flags {
        let id = self.nodes[node_index].id;
        let others: Vec<NodeIndex> =
            (0..self.nodes.len()).filter(|other| *other != node_index && !self.nodes[*other].absent).collect();
        let knows = |other: NodeIndex| {
            let node = &self.nodes[other];
            node.roster.version > 0
                && node
                    .roster
                    .nodes
                    .get(&id)
                    .is_some_and(|listed| listed.incarnation.is_some() || node.starts.known.contains_key(&id))
        };
        let is_known =
            self.swarm.mistakes.is_some() && !self.nodes[node_index].absent && others.iter().copied().all(knows);
        let is_called = others.iter().any(|other| self.finds(*other, node_index));
        if !is_known || self.mistake_state.random.chance(300) {
            return self.right_flags(node_index, true);
        }
        self.count_mistake(EMPTIED, node_index);
        let mut flags = self.right_flags(node_index, false);
        if is_called && self.mistake_state.random.chance(500) {
            flags.roster.nodes.retain(|member, _| *member == id);
        }
        flags
    }

    /// When everything heals, the operator tells a node where the others are, if it cannot find one of them and none
    /// finds it.
    pub(crate) fn correct_flags(&mut self) -> Check {
        if self.swarm.mistakes.is_none() {
            return Ok(());
        }
        for node_index in 0..self.nodes.len() {
            let is_lost = |other: &NodeIndex| !self.reaches(node_index, *other) && !self.reaches(*other, node_index);
            let mut others = (0..self.nodes.len()).filter(|other| *other != node_index && self.nodes[*other].is_up());
            if self.nodes[node_index].is_up()
                && self.nodes[node_index].roster.version > 0
                && others.any(|other| is_lost(&other))
            {
                self.stop(node_index, false);
                self.nodes[node_index].starts.flags = self.right_flags(node_index, false);
                self.start(node_index)?;
            }
        }
        Ok(())
    }

    /// Whether the list of nodes has the level and the addresses that it should have in the end.
    pub(crate) fn is_roster_right(&self) -> bool {
        let roster = self.newest_roster();
        let is_listed_right = |node_index: NodeIndex| {
            let node = &self.nodes[node_index];
            let listed_at = roster.nodes.get(&node.id).map(|listed| listed.addresses());
            let is_heard = node.is_up() && !self.is_stranded(node_index);
            !is_heard || listed_at.is_none_or(|at| at == listed(node_index, node.starts.moves).addresses())
        };
        let is_checked = self.swarm.mistakes.is_some() && self.versions.may_rise();
        !is_checked || (roster.level() >= level::HIGHEST && (0..self.nodes.len()).all(is_listed_right))
    }

    /// If the seed says so: all disks but one are lost, and the operator starts the empty nodes with the flags of the
    /// first day. Returns whether the run goes on, with new clients and checkers.
    pub(crate) fn bootstrap_again(&mut self) -> bool {
        let is_due = self.swarm.mistakes.as_ref().is_some_and(|mistakes| mistakes.bootstrapped_again);
        let survivor =
            (0..self.swarm.nodes).find(|node_index| self.nodes[*node_index].is_up() && !self.is_stranded(*node_index));
        let Some(survivor) = survivor.filter(|_| is_due && self.versions.may_rise()) else { return false };
        self.count_mistake(BOOTSTRAPPED_AGAIN, survivor);
        let machines = self.nodes.iter().flat_map(|node| node.replicas.values()).filter_map(Replica::machine);
        let tokens = machines
            .map(|machine| (u64::from(machine.generation()) << 48) + machine.token_floor() + machine.applied().index);
        self.mistake_state.token_before = tokens.max().unwrap_or(0);
        self.mistake_state.survivor = Some(Side { progress: Progress::HasData, ..self.side(survivor) });
        self.begin_anew();
        self.let_hours_pass();
        self.swarm.process.churn = None;
        self.swarm.mistakes = Some(Mistakes::default());
        self.nodes[survivor].lost = true;
        true
    }

    /// No answer has a token that the earlier cluster may have given.
    pub(crate) fn check_token(&self, result: &Result<Response, Error>) -> Check {
        let token = match result {
            Ok(Response::Acquire(granted)) => Some(granted.token),
            Ok(Response::Dequeue(got)) => got.deliveries.first().map(|delivery| delivery.token),
            _ => None,
        };
        match token.filter(|token| *token <= self.mistake_state.token_before) {
            Some(token) => {
                Err(format!("token {token} repeats: the earlier cluster came to {}", self.mistake_state.token_before))
            }
            None => Ok(()),
        }
    }

    /// The survivor of the earlier cluster and a node of the new one call each other, once the new one is bootstrapped.
    pub(crate) fn meet_survivor(&mut self, node_index: NodeIndex) -> Check {
        let has_roster = |roster: &Roster| roster.version > 0;
        if self.mistake_state.survivor.is_none() || !has_roster(&self.nodes[node_index].roster) {
            return Ok(());
        }
        let mut node = self.side(node_index);
        let survivor = self.mistake_state.survivor.as_mut().expect("looked at above");
        for (is_connected, reactions) in [survivor.call(&mut node), node.call(survivor)] {
            let gives_up = reactions.iter().flatten().any(|(reaction, _)| !matches!(reaction, Reaction::Apart(_)));
            if is_connected || gives_up {
                return Err(format!("n{node_index} meets the survivor: connected {is_connected}, {reactions:?}"));
            }
        }
        Ok(())
    }
}
