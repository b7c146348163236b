//! A leader's status must not say that a change of members is done before it is committed.

use trine_protocol::cluster::{NodeStanding, Role};

use super::*;

/// Gives the replica a list that has a second node, as a learner.
fn add_learner(alone: &mut Alone) {
    let learner = NodeId::numbered(2);
    let mut roster = roster::testing::of(&[NodeId::numbered(1), learner]);
    roster.version = 1_000;
    roster.nodes.get_mut(&learner).unwrap().standing = NodeStanding::Learner;
    alone.handle(Input::Roster(Box::new(roster)));
}

/// Ticks while the disk hangs, and then lets the disk finish.
fn assert_pending_until_committed(alone: &mut Alone) {
    for tick in 0..3 {
        alone.wait();
        let status = alone.replica.status(alone.now);
        assert_eq!(status.role, Role::Leader);
        assert_ne!(status.change, "", "at tick {tick}");
    }
    for persisted in alone.hanging.take().unwrap() {
        alone.handle(persisted);
    }
    (0..3).for_each(|_| alone.wait());
    let status = alone.replica.status(alone.now);
    assert_eq!((status.change.as_str(), status.learners.len()), ("", 1));
}

#[test]
fn a_change_is_pending_in_the_tick_that_proposes_it() {
    let mut alone = Alone::new();
    alone.hanging = Some(Vec::new());
    add_learner(&mut alone);
    assert_pending_until_committed(&mut alone);
}

#[test]
fn a_change_is_pending_under_a_leader_that_has_committed_nothing_yet() {
    let mut alone = Alone::starting(Timing::default(), Recovered::default(), 0);
    alone.hanging = Some(Vec::new());
    // The disk finishes one write at a time, so the first entry of the term is still unwritten after the election.
    while alone.replica.status(alone.now).role != Role::Leader {
        match alone.hanging.as_mut().unwrap().pop() {
            Some(persisted) => alone.handle(persisted),
            None => alone.wait(),
        }
    }
    assert!(!alone.replica.group.is_settled());
    add_learner(&mut alone);
    assert_pending_until_committed(&mut alone);
}
