//! How clients send operations, wait for answers and give up. `workload` decides what they ask.
//!
//! ```text
//!   wake ──▶ send ──▶ (the node) ──▶ answer ──▶ replied ──▶ verdict to the checkers ──▶ wake
//!             ▲                                    │ also after give_up and hang_up
//!             └────────── in a session ────────────┘
//! ```
//!
//! The tasks of the audit are clients too. Their numbers follow those of the workload's clients.

mod audit;
pub(crate) mod flights;
mod hang_ups;
pub(crate) mod near;
pub(crate) mod offers;
pub(crate) mod write_modes;

use trine_protocol::cache::GetCopy;
use trine_protocol::cluster::OpenSession;
use trine_protocol::{Command, Error, ErrorCode, Request, Response};
use trine_replica::effect::RequestId;

use crate::checker::{Check, Checkers, Operation, Verdict};
use crate::event::Event;
use crate::faults::long;
use crate::redis::Redis;
use crate::swarm::hazards::LATE_TASK;
use crate::workload::{PlannedRequest, Workload, keys};
use crate::world::network::NodeIndex;
use crate::world::trace::debug_short;
use crate::world::{CLIENT_US, Phase, World};
use audit::Audit;
use flights::{Flights, Step};
use hang_ups::HangUps;
use near::NearCaches;
use offers::Offers;
use write_modes::Wrapped;

/// How long a client waits beyond the deadline: a tick, the clock drift, and the way back.
const PATIENCE_US: u64 = 300_000;
/// The longest time that an answer waits for its task in the client. It fits into the client's patience.
const LATE_TASK_US_MAX: u64 = 200_000;

pub(crate) struct Clients {
    pub(crate) workload: Workload,
    pub(crate) audit: Option<Audit>,
    pub(crate) flights: Flights,
    pub(crate) near: NearCaches,
    pub(crate) hang_ups: HangUps,
    pub(crate) offers: Offers,
    pub(crate) wrapped_writes: Wrapped,
}

impl Clients {
    pub(crate) fn new(world: &mut World) -> Self {
        Self {
            workload: Workload::new(&world.swarm, &mut world.random),
            audit: None,
            flights: Flights::default(),
            near: NearCaches::new(world.seed, world.swarm.clients),
            hang_ups: HangUps::default(),
            offers: Offers::default(),
            wrapped_writes: Wrapped::default(),
        }
    }

    /// Schedules the first operations of all clients.
    pub(crate) fn schedule(&self, world: &mut World) {
        for client in 0..self.workload.clients() {
            for _ in 0..world.swarm.requests_per_client {
                let at_us = world.random.below(world.swarm.think_us_max.max(1));
                world.schedule.at(at_us, Event::Wake { client });
            }
        }
    }

    /// A client, or a task of the audit, begins its next operation.
    pub(crate) fn wake(&mut self, world: &mut World, checkers: &mut Checkers, redis: &mut Redis, client: usize) {
        let now_us = world.now_us();
        let mut planned = match client.checked_sub(self.workload.clients()) {
            None if world.phase == Phase::Faulty => self.next_request(world, checkers, redis, client),
            None => return,
            Some(task) => match self.next_question(world, checkers, task) {
                Some(planned) => planned,
                None => return,
            },
        };
        let hangs_up = hang_ups::plan(world, &mut planned);
        let request = self.near_request(world, client, planned.request);
        let operation = self.flights.begin(now_us, client, planned.group, request, planned.session);
        world.note(|| format!("c{client} begins o{} {}", operation.number, debug_short(&operation.request)));
        checkers.services.sent(&operation);
        if self.uses_send_job(&operation) {
            self.flights.use_send_job(operation.number);
        }
        self.hang_ups.planned.extend(hangs_up.then_some(operation.number));
        // A hit in the client-side cache reaches no node.
        if let Request::GetCopy(get) = &operation.request
            && let Some(copy) = self.near.read(now_us, client, &get.key)
        {
            let id = self.flights.send(now_us, operation.number, self.workload.node_index(client)).id;
            return world.schedule.after(0, Event::Reply { id, result: Ok(Response::GetCopy(copy)) });
        }
        self.send(world, operation.number);
    }

