//! Random histories with all features: exclusive, shared and counted locks, several at once, waits,
//! reservations, confirmations, cancellations, sessions and forced releases.
//!
//! After each step all invariants must hold, two replicas must give the same answers although one
//! of them keeps restarting, no waiter may have been overtaken, and unused locks must be gone.

use std::collections::BTreeMap;

use proptest::prelude::*;
use trine_primitives::ids::At;
use trine_primitives::testing::short_or_full;
use trine_protocol::lock::{Acquire, AcquireInLine, Cancel, ForceRelease, Mode, Release, Renew};

use super::disk::Disk;
use crate::stuck::tests::check_search;
use crate::{Answer, Bounds, Caller, Command, EndedWait, State};

const KEEP_MS: u32 = 1_000;

#[derive(Clone, Debug)]
enum Op {
    Acquire { locks: Vec<u8>, client: u8, mode: u8, wait_ms: u16, lease_ms: u16, more: u8 },
    Release { lock: u8, client: u8, token: bool },
    Renew { lock: u8, client: u8, lease_ms: u16 },
    Cancel { back: u8 },
    GiveUp { back: u8 },
    Again { back: u8 },
    Confirm,
    Interrupt { back: u8 },
    TakeOver { back: u8 },
    Force { lock: u8 },
    EndSession { session: u8 },
    Advance { ms: u16 },
    Restart,
}

fn op() -> impl Strategy<Value = Op> {
    let locks = prop::collection::vec(0..4_u8, 1..3);
    let lock = 0..4_u8;
    let client = 0..4_u8;
    prop_oneof![
        10 => (locks, client.clone(), 0..4_u8, 0..3_000_u16, 1..2_000_u16, any::<u8>()).prop_map(
            |(locks, client, mode, wait_ms, lease_ms, more)| Op::Acquire { locks, client, mode, wait_ms, lease_ms, more }
        ),
        6 => (lock.clone(), client.clone(), any::<bool>()).prop_map(|(lock, client, token)| Op::Release { lock, client, token }),
        2 => (lock.clone(), client, 1..2_000_u16).prop_map(|(lock, client, lease_ms)| Op::Renew { lock, client, lease_ms }),
        1 => (0..8_u8).prop_map(|back| Op::Cancel { back }),
        1 => (0..8_u8).prop_map(|back| Op::GiveUp { back }),
        2 => (0..8_u8).prop_map(|back| Op::Again { back }),
        4 => Just(Op::Confirm),
        1 => (0..8_u8).prop_map(|back| Op::Interrupt { back }),
        2 => (0..8_u8).prop_map(|back| Op::TakeOver { back }),
        1 => lock.prop_map(|lock| Op::Force { lock }),
        1 => (1..4_u8).prop_map(|session| Op::EndSession { session }),
        4 => (0..1_500_u16).prop_map(|ms| Op::Advance { ms }),
        2 => Just(Op::Restart),
    ]
}

fn bounds() -> Bounds {
    Bounds { waiters_max: 12, previous_max: 3, ..Bounds::default() }
}

/// Two replicas, and the waits in progress.
struct Bench {
    state: State,
    twin: State,
    disk: Disk,
    at: At,
    ended: Vec<u64>,
    /// The budget of an entry.
    steps_max: usize,
    /// The acquires that wait, each with the index of its entry and the locks that it asks for.
    waits: BTreeMap<(u64, u64), (u64, Vec<String>)>,
}

