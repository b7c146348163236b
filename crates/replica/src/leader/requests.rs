//! Requests at the leader: it proposes commands to the log, and passes reads to `reads`.
//!
//! A read keeps its position among the commands of its node, so a client that writes and then reads finds what it
//! wrote.
//!
//! # Invariants
//! - A node that does not lead answers no read. It names the leader instead.

use trine_cache::WriteId;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{NodeId, Now};
use trine_primitives::ledger::Payer;
use trine_primitives::marks::{Rare, mark};
use trine_primitives::refusal::invalid;
use trine_primitives::{level, record};
use trine_protocol::cluster::{OpenSession, Transferring};
use trine_protocol::command::AnsweredBy;
use trine_protocol::lock::Cancelled;
use trine_protocol::queue::EnqueueOptions;
use trine_protocol::{Error, ErrorCode, Request, Response, requests};
use trine_raft::ProposeError;

use crate::answer::not_for_a_group;
use crate::group::Group;
use crate::handoff::ToRequests;
use crate::leader::Leadership;
use crate::leader::cache_entries::Requester;
use crate::leader::reads::{Read, not_for_the_leader};
use crate::leader::schedules::check_calendar;
use crate::leader::tasks::{name_tasks, names_tasks};
use crate::machine::command::{Command, Once, Operation, Sent};
use crate::message::{Forward, GroupMessage};
use crate::step::Step;
use crate::stream::Position;

impl Leadership {
    /// Handles a request as the leader. `from` is the node that forwarded it, None for this one.
    pub(super) fn handle_forward(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        forward: Forward,
        from: Option<NodeId>,
    ) {
        match forward.request.answered_by() {
            AnsweredBy::Leader => self.answer_as_leader(group, step, forward, from),
            _ if matches!(forward.request, Request::WriteKeys(_)) => self.write_keys(group, step, forward, from),
            _ => self.propose(group, step, forward, from),
        }
    }

    /// Takes a batch of cache writes, which enters the log once the home holds its keys.
    fn write_keys(&mut self, group: &Group, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        let Forward { id, session, sequence, acked_below, mut request, at, payer, opens: _ } = forward;
        let sender = from.unwrap_or(group.setup.node);
        let checked = group.check_level_of_forwarded(&mut request);
        if self.streams.admits(sender, at)
            && let Err(error) = checked.and_then(|()| self.cache_entries.check_room(WriteId { session, sequence }))
        {
            // As with a full log, a batch may be refused only if no duplicate of it was accepted or will be.
            if !self.streams.has(sender, at) {
                self.streams.close(sender, at);
                step.answer((from, id), Err(error));
            }
            return;
        }
        if !self.accept_position(group, step, from, id, at) {
            return;
        }
        let requester = Requester { reply_to: (from, id), acked_below, payer, bytes: request.effect().payload_bytes };
        match request {
            Request::WriteKeys(keys) => self.take_batch(group, step, WriteId { session, sequence }, requester, keys),
            other => step.answer((from, id), Err(not_for_the_leader(&other))),
        }
    }

    /// Counts a request in its node's stream. Refuses it, and returns false, if this node does not lead or misses an
    /// earlier one.
    fn accept_position(&mut self, group: &Group, step: &mut Step, from: Option<NodeId>, id: u64, at: Position) -> bool {
        let sender = from.unwrap_or(group.setup.node);
        if !group.leads() {
            step.answer((from, id), Err(group.not_leader()));
            return false;
        }
        if !self.streams.admits(sender, at) {
            refuse_out_of_order(step, from, at.stream);
            return false;
        }
        self.streams.accept(sender, at);
        true
    }

