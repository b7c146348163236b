//! The simulated cluster and its event loop.
//!
//! [`Cluster::run`] takes one event after the other. [`Cluster::handle`] gives inputs to the replicas, and
//! [`Cluster::perform`] performs the effects that they return. Other modules add methods to `Cluster` for the part that
//! they are about.

use std::sync::Arc;

use trine_protocol::{Error, Response};
use xxhash_rust::xxh64::xxh64;

use super::Report;
use super::audit::Audit;
use super::availability::{Availability, CallerEvent, Outage};
use super::checker::load::LoadChecker;
use super::checker::raft::{COMPARED_EVERY, RaftChecker, hash_of};
use super::checker::{Check, Services};
use super::damage::Damage;
use super::disk::{Finished, NodeDisk, StateWork, Thread};
use super::faults::Fault;
use super::flights::{Flights, Sending};
use super::hang_ups::HangUps;
use super::hazards;
use super::kinds;
use super::long_faults::LongFault;
use super::mistakes::MistakeState;
use super::near::{NearCaches, NearEvent};
use super::network::{Network, NodeIndex, Passage};
use super::node::{Clock, Node};
use super::offers::Offers;
use super::old_copies::OldCopies;
use super::outsider::Outsider;
use super::redis::{Redis, RedisEvent};
use super::swarm::{Options, Swarm};
use super::trace::Trace;
use super::turns::Turns;
use super::versions::Versions;
use super::workload::Workload;
use super::write_modes::{Wrapped, WriteMode};
use super::zones::{Resting, ZoneFault};
use trine_core::cache::Found;
use trine_core::ids::{GroupId, Incarnation, NodeId};
use trine_core::node::effect::{Effects, Input, RequestId};
use trine_core::node::message::GroupMessage;
use trine_core::node::start::{Flags, Start};
use trine_core::node::{Replica, Setup, Timing};
use trine_core::raft::Body;
use trine_core::random::{Random, split_mix};

/// The shortest and longest time between two ticks of a node.
const TICK_US: (u64, u64) = (20_000, 50_000);
/// The shortest and longest time that a message takes between a client and its node.
pub(crate) const CLIENT_US: (u64, u64) = (50, 500);
/// The monotonic clock when a node starts after a reboot. The range is narrow, so that two lives read the same times.
const UPTIME_US: (u64, u64) = (5_000_000, 5_000_010);

/// The generation of a cluster that was not restored. It is not 0, so that no code takes a token for an index.
pub(crate) const GENERATION: u16 = 1;

/// Everything that can happen in a run.
#[derive(Debug)]
pub(crate) enum Event {
    /// A message arrives.
    Deliver { from: NodeIndex, to: NodeIndex, group: GroupId, message: Arc<GroupMessage>, passage: Passage },
    /// A node's timer fires.
    Tick { node_index: NodeIndex, boot: u64 },
    /// A storage thread has finished its current work.
    Disk { node_index: NodeIndex, boot: u64, thread: Thread },
    /// A replica's task runs.
    Turn { node_index: NodeIndex, boot: u64, group: GroupId },
    /// An input arrives at a replica.
    Input { node_index: NodeIndex, boot: u64, group: GroupId, input: Input },
    /// A request arrives at its node.
    Request { boot: u64, sending: Sending },
    /// A reader that has found a cache line reads the clock.
    Reader { boot: u64, pauses: u64, sending: Sending, found: Found },
    /// An answer arrives at its client.
    Reply { id: RequestId, result: Result<Response, Error> },
    /// A client stops waiting: its time is up, or its connection is gone.
    GiveUp { id: RequestId, sent_us: u64 },
    /// The connection of a request ends.
    HangUp { id: RequestId },
    /// A process dies and starts again at once.
    Restart { node_index: NodeIndex, boot: u64 },
    /// An operation is resent.
    Resend { number: u64 },
    /// The first command of an offered session is sent, or repeated.
    SingleMessage,
    /// A client begins its next operation.
    Wake { client: usize },
    /// Something happens to the client-side caches.
    Near(NearEvent),
    /// Something happens to Redis, or to a message on its way there.
    Redis(RedisEvent),
    /// A fault strikes.
    Fault(Fault),
    /// A body may be damaged, and the rebuilds of damaged nodes go on.
    Damage,
    /// The long fault of the seed strikes.
    LongFault(LongFault),
    /// A fault of a seed with zones strikes.
    ZoneFault(ZoneFault),
    /// The outage of the seed begins.
    Outage(Outage),
    /// A client that measures availability takes a step.
    Caller(CallerEvent),
    /// Checks that clients are served despite the outage.
    CheckAvailability(Outage),
    /// A node is restarted to install another version.
    OtherVersion,
    /// The operator continues its current task.
    Operator,
    /// The operator restarts a node with other flags.
    Mistake,
    /// A node calls the peers that it is not connected to.
    Call { node_index: NodeIndex, boot: u64 },
    /// The process of a node that has just become leader dies.
    KillNewLeader { node_index: NodeIndex, boot: u64 },
    /// A fault ends.
    Repair(Repair),
    /// All faults end.
    Heal,
    /// Every group must have a leader by now.
    CheckLeaders,
    /// Moves on to the next phase if the current one is complete.
    CheckProgress,
}

