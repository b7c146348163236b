//! Starts and handshakes of single nodes. The simulator runs whole clusters through the same code.

use trine_primitives::record;
use trine_protocol::ErrorCode;
use trine_raft::{Entry, SnapshotMeta};

use super::*;
use crate::cluster::placement::Table;
use crate::cluster::roster::testing::of;

fn node(number: usize) -> NodeId {
    NodeId::numbered(number)
}

fn members(numbers: &[usize]) -> Roster {
    of(&numbers.iter().copied().map(node).collect::<Vec<_>>())
}

/// A node's data directory, and the state of its process.
#[derive(Clone)]
struct Machine {
    start: Start,
    peers: Peers,
    stored: Option<Roster>,
    logs: BTreeMap<GroupId, Recovered>,
    progress: Progress,
}

impl Machine {
    /// A first start. The incarnation is also the time at which the directory is made.
    fn blank(number: usize, incarnation: u64, roster: Roster) -> Self {
        let flags = Flags { node: node(number), roster, groups: 3, join: false };
        let (known, logs) = (Known::new(), BTreeMap::new());
        let disk = Disk {
            incarnation: Incarnation(incarnation),
            joins: false,
            bootstrap: None,
            roster: None,
            known,
            logs: &logs,
        };
        let start = plan(flags, disk, None, incarnation).unwrap();
        Self { peers: Peers::new(start.clone()), start, stored: None, logs, progress: Progress::Blank }
    }

    /// The node has the first list of nodes, and knows a leader.
    fn serving(mut self) -> Self {
        self.stored = Some(Roster { version: 2, ..self.start.bootstrap.roster.clone() });
        Self { progress: Progress::Serves, ..self }
    }

    fn roster(&self) -> &Roster {
        self.stored.as_ref().unwrap_or(&self.start.roster)
    }

    fn disk(&self) -> Disk<'_> {
        let Start { incarnation, joins, bootstrap, known, .. } = self.peers.start().clone();
        Disk { incarnation, joins, bootstrap: Some(bootstrap), roster: self.stored.clone(), known, logs: &self.logs }
    }

    fn restart(&self, roster: Roster, heard: Option<&Introduction>) -> Start {
        plan(Flags { roster, ..self.start.flags.clone() }, self.disk(), heard, 99).unwrap()
    }

    fn says(&self, to: &Self) -> Introduction {
        self.peers.introduce(to.start.flags.node, self.roster(), self.progress)
    }

    /// Returns why this node refuses the other, and its reaction to the other's introduction.
    fn hear(&mut self, other: &Self) -> (Option<ErrorCode>, Option<Reaction>) {
        let (heard, roster) = (other.says(self), self.roster().clone());
        let (name, incarnation) = (other.start.flags.node, other.start.incarnation);
        let reaction = self.peers.react(name, &heard, &roster, self.progress);
        (self.peers.admit((name, incarnation), Some(&heard), &roster).err().map(|error| error.code), reaction)
    }
}

/// Nodes of these numbers and incarnations found a cluster of node1, node2 and node3.
fn bootstrapped<const N: usize>(nodes: [(usize, u64); N]) -> [Machine; N] {
    let mut all = nodes.map(|(number, incarnation)| Machine::blank(number, incarnation, members(&[1, 2, 3])));
    for (one, other) in (0..N).flat_map(|one| (0..N).map(move |other| (one, other))).filter(|(a, b)| a != b) {
        let other = all[other].clone();
        assert_eq!(all[one].hear(&other), (None, None));
    }
    all.map(Machine::serving)
}

#[test]
fn no_flag_of_a_later_start_changes_who_votes() {
    let [first, ..] = bootstrapped([(1, 11), (2, 12), (3, 13)]);
    let cases = [
        (members(&[1]), "`trine cluster remove`"),
        (members(&[1, 2, 3, 4]), "`trine cluster add`"),
        (Roster { replicas: 1, ..members(&[1, 2, 3]) }, "--replicas 1 is ignored"),
    ];
    for (roster, line) in cases {
        let start = first.restart(roster, None);
        assert_eq!(start.founders(GroupId(1)), [2, 3, 1].map(node));
        assert!(start.ignored.len() == 1 && start.ignored[0].contains(line), "{:?}", start.ignored);
    }
    assert_eq!(first.restart(members(&[1, 2, 3]), None).ignored, [""; 0]);
}

#[test]
fn a_node_that_was_removed_while_it_was_down_is_told_so() {
    let [mut first, _, third] = bootstrapped([(1, 11), (2, 12), (3, 13)]);
    let mut table = Table::default();
    table.marks.forgotten.push(node(3));
    let roster = Roster { version: 9, table: Some(table.into()), ..members(&[1, 2]) };
    let heard = third.says(&first);
    let error = first.peers.admit((node(3), Incarnation(13)), Some(&heard), &roster).unwrap_err();
    assert!(error.message.contains("it was removed"), "{error}");
}

