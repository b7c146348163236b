//! Checks a cluster that was bootstrapped again against the one before it: its tokens are higher, it does not accept
//! the one node that has kept its disk, and no node gives up data.

use trine_protocol::{Error, Response};
use trine_replica::start::{Progress, Reaction};
use trine_replica::{Machine, Roster};

use super::Check;
use crate::world::World;
use crate::world::network::NodeIndex;
use crate::world::peers::Side;

/// What is left of the earlier cluster. The default stands for none.
#[derive(Default)]
pub(crate) struct EarlierCluster {
    /// The node that has kept its disk.
    survivor: Option<Side>,
    /// It has given no higher token.
    token_max: u64,
}

impl EarlierCluster {
    pub(crate) fn of(world: &World, survivor: NodeIndex) -> Self {
        let last_token = |machine: &Machine| {
            (u64::from(machine.generation()) << 48) + machine.token_floor() + machine.applied().index
        };
        let token_max = world.groups().flat_map(|group| world.machines(group)).map(last_token).max().unwrap_or(0);
        Self { survivor: Some(Side { progress: Progress::HasData, ..world.side(survivor) }), token_max }
    }

    /// No answer has a token that the earlier cluster may have given.
    pub(crate) fn check_token(&self, result: &Result<Response, Error>) -> Check {
        let token = match result {
            Ok(Response::Acquire(granted)) => Some(granted.token),
            Ok(Response::Dequeue(got)) => got.deliveries.first().map(|delivery| delivery.token),
            _ => None,
        };
        match token.filter(|token| *token <= self.token_max) {
            Some(token) => Err(format!("token {token} repeats: the earlier cluster came to {}", self.token_max)),
            None => Ok(()),
        }
    }

    /// The survivor of the earlier cluster and a node of the new one call each other, once the new one is bootstrapped.
    pub(crate) fn meet_survivor(&mut self, world: &World, node_index: NodeIndex) -> Check {
        let has_roster = |roster: &Roster| roster.version > 0;
        if self.survivor.is_none() || !has_roster(&world.nodes[node_index].roster) {
            return Ok(());
        }
        let mut node = world.side(node_index);
        let survivor = self.survivor.as_mut().expect("looked at above");
        for (is_connected, reactions) in [survivor.call(&mut node), node.call(survivor)] {
            let gives_up = reactions.iter().flatten().any(|(reaction, _)| !matches!(reaction, Reaction::Apart(_)));
            if is_connected || gives_up {
                return Err(format!("n{node_index} meets the survivor: connected {is_connected}, {reactions:?}"));
            }
        }
        Ok(())
    }
}
