//! Dequeues that wait for messages.
//!
//! They wait in the leader's memory, so nothing is written to the log while no message is ready. When a queue gets
//! deliverable messages, the leader proposes the dequeues that have waited longest, as many as there are messages for.
//! Messages count from the moment at which they are proposed (`arriving`).
//!
//! ```text
//!   Dequeue, wait_ms --> waits at the leader --(a message is ready)--> Command::Poll in the log --> deliveries
//!                          |       ^                                          |
//!           time is over   v       '----------- found nothing ----------------'
//!                     no delivery
//! ```
//!
//! A waiting dequeue has **no session**. A slot in one would keep the session's window open for as long as the dequeue
//! waits. So the log keeps no answer for it, and two other rules keep messages from going to nobody: the leader
//! *probes* the dequeue's node before it proposes, and the replicas make up for a lost answer (`requests::polls`).
//!
//! The leader does not take back the deliveries of a node that falls silent, because its client may have them.
//!
//! # Invariants
//! - A dequeue waits once, under its node and the node's number for it. A duplicate can only shorten the wait: this is
//!   how a node ends the wait of a client that is gone.
//! - The dequeues at one queue are served in the order in which they arrived.
//! - A deposed leader forgets them all. Their nodes send them to the new leader.
//! - A new leader proposes none before it has applied the entries of earlier leaders, which may have served them.
//! - A duplicate that arrives just after the answer is dropped: as a new dequeue it would take messages that no client
//!   receives. A later one gets the same deliveries again.
//! - A node repeats its dequeues in each [`resend_us`](crate::Timing). One that is not repeated in time gets no
//!   messages, because its node may be gone. If three repeats are missing, it is forgotten.
//! - The dequeue of another node is proposed only at the moment at which that node sends it.
//!   Messages stay ready for one that was probed, until it is repeated or overdue.
//!
//! # Caveats
//! - A new leader does not know how long each has waited, so their order starts again.
//! - If a node dies between its last repeat and its answer to the client, the messages return after their timeout.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::{Index, NodeId};
use trine_primitives::ledger::{Fill, Identity, Ledger, Payer, Table, Usage};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record;
use trine_protocol::queue::Dequeue;
use trine_protocol::{Error, Request};
use trine_queue::{self as queue, Waiters};

use crate::answer::{Delivered, ReplyTo, WithoutBodies};
use crate::claim::no_messages;
use crate::group::Group;
use crate::handoff::ToLeader;
use crate::leader::Leadership;
use crate::leader::arriving::{self, Arriving};
use crate::leader::dequeue_line::{DequeueLine, Stage, messages_for};
use crate::leader::results::Waiter;
use crate::machine::command::Command;
use crate::message::GroupMessage;
use crate::step::Step;

/// Dequeues that can wait at one leader; one more gets `Overloaded`. Each takes about 300 bytes.
pub const POLLS_MAX: usize = 65_536;

#[derive(Debug)]
struct WaitingDequeue {
    reply_to: ReplyTo,
    identity: Identity,
    /// A `Dequeue` or a `Receive`.
    request: Box<Request>,
    since_us: u64,
    until_us: u64,
    /// When its node last resent the dequeue.
    heard_us: u64,
    /// Change it through [`WaitingDequeues::set_stage`].
    stage: Stage,
}

impl WaitingDequeue {
    fn dequeue(&self) -> &Dequeue {
        self.request.dequeue().expect("only dequeues wait here")
    }

    /// The dequeue's log entry. Given this node's id as `leader`, the entry also identifies the request.
    fn entry(&self, leader: NodeId) -> Command {
        let (node, id) = self.reply_to;
        let command = match &*self.request {
            Request::Receive(receive) => queue::Command::Receive(Box::new(receive.clone())),
            _ => queue::Command::Dequeue(self.dequeue().clone()),
        };
        Command::PollFor(node.unwrap_or(leader), id, Box::new(command))
    }

    /// How many of the queue's messages are meant for it.
    fn promised(&self) -> u64 {
        messages_for(&self.request)
    }

    /// Whether the dequeue's node is this one, or has resent it since this time.
    fn is_heard(&self, since_us: u64) -> bool {
        self.reply_to.0.is_none() || self.heard_us >= since_us
    }
}

