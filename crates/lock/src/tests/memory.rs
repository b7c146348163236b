//! Measures the memory that a lock takes, as reported by the operating system.

use trine_primitives::ids::At;
use trine_primitives::testing::{in_own_process, resident_bytes, short_or_full};
use trine_protocol::lock::Acquire;

use crate::{Caller, Command, State};

/// Acquires many locks and returns the bytes for each.
fn probe() -> u64 {
    let locks: u64 = short_or_full(50_000, 200_000);
    let empty = resident_bytes();
    let mut state = State::default();
    for index in 1..=locks {
        // An odd factor, so that the names are in no particular order.
        let lock = format!("locks/{:010}", index.wrapping_mul(2_654_435_761) % 10_000_000_000);
        let acquire = Acquire { lock, client: format!("client-{index:09}"), lease_ms: 10_000, ..Acquire::default() };
        let at = At { index, log_ms: index, elapsed_ms: 0, generation: 0, token_floor: 0 };
        state.apply(at, Caller { session: 1, sequence: index }, &Command::Acquire(acquire)).unwrap();
        if index % 10_000 == 0 {
            state.take_changes();
        }
    }
    assert_eq!(state.stats().held, locks);
    (resident_bytes() - empty) / locks
}

#[test]
fn memory_of_a_held_lock() {
    let bytes = in_own_process(probe);
    println!("{bytes} bytes for each lock held");
    assert!(bytes <= 64 * 1024 * 1024 / 100_000, "{bytes} bytes for each lock held");
}
