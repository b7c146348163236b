//! Batched inputs: in some seeds a replica's task does not run at once. It then takes all inputs that have arrived, as
//! on a busy node.
//!
//! Which seeds do this, and how long a task waits, comes from a random stream of its own, so that the other seeds run
//! as if this module did not exist.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_replica::effect::Input;

use super::network::NodeIndex;

/// The longest time that a task waits for its turn.
const WAIT_US_MAX: u64 = 1_500;

/// The inputs that wait for the tasks of all nodes.
#[derive(Debug)]
pub(crate) struct Turns {
    /// None if each input is handled at once, on its own.
    random: Option<Random>,
    waiting: BTreeMap<(NodeIndex, GroupId), Vec<Input>>,
}

impl Turns {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x7475_726e);
        Self { random: random.chance(300).then_some(random), waiting: BTreeMap::new() }
    }

    /// Whether replicas take several inputs at once in this run.
    pub(crate) fn are_shared(&self) -> bool {
        self.random.is_some()
    }

    /// Adds an input. If it is the first to wait, returns the microseconds until the task's turn.
    pub(crate) fn wait(&mut self, node_index: NodeIndex, group: GroupId, input: Input) -> Option<u64> {
        let waiting = self.waiting.entry((node_index, group)).or_default();
        // The server looks for a pause before it takes anything from the inbox.
        let position = if matches!(input, Input::Paused) { 0 } else { waiting.len() };
        waiting.insert(position, input);
        let first = waiting.len() == 1;
        let random = self.random.as_mut().filter(|_| first)?;
        Some(if random.chance(300) { random.below(WAIT_US_MAX) } else { random.below(50) })
    }

    /// Whether the task learns of a pause of its machine before it does anything else.
    pub(crate) fn begins_with_pause(&self, node_index: NodeIndex, group: GroupId) -> bool {
        let next = self.waiting.get(&(node_index, group)).and_then(|inputs| inputs.first());
        matches!(next, Some(Input::Paused))
    }

    /// Takes all inputs that wait for the task.
    pub(crate) fn take(&mut self, node_index: NodeIndex, group: GroupId) -> Vec<Input> {
        self.waiting.remove(&(node_index, group)).unwrap_or_default()
    }

    /// Drops the inputs of a node whose process has ended.
    pub(crate) fn forget(&mut self, node_index: NodeIndex) {
        self.waiting.retain(|(of, _), _| *of != node_index);
    }
}
