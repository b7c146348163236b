//! The events that free room in the tables of sessions and requests, and those that do not.

use trine_primitives::ids::At;

use super::*;
use crate::machine::session::{Admission, Sessions};

const AT: At = At { index: 1, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };

#[test]
fn a_session_that_ends_makes_room_for_another() {
    let mut sessions = Sessions::default();
    for id in 1..=SESSIONS_MAX as u64 {
        sessions.open(AT, id, 1, true).unwrap();
    }
    assert_eq!(sessions.open(AT, u64::MAX, 1, true).unwrap_err().code, ErrorCode::Overloaded);
    sessions.end(&sessions.due(1, 1));
    assert_eq!((sessions.open(AT, u64::MAX, 1, true), sessions.len()), (Ok(u64::MAX), SESSIONS_MAX));
}

#[test]
fn a_command_that_acknowledges_a_result_gets_into_a_full_window() {
    let mut sessions = Sessions::default();
    let id = sessions.open(AT, 1, 0, true).unwrap();
    let next = WINDOW_MAX as u64 + 1;
    (1..next).for_each(|sequence| sessions.store_result(id, sequence, Ok(command::Answer::Kept), || None));
    assert!(matches!(sessions.admit(AT, id, next, 1), Admission::Refused(it) if it.code == ErrorCode::Overloaded));
    assert_eq!(sessions.admit(AT, id, next, 2), Admission::New);
}

#[test]
fn an_answer_to_an_earlier_life_with_the_same_clock_takes_no_request_away() {
    let [(_, earlier), (mut follower, own)] = [1 << 40, 1 << 50].map(|seed| {
        let nodes: Vec<NodeId> = (1..=3).map(NodeId::numbered).collect();
        let now = Now { mono_us: 1_000_000, wall_ms: 0 };
        let replica = Replica::new(Setup { seed, ..setup(nodes[1], nodes) }, Recovered::default(), now).unwrap();
        let mut follower = Follower { replica, now };
        follower.hear(1);
        let id = follower.request(1, Some(SESSION))[0].id;
        (follower, id)
    });
    assert!(follower.answer(earlier, expired()).is_empty());
    assert_eq!(follower.answer(own, expired()).len(), 1);
}
