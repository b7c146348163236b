//! Client-side caches: copies of values in the client's own memory.
//!
//! Each simulated client keeps its copies in [`Kept`], as the real client does, and has its own clock. Notices about
//! outdated copies arrive late, in any order, or not at all. A client may stand still and answer nothing for a while,
//! notice only later that its connection is gone, or see its node restart before the copies expire. At every step that
//! changes either, whatever a client *could* read is compared with the newest value that any client knows of.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::GroupId;
use trine_primitives::random::{Random, split_mix};
use trine_protocol::cache::{
    CopiesGone, CopyGot, CopyLease, DropCopies, GetCopy, Got, KeepCopies, LineState, ReportCopies, Source, Version,
};
use trine_protocol::client::near::{Kept, Ticket};
use trine_protocol::limits::COPY_LEASE_MS;
use trine_protocol::{Error, Push, Request, Response};
use trine_replica::effect::RequestId;

use crate::event::Event;
use crate::swarm::RATE_PPM_MAX;
use crate::workload::name;
use crate::world::clock::{Clock, WALL_ERROR_MS_MAX};
use crate::world::network::NodeIndex;
use crate::world::{CLIENT_US, Phase, World};

/// The size of a client-side cache in bytes: enough for a few of the larger values.
const CACHE_BYTES_MAX: usize = 30_000;
/// Requests about copies are numbered from here, far above those of clients' operations.
const REQUESTS_FROM: u64 = 1 << 62;
/// Out of 1,000 notices, how many are lost.
const LOST_PER_MILLE: u64 = 100;

/// Events of client-side caches.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is put into an event that is as large for other reasons")]
pub(crate) enum NearEvent {
    /// A notice arrives.
    Notice { client: usize, number: u64, gone: CopiesGone },
    /// A client's request about its copies arrives at a node.
    Request { node_index: NodeIndex, boot: u64, id: RequestId, group: GroupId, request: Request },
    /// A client renews its leases.
    RenewLeases { client: usize },
    /// The answer to a renewal reaches its client, perhaps after a notice that was sent later.
    Renewed { renewal: CopyRequest, lease: Option<CopyLease> },
    /// A client notices that its connection is gone.
    Lost { client: usize, number: u64 },
}

/// A request about copies that has no answer yet.
#[derive(Debug)]
pub(crate) struct CopyRequest {
    client: usize,
    number: u64,
    group: u32,
    lease: u64,
    sent_us: u64,
}

#[derive(Debug)]
struct Client {
    clock: Clock,
    /// The number of the connection. Every connection has another one.
    number: u64,
    node_index: NodeIndex,
    /// The node's process has ended, and the client does not know it yet. A new process does not serve this connection.
    is_cut_off: bool,
    cache: Kept,
    /// The client stands still until this time.
    halted_until_us: u64,
    /// Reads in progress: the ticket, the time at which it was sent by the client's clock, and the connection.
    reads: BTreeMap<RequestId, (Ticket, u64, u64)>,
}

/// All clients with client-side caches.
#[derive(Debug, Default)]
pub(crate) struct NearCaches {
    clients: BTreeMap<usize, Client>,
    asked: BTreeMap<RequestId, CopyRequest>,
    numbers: u64,
    requests: u64,
}

impl NearCaches {
    /// Gives all clients client-side caches in every other run. The random stream is its own, so that the run's other
    /// draws stay as they are.
    pub(crate) fn new(seed: u64, clients: usize) -> Self {
        let mut state = seed ^ 0x6e65_6172;
        if split_mix(&mut state) % 2 == 0 {
            return Self::default();
        }
        let mut random = Random::new(state);
        let mut near = Self::default();
        for client in 0..clients {
            near.numbers += 1;
            let rate_ppm = random.below(2 * RATE_PPM_MAX + 1) as i64 - RATE_PPM_MAX as i64;
            let new = Client {
                clock: Clock::new(&mut random, rate_ppm, WALL_ERROR_MS_MAX),
                number: near.numbers,
                node_index: NodeIndex::MAX,
                is_cut_off: false,
                cache: Kept::new(CACHE_BYTES_MAX),
                halted_until_us: 0,
                reads: BTreeMap::new(),
            };
            near.clients.insert(client, new);
        }
        near
    }

    /// The number of the client's connection to that node, if the client has a client-side cache.
    pub(crate) fn number(&mut self, client: usize, node_index: NodeIndex) -> Option<u64> {
        if self.clients.get(&client)?.node_index != node_index {
            self.reconnect(client, node_index);
        }
        self.clients.get(&client).map(|client| client.number)
    }

