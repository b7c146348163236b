//! A model of transfers between two groups: the real runners and queues, under a seeded scheduler.
//!
//! Leaders overlap and crash, requests come late and twice, and answers are lost. Queues fill up and drain, one changes
//! its partitions, and the cluster is restored from backups that copy one group after the other. Whatever happens, each
//! job has to be in one place, and each subscribed queue has to get each message once and in order.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::random::Random;
use trine_primitives::testing::short_or_full;
use trine_protocol::placement::{partition, partition_name};
use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::group::{DATE_MS, Group};
use crate::commands::dequeue;
use crate::transfers::{Stepper, Work};

/// The digit in a name is its group.
const JOB_QUEUES: [&str; 3] = ["jobs0", "jobs1", "dead1"];
const TOPICS: [&str; 2] = ["topic0", "topic1"];
const SUBSCRIBERS: [&str; 3] = ["small0", "odd1", PARTITIONED];
const PARTITIONED: &str = "parts1";
const PARTITIONS_MAX: u32 = 3;

fn group_of(queue: &str) -> u32 {
    let (whole, number) = partition(queue).unwrap_or((queue, 0));
    (u32::from(whole.ends_with('1')) + number) % 2
}

/// A group, with what its clients have seen. A restore takes both back.
#[derive(Clone, Default)]
struct Side {
    group: Group,
    sent: Vec<u32>,
    published: Vec<u32>,
    /// The queue, the step and the body of each acknowledged message.
    consumed: Vec<(&'static str, u32, u32)>,
}

struct Model {
    random: Random,
    sides: [Side; 2],
    runners: Vec<(u32, Work, Stepper)>,
    /// Requests that may still arrive.
    late: Vec<Request>,
    /// The first group's copy while a backup runs.
    backup: Option<Side>,
    /// Messages that a restore has undone in their topic, and that a queue may have got before.
    undone: Vec<u32>,
    /// Counts the steps, and so numbers the bodies.
    now: u32,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut model = Self {
            random: Random::new(seed),
            sides: Default::default(),
            runners: Vec::new(),
            late: Vec::new(),
            backup: None,
            undone: Vec::new(),
            now: 0,
        };
        for queue in ["jobs0", "jobs1"] {
            model
                .ask(queue, Amend::new(queue, vec![Setting::DeadTo("dead1".into()), Setting::MessagesMax(5)]))
                .unwrap();
        }
        for queue in ["dead1", "small0"] {
            model.ask(queue, Amend::new(queue, vec![Setting::MessagesMax(3)])).unwrap();
        }
        for topic in TOPICS {
            model.ask(topic, DeclareTopic::new(topic)).unwrap();
            for queue in SUBSCRIBERS {
                model
                    .ask(topic, SubscribeQueue::new(topic, queue).filter(if queue == "odd1" { "*.1" } else { "#" }))
                    .unwrap();
            }
        }
        model
    }

    fn side(&mut self, queue: &str) -> &mut Side {
        &mut self.sides[group_of(queue) as usize]
    }

    fn ask(&mut self, queue: &str, request: impl Into<Request>) -> Result<Response, Error> {
        self.side(queue).group.execute(request.into())
    }

    fn deliver(&mut self, request: Request) -> Result<Response, Error> {
        let (Request::ApplyTransfer(ApplyTransfer { group, .. }) | Request::ReadTransfer(ReadTransfer { group, .. })) =
            &request
        else {
            panic!("{request:?}")
        };
        self.sides[*group as usize].group.execute(request)
    }

    fn step(&mut self) {
        self.now += 1;
        let queue = *self.random.pick(&JOB_QUEUES);
        let group = self.random.below(2) as usize;
        match self.random.below(200) {
            0..8 => self.send(JOB_QUEUES[group]),
            8..12 => self.send(TOPICS[group]),
            12..22 => {
                let rejects = self.random.chance(800);
                self.consume(JOB_QUEUES[group], JOB_QUEUES[group], rejects);
            }
            22..26 => self.consume_copies(),
            26..28 => drop(self.ask(queue, Redrive { queue: queue.into(), ..Redrive::default() })),
            28..32 => {
                let to = (*self.random.pick(&["", "", "jobs0", PARTITIONED])).to_owned();
                drop(self.ask(queue, StartMove { queue: queue.into(), to, per_second: 20 }));
            }
            32..34 => {
                let flow = *self.random.pick(&[Flow::Open, Flow::Open, Flow::Draining]);
                self.ask(queue, SetFlow { queue: queue.into(), flow }).unwrap();
            }
            34..36 if self.backup.is_none() => self.change_partitions(),
            36 => self.sides[group].group.restart(),
            37..39 => self.go_on_with_backup(),
            39..43 if !self.late.is_empty() => {
                let late = self.late.swap_remove(self.random.below(self.late.len() as u64) as usize);
                self.deliver(late).unwrap();
            }
            43..65 if self.runners.len() < 4 => {
                let due = Vec::from_iter(self.sides[group].group.state.due_work());
                if !due.is_empty() {
                    let work = self.random.pick(&due).clone();
                    self.runners.push((
                        group as u32,
                        work.clone(),
                        Stepper::new(group as u32, work, group_of, DATE_MS),
                    ));
                }
            }
            _ if self.runners.is_empty() => {}
            _ => self.step_a_runner(),
        }
    }

