//! Sessions that their first command opens.

use trine_protocol::handshake::offers::OFFERED_SESSION_MS;

use super::*;
use crate::Sent;
use crate::session_id::{self, Owner};

const EXPIRED: Result<u64, ErrorCode> = Err(ErrorCode::SessionExpired);

fn id(number: u64) -> u64 {
    session_id::new(number, Owner::Unknown)
}

impl Bench {
    /// Sends the first command of a session, and returns the id of its message.
    fn first_send(&mut self, session: u64, opens: u64) -> Result<u64, ErrorCode> {
        let enqueue = queue::Command::Enqueue(Enqueue { queue: "q".into(), ..Enqueue::default() });
        let sent = Some(Sent { opens, level: level::OFFERED_SESSIONS, ..Sent::default() });
        match self.entry(&Command::Once(Once { sent, ..Once::new(session, 1, 1, Operation::Queue(enqueue)) })) {
            Outcome::Once { result: Ok(Answer::Queue(queue::Answer::Enqueued { id, .. })), .. } => Ok(id),
            Outcome::Once { result: Err(error), .. } => Err(error.code),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_repeat_gets_the_first_answer_or_session_expired_through_restarts() {
    let mut stored = std::collections::BTreeMap::new();
    let mut restart = |bench: &mut Bench| {
        for change in bench.machine.take_changes() {
            match change.value {
                Some(value) => stored.insert(change.key, value),
                None => stored.remove(&change.key),
            };
        }
        assert_eq!(Vec::from_iter(stored.clone()), bench.machine.records());
        bench.machine = Machine::restore(0, bench.machine.applied().clone(), stored.iter()).unwrap();
    };
    let mut bench = Bench::new();
    assert_eq!(bench.first_send(id(1), 1), Ok(1));
    restart(&mut bench);
    assert_eq!(bench.first_send(id(1), 1), Ok(1));
    bench.log_ms += u64::from(OFFERED_SESSION_MS);
    assert_eq!(bench.first_send(id(1), 1), EXPIRED);
    restart(&mut bench);
    assert_eq!(bench.first_send(id(1), 1), EXPIRED);
    assert_eq!(bench.first_send(id(2), 2), Ok(5), "a later offer is still valid");
}

#[test]
fn the_end_of_a_short_session_lets_no_offer_lapse() {
    let mut bench = Bench::new();
    bench.session(1_000);
    bench.log_ms += 2_000;
    assert_eq!(bench.first_send(id(1), 1), Ok(2));
}

#[test]
fn an_offer_that_no_node_has_made_opens_nothing() {
    let mut bench = Bench::new();
    assert_eq!(bench.first_send(id(1), u64::MAX), EXPIRED, "it would let all later offers lapse");
    assert_eq!(bench.first_send(7, 1), EXPIRED);
    assert_eq!(bench.first_send(session_id::new(1, Owner::Node), 1), EXPIRED);
    assert_eq!(bench.first_send(id(1), 1), Ok(4));
    assert_eq!(bench.first_send(id(1), 2), EXPIRED, "the id is another client's");
}
