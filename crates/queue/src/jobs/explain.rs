//! The causes of waiting that jobs add, in words.

use trine_base::ids::Index;
use trine_protocol::queue::{About, FurtherCause, JoinLine, LimitBy, MoveState, MoveTask, Rate};
use trine_protocol::words::{counted, span};

use super::gates::{Gate, GateKey};
use crate::inspect::queries::Instants;
use crate::scheduling::order::tenant_of;
use crate::state::State;
use crate::store::table::Slot;

/// Gates that the explanation of a queue looks at.
const GATES_LOOKED_MAX: usize = 10_000;

fn cause(kind: &str, sentence: String, ends_in_ms: u64) -> FurtherCause {
    FurtherCause { kind: kind.to_owned(), sentence, ends_in_ms }
}

fn who((_, by, subject): &GateKey) -> String {
    match by {
        LimitBy::Queue => "the queue".to_owned(),
        LimitBy::Key => format!("key '{subject}'"),
        LimitBy::Tenant => format!("tenant '{subject}'"),
    }
}

fn moving(what: String, trouble: &str) -> FurtherCause {
    match trouble {
        "" => cause("Moving", what, 0),
        _ => cause("Moving", format!("{what}, and the next one waits: {trouble}"), 0),
    }
}

fn per(Rate { count, per_ms }: Rate) -> String {
    match per_ms {
        1_000 => format!("{count} a second"),
        60_000 => format!("{count} a minute"),
        3_600_000 => format!("{count} an hour"),
        86_400_000 => format!("{count} a day"),
        _ => format!("{count} in {}", span(per_ms.into())),
    }
}

impl State {
    /// The causes that keep ready messages of a queue from their consumers.
    pub(crate) fn limit_causes(&self, now: Instants, slot: Slot) -> Vec<FurtherCause> {
        let queue = &self.queues[slot];
        let mut causes = self.whole_queue_causes(now, slot);
        let Some(features) = queue.features.as_deref() else { return causes };
        let gates = self.jobs.gates.range((queue.name.to_string(), LimitBy::Key, String::new())..);
        let gates = gates.take_while(|((name, ..), _)| **name == *queue.name).take(GATES_LOOKED_MAX);
        let has_ready = |(_, by, subject): &GateKey| match by {
            LimitBy::Key => features.keys.get(subject).is_some_and(|key| !key.ready.is_empty()),
            _ => features.lanes.has_tenant(subject),
        };
        let closed: Vec<_> = gates.filter(|(key, gate)| gate.closed && has_ready(key)).collect();
        if let Some((key, gate)) = closed.iter().min_by_key(|(_, gate)| gate.opens_ms()) {
            let mut first = self.gate_cause(now, slot, key, gate);
            if closed.len() > 1 {
                let others = counted(closed.len() as u64 - 1, "more key or tenant is", "more keys or tenants are");
                first.sentence += &format!("; {others} held for longer");
            }
            causes.push(first);
        }
        let kinds = [LimitBy::Key, LimitBy::Tenant].into_iter();
        let parked = kinds.flat_map(|by| self.parked_in(&queue.name, by)).next();
        causes.extend(parked.and_then(|key| self.parked_cause(key)));
        let keys = self.jobs.taken.subjects(&queue.name, LimitBy::Key).take(GATES_LOOKED_MAX);
        let keys = keys.filter(|key| features.keys.get(*key).is_some_and(|key| !key.ready.is_empty()));
        causes.extend(keys.filter_map(|key| self.taken_key_cause(slot, key)).take(1));
        let tenants = features.flights.keys().chain(self.jobs.taken.subjects(&queue.name, LimitBy::Tenant));
        let tenants = tenants.filter(|tenant| features.lanes.has_tenant(tenant));
        causes.extend(tenants.filter_map(|tenant| self.tenant_cause(slot, tenant)).take(1));
        causes
    }

    /// The causes that keep one ready message from a consumer.
    pub(crate) fn limit_causes_of(&self, now: Instants, slot: Slot, id: Index) -> Vec<FurtherCause> {
        let mut causes = self.whole_queue_causes(now, slot);
        let fair = self.queues[slot].policy().fair;
        for by in [LimitBy::Key].into_iter().chain(fair.then_some(LimitBy::Tenant)) {
            let Some(key) = self.gate_key(slot, id, by) else { continue };
            causes.extend(self.closed_gate_cause(now, slot, &key).into_iter().chain(self.parked_cause(&key)));
        }
        causes.extend(self.key_of(id).and_then(|key| self.taken_key_cause(slot, &key)));
        causes.extend(self.tenant_cause(slot, tenant_of(self.attributes.get(&id))));
        if self.moves_dead(slot) && self.deliveries_exhausted(id) {
            causes.push(cause("Moving", "it has no delivery left, and dies when a consumer reaches it".into(), 0));
        }
        causes
    }