    /// Proposes a client's command.
    fn propose(&mut self, group: &mut Group, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        let Forward { id, session, sequence, acked_below, mut request, at, payer, opens } = forward;
        let checked = check_command(group, &mut request);
        let number = self.number_in_log(group, step, (from, id), (session, sequence), &mut request);
        let sequence = match number {
            Ok(Some(sequence_in_log)) => sequence_in_log,
            Ok(None) => 0,
            Err(_) => sequence,
        };
        let rehearsed = group.rehearses();
        let command = match request {
            Request::OpenSession(open) if session != 0 && !payer.is_nobody() => {
                Some(Command::OpenSessionBy(session, open.timeout_ms, payer))
            }
            Request::OpenSession(open) if session != 0 => Some(Command::OpenSessionAs(session, open.timeout_ms)),
            Request::OpenSession(OpenSession { timeout_ms: 0, .. }) => Some(Command::OpenSession),
            Request::OpenSession(open) => Some(Command::OpenSessionFor(open.timeout_ms)),
            request => Operation::of(request).map(|operation| {
                let once = Once::new(session, sequence, acked_below, operation.in_logged_form());
                let sent = (opens != 0).then(|| Sent { opens, ..Sent::default() });
                entry_for(group, step.now, payer, Once { sent, rehearsed, ..once })
            }),
        };
        let Some(command) = command else {
            return step.answer((from, id), Err(not_for_a_group()));
        };
        let sender = from.unwrap_or(group.setup.node);
        if !self.streams.admits(sender, at) {
            mark(Rare::StreamOutOfOrder);
            return refuse_out_of_order(step, from, at.stream);
        }
        if let Err(error) = checked {
            match error.code {
                // This node is about to learn of the level, and would then execute a late duplicate.
                ErrorCode::NotReady => self.streams.close(sender, at),
                // The command takes its position all the same, or later commands would be out of order.
                _ => self.streams.accept(sender, at),
            }
            return step.answer((from, id), Err(error));
        }
        // A node's cancellation that has nothing to cancel, or comes too early, needs no entry.
        if !matches!(number, Ok(Some(_))) {
            self.streams.accept(sender, at);
            return step.answer((from, id), number.map(|_| Response::Cancel(Cancelled::default())));
        }
        if self.is_under_way((from, id), (session, sequence)) {
            mark(Rare::CommandUnderWay);
            return self.streams.accept(sender, at);
        }
        if let Command::Once(once) | Command::OnceBeforeGap(once, _) = &command
            && once.operation.has_large_answer()
            && let Err(error) = group.machine.sessions().check_room(session, sequence, acked_below)
        {
            self.streams.accept(sender, at);
            return step.answer((from, id), Err(error));
        }
        match group.raft.propose(step.now, record::encode(&command).into()) {
            Ok(index) => {
                self.streams.accept(sender, at);
                self.proposed(index, (from, id), (session, sequence));
                self.dequeues.note_proposed(index, &command);
                self.commands.push_back((index, command));
            }
            Err(ProposeError::NotLeader { .. } | ProposeError::Transferring) => {
                step.answer((from, id), Err(group.not_leader()));
            }
            // An earlier duplicate is in the log and will be answered from there. An error now would tell the client
            // that nothing happened.
            Err(ProposeError::Overloaded) if self.streams.has(sender, at) => {}
            Err(ProposeError::Overloaded) => {
                self.streams.close(sender, at);
                step.answer((from, id), Err(overloaded(group)));
            }
        }
    }

    /// Answers a request without a log entry, some at once and some after a majority has confirmed the lead.
    #[deny(clippy::wildcard_enum_match_arm)]
    fn answer_as_leader(&mut self, group: &mut Group, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        let Forward { id, request, at, payer, .. } = forward;
        if !self.accept_position(group, step, from, id, at) {
            return;
        }
        let result = match request {
            Request::Transfer(transfer) => self.transfer(group, step, &transfer.node),
            Request::Evacuate(evacuate) => self.evacuate(group, step, &evacuate.node),
            Request::ReleaseKeys(release) => self.release_keys(group, step, &release),
            Request::LeaveRedis(leave) => {
                self.with_home(group, step, |home, turn| home.leave_redis(turn, leave.step)).map(Response::LeaveRedis)
            }
            Request::ListOwnersAway(list) => self.list_owners_away(group, step, list.with_keys),
            Request::Dequeue(_) | Request::Receive(_) => {
                return self.wait_for_messages(group, step, (from, id), &payer, request);
            }
            requests!(Read) => return self.confirm_read(group, step, Read { reply_to: (from, id), payer, request }),
            requests!(Queue, Lock, Log, Cache, Node, Connection) => Err(not_for_the_leader(&request)),
        };
        step.answer((from, id), result);
    }

