//! Limits on deliveries over all consumers: rates, holds, and maximums in flight.
//!
//! A queue, a key or a tenant has a [`Gate`] while it has used its rate or is held. A closed gate keeps its messages out
//! of the choice of a dequeue, so that they hold up no others: a key has no message in the lanes, and a tenant has no
//! turn there. The entry that opens a gate wakes the dequeues that wait.
//!
//! **The rate** is the generic cell rate algorithm (ITU-T I.371). Each delivery moves the time at which the gate opens
//! by one interval. A delivery that comes late, because timers and entries take time, may catch up by a *slack*. The
//! interval is (period + slack) / count, so that no period has more than its count even after catching up. The slack is
//! at most a twentieth of the period, which is all that a busy queue loses.
//!
//! **A burst** opens the gate earlier by a *lead*, so that the burst passes at once after an idle time. The gate stays
//! until that lead is saved up again, because a subject without a gate has the whole burst.
//!
//! A delivery that is given back moves that time back, if no later entry has passed the gate. Otherwise its interval is
//! over and counts as idle time: one more delivery would be too many for the period that begins with the later one.

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::ledger::{Fill, Identity, Table};
use trine_base::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::queue::{Held, Hold, LimitBy, Profile, Rate, Receipt, Snooze, Snoozed};

use crate::scheduling::order::{Pass, tenant_of};
use crate::state::State;
use crate::store::table::Slot;
use crate::store::timed::Row;
use crate::{Handle, Progress};

/// Gates of one group. At this number a hold gets `Overloaded`, and so does a message for a queue with a rate by key or
/// tenant. The messages that are there wait (`parking`). Only the gate for the rate of a whole queue always fits.
pub const GATES_MAX: usize = 1_000_000;
const SLACK_US_MAX: u64 = 250_000;
/// The subject of the gate by which a move holds its queue. No client can name it.
const MOVE: &str = "move";
/// That hold outlasts a failover, after which the next leader repeats the round.
const MOVE_HOLD_MS: u64 = 10_000;

/// The queue, and the key or tenant; empty for the queue's own gate.
pub(super) type GateKey = (String, LimitBy, String);

/// Times are log time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gate {
    /// When the rate allows the next delivery.
    pub(super) rate_us: u64,
    /// When its hold ends.
    pub(super) held_ms: u64,
    /// Stored, because an entry opens only so many gates.
    pub(super) closed: bool,
    /// Who has asked for its first hold, or sent its first message.
    pub(super) identity: Identity,
    /// The token of the last deliveries that have used its rate, from feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<u64>,
    /// Under a burst, when the rate would allow the next delivery without one. Then `token` is present too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) even_us: Option<u64>,
}

impl Gate {
    pub(super) fn opens_ms(&self) -> u64 {
        self.rate_us.div_ceil(1_000).max(self.held_ms)
    }

    /// The time up to which its deliveries have used the rate.
    pub(super) fn used_us(&self) -> u64 {
        self.even_us.unwrap_or(self.rate_us)
    }

    /// The same gate with the rate used up to this time. It opens `lead_us` before that.
    pub(super) fn used_until(self, used_us: u64, lead_us: u64) -> Self {
        let even_us = (used_us > 0 && lead_us > 0).then_some(used_us);
        Self { rate_us: used_us.saturating_sub(lead_us), token: self.token.or(even_us.and(Some(0))), even_us, ..self }
    }

    /// From then on it is as good as no gate.
    fn rested_ms(&self) -> u64 {
        self.used_us().div_ceil(1_000).max(self.held_ms)
    }
}

impl Row for Gate {
    const TABLES: &[Table] = &[Table::Gates];

    fn identity(&self) -> &Identity {
        &self.identity
    }

    /// An open gate is removed once its slack is over, at a full second, so that one entry removes many.
    fn due_ms(&self) -> Option<u64> {
        let removed_ms = (self.rested_ms() + SLACK_US_MAX / 1_000).next_multiple_of(1_000);
        Some(if self.closed && !bugs::has(Bug::RateOpensLate) { self.opens_ms() } else { removed_ms })
    }
}

/// The interval and the slack of a rate, in microseconds.
pub(super) fn spacing_us(rate: Rate) -> (u64, u64) {
    let period_us = u64::from(rate.per_ms) * 1_000;
    let slack_us = (period_us / 20).min(SLACK_US_MAX);
    ((period_us + slack_us).div_ceil(rate.count.max(1).into()), slack_us)
}