/// The dequeues that wait at this leader, by ticket.
#[derive(Debug, Default)]
pub(super) struct WaitingDequeues {
    by_ticket: BTreeMap<u64, WaitingDequeue>,
    by_origin: BTreeMap<ReplyTo, u64>,
    by_queue: BTreeMap<String, DequeueLine>,
    by_deadline: BTreeSet<(u64, u64)>,
    /// Recently answered dequeues, and when the last duplicate of each arrived. The answer may still be in flight.
    answered: BTreeMap<ReplyTo, u64>,
    /// Queues that the next sweep serves again, as when their dequeues found no room in the log.
    unserved: BTreeSet<String>,
    /// The entries of earlier leaders are applied.
    is_current: bool,
    arriving: Arriving,
    next_ticket: u64,
    swept_us: u64,
    ledger: Ledger,
}

impl WaitingDequeues {
    /// Whether no dequeue is to be served again, or ends until this instant.
    pub(super) fn rests(&self, until_us: u64) -> bool {
        self.unserved.is_empty() && self.by_deadline.first().is_none_or(|(due_us, _)| *due_us > until_us)
    }

    pub(super) fn len(&self) -> usize {
        self.by_ticket.len()
    }

    /// `entries` is the number of dequeues that are in the log and not applied yet.
    pub(super) fn check_invariants(&self, entries: usize) {
        let at_queues: usize = self.by_queue.values().map(|line| line.all.len()).sum();
        assert_eq!([self.by_origin.len(), self.by_deadline.len(), at_queues], [self.len(); 3], "indexes of dequeues");
        let proposed: usize = self.by_queue.values().map(|line| line.proposed.len()).sum();
        assert_eq!(proposed, entries, "proposed dequeues");
        let is_promised = |poll: &&WaitingDequeue| matches!(poll.stage, Stage::Probed { .. } | Stage::Proposed);
        let promised: u64 = self.by_ticket.values().filter(is_promised).map(WaitingDequeue::promised).sum();
        assert_eq!(self.by_queue.values().map(|line| line.promised).sum::<u64>(), promised, "promised messages");
    }

    fn fill(&self) -> Fill {
        Table::Dequeues.at(self.len(), POLLS_MAX)
    }

    pub(super) fn usage(&self) -> impl Iterator<Item = Usage> {
        self.ledger.usage(self.fill())
    }

    /// Notes a new entry of a client, which may bring messages for the dequeues.
    pub(super) fn note_proposed(&mut self, index: Index, command: &Command) {
        if !self.by_queue.is_empty()
            && let Some((queue, messages)) = arriving::sent_by(command)
            && self.by_queue.contains_key(queue)
        {
            self.arriving.add(index, queue, messages);
        }
    }

    fn park(&mut self, poll: WaitingDequeue) {
        self.ledger.add(Table::Dequeues, &poll.identity, 1);
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        self.by_origin.insert(poll.reply_to, ticket);
        let line = self.by_queue.entry(poll.dequeue().queue.clone()).or_default();
        line.all.insert(ticket);
        line.enter(ticket, poll.stage, &poll.request);
        self.by_deadline.insert((poll.until_us, ticket));
        self.by_ticket.insert(ticket, poll);
    }

    fn remove(&mut self, ticket: u64) -> Option<WaitingDequeue> {
        let poll = self.by_ticket.remove(&ticket)?;
        self.ledger.remove(Table::Dequeues, &poll.identity, 1);
        self.by_origin.remove(&poll.reply_to);
        self.by_deadline.remove(&(poll.until_us, ticket));
        if let Some(line) = self.by_queue.get_mut(&poll.dequeue().queue) {
            line.leave(ticket, poll.stage, &poll.request);
            line.all.remove(&ticket);
            if line.all.is_empty() {
                self.by_queue.remove(&poll.dequeue().queue);
            }
        }
        Some(poll)
    }

    fn set_stage(&mut self, ticket: u64, stage: Stage) {
        let poll = self.by_ticket.get_mut(&ticket).expect("it waits");
        let line = self.by_queue.get_mut(&poll.dequeue().queue).expect("it waits at its queue");
        line.leave(ticket, poll.stage, &poll.request);
        line.enter(ticket, stage, &poll.request);
        poll.stage = stage;
    }

    /// Removes a dequeue that is answered now.
    fn answer(&mut self, ticket: u64, now_us: u64) -> Option<WaitingDequeue> {
        let poll = self.remove(ticket)?;
        self.answered.insert(poll.reply_to, now_us);
        Some(poll)
    }

