//! Chooses the next move of a replica: first to restore copies, then to spread them over the zones, and then to even
//! out the nodes.
//!
//! # Invariants
//! - The planner comes to rest. A repair lowers the number of replicas on dead nodes. A spread lowers the number of
//!   pairs of a group's replicas that share a zone. A balancing move raises neither number, and either evens out two
//!   nodes or shortens the chain of moves that does.
//! - From a table at rest, no node that is away and not dead causes a move: it only takes options away.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trine_protocol::small_code::{CollectByInsert, SharedSort};

use crate::ids::{GroupId, NodeId};

use super::obstacles::Obstacles;
use super::{Move, Reason, Table};

/// What the planner may do with a node. The best home for a replica comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeState {
    /// It may get replicas.
    Available,
    /// It gets no replica for now, and its own are not repaired.
    Unavailable,
    /// Its replicas go to other nodes.
    Dead,
}

/// What the planner may do with a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupState {
    /// All its voters are healthy, so it may move for any reason.
    Healthy,
    /// A majority is healthy, so it may be repaired.
    Degraded,
    /// It stays as it is.
    Down,
}

/// A node's position in [`Planner::nodes`].
type Position = usize;

#[derive(Debug)]
struct Node {
    id: NodeId,
    state: NodeState,
    /// A number that the nodes of one zone share.
    zone: Option<usize>,
    replicas: usize,
}

/// A replica, or the lead of a group, that passes from one node to another.
#[derive(Clone, Copy, Debug)]
struct Shift {
    group: usize,
    from: Position,
    to: Position,
}

/// A working copy of the table.
#[derive(Debug)]
pub(super) struct Planner {
    nodes: Vec<Node>,
    voters: Vec<Vec<Position>>,
    groups: Vec<GroupState>,
    only_repairs: bool,
    /// The groups that lack a voter, and fit on no further node. They keep these voters, even one that is leaving.
    stuck: BTreeMap<usize, Vec<NodeId>>,
    obstacles: Obstacles,
}

impl Planner {
    /// Begins with the table, in which each group gets as many voters as it should have among `nodes`.
    pub(super) fn new(
        table: &Table,
        replicas: u32,
        nodes: &[(NodeId, NodeState)],
        groups: Vec<GroupState>,
        obstacles: Obstacles,
    ) -> Self {
        let zone_of = |id: NodeId| table.zones.values().position(|zone| Some(zone) == table.zones.get(&id));
        let nodes = Vec::from_iter(nodes.iter().map(|&(id, state)| Node { id, state, zone: zone_of(id), replicas: 0 }));
        // While a rolling restart gives the nodes their zones, any move might have to be undone.
        let living = || nodes.iter().filter(|node| node.state != NodeState::Dead);
        let lacks_zones = living().any(|node| node.zone.is_some()) && living().any(|node| node.zone.is_none());
        let position = |id: &NodeId| nodes.iter().position(|node| node.id == *id);
        let voters = table.voters.iter().map(|voters| voters.iter().filter_map(position).collect()).collect();
        let mut planner = Self {
            nodes,
            voters,
            groups,
            obstacles,
            stuck: BTreeMap::new(),
            only_repairs: lacks_zones || table.is_inherited,
        };
        for voter in planner.voters.iter().flatten() {
            planner.nodes[*voter].replicas += 1;
        }
        planner.fill_vacancies(table, replicas as usize);
        planner
    }

    /// A planner that takes every node for healthy that the table says nothing about.
    pub(super) fn forecast(table: &Table, replicas: u32, nodes: impl Iterator<Item = NodeId>) -> Self {
        let state_of = |node: NodeId| match (table.dead.contains(&node), table.maintenance.contains(&node)) {
            (true, _) => NodeState::Dead,
            (false, true) => NodeState::Unavailable,
            (false, false) => NodeState::Available,
        };
        let group_state = |voters: &Vec<NodeId>| {
            let count = |state| voters.iter().filter(|voter| state_of(**voter) == state).count();
            if count(NodeState::Dead) * 2 >= voters.len() {
                GroupState::Down
            } else if count(NodeState::Unavailable) > 0 {
                GroupState::Degraded
            } else {
                GroupState::Healthy
            }
        };
        let nodes = Vec::from_iter(nodes.map(|node| (node, state_of(node))));
        Self::new(table, replicas, &nodes, table.voters.iter().map(group_state).collect(), Obstacles::default())
    }

