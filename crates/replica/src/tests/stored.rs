//! Errors that invite a retry, although a session keeps them as the answer to their sequence.

use trine_protocol::cluster::OpenSession;
use trine_protocol::error::STORED;
use trine_protocol::queue::{Declare, Policy, Purge};

use super::*;

#[test]
fn a_full_queue_stays_the_answer_to_its_sequence_and_says_so() {
    let mut alone = Alone::new();
    alone.request(1, Declare { queue: "q".into(), policy: Policy { messages_max: 1, ..Policy::default() } });
    alone.enqueue(2, "q", "first");
    alone.request(3, OpenSession { group: 0, timeout_ms: 0 });
    let Ok(Response::OpenSession(opened)) = alone.replies[&RequestId(3)].clone() else { panic!("no session") };
    let send = |alone: &mut Alone, sequence: Option<u64>| {
        let session =
            sequence.map(|sequence| SessionRef { session: opened.session, sequence, acked_below: 1, opens: 0 });
        let request = Enqueue { queue: "q".into(), body: "second".into(), ..Enqueue::default() }.into();
        alone.handle(Input::Request {
            id: RequestId(4),
            connection: 1,
            session,
            deadline_us: u64::MAX,
            payer: Default::default(),
            request: Box::new(request),
        });
        alone.wait();
        alone.replies.remove(&RequestId(4)).expect("an answer").err().map(|error| (error.code, error.hint))
    };
    let stored = Some((ErrorCode::QueueFull, STORED.to_owned()));
    assert_eq!(send(&mut alone, Some(1)), stored);
    assert_eq!(send(&mut alone, None), Some((ErrorCode::QueueFull, String::new())), "the session is the node's");
    alone.request(5, Purge { queue: "q".into(), ..Purge::default() });
    assert_eq!(send(&mut alone, Some(1)), stored, "a late duplicate");
    assert_eq!(send(&mut alone, Some(2)), None);
}

#[test]
fn a_node_that_has_repeated_a_command_passes_a_stored_error_on() {
    let mut follower = Follower::new();
    let sent = follower.request(1, Some(SESSION));
    assert_eq!(follower.wait(Timing::default().resend_us).len(), 1);
    let full = Error::new(ErrorCode::QueueFull, "");
    assert_eq!(follower.answer(sent[0].id, Err(full.clone())), [], "the duplicate may still be executed");
    let stored = full.with_hint(STORED);
    assert_eq!(follower.answer(sent[0].id, Err(stored.clone())), [(RequestId(1), Err(stored))]);
}
