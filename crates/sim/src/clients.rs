//! Requests and answers between clients and nodes, read hits, and what clients do next.

use trine_protocol::cache::{Got, Source};
use trine_protocol::lock::AcquireInLine;
use trine_protocol::{Command, Error, ErrorCode, Request, Response};

use super::checker::{Check, Operation, Verdict, work_queue};
use super::cluster::{CLIENT_US, Cluster, Event, Phase, debug_short};
use super::flights::{Sending, Step};
use super::hazards::LATE_TASK;
use super::network::NodeIndex;
use trine_core::cache::Found;
use trine_core::ids::GroupId;
use trine_core::ledger::{Identity, Payer, Terms};
use trine_core::level;
use trine_core::node::effect::{Input, RequestId};

/// How long a client waits beyond the deadline: a tick, the clock drift, and the way back.
const PATIENCE_US: u64 = 300_000;
/// The longest time that an answer waits for its task in the client. It fits into the client's patience.
const LATE_TASK_US_MAX: u64 = 200_000;

impl Cluster {
    pub(crate) fn request(&mut self, boot: u64, sending: Sending) -> Check {
        let Sending { id, node_index, group, .. } = sending;
        self.record(&[5, node_index as u64, id.0], || {
            format!("client → n{node_index} {group} r{} {}", id.0, debug_short(&sending.request))
        });
        let node = &mut self.nodes[node_index];
        node.unanswered.insert(id);
        let pauses = node.machine_pauses;
        if let Request::Get(get) = &sending.request
            && let Some(found) = node.lines.get(&group).and_then(|lines| lines.find(&get.key))
        {
            // The reader's task may be interrupted between finding the line and reading the clock.
            if self.random.chance(200) {
                let delay_us = self.random.between(10, 1_500_000) >> self.random.below(12);
                let halted_until_us = self.schedule.now_us() + delay_us;
                node.disturbed_us = node.disturbed_us.max(halted_until_us);
                self.schedule.at(halted_until_us, Event::Reader { boot, pauses, sending, found });
                return Ok(());
            }
            return self.reader(pauses, sending, &found);
        }
        self.miss(sending)
    }

    /// A reader that has found a line now reads the clock, and serves the line if it is still valid.
    pub(crate) fn reader(&mut self, pauses: u64, sending: Sending, found: &Found) -> Check {
        let node = &mut self.nodes[sending.node_index];
        let valid = found.is_valid_at(node.clock.at(self.schedule.now_us()).mono_us);
        if !valid || node.machine_pauses != pauses {
            return self.miss(sending);
        }
        let state = found.line.state;
        let value = found.line.value.clone();
        let version = value.version;
        let content_type = value.content_type;
        let got = Got { value: value.value, version, state, source: Source::LocalCache, content_type };
        node.unanswered.remove(&sending.id);
        self.counts.read_hits += 1;
        let node_index = sending.node_index as u64;
        let id = sending.id;
        self.record(&[6, node_index, id.0], || format!("n{node_index} hit r{} {}", id.0, debug_short(&got)));
        let delay_us = self.random.between(CLIENT_US.0, CLIENT_US.1);
        self.schedule.after(delay_us, Event::Reply { id, result: Ok(Response::Get(got)) });
        Ok(())
    }

    /// Sends a replica's answer to its client.
    pub(crate) fn answer_client(&mut self, id: RequestId, result: Result<Response, Error>) {
        let result = match self.unwrap_write(id, result) {
            Ok(Response::AcquireInLine(granted)) => Ok(Response::Acquire(granted)),
            Ok(Response::SendJob(sent)) => Ok(Response::Submit(sent.job)),
            other => other,
        };
        if self.is_undelivered(id, &result) {
            return;
        }
        let mut delay_us = self.random.between(CLIENT_US.0, CLIENT_US.1);
        if self.strikes(LATE_TASK, self.swarm.hazards.late_task_per_mille) {
            delay_us += self.hazard_random.below(LATE_TASK_US_MAX);
        }
        self.schedule.after(delay_us, Event::Reply { id, result });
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
        let node = &mut self.nodes[node_index];
        node.unanswered.insert(id);
        let deadline_us = node.clock.at(self.schedule.now_us()).mono_us + within_us;
        self.handle(
            node_index,
            group,
            Input::Request { id, session: None, deadline_us, payer: Payer::default(), request: Box::new(request) },
        )
    }