/// The end of one fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    /// The partition of this number heals.
    Partition(u64),
    /// A dead process starts.
    Start { node_index: NodeIndex },
    /// A full disk has free space again.
    FreeSpace { node_index: NodeIndex },
    /// A paused process goes on.
    Resume { node_index: NodeIndex, boot: u64 },
    /// A wall clock that was an hour ahead is right again.
    WallBack { node_index: NodeIndex },
    /// A replica's task gets CPU time again.
    EndStarvation { node_index: NodeIndex, boot: u64, group: GroupId },
    /// Checks whether a draining node is ready to stop.
    Drained { node_index: NodeIndex, boot: u64, tries: u32 },
}

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Clients work while faults strike.
    Faulty,
    /// No more faults, and clients begin nothing new.
    Healing,
    /// The audit checks that everything promised is there.
    Auditing,
    Done,
}

/// The most events of a run per group, counting at least four groups. The busiest seeds take a fraction of it.
const EVENTS_PER_GROUP_MAX: u64 = 300_000;

pub(crate) struct Cluster {
    pub(crate) swarm: Swarm,
    pub(crate) options: Options,
    pub(crate) random: Random,
    pub(crate) schedule: super::schedule::Schedule<Event>,
    pub(crate) trace: Trace,
    pub(crate) network: Network,
    pub(crate) nodes: Vec<Node>,
    pub(crate) flights: Flights,
    pub(crate) workload: Workload,
    pub(crate) audit: Option<Audit>,
    pub(crate) services: Services,
    pub(crate) consensus: RaftChecker,
    pub(crate) phase: Phase,
    /// The part of the report that is counted during the run.
    pub(crate) counts: Report,
    pub(crate) operator: super::churn::Operator,
    pub(crate) mistake_state: MistakeState,
    pub(crate) redis: Redis,
    pub(crate) near: NearCaches,
    pub(crate) turns: Turns,
    pub(crate) versions: Versions,
    pub(crate) old_copies: OldCopies,
    pub(crate) damage: Damage,
    /// Decides when hazards strike.
    pub(crate) hazard_random: Random,
    pub(crate) hang_ups: HangUps,
    pub(crate) offers: Offers,
    pub(crate) wrapped_writes: Wrapped,
    pub(crate) outsider: Outsider,
    pub(crate) load: LoadChecker,
    pub(crate) availability: Availability,
    pub(crate) resting: Resting,
    pub(crate) seed: u64,
}

