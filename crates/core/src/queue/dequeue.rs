//! Dequeue: delivers ready messages to a consumer.

use trine_protocol::limits::{BATCH_MAX, CONSUMER_BYTES_MAX, VISIBILITY_MS_DEFAULT, VISIBILITY_MS_MAX};
use trine_protocol::queue::{Dequeue, Flow};
use trine_protocol::{Error, ErrorCode};

use super::DeliveredMessage;
use super::delivery::{BodyKey, Delivery, DeliveryDetails};
use super::state::{State, check_name, check_unpartitioned, too_large};
use super::table::Slot;
use crate::bugs::{self, Bug};
use crate::ids::{At, Index};

impl State {
    pub(super) fn dequeue(&mut self, at: At, dequeue: &Dequeue) -> Result<Vec<DeliveredMessage>, Error> {
        check_name(&dequeue.queue)?;
        if dequeue.visibility_ms > VISIBILITY_MS_MAX {
            return Err(out_of_range("visibility_ms", dequeue.visibility_ms, VISIBILITY_MS_MAX));
        }
        if dequeue.count_max > BATCH_MAX {
            return Err(out_of_range("count_max", dequeue.count_max, BATCH_MAX));
        }
        if dequeue.consumer.len() > CONSUMER_BYTES_MAX {
            return Err(too_large("consumer's name", dequeue.consumer.len(), CONSUMER_BYTES_MAX));
        }
        self.check_not_retired(&dequeue.queue)?;
        let Some(slot) = self.queues.find(&dequeue.queue) else {
            return Ok(Vec::new());
        };
        check_unpartitioned(&self.queues[slot])?;
        if self.queues[slot].flow() == Flow::Paused && !bugs::has(Bug::PausedDelivers) {
            return Ok(Vec::new());
        }
        let visibility_ms = self.visibility_ms(slot, dequeue.visibility_ms);
        let deadline_ms = at.stamp_ms.saturating_add(u64::from(visibility_ms));
        let mut delivered = Vec::new();
        let mut bytes = 0;
        for _ in 0..dequeue.count_max.max(1) {
            let Some(id) = self.next_ready(slot, at.stamp_ms).filter(|_| self.allowance(slot) > 0) else { break };
            bytes += self.messages[id].bytes as usize;
            if bytes > self.limits.batch_bytes_max && !delivered.is_empty() {
                break;
            }
            delivered.push(self.deliver(slot, id, at, deadline_ms, &dequeue.consumer));
        }
        Ok(delivered)
    }

    /// The visibility timeout for a request: its own, else that of the queue's policy, else the default.
    pub(super) fn visibility_ms(&self, slot: Slot, requested_ms: u32) -> u32 {
        let policy_ms = self.queues[slot].policy().visibility_ms;
        [requested_ms, policy_ms].into_iter().find(|ms| *ms > 0).unwrap_or(VISIBILITY_MS_DEFAULT)
    }

    /// Puts a ready message in flight.
    fn deliver(&mut self, slot: Slot, id: Index, at: At, deadline_ms: u64, consumer: &str) -> DeliveredMessage {
        self.mark_dirty(id);
        self.charge_tenant(slot, id);
        self.leave_ready(slot, id);
        let queue = &mut self.queues[slot];
        let message = &self.messages[id];
        self.counts.delivered += 1;
        let mut count = 1;
        if let Some(previous) = queue.deliveries.get(&id) {
            if !previous.is_void() {
                self.by_body.remove(&BodyKey::new(id, message, previous));
            }
            count = previous.count.saturating_add(1);
            self.counts.redelivered += u64::from(previous.count > 0);
        }
        let details = (!consumer.is_empty()).then(|| {
            Box::new(DeliveryDetails {
                consumer: consumer.to_owned(),
                since_ms: at.stamp_ms,
                ..DeliveryDetails::default()
            })
        });
        let delivery = Delivery { token: at.token(), deadline_ms: Some(deadline_ms), count, details };
        self.by_body.insert(BodyKey::new(id, message, &delivery));
        self.timers.deadlines.insert((deadline_ms, id));
        queue.deliveries.insert(id, delivery);
        queue.in_flight += 1;
        queue.traffic.delivered += 1;
        queue.in_flight_bytes += u64::from(message.bytes);
        self.gauges.in_flight += 1;
        self.hold_key(slot, id);
        self.flight_began(slot, id);
        DeliveredMessage { id, token: at.token(), deliveries: count, attributes: self.wire_attributes(id) }
    }
}

fn out_of_range(field: &str, value: u32, value_max: u32) -> Error {
    Error::new(ErrorCode::InvalidArgument, format!("{field} is {value}, at most {value_max} is allowed"))
}