#[test]
fn flags_replace_the_founding_until_the_node_has_met_another() {
    let mut blank = Machine::blank(1, 11, members(&[1, 2, 4]));
    assert_eq!(blank.restart(members(&[1, 2, 3]), None).founders(GroupId(0)), [1, 2, 3].map(node));
    blank.hear(&Machine::blank(2, 12, members(&[1, 2, 4])));
    assert_eq!(blank.restart(members(&[1]), None).founders(GroupId(0)), [1, 2, 4].map(node));
}

#[test]
fn the_founding_of_an_older_directory_comes_from_its_log_or_from_its_list_and_peers() {
    let [mut old, ..] = bootstrapped([(1, 11), (2, 12), (3, 13)]);
    let derived = |old: &Machine| {
        let flags = Flags { roster: members(&[1]), ..old.start.flags.clone() };
        plan(flags, Disk { bootstrap: None, ..old.disk() }, None, 99).map(|start| start.founders(GroupId(0)))
    };
    // node2 has left, and node4 has joined.
    let list = old.stored.as_mut().unwrap();
    let joined = Listed { incarnation: Some(Incarnation(14)), ..list.nodes.remove(&node(2)).unwrap() };
    list.nodes.insert(node(4), joined);
    assert_eq!(derived(&old), Ok([1, 2, 3].map(node).to_vec()));

    let data = record::encode(&Command::Found(members(&[1, 2, 5]))).into();
    let entries = vec![Entry { index: 1, term: 1, log_ms: 0, elapsed_ms: 0, data, membership: None }];
    old.logs.insert(GroupId(0), Recovered { entries, ..Recovered::default() });
    assert_eq!(derived(&old), Ok([1, 2, 5].map(node).to_vec()));

    let base = SnapshotMeta { index: 9, ..SnapshotMeta::default() };
    old.logs.insert(GroupId(0), Recovered { base, ..Recovered::default() });
    old.stored = None;
    assert!(derived(&old).unwrap_err().contains("--member lacks node2"));
}

#[test]
fn a_blank_node_that_was_known_starts_again_and_joins_whatever_its_members() {
    let [mut first, ..] = bootstrapped([(1, 11), (2, 12), (3, 13)]);
    for roster in [members(&[1, 2, 3]), members(&[3])] {
        let mut emptied = Machine::blank(3, 23, roster.clone());
        assert_eq!(first.hear(&emptied), (Some(ErrorCode::LostData), None));
        assert_eq!(emptied.hear(&first).1, Some(Reaction::StartAgain));
        let start = emptied.restart(roster, Some(&first.says(&emptied)));
        assert!(start.joins && !start.bootstraps() && start.founders(GroupId(0)).is_empty());
    }
}

#[test]
fn a_late_founder_learns_of_the_others_from_the_first_one_that_it_meets() {
    let [first, _] = bootstrapped([(1, 11), (2, 12)]);
    let emptied = Machine::blank(2, 22, members(&[1, 2, 3]));
    let mut late = Machine::blank(3, 13, members(&[1, 2, 3]));
    assert_eq!(late.clone().hear(&first), (None, Some(Reaction::Defers)));
    // The late node meets the wrong node2 first.
    assert_eq!(late.hear(&emptied), (None, None));
    assert_eq!(late.hear(&first), (Some(ErrorCode::WrongCluster), Some(Reaction::StartAgain)));
    late.peers = Peers::new(late.restart(members(&[1, 2, 3]), Some(&first.says(&late))));
    assert!(!late.peers.start().joins);
    assert_eq!(late.hear(&first), (None, Some(Reaction::Defers)));
    assert_eq!(late.hear(&emptied), (Some(ErrorCode::LostData), None));
}

#[test]
fn blank_nodes_found_nothing_beside_a_cluster_but_do_without_a_blank_one_of_another_idea() {
    let mut alone = Machine::blank(1, 11, members(&[1]));
    let mut second = Machine::blank(2, 12, members(&[1, 2, 3]));
    assert!(matches!(alone.hear(&second), (Some(_), Some(Reaction::Waits(_)))));
    assert!(matches!(second.hear(&alone), (Some(_), Some(Reaction::Apart(_)))));
    let mut alone = alone.serving();
    assert!(matches!(second.hear(&alone), (Some(_), Some(Reaction::Waits(line))) if line.contains("--join")));
    assert_eq!(alone.hear(&second), (Some(ErrorCode::WrongCluster), None));
}

#[test]
fn nodes_of_two_foundings_stay_apart_although_they_have_never_met() {
    let [survivor, _] = bootstrapped([(1, 11), (2, 12)]);
    let mut survivor = Machine { progress: Progress::HasData, ..survivor };
    for mut new in bootstrapped([(2, 22), (3, 23)]) {
        assert!(matches!(new.hear(&survivor), (Some(_), Some(Reaction::Apart(_)))));
        let (refusal, Some(Reaction::Apart(line))) = survivor.hear(&new) else { panic!("it says nothing") };
        assert!(refusal.is_some() && line.contains("trine recover --accept-loss"), "{line}");
    }
}

