//! A replica that gets no ticks while it rests does everything at the same instants as one that gets them all.

use trine_cache::BLOB_BYTES_MIN;
use trine_protocol::cache::{Delete, Put};
use trine_protocol::lock::Inspect;

use super::*;

const TICK_US: u64 = 20_000;

/// Lets two seconds pass. Returns the number of ticks, and for each request the instant of its answer.
fn pass(alone: &mut Alone, skips: bool) -> (usize, BTreeMap<RequestId, u64>) {
    let (mut ticks, mut answered) = (0, BTreeMap::new());
    for _ in 0..2_000_000 / TICK_US {
        alone.now.mono_us += TICK_US;
        alone.now.wall_ms += TICK_US / 1_000;
        if !skips || alone.replica.rests_until_us(alone.now).is_none() {
            ticks += 1;
            alone.handle(Input::Tick);
        }
        alone.answer_fetches();
        for id in alone.replies.keys() {
            answered.entry(*id).or_insert(alone.now.mono_us);
        }
    }
    (ticks, answered)
}

#[test]
fn an_idle_replica_needs_one_tick_for_each_heartbeat_and_keeps_its_lease() {
    let mut alone = Alone::new();
    pass(&mut alone, true);
    assert_eq!(pass(&mut alone, true).0, 20);
    // The last renewal is at most two heartbeats old.
    assert!(alone.replica.agent().lease_left_us(alone.now.mono_us) > 750_000);
}

#[test]
fn a_node_that_only_reads_keeps_its_session() {
    let mut alone = Alone::new();
    for id in 1..40 {
        alone.request(id, Inspect { lock: "l".into() });
        pass(&mut alone, true);
    }
    alone.request(40, Put { key: "k".into(), ..Put::default() });
    let written = &alone.replies[&RequestId(40)];
    assert!(written.is_ok(), "{written:?}");
}

#[test]
fn a_resting_replica_frees_the_space_of_a_deleted_value() {
    let mut alone = Alone::with(Timing { remove_us: 1_500_000, ..Timing::default() });
    let files = |alone: &Alone| alone.store.keys().filter(|key| !trine_primitives::record::is_loaded(key)).count();
    alone
        .request(1, Put { key: "k".into(), value: vec![b'v'; BLOB_BYTES_MIN].into(), through: true, ..Put::default() });
    alone.replica.durability.complete_state_store(&alone.replica.group).expect("it takes part");
    alone.wait();
    alone.request(2, Delete { key: "k".into(), through: true, ..Delete::default() });
    assert_eq!(files(&alone), 1);
    let entries = alone.replica.group.raft.last_index();
    assert!(pass(&mut alone, true).0 < 30);
    assert_eq!((files(&alone), alone.replica.group.raft.last_index()), (0, entries));
}

#[test]
fn a_rest_delays_no_timeout_and_no_expiry() {
    let waits = |queue: &str, wait_ms| Dequeue { queue: queue.into(), wait_ms, ..Dequeue::default() };
    for ms in [310_u32, 330, 350, 370, 390] {
        let options = Some(Box::new(EnqueueOptions { delay_ms: ms.into(), ..EnqueueOptions::default() }));
        let cases: [Vec<Request>; 4] = [
            vec![waits("q", ms).into()],
            vec![Enqueue { queue: "q".into(), options, ..Enqueue::default() }.into(), waits("q", 10_000).into()],
            vec![
                Acquire::new("l", "a", ms).into(),
                Acquire { wait_ms: 10_000, ..Acquire::new("l", "b", 9_000) }.into(),
            ],
            vec![Acquire::new("l", "a", 9_000).into(), Acquire { wait_ms: ms, ..Acquire::new("l", "b", 9_000) }.into()],
        ];
        for requests in cases {
            let [(all_ticks, expected), (ticks, answered)] = [false, true].map(|skips| {
                let mut alone = Alone::new();
                (1..).zip(&requests).for_each(|(id, request)| alone.request(id, request.clone()));
                pass(&mut alone, skips)
            });
            assert_eq!(answered, expected, "{requests:?}");
            assert_eq!(answered.len(), requests.len(), "{requests:?}");
            assert!(ticks < all_ticks / 2, "{ticks} ticks for {requests:?}");
        }
    }
}
