//! Chooses the next move of a replica, by the order of the [`Reason`]s.
//!
//! # Invariants
//! - The planner comes to rest. A repair or a drain lowers the number of bad or draining replicas, and a move for room
//!   that of replicas on full nodes. A spread lowers the number of pairs of a group's replicas that share a zone. No
//!   move raises an earlier one of these numbers. A balancing move evens out two nodes, or shortens the chain of moves
//!   that does.
//! - From a table at rest, no node that is away and not dead causes a move: it only takes options away.

use std::collections::{BTreeSet, VecDeque};

use trine_primitives::ids::{GroupId, NodeId};
use trine_protocol::small_code::{CollectByInsert, SharedSort};

use super::obstacles::Obstacles;
use super::{Move, Reason, Table};
use crate::Roster;

/// What the planner may do with a node. The best home for a replica comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeState {
    /// It may get replicas.
    Available,
    /// It answers, but was in trouble lately. It gets replicas only from a drain, which an operator waits for.
    Unsteady,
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
    is_draining: bool,
    is_nearly_full: bool,
    /// See [`Marks::successors`](super::Marks::successors).
    successor: Option<NodeId>,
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
    only_urgent: bool,
    /// During a pause, only the replicas of draining nodes move.
    only_drains: bool,
    failed: BTreeSet<(GroupId, NodeId)>,
    /// The groups that lack a voter, and fit on no further node.
    unfilled: BTreeSet<GroupId>,
    obstacles: Obstacles,
}

impl Planner {
    /// Begins with the table, in which each group gets as many voters as it should have among `nodes`.
    pub(super) fn new(
        table: &Table,
        roster: &Roster,
        nodes: &[(NodeId, NodeState)],
        groups: Vec<GroupState>,
        obstacles: Obstacles,
    ) -> Self {
        let zone_of = |id: NodeId| table.zones.values().position(|zone| Some(zone) == table.zones.get(&id));
        let nodes = Vec::from_iter(nodes.iter().map(|&(id, state)| Node {
            id,
            state: if roster.is_draining(id) { state.max(NodeState::Unavailable) } else { state },
            zone: zone_of(id),
            replicas: 0,
            is_draining: roster.is_draining(id),
            is_nearly_full: table.marks.nearly_full.contains(&id),
            successor: table.marks.successors.get(&id).copied(),
        }));
        // While a rolling restart gives the nodes their zones, any move might have to be undone.
        let living = || nodes.iter().filter(|node| node.state != NodeState::Dead && !node.is_draining);
        let lacks_zones = living().any(|node| node.zone.is_some()) && living().any(|node| node.zone.is_none());
        let position = |id: &NodeId| nodes.iter().position(|node| node.id == *id);
        let voters = table.voters.iter().map(|voters| voters.iter().filter_map(position).collect()).collect();
        let mut planner = Self {
            nodes,
            voters,
            groups,
            obstacles,
            only_drains: table.is_paused,
            failed: table.marks.failed.clone(),
            unfilled: BTreeSet::new(),
            only_urgent: lacks_zones || table.is_inherited,
        };
        for voter in planner.voters.iter().flatten() {
            planner.nodes[*voter].replicas += 1;
        }
        planner.fit_copies(roster);
        planner
    }

    /// A planner that takes every node for healthy that the table says nothing about.
    pub(super) fn forecast(table: &Table, roster: &Roster, nodes: impl Iterator<Item = NodeId>) -> Self {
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
        let groups = table.voters.iter().map(group_state).collect();
        Self { only_drains: false, ..Self::new(table, roster, &nodes, groups, Obstacles::default()) }
    }

    /// The voters of each group after the moves so far.
    pub(super) fn voters(&self) -> Vec<Vec<NodeId>> {
        self.voters.iter().map(|voters| voters.iter().map(|voter| self.nodes[*voter].id).collect()).collect()
    }

    /// Whether the move that is under way should be given up for the next one. Its source may have died since it began.
    pub(super) fn has_more_urgent_than(&self, moving: Move) -> bool {
        let Some((_, next)) = self.urgent() else { return false };
        let source = self.nodes.iter().position(|node| node.id == moving.from);
        let restores_copy = source.is_none_or(|source| self.is_bad(moving.group.0 as usize, source));
        !restores_copy && (next == Reason::Repair || moving.reason > Reason::Drain)
    }

