//! The clients of the faulty phase: what they request, and what they learn from the answers.
//!
//! Each client is connected to one node at a time, and moves on if that node is silent. It behaves like a real client:
//! it acknowledges its deliveries (mostly; sometimes twice), renews and releases its locks, and reads and writes a few
//! hot keys.
//!
//! This file has the plain queues and the cache. The submodules have locks, holders, work queues, managed queues,
//! batches, moves, jobs and their progress, transfers, workflows, the data of jobs, and the runners that those need.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_protocol::cache::{Add, Delete, Filling, Get, GetOrFill, KeyWatched, OnlyIf, Put, Version, WriteBack};
use trine_protocol::cluster::{KeepAlive, OpenSession};
use trine_protocol::command::AnsweredBy;
use trine_protocol::handshake::offers::{OFFERED_SESSION_MS, SessionOffer};
use trine_protocol::queue::{Ack, AckWhich, Delivery, Dequeue, Enqueue, ShowQueue};
use trine_protocol::{ErrorCode, Request, Response};

mod batches;
mod holder;
mod job_data;
pub(crate) mod keys;
mod lock;
pub(crate) mod managed;
pub(crate) mod moves;
pub(crate) mod progress;
pub(crate) mod rare;
pub(crate) mod runners;
pub(crate) mod transfers;
pub(crate) mod workflows;

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_replica::effect::SessionRef;

use super::checker::jobs::JobsChecker;
use super::checker::{Operation, Verdict};
use super::swarm::Swarm;
use crate::faults::long::HOLDERS;
use crate::world::network::NodeIndex;

mod crashes;
pub(crate) mod jobs;
pub(crate) mod work_queue;

/// The most deliveries, locks and so on that a client remembers. It forgets the oldest, like a consumer that has died.
const IN_HAND_MAX: usize = 8;
/// A delay or a time to live that is longer than any run, even if the wall clocks jump.
const FAR_MS: u64 = 3_600_000;

/// A delivery that a client holds, with its group and its queue.
type InHand = (GroupId, String, Delivery);

/// A client's next request, with its group.
type Drawn = (GroupId, Request);

/// The next request of a client.
#[derive(Debug)]
pub(crate) struct PlannedRequest {
    pub(crate) group: GroupId,
    pub(crate) request: Request,
    pub(crate) session: Option<SessionRef>,
}

/// All clients.
#[derive(Debug)]
pub(crate) struct Workload {
    clients: Vec<Client>,
    swarm: Swarm,
    values: u64,
    /// The clients' view of managed queues, if the seed has any.
    managed: Option<managed::Known>,
    /// Their view of job queues, if the seed has any.
    jobs: Option<jobs::Known>,
    crashing_workers: bool,
    /// The same for moves.
    moves: Option<moves::Known>,
    /// The users of the queues whose progress is checked, if the seed has any.
    pub(crate) team: Option<progress::Team>,
    /// The users of the queues whose transfers are checked, if the seed has any.
    transfers: Option<transfers::Users>,
    /// The users of the queues whose jobs have steps, if the seed has any.
    pub(crate) shop: Option<workflows::Shop>,
    /// The readers of the data of those two kinds of jobs.
    pub(crate) readers: Option<job_data::Readers>,
    rare: rare::Known,
    pub(crate) runners: Option<runners::Runners>,
    /// The clients from this number on are holders.
    first_holder: usize,
    /// How many acquires they have sent.
    holds: u64,
}

#[derive(Debug, Default)]
struct Client {
    node_index: NodeIndex,
    /// None if the client uses no sessions.
    sessions: Option<BTreeMap<GroupId, OwnSession>>,
    deliveries: Vec<InHand>,
    locks: Vec<lock::Held>,
    /// Acquires that it no longer waits for, with an unknown outcome.
    unknown_acquires: Vec<lock::UnknownAcquire>,
    /// Deliveries from work queues.
    work: Vec<InHand>,
    /// Deliveries from managed queues.
    managed: Vec<InHand>,
    /// Deliveries from job queues.
    running: Vec<InHand>,
    /// The last version of each key that it saw.
    versions: BTreeMap<(GroupId, String), Version>,
    /// Keys that it may fill, with the tokens of the fill leases.
    fills: Vec<(GroupId, String, u64)>,
}

