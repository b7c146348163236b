//! Jobs that travel between the queues of two groups, while workers and operators do all they can to them.
//!
//! ```text
//!   topics: events, news --subscriptions--> orders, emails, shards (in two partitions), a temporary listener
//!   orders, emails, shards  <-- die, move back -->  failed, spare
//! ```
//!
//! A move task may also name a target. Queues are small, and are drained, paused, purged and deleted, so targets often
//! refuse. [`runners`](super::runners) do the transfers. Operators take their ids from the checker, and so also aim at
//! jobs in transit.

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::placement::{partition, partition_of};
use trine_protocol::queue::{
    About, Ack, AckWhich, Amend, AttemptReport, BackOff, BatchJob, BatchMessage, CancelJob, CancelMove, ChangeMessages,
    Declare, DeclareTopic, DeleteQueue, Dequeue, DescribeTopic, EnqueueBatch, EnqueueOptions, EraseHistory,
    ExplainQueue, Flow, IfQueue, ListFeeds, ListLosses, ListTopics, MessageState, Nack, Policy, Publish, Purge,
    QueueShown, Receipt, Receive, Redrive, ReportAttempts, RetryPace, RunJob, SetFlow, SetRetention, Setting, ShowJob,
    ShowRetention, ShowTasks, ShowTopic, Signal, StartMove, StartMoveByCause, StartMoveBySource, SubscribeQueue,
    Unique, UnsubscribeQueue, WhichJob,
};
use trine_protocol::{Request, Response};
use trine_queue::Instants;

use super::{Drawn, FAR_MS, forget_oldest, job_data, one_of, queue_of, sometimes};
use crate::checker::jobs::{JobsChecker, TransfersChecker};
use crate::checker::{Operation, Verdict};

pub(crate) const GROUPS: [GroupId; 2] = [GroupId(0), GroupId(1)];
pub(crate) const TOPICS: [&str; 2] = ["events", "news"];
pub(crate) const SHARDS: &str = "shards";
const PARTITIONS: [&str; 2] = ["shards#0", "shards#1"];
/// The queue of the temporary subscription, which is never declared.
pub(crate) const LISTENER: &str = "events.listener-1";
const SOURCES: [&str; 4] = ["orders", "emails", PARTITIONS[0], PARTITIONS[1]];
const DEAD_LETTER_QUEUES: [&str; 2] = ["failed", "spare"];
/// The queues, but not the topics.
pub(crate) const QUEUES: [&str; 8] =
    ["failed", "spare", "orders", "emails", PARTITIONS[0], PARTITIONS[1], SHARDS, LISTENER];
const IN_SECOND_GROUP: [&str; 5] = ["emails", "failed", PARTITIONS[1], LISTENER, "news"];
const SUBSCRIPTIONS: [(&str, &str); 5] =
    [("events", "emails"), ("events", SHARDS), ("events", LISTENER), ("news", "orders"), ("news", "emails")];

const ROUTING_KEYS: [&str; 5] = ["", "order", "order.paid", "order.paid.late", "user.paid"];
/// Each filter with the routing keys that it matches, so that the checker needs no code for that.
pub(crate) const FILTERS: [(&str, &[&str]); 5] = [
    ("#", &ROUTING_KEYS),
    ("order.#", &["order", "order.paid", "order.paid.late"]),
    ("order.*", &["order.paid"]),
    ("*.paid", &["order.paid", "user.paid"]),
    ("order", &["order"]),
];
const CAUSES: [&str; 2] = ["refused", "broken"];
const UNIQUE_KEYS: [&str; 3] = ["u0", "u1", "u2"];
/// Senders stop at so many messages in all queues, which keeps each below the budget of an entry.
const MESSAGES_MAX: usize = 60;

/// The messages that an identity may have in each group. It is so small that a topic's backlog often takes all of it.
pub(crate) fn quota(seed: u64) -> u64 {
    [1, 2, 3, 6, 12][(seed % 5) as usize]
}

pub(crate) fn group_of(queue: &str) -> u32 {
    IN_SECOND_GROUP.contains(&queue).into()
}

/// The queue that a partition belongs to, or the queue itself.
pub(crate) fn whole(queue: &str) -> &str {
    partition(queue).map_or(queue, |(whole, _)| whole)
}

