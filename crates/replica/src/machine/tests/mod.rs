//! Sessions and locks together: waits that are cancelled, abandoned, or expire with their session; and writes that
//! require a grant.

mod offers;
mod quotas;
mod stored_bytes;

use trine_cache as cache;
use trine_lock as lock;
use trine_primitives::ids::{Incarnation, NodeId};
use trine_primitives::{level, record};
use trine_protocol::limits::DEDUP_WINDOW_MS_DEFAULT;
use trine_protocol::lock::{Acquire, Cancel, IfToken, Release};
use trine_protocol::queue::{Ack, AckWhich, Dequeue, Enqueue, EnqueueOptions};
use trine_protocol::{Error, ErrorCode};
use trine_queue as queue;
use trine_raft::Entry;

use crate::machine::Machine;
use crate::machine::command::{Answer, Command, Once, Operation, Outcome, Stored};

struct Bench {
    machine: Machine,
    index: u64,
    log_ms: u64,
    elapsed_ms: u64,
}

impl Bench {
    fn new() -> Self {
        Self { machine: Machine::new(0), index: 0, log_ms: 1_000, elapsed_ms: 0 }
    }

    fn entry(&mut self, command: &Command) -> Outcome {
        self.index += 1;
        let data = record::encode(command).into();
        let index = self.index;
        let Self { log_ms, elapsed_ms, .. } = *self;
        let entry = Entry { index, term: 1, log_ms, elapsed_ms, data, membership: None };
        let command = Command::read(&entry, level::HIGHEST).unwrap();
        let outcome = self.machine.apply(&entry, command.as_ref());
        self.machine.check_invariants();
        outcome
    }

    fn session(&mut self, timeout_ms: u32) -> u64 {
        match self.entry(&Command::OpenSessionFor(timeout_ms)) {
            Outcome::Session(Ok(session)) => session,
            other => panic!("{other:?}"),
        }
    }

    fn once(&mut self, (session, sequence): (u64, u64), acked_below: u64, operation: Operation) -> Stored {
        match self.entry(&Command::Once(Once::new(session, sequence, acked_below, operation))) {
            Outcome::Once { result, .. } => result,
            other => panic!("{other:?}"),
        }
    }

    fn lock(&mut self, by: (u64, u64), command: lock::Command) -> Stored {
        self.once(by, 1, Operation::Lock(command))
    }

    fn acquire(&mut self, by: (u64, u64), client: &str, wait_ms: u32) -> Stored {
        self.lock(by, lock::Command::Acquire(Acquire { wait_ms, ..Acquire::new("demo", client, 10_000) }))
    }

    fn cancel(&mut self, by: (u64, u64), client: &str, sequence: u64, give_back: bool) -> (bool, u64) {
        let lock = "demo".to_owned();
        let client = client.to_owned();
        let also = Vec::new();
        match self.lock(by, lock::Command::Cancel(Cancel { lock, sequence, client, give_back, also })) {
            Ok(Answer::Lock(lock::Answer::Cancelled(cancelled))) => (cancelled.was_waiting, cancelled.token),
            other => panic!("{other:?}"),
        }
    }

    fn holder(&self) -> Option<&str> {
        self.machine.lock().holder("demo").map(|held| &*held.client)
    }
}

fn token(stored: &Stored) -> u64 {
    match stored {
        Ok(Answer::Lock(lock::Answer::Granted(granted))) => granted.token,
        other => panic!("{other:?}"),
    }
}

fn code<T: std::fmt::Debug>(result: &Result<T, Error>) -> ErrorCode {
    result.as_ref().expect_err("it is refused").code
}

const WAITING: Stored = Ok(Answer::Lock(lock::Answer::Waiting));

