//! The simulated Redis behind the cache: a table of values protected by fences.
//!
//! Each call takes a while, sometimes very long. Redis loses connections, goes away and returns, and keeps its values.
//! A late call is executed when it arrives, even over a newer connection: only the fence decides whether it counts.
//! Like the real one, Redis reports every write, including our own.
//!
//! With [`Hazards`](crate::Hazards) it also fails reads, is full, and has a connection without room for a notice, which
//! then ends.

pub(crate) mod outsider;

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_cache::{Fetched, Lacking, Lifetime, RedisAnswer, RedisCall, ScanPage, ScannedKey, StoreRefusal, Versioned};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{GroupId, Term};
use trine_primitives::random::Random;
use trine_protocol::cache::{Keys, LeaveRedis, LeaveStep, Version};
use trine_replica::effect::Input;
use trine_replica::redis::{MainMemory, MainMemoryEvent};

use crate::checker::Check;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::swarm::hazards::{NOTICE_DROPPED, REDIS_ERROR, REDIS_FULL};
use crate::swarm::{Every, every};
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};

/// The time between two attempts to connect.
const RECONNECT_US: u64 = 200_000;
/// The shortest and longest usual time of a message to Redis or back.
const DELAY_US: (u64, u64) = (50, 2_000);
/// The pages of one scan.
const SCAN_PAGES: u64 = 4;
/// The time between two requests of the operator who leaves Redis.
const LEAVE_EVERY_US: u64 = 300_000;

/// How Redis behaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisFaults {
    /// Out of 1,000 calls, how many take up to `late_us_max`.
    pub late_per_mille: u64,
    /// The longest time of a message to Redis.
    pub late_us_max: u64,
    /// Redis goes away for 0.1 to 3 s.
    pub outage: Every,
    /// A connection is lost.
    pub reset: Every,
    /// An operator moves the values into the cluster in the second half of the run.
    pub is_left: bool,
}

impl RedisFaults {
    /// Draws the faults of a seed.
    pub fn draw(random: &mut Random) -> Self {
        let late_per_mille = *random.pick(&[0, 20, 100]);
        let late_us_max = random.between(100_000, 6_000_000);
        Self {
            late_per_mille,
            late_us_max,
            // A draw of its own would change what the recorded seeds do.
            is_left: late_us_max % 2 == 0,
            outage: every(random, 500, 1_500_000, 6_000_000),
            reset: every(random, 500, 200_000, 3_000_000),
        }
    }
}

/// The fence of a connection: the leader's term, and the number of the connection.
type Fence = (Term, u64);

/// A replica's connection to Redis.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    node_index: NodeIndex,
    group: GroupId,
    boot: u64,
    fence: Fence,
}

/// The state of Redis.
#[derive(Debug, Default)]
pub(crate) struct Redis {
    values: BTreeMap<(GroupId, String), Versioned>,
    /// Values that another program has set, and that have no version yet.
    foreign: BTreeMap<(GroupId, String), Bytes>,
    full: bool,
    fences: BTreeMap<GroupId, Fence>,
    /// The connection that each replica has or tries to make.
    connections: BTreeMap<(NodeIndex, GroupId), Fence>,
    /// How many connections there have been.
    made: u64,
    away: bool,
    /// How many values the keys of `outsider` have had.
    shared_values: u64,
}

impl Redis {
    pub(crate) fn value(&self, group: GroupId, key: &str) -> Option<&Bytes> {
        let entry = (group, key.to_owned());
        self.foreign.get(&entry).or_else(|| self.values.get(&entry)?.value.as_ref())
    }

    pub(crate) fn set_from_outside(&mut self, group: GroupId, key: &str, value: Option<Bytes>) {
        let entry = (group, key.to_owned());
        self.values.remove(&entry);
        self.foreign.remove(&entry);
        self.foreign.extend(value.map(|value| (entry, value)));
    }

