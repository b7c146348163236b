//! Restoring damaged or foreign records gives an error, never a panic, and never a state that breaks its invariants.

use proptest::prelude::*;
use trine_primitives::ids::At;
use trine_primitives::record::encode;
use trine_protocol::queue::{
    Ack, AckWhich, Acked, BatchMessage, Declare, Dequeue, Enqueue, EnqueueBatch, EnqueueOptions, Expired, GiveBack,
    Nack, Overflow, Policy, Receipt, Suspicion,
};

use super::disk::Disk;
use crate::lifecycle::timers::DUE_MAX;
use crate::store::delivery::{Delivery, DeliveryDetails, Marks};
use crate::store::stored::{StoredBucket, StoredMessage, bucket_key};
use crate::{Answer, Command, DeliveredMessage, State};

fn message(offset: u8) -> StoredMessage {
    StoredMessage { offset, queue: 0, digest_high: 1, digest_low: 2, bytes: 3, enqueued_ms: 4, delivery: None }
}

fn bucket(messages: Vec<StoredMessage>) -> StoredBucket {
    StoredBucket { queues: vec!["orders".into()], messages, payers: Vec::new() }
}

/// Why the record is refused.
fn refusal(key: &[u8], bucket: &StoredBucket) -> String {
    let error = State::default().restore(key, &encode(bucket)).unwrap_err();
    assert_eq!(error.key, key);
    error.why
}

#[test]
fn a_sound_record_is_restored_once() {
    let key = bucket_key(7);
    let value = encode(&bucket(vec![message(0), message(63)]));
    let mut state = State::default();
    state.restore(&key, &value).unwrap();
    state.finish_restore().unwrap();
    state.check_invariants();
    assert_eq!(state.live_bodies(0, u64::MAX), [448, 511]);
    assert_eq!(state.restore(&key, &value).unwrap_err().why, "the record is there twice");
}

#[test]
fn a_backed_off_message_that_expires_is_still_dead_after_a_restart() {
    let mut state = State::default();
    let mut disk = Disk::default();
    let at = |index, ms| At { index, log_ms: ms, elapsed_ms: ms, generation: 0, token_floor: 0 };
    let policy = Policy { expired: Expired::Bury, ..Policy::default() };
    state.apply(at(1, 0), &Command::Declare(Declare { queue: "q".into(), policy })).unwrap();
    let options = EnqueueOptions { ttl_ms: 100, ..EnqueueOptions::default() };
    let enqueue = Enqueue { queue: "q".into(), options: Some(Box::new(options)), ..Enqueue::default() };
    state.apply(at(2, 0), &Command::Enqueue(enqueue)).unwrap();
    let dequeue = Dequeue { queue: "q".into(), visibility_ms: 50, ..Dequeue::default() };
    let handed = state.apply(at(3, 10), &Command::Dequeue(dequeue)).unwrap();
    let Answer::Delivered(handed) = handed else { panic!("{handed:?}") };
    let receipt = Receipt { id: handed[0].id, token: handed[0].token };
    let nack = Nack { queue: "q".into(), receipt, delay_ms: Some(1_000), ..Nack::default() };
    state.apply(at(4, 20), &Command::Nack(nack)).unwrap();
    disk.checkpoint(&mut state);
    state.expire(100, 100);
    disk.checkpoint(&mut state);
    assert_eq!(disk.restore(state.engine.store.capacity).records(), state.records());
}

