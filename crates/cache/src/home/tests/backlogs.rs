//! Thousands of values that expire or have to make room go in a few entries.

use trine_primitives::ledger::{Identity, Payer, Terms};
use trine_protocol::cache::{KeyWrite, Put, WriteKeys};

use super::*;
use crate::Batch;

const KEYS: usize = 20_000;

fn evictable(numbers: std::ops::Range<usize>, ttl_ms: u64) -> WriteKeys {
    let put = |number| Put { key: format!("{number:05}"), value: "value".into(), ttl_ms, ..Put::default() };
    WriteKeys { writes: numbers.map(put).map(KeyWrite::Put).collect(), atomic: false, evictable: true }
}

/// A scene whose main memory is full of an administrator's evictable values.
fn full(ttl_ms: u64) -> Scene {
    let mut scene = Scene { index: 1, ..Scene::new() };
    let administrator = Terms { identity: Identity::named("admin"), administers: true, ..Terms::default() };
    scene.memory.ledger.set_payer(Some(administrator.into()));
    let request = evictable(0..KEYS, ttl_ms);
    let batch = Batch { request, writer: NodeId::numbered(0), bytes_max: None, stale_fills: Vec::new() };
    let at = At { index: 1, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
    scene.memory.write_batch(at, &batch, |_| Ok(())).unwrap();
    scene.home.config.memory_bytes_max = scene.memory.bytes();
    scene
}

/// Ticks once, and commits the proposals of each step together. Returns the numbers of commits and of batches.
fn work_off(scene: &mut Scene) -> (usize, usize) {
    let leader = LeaderView { clocks: Clocks::default().after(10), ..scene.leader() };
    let mut out = scene.act(leader, Home::tick);
    let (mut commits, mut batches) = (0, 0);
    while !out.propose.is_empty() {
        let results: Vec<_> = out.propose.iter().map(|it| (it, Committed::Applied(scene.apply(it)))).collect();
        out = scene.act(leader, |home, turn| home.all_committed(turn, results));
        commits += 1;
        batches += out.batches.len();
    }
    (commits, batches)
}

#[test]
fn a_backlog_of_expired_values_waits_for_no_second_tick() {
    let mut scene = full(1);
    let (commits, _) = work_off(&mut scene);
    assert_eq!(scene.memory.count(), 0);
    assert!(commits < 10, "{commits} commits");
}

#[test]
fn an_identity_gets_a_share_of_a_memory_that_is_full_of_the_marked_values_of_another() {
    let mut scene = full(0);
    let team = Payer::from(Terms { identity: Identity::named("team"), ..Terms::default() });
    let (id, request) = (WriteId { session: 1, sequence: 1 }, evictable(KEYS..KEYS + 1, 0));
    let out = scene.act(scene.leader(), |home, turn| home.take_batch(turn, id, NodeId::numbered(0), team, request));
    assert!(out.batches.is_empty(), "it waits for room");
    let (commits, batches) = work_off(&mut scene);
    assert!(batches == 1 && commits < 20, "{batches} batches after {commits} commits");
    let percent = 100 * scene.memory.count() / KEYS;
    assert_eq!(percent, 86, "the reserve and a spare part are free");
}

#[test]
fn far_above_a_bound_a_write_waits_only_for_its_own_space() {
    for is_room in [false, true] {
        let mut scene = full(0);
        let (all, tenth) = (scene.memory.bytes(), scene.memory.bytes() / 10);
        scene.home.set_bounds(if is_room { 2 * all } else { tenth }, is_room.then_some(tenth as u64));
        let (id, request, leader) = (WriteId { session: 1, sequence: 1 }, evictable(KEYS..KEYS + 9, 0), scene.leader());
        let out = scene.act(leader, |home, turn| home.take_batch(turn, id, home.node, Payer::default(), request));
        assert!(out.batches.is_empty(), "it waits for room");
        let out = scene.act(leader, Home::tick);
        let results: Vec<_> = out.propose.iter().map(|it| (it, Committed::Applied(scene.apply(it)))).collect();
        let out = scene.act(leader, |home, turn| home.all_committed(turn, results));
        assert!(out.batches.len() == 1 && scene.memory.bytes() > 9 * tenth);
    }
}