#[test]
fn a_cancelled_re_entry_leaves_the_grant_that_it_entered() {
    let mut scene = Bench::new();
    let session = scene.session(60_000);
    let first = scene.acquire((session, 1), "a", 0);
    let reenter = Acquire { reenter: token(&first), ..Acquire::new("demo", "a", 10_000) };
    let again = scene.lock((session, 2), lock::Command::Acquire(reenter));
    assert_eq!(token(&again), token(&first));
    scene.cancel((session, 3), "a", 2, true);
    assert_eq!(scene.holder(), Some("a"), "only the second entry is undone");
    let release = Release { lock: "demo".into(), client: "a".into(), token: token(&first), ..Release::default() };
    scene.lock((session, 4), lock::Command::Release(release)).expect("a release");
    assert_eq!(scene.holder(), None, "one release is enough");
}

#[test]
fn a_repeated_acquire_gets_the_grant_that_it_waited_for() {
    let mut bench = Bench::new();
    let session = bench.session(60_000);
    let first = token(&bench.acquire((session, 1), "a", 0));
    assert_eq!(bench.acquire((session, 2), "b", 5_000), WAITING);
    assert_eq!(bench.acquire((session, 2), "b", 5_000), WAITING, "the same number again continues the wait");
    let release = Release { lock: "demo".into(), client: "a".into(), token: first, ..Release::default() };
    bench.lock((session, 3), lock::Command::Release(release)).unwrap();
    let finished = bench.machine.take_finished_waits();
    assert_eq!(finished.len(), 1);
    assert_eq!((finished[0].0, finished[0].1, token(&finished[0].2)), (session, 2, bench.index));
    assert_eq!(token(&bench.acquire((session, 2), "b", 5_000)), finished[0].2.as_ref().map_or(0, |_| bench.index - 1));
    assert_eq!(bench.holder(), Some("b"));
}

#[test]
fn a_number_that_belongs_to_another_command_is_refused() {
    let mut bench = Bench::new();
    let session = bench.session(60_000);
    let granted = token(&bench.acquire((session, 1), "a", 0));
    assert_eq!(bench.acquire((session, 2), "b", 5_000), WAITING);
    for sequence in [1, 2] {
        let enqueue = Enqueue { queue: "q".into(), body: "m".into(), ..Enqueue::default() };
        let enqueue = Operation::Queue(queue::Command::Enqueue(enqueue));
        assert_eq!(code(&bench.once((session, sequence), 1, enqueue)), ErrorCode::InvalidArgument);
        let release = Release { lock: "demo".into(), client: "a".into(), token: granted, ..Release::default() };
        assert_eq!(code(&bench.lock((session, sequence), lock::Command::Release(release))), ErrorCode::InvalidArgument);
    }
    assert_eq!((bench.machine.queue().totals().counts.enqueued, bench.holder()), (0, Some("a")));
    assert_eq!(token(&bench.acquire((session, 1), "a", 0)), granted, "the command that has it gets its answer");
    assert_eq!(bench.acquire((session, 2), "b", 5_000), WAITING);
}

#[test]
fn a_number_is_not_used_for_two_commands_of_the_same_kind() {
    let mut bench = Bench::new();
    bench.entry(&Command::OpenSessionAs(77, 60_000));
    let enqueue = |body: &str, delay_ms: u64| {
        let options = Some(Box::new(EnqueueOptions { delay_ms, ..EnqueueOptions::default() }));
        let enqueue = Enqueue { queue: "q".into(), body: body.to_owned().into(), options, ..Enqueue::default() };
        Operation::Queue(queue::Command::Enqueue(enqueue))
    };
    let first = bench.once((77, 1), 1, enqueue("a", 5));
    assert_eq!(bench.once((77, 1), 1, enqueue("a", 6)), first, "another leader may convert its times otherwise");
    assert_eq!(code(&bench.once((77, 1), 1, enqueue("b", 5))), ErrorCode::InvalidArgument);
    token(&bench.acquire((77, 2), "a", 0));
    assert_eq!(code(&bench.acquire((77, 3), "b", 0)), ErrorCode::LockHeld);
    assert_eq!(code(&bench.acquire((77, 3), "c", 0)), ErrorCode::InvalidArgument, "it does not get another's error");
    assert_eq!(code(&bench.acquire((77, 3), "b", 70)), ErrorCode::LockHeld, "the same command with less time to wait");
    assert_eq!(bench.machine.queue().totals().counts.enqueued, 1);
}

