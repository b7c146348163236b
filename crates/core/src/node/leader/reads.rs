//! Reads at the leader: the section `Read` of the table of commands.
//!
//! A read waits until a majority confirms that this node still leads (see [`crate::raft`]), and is then answered from
//! the applied state.

#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::BTreeMap;

use trine_protocol::cluster::BackupBegun;
use trine_protocol::limits::QUEUES_LISTED_MAX;
use trine_protocol::lock::{Inspected, LockExplained, Observe, Observed};
use trine_protocol::queue::{
    About, Cause, ExplainQueue, ExplainedQueue, ListSchedules, Peek, Peeked, PeekedMessage, QueueLine, Queues,
    ShowHistory, Sources,
};
use trine_protocol::{Error, ErrorCode, Request, Response, requests};

use crate::ids::GroupId;
use crate::ledger::Payer;
use crate::level;
use crate::queue::{Instants, Waiters};

use crate::node::apply::{Read, WithoutBodies};
use crate::node::leader::lock_waits::Observer;
use crate::node::leader::lock_waits::ReplyTo;
use crate::node::{Replica, Step};

/// The explanation of a queue whose group does not answer.
pub(crate) fn no_quorum(group: GroupId) -> Response {
    let cause = Cause::NoQuorum { group: group.0 };
    Response::ExplainQueue(ExplainedQueue { summary: cause.to_string(), causes: vec![cause], further: Vec::new() })
}

/// The answer to a request that reached the wrong handler at the leader.
pub(super) fn not_for_the_leader(request: &Request) -> Error {
    Error::new(ErrorCode::Internal, format!("the leader cannot answer {}", request.command().name()))
}

impl Replica {
    pub(super) fn instants(&self, step: &Step) -> Instants {
        let raft = &self.member.raft;
        Instants { log_ms: raft.log_time_ms(step.now), elapsed_ms: raft.elapsed_time_ms(step.now) }
    }

    /// Converts the elapsed times that users see to wall-clock times.
    pub(super) fn convert_to_wall_clock(&self, step: &Step, message: &mut PeekedMessage) {
        let raft = &self.member.raft;
        if let Some(dead) = &mut message.dead {
            dead.since_ms = raft.elapsed_to_wall_ms(step.now, dead.since_ms);
        }
        for attempt in &mut message.history {
            attempt.ended_ms = raft.elapsed_to_wall_ms(step.now, attempt.ended_ms);
        }
    }

    /// Asks a majority whether this node still leads; [`Self::answer_read`] continues.
    pub(super) fn confirm_read(&mut self, step: &mut Step, read: Read) {
        let member = &mut self.member;
        member.next_ticket += 1;
        let ticket = member.next_ticket;
        match member.raft.read(step.now, ticket) {
            Ok(()) => {
                if let Some(leadership) = &mut member.leadership {
                    leadership.reads.insert(ticket, read);
                }
            }
            Err(refusal) => {
                let error = Error::new(ErrorCode::Overloaded, refusal.to_string()).retry_after(50);
                self.answer(step, read.reply_to, Err(error));
            }
        }
    }