    /// Whether this is a late duplicate of a dequeue that was answered.
    fn is_late(&mut self, origin: ReplyTo, now_us: u64) -> bool {
        let Some(answered_us) = self.answered.get_mut(&origin) else { return false };
        // No answer to this node can get lost, but its messages may have to be read first.
        if origin.0.is_none() {
            *answered_us = now_us;
        }
        true
    }

    /// Notes that a dequeue was resent, and returns whether it was probed, or not heard since `heard_us`. None if the
    /// dequeue does not wait yet.
    fn note_resend(&mut self, origin: ReplyTo, now_us: u64, until_us: u64, heard_us: u64) -> Option<bool> {
        let ticket = *self.by_origin.get(&origin)?;
        let poll = self.by_ticket.get_mut(&ticket).expect("what has an origin waits");
        if until_us < poll.until_us {
            self.by_deadline.remove(&(poll.until_us, ticket));
            self.by_deadline.insert((until_us, ticket));
            poll.until_us = until_us;
        }
        let is_awaited = matches!(poll.stage, Stage::Probed { .. } | Stage::Silent);
        let was_missed = is_awaited || !poll.is_heard(heard_us);
        poll.heard_us = now_us;
        if is_awaited {
            self.set_stage(ticket, Stage::Idle);
        }
        Some(was_missed)
    }

    /// Forgets a dequeue that an earlier entry has served.
    pub(super) fn forget_served(&mut self, origin: ReplyTo, now_us: u64) {
        self.answered.insert(origin, now_us);
        let Some(&ticket) = self.by_origin.get(&origin) else { return };
        if self.by_ticket[&ticket].stage != Stage::Proposed {
            self.remove(ticket);
        }
    }

    /// Forgets the dequeues that other nodes have not repeated since this time.
    fn forget_silent(&mut self, heard_us: u64) {
        let silent = |poll: &WaitingDequeue| poll.stage != Stage::Proposed && !poll.is_heard(heard_us);
        let silent: Vec<u64> =
            self.by_ticket.iter().filter(|(_, poll)| silent(poll)).map(|(ticket, _)| *ticket).collect();
        for ticket in silent {
            self.remove(ticket);
        }
    }

    /// Chooses the dequeues to propose at a queue with this many deliverable messages, among those resent since
    /// `heard_us`. It looks at no more idle ones than it needs, and passes each silent one over only once.
    fn choose(&mut self, queue: &str, messages: u64, heard_us: u64, queues: &queue::State) -> BTreeSet<u64> {
        let oldest_probe = |dequeues: &Self| dequeues.by_queue.get(queue)?.probed.first().copied();
        while let Some((_, overdue)) = oldest_probe(self).filter(|(last_heard_us, _)| *last_heard_us < heard_us) {
            self.set_stage(overdue, Stage::Silent);
        }
        let Some(line) = self.by_queue.get(queue) else { return BTreeSet::new() };

        // Messages that are set aside are not deliverable to everyone, so each goes to one dequeue that may take it.
        let (set_aside, may_take) = queues.set_aside(queue);
        let takes_aside = |ticket: &u64| set_aside > 0 && may_take(&self.by_ticket[ticket].dequeue().consumer);
        let served = line.proposed.iter().chain(line.probed.iter().map(|(_, ticket)| ticket));
        let mut promised_aside = if set_aside > 0 { served.filter(|it| takes_aside(it)).count() as u64 } else { 0 };
        let mut promised = line.promised;
        let (mut chosen, mut silent) = (BTreeSet::new(), Vec::new());
        for ticket in &line.idle {
            if promised >= messages && promised_aside >= set_aside {
                break;
            }
            let poll = &self.by_ticket[ticket];
            if !poll.is_heard(heard_us) {
                silent.push(*ticket);
            } else if promised < messages || takes_aside(ticket) {
                promised += poll.promised();
                promised_aside += u64::from(takes_aside(ticket));
                chosen.insert(*ticket);
            }
        }

        // Some receives get their answer without a message.
        let answers_at_once = queues.answers_at_once(queue);
        let is_repeated =
            |ticket: &u64| matches!(&*self.by_ticket[ticket].request, Request::Receive(it) if answers_at_once(it));
        let repeated = line.named.iter().copied().filter(is_repeated);
        let need_no_message = line.refused(&answers_at_once).chain(repeated);
        chosen.extend(need_no_message.filter(|ticket| self.by_ticket[ticket].is_heard(heard_us)));

        silent.into_iter().for_each(|ticket| self.set_stage(ticket, Stage::Silent));
        chosen
    }