#[derive(Debug, Default)]
struct OwnSession {
    id: u64,
    next_sequence: u64,
    open: BTreeSet<u64>,
    /// [`SessionRef::opens`]. A client may send it with every command.
    opens: u64,
    timeout_ms: u32,
}

/// The name of a queue, lock or key of a group.
pub(crate) fn name(kind: char, group: GroupId, number: u64) -> String {
    format!("{kind}{}-{number}", group.0)
}

/// The queue of a request that the workloads of moves and of progress may send.
fn queue_of(request: &Request) -> Option<&str> {
    Some(match request {
        Request::EnqueueBatch(it) => &it.queue,
        Request::AckBatch(it) => &it.queue,
        Request::Retime(it) => &it.queue,
        Request::Amend(it) => &it.queue,
        Request::DeleteQueue(it) => &it.queue,
        Request::StartMove(it) => &it.queue,
        Request::CancelMove(it) => &it.queue,
        Request::ShowQueue(it) => &it.queue,
        Request::Peek(it) => &it.queue,
        Request::Ack(it) => &it.queue,
        Request::Nack(it) => &it.queue,
        Request::Snooze(it) => &it.queue,
        Request::GiveBack(it) => &it.queue,
        Request::Declare(it) => &it.queue,
        Request::Repartition(it) => &it.queue,
        other => &other.dequeue()?.queue,
    })
}

fn one_of(random: &mut Random, names: &[&str]) -> String {
    (*random.pick(names)).to_owned()
}

/// A number from `low` to `high` so many times out of 1,000, and otherwise 0.
pub(crate) fn sometimes(random: &mut Random, per_mille: u64, low: u64, high: u64) -> u64 {
    if random.chance(per_mille) { random.between(low, high) } else { 0 }
}

impl Workload {
    pub(crate) fn new(swarm: &Swarm, random: &mut Random) -> Self {
        let client = |number: usize| Client {
            node_index: number % swarm.nodes,
            sessions: swarm.sessions.then(BTreeMap::new),
            ..Client::default()
        };
        Self {
            clients: (0..swarm.clients).map(client).collect(),
            swarm: swarm.clone(),
            values: 0,
            managed: swarm.managed.then(managed::Known::default),
            jobs: swarm.jobs.then(jobs::Known::default),
            crashing_workers: swarm.crashing_workers,
            moves: swarm.moves.then(moves::Known::default),
            team: swarm.progress.then(|| progress::Team::new(random, swarm.groups)),
            transfers: swarm.transfers.then(transfers::Users::default),
            shop: swarm.workflows.then(|| workflows::Shop::new(swarm.large_values)),
            readers: (swarm.transfers || swarm.workflows).then(|| {
                job_data::Readers::new(if swarm.transfers { transfers::group_of } else { workflows::group_of })
            }),
            rare: rare::Known::default(),
            runners: runners::Runners::new(swarm),
            first_holder: swarm.clients - swarm.hazards.long_fault.map_or(0, |_| HOLDERS),
            holds: 0,
        }
    }

    pub(crate) fn clients(&self) -> usize {
        self.clients.len()
    }

    /// The node that a client is connected to.
    pub(crate) fn node_index(&self, client: usize) -> NodeIndex {
        self.clients[client].node_index
    }

    /// Connects the client to another node, because this one is silent.
    pub(crate) fn switch_node(&mut self, random: &mut Random, client: usize) {
        self.clients[client].node_index = random.below((self.swarm.nodes + self.swarm.spares) as u64) as usize;
    }

    pub(crate) fn take_offer(&mut self, client: usize, offer: SessionOffer) {
        let session = OwnSession {
            id: offer.session,
            opens: offer.opens,
            timeout_ms: OFFERED_SESSION_MS,
            ..OwnSession::default()
        };
        self.clients[client].sessions.get_or_insert_default().insert(GroupId(offer.group), session);
    }

