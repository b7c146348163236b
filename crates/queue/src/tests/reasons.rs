//! Sessions store errors, so an error has its reason only from the feature level at which every replica gives it.

use trine_primitives::ids::At;
use trine_primitives::ledger::Payer;
use trine_protocol::queue::{Enqueue, EnqueueOptions};
use trine_protocol::{Error, Reason};

use crate::{Command, Rules, State};

fn group_at(level: u32) -> State {
    let mut state = State::default();
    state.set_rules(Rules::at(level));
    state.ledger().set_payer(Some(Payer::default()));
    state
}

fn send(state: &mut State, index: u64, queue: &str, dedup_id: &str) -> Result<(), Error> {
    let options = Some(Box::new(EnqueueOptions { dedup_id: dedup_id.into(), ..EnqueueOptions::default() }));
    let at = At { index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
    state.apply(at, &Command::Enqueue(Enqueue { queue: queue.into(), options, ..Enqueue::default() })).map(drop)
}

#[test]
fn a_full_group_names_its_reason_from_level_6() {
    for (level, hint) in [(5, ""), (6, "group_full")] {
        let mut state = group_at(level);
        state.engine.store.capacity.messages_max = 1;
        send(&mut state, 1, "q", "").unwrap();
        let error = send(&mut state, 2, "q", "").unwrap_err();
        assert_eq!((error.hint.as_str(), error.reason()), (hint, (level == 6).then_some(Reason::GroupFull)));
    }
}

#[test]
fn an_ended_send_names_its_reason_from_level_6() {
    let id = |number: u32| format!("trine:seq:00000000000000aa:{number:012x}:{number:012x}:00000000");
    for (level, hint) in [(5, ""), (6, "send_ended")] {
        let mut state = group_at(level);
        send(&mut state, 1, "q", &id(2)).unwrap();
        let error = send(&mut state, 2, "q", &id(1)).unwrap_err();
        assert_eq!((error.hint.as_str(), error.reason()), (hint, (level == 6).then_some(Reason::SendEnded)));
    }
}

#[test]
fn a_send_that_a_full_table_refuses_is_a_loss_from_level_6() {
    for (level, losses) in [(5, 0), (6, 1)] {
        let mut state = group_at(level);
        state.engine.store.capacity.queues_max = 1;
        send(&mut state, 1, "q", "").unwrap();
        assert_eq!(send(&mut state, 2, "other", "").unwrap_err().hint, "queues");
        let store = &state.engine.store;
        assert_eq!(store.losses_from(store.time.now, "").count(), losses);
    }
}
