//! Replicas that came back on old copies of their disks, as the others see them, and a replica that restarts as the
//! only voter.

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId, ReplicaId, Term};

use super::cluster::{Cluster, Flight};
use crate::{Body, Conflict, Entry, HardState, Message, Role, SnapshotMeta};

fn id(number: usize) -> NodeId {
    NodeId::numbered(number)
}

fn entry(index: Index, term: Term) -> Entry {
    Entry { index, term, log_ms: 0, elapsed_ms: 0, data: Bytes::new(), membership: None }
}

fn send(cluster: &mut Cluster, from: usize, term: Term, body: Body) {
    cluster.arrive(Flight { from: id(from), to: id(2), message: Message::new(term, body) });
}

fn append(prev: &Entry, entries: Vec<Entry>, commit: Index) -> Body {
    Body::Append {
        prev_index: prev.index,
        prev_term: prev.term,
        entries,
        commit,
        round: 1,
        log_time_ms: 0,
        outages_counted: false,
    }
}

/// Node 2 has three committed entries, of the terms 1, 1 and 2. The other nodes are down.
fn with_three_committed() -> Cluster {
    let mut cluster = Cluster::new(3, 1, |_| ());
    let disk = &mut cluster.members.get_mut(&id(2)).expect("node 2").disk;
    disk.hard_state = HardState { term: 2, vote: None };
    disk.entries = vec![entry(1, 1), entry(2, 1), entry(3, 2)];
    cluster.start(id(2));
    send(&mut cluster, 1, 2, append(&entry(3, 2), Vec::new(), 3));
    let raft = cluster.raft(id(2)).expect("it is up");
    assert_eq!((raft.commit(), raft.conflict()), (3, None));
    cluster
}

/// Node 2's report on node 3, which leads in term 3 and has lost the second entry.
fn conflict() -> Conflict {
    Conflict { index: 2, committed: 1, found: 3, leader: ReplicaId::founder(id(3)), term: 3 }
}

#[test]
fn a_leader_without_a_committed_entry_is_noticed_and_changes_nothing() {
    let mut cluster = with_three_committed();
    send(&mut cluster, 3, 3, append(&entry(1, 1), vec![entry(2, 3)], 1));
    let raft = cluster.raft(id(2)).expect("it is up");
    assert_eq!(raft.conflict(), Some(&conflict()));
    assert_eq!((raft.term_at(2), raft.last_index(), raft.commit()), (Some(1), 3, 3));
    assert!(conflict().to_string().starts_with("entry 2 was committed in term 1, but node3"), "{}", conflict());
}

#[test]
fn a_snapshot_without_a_committed_entry_is_noticed_too() {
    let mut cluster = with_three_committed();
    let meta = SnapshotMeta { index: 2, term: 3, ..SnapshotMeta::default() };
    send(&mut cluster, 3, 3, Body::Piece { number: 1, offset: 0, data: Bytes::new(), end: Some(meta) });
    assert_eq!(cluster.raft(id(2)).expect("it is up").conflict(), Some(&conflict()));
}

/// Lets node 1 lead, and gives it a lease.
fn led_by_node_1(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes, 1, |_| ());
    (1..=nodes).for_each(|number| cluster.start(id(number)));
    cluster.now_us += 1_300_000;
    cluster.input(id(1), |raft, now| raft.tick(now));
    cluster.settle();
    heartbeat(&mut cluster);
    assert_eq!(cluster.raft(id(1)).expect("it is up").role(), Role::Leader);
    cluster
}

fn heartbeat(cluster: &mut Cluster) {
    cluster.now_us += 100_000;
    cluster.input(id(1), |raft, now| raft.tick(now));
    cluster.settle();
}

#[test]
fn a_follower_that_comes_back_with_less_than_it_confirmed_is_noticed() {
    let mut cluster = led_by_node_1(3);
    for _ in 0..3 {
        cluster.input(id(1), |raft, now| raft.propose(now, Bytes::from_static(b"x")).expect("it leads"));
    }
    cluster.settle();
    let lost = |cluster: &Cluster| -> Vec<NodeId> {
        let followers = cluster.raft(id(1)).expect("it is up").followers();
        followers.into_iter().filter(|it| it.lost).map(|it| it.replica.node).collect()
    };
    for number in [2, 3] {
        cluster.crash(id(number), usize::MAX);
    }
    cluster.members.get_mut(&id(3)).expect("node 3").disk.entries.truncate(2);
    for number in [2, 3] {
        cluster.start(id(number));
    }
    heartbeat(&mut cluster);
    heartbeat(&mut cluster);
    assert_eq!(lost(&cluster), [id(3)], "node 2 has everything");
}

#[test]
fn the_last_voter_restarts_and_waits_for_the_lease_of_the_leader_that_left() {
    let mut cluster = led_by_node_1(2);
    let alone = [ReplicaId::founder(id(2))];
    let changed = cluster.input(id(1), |raft, now| raft.change_membership(now, alone.into(), [].into()));
    changed.expect("node 1 is up").expect("nothing is in the way");
    // The joint membership, its confirmation, and the last membership. Node 2's answer to that is lost.
    (0..3).for_each(|_| assert!(cluster.deliver(|_| true) > 0));
    cluster.flights.clear();
    cluster.crash(id(2), usize::MAX);
    cluster.start(id(2));
    let voters = cluster.raft(id(2)).expect("it is up").membership().all_voters();
    assert_eq!(voters.into_iter().collect::<Vec<_>>(), alone);
    let lease_until_us = cluster.raft(id(1)).and_then(|raft| raft.lease_until_us()).expect("node 1 has a lease");
    assert!(lease_until_us > cluster.now_us);
    for _ in 0..200 {
        cluster.input(id(2), |raft, now| raft.tick(now));
        if cluster.raft(id(2)).is_some_and(|raft| raft.role() == Role::Leader) {
            assert!(cluster.now_us >= lease_until_us, "two leaders at {} us", cluster.now_us);
            return;
        }
        cluster.now_us += 10_000;
    }
    panic!("the last voter does not lead within two seconds");
}