    /// Reads a key. A value without a version gets this one, and keeps it unless Redis is full.
    fn fetch(&mut self, group: GroupId, key: &str, version: Version) -> Fetched {
        let entry = (group, key.to_owned());
        if !self.full
            && let Some(value) = self.foreign.remove(&entry)
        {
            self.values.insert(entry.clone(), Versioned::new(version, Some(value)));
        }
        match self.values.get(&entry) {
            // This Redis has no clock, so it knows only whether a value is ephemeral.
            Some(value) => {
                let lifetime = if value.is_ephemeral() { Lifetime::Ephemeral } else { Lifetime::Unlimited };
                Fetched { value: Versioned { expires_ms: 0, ..value.clone() }, has_version: true, lifetime }
            }
            None => {
                let value = Versioned::new(version, self.foreign.get(&entry).cloned());
                Fetched { value, has_version: false, lifetime: Lifetime::Unlimited }
            }
        }
    }

    fn keys(&self, group: GroupId) -> impl Iterator<Item = &String> {
        self.values.keys().chain(self.foreign.keys()).filter(move |(of, _)| *of == group).map(|(_, key)| key)
    }

    /// A key's page depends on its name alone. So a scan misses a key that arrives behind its cursor, as in Redis.
    fn scan(&self, group: GroupId, cursor: u64) -> ScanPage {
        let on_page = self.keys(group).filter(|key| key.bytes().map(u64::from).sum::<u64>() % SCAN_PAGES == cursor);
        let measured = on_page.map(|key| {
            let value_bytes = self.value(group, key).map_or(0, Bytes::len);
            ScannedKey { key: key.clone(), value_bytes, may_be_lock: false }
        });
        ScanPage { keys: measured.collect(), next: Some(cursor + 1).filter(|next| *next < SCAN_PAGES) }
    }

    /// Ends an outage for good.
    pub(crate) fn heal(&mut self) {
        self.away = false;
    }
}

/// Events of Redis and its connections.
#[derive(Debug)]
pub(crate) enum RedisEvent {
    /// A connection is made, and the fence raised.
    RaiseFence { connection: Connection },
    /// A call arrives.
    Call { connection: Connection, call: RedisCall },
    /// A connection is lost.
    Reset,
    /// An outage begins.
    Outage,
    /// The outage ends.
    Back,
    /// Redis has no free space for values any more.
    Full,
}

/// Schedules the faults of Redis.
pub(crate) fn schedule_faults(world: &mut World) {
    let Some(faults) = world.swarm.redis.clone() else { return };
    if let Some(at_us) = world.swarm.hazards.redis_full_us {
        world.schedule.at(at_us, Event::Redis(RedisEvent::Full));
    }
    // The checks of shared keys and of a full Redis need a group that goes on using it.
    let hazards = &world.swarm.hazards;
    if faults.is_left && hazards.outside_keys == 0 && hazards.redis_full_us.is_none() {
        world.schedule.at(world.options.faulty_us / 2, Event::LeaveRedis);
    }
    for (every_us, is_outage) in [(faults.outage, true), (faults.reset, false)] {
        let Some(every_us) = every_us else { continue };
        let mut at_us = world.random.below(every_us);
        while at_us < world.options.faulty_us {
            let event = if is_outage { RedisEvent::Outage } else { RedisEvent::Reset };
            world.schedule.at(at_us, Event::Redis(event));
            at_us += world.random.between(every_us / 2, every_us * 3 / 2).max(1);
        }
    }
}

/// The operator asks a group to leave Redis. The cache's checkers notice if that loses or changes a value.
pub(crate) fn leave(cluster: &mut Cluster) -> Check {
    let world = &mut cluster.world;
    if world.phase != Phase::Faulty {
        return Ok(());
    }
    world.schedule.after(LEAVE_EVERY_US, Event::LeaveRedis);
    let groups: Vec<GroupId> = world.groups().collect();
    let group = *world.random.pick(&groups);
    let step = *world.random.pick(&[LeaveStep::Measure, LeaveStep::Copy]);
    cluster.ask_any_node(group, LeaveRedis::new(group.0, step).into())
}

fn message_delay_us(world: &mut World) -> u64 {
    let faults = world.swarm.redis.clone();
    let late = faults.filter(|faults| world.phase == Phase::Faulty && world.random.chance(faults.late_per_mille));
    match late {
        Some(faults) => world.random.below(faults.late_us_max),
        None => world.random.between(DELAY_US.0, DELAY_US.1),
    }
}

