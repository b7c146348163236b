//! A leader whose messages queue up on their way, although none is lost.

use std::collections::VecDeque;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;

use super::cluster::Cluster;
use crate::Role;

const TICK_US: u64 = 10_000;
/// How long the leader's link is fast. From then on its delay grows, slowly enough that no follower campaigns.
const FAST_FOR_US: u64 = 5_000_000;

/// Whether the first leader still leads some seconds after the delay of its messages has grown to this.
fn keeps_the_lead(final_delay_us: u64) -> bool {
    let leader = NodeId::numbered(1);
    let mut cluster = Cluster::new(3, 1, |config| config.preferred_leader = Some(leader));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    let leads = |cluster: &Cluster| cluster.raft(leader).is_some_and(|raft| raft.role() == Role::Leader);
    let mut queue = VecDeque::new();
    for elapsed_us in (0..2 * FAST_FOR_US).step_by(TICK_US as usize) {
        assert!(elapsed_us != FAST_FOR_US || leads(&cluster), "the preferred node leads while it is fast");
        let delay_us = elapsed_us.saturating_sub(FAST_FOR_US).min(final_delay_us);
        cluster.now_us += TICK_US;
        let now_us = cluster.now_us;
        for id in cluster.ids() {
            cluster.input(id, |raft, now| raft.tick(now));
        }
        for flight in std::mem::take(&mut cluster.flights) {
            match flight.from == leader {
                true => queue.push_back((now_us + delay_us, flight)),
                false => cluster.arrive(flight),
            }
        }
        let arrived = queue.iter().take_while(|(due_us, _)| *due_us <= now_us).count();
        queue.drain(..arrived).for_each(|(_, flight)| cluster.arrive(flight));
    }
    leads(&cluster)
}

#[test]
fn a_leader_steps_down_if_its_round_trips_outlast_its_lease() {
    assert!(keeps_the_lead(300_000));
    assert!(!keeps_the_lead(700_000));
    assert!(bugs::with(Bug::CongestedLeaderStays, || keeps_the_lead(700_000)), "nothing else makes it step down");
}
