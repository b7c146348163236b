//! How clients use work queues: keys, tenants, delays, deduplication, hand-offs and transactions.
//!
//! Work queues have names of their own, so that the checks for plain queues stay simple. Queues with an odd number use
//! keys; in those with an even number, tenants take turns. Every message dies after [`DELIVERIES_MAX`] deliveries, and
//! some messages are scheduled for long after the run.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::cache::{OnlyIf, Put};
use trine_protocol::queue::{
    About, AckMany, BackOff, CacheWrite, Declare, Dequeue, Enqueue, EnqueueOptions, ExplainQueue, Extend, HandOff,
    Header, ListQueues, MessageState, Nack, Peek, Policy, QueueReceipt, Receipt, ShowQueue, Transact,
};

use super::{Drawn, FAR_MS, InHand, Workload, one_of, sometimes};

/// A message is dead after this many deliveries.
pub(crate) const DELIVERIES_MAX: u32 = 3;
/// The number of deduplication ids. It is small, so that some messages are duplicates.
const IDS: u64 = 24;

/// The policy of every declared work queue.
pub(crate) fn policy(queue: &str) -> Policy {
    Policy { back_off: BackOff::Fixed { ms: 150 }, fair: takes_turns(queue), ..Policy::default() }
}

/// Whether tenants take turns in a work queue once it is declared. Such a queue has no keys.
pub(crate) fn takes_turns(queue: &str) -> bool {
    queue.ends_with(['0', '2', '4', '6', '8'])
}

impl Workload {
    pub(super) fn next_work_queue_request(&mut self, random: &mut Random, client: usize, group: GroupId) -> Drawn {
        let in_hand = self.clients[client].work.len() as u64;
        if in_hand > 0 && random.chance(600) {
            let position = random.below(in_hand) as usize;
            return self.next_held_work_request(random, client, position);
        }
        let queue = self.name(random, 'j', group);
        let request = match random.below(100) {
            0..46 => {
                let options = Some(Box::new(self.options(random, &queue)));
                Enqueue { queue, body: self.value(random), options, ..Enqueue::default() }.into()
            }
            46..91 => Dequeue {
                holds_back_from: 0,
                queue,
                visibility_ms: random.between(100, 2_500) as u32,
                count_max: random.between(1, 6) as u32,
                wait_ms: sometimes(random, 500, 100, 2_000) as u32,
                consumer: format!("c{client}"),
            }
            .into(),
            91..95 => Declare { policy: policy(&queue), queue }.into(),
            95..97 => Peek { queue, state: MessageState::Dead, after: 0, count_max: 5 }.into(),
            97 => ExplainQueue { queue, about: About::Consumer(format!("c{client}")) }.into(),
            98 => ShowQueue { queue }.into(),
            _ => ListQueues { group: group.0, after: String::new() }.into(),
        };
        (group, request)
    }

    fn options(&mut self, random: &mut Random, queue: &str) -> EnqueueOptions {
        let turns = takes_turns(queue);
        EnqueueOptions {
            key: if turns { String::new() } else { one_of(random, &["", "k0", "k1"]) },
            tenant: if turns { one_of(random, &["", "t0", "t1"]) } else { String::new() },
            delay_ms: match random.below(100) {
                0..6 => FAR_MS,
                6..16 => random.between(50, 400),
                _ => 0,
            },
            dedup_id: if random.chance(200) { format!("d{}", random.below(IDS)) } else { String::new() },
            max_deliveries: DELIVERIES_MAX,
            ..EnqueueOptions::default()
        }
    }

    /// Draws what a client does with a message that it holds.
    fn next_held_work_request(&mut self, random: &mut Random, client: usize, position: usize) -> Drawn {
        let messages = &mut self.clients[client].work;
        let keep = random.chance(80);
        let (group, queue, delivery) = if keep { messages[position].clone() } else { messages.remove(position) };
        let receipt = delivery.receipt();
        let request = match random.below(100) {
            _ if self.swarm.transactions && random.chance(400) => {
                self.transact(random, client, (group, queue, delivery)).into()
            }
            0..35 => AckMany { receipts: vec![receipt], queue, if_token: None }.into(),
            35..50 => {
                AckMany { receipts: self.other_receipts(client, group, &queue, receipt), queue, if_token: None }.into()
            }
            50..70 => {
                let delay_ms = match random.below(3) {
                    0 => None,
                    1 => Some(0),
                    _ => Some(random.between(50, 900) as u32),
                };
                let reason = "not now".to_owned();
                Nack { queue, receipt, delay_ms, reason, ..Nack::default() }.into()
            }
            70..73 => Nack { queue, receipt, reject: true, ..Nack::default() }.into(),
            73..85 => {
                let visibility_ms = random.between(200, 2_500) as u32;
                self.clients[client].work.push((group, queue.clone(), delivery));
                Extend { queue, receipt, visibility_ms }.into()
            }
            _ => self.hand_off(random, client, (group, queue, delivery)).into(),
        };
        (group, request)
    }

    /// This receipt, and those of the client's other messages from the same queue.
    fn other_receipts(&mut self, client: usize, group: GroupId, queue: &str, first: Receipt) -> Vec<Receipt> {
        let messages = &mut self.clients[client].work;
        let mut receipts = vec![first];
        messages.retain(|(of_group, of_queue, delivery)| {
            let receipt = delivery.receipt();
            let taken = *of_group == group && of_queue == queue && receipts.iter().all(|other| other.id != receipt.id);
            if taken {
                receipts.push(receipt);
            }
            !taken
        });
        receipts
    }

    /// A bookmark under the message's delivery, or a hand-off with headers that mostly leaves a result. The keys are
    /// those that all clients read and write.
    fn transact(&mut self, random: &mut Random, client: usize, (group, queue, delivery): InHand) -> Transact {
        let if_delivery = Some(QueueReceipt { queue: queue.clone(), receipt: delivery.receipt() });
        let only_if = if random.chance(150) { OnlyIf::Absent } else { OnlyIf::Anything };
        let put = Put { key: self.name(random, 'k', group), value: self.value(random), only_if, ..Put::default() };
        let write = Some(Box::new(CacheWrite::Put(put)));
        if random.chance(550) {
            self.clients[client].work.push((group, queue, delivery));
            return Transact { if_delivery, write, ..Transact::default() };
        }
        Transact {
            if_delivery: if_delivery.filter(|_| random.chance(500)),
            headers: vec![Header::new("number", self.values.to_string())],
            write: write.filter(|_| random.chance(750)),
            ..self.hand_off(random, client, (group, queue, delivery)).into()
        }
    }

    /// A hand-off acknowledges a message, enqueues the next one, and may release or renew a lock, sometimes with a
    /// wrong token.
    fn hand_off(&mut self, random: &mut Random, client: usize, (group, queue, delivery): InHand) -> HandOff {
        let options = EnqueueOptions { max_deliveries: DELIVERIES_MAX, ..EnqueueOptions::default() };
        let next = self.name(random, 'j', group);
        let body = self.value(random);
        let enqueue = Enqueue { queue: next, body, options: Some(Box::new(options)), ..Enqueue::default() };
        let lock = self.lock_step(random, client, group);
        HandOff { ack: Some(QueueReceipt { queue, receipt: delivery.receipt() }), enqueue: Some(enqueue), lock }
    }
}
