//! A flood: senders at every node keep many seconds of work in flight, while the same connections renew a lock.
//!
//! The senders may be refused. The run fails if a lock is lost although its holder renews it, or if too few sends are
//! stored. `checker::availability` checks that no leader is replaced, and that other clients are served.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_protocol::limits::DEADLINE_MS_DEFAULT;
use trine_protocol::lock::{Acquire, Renew};
use trine_protocol::queue::Enqueue;
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::effect::RequestId;

use crate::checker::{Check, UNCHECKED_PREFIX};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::faults::outages::FLOODED_BYTES_PER_SECOND;
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};

/// The ids of its requests, which no other client reaches.
const REQUEST_IDS: std::ops::Range<u64> = 6 << 33..7 << 33;
const GROUP: GroupId = GroupId(0);
const CONNECTION: u64 = 1;
const BODY: [u8; 4_096] = [b'x'; 4_096];
/// The sends in flight at each node. Together they take a link about six seconds.
const SENDS_PER_NODE: usize = 250;
const LEASE_MS: u32 = 2_000;
const RENEW_AFTER_US: u64 = 500_000;

/// The next request of the connection to this node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FloodEvent {
    Send(NodeIndex),
    /// Acquires the lock, or renews it under this token.
    Hold(NodeIndex, Option<u64>),
}

#[derive(Debug, Default)]
pub(super) struct Flood {
    began_us: Option<u64>,
    in_flight: BTreeMap<RequestId, FloodEvent>,
    requests: u64,
    stored: u64,
}

impl Flood {
    pub(super) fn begin(&mut self, world: &mut World) {
        self.began_us = Some(world.now_us());
        for node_index in 0..world.nodes.len() {
            world.schedule.after(0, Event::Flood(FloodEvent::Hold(node_index, None)));
            for _ in 0..SENDS_PER_NODE {
                let delay_us = world.random.between(100_000, 200_000);
                world.schedule.after(delay_us, Event::Flood(FloodEvent::Send(node_index)));
            }
        }
    }

    pub(super) fn handle(&mut self, cluster: &mut Cluster, event: FloodEvent) -> Check {
        if cluster.world.phase != Phase::Faulty {
            return Ok(());
        }
        let (FloodEvent::Send(node_index) | FloodEvent::Hold(node_index, _)) = event;
        let name = format!("{UNCHECKED_PREFIX}flood-{node_index}");
        let request: Request = match event {
            FloodEvent::Send(_) => {
                Enqueue { queue: name, body: Bytes::from_static(&BODY), ..Enqueue::default() }.into()
            }
            FloodEvent::Hold(_, None) => Acquire::new(&name, "holder", LEASE_MS).into(),
            FloodEvent::Hold(_, Some(token)) => {
                Renew { lock: name, client: "holder".into(), token, lease_ms: LEASE_MS, ..Renew::default() }.into()
            }
        };
        self.requests += 1;
        let id = RequestId(REQUEST_IDS.start + self.requests);
        self.in_flight.insert(id, event);
        cluster.ask_on(node_index, CONNECTION, GROUP, id, request, u64::from(DEADLINE_MS_DEFAULT) * 1_000)
    }

    pub(super) fn has_sent(id: RequestId) -> bool {
        REQUEST_IDS.contains(&id.0)
    }

    pub(super) fn replied(&mut self, world: &mut World, id: RequestId, result: &Result<Response, Error>) -> Check {
        let event = self.in_flight.remove(&id).expect("each request is answered once");
        if world.phase != Phase::Faulty {
            return Ok(());
        }
        let (next, after_us) = match (event, result) {
            (FloodEvent::Send(_), Ok(_)) => {
                self.stored += 1;
                (event, 0)
            }
            (FloodEvent::Send(_), Err(error)) if error.code == ErrorCode::Overloaded => {
                (event, u64::from(error.retry_after_ms) * 1_000)
            }
            (FloodEvent::Hold(node_index, _), Ok(Response::Acquire(grant) | Response::Renew(grant))) => {
                (FloodEvent::Hold(node_index, Some(grant.token)), RENEW_AFTER_US)
            }
            (_, unexpected) => return Err(format!("in a flood, {event:?} got {unexpected:?}")),
        };
        world.schedule.after(after_us, Event::Flood(next));
        Ok(())
    }

    /// Checks at the end of a flood that the senders have had a fair part of a link.
    pub(super) fn check_goodput(&self, now_us: u64) -> Check {
        let Some(began_us) = self.began_us else { return Ok(()) };
        let capacity = FLOODED_BYTES_PER_SECOND * (now_us - began_us) / 1_000_000 / BODY.len() as u64;
        if self.stored < capacity / 2 {
            return Err(format!("a flood has stored {} messages, although a link carries {capacity}", self.stored));
        }
        Ok(())
    }
}
