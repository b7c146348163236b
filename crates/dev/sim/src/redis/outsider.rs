//! Another program that writes to Redis directly, and the keys that it shares with the clients.
//!
//! Each key is used for a moment and then left alone, so that no later write hides a stale copy. Clients write these
//! keys through, because an owner would keep its value from Redis. `checker::shared_keys` has the checks.

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_protocol::cache::{Delete, Get, Put};

use super::Redis;
use crate::swarm::hazards::OUTSIDE_WRITE;
use crate::workload::{PlannedRequest, name};
use crate::world::World;

/// The group of the shared keys.
pub(crate) const GROUP: GroupId = GroupId(0);
/// The first letter of their names.
pub(crate) const KIND: char = 'o';

impl Redis {
    /// A value that no shared key has had.
    fn new_shared_value(&mut self) -> Bytes {
        self.shared_values += 1;
        format!("shared{}", self.shared_values).into()
    }

    /// Now and then, a client's request for the key that is shared at the moment.
    pub(crate) fn next_shared_request(&mut self, world: &mut World) -> Option<PlannedRequest> {
        let keys = world.swarm.hazards.outside_keys;
        if keys == 0 || !world.hazard_random.chance(400) {
            return None;
        }
        let key = name(KIND, GROUP, keys * world.now_us() / world.options.faulty_us);
        self.maybe_write_outside(world, &key);
        let request = match world.hazard_random.below(10) {
            0 => Delete { key, through: true, ..Delete::default() }.into(),
            1..4 => {
                let ttl_ms = *world.hazard_random.pick(&[0, 0, 300, 3_600_000]);
                Put { key, value: self.new_shared_value(), ttl_ms, through: true, ..Put::default() }.into()
            }
            _ => Get { key }.into(),
        };
        Some(PlannedRequest { group: GROUP, request, session: None })
    }

    /// The other program may set or delete this key now, if it is a shared one.
    pub(crate) fn maybe_write_outside(&mut self, world: &mut World, key: &str) {
        if key.starts_with(KIND) && world.strikes(OUTSIDE_WRITE, 200) {
            let value = world.hazard_random.chance(800).then(|| self.new_shared_value());
            world.note(|| format!("redis {GROUP} {key} is {value:?}, from outside"));
            self.set_from_outside(GROUP, key, value);
            self.report_write(world, GROUP, key);
        }
    }
}