    /// The voters of each group after the moves so far.
    pub(super) fn voters(&self) -> Vec<Vec<NodeId>> {
        let ids = |group: usize| self.voters[group].iter().map(|voter| self.nodes[*voter].id).collect();
        (0..self.voters.len()).map(|group| self.stuck.get(&group).cloned().unwrap_or_else(|| ids(group))).collect()
    }

    /// Whether the next move is a repair.
    pub(super) fn can_repair(&self) -> bool {
        self.repair().is_some()
    }

    /// Makes the next move. None if the planner is at rest.
    pub(super) fn next_move(&mut self) -> Option<Move> {
        let (Shift { group, from, to }, reason) = if let Some(shift) = self.repair() {
            (shift, Reason::Repair)
        } else if self.only_repairs {
            return None;
        } else if let Some(shift) = self.spread() {
            (shift, Reason::Spread)
        } else {
            (self.balance()?, Reason::Balance)
        };
        let slot = self.slot(group, from);
        self.voters[group][slot] = to;
        self.nodes[from].replicas -= 1;
        self.nodes[to].replicas += 1;
        Some(Move { group: GroupId(group as u32), from: self.nodes[from].id, to: self.nodes[to].id, reason })
    }

    /// The groups that stay where they are only for lack of room. For a planner at rest.
    pub(super) fn groups_without_room(mut self) -> BTreeSet<GroupId> {
        self.obstacles = Obstacles::default();
        let moves = self.run_to_rest();
        moves.iter().map(|made| made.group).chain(self.stuck.keys().map(|group| GroupId(*group as u32))).collect()
    }

    /// Makes all moves, and returns them.
    pub(super) fn run_to_rest(&mut self) -> Vec<Move> {
        std::iter::from_fn(|| self.next_move()).collect()
    }

    /// Reorders the voters until the nodes lead equally many groups. That copies no data, so it is done at once.
    pub(super) fn balance_leaders(&mut self) {
        if self.only_repairs {
            return;
        }
        for voters in &mut self.voters {
            let living = voters.iter().position(|voter| self.nodes[*voter].state != NodeState::Dead);
            voters.swap(0, living.unwrap_or(0));
        }
        loop {
            let mut led = vec![Vec::new(); self.nodes.len()];
            for (group, voters) in self.voters.iter().enumerate() {
                led[voters[0]].push(group);
            }
            let is_voter = |shift: Shift| self.voters[shift.group].contains(&shift.to);
            let Some(Shift { group, to, .. }) = self.even_out(&led, is_voter) else { return };
            let slot = self.slot(group, to);
            self.voters[group].swap(0, slot);
        }
    }

    fn slot(&self, group: usize, node: Position) -> usize {
        self.voters[group].iter().position(|voter| *voter == node).expect("the node votes in the group")
    }

    /// The state of a node as the new home of this group.
    fn state_for(&self, group: usize, node: Position) -> NodeState {
        let Node { id, state, .. } = self.nodes[node];
        if self.obstacles.has_room(GroupId(group as u32), id) { state } else { state.max(NodeState::Unavailable) }
    }

    fn failures(&self, group: usize) -> u32 {
        self.obstacles.failures.get(&GroupId(group as u32)).copied().unwrap_or(0)
    }

    fn is_dead(&self, node: Position) -> bool {
        self.nodes[node].state == NodeState::Dead
    }

    /// How many living voters of the group, apart from `without`, share a zone with the node. A node without a zone
    /// might be in any.
    fn neighbours(&self, group: usize, node: Position, without: Option<Position>) -> usize {
        let zone = self.nodes[node].zone;
        let others = self.voters[group].iter().filter(|voter| Some(**voter) != without && !self.is_dead(**voter));
        others.filter(|voter| zone.zip(self.nodes[**voter].zone).is_none_or(|(own, other)| own == other)).count()
    }

    /// The best node for a further replica of the group, or for one in the place of `from`.
    fn best_home(&self, group: usize, from: Option<Position>) -> Option<Position> {
        let outside = (0..self.nodes.len()).filter(|node| !self.voters[group].contains(node));
        outside.min_by_key(|&node| {
            (self.state_for(group, node), self.neighbours(group, node, from), self.nodes[node].replicas)
        })
    }

    fn best_shift(&self, group: usize, from: Position) -> Option<Shift> {
        let to = self.best_home(group, Some(from))?;
        (self.state_for(group, to) == NodeState::Available).then_some(Shift { group, from, to })
    }

