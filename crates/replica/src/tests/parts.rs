//! Each part alone, with a group and a step but no replica: what it does, and what it hands off.

use trine_primitives::ledger::Payer;
use trine_primitives::sequence::Sequences;
use trine_protocol::cache::WatchKey;
use trine_protocol::cluster::OpenSession;

use super::*;
use crate::answer::WithoutBodies;
use crate::asker::Asker;
use crate::bodies::Bodies;
use crate::cache_node::CacheNode;
use crate::cache_node::operations::Caller;
use crate::durability::Durability;
use crate::group::Group;
use crate::handoff::{Handoff, ToBodies, ToLeader, ToRequests};
use crate::health::Health;
use crate::leader::role::{Role, RoleChange, Standby};
use crate::membership::Membership;
use crate::requests::Requests;

/// A group of one node that has no leader yet, and a step some seconds later.
fn new_group() -> (Group, Step) {
    let node = NodeId::numbered(1);
    let start = Now { mono_us: 1_000_000, wall_ms: 0 };
    let group = Group::restore(setup(node, vec![node]), Recovered::default(), &mut std::iter::empty(), start).unwrap();
    (group, new_step(Now { mono_us: 5_000_000, ..start }))
}

/// Lets the node win its election, and applies the first entries of its term.
fn elect(group: &mut Group, now: Now) {
    group.tick(now, true);
    let mut has_begun = false;
    while let Some(ready) = group.raft.ready_if_any(now, &mut 0) {
        if let Some(persist) = ready.persist {
            group.raft.persisted(now, persist.sequence);
        }
        for entry in ready.committed {
            group.apply(&entry, Command::read(&entry, u32::MAX).unwrap().as_ref());
        }
        if group.leads() && !std::mem::replace(&mut has_begun, true) {
            crate::membership::begin_term(group, now);
        }
    }
    assert!(group.leads() && group.is_settled());
}

fn handoffs(step: &mut Step) -> Vec<Handoff> {
    std::iter::from_fn(|| step.handoffs.take_next()).collect()
}

fn open_session() -> Request {
    OpenSession { group: 0, timeout_ms: 0 }.into()
}

#[test]
fn all_that_follows_from_a_handoff_comes_before_the_next_one() {
    let (_, mut step) = new_group();
    step.hand_off(ToRequests::Probe { id: 1 });
    step.hand_off(ToRequests::Probe { id: 4 });
    step.send(NodeId::numbered(2), GroupMessage::Probe(5));
    let mut order = Vec::new();
    while let Some(handoff) = step.handoffs.take_next() {
        let id = match handoff {
            Handoff::Requests(ToRequests::Probe { id }) => id,
            Handoff::Send(..) => 5,
            other => panic!("{other:?}"),
        };
        order.push(id);
        if id == 1 {
            step.hand_off(ToRequests::Probe { id: 2 });
            step.hand_off(ToRequests::Probe { id: 3 });
        }
    }
    assert_eq!(order, [1, 2, 3, 4, 5]);
}

#[test]
fn requests_go_to_the_leader_and_get_one_reply_however_often_it_answers() {
    let (mut group, mut step) = new_group();
    elect(&mut group, step.now);
    let mut requests = Requests::new(0);
    let asker = Asker {
        client: RequestId(7),
        session: None,
        deadline_us: u64::MAX,
        payer: Payer::default(),
        connection: 1,
        ticket: None,
    };
    requests.ask_leader(&group, &mut step, asker, open_session()).unwrap();
    let [Handoff::Leader(ToLeader::Forward(forward))] = &handoffs(&mut step)[..] else { panic!("no forward") };
    let opened = Ok(Response::OpenSession(SessionOpened { session: 3, timeout_ms: 1 }));
    requests.answered(&group, &mut step, forward.id, opened.clone());
    requests.answered(&group, &mut step, forward.id, opened.clone());
    assert_eq!(step.effects.reply, [(RequestId(7), opened)]);
    requests.check_invariants(None);
}

