//! Reads at the leader: the section `Read` of the table of commands.
//!
//! A read waits until a majority confirms that this node still leads (see [`trine_raft`]), and is then answered from
//! the applied state.

#![deny(clippy::wildcard_enum_match_arm)]

use trine_primitives::ledger::Payer;
use trine_protocol::cluster::BackupBegun;
use trine_protocol::limits::QUEUES_LISTED_MAX;
use trine_protocol::lock::{Inspected, LockExplained, Observe, Observed};
use trine_protocol::queue::{
    About, ExplainQueue, ListSchedules, Peek, Peeked, PeekedMessage, QueueLine, Queues, ShowHistory, ShowSchedule,
    Sources,
};
use trine_protocol::{Error, ErrorCode, Request, Response, requests};
use trine_queue::{Instants, Waiters};

use crate::answer::{ReplyTo, WithoutBodies};
use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::home::{list_keys, read_versions};
use crate::leader::lock_waits::Observer;
use crate::leader::schedules::wall_clock_ms;
use crate::step::Step;

/// A read that waits until a majority has confirmed the leader.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) reply_to: ReplyTo,
    pub(super) payer: Payer,
    pub(super) request: Request,
}

/// The answer to a request that reached the wrong handler at the leader.
pub(super) fn not_for_the_leader(request: &Request) -> Error {
    Error::new(ErrorCode::Internal, format!("the leader cannot answer {}", request.command().name()))
}

impl Leadership {
    /// Asks a majority whether this node still leads; [`Self::answer_read`] continues.
    pub(super) fn confirm_read(&mut self, group: &mut Group, step: &mut Step, read: Read) {
        let ticket = group.new_ticket();
        match group.raft.read(step.now, ticket) {
            Ok(()) => {
                self.reads.insert(ticket, read);
            }
            Err(refusal) => {
                let error = Error::new(ErrorCode::Overloaded, refusal.to_string()).retry_after(50);
                step.answer(read.reply_to, Err(error));
            }
        }
    }

    /// Notes that a majority has confirmed the lead for these reads, and returns the reads that can be answered now.
    ///
    /// Raft confirms a read once the no-op of this term is applied. The barrier is a later entry.
    pub(crate) fn take_answerable_reads(&mut self, group: &Group, mut confirmed: Vec<u64>) -> Vec<u64> {
        if !group.may_serve() {
            self.reads_before_barrier.append(&mut confirmed);
        } else if !self.reads_before_barrier.is_empty() {
            confirmed.splice(..0, self.reads_before_barrier.drain(..));
        }
        confirmed
    }

