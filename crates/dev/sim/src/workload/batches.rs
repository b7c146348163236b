//! How clients use batches: a request that was drawn for one message or one receipt grows into one for several.
//!
//! So batches meet every kind of queue and option that single commands meet, and the ids of all later messages of their
//! group are ahead of the log's indexes.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::Request;
use trine_protocol::queue::{
    Ack, AckAndDequeue, AckBatch, AckWhich, BatchMessage, Dequeue, EnqueueBatch, Header, Receipt,
};

use super::Workload;

impl Workload {
    pub(super) fn maybe_batch(
        &mut self,
        random: &mut Random,
        client: usize,
        group: GroupId,
        request: Request,
    ) -> Request {
        match request {
            Request::Enqueue(enqueue) if random.chance(300) => {
                let mut batch = EnqueueBatch::new(&enqueue.queue, [BatchMessage::from(&enqueue)]);
                // Now and then more than a bucket holds.
                let more_max = if enqueue.queue.starts_with('q') && random.chance(30) { 80 } else { 5 };
                for _ in 0..random.below(more_max) {
                    let body = self.value(random);
                    let headers =
                        if random.chance(300) { vec![Header::new("n", self.values.to_string())] } else { Vec::new() };
                    batch.messages.push(BatchMessage { body, headers, ..BatchMessage::from(&enqueue) });
                }
                batch.atomic = random.chance(300);
                if !batch.atomic && enqueue.queue.starts_with('q') && self.values.is_multiple_of(2) {
                    // Each batch has a stream of its own, because the checkers expect no refusal of a late copy.
                    batch.dedup_id = format!("trine:seq:{:016x}:{:012x}:{:012x}:{client:08x}", self.values, 1, 0);
                }
                EnqueueBatch { if_token: enqueue.if_token, ..batch }.into()
            }
            Request::Ack(Ack { queue, which: AckWhich::Receipt { id, token }, if_token })
                if queue.starts_with('q') && random.chance(500) =>
            {
                let mut receipts = vec![Receipt { id, token }];
                self.clients[client].deliveries.retain(|(of_group, of_queue, delivery)| {
                    let is_taken = (*of_group, of_queue) == (group, &queue) && random.chance(800);
                    receipts.extend(is_taken.then(|| delivery.receipt()));
                    !is_taken || random.chance(100)
                });
                let ack =
                    AckBatch { queue: queue.clone(), receipts, atomic: random.chance(400), if_token, in_time: false };
                let (visibility_ms, count_max) = (random.between(100, 2_500) as u32, random.between(1, 8) as u32);
                let dequeue = Dequeue { queue, visibility_ms, count_max, ..Dequeue::default() };
                if random.chance(500) { AckAndDequeue { ack, dequeue }.into() } else { ack.into() }
            }
            other => other,
        }
    }
}
