//! A replica that was removed from the group while it was down.

use trine_primitives::ids::{NodeId, ReplicaId};

use super::cluster::Cluster;
use crate::Role;

fn id(number: usize) -> NodeId {
    NodeId::numbered(number)
}

/// Lets time pass until `done` holds. Returns false if it does not within ten seconds.
fn pass(cluster: &mut Cluster, done: impl Fn(&Cluster) -> bool) -> bool {
    for _ in 0..1_000 {
        if done(cluster) {
            return true;
        }
        cluster.now_us += 10_000;
        for id in cluster.ids() {
            cluster.input(id, |raft, now| raft.tick(now));
        }
        cluster.settle();
    }
    false
}

fn leads(cluster: &Cluster, number: usize) -> bool {
    cluster.raft(id(number)).is_some_and(|raft| raft.role() == Role::Leader && raft.committed_in_term())
}

fn knows(cluster: &Cluster) -> bool {
    cluster.raft(id(1)).is_some_and(|raft| !raft.membership().contains(ReplicaId::founder(id(1))))
}

/// Starts with nodes 1, 2 and 3. While node 1 is down, nodes 4 and 5 replace nodes 1 and 3, and
/// node 4 becomes leader. Node 1 then restarts with its old log.
fn removed_while_down() -> Cluster {
    let mut cluster = Cluster::new(5, 1, |config| {
        config.voters.truncate(3);
        config.preferred_leader = Some(id(2));
    });
    (1..=5).for_each(|number| cluster.start(id(number)));
    assert!(pass(&mut cluster, |cluster| leads(cluster, 2)));
    cluster.crash(id(1), usize::MAX);
    for voters in [[2, 3, 4], [2, 4, 5]] {
        let wanted = voters.map(|number| ReplicaId::founder(id(number)));
        let changed = cluster.input(id(2), |raft, now| raft.change_membership(now, wanted.into(), [].into()));
        changed.expect("node 2 is up").expect("nothing is in the way");
        let over = |cluster: &Cluster| cluster.raft(id(2)).is_some_and(|raft| !raft.change_in_progress());
        assert!(pass(&mut cluster, over));
    }
    cluster.input(id(2), |raft, now| raft.transfer_to(now, id(4)));
    assert!(pass(&mut cluster, |cluster| leads(cluster, 4)));
    cluster.start(id(1));
    cluster
}

#[test]
fn a_removed_replica_learns_of_its_removal_from_extra_peers() {
    let mut cluster = removed_while_down();
    let all = (1..=5).map(|number| ReplicaId::founder(id(number))).collect();
    cluster.input(id(1), |raft, _| raft.set_extra_peers(all));
    assert!(pass(&mut cluster, knows), "{:?}", cluster.raft(id(1)).map(|raft| raft.membership().clone()));
}

#[test]
fn a_removed_replica_learns_nothing_without_extra_peers() {
    let mut cluster = removed_while_down();
    assert!(!pass(&mut cluster, knows), "otherwise the previous test proves nothing");
    assert!(leads(&cluster, 4), "the leader was not disturbed");
}
