//! The cost of idle lines.

use std::time::Duration;

use trine_primitives::testing::{in_own_process, processor_time, resident_bytes};
use trine_protocol::cache::Version;

use super::testing::Scene;
use crate::{Config, LINE_OVERHEAD_BYTES, Lines, Versioned};

/// An agent that has read so many keys, and the table that its readers see.
fn with_copies(config: Config, count: usize) -> (Scene, Lines) {
    let mut scene = Scene::new(config);
    let mut lines = Lines::default();
    for number in 0..count {
        let value = Versioned::new(Version { epoch: 1, count: 0 }, Some(b"value".to_vec().into()));
        let filled = scene.miss(&format!("key{number:09}"), value);
        let out = scene.act(|agent, turn| agent.handle(turn, filled));
        out.retract.into_iter().chain(out.publish).for_each(|change| lines.apply(change));
    }
    (scene, lines)
}

/// CPU time for what a node asks of an agent with so many lines at each tick, the least of some runs.
fn tick_time(lines: usize) -> Duration {
    let (mut scene, _) = with_copies(Config::default(), lines);
    let run = |_| {
        let before = processor_time();
        for _ in 0..100 {
            scene.act(|agent, turn| {
                agent.tick(turn);
                assert!(agent.is_drained() && !agent.is_released() && agent.stats().bytes > 0);
            });
        }
        processor_time() - before
    };
    (0..5).map(run).min().unwrap()
}

#[test]
fn a_tick_takes_no_longer_with_many_lines() {
    let (few, many) = (tick_time(20), tick_time(20_000));
    assert!(many < 20 * few, "{few:?} with few lines, {many:?} with a thousand times as many");
}

#[test]
fn a_line_keeps_no_room_for_operations_that_are_answered() {
    with_copies(Config::default(), 10).0.act(|agent, _| {
        let room: Vec<usize> = agent.lines.iter().map(|(_, slot)| slot.waiting.capacity()).collect();
        assert_eq!(room, [0; 10]);
    });
}

#[test]
fn memory_of_small_lines_stays_within_their_limit() {
    const LIMIT: u64 = 32 * 1024 * 1024;
    let bytes = in_own_process(|| {
        let config =
            Config { lines_bytes_max: LIMIT as usize, line_overhead_bytes: LINE_OVERHEAD_BYTES, ..Config::default() };
        let empty = resident_bytes();
        let (mut scene, lines) = with_copies(config, 200_000);
        let content = lines.len() * "key000000000value".len();
        scene.act(|agent, _| assert_eq!(agent.stats().bytes, content as u64, "the metric counts keys and values"));
        resident_bytes() - empty
    });
    println!("{bytes} bytes for lines that may take {LIMIT}");
    assert!((LIMIT - LIMIT / 8..=LIMIT + LIMIT / 8).contains(&bytes), "{bytes} bytes for lines that may take {LIMIT}");
}