    /// Why a delayed message waits, if it is a join, follows another job or was put off.
    pub(crate) fn delay_cause(&self, slot: Slot, id: Index, due_in_ms: u64) -> Option<FurtherCause> {
        if let Some(join) = self.jobs.joins.get(&id).filter(|join| join.waits()) {
            let JoinLine { members, sent, unfinished, dead, done } = join.line;
            let (unsent, members) = (members - sent, counted(members, "member", "members"));
            let states = format!("{done} done, {unfinished} unfinished, {dead} dead, {unsent} not sent");
            return Some(cause("Join", format!("it follows the {members} of its join: {states}"), 0));
        }
        if let Some(holder) = self.followed_by(id).filter(|_| self.has_no_end(id)) {
            return Some(cause("InFlightMax", format!("it runs when job {holder} with its unique key has ended"), 0));
        }
        if let Some((_, before)) = self.place_before(slot, id).filter(|_| self.has_no_end(id)) {
            let sentence = format!("job {before} with its unique key was cancelled or purged, and may still run");
            return Some(cause("InFlightMax", sentence, 0));
        }
        let delivery = self.queues[slot].deliveries.get(id).filter(|delivery| delivery.deadline_ms.is_some())?;
        let sentence = self.step_sentence(id, span, due_in_ms).unwrap_or_else(|| {
            format!("its consumer has put it off without an attempt, and it is ready in {}", span(due_in_ms))
        });
        delivery.details.as_ref()?.snoozed.then(|| cause("Snoozed", sentence, due_in_ms))
    }

    /// What holds nothing up, but what whoever asks looks for.
    pub(crate) fn remarks(&self, slot: Slot, about: &About) -> Vec<FurtherCause> {
        match about {
            About::Queue => self.queue_remarks(slot),
            About::Message(id) if self.queues[slot].dead.contains(id) => self.dead_remarks(slot, *id),
            About::Message(_) | About::Consumer(_) => Vec::new(),
        }
    }

    fn dead_remarks(&self, slot: Slot, id: Index) -> Vec<FurtherCause> {
        let lack = "a member has left undone, so redrive leaves the join dead: run starts it without that result";
        let why = if self.is_in_join(id) {
            "it belongs to a join"
        } else {
            "it has gone round in dead-letter queues or is too large for the next one"
        };
        let moving = match self.dies_in_place(id) {
            true => self.moves_dead(slot).then(|| cause("Moving", format!("{why}, and stays here"), 0)),
            false => self.dead_letters_cause(slot),
        };
        self.lacks_member(id).then(|| cause("Join", lack.into(), 0)).into_iter().chain(moving).collect()
    }

    fn queue_remarks(&self, slot: Slot) -> Vec<FurtherCause> {
        let queue = &self.queues[slot];
        let mut remarks = Vec::new();
        let is_join = |id: &&Index| self.jobs.joins.get(id).is_some_and(|join| join.waits());
        let joins = if self.jobs.joins.len() > 0 { queue.delayed.iter().filter(is_join).count() } else { 0 };
        if joins > 0 {
            remarks.push(cause(
                "Join",
                counted(joins as u64, "delayed message is a join", "delayed messages are joins"),
                0,
            ));
        }
        if let followers @ 1.. = self.spared(slot).0.saturating_sub(joins as u64) {
            let wait = counted(followers, "delayed job waits", "delayed jobs wait");
            remarks.push(cause(
                "InFlightMax",
                format!("{wait} for an earlier one with the same unique key to stop"),
                0,
            ));
        }
        remarks.extend(self.move_causes(slot));
        if !queue.dead.is_empty() {
            let dead = counted(queue.dead.len() as u64, "message is", "messages are");
            remarks.push(cause("DeadMessages", format!("{dead} dead: peek shows why, redrive retries"), 0));
        }
        remarks
    }

    fn dead_letters_cause(&self, slot: Slot) -> Option<FurtherCause> {
        let profile = self.profile(&self.queues[slot].name)?;
        (self.moves_dead(slot) && self.count_dead_letters(slot) > 0)
            .then(|| moving(format!("dead messages move to '{}'", profile.dead_to), &profile.trouble))
    }

