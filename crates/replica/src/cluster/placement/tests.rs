//! The planner on large tables, and the supervisor among nodes whose reports a test makes up.

use trine_primitives::ids::{Incarnation, ReplicaId};
use trine_primitives::random::Random;
use trine_protocol::cluster::{NewNode, Reshape, Reshaping};
use trine_protocol::limits::GROUPS_MAX;

use super::planner::Planner;
use super::supervisor::{Facts, Supervisor};
use super::*;
use crate::free_space::Shortages;
use crate::{Timing, roster};

fn node(number: usize) -> NodeId {
    NodeId::numbered(number)
}

fn span(counts: impl Iterator<Item = usize> + Clone) -> usize {
    counts.clone().max().unwrap() - counts.min().unwrap()
}

/// Runs the planner until it rests, checks the result, and returns the number of moves.
fn settle(table: &mut Table, nodes: &[NodeId], are_zones_equal: bool) -> usize {
    let copies = table.voters[0].len();
    let mut planner =
        Planner::forecast(table, &Roster { replicas: copies as u32, ..Roster::default() }, nodes.iter().copied());
    let moves_max = 2 * copies * table.voters.len();
    let moves = Vec::from_iter(std::iter::from_fn(|| planner.next_move()).take(moves_max));
    assert!(moves.len() < moves_max, "the planner does not come to rest");
    assert!(moves.is_sorted_by_key(|made| made.reason), "repairs come first, and balance last");
    planner.balance_leaders();
    table.voters = planner.voters();

    let living = Vec::from_iter(nodes.iter().copied().filter(|node| !table.dead.contains(node)));
    let zones = |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().map(|node| table.zones.get(node)));
    let all_zones = zones(&living);
    for voters in &table.voters {
        assert_eq!(living.iter().filter(|node| voters.contains(node)).count(), copies);
        assert_eq!(zones(voters).len(), all_zones.len().min(copies), "{voters:?}");
    }
    let held = |node: &NodeId| table.voters.iter().filter(|voters| voters.contains(node)).count();
    let led = |node: &NodeId| table.voters.iter().filter(|voters| voters[0] == *node).count();
    for zone in all_zones {
        assert!(span(living.iter().filter(|node| table.zones.get(node) == zone).map(held)) <= 1);
    }
    if are_zones_equal {
        assert!(span(living.iter().map(held)) <= 1 && span(living.iter().map(led)) <= 1);
    }
    moves.len()
}

/// Grows a cluster to these nodes, lets a zone die, and brings it back.
fn grow_and_lose_a_zone(seed: u64, node_count: usize, zone_count: usize, groups: u32) {
    println!("seed {seed}: {node_count} nodes, {zone_count} zones, {groups} groups");
    let random = &mut Random::new(seed);
    let mut nodes = Vec::from_iter((1..=node_count).map(node));
    random.shuffle(&mut nodes);
    let replicas = if node_count >= 9 { *random.pick(&[3, 3, 5]) } else { 3 };
    let founders = &nodes[..random.between(replicas, node_count as u64) as usize];
    let mut table = Table::by_names(&Roster { replicas: replicas as u32, ..roster::testing::of(founders) }, groups);
    table.zones = nodes.iter().enumerate().map(|(at, node)| (*node, format!("z{}", at % zone_count))).collect();
    let are_zones_equal = node_count % zone_count == 0;
    settle(&mut table, &nodes, are_zones_equal);
    table.dead = nodes.iter().copied().step_by(zone_count).collect();
    settle(&mut table, &nodes, are_zones_equal);
    table.dead.clear();
    settle(&mut table, &nodes, are_zones_equal);
    table.maintenance = nodes.iter().copied().filter(|_| random.chance(200)).collect();
    assert_eq!(settle(&mut table, &nodes, are_zones_equal), 0, "nodes that are away cause no move");
}

#[test]
#[ignore = "simulation: thousands of moves on a large table"]
fn the_planner_comes_to_rest_on_100_nodes_with_the_most_groups() {
    for (seed, zones) in [(1, 3), (2, 4), (3, 10)] {
        grow_and_lose_a_zone(seed, 100, zones, GROUPS_MAX);
    }
}