#[test]
fn a_dispute_about_a_founder_ends_when_it_is_replaced() {
    let [mut first, _] = bootstrapped([(1, 11), (3, 13)]);
    let [second, _] = bootstrapped([(2, 12), (3, 23)]);
    assert!(first.clone().hear(&second).0.is_some());
    first.stored.as_mut().unwrap().nodes.get_mut(&node(3)).unwrap().incarnation = Some(Incarnation(33));
    assert_eq!((first.hear(&second), second.clone().hear(&first)), ((None, None), (None, None)));
}

#[test]
fn a_restored_node_takes_blank_nodes_in_unless_they_have_founded_a_cluster_without_it() {
    let mut restored = Machine::blank(1, 11, members(&[1, 2, 3]));
    let disk = Disk { bootstrap: Some(Bootstrap::restored(members(&[1, 2, 3]), 11)), ..restored.disk() };
    restored.start = plan(restored.start.flags.clone(), disk, None, 99).unwrap();
    (restored.peers, restored.progress) = (Peers::new(restored.start.clone()), Progress::HasData);
    assert_eq!((restored.roster().level(), restored.start.bootstraps()), (level::HIGHEST, false));
    let mut blank = Machine::blank(2, 12, members(&[1, 2, 3]));
    assert_eq!(blank.hear(&restored), (None, Some(Reaction::Defers)));
    let [mut founder, _] = bootstrapped([(2, 12), (3, 13)]);
    founder.stored.as_mut().unwrap().token_floor = 1 << 42;
    assert!(matches!(founder.hear(&restored), (Some(_), Some(Reaction::Apart(_)))));
    assert!(matches!(restored.hear(&founder), (Some(_), Some(Reaction::Apart(_)))));
}

#[test]
fn only_the_younger_of_two_running_clusters_yields() {
    let [mut first, ..] = bootstrapped([(1, 11), (2, 12), (3, 13)]);
    let mut younger = Machine::blank(3, 23, members(&[3])).serving();
    assert!(matches!(younger.hear(&first).1, Some(Reaction::Yields(_))));
    assert!(matches!(first.hear(&younger).1, Some(Reaction::Apart(_))));
    let mut older = Machine::blank(3, 5, members(&[3])).serving();
    assert!(matches!(older.hear(&first).1, Some(Reaction::Apart(_))));
    // Two whole clusters with the same names, of which one calls a wrong address.
    let [_, mut other, _] = bootstrapped([(1, 31), (2, 32), (3, 33)]);
    assert!(matches!(other.hear(&first).1, Some(Reaction::Apart(_))));
}

#[test]
fn a_peer_is_called_where_it_says_it_is_and_then_where_flags_and_list_have_it() {
    let [mut first, mut second, third] = bootstrapped([(1, 11), (2, 12), (3, 13)]);
    let with_node2_at = |address: &str| {
        let mut roster = members(&[1, 2, 3]);
        roster.nodes.get_mut(&node(2)).unwrap().peer = address.to_owned();
        roster
    };
    first.peers = Peers::new(first.restart(with_node2_at("flag:1"), None));
    second.peers = Peers::new(second.restart(with_node2_at("said:1"), None));
    assert_eq!(first.hear(&second), (None, None));
    assert_eq!(first.peers.ways_to(node(2), first.roster()), ["said:1", "flag:1", "node2:4200"]);
    // The list may have changed by a move before the one that the peer has told of.
    assert_eq!(first.peers.ways_to(node(2), &with_node2_at("newer:1")), ["newer:1", "flag:1", "said:1"]);
    assert_eq!(second.restart(with_node2_at("0.0.0.0:1"), None).addresses(), None);
    // A copy at other addresses does not call the original.
    let mut elsewhere = with_node2_at("copy:2");
    elsewhere.nodes.get_mut(&node(3)).unwrap().peer = "copy:3".to_owned();
    assert_eq!(Peers::new(third.restart(elsewhere, None)).ways_to(node(2), third.roster()), ["copy:2"]);
    // node1 answers where node3 looks for node2.
    let (for_second, roster) = (third.says(&second), first.roster().clone());
    assert!(first.peers.admit((node(3), Incarnation(13)), Some(&for_second), &roster).is_err());
}

#[test]
fn a_node_that_waits_to_be_let_in_accepts_strangers_and_no_other_does() {
    let stranger = Machine::blank(4, 14, members(&[4])).serving();
    let mut blank = Machine::blank(1, 11, members(&[1, 2, 3]));
    assert_eq!(blank.hear(&stranger).0, Some(ErrorCode::WrongCluster));
    let flags = Flags { join: true, ..blank.start.flags.clone() };
    blank.peers = Peers::new(plan(flags, blank.disk(), None, 99).unwrap());
    assert_eq!(blank.hear(&stranger), (None, None));
    // The list that lets it in may have an old address of that node.
    let mut list = Roster { version: 9, ..members(&[1, 4]) };
    list.nodes.get_mut(&node(4)).unwrap().peer = "old:1".to_owned();
    assert_eq!(blank.peers.ways_to(node(4), &list), ["node4:4200", "old:1"]);
    assert_eq!(blank.clone().hear(&blank).0, Some(ErrorCode::WrongCluster), "this node itself");
    assert_eq!(blank.serving().hear(&stranger).0, Some(ErrorCode::WrongCluster));
}