    fn step_a_runner(&mut self) {
        let (group, work, mut stepper) =
            self.runners.swap_remove(self.random.below(self.runners.len() as u64) as usize);
        let is_held = self.backup.is_some() && matches!(work, Work::Move(_));
        let Some(request) = stepper.request().cloned().filter(|_| !is_held) else { return };
        stepper.set_awaits_backup(self.backup.is_some() && group == 1);
        if self.random.chance(100) && matches!(request, Request::ApplyTransfer(_)) {
            self.late.push(request.clone());
        }
        let unknown = Err(Error::new(ErrorCode::OutcomeUnknown, ""));
        let result = match self.random.below(25) {
            0 => return,
            1 => unknown,
            2 => self.deliver(request).and(unknown),
            _ => self.deliver(request),
        };
        stepper.answer(result);
        self.runners.push((group, work, stepper));
    }

    /// A published body is even in the first topic and odd in the second. All have one key, which keeps their order.
    fn send(&mut self, queue: &str) {
        let is_topic = TOPICS.contains(&queue);
        let body = self.now * 2 + group_of(queue);
        let options = is_topic.then(|| Box::new(EnqueueOptions { key: "c".into(), ..EnqueueOptions::default() }));
        let message =
            BatchMessage { options, ..BatchMessage::routed(&format!("step.{}", self.now % 2), body.to_string()) };
        if self.ask(queue, EnqueueBatch { atomic: true, ..EnqueueBatch::new(queue, [message]) }).is_ok() {
            let side = self.side(queue);
            if is_topic { &mut side.published } else { &mut side.sent }.push(body);
        }
    }

    /// Takes a message from the queue or partition `name` of a queue. Returns whether there was one.
    fn consume(&mut self, queue: &'static str, name: &str, rejects: bool) -> bool {
        self.now += 1;
        let now = self.now;
        let Side { group, consumed, .. } = self.side(name);
        let at = group.next_entry();
        let taken =
            dequeue::dequeue(&mut group.state.engine, at, &Dequeue { queue: name.into(), ..Dequeue::default() });
        let Some(taken) = taken.unwrap_or_default().pop() else { return false };
        let receipt = Receipt { id: taken.id, token: taken.token };
        if rejects {
            group.execute(Nack { queue: name.into(), receipt, reject: true, ..Nack::default() }.into()).unwrap();
        } else {
            group.state.acknowledge(receipt, None);
            consumed.push((queue, now, String::from_utf8_lossy(&group.contents[&taken.id].body).parse().unwrap()));
        }
        true
    }

    fn consume_copies(&mut self) {
        for queue in SUBSCRIBERS {
            while self.consume(queue, queue, false) {}
        }
        // Like a client, this asks only the partitions that the queue has now.
        let count = self.side(PARTITIONED).group.state.engine.store.partitions_of(PARTITIONED);
        for number in (0..count).filter(|_| count > 1) {
            while self.consume(PARTITIONED, &partition_name(PARTITIONED, number), false) {}
        }
    }

    /// The steps of a node for a new number of partitions, which the queue may refuse.
    fn change_partitions(&mut self) {
        self.consume_copies();
        let step = |model: &mut Self, queue: &str, step| {
            let Ok(Response::Repartition(answer)) = model.ask(queue, Repartition { queue: queue.into(), step }) else {
                panic!("{step:?}")
            };
            answer
        };
        let declare = |queue: &str, partitions| Declare {
            queue: queue.into(),
            policy: Policy { partitions, ..Policy::default() },
        };
        let wanted = self.random.between(1, PARTITIONS_MAX.into()) as u32;
        let token = step(self, PARTITIONED, RepartitionStep::Begin { partitions: wanted }).token;
        if token == 0 {
            return;
        }
        let names = Vec::from_iter((0..PARTITIONS_MAX).map(|number| partition_name(PARTITIONED, number)));
        for name in &names {
            self.ask(name, declare(name, 0)).unwrap();
            step(self, name, RepartitionStep::Close { token });
        }
        step(self, PARTITIONED, RepartitionStep::Allow { token });
        drop(self.ask(PARTITIONED, declare(PARTITIONED, wanted)));
        let Repartitioned { token, partitions, .. } = step(self, PARTITIONED, RepartitionStep::End { token });
        for name in &names {
            step(self, name, RepartitionStep::Settle { token, partitions });
        }
    }

