//! A follower that gets a snapshot in pieces, while the leader goes on.

use std::collections::BTreeSet;

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId, ReplicaId};

use super::cluster::{Cluster, Flight};
use crate::{Body, Config, ENTRY_OVERHEAD_BYTES};

fn id(number: usize) -> NodeId {
    NodeId::numbered(number)
}

fn beat(cluster: &mut Cluster) {
    cluster.now_us += 100_000;
    cluster.input(id(1), |raft, now| raft.tick(now));
}

fn propose(cluster: &mut Cluster) -> Index {
    let proposed = cluster.input(id(1), |raft, now| raft.propose(now, Bytes::from_static(b"0123456789")));
    proposed.expect("it is up").expect("it leads")
}

fn applied(cluster: &Cluster, number: usize) -> Index {
    cluster.raft(id(number)).expect("it is up").applied()
}

/// Node 1 leads, and node 3 lacks entries that its log no longer has.
fn with_a_follower_behind() -> Cluster {
    with_followers_behind(3, &[3])
}

fn with_followers_behind(nodes: usize, behind: &[usize]) -> Cluster {
    with_settings(nodes, behind, |_| {})
}

fn with_settings(nodes: usize, behind: &[usize], configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::new(nodes, 1, |config| {
        config.snapshot_chunk_bytes = 50;
        configure(config);
    });
    (1..=nodes).for_each(|number| cluster.start(id(number)));
    cluster.now_us += 1_300_000;
    beat(&mut cluster);
    cluster.settle();
    behind.iter().for_each(|number| cluster.crash(id(*number), 0));
    let last = (0..40).map(|_| propose(&mut cluster)).last().expect("some");
    cluster.settle();
    cluster.compact(id(1), last);
    behind.iter().for_each(|number| cluster.start(id(*number)));
    beat(&mut cluster);
    cluster
}

fn is_piece(flight: &Flight) -> bool {
    matches!(flight.message.body, Body::Piece { .. })
}

#[test]
fn the_log_is_compacted_until_the_last_piece_is_read() {
    let mut cluster = with_a_follower_behind();
    let mut pieces = 0;
    while applied(&cluster, 3) < 40 {
        pieces += cluster.flights.iter().filter(|flight| is_piece(flight)).count();
        cluster.deliver(|_| true);
        let is_read =
            cluster.flights.iter().any(|flight| matches!(flight.message.body, Body::Piece { end: Some(_), .. }));
        if pieces < 6 && !is_read {
            let last = propose(&mut cluster);
            cluster.deliver(|flight| !is_piece(flight));
            cluster.deliver(|flight| !is_piece(flight));
            let commit = cluster.raft(id(1)).expect("it is up").commit();
            assert_eq!(commit, last);
            assert_eq!(cluster.compact(id(1), commit).expect("it is up").index, commit);
        }
        beat(&mut cluster);
    }
    assert!(pieces > 8, "only {pieces} pieces");
    let last = propose(&mut cluster);
    cluster.settle();
    assert_eq!((cluster.safety.restored_count(), cluster.raft(id(3)).expect("it is up").commit()), (1, last));
}

/// The leader gets `per_step` new entries for each two that the follower takes after its snapshot. It may hold 100 for
/// it. Returns the most entries that its log held after a compaction, and how many snapshots the follower installed.
fn follow_at_two_entries_a_step(per_step: usize, disk_hangs: bool) -> (Index, u64) {
    let mut cluster = with_settings(3, &[3], |config| {
        (config.in_flight_max, config.append_bytes_max) = (2, 1);
        config.held_bytes_max = 100 * (10 + ENTRY_OVERHEAD_BYTES);
    });
    while !cluster.flights.iter().any(|flight| matches!(flight.message.body, Body::Piece { end: Some(_), .. })) {
        cluster.deliver(|_| true);
        beat(&mut cluster);
    }
    cluster.disks_are_instant = !disk_hangs;
    let mut held_max = 0;
    for step in 0..40 {
        // The first of these entries arrive while the follower installs the snapshot.
        for _ in 0..if step == 0 { 60 } else { per_step } {
            propose(&mut cluster);
        }
        while cluster.deliver(|flight| flight.from != id(3) && flight.to != id(3)) > 0 {
            (1..=2).for_each(|number| cluster.sync(id(number), usize::MAX));
        }
        let commit = cluster.raft(id(1)).expect("it is up").commit();
        held_max = held_max.max(commit - cluster.compact(id(1), commit).expect("it is up").index);
        beat(&mut cluster);
        cluster.deliver(|flight| flight.to == id(3));
        cluster.deliver(|flight| flight.from == id(3));
    }
    cluster.disks_are_instant = true;
    cluster.settle();
    pass(&mut cluster, 30);
    assert_eq!(applied(&cluster, 3), applied(&cluster, 1));
    (held_max, cluster.safety.restored_count())
}