    /// The moves that are under way and why they wait, and what they leave.
    fn move_causes(&self, slot: Slot) -> Vec<FurtherCause> {
        let queue = &self.queues[slot];
        let Some(profile) = self.profile(&queue.name) else { return Vec::new() };
        let staying = Some(self.count_staying_dead(slot) as u64).filter(|count| *count > 0 && self.moves_dead(slot));
        let staying = staying.map(|count| {
            let stay = counted(count, "dead message stays", "dead messages stay");
            cause("Moving", format!("{stay} here: explain one of them to see why"), 0)
        });
        let task = profile.moves.first().and_then(|MoveTask { task, moved, messages, state, trouble, .. }| {
            let taken = format!("move {task} has taken {moved} of {}", counted(*messages, "message", "messages"));
            match state {
                MoveState::Running | MoveState::Cancelling => Some(moving(taken, trouble)),
                MoveState::Failed if queue.ready.first().is_some_and(|id| id < *task) => {
                    Some(cause("Moving", format!("{taken}, and has failed: {trouble}"), 0))
                }
                MoveState::Failed | MoveState::Completed | MoveState::Cancelled => None,
            }
        });
        self.dead_letters_cause(slot).into_iter().chain(staying).chain(task).collect()
    }

    fn whole_queue_causes(&self, now: Instants, slot: Slot) -> Vec<FurtherCause> {
        let queue = &self.queues[slot];
        let (limits, in_flight) = (queue.limits(), self.running(slot));
        let deleting = self.is_deleting(&queue.name).then(|| cause("Deleting", "the queue is being deleted".into(), 0));
        let gate = self.closed_gate_cause(now, slot, &(queue.name.to_string(), LimitBy::Queue, String::new()));
        let is_at_max = limits.by == LimitBy::Queue && (1..=in_flight).contains(&limits.in_flight_max.into());
        let (max, gone) = (limits.in_flight_max, self.gone(slot, LimitBy::Queue, ""));
        let sentence = format!("the queue has {in_flight} in flight, and its maximum is {max}{gone}");
        let moving =
            self.is_held_by_move(slot).then(|| cause("Moving", "a move is copying its next messages".into(), 0));
        deleting
            .into_iter()
            .chain(moving)
            .chain(gate)
            .chain(is_at_max.then(|| cause("InFlightMax", sentence, 0)))
            .collect()
    }

    fn tenant_cause(&self, slot: Slot, tenant: &str) -> Option<FurtherCause> {
        let max = self.queues[slot].limits().in_flight_max;
        let gone = self.gone(slot, LimitBy::Tenant, tenant);
        let sentence = || format!("tenant '{tenant}' has its maximum of {max} in flight{gone}");
        self.is_tenant_at_max(slot, tenant).then(|| cause("InFlightMax", sentence(), 0))
    }

    fn taken_key_cause(&self, slot: Slot, key: &str) -> Option<FurtherCause> {
        let sentence = || format!("key '{key}' has its maximum in flight{}", self.gone(slot, LimitBy::Key, key));
        self.is_key_taken(slot, key).then(|| cause("InFlightMax", sentence(), 0))
    }

    /// The end of a sentence about a maximum in which places count.
    fn gone(&self, slot: Slot, by: LimitBy, subject: &str) -> String {
        match self.places(slot, by, subject) {
            0 => String::new(),
            places => format!(": {places} cancelled or purged, and maybe still running"),
        }
    }

    fn parked_cause(&self, key: &GateKey) -> Option<FurtherCause> {
        let refusal = self.check_room_for_gate_of(&self.jobs.parked.get(key)?.identity).err();
        let why = refusal.map_or("older ones go first".to_owned(), |error| error.message);
        Some(cause("Rate", format!("{} waits for free space to count its rate: {why}", who(key)), 0))
    }

    fn closed_gate_cause(&self, now: Instants, slot: Slot, key: &GateKey) -> Option<FurtherCause> {
        self.jobs.gates.get(key).filter(|gate| gate.closed).map(|gate| self.gate_cause(now, slot, key, gate))
    }

    fn gate_cause(&self, now: Instants, slot: Slot, key: &GateKey, gate: &Gate) -> FurtherCause {
        let who = who(key);
        let in_ms = gate.opens_ms().saturating_sub(now.log_ms).max(1);
        let left = span(in_ms);
        let Some(rate) = self.queues[slot].limits().rate.filter(|_| gate.held_ms < gate.opens_ms()) else {
            return cause("Held", format!("{who} is held for another {left}"), in_ms);
        };
        cause("Rate", format!("{who} has a rate of {}, and its next delivery is in {left}", per(rate)), in_ms)
    }
}
