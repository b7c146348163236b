//! The only replica of a group finds damage. Repairs from peers are the simulator's matter.

use trine_primitives::record::{self, BLOB_FIRST, SLAB_FIRST};
use trine_protocol::cache::{Get, Put};
use trine_protocol::queue::{JobState, Peek, Purge, ShowJob};

use super::*;

impl Alone {
    fn compact(&mut self) {
        (100..110).for_each(|id| self.enqueue(id, "other", "x"));
    }

    fn first_body_from(&self, id: Index) -> Index {
        self.store.range(body_key(id)..).find_map(|(key, _)| record::body_of(key)).expect("a body")
    }

    /// The answer to a request, from a state store that cannot read one body.
    fn ask_with_damage(&mut self, damaged_id: Index, request: impl Into<Request>) -> Result<Response, Error> {
        self.request(50, request);
        while let Some(Fetch { ticket, mut keys, .. }) = self.fetches.pop() {
            let damaged = Vec::from_iter(keys.contains(&body_key(damaged_id)).then_some(damaged_id));
            keys.retain(|key| *key != body_key(damaged_id));
            let records = keys.into_iter().map(|key| (key.clone(), self.store.get(&key).cloned())).collect();
            self.handle(Input::Fetched { ticket, records, damaged });
        }
        self.replies.remove(&RequestId(50)).expect("an answer")
    }
}

fn put(key: &str, bytes: usize) -> Put {
    Put { key: key.into(), value: vec![b'v'; bytes].into(), ..Put::default() }
}

#[test]
fn a_message_without_an_intact_copy_is_kept_and_holds_up_no_other() {
    let mut alone = Alone::new();

    alone.enqueue(1, "q", "damaged");
    alone.enqueue(2, "q", "intact");
    alone.compact();
    let id = alone.first_body_from(0);
    let error = alone.ask_with_damage(id, Peek { queue: "q".into(), count_max: 2, ..Peek::default() }).unwrap_err();
    assert!(error.message.contains(&format!("message {id} is damaged")), "{error}");

    let dequeue = Dequeue { queue: "q".into(), visibility_ms: 100, count_max: 2, ..Dequeue::default() };
    let Ok(Response::Dequeue(dequeued)) = alone.ask_with_damage(id, dequeue) else { panic!("no answer") };
    assert_eq!(Vec::from_iter(dequeued.deliveries.iter().map(|delivery| &delivery.body[..])), [b"intact"]);
    alone.wait();
    alone.request(4, ShowJob { as_consumer: true, ..ShowJob::new("q", id) });
    let Some(Ok(Response::ShowJob(shown))) = alone.replies.remove(&RequestId(4)) else { panic!("no answer") };
    assert_eq!(shown.state, JobState::Delayed, "it is snoozed, and does not time out");
    alone.compact();
    assert_eq!(alone.replica.repair_status().messages_without_copy, [(id, "q".to_owned())]);
    assert!(alone.store.contains_key(&body_key(id)));

    alone.request(3, Purge { queue: "q".into(), ..Purge::default() });
    (0..100).for_each(|_| alone.wait());
    assert_eq!((alone.replica.repair_status().damaged, alone.replica.group.fatal.clone()), (0, None));
}

#[test]
fn a_value_without_an_intact_copy_fails_its_reads_until_it_is_written() {
    let mut alone = Alone::new();
    alone.request(1, put("k", 10_000));
    alone.compact();
    // Without its line, the node has to ask the home.
    alone.handle(Input::Paused);
    (0..40).for_each(|_| alone.wait());
    let id = alone.first_body_from(BLOB_FIRST);
    let error = alone.ask_with_damage(id, Get { key: "k".into() }).unwrap_err();
    assert!(error.message.contains("the value of 'k' is damaged"), "{error}");
    alone.ask_with_damage(id, put("k", 10_000)).unwrap();
    alone.ask_with_damage(id, Get { key: "k".into() }).unwrap();
}

#[test]
fn a_damaged_slab_is_written_again_from_memory() {
    let mut alone = Alone::new();
    // More than one checkpoint writes again.
    (0..700).for_each(|key: u32| alone.request(1, put(&key.to_string(), 7_000)));
    let id = alone.first_body_from(SLAB_FIRST + 3);
    alone.store.insert(body_key(id), "damaged".into());
    alone.handle(Input::Damaged { id });
    let status = alone.replica.repair_status();
    assert_eq!((status.damaged, status.repaired), (0, 1));
    let machine = &alone.replica.group.machine;
    let restored = Machine::restore(0, machine.applied().clone(), alone.store.clone().into_iter()).unwrap();
    assert_eq!(restored.memory().cells().count(), 700);
    assert!(restored.records() == machine.records());
}
