//! Requests at the leader: it proposes commands to the log, and passes reads to `reads`.
//!
//! A read keeps its position among the commands of its node, so a client that writes and then reads finds what it
//! wrote.
//!
//! # Invariants
//! - A node that does not lead answers no read. It names the leader instead.

use trine_base::refusal::invalid;
use trine_protocol::cluster::{OpenSession, Transferring};
use trine_protocol::command::AnsweredBy;
use trine_protocol::lock::Cancelled;
use trine_protocol::queue::EnqueueOptions;
use trine_protocol::{Error, ErrorCode, Request, Response, requests};

use crate::bugs::{self, Bug};
use crate::cache::WriteId;
use crate::ids::{NodeId, Now};
use crate::ledger::Payer;
use crate::level;
use crate::marks::{Rare, mark};
use crate::node::apply::{Read, Waiter};
use crate::node::bus::batches::Requester;
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::leader::reads::not_for_the_leader;
use crate::node::machine::command::{Command, Once, Operation, Outcome, Sent};
use crate::node::message::{Answer, Forward, GroupMessage, Position};
use crate::node::requests::not_for_a_group;
use crate::node::{Replica, Step};
use crate::raft::{Entry, ProposeError};
use crate::record;

impl Replica {
    /// Handles a request as the leader. `from` is the node that forwarded it, None for this one.
    pub(crate) fn handle_forward(&mut self, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        match forward.request.answered_by() {
            AnsweredBy::Leader => self.answer_as_leader(step, forward, from),
            _ if matches!(forward.request, Request::WriteKeys(_)) => self.write_keys(step, forward, from),
            _ => self.propose(step, forward, from),
        }
    }

    /// Takes a batch of cache writes, which enters the log once the home holds its keys.
    fn write_keys(&mut self, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        let Forward { id, session, sequence, acked_below, mut request, at, payer, opens: _ } = forward;
        let sender = from.unwrap_or(self.setup.node);
        let checked = self.check_level_of_forwarded(&mut request);
        if let Some(leadership) = &mut self.member.leadership
            && leadership.streams.admits(sender, at)
            && let Err(error) = checked.and_then(|()| leadership.batches.check_room(WriteId { session, sequence }))
        {
            // As with a full log, a batch may be refused only if no duplicate of it was accepted or will be.
            if !leadership.streams.has(sender, at) {
                leadership.streams.close(sender, at);
                self.answer(step, (from, id), Err(error));
            }
            return;
        }
        if !self.accept_position(step, from, id, at) {
            return;
        }
        let requester = Requester { reply_to: (from, id), acked_below, payer, bytes: request.effect().payload_bytes };
        match request {
            Request::WriteKeys(keys) => self.take_batch(step, WriteId { session, sequence }, requester, keys),
            other => self.answer(step, (from, id), Err(not_for_the_leader(&other))),
        }
    }

    /// Counts a request in its node's stream. Refuses it, and returns false, if this node does not lead or misses an
    /// earlier one.
    fn accept_position(&mut self, step: &mut Step, from: Option<NodeId>, id: u64, at: Position) -> bool {
        let sender = from.unwrap_or(self.setup.node);
        let leads = self.leads();
        let leadership = match &mut self.member.leadership {
            Some(leadership) if leads => leadership,
            _ => {
                self.answer(step, (from, id), Err(self.not_leader()));
                return false;
            }
        };
        if !leadership.streams.admits(sender, at) {
            self.refuse_out_of_order(step, from, at.stream);
            return false;
        }
        leadership.streams.accept(sender, at);
        true
    }

    /// The error of a leader whose log is full.
    pub(crate) fn overloaded(&self) -> Error {
        mark(Rare::LeaderOverloaded);
        let what = format!("the leader of {} has too many bytes that are not committed", self.setup.group);
        Error::new(ErrorCode::Overloaded, what).retry_after(50)
    }

    /// Checks a forwarded command before it enters the log.
    fn check_command(&self, request: &mut Request) -> Result<(), Error> {
        self.check_level_of_forwarded(request)?;
        self.check_calendar(request)?;
        self.member.machine.queue().check_ids_left(request)
    }