    /// Answers a read from the current state, once a majority has confirmed the lead.
    pub(crate) fn answer_read(&mut self, group: &mut Group, step: &mut Step, ticket: u64) {
        let now = instants(group, step);
        let Some(Read { reply_to, payer, request }) = self.reads.remove(&ticket) else { return };
        let dequeues = &self.dequeues;
        let machine = &group.machine;
        let queues = machine.queue();
        let locks = machine.lock();
        let waiting = |queue: &str| dequeues.count_at(queue);
        let complete =
            |queue: &str, line| QueueLine { waiting: waiting(queue), traffic: queues.traffic(now, queue), ..line };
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
                shown.group = group.setup.group.0;
                Ok(Response::ShowQueue(shown))
            }
            Request::ExplainQueue(explain) => {
                let consumer = if let About::Consumer(consumer) = &explain.about { consumer.as_str() } else { "" };
                let waiters = dequeues.waiters(&explain.queue, consumer, step.now.mono_us);
                Ok(explain_queue(group, now, explain, waiters))
            }
            Request::Peek(peek) => return answer_peek(group, step, now, reply_to, peek),
            Request::ReadTransfer(read) => {
                let read = queues.read_transfer(now, read).map(|(result, ids)| WithoutBodies::Transfer(result, ids));
                return answer_or_refuse(step, reply_to, read);
            }
            Request::SearchMessages(search) => {
                let scan = queues.search(now, wall_offset_ms(group, step), search);
                return answer_or_refuse(step, reply_to, scan.map(|scan| WithoutBodies::Searched(scan.into())));
            }
            Request::ShowTopic(show) => queues.show_topic(now, &show.topic).map(Response::ShowTopic),
            Request::DescribeTopic(show) => queues.describe_topic(now, &show.topic).map(Response::DescribeTopic),
            Request::ListFeeds(list) => Ok(Response::ListFeeds(queues.list_feeds(list))),
            Request::ListTopics(list) => Ok(Response::ListTopics(queues.list_topics(list))),
            Request::ListLosses(list) => Ok(Response::ListLosses(queues.list_losses(now, list))),
            Request::ShowTasks(show) => show_tasks(group, step, &show.queue),
            Request::ShowRetention(show) => Ok(show_retention(group, &show.queue)),
            Request::ShowHistory(show) => show_history(group, step, show),
            Request::ShowJob(show) => return self.show_job(group, step, reply_to, &payer, show),
            Request::ReadJobValue(_) | Request::ReadEvents(_) => {
                return self.read_job_data(group, step, reply_to, &payer, request);
            }
            Request::ShowJobs(show) => queues.show_jobs(show).map(Response::ShowJobs),
            Request::ShowChildren(show) => queues.show_children(now, show).map(Response::ShowChildren),
            Request::ListMembers(list) => queues.list_members(list).map(Response::ListMembers),
            Request::ShowSchedule(show) => show_schedule(group, step, show),
            Request::ListSchedules(list) => Ok(list_schedules(group, step, list, &payer)),
            Request::ListSources(list) => {
                let (queues, more) = page(queues.sources(&list.queue, &list.after), QUEUES_LISTED_MAX);
                Ok(Response::ListSources(Sources { queues, more }))
            }
            Request::RankQueues(rank) => Ok(Response::RankQueues(queues.rank(now, rank, &waiting))),
            Request::CountDead(count) => count_dead(group, step, &count.queue),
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
                Ok(Response::ExplainLock(LockExplained { group: group.setup.group.0, ..explained }))
            }
            Request::ExplainClient(explain) => {
                Ok(Response::ExplainClient(locks.explain_client(&payer, &explain.client, now.log_ms)))
            }
            Request::ListLocks(list) => {
                Ok(Response::ListLocks(locks.list_locks(&list.prefix, &list.after, now.log_ms)))
            }
            Request::ListFences(list) => Ok(Response::ListFences(locks.list_fences(list, now.log_ms))),
            Request::Observe(observe) => return self.begin_observing(group, step, reply_to, payer, observe),
            Request::ReadVersions(read) => Ok(read_versions(group, read)),
            Request::EndFills(end) => self.end_fills(group, step, end),
            Request::ListKeys(list) if machine.memory().decides_prefix(&list.prefix) => list_keys(group, step, list),
            Request::ListKeys(list) => return self.list_in_redis(group, step, ticket, reply_to, list),
            requests!(Queue, Lock, Log, Leader, Cache, Node, Connection) => Err(not_for_the_leader(&request)),
        };
        step.answer(reply_to, result);
    }

    fn begin_observing(&mut self, group: &Group, step: &mut Step, reply_to: ReplyTo, payer: Payer, observe: &Observe) {
        if group.machine.lock().observe(&observe.lock).token == observe.seen {
            let what = format!("the holder of '{}' is the one that was seen", observe.lock);
            step.answer(reply_to, Err(Error::new(ErrorCode::StillWaiting, what)));
        }
        let observer = Observer { payer, seen: observe.seen, since_us: step.now.mono_us };
        self.observe(group, step, reply_to, &observe.lock, observer);
    }
}

pub(crate) fn instants(group: &Group, step: &Step) -> Instants {
    let raft = &group.raft;
    Instants { log_ms: raft.log_time_ms(step.now), elapsed_ms: raft.elapsed_time_ms(step.now) }
}

/// Converts the elapsed times that users see to wall-clock times.
pub(super) fn convert_to_wall_clock(group: &Group, step: &Step, message: &mut PeekedMessage) {
    let raft = &group.raft;
    if let Some(dead) = &mut message.dead {
        dead.since_ms = raft.elapsed_to_wall_ms(step.now, dead.since_ms);
    }
    for attempt in &mut message.history {
        attempt.ended_ms = raft.elapsed_to_wall_ms(step.now, attempt.ended_ms);
    }
}

