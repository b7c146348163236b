//! Whether a queue, a key or a tenant may get another delivery now.
//!
//! The answer needs several [parts](super::event::Part). Any of these can prevent a delivery:
//! - A rate limit, or a *hold*: a pause that a client or a running move has put on it (`rate_limiter`).
//! - A maximum in flight. That also counts *held slots*: cancelled jobs whose workers may still run (`held_slots`).
//! - The deletion of the queue (`tasks`).

use trine_primitives::ids::Index;
use trine_protocol::queue::LimitBy;
use trine_protocol::{Error, ErrorCode};

use super::Jobs;
use super::rate_limiter::Spacing;
use super::tasks::RETRY_AFTER_MS;
use crate::store::Store;
use crate::store::queues::Queue;

impl Jobs {
    /// Whether a limit keeps the messages of a key from being delivered, apart from the order within the key.
    pub(crate) fn is_key_blocked(&self, queue: &Queue, key: &str) -> bool {
        self.rate_limiter.blocks(&queue.name, LimitBy::Key, key) || self.is_key_filled_by_cancelled(queue, key)
    }

    /// Whether a key is at its maximum in flight, and cancelled jobs hold some of its slots.
    pub(crate) fn is_key_filled_by_cancelled(&self, queue: &Queue, key: &str) -> bool {
        let held_slots = self.held_slots.count(&queue.name, LimitBy::Key, key) as usize;
        if held_slots == 0 {
            return false;
        }
        let Some(features) = queue.features.as_deref() else { return false };
        let max = features.holders_max(key);
        let live_messages = features.keys.get(key).map_or(0, |of_key| of_key.counted_holders(max));
        held_slots + live_messages >= max
    }

    /// Whether a limit keeps a tenant from taking its turns.
    pub(crate) fn is_tenant_blocked(&self, queue: &Queue, tenant: &str) -> bool {
        self.is_tenant_at_max(queue, tenant) || self.rate_limiter.blocks(&queue.name, LimitBy::Tenant, tenant)
    }

    /// Whether a tenant has as many messages in flight as it may.
    pub(crate) fn is_tenant_at_max(&self, queue: &Queue, tenant: &str) -> bool {
        let Some(features) = queue.features.as_deref() else { return false };
        if features.limits.by != LimitBy::Tenant || features.limits.in_flight_max == 0 {
            return false;
        }
        let in_flight = features.in_flight_by_tenant.get(tenant).copied().unwrap_or(0);
        in_flight + self.held_slots.count(&queue.name, LimitBy::Tenant, tenant) >= features.limits.in_flight_max
    }

    /// How many deliveries the limits of the whole queue allow now; `u64::MAX` if it has none. Under a rate, more than
    /// 1 is an estimate.
    pub(crate) fn allowance(&self, queue: &Queue) -> u64 {
        let is_stopped = self.rate_limiter.blocks(&queue.name, LimitBy::Queue, "")
            || self.rate_limiter.is_held_by_move(&queue.name)
            || self.tasks.is_deleting(&queue.name);
        if is_stopped {
            return 0;
        }
        let limits = queue.limits();
        if limits.by != LimitBy::Queue {
            return u64::MAX;
        }
        let by_rate = limits.rate.map_or(u64::MAX, |rate| Spacing::of(rate).deliveries_at_once());
        let by_slots = match limits.in_flight_max {
            0 => u64::MAX,
            max => u64::from(max).saturating_sub(self.running(queue)),
        };
        by_rate.min(by_slots)
    }

    /// The jobs that count in a queue's own maximum in flight.
    pub(crate) fn running(&self, queue: &Queue) -> u64 {
        queue.in_flight + u64::from(self.held_slots.count(&queue.name, LimitBy::Queue, ""))
    }

    /// At feature level 4, refuses to cancel or replace a job whose copy may be on its way to another queue.
    pub(crate) fn check_not_moving(&self, store: &Store, id: Index) -> Result<(), Error> {
        let queue = store.queue_of(id);
        if !self.rate_limiter.is_held_by_move(&queue.name) || !queue.ready.contains(id) {
            return Ok(());
        }
        // A move takes the messages that were there when it began. Its number is the first id after those.
        let first_id_left_alone = store.profiles.running_task(&queue.name).map_or(0, |running| running.task);
        if id < first_id_left_alone {
            let why = format!("a move may be copying job {id} to another queue: try again");
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(RETRY_AFTER_MS));
        }
        Ok(())
    }
}