    fn miss(&mut self, sending: Sending) -> Check {
        self.schedule_hang_up(&sending);
        let Sending { id, number, node_index, group, session, request } = self.with_write_options(sending);
        let queue = match &request {
            Request::Enqueue(enqueue) if !work_queue::is_named(&request) => Some(&enqueue.queue),
            Request::EnqueueBatch(batch) if batch.queue.starts_with('q') => Some(&batch.queue),
            _ => None,
        };
        if let Some(queue) = queue {
            let boot = self.nodes[node_index].boots;
            let queue = (group, queue.clone());
            self.services.order.handed(node_index, boot, session.is_some(), number, queue);
        }
        let request = if session.is_none() { self.keeping_its_position(node_index, group, request) } else { request };
        let deadline_us = self.nodes[node_index].clock.at(self.schedule.now_us()).mono_us + self.swarm.deadline_us;
        self.handle(
            node_index,
            group,
            Input::Request { id, session, deadline_us, payer: self.payer(), request: Box::new(request) },
        )
    }

    /// Adds the seed's `keep_ms` to an acquire, as the REST API does. [`Self::answer_client`] unwraps the answer, so the
    /// checkers hold it to the rules of any other acquire.
    fn keeping_its_position(&self, node_index: NodeIndex, group: GroupId, request: Request) -> Request {
        let keep_ms = self.swarm.hazards.keep_ms;
        let replica = self.nodes[node_index].replicas.get(&group);
        let has_level = replica.is_some_and(|replica| replica.roster().level() >= level::CONFIRMED_WAITS);
        match request {
            Request::Acquire(acquire) if keep_ms > 0 && has_level => AcquireInLine::new(acquire, keep_ms).into(),
            other => other,
        }
    }

    /// Whether a client sends this operation as a `SendJob`. It does so with about half of its `Submit`s, once its node
    /// knows that the cluster has the feature level. [`Self::answer_client`] unwraps the answer, so the checkers see a
    /// `Submit`.
    fn uses_send_job(&self, operation: &Operation) -> bool {
        let is_of_audit = operation.client >= self.workload.clients();
        if is_of_audit || operation.request.command() != Command::Submit || !operation.number.is_multiple_of(2) {
            return false;
        }
        let node = &self.nodes[self.workload.node_index(operation.client)];
        let replica = node.replicas.get(&operation.group);
        replica.is_some_and(|replica| replica.roster().level() >= Command::SendJob.level())
    }

    /// In every third seed the clients have an identity, so that the ledgers count. It has no quotas.
    fn payer(&self) -> Payer {
        let terms = || Terms { identity: Identity::named("team"), administers: true, ..Terms::default() };
        if self.seed.is_multiple_of(3) { terms().into() } else { Payer::default() }
    }

    /// Sends an operation to the node that its client is connected to.
    pub(crate) fn send(&mut self, number: u64) {
        let client = self.flights.client_of(number);
        let node_index = match &self.audit {
            Some(audit) if client >= self.workload.clients() => audit.node_index(client - self.workload.clients()),
            _ => self.workload.node_index(client),
        };
        let sending = self.flights.send(self.schedule.now_us(), number, node_index);
        let id = sending.id;
        let sent_us = self.schedule.now_us();
        if let Request::GetCopy(get) = &sending.request {
            self.near.sent(sent_us, client, node_index, id, get);
        }
        if !self.nodes[node_index].is_up() {
            let refused = Error::new(ErrorCode::NotReady, "connection refused");
            self.schedule.after(1_000, Event::Reply { id, result: Err(refused) });
            return;
        }
        let boot = self.nodes[node_index].boots;
        let delay_us = self.random.between(CLIENT_US.0, CLIENT_US.1);
        self.schedule.after(delay_us, Event::Request { boot, sending });
        self.schedule.after(self.swarm.deadline_us + PATIENCE_US, Event::GiveUp { id, sent_us });
    }

