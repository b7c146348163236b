//! When a new leader counts the excess of its wall clock as time in which every replica was down.

use bytes::Bytes;
use trine_primitives::ids::NodeId;

use super::cluster::Cluster;

const HOUR_MS: u64 = 3_600_000;

fn id(number: usize) -> NodeId {
    NodeId::numbered(number)
}

/// Lets so many tenths of a second pass.
fn pass(cluster: &mut Cluster, tenths: u64) {
    for _ in 0..tenths {
        cluster.now_us += 100_000;
        for node in cluster.ids() {
            cluster.input(node, |raft, now| raft.tick(now));
        }
        cluster.settle();
    }
}

/// Node 1 leads.
fn running() -> Cluster {
    let mut cluster = Cluster::new(3, 1, |_| {});
    (1..=3).for_each(|number| cluster.start(id(number)));
    elect_the_first(&mut cluster);
    pass(&mut cluster, 100);
    cluster
}

fn elect_the_first(cluster: &mut Cluster) {
    cluster.now_us += 1_300_000;
    cluster.input(id(1), |raft, now| raft.tick(now));
    cluster.settle();
}

fn restart_an_hour_ahead(cluster: &mut Cluster, number: usize) {
    cluster.crash(id(number), 0);
    cluster.members.get_mut(&id(number)).expect("a member").wall_ahead_ms += HOUR_MS as i64;
    cluster.start(id(number));
}

/// Node 3 takes over and leads until its wall clock has settled. Returns the whole hours of elapsed time since the start.
fn hours_after_a_handover(cluster: &mut Cluster) -> u64 {
    cluster.input(id(1), |raft, now| raft.transfer_to(now, id(3)));
    pass(cluster, 50);
    let index = cluster.input(id(3), |raft, now| raft.propose(now, Bytes::from_static(b"x")));
    let index = index.expect("it is up").expect("it leads");
    let raft = cluster.raft(id(3)).expect("it is up");
    let elapsed_ms = |index| raft.entry(index).expect("nothing is compacted").elapsed_ms;
    (elapsed_ms(index) - elapsed_ms(1)) / HOUR_MS
}

#[test]
fn a_node_that_has_just_restarted_beside_a_running_leader_counts_no_outage() {
    let mut cluster = running();
    restart_an_hour_ahead(&mut cluster, 3);
    pass(&mut cluster, 3);
    assert_eq!(hours_after_a_handover(&mut cluster), 0);
}

#[test]
fn an_outage_that_the_first_leader_has_not_logged_is_counted_by_the_second() {
    // The first leader has not counted it yet, or it has and no entry says so.
    for tenths in [3, 40] {
        let mut cluster = running();
        (1..=3).for_each(|number| restart_an_hour_ahead(&mut cluster, number));
        elect_the_first(&mut cluster);
        pass(&mut cluster, tenths);
        assert_eq!(hours_after_a_handover(&mut cluster), 1, "after {tenths} tenths");
    }
}