#[test]
fn the_planner_comes_to_rest_on_small_clusters() {
    for seed in 0..300 {
        let random = &mut Random::new(!seed);
        let (nodes, zones) = (random.between(5, 12) as usize, random.between(3, 4) as usize);
        grow_and_lose_a_zone(seed, nodes, zones, random.between(1, 16) as u32);
    }
}

/// A cluster whose groups follow the table within a second, if the new voters answer.
struct World {
    roster: Roster,
    supervisor: Supervisor,
    now_us: u64,
    /// The voters that each group really has.
    voters: Vec<Vec<NodeId>>,
    down: Vec<NodeId>,
    /// Nodes that answer, and never catch up.
    slow: Vec<NodeId>,
    /// Nodes on which no group fits.
    full: Vec<NodeId>,
    hanging: Vec<NodeId>,
    /// The free part of a disk of 100 bytes, if that is not empty.
    spare: BTreeMap<NodeId, u64>,
    zones: BTreeMap<NodeId, String>,
    /// Changes what the leader of group 0 reports.
    trouble: fn(&mut Members),
    /// Every move that has begun.
    moves: Vec<Move>,
}

impl World {
    fn new(nodes: usize, groups: u32, is_inherited: bool) -> Self {
        let mut roster = roster::testing::of(&Vec::from_iter((1..=nodes).map(node)));
        roster.raised = roster::Raised::to(trine_primitives::level::DRAINS);
        let table = Table { is_inherited, ..Table::by_names(&roster, groups) };
        let voters = table.voters.clone();
        roster.place(1, 0, &table.into());
        let (supervisor, down, slow, full, hanging, spare, zones, moves) = Default::default();
        Self { roster, supervisor, now_us: 0, voters, down, slow, full, hanging, spare, zones, moves, trouble: |_| {} }
    }

    fn table(&self) -> &Table {
        self.roster.table.as_ref().unwrap()
    }

    fn held_by(&self, number: usize) -> usize {
        self.voters.iter().filter(|voters| voters.contains(&node(number))).count()
    }

    fn hold(&mut self, node: Option<&str>, hold: bool) {
        self.roster.hold(self.roster.version + 1, &HoldPlacement::new(node.map(String::from), hold)).unwrap();
    }

    fn reshape(&mut self, change: Reshaping) {
        self.roster.apply(self.roster.version + 1, &Reshape { change, at_version: None }).unwrap();
    }

    fn report_of(&self, from: NodeId) -> NodeReport {
        let mut report = NodeReport {
            zone: self.zones.get(&from).cloned().unwrap_or_default(),
            groups: BTreeMap::new(),
            spare: Some(Space { memory_bytes: 100, disk_bytes: self.spare.get(&from).copied().unwrap_or(100) }),
            hardware: Some(reports::Hardware {
                size: Space { memory_bytes: 100, disk_bytes: 100 },
                disk_hangs: self.hanging.contains(&from),
            }),
        };
        for (group, voters) in (0..).map(GroupId).zip(&self.voters) {
            if self.full.contains(&from) {
                report.groups.insert(group, GroupReport::LacksSpace);
            } else if voters.iter().find(|voter| !self.down.contains(voter)) == Some(&from) {
                let voters = BTreeSet::from_iter(voters.iter().filter_map(|voter| self.roster.replica(*voter)));
                let all = voters.iter().copied().chain(self.roster.placement(group, true));
                let answering = BTreeSet::from_iter(all.filter(|id| !self.down.contains(&id.node)));
                let caught_up = answering.iter().copied().filter(|id| self.catches_up(&id.node)).collect();
                let mut members = Members { voters, answering, caught_up, ..Members::default() };
                if group.0 == 0 {
                    (self.trouble)(&mut members);
                }
                report.groups.insert(group, GroupReport::Leads(members.into()));
            }
        }
        report
    }