/// The lead that lets a burst pass at once, in microseconds. The slack lets a part of it pass anyway.
pub(super) fn lead_us(rate: Rate, burst: u32) -> u64 {
    let (interval_us, slack_us) = spacing_us(rate);
    (u64::from(burst.saturating_sub(1)) * interval_us).saturating_sub(slack_us)
}

impl Handle<Hold> for State {
    fn handle(&mut self, at: At, hold: &Hold, _: Progress) -> Result<Held, Error> {
        hold.check()?;
        let Hold { queue, by, subject, for_ms } = hold;
        let slot = self.find_unpartitioned(queue)?;
        if *by == LimitBy::Tenant && *for_ms > 0 && !slot.is_some_and(|slot| self.queues[slot].policy().fair) {
            let why = format!("queue '{queue}' does not tell tenants apart: declare it fair, or limit it by tenant");
            return Err(invalid(why));
        }
        let key = (queue.clone(), *by, subject.clone());
        Ok(Held { left_ms: self.hold(key, *for_ms)?.saturating_sub(at.log_ms) })
    }
}

impl Handle<Snooze> for State {
    fn handle(&mut self, at: At, snooze: &Snooze, _: Progress) -> Result<Snoozed, Error> {
        snooze.check()?;
        let id = snooze.receipt.id;
        let slot = self.find_in_flight(&snooze.queue, snooze.receipt)?;
        let held = (snooze.hold && snooze.delay_ms > 0).then(|| self.peers_of(slot, id));
        if let Some(key) = held.clone() {
            self.hold(key, snooze.delay_ms)?;
        }
        let steps_ms = self.suspend_steps(slot, snooze.receipt);
        self.undo_delivery(slot, id).snoozed = true;
        self.counts.snoozed += 1;
        let due_ms = at.log_ms.saturating_add(snooze.delay_ms).min(steps_ms.unwrap_or(u64::MAX));
        if due_ms <= at.log_ms || self.is_expired(id, at.into()) {
            self.requeue_tried(id, at.into());
        } else {
            self.delay(slot, id, due_ms);
        }
        Ok(Snoozed { held: held.map(|(_, by, _)| by) })
    }
}

impl State {
    /// A gate as it is, or a new one for which this identity pays.
    fn gate(&self, key: &GateKey, identity: Identity) -> Gate {
        self.jobs.gates.get(key).cloned().unwrap_or(Gate { identity, ..Gate::default() })
    }

    /// Returns the log time at which the hold ends.
    fn hold(&mut self, key: GateKey, for_ms: u64) -> Result<u64, Error> {
        if for_ms > 0 && self.jobs.gates.get(&key).is_none() {
            self.check_room_for_gate()?;
        }
        let gate = self.gate(&key, self.ledger.identity());
        let held_ms = if for_ms == 0 { 0 } else { gate.held_ms.max(self.jobs.now.log_ms.saturating_add(for_ms)) };
        self.set_gate(key, Gate { held_ms, ..gate });
        Ok(held_ms)
    }

    /// Stops the deliveries of a queue while a round of its running task copies messages, or ends that. A message that a
    /// consumer took meanwhile would run twice.
    pub(crate) fn hold_for_move(&mut self, queue: &str, task: u64, holds: bool) {
        if self.profile(queue).and_then(Profile::running).map_or(!holds, |running| running.task == task) {
            let key = (queue.to_owned(), LimitBy::Queue, MOVE.to_owned());
            let held_ms = if holds { self.jobs.now.log_ms + MOVE_HOLD_MS } else { 0 };
            self.set_gate(key.clone(), Gate { held_ms, ..self.gate(&key, Identity::default()) });
        }
    }

    pub(crate) fn is_held_by_move(&self, slot: Slot) -> bool {
        self.is_closed(slot, LimitBy::Queue, MOVE)
    }

    /// The gate of the messages that [`Snooze::hold`] holds together with this one.
    fn peers_of(&self, slot: Slot, id: Index) -> GateKey {
        let queue = &self.queues[slot];
        let limits = queue.limits();
        let limited = (limits.limit_deliveries() || limits.by != LimitBy::Queue).then_some(limits.by);
        let kinds = [limited, Some(LimitBy::Key), queue.policy().fair.then_some(LimitBy::Tenant), Some(LimitBy::Queue)];
        kinds.into_iter().flatten().find_map(|by| self.gate_key(slot, id, by)).expect("every message has a queue")
    }

