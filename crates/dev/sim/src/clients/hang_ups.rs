//! Clients that hang up at any step of a request: as it arrives, while it waits, or with the answer on its way.
//!
//! The node is told as the server tells it: with [`Input::Gone`], and with [`Input::Undelivered`] if the answer has won
//! something. A client with a session then asks again, or abandons the operation.
//!
//! In a seed with a long fault, a client that gives up on a silent node hangs up as well.
//!
//! In a steady world, an acquire that will hang up asks for a lease of an hour. If its node does not take the grant
//! back, the audit cannot get the lock. Nobody releases a lock by force there, which would hide that.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::GroupId;
use trine_protocol::lock::Inspect;
use trine_protocol::{Error, Request, Response};
use trine_replica::claim::{Claim, follows_client};
use trine_replica::effect::{Input, RequestId};

use super::flights::{Flights, Sending};
use crate::event::Event;
use crate::swarm::hazards::HANG_UP;
use crate::workload::{PlannedRequest, rare};
use crate::world::World;
use crate::world::network::NodeIndex;

const HOUR_MS: u32 = 3_600_000;

/// The connections that are going to end.
#[derive(Debug, Default)]
pub(crate) struct HangUps {
    /// Operations that have not reached a replica yet.
    pub(crate) planned: BTreeSet<u64>,
    /// Requests that a replica has not answered yet.
    asked: BTreeMap<RequestId, Asked>,
    /// The same, of clients that hang up only if their node is silent.
    patient: BTreeMap<RequestId, Asked>,
}

#[derive(Clone, Debug)]
struct Asked {
    node_index: NodeIndex,
    boot: u64,
    group: GroupId,
    /// The replica hears of the end only if the request can win something.
    wins: bool,
    claim: Option<Claim>,
}

/// Decides whether the client hangs up during this operation.
pub(crate) fn plan(world: &mut World, planned: &mut PlannedRequest) -> bool {
    let hangs_up = world.strikes(HANG_UP, world.swarm.hazards.hang_up_per_mille);
    if !rare::is_named(&planned.request)
        && let Request::Acquire(acquire) = &mut planned.request
        && hangs_up
        && world.swarm.hazards.steady
        && planned.session.is_none()
        && acquire.reenter == 0
    {
        acquire.lease_ms = HOUR_MS;
    }
    if let Request::ForceRelease(force) = &planned.request
        && world.swarm.hazards.steady
    {
        planned.request = Inspect { lock: force.lock.clone() }.into();
    }
    hangs_up
}

impl HangUps {
    /// A request reaches its replica. If its client is to hang up, that is from microseconds to a second later.
    pub(crate) fn schedule(&mut self, world: &mut World, flights: &Flights, sending: &Sending) {
        let Sending { id, number, node_index, group, session, ref request } = *sending;
        let is_planned = self.planned.remove(&number);
        if !is_planned && world.swarm.hazards.long_fault.is_none() {
            return;
        }
        let claim = Claim::of(request, session);
        let wins = claim.is_some() || follows_client(request);
        let asked = Asked { node_index, boot: world.nodes[node_index].boots, group, wins, claim };
        let has_given_up = flights.client(id).is_none();
        if !is_planned {
            self.patient.insert(id, asked);
            if has_given_up {
                self.close(world, id);
            }
            return;
        }
        self.asked.insert(id, asked);
        // The random shift spreads the delays over all orders of magnitude.
        let delay_us = world.hazard_random.below(1_000_000) >> world.hazard_random.below(16);
        world.schedule.after(delay_us, Event::HangUp { id });
    }

    /// A client has given up on a silent node, and closes its connection.
    pub(crate) fn close(&mut self, world: &mut World, id: RequestId) {
        if let Some(asked) = self.patient.remove(&id) {
            self.asked.insert(id, asked);
            self.tell_gone(world, id);
        }
    }

    pub(crate) fn tell_gone(&self, world: &mut World, id: RequestId) {
        if let Some(&Asked { node_index, boot, group, wins: true, .. }) = self.asked.get(&id) {
            world.schedule.after(0, Event::Input { node_index, boot, group, input: Input::Gone { id } });
        }
    }

    /// Whether no client takes this answer. Its win then goes back to its replica.
    pub(crate) fn is_undelivered(
        &mut self,
        world: &mut World,
        id: RequestId,
        result: &Result<Response, Error>,
    ) -> bool {
        self.patient.remove(&id);
        let Some(Asked { node_index, boot, group, wins, claim }) = self.asked.remove(&id) else {
            return false;
        };
        if let (Ok(response), true) = (result, wins) {
            let input = claim.and_then(|claim| claim.won(response)).map_or(Input::Gone { id }, Input::Undelivered);
            world.schedule.after(0, Event::Input { node_index, boot, group, input });
        }
        world.schedule.after(0, Event::HangUp { id });
        true
    }
}