    fn reconnect(&mut self, client: usize, node_index: NodeIndex) {
        self.numbers += 1;
        if let Some(client) = self.clients.get_mut(&client) {
            client.number = self.numbers;
            client.node_index = node_index;
            client.is_cut_off = false;
            client.cache = Kept::new(CACHE_BYTES_MAX);
            client.reads.clear();
        }
    }

    /// Answers a read from the client-side cache, if it has a valid copy.
    pub(crate) fn read(&mut self, now_us: u64, client: usize, key: &str) -> Option<CopyGot> {
        let client = self.clients.get_mut(&client)?;
        let mono_us = client.clock.at(now_us).mono_us;
        Some(CopyGot { got: client.cache.read(key, || mono_us)?, lease: None })
    }

    /// A client sends a read to a node.
    pub(crate) fn sent(&mut self, now_us: u64, client: usize, node_index: NodeIndex, id: RequestId, get: &GetCopy) {
        let Some(client) = self.clients.get_mut(&client) else { return };
        // Answers of a node other than the connection's are not kept.
        if client.node_index == node_index && client.number == get.copies && !client.is_cut_off {
            let sent_us = client.clock.at(now_us).mono_us;
            client.reads.insert(id, (client.cache.ask(&get.key), sent_us, client.number));
        }
    }

    /// An answer arrives at a client, or the client gives the read up.
    pub(crate) fn answered(&mut self, client: usize, id: RequestId, answer: Option<&Response>) {
        let Some(client) = self.clients.get_mut(&client) else { return };
        let Some((ticket, sent_us, number)) = client.reads.remove(&id) else { return };
        match answer {
            Some(Response::GetCopy(answer)) if client.number == number => client.cache.got(ticket, sent_us, answer),
            _ => client.cache.give_up(ticket),
        }
    }

    /// The version of a key that each client could read from its client-side cache now.
    pub(crate) fn readable(&self, now_us: u64, key: &str) -> impl Iterator<Item = (usize, Version)> {
        self.clients.iter().filter_map(move |(number, client)| {
            let (version, until_us) = client.cache.peek(key)?;
            (client.clock.at(now_us).mono_us < until_us).then_some((*number, version))
        })
    }

    /// A client, if it still has the connection of this number.
    fn connected(&mut self, client: usize, number: u64) -> Option<&mut Client> {
        self.clients.get_mut(&client).filter(|holder| holder.number == number)
    }

    fn client_with(&self, number: u64) -> Option<usize> {
        self.clients.iter().find(|(_, client)| client.number == number).map(|(number, _)| *number)
    }

    pub(crate) fn schedule(&self, world: &mut World) {
        let clients: Vec<usize> = self.clients.keys().copied().collect();
        for client in clients {
            renew_leases_later(world, client);
        }
    }

    /// Sends a replica's notice to a client.
    pub(crate) fn push(&self, world: &mut World, number: u64, push: Push) {
        // Replicas push only these notices. Subscriptions belong to the server around them.
        let Push::CopiesGone(gone) = push else { return };
        let Some(client) = self.client_with(number) else { return };
        if world.random.chance(LOST_PER_MILLE) {
            return;
        }
        let tail_us = if world.random.chance(50) { world.random.below(600_000) } else { 0 };
        let delay_us = world.random.between(CLIENT_US.0, CLIENT_US.1) + tail_us;
        world.schedule.after(delay_us, Event::Near(NearEvent::Notice { client, number, gone }));
    }

    pub(crate) fn handle(&mut self, world: &mut World, event: NearEvent) {
        let now_us = world.now_us();
        match event {
            NearEvent::Notice { client, number, gone } => {
                let Some(holder) = self.connected(client, number) else { return };
                if holder.halted_until_us > now_us {
                    world.schedule.at(holder.halted_until_us, Event::Near(NearEvent::Notice { client, number, gone }));
                    return;
                }
                holder.cache.gone(&gone);
                let group = gone.group;
                let request = DropCopies { group, copies: number, notice: gone.notice }.into();
                self.send(world, client, group, 0, request);
            }
            // A node that is alive takes its requests itself, so this one has died.
            NearEvent::Request { id, .. } => drop(self.asked.remove(&id)),
            NearEvent::RenewLeases { client } => self.renew_leases(world, client),
            NearEvent::Renewed { renewal, lease } => {
                let Some(holder) = self.connected(renewal.client, renewal.number) else { return };
                if holder.halted_until_us > now_us {
                    world.schedule.at(holder.halted_until_us, Event::Near(NearEvent::Renewed { renewal, lease }));
                } else if bugs::has(Bug::LateRenewalRevivesCopies) && lease.is_some() {
                    take_as_new(&mut holder.cache, renewal.sent_us, lease);
                } else {
                    holder.cache.kept(renewal.group, renewal.lease, renewal.sent_us, lease);
                }
            }
            NearEvent::Lost { client, number } => {
                if let Some(&mut Client { node_index, .. }) = self.connected(client, number) {
                    self.reconnect(client, node_index);
                }
            }
        }
    }

