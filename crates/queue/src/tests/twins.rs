//! Random commands on two replicas, one of which restarts again and again. Both must give the same answers, have the
//! same records and break no invariant. This finds state that is missing from the records, or that a restore derives
//! wrongly.

use bytes::Bytes;
use proptest::prelude::*;
use trine_primitives::ids::At;
use trine_primitives::testing::short_or_full;
use trine_protocol::queue::{
    AckMany, BackOff, Declare, Decline, Dequeue, Enqueue, EnqueueOptions, Expired, Extend, Flow, GiveBack,
    MessageState, Nack, Overflow, Policy, Purge, Receipt, Redrive, RedriveFilter, SetFlow, TenantWeight, Undeclare,
};

use super::SwitchRules;
use super::disk::Disk;
use crate::store::{Budget, Capacity};
use crate::{Answer, Command, Progress, State};

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "most steps are commands")]
enum Op {
    Command(Command),
    /// Uses the receipt of an earlier delivery.
    Receipt(prop::sample::Index, What),
    Advance(u64, u64),
    /// The spans of the next commands count in log time, or no longer.
    BeforeGap(bool),
    /// Goes on with the last command that is unfinished.
    Resume,
    Checkpoint,
    Restart,
}

#[derive(Clone, Debug)]
enum What {
    Ack,
    Extend(u32),
    Nack { delay_ms: Option<u32>, reject: bool },
    GiveBack,
    Decline { reason: &'static str },
}

fn queue() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b"]).prop_map(str::to_owned)
}

fn options() -> impl Strategy<Value = EnqueueOptions> {
    let word = |words: &'static [&'static str]| prop::sample::select(words).prop_map(str::to_owned);
    let times = (prop_oneof![3 => Just(0), 1 => 1..200_u64], prop_oneof![4 => Just(0), 1 => 1..300_u64]);
    let limits = (0..3_u32, prop::option::of((1..50_u32).prop_map(|ms| BackOff::Fixed { ms })));
    let names = (word(&["", "", "k", "l"]), word(&["", "t", "u"]), word(&["", "", "", "d", "e"]));
    (0..3_u8, names, times, limits).prop_map(
        |(priority, (key, tenant, dedup_id), (delay_ms, ttl_ms), (max_deliveries, back_off))| EnqueueOptions {
            task: None,
            priority,
            key,
            tenant,
            delay_ms,
            at_ms: 0,
            ttl_ms,
            dedup_id,
            max_deliveries,
            back_off,
        },
    )
}

fn policy() -> impl Strategy<Value = Policy> {
    let bounds = (0..4_u32, 0..30_u64, 0..40_u64, prop_oneof![2 => Just(0), 1 => 50..400_u64]);
    let ways = (any::<bool>(), any::<bool>(), any::<bool>(), 0..3_u32, prop_oneof![Just(0), Just(20_u32)]);
    (bounds, ways).prop_map(
        |(
            (max_deliveries, messages_max, bytes_max, age_ms_max),
            (drops, buries, fair, key_in_flight_max, ageing_ms),
        )| Policy {
            max_deliveries,
            back_off: BackOff::Exponential { first_ms: 10, max_ms: 100, jitter_percent: 50 },
            visibility_ms: 60,
            messages_max,
            bytes_max,
            age_ms_max,
            overflow: if drops { Overflow::DropOldest } else { Overflow::Reject },
            expired: if buries { Expired::Bury } else { Expired::Drop },
            dedup_window_ms: 150,
            ageing_ms,
            key_in_flight_max,
            fair,
            weights: vec![TenantWeight { tenant: "t".into(), weight: 3 }],
            partitions: 0,
        },
    )
}