/// Messages that are left after each entry that follows a lowered limit, until nothing more is due.
fn left_after_a_lowered_limit(declare: fn(Declare) -> Command) -> Vec<u64> {
    let mut state = State::default();
    let mut index = 0;
    let mut at = || {
        index += 1;
        At { index, log_ms: 1, elapsed_ms: 1, generation: 0, token_floor: 0 }
    };
    let message = Command::Enqueue(Enqueue { queue: "q".into(), ..Enqueue::default() });
    for _ in 0..2 * DUE_MAX + 500 {
        state.apply(at(), &message).unwrap();
    }
    let policy = Policy { messages_max: 5, overflow: Overflow::DropOldest, ..Policy::default() };
    state.apply(at(), &declare(Declare { queue: "q".into(), policy })).unwrap();
    state.apply(at(), &message).unwrap();
    let mut left = vec![state.totals().ready];
    let mut disk = Disk::default();
    while state.next_deadline_ms().is_some() {
        disk.checkpoint(&mut state);
        state = disk.restore(state.engine.store.capacity);
        state.expire(1, 1);
        state.check_invariants();
        left.push(state.totals().ready);
    }
    left
}

#[test]
fn a_lowered_limit_drops_no_more_at_once_than_an_entry_may() {
    let left = left_after_a_lowered_limit(Command::DeclareGradual);
    assert_eq!(left, [DUE_MAX as u64 + 501, 501, 5]);
    assert_eq!(left_after_a_lowered_limit(Command::Declare), [5], "entries of feature level 1 keep their meaning");
}

/// A state machine with a time for both clocks.
struct Group {
    state: State,
    index: u64,
    now_ms: u64,
}

impl Group {
    fn new() -> Self {
        Self { state: State::default(), index: 0, now_ms: 0 }
    }

    fn command(&mut self, command: Command) -> Answer {
        self.index += 1;
        let at = At { index: self.index, log_ms: self.now_ms, elapsed_ms: self.now_ms, generation: 0, token_floor: 0 };
        self.state.apply(at, &command).unwrap()
    }

    fn put(&mut self, queue: &str, ttl_ms: u64) {
        let options = Some(Box::new(EnqueueOptions { ttl_ms, ..EnqueueOptions::default() }));
        self.command(Command::Enqueue(Enqueue { queue: queue.into(), options, ..Enqueue::default() }));
    }

    fn take(&mut self, queue: &str, count_max: u32) -> Vec<DeliveredMessage> {
        let dequeue = Dequeue { queue: queue.into(), visibility_ms: 600_000, count_max, ..Dequeue::default() };
        let Answer::Delivered(handed) = self.command(Command::Dequeue(dequeue)) else { panic!("no deliveries") };
        handed
    }

    /// Takes a message, and gives it back unseen.
    fn take_and_give_back(&mut self, queue: &str) {
        let receipts = self.take(queue, 1).iter().map(|it| Receipt { id: it.id, token: it.token }).collect();
        self.command(Command::GiveBack(GiveBack { queue: queue.into(), receipts }));
    }

    /// Checks that a restored replica does the same as this one when this time comes.
    fn assert_same_after_a_restart(&mut self, ms: u64) {
        let mut disk = Disk::default();
        disk.checkpoint(&mut self.state);
        let mut restored = disk.restore(self.state.engine.store.capacity);
        for state in [&mut self.state, &mut restored] {
            state.expire(ms, ms);
            state.check_invariants();
        }
        assert!(self.state.records() == restored.records(), "two replicas, two states");
    }
}

#[test]
fn a_message_that_was_given_back_unseen_outlives_a_restart() {
    let mut group = Group::new();
    group.put("q", 0);
    group.take_and_give_back("q");
    group.assert_same_after_a_restart(1);
}

#[test]
fn a_declaration_of_the_first_level_leaves_nothing_for_later_entries() {
    let mut group = Group::new();
    (0..2 * DUE_MAX).for_each(|_| group.put("q", 0));
    let policy = Policy { messages_max: 5, overflow: Overflow::DropOldest, ..Policy::default() };
    let declare = Declare { queue: "q".into(), policy };
    group.command(Command::DeclareGradual(declare.clone()));
    group.put("q", 0);
    group.command(Command::Declare(declare));
    group.assert_same_after_a_restart(1);
}