    /// The client's next request. It takes an offer where it can, instead of opening a session.
    fn next_request(
        &mut self,
        world: &mut World,
        checkers: &Checkers,
        redis: &mut Redis,
        client: usize,
    ) -> PlannedRequest {
        keys::maybe_change_room(world);
        if let Some(planned) = redis.next_shared_request(world).or_else(|| keys::next_window_request(world)) {
            return planned;
        }
        let now_us = world.now_us();
        loop {
            let planned = self.workload.next(&mut world.random, now_us, client, &checkers.services.jobs);
            let takes_offer =
                client % 2 == 1 && matches!(planned.request, Request::OpenSession(OpenSession { timeout_ms: 0, .. }));
            if takes_offer
                && let Some(offer) = self.offers.offer_of(world, self.workload.node_index(client), planned.group)
            {
                self.workload.take_offer(client, offer);
            } else {
                return planned;
            }
        }
    }

    /// Turns a plain read into one that fills the client-side cache, if the client has one. About a quarter of the
    /// reads stay plain.
    fn near_request(&mut self, world: &World, client: usize, request: Request) -> Request {
        let Request::Get(get) = request else { return request };
        if client >= self.workload.clients() || world.now_us() % 4 == 0 {
            return get.into();
        }
        match self.near.number(client, self.workload.node_index(client)) {
            Some(copies) => GetCopy { key: get.key, copies }.into(),
            None => get.into(),
        }
    }

    /// Whether a client sends this operation as a `SendJob`. It does so with about half of its `Submit`s.
    /// `Clients::answer` unwraps the answer, so the checkers see a `Submit`.
    fn uses_send_job(&self, operation: &Operation) -> bool {
        let is_of_audit = operation.client >= self.workload.clients();
        !is_of_audit && operation.request.command() == Command::Submit && operation.number.is_multiple_of(2)
    }

    /// Sends an operation to the node that its client is connected to.
    pub(crate) fn send(&mut self, world: &mut World, number: u64) {
        let client = self.flights.client_of(number);
        let node_index = match &self.audit {
            Some(audit) if client >= self.workload.clients() => audit.node_index(client - self.workload.clients()),
            _ => self.workload.node_index(client),
        };
        let sending = self.flights.send(world.now_us(), number, node_index);
        let id = sending.id;
        let sent_us = world.now_us();
        if let Request::GetCopy(get) = &sending.request {
            self.near.sent(sent_us, client, node_index, id, get);
        }
        if !world.nodes[node_index].is_up() {
            let refused = Error::new(ErrorCode::NotReady, "connection refused");
            world.schedule.after(1_000, Event::Reply { id, result: Err(refused) });
            return;
        }
        let boot = world.nodes[node_index].boots;
        let delay_us = world.random.between(CLIENT_US.0, CLIENT_US.1);
        world.schedule.after(delay_us, Event::Request { boot, sending });
        world.schedule.after(world.swarm.deadline_us + PATIENCE_US, Event::GiveUp { id, sent_us });
    }

    /// Sends a replica's answer to its client.
    pub(crate) fn answer(&mut self, world: &mut World, id: RequestId, result: Result<Response, Error>) {
        let result = match self.wrapped_writes.unwrap_answer(id, result) {
            Ok(Response::AcquireInLine(granted)) => Ok(Response::Acquire(granted)),
            Ok(Response::SendJob(sent)) => Ok(Response::Submit(sent.job)),
            other => other,
        };
        if self.hang_ups.is_undelivered(world, id, &result) {
            return;
        }
        let mut delay_us = world.random.between(CLIENT_US.0, CLIENT_US.1);
        if world.strikes(LATE_TASK, world.swarm.hazards.late_task_per_mille) {
            delay_us += world.hazard_random.below(LATE_TASK_US_MAX);
        }
        world.schedule.after(delay_us, Event::Reply { id, result });
    }

