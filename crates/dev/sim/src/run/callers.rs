//! Clients that only measure how long they wait, and that fail over like the real ones with default settings.
//!
//! A caller stays at its node until a request fails there or the node is silent, and then tries the next one. It knows
//! no leader, like a client of the REST API, which is the harder case.

use trine_primitives::ids::GroupId;
use trine_protocol::cache::{Get, Put};
use trine_protocol::limits::DEADLINE_MS_DEFAULT;
use trine_protocol::lock::Acquire;
use trine_protocol::queue::Enqueue;
use trine_protocol::{Error, Request, Response};
use trine_replica::effect::RequestId;

use crate::checker::{Check, UNCHECKED_PREFIX};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::faults::outages::Outage;
use crate::world::network::NodeIndex;
use crate::world::trace::debug_short;
use crate::world::{Phase, World};

/// When the callers begin. Every group has a leader by then.
pub(super) const BEGIN_US: u64 = 3_000_000;

/// The ids of their requests, which no other client reaches.
const REQUEST_IDS: std::ops::Range<u64> = 1 << 32..1 << 33;
/// The pause between two operations, and the longest one between two rounds of retries.
const PAUSE_US: u64 = 200_000;
/// The real clients give up on a node that answers no ping for this long.
const SILENCE_US: u64 = 1_200_000;
/// How often a waiting caller checks whether its node still runs.
const POLL_INTERVAL_US: u64 = 100_000;

/// A step of the caller with this number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallerEvent {
    Send(usize),
    /// It checks whether the node that has this request still runs.
    Poll(usize, RequestId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    Queue,
    Lock,
    Cache,
}

#[derive(Debug)]
struct Caller {
    service: Service,
    group: GroupId,
    node_index: NodeIndex,
    /// When the current operation began, or the next one will.
    began_us: u64,
    /// Failed attempts of the current operation.
    retries: usize,
    in_flight: Option<RequestId>,
    /// When its node last gave a sign of life.
    heard_us: u64,
    /// The node that was silent, which is not tried again.
    avoided: Option<NodeIndex>,
}

impl Caller {
    fn request(&self, number: usize, id: RequestId) -> Request {
        let name = |suffix: u64| format!("{UNCHECKED_PREFIX}{number}-{suffix}");
        match self.service {
            Service::Queue => Enqueue { queue: name(0), body: "job".into(), ..Enqueue::default() }.into(),
            Service::Lock => {
                Acquire { lock: name(id.0), client: name(0), lease_ms: 1_000, ..Acquire::default() }.into()
            }
            // A retry always writes. The key's owner may be the node that has failed, and a read would wait for that.
            Service::Cache if self.retries == 0 && id.0 % 2 == 0 => Get { key: name(0) }.into(),
            Service::Cache => Put { key: name(0), value: "value".into(), ..Put::default() }.into(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Callers {
    all: Vec<Caller>,
    requests: u64,
}

impl Callers {
    pub(super) fn check_pauses(&self, now_us: u64, pause_us_max: u64) -> Check {
        match self.all.iter().position(|caller| now_us > caller.began_us + pause_us_max) {
            Some(number) => {
                Err(format!("caller {number} is not served within {pause_us_max} us: {:?}", self.all[number]))
            }
            None => Ok(()),
        }
    }

    /// Adds a caller of each service at each node.
    pub(crate) fn add_all(&mut self, world: &mut World, began_us: u64, outage: Outage) {
        let services = match outage {
            // A write to the cache would take longer than a call's deadline.
            Outage::CrashAmongSlowDisks => &[Service::Queue, Service::Lock][..],
            _ => &[Service::Queue, Service::Lock, Service::Cache],
        };
        for node_index in 0..world.nodes.len() {
            for &service in services {
                let group = GroupId(world.random.below(world.swarm.groups.into()) as u32);
                let callers = &mut self.all;
                world.schedule.at(began_us, Event::Caller(CallerEvent::Send(callers.len())));
                callers.push(Caller {
                    service,
                    group,
                    node_index,
                    began_us,
                    retries: 0,
                    in_flight: None,
                    heard_us: 0,
                    avoided: None,
                });
            }
        }
    }

    pub(crate) fn handle(&mut self, cluster: &mut Cluster, event: CallerEvent) -> Check {
        match event {
            _ if cluster.world.phase != Phase::Faulty => {}
            CallerEvent::Send(number) => return self.send(cluster, number),
            CallerEvent::Poll(number, id) => self.poll(&mut cluster.world, number, id),
        }
        Ok(())
    }

    pub(crate) fn send(&mut self, cluster: &mut Cluster, number: usize) -> Check {
        let world = &mut cluster.world;
        self.requests += 1;
        let id = RequestId(REQUEST_IDS.start + self.requests);
        let caller = &mut self.all[number];
        (caller.in_flight, caller.heard_us) = (Some(id), world.now_us());
        let (node_index, group, request) = (caller.node_index, caller.group, caller.request(number, id));
        world.note(|| format!("caller {number} → n{node_index} {group} {}", debug_short(&request)));
        if !world.nodes[node_index].is_up() {
            self.fail_over(world, number);
            return Ok(());
        }
        world.schedule.after(POLL_INTERVAL_US, Event::Caller(CallerEvent::Poll(number, id)));
        cluster.ask(node_index, group, id, request, u64::from(DEADLINE_MS_DEFAULT) * 1_000)
    }

    fn poll(&mut self, world: &mut World, number: usize, id: RequestId) {
        let now_us = world.now_us();
        let caller = &mut self.all[number];
        let node = &world.nodes[caller.node_index];
        if caller.in_flight != Some(id) {
            return;
        }
        if !node.is_up() {
            return self.fail_over(world, number);
        }
        if node.paused.is_none() {
            caller.heard_us = now_us;
        } else if now_us >= caller.heard_us + SILENCE_US {
            caller.avoided = Some(caller.node_index);
            return self.fail_over(world, number);
        }
        world.schedule.after(POLL_INTERVAL_US, Event::Caller(CallerEvent::Poll(number, id)));
    }

    /// Takes an answer, and returns whether it was for a caller.
    pub(crate) fn replied(&mut self, world: &mut World, id: RequestId, result: &Result<Response, Error>) -> bool {
        if let Some(number) = self.all.iter().position(|caller| caller.in_flight == Some(id)) {
            world.note(|| format!("caller {number} gets {}", debug_short(result)));
            if result.is_ok() {
                let caller = &mut self.all[number];
                (caller.in_flight, caller.retries) = (None, 0);
                caller.began_us = world.now_us() + world.random.below(2 * PAUSE_US);
                world.schedule.at(caller.began_us, Event::Caller(CallerEvent::Send(number)));
            } else {
                self.fail_over(world, number);
            }
        }
        REQUEST_IDS.contains(&id.0)
    }

    fn fail_over(&mut self, world: &mut World, number: usize) {
        let nodes = world.nodes.len();
        let caller = &mut self.all[number];
        caller.in_flight = None;
        caller.retries += 1;
        caller.node_index = (caller.node_index + 1) % nodes;
        if caller.avoided == Some(caller.node_index) {
            caller.node_index = (caller.node_index + 1) % nodes;
        }
        let has_tried_all = caller.retries % nodes == 0;
        let pause_us = if has_tried_all { world.random.below(PAUSE_US) } else { 0 };
        world.schedule.after(pause_us, Event::Caller(CallerEvent::Send(number)));
    }
}