impl Cluster {
    pub(crate) fn new(seed: u64, options: &Options) -> Self {
        let mut random = Random::new(seed);
        let mut swarm = Swarm::draw(&mut random);
        swarm.choose_managed(seed);
        match options.adjust {
            Some(adjust) => adjust(&mut swarm),
            None => {
                swarm.choose_features(seed);
                swarm.choose_hazards(seed);
                if options.damage {
                    swarm.use_damage();
                }
                swarm.choose_mistakes(seed);
                if options.transfers {
                    swarm.use_transfers();
                } else if options.workflows {
                    swarm.use_workflows();
                } else if !options.zones && !options.damage {
                    swarm.choose_outage(seed, options.outage);
                }
                swarm.choose_zones(seed, options.zones);
            }
        }
        let may_restart_nodes = !swarm.hazards.steady && swarm.hazards.outage.is_none();
        let versions = Versions::new(seed, &swarm, options.adjust.is_none() && may_restart_nodes);
        let node = |node_index: usize, random: &mut Random| {
            let rate_ppm = swarm.rates_ppm.get(node_index).copied().unwrap_or(0);
            let clock = Clock::new(random, rate_ppm, swarm.wall_error_ms);
            let roster = super::node::bootstrap_roster(swarm.nodes, swarm.replicas);
            let flags = Flags { node: NodeId::numbered(node_index), roster, groups: swarm.groups, join: false };
            Node::new(flags, random, clock, NodeDisk::new(swarm.disk.clone()))
        };
        let node_count = swarm.nodes + swarm.spares;
        let clients = swarm.clients;
        let mut nodes: Vec<_> = (0..node_count).map(|node_index| node(node_index, &mut random)).collect();
        nodes[swarm.nodes..].iter_mut().for_each(|spare| spare.absent = true);
        Self {
            network: Network::new(node_count, swarm.network.clone()),
            workload: Workload::new(&swarm, &mut random),
            damage: Damage::new(seed, &swarm, options.adjust.is_none() && may_restart_nodes),
            load: LoadChecker::new(swarm.sessions),
            services: Services::new(&swarm),
            options: Options { faulty_us: options.faulty_us + swarm.long_fault_us(), ..options.clone() },
            swarm,
            random,
            schedule: super::schedule::Schedule::new(),
            trace: Trace::new(options.trace),
            nodes,
            flights: Flights::default(),
            audit: None,
            consensus: RaftChecker::default(),
            phase: Phase::Faulty,
            counts: Report::default(),
            operator: super::churn::Operator::default(),
            mistake_state: MistakeState::new(seed),
            redis: Redis::default(),
            near: NearCaches::new(seed, clients),
            turns: Turns::new(seed),
            versions,
            old_copies: OldCopies::default(),
            hazard_random: Random::new(seed ^ hazards::STRIKE_STREAM),
            hang_ups: HangUps::default(),
            offers: Offers::default(),
            wrapped_writes: Wrapped::default(),
            outsider: Outsider::default(),
            availability: Availability::default(),
            resting: None,
            seed,
        }
    }

    /// Runs to the end, or to the first violation.
    pub(crate) fn run(&mut self) -> Check {
        let swarm = self.swarm.clone();
        self.trace.note(0, || format!("{swarm:?}"));
        self.set_up()?;
        for client in 0..self.workload.clients() {
            for _ in 0..self.swarm.requests_per_client {
                let at_us = self.random.below(self.swarm.think_us_max.max(1));
                self.schedule.at(at_us, Event::Wake { client });
            }
        }
        self.schedule_faults();
        self.schedule_damage();
        self.schedule_redis();
        self.schedule_near();
        self.schedule_operator();
        self.schedule_versions();
        self.schedule.at(self.options.faulty_us, Event::Heal);
        // During a long fault, an operator has the time to add dozens of nodes, each of which copies the logs.
        let has_long_churn = self.swarm.hazards.long_fault.is_some() && self.swarm.process.churn.is_some();
        let events_max = u64::from(self.swarm.groups.max(if has_long_churn { 8 } else { 4 })) * EVENTS_PER_GROUP_MAX;
        while self.phase != Phase::Done {
            let event = self.schedule.next().expect("ticks never end");
            self.dispatch(event)?;
            if self.trace.events() > events_max {
                return Err(format!("more than {events_max} events: some exchange of messages never ends"));
            }
        }
        if self.bootstrap_again() { self.run() } else { Ok(()) }
    }