    fn renew_leases(&mut self, world: &mut World, client: usize) {
        if world.phase != Phase::Faulty {
            return;
        }
        let now_us = world.now_us();
        let Some(holder) = self.clients.get_mut(&client) else { return };
        if holder.halted_until_us <= now_us {
            for (group, number) in holder.cache.to_keep() {
                let Some(copies) = self.clients.get(&client).map(|holder| holder.number) else { return };
                self.send(world, client, group, number, KeepCopies { group, copies, number }.into());
                // A report only decides what is evicted. The seeds of the bank were found without it.
                if world.swarm.full_memory && world.is_as_drawn() {
                    let keys = vec![name('k', GroupId(group), 0)];
                    self.send(
                        world,
                        client,
                        group,
                        0,
                        ReportCopies { group, copies, keys, found: 1, missing: 0 }.into(),
                    );
                }
            }
            if world.random.chance(20) {
                let until_us = now_us + world.random.below(1_500_000);
                if let Some(holder) = self.clients.get_mut(&client) {
                    holder.halted_until_us = until_us;
                }
            }
        }
        renew_leases_later(world, client);
    }

    pub(crate) fn send(&mut self, world: &mut World, client: usize, group: u32, lease: u64, request: Request) {
        let now_us = world.now_us();
        let Some(holder) = self.clients.get(&client) else { return };
        let node_index = holder.node_index;
        let number = holder.number;
        let sent_us = holder.clock.at(now_us).mono_us;
        if holder.is_cut_off || node_index >= world.nodes.len() || !world.nodes[node_index].is_up() {
            return;
        }
        self.requests += 1;
        let id = RequestId(REQUESTS_FROM + self.requests);
        self.asked.insert(id, CopyRequest { client, number, group, lease, sent_us });
        let boot = world.nodes[node_index].boots;
        let delay_us = world.random.between(CLIENT_US.0, CLIENT_US.1);
        let group = GroupId(group);
        world.schedule.after(delay_us, Event::Near(NearEvent::Request { node_index, boot, id, group, request }));
    }

    /// Handles the answer to a request about copies. Returns false if the request was about something else.
    pub(crate) fn replied(&mut self, world: &mut World, id: RequestId, result: &Result<Response, Error>) -> bool {
        if id.0 < REQUESTS_FROM {
            return false;
        }
        let Some(renewal) = self.asked.remove(&id) else { return true };
        if let Ok(Response::KeepCopies(kept)) = result {
            // Drawn from the request's number, so that the run's other draws stay as they are.
            let mut draw = id.0;
            let delay_us = CLIENT_US.0 + split_mix(&mut draw) % (CLIENT_US.1 - CLIENT_US.0 + 1);
            world.schedule.after(delay_us, Event::Near(NearEvent::Renewed { renewal, lease: kept.lease }));
        }
        true
    }

    /// A node's process is gone. Its clients notice some time later.
    pub(crate) fn node_stopped(&mut self, world: &mut World, node_index: NodeIndex) {
        for (&client, holder) in self.clients.iter_mut().filter(|(_, holder)| holder.node_index == node_index) {
            // The seeds of the bank were found without this.
            holder.is_cut_off = world.is_as_drawn();
            let delay_us = world.random.below(2_000_000);
            world.schedule.after(delay_us, Event::Near(NearEvent::Lost { client, number: holder.number }));
        }
    }
}

fn renew_leases_later(world: &mut World, client: usize) {
    world.schedule.after(u64::from(COPY_LEASE_MS) * 1_000 / 3, Event::Near(NearEvent::RenewLeases { client }));
}

/// Takes a lease as if it had come with a value. The client's crate has no planted bugs, so this one is planted from
/// outside.
fn take_as_new(cache: &mut Kept, sent_us: u64, lease: Option<CopyLease>) {
    let got = Got {
        value: None,
        version: Version::default(),
        state: LineState::S,
        source: Source::LocalCache,
        content_type: String::new(),
    };
    let ticket = cache.ask("");
    cache.got(ticket, sent_us, &CopyGot { got, lease });
}