#[test]
fn a_follower_refuses_the_command_that_a_leader_proposes() {
    let (mut group, mut step) = new_group();
    let (at, payer) = Default::default();
    let forward =
        Forward { id: 1, session: 0, sequence: 0, acked_below: 0, request: open_session(), at, payer, opens: 0 };
    let mut role = Role::Follower(Standby::default());
    role.take_forward(&mut group, &mut step, forward.clone(), None);
    let [Handoff::Requests(ToRequests::LeaderAnswered { result: Err(error), .. })] = &handoffs(&mut step)[..] else {
        panic!("no refusal")
    };
    assert_eq!(error.code, ErrorCode::NotLeader);

    elect(&mut group, step.now);
    assert_eq!(role.update(&group, &mut step), Some(RoleChange::Elected));
    let before = group.raft.last_index();
    role.take_forward(&mut group, &mut step, forward, None);
    assert_eq!((group.raft.last_index(), handoffs(&mut step).len()), (before + 1, 0));
    role.check_invariants(&group);
}

#[test]
fn the_log_is_compacted_only_once_its_checkpoint_is_durable() {
    let (mut group, mut step) = new_group();
    group.setup.timing.checkpoint_entries = 0;
    let mut durability = Durability::new(&group);
    elect(&mut group, step.now);
    assert!(durability.is_checkpoint_due(&group, &step, false));
    durability.start_checkpoint(&group, &mut step, Vec::new());
    assert_eq!((step.effects.checkpoint.len(), group.raft.base().index), (1, 0));
    let applied = group.machine.applied().index;
    assert!(durability.checkpointed(&mut group, &mut step, applied));
    assert_eq!(group.raft.base().index, applied);
    durability.check_invariants(&group);
}

#[test]
fn a_fetch_of_bodies_ends_once() {
    let (mut group, mut step) = new_group();
    elect(&mut group, step.now);
    group.raft.compact(1);
    let mut bodies = Bodies::default();
    bodies.handle(&mut group, &mut step, ToBodies::Answer((None, 9), WithoutBodies::Transfer(Vec::new(), vec![1])));
    let fetch = step.effects.fetch.pop().expect("the entry is compacted");
    bodies.fetched(&mut group, &mut step, fetch.ticket, &[]);
    bodies.fetched(&mut group, &mut step, fetch.ticket, &[]);
    assert!(matches!(handoffs(&mut step)[..], [Handoff::Requests(ToRequests::LeaderAnswered { id: 9, .. })]));
    bodies.check_invariants();
}

#[test]
fn an_older_list_of_nodes_is_not_adopted() {
    let (mut group, mut step) = new_group();
    let mut membership = Membership::new(&mut group);
    let [older, newer] = [4, 5].map(|version| Roster { version, ..group.roster.clone() });
    assert!(membership.adopt_roster(&mut group, &mut step, &newer));
    assert!(!membership.adopt_roster(&mut group, &mut step, &older));
    assert_eq!(group.roster.version, 5);
    membership.check_invariants(&group);
}

#[test]
fn a_cache_without_a_bus_lease_takes_no_watch() {
    let (group, mut step) = new_group();
    let mut cache = CacheNode::new(&group.setup, &[], step.now);
    let caller = Caller { id: 1, payer: Payer::NOBODY, must_write_through: false };
    let asked = cache.ask(&group, &mut step, &mut Sequences::default(), caller, WatchKey::default().into());
    assert_eq!(asked.unwrap_err(), cache.agent().no_lease());
    cache.check_invariants(&[]);
}

#[test]
fn health_has_the_requests_interrupted_once_when_no_leader_answers() {
    let (group, mut step) = new_group();
    let mut health = Health::default();
    for _ in 0..30 {
        step.now.mono_us += 100_000;
        health.observe(&group, step.now, true);
        health.judge(&group, &mut step);
    }
    assert!(matches!(handoffs(&mut step)[..], [Handoff::Requests(ToRequests::InterruptAll { .. })]));
    health.check_invariants();
}