    /// Replaces nodes, clients and checkers by those of a run that has not begun.
    pub(crate) fn begin_anew(&mut self) {
        let fresh = Self::new(self.seed, &self.options);
        let before = std::mem::replace(self, fresh);
        (self.random, self.trace, self.counts, self.mistake_state) =
            (before.random, before.trace, before.counts, before.mistake_state);
        self.options = before.options;
        for (node, earlier) in self.nodes.iter_mut().zip(before.nodes) {
            node.incarnation = Incarnation(self.random.any().max(1));
            node.clock.before_us = earlier.clock.before_us;
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.schedule.now_us()
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.schedule.now_us(), line);
    }

    pub(crate) fn record(&mut self, numbers: &[u64], line: impl FnOnce() -> String) {
        self.trace.event(self.schedule.now_us(), numbers, line);
    }

    pub(crate) fn dispatch(&mut self, event: Event) -> Check {
        if let Some(node_index) = self.node_index_of(&event)
            && let Some(halt) = &mut self.nodes[node_index].paused
        {
            halt.arrived.push_back(event);
            return Ok(());
        }
        match event {
            Event::Deliver { from, to, group, message, passage } => self.deliver(from, to, group, &message, passage)?,
            // The process that these are for has died.
            Event::Tick { node_index, boot }
            | Event::Disk { node_index, boot, .. }
            | Event::Turn { node_index, boot, .. }
            | Event::Input { node_index, boot, .. }
            | Event::Request { boot, sending: Sending { node_index, .. } }
            | Event::Reader { boot, sending: Sending { node_index, .. }, .. }
            | Event::Restart { node_index, boot }
            | Event::KillNewLeader { node_index, boot }
                if !self.is_up(node_index, boot) => {}
            Event::Tick { node_index, boot } => self.tick(node_index, boot)?,
            Event::Disk { node_index, thread, .. } => self.disk(node_index, thread)?,
            Event::Turn { node_index, group, .. } => self.turn(node_index, group)?,
            Event::Input { node_index, group, input, .. } => self.handle(node_index, group, input)?,
            Event::Request { boot, sending } => self.request(boot, sending)?,
            Event::Reader { pauses, sending, found, .. } => self.reader(pauses, sending, &found)?,
            Event::Reply { id, result } => self.replied(id, result)?,
            Event::GiveUp { id, sent_us } => self.give_up(id, sent_us)?,
            Event::HangUp { id } => self.hang_up(id)?,
            Event::Restart { node_index, .. } => self.restart_at_once(node_index),
            Event::Resend { number } => self.send(number),
            Event::SingleMessage => self.send_single_message(),
            Event::Wake { client } => self.wake(client),
            Event::Near(event) => self.near(event)?,
            Event::Redis(event) => self.redis(event),
            Event::Fault(fault) => self.inject_fault(fault)?,
            Event::Damage => self.damage_and_rebuild()?,
            Event::LongFault(fault) => self.inject_long_fault(fault),
            Event::ZoneFault(fault) => self.inject_zone_fault(fault)?,
            Event::Outage(outage) => self.begin_outage(outage)?,
            Event::Caller(event) => self.caller(event)?,
            Event::CheckAvailability(outage) => self.check_availability(outage)?,
            Event::OtherVersion => self.restart_for_a_version(),
            Event::Operator => self.operate()?,
            Event::Mistake => self.make_mistake(),
            Event::Call { node_index, boot } => self.call_all(node_index, boot)?,
            Event::KillNewLeader { node_index, .. } => self.kill_new_leader(node_index),
            Event::Repair(repair) => self.repair(repair)?,
            Event::Heal => self.heal()?,
            Event::CheckLeaders => self.check_leaders()?,
            Event::CheckProgress => self.check_progress()?,
        }
        Ok(())
    }

