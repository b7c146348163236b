//! State visible to readers: the cache lines of all nodes and all client-side caches. Both are checked at every
//! step that changes either.

use super::checker::{Check, bus};
use super::cluster::{Cluster, debug_short};
use super::network::NodeIndex;
use trine_core::cache::LineChange;
use trine_core::ids::GroupId;

impl Cluster {
    /// Applies a change to a node's cache lines, and checks the keys that it touches.
    pub(crate) fn change_lines(&mut self, node_index: NodeIndex, group: GroupId, change: LineChange) -> Check {
        let touched = match &change {
            LineChange::Put(key, _) if key.starts_with(crate::availability::NAME_PREFIX) => Vec::new(),
            LineChange::Put(key, line) => {
                self.services.cache.shown(group, key, line.value.version, line.value.value.as_ref())?;
                vec![key.clone()]
            }
            LineChange::Lease(..) => self.nodes[node_index].lines[&group].iter().map(|(key, _)| key.clone()).collect(),
            LineChange::Drop(_) | LineChange::DropAll => Vec::new(),
        };
        self.note(|| format!("n{node_index} {group} lines {}", debug_short(&change)));
        self.nodes[node_index].lines.get_mut(&group).expect("an up node has lines").apply(change);
        touched.into_iter().try_for_each(|key| self.check_key(group, &key))
    }

    /// Checks what the readers of all nodes, and all client-side caches, would return for a key now.
    pub(crate) fn check_key(&self, group: GroupId, key: &str) -> Check {
        let now_us = self.schedule.now_us();
        let readers = self.nodes.iter().enumerate().filter_map(|(node_index, node)| {
            Some(bus::Reader { node_index, mono_us: node.clock.at(now_us).mono_us, lines: node.lines.get(&group)? })
        });
        let floor = self.services.cache.floor(group, key);
        bus::check(readers, key, floor).map_err(|what| format!("{group}: {what}"))?;
        match self.near.readable(now_us, key).find(|(_, version)| *version < floor) {
            Some((client, version)) => {
                Err(format!("{group}: c{client} may read its copy of {key}, {version:?}, after {floor:?} was answered"))
            }
            None => Ok(()),
        }
    }
}