fn notify_replica(
    world: &mut World,
    node_index: NodeIndex,
    group: GroupId,
    boot: u64,
    term: Term,
    event: MainMemoryEvent,
) {
    let delay_us = world.random.between(DELAY_US.0, DELAY_US.1);
    let input = Input::MainMemory { term, event };
    world.schedule.after(delay_us, Event::Input { node_index, boot, group, input });
}

impl Redis {
    /// A full Redis has free space again once the deletions of every group have reached it.
    pub(crate) fn free_space(&mut self, world: &World) {
        let lacks_deletions = |group| {
            let machines = world.machines(group);
            let newest = machines.max_by_key(|machine| machine.applied().index);
            newest.is_some_and(|machine| machine.memory().unflushed(Lacking::Deletion, None).next().is_some())
        };
        self.full = self.full && world.groups().any(lacks_deletions);
    }

    /// Performs what a replica asks of Redis.
    pub(crate) fn ask(&mut self, world: &mut World, node_index: NodeIndex, group: GroupId, orders: Vec<MainMemory>) {
        let boot = world.nodes[node_index].boots;
        for order in orders {
            match order {
                MainMemory::Open(term) => self.connect(world, node_index, group, boot, term, 0),
                MainMemory::Close => drop(self.connections.remove(&(node_index, group))),
                MainMemory::List(term, ticket, list) => {
                    let listed = self.keys(group).filter(|key| key.starts_with(&list.prefix) && **key > list.after);
                    let page = Keys { keys: listed.cloned().collect(), more: false };
                    notify_replica(world, node_index, group, boot, term, MainMemoryEvent::Listed(ticket, Ok(page)));
                }
                MainMemory::Call(term, call) => {
                    let open = self.connections.get(&(node_index, group)).copied();
                    // Like the server, which keeps no call for a connection that is not made yet.
                    if open.as_ref() > self.fences.get(&group) {
                        world.note(|| format!("redis {group}: n{node_index} has no connection for {call:?}"));
                    } else if let Some(fence) = open.filter(|fence| fence.0 == term) {
                        let delay_us = message_delay_us(world);
                        let connection = Connection { node_index, group, boot, fence };
                        let event = RedisEvent::Call { connection, call };
                        world.schedule.after(delay_us, Event::Redis(event));
                    }
                }
            }
        }
    }

    fn connect(
        &mut self,
        world: &mut World,
        node_index: NodeIndex,
        group: GroupId,
        boot: u64,
        term: Term,
        delay_us: u64,
    ) {
        self.made += 1;
        let fence = (term, self.made);
        self.connections.insert((node_index, group), fence);
        let connection = Connection { node_index, group, boot, fence };
        world.schedule.after(delay_us + DELAY_US.1, Event::Redis(RedisEvent::RaiseFence { connection }));
    }

    /// Handles an event of Redis.
    pub(crate) fn handle(&mut self, world: &mut World, event: RedisEvent) {
        match event {
            RedisEvent::RaiseFence { connection } => self.raise_fence(world, connection),
            RedisEvent::Call { connection, call } => self.execute(world, connection, call),
            RedisEvent::Reset if world.phase == Phase::Faulty => {
                let open: Vec<(NodeIndex, GroupId)> = self.connections.keys().copied().collect();
                if !open.is_empty() {
                    let (node_index, group) = *world.random.pick(&open);
                    self.reconnect(world, node_index, group);
                }
            }
            RedisEvent::Outage if world.phase == Phase::Faulty => {
                self.away = true;
                let open: Vec<(NodeIndex, GroupId)> = self.connections.keys().copied().collect();
                open.into_iter().for_each(|(node_index, group)| self.reconnect(world, node_index, group));
                let away_us = world.random.between(100_000, 3_000_000);
                world.schedule.after(away_us, Event::Redis(RedisEvent::Back));
            }
            RedisEvent::Reset | RedisEvent::Outage => {}
            RedisEvent::Full => self.full = world.strikes(REDIS_FULL, 1_000),
            RedisEvent::Back => self.away = false,
        }
    }

