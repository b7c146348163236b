//! One task per replica takes inputs from the inbox and performs the effects in the order of their fields.
//!
//! ```text
//!   inbox --> up to 256 inputs --> handle_all --> retract, persist, publish, send, reply; checkpoint, fetch
//!     ^                                            |
//!     |   tick every 20 ms, at rest every 100 ms   v
//!     +------ Persisted, Checkpointed, Fetched -- disk
//! ```
//!
//! Inputs that arrive together share one write, one message to each peer, and one answer to it. The news of a commit
//! travels with the next entries. When several clients are active, the task yields once before it drains the inbox, so
//! that their requests share a batch; a single client does not wait for that.
//!
//! A *turn* is one pass of this loop. A replica *rests* while it needs no tick before its next heartbeat. To *retract*
//! and to *publish* is to remove and to add *lines*, the cached copies from which this node serves read hits.
//!
//! # Invariants
//! - The inputs of a turn are handled together, and all their effects are performed before the next inputs are handled.
//! - A replica with a fatal error stops the node before any effect of the same step is performed.
//!
//! # Caveats
//! - If the disk's queue is full, the task waits for it, and so do this group's heartbeats and clients. That is the last
//!   resort: the replica stops taking new work long before.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use trine_gateway::inquiry::GroupCounts;
use trine_gateway::vitals::WaitingWork;
use trine_primitives::ids::{GroupId, Index, Now, ReplicaId};
use trine_primitives::ledger::Usage;
use trine_protocol::cluster::{GroupStatus, Role};
use trine_raft::{self as raft, Raft};
use trine_replica::effect::{Checkpoint, Effects, Fetch, Input, SnapshotIo, Write};
use trine_replica::placement::GroupReport;
use trine_replica::redis::{MainMemory, RedisReport};
use trine_replica::{Replica, Roster, WipeStatus};
use trine_runtime::clock;
use trine_settings::QueueMetricsArgs;
use trine_telemetry::metrics;

use super::cache_lines::SharedLines;
use super::inbox::Inbox;
use super::reply_table::ReplyTable;
use crate::native::Outbox;
use crate::node::background::transfers::WorkList;
use crate::node::disk::history::NodeHistory;
use crate::node::health::meter::{Meter, Sample};
use crate::node::health::queue_sample::QueueSample;
use crate::node::health::repair_sample::RepairSample;
use crate::node::peers::latencies::Latencies;

const LOG_TARGET: &str = "trine::server::replica_task";

/// Time between two ticks of a replica that does not rest. It needs one every 50 ms at least.
const TICK_US: u64 = 20_000;
/// Time between two updates of the metrics.
const MEASURE_US: u64 = 1_000_000;
/// Decayed sum of the inputs of recent turns, in which each turn counts half as much as the next one. From this value
/// on, the task yields once before it drains its inbox, so that concurrent requests share a batch. A single client that
/// waits for each answer stays below it.
const SHARED_RECENT_MIN: usize = 3;
/// Inputs handled in one turn, before other tasks may run.
const INPUTS_PER_TURN_MAX: usize = 256;
/// Time for which a follower applies a long log in one turn. A request to its node needs several turns of all groups.
/// With much less, a follower would fall behind on a node that is busy with other groups.
const REPLAY_US: u64 = 10_000;

/// The part of a replica that the task needs. A trait, so that the order of effects can be tested with a scripted
/// replica.
pub(crate) trait Replicated: Send + 'static {
    fn handle_all(&mut self, inputs: &mut dyn Iterator<Item = (Now, Input)>) -> Effects;
    /// The instant before which the replica needs no tick, if it rests.
    fn rests_until_us(&self, _now: Now) -> Option<u64> {
        None
    }
    /// Whether the replica has entries left to apply, and so needs another turn even without an input.
    fn is_replaying(&self) -> bool;
    /// The health without the measurements.
    fn health(&self, now: Now) -> GroupHealth;
    fn announce_work(&mut self, _: &WorkList) {}
    fn feed_history(&mut self, _: &NodeHistory, _: GroupId, _checkpoints: bool) {}
    fn last_move(&self) -> Index {
        0
    }

    fn sample(&self, now: Now, chosen: &QueueMetricsArgs) -> Sample;
    /// The group's commit index, if this node leads.
    fn commit_of_leader(&self) -> Option<Index>;
    /// Records the lock grants that began or ended since the last call.
    fn measure_locks(&mut self, _meter: &Meter) {}
}

impl Replicated for Replica {
    fn handle_all(&mut self, inputs: &mut dyn Iterator<Item = (Now, Input)>) -> Effects {
        Replica::handle_all(self, inputs)
    }

    fn rests_until_us(&self, now: Now) -> Option<u64> {
        Replica::rests_until_us(self, now)
    }