    /// The consumer of each dequeue that waits at a queue.
    pub(super) fn consumers(&self, queue: &str) -> Vec<&str> {
        let tickets = self.by_queue.get(queue).into_iter().flat_map(|line| &line.all);
        tickets.map(|ticket| self.by_ticket[ticket].dequeue().consumer.as_str()).collect()
    }

    /// How many dequeues wait at a queue.
    pub(super) fn count_at(&self, queue: &str) -> u32 {
        self.by_queue.get(queue).map_or(0, |line| line.all.len() as u32)
    }

    /// The dequeues that wait at a queue.
    pub(super) fn waiters(&self, queue: &str, consumer: &str, now_us: u64) -> Waiters {
        let Some(DequeueLine { all: tickets, .. }) = self.by_queue.get(queue) else { return Waiters::default() };
        let waiting = tickets.iter().map(|ticket| &self.by_ticket[ticket]);
        let of_consumer = waiting.filter(|poll| poll.dequeue().consumer == consumer);
        let since_us = of_consumer.map(|poll| poll.since_us).min();
        let consumer_since_ms = since_us.map(|since_us| now_us.saturating_sub(since_us) / 1_000);
        Waiters { waiting: tickets.len() as u64, consumer_since_ms }
    }
}

impl Leadership {
    /// Lets a dequeue wait, and proposes it at once if there is a message for it.
    pub(super) fn wait_for_messages(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        reply_to: ReplyTo,
        payer: &Payer,
        request: Request,
    ) {
        let Some(dequeue) = request.dequeue() else { return };
        let since_us = step.now.mono_us;
        // A wait of 1 ms is over at once.
        let until_us = since_us + u64::from(dequeue.wait_ms.saturating_sub(1)) * 1_000;
        let overdue_us = since_us.saturating_sub(group.setup.timing.resend_overdue_us());
        if let Some(was_missed) = self.dequeues.note_resend(reply_to, since_us, until_us, overdue_us) {
            self.end_dequeues(group, step);
            if was_missed {
                self.serve_dequeues(group, step, &dequeue.queue);
            }
            return;
        }
        if self.dequeues.is_late(reply_to, since_us) {
            return mark(Rare::LateDequeue);
        }
        if let Some(delivered) = self.standby.served.served(reply_to, group.machine.queue()) {
            return self.answer_served(step, reply_to, delivered);
        }
        if let Err(error) = self.dequeues.ledger.check_for(payer, self.dequeues.fill(), 1) {
            return step.answer(reply_to, Err(error));
        }
        let queue = dequeue.queue.clone();
        let poll = WaitingDequeue {
            reply_to,
            identity: payer.identity().clone(),
            request: Box::new(request),
            since_us,
            until_us,
            heard_us: since_us,
            stage: Stage::Idle,
        };
        self.dequeues.park(poll);
        self.serve_dequeues(group, step, &queue);
    }

    /// Proposes the dequeues that wait at a queue, as many as there are messages for.
    pub(crate) fn serve_dequeues(&mut self, group: &mut Group, step: &mut Step, queue: &str) {
        if !self.dequeues.is_current || !self.dequeues.by_queue.contains_key(queue) {
            return;
        }
        let heard_us = step.now.mono_us.saturating_sub(group.setup.timing.resend_overdue_us());
        let queues = group.machine.queue();
        let arriving = &mut self.dequeues.arriving;
        arriving.forget_through(group.machine.applied().index);
        let expected = if queues.holds_back(queue) { 0 } else { arriving.count_at(queue) };
        for ticket in self.dequeues.choose(queue, queues.deliverable(queue) + expected, heard_us, queues) {
            let waiting = &self.dequeues.by_ticket[&ticket];
            // The dequeue of another node is proposed only at the moment at which that node sends it.
            if let (Some(node), id) = waiting.reply_to
                && waiting.heard_us < step.now.mono_us
            {
                self.dequeues.set_stage(ticket, Stage::Probed { heard_us: waiting.heard_us });
                step.send(node, GroupMessage::Probe(id));
                continue;
            }
            let command = waiting.entry(group.setup.node);
            // If the log is full, the next sweep tries again.
            let Ok(index) = group.raft.propose(step.now, record::encode(&command).into()) else {
                self.dequeues.unserved.insert(queue.to_owned());
                return;
            };
            self.dequeues.set_stage(ticket, Stage::Proposed);
            self.waiting.insert(index, Waiter::Dequeue { ticket });
        }
    }

