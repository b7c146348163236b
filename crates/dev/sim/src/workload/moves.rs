//! How clients use receives and conditions, and move messages between the queues of two groups.
//!
//! [`runners`](super::runners) move the messages. An operator amends the queues, deletes them and creates them again.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::limits::HEADERS_BYTES_MAX;
use trine_protocol::queue::{
    AckBatch, Amend, BatchMessage, CancelMove, DeleteQueue, Delivery, Dequeue, EnqueueBatch, EnqueueOptions, Header,
    IfQueue, NewTimeout, Receipt, Receive, Retime, Setting, ShowQueue, StartMove,
};
use trine_protocol::{Request, Response};

use super::{Drawn, Workload, forget_oldest, one_of, sometimes};
use crate::checker::{Operation, Verdict};

/// The queues, with their groups. Dead messages mostly move to [`DEAD`].
pub(crate) const QUEUES: [(&str, GroupId); 3] = [("far", GroupId(0)), ("near", GroupId(1)), (DEAD, GroupId(1))];
const DEAD: &str = "dead";

/// The clients' shared view of these queues.
#[derive(Debug, Default)]
pub(super) struct Known {
    queues: BTreeMap<String, KnownQueue>,
}

#[derive(Debug, Default)]
struct KnownQueue {
    is_declared: bool,
    version: u64,
    /// The move that runs, or 0.
    task: u64,
    receipts: Vec<Receipt>,
}

/// The queue of a request and its group, if it is one of these.
pub(crate) fn queue_of(request: &Request) -> Option<(&'static str, GroupId)> {
    let queue = super::queue_of(request)?;
    QUEUES.into_iter().find(|(name, _)| *name == queue)
}

pub(super) fn group_of(queue: &str) -> u32 {
    QUEUES.into_iter().find(|(name, _)| *name == queue).map_or(0, |(_, group)| group.0)
}

impl Known {
    /// Learns from a verdict.
    pub(super) fn ended(&mut self, operation: &Operation, verdict: &Verdict) {
        let Some((name, _)) = queue_of(&operation.request) else { return };
        let result = verdict.result();
        let queue = self.queues.entry(name.to_owned()).or_default();
        match &result {
            Ok(Response::ShowQueue(shown)) => {
                let profile = shown.profile.clone().unwrap_or_default();
                (queue.is_declared, queue.version) = (shown.line.declared, profile.version);
                queue.task = profile.running().map_or(0, |running| running.task);
            }
            Ok(Response::Amend(_)) => queue.is_declared = true,
            Ok(Response::StartMove(started)) => queue.task = started.task,
            Ok(Response::Receive(got)) => queue.receipts.extend(got.deliveries.iter().map(Delivery::receipt)),
            _ => {}
        }
        forget_oldest(&mut queue.receipts);
    }
}

impl Workload {
    pub(super) fn next_move(&mut self, random: &mut Random) -> Drawn {
        let known = self.moves.as_mut().expect("asked only where there are moves");
        let (name, group) = *random.pick(&QUEUES);
        let (queue, known) = (name.to_owned(), known.queues.entry(name.to_owned()).or_default());
        let if_queue = Some(if random.chance(300) { IfQueue::Version(known.version) } else { IfQueue::Declared });
        let mut receipts = known.receipts.clone();
        receipts.retain(|_| random.chance(300));
        let request = match random.below(1_000) {
            _ if !known.is_declared && random.chance(500) => {
                Amend { queue, settings: settings(random, name), if_queue: Some(IfQueue::Undeclared) }.into()
            }
            0..25 => Amend { queue, settings: settings(random, name), if_queue }.into(),
            25..40 => DeleteQueue {
                queue,
                if_queue,
                keeps_declaration: random.chance(300) && if_queue.is_some(),
                if_empty: false,
            }
            .into(),
            40..50 => CancelMove { queue, task: known.task }.into(),
            50..100 => ShowQueue { queue }.into(),
            100..400 if name == DEAD || random.chance(20) => {
                let to = if random.chance(600) { "" } else { other_than(random, name) };
                StartMove { queue, to: to.to_owned(), per_second: *random.pick(&[0, 0, 30]) }.into()
            }
            100..400 => {
                let messages: Vec<_> = (0..random.between(1, 5)).map(|_| self.keyed_message(random)).collect();
                EnqueueBatch { if_queue, atomic: random.chance(300), ..EnqueueBatch::new(queue, messages) }.into()
            }
            400..500 if !receipts.is_empty() => {
                AckBatch { queue, receipts, in_time: random.chance(500), ..AckBatch::default() }.into()
            }
            500..620 if !receipts.is_empty() => {
                let timeout = |receipt| NewTimeout { receipt, visibility_ms: *random.pick(&[0, 50, 500]) };
                Retime { queue, timeouts: receipts.into_iter().map(timeout).collect() }.into()
            }
            _ => Receive { if_queue, ..receive(random, queue) }.into(),
        };
        (group, request)
    }

    fn keyed_message(&mut self, random: &mut Random) -> BatchMessage {
        let key = one_of(random, &["", "k0", "k1", "k2"]);
        let dedup_id = if random.chance(300) { format!("d{}", random.below(8)) } else { String::new() };
        let padding = ".".repeat(if random.chance(20) { HEADERS_BYTES_MAX } else { 0 });
        BatchMessage {
            headers: vec![Header::new("number", format!("{}{padding}", self.values))],
            options: Some(Box::new(EnqueueOptions { key, dedup_id, ..EnqueueOptions::default() })),
            ..BatchMessage::new(self.value(random))
        }
    }
}

fn other_than(random: &mut Random, queue: &str) -> &'static str {
    let others: Vec<_> = QUEUES.into_iter().filter(|(name, _)| *name != queue).collect();
    random.pick(&others).0
}

fn receive(random: &mut Random, queue: String) -> Receive {
    let (visibility_ms, count_max) = (random.between(20, 600) as u32, random.between(1, 6) as u32);
    let wait_ms = sometimes(random, 300, 50, 1_500) as u32;
    Receive {
        dequeue: Dequeue { queue, visibility_ms, count_max, wait_ms, ..Dequeue::default() },
        if_queue: None,
        visible: random.chance(150),
        runs: random.chance(600),
        attempt: one_of(random, &["", "", "a0", "a1"]),
    }
}

/// The queues stay far below the budget of an entry, which the checker's model lacks.
fn settings(random: &mut Random, queue: &str) -> Vec<Setting> {
    let (max_deliveries, dead_to) = match random.below(10) {
        0 => (2, ""),
        1 => (2, other_than(random, queue)),
        _ if queue == DEAD => (0, ""),
        _ => (random.between(1, 3) as u32, DEAD),
    };
    let messages_max = Setting::MessagesMax(*random.pick(&[8, 30, 60]));
    vec![Setting::MaxDeliveries(max_deliveries), Setting::DeadTo(dead_to.to_owned()), messages_max]
}