    /// The node whose process has to run for the event to take effect.
    fn node_index_of(&self, event: &Event) -> Option<NodeIndex> {
        match event {
            Event::Deliver { to, .. } => Some(*to),
            Event::Tick { node_index, .. } | Event::Disk { node_index, .. } => Some(*node_index),
            Event::Turn { node_index, .. } | Event::Input { node_index, .. } => Some(*node_index),
            Event::Request { sending, .. } | Event::Reader { sending, .. } => Some(sending.node_index),
            Event::Near(NearEvent::Request { node_index, .. }) => Some(*node_index),
            _ => None,
        }
    }

    pub(crate) fn is_up(&self, node_index: NodeIndex, boot: u64) -> bool {
        self.nodes[node_index].is_up() && self.nodes[node_index].boots == boot
    }

    /// Starts a node's process on its disk.
    pub(crate) fn start(&mut self, node_index: NodeIndex) -> Check {
        self.nodes[node_index].boots += 1;
        if std::mem::take(&mut self.nodes[node_index].reboots) {
            let uptime_us = self.hazard_random.between(UPTIME_US.0, UPTIME_US.1);
            self.nodes[node_index].clock.reboot(self.schedule.now_us(), uptime_us);
        }
        self.old_copies.begin_life(node_index, self.nodes[node_index].boots);
        self.choose_version(node_index);
        self.turns.forget(node_index);
        let Some(recovered) = self.recover(node_index)? else { return Ok(()) };
        let start = self.plan_start(node_index, &recovered)?;
        for (group, recovered) in recovered {
            self.consensus.restarted(group, node_index, recovered.hard_state)?;
            let setup = self.setup(&start, node_index, group);
            let node = &mut self.nodes[node_index];
            let now = node.clock.at(self.schedule.now_us());
            let made = match Replica::new(setup, recovered, now) {
                Ok(made) => made,
                Err(error) => return self.refuses_to_go_on(node_index, &error.to_string()),
            };
            node.replicas.insert(group, made);
            node.lines.insert(group, trine_core::cache::Lines::default());
        }
        let boot = self.nodes[node_index].boots;
        self.record(&[1, node_index as u64, boot], || format!("n{node_index} starts, boot {boot}"));
        self.schedule.after(0, Event::Tick { node_index, boot });
        if self.swarm.mistakes.is_some() {
            return self.begin_calls(node_index);
        }
        self.tell_versions(node_index);
        Ok(())
    }

    fn setup(&self, start: &Start, node_index: NodeIndex, group: GroupId) -> Setup {
        let node = &self.nodes[node_index];
        let boot = node.boots;
        let mut state = self.seed ^ (node_index as u64) << 32 ^ u64::from(group.0) << 40 ^ boot << 48;
        let setup =
            Setup::of(start, group, self.versions.build(node.next_version), split_mix(&mut state), self.timing());
        let planning = self.planning(node_index);
        let setup = Setup { redis: self.swarm.redis.is_some(), planning, generation: GENERATION, ..setup };
        match self.swarm.mistakes {
            Some(_) => setup,
            // Without handshakes no node learns that the other founders are there, so the cluster begins as 0.1.1 began
            // it.
            None => Setup { bootstraps: false, lived_before: boot > 1 || node.joins, ..setup },
        }
    }