    fn catches_up(&self, node: &NodeId) -> bool {
        ![&self.down, &self.slow, &self.full].iter().any(|nodes| nodes.contains(node))
    }

    fn run(&mut self, seconds: u64) {
        let (timing, shortages) = (&Timing::default(), &Shortages::new());
        for _ in 0..seconds {
            self.now_us += 1_000_000;
            let table = self.table().clone();
            for (group, wanted) in table.voters.iter().enumerate() {
                if wanted.iter().all(|node| self.voters[group].contains(node) || self.catches_up(node)) {
                    self.voters[group].clone_from(wanted);
                }
            }
            let facts =
                Facts { now_us: self.now_us, log_ms: self.now_us / 1_000, roster: &self.roster, shortages, timing };
            for node in self.roster.names().into_iter().filter(|node| !self.down.contains(node)) {
                self.supervisor.hear(self.now_us, &self.roster, node, self.report_of(node));
            }
            if let Some(next) = self.supervisor.decide(facts, &table) {
                self.moves.extend(next.moving.filter(|_| next.moving != table.moving));
                self.roster.place(self.roster.version + 1, self.roster.version, &next.into());
            }
        }
    }
}

#[test]
fn a_dead_node_loses_its_replicas_after_ten_minutes_and_gets_work_when_it_is_back() {
    let mut world = World::new(4, 4, false);
    world.down = vec![node(4)];
    world.run(599);
    assert_eq!(world.moves, []);
    world.run(10);
    assert_eq!((world.held_by(4), world.moves.len()), (0, 3));
    for _ in 0..5 {
        world.down.clear();
        world.run(25);
        world.down = vec![node(4)];
        world.run(5);
    }
    assert_eq!(world.moves.len(), 3, "a node that flaps gets nothing");
    world.down.clear();
    world.run(40);
    assert_eq!(world.held_by(4), 3);
}

#[test]
fn a_group_without_a_healthy_majority_is_not_repaired() {
    let mut world = World::new(4, 1, false);
    (world.down, world.slow) = (vec![node(3)], vec![node(2)]);
    world.run(700);
    assert_eq!(world.moves, []);
    assert_eq!(world.roster.show_placement(1, 3).groups[0].missing_copies, 2);
    world.slow.clear();
    world.run(2);
    assert_eq!(world.voters, [[1, 2, 4].map(node)]);
}

#[test]
fn a_pause_and_maintenance_each_keep_the_replicas_of_a_silent_node() {
    for held in [None, Some("node3")] {
        let mut world = World::new(4, 1, false);
        world.hold(held, true);
        world.down = vec![node(3)];
        world.run(700);
        assert_eq!(world.moves, []);
        world.hold(held, false);
        world.run(2);
        assert_eq!(world.held_by(3), 0);
    }
}

#[test]
fn an_upgrade_moves_nothing_until_an_operator_resumes() {
    let mut world = World::new(7, 3, true);
    world.run(700);
    assert_eq!(world.roster.version, 1);
    world.hold(None, false);
    world.run(10);
    assert_eq!(span((1..=7).map(|number| world.held_by(number))), 1);
}

#[test]
fn groups_are_spread_once_every_node_has_its_zone() {
    let mut world = World::new(6, 3, true);
    for (number, zone) in (1..).zip("aabbcc".chars()) {
        assert_eq!(world.moves, []);
        world.zones.insert(node(number), zone.into());
        world.run(10);
    }
    assert!(world.roster.show_placement(3, 3).groups.iter().all(|group| group.critical_zones.is_empty()));
}

#[test]
fn a_move_that_cannot_end_goes_to_another_node() {
    for (trouble, seconds) in [("down", 35), ("full", 5), ("slow", 3_605)] {
        let mut world = World::new(5, 1, false);
        (world.down, world.slow) = (vec![node(3)], vec![node(4)]);
        world.run(605);
        assert_eq!(world.table().moving.map(|moving| moving.to), Some(node(4)));
        world.down.extend((trouble == "down").then(|| node(4)));
        world.full.extend((trouble == "full").then(|| node(4)));
        world.run(seconds);
        assert_eq!(world.voters, [[1, 2, 5].map(node)], "{trouble}");
    }
}

