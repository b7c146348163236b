//! Jobs that must get their turn: tenants that appear once, rates, give-backs, partitions, and moves back.
//!
//! ```text
//!   tasks            <-- dies, moves back -->  tasks-dead
//!   split, in parts  <-- dies, moves back -->  split-dead
//! ```
//!
//! The real ring assigns these queues to groups. Clients also run the `background` tasks and the
//! [`runners`](super::runners) of a server. They ask the [checker](ProgressChecker) how long a queue is.

mod background;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::placement::{Ring, partition_of};
use trine_protocol::queue::{
    Ack, AckWhich, BackOff, BatchJob, BatchMessage, CancelMove, Dequeue, EnqueueBatch, EnqueueOptions, GiveBack,
    IfQueue, LimitBy, Nack, Policy, Rate, Receipt, Setting, Snooze, StartMove, TenantWeight, Unique,
};
use trine_protocol::{Request, Response};

use super::{Drawn, FAR_MS, forget_oldest, one_of, queue_of, sometimes};
use crate::checker::jobs::ProgressChecker;
use crate::checker::{Operation, Verdict};
use background::{BackgroundTask, Shape};

const TASKS: &str = "tasks";
const TASKS_DEAD: &str = "tasks-dead";
pub(crate) const SPLIT: &str = "split";
pub(crate) const SPLIT_DEAD: &str = "split-dead";
pub(crate) const PARTITIONS: [&str; 3] = ["split#0", "split#1", "split#2"];
const QUEUES: [&str; 7] = [TASKS, TASKS_DEAD, SPLIT, SPLIT_DEAD, PARTITIONS[0], PARTITIONS[1], PARTITIONS[2]];
/// Senders stop at so many messages in a queue, which keeps it far below the budget of an entry.
const BACKLOG_MAX: usize = 16;
/// Senders use the partitions for so long, and then hardly for twice as long: only empty partitions can change.
const TIDE_US: u64 = 1_000_000;

/// The function that gives the group of a queue. A runner cannot take a closure, so at most three groups are used.
pub(super) fn placement(groups: u32) -> fn(&str) -> u32 {
    static RINGS: LazyLock<[Ring; 3]> =
        LazyLock::new(|| [1, 2, 3].map(|groups| Ring::new(groups).expect("a valid number of groups")));
    match groups {
        1 => |queue| RINGS[0].group_of_queue(queue),
        2 => |queue| RINGS[1].group_of_queue(queue),
        _ => |queue| RINGS[2].group_of_queue(queue),
    }
}

/// The group of each queue.
pub(crate) fn homes(groups: u32) -> BTreeMap<&'static str, GroupId> {
    let group_of = placement(groups);
    QUEUES.map(|queue| (queue, GroupId(group_of(queue)))).into()
}

/// Whether a request is for one of these queues.
pub(crate) fn is_named(request: &Request) -> bool {
    queue_of(request).is_some_and(|queue| QUEUES.contains(&queue))
}

/// The senders, workers and operators of these queues.
#[derive(Debug)]
pub(crate) struct Team {
    homes: BTreeMap<&'static str, GroupId>,
    /// The settings of [`TASKS`] and of [`SPLIT`].
    shapes: [Shape; 2],
    background_tasks: Vec<BackgroundTask>,
    in_hand: Vec<(String, Receipt)>,
    /// The number of partitions that the clients have last read.
    partitions: u32,
    jobs: u64,
}

impl Team {
    pub(super) fn new(random: &mut Random, groups: u32) -> Self {
        let by = *random.pick(&[LimitBy::Queue, LimitBy::Key, LimitBy::Tenant]);
        let shapes = [shape(random, by, TASKS_DEAD), shape(random, LimitBy::Key, SPLIT_DEAD)];
        Self { homes: homes(groups), shapes, background_tasks: Vec::new(), in_hand: Vec::new(), partitions: 0, jobs: 0 }
    }