/// The partition of [`SHARDS`] for a key.
pub(crate) fn partition_for(key: &str) -> &'static str {
    PARTITIONS[partition_of(key, PARTITIONS.len() as u32) as usize]
}

/// Whether a request is for one of these queues or topics.
pub(crate) fn is_named(request: &Request) -> bool {
    name_in(request).is_some_and(|name| QUEUES.contains(&name) || TOPICS.contains(&name))
}

pub(super) fn name_in(request: &Request) -> Option<&str> {
    Some(match request {
        Request::Purge(it) => &it.queue,
        Request::Redrive(it) => &it.queue,
        Request::SetFlow(it) => &it.queue,
        Request::CancelJob(it) => &it.queue,
        Request::RunJob(it) => &it.queue,
        Request::ShowJob(it) => &it.queue,
        Request::Signal(it) => &it.queue,
        Request::ChangeMessages(it) => &it.queue,
        Request::ExplainQueue(it) => &it.queue,
        Request::StartMoveByCause(it) => &it.start.queue,
        Request::StartMoveBySource(it) => &it.start.queue,
        Request::DeclareTopic(it) => &it.topic,
        Request::DescribeTopic(it) => &it.topic,
        Request::Publish(it) => &it.batch.queue,
        Request::ListFeeds(it) => &it.queue,
        Request::SetRetention(it) => &it.queue,
        Request::EraseHistory(it) => &it.queue,
        Request::ReportAttempts(it) => &it.queue,
        Request::EmitEvents(it) => &it.queue,
        Request::SaveProgress(it) => &it.queue,
        Request::ReadEvents(it) => &it.queue,
        Request::ReadJobValue(it) => &it.queue,
        Request::ShowRetention(it) => &it.queue,
        Request::ShowTasks(it) => &it.queue,
        Request::SubscribeQueue(it) => &it.topic,
        Request::UnsubscribeQueue(it) => &it.topic,
        Request::ShowTopic(it) => &it.topic,
        Request::ListTopics(it) => &it.prefix,
        Request::ListLosses(it) => &it.prefix,
        other => queue_of(other)?,
    })
}

fn routed(request: Request) -> Drawn {
    (GroupId(group_of(name_in(&request).expect("it is for a queue or a topic"))), request)
}

fn show(seen: &JobsChecker, queue: &str) -> QueueShown {
    seen.state(GroupId(group_of(queue))).show(Instants::default(), queue)
}

/// The request that declares a queue or opens it, if it needs either.
fn repair(random: &mut Random, seen: &JobsChecker, name: &str) -> Option<Request> {
    let QueueShown { line, profile, .. } = show(seen, name);
    let queue = name.to_owned();
    if line.flow != Flow::Open {
        return Some(SetFlow { queue, flow: Flow::Open }.into());
    }
    match name {
        LISTENER => None,
        SHARDS => {
            let policy = Policy { partitions: PARTITIONS.len() as u32, ..Policy::default() };
            (!line.declared).then(|| Declare { queue, policy }.into())
        }
        _ => {
            let lacks_target = SOURCES.contains(&name) && profile.is_none_or(|profile| profile.dead_to.is_empty());
            (!line.declared || lacks_target).then(|| amend(random, name))
        }
    }
}

/// The audit's next request until every target takes all that it is sent.
pub(crate) fn open_targets(random: &mut Random, seen: &JobsChecker) -> Option<Drawn> {
    let mut queues = QUEUES;
    random.shuffle(&mut queues);
    let lift_limit = |queue: &str| {
        let has_limit = show(seen, queue).policy.is_some_and(|policy| policy.messages_max > 0);
        has_limit.then(|| Amend::new(queue, vec![Setting::MessagesMax(0)]).into())
    };
    queues.into_iter().find_map(|queue| repair(random, seen, queue).or_else(|| lift_limit(queue))).map(routed)
}

