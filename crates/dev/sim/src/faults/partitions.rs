//! The links that a partition cuts: simple shapes, and shapes that have stopped real clusters.
//!
//! A shape is a graph over the nodes in a random order. The first node is the fault's victim, often a leader. Five
//! shapes are known from the literature (`V` is the victim; a line is a link that works in both directions):
//!
//! ```text
//!   one link      five nodes           quorum loss      constrained      chain
//!
//!   V       C     4 -- V ----- 2 -- 5      V  C  D  E     V  C  D  E       V -- B -- C -- D
//!    \     /            \     /             \ |  | /         |  | /
//!       B                  3                   B              B
//! ```
//!
//! - *one link*: Cloudflare's outage of 2020, in which only the leader could not reach one follower.
//! - *five nodes*: Howard and Abraham, 2020. Three nodes hear each other, and each of the other two hears one of them.
//! - *quorum loss*: one node hears all others, which hear only that node. The leader is one of the others.
//! - *constrained*: the same, but the leader hears nobody, and the node in the middle lacks entries.
//! - *chain*: each node hears its neighbours. The last three are from Ng, Haridi and Carbone, *Omni-Paxos* (EuroSys
//!   2023).
//!
//! While such a partition lasts there may be no leader: plain Raft does no better in some of them. But no promise may
//! break, and everything must recover with the links.

use trine_primitives::random::Random;
use trine_raft::Raft;
use trine_replica::Replica;

use crate::world::World;
use crate::world::network::NodeIndex;

/// One direction of a link.
pub(crate) type Direction = (NodeIndex, NodeIndex);

/// The shape of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Two sides that do not hear each other.
    Halves,
    /// The victim is cut off from all others.
    Alone,
    /// Each of the victim's links works in one direction only.
    Mixed,
    /// The victim cannot send, or cannot receive.
    Mute,
    /// One direction of one link.
    OneWay,
    /// One link of the victim, as in Cloudflare's outage.
    OneLink,
    /// Howard and Abraham's five nodes.
    FiveNodes,
    /// Only one node hears a majority, and it does not lead.
    QuorumLoss,
    /// As [`Shape::QuorumLoss`], but the leader is cut off and the node in the middle lacks entries.
    Constrained,
    /// A line of nodes.
    Chain,
}