    fn is_current(&self, world: &World, connection: Connection) -> bool {
        let Connection { node_index, group, boot, fence } = connection;
        world.is_up(node_index, boot) && self.connections.get(&(node_index, group)) == Some(&fence)
    }

    fn raise_fence(&mut self, world: &mut World, connection: Connection) {
        let Connection { node_index, group, boot, fence } = connection;
        if !self.is_current(world, connection) {
            return;
        }
        let higher = self.fences.get(&group).is_some_and(|known| *known > fence);
        if self.away || higher {
            return self.connect(world, node_index, group, boot, fence.0, RECONNECT_US);
        }
        self.fences.insert(group, fence);
        notify_replica(world, node_index, group, boot, fence.0, MainMemoryEvent::Opened);
    }

    fn execute(&mut self, world: &mut World, connection: Connection, call: RedisCall) {
        let Connection { node_index, group, boot, fence } = connection;
        let stands = self.fences.get(&group) == Some(&fence) || bugs::has(Bug::RedisNotFenced);
        if self.away || !stands {
            if self.is_current(world, connection) {
                self.reconnect(world, node_index, group);
            }
            return;
        }
        let answer = match call {
            RedisCall::Fetch { ticket, key, version, .. } => {
                let fails = world.strikes(REDIS_ERROR, world.swarm.hazards.redis_error_per_mille);
                let result = if fails { Err("BUSY".to_owned()) } else { Ok(self.fetch(group, &key, version)) };
                RedisAnswer::Fetched { ticket, key, result }
            }
            RedisCall::Store { key, value, .. } if self.full && value.value.is_some() => {
                RedisAnswer::Stored { key, version: value.version, result: Err(StoreRefusal::Full) }
            }
            RedisCall::Scan { ticket, cursor } => RedisAnswer::Scanned { ticket, result: Ok(self.scan(group, cursor)) },
            RedisCall::Expire { ticket, key, version } => {
                let entry = (group, key.clone());
                if self.values.get(&entry).is_some_and(|value| value.version == version) {
                    self.values.remove(&entry);
                    self.report_write(world, group, &key);
                }
                RedisAnswer::Expired { ticket, key, result: Ok(()) }
            }
            RedisCall::Store { key, value, .. } => {
                let version = value.version;
                self.foreign.remove(&(group, key.clone()));
                match value.value {
                    Some(_) => drop(self.values.insert((group, key.clone()), value)),
                    None => drop(self.values.remove(&(group, key.clone()))),
                }
                world.note(|| format!("redis {group} {key} is {version:?}, by n{node_index}"));
                self.report_write(world, group, &key);
                self.maybe_write_outside(world, &key);
                RedisAnswer::Stored { key, version, result: Ok(()) }
            }
        };
        if self.is_current(world, connection) {
            notify_replica(world, node_index, group, boot, fence.0, MainMemoryEvent::Said(answer));
        }
    }

    /// Reports a write to the replica that has the fence.
    fn report_write(&mut self, world: &mut World, group: GroupId, key: &str) {
        let Some(fence) = self.fences.get(&group).copied() else { return };
        let holder = self.connections.iter().find(|((_, of), its)| *of == group && **its == fence);
        if let Some(((node_index, _), _)) = holder {
            let node_index = *node_index;
            if world.strikes(NOTICE_DROPPED, world.swarm.hazards.redis_error_per_mille) {
                if !bugs::has(Bug::DroppedNoticeSwallowed) {
                    self.reconnect(world, node_index, group);
                }
                return;
            }
            let boot = world.nodes[node_index].boots;
            let said = MainMemoryEvent::Said(RedisAnswer::Outside(vec![key.to_owned()]));
            notify_replica(world, node_index, group, boot, fence.0, said);
        }
    }

    /// Loses a replica's connection and connects again.
    fn reconnect(&mut self, world: &mut World, node_index: NodeIndex, group: GroupId) {
        let Some((term, _)) = self.connections.get(&(node_index, group)).copied() else { return };
        let boot = world.nodes[node_index].boots;
        notify_replica(world, node_index, group, boot, term, MainMemoryEvent::Lost);
        self.connect(world, node_index, group, boot, term, RECONNECT_US);
    }
}