/// The next request of the audit's consumers. They take only the queues that a topic has messages for, so all other
/// messages go on filling the quota.
pub(crate) fn consume(random: &mut Random, seen: &JobsChecker) -> Option<Drawn> {
    let model = seen.transfers.as_ref()?;
    if let Some((queue, job)) = model.find(random, |_, state| state == Some(MessageState::InFlight)) {
        let which = AckWhich::Receipt { id: job.id, token: job.token };
        return Some(routed(Ack { queue: queue.into(), which, if_token: None }.into()));
    }
    let (queue, _) =
        model.find(random, |queue, state| state == Some(MessageState::Ready) && model.is_owed(whole(queue)))?;
    Some(routed(Dequeue { queue: queue.into(), ..Dequeue::default() }.into()))
}

fn amend(random: &mut Random, queue: &str) -> Request {
    let mut settings = vec![Setting::MessagesMax(*random.pick(&[3, 10, 25, 25]))];
    if SOURCES.contains(&queue) {
        let dead_to = DEAD_LETTER_QUEUES[usize::from(random.chance(200))];
        settings.extend([Setting::MaxDeliveries(random.between(1, 3) as u32), Setting::DeadTo(dead_to.into())]);
    }
    Amend::new(queue, settings).into()
}

/// The senders, workers and operators of these queues.
#[derive(Debug, Default)]
pub(super) struct Users {
    in_hand: Vec<(String, Receipt)>,
    bodies: u64,
}

impl Users {
    /// Draws a client's next request.
    pub(super) fn next(&mut self, random: &mut Random, seen: &JobsChecker) -> Drawn {
        let model = seen.transfers.as_ref().expect("a seed with transfers checks them");
        let any_queue = *random.pick(&QUEUES);
        if let Some(request) = repair(random, seen, any_queue).filter(|_| random.chance(500)) {
            return routed(request);
        }
        if !self.in_hand.is_empty() && seen.keeps_job_data() && random.chance(200) {
            let (queue, receipt) = random.pick(&self.in_hand);
            return routed(job_data::write_uncounted(random, queue, *receipt));
        }
        if !self.in_hand.is_empty() && random.chance(500) {
            let (queue, receipt) = self.in_hand.remove(random.below(self.in_hand.len() as u64) as usize);
            return routed(report(random, queue, receipt));
        }
        // A copy from a topic would make a plain queue of one that has yet to get its partitions.
        let has_topics = || show(seen, SHARDS).line.declared;
        routed(match random.below(100) {
            0..14 if model.messages() < MESSAGES_MAX => self.send(random),
            14..32 if has_topics() => self.use_topic(random, seen, model),
            32..42 => move_request(random, seen, model),
            42..60 => job_request(random, model),
            60..67 => queue_request(random, any_queue),
            _ => receive(random, model),
        })
    }

    /// Learns from a verdict.
    pub(super) fn ended(&mut self, operation: &Operation, verdict: &Verdict) {
        let (Some(dequeue), Verdict::Answered(response)) = (operation.request.dequeue(), verdict) else { return };
        let deliveries = match response {
            Response::Dequeue(got) => &got.deliveries,
            Response::Receive(got) => &got.deliveries,
            _ => return,
        };
        self.in_hand.extend(deliveries.iter().map(|one| (dequeue.queue.clone(), one.receipt())));
        forget_oldest(&mut self.in_hand);
    }

    fn message(&mut self, random: &mut Random, routing_key: &str) -> BatchMessage {
        self.bodies += 1;
        let options = EnqueueOptions {
            key: one_of(random, &["", "", "k0", "k1", "k2"]),
            max_deliveries: sometimes(random, 300, 1, 3) as u32,
            back_off: random.chance(300).then(|| BackOff::Fixed { ms: random.between(20, 600) as u32 }),
            ..EnqueueOptions::default()
        };
        let body = Bytes::from(format!("job{}", self.bodies));
        BatchMessage { options: Some(Box::new(options)), ..BatchMessage::routed(routing_key, body) }
    }

    fn send(&mut self, random: &mut Random) -> Request {
        let queue = *random.pick(&SOURCES);
        let mut messages = Vec::new();
        for _ in 0..random.between(1, 4) {
            let mut message = self.message(random, "");
            let options = message.options.get_or_insert_default();
            if whole(queue) == SHARDS {
                if partition_for(&options.key) != queue {
                    options.key.clear();
                }
            } else if random.chance(400) {
                let unique = Some(Unique { key: one_of(random, &UNIQUE_KEYS), ..Unique::default() });
                message.job =
                    Some(Box::new(BatchJob { unique, keep_ms: FAR_MS * random.below(2), ..BatchJob::default() }));
            }
            messages.push(message);
        }
        EnqueueBatch { if_queue: Some(IfQueue::Declared), ..EnqueueBatch::new(queue, messages) }.into()
    }

