//! A follower that is away while the leader compacts its log.

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId};

use super::cluster::Cluster;
use crate::{Body, ENTRY_OVERHEAD_BYTES};

const ENTRY_BYTES: usize = 10 + ENTRY_OVERHEAD_BYTES;

fn id(number: usize) -> NodeId {
    NodeId::numbered(number)
}

/// Node 1 leads, and may keep so many entries for a follower.
fn keeping(entries: usize) -> Cluster {
    let mut cluster = Cluster::new(3, 1, |config| config.archive_bytes_min = Some(entries * ENTRY_BYTES));
    (1..=3).for_each(|number| cluster.start(id(number)));
    cluster.now_us += 1_300_000;
    beat(&mut cluster, 1);
    cluster.settle();
    cluster
}

fn beat(cluster: &mut Cluster, leader: usize) {
    cluster.now_us += 100_000;
    cluster.input(id(leader), |raft, now| raft.tick(now));
}

fn propose(cluster: &mut Cluster, leader: usize, data: Bytes) -> Index {
    cluster.input(id(leader), |raft, now| raft.propose(now, data)).expect("it is up").expect("it leads")
}

/// Commits and compacts twenty entries in two seconds, so that a follower that is down counts as silent.
fn go_on(cluster: &mut Cluster, leader: usize) {
    let mut last = 0;
    for _ in 0..20 {
        last = propose(cluster, leader, Bytes::from_static(b"0123456789"));
        beat(cluster, leader);
        cluster.settle();
    }
    cluster.compact(id(leader), last);
}

/// Starts a node, and runs until it has caught up. Returns whether that took a snapshot.
fn needs_snapshot(cluster: &mut Cluster, leader: usize, follower: usize) -> bool {
    cluster.start(id(follower));
    let mut has_seen_piece = false;
    for _ in 0..20 {
        beat(cluster, leader);
        while !cluster.flights.is_empty() {
            has_seen_piece |= cluster.flights.iter().any(|flight| matches!(flight.message.body, Body::Piece { .. }));
            cluster.deliver(|_| true);
        }
    }
    assert_eq!(cluster.members[&id(follower)].state.data, cluster.members[&id(leader)].state.data);
    assert_eq!(cluster.members[&id(leader)].archive, [], "the archive is discarded");
    has_seen_piece
}

#[test]
fn an_absent_follower_gets_what_it_has_missed_while_that_is_less_than_the_state() {
    for (kept_entries, state_bytes, expected) in [(100, 0, false), (50, 0, true), (50, 100 * ENTRY_BYTES, false)] {
        let mut cluster = keeping(kept_entries);
        cluster.input(id(1), |raft, _| raft.set_state_bytes(state_bytes as u64));
        cluster.crash(id(3), 0);
        (0..3).for_each(|_| go_on(&mut cluster, 1));
        assert_eq!(needs_snapshot(&mut cluster, 1, 3), expected, "{kept_entries} entries, {state_bytes} bytes");
    }
}

#[test]
fn a_deposed_leader_gets_what_it_has_missed_in_place_of_its_uncommitted_entries() {
    let mut cluster = keeping(100);
    go_on(&mut cluster, 1);
    (0..5).for_each(|_| _ = propose(&mut cluster, 1, Bytes::from_static(b"lost")));
    cluster.flights.clear();
    cluster.crash(id(1), 0);
    cluster.now_us += 1_300_000;
    beat(&mut cluster, 2);
    cluster.settle();
    (0..3).for_each(|_| go_on(&mut cluster, 2));
    assert!(!needs_snapshot(&mut cluster, 2, 1));
}

#[test]
fn a_leader_that_is_short_of_space_gives_its_archive_up() {
    let mut cluster = keeping(100);
    cluster.crash(id(3), 0);
    go_on(&mut cluster, 1);
    assert!(!cluster.members[&id(1)].archive.is_empty());
    cluster.input(id(1), |raft, _| raft.set_short_of_space(true));
    assert_eq!(cluster.members[&id(1)].archive, []);
    go_on(&mut cluster, 1);
    assert!(needs_snapshot(&mut cluster, 1, 3));
}

#[test]
fn a_backlog_is_not_sent_all_at_once() {
    let mut cluster = keeping(0);
    cluster.crash(id(3), 0);
    for _ in 0..40 {
        propose(&mut cluster, 1, vec![b'x'; 100_000].into());
        beat(&mut cluster, 1);
        cluster.settle();
    }
    cluster.start(id(3));
    beat(&mut cluster, 1);
    while !cluster.flights.is_empty() {
        let entries_in = |body: &Body| if let Body::Append { entries, .. } = body { entries.len() } else { 0 };
        let in_flight: usize = cluster.flights.iter().map(|flight| entries_in(&flight.message.body)).sum();
        assert!(in_flight <= 3, "{in_flight} entries of 100 kB are in flight");
        cluster.deliver(|_| true);
    }
    assert_eq!(cluster.raft(id(3)).expect("it is up").last_index(), 41);
}