    /// Proposes dequeues behind the messages that this step has proposed. That comes after all inputs of the step, so
    /// that one dequeue can take all of them.
    pub(crate) fn serve_arriving(&mut self, group: &mut Group, step: &mut Step) {
        let arriving = &mut self.dequeues.arriving;
        arriving.forget_through(group.machine.applied().index);
        if arriving.unserved.is_empty() {
            return;
        }
        for queue in std::mem::take(&mut arriving.unserved) {
            self.serve_dequeues(group, step, &queue);
        }
    }

    /// Serves the dequeues that wait for messages which the last entries made ready.
    pub(crate) fn wake_dequeues(&mut self, group: &mut Group, step: &mut Step) {
        if !self.dequeues.is_current && group.machine.applied().term == group.raft.term() && group.may_serve() {
            self.dequeues.is_current = true;
            for queue in Vec::from_iter(self.dequeues.by_queue.keys().cloned()) {
                self.serve_dequeues(group, step, &queue);
            }
        }
        let waits = self.dequeues.len() > 0;
        for queue in group.machine.take_refilled_queues(waits) {
            self.serve_dequeues(group, step, &queue);
        }
    }

    /// Answers a dequeue whose entry was applied, or keeps it waiting.
    pub(super) fn dequeue_applied(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        ticket: u64,
        result: Result<Option<Delivered>, Error>,
    ) {
        let Some(waiting) = self.dequeues.by_ticket.get(&ticket) else { return };
        let took = match &result {
            Ok(Some(delivered)) => delivered.messages.len() as u64,
            Ok(None) | Err(_) => 0,
        };
        if result.is_ok() && took == 0 && step.now.mono_us < waiting.until_us {
            // Other consumers took the messages.
            let queue = waiting.dequeue().queue.clone();
            self.dequeues.set_stage(ticket, Stage::Idle);
            return self.serve_dequeues(group, step, &queue);
        }
        let Some(poll) = self.dequeues.answer(ticket, step.now.mono_us) else { return };
        match result {
            Ok(Some(delivered)) => {
                self.standby.served.serve(poll.reply_to, &poll.dequeue().queue, &delivered, step.now.mono_us);
                step.answer_with_bodies(poll.reply_to, WithoutBodies::Delivered(delivered));
            }
            Ok(None) => step.answer(poll.reply_to, Ok(no_messages(&poll.request))),
            Err(error) => step.answer(poll.reply_to, Err(error)),
        }
        // Messages that were promised to this dequeue may be left for others. After a receive that is always possible,
        // because it takes several messages of a key for which only one was counted as deliverable.
        let is_rest_free = took < poll.promised() || matches!(*poll.request, Request::Receive(_));
        let queue = &poll.dequeue().queue;
        if is_rest_free
            && (took > 0 || group.machine.queue().deliverable(queue) > 0)
            && self.dequeues.count_at(queue) > 0
        {
            step.hand_off(ToLeader::ServeDequeues(queue.clone()));
        }
    }

    pub(super) fn tick_dequeues(&mut self, group: &mut Group, step: &mut Step) {
        let resend_us = group.setup.timing.resend_us;
        let now_us = step.now.mono_us;
        if now_us >= self.dequeues.swept_us + resend_us {
            self.dequeues.swept_us = now_us;
            let with_probes = self.dequeues.by_queue.iter().filter(|(_, line)| !line.probed.is_empty());
            self.dequeues.unserved.extend(with_probes.map(|(queue, _)| queue.clone()));
            self.dequeues.forget_silent(now_us.saturating_sub(3 * resend_us));
            self.dequeues.answered.retain(|_, answered_us| *answered_us + 3 * resend_us > now_us);
            let unserved = std::mem::take(&mut self.dequeues.unserved);
            for queue in &unserved {
                self.serve_dequeues(group, step, queue);
            }
        }
        self.end_dequeues(group, step);
    }