    fn events(&mut self, random: &mut Random) -> Vec<BatchMessage> {
        let mut messages = Vec::new();
        for _ in 0..random.between(1, 3) {
            let routing_key = *random.pick(&ROUTING_KEYS);
            messages.push(self.message(random, routing_key));
        }
        messages
    }

    fn use_topic(&mut self, random: &mut Random, seen: &JobsChecker, model: &TransfersChecker) -> Request {
        let (topic, queue) = *random.pick(&SUBSCRIPTIONS);
        if !show(seen, topic).line.declared {
            // Adopted messages outlast a seed, and so fill a small quota for good. Most seeds should have none.
            let is_early = random.chance(200);
            return if is_early {
                EnqueueBatch::new(topic, self.events(random)).into()
            } else {
                DeclareTopic::new(topic).into()
            };
        }
        let if_queue = Some(IfQueue::Declared);
        match random.below(100) {
            _ if random.chance(if model.is_subscribed(topic, queue) { 100 } else { 700 }) => {
                let mut subscribe = SubscribeQueue::new(topic, queue);
                subscribe.filters = (0..random.below(3)).map(|_| random.pick(&FILTERS).0.to_owned()).collect();
                subscribe.temporary = queue == LISTENER;
                subscribe.lease_ms =
                    sometimes(random, if subscribe.temporary { 1_000 } else { 200 }, 1_000, 3_000) as u32;
                subscribe.into()
            }
            0..8 => UnsubscribeQueue::new(topic, queue).into(),
            8..10 => Purge { queue: topic.into(), state: None }.into(),
            10..11 => DeleteQueue::new(topic).into(),
            11..15 => {
                Amend { if_queue, ..Amend::new(topic, vec![Setting::MessagesMax(*random.pick(&[5, 20]))]) }.into()
            }
            15..17 => ListTopics::new(group_of(topic), topic).into(),
            17..20 => DeclareTopic::new(topic).refuse_unrouted(random.chance(500)).into(),
            20.. if model.messages() < MESSAGES_MAX => {
                let messages = self.events(random);
                let batch = EnqueueBatch { if_queue, atomic: random.chance(700), ..EnqueueBatch::new(topic, messages) };
                if random.chance(500) { Publish::new(batch).into() } else { batch.into() }
            }
            _ if random.chance(500) => DescribeTopic::new(topic).into(),
            _ => ShowTopic::new(topic).into(),
        }
    }
}

fn receive(random: &mut Random, model: &TransfersChecker) -> Request {
    // Most dead letters are left for the move tasks, and most broadcasts for the end of their subscription.
    let takes_any = random.chance(200);
    let (queue, _) = model
        .pick(random, |queue, state| state == Some(MessageState::Ready) && (takes_any || SOURCES.contains(&queue)));
    let dequeue = Dequeue {
        queue: queue.into(),
        visibility_ms: random.between(50, 800) as u32,
        count_max: random.between(1, 3) as u32,
        wait_ms: sometimes(random, 50, 50, 300) as u32,
        ..Dequeue::default()
    };
    if random.chance(300) { Receive { dequeue, ..Receive::default() }.into() } else { dequeue.into() }
}

fn report(random: &mut Random, queue: String, receipt: Receipt) -> Request {
    if random.chance(if SOURCES.contains(&queue.as_str()) { 350 } else { 800 }) {
        let which = AckWhich::Receipt { id: receipt.id, token: receipt.token };
        return Ack { queue, which, if_token: None }.into();
    }
    let delay_ms = random.chance(500).then(|| random.between(100, 1_000) as u32);
    Nack { queue, receipt, delay_ms, reason: one_of(random, &CAUSES), reject: random.chance(500), if_token: None }
        .into()
}