    /// Draws a client's next request.
    pub(super) fn next(&mut self, random: &mut Random, now_us: u64, client: usize, seen: &ProgressChecker) -> Drawn {
        if random.chance(100) {
            self.partitions = seen.partitions();
        }
        self.begin_background_task(random, now_us, seen);
        if !self.background_tasks.is_empty() && random.chance(20) {
            // The node that runs it dies or stalls.
            let mut background_task =
                self.background_tasks.remove(random.below(self.background_tasks.len() as u64) as usize);
            background_task.due_us = now_us + random.below(1_500_000);
            self.background_tasks.extend(random.chance(700).then_some(background_task));
        }
        let step = self.background_tasks.iter_mut().find_map(|background_task| background_task.take(now_us, client));
        let request = step.unwrap_or_else(|| self.work(random, now_us, seen));
        self.routed(request)
    }

    /// The audit's next request, which repairs the partitions. None if nothing is left.
    pub(crate) fn finish(&mut self, now_us: u64, client: usize, seen: &ProgressChecker) -> Option<Drawn> {
        if self.background_tasks.is_empty() && seen.is_unsettled() {
            self.background_tasks.push(BackgroundTask::repartition(&self.shapes[1], seen.partitions(), seen));
        }
        self.background_tasks.first_mut()?.due_us = 0;
        let request =
            self.background_tasks[0].take(now_us, client).expect("the audit asks one question after the other");
        Some(self.routed(request))
    }

    /// Learns from a verdict.
    pub(crate) fn ended(&mut self, operation: &Operation, verdict: &Verdict) {
        self.background_tasks.retain_mut(|background_task| background_task.goes_on(operation, verdict));
        if let (Request::Dequeue(dequeue), Verdict::Answered(Response::Dequeue(got))) = (&operation.request, verdict) {
            self.in_hand.extend(got.deliveries.iter().map(|one| (dequeue.queue.clone(), one.receipt())));
            forget_oldest(&mut self.in_hand);
        }
    }

    fn routed(&self, request: Request) -> Drawn {
        (self.homes[queue_of(&request).expect("it is for a queue")], request)
    }

    /// A few background tasks overlap, as those of an old leader and a new one do.
    fn begin_background_task(&mut self, random: &mut Random, now_us: u64, seen: &ProgressChecker) {
        if !random.chance(*[1_000, 200, 50].get(self.background_tasks.len()).unwrap_or(&0)) {
            return;
        }
        let is_unusable = seen.partitions() < 2 || seen.is_unsettled();
        let is_empty = is_ebb(now_us) && PARTITIONS.iter().all(|queue| seen.backlog(queue) == 0);
        if !seen.moves_dead(TASKS) {
            self.background_tasks.push(BackgroundTask::declare(&self.shapes[0]));
        } else if random.chance(if is_unusable { 400 } else { 2 + 60 * u64::from(is_empty) }) {
            let partitions = if (seen.partitions() == 2) == random.chance(800) { 3 } else { 2 };
            self.background_tasks.push(BackgroundTask::repartition(&self.shapes[1], partitions, seen));
        }
    }

