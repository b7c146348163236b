//! A minimum hold time passes while log time stands still, as it does in an outage or in a backup.

use trine_primitives::ids::At;
use trine_protocol::lock::{Acquire, HoldAtLeast, Release};

use crate::{Caller, Command, State};

const HOUR_MS: u32 = 3_600_000;

/// Applies a command one millisecond of log time after the last one, and returns whether it succeeds.
fn apply(state: &mut State, index: u64, elapsed_ms: u32, command: Command) -> bool {
    let at = At { index, log_ms: index, elapsed_ms: elapsed_ms.into(), generation: 0, token_floor: 0 };
    state.expire(at, &[]);
    state.apply(at, Caller { session: 1, sequence: index }, &command).is_ok()
}

#[test]
fn a_minimum_hold_time_ends_in_elapsed_time_from_feature_level_5() {
    let (lock, client) = (String::from("cron"), String::from("host"));
    let acquire = Acquire { lock: lock.clone(), client: client.clone(), lease_ms: 1_000, ..Acquire::default() };
    let hold = HoldAtLeast { lock: lock.clone(), client: client.clone(), token: 1, at_least_ms: HOUR_MS, also: vec![] };
    let release = Release { lock, client, token: 1, ..Release::default() };
    for counts_outages in [false, true] {
        let mut state = State::default();
        state.set_counts_outages(counts_outages);
        assert!(apply(&mut state, 1, 0, Command::Acquire(acquire.clone())));
        assert!(apply(&mut state, 2, 0, Command::HoldAtLeast(hold.clone())));
        assert!(apply(&mut state, 3, 0, Command::Release(release.clone())));

        let mut restored = State::default();
        for (key, value) in state.records() {
            restored.restore(&key, &value).unwrap();
        }
        assert!(!apply(&mut restored, 4, HOUR_MS - 10, Command::Acquire(acquire.clone())));
        assert_eq!(apply(&mut restored, 5, HOUR_MS, Command::Acquire(acquire.clone())), counts_outages);
        restored.check_invariants();
    }
}
