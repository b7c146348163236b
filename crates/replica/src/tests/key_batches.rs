//! Entries that many keys of the cache share, and a main memory with more keys than one step scans.

use trine_cache::{Memory, Room};
use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::cache::{EVICT_LAST_CONTENT_TYPE, KeyWrite, OnlyIf, Put, WriteKey, WriteKeys};

use super::*;
use crate::message::Position;

fn put(key: String, bytes: usize) -> Put {
    Put { key, value: vec![b'v'; bytes].into(), ..Put::default() }
}

/// So many writes whose keys have eight bytes.
fn batch(prefix: char, first: u64, count: u64, bytes: usize) -> WriteKeys {
    let write = |number| KeyWrite::Put(put(format!("{prefix}{number:07}"), bytes));
    WriteKeys { writes: (first..first + count).map(write).collect(), ..WriteKeys::default() }
}

fn evictable(batch: WriteKeys) -> WriteKeys {
    WriteKeys { evictable: true, ..batch }
}

/// So many values that are evicted last, and take 100 bytes each with their key and content type.
fn sessions(first: u64, count: u64) -> WriteKeys {
    let mut batch = evictable(batch('s', first, count, 92 - EVICT_LAST_CONTENT_TYPE.len()));
    for write in &mut batch.writes {
        if let KeyWrite::Put(put) = write {
            put.content_type = EVICT_LAST_CONTENT_TYPE.to_owned();
        }
    }
    batch
}

fn with_room(memory_bytes_max: usize) -> Alone {
    let mut timing = Timing::default();
    timing.cache.memory_bytes_max = memory_bytes_max;
    Alone::with(timing)
}

impl Alone {
    /// Hands a request in, and lets no time pass.
    fn ask(&mut self, id: u64, payer: &Payer, request: impl Into<Request>) {
        let (deadline_us, payer, request) = (self.now.mono_us + 60_000_000, payer.clone(), request.into());
        self.handle(Input::Request {
            id: RequestId(id),
            connection: 1,
            session: None,
            deadline_us,
            payer,
            request: Box::new(request),
        });
    }

    /// The errors of an answered batch.
    fn errors(&mut self, id: u64) -> Option<Vec<ErrorCode>> {
        let reply = self.replies.remove(&RequestId(id))?;
        let Ok(Response::WriteKeys(written)) = reply else { panic!("{reply:?}") };
        Some(written.results.into_iter().filter_map(|result| Some(result.err()?.code)).collect())
    }

    /// Writes a batch, and returns its errors.
    fn writes(&mut self, payer: &Payer, batch: WriteKeys) -> Vec<ErrorCode> {
        self.ask(1, payer, batch);
        let answered = (0..100).find_map(|_| {
            let errors = self.errors(1);
            if errors.is_none() {
                self.wait();
            }
            errors
        });
        answered.expect("it is answered")
    }

    fn entries(&self) -> u64 {
        self.replica.group.raft.last_index()
    }

    fn memory(&self) -> &Memory {
        self.replica.group.machine.memory()
    }

    fn count(&self, prefix: &str) -> usize {
        self.memory().keys(prefix, "").count()
    }
}

#[test]
fn a_batch_of_writes_is_one_entry_and_leaves_no_owner() {
    let mut alone = Alone::new();
    assert_eq!(alone.writes(Payer::NOBODY, batch('a', 0, 1, 1)), []);
    let before = alone.entries();
    assert_eq!(alone.writes(Payer::NOBODY, batch('b', 0, 256, 100)), []);
    assert_eq!((alone.entries() - before, alone.memory().count(), alone.memory().owners().count()), (1, 257, 0));
}

#[test]
fn five_hundred_write_backs_take_a_few_entries() {
    let mut alone = Alone::new();
    alone.request(1, put("first".into(), 1));
    for id in 2..1_002 {
        alone.ask(id, Payer::NOBODY, WriteKey::put(put(format!("k{}", id / 2), 10)).write_back());
    }
    assert_eq!(alone.replica.agent().stats().dirty_lines, 500);
    let before = alone.entries();
    (0..20).for_each(|_| alone.wait());
    assert_eq!((alone.memory().owners().count(), alone.replica.agent().stats().counts.write_backs), (0, 500));
    assert!(alone.entries() - before <= 4, "{} entries", alone.entries() - before);
}

#[test]
fn a_batch_that_the_log_does_not_take_waits_and_is_not_refused() {
    let mut alone = Alone::with(Timing { uncommitted_bytes_max: 1_000, ..Timing::default() });
    alone.writes(Payer::NOBODY, batch('a', 0, 1, 1));
    alone.hanging = Some(Vec::new());
    for id in [2, 3] {
        alone.ask(id, Payer::NOBODY, batch('b', id, 1, 2_000));
    }
    assert_eq!(alone.replies.len(), 0, "a late duplicate would be executed: {:?}", alone.replies);
    alone.hanging.take().into_iter().flatten().for_each(|input| alone.handle(input));
    assert_eq!([alone.errors(2), alone.errors(3)], [Some(vec![]), Some(vec![])]);
}