    /// Draws the client's next request.
    pub(crate) fn next(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        seen: &JobsChecker,
    ) -> PlannedRequest {
        let group = GroupId(random.below(u64::from(self.swarm.groups)) as u32);
        if client >= self.first_holder {
            return self.next_holder_request(random, client, group);
        }
        if let Some(sessions) = &self.clients[client].sessions
            && !sessions.contains_key(&group)
        {
            let timeout_ms = if random.chance(500) { 0 } else { random.between(3_000, 20_000) as u32 };
            let request = OpenSession { group: group.0, timeout_ms }.into();
            return PlannedRequest { group, request, session: None };
        }
        if let Some((group, request)) = self.next_informed_request(random, now_us, client, seen) {
            return PlannedRequest { group, session: self.session(client, group, &request), request };
        }
        let [queue, lock, cache] = self.swarm.weights;
        let drawn = random.below(queue + lock + cache);
        let (group, request) = match drawn {
            _ if self.clients[client].sessions.is_some() && random.chance(20) => {
                (group, KeepAlive { group: group.0 }.into())
            }
            _ if self.moves.is_some() && random.chance(950) => self.next_move(random),
            _ if self.jobs.is_some() && random.chance(700) => self.next_job_request(random, now_us, client, group),
            _ if self.managed.is_some() && drawn < queue && random.chance(500) => {
                self.next_managed_queue_request(random, client, group)
            }
            _ if drawn < queue && random.chance(500) => self.next_work_queue_request(random, client, group),
            _ if drawn < queue => self.next_queue_request(random, client, group),
            _ if drawn < queue + lock => self.next_lock_request(random, client, group),
            _ if self.swarm.full_memory && random.chance(700) => self.next_filling_request(random, group),
            _ => self.next_cache_request(random, client, group),
        };
        let request = if self.swarm.batches { self.maybe_batch(random, client, group, request) } else { request };
        let request =
            if self.swarm.key_batches { self.maybe_write_keys(random, client, group, request) } else { request };
        let request =
            if self.swarm.hazards.watches { self.maybe_watch(random, client, group, request) } else { request };
        let session = self.session(client, group, &request);
        PlannedRequest { group, request, session }
    }

    /// Draws a request of the workloads that look at the committed state.
    fn next_informed_request(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        seen: &JobsChecker,
    ) -> Option<Drawn> {
        let runners = self.runners.as_mut()?;
        if random.chance(if self.swarm.moves { 400 } else { 700 })
            && let Some(drawn) = runners.next(random, now_us, client, seen)
        {
            return Some(drawn);
        }
        if random.chance(40) {
            return None;
        }
        if let Some((readers, model)) = self.readers.as_mut().zip(seen.job_data.as_ref())
            && random.chance(100)
            && let Some(drawn) = readers.next(random, model)
        {
            return Some(drawn);
        }
        if let Some(shop) = &mut self.shop {
            if random.chance(30) {
                return Some(self.rare.next(random, &self.swarm));
            }
            return shop.next(random, now_us, client, seen);
        }
        match &mut self.transfers {
            Some(users) => Some(users.next(random, seen)),
            None => Some(self.team.as_mut()?.next(random, now_us, client, seen.progress.as_ref()?)),
        }
    }

    /// The audit's next request: it reads the data of jobs, repairs the targets, and runs each move to its end. None if
    /// this client has nothing left to do.
    pub(crate) fn finish_moves(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        seen: &JobsChecker,
    ) -> Option<Drawn> {
        if seen.awaits_level() {
            // Any question keeps the audit's task alive.
            return Some((GroupId(0), ShowQueue { queue: transfers::SHARDS.into() }.into()));
        }
        if let Some((readers, model)) = self.readers.as_mut().zip(seen.job_data.as_ref())
            && let Some(drawn) = readers.finish(model)
        {
            return Some(drawn);
        }
        if let Some((shop, runners)) = self.shop.as_mut().zip(self.runners.as_mut()) {
            // The runner of an open call always has a request, so the workers need their turns.
            let of_runner = random.chance(500).then(|| runners.finish(now_us, client, seen)).flatten();
            return of_runner.or_else(|| shop.finish(random, now_us, client, seen));
        }
        let repair = match self.team.as_mut().zip(seen.progress.as_ref()) {
            Some((team, progress)) => team.finish(now_us, client, progress),
            // A cluster that has lost a node early may never reach the feature level for a repair.
            None if !seen.has_due_work() => None,
            None => transfers::open_targets(random, seen)
                .or_else(|| transfers::consume(random, seen).filter(|_| random.chance(500))),
        };
        repair.or_else(|| self.runners.as_mut()?.finish(now_us, client, seen))
    }