#[test]
fn a_slow_balancing_move_yields_to_a_repair() {
    let mut world = World::new(6, 3, false);
    world.slow = vec![node(6)];
    world.run(5);
    world.down = vec![node(1)];
    world.run(605);
    assert_eq!([world.moves[0].reason, world.moves[1].reason], [Reason::Balance, Reason::Repair]);
}

#[test]
fn a_balancing_move_does_not_yield_to_one_that_only_its_end_makes_possible() {
    // Once the move has ended, its source could take the group from the full node.
    let mut world = World::new(4, 2, false);
    world.voters = vec![[1, 2, 3].map(node).to_vec(); 2];
    let table = Table { voters: world.voters.clone(), ..world.table().clone() };
    world.roster.place(2, 1, &table.into());
    world.slow = vec![node(4)];
    world.run(5);
    let first = world.table().moving.unwrap();
    let full = *world.voters[0].iter().find(|voter| **voter != first.from).unwrap();
    // Node4 has too little room for a group whose other copies could grow.
    world.spare = [(full, 9), (node(4), 40)].into();
    world.run(100);
    assert_eq!((world.table().moving, &world.moves[..]), (Some(first), &[first][..]));
}

#[test]
fn a_replaced_node_has_no_copy_of_its_predecessors_groups() {
    let mut world = World::new(4, 1, false);
    world.trouble = |members| {
        members.size.disk_bytes = 60;
        members.voters.insert(ReplicaId { node: node(4), incarnation: Incarnation(7) });
    };
    world.spare = [(node(3), 9), (node(4), 65)].into();
    world.run(100);
    assert_eq!(world.moves, []);
}

#[test]
fn a_learner_copies_the_groups_in_which_it_votes_later() {
    let mut world = World::new(3, 12, false);
    let [client, peer, http] = ["h:1", "h:2", "h:3"].map(String::from);
    world.reshape(Reshaping::Add(NewNode { node: "node4".into(), incarnation: 7, client, peer, http }));
    world.run(5);
    let copied = world.table().learners.clone();
    assert_eq!((copied.len(), world.held_by(4)), (9, 0));
    world.down = vec![node(3)];
    world.run(5);
    world.reshape(Reshaping::Promote("node4".into()));
    world.run(5);
    assert_eq!(world.table().learners, copied, "the copies outlast a time in which nothing can move");
    world.down.clear();
    world.run(45);
    assert_eq!(BTreeSet::from_iter(world.moves.iter().map(|made| (made.group, made.to))), copied);
    assert!(world.table().learners.is_empty());
}

#[test]
fn a_removal_is_carried_out_during_a_pause_and_during_a_move() {
    for removed in 1..=6 {
        let mut world = World::new(6, 3, false);
        world.slow = vec![node(6)];
        world.run(2);
        world.hold(None, true);
        // The versions that the planner has made since the first do not void the request.
        let change = Reshaping::Remove { node: format!("node{removed}"), force: false };
        world.roster.apply(9, &Reshape { change, at_version: Some(1) }).unwrap();
        world.run(1);
        world.slow.clear();
        world.run(5);
        assert_eq!((world.held_by(removed), world.table().moving), (0, None));
        assert!(world.voters.iter().all(|voters| BTreeSet::from_iter(voters).len() == 3));
    }
}

#[test]
fn a_table_is_stored_whole_and_is_void_for_another_version_of_the_list() {
    let mut world = World::new(6, 3, false);
    world.run(1);
    let stored = trine_primitives::record::encode(&world.roster);
    world.roster.place(9, 1, &Table::default().into());
    assert_eq!(trine_primitives::record::decode(b"n", &stored), Ok(world.roster));
}