    fn work(&mut self, random: &mut Random, now_us: u64, seen: &ProgressChecker) -> Request {
        if !self.in_hand.is_empty() && random.chance(750) {
            let (queue, receipt) = self.in_hand.remove(random.below(self.in_hand.len() as u64) as usize);
            return report(random, queue, receipt);
        }
        let key = one_of(random, &["", "", "", "k0", "k1", "k2", "k3"]);
        let (queue, dead) = match self.partitions {
            count if count < 2 || random.chance(550) => (TASKS, TASKS_DEAD),
            count if key.is_empty() => (*random.pick(&PARTITIONS[..count as usize]), SPLIT_DEAD),
            count => (PARTITIONS[partition_of(&key, count) as usize], SPLIT_DEAD),
        };
        let is_wanted = queue == TASKS || !is_ebb(now_us) || random.chance(50);
        let has_room = seen.backlog(queue).max(seen.backlog(dead)) < BACKLOG_MAX;
        match random.below(100) {
            0..40 if is_wanted && has_room => {
                let count = if queue == TASKS { random.between(1, 4) } else { 1 };
                let jobs: Vec<_> = (0..count).map(|_| self.job(random, queue, &key)).collect();
                EnqueueBatch { if_queue: Some(IfQueue::Declared), ..EnqueueBatch::new(queue, jobs) }.into()
            }
            // Dead letters gather, so that the partitions may change before they return.
            40..48 if seen.backlog(dead) as u64 > random.below(3) + random.below(3) => {
                match seen.due_moves().find(|(queue, _)| *queue == dead) {
                    Some((_, task)) if random.chance(200) => CancelMove { queue: dead.into(), task }.into(),
                    _ => StartMove { queue: dead.into(), to: String::new(), per_second: *random.pick(&[0, 30]) }.into(),
                }
            }
            _ => {
                let (visibility_ms, count_max) = (random.between(50, 800) as u32, random.between(1, 3) as u32);
                let in_use = [queue].into_iter().chain(PARTITIONS).chain([TASKS]).find(|queue| seen.backlog(queue) > 0);
                let queue = in_use.filter(|_| random.chance(800)).unwrap_or(queue);
                let wait_ms = sometimes(random, 80, 50, 400) as u32;
                Dequeue { queue: queue.into(), visibility_ms, count_max, wait_ms, ..Dequeue::default() }.into()
            }
        }
    }

    fn job(&mut self, random: &mut Random, queue: &str, key: &str) -> BatchMessage {
        self.jobs += 1;
        let once = format!("once{}", self.jobs);
        let options = EnqueueOptions {
            key: key.to_owned(),
            tenant: one_of(random, &["", "plain", "plain", "double", "heavy", &once, &once, &once]),
            priority: random.chance(150).into(),
            max_deliveries: sometimes(random, 500, 1, 4) as u32,
            back_off: random.chance(400).then(|| BackOff::Fixed { ms: random.between(20, 300) as u32 }),
            ..EnqueueOptions::default()
        };
        let unique = (queue == TASKS && random.chance(200)).then(|| Unique { key: "u".into(), ..Unique::default() });
        let job = BatchJob { unique, keep_ms: FAR_MS * random.below(2), ..BatchJob::default() };
        BatchMessage {
            options: Some(Box::new(options)),
            job: (job != BatchJob::default()).then(|| Box::new(job)),
            ..BatchMessage::new(Bytes::from(format!("job{}", self.jobs)))
        }
    }
}

fn is_ebb(now_us: u64) -> bool {
    now_us / TIDE_US % 3 != 2
}

/// How a worker ends a delivery. One job in four nearly always fails.
fn report(random: &mut Random, queue: String, receipt: Receipt) -> Request {
    let Receipt { id, token } = receipt;
    match random.below(100) {
        0..15 => GiveBack { queue, receipts: vec![receipt] }.into(),
        15..20 => Snooze { queue, receipt, delay_ms: sometimes(random, 500, 20, 200), hold: false }.into(),
        _ if random.chance(if id % 4 == 0 { 900 } else { 150 }) => {
            Nack { queue, receipt, reject: random.chance(200), ..Nack::default() }.into()
        }
        _ => Ack { queue, which: AckWhich::Receipt { id, token }, if_token: None }.into(),
    }
}

fn shape(random: &mut Random, by: LimitBy, dead_to: &'static str) -> Shape {
    let policy = Policy {
        fair: by == LimitBy::Tenant || random.chance(700),
        weights: [("double", 2), ("heavy", 5)]
            .map(|(name, weight)| TenantWeight { tenant: name.into(), weight })
            .into(),
        max_deliveries: *random.pick(&[0, 0, 2, 5]),
        back_off: *random.pick(&[BackOff::None, BackOff::None, BackOff::Fixed { ms: 60 }]),
        ..Policy::default()
    };
    let rate = Rate { count: *random.pick(&[0, 0, 4, 10, 40]), per_ms: 1_000 };
    Shape { policy, dead_to, limits: vec![Setting::Rate(rate), Setting::LimitBy(by)] }
}