/// A shape, its name in a report, and the number of nodes that it needs to differ from the others.
type Listed = (Shape, &'static str, usize);

/// Every shape, the simple ones first.
pub(crate) const SHAPES: [Listed; 10] = [
    (Shape::Halves, "partition: halves", 2),
    (Shape::Alone, "partition: one node alone", 2),
    (Shape::Mixed, "partition: each link one way", 2),
    (Shape::Mute, "partition: one node mute or deaf", 2),
    (Shape::OneWay, "partition: one link one way", 2),
    (Shape::OneLink, "partition: one link", 3),
    (Shape::FiveNodes, "partition: five nodes", 5),
    (Shape::QuorumLoss, "partition: quorum loss", 4),
    (Shape::Constrained, "partition: constrained election", 4),
    (Shape::Chain, "partition: chain", 3),
];

impl Shape {
    /// Draws a shape that is possible with so many nodes.
    pub(crate) fn draw(random: &mut Random, nodes: usize) -> Listed {
        let possible: Vec<Listed> = SHAPES.into_iter().filter(|(.., nodes_min)| *nodes_min <= nodes).collect();
        *random.pick(&possible)
    }

    /// The directions that the shape cuts. `order` has every node: the victim first, then the node in the middle, if
    /// the shape has one.
    pub(crate) fn cut(self, random: &mut Random, order: &[NodeIndex]) -> Vec<Direction> {
        let (victim, others) = order.split_first().expect("a cluster has nodes");
        let both = |other: &NodeIndex| [(*victim, *other), (*other, *victim)];
        match self {
            Self::Halves => {
                // The second node is always on the other side.
                let left: Vec<bool> =
                    (0..order.len()).map(|rank| rank == 0 || (rank > 1 && random.chance(400))).collect();
                cut_all_but(order, |a, b| left[a] == left[b])
            }
            Self::Alone => others.iter().flat_map(both).collect(),
            Self::Mixed => others.iter().map(|other| *random.pick(&both(other))).collect(),
            Self::Mute => {
                let outward = usize::from(random.chance(500));
                others.iter().map(|other| both(other)[outward]).collect()
            }
            Self::OneWay => vec![*random.pick(&both(&others[0]))],
            Self::OneLink => both(&others[others.len() - 1]).to_vec(),
            // The fourth node hears only the victim, the fifth only the second node. All others hear each other.
            Self::FiveNodes => cut_all_but(order, |a, b| match (a.min(b), a.max(b)) {
                (low, 3) => low == 0,
                (low, 4) => low == 1,
                (3 | 4, _) => false,
                _ => true,
            }),
            Self::QuorumLoss => cut_all_but(order, |a, b| a == 1 || b == 1),
            Self::Constrained => cut_all_but(order, |a, b| (a == 1 || b == 1) && a != 0 && b != 0),
            Self::Chain => cut_all_but(order, |a, b| a.abs_diff(b) == 1),
        }
    }
}

/// Every direction whose link does not work. `stands` gets the positions of both nodes in `order`.
fn cut_all_but(order: &[NodeIndex], stands: impl Fn(usize, usize) -> bool) -> Vec<Direction> {
    let ranks = 0..order.len();
    let pairs = ranks.clone().flat_map(|a| ranks.clone().map(move |b| (a, b)));
    pairs.filter(|(a, b)| a != b && !stands(*a, *b)).map(|(a, b)| (order[a], order[b])).collect()
}

/// Cuts links around a node. Returns how many nodes the shape needs, and the number by which the network heals
/// them.
pub(crate) fn cut_off(world: &mut World, victim: NodeIndex) -> (usize, u64) {
    let (shape, name, nodes_min) = Shape::draw(&mut world.random, world.nodes.len());
    let mut order: Vec<NodeIndex> = (0..world.nodes.len()).filter(|node_index| *node_index != victim).collect();
    world.random.shuffle(&mut order);
    if shape == Shape::Constrained {
        // The node in the middle must lack entries, so that the others have to win the election through it.
        order.sort_by_key(|node_index| entries(world, *node_index));
    }
    order.insert(0, victim);
    let directions = shape.cut(&mut world.random, &order);
    world.count_fault(name);
    world.note(|| format!("{name} cuts {directions:?}"));
    (nodes_min, world.network.cut(directions))
}

/// The number of entries in a node's logs, over all groups.
fn entries(world: &World, node_index: NodeIndex) -> u64 {
    world.nodes[node_index].replicas.values().filter_map(Replica::raft).map(Raft::last_index).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The nodes that each of five nodes hears. The victim is node 2, and node 4 is in the middle.
    fn heard(shape: Shape) -> Vec<Vec<NodeIndex>> {
        let cut: BTreeSet<Direction> = shape.cut(&mut Random::new(1), &[2, 4, 0, 1, 3]).into_iter().collect();
        (0..5).map(|to| (0..5).filter(|from| *from != to && !cut.contains(&(*from, to))).collect()).collect()
    }

    #[test]
    fn the_named_shapes_are_the_graphs_of_the_literature() {
        assert_eq!(
            heard(Shape::OneLink),
            [vec![1, 2, 3, 4], vec![0, 2, 3, 4], vec![0, 1, 4], vec![0, 1, 4], vec![0, 1, 2, 3]]
        );
        assert_eq!(heard(Shape::FiveNodes), [vec![2, 4], vec![2], vec![0, 1, 4], vec![4], vec![0, 2, 3]]);
        assert_eq!(heard(Shape::QuorumLoss), [vec![4], vec![4], vec![4], vec![4], vec![0, 1, 2, 3]]);
        assert_eq!(heard(Shape::Constrained), [vec![4], vec![4], vec![], vec![4], vec![0, 1, 3]]);
        assert_eq!(heard(Shape::Chain), [vec![1, 4], vec![0, 3], vec![4], vec![1], vec![0, 2]]);
    }

    #[test]
    fn every_shape_touches_its_victim_and_cuts_no_direction_twice() {
        let mut random = Random::new(5);
        for (shape, ..) in SHAPES {
            for _ in 0..50 {
                let cut = shape.cut(&mut random, &[2, 0, 3, 1, 4]);
                assert!(cut.iter().any(|(from, to)| *from == 2 || *to == 2), "{shape:?}: {cut:?}");
                assert!(cut.iter().all(|(from, to)| from != to), "{shape:?}: {cut:?}");
                assert_eq!(cut.iter().collect::<BTreeSet<_>>().len(), cut.len(), "{shape:?}: {cut:?}");
            }
        }
    }

    #[test]
    fn halves_leave_each_side_whole() {
        let mut random = Random::new(6);
        for _ in 0..50 {
            let cut = Shape::Halves.cut(&mut random, &[0, 1, 2, 3, 4]);
            assert!(cut.contains(&(0, 1)) && cut.contains(&(1, 0)));
            for (from, to) in &cut {
                assert!(cut.contains(&(*to, *from)), "{cut:?}");
            }
        }
    }

    #[test]
    fn few_nodes_draw_only_shapes_that_they_can_have() {
        let mut random = Random::new(7);
        for nodes in 2..=7 {
            let drawn: Vec<Shape> = (0..500).map(|_| Shape::draw(&mut random, nodes).0).collect();
            for (shape, _, nodes_min) in SHAPES {
                assert_eq!(drawn.contains(&shape), nodes_min <= nodes, "{shape:?} of {nodes} nodes");
            }
        }
    }
}