fn command() -> impl Strategy<Value = Command> {
    let enqueue = (queue(), 0..4_usize, prop::option::of(options())).prop_map(|(queue, bytes, options)| {
        Command::Enqueue(Enqueue {
            queue,
            body: Bytes::from(vec![0; bytes]),
            options: options.map(Box::new),
            ..Enqueue::default()
        })
    });
    let consumer = prop::sample::select(vec!["", "c", "c", "d"]).prop_map(str::to_owned);
    let dequeue = (queue(), 1..120_u32, 1..4_u32, consumer).prop_map(|(queue, visibility_ms, count_max, consumer)| {
        Command::Dequeue(Dequeue { queue, visibility_ms, count_max, wait_ms: 0, consumer, holds_back_from: 0 })
    });
    let flow = prop::sample::select(vec![Flow::Open, Flow::Open, Flow::Paused, Flow::Draining]);
    let state =
        prop::option::of(prop::sample::select(vec![MessageState::Dead, MessageState::Delayed, MessageState::InFlight]));
    prop_oneof![
        12 => enqueue,
        10 => dequeue,
        1 => (queue(), policy()).prop_map(|(queue, policy)| Command::Declare(Declare { queue, policy })),
        1 => (queue(), policy()).prop_map(|(queue, policy)| Command::DeclareGradual(Declare { queue, policy })),
        1 => queue().prop_map(|queue| Command::Undeclare(Undeclare { queue })),
        1 => (queue(), flow).prop_map(|(queue, flow)| Command::SetFlow(SetFlow { queue, flow })),
        1 => (queue(), state).prop_map(|(queue, state)| Command::Purge(Purge { queue, state })),
        2 => (queue(), 0..3_u32, 0..40_u32).prop_map(|(queue, count_max, per_second)| {
            let filter = (per_second % 2 == 1).then(|| RedriveFilter { tenant: "t".into(), ..RedriveFilter::default() });
            Command::Redrive(Redrive { queue, filter, count_max, per_second })
        }),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    let what = prop_oneof![
        4 => Just(What::Ack),
        2 => Just(What::GiveBack),
        4 => prop::sample::select(vec!["x", "y", "suspect"]).prop_map(|reason| What::Decline { reason }),
        1 => (1..100_u32).prop_map(What::Extend),
        3 => (prop::option::of(0..80_u32), prop::bool::weighted(0.2)).prop_map(|(delay_ms, reject)| What::Nack { delay_ms, reject }),
    ];
    prop_oneof![
        20 => command().prop_map(Op::Command),
        8 => (any::<prop::sample::Index>(), what).prop_map(|(which, what)| Op::Receipt(which, what)),
        8 => (0..60_u64, 0..60_u64).prop_map(|(log_ms, elapsed_ms)| Op::Advance(log_ms, elapsed_ms)),
        1 => prop::sample::select(vec![990, 60_000]).prop_map(|log_ms| Op::Advance(log_ms, 0)),
        2 => any::<bool>().prop_map(Op::BeforeGap),
        2 => Just(Op::Resume),
        6 => Just(Op::Checkpoint),
        2 => Just(Op::Restart),
    ]
}

struct Twins {
    state: State,
    twin: State,
    disk: Disk,
    at: At,
    /// How far the ids of two commands are apart: beyond 63, no record holds two messages.
    stride: u64,
    receipts: Vec<(String, Receipt)>,
    before_gap: bool,
    /// So many entries are left before the budget holds.
    unbudgeted: usize,
    unfinished: Vec<(Command, Progress)>,
}

impl Twins {
    fn command(&mut self, command: &Command) {
        self.entry(command, None);
    }

    fn entry(&mut self, command: &Command, from: Option<Progress>) {
        self.unbudgeted = self.unbudgeted.saturating_sub(1);
        for state in [&mut self.state, &mut self.twin] {
            state.set_budgeted(self.unbudgeted == 0);
            // Only feature level 1 has no budget, and it sets no message aside.
            state.engine.store.rules.declined_stay_ready = self.unbudgeted == 0;
            state.engine.store.rules.isolates_suspects = self.unbudgeted == 0;
        }
        self.at.index += self.stride;
        let At { log_ms, elapsed_ms, .. } = self.at;
        assert_eq!(self.state.expire(log_ms, elapsed_ms), self.twin.expire(log_ms, elapsed_ms), "timeouts");
        self.state.expect_gap(self.before_gap);
        self.twin.expect_gap(self.before_gap);
        let [one, other] = [&mut self.state, &mut self.twin].map(|state| {
            let answer = match from {
                None => state.apply(self.at, command),
                Some(progress) => Ok(state.resume(self.at, command, progress).expect("no queue has partitions")),
            };
            (answer, state.take_unfinished())
        });
        assert_eq!(one, other, "two replicas answer {command:?}");
        let (answer, unfinished) = one;
        self.unfinished.extend(unfinished.map(|progress| (command.clone(), progress)));
        if let (Ok(Answer::Delivered(handed)), Command::Dequeue(dequeue)) = (answer, command) {
            let receipt = |one: &crate::DeliveredMessage| Receipt { id: one.id, token: one.token };
            self.receipts.extend(handed.iter().map(|one| (dequeue.queue.clone(), receipt(one))));
        }
        self.state.check_invariants();
        self.twin.check_invariants();
        assert_eq!(self.state.records(), self.twin.records(), "records after {command:?}");
    }

    fn step(&mut self, op: &Op) {
        match op {
            Op::Command(command) => self.command(command),
            Op::Receipt(which, what) => {
                if self.receipts.is_empty() {
                    return;
                }
                let (queue, receipt) = which.get(&self.receipts).clone();
                self.command(&match what {
                    What::Ack => Command::AckMany(AckMany { queue, receipts: vec![receipt], if_token: None }),
                    What::GiveBack => Command::GiveBack(GiveBack { queue, receipts: vec![receipt] }),
                    What::Decline { reason } => {
                        Command::Decline(Decline::new(queue, receipt, *reason).waits_for_suspect(*reason == "suspect"))
                    }
                    What::Extend(visibility_ms) => {
                        Command::Extend(Extend { queue, receipt, visibility_ms: *visibility_ms })
                    }
                    What::Nack { delay_ms, reject } => Command::Nack(Nack {
                        queue,
                        receipt,
                        delay_ms: *delay_ms,
                        reason: "why".into(),
                        reject: *reject,
                        if_token: None,
                    }),
                });
            }
            Op::Advance(log_ms, elapsed_ms) => {
                self.at.log_ms += log_ms;
                self.at.elapsed_ms += elapsed_ms;
            }
            Op::BeforeGap(before_gap) => self.before_gap = *before_gap,
            Op::Resume => {
                if let Some((command, progress)) = self.unfinished.pop() {
                    self.entry(&command, Some(progress));
                }
            }
            Op::Checkpoint => drop(self.disk.checkpoint(&mut self.state)),
            Op::Restart => {
                self.disk.checkpoint(&mut self.state);
                self.state = self.disk.restore(self.state.engine.store.capacity);
                self.state.check_invariants();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or_full(100, 3_000), ..ProptestConfig::default() })]

    #[test]
    fn a_replica_that_restarts_is_as_one_that_never_does(
        ops in prop::collection::vec(op(), 1..150),
        stride in prop::sample::select(vec![1_u64, 64]),
        unbudgeted in prop::sample::select(vec![0, 30, usize::MAX]),
        (changes_max, scans_max) in (1..3_usize, 1..3_usize),
    ) {
        let at = At { index: 0, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        let limits = Capacity { budget: Budget { changes_max, scans_max }, ..Capacity::default() };
        let state = Disk::default().restore(limits);
        let twin = Disk::default().restore(limits);
        let (disk, receipts, unfinished) = Default::default();
        let mut twins = Twins { state, twin, disk, at, stride, receipts, before_gap: false, unbudgeted, unfinished };
        for op in &ops {
            twins.step(op);
        }
        twins.step(&Op::Restart);
        twins.command(&Command::Dequeue(Dequeue { queue: "a".into(), visibility_ms: 1, count_max: 256, ..Dequeue::default() }));
    }
}