impl Bench {
    fn new(steps_max: usize) -> Self {
        let at = At { index: 0, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        let state = || Disk::default().restore(bounds());
        let (disk, ended, waits) = Default::default();
        Self { state: state(), twin: state(), disk, at, ended, steps_max, waits }
    }

    /// Identifies the command `back` entries ago.
    fn caller(&self, back: u8) -> Caller {
        let index = self.at.index.saturating_sub(u64::from(back));
        Caller { session: 1 + index % 3, sequence: index }
    }

    fn both<T: PartialEq + std::fmt::Debug>(&mut self, act: impl Fn(&mut State, At) -> T) -> T {
        self.at.index += 1;
        let ended = std::mem::take(&mut self.ended);
        let Self { at, steps_max, .. } = *self;
        let run = |state: &mut State| {
            let before = state.counts().expired;
            let expired = (state.expire_part(at, &ended, steps_max), state.counts().expired - before);
            let mut ended_waits = state.take_ended_waits();
            let answer = act(state, at);
            ended_waits.extend(state.take_ended_waits());
            (expired, ended_waits, answer)
        };
        let one = run(&mut self.state);
        let other = run(&mut self.twin);
        // A restarted replica checks all its wait queues at once, so waits that end in the same
        // entry may be in a different order.
        let sorted = |ended_waits: &[EndedWait]| {
            let mut ended_waits = ended_waits.to_vec();
            ended_waits.sort_by_key(|one| (one.session, one.sequence));
            ended_waits
        };
        let of_one = (one.0, sorted(&one.1), &one.2);
        let of_other = (other.0, sorted(&other.1), &other.2);
        assert_eq!(of_one, of_other, "two replicas, one of which has restarted");
        let (sessions_done, _) = one.0;
        self.ended = ended[sessions_done..].to_vec();
        let mut granted = one.1.iter().filter(|wait| wait.result.is_ok());
        assert!(granted.all(|wait| Some(&wait.session) != self.ended.first()), "a grant to a session that ends");
        self.check_order(&one.1, &ended[..sessions_done]);
        one.2
    }

    /// Checks that a granted waiter was first in all its wait queues, apart from others granted by
    /// the same entry.
    fn check_order(&mut self, ended_waits: &[EndedWait], ended: &[u64]) {
        self.waits.retain(|(session, _), _| !ended.contains(session));
        for one in ended_waits {
            let wait = self.waits.remove(&(one.session, one.sequence));
            let (Some((came, locks)), Ok(Answer::Granted(_))) = (wait, &one.result) else { continue };
            let before = self
                .waits
                .values()
                .find(|(other, theirs)| *other < came && theirs.iter().any(|lock| locks.contains(lock)));
            assert!(before.is_none(), "{before:?} was overtaken by {came}");
        }
    }

    fn acquire(&mut self, command: Command) {
        let acquire = command.acquire().expect("an acquire");
        let locks: Vec<String> = acquire.locks().map(str::to_owned).collect();
        let index = self.at.index + 1;
        let by = Caller { session: 1 + index % 3, sequence: index };
        // Only with an earlier position of its own may an acquire get ahead of others.
        let own_positions = self.state.waiters.table.iter().filter(|(_, it)| {
            it.keep_ms > 0
                && it.acquire.client == acquire.client
                && it.acquire.mode == acquire.mode
                && it.acquire.locks().eq(acquire.locks())
        });
        let positions: Vec<u64> = own_positions.map(|(ticket, _)| *ticket).chain([index]).collect();
        match self.both(|state, at| state.apply(at, by, &command)) {
            Ok(Answer::Waiting) => {
                let position = self.state.waiters.find_by_command(by.session, by.sequence).expect("it waits");
                assert!(positions.contains(&position), "{position} is the position of another");
                self.waits.insert((by.session, by.sequence), (position, locks));
            }
            Ok(Answer::Granted(_)) => {
                let mut ahead = self.waits.values().filter(|(position, _)| *position < positions[0]);
                let before = ahead.find(|(_, theirs)| theirs.iter().any(|lock| locks.contains(lock)));
                assert!(before.is_none(), "{before:?} was overtaken at once");
            }
            _ => {}
        }
    }

    fn repeat(&mut self, by: Caller, wait_ms: u32) {
        let repeated = AcquireInLine::new(Acquire { wait_ms, ..Acquire::default() }, 0);
        self.both(|state, at| {
            state.keep_alive(at, by);
            state.repeat_in_line(at, by, &repeated);
        });
    }

    fn step(&mut self, op: &Op) {
        let name = |number: u8| format!("l{number}");
        let client = |number: u8| format!("c{number}");
        match op {
            Op::Acquire { locks, client: who, mode, wait_ms, lease_ms, more } => {
                let mode = match mode {
                    0 | 1 => Mode::Exclusive,
                    2 => Mode::Shared,
                    _ => Mode::Permits { count: 1 + u32::from(more % 2), of: 2 + u32::from(more % 3) },
                };
                let mut locks: Vec<String> = locks.iter().map(|lock| name(*lock)).collect();
                locks.dedup();
                let mut acquire = Acquire::new(locks[0].clone(), client(*who), u32::from(*lease_ms));
                acquire.also = locks[1..].to_vec();
                acquire.mode = mode;
                acquire.wait_ms = u32::from(*wait_ms);
                acquire.through_session = more % 8 == 7;
                acquire.delay_ms = if more % 16 == 5 { 300 } else { 0 };
                self.acquire(match more / 64 {
                    0 => Command::AcquireInLine(AcquireInLine::new(acquire, 0)),
                    1 => Command::AcquireInLine(AcquireInLine::new(acquire, KEEP_MS)),
                    _ => Command::Acquire(acquire),
                });
            }
            Op::Confirm => {
                if let Some(&(session, sequence)) = self.twin.turns().first() {
                    self.repeat(Caller { session, sequence }, 1);
                }
            }
            Op::Interrupt { back } => self.repeat(self.caller(*back), 0),
            Op::TakeOver { back } => {
                if let Some(waiter) = self.state.waiters.table.values().nth_back(usize::from(*back / 2)) {
                    self.acquire(Command::AcquireInLine(AcquireInLine::new(waiter.acquire.clone(), KEEP_MS)));
                }
            }
            Op::Release { lock, client: who, token } => {
                let lock = name(*lock);
                let token = if *token { self.state.holder(&lock).map_or(0, |held| held.token) } else { 0 };
                let command = Command::Release(Release { lock, client: client(*who), token, ..Release::default() });
                drop(self.both(move |state, at| state.apply(at, Caller::default(), &command)));
            }
            Op::Renew { lock, client: who, lease_ms } => {
                let lock = name(*lock);
                let token = self.state.holder(&lock).map_or(1, |held| held.token);
                let lease_ms = u32::from(*lease_ms);
                let command = Command::Renew(Renew { lock, client: client(*who), token, lease_ms, ..Renew::default() });
                drop(self.both(move |state, at| state.apply(at, Caller::default(), &command)));
            }
            Op::Cancel { back } => {
                let target = self.caller(*back);
                let command =
                    Command::Cancel(Cancel { lock: "l0".into(), sequence: target.sequence, ..Cancel::default() });
                drop(self.both(move |state, at| state.apply(at, target, &command)));
            }
            Op::GiveUp { back } => {
                let by = self.caller(*back);
                self.waits.remove(&(by.session, by.sequence));
                self.both(move |state, at| state.abandon_wait(at, by));
            }
            Op::Again { back } => {
                let by = self.caller(*back);
                self.both(move |state, at| state.keep_alive(at, by));
            }
            Op::Force { lock } => {
                let command = Command::ForceRelease(ForceRelease { lock: name(*lock) });
                drop(self.both(move |state, at| state.apply(at, Caller::default(), &command)));
            }
            Op::EndSession { session } => self.ended.push(u64::from(*session)),
            Op::Advance { ms } => self.at.log_ms += u64::from(*ms),
            Op::Restart => {
                self.disk.checkpoint(&mut self.state);
                self.state = self.disk.restore(bounds());
            }
        }
        self.state.check_invariants();
        self.twin.check_invariants();
        check_search(&self.state);
        assert_eq!(self.state.records(), self.twin.records());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or_full(100, 900), ..ProptestConfig::default() })]

    #[test]
    fn random_histories_keep_invariants_and_never_overtake_a_waiter(
        ops in prop::collection::vec(op(), 1..120),
        steps_max in prop::sample::select(vec![1, 2, usize::MAX]),
    ) {
        let mut bench = Bench::new(steps_max);
        for op in &ops {
            bench.step(op);
        }
        // After everyone has left, only the previous grants remain.
        bench.steps_max = usize::MAX;
        bench.ended = vec![1, 2, 3];
        bench.at.log_ms += 100_000;
        bench.both(|_, _| ());
        bench.at.log_ms += 100_000;
        bench.both(|_, _| ());
        let left = bench.state.stats();
        prop_assert_eq!((left.held, left.waiting), (0, 0));
        prop_assert!(bench.state.list_locks("", "", 0).locks.is_empty());
    }
}