fn move_request(random: &mut Random, seen: &JobsChecker, model: &TransfersChecker) -> Request {
    let of_letters = random.chance(700);
    let candidates: &[&str] = if of_letters { &DEAD_LETTER_QUEUES } else { &SOURCES };
    let (queue, _) = model.pick(random, |queue, _| candidates.contains(&queue));
    if let Some(running) = show(seen, queue).profile.unwrap_or_default().running()
        && random.chance(300)
    {
        return CancelMove { queue: queue.into(), task: running.task }.into();
    }
    let mut targets = vec!["orders", "emails", SHARDS, "spare"];
    targets.retain(|target| *target != whole(queue));
    let to = if of_letters && random.chance(650) { String::new() } else { one_of(random, &targets) };
    let start = StartMove { queue: queue.into(), to, per_second: *random.pick(&[0, 0, 30]) };
    let cause = one_of(random, &CAUSES);
    match random.below(10) {
        0..2 if of_letters => StartMoveByCause::new(start, cause).into(),
        2..4 if of_letters => {
            let source = whole(random.pick::<&str>(&SOURCES));
            StartMoveBySource::new(start, source, random.chance(300).then_some(cause)).into()
        }
        _ => start.into(),
    }
}

/// An operator's request about one job, or about all that are like it.
fn job_request(random: &mut Random, model: &TransfersChecker) -> Request {
    use MessageState::{Dead, Delayed, InFlight, Ready};
    let wanted = *random.pick(&[None, None, Some(Dead), Some(Dead), Some(Delayed), Some(Ready), Some(InFlight)]);
    let (queue, pick) = model.pick(random, |_, state| state == wanted);
    let queue = queue.to_owned();
    let job = if random.chance(750) { WhichJob::Id(pick.id) } else { WhichJob::Unique(one_of(random, &UNIQUE_KEYS)) };
    match random.below(100) {
        0..70 if wanted == Some(Delayed) => {
            let mut change = ChangeMessages::new(queue, vec![pick], None);
            change.bury = true;
            change.into()
        }
        0..15 => CancelJob { queue, job }.into(),
        15..23 => RunJob { queue, job }.into(),
        23..38 => Redrive { queue, ..Redrive::default() }.into(),
        38..44 => Purge { queue, state: random.chance(600).then_some(Dead) }.into(),
        44..54 => {
            let retry = random.chance(600).then_some(RetryPace { per_second: 0, earlier: 0, chosen: true });
            ChangeMessages::new(queue, vec![pick], retry).into()
        }
        54..60 => ShowJob::new(queue, job).into(),
        60..66 => ExplainQueue { queue, about: About::Message(pick.id) }.into(),
        _ => Signal::new(queue, job, one_of(random, &["paid", "approved"]), job_data::value(random)).into(),
    }
}

/// An operator's request about a whole queue.
fn queue_request(random: &mut Random, name: &str) -> Request {
    let queue = name.to_owned();
    let has_settings = name != SHARDS && name != LISTENER;
    match random.below(100) {
        0..30 if has_settings => amend(random, name),
        30..60 if has_settings => {
            SetFlow { queue, flow: *random.pick(&[Flow::Draining, Flow::Draining, Flow::Paused]) }.into()
        }
        60..75 if has_settings => DeleteQueue::new(queue).into(),
        _ if random.chance(300) => ListFeeds::new(group_of(name), queue, DEAD_LETTER_QUEUES[0]).into(),
        _ if random.chance(500) => ListLosses::new(group_of(name), queue).into(),
        _ if random.chance(500) => history_request(random, name),
        _ => ExplainQueue { queue, about: About::Queue }.into(),
    }
}

/// A request about the history of jobs, which must change no job.
fn history_request(random: &mut Random, queue: &str) -> Request {
    match random.below(6) {
        0 => {
            let mut set = SetRetention::default();
            set.group = group_of(queue);
            set.queue = queue.to_owned();
            set.messages = Some(random.chance(800));
            set.values = Some(random.chance(500));
            set.into()
        }
        1 => {
            let mut erase = EraseHistory::queue(queue, group_of(queue));
            erase.is_prefix = random.chance(300);
            erase.into()
        }
        2 => EraseHistory::job(queue, random.below(200)).into(),
        3 => {
            let receipt = Receipt { id: random.below(200), token: 1 };
            ReportAttempts::new(queue, vec![AttemptReport::new(receipt, "line 3")]).into()
        }
        4 => ShowRetention::new(group_of(queue), queue).into(),
        _ => ShowTasks::new(queue).into(),
    }
}