    /// The session for a request. Cache requests have none, because the node asked is the cache itself, and a
    /// batch of writes goes in the node's session.
    fn session(&mut self, client: usize, group: GroupId, request: &Request) -> Option<SessionRef> {
        if request.answered_by() == AnsweredBy::Cache
            || request.wait_ms() > 0
            || matches!(request, Request::WriteKeys(_))
        {
            return None;
        }
        let session = self.clients[client].sessions.as_mut()?.get_mut(&group)?;
        session.next_sequence += 1;
        let sequence = session.next_sequence;
        session.open.insert(sequence);
        let acked_below = *session.open.first().expect("one was just inserted");
        Some(SessionRef { session: session.id, sequence, acked_below, opens: session.opens })
    }

    fn value(&mut self, random: &mut Random) -> Bytes {
        self.values += 1;
        let padding =
            if !self.swarm.full_memory && random.chance(30) { random.between(1_000, 20_000) } else { random.below(40) };
        Bytes::from(format!("v{}:{}", self.values, ".".repeat(padding as usize)))
    }

    fn name(&self, random: &mut Random, kind: char, group: GroupId) -> String {
        name(kind, group, random.below(self.swarm.names_per_group))
    }

    fn next_queue_request(&mut self, random: &mut Random, client: usize, group: GroupId) -> Drawn {
        let in_hand = self.clients[client].deliveries.len() as u64;
        if in_hand > 0 && random.chance(550) {
            let position = random.below(in_hand) as usize;
            let keep = random.chance(100);
            let deliveries = &mut self.clients[client].deliveries;
            let (group, queue, delivery) =
                if keep { deliveries[position].clone() } else { deliveries.remove(position) };
            let which = if random.chance(700) {
                AckWhich::Receipt { id: delivery.id, token: delivery.token }
            } else {
                AckWhich::Body(delivery.body)
            };
            let if_token = self.token_condition(random, client, group);
            return (group, Ack { queue, which, if_token }.into());
        }
        let queue = self.name(random, 'q', group);
        if random.chance(550) {
            let if_token = self.token_condition(random, client, group);
            return (group, Enqueue { queue, body: self.value(random), if_token, ..Enqueue::default() }.into());
        }
        let visibility_ms = random.between(100, 2_500) as u32;
        (group, Dequeue { queue, visibility_ms, count_max: random.between(1, 3) as u32, ..Dequeue::default() }.into())
    }

    fn next_cache_request(&mut self, random: &mut Random, client: usize, group: GroupId) -> Drawn {
        let key = self.name(random, 'k', group);
        let known = self.clients[client].versions.get(&(group, key.clone())).copied();
        let filling = random.chance(800).then(|| self.clients[client].fills.pop()).flatten();
        if let Some((group, key, token)) = filling {
            return (group, Put { key, value: self.value(random), fill: token, ..Put::default() }.into());
        }
        let request = match random.below(100) {
            0..42 => Get { key }.into(),
            42..66 => {
                let if_token = self.token_condition(random, client, group);
                Put { key, value: self.value(random), if_token, ..Put::default() }.into()
            }
            66..72 => {
                let only_if = match known {
                    Some(version) if random.chance(700) => OnlyIf::Version(version),
                    _ if random.chance(500) => OnlyIf::Absent,
                    _ => OnlyIf::Present,
                };
                let through = random.chance(300);
                Put { key, value: self.value(random), only_if, through, ..Put::default() }.into()
            }
            72..75 => {
                let ttl_ms = random.between(50, 3_000);
                Put { key, value: self.value(random), ttl_ms, ..Put::default() }.into()
            }
            75..80 => {
                let only_if = if random.chance(300) { OnlyIf::Present } else { OnlyIf::Anything };
                Delete { key, only_if, through: random.chance(300), ..Delete::default() }.into()
            }
            80..86 => {
                Add { key: self.name(random, 'n', group), by: 1, through: random.chance(200), ..Add::default() }.into()
            }
            86..89 => Get { key: self.name(random, 'n', group) }.into(),
            89..93 => GetOrFill { key, lease_ms: random.between(50, 2_000) as u32 }.into(),
            _ => WriteBack { key }.into(),
        };
        (group, request)
    }

