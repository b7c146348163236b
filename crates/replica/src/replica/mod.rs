//! Wires the parts of a replica together. It gives each input to its part, and passes on what that part hands off.
//!
//! | module | job |
//! | --- | --- |
//! | `inputs`, `tick` | give each input to its part |
//! | `admitting` | lets new work wait for its turn on the way there |
//! | `handoffs` | passes on what one part asks of another |
//! | `bus` | routes the cache's messages between agent, home and other nodes |
//! | `settle` | runs raft and the bus until nothing more follows, and applies the committed entries |
//! | `status`, `rest`, `drain` | ask the parts on behalf of the node |
//! | `advance` | runs the parts while the clock of an ephemeral node moves |

mod admitting;
mod advance;
mod bus;
mod drain;
mod handoffs;
mod inputs;
mod rest;
mod settle;
mod status;
mod tick;

use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Now;
use trine_primitives::record::BadRecord;
use trine_queue::Permissions;

use crate::Setup;
use crate::admission::Admission;
use crate::bodies::Bodies;
use crate::cache_node::CacheNode;
use crate::durability::Durability;
use crate::effect::{Effects, Input};
use crate::ephemeral::Ephemeral;
use crate::group::Group;
use crate::handoff::Handoffs;
use crate::health::Health;
use crate::leader::role::{Role, Standby};
use crate::membership::Membership;
use crate::recovered::Recovered;
use crate::requests::Requests;
use crate::step::{BusQueues, Step};

/// Once a batch of inputs has added this many bytes to the log, they are written before more inputs are taken.
pub(super) const TOGETHER_BYTES_MAX: usize = 1024 * 1024;

/// One group on one node.
#[derive(Debug)]
pub struct Replica {
    pub(super) group: Group,

    // The parts. Every node has them for every group, with or without a log.
    admission: Admission,
    pub(super) requests: Requests,
    pub(super) role: Role,
    cache: CacheNode,
    bodies: Bodies,
    pub(super) durability: Durability,
    pub(super) membership: Membership,
    pub(super) health: Health,
    /// Some on a node for tests, whose clock can be moved.
    ephemeral: Option<Box<Ephemeral>>,

    /// The empty queues of the last step.
    spare_queues: Option<(Box<BusQueues>, Handoffs)>,
    /// When the last tick came. None if an input since then needs another.
    ticked_us: Option<u64>,
}

impl Replica {
    /// Creates a replica from the state that its node found on disk.
    ///
    /// # Errors
    /// If that state cannot be read.
    pub fn new(setup: Setup, recovered: Recovered, now: Now) -> Result<Self, BadRecord> {
        Self::with_records(setup, recovered, &mut std::iter::empty(), now)
    }

    /// Like [`Replica::new`], for a node that reads the records of the state while they are restored.
    ///
    /// # Errors
    /// As [`Replica::new`].
    pub fn with_records(
        setup: Setup,
        recovered: Recovered,
        records: &mut dyn Iterator<Item = (Vec<u8>, Bytes)>,
        now: Now,
    ) -> Result<Self, BadRecord> {
        let cache = CacheNode::new(&setup, &recovered.journal, now);
        // The shift clears the top bit, so that request ids cannot overflow.
        let first_request = if bugs::has(Bug::RequestIdsFromTheClock) { now.mono_us } else { setup.seed >> 1 };
        let mut group = Group::restore(setup, recovered, records, now)?;
        Ok(Self {
            admission: Admission::new(group.setup.timing.window_bytes_max),
            requests: Requests::new(first_request),
            role: Role::Follower(Standby::default()),
            cache,
            bodies: Bodies::default(),
            durability: Durability::new(&group),
            membership: Membership::new(&mut group),
            health: Health::default(),
            ephemeral: None,
            spare_queues: None,
            ticked_us: None,
            group,
        })
    }

    /// Lets schedules send under the current permissions and quotas of the identities that created them.
    pub fn set_permissions(&mut self, permissions: Arc<dyn Permissions>) {
        self.group.permissions = Some(permissions);
    }

    /// Handles one input.
    pub fn handle(&mut self, now: Now, input: Input) -> Effects {
        self.handle_all(&mut std::iter::once((now, input)))
    }

    /// Handles a batch of inputs, each with the time at which it is read. They are handled one after the other, but
    /// raft's writes and messages leave once for the whole batch, and then committed entries are applied (see
    /// [`Replica::is_replaying`]). Stops early if the write would grow too large; the caller then calls again with the
    /// rest.
    pub fn handle_all(&mut self, inputs: &mut dyn Iterator<Item = (Now, Input)>) -> Effects {
        let Some((now, input)) = inputs.next() else { return Effects::default() };
        let (bus, handoffs) = self.spare_queues.take().unwrap_or_default();
        let mut step = Step::new(now, bus, handoffs);
        let full_log_bytes = self.group.raft.log_bytes() + TOGETHER_BYTES_MAX;
        self.take(&mut step, input);
        while self.group.fatal.is_none() && self.group.raft.log_bytes() < full_log_bytes {
            let Some((now, input)) = inputs.next() else { break };
            self.settle_bus(&mut step);
            step.now = now;
            self.take(&mut step, input);
        }
        // A window of appends takes many calls in a row. If each applied its share, the other inputs would wait long.
        let is_cut_short = self.group.raft.log_bytes() >= full_log_bytes;
        step.apply_bytes_left = if is_cut_short { 0 } else { self.group.setup.timing.apply_bytes_max };
        self.settle(&mut step);
        self.continue_advance(&mut step);
        step.handoffs.check_passed_on();
        if step.is_quiet() {
            self.spare_queues = Some((step.bus, step.handoffs));
        }
        step.effects.fatal = self.group.fatal.clone();
        step.effects
    }

    /// Whether this follower has committed entries left to apply. [`Input::Replay`] should then follow at once.
    pub fn is_replaying(&self) -> bool {
        self.group.raft.is_replaying()
    }

    /// Checks the invariants of all parts, between two steps. Only for tests and the simulator.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check_invariants(&self) {
        // A replica that cannot continue has stopped in the middle of its work.
        if self.group.fatal.is_some() {
            return;
        }
        bugs::check_invariants(|| {
            let raft = &self.group.raft;
            assert!(!raft.is_replaying() || raft.applied() < raft.commit(), "a replay without entries would never end");
            // While the clock moves, ticks are dropped.
            self.requests.check_invariants(self.ticked_us.filter(|_| !self.clock_is_moving()));
            self.admission.check_invariants(self.requests.tickets());
            self.role.check_invariants(&self.group);
            self.cache.check_invariants(&self.requests.watches());
            self.bodies.check_invariants();
            self.durability.check_invariants(&self.group);
            self.membership.check_invariants(&self.group);
            self.health.check_invariants();
        });
    }
}