    fn fill_vacancies(&mut self, table: &Table, replicas: usize) {
        for group in 0..self.voters.len() {
            while self.voters[group].len() < replicas
                && let Some(node) = self.best_home(group, None)
            {
                let (group_id, node_id) = (GroupId(group as u32), self.nodes[node].id);
                if self.obstacles.has_room(group_id, node_id) {
                    self.obstacles.reserve(group_id, node_id);
                } else {
                    self.stuck.insert(group, table.voters[group].clone());
                    self.groups[group] = GroupState::Down;
                }
                self.voters[group].push(node);
                self.nodes[node].replicas += 1;
            }
        }
    }

    /// The group with the fewest copies comes first.
    fn repair(&self) -> Option<Shift> {
        let dead_voters = |group: usize| self.voters[group].iter().copied().filter(|voter| self.is_dead(*voter));
        let mut groups = Vec::from_iter((0..self.voters.len()).filter(|group| self.groups[*group] != GroupState::Down));
        groups.sort_by_cached_key(|group| (self.failures(*group), std::cmp::Reverse(dead_voters(*group).count())));
        groups.into_iter().find_map(|group| self.best_shift(group, dead_voters(group).next()?))
    }

    /// By how many pairs of replicas in one zone a shift makes its group worse.
    fn added_pairs(&self, Shift { group, from, to }: Shift) -> isize {
        self.neighbours(group, to, Some(from)) as isize - self.neighbours(group, from, Some(from)) as isize
    }

    fn spread(&self) -> Option<Shift> {
        let mut healthy =
            Vec::from_iter((0..self.voters.len()).filter(|group| self.groups[*group] == GroupState::Healthy));
        healthy.shared_sort_by_key(|group| self.failures(*group));
        healthy.into_iter().find_map(|group| {
            let is_crowded = |voter: &Position| {
                self.nodes[*voter].zone.is_some() && self.neighbours(group, *voter, Some(*voter)) > 0
            };
            let crowded = self.voters[group].iter().copied().filter(is_crowded);
            let shifts = crowded.filter_map(|from| self.best_shift(group, from));
            // Of equal voters this takes the last, so the leader stays.
            shifts.filter(|shift| self.added_pairs(*shift) < 0).max_by_key(|shift| self.nodes[shift.from].replicas)
        })
    }

    fn balance(&self) -> Option<Shift> {
        let mut held = vec![Vec::new(); self.nodes.len()];
        for (group, voters) in self.voters.iter().enumerate() {
            voters.iter().for_each(|voter| held[*voter].push(group));
        }
        // Clients do not notice the move of a follower.
        for (node, groups) in held.iter_mut().enumerate() {
            groups.shared_sort_by_key(|group| (self.failures(*group), self.voters[*group][0] == node));
        }
        self.even_out(&held, |shift| {
            self.groups[shift.group] == GroupState::Healthy
                && !self.voters[shift.group].contains(&shift.to)
                && self.added_pairs(shift) <= 0
                && self.state_for(shift.group, shift.to) == NodeState::Available
        })
    }

    /// The first shift of the shortest chain that takes a group from one node, and gives one to a node that has at
    /// least two fewer. `held` has the groups of each node. A single shift is not always allowed where a chain is.
    fn even_out(&self, held: &[Vec<usize>], is_allowed: impl Fn(Shift) -> bool) -> Option<Shift> {
        let load = |node: Position| held[node].len();
        let all = 0..self.nodes.len();
        let mut unreached = Vec::from_iter(all.clone().filter(|node| self.nodes[*node].state == NodeState::Available));
        unreached.shared_sort_by_key(|node| load(*node));
        let lowest = load(*unreached.first()?);
        let levels: BTreeSet<usize> = all.clone().map(load).filter(|level| *level >= lowest + 2).collect_by_insert();
        for level in levels.into_iter().rev() {
            // A breadth-first search from all nodes of this load. Each entry has the first shift of the way to it.
            let sources = all.clone().filter(|node| load(*node) == level);
            let mut queue: VecDeque<(Position, Option<Shift>)> = sources.map(|node| (node, None)).collect();
            unreached.retain(|node| load(*node) < level);
            while let Some((from, first)) = queue.pop_front() {
                for to in std::mem::take(&mut unreached) {
                    let mut shifts = held[from].iter().map(|&group| Shift { group, from, to });
                    match shifts.find(|shift| is_allowed(*shift)) {
                        Some(shift) if load(to) + 2 <= level => return first.or(Some(shift)),
                        Some(shift) => queue.push_back((to, first.or(Some(shift)))),
                        None => unreached.push(to),
                    }
                }
            }
        }
        None
    }
}