    /// An answer arrives at its client.
    pub(crate) fn replied(
        &mut self,
        world: &mut World,
        checkers: &mut Checkers,
        redis: &Redis,
        id: RequestId,
        result: Result<Response, Error>,
    ) -> Check {
        if let Some(checked) = self.offers.replied(id, &result) {
            return checked;
        }
        if self.near.replied(world, id, &result) {
            return Ok(());
        }
        let Some(client) = self.flights.client(id) else { return Ok(()) };
        self.near.answered(client, id, result.as_ref().ok());
        let code = result.as_ref().err().map(|error| error.code);
        world.record(&[7, id.0, code.map_or(0, |code| u64::from(u16::from(code)))], || {
            format!("c{client} r{} gets {}", id.0, debug_short(&result))
        });
        let auditing = client >= self.workload.clients();
        let silent = matches!(code, Some(ErrorCode::OutcomeUnknown | ErrorCode::NotReady | ErrorCode::ShuttingDown));
        if !auditing && code.is_some() && (silent || world.random.chance(200)) {
            self.workload.switch_node(&mut world.random, client);
        }
        match self.flights.answered(world.now_us(), id, result) {
            Step::Ignored => Ok(()),
            Step::Resend(number) => {
                let delay_us = world.random.between(1_000, 200_000);
                world.schedule.after(delay_us, Event::Resend { number });
                Ok(())
            }
            Step::Ended(operation, verdict, session) => {
                let now_us = world.now_us();
                count(world, &verdict);
                checkers.ended(world, &self.near, &operation, &verdict)?;
                if let Some(runners) = &mut self.workload.runners {
                    runners.ended(now_us, &operation, &verdict, &checkers.services.jobs);
                }
                self.workload.shop.iter_mut().for_each(|shop| shop.ended(&operation, &verdict));
                self.workload.readers.iter_mut().for_each(|readers| readers.ended(&operation, &verdict));
                if auditing {
                    return self.audited(world, checkers, redis, client, &operation, &verdict);
                }
                self.workload.ended(&operation, &verdict, session);
                let think_us = world.random.below(world.swarm.think_us_max.max(1)) + long::idle_us(world);
                world.schedule.after(think_us, Event::Wake { client });
                Ok(())
            }
        }
    }

    /// A client stops waiting. If the node could run all the time, it should have answered.
    pub(crate) fn give_up(
        &mut self,
        world: &mut World,
        checkers: &mut Checkers,
        redis: &Redis,
        id: RequestId,
        sent_us: u64,
    ) -> Check {
        let Some(node_index) = self.flights.node_index(id) else { return Ok(()) };
        let node = &world.nodes[node_index];
        let could_run = world.runs(node_index) && node.starved.is_empty() && node.disturbed_us < sent_us;
        if could_run {
            return Err(format!("node {node_index} has not answered {id:?} by its deadline"));
        }
        self.hang_ups.close(world, id);
        let unknown = Error::new(ErrorCode::OutcomeUnknown, "the connection is gone");
        self.replied(world, checkers, redis, id, Err(unknown))
    }

    /// The connection of a request ends.
    pub(crate) fn hang_up(
        &mut self,
        world: &mut World,
        checkers: &mut Checkers,
        redis: &Redis,
        id: RequestId,
    ) -> Check {
        if self.flights.client(id).is_none() {
            return Ok(());
        }
        self.hang_ups.tell_gone(world, id);
        if world.hazard_random.chance(500) {
            self.flights.send_no_more(id);
        }
        self.replied(world, checkers, redis, id, Err(Error::new(ErrorCode::OutcomeUnknown, "the client has hung up")))
    }

    /// The clients of a node notice that its process has ended.
    pub(crate) fn node_stopped(&mut self, world: &mut World, node_index: NodeIndex) {
        self.near.node_stopped(world, node_index);
        for id in self.flights.waiting_for(node_index) {
            world.schedule.after(1_000, Event::GiveUp { id, sent_us: world.now_us() });
        }
    }
}

fn count(world: &mut World, verdict: &Verdict) {
    match verdict {
        Verdict::Answered(_) => world.counts.answered += 1,
        Verdict::NotExecuted(code) => *world.counts.failed.entry(code.name()).or_default() += 1,
        Verdict::Unknown => *world.counts.failed.entry("unknown").or_default() += 1,
    }
}
