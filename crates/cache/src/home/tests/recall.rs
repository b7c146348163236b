//! A home whose directory is full.

use super::*;

/// A home with room for the copies of one key, and the lease of node 1.
fn full_after_one() -> (Scene, LeaseTag) {
    let mut scene = Scene::new();
    let config = Config { directory_max: 1, ..Config::default() };
    scene.home = Home::new(NodeId::numbered(0), 1, config, scene.now_us);
    let tag = scene.registers(1).expect("a lease");
    (scene, tag)
}

fn read(scene: &mut Scene, request: u64, key: &str, tag: LeaseTag) -> Vec<ToNode> {
    scene.says(ToHome::BusRd { request, key: key.into(), tag }, true).0
}

#[test]
fn copies_of_a_lease_that_is_over_make_room_at_once() {
    let (mut scene, tag) = full_after_one();
    let said = read(&mut scene, 1, "a", tag);
    assert!(matches!(said[..], [ToNode::Filled { state: LineState::E, .. }]), "{said:?}");
    // The node's process restarts, and has no copies.
    let tag = scene.registers(2).expect("another lease");
    let said = read(&mut scene, 2, "b", tag);
    assert!(matches!(said[..], [ToNode::Filled { state: LineState::E, .. }]), "{said:?}");
}

#[test]
fn copies_are_taken_back_to_make_room_for_those_of_another_key() {
    let (mut scene, tag) = full_after_one();
    read(&mut scene, 1, "a", tag);
    let said = read(&mut scene, 2, "b", tag);
    let [ToNode::SnoopInv { transaction, key, .. }, ToNode::Filled { state: LineState::I, .. }] = &said[..] else {
        panic!("{said:?}")
    };
    assert_eq!(key, "a");
    let snooped = Snooped::Gone;
    let key = key.clone();
    let transaction = *transaction;
    scene.says(ToHome::SnoopAck { request: 3, transaction, key, tag, snooped, incarnation: LIFE }, true);
    let said = read(&mut scene, 4, "b", tag);
    assert!(matches!(said[..], [ToNode::Filled { state: LineState::E, .. }]), "{said:?}");
}