#[test]
fn a_group_that_is_too_large_or_damaged_stays_and_holds_up_no_other() {
    let troubles: [fn(&mut Members); 3] =
        [|it| it.size.disk_bytes = 101, |it| it.size.memory_bytes = 101, |it| it.is_damaged = true];
    for trouble in troubles {
        let mut world = World { trouble, down: vec![node(3)], ..World::new(4, 4, false) };
        world.run(610);
        assert_eq!(Vec::from_iter(world.moves.iter().map(|made| made.group.0)), [1, 2]);
        world.trouble = |_| {};
        world.run(3);
        assert_eq!(world.held_by(3), 0);
    }
}

#[test]
fn a_group_whose_move_has_failed_lets_the_others_go_first() {
    let mut world = World { down: vec![node(3)], slow: vec![node(4)], ..World::new(3, 2, false) };
    world.reshape(replacement("node3"));
    world.run(3_700);
    assert_eq!(Vec::from_iter(world.moves.iter().map(|made| made.group.0)), [0, 1]);
}

#[test]
fn a_move_to_a_node_that_enters_maintenance_is_undone() {
    let mut world = World { down: vec![node(3)], slow: vec![node(4)], ..World::new(5, 1, false) };
    world.run(605);
    world.hold(Some("node4"), true);
    world.run(3);
    assert_eq!(world.voters, [[1, 2, 5].map(node)]);
}

#[test]
fn the_copy_of_a_removed_node_is_missing_until_its_successor_has_caught_up() {
    let mut world = World { down: vec![node(3)], slow: vec![node(4)], ..World::new(4, 1, false) };
    world.reshape(Reshaping::Remove { node: "node3".into(), force: false });
    for missing in [1, 0] {
        world.run(5);
        assert_eq!(world.roster.show_placement(1, 3).groups[0].missing_copies, missing);
        world.slow.clear();
    }
}

#[test]
fn a_removed_node_keeps_a_group_that_fits_nowhere_else() {
    let mut world = World { trouble: |it| it.size.disk_bytes = 101, ..World::new(4, 4, false) };
    world.reshape(Reshaping::Remove { node: "node3".into(), force: false });
    for held in [1, 0] {
        world.run(5);
        assert_eq!(world.held_by(3), held);
        assert_eq!(world.roster.show_placement(4, 3).groups[0].needs_room, held == 1);
        world.trouble = |_| {};
    }
}

fn removal(number: usize) -> Reshaping {
    Reshaping::Remove { node: format!("node{number}"), force: false }
}

fn replacement(name: &str) -> Reshaping {
    let [client, peer, http] = ["h:1", "h:2", "h:3"].map(String::from);
    Reshaping::Replace { node: name.into(), by: NewNode { node: "node4".into(), incarnation: 7, client, peer, http } }
}

#[test]
fn a_removal_can_be_taken_back_until_the_node_has_departed() {
    let mut world = World { slow: vec![node(4)], ..World::new(4, 1, false) };
    let promotion = || Reshaping::Promote("node3".into());
    world.reshape(removal(3));
    world.run(5);
    assert!(world.table().moving.is_some() && !world.roster.has_departed(node(3)));
    world.reshape(promotion());
    world.run(1);
    world.slow.clear();
    world.run(5);
    assert_eq!(world.voters, [[1, 2, 3].map(node)]);

    world.reshape(removal(3));
    world.run(5);
    assert!(world.roster.has_departed(node(3)));
    let refused = world.roster.apply(99, &Reshape { change: promotion(), at_version: None }).unwrap_err();
    assert!(refused.message.contains("has left"), "{refused}");
}

#[test]
fn a_drain_says_at_once_what_will_not_fit_and_keeps_the_node() {
    let mut world = World { trouble: |it| it.size.disk_bytes = 95, ..World::new(4, 4, false) };
    world.roster.drain(2, &DrainNode::new("node3", true)).unwrap();
    world.run(1);
    let shown = world.roster.show_placement(4, 3);
    assert!(shown.moving.is_some());
    assert_eq!(shown.nodes[2].blocked_by, "no other node has room for group 0");
    world.trouble = |_| {};
    world.run(10);
    assert_eq!((world.held_by(3), world.roster.has_departed(node(3))), (0, false));
    world.roster.drain(world.roster.version + 1, &DrainNode::new("node3", false)).unwrap();
    world.run(10);
    assert_eq!(world.held_by(3), 3);
}

