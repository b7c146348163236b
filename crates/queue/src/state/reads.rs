//! The methods of [`State`] that change nothing. Where an answer has messages, the caller fills in their bodies.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Payer, Usage};
use trine_protocol::queue::{
    About, ChildrenShown, Consumers, DeadCounted, DeadFound, Enqueue, ExplainedQueue, Feeds, FindDead, JobShown,
    JobState, JobsShown, ListFeeds, ListLosses, ListMembers, ListSchedules, ListTopics, Losses, Members, Peek,
    PeekedMessage, PutSchedule, QueueHistory, QueueLine, QueueRanking, QueueReceipt, QueueShown, QueueTraffic,
    RankQueues, ReadTransfer, Receipt, Receive, ScheduleShown, Schedules, SearchMessages, ShowChildren, ShowHistory,
    ShowJobs, TopicDescribed, TopicShown, Topics, WhichJob,
};
use trine_protocol::{Error, Request};

use super::State;
use crate::commands::{batch, enqueue, receive, transfers};
use crate::inspect::explain::{self, Waiters};
use crate::inspect::queries::{self, Stats, Totals};
use crate::inspect::search::{self, Scan};
use crate::inspect::{census, feeds, invariants, jobs, rank};
use crate::jobs::moves::DueMoves;
use crate::jobs::schedules::{Firing, Permissions, ScheduleKey};
use crate::request::NewMessage;
use crate::request::transfer::Work;
use crate::scheduling::{aside, choice};
use crate::time::Instants;

/// What the replica needs to know.
impl State {
    /// The log time at which [`State::expire`] has something to do.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.engine.next_log_ms()
    }

    /// The elapsed time at which [`State::expire`] has something to do, unless the wall clock is set before then.
    pub fn next_elapsed_ms(&self) -> Option<u64> {
        self.engine.next_elapsed_ms()
    }

    /// Whether the state has anything that needs the feature level of jobs.
    pub fn has_jobs(&self) -> bool {
        self.engine.jobs.are_used(&self.engine.store)
    }

    /// By how much ids are ahead of log indexes.
    pub fn id_offset(&self) -> u64 {
        self.engine.store.id_offset()
    }

    /// The jobs that have died or left their queue in the last entry.
    pub fn ended_jobs(&self) -> &[(Index, JobState)] {
        &self.engine.ended
    }

    /// The live messages with ids in (after, through], in order. Their bodies are still needed.
    pub fn live_bodies(&self, after: Index, through: Index) -> Vec<Index> {
        self.engine.store.messages.ids(after, through).collect()
    }

    /// Whether a message is still in a queue.
    pub fn is_live(&self, id: Index) -> bool {
        self.engine.store.is_live(id)
    }

    /// The name of the queue or topic that has a message; None if the message is gone.
    pub fn queue_with(&self, id: Index) -> Option<&str> {
        self.is_live(id).then(|| &*self.engine.store.queue_of(id).name)
    }

    /// The length of a message's body; None if the message is gone.
    pub fn body_bytes(&self, id: Index) -> Option<usize> {
        self.engine.store.messages.get(id).map(|message| message.bytes as usize)
    }

    /// How many messages dequeues could take now; under limits, at least so many. It is 1 for a partitioned queue or a
    /// retired partition, so that a waiting dequeue runs and gets its error.
    pub fn deliverable(&self, queue: &str) -> u64 {
        choice::deliverable(&self.engine.store, &self.engine.jobs, queue)
    }

    /// Whether a queue has ready messages of which no dequeue can take any, as under a pause or a rate. A new message
    /// would most likely wait too.
    pub fn holds_back(&self, queue: &str) -> bool {
        self.engine.store.queues.get(queue).is_some_and(|found| found.ready.len() > 0) && self.deliverable(queue) == 0
    }

    /// How many ready messages of a queue are set aside, and which consumers may take one now.
    /// [`State::deliverable`] does not count them.
    pub fn set_aside(&self, queue: &str) -> (u64, impl Fn(&str) -> bool) {
        let store = &self.engine.store;
        let isolation = aside::waiting_aside(store, &self.engine.jobs, queue);
        let may_take =
            move |name: &str| isolation.is_some_and(|it| it.first_for(name, store.consumer(queue, name)).is_some());
        (isolation.map_or(0, |it| it.count_aside()), may_take)
    }

    /// Tells which of the receives that wait at a queue can get their answer although no message is ready.
    pub fn answers_at_once(&self, queue: &str) -> impl Fn(&Receive) -> bool {
        receive::answers_at_once(&self.engine.store, queue)
    }

    /// Whether a delivery is in flight.
    pub fn is_in_flight(&self, queue: &str, receipt: Receipt) -> bool {
        self.engine.find_in_flight(queue, receipt).is_ok()
    }

    /// The moves that have work to do.
    pub fn due_moves(&self) -> &Arc<DueMoves> {
        self.engine.jobs.moves.due()
    }

    /// Whether jobs move in streams. Before the barrier of an old group, [`State::due_work`] has no moves.
    pub fn uses_streams(&self) -> bool {
        self.engine.store.rules.uses_streams
    }

    /// All that the leader has to do with other groups. This takes time in proportion to the queues and subscriptions.
    pub fn due_work(&self) -> BTreeSet<Work> {
        self.engine.due_work()
    }

    /// Checks every invariant. Takes time in proportion to the messages: for tests and the simulator.
    ///
    /// # Panics
    /// If one does not hold, which is a bug of this crate.
    pub fn check_invariants(&self) {
        trine_primitives::bugs::check_invariants(|| invariants::check(&self.engine));
    }
}