#[test]
fn the_log_is_kept_for_a_follower_that_catches_up_after_its_snapshot() {
    let (_, snapshots) = follow_at_two_entries_a_step(1, false);
    assert_eq!(snapshots, 1);
}

#[test]
fn the_log_is_not_kept_for_a_follower_that_falls_ever_further_behind() {
    for disk_hangs in [false, true] {
        let (held_max, _) = follow_at_two_entries_a_step(6, disk_hangs);
        assert!((60..=100).contains(&held_max), "the log held {held_max} entries");
    }
}

#[test]
fn a_lost_piece_is_sent_again_and_a_restart_begins_again() {
    let mut cluster = with_a_follower_behind();
    for round in 0..200 {
        beat(&mut cluster);
        if round % 3 == 0 {
            cluster.flights.retain(|flight| !is_piece(flight));
        }
        if round == 20 {
            cluster.crash(id(3), 0);
            cluster.start(id(3));
        }
        cluster.deliver(|_| true);
    }
    cluster.settle();
    assert_eq!(applied(&cluster, 3), applied(&cluster, 1));
}

#[test]
fn a_late_first_piece_does_not_stall_a_follower_that_has_discarded_the_others() {
    let mut cluster = with_a_follower_behind();
    let mut pieces = Vec::new();
    while pieces.len() < 3 {
        pieces.extend(cluster.flights.iter().filter(|flight| is_piece(flight)).cloned());
        cluster.deliver(|_| true);
        beat(&mut cluster);
    }
    assert!(matches!(pieces[0].message.body, Body::Piece { offset: 0, .. }));
    assert!(matches!(pieces[2].message.body, Body::Piece { offset: 100.., end: None, .. }));
    cluster.crash(id(3), 0);
    cluster.start(id(3));
    cluster.arrive(pieces.swap_remove(0));
    for _ in 0..200 {
        beat(&mut cluster);
        cluster.deliver(|_| true);
    }
    assert_eq!(applied(&cluster, 3), applied(&cluster, 1));
}

/// Lets so many seconds pass. Returns how many snapshots have begun.
fn pass(cluster: &mut Cluster, seconds: u64) -> usize {
    let mut numbers = BTreeSet::new();
    for _ in 0..10 * seconds {
        beat(cluster);
        while !cluster.flights.is_empty() {
            numbers.extend(cluster.flights.iter().filter_map(|flight| match flight.message.body {
                Body::Piece { number, .. } => Some(number),
                _ => None,
            }));
            cluster.deliver(|_| true);
        }
    }
    numbers.len()
}

#[test]
fn a_follower_that_takes_no_piece_loses_its_turn_and_gets_another() {
    for (says_so, seconds) in [(true, 1), (false, 11)] {
        let mut cluster = with_followers_behind(5, &[4, 5]);
        cluster.full.insert(id(4), says_so);
        pass(&mut cluster, seconds);
        assert!(applied(&cluster, 4) < 40 && applied(&cluster, 5) >= 40, "it says so: {says_so}");
        cluster.full.clear();
        pass(&mut cluster, 30);
        assert_eq!(applied(&cluster, 4), applied(&cluster, 1));
    }
}

#[test]
fn a_full_follower_is_tried_ever_less_often_until_the_state_shrinks() {
    let mut cluster = with_a_follower_behind();
    cluster.full.insert(id(3), true);
    cluster.input(id(1), |raft, _| raft.set_state_bytes(1_000));
    assert_eq!(pass(&mut cluster, 30), 4, "at once, and after 1, 5 and 20 s more");
    cluster.full.clear();
    cluster.input(id(1), |raft, _| raft.set_state_bytes(900));
    assert_eq!(pass(&mut cluster, 1), 0);
    cluster.input(id(1), |raft, _| raft.set_state_bytes(400));
    assert_eq!((pass(&mut cluster, 1), applied(&cluster, 3)), (1, applied(&cluster, 1)));
}

#[test]
fn a_snapshot_goes_on_from_its_offset_after_a_silence_of_less_than_a_minute() {
    let progress = |cluster: &Cluster| cluster.raft(id(1)).expect("it is up").snapshot_progress();
    for (silent_seconds, kept) in [(30, Some((id(3), 100))), (61, None)] {
        let mut cluster = with_a_follower_behind();
        while progress(&cluster) != Some((id(3), 100)) {
            cluster.deliver(|_| true);
            beat(&mut cluster);
        }
        for _ in 0..10 * silent_seconds {
            beat(&mut cluster);
            cluster.flights.retain(|flight| flight.to != id(3));
            cluster.deliver(|_| true);
        }
        assert_eq!(progress(&cluster), kept);
        assert_eq!((pass(&mut cluster, 2), applied(&cluster, 3)), (1, applied(&cluster, 1)));
    }
}