#[test]
fn no_late_duplicate_is_taken_of_a_batch_that_was_one_too_many() {
    let mut alone = Alone::new();
    let request = Request::from(batch('a', 0, 2, 1024 * 1024));
    // The log applies nothing during a step.
    let mut step = new_step(alone.now);
    let mut forward = |number: u64| {
        let (at, request, payer) = (Position { stream: 7, position: number }, request.clone(), Payer::default());
        let forward =
            Forward { id: number, session: 9, sequence: number, acked_below: 1, opens: 0, request, at, payer };
        alone.replica.role.take_forward(&mut alone.replica.group, &mut step, forward, Some(NodeId::numbered(2)));
        step.effects.send.pop().map(|(_, message)| message)
    };
    assert!((1..=32).all(|number| forward(number).is_none()));
    let refusal = forward(33).expect("an answer");
    let is_refusal = matches!(&*refusal, GroupMessage::Answer(it) if it.result.as_ref().is_err_and(|error| error.code == ErrorCode::Overloaded));
    assert!(is_refusal, "{refusal:?}");
    assert!(matches!(*forward(33).expect("an answer"), GroupMessage::OutOfOrder(7)));
}

#[test]
fn a_forwarded_batch_with_too_many_writes_is_refused() {
    let mut alone = Alone::new();
    let mut step = new_step(alone.now);
    let (at, request) = (Position { stream: 7, position: 1 }, batch('a', 0, 1 << 16, 0).into());
    let forward =
        Forward { id: 1, session: 9, sequence: 1, acked_below: 1, opens: 0, request, at, payer: Payer::default() };
    alone.replica.role.take_forward(&mut alone.replica.group, &mut step, forward, Some(NodeId::numbered(2)));
    let sent = step.effects.send.pop().map(|(_, message)| message);
    let Some(GroupMessage::Answer(answer)) = sent.as_deref() else { panic!("{sent:?}") };
    let error = answer.result.as_ref().unwrap_err();
    assert!(error.message.contains("writes") && step.bus.batches.is_empty(), "{error:?}");
}

#[test]
fn a_large_memory_takes_marked_values_for_ever_and_keeps_the_others_and_the_newest() {
    let mut alone = with_room(200_000);
    assert_eq!(alone.writes(Payer::NOBODY, batch('u', 0, 250, 12)), []);
    for first in (0..30_000).step_by(250) {
        assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('m', first, 250, 12))), [], "from {first}");
        assert!(alone.memory().bytes() <= 200_000);
    }
    let memory = alone.memory();
    assert_eq!(memory.keys("u", "").count(), 250);
    assert_eq!(memory.keys("m", "m0024999").count(), 5_000);
    assert!(memory.count() > 8_000, "{} of 10,000 are left", memory.count());
}

#[test]
fn an_identity_without_marks_is_refused_at_its_share_while_others_write_marked_values() {
    let mut alone = with_room(10_000_000);
    for first in (0..40_000).step_by(250) {
        alone.writes(Payer::NOBODY, batch('u', first, 250, 1));
    }
    let shares = vec![(Table::CacheBytes as u8, 100)];
    let team = Payer::from(Terms { identity: Identity::named("team"), shares, ..Terms::default() });
    assert_eq!(alone.writes(&team, batch('t', 0, 1, 80)), []);
    alone.ask(2, &team, batch('t', 1, 1, 80));
    let answered = (0..100).find_map(|number| {
        assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('m', number, 1, 100))), []);
        alone.errors(2)
    });
    assert_eq!(answered, Some(vec![ErrorCode::TooLarge]));
}

#[test]
fn evictable_values_use_the_little_that_others_leave_and_bring_no_limit_nearer() {
    let mut alone = with_room(100_000);
    assert_eq!(alone.writes(Payer::NOBODY, batch('u', 0, 96, 992)), []);
    for first in 0..200 {
        assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('m', first, 1, 32))), []);
    }
    assert!(alone.memory().evictable().bytes > 3_600, "{:?}", alone.memory().evictable());
    assert_eq!(alone.memory().usage(100_000).next().map(|usage| usage.own), Some(96_000));
}

#[test]
fn evictable_values_give_way_to_each_bound_without_a_write_and_the_room_refuses_nothing() {
    let ample = Room { memory_bytes: u64::MAX, disk_bytes: u64::MAX };
    let of_peer = |room| Input::Peer { from: NodeId::numbered(1), message: Box::new(GroupMessage::Room(room)) };
    for (input, values) in [
        (Input::CacheBounds { bytes_max: 2_000, room: ample }, 90..=100),
        (Input::CacheBounds { bytes_max: 1 << 20, room: Room { memory_bytes: 10_000, ..ample } }, 90..=120),
        (of_peer(Room { disk_bytes: 5_200, ..ample }), 90..=100),
    ] {
        let mut alone = Alone::new();
        assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('m', 0, 250, 12))), []);
        let is_room = !matches!(input, Input::CacheBounds { bytes_max: 2_000, .. });
        alone.handle(input);
        (0..3).for_each(|_| alone.wait());
        assert!(values.contains(&alone.memory().count()), "{} values", alone.memory().count());
        assert_eq!(alone.writes(Payer::NOBODY, batch('u', 0, 1, 20_000)).is_empty(), is_room);
        assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('n', 0, 1, 20_000))).is_empty(), is_room);
    }
}