/// Checks of what a command would do. Each returns the errors of that command.
impl State {
    /// Checks an enqueue. If it would be a duplicate, returns the id of the first message.
    pub fn check_enqueue(&self, enqueue: &Enqueue) -> Result<Option<Index>, Error> {
        enqueue::check_message(&self.engine, &NewMessage::decode(enqueue), None)
    }

    /// Checks an acknowledgement with this receipt.
    pub fn check_receipt(&self, queue: &str, receipt: Receipt) -> Result<(), Error> {
        self.engine.check_receipt(queue, receipt).map(drop)
    }

    /// Refuses a write of a worker whose message was redelivered or removed, with `StaleReceipt`.
    pub fn check_delivery(&self, delivery: &QueueReceipt) -> Result<(), Error> {
        self.engine.check_delivery(delivery)
    }

    /// Refuses a batch before it gets into the log if its ids could exceed [`ID_MAX`](crate::ID_MAX).
    pub fn check_ids_left(&self, request: &Request) -> Result<(), Error> {
        batch::check_ids_left(&self.engine.store, request)
    }

    /// Refuses a timing whose fire times this node cannot tell, or that is ambiguous and new to its schedule.
    pub fn check_timing(&self, put: &PutSchedule) -> Result<(), Error> {
        self.engine.jobs.schedules.check_timing(put)
    }
}

/// Figures for metrics and lists.
impl State {
    /// Number of messages in all queues.
    pub fn len(&self) -> usize {
        self.engine.store.messages.len()
    }

    /// Whether no queue has a message.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of queues.
    pub fn queue_count(&self) -> usize {
        self.engine.store.queues.len()
    }

    /// All queues together.
    pub fn totals(&self) -> Totals {
        queries::totals(&self.engine)
    }

    /// [`Totals::bytes`] alone.
    pub fn bytes(&self) -> u64 {
        self.engine.store.gauges.bytes
    }

    /// How full the tables are, and who pays for their entries.
    pub fn usage(&self) -> impl Iterator<Item = Usage> {
        let of_parts = self.engine.jobs.parts().into_iter().flat_map(|part| part.usage());
        self.engine.store.usage().chain(of_parts).chain(self.engine.store.profiles.usage())
    }