    /// Updates what a client knows after one of its operations has ended.
    pub(crate) fn ended(&mut self, operation: &Operation, verdict: &Verdict, session: Option<SessionRef>) {
        let client = &mut self.clients[operation.client];
        let is_rare = rare::is_named(&operation.request);
        let wants_number =
            operation.client < self.first_holder && !is_rare && client.lock_ended(operation, verdict, session);
        if let (Some(sessions), Some(used)) = (&mut client.sessions, session) {
            let unknown = *verdict == Verdict::Unknown && !wants_number;
            let expired = *verdict == Verdict::NotExecuted(ErrorCode::SessionExpired) || unknown;
            let current = sessions.get_mut(&operation.group).filter(|session| session.id == used.session);
            if let Some(current) = current {
                if !wants_number {
                    current.open.remove(&used.sequence);
                }
                if expired {
                    sessions.remove(&operation.group);
                }
            }
        }
        if let Some(team) = self.team.as_mut().filter(|_| progress::is_named(&operation.request)) {
            return team.ended(operation, verdict);
        }
        if let Some(users) = self.transfers.as_mut().filter(|_| transfers::is_named(&operation.request)) {
            return users.ended(operation, verdict);
        }
        if is_rare {
            return self.rare.ended(operation, verdict);
        }
        if workflows::is_named(&operation.request) {
            return;
        }
        self.moves.iter_mut().for_each(|known| known.ended(operation, verdict));
        let Verdict::Answered(response) = verdict else { return };
        self.jobs.iter_mut().for_each(|known| known.answered(operation, response));
        match (&operation.request, response) {
            (_, Response::OpenSession(opened)) => {
                let session = OwnSession { id: opened.session, timeout_ms: opened.timeout_ms, ..OwnSession::default() };
                client.sessions.get_or_insert_default().insert(operation.group, session);
            }
            (Request::Dequeue(dequeue), Response::Dequeue(dequeued)) => {
                let held = dequeued.deliveries.iter();
                let in_hand = match dequeue.queue.chars().next() {
                    Some('j') => &mut client.work,
                    Some('m') => &mut client.managed,
                    _ if jobs::is_job_queue(&dequeue.queue) => &mut client.running,
                    _ => &mut client.deliveries,
                };
                in_hand.extend(held.map(|of| (operation.group, dequeue.queue.clone(), of.clone())));
            }
            (Request::AckAndDequeue(step), Response::AckAndDequeue(done)) => {
                let held = done.deliveries.iter();
                client.deliveries.extend(held.map(|of| (operation.group, step.dequeue.queue.clone(), of.clone())));
            }
            (Request::Get(get), Response::Get(got)) => {
                client.versions.insert((operation.group, get.key.clone()), got.version);
            }
            (Request::GetCopy(get), Response::GetCopy(copy)) => {
                client.versions.insert((operation.group, get.key.clone()), copy.got.version);
            }
            (Request::WatchKey(watch), Response::WatchKey(KeyWatched { changed: Some(got) })) => {
                client.versions.insert((operation.group, watch.key.clone()), got.version);
            }
            (Request::Put(put), Response::Put(written)) => {
                client.versions.insert((operation.group, put.key.clone()), written.version);
            }
            (Request::GetOrFill(get), Response::GetOrFill(Filling { found: None, token })) => {
                client.fills.push((operation.group, get.key.clone(), *token));
            }
            _ => {}
        }
        forget_oldest(&mut client.fills);
        forget_oldest(&mut client.work);
        forget_oldest(&mut client.managed);
        forget_oldest(&mut client.running);
        forget_oldest(&mut client.deliveries);
        forget_oldest(&mut client.locks);
    }
}

/// Leaves the newest [`IN_HAND_MAX`] of what a client remembers.
fn forget_oldest<T>(remembered: &mut Vec<T>) {
    let excess = remembered.len().saturating_sub(IN_HAND_MAX);
    remembered.drain(..excess);
}
