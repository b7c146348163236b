//! Clients that take a lock and are silent afterwards, because they work under it for its whole lease.
//!
//! Each acquire has a session of its own, so no later command acknowledges its answer. The locks have names of their
//! own, which the audit does not ask for.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::cluster::OpenSession;
use trine_protocol::lock::Acquire;
use trine_replica::effect::SessionRef;

use super::{PlannedRequest, Workload, name, sometimes};

/// The longest lease and the timeout of the sessions: more than the longest fault.
const LONG_MS: u32 = 120_000;
/// So many acquires in a row ask for the same lock, so that some have to wait.
const RIVALS: u64 = 3;

impl Workload {
    pub(super) fn next_holder_request(&mut self, random: &mut Random, client: usize, group: GroupId) -> PlannedRequest {
        let opened = self.clients[client].sessions.as_mut().and_then(|sessions| sessions.pop_first());
        let Some((group, session)) = opened else {
            let request = OpenSession { group: group.0, timeout_ms: LONG_MS }.into();
            return PlannedRequest { group, request, session: None };
        };
        // The node that has opened the session is not the silent one.
        self.switch_node(random, client);
        self.holds += 1;
        let lease_ms = if random.chance(500) { random.between(100, 3_000) as u32 } else { LONG_MS };
        let mut acquire = Acquire::new(name('h', group, self.holds / RIVALS), format!("h{}", self.holds), lease_ms);
        acquire.wait_ms = sometimes(random, 500, 100, 3_000) as u32;
        let session = SessionRef { session: session.id, sequence: 1, acked_below: 1, opens: 0 };
        PlannedRequest { group, request: acquire.into(), session: Some(session) }
    }
}
