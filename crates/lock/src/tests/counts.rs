//! The numbers behind the metrics: what was done to locks, and how long each was held.

use trine_primitives::ids::At;
use trine_protocol::lock::{Acquire, Release, Renew};

use crate::{Caller, Command, Counts, EndedGrant, MEASUREMENTS_MAX, State};

fn apply(state: &mut State, index: u64, log_ms: u64, command: Command) -> bool {
    let at = At { index, log_ms, elapsed_ms: 0, generation: 0, token_floor: 0 };
    state.expire(at, &[]);
    state.apply(at, Caller { session: 1, sequence: index }, &command).is_ok()
}

fn acquire(lock: &str, client: &str, lease_ms: u32) -> Command {
    Command::Acquire(Acquire { lock: lock.into(), client: client.into(), lease_ms, ..Acquire::default() })
}

fn release(lock: &str, client: &str) -> Command {
    Command::Release(Release { lock: lock.into(), client: client.into(), token: 0, ..Release::default() })
}

#[test]
fn each_ended_grant_is_measured() {
    let mut state = State::default();
    assert!(apply(&mut state, 1, 1_000, acquire("a", "me", 500)));
    assert!(apply(&mut state, 2, 1_100, acquire("b", "me", 10_000)));
    assert!(!apply(&mut state, 3, 1_200, acquire("a", "you", 500)), "it is held");
    let renew = Renew { lock: "a".into(), client: "me".into(), token: 1, lease_ms: 800, ..Renew::default() };
    assert!(apply(&mut state, 4, 1_300, Command::Renew(renew)));
    assert!(apply(&mut state, 5, 1_850, release("b", "me")));
    assert!(apply(&mut state, 6, 1_860, release("b", "me")), "releasing a free lock succeeds");
    assert_eq!(state.take_ended_grants(), [EndedGrant { held_ms: 750, expired: false }]);
    // The lease ended at 2,100, although the log notices it later.
    let late = At { index: 7, log_ms: 9_000, elapsed_ms: 0, generation: 0, token_floor: 0 };
    assert_eq!(state.expire(late, &[]), 1);
    assert_eq!(state.take_ended_grants(), [EndedGrant { held_ms: 1_100, expired: true }]);
    assert_eq!(state.take_ended_grants(), []);
    assert_eq!(
        state.counts(),
        Counts { granted: 2, renewed: 1, released: 1, expired: 1, contended: 1, ..Counts::default() }
    );
}

#[test]
fn uncollected_measurements_are_limited() {
    let mut state = State::default();
    for index in 0..2 * MEASUREMENTS_MAX as u64 {
        assert!(apply(&mut state, 2 * index + 1, index, acquire("a", "me", 500)));
        assert!(apply(&mut state, 2 * index + 2, index, release("a", "me")));
    }
    assert_eq!(state.counts().released, 2 * MEASUREMENTS_MAX as u64);
    assert_eq!(state.take_ended_grants().len(), MEASUREMENTS_MAX);
}

#[test]
fn waiting_times_are_measured() {
    let mut state = State::default();
    let wait = |client: &str| Command::Acquire(Acquire { wait_ms: 5_000, ..Acquire::new("a", client, 500) });
    assert!(apply(&mut state, 1, 1_000, acquire("a", "me", 500)));
    assert!(apply(&mut state, 2, 1_100, wait("you")) && apply(&mut state, 3, 1_200, wait("they")));
    assert!(apply(&mut state, 4, 1_300, release("a", "me")));
    assert!(apply(&mut state, 5, 1_900, release("b", "nobody")), "the time of the entry ends the lease");
    assert_eq!(state.take_waited(), [200, 700]);
    assert_eq!(state.take_waited(), [0; 0]);
    let counts = state.counts();
    assert_eq!((counts.contended, counts.waited, counts.granted, counts.expired), (2, 2, 3, 1));
}
