//! A follower that needs a snapshot of a state that is too large for one.

use bytes::Bytes;
use trine_base::ids::{Index, NodeId};

use super::cluster::Cluster;

fn id(number: usize) -> NodeId {
    NodeId::numbered(number)
}

/// Lets the leader, node 1, send its next heartbeat, and everybody answer.
fn beat(cluster: &mut Cluster) {
    cluster.now_us += 100_000;
    cluster.input(id(1), |raft, now| raft.tick(now));
    cluster.settle();
}

/// Proposes a command. Returns its index.
fn propose(cluster: &mut Cluster) -> Index {
    let proposed = cluster.input(id(1), |raft, now| raft.propose(now, Bytes::from_static(b"x")));
    cluster.settle();
    proposed.expect("it is up").expect("it leads")
}

/// How often the leader has asked for a snapshot.
fn requests(cluster: &Cluster) -> usize {
    let trace = cluster.trace.as_ref().expect("it is recorded");
    trace.iter().filter(|line| line.ends_with("wants a snapshot")).count()
}

#[test]
fn the_log_is_compacted_and_the_snapshot_asked_for_again_later() {
    let mut cluster = Cluster::new(3, 1, |_| ());
    cluster.snapshots_are_instant = false;
    cluster.trace = Some(Vec::new());
    (1..=3).for_each(|number| cluster.start(id(number)));
    cluster.now_us += 1_300_000;
    beat(&mut cluster);
    cluster.crash(id(3), 0);
    let first = propose(&mut cluster);
    cluster.compact(id(1), first);
    cluster.start(id(3));
    beat(&mut cluster);
    assert_eq!(requests(&cluster), 1);
    cluster.input(id(1), |raft, now| raft.withhold_snapshot(now));
    for _ in 0..500 {
        beat(&mut cluster);
        let last = propose(&mut cluster);
        let base = cluster.compact(id(1), last).expect("it is up");
        assert_eq!(base.index, last, "nothing is kept for a follower that gets no snapshot");
    }
    assert_eq!(requests(&cluster), 1, "too early to try again");
    (0..120).for_each(|_| beat(&mut cluster));
    assert_eq!(requests(&cluster), 2);
    cluster.provide(id(1));
    cluster.settle();
    let applied = |number| cluster.raft(id(number)).expect("it is up").applied();
    assert_eq!(applied(3), applied(1));
}
