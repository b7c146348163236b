//! The stand-in for the server: it starts and stops replicas, gives them their inputs, and performs their effects.
//!
//! ```text
//!   a message, a tick, a request ──▶ handle ──▶ step of the replica ──▶ checkers ──▶ perform
//!                                                                    disk, network, clients, Redis ◀─┘
//! ```
//!
//! Faults act on a [`Cluster`] from outside. Only `step_faults` and `versions` are here, because they strike in the
//! middle of a step or a start.

mod effects;
mod handshakes;
pub(crate) mod old_logs;
mod pauses;
mod processes;
mod requests;
mod step_faults;
mod steps;
mod storage;
mod versions;

use crate::checker::Checkers;
use crate::clients::Clients;
use crate::redis::Redis;
use crate::world::World;
use versions::Versions;

/// The world, and everything that takes the effects of its replicas.
pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) checkers: Checkers,
    pub(crate) clients: Clients,
    pub(crate) redis: Redis,
    pub(crate) versions: Versions,
    /// How many requests operators have sent.
    operator_requests: u64,
}

impl Cluster {
    pub(crate) fn new(mut world: World) -> Self {
        Self {
            checkers: Checkers::new(&world.swarm),
            clients: Clients::new(&mut world),
            redis: Redis::default(),
            versions: Versions::new(world.seed, &world.swarm, world.allows_more_faults()),
            operator_requests: 0,
            world,
        }
    }
}