    /// Proposes a client's command.
    fn propose(&mut self, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        let Forward { id, session, sequence, acked_below, mut request, at, payer, opens } = forward;
        let checked = self.check_level_of_offer(opens).and_then(|()| self.check_command(&mut request));
        let number = self.number_in_log(step, (from, id), (session, sequence), &mut request);
        let sequence = match number {
            Ok(Some(sequence_in_log)) => sequence_in_log,
            Ok(None) => 0,
            Err(_) => sequence,
        };
        let rehearsed = self.rehearses();
        let level = self.roster.level();
        let command = match request {
            Request::OpenSession(open) if session != 0 && !payer.is_nobody() => {
                Some(Command::OpenSessionBy(session, open.timeout_ms, payer))
            }
            Request::OpenSession(open) if session != 0 && level >= level::OWNED_SESSIONS => {
                Some(Command::OpenSessionAs(session, open.timeout_ms))
            }
            Request::OpenSession(OpenSession { timeout_ms: 0, .. }) => Some(Command::OpenSession),
            Request::OpenSession(open) => Some(Command::OpenSessionFor(open.timeout_ms)),
            request => Operation::of(request).map(|operation| {
                let once = Once::new(session, sequence, acked_below, operation.at_level(level));
                let sent = (opens != 0).then(|| Sent { opens, ..Sent::default() });
                self.entry_for(step.now, payer, Once { sent, rehearsed, ..once })
            }),
        };
        let Some(command) = command else {
            return self.answer(step, (from, id), Err(not_for_a_group()));
        };
        let sender = from.unwrap_or(self.setup.node);
        let member = &mut self.member;
        let Some(leadership) = &mut member.leadership else {
            return self.answer(step, (from, id), Err(self.not_leader()));
        };
        if !leadership.streams.admits(sender, at) {
            mark(Rare::StreamOutOfOrder);
            return self.refuse_out_of_order(step, from, at.stream);
        }
        if let Err(error) = checked {
            match error.code {
                // This node is about to learn of the level, and would then execute a late duplicate.
                ErrorCode::NotReady => leadership.streams.close(sender, at),
                // The command takes its position all the same, or later commands would be out of order.
                _ => leadership.streams.accept(sender, at),
            }
            return self.answer(step, (from, id), Err(error));
        }
        // A node's cancellation that has nothing to cancel, or comes too early, needs no entry.
        if !matches!(number, Ok(Some(_))) {
            leadership.streams.accept(sender, at);
            return self.answer(step, (from, id), number.map(|_| Response::Cancel(Cancelled::default())));
        }
        if leadership.is_under_way((from, id), (session, sequence)) {
            mark(Rare::CommandUnderWay);
            return leadership.streams.accept(sender, at);
        }
        if let Command::Once(Once { operation, .. }) = &command
            && operation.has_large_answer()
            && let Err(error) = member.machine.sessions().check_room(session, sequence, acked_below)
        {
            leadership.streams.accept(sender, at);
            return self.answer(step, (from, id), Err(error));
        }
        match member.raft.propose(step.now, record::encode(&command).into()) {
            Ok(index) => {
                leadership.streams.accept(sender, at);
                leadership.proposed(index, (from, id), (session, sequence));
                leadership.dequeues.note_proposed(index, &command);
                leadership.commands.push_back((index, command));
            }
            Err(ProposeError::NotLeader { .. } | ProposeError::Transferring) => {
                self.answer(step, (from, id), Err(self.not_leader()));
            }
            // An earlier duplicate is in the log and will be answered from there. An error now would tell the client
            // that nothing happened.
            Err(ProposeError::Overloaded) if leadership.streams.has(sender, at) => {}
            Err(ProposeError::Overloaded) => {
                leadership.streams.close(sender, at);
                self.answer(step, (from, id), Err(self.overloaded()));
            }
        }
    }

    /// The entry for a session's command, with its payer, and its times converted to the log's clock.
    pub(crate) fn entry_for(&self, now: Now, payer: Payer, mut once: Once) -> Command {
        // If the forwarding node sent a payer, the cluster has reached `QUOTAS`, even if this node does not know yet.
        if self.roster.level() >= level::QUOTAS || !payer.is_nobody() || once.rehearsed {
            let reached = self.roster.level().min(level::HIGHEST);
            let announces = reached >= level::QUEUE_RULES_V4 && self.member.machine.level() < reached;
            let announced_level = if announces { reached } else { 0 };
            once.sent = Some(Sent { payer, digest: None, level: announced_level, opens: once.opens() });
        }
        // While elapsed time lacks the last outage of all replicas, the command's durations count in log time.
        let raft = &self.member.raft;
        let has_durations = once.operation.effect().has_spans;
        let counts_gaps = self.roster.level() >= level::COUNTS_GAPS && !bugs::has(Bug::OutageGuessed);
        let gap_ms =
            if raft.awaits_gap() && counts_gaps && has_durations { Some(raft.uncounted_ms(now)) } else { None };
        let needs_conversion = |options: &&mut EnqueueOptions| {
            let mut converted = (**options).clone();
            self.convert_times(now, &mut converted, gap_ms.is_some());
            converted != **options
        };
        if has_durations && once.operation.options_mut().iter().any(needs_conversion) {
            // A duplicate of this command is converted at another time, and so to other values. The session recognises
            // it by the digest of the original.
            if let Some(sent) = &mut once.sent {
                sent.digest = Some(once.operation.digest());
            }
            for options in once.operation.options_mut() {
                self.convert_times(now, options, gap_ms.is_some());
            }
        }
        match gap_ms {
            None => Command::Once(once),
            Some(gap_ms) => Command::OnceBeforeGap(once, gap_ms),
        }
    }