    /// The key of a message's gate of this kind. None if the message has no key, or no tenant.
    pub(super) fn gate_key(&self, slot: Slot, id: Index, by: LimitBy) -> Option<GateKey> {
        let subject = match by {
            LimitBy::Queue => "",
            LimitBy::Key => Some(self.attributes.get(&id)?.key.as_str()).filter(|key| !key.is_empty())?,
            LimitBy::Tenant => Some(tenant_of(self.attributes.get(&id))).filter(|tenant| !tenant.is_empty())?,
        };
        Some((self.queues[slot].name.to_string(), by, subject.to_owned()))
    }

    /// Stores a gate, closed or open according to its times, and lets the order of its queue follow.
    pub(super) fn set_gate(&mut self, key: GateKey, gate: Gate) {
        let (was_closed, closed) = (gate.closed, gate.opens_ms() > self.jobs.now.log_ms);
        if gate.rested_ms() == 0 {
            self.jobs.gates.remove(&key);
        } else {
            self.jobs.gates.insert(key.clone(), Gate { closed, ..gate });
        }
        if closed != was_closed {
            self.follow_gate(&key);
        }
    }

    /// Lets the order of a queue follow a change of what holds back the queue, a key or a tenant.
    pub(super) fn follow_gate(&mut self, (queue, by, subject): &GateKey) {
        let Some(slot) = self.queues.find(queue) else { return };
        match by {
            LimitBy::Queue => self.note_refilled(slot),
            _ if self.queues[slot].features.is_none() => {}
            LimitBy::Key => self.update_candidate(slot, subject, Pass::CatchesUp),
            LimitBy::Tenant => self.update_turn(slot, subject),
        }
    }

    pub(super) fn gate_is_due(&mut self, key: &GateKey) {
        let gate = self.jobs.gates.get(key).expect("a gate that is due exists").clone();
        self.set_gate(key.clone(), if gate.closed { gate } else { Gate::default() });
    }

    /// Whether a gate is closed or parked, or places fill a key.
    pub(crate) fn is_closed(&self, slot: Slot, by: LimitBy, subject: &str) -> bool {
        let key = || (self.queues[slot].name.to_string(), by, subject.to_owned());
        self.jobs.gates.find(key).is_some_and(|gate| gate.closed)
            || self.jobs.parked.find(key).is_some()
            || (by == LimitBy::Key && self.is_key_taken(slot, subject))
    }

    /// Whether a tenant has as many messages in flight as it may.
    pub(super) fn is_tenant_at_max(&self, slot: Slot, tenant: &str) -> bool {
        let Some(features) = self.queues[slot].features.as_deref() else { return false };
        let max = if features.limits.by == LimitBy::Tenant { features.limits.in_flight_max } else { 0 };
        max > 0 && features.flights.get(tenant).unwrap_or(&0) + self.places(slot, LimitBy::Tenant, tenant) >= max
    }

    /// Whether a tenant takes its turns in the lanes.
    pub(crate) fn has_turn(&self, slot: Slot, tenant: &str) -> bool {
        !self.is_tenant_at_max(slot, tenant) && !self.is_closed(slot, LimitBy::Tenant, tenant)
    }

    /// Takes a tenant out of the turns, or lets it back in. Like a tenant without messages, it saves nothing up.
    pub(crate) fn update_turn(&mut self, slot: Slot, tenant: &str) {
        let has_turn = self.has_turn(slot, tenant);
        if has_turn != self.features(slot).lanes.sits_out(tenant) {
            return;
        }
        if has_turn {
            self.catch_up(slot, tenant);
        }
        self.features(slot).lanes.set_turn(tenant, has_turn);
        self.note_refilled(slot);
    }

    /// How many deliveries the limits of the whole queue allow now. Under a rate, more than 1 is an estimate.
    pub(crate) fn allowance(&self, slot: Slot) -> u64 {
        let queue = &self.queues[slot];
        if self.is_closed(slot, LimitBy::Queue, "") || self.is_held_by_move(slot) || self.is_deleting(&queue.name) {
            return 0;
        }
        let Some(limits) = Some(queue.limits()).filter(|limits| limits.by == LimitBy::Queue) else { return u64::MAX };
        let by_rate =
            limits.rate.map(spacing_us).map_or(u64::MAX, |(interval_us, slack_us)| 1 + slack_us / interval_us);
        let max = u64::from(limits.in_flight_max);
        by_rate.min(if max == 0 { u64::MAX } else { max.saturating_sub(self.running(slot)) })
    }