    /// Answers the dequeues whose wait has expired, except for those that will be answered when their entry is applied.
    fn end_dequeues(&mut self, group: &mut Group, step: &mut Step) {
        let dequeues = &mut self.dequeues;
        if !dequeues.is_current {
            return;
        }
        let now_us = step.now.mono_us;
        let expired = dequeues.by_deadline.iter().take_while(|(until_us, _)| *until_us <= now_us);
        let tickets = expired.map(|(_, ticket)| *ticket);
        let due: Vec<u64> = tickets.filter(|ticket| dequeues.by_ticket[ticket].stage != Stage::Proposed).collect();
        // Remove all of them first, so that none is proposed while another one is being answered.
        let mut ended = Vec::new();
        for ticket in due {
            if let Some(poll) = dequeues.answer(ticket, now_us) {
                ended.push(poll);
            }
        }
        for poll in ended {
            step.answer(poll.reply_to, Ok(no_messages(&poll.request)));
            if matches!(poll.stage, Stage::Probed { .. }) {
                self.serve_dequeues(group, step, &poll.dequeue().queue);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(id: u64, count_max: u32) -> WaitingDequeue {
        let dequeue = Dequeue { queue: "q".into(), count_max, consumer: format!("c{id}"), ..Dequeue::default() };
        WaitingDequeue {
            reply_to: (None, id),
            identity: Identity::default(),
            request: Box::new(dequeue.into()),
            since_us: id * 1_000,
            until_us: 1_000_000,
            heard_us: 0,
            stage: Stage::Idle,
        }
    }

    fn chosen(polls: &mut WaitingDequeues, queue: &str, messages: u64) -> Vec<u64> {
        polls.choose(queue, messages, 0, &queue::State::default()).into_iter().collect()
    }

    #[test]
    fn a_dequeue_whose_node_is_silent_is_passed_over_until_it_is_repeated() {
        let mut polls = WaitingDequeues::default();
        let of_other_node = |id| WaitingDequeue { reply_to: (Some(NodeId::numbered(1)), id), ..poll(id, 1) };
        [of_other_node(1), of_other_node(2), poll(3, 1)].into_iter().for_each(|poll| polls.park(poll));
        polls.set_stage(1, Stage::Probed { heard_us: 0 });
        assert_eq!(polls.choose("q", 1, 10, &queue::State::default()), BTreeSet::from([3]));
        assert_eq!(polls.by_queue["q"].idle, BTreeSet::from([3]), "no later choice looks at the silent ones");
        assert_eq!(polls.note_resend((Some(NodeId::numbered(1)), 2), 20, 1_000_000, 10), Some(true));
        assert_eq!(polls.choose("q", 1, 10, &queue::State::default()), BTreeSet::from([2]));
        polls.check_invariants(0);
    }

    #[test]
    fn those_who_wait_for_longest_are_served_first_and_no_more_than_there_is() {
        let mut polls = WaitingDequeues::default();
        [poll(1, 1), poll(2, 3), poll(3, 1)].into_iter().for_each(|poll| polls.park(poll));
        assert_eq!(chosen(&mut polls, "q", 0), [0; 0]);
        assert_eq!(chosen(&mut polls, "q", 1), [1]);
        assert_eq!(chosen(&mut polls, "q", 2), [1, 2]);
        assert_eq!(chosen(&mut polls, "q", 100), [1, 2, 3]);
        polls.set_stage(1, Stage::Proposed);
        assert_eq!(chosen(&mut polls, "q", 1), [0; 0], "the one message is promised");
        assert_eq!(chosen(&mut polls, "q", 2), [2]);
        assert_eq!(chosen(&mut polls, "r", 5), [0; 0]);
    }

    #[test]
    fn what_is_answered_leaves_nothing_behind() {
        let mut polls = WaitingDequeues::default();
        [poll(1, 1), poll(2, 1)].into_iter().for_each(|poll| polls.park(poll));
        assert_eq!(polls.waiters("q", "c2", 7_000), Waiters { waiting: 2, consumer_since_ms: Some(5) });
        polls.remove(1);
        assert_eq!(polls.waiters("q", "c1", 7_000), Waiters { waiting: 1, consumer_since_ms: None });
        polls.remove(2);
        assert!(polls.by_origin.is_empty() && polls.by_queue.is_empty() && polls.by_deadline.is_empty());
    }
}