    /// Copies the first group, or copies the second one and restores both. A backup that a step has slipped into is void.
    fn go_on_with_backup(&mut self) {
        let has_slipped = self.sides[1].group.state.take_has_transferred();
        let Some(first) = self.backup.take() else {
            self.backup = Some(self.sides[0].clone());
            return;
        };
        if has_slipped {
            return;
        }
        self.undone.extend(&self.sides[0].published[first.published.len()..]);
        self.sides[0] = first;
        self.runners.clear();
        self.late.clear();
        for Side { group, .. } in &mut self.sides {
            // The worst restore: tokens are higher, but the ids only skip to another bucket, and so may repeat.
            group.token_floor += 1 << 32;
            group.index += 64;
            group.restart();
        }
    }

    /// Without faults and with willing consumers, everything ends.
    fn drain(&mut self) -> Result<(), &'static str> {
        for _ in 0..40 {
            for queue in JOB_QUEUES {
                self.ask(queue, SetFlow { queue: queue.into(), flow: Flow::Open }).unwrap();
                while self.consume(queue, queue, false) {}
            }
            self.consume_copies();
            if self.sides.iter().all(|side| side.group.state.is_empty() && side.group.state.due_work().is_empty()) {
                return Ok(());
            }
            for group in 0..2 {
                for work in self.sides[group as usize].group.state.due_work() {
                    let mut stepper = Stepper::new(group, work, group_of, DATE_MS);
                    for _ in 0..40 {
                        let Some(request) = stepper.request().cloned() else { break };
                        stepper.answer(self.deliver(request));
                    }
                }
            }
        }
        for Side { group, .. } in &self.sides {
            println!("left: {:?}, {:?}", Vec::from_iter(group.state.stats()), group.state.due_work());
        }
        Err("everything arrives")
    }

    fn run(mut self) -> Result<(), &'static str> {
        (0..800).for_each(|_| self.step());
        self.drain()?;
        for late in std::mem::take(&mut self.late) {
            self.deliver(late).unwrap();
        }
        self.drain()?;
        self.sides.iter_mut().for_each(|side| side.group.restart());

        let mut consumed = Vec::from_iter(self.sides.iter().flat_map(|side| side.consumed.clone()));
        consumed.sort_unstable();
        consumed.retain(|(.., body)| !self.undone.contains(body));
        let mut jobs = BTreeMap::from_iter(self.sides.iter().flat_map(|side| &side.sent).map(|body| (*body, 0)));
        consumed.retain(|(.., body)| jobs.get_mut(body).map(|times| *times += 1).is_none());
        if jobs.values().any(|times| *times != 1) {
            println!("jobs, and how often each was consumed: {jobs:?}");
            return Err("each job is in one place");
        }
        for (topic, queue) in (0..2).flat_map(|topic| SUBSCRIBERS.map(|queue| (topic, queue))) {
            let got =
                consumed.iter().filter(|(name, _, body)| *name == queue && body % 2 == topic).map(|(.., body)| body);
            if !got
                .clone()
                .eq(self.sides[topic as usize].published.iter().filter(|body| queue != "odd1" || *body / 2 % 2 == 1))
            {
                println!("{queue} has {:?} of {:?}", Vec::from_iter(got), self.sides[topic as usize].published);
                return Err("each queue gets each message once and in order");
            }
        }
        Ok(())
    }
}

#[test]
fn every_schedule_of_faults_keeps_each_job_in_one_place() {
    let seeds = std::env::var("TRINE_TRANSFER_SEEDS")
        .map_or(short_or_full(30, 5_000), |seeds| seeds.parse().expect("a number"));
    let broken = Vec::from_iter((0..seeds).filter_map(|seed| Some((seed, Model::new(seed).run().err()?))).take(10));
    assert_eq!(broken, []);
}

#[test]
fn a_queue_that_loses_its_partitions_keeps_the_order_of_the_messages_in_transit() {
    assert_eq!([127, 187].map(|seed| Model::new(seed).run()), [Ok(()); 2]);
}

#[test]
fn the_model_finds_each_planted_bug() {
    for bug in [Bug::RepeatedBatchStored, Bug::RepeatedPublishStored, Bug::RemovedWithoutCopy] {
        assert!(bugs::with(bug, || (0..200).any(|seed| Model::new(seed).run().is_err())), "{bug:?}");
    }
}