#[test]
fn a_batch_leaves_the_drops_beyond_its_budget_to_later_entries() {
    let mut group = Group::new();
    (0..4 * DUE_MAX).for_each(|_| group.put("q", 0));
    let policy = Policy { messages_max: 5, overflow: Overflow::DropOldest, ..Policy::default() };
    group.command(Command::DeclareGradual(Declare { queue: "q".into(), policy }));
    let before = group.state.totals().ready;
    group.command(Command::EnqueueBatch(EnqueueBatch::new("q", vec![BatchMessage::default(); 256])));
    let dropped = before + 256 - group.state.totals().ready;
    assert!(dropped <= 2 * DUE_MAX as u64, "{dropped}");
    while group.state.next_deadline_ms().is_some() {
        group.state.expire(1, 1);
    }
    group.state.check_invariants();
    assert_eq!(group.state.totals().ready, 5);
}

#[test]
fn messages_that_expired_in_flight_do_not_hold_up_others_after_a_restart() {
    let mut group = Group::new();
    (0..DUE_MAX).for_each(|_| group.put("q", 1_000));
    let mut taken = 0;
    while taken < DUE_MAX {
        taken += group.take("q", 256).len();
    }
    group.put("q", 5_000);
    group.state.expire(2_000, 2_000);
    group.assert_same_after_a_restart(6_000);
}

#[test]
fn too_old_messages_of_two_queues_expire_in_the_same_order_after_a_restart() {
    let mut group = Group::new();
    // Queue "b" then reuses the slot of queue "gone".
    group.put("gone", 0);
    group.put("a", 0);
    let first = &group.take("gone", 1)[0];
    let which = AckWhich::Receipt { id: first.id, token: first.token };
    group.command(Command::Ack(Ack { queue: "gone".into(), which, if_token: None }));
    for queue in ["b", "a"] {
        let policy = Policy { age_ms_max: 100, expired: Expired::Drop, ..Policy::default() };
        group.command(Command::Declare(Declare { queue: queue.into(), policy }));
        (0..DUE_MAX * 3 / 5).for_each(|_| group.put(queue, 0));
    }
    group.assert_same_after_a_restart(1_000);
}

#[test]
fn a_malformed_key_is_refused() {
    let sound = bucket(vec![message(1)]);
    for key in [b"q".to_vec(), b"l\0\0\0\0\0\0\0\0".to_vec(), b"q\0\0\0\0\0\0\0\0\0".to_vec(), Vec::new()] {
        assert_eq!(refusal(&key, &sound), "the key is not 'q' and the 8 bytes of a bucket");
    }
    assert_eq!(refusal(&bucket_key(1 << 47), &sound), "bucket 140737488355328 lies beyond every log");
}

#[test]
fn a_record_that_would_break_an_invariant_is_refused() {
    assert_eq!(refusal(&bucket_key(1), &bucket(vec![])), "no message in it");
    assert_eq!(refusal(&bucket_key(0), &bucket(vec![message(0)])), "a message at offset 0 where none can be");
    assert_eq!(refusal(&bucket_key(1), &bucket(vec![message(64)])), "a message at offset 64 where none can be");
    assert_eq!(
        refusal(&bucket_key(1), &bucket(vec![message(5), message(5)])),
        "a message at offset 5 where none can be"
    );
    assert_eq!(
        refusal(&bucket_key(1), &bucket(vec![message(5), message(4)])),
        "a message at offset 4 where none can be"
    );
    let elsewhere = StoredMessage { queue: 1, ..message(3) };
    assert_eq!(refusal(&bucket_key(1), &bucket(vec![elsewhere])), "message 3 is in queue 1 of 1");
    let huge = StoredMessage { bytes: 1_048_577, ..message(3) };
    assert_eq!(refusal(&bucket_key(1), &bucket(vec![huge])), "message 3 has a body of 1048577 bytes");
    for (token, count) in [(1, 0), (0, 1)] {
        let never = StoredMessage {
            delivery: Some(Delivery { token, deadline_ms: None, count, began_ms: None, details: None }),
            ..message(3)
        };
        assert_eq!(refusal(&bucket_key(1), &bucket(vec![never])), "message 3 has a delivery that never was");
    }
    let nameless = StoredBucket { queues: vec![String::new()], messages: vec![message(3)], payers: Vec::new() };
    assert_eq!(refusal(&bucket_key(1), &nameless), "a queue's name has 0 bytes");
    let long = StoredBucket { queues: vec!["x".repeat(513)], messages: vec![message(3)], payers: Vec::new() };
    assert_eq!(refusal(&bucket_key(1), &long), "a queue's name has 513 bytes");
}