    /// A summary of every queue, by name.
    pub fn stats(&self) -> impl Iterator<Item = Stats<'_>> {
        queries::stats(&self.engine.store)
    }

    /// Up to `count_max` queues whose names come after this one, by name.
    pub fn list(&self, now: Instants, after: &str, count_max: usize) -> Vec<QueueLine> {
        queries::list(&self.engine.store, now, after, count_max)
    }

    /// A page of the topics.
    pub fn list_topics(&self, list: &ListTopics) -> Topics {
        queries::list_topics(&self.engine, list)
    }

    /// A page of what the queues have lately refused or lost.
    pub fn list_losses(&self, now: Instants, list: &ListLosses) -> Losses {
        queries::list_losses(&self.engine.store, now, list)
    }

    /// Answers a [`RankQueues`]. `waiting` tells how many dequeues wait at a queue.
    pub fn rank(&self, now: Instants, request: &RankQueues, waiting: &dyn Fn(&str) -> u32) -> QueueRanking {
        rank::rank(&self.engine.store, now, request, waiting)
    }

    /// Of the wanted queues, those with the most messages, then with the most that were sent; and how many are left
    /// out. The identities that pay for the queues take turns. A partitioned queue is not among them, because its
    /// partitions have all its messages.
    pub fn busiest(
        &self,
        now: Instants,
        is_wanted: &dyn Fn(&str) -> bool,
        count_max: usize,
    ) -> (Vec<QueueLine>, usize) {
        rank::busiest(&self.engine.store, now, is_wanted, count_max)
    }

    /// The queues after this name whose dead messages move to `target`.
    pub fn sources<'a>(&'a self, target: &'a str, after: &str) -> impl Iterator<Item = String> + 'a {
        self.engine.store.profiles.sources(target, after)
    }
}

/// Questions about one queue. Their times are elapsed times. Those that can fail return `QueuePartitioned` for a queue
/// whose messages are in partitions, and the errors of their request's own check.
impl State {
    /// One queue; all zeros if there is none of that name. The caller fills in the group.
    pub fn show(&self, now: Instants, queue: &str) -> QueueShown {
        queries::show(&self.engine.store, now, queue)
    }

    /// The traffic counters of a queue, also of one that has vanished a short time ago.
    pub fn traffic(&self, now: Instants, queue: &str) -> Option<QueueTraffic> {
        queries::traffic(&self.engine.store, now, queue)
    }

    /// The last jobs of a queue, or its last hour of traffic.
    pub fn history(&self, now: Instants, show: &ShowHistory) -> Result<QueueHistory, Error> {
        self.engine.store.find_unpartitioned(&show.queue)?;
        Ok(self.engine.monitor.histories.show(now.elapsed_ms, show))
    }

    /// Explains a queue, a message or a consumer.
    pub fn explain(&self, now: Instants, queue: &str, about: &About, waiters: Waiters) -> ExplainedQueue {
        explain::explain(&self.engine, now, queue, about, waiters)
    }

    /// A page of the messages in one state, and whether there are more. The page ends before its bodies would be too
    /// large for one answer.
    pub fn peek(&self, now: Instants, peek: &Peek) -> Result<(Vec<PeekedMessage>, bool), Error> {
        queries::peek(&self.engine.store, now, peek)
    }

    /// The result of a transfer's query, and the messages whose contents belong to the answer.
    pub fn read_transfer(&self, now: Instants, read: &ReadTransfer) -> Result<(Vec<u8>, Vec<Index>), Error> {
        transfers::queries::answer(&self.engine, now, read)
    }

    /// A topic with its subscriptions.
    pub fn show_topic(&self, now: Instants, topic: &str) -> Result<TopicShown, Error> {
        queries::show_topic(&self.engine, now, topic)
    }

    /// The same with its settings.
    pub fn describe_topic(&self, now: Instants, topic: &str) -> Result<TopicDescribed, Error> {
        queries::describe_topic(&self.engine, now, topic)
    }

    /// Whether a queue that subscribes to a topic now gets its adopted messages, but not all later ones.
    #[cfg(feature = "simulation")]
    pub fn adoption_has_gap(&self, topic: &str) -> bool {
        self.engine.jobs.topics.has_gap(topic)
    }

    /// What this group sends to a queue.
    pub fn list_feeds(&self, list: &ListFeeds) -> Feeds {
        feeds::list(&self.engine, &list.queue, &list.dead_to)
    }

    /// Takes a step of a search. The wall clock is `wall_offset_ms` ahead of elapsed time.
    pub fn search(&self, now: Instants, wall_offset_ms: i64, request: &SearchMessages) -> Result<Scan, Error> {
        search::search(&self.engine, now, wall_offset_ms, request)
    }

    /// The newest dead messages by reason and note.
    pub fn count_dead(&self, queue: &str) -> Result<DeadCounted, Error> {
        census::count_dead(&self.engine.store, queue)
    }