    fn is_replaying(&self) -> bool {
        Replica::is_replaying(self)
    }

    fn health(&self, now: Now) -> GroupHealth {
        GroupHealth {
            roster_version: self.roster().version,
            drained: self.is_drained(now),
            released: self.agent().is_released(),
            lost_entries: self.lost_entries(),
            lacks_space: self.lacks_space(),
            report: self.group_report(),
            is_cut_off: self.is_cut_off(),
            advances: self.advances(),
            wipe: self.wipe_status(),
            ..GroupHealth::of(self.status(now))
        }
    }

    fn feed_history(&mut self, history: &NodeHistory, group: GroupId, checkpoints: bool) {
        history.take_from(group, self, checkpoints);
    }

    fn announce_work(&mut self, list: &WorkList) {
        let new = self.take_new_work();
        let all = || self.machine().map(|machine| machine.queue().due_work()).unwrap_or_default();
        list.update(self.leads_past_barrier(), new, all);
    }

    fn last_move(&self) -> Index {
        Replica::last_move(self)
    }

    fn sample(&self, now: Now, chosen: &QueueMetricsArgs) -> Sample {
        Sample::of(self, now, chosen)
    }

    fn commit_of_leader(&self) -> Option<Index> {
        self.raft().filter(|raft| raft.role() == raft::Role::Leader).map(Raft::commit)
    }

    fn measure_locks(&mut self, meter: &Meter) {
        meter.ended(self.take_ended_locks());
        meter.waited(self.take_waited());
    }
}

/// Takes writes, checkpoints, fetches and pieces of snapshots. Keeps the order of each group's calls, and waits if its
/// queue is full.
pub(crate) trait Disk: Send + Sync + 'static {
    fn persist(&self, write: Write) -> impl Future<Output = ()> + Send;
    fn checkpoint(&self, checkpoint: Checkpoint) -> impl Future<Output = ()> + Send;
    fn snapshot_io(&self, group: GroupId, work: SnapshotIo) -> impl Future<Output = ()> + Send;
    fn fetch(&self, fetch: Fetch) -> impl Future<Output = ()> + Send;
}

/// A replica's condition as of its last tick.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupHealth {
    pub(crate) status: GroupStatus,
    /// The version of the list of nodes that the replica had when it reported `status`.
    pub(crate) roster_version: u64,
    /// Whether the node is shutting down, and this group no longer holds that up.
    pub(crate) drained: bool,
    /// Whether this node owns nothing in this group any more, so that it may leave the cluster.
    pub(crate) released: bool,
    /// The replicas that lack entries that they had confirmed, if this node leads.
    pub(crate) lost_entries: Vec<ReplicaId>,
    /// Whether the group's state does not fit on this node's disk. The replica then helps no majority, and never learns
    /// of its removal.
    pub(crate) lacks_space: bool,
    /// [`Replica::group_report`].
    pub(crate) report: Option<GroupReport>,
    /// [`Replica::is_cut_off`].
    pub(crate) is_cut_off: bool,
    /// [`Replica::advances`].
    pub(crate) advances: u64,
    /// [`Replica::wipe_status`].
    pub(crate) wipe: WipeStatus,
    /// How full the tables were at the last measurement.
    pub(crate) usage: Arc<[Usage]>,
    /// The queues with metrics of their own at the last measurement, if this node led then.
    pub(crate) queues: Arc<QueueSample>,
    /// The counts of that measurement.
    pub(crate) counts: GroupCounts,
    /// The new work that waited for its turn at that measurement.
    pub(crate) waiting_work: WaitingWork,
    /// The repairs at that measurement.
    pub(crate) repair: Arc<RepairSample>,
    /// The state of Redis at that measurement, if this node led then.
    pub(crate) redis: Option<Arc<RedisReport>>,
}

impl GroupHealth {
    fn of(status: GroupStatus) -> Self {
        Self {
            status,
            roster_version: 0,
            drained: false,
            released: false,
            lost_entries: Vec::new(),
            lacks_space: false,
            report: None,
            is_cut_off: false,
            advances: 0,
            wipe: WipeStatus::default(),
            usage: Arc::default(),
            queues: Arc::default(),
            counts: GroupCounts::default(),
            waiting_work: WaitingWork::default(),
            repair: Arc::default(),
            redis: None,
        }
    }
}