#[test]
fn the_largest_record_stays_below_64_kib() {
    let name = |number: usize| format!("{number:x<512}");
    let details = DeliveryDetails {
        void: true,
        consumer: "c".repeat(64),
        since_ms: u64::MAX,
        snoozed: true,
        reception: None,
        yields: true,
        marks: Marks {
            is_held_back: false,
            suspicion: Suspicion::Suspect,
            set_aside: true,
            crash_after_ms: u64::MAX,
            has_outlasted: true,
            declined_ms: u64::MAX,
            is_last_attempt: Some(true),
            frees_key: true,
        },
    };
    let known = || Some(Box::new(details.clone()));
    let delivery = Some(Delivery {
        token: u64::MAX,
        deadline_ms: Some(u64::MAX),
        count: u32::MAX,
        began_ms: None,
        details: known(),
    });
    let digest_high = u64::MAX;
    let digest_low = u64::MAX;
    let bytes = 1 << 20;
    let enqueued_ms = u64::MAX;
    let largest = |offset| {
        let delivery = delivery.clone();
        StoredMessage { offset, queue: offset, digest_high, digest_low, bytes, enqueued_ms, delivery }
    };
    let record = StoredBucket {
        queues: (0..64).map(name).collect(),
        messages: (0..64).map(largest).collect(),
        payers: Vec::new(),
    };
    let value = encode(&record);
    assert!(value.len() <= 43 * 1024, "{} bytes", value.len());
    let mut state = State::default();
    state.restore(&bucket_key(1), &value).unwrap();
    state.finish_restore().unwrap();
    assert_eq!(state.records(), [(bucket_key(1), value)]);
}

/// Lets all deliveries time out, then dequeues and acknowledges every message.
fn empty(mut state: State) {
    let at = |index, log_ms| At { index, log_ms, elapsed_ms: 0, generation: 9, token_floor: 0 };
    state.expire(u64::MAX, 0);
    let names: Vec<String> = state.stats().map(|stats| stats.queue.to_owned()).collect();
    for queue in names {
        let dequeue = Dequeue { queue: queue.clone(), visibility_ms: 1, count_max: 256, ..Dequeue::default() };
        let Ok(Answer::Delivered(handed)) = state.apply(at(1 << 47, 0), &Command::Dequeue(dequeue)) else {
            panic!("a dequeue that was refused");
        };
        for DeliveredMessage { id, token, .. } in handed {
            let ack = Ack { queue: queue.clone(), which: AckWhich::Receipt { id, token }, if_token: None };
            assert_eq!(state.apply(at((1 << 47) + 1, 0), &Command::Ack(ack)), Ok(Answer::Acked(Acked { id })));
        }
    }
    state.check_invariants();
    assert!(state.is_empty());
}

proptest! {
    #[test]
    fn a_damaged_record_gives_an_error_or_a_working_state(at in any::<prop::sample::Index>(), flip in 1..=255_u8, cut in any::<prop::sample::Index>()) {
        let handed = Some(Delivery { token: 9, deadline_ms: Some(500), count: 1, began_ms: None, details: None });
        let sound = encode(&bucket(vec![StoredMessage { delivery: handed, ..message(2) }, message(9)]));
        let mut flipped = sound.clone();
        flipped[at.index(sound.len())] ^= flip;
        let mut state = State::default();
        if state.restore(&bucket_key(3), &flipped).is_ok() && state.finish_restore().is_ok() {
            empty(state);
        }
        prop_assert!(State::default().restore(&bucket_key(3), &sound[..cut.index(sound.len())]).is_err());
    }
}