    /// Makes the next move. None if the planner is at rest.
    pub(super) fn next_move(&mut self) -> Option<Move> {
        let (Shift { group, from, to }, reason) = if let Some(urgent) = self.urgent() {
            urgent
        } else if self.only_urgent || self.only_drains {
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
        let made = Move { group: GroupId(group as u32), from: self.nodes[from].id, to: self.nodes[to].id, reason };
        self.obstacles.reserve(made.group, made.to);
        Some(made)
    }

    /// The groups that will stay where they are only for lack of room. Spreading and balancing count only at rest.
    pub(super) fn groups_without_room(mut self, is_at_rest: bool) -> BTreeSet<GroupId> {
        let only_urgent = std::mem::replace(&mut self.only_urgent, true);
        self.obstacles.relieved.clear();
        let can_move = !self.run_to_rest().is_empty();
        self.only_urgent = only_urgent || can_move || !is_at_rest;
        self.obstacles = Obstacles::default();
        self.run_to_rest().iter().map(|made| made.group).chain(self.unfilled).collect()
    }

    /// Makes all moves, and returns them.
    pub(super) fn run_to_rest(&mut self) -> Vec<Move> {
        std::iter::from_fn(|| self.next_move()).collect()
    }

    /// Reorders the voters until the nodes lead equally many groups. That copies no data, so it is done at once.
    pub(super) fn balance_leaders(&mut self) {
        if self.only_urgent || self.only_drains {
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

    /// Whether the shift's target may take the replica.
    fn allows(&self, shift: Shift, reason: Reason) -> bool {
        let Shift { group, from, to } = shift;
        let (source, target, group_id) = (&self.nodes[from], &self.nodes[to], GroupId(group as u32));
        let worst_state = if source.is_draining { NodeState::Unsteady } else { NodeState::Available };
        if target.state > worst_state || self.voters[group].contains(&to) || self.is_bad(group, to) {
            return false;
        }
        if source.successor == Some(target.id) {
            return self.obstacles.may_attempt(group_id, target.id);
        }
        if source.is_draining {
            return self.obstacles.has_room(group_id, target.id, Reason::Drain);
        }
        // A forecast knows no sizes, and would shed the replica again.
        (reason == Reason::Repair || !target.is_nearly_full)
            && self.obstacles.has_room(group_id, target.id, reason)
            && self.lets_grow(shift)
    }

    fn lets_grow(&self, Shift { group, from, to }: Shift) -> bool {
        let others = self.staying(group, Some(from)).map(|voter| self.nodes[voter].id);
        self.obstacles.lets_grow(GroupId(group as u32), self.nodes[to].id, others)
    }

    fn failures(&self, group: usize) -> u32 {
        self.obstacles.failures.get(&GroupId(group as u32)).copied().unwrap_or(0)
    }

    fn is_bad(&self, group: usize, node: Position) -> bool {
        let Node { id, state, .. } = self.nodes[node];
        state == NodeState::Dead || self.failed.contains(&(GroupId(group as u32), id))
    }

    /// The voters of the group that are neither bad nor draining, apart from `without`.
    fn staying(&self, group: usize, without: Option<Position>) -> impl Iterator<Item = Position> {
        let voters = self.voters[group].iter().copied().filter(move |voter| Some(*voter) != without);
        voters.filter(move |voter| !self.is_bad(group, *voter) && !self.nodes[*voter].is_draining)
    }

    /// Whether the group may be spread and balanced.
    fn is_settled(&self, group: usize) -> bool {
        self.groups[group] == GroupState::Healthy
            && self.voters[group].iter().all(|voter| !self.nodes[*voter].is_draining)
    }

    /// How many staying voters of the group share a zone with the node. A node without a zone might be in any.
    fn neighbours(&self, group: usize, node: Position, without: Option<Position>) -> usize {
        let zone = self.nodes[node].zone;
        let others = self.staying(group, without);
        others.filter(|voter| zone.zip(self.nodes[*voter].zone).is_none_or(|(own, other)| own == other)).count()
    }

    fn best_shift(&self, group: usize, from: Position, reason: Reason) -> Option<Shift> {
        let shifts = (0..self.nodes.len()).map(|to| Shift { group, from, to });
        shifts.filter(|shift| self.allows(*shift, reason)).min_by_key(|shift| {
            let Node { id, state, replicas, .. } = self.nodes[shift.to];
            let is_chosen = self.nodes[from].successor == Some(id);
            // Only a drain may go to such a node.
            let is_too_small = !is_chosen && !self.lets_grow(*shift);
            (state, is_too_small, self.neighbours(group, shift.to, Some(from)), !is_chosen, replicas)
        })
    }

    /// Gives the groups more voters when a small cluster grows, and fewer when an operator forces it to shrink.
    fn fit_copies(&mut self, roster: &Roster) {
        let members = Vec::from_iter((0..self.nodes.len()).filter(|node| !roster.is_leaving(self.nodes[*node].id)));
        let copies = members.len().min(roster.replicas as usize);
        for group in 0..self.voters.len() {
            let group_id = GroupId(group as u32);
            while self.voters[group].len() < copies {
                let outside = members.iter().copied().filter(|node| !self.voters[group].contains(node));
                let fitting = outside.filter(|node| {
                    self.obstacles.fits(group_id, self.nodes[*node].id) || self.voters[group].is_empty()
                });
                let rank = |node: &Position| {
                    (self.nodes[*node].state, self.neighbours(group, *node, None), self.nodes[*node].replicas)
                };
                let Some(node) = fitting.min_by_key(rank) else {
                    self.unfilled.insert(group_id);
                    break;
                };
                self.obstacles.reserve(group_id, self.nodes[node].id);
                self.voters[group].push(node);
                self.nodes[node].replicas += 1;
            }
            if members.iter().all(|node| self.voters[group].contains(node)) {
                self.voters[group].retain(|voter| members.contains(voter));
            }
        }
    }

    /// Why a replica has to leave its node, if it does.
    fn reason_to_leave(&self, group: usize, voter: Position) -> Option<Reason> {
        let node = &self.nodes[voter];
        if self.only_drains && !node.is_draining {
            None
        } else if self.is_bad(group, voter) {
            Some(Reason::Repair)
        } else if node.is_nearly_full && !self.obstacles.relieved.contains(&node.id) {
            Some(Reason::Room)
        } else {
            node.is_draining.then_some(Reason::Drain)
        }
    }

    /// The next move of a replica that has to leave. For each reason, the group that keeps the fewest copies comes
    /// first.
    fn urgent(&self) -> Option<(Shift, Reason)> {
        let mut leaving = Vec::new();
        for group in (0..self.voters.len()).filter(|group| self.groups[*group] != GroupState::Down) {
            for &from in &self.voters[group] {
                if let Some(reason) = self.reason_to_leave(group, from) {
                    let is_healthy = self.groups[group] == GroupState::Healthy;
                    leaving.push((
                        reason,
                        self.failures(group),
                        self.staying(group, None).count(),
                        is_healthy,
                        group,
                        from,
                    ));
                }
            }
        }
        leaving.shared_sort_by_key(|rank| *rank);
        leaving.into_iter().find_map(|(reason, .., group, from)| Some((self.best_shift(group, from, reason)?, reason)))
    }

    /// By how many pairs of replicas in one zone a shift makes its group worse.
    fn added_pairs(&self, Shift { group, from, to }: Shift) -> isize {
        self.neighbours(group, to, Some(from)) as isize - self.neighbours(group, from, Some(from)) as isize
    }

    fn spread(&self) -> Option<Shift> {
        let mut healthy = Vec::from_iter((0..self.voters.len()).filter(|group| self.is_settled(*group)));
        healthy.shared_sort_by_key(|group| self.failures(*group));
        healthy.into_iter().find_map(|group| {
            let is_crowded = |voter: &Position| {
                self.nodes[*voter].zone.is_some() && self.neighbours(group, *voter, Some(*voter)) > 0
            };
            let crowded = self.voters[group].iter().copied().filter(is_crowded);
            let shifts = crowded.filter_map(|from| self.best_shift(group, from, Reason::Spread));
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
            self.is_settled(shift.group) && self.allows(shift, Reason::Balance) && self.added_pairs(shift) <= 0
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