#[test]
fn a_replacement_is_attempted_whatever_the_sizes_say_and_needs_a_known_name() {
    let mut world = World { trouble: |it| it.size.disk_bytes = 101, down: vec![node(3)], ..World::new(3, 1, false) };
    assert!(world.roster.apply(2, &Reshape { change: replacement("node-3"), at_version: None }).is_err());
    world.reshape(replacement("node3"));
    world.run(5);
    assert_eq!(world.voters, [[1, 2, 4].map(node)]);
}

#[test]
fn a_copy_that_arrives_without_a_move_keeps_its_room_until_its_node_has_measured_it() {
    let mut world = World { trouble: |it| it.size.disk_bytes = 90, slow: vec![node(1)], ..World::new(4, 2, false) };
    // Like a replaced node, node1 gets group 0 without a move. Only it could take group 1 from node4.
    world.voters[0].retain(|voter| *voter != node(1));
    world.reshape(removal(4));
    world.run(2);
    world.slow.clear();
    world.run(2);
    assert_eq!((world.held_by(1), world.moves.len()), (1, 0), "its report of an empty disk may be old");
    world.run(3);
    assert_eq!(world.held_by(1), 2, "the copy has turned out to be small");
}

#[test]
fn a_full_node_sheds_a_group_only_to_a_node_on_which_that_can_grow() {
    let mut world = World { spare: [(node(3), 9), (node(4), 40)].into(), ..World::new(4, 1, false) };
    world.run(100);
    assert!(world.moves.is_empty() && world.roster.show_placement(1, 3).groups[0].needs_room);
    world.spare = [(node(3), 12), (node(4), 60)].into();
    world.run(100);
    assert_eq!(world.moves, [], "node3 is between the watermarks");
    world.spare.insert(node(3), 9);
    world.run(35);
    assert_eq!(world.moves, [Move { group: GroupId(0), from: node(3), to: node(4), reason: Reason::Room }]);
}

#[test]
fn a_useless_copy_is_replaced_in_time_although_it_flaps_and_the_leader_changes() {
    let troubles: [fn(&mut World) -> &mut Vec<NodeId>; 3] =
        [|it| &mut it.down, |it| &mut it.hanging, |it| &mut it.slow];
    for trouble in troubles {
        let mut world = World { hanging: vec![node(4)], ..World::new(5, 1, false) };
        for minute in 0..11 {
            assert_eq!(world.moves, [], "minute {minute}");
            trouble(&mut world).push(node(3));
            world.run(50);
            trouble(&mut world).pop();
            world.run(10);
            world.supervisor = Supervisor::default();
        }
        assert_eq!(world.voters, [[1, 2, 5].map(node)]);
    }
}

#[test]
fn a_drain_does_not_wait_out_the_long_pause_of_an_earlier_move() {
    let mut world = World { slow: vec![node(4)], ..World::new(4, 1, false) };
    world.reshape(removal(3));
    world.run(5);
    world.reshape(Reshaping::Promote("node3".into()));
    world.full = vec![node(4)];
    world.run(1);
    (world.slow, world.full) = Default::default();
    world.reshape(removal(3));
    world.run(20);
    assert_eq!(world.held_by(3), 1);
    world.run(20);
    assert_eq!(world.held_by(3), 0);
}

#[test]
fn a_drain_that_was_taken_back_leaves_no_long_pause_for_a_repair() {
    let mut world = World { full: vec![node(4)], ..World::new(4, 1, false) };
    world.reshape(removal(3));
    world.run(100);
    world.reshape(Reshaping::Promote("node3".into()));
    (world.full, world.down) = (Vec::new(), vec![node(2)]);
    world.run(620);
    assert_eq!(world.held_by(4), 1);
}

