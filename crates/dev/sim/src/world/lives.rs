//! Each start of a node begins a new life. Nodes tell each other their lives and judge them as in the server, which is
//! how they notice a node on an old copy of its disk.

use std::collections::BTreeMap;

use trine_protocol::build::Life;

use super::World;
use super::network::NodeIndex;

/// What one node knows about lives.
#[derive(Debug, Default)]
pub(crate) struct Lives {
    /// The present one is last.
    pub(crate) own: Vec<Life>,
    /// The last life in which it met each other node.
    pub(crate) met: BTreeMap<NodeIndex, Life>,
    /// The node runs on an old copy that nobody has noticed yet.
    pub(crate) is_old_copy: bool,
}

impl Lives {
    pub(crate) fn begin(&mut self, boot: u64) {
        let number = self.own.last().map_or(1, |last| last.number + 1);
        self.own.push(Life { number, id: boot as u32, age: 0 });
    }
}

impl World {
    /// A node gets an empty disk, and is another from then on.
    pub(crate) fn forget_lives(&mut self, node_index: NodeIndex) {
        self.nodes[node_index].lives = Lives::default();
        for other in &mut self.nodes {
            other.lives.met.remove(&node_index);
        }
    }

    /// Two nodes are connected. Returns the one that the other refuses, if any.
    pub(crate) fn exchange_lives(&mut self, one: NodeIndex, other: NodeIndex) -> Option<NodeIndex> {
        for (judge, judged) in [(one, other), (other, one)] {
            let told = &self.nodes[judged].lives.own;
            let known = self.nodes[judge].lives.met.get(&judged);
            if known.is_some_and(|known| !trine_storage::lives::follows(told, *known)) {
                return Some(judged);
            }
            if let Some(&present) = told.last() {
                self.nodes[judge].lives.met.insert(judged, present);
            }
        }
        None
    }
}