    /// Answers a read from the current state, once a majority has confirmed the lead.
    pub(crate) fn answer_read(&mut self, step: &mut Step, ticket: u64) {
        let now = self.instants(step);
        let Some(leadership) = &mut self.member.leadership else { return };
        let Some(Read { reply_to, payer, request }) = leadership.reads.remove(&ticket) else { return };
        let dequeues = &leadership.dequeues;
        let group = self.setup.group.0;
        let machine = &self.member.machine;
        let queues = machine.queue();
        let locks = machine.lock();
        let waiting = |queue: &str| dequeues.count_at(queue);
        // Below this level, an older node that forwards the answer could not read the traffic.
        let shows_traffic = self.roster.level() >= level::FIGURES;
        let traffic = |queue: &str| if shows_traffic { queues.traffic(now, queue) } else { None };
        let complete = |queue: &str, line| QueueLine { waiting: waiting(queue), traffic: traffic(queue), ..line };
        let result = match &request {
            Request::Backup(_) => Ok(Response::Backup(BackupBegun { backup: 0, index: machine.applied().index })),
            Request::ListQueues(list) => {
                let lines = queues.list(now, &list.after, QUEUES_LISTED_MAX + 1).into_iter();
                let (queues, more) = page(lines.map(|line| complete(&line.queue.clone(), line)), QUEUES_LISTED_MAX);
                Ok(Response::ListQueues(Queues { queues, more }))
            }
            Request::ShowQueue(show) => {
                let mut shown = queues.show(now, &show.queue);
                // The line of a queue that does not exist has no name.
                shown.line = complete(&show.queue, shown.line);
                shown.group = group;
                Ok(Response::ShowQueue(shown))
            }
            Request::ExplainQueue(explain) => {
                let consumer = if let About::Consumer(consumer) = &explain.about { consumer.as_str() } else { "" };
                let waiters = dequeues.waiters(&explain.queue, consumer, step.now.mono_us);
                Ok(self.explain_queue(now, explain, waiters))
            }
            Request::Peek(peek) => return self.peek(step, now, reply_to, peek),
            Request::PeekMove(peek) => {
                return self.answer_with_bodies(step, reply_to, queues.peek_move(now, peek).map(WithoutBodies::Moving));
            }
            Request::ReadTransfer(read) => {
                let read = queues.read_transfer(now, read).map(|(result, ids)| WithoutBodies::Transfer(result, ids));
                return self.answer_with_bodies(step, reply_to, read);
            }
            Request::SearchMessages(search) => {
                let scan = queues.search(now, self.wall_offset_ms(step), search);
                return self.answer_with_bodies(step, reply_to, scan.map(|scan| WithoutBodies::Searched(scan.into())));
            }
            Request::ShowTopic(show) => queues.show_topic(now, &show.topic).map(Response::ShowTopic),
            Request::ListTopics(list) => Ok(Response::ListTopics(queues.list_topics(list))),
            Request::ListLosses(list) => Ok(Response::ListLosses(queues.list_losses(now, list))),
            Request::ShowHistory(show) => self.show_history(step, show),
            Request::ShowJob(show) => return self.show_job(step, reply_to, &payer, show),
            Request::ShowJobs(show) => queues.show_jobs(show).map(Response::ShowJobs),
            Request::ListMembers(list) => queues.list_members(list).map(Response::ListMembers),
            Request::ShowSchedule(show) => {
                let key = (show.schedule.clone(), show.queue.clone());
                queues.show_schedule(&key, self.wall_clock_ms(step)).map(Response::ShowSchedule)
            }
            Request::ListSchedules(list) => Ok(self.list_schedules(list, &payer)),
            Request::ListSources(list) => {
                let (queues, more) = page(queues.sources(&list.queue, &list.after), QUEUES_LISTED_MAX);
                Ok(Response::ListSources(Sources { queues, more }))
            }
            Request::RankQueues(rank) => Ok(Response::RankQueues(queues.rank(now, rank, &waiting))),
            Request::CountDead(count) => self.count_dead(step, &count.queue),
            Request::FindDead(find) => queues.find_dead(find).map(Response::FindDead),
            Request::ListConsumers(list) => {
                queues.consumers(&list.queue, &dequeues.consumers(&list.queue)).map(Response::ListConsumers)
            }
            Request::Inspect(inspect) => {
                let Observed { client, token, .. } = locks.observe(&inspect.lock);
                Ok(Response::Inspect(Inspected { client, token }))
            }
            Request::ExplainLock(explain) => {
                let explained = locks.explain_lock(&payer, &explain.lock, now.log_ms);
                Ok(Response::ExplainLock(LockExplained { group, ..explained }))
            }
            Request::ExplainClient(explain) => {
                Ok(Response::ExplainClient(locks.explain_client(&payer, &explain.client, now.log_ms)))
            }
            Request::ListLocks(list) => {
                Ok(Response::ListLocks(locks.list_locks(&list.prefix, &list.after, now.log_ms)))
            }
            Request::ListFences(list) => Ok(Response::ListFences(locks.list_fences(list, now.log_ms))),
            Request::Observe(observe) => return self.begin_observing(step, reply_to, payer, observe),
            Request::EndFills(end) => self.end_fills(step, end),
            Request::ListKeys(list) => self.list_keys(step, list),
            requests!(Queue, Lock, Log, Leader, Cache, Node, Connection) => Err(not_for_the_leader(&request)),
        };
        self.answer(step, reply_to, result.map(|response| self.for_level(response)));
    }