    fn timing(&self) -> Timing {
        let commit_notice_delay_us = if self.turns.are_shared() { Timing::default().commit_notice_delay_us } else { 0 };
        let auto_upgrade_us = self.versions.rises_after_us(self.swarm.mistakes.is_some());
        // The seeds of the bank find their bugs in worlds in which no waiter is passed over.
        let silent_us = if self.options.adjust.is_some() { u64::MAX } else { Timing::default().silent_us };
        let mut timing = Timing { commit_notice_delay_us, auto_upgrade_us, silent_us, ..self.swarm.bounds.clone() };
        timing.first_leads = false;
        timing.scrub = self.damage.scrub;
        timing.slabs_slack_bytes = timing.retain_bytes;
        // Where chunks are small, a restore takes several ticks as well.
        timing.restore_bytes_max = 32 * timing.snapshot_chunk_bytes;
        if self.write_mode() == WriteMode::Back {
            timing.cache.write_back = vec![String::new()];
        }
        if self.swarm.full_memory {
            timing.cache.memory_bytes_max = super::workload::keys::MEMORY_BYTES;
            timing.cache.evictable = vec![super::workload::keys::EVICTABLE.to_string()];
        }
        timing
    }

    fn deliver(
        &mut self,
        from: NodeIndex,
        to: NodeIndex,
        group: GroupId,
        message: &GroupMessage,
        passage: Passage,
    ) -> Check {
        let arrives = self.network.arrives(from, to, passage);
        if !self.nodes[to].is_up() || !arrives || !self.is_connected(from, to) || !self.meet(from, to)? {
            return Ok(());
        }
        if self.refuses_version(to, from) {
            return self.refuses_to_go_on(from, "a peer refused it: install the next version");
        }
        let kind = kinds::name(message);
        *self.counts.delivered.entry(kind).or_default() += 1;
        let numbers = [2, from as u64, to as u64, group.0.into(), xxh64(kind.as_bytes(), kinds::detail(message))];
        self.record(&numbers, || format!("n{from} → n{to} {group} {kind} {}", debug_short(message)));
        let from = self.nodes[from].id;
        self.handle(to, group, Input::Peer { from, message: Box::new(message.clone()) })
    }

    fn tick(&mut self, node_index: NodeIndex, boot: u64) -> Check {
        self.record(&[3, node_index as u64], || format!("n{node_index} tick"));
        self.schedule.after(self.random.between(TICK_US.0, TICK_US.1), Event::Tick { node_index, boot });
        for group in (0..self.swarm.groups).map(GroupId) {
            let node = &self.nodes[node_index];
            let now = node.clock.at(self.schedule.now_us());
            let rests = node.replicas.get(&group).is_some_and(|replica| replica.rests_until_us(now).is_some());
            if !rests && !node.starved.contains_key(&group) {
                self.handle(node_index, group, Input::Tick)?;
                self.pass_report(node_index, group);
            }
        }
        Ok(())
    }

    fn disk(&mut self, node_index: NodeIndex, thread: Thread) -> Check {
        self.record(&[4, node_index as u64, thread as u64], || format!("n{node_index} {thread:?} thread finished"));
        let Finished { inputs, hard_states } = match self.nodes[node_index].disk.finish(thread) {
            Ok(finished) => finished,
            Err(error) => return self.disk_failed(node_index, &error),
        };
        for (group, hard_state) in hard_states {
            self.consensus.made_durable(group, node_index, hard_state);
        }
        for (group, input) in inputs {
            self.handle(node_index, group, input)?;
        }
        self.begin_storage(node_index)
    }

    fn begin_storage(&mut self, node_index: NodeIndex) -> Check {
        let now_us = self.schedule.now_us();
        let node = &mut self.nodes[node_index];
        if !node.is_up() {
            return Ok(());
        }
        let boot = node.boots;
        let log = node.disk.begin_log(&mut self.random, now_us);
        let begun = log.and_then(|log| Ok([log, node.disk.begin_state(&mut self.random, now_us)?]));
        let begun = match begun {
            Ok(begun) => begun,
            Err(error) => return self.disk_failed(node_index, &error),
        };
        for (thread, at_us) in begun.into_iter().flatten() {
            self.schedule.at(at_us, Event::Disk { node_index, boot, thread });
        }
        Ok(())
    }