fn change(cluster: &mut Cluster, voters: &[usize], learners: &[usize]) {
    for number in 1..=3 {
        cluster.input(id(number), |raft, _| raft.set_empty_state(Bytes::new()));
    }
    let ids = |numbers: &[usize]| numbers.iter().map(|number| ReplicaId::founder(id(*number))).collect();
    cluster.input(id(1), |raft, now| raft.change_membership(now, ids(voters), ids(learners))).unwrap().unwrap();
}

#[test]
fn a_replica_that_has_discarded_its_state_returns_by_a_snapshot_although_the_log_reaches_it() {
    let mut cluster = with_followers_behind(3, &[]);
    assert!(!cluster.raft(id(3)).unwrap().can_discard_state());
    change(&mut cluster, &[1, 2], &[]);
    pass(&mut cluster, 1);
    let position = |cluster: &Cluster| cluster.raft(id(3)).map(|raft| (raft.term(), raft.vote(), raft.last_index()));
    let before = position(&cluster);
    cluster.input(id(3), |raft, _| raft.discard_state());
    assert_eq!((pass(&mut cluster, 1), position(&cluster)), (0, before));

    change(&mut cluster, &[1, 2], &[3]);
    assert_eq!((pass(&mut cluster, 2), applied(&cluster, 3)), (1, applied(&cluster, 1)));
}

#[test]
fn a_learner_that_is_removed_gets_no_further_snapshot() {
    let mut cluster = with_a_follower_behind();
    cluster.full.insert(id(3), true);
    change(&mut cluster, &[1, 2], &[3]);
    assert!(pass(&mut cluster, 2) > 0);
    change(&mut cluster, &[1, 2], &[]);
    assert_eq!(pass(&mut cluster, 30), 0);
    assert!(!cluster.raft(id(3)).unwrap().membership().contains(ReplicaId::founder(id(3))), "it knows of its removal");
}

#[test]
fn a_probe_ends_a_snapshot_that_the_follower_does_not_need() {
    let mut cluster = with_followers_behind(3, &[]);
    let last = propose(&mut cluster);
    // Node 3 stores the entry, but the leader never hears of that.
    for _ in 0..30 {
        cluster.flights.retain(|flight| flight.from != id(3));
        cluster.deliver(|_| true);
        beat(&mut cluster);
    }
    cluster.crash(id(3), 0);
    cluster.flights.clear();
    cluster.compact(id(1), last);
    cluster.start(id(3));
    cluster.full.insert(id(3), false);
    pass(&mut cluster, 1);
    assert!(cluster.raft(id(1)).unwrap().sends_pieces());
    cluster.input(id(1), |raft, now| raft.probe_snapshot_receiver(now));
    pass(&mut cluster, 1);
    assert_eq!((cluster.raft(id(1)).unwrap().sends_pieces(), applied(&cluster, 3)), (false, last));
}

#[test]
fn a_busy_disk_does_not_pass_for_a_slow_link() {
    const MESSAGE_BYTES_MAX: usize = 128 * 1024;
    let mut cluster = Cluster::new(3, 1, |config| config.snapshot_chunk_bytes = MESSAGE_BYTES_MAX);
    (1..=3).for_each(|number| cluster.start(id(number)));
    cluster.now_us += 1_300_000;
    beat(&mut cluster);
    cluster.settle();
    cluster.crash(id(3), 0);
    for _ in 0..40 {
        cluster.input(id(1), |raft, now| raft.propose(now, vec![0; 16 * 1024].into())).unwrap().unwrap();
        cluster.settle();
    }
    let last = applied(&cluster, 1);
    cluster.compact(id(1), last);
    cluster.start(id(3));

    let is_confirmation = |flight: &Flight| matches!(flight.message.body, Body::PieceReply { .. });
    let mut largest = 0;
    for beats in 0..300 {
        // The disk is idle at first. Then other groups' checkpoints leave it a moment once a second.
        let is_disk_free = largest == 0 || beats % 10 == 0;
        beat(&mut cluster);
        for _ in 0..2 {
            let sizes = cluster.flights.iter().map(|flight| match &flight.message.body {
                Body::Piece { data, .. } => data.len(),
                _ => 0,
            });
            largest = sizes.fold(largest, usize::max);
            cluster.deliver(|flight| is_disk_free || !is_confirmation(flight));
        }
    }
    assert_eq!((largest, applied(&cluster, 3)), (MESSAGE_BYTES_MAX, last));
}

#[test]
fn reads_do_not_repeat_a_piece_that_waits_for_the_disk() {
    let mut cluster = with_a_follower_behind();
    let is_confirmation = |flight: &Flight| matches!(flight.message.body, Body::PieceReply { .. });
    let mut pieces = 0;
    for ticket in 0..100 {
        cluster.read(id(1), ticket).unwrap().unwrap();
        for _ in 0..2 {
            pieces += cluster.flights.iter().filter(|flight| is_piece(flight)).count();
            cluster.deliver(|flight| !is_confirmation(flight));
        }
    }
    assert_eq!(pieces, 1);
}