pub(super) fn answer_or_refuse(step: &mut Step, reply_to: ReplyTo, result: Result<WithoutBodies, Error>) {
    match result {
        Ok(answer) => step.answer_with_bodies(reply_to, answer),
        Err(error) => step.answer(reply_to, Err(error)),
    }
}

fn answer_peek(group: &Group, step: &mut Step, now: Instants, reply_to: ReplyTo, peek: &Peek) {
    let (mut messages, more) = match group.machine.queue().peek(now, peek) {
        Ok(page) => page,
        Err(error) => return step.answer(reply_to, Err(error)),
    };
    for message in &mut messages {
        convert_to_wall_clock(group, step, message);
    }
    let peeked = WithoutBodies::Peeked(Peeked { messages, more });
    step.answer_with_bodies(reply_to, peeked);
}

/// Wall-clock time minus elapsed time.
fn wall_offset_ms(group: &Group, step: &Step) -> i64 {
    let elapsed_ms = instants(group, step).elapsed_ms;
    let wall_ms = group.raft.elapsed_to_wall_ms(step.now, elapsed_ms);
    wall_ms.wrapping_sub(elapsed_ms) as i64
}

fn show_history(group: &Group, step: &Step, show: &ShowHistory) -> Result<Response, Error> {
    let mut history = group.machine.queue().history(instants(group, step), show)?;
    let samples = history.samples.iter_mut().map(|sample| &mut sample.at_ms);
    let ends = history.finished.iter_mut().map(|job| &mut job.ended_ms);
    let ahead_ms = wall_offset_ms(group, step);
    for elapsed_ms in samples.chain(ends).chain([&mut history.since_ms, &mut history.now_ms]) {
        *elapsed_ms = elapsed_ms.saturating_add_signed(ahead_ms);
    }
    Ok(Response::ShowHistory(history))
}

fn show_tasks(group: &Group, step: &Step, queue: &str) -> Result<Response, Error> {
    let mut shown = group.machine.queue().tasks(instants(group, step), queue)?;
    let samples = shown.tasks.iter_mut().flat_map(|task| &mut task.samples).map(|sample| &mut sample.at_ms);
    let ahead_ms = wall_offset_ms(group, step);
    for elapsed_ms in samples.chain([&mut shown.since_ms, &mut shown.now_ms]) {
        *elapsed_ms = elapsed_ms.saturating_add_signed(ahead_ms);
    }
    Ok(Response::ShowTasks(shown))
}

fn show_retention(group: &Group, queue: &str) -> Response {
    let mut retention = group.machine.queue().retention(queue, group.roster.began_with_history());
    retention.index = group.machine.applied().index;
    Response::ShowRetention(retention)
}

fn show_schedule(group: &Group, step: &Step, show: &ShowSchedule) -> Result<Response, Error> {
    let key = (show.schedule.clone(), show.queue.clone());
    group.machine.queue().show_schedule(&key, wall_clock_ms(group, step)).map(Response::ShowSchedule)
}

fn list_schedules(group: &Group, step: &Step, list: &ListSchedules, payer: &Payer) -> Response {
    Response::ListSchedules(group.machine.queue().list_schedules(list, Some(payer), wall_clock_ms(group, step)))
}

fn explain_queue(group: &Group, now: Instants, explain: &ExplainQueue, waiters: Waiters) -> Response {
    let explained = group.machine.queue().explain(now, &explain.queue, &explain.about, waiters);
    Response::ExplainQueue(group.explain_shortage(&explain.about, explained))
}

fn count_dead(group: &Group, step: &Step, queue: &str) -> Result<Response, Error> {
    let mut counted = group.machine.queue().count_dead(queue)?;
    for dead in &mut counted.groups {
        dead.newest_ms = group.raft.elapsed_to_wall_ms(step.now, dead.newest_ms);
    }
    Ok(Response::CountDead(counted))
}

/// The first items, and whether there are more.
fn page<T>(mut items: impl Iterator<Item = T>, count_max: usize) -> (Vec<T>, bool) {
    let first = items.by_ref().take(count_max).collect();
    let has_more = items.next().is_some();
    (first, has_more)
}
