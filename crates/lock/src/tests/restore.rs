//! Invalid or damaged records must cause an error, never a panic or a state that violates its
//! invariants.

use proptest::prelude::*;
use trine_primitives::ids::At;
use trine_primitives::record::encode;
use trine_protocol::lock::Mode;

use crate::State;

/// Client, token, granted_ms, deadline_ms, mode, extras.
type StoredGrant<'a> = (&'a str, u64, u64, u64, Mode, Option<()>);
/// The grants, and until when the lock is delayed.
type Value<'a> = (Vec<StoredGrant<'a>>, u64);

const VALID: StoredGrant<'static> = ("c1", 5, 100, 600, Mode::Exclusive, None);

fn valid() -> Value<'static> {
    (vec![VALID], 0)
}

fn of<'a>(client: &'a str, token: u64) -> Value<'a> {
    (vec![(client, token, 100, 600, Mode::Exclusive, None)], 0)
}

fn refusal(key: &[u8], value: Value<'_>) -> String {
    let error = State::default().restore(key, &encode(&value)).unwrap_err();
    assert_eq!(error.key, key);
    error.why
}

#[test]
fn a_valid_record_is_restored_once() {
    let mut state = State::default();
    state.restore(b"l\0\x04demo", &encode(&valid())).unwrap();
    state.check_invariants();
    let held = state.holder("demo").unwrap();
    assert_eq!((&*held.client, held.token, held.granted_ms, held.deadline_ms), ("c1", 5, 100, 600));
    assert_eq!(state.records(), [(b"l\0\x04demo".to_vec(), encode(&valid()))]);
    let again = state.restore(b"l\0\x04demo", &encode(&of("c1", 6))).unwrap_err();
    assert_eq!(again.why, "duplicate lock");
    state.restore(b"l\0\x05other", &encode(&valid())).unwrap();
    state.check_invariants();
}

#[test]
fn a_malformed_key_is_refused() {
    for key in [&b"l"[..], b"l\0", b"q\0\x04demo", b""] {
        assert_eq!(refusal(key, valid()), "the key does not consist of 'l', a length and a name");
    }
    assert_eq!(refusal(b"l\0\x05demo", valid()), "the key gives a name of 5 bytes but has 4");
    assert_eq!(refusal(b"l\x01\x04demo", valid()), "the key gives a name of 260 bytes but has 4");
    assert_eq!(refusal(b"l\0\x02\xff\xff", valid()), "invalid utf-8 sequence of 1 bytes from index 0");
}

#[test]
fn a_record_that_violates_an_invariant_is_refused() {
    assert_eq!(refusal(b"l\0\0", valid()), "the lock's name is empty");
    assert_eq!(refusal(b"l\0\x04demo", of("", 5)), "the client's name is empty");
    assert_eq!(refusal(b"l\0\x04demo", of("c1", 0)), "token 0 is invalid or out of order");
    let long = "x".repeat(513);
    assert_eq!(refusal(b"l\0\x04demo", of(&long, 5)), "the client's name has 513 bytes, at most 512 are allowed");
    let key = [b"l\x02\x01", long.as_bytes()].concat();
    assert_eq!(refusal(&key, valid()), "the lock's name has 513 bytes, at most 512 are allowed");
}

proptest! {
    #[test]
    fn damaged_records_cause_an_error_or_a_valid_state(at in any::<prop::sample::Index>(), flip in 1..=255_u8, cut in any::<prop::sample::Index>()) {
        let valid = encode(&valid());
        let mut flipped = valid.clone();
        flipped[at.index(valid.len())] ^= flip;
        let mut state = State::default();
        if state.restore(b"l\0\x04demo", &flipped).is_ok() {
            state.check_invariants();
            let last = At { index: 1 << 40, log_ms: u64::MAX - 1, elapsed_ms: 0, generation: 0, token_floor: 0 };
            state.expire(last, &[]);
            state.check_invariants();
        }
        prop_assert!(State::default().restore(b"l\0\x04demo", &valid[..cut.index(valid.len())]).is_err());
    }
}