    fn answer_with_bodies(&mut self, step: &mut Step, reply_to: ReplyTo, result: Result<WithoutBodies, Error>) {
        match result {
            Ok(answer) => self.add_bodies(step, reply_to, answer, &BTreeMap::new()),
            Err(error) => self.answer(step, reply_to, Err(error)),
        }
    }

    fn peek(&mut self, step: &mut Step, now: Instants, reply_to: ReplyTo, peek: &Peek) {
        let (mut messages, more) = match self.member.machine.queue().peek(now, peek) {
            Ok(page) => page,
            Err(error) => return self.answer(step, reply_to, Err(error)),
        };
        for message in &mut messages {
            self.convert_to_wall_clock(step, message);
        }
        let peeked = WithoutBodies::Peeked(Peeked { messages, more });
        self.add_bodies(step, reply_to, peeked, &BTreeMap::new());
    }

    /// Leaves out the health of queues while an older node that forwards the answer could not read it.
    fn for_level(&self, mut response: Response) -> Response {
        if self.roster.level() >= level::HEALTH {
            return response;
        }
        if let Response::ListQueues(Queues { queues, .. }) = &mut response {
            for line in queues {
                line.health = None;
            }
        } else if let Response::ShowQueue(shown) = &mut response {
            shown.line.health = None;
        } else if let Response::RankQueues(ranking) = &mut response {
            for ranked in &mut ranking.queues {
                ranked.line.health = None;
            }
            ranking.sums.health = None;
        }
        response
    }

    /// Wall-clock time minus elapsed time.
    fn wall_offset_ms(&self, step: &Step) -> i64 {
        let elapsed_ms = self.instants(step).elapsed_ms;
        let wall_ms = self.member.raft.elapsed_to_wall_ms(step.now, elapsed_ms);
        wall_ms.wrapping_sub(elapsed_ms) as i64
    }

    fn show_history(&self, step: &Step, show: &ShowHistory) -> Result<Response, Error> {
        let mut history = self.member.machine.queue().history(self.instants(step), show)?;
        let samples = history.samples.iter_mut().map(|sample| &mut sample.at_ms);
        let ends = history.finished.iter_mut().map(|job| &mut job.ended_ms);
        let ahead_ms = self.wall_offset_ms(step);
        for elapsed_ms in samples.chain(ends).chain([&mut history.since_ms, &mut history.now_ms]) {
            *elapsed_ms = elapsed_ms.saturating_add_signed(ahead_ms);
        }
        Ok(Response::ShowHistory(history))
    }

    fn list_schedules(&self, list: &ListSchedules, payer: &Payer) -> Response {
        // An older node that forwards the answer could not read that a schedule belongs to another identity.
        let asker = if self.roster.level() >= level::QUEUE_RULES_V4 { Some(payer) } else { None };
        Response::ListSchedules(self.member.machine.queue().list_schedules(list, asker))
    }

    fn begin_observing(&mut self, step: &mut Step, reply_to: ReplyTo, payer: Payer, observe: &Observe) {
        if self.member.machine.lock().observe(&observe.lock).token == observe.seen {
            let what = format!("the holder of '{}' is the one that was seen", observe.lock);
            self.answer(step, reply_to, Err(Error::new(ErrorCode::StillWaiting, what)));
        }
        let observer = Observer { payer, seen: observe.seen, since_us: step.now.mono_us };
        self.observe(step, reply_to, &observe.lock, observer);
    }

    fn explain_queue(&self, now: Instants, explain: &ExplainQueue, waiters: Waiters) -> Response {
        let mut explained = self.member.machine.queue().explain(now, &explain.queue, &explain.about, waiters);
        if self.roster.level() < level::JOBS {
            // An older node that forwards the answer could not read the further causes.
            explained.further.clear();
        }
        Response::ExplainQueue(self.explain_shortage(&explain.about, explained))
    }

    fn count_dead(&self, step: &Step, queue: &str) -> Result<Response, Error> {
        let mut counted = self.member.machine.queue().count_dead(queue)?;
        for group in &mut counted.groups {
            group.newest_ms = self.member.raft.elapsed_to_wall_ms(step.now, group.newest_ms);
        }
        Ok(Response::CountDead(counted))
    }
}

/// The first items, and whether there are more.
fn page<T>(mut items: impl Iterator<Item = T>, count_max: usize) -> (Vec<T>, bool) {
    let first = items.by_ref().take(count_max).collect();
    let has_more = items.next().is_some();
    (first, has_more)
}