    /// The jobs that count in a queue's own maximum in flight.
    pub(super) fn running(&self, slot: Slot) -> u64 {
        self.queues[slot].in_flight + u64::from(self.places(slot, LimitBy::Queue, ""))
    }

    /// Charges a new delivery to the limits of its queue.
    pub(crate) fn flight_began(&mut self, slot: Slot, id: Index) {
        if self.queues[slot].features.is_none() {
            return;
        }
        if let Some(tenant) = self.count_flight(slot, id) {
            self.update_turn(slot, &tenant);
        }
        let limits = self.queues[slot].limits();
        if limits.limit_deliveries() {
            // The leader has counted on the least that the limits allow.
            self.note_refilled(slot);
        }
        let Some((rate, key)) = limits.rate.and_then(|rate| Some((rate, self.gate_key(slot, id, limits.by)?))) else {
            return;
        };
        let (interval_us, slack_us) = spacing_us(rate);
        let slack_us = if bugs::has(Bug::RateSavedUp) { u64::from(rate.per_ms) * 1_000 } else { slack_us };
        // The gate of a whole queue cannot wait for one sender's quota, so it does not count there.
        let is_free = limits.by == LimitBy::Queue && !self.old_rules;
        let gate = self.gate(&key, if is_free { Identity::default() } else { self.sender_of(id) });
        let token = (!self.old_rules).then(|| self.queues[slot].deliveries[id].token);
        let earliest_us = self.jobs.now.log_ms.saturating_mul(1_000).saturating_sub(slack_us);
        let used_us = gate.used_us().max(earliest_us).saturating_add(interval_us);
        self.set_gate(key, Gate { token, ..gate }.used_until(used_us, lead_us(rate, limits.burst)));
    }

    /// Returns to the rate what a delivery in flight has taken, if its entry was the last to take any.
    pub(crate) fn refund_rate(&mut self, slot: Slot, Receipt { id, token }: Receipt) {
        let limits = self.queues[slot].limits();
        let Some((rate, key)) = limits.rate.and_then(|rate| Some((rate, self.gate_key(slot, id, limits.by)?))) else {
            return;
        };
        if let Some(gate) = self.jobs.gates.get(&key).filter(|gate| gate.token == Some(token)).cloned() {
            let used_us = gate.used_us().saturating_sub(spacing_us(rate).0);
            self.set_gate(key, gate.used_until(used_us, lead_us(rate, limits.burst)));
        }
    }

    /// Counts a message in flight for its tenant, and returns the tenant if it has one.
    pub(crate) fn count_flight(&mut self, slot: Slot, id: Index) -> Option<String> {
        let tenant = Some(tenant_of(self.attributes.get(&id))).filter(|tenant| !tenant.is_empty())?.to_owned();
        *self.features(slot).flights.entry(tenant.clone()).or_default() += 1;
        Some(tenant)
    }

    /// Notes that a message is no longer in flight.
    pub(crate) fn flight_ended(&mut self, slot: Slot, id: Index) {
        let Some(features) = self.queues[slot].features.as_deref_mut() else { return };
        let is_limited = features.limits.in_flight_max > 0;
        let tenant = tenant_of(self.attributes.get(&id)).to_owned();
        if let Some(flights) = features.flights.get_mut(&tenant) {
            *flights -= 1;
            if *flights == 0 {
                features.flights.remove(&tenant);
            }
            self.update_turn(slot, &tenant);
        }
        if is_limited {
            self.note_refilled(slot);
        }
    }

    /// Refuses a message whose delivery could need one more gate than the group may have.
    pub(crate) fn check_room_for_rate(&self, slot: Slot) -> Result<(), Error> {
        let limits = self.queues[slot].limits();
        if limits.rate.is_some() && limits.by != LimitBy::Queue { self.check_room_for_gate() } else { Ok(()) }
    }

    fn check_room_for_gate(&self) -> Result<(), Error> {
        self.jobs.gates.ledger.check_for(self.ledger.payer(), self.gates_fill(), 1)
    }

    pub(super) fn gates_fill(&self) -> Fill {
        Table::Gates.at(self.jobs.gates.len(), GATES_MAX)
    }
}