#[test]
fn a_successor_that_ran_out_of_space_is_not_filled_again() {
    let mut world = World { trouble: |it| it.size.disk_bytes = 101, full: vec![node(4)], ..World::new(3, 1, false) };
    world.reshape(replacement("node3"));
    world.run(2_000);
    assert_eq!(world.moves.len(), 1);
}

#[test]
fn a_copy_goes_on_when_its_source_is_declared_dead() {
    let mut world = World { down: vec![node(3)], slow: vec![node(4)], ..World::new(3, 3, false) };
    world.reshape(replacement("node3"));
    world.run(700);
    assert_eq!(world.moves.len(), 1);
}

#[test]
fn a_node_whose_first_report_is_late_gets_its_share_at_once() {
    let mut world = World { down: vec![node(6)], ..World::new(6, 3, false) };
    world.run(6);
    world.down.clear();
    world.run(5);
    assert_eq!(world.held_by(6), 1);
}

#[test]
fn a_removed_node_is_forgotten_once_it_has_exited_and_owns_no_key() {
    let mut world = World { trouble: |it| it.leaving_owners = [node(3)].into(), ..World::new(4, 1, false) };
    world.reshape(removal(3));
    world.run(10);
    world.down = vec![node(3)];
    world.run(10);
    assert!(world.roster.is_leaving(node(3)));
    world.trouble = |_| {};
    world.run(2);
    world.reshape(removal(3));
    assert_eq!(world.roster.names(), [1, 2, 4].map(node));
}

#[test]
fn a_drain_fills_a_small_node_only_as_a_last_resort() {
    for (large_is_down, target) in [(false, 5), (true, 4)] {
        let mut world = World { spare: [(node(4), 30)].into(), ..World::new(5, 1, false) };
        world.down.extend(large_is_down.then(|| node(5)));
        world.reshape(removal(3));
        world.run(10);
        assert_eq!(world.voters, [[1, 2, target].map(node)]);
    }
}

#[test]
fn copies_that_are_nearly_full_still_count_for_the_room_to_grow() {
    let capacity = |memory_bytes, disk_bytes| Capacity {
        spare: Space { memory_bytes, disk_bytes },
        size: Space { memory_bytes: 100, disk_bytes },
    };
    let capacities = [(node(1), capacity(5, 1_000)), (node(2), capacity(100, 10)), (node(3), capacity(100, 1_000))];
    let obstacles = obstacles::Obstacles { capacities: capacities.into(), ..Default::default() };
    let lets_grow = |target| obstacles.lets_grow(GroupId(0), node(target), [node(1)].into_iter());
    assert_eq!([lets_grow(2), lets_grow(3)], [false, true]);
}

#[test]
fn a_learner_that_is_nearly_full_gives_up_its_copies() {
    let mut world = World::new(3, 12, false);
    let [client, peer, http] = ["h:1", "h:2", "h:3"].map(String::from);
    world.reshape(Reshaping::Add(NewNode { node: "node4".into(), incarnation: 7, client, peer, http }));
    world.run(5);
    assert!(!world.table().learners.is_empty());
    world.spare.insert(node(4), 5);
    world.run(35);
    assert!(world.table().learners.is_empty());
}

#[test]
fn a_removed_node_whose_disk_hangs_is_forgotten_although_it_cannot_exit() {
    let mut world = World { hanging: vec![node(3)], ..World::new(4, 1, false) };
    world.reshape(removal(3));
    world.run(10);
    assert_eq!(world.roster.names(), [1, 2, 4].map(node));
}

#[test]
fn a_removal_from_before_the_barrier_waits_for_the_leaders_to_report_the_keys_of_a_removed_node() {
    let mut world = World { down: vec![node(3)], ..World::new(4, 1, false) };
    world.roster.raised = roster::Raised::to(trine_primitives::level::PLACEMENT);
    world.reshape(removal(3));
    world.reshape(Reshaping::Upgrade(trine_primitives::level::DRAINS));
    world.run(1);
    world.trouble = |it| it.leaving_owners = [node(3)].into();
    world.run(10);
    assert!(world.roster.is_leaving(node(3)));
}
