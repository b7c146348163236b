//! How clients and operators use managed queues: priorities, times to live, limits, pauses and purges.
//!
//! Managed queues have names of their own, so that the checks for plain and work queues stay simple. The name also
//! selects one of four [`policies`](policy), which never changes.

use std::collections::BTreeSet;

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::queue::{
    AckMany, Declare, Dequeue, Enqueue, EnqueueOptions, Expired, Flow, MessageState, Nack, Overflow, Peek, Policy,
    Purge, SetFlow, ShowQueue,
};

use super::{Drawn, FAR_MS, Workload, sometimes};

/// The number of priorities. It is small, so that some messages have equal ones.
const PRIORITIES: u64 = 4;

/// The clients' shared view of managed queues.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// Queues that somebody has asked to declare.
    declared: BTreeSet<String>,
    /// Queues that somebody has asked to pause or drain, and nobody has asked to open since.
    stopped: BTreeSet<String>,
}

/// The policy of a declared managed queue, by its name. One allows few messages and rejects further ones; one drops the
/// oldest instead; one allows few bytes and keeps expired messages as dead ones; one limits only the age.
pub(crate) fn policy(queue: &str) -> Policy {
    let digits: u32 = queue.chars().filter_map(|letter| letter.to_digit(10)).sum();
    match digits % 4 {
        0 => Policy { messages_max: 6, ..Policy::default() },
        1 => Policy { messages_max: 8, overflow: Overflow::DropOldest, ..Policy::default() },
        2 => Policy { bytes_max: 400, expired: Expired::Bury, ..Policy::default() },
        _ => Policy { age_ms_max: 5_000, ..Policy::default() },
    }
}

impl Workload {
    pub(super) fn next_managed_queue_request(&mut self, random: &mut Random, client: usize, group: GroupId) -> Drawn {
        let in_hand = self.clients[client].managed.len() as u64;
        if in_hand > 0 && random.chance(500) {
            return self.next_held_managed_request(random, client, in_hand);
        }
        let queue = self.name(random, 'm', group);
        let known = self.managed.as_mut().expect("asked only where there are managed queues");
        if known.declared.insert(queue.clone()) {
            return (group, Declare { policy: policy(&queue), queue }.into());
        }
        if known.stopped.contains(&queue) && random.chance(150) {
            known.stopped.remove(&queue);
            return (group, SetFlow { queue, flow: Flow::Open }.into());
        }
        let request = match random.below(1_000) {
            0..420 => {
                let options = Some(Box::new(options(random)));
                Enqueue { queue, body: self.value(random), options, ..Enqueue::default() }.into()
            }
            420..840 => Dequeue {
                queue,
                visibility_ms: random.between(100, 2_500) as u32,
                count_max: random.between(1, 4) as u32,
                wait_ms: sometimes(random, 100, 100, 1_000) as u32,
                ..Dequeue::default()
            }
            .into(),
            840..890 => {
                known.stopped.insert(queue.clone());
                let flow = if random.chance(650) { Flow::Paused } else { Flow::Draining };
                SetFlow { queue, flow }.into()
            }
            890..910 => {
                let only = [MessageState::Ready, MessageState::InFlight, MessageState::Dead];
                let state = random.chance(250).then(|| *random.pick(&only));
                Purge { queue, state }.into()
            }
            910..920 => Declare { policy: policy(&queue), queue }.into(),
            920..930 => Peek { queue, state: MessageState::Dead, after: 0, count_max: 5 }.into(),
            _ => ShowQueue { queue }.into(),
        };
        (group, request)
    }

    /// Draws what a client does with a message that it holds.
    fn next_held_managed_request(&mut self, random: &mut Random, client: usize, in_hand: u64) -> Drawn {
        let position = random.below(in_hand) as usize;
        let keep = random.chance(80);
        let held = &mut self.clients[client].managed;
        let (group, queue, delivery) = if keep { held[position].clone() } else { held.remove(position) };
        let receipt = delivery.receipt();
        if random.chance(650) {
            return (group, AckMany { queue, receipts: vec![receipt], if_token: None }.into());
        }
        let delay_ms = Some(if random.chance(600) { 0 } else { random.between(50, 600) as u32 });
        (group, Nack { queue, receipt, delay_ms, ..Nack::default() }.into())
    }
}

fn options(random: &mut Random) -> EnqueueOptions {
    EnqueueOptions {
        priority: random.below(PRIORITIES) as u8,
        ttl_ms: match random.below(100) {
            0..15 => random.between(50, 1_500),
            15..20 => random.between(3_000, 40_000),
            20..30 => FAR_MS,
            _ => 0,
        },
        ..EnqueueOptions::default()
    }
}