#[test]
fn a_deduplication_id_lasts_as_long_if_a_gap_is_counted_after_it() {
    let mut bench = Bench::new();
    let session = bench.session(2 * DEDUP_WINDOW_MS_DEFAULT);
    let options = Some(Box::new(EnqueueOptions { dedup_id: "id".into(), ..EnqueueOptions::default() }));
    let enqueue = Enqueue { queue: "q".into(), body: "m".into(), options, ..Enqueue::default() };
    let once = |sequence| {
        let operation = Operation::Queue(queue::Command::Enqueue(enqueue.clone()));
        Once::new(session, sequence, 1, operation)
    };
    bench.entry(&Command::OnceBeforeGap(once(1), 0));
    bench.elapsed_ms += 3_600_000;
    bench.log_ms += u64::from(DEDUP_WINDOW_MS_DEFAULT) - 1;
    for (sequence, expected) in [(2, true), (3, false)] {
        let Outcome::Once { result: Ok(Answer::Queue(queue::Answer::Enqueued { duplicate, .. })), .. } =
            bench.entry(&Command::Once(once(sequence)))
        else {
            panic!("it is no enqueue")
        };
        assert_eq!(duplicate, expected, "command {sequence}");
        bench.log_ms += 1;
    }
}

#[test]
fn delays_and_times_to_live_last_as_long_if_a_gap_is_counted_after_them() {
    let mut bench = Bench::new();
    let session = bench.session(60_000);
    let options = EnqueueOptions { delay_ms: 1_000, ttl_ms: 3_000, ..EnqueueOptions::default() };
    let enqueue = Enqueue { queue: "q".into(), options: Some(Box::new(options)), ..Enqueue::default() };
    let operation = Operation::Queue(queue::Command::Enqueue(enqueue));
    let once = Once::new(session, 1, 1, operation);
    bench.entry(&Command::OnceBeforeGap(once, 0));
    bench.elapsed_ms += 3_600_000;
    let mut seen = Vec::new();
    for _ in 0..4 {
        bench.entry(&Command::Tick);
        let totals = bench.machine.queue().totals();
        seen.push((totals.delayed, totals.ready));
        assert!(bench.machine.next_deadline_ms().is_none_or(|due_ms| due_ms > bench.log_ms), "nothing is left over");
        bench.log_ms += 1_000;
    }
    assert_eq!(seen, [(1, 0), (0, 1), (0, 1), (0, 0)]);
}

#[test]
fn a_cancelled_acquire_that_arrives_late_does_not_wait() {
    let mut bench = Bench::new();
    let session = bench.session(60_000);
    bench.acquire((session, 1), "a", 0).unwrap();
    assert_eq!(bench.cancel((session, 3), "b", 2, true), (false, 0), "it has not arrived yet");
    assert_eq!(code(&bench.acquire((session, 2), "b", 5_000)), ErrorCode::WaitCancelled);
    assert_eq!(bench.machine.lock().stats().waiting, 0);
    assert_eq!(bench.acquire((session, 4), "c", 5_000), WAITING);
    assert_eq!(bench.cancel((session, 5), "c", 4, false), (true, 0));
    assert_eq!(code(&bench.acquire((session, 4), "c", 5_000)), ErrorCode::WaitCancelled);
}