    fn transfer(&mut self, group: &mut Group, step: &mut Step, node: &str) -> Result<Response, Error> {
        let group_id = group.setup.group;
        let raft = &mut group.raft;
        if node == group.setup.node.as_str() {
            self.handover.is_chosen = true;
            return Ok(Response::Transfer(Transferring {}));
        }
        let Some(target) = raft.membership().voters.iter().find(|id| id.node.as_str() == node).copied() else {
            let voters: Vec<String> = raft.membership().voters.iter().map(|id| id.node.to_string()).collect();
            return Err(invalid(format!("{node} is no voter of {group_id}: {} are", voters.join(", "))));
        };
        if !raft.followers().iter().any(|follower| follower.replica == target && follower.active) {
            return Err(invalid(format!("{node} does not answer the leader of {group_id}")));
        }
        raft.transfer_to(step.now, target.node);
        step.hand_off(ToRequests::LeaderChosen(target.node, raft.term()));
        Ok(Response::Transfer(Transferring {}))
    }
}

/// The error of a leader whose log is full.
fn overloaded(group: &Group) -> Error {
    mark(Rare::LeaderOverloaded);
    let what = format!("the leader of {} has too many bytes that are not committed", group.setup.group);
    Error::new(ErrorCode::Overloaded, what).retry_after(50)
}

/// Checks a forwarded command before it enters the log.
fn check_command(group: &Group, request: &mut Request) -> Result<(), Error> {
    group.check_level_of_forwarded(request)?;
    check_calendar(group, request)?;
    group.machine.queue().check_ids_left(request)
}

/// The entry for a session's command, with its payer and its tasks, and its times converted to the log's clock.
pub(crate) fn entry_for(group: &Group, now: Now, payer: Payer, mut once: Once) -> Command {
    let reached = group.level().min(level::HIGHEST);
    let announced_level = if group.machine.level() < reached { reached } else { 0 };
    once.sent = Some(Sent { payer, digest: None, level: announced_level, opens: once.opens() });
    if names_tasks(group) {
        name_tasks(&mut once);
    }
    // A jump of elapsed time would cut the command's durations short, so they count in log time while one may come.
    let raft = &group.raft;
    let has_durations = once.operation.effect().has_spans;
    let counts_gaps = !bugs::has(Bug::OutageGuessed);
    let counts_by_log = has_durations && counts_gaps && raft.elapsed_time_may_jump(now);
    let gap_ms = counts_by_log.then(|| raft.uncounted_ms(now));
    let needs_conversion = |options: &mut EnqueueOptions| {
        let mut converted = options.clone();
        convert_times(group, now, &mut converted, gap_ms.is_some());
        converted != *options
    };
    if has_durations && once.operation.options_mut().any(needs_conversion) {
        // A duplicate of this command is converted at another time, and so to other values. The session recognises
        // it by the digest of the original.
        once.keep_digest();
        for options in once.operation.options_mut() {
            convert_times(group, now, options, gap_ms.is_some());
        }
    }
    match gap_ms {
        None => Command::Once(once),
        Some(gap_ms) => Command::OnceBeforeGap(once, gap_ms),
    }
}

/// Converts the times of a message to those that its entry needs. `by_log` means that its durations count in log
/// time.
fn convert_times(group: &Group, now: Now, options: &mut EnqueueOptions, by_log: bool) {
    let raft = &group.raft;
    if options.at_ms > 0 && group.machine.wall_offset_ms().is_none() {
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

fn refuse_out_of_order(step: &mut Step, from: Option<NodeId>, stream: u64) {
    match from {
        None => step.hand_off(ToRequests::OutOfOrder { stream }),
        Some(node) => step.send(node, GroupMessage::OutOfOrder(stream)),
    }
}
