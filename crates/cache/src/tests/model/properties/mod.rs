//! The properties that must hold in every state, and the situations that some state must reach.

mod tests;

use stateright::{Model, Property};

use super::step::{
    ASSERTIONS, FINDS_SPACE, NO_STALE_LINE, NOT_DONE, NOTHING_LOST, ONE_VALUE, READS, SINGLE_WRITER, UNEVICTABLE_KEPT,
    VERSIONS_GROW, WRITTEN_BACK,
};
use super::world::World;
use super::{Bus, Start, digest};

pub(super) const NEVER_STUCK: &str = "every client is answered if nothing more goes wrong";

/// One state in so many is played to the end, besides those in which nothing else can happen.
const PLAYED: u64 = 64;

/// The properties that must always hold.
pub(super) fn always() -> Vec<Property<Bus>> {
    macro_rules! seen {
        ($($property:ident),*) => {
            vec![
                $(Property::always($property, |_, world: &World| !world.seen.broken.contains_key($property)),)*
                Property::always(NEVER_STUCK, |bus, world: &World| stuck(bus, world).is_none()),
            ]
        };
    }
    seen!(
        NO_STALE_LINE,
        SINGLE_WRITER,
        READS,
        VERSIONS_GROW,
        ONE_VALUE,
        NOTHING_LOST,
        NOT_DONE,
        WRITTEN_BACK,
        UNEVICTABLE_KEPT,
        FINDS_SPACE,
        ASSERTIONS
    )
}

/// The situations that a search from this start must reach, or it does not test what its name says.
pub(super) fn sometimes(start: Start) -> Vec<Property<Bus>> {
    start.reaches().iter().map(|reached| Property::sometimes(reached.name(), reached.condition())).collect()
}

/// The failure of a run without mishaps from here, if any. Played from some states, and from all ends of the search.
pub(super) fn stuck(bus: &Bus, world: &World) -> Option<String> {
    if bus.bug.is_some() || !world.seen.broken.is_empty() {
        return None;
    }
    let digest = digest(world);
    if digest % PLAYED != 0 && !is_end(bus, world) {
        return None;
    }
    world.gets_stuck(&bus.limits, digest / PLAYED % 2 == 0)
}

/// Whether nothing else can happen.
fn is_end(bus: &Bus, world: &World) -> bool {
    if !world.flights.is_empty() || !world.present().log.is_empty() || world.budget.advances > 0 {
        return false;
    }
    let mut actions = Vec::new();
    world.actions(&bus.limits, &mut actions);
    actions.into_iter().all(|action| bus.next_state(world, action).is_none())
}

/// A situation that a search must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    /// Every client was answered without an error.
    Answered,
    /// Two nodes may serve the line.
    Shared,
    /// A node may write the line.
    Owned,
    /// A node is in IS_I.
    Poisoned,
    /// A node is in MI.
    Leaving,
    /// A write was done under a home that the model elected.
    WrittenAnew,
    /// A node has another lease than at the start.
    LeasedAnew,
    /// A client was told that its write was not done.
    Refused,
    /// A node is gone, and no home waits for it.
    Gone,
    /// The second key's value has left main memory.
    Evicted,
}

impl Reached {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Answered => "every client is answered",
            Self::Shared => "two nodes share a line",
            Self::Owned => "a node may write",
            Self::Poisoned => "an invalidation overtakes a fill",
            Self::Leaving => "a line is handed over",
            Self::WrittenAnew => "a write is done under the new home",
            Self::LeasedAnew => "a node has another lease",
            Self::Refused => "a write is refused",
            Self::Gone => "a node has left the bus",
            Self::Evicted => "a value is evicted",
        }
    }

    pub(super) fn condition(self) -> fn(&Bus, &World) -> bool {
        match self {
            Self::Answered => |bus, world| {
                let asked = world.next_caller - bus.first.next_caller;
                let waited = bus.first.waits.len() as u64;
                asked + waited > 0 && u64::from(world.seen.done - bus.first.seen.done) == asked + waited
            },
            Self::Shared => |_, world| served(world).filter(|state| *state == "S").count() > 1,
            Self::Owned => |_, world| served(world).any(|state| state == "M"),
            Self::Poisoned => |_, world| names(world).any(|state| state == "IS_I"),
            Self::Leaving => |_, world| names(world).any(|state| state == "MI"),
            Self::WrittenAnew => {
                |bus, world| world.truth().memory.cells().any(|(_, cell)| is_new(bus, world, cell.stored.version.epoch))
            }
            Self::LeasedAnew => |bus, world| {
                let tag = |world: &World, at: usize| world.nodes[at].agent.valid_tag(world.now_us);
                (0..world.nodes.len()).any(|at| tag(world, at).is_some() && tag(world, at) != tag(&bus.first, at))
            },
            Self::Refused => |bus, world| world.seen.refused.len() > bus.first.seen.refused.len(),
            Self::Gone => |_, world| world.truth().memory.members().len() < world.nodes.len(),
            Self::Evicted => |_, world| world.truth().memory.summary(super::world::KEYS[1]).is_none(),
        }
    }
}

/// Whether an index comes after the no-op of the last election.
fn is_new(bus: &Bus, world: &World, index: u64) -> bool {
    world.replicas.len() > bus.first.replicas.len() && world.present().settled.is_some_and(|since| index > since)
}

fn names(world: &World) -> impl Iterator<Item = &'static str> {
    world.nodes.iter().flat_map(|node| super::world::KEYS.map(|key| node.agent.state_name(key)))
}

/// The states of all lines that may be served, by name.
fn served(world: &World) -> impl Iterator<Item = &'static str> {
    let valid = |node: &std::sync::Arc<super::world::Node>, key| {
        node.lines.peek(key).is_some_and(|found| found.is_valid_at(world.now_us))
    };
    let all = world.nodes.iter().flat_map(move |node| {
        super::world::KEYS.into_iter().filter(move |key| valid(node, key)).map(|key| node.agent.state_name(key))
    });
    all.collect::<Vec<_>>().into_iter()
}