/// Everything that a replica's effects act on.
pub(crate) struct Shell<D> {
    pub(crate) group: GroupId,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) lines: Arc<SharedLines>,
    pub(crate) replies: Arc<ReplyTable>,
    pub(crate) outbox: Outbox,
    pub(crate) disk: Arc<D>,
    pub(crate) health: watch::Sender<GroupHealth>,
    pub(crate) work: Arc<WorkList>,
    pub(crate) history: Arc<NodeHistory>,
    /// [`Replica::last_move`]. It is stored before any answer or checkpoint shows that entry.
    pub(crate) last_move: Arc<AtomicU64>,
    /// The newest roster that any replica of this node has received.
    pub(crate) received_roster: watch::Sender<Roster>,
    /// The connection to Redis, if the cache's main memory is there.
    pub(crate) main_memory: Option<mpsc::UnboundedSender<MainMemory>>,
    pub(crate) meter: Meter,
    pub(crate) queue_metrics: QueueMetricsArgs,
    pub(crate) latencies: Latencies,
    /// Stops the node; called with the reason, at most once.
    pub(crate) fatal: fn(&str),
}

/// Runs a replica until `stop`.
pub(crate) async fn run<R: Replicated, D: Disk>(mut replica: R, mut shell: Shell<D>, stop: CancellationToken) {
    replica.feed_history(&shell.history, shell.group, false);
    // All replicas of a node tick at the same instants, so that their messages to a peer share frames.
    let mut tick_us = clock::next_multiple_us(clock::mono_us(), TICK_US);
    let mut tick = pin!(clock::sleep_until(tick_us));
    // The first input is a tick.
    tick.as_mut().await;
    let mut rests = false;
    let mut inputs = Vec::with_capacity(INPUTS_PER_TURN_MAX + 8);
    let mut measure_us = 0;
    let mut more = false;
    let mut recent = 0;
    let mut stopping = pin!(stop.cancelled());
    loop {
        tokio::select! {
            biased;
            () = &mut stopping => return,
            () = &mut tick => inputs.push(Input::Tick),
            () = tokio::task::yield_now(), if more || replica.is_replaying() => {}
            () = shell.inbox.filled() => {
                // Under load other tasks are about to add inputs too. Let them run first, so that everything is handled
                // together.
                if recent >= SHARED_RECENT_MIN {
                    tokio::task::yield_now().await;
                }
            }
        }
        let ticked = !inputs.is_empty();
        more = shell.inbox.take(INPUTS_PER_TURN_MAX, &mut inputs);
        recent = recent / 2 + inputs.len() - usize::from(ticked);
        let mut handled = shell.handle(&mut replica, &mut inputs).await;
        if handled.is_ok() && replica.is_replaying() {
            handled = shell.replay(&mut replica, &mut inputs).await;
        }
        if let Err(reason) = handled {
            return (shell.fatal)(&format!("{}: {reason}", shell.group));
        }
        if !ticked && !rests {
            continue;
        }
        let now = clock::now();
        let until_us = replica.rests_until_us(now);
        rests = until_us.is_some();
        let due_us = until_us.unwrap_or_else(|| clock::next_multiple_us(now.mono_us, TICK_US));
        // An input can only bring the tick forward.
        if ticked || due_us < tick_us {
            tick_us = due_us;
            tick.set(clock::sleep_until(tick_us));
        }
        if ticked {
            let measures = now.mono_us >= measure_us;
            measure_us = clock::next_multiple_us(now.mono_us, MEASURE_US);
            shell.report(&replica, measures);
        }
    }
}

impl<D: Disk> Shell<D> {
    /// Lets the replica handle the inputs, and performs their effects.
    ///
    /// # Errors
    /// The reason why the replica cannot go on.
    async fn handle<R: Replicated>(&mut self, replica: &mut R, inputs: &mut Vec<Input>) -> Result<(), String> {
        let mut waiting = inputs.drain(..).peekable();
        while waiting.peek().is_some() {
            let latencies = &mut self.latencies;
            let handles = &self.meter.handles;
            // The clock counts the pauses of the machine. This is how many of them the replica has handled.
            let outlived = self.lines.pauses(self.group);
            let mut pauses = outlived;
            let effects = replica.handle_all(&mut std::iter::from_fn(|| {
                let reading = clock::read();
                // Every input after a pause is handled without the leases from before the pause.
                if reading.pauses != pauses {
                    pauses = reading.pauses;
                    return Some((reading.now, Input::Paused));
                }
                let input = waiting.next()?;
                latencies.note_input(reading.now.mono_us, handles, &input);
                Some((reading.now, input))
            }));
            if let Some(reason) = effects.fatal {
                return Err(reason);
            }
            latencies.note_effects(clock::mono_us(), handles, &effects, replica.commit_of_leader());
            self.last_move.store(replica.last_move(), Ordering::Release);
            replica.feed_history(&self.history, self.group, !effects.checkpoint.is_empty());
            self.perform(effects).await;
            if pauses != outlived {
                self.outlive_pauses(pauses);
            }
        }
        replica.measure_locks(&self.meter);
        replica.announce_work(&self.work);
        Ok(())
    }

