//! Batches of cache writes, the keys that fill a small main memory, watches, and a rate limiter.
//!
//! A write that was drawn for one key grows into a batch, so batches meet every option that single writes meet.
//!
//! In a seed with a full memory only evictable values are large. All others, and those that an absent owner keeps from
//! eviction, leave free space for the largest batch. So no write may be refused for lack of free space.

use bytes::Bytes;
use trine_cache::Room;
use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::Request;
use trine_protocol::cache::{
    AddExpiring, Delete, EVICT_LAST_CONTENT_TYPE, Get, KeyWrite, OnlyIf, Put, PutEphemeral, SetTtl, WatchKey, WriteKeys,
};
use trine_replica::effect::Input;

use super::{Drawn, PlannedRequest, Workload, name};
use crate::checker::cache::windows;
use crate::event::Event;
use crate::world::World;

/// The kind of the keys that the operator has made evictable, and how many each group has.
pub(crate) const EVICTABLE: char = 'e';
const EVICTABLE_KEYS: u64 = 16;
/// The kind of the keys that are not evictable, that nobody deletes, and that never expire.
pub(crate) const PERMANENT: char = 'u';
/// A small main memory, and a large value in it.
pub(crate) const MEMORY_BYTES: usize = 3_000;
const LARGE_BYTES: usize = 320;
/// Writes in a batch.
const WRITES_MAX: u64 = 4;

impl Workload {
    /// Reads or writes a key that is there only in a seed with a full memory.
    pub(super) fn next_filling_request(&mut self, random: &mut Random, group: GroupId) -> Drawn {
        let key = if random.chance(800) { evictable_key(random, group) } else { self.name(random, PERMANENT, group) };
        if random.chance(400) {
            return (group, Get { key }.into());
        }
        (group, Put { key, value: self.value(random), ..Put::default() }.into())
    }

    pub(super) fn maybe_write_keys(
        &mut self,
        random: &mut Random,
        client: usize,
        group: GroupId,
        request: Request,
    ) -> Request {
        let per_mille = if self.swarm.full_memory { 700 } else { 400 };
        let first = match request {
            Request::Put(put) if random.chance(per_mille) => KeyWrite::Put(put),
            Request::Delete(delete) if random.chance(per_mille) => KeyWrite::Delete(delete),
            other => return other,
        };
        let evictable = !first.key().starts_with(PERMANENT) && random.chance(300);
        let mut writes = vec![first];
        for _ in 0..random.below(WRITES_MAX) {
            let key = match self.swarm.full_memory && random.chance(800) {
                true => evictable_key(random, group),
                false => self.name(random, 'k', group),
            };
            if writes.iter().all(|write| write.key() != key) {
                writes.push(self.further_write(random, client, group, key));
            }
        }
        for write in &mut writes {
            if let KeyWrite::Put(put) = write
                && self.swarm.full_memory
                && (evictable || put.key.starts_with(EVICTABLE))
            {
                let mut value = put.value.to_vec();
                // About half of them are evicted last. Their content type counts for their size.
                if value.last().is_some_and(|byte| byte % 2 == 1) {
                    EVICT_LAST_CONTENT_TYPE.clone_into(&mut put.content_type);
                }
                value.resize(LARGE_BYTES - put.content_type.len(), b'.');
                put.value = Bytes::from(value);
            }
        }
        WriteKeys { writes, atomic: random.chance(400), evictable }.into()
    }

    /// Turns some reads into watches, and ties some values to the grant that their write requires.
    pub(super) fn maybe_watch(&self, random: &mut Random, client: usize, group: GroupId, request: Request) -> Request {
        match request {
            Request::Get(Get { key }) if !key.starts_with('n') && random.chance(400) => {
                let seen = self.clients[client].versions.get(&(group, key.clone())).copied();
                // The node would shorten a wait that comes near the deadline.
                let wait_ms = random.below(self.swarm.deadline_us / 2_000) as u32;
                WatchKey { key, seen: seen.filter(|_| random.chance(850)), wait_ms }.into()
            }
            Request::Put(Put { key, value, only_if, if_token: Some(ends_with), .. }) => {
                PutEphemeral { key, value, ends_with, only_if, content_type: String::new() }.into()
            }
            other => other,
        }
    }

    fn further_write(&mut self, random: &mut Random, client: usize, group: GroupId, key: String) -> KeyWrite {
        let known = self.clients[client].versions.get(&(group, key.clone())).copied();
        let only_if = match random.below(10) {
            0 => known.map_or(OnlyIf::Absent, OnlyIf::Version),
            1 => OnlyIf::Absent,
            2 => OnlyIf::Present,
            _ => OnlyIf::Anything,
        };
        if random.chance(100) {
            let only_if = if only_if == OnlyIf::Present { only_if } else { OnlyIf::Anything };
            return KeyWrite::Delete(Delete { key, only_if, ..Delete::default() });
        }
        KeyWrite::Put(Put { key, value: self.value(random), only_if, ..Put::default() })
    }
}

fn evictable_key(random: &mut Random, group: GroupId) -> String {
    name(EVICTABLE, group, random.below(EVICTABLE_KEYS))
}

/// In a seed with a rate limiter, half of the requests. Seconds with many additions alternate with those in which
/// copies last.
pub(crate) fn next_window_request(world: &mut World) -> Option<PlannedRequest> {
    if !world.swarm.hazards.windows || !world.hazard_random.chance(500) {
        return None;
    }
    let (key, is_busy) = (windows::KEY.to_owned(), (world.now_us() / 2_000_000).is_multiple_of(2));
    let request = match world.hazard_random.chance(if is_busy { 900 } else { 30 }) {
        true => {
            AddExpiring { key, by: 1, ttl_ms: *world.hazard_random.pick(&[5, 50, 200, 700]), if_token: None }.into()
        }
        false if world.swarm.hazards.watches && world.hazard_random.chance(50) => {
            SetTtl { key, ttl_ms: *world.hazard_random.pick(&[0, 5, 200]), ..SetTtl::default() }.into()
        }
        false => Get { key }.into(),
    };
    Some(PlannedRequest { group: windows::GROUP, request, session: None })
}

/// In a seed with a full memory, a node's room for evictable values changes now and then.
pub(crate) fn maybe_change_room(world: &mut World) {
    let random = &mut world.hazard_random;
    if world.swarm.full_memory && random.chance(10) {
        let node_index = random.below(world.swarm.nodes as u64) as usize;
        let group = GroupId(random.below(world.swarm.groups.into()) as u32);
        let room = Room { memory_bytes: u64::MAX, disk_bytes: random.below(4 * MEMORY_BYTES as u64) };
        let input = Input::CacheBounds { bytes_max: MEMORY_BYTES, room };
        world.schedule.after(0, Event::Input { node_index, boot: world.nodes[node_index].boots, group, input });
    }
}