#[test]
fn a_bound_that_eviction_cannot_reach_still_takes_the_evictable_values() {
    let mut alone = Alone::new();
    assert_eq!(alone.writes(Payer::NOBODY, batch('u', 0, 9, 12)), []);
    assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('m', 0, 9, 12))), []);
    alone.handle(Input::CacheBounds { bytes_max: 100, room: Room { memory_bytes: u64::MAX, disk_bytes: u64::MAX } });
    (0..3).for_each(|_| alone.wait());
    assert_eq!((alone.memory().count(), alone.memory().evictable().count), (9, 0));
}

#[test]
fn pages_evict_no_session_however_little_space_the_sessions_leave() {
    let shares = [(Table::CacheBytes as u8, 10_000)].into_iter().collect();
    let team: Payer = Terms { identity: Identity::named("team"), shares, ..Terms::default() }.into();
    for (payer, bytes_max) in [(Payer::NOBODY, 10_000), (&team, 1 << 20)] {
        for count in [10, 99] {
            let mut alone = with_room(bytes_max);
            assert_eq!(alone.writes(payer, sessions(0, count)), []);
            for number in 0..400 {
                assert_eq!(alone.writes(payer, evictable(batch('p', number, 1, 42))), []);
            }
            assert_eq!(alone.count("s") as u64, count);
        }
    }
}

#[test]
fn a_cache_full_of_pages_and_then_of_sessions_takes_each_login_and_a_result() {
    let mut alone = with_room(10_000);
    assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('p', 0, 190, 42))), []);
    for number in 0..300 {
        assert_eq!(alone.writes(Payer::NOBODY, sessions(number, 1)), []);
        let (logins, kept) = (number as usize + 1, alone.count("s"));
        assert!(kept >= 90.min(logins), "{kept} of {logins} sessions");
        assert!(kept == logins || alone.count("p") == 0, "a session has gone before a page");
    }
    assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('p', 0, 1, 42))), []);
    alone.request(2, put("result".into(), 3_000));
    // A single write that has to wait for eviction is sent again by its node.
    (0..20).for_each(|_| alone.wait());
    assert_eq!((alone.count("result"), alone.count("p")), (1, 0));
    assert!(alone.count("s") >= 60, "{} sessions", alone.count("s"));
}

#[test]
fn a_shrinking_room_takes_the_pages_before_the_sessions() {
    let mut alone = Alone::new();
    assert_eq!(alone.writes(Payer::NOBODY, sessions(0, 50)), []);
    assert_eq!(alone.writes(Payer::NOBODY, evictable(batch('p', 0, 250, 92))), []);
    // A value takes 132 bytes of the disk.
    for (values, sessions, pages) in [(60, 50..=50, 1..=10), (20, 17..=20, 0..=0)] {
        let room = Room { memory_bytes: u64::MAX, disk_bytes: values * 132 };
        alone.handle(Input::CacheBounds { bytes_max: 1 << 20, room });
        (0..20).for_each(|_| alone.wait());
        let left = (alone.count("s"), alone.count("p"));
        assert!(sessions.contains(&left.0) && pages.contains(&left.1), "{left:?} in a room for {values}");
    }
}

#[test]
fn no_condition_sees_a_value_that_expired_while_its_batch_waited_and_elapsed_time_may_jump() {
    let mut alone = Alone::with(Timing { uncommitted_bytes_max: 1_000, ..Timing::default() });
    alone.request(1, Put { ttl_ms: 200, ..put("k".into(), 1) });
    // The wall clock is now ahead of elapsed time, as it is after an outage.
    alone.now.wall_ms += 3_600_000;
    alone.hanging = Some(Vec::new());
    alone.ask(2, Payer::NOBODY, batch('b', 0, 1, 2_000));
    let renewal = Put { only_if: OnlyIf::Present, ttl_ms: 60_000, ..put("k".into(), 2_000) };
    alone.ask(3, Payer::NOBODY, WriteKeys { writes: vec![KeyWrite::Put(renewal)], ..WriteKeys::default() });
    (0..5).for_each(|_| alone.wait());
    alone.hanging.take().into_iter().flatten().for_each(|input| alone.handle(input));
    (0..5).for_each(|_| alone.wait());
    assert_eq!(alone.errors(3), Some(vec![ErrorCode::ConditionFailed]));
}
