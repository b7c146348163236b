//! Requests that meet an expired value before any tick has begun to remove it.

use trine_primitives::ledger::Payer;
use trine_protocol::cache::{KeyWrite, OnlyIf, Put, WriteKeys};

use super::operations::{absent, answer_of, scene, told, write};
use super::*;
use crate::MutationKind;
use crate::message::FillAnswer;

fn addition() -> Mutation {
    Mutation::of(MutationKind::AddExpiring { by: 1, ttl_ms: 500 })
}

/// A counter that lives for 500 ms, so long after its write.
fn counter_after(ms: u64) -> (Scene, LeaseTag) {
    let (mut scene, tag) = scene();
    scene.memory.set_counts_outages(true);
    scene.says(write(tag, 2, 1, addition(), false), true);
    scene.clocks.elapsed_ms = ms;
    (scene, tag)
}

/// Commits the proposals of a step, and all that follow from them.
fn commit_all(scene: &mut Scene, act: impl FnOnce(&mut Home, &mut HomeTurn<'_>)) -> Vec<ToNode> {
    let mut out = scene.act(scene.leader(), act);
    while let Some(proposal) = out.propose.pop() {
        let applied = Committed::Applied(scene.apply(&proposal));
        out = scene.act(scene.leader(), |home, turn| home.committed(turn, &proposal, applied));
    }
    out.to_node.into_iter().map(|(_, message)| message).collect()
}

fn answer_after(ms: u64, message: impl FnOnce(LeaseTag) -> ToHome) -> Vec<ToNode> {
    let (mut scene, tag) = counter_after(ms);
    commit_all(&mut scene, |home, turn| home.handle(turn, NodeId::numbered(1), message(tag)))
}

#[test]
fn no_addition_and_no_condition_sees_an_expired_value() {
    let result = |ms, mutation| told(&answer_after(ms, |tag| write(tag, 3, 2, mutation, false))).map(|(_, sum)| sum);
    assert_eq!([499, 500].map(|ms| result(ms, addition())), [Ok(Some(2)), Ok(Some(1))]);
    assert_eq!(bugs::with(Bug::ExpiryWaitsItsTurn, || result(500, addition())), Ok(Some(2)));
    assert_eq!([499, 500].map(|ms| result(ms, absent("v"))), [Err(ErrorCode::ConditionFailed), Ok(None)]);
    let touch = || Mutation { only_if: OnlyIf::Present, ..absent("v") };
    assert_eq!([499, 500].map(|ms| result(ms, touch())), [Ok(None), Err(ErrorCode::ConditionFailed)]);
}

#[test]
fn no_read_no_fill_and_no_list_sees_an_expired_value() {
    let read = |ms| answer_after(ms, |tag| ToHome::BusRd { request: 3, key: "k".into(), tag });
    assert!(matches!(read(400)[..], [ToNode::Filled { left_ms: Some(100), .. }]));
    assert!(matches!(read(500)[..], [ToNode::Filled { value: Versioned { value: None, .. }, left_ms: None, .. }]));
    let said = answer_after(500, |tag| ToHome::FillLease { request: 3, key: "k".into(), lease_ms: 9, tag });
    assert!(matches!(answer_of(&said, 3), Some(FillAnswer::Yours { .. })), "{said:?}");
    let listed = |(scene, _): (Scene, _)| scene.memory.list("", "", scene.clocks).unwrap().keys.len();
    assert_eq!([499, 500].map(counter_after).map(listed), [1, 0]);
}

#[test]
fn a_batch_with_a_condition_waits_for_the_removal_even_if_the_log_is_full() {
    let (mut scene, _) = counter_after(500);
    let put = Put { key: "k".into(), only_if: OnlyIf::Absent, ..Put::default() };
    let request = WriteKeys { writes: vec![KeyWrite::Put(put)], ..WriteKeys::default() };
    let (id, node) = (WriteId { session: 1, sequence: 2 }, NodeId::numbered(1));
    let first = scene.act(scene.leader(), |home, turn| home.take_batch(turn, id, node, Payer::default(), request));
    let again = scene.act(scene.leader(), |home, turn| home.rejected(turn, &first.propose[0]));
    assert!(first.batches.is_empty() && again.batches.is_empty() && again.propose.is_empty());
    let removal = scene.ticks(500).1.remove(0);
    let removed = Committed::Applied(scene.apply(&removal));
    let out = scene.act(scene.leader(), |home, turn| home.committed(turn, &removal, removed));
    assert_eq!((out.batches.len(), scene.memory.count()), (1, 0));
}

#[test]
fn a_read_waits_until_it_is_known_whether_an_outage_has_ended_the_value() {
    for (outage_ms, lives) in [(20_000, false), (100, true)] {
        let (mut scene, tag) = counter_after(0);
        scene.clocks.uncounted_ms = 20_000;
        assert_eq!(reads(&mut scene, 3, tag), []);
        scene.clocks = Clocks { elapsed_ms: outage_ms, ..Clocks::default() };
        let said = commit_all(&mut scene, Home::tick);
        assert!(matches!(&said[..], [ToNode::Filled { value, .. }] if value.value.is_some() == lives), "{said:?}");
    }
}

#[test]
fn a_batch_does_not_renew_a_value_that_expired_while_its_key_was_held() {
    for (elapsed_ms, is_written) in [(499, true), (500, false)] {
        let put = Put { key: "k".into(), only_if: OnlyIf::Present, ..Put::default() };
        let request = WriteKeys { writes: vec![KeyWrite::Put(put)], ..WriteKeys::default() };
        let batch = Batch { request, writer: NodeId::numbered(1), bytes_max: None, stale_fills: Vec::new() };
        let at = At { index: 9, log_ms: 0, elapsed_ms, generation: 0, token_floor: 0 };
        assert_eq!(counter_after(0).0.memory.write_batch(at, &batch, |_| Ok(())).unwrap().has_written(0), is_written);
    }
}

#[test]
fn a_batch_begins_again_if_an_uncounted_outage_may_have_ended_a_value_while_its_key_was_held() {
    for (outage_ms, lives) in [(400, false), (0, true)] {
        let (mut scene, _) = counter_after(0);
        scene.clocks.uncounted_ms = 400;
        let put = Put { key: "k".into(), only_if: OnlyIf::Present, ..Put::default() };
        let request = WriteKeys { writes: vec![KeyWrite::Put(put)], ..WriteKeys::default() };
        let (id, node) = (WriteId { session: 1, sequence: 2 }, NodeId::numbered(1));
        let held = scene.act(scene.leader(), |home, turn| home.take_batch(turn, id, node, Payer::default(), request));
        assert_eq!(held.batches.len(), 1);
        scene.act(scene.leader(), |home, turn| assert!(!home.restart_batch_if_expired(turn, id)));

        scene.clocks.elapsed_ms = 100;
        let waits = scene.act(scene.leader(), |home, turn| assert!(home.restart_batch_if_expired(turn, id)));
        assert!(waits.batches.is_empty() && waits.propose.is_empty(), "the wall clock may be wrong");

        scene.clocks = Clocks { elapsed_ms: 100 + outage_ms, ..Clocks::default() };
        let mut out = scene.act(scene.leader(), Home::tick);
        if let Some(removal) = out.propose.pop() {
            let removed = Committed::Applied(scene.apply(&removal));
            out = scene.act(scene.leader(), |home, turn| home.committed(turn, &removal, removed));
        }
        assert_eq!((out.batches.len(), scene.memory.count()), (1, usize::from(lives)));
    }
}