#[test]
fn cancelling_a_granted_acquire_returns_its_token_or_releases_it() {
    let mut bench = Bench::new();
    let session = bench.session(60_000);
    let granted = token(&bench.acquire((session, 1), "a", 5_000));
    assert_eq!(bench.cancel((session, 2), "a", 1, false), (false, granted));
    assert_eq!(bench.holder(), Some("a"));
    assert_eq!(bench.acquire((session, 3), "b", 5_000), WAITING);
    assert_eq!(bench.cancel((session, 4), "a", 1, true), (false, 0));
    assert_eq!(bench.holder(), Some("b"), "released, and granted to the waiter");
}

#[test]
fn an_abandoned_acquire_no_longer_waits() {
    let mut bench = Bench::new();
    let session = bench.session(60_000);
    bench.acquire((session, 1), "a", 0).unwrap();
    assert_eq!(bench.acquire((session, 2), "b", 5_000), WAITING);
    assert_eq!(bench.once((session, 3), 3, Operation::KeepAlive), Ok(Answer::Kept));
    assert_eq!(bench.machine.lock().stats().waiting, 0, "everything below 3 is acknowledged");
}

#[test]
fn the_end_of_a_session_ends_its_waits_and_its_grants() {
    let mut bench = Bench::new();
    let short = bench.session(2_000);
    let long = bench.session(60_000);
    let through = Acquire { through_session: true, ..Acquire::new("demo", "a", 10_000) };
    bench.lock((short, 1), lock::Command::Acquire(through)).unwrap();
    assert_eq!(bench.acquire((short, 2), "b", 60_000), WAITING);
    assert_eq!(bench.acquire((long, 1), "c", 60_000), WAITING);
    assert_eq!(bench.machine.next_deadline_ms(), Some(3_000), "the short session's end");
    bench.log_ms = 3_000;
    bench.entry(&Command::Tick);
    assert_eq!(bench.holder(), Some("c"));
    assert_eq!(bench.machine.lock().stats().waiting, 0);
    assert_eq!(code(&bench.acquire((short, 2), "b", 60_000)), ErrorCode::SessionExpired);
}

#[test]
fn writes_that_require_a_grant_succeed_only_while_it_holds() {
    let mut bench = Bench::new();
    let session = bench.session(60_000);
    let mut sequence = 0;
    let mut write = |bench: &mut Bench, token: u64| {
        let if_token = Some(IfToken { lock: "demo".into(), token });
        let enqueue = Enqueue { queue: "q".into(), body: "m".into(), if_token: if_token.clone(), ..Enqueue::default() };
        let which = AckWhich::Receipt { id: 77, token: 78 };
        let ack = Ack { queue: "q".into(), which, if_token: if_token.clone() };
        let node = NodeId::numbered(1);
        let write = cache::WriteId { session, sequence: 900 };
        let own = cache::Own::refusal("k".into(), node, Incarnation(1), write);
        let own = cache::Own { refused: false, value: Some("v".into()), through: true, if_token, ..own };
        [
            Operation::Queue(queue::Command::Enqueue(enqueue)),
            Operation::Queue(queue::Command::Ack(ack)),
            Operation::Own(own),
        ]
        .map(|operation| {
            sequence += 1;
            bench.once((session, 1_000 + sequence), 1, operation).map(drop).map_err(|error| error.code)
        })
    };
    let granted = token(&bench.acquire((session, 1), "a", 0));
    assert_eq!(write(&mut bench, granted), [Ok(()), Err(ErrorCode::NotInFlight), Ok(())], "each is checked by itself");
    assert_eq!(write(&mut bench, granted + 1), [Err(ErrorCode::LockNotHeld); 3]);
    bench.log_ms += 10_000;
    bench.entry(&Command::Tick);
    assert_eq!(write(&mut bench, granted), [Err(ErrorCode::LockNotHeld); 3], "the lease is over");
    let later = token(&bench.acquire((session, 2), "b", 0));
    assert_eq!(write(&mut bench, granted), [Err(ErrorCode::StaleToken); 3], "and another client has the lock");
    assert_eq!(write(&mut bench, later)[0], Ok(()));
    assert_eq!(bench.machine.queue().totals().counts.enqueued, 2);
    let none = Dequeue { queue: "other".into(), ..Dequeue::default() };
    bench.once((session, 3), 1, Operation::Queue(queue::Command::Dequeue(none))).unwrap();
}

