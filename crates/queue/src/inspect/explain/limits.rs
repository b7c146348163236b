//! The causes that keep ready messages from their consumers: rates, holds, maximums in flight, moves and deletions.

use trine_primitives::ids::Index;
use trine_protocol::queue::{FurtherCause, LimitBy, Rate};
use trine_protocol::words::{counted, span};

use super::{Explainer, cause};
use crate::jobs::keys::LimitKey;
use crate::jobs::rate_limiter::Limiter;
use crate::store::queues::Features;

/// The limiters, and the keys with held slots, that the explanation of a queue scans.
const SCANS_MAX: usize = 10_000;

fn describe_rate(Rate { count, per_ms }: Rate) -> String {
    match per_ms {
        1_000 => format!("{count} a second"),
        60_000 => format!("{count} a minute"),
        3_600_000 => format!("{count} an hour"),
        86_400_000 => format!("{count} a day"),
        _ => format!("{count} in {}", span(per_ms.into())),
    }
}

fn key_has_ready(features: &Features, key: &str) -> bool {
    features.keys.get(key).is_some_and(|of_key| !of_key.ready.is_empty())
}

impl Explainer<'_> {
    /// The limits that block ready messages of the queue. Of the keys and tenants, it names one for each kind of limit.
    pub(super) fn limits_of_queue(self) -> Vec<FurtherCause> {
        let name = &self.queue.name;
        let mut causes = self.whole_queue_causes();
        let Some(features) = self.queue.features.as_deref() else { return causes };
        causes.extend(self.first_closed_limiter(features));

        let mut parked =
            [LimitBy::Key, LimitBy::Tenant].into_iter().flat_map(|by| self.jobs.rate_limiter.parked_in(name, by));
        causes.extend(parked.next().and_then(|key| self.parked_cause(key)));

        let keys = self.jobs.held_slots.subjects(name, LimitBy::Key).take(SCANS_MAX);
        let mut waiting_keys = keys.filter(|key| key_has_ready(features, key));
        causes.extend(waiting_keys.find_map(|key| self.key_at_max_cause(key)));

        let tenants = features.in_flight_by_tenant.keys().chain(self.jobs.held_slots.subjects(name, LimitBy::Tenant));
        let mut waiting_tenants = tenants.filter(|tenant| features.lanes.has_tenant(tenant));
        causes.extend(waiting_tenants.find_map(|tenant| self.tenant_at_max_cause(tenant)));
        causes
    }

    /// The limits that block one ready message.
    pub(super) fn limits_of_message(self, id: Index) -> Vec<FurtherCause> {
        let store = self.store;
        let mut causes = self.whole_queue_causes();
        // Only a fair queue tells tenants apart.
        let kinds: &[LimitBy] =
            if self.queue.policy().fair { &[LimitBy::Key, LimitBy::Tenant] } else { &[LimitBy::Key] };
        for key in kinds.iter().filter_map(|by| LimitKey::of_message(store, self.queue, id, *by)) {
            causes.extend(self.closed_cause(&key));
            causes.extend(self.parked_cause(&key));
        }
        causes.extend(store.key_of(id).and_then(|key| self.key_at_max_cause(key)));
        causes.extend(self.tenant_at_max_cause(store.tenant_of(id)));
        if store.has_dead_letter_queue(self.slot) && store.deliveries_exhausted(id) {
            causes.push(cause("Moving", "it has no delivery left, and dies when a consumer reaches it"));
        }
        causes
    }

    fn whole_queue_causes(self) -> Vec<FurtherCause> {
        let name = &self.queue.name;
        let mut causes = Vec::new();
        if self.jobs.tasks.is_deleting(name) {
            causes.push(cause("Deleting", "the queue is being deleted"));
        }
        if self.jobs.rate_limiter.is_held_by_move(name) {
            causes.push(cause("Moving", "a move is copying its next messages"));
        }
        causes.extend(self.closed_cause(&LimitKey::new(name, LimitBy::Queue, "")));
        let limits = self.queue.limits();
        let max = limits.in_flight_max;
        let running = self.jobs.running(self.queue);
        if limits.by == LimitBy::Queue && max > 0 && running >= u64::from(max) {
            let held = self.held_slots_clause(LimitBy::Queue, "");
            causes.push(cause(
                "InFlightMax",
                format!("the queue has {running} in flight, and its maximum is {max}{held}"),
            ));
        }
        causes
    }

    /// Of the keys and tenants that have ready messages and a closed limiter, the one that opens first.
    fn first_closed_limiter(self, features: &Features) -> Option<FurtherCause> {
        let has_ready = |key: &LimitKey| match key.by {
            LimitBy::Key => key_has_ready(features, &key.subject),
            LimitBy::Tenant | LimitBy::Queue => features.lanes.has_tenant(&key.subject),
        };
        let closed = self.jobs.rate_limiter.closed_in(&self.queue.name, SCANS_MAX);
        let blocking: Vec<_> = closed.filter(|(key, _)| has_ready(key)).collect();
        let (key, limiter) = blocking.iter().min_by_key(|(_, limiter)| limiter.opens_ms())?;
        let mut first = self.limiter_cause(key, limiter);
        if blocking.len() > 1 {
            let others = counted(blocking.len() as u64 - 1, "more key or tenant is", "more keys or tenants are");
            first.sentence += &format!("; {others} held for longer");
        }
        Some(first)
    }

    fn closed_cause(self, key: &LimitKey) -> Option<FurtherCause> {
        Some(self.limiter_cause(key, self.jobs.rate_limiter.closed(key)?))
    }

    fn limiter_cause(self, key: &LimitKey, limiter: &Limiter) -> FurtherCause {
        let subject = key.describe();
        let ends_in_ms = limiter.opens_ms().saturating_sub(self.now.log_ms).max(1);
        let left = span(ends_in_ms);
        let cause = match self.queue.limits().rate {
            Some(rate) if !limiter.is_on_hold() => cause(
                "Rate",
                format!("{subject} has a rate of {}, and its next delivery is in {left}", describe_rate(rate)),
            ),
            _ => cause("Held", format!("{subject} is held for another {left}")),
        };
        FurtherCause { ends_in_ms, ..cause }
    }

    fn parked_cause(self, key: &LimitKey) -> Option<FurtherCause> {
        let why = self.jobs.rate_limiter.why_parked(key)?;
        Some(cause("Rate", format!("{} waits for free space to count its rate: {why}", key.describe())))
    }

    fn tenant_at_max_cause(self, tenant: &str) -> Option<FurtherCause> {
        if !self.jobs.is_tenant_at_max(self.queue, tenant) {
            return None;
        }
        let max = self.queue.limits().in_flight_max;
        let held = self.held_slots_clause(LimitBy::Tenant, tenant);
        Some(cause("InFlightMax", format!("tenant '{tenant}' has its maximum of {max} in flight{held}")))
    }

    /// Only for a key with held slots. The basic causes explain any other.
    fn key_at_max_cause(self, key: &str) -> Option<FurtherCause> {
        if !self.jobs.is_key_filled_by_cancelled(self.queue, key) {
            return None;
        }
        let held = self.held_slots_clause(LimitBy::Key, key);
        Some(cause("InFlightMax", format!("key '{key}' has its maximum in flight{held}")))
    }

    /// The end of a sentence about a maximum in which held slots count. Empty if there are none.
    fn held_slots_clause(self, by: LimitBy, subject: &str) -> String {
        match self.jobs.held_slots.count(&self.queue.name, by, subject) {
            0 => String::new(),
            count => format!(": {count} cancelled or purged, and maybe still running"),
        }
    }
}
