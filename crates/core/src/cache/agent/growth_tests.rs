//! What lines cost while nobody uses them.

use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use trine_protocol::cache::{LineState, Version};

use super::testing::{Scene, TAG};
use crate::cache::{CacheOperation, Config, ToHome, ToNode, Versioned};

/// An agent that has read so many keys.
fn with_copies(count: usize) -> Scene {
    let mut scene = Scene::new(Config::default());
    for number in 0..count {
        let key = format!("key{number}");
        let asked = scene.act(|agent, turn| agent.operation(turn, 1, &key, CacheOperation::Get));
        let [ToHome::BusRd { request, .. }] = asked.to_home[..] else { panic!("{asked:?}") };
        let value = Versioned::new(Version { epoch: 1, count: 0 }, Some(Bytes::from_static(b"value")));
        let filled = ToNode::Filled { request, key, tag: TAG, state: LineState::S, value, writer: None };
        scene.act(|agent, turn| agent.handle(turn, filled));
    }
    scene
}

/// Nanoseconds of processor time for what a node asks of an agent at each tick, the least of some runs.
fn tick_ns(mut scene: Scene) -> i64 {
    let now_ns = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        time.tv_sec * 1_000_000_000 + time.tv_nsec
    };
    let run = |_| {
        let before_ns = now_ns();
        for _ in 0..100 {
            scene.act(|agent, turn| {
                agent.tick(turn);
                assert!(agent.is_drained() && !agent.is_released() && agent.stats().bytes > 0);
            });
        }
        now_ns() - before_ns
    };
    (0..5).map(run).min().unwrap()
}

#[test]
fn a_tick_takes_no_longer_with_many_lines() {
    let (few_ns, many_ns) = (tick_ns(with_copies(20)), tick_ns(with_copies(20_000)));
    assert!(many_ns < 20 * few_ns, "{few_ns} ns with few lines, {many_ns} ns with a thousand times as many");
}

#[test]
fn a_line_keeps_no_room_for_operations_that_are_answered() {
    with_copies(10).act(|agent, _| {
        let room: Vec<usize> = agent.slots.values().map(|slot| slot.waiting.capacity()).collect();
        assert_eq!(room, [0; 10]);
    });
}