    /// Proposes the next entry at once if this one has left work. The client of an unfinished command then waits for
    /// that entry.
    pub(crate) fn continue_unfinished_work(
        &mut self,
        step: &mut Step,
        entry: &Entry,
        command: Option<&Command>,
        outcome: &Outcome,
    ) {
        let member = &mut self.member;
        if let Some(leadership) = &mut member.leadership
            && let Some(Command::Once(once) | Command::OnceBeforeGap(once, _)) = command
            && matches!(outcome, Outcome::Once { result: Ok(_), .. })
            && member.machine.sessions().unfinished(once.session, once.sequence).is_some()
            && let Some(Waiter::Client(reply_to)) = leadership.take_waiter(entry.index)
        {
            // If the log is full, the node gets no answer and repeats the command, which also continues the work.
            if let Ok(index) = member.raft.propose(step.now, entry.data.clone()) {
                leadership.proposed(index, reply_to, (once.session, once.sequence));
            }
        } else if member.leadership.is_some() && member.machine.is_behind() {
            self.tick_log_time(step);
        }
    }

    /// Converts the times of a message to those that its entry needs. `by_log` means that its durations count in log
    /// time.
    fn convert_times(&self, now: Now, options: &mut EnqueueOptions, by_log: bool) {
        let raft = &self.member.raft;
        if options.at_ms > 0 && self.member.machine.wall_offset_ms().is_none() {
            // Not to an elapsed time: if a `Date` entry comes first, an elapsed time is misread as a wall-clock time.
            let due_ms = raft.wall_to_elapsed_ms(now, options.at_ms);
            let wait_ms = due_ms.saturating_sub(raft.elapsed_time_ms(now));
            options.delay_ms = options.delay_ms.max(wait_ms);
            options.at_ms = 0;
        }
        if by_log {
            return;
        }
        // Elapsed time will advance by this much while the message waits.
        let uncounted_ms = raft.uncounted_ms(now);
        for duration_ms in [&mut options.delay_ms, &mut options.ttl_ms] {
            if *duration_ms > 0 {
                *duration_ms = duration_ms.saturating_add(uncounted_ms);
            }
        }
    }

    /// Answers a request without a log entry, some at once and some after a majority has confirmed the lead.
    #[deny(clippy::wildcard_enum_match_arm)]
    fn answer_as_leader(&mut self, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        let Forward { id, request, at, payer, .. } = forward;
        if !self.accept_position(step, from, id, at) {
            return;
        }
        let result = match request {
            Request::Transfer(transfer) => self.transfer(step, &transfer.node),
            Request::Evacuate(evacuate) => self.evacuate(step, &evacuate.node),
            Request::ReleaseKeys(release) => self.release_keys(step, &release),
            Request::ListOwnersAway(list) => self.list_owners_away(step, list.with_keys),
            Request::Dequeue(_) | Request::Receive(_) => {
                return self.wait_for_messages(step, (from, id), &payer, request);
            }
            requests!(Read) => return self.confirm_read(step, Read { reply_to: (from, id), payer, request }),
            requests!(Queue, Lock, Log, Cache, Node, Connection) => Err(not_for_the_leader(&request)),
        };
        self.answer(step, (from, id), result);
    }

    fn refuse_out_of_order(&mut self, step: &mut Step, from: Option<NodeId>, stream: u64) {
        match from {
            None => self.out_of_order(step, stream),
            Some(node) => step.send(node, GroupMessage::OutOfOrder(stream)),
        }
    }

    fn transfer(&mut self, step: &Step, node: &str) -> Result<Response, Error> {
        let group = self.setup.group;
        let raft = &mut self.member.raft;
        if node == self.setup.node.as_str() {
            if let Some(leadership) = &mut self.member.leadership {
                leadership.handover.is_chosen = true;
            }
            return Ok(Response::Transfer(Transferring {}));
        }
        let Some(target) = raft.membership().voters.iter().find(|id| id.node.as_str() == node).copied() else {
            let voters: Vec<String> = raft.membership().voters.iter().map(|id| id.node.to_string()).collect();
            return Err(invalid(format!("{node} is no voter of {group}: {} are", voters.join(", "))));
        };
        if !raft.followers().iter().any(|follower| follower.replica == target && follower.active) {
            return Err(invalid(format!("{node} does not answer the leader of {group}")));
        }
        raft.transfer_to(step.now, target.node);
        self.upkeep.chosen_leader = Some((target.node, raft.term()));
        Ok(Response::Transfer(Transferring {}))
    }

    pub(crate) fn not_leader(&self) -> Error {
        let leader = self.leader().map(|(leader, _)| leader);
        let listed = leader.and_then(|leader| self.roster.nodes.get(&leader));
        let address = listed.map(|listed| listed.client.clone()).unwrap_or_default();
        let what = format!("{} does not lead {}", self.setup.node, self.setup.group);
        Error::new(ErrorCode::NotLeader, what).with_hint(address).retry_after(50)
    }

    /// Sends an answer to the node that forwarded the request, None for this one.
    pub(crate) fn answer(&mut self, step: &mut Step, (to, id): ReplyTo, result: Result<Response, Error>) {
        match to {
            None => self.answered(step, id, result),
            Some(node) => step.send(node, GroupMessage::Answer(Box::new(Answer { id, result }))),
        }
    }
}