#[test]
fn a_time_to_live_counts_outages_from_level_4_but_not_one_that_came_before_its_write() {
    for (level, awaits_gap, counts) in [(3, false, false), (4, false, true), (4, true, false)] {
        let mut bench = Bench::new();
        let write = cache::WriteId { session: bench.session(0), sequence: 1 };
        let own = cache::Own::refusal(
            "k".into(),
            trine_primitives::ids::NodeId::numbered(1),
            trine_primitives::ids::Incarnation(1),
            write,
        );
        let own = cache::Own { value: Some("v".into()), expires: cache::Expires::In(500), refused: false, ..own };
        let sent = Some(crate::Sent { level, ..Default::default() });
        let once = Once { sent, ..Once::new(write.session, 1, 1, Operation::Own(own)) };
        assert!(once.operation.effect().has_spans);
        bench.entry(&if awaits_gap { Command::OnceBeforeGap(once, 0) } else { Command::Once(once) });
        let has_expired = |(ms, outage_ms): (u64, u64)| {
            let now = cache::Clocks { log_ms: bench.log_ms + ms, elapsed_ms: ms + outage_ms, uncounted_ms: 0 };
            bench.machine.memory().has_expired("k", now)
        };
        assert_eq!([(499, 0), (500, 0), (0, 500)].map(has_expired), [false, true, counts]);
    }
}

#[test]
fn a_semaphore_keeps_its_size_until_the_log_announces_level_4() {
    let mut bench = Bench::new();
    let session = bench.session(0);
    let mut acquire = |sequence, of, level| {
        let mode = trine_protocol::lock::Mode::Permits { count: 1, of };
        let operation = Operation::Lock(lock::Command::Acquire(Acquire { mode, ..Acquire::new("pool", "a", 1_000) }));
        let sent = Some(crate::Sent { level, ..Default::default() });
        let outcome = bench.entry(&Command::Once(Once { sent, ..Once::new(session, sequence, 1, operation) }));
        matches!(outcome, Outcome::Once { result: Ok(_), .. })
    };
    assert_eq!([acquire(1, 2, 0), acquire(2, 4, 0), acquire(3, 4, level::RESIZES)], [true, false, true]);
}

#[test]
fn an_ephemeral_value_expires_with_its_session_on_a_restored_replica_too() {
    let mut bench = Bench::new();
    let session = bench.session(5_000);
    let acquire = lock::Command::Acquire(Acquire { through_session: true, ..Acquire::new("l", "a", 1) });
    bench.lock((session, 1), acquire).unwrap();
    let if_token = Some(IfToken { lock: "l".into(), token: bench.index });
    let put = cache::Mutation::of(cache::MutationKind::PutEphemeral { value: "v".into(), content_type: String::new() });
    let new = cache::Mutation { if_token, ..put }.apply_to("k", &bench.machine.memory().stored("k")).unwrap();
    let own =
        cache::Own::refusal("k".into(), NodeId::numbered(1), Incarnation(1), cache::WriteId { session, sequence: 2 });
    let own = cache::Own { value: new.value, expires: new.expires, refused: false, ..own };
    bench.once((session, 2), 1, Operation::Own(own)).unwrap();
    for (later_ms, expired) in [(4_000, 0), (2_000, 1)] {
        bench.log_ms += later_ms;
        bench.entry(&Command::Tick);
        let restored =
            Machine::restore(0, bench.machine.applied().clone(), bench.machine.records().into_iter()).unwrap();
        assert_eq!([&bench.machine, &restored].map(|it| it.memory().expired(Default::default()).count()), [expired; 2]);
    }
}
