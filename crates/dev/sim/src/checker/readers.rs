//! State visible to readers: the cache lines of all nodes and all client-side caches. Both are checked at every
//! step that changes either.

use trine_primitives::ids::GroupId;

use super::{Check, Checkers, Operation, Verdict, bus};
use crate::clients::near::NearCaches;
use crate::world::World;

impl Checkers {
    /// A client has the verdict of an operation.
    pub(crate) fn ended(
        &mut self,
        world: &World,
        near: &NearCaches,
        operation: &Operation,
        verdict: &Verdict,
    ) -> Check {
        self.services.ended(world.now_us(), operation, verdict)?;
        self.shared_keys.ended(operation, verdict)?;
        for (group, key) in self.services.cache.take_risen() {
            self.check_key(world, near, group, &key)?;
        }
        Ok(())
    }

    /// Checks what the readers of all nodes, and all client-side caches, would return for a key now.
    pub(crate) fn check_key(&self, world: &World, near: &NearCaches, group: GroupId, key: &str) -> Check {
        let now_us = world.now_us();
        let readers = world.nodes.iter().enumerate().filter_map(|(node_index, node)| {
            Some(bus::Reader { node_index, mono_us: node.clock.at(now_us).mono_us, lines: node.lines.get(&group)? })
        });
        let floor = self.services.cache.floor(group, key);
        bus::check(readers, key, floor).map_err(|what| format!("{group}: {what}"))?;
        match near.readable(now_us, key).find(|(_, version)| *version < floor) {
            Some((client, version)) => {
                Err(format!("{group}: c{client} may read its copy of {key}, {version:?}, after {floor:?} was answered"))
            }
            None => Ok(()),
        }
    }
}