    /// The ids of the dead messages with a reason or a note.
    pub fn find_dead(&self, find: &FindDead) -> Result<DeadFound, Error> {
        census::find_dead(&self.engine.store, find)
    }

    /// The consumers of a queue. `waiting` has the consumer of each dequeue that waits at it.
    pub fn consumers(&self, queue: &str, waiting: &[&str]) -> Result<Consumers, Error> {
        census::consumers(&self.engine.store, queue, waiting)
    }

    /// Shows one job.
    pub fn show_job(&self, now: Instants, queue: &str, job: &WhichJob) -> Result<JobShown, Error> {
        jobs::show(&self.engine, now, queue, job)
    }

    /// Shows a job that has left its queue in this way.
    pub fn show_ended(&self, id: Index, state: JobState) -> JobShown {
        jobs::show_ended(&self.engine, id, state)
    }

    /// Shows a job that has moved to another queue. None if it has not.
    pub fn show_moved(&self, queue: &str, id: Index) -> Option<JobShown> {
        jobs::show_moved(&self.engine, queue, id)
    }

    /// A page of the members of a join. Fails if the job is not in its queue, or is not a join.
    pub fn list_members(&self, ListMembers { queue, id, from }: &ListMembers) -> Result<Members, Error> {
        self.engine.check_is_join(queue, *id)?;
        Ok(self.engine.jobs.joins.list_members(&self.engine.store, *id, *from))
    }

    /// Jobs or maps with their children.
    ///
    /// # Errors
    /// `InvalidArgument`, `QueuePartitioned`.
    pub fn show_children(&self, now: Instants, show: &ShowChildren) -> Result<ChildrenShown, Error> {
        crate::inspect::children::show(&self.engine, now, show)
    }

    /// The states of several jobs.
    ///
    /// # Errors
    /// Those of [`ShowJobs`].
    pub fn show_jobs(&self, show: &ShowJobs) -> Result<JobsShown, Error> {
        jobs::show_many(&self.engine, show)
    }
}

/// Schedules. Their times are wall-clock times.
impl State {
    /// The schedules that are due, earliest first.
    pub fn due_schedules(&self, now_ms: u64) -> impl Iterator<Item = &ScheduleKey> {
        self.engine.jobs.schedules.due(now_ms)
    }

    /// The same, one of each identity in turn, beginning with the identity after this one.
    pub fn schedules_in_turns<'a>(
        &'a self,
        now_ms: u64,
        after: &Identity,
    ) -> impl Iterator<Item = (&'a Identity, &'a ScheduleKey)> + use<'a> {
        self.engine.jobs.schedules.due_in_turns(now_ms, after)
    }

    /// When the next schedule is due.
    pub fn next_schedule_ms(&self) -> Option<u64> {
        self.engine.jobs.schedules.next_wall_ms()
    }

    /// The schedules after this one, each with whether its fire times or its next try are far ahead of now.
    pub fn schedules_ahead(&self, after: ScheduleKey, now_ms: u64) -> impl Iterator<Item = (&ScheduleKey, bool)> {
        self.engine.jobs.schedules.ahead_of_clock(after, now_ms)
    }

    /// Decides about a schedule that is due, or far ahead. The leader has been able to send since `awake_ms`.
    pub fn plan_firing(&self, key: &ScheduleKey, now_ms: u64, awake_ms: u64) -> Option<Firing> {
        self.engine.jobs.schedules.plan(&self.engine.store, key, now_ms, awake_ms)
    }

    /// Checks the message of a firing like a request of the identity that has put its schedule.
    pub fn authorize(&self, firing: &mut Firing, permissions: &dyn Permissions) {
        self.engine.jobs.schedules.authorize(&self.engine.store, firing, permissions);
    }

    /// Shows a schedule, or fails with `NoSuchSchedule`.
    pub fn show_schedule(&self, key: &ScheduleKey, now_ms: u64) -> Result<ScheduleShown, Error> {
        self.engine.jobs.schedules.show(key, now_ms)
    }

    /// A page of the schedules. Without an asker, none is foreign.
    pub fn list_schedules(&self, list: &ListSchedules, asker: Option<&Payer>, now_ms: u64) -> Schedules {
        self.engine.jobs.schedules.list(list, asker, now_ms)
    }
}