    /// Performs a replica's effects in the order of the fields.
    pub(crate) fn perform(&mut self, node_index: NodeIndex, group: GroupId, effects: Effects) -> Check {
        if !self.nodes[node_index].is_up() {
            return Ok(());
        }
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
        for change in retract {
            self.change_lines(node_index, group, change)?;
        }
        for write in persist {
            if let Some(raft) = &write.raft {
                self.consensus.wrote(group, node_index, &raft.entries)?;
                self.services.wrote(group, &raft.entries)?;
            }
            self.nodes[node_index].disk.write(write);
        }
        for change in publish {
            self.change_lines(node_index, group, change)?;
        }
        for (to, message) in send {
            self.post(node_index, to, group, &message)?;
        }
        push.into_iter().for_each(|(number, push)| self.push_to_client(number, push));
        for (id, result) in reply {
            if !self.nodes[node_index].unanswered.remove(&id) {
                return Err(format!(
                    "node {node_index} {group} answered {id:?} twice, or without a request: {result:?}"
                ));
            }
            self.check_token(&result)?;
            self.answer_client(id, result);
        }
        let checkpoints = checkpoint.into_iter().map(StateWork::Checkpoint);
        let pieces = snapshot_io.into_iter().map(|(group, work)| StateWork::SnapshotIo(group, work));
        self.nodes[node_index].disk.submit(checkpoints.chain(pieces).chain(fetch.into_iter().map(StateWork::Fetch)));
        if let Some(roster) = roster {
            self.keep_roster(node_index, *roster)?;
        }
        self.ask_redis(node_index, group, main_memory);
        self.compare_states(node_index, group)?;
        self.begin_storage(node_index)
    }

    fn post(&mut self, from: NodeIndex, to: NodeId, group: GroupId, message: &Arc<GroupMessage>) -> Check {
        let Some(to) = self.nodes.iter().position(|node| node.id == to) else {
            return Err(format!("node {from} sends to {to}, which does not exist"));
        };
        if from == to {
            return Err(format!("node {from} sends to itself: {}", debug_short(message)));
        }
        if let GroupMessage::Raft(raft) = &**message
            && raft.body == (Body::VoteReply { granted: true })
        {
            self.consensus.voted(group, from, raft.term, to)?;
        }
        let sent_us =
            self.network.transmit(self.schedule.now_us(), from, to, || trine_core::record::encode(&**message).len());
        for passage in self.network.send(&mut self.random, sent_us, from, to).into_iter().flatten() {
            let message = Arc::clone(message);
            self.schedule.at(passage.at_us, Event::Deliver { from, to, group, message, passage });
        }
        Ok(())
    }

    /// Replicas that have applied the same index have the same state. Each is checked once at an index after each
    /// start.
    fn compare_states(&mut self, node_index: NodeIndex, group: GroupId) -> Check {
        let Node { replicas, compared, .. } = &mut self.nodes[node_index];
        let Some(machine) = replicas.get(&group).and_then(Replica::machine) else { return Ok(()) };
        let index = machine.applied().index;
        if index == 0 || (self.phase == Phase::Faulty && index % COMPARED_EVERY != 0) {
            return Ok(());
        }
        if compared.insert(group, index) == Some(index) {
            return Ok(());
        }
        self.consensus.state(group, node_index, index, hash_of(index, &machine.records()))
    }
}

/// The most characters of a value in the trace.
const TRACE_VALUE_CHARS_MAX: usize = 360;

pub(crate) fn debug_short(value: &impl std::fmt::Debug) -> String {
    let mut text = format!("{value:?}");
    while text.contains("......") {
        text = text.replace("......", ".");
    }
    if let Some((end, _)) = text.char_indices().nth(TRACE_VALUE_CHARS_MAX) {
        text.truncate(end);
    }
    text
}
