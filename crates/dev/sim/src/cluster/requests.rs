//! Requests that arrive at a node. A read may hit the node's cache lines, and all others go to a replica.

use trine_cache::Found;
use trine_primitives::ids::GroupId;
use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::cache::{Got, Source};
use trine_protocol::lock::AcquireInLine;
use trine_protocol::{Request, Response};
use trine_replica::effect::{Input, RequestId};

use super::Cluster;
use crate::checker::{Check, work_queue};
use crate::clients::flights::Sending;
use crate::event::Event;
use crate::workload::transfers;
use crate::world::network::NodeIndex;
use crate::world::trace::debug_short;
use crate::world::{CLIENT_US, World};

/// The operator's requests are numbered from here, far above those of clients.
const FIRST_REQUEST: u64 = 1 << 60;

impl Cluster {
    pub(crate) fn request(&mut self, boot: u64, sending: Sending) -> Check {
        let Sending { id, node_index, group, .. } = sending;
        self.world.record(&[5, node_index as u64, id.0], || {
            format!("client → n{node_index} {group} r{} {}", id.0, debug_short(&sending.request))
        });
        let node = &mut self.world.nodes[node_index];
        node.unanswered.insert(id);
        let pauses = node.machine_pauses;
        if let Request::Get(get) = &sending.request
            && let Some(found) = node.lines.get(&group).and_then(|lines| lines.find(&get.key))
        {
            // The reader's task may be interrupted between finding the line and reading the clock.
            if self.world.random.chance(200) {
                let delay_us = self.world.random.between(10, 1_500_000) >> self.world.random.below(12);
                let halted_until_us = self.world.schedule.now_us() + delay_us;
                node.disturbed_us = node.disturbed_us.max(halted_until_us);
                self.world.schedule.at(halted_until_us, Event::Reader { boot, pauses, sending, found });
                return Ok(());
            }
            return self.finish_read(pauses, sending, &found);
        }
        self.pass_to_replica(sending)
    }

    /// A reader that has found a line now reads the clock, and serves the line if it is still valid.
    pub(crate) fn finish_read(&mut self, pauses: u64, sending: Sending, found: &Found) -> Check {
        let node = &mut self.world.nodes[sending.node_index];
        let valid = found.is_valid_at(node.clock.at(self.world.schedule.now_us()).mono_us);
        if !valid || node.machine_pauses != pauses {
            return self.pass_to_replica(sending);
        }
        let state = found.line.state;
        let value = found.line.value.clone();
        let version = value.version;
        let content_type = value.content_type;
        let got = Got { value: value.value, version, state, source: Source::LocalCache, content_type };
        node.unanswered.remove(&sending.id);
        self.world.counts.read_hits += 1;
        let node_index = sending.node_index as u64;
        let id = sending.id;
        self.world.record(&[6, node_index, id.0], || format!("n{node_index} hit r{} {}", id.0, debug_short(&got)));
        let delay_us = self.world.random.between(CLIENT_US.0, CLIENT_US.1);
        self.world.schedule.after(delay_us, Event::Reply { id, result: Ok(Response::Get(got)) });
        Ok(())
    }

    fn pass_to_replica(&mut self, sending: Sending) -> Check {
        let world = &mut self.world;
        self.clients.hang_ups.schedule(world, &self.clients.flights, &sending);
        let Sending { id, number, node_index, group, session, request } =
            self.clients.wrapped_writes.wrap(world, sending);
        // Messages that reach a node in one order must enter their queue in that order.
        let queue = match &request {
            Request::Enqueue(enqueue) if !work_queue::is_named(&request) => Some(&enqueue.queue),
            Request::EnqueueBatch(batch) if batch.queue.starts_with('q') => Some(&batch.queue),
            _ => None,
        };
        if let Some(queue) = queue {
            let boot = world.nodes[node_index].boots;
            let queue = (group, queue.clone());
            self.checkers.services.order.handed(node_index, boot, session.is_some(), number, queue);
        }
        let request = if session.is_none() { keeping_its_position(world, request) } else { request };
        let deadline_us = world.now_at(node_index).mono_us + world.swarm.deadline_us;
        self.handle(
            node_index,
            group,
            Input::Request {
                id,
                connection: 0,
                session,
                deadline_us,
                payer: payer(&self.world, &request),
                request: Box::new(request),
            },
        )
    }

    /// Gives a replica a request of no client's operation: it has no session and no payer.
    pub(crate) fn ask(
        &mut self,
        node_index: NodeIndex,
        group: GroupId,
        id: RequestId,
        request: Request,
        within_us: u64,
    ) -> Check {
        self.ask_on(node_index, 0, group, id, request, within_us)
    }

    /// The same on a connection that the other clients, who share connection 0, do not use.
    pub(crate) fn ask_on(
        &mut self,
        node_index: NodeIndex,
        connection: u64,
        group: GroupId,
        id: RequestId,
        request: Request,
        within_us: u64,
    ) -> Check {
        let node = &mut self.world.nodes[node_index];
        node.unanswered.insert(id);
        let deadline_us = node.clock.at(self.world.schedule.now_us()).mono_us + within_us;
        self.handle(
            node_index,
            group,
            Input::Request {
                id,
                connection,
                session: None,
                deadline_us,
                payer: Payer::default(),
                request: Box::new(request),
            },
        )
    }

    /// Sends a request to a random node. Nobody waits for the answer.
    pub(crate) fn ask_any_node(&mut self, group: GroupId, request: Request) -> Check {
        let world = &mut self.world;
        let up: Vec<NodeIndex> = (0..world.nodes.len()).filter(|node_index| world.nodes[*node_index].is_up()).collect();
        if up.is_empty() {
            return Ok(());
        }
        let node_index = *world.random.pick(&up);
        world.note(|| format!("operator → n{node_index}: {request:?}"));
        self.operator_requests += 1;
        let id = RequestId(FIRST_REQUEST + self.operator_requests);
        self.ask(node_index, group, id, request, 1_000_000)
    }
}

/// Adds the seed's `keep_ms` to an acquire, as the REST API does. `Clients::answer` unwraps the answer, so the
/// checkers hold it to the rules of any other acquire.
fn keeping_its_position(world: &World, request: Request) -> Request {
    let keep_ms = world.swarm.hazards.keep_ms;
    match request {
        Request::Acquire(acquire) if keep_ms > 0 => AcquireInLine::new(acquire, keep_ms).into(),
        other => other,
    }
}

/// In every third seed the clients have an identity, so that the ledgers count. Only that of the workload of transfers
/// has a quota, because the other checkers have to explain each refusal.
fn payer(world: &World, request: &Request) -> Payer {
    if !world.seed.is_multiple_of(3) {
        return Payer::default();
    }
    let mut terms = Terms { identity: Identity::named("team"), administers: true, ..Terms::default() };
    let is_of_transfers = transfers::is_named(request) || matches!(request, Request::ApplyTransfer(_));
    if world.swarm.transfers && is_of_transfers {
        terms.identity = Identity::named("shop");
        terms.shares.push((Table::Messages as u8, transfers::quota(world.seed)));
    }
    terms.into()
}
