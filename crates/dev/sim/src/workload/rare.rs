//! Commands that no other workload sends. They run beside the [workflows](super::workflows).
//!
//! No model judges their answers. They have to be answered in time, to leave all replicas with the same state, also
//! after a restore from a snapshot, and to break no promise of another command.

use trine_primitives::ids::{GroupId, NodeId};
use trine_primitives::random::Random;
use trine_protocol::cache::WriteBackAll;
use trine_protocol::cluster::Transfer;
use trine_protocol::lock::{Acquire, FenceFor, ForceReleaseSeen, HoldAtLeast, KeepPlace, Unfence, UnfencePrefix};
use trine_protocol::queue::{PutSchedule, PutScheduleWithin, Schedule, ScheduleWindow, Timing};
use trine_protocol::{Request, Response};

use super::workflows::{FENCE_TOKEN_MAX, OUTBOX};
use super::{Drawn, FAR_MS, one_of};
use crate::checker::{Operation, Verdict};
use crate::swarm::Swarm;

/// The name of their lock, their queue and its schedule.
const NAME: &str = "rare";
const GROUP: GroupId = GroupId(0);

/// Whether it acquires the lock that the checker of locks has to leave out.
pub(crate) fn is_named(request: &Request) -> bool {
    matches!(request, Request::Acquire(acquire) if acquire.lock == NAME)
}

/// The last grant of that lock.
#[derive(Debug, Default)]
pub(super) struct Known {
    holder: String,
    token: u64,
}

impl Known {
    pub(super) fn next(&self, random: &mut Random, swarm: &Swarm) -> Drawn {
        let acquire = Acquire { wait_ms: 150, ..Acquire::new(NAME, one_of(random, &["ann", "bob"]), 1_000) };
        let (resource, token) = (OUTBOX.to_owned(), random.between(1, FENCE_TOKEN_MAX));
        let may_change_leader = !swarm.hazards.steady && swarm.hazards.outage.is_none();
        let request = match random.below(100) {
            0..10 => FenceFor { resource, token, ttl_ms: FAR_MS }.into(),
            10..17 => Unfence { resource, token }.into(),
            17..25 => UnfencePrefix { group: GROUP.0, prefix: resource }.into(),
            25..35 if self.token > 0 => {
                let (lock, client) = (NAME.to_owned(), self.holder.clone());
                HoldAtLeast { lock, client, token: self.token, at_least_ms: 1_500, also: Vec::new() }.into()
            }
            35..45 if self.token > 0 => ForceReleaseSeen::new(NAME, self.token).into(),
            45..65 => KeepPlace::new(&acquire, 300).into(),
            65..68 => put_schedule(random).into(),
            68..73 => WriteBackAll { group: GROUP.0 }.into(),
            73..78 if may_change_leader => {
                let node = NodeId::numbered(random.below(swarm.nodes as u64) as usize);
                Transfer { group: GROUP.0, node: node.as_str().to_owned() }.into()
            }
            _ => acquire.into(),
        };
        (GROUP, request)
    }

    pub(super) fn ended(&mut self, operation: &Operation, verdict: &Verdict) {
        if let (Request::Acquire(acquire), Verdict::Answered(Response::Acquire(granted))) =
            (&operation.request, verdict)
        {
            *self = Self { holder: acquire.client.clone(), token: granted.token };
        }
    }
}

/// It fires seldom, because a run ends only at a moment in which all replicas have caught up.
fn put_schedule(random: &mut Random) -> PutScheduleWithin {
    let definition = Schedule { timing: Timing { every_ms: 5_000, ..Timing::default() }, ..Schedule::default() };
    let put = PutSchedule { queue: NAME.into(), schedule: NAME.into(), definition: Box::new(definition) };
    PutScheduleWithin::new(put, ScheduleWindow::new(0, 0, random.between(1, 1_000)))
}