    /// Lets a follower apply its committed entries until it is done, or [`REPLAY_US`] have passed.
    async fn replay<R: Replicated>(&mut self, replica: &mut R, inputs: &mut Vec<Input>) -> Result<(), String> {
        let until_us = clock::mono_us() + REPLAY_US;
        loop {
            inputs.push(Input::Replay);
            self.handle(replica, inputs).await?;
            if !replica.is_replaying() || clock::mono_us() >= until_us {
                return Ok(());
            }
        }
    }

    /// Records that no line is left from before the last pause of the machine.
    fn outlive_pauses(&self, pauses: u64) {
        self.lines.outlive_pauses(self.group, pauses);
        if self.group.0 == 0 {
            metrics::node().clock_pauses.increment(1);
            tracing::warn!(target: LOG_TARGET, "the machine was paused, or its wall clock set forward: the node renews its leases");
        }
    }

    /// Performs effects in the order of their fields.
    async fn perform(&self, effects: Effects) {
        let Effects {
            retract,
            persist,
            publish,
            send,
            push,
            reply,
            checkpoint,
            snapshot_io,
            fetch,
            main_memory,
            roster,
            fatal: _,
        } = effects;
        let has_snapshot_work = snapshot_io.iter().any(|(_, work)| !matches!(work, SnapshotIo::Scrub { .. }));
        if !persist.is_empty() || !reply.is_empty() || has_snapshot_work {
            self.inbox.note_work();
        }
        self.lines.apply(self.group, retract);
        for write in persist {
            self.disk.persist(write).await;
        }
        self.lines.apply(self.group, publish);
        for (to, message) in send {
            self.outbox.send(to, self.group, message);
        }
        for (client, push) in push {
            self.replies.push_clients.send(client, push);
        }
        for (id, outcome) in reply {
            if let Some(won) = self.replies.answer(id, outcome) {
                self.inbox.put(Input::Undelivered(won));
            }
        }
        for checkpoint in checkpoint {
            self.disk.checkpoint(checkpoint).await;
        }
        for (group, work) in snapshot_io {
            self.disk.snapshot_io(group, work).await;
        }
        for fetch in fetch {
            self.disk.fetch(fetch).await;
        }
        if let Some(redis) = &self.main_memory {
            // The other task exits only with the node.
            main_memory.into_iter().for_each(|order| drop(redis.send(order)));
        }
        if let Some(roster) = roster {
            self.received_roster.send_if_modified(|known| {
                let newer = known.version < roster.version;
                if newer {
                    *known = *roster;
                }
                newer
            });
        }
    }

    /// Publishes the replica's health if it has changed and, if `measure` is set, updates its metrics.
    fn report<R: Replicated>(&mut self, replica: &R, measure: bool) {
        let now = clock::now();
        let sample = measure.then(|| replica.sample(now, &self.queue_metrics));
        let usage = sample.as_ref().map(|sample| sample.usage.as_slice().into());
        let queues = sample.as_ref().and_then(|sample| sample.queues.clone());
        let mut repair = Arc::clone(&self.health.borrow().repair);
        let mut redis = self.health.borrow().redis.clone();
        if let Some(sample) = &sample {
            sample.repair.log_changes(self.group, &repair);
            repair = Arc::clone(&sample.repair);
            redis.clone_from(&sample.redis);
        }
        let health = GroupHealth {
            repair,
            redis,
            counts: sample.as_ref().map_or_else(|| self.health.borrow().counts, |sample| sample.counts(now)),
            waiting_work: sample.as_ref().map_or_else(|| self.health.borrow().waiting_work, Sample::waiting_work),
            usage: usage.unwrap_or_else(|| Arc::clone(&self.health.borrow().usage)),
            queues: queues.unwrap_or_else(|| Arc::clone(&self.health.borrow().queues)),
            ..replica.health(now)
        };
        self.health.send_if_modified(|known| std::mem::replace(known, health) != *known);
        if let Some(sample) = sample {
            let lines = self.lines.by_state(self.group);
            self.meter.measure(now, &self.health.borrow().status, lines, &sample);
        }
    }
}

/// The health of a group before its replica's first tick.
pub(crate) fn not_started(group: GroupId) -> GroupHealth {
    GroupHealth::of(GroupStatus {
        group: group.0,
        role: Role::Outside,
        term: 0,
        voted_for: None,
        leader: None,
        last_index: 0,
        commit_index: 0,
        applied_index: 0,
        bus_lease: false,
        ready: false,
        why_not_ready: format!("group {} is starting", group.0),
        voters: Vec::new(),
        learners: Vec::new(),
        change: String::new(),
        full: String::new(),
    })
}

#[cfg(test)]
mod tests;