    /// A client, or a task of the audit, begins its next operation.
    pub(crate) fn wake(&mut self, client: usize) {
        let now_us = self.schedule.now_us();
        let mut planned = match client.checked_sub(self.workload.clients()) {
            None if self.phase == Phase::Faulty => {
                self.next_shared_request().unwrap_or_else(|| self.next_request(now_us, client))
            }
            None => return,
            Some(task) => match self.next_question(task) {
                Some(planned) => planned,
                None => return,
            },
        };
        let hangs_up = self.plans_hang_up(&mut planned);
        let request = self.near_request(client, planned.request);
        let operation = self.flights.begin(now_us, client, planned.group, request, planned.session);
        self.note(|| format!("c{client} begins o{} {}", operation.number, debug_short(&operation.request)));
        self.services.sent(&operation);
        if self.uses_send_job(&operation) {
            self.flights.use_send_job(operation.number);
        }
        self.hang_ups.planned.extend(hangs_up.then_some(operation.number));
        if let Request::GetCopy(get) = &operation.request
            && let Some(copy) = self.near.read(now_us, client, &get.key)
        {
            let id = self.flights.send(now_us, operation.number, self.workload.node_index(client)).id;
            return self.schedule.after(0, Event::Reply { id, result: Ok(Response::GetCopy(copy)) });
        }
        self.send(operation.number);
    }

    /// A client stops waiting. If the node could run all the time, it should have answered.
    pub(crate) fn give_up(&mut self, id: RequestId, sent_us: u64) -> Check {
        let Some(node_index) = self.flights.node_index(id) else { return Ok(()) };
        let node = &self.nodes[node_index];
        let free = node.is_up() && node.paused.is_none() && node.starved.is_empty() && node.disturbed_us < sent_us;
        if free {
            return Err(format!("node {node_index} has not answered {id:?} by its deadline"));
        }
        self.close(id);
        let unknown = Error::new(ErrorCode::OutcomeUnknown, "the connection is gone");
        self.replied(id, Err(unknown))
    }

    /// An answer arrives at its client.
    pub(crate) fn replied(&mut self, id: RequestId, result: Result<Response, Error>) -> Check {
        if let Some(checked) = self.offers.replied(id, &result) {
            return checked;
        }
        if self.caller_replied(id, &result) || self.near_replied(id, &result) {
            return Ok(());
        }
        let Some(client) = self.flights.client(id) else { return Ok(()) };
        self.near.answered(client, id, result.as_ref().ok());
        let code = result.as_ref().err().map(|error| error.code);
        self.record(&[7, id.0, code.map_or(0, |code| u64::from(u16::from(code)))], || {
            format!("c{client} r{} gets {}", id.0, debug_short(&result))
        });
        let auditing = client >= self.workload.clients();
        let silent = matches!(code, Some(ErrorCode::OutcomeUnknown | ErrorCode::NotReady | ErrorCode::ShuttingDown));
        if !auditing && code.is_some() && (silent || self.random.chance(200)) {
            self.workload.switch_node(&mut self.random, client);
        }
        match self.flights.answered(self.schedule.now_us(), id, result) {
            Step::Ignored => Ok(()),
            Step::Resend(number) => {
                let delay_us = self.random.between(1_000, 200_000);
                self.schedule.after(delay_us, Event::Resend { number });
                Ok(())
            }
            Step::Ended(operation, verdict, session) => {
                let now_us = self.schedule.now_us();
                self.count(&verdict);
                self.services.ended(now_us, &operation, &verdict)?;
                self.outsider.ended(&operation, &verdict)?;
                for (group, key) in self.services.cache.take_risen() {
                    self.check_key(group, &key)?;
                }
                if let Some(runners) = &mut self.workload.runners {
                    runners.ended(now_us, &operation, &verdict, &self.services.jobs);
                }
                self.workload.shop.iter_mut().for_each(|shop| shop.ended(&operation, &verdict));
                if auditing {
                    return self.audited(client, &operation, &verdict);
                }
                self.workload.ended(&operation, &verdict, session);
                let think_us = self.random.below(self.swarm.think_us_max.max(1)) + self.idle_us();
                self.schedule.after(think_us, Event::Wake { client });
                Ok(())
            }
        }
    }

    fn count(&mut self, verdict: &Verdict) {
        match verdict {
            Verdict::Answered(_) => self.counts.answered += 1,
            Verdict::NotExecuted(code) => *self.counts.failed.entry(code.name()).or_default() += 1,
            Verdict::Unknown => *self.counts.failed.entry("unknown").or_default() += 1,
        }
    }
}
