//! What breaks during the faulty phase.
//!
//! | module | fault |
//! | --- | --- |
//! | `recurring` | crashes, pauses, partitions, disk errors and wrong clocks, again and again |
//! | `long`, `outages` | one fault that lasts, beside the others or in place of them |
//! | `restarts` | restarts at chosen moments |
//! | `damage`, `last_copy`, `old_copies` | flipped bits, and disks that go back in time |
//! | `shortages` | nodes that are short of space |
//! | `zones` | nodes and zones that die for good |
//! | `churn`, `mistakes`, `restores` | operators |
//!
//! A fault keeps its state to itself. It takes the [`World`] if that is enough, and the cluster if it has to start,
//! stop or ask a node.

pub(crate) mod churn;
pub(crate) mod damage;
pub(crate) mod last_copy;
pub(crate) mod long;
pub(crate) mod mistakes;
pub(crate) mod old_copies;
pub(crate) mod outages;
mod partitions;
pub(crate) mod recurring;
pub(crate) mod restarts;
mod restores;
pub(crate) mod shortages;
pub(crate) mod zones;

use crate::swarm::hazards;
use crate::world::World;
use crate::world::network::NodeIndex;
use crate::world::node::leader;
use churn::Operator;
use damage::Damage;
use last_copy::LastCopy;
use mistakes::CarelessOperator;
use old_copies::OldCopies;
use outages::OUTAGES;
use partitions::SHAPES;
use recurring::FAULTS;
use restarts::NEW_LEADER_DIES;
use shortages::LowSpace;

/// The faults that remember something between their events.
pub(crate) struct Faults {
    pub(crate) operator: Operator,
    pub(crate) careless: CarelessOperator,
    pub(crate) damage: Damage,
    pub(crate) last_copy: LastCopy,
    pub(crate) low_space: LowSpace,
    old_copies: OldCopies,
}

impl Faults {
    pub(crate) fn new(world: &mut World) -> Self {
        Self {
            operator: Operator::default(),
            careless: CarelessOperator::new(world.seed),
            damage: Damage::new(world),
            last_copy: LastCopy::new(world.seed),
            low_space: LowSpace::new(world.seed),
            old_copies: OldCopies::default(),
        }
    }
}

/// The names of all faults, as in [`Report::faults`](crate::Report).
pub fn fault_names() -> Vec<&'static str> {
    let faults = FAULTS.map(|(_, name)| name);
    let shapes = SHAPES.map(|(_, name, _)| name);
    let outages = OUTAGES.map(|(_, name)| name);
    [
        &faults[..],
        &shapes,
        &outages,
        &[NEW_LEADER_DIES, shortages::NAME],
        &churn::TASKS,
        &mistakes::NAMES,
        &damage::NAMES,
        &hazards::NAMES,
        &long::NAMES,
        &zones::NAMES,
    ]
    .concat()
}

/// A leader as often as the seed decides, else any node.
fn choose_victim(world: &mut World) -> NodeIndex {
    let leading = |node_index: &NodeIndex| world.nodes[*node_index].replicas.values().find_map(leader).is_some();
    let leaders: Vec<NodeIndex> = (0..world.nodes.len()).filter(leading).collect();
    if !leaders.is_empty() && world.random.below(10) < world.swarm.leaders_first {
        return *world.random.pick(&leaders);
    }
    world.random.below(world.nodes.len() as u64) as NodeIndex
}
