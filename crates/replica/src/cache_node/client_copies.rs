//! Client-side caches: the copies of cache lines that clients keep. The agent does not know about them, so this module
//! sits between the agent and its callers.

use trine_cache::{CacheOperation, ClientCopies, ClientCopiesOut, ToHome};
use trine_primitives::sequence::Sequences;
use trine_protocol::Response;
use trine_protocol::cache::{
    CopiesDropped, CopiesKept, CopiesReported, CopyGot, DropCopies, Got, KeepCopies, LineState, ReportCopies,
};

use crate::cache_node::CacheNode;
use crate::handoff::ToCache;
use crate::step::Step;

impl CacheNode {
    /// The number of copies that clients of this node have, and the number of notices sent to them.
    pub(crate) fn copies(&self) -> (usize, u64) {
        (self.copies.count(), self.copies.notices())
    }

    /// Holds back an agent's message to the home until the clients' copies are gone too. Returns it if it can leave
    /// now.
    pub(crate) fn pass_copies(&mut self, step: &mut Step, message: ToHome) -> Option<ToHome> {
        self.with_copies(step, |copies, now_us, out| copies.pass(now_us, message, out))
    }

    pub(crate) fn tick_copies(&mut self, step: &mut Step) {
        self.with_copies(step, |copies, now_us, out| copies.tend(now_us, out));
    }

    /// Renews the lease of a client's copies.
    pub(super) fn keep_copies(&mut self, step: &Step, keep: &KeepCopies) -> Response {
        let now_us = step.now.mono_us;
        let left_us = self.agent.lease_left_us(now_us);
        let lease = self.copies.renew(now_us, keep.copies, keep.number, left_us);
        Response::KeepCopies(CopiesKept { lease })
    }

    /// Notes that a client has dropped the copies that a notice named.
    pub(super) fn drop_copies(&mut self, step: &mut Step, drop: &DropCopies) -> Response {
        self.with_copies(step, |copies, now_us, out| copies.dropped(now_us, drop.copies, drop.notice, out));
        Response::DropCopies(CopiesDropped {})
    }

    /// Tells the home that a client has read some of its copies.
    pub(super) fn report_copies(
        &mut self,
        step: &mut Step,
        sequences: &mut Sequences,
        report: &ReportCopies,
    ) -> Response {
        let keys = Vec::from_iter(report.keys.iter().filter(|key| self.copies.has(report.copies, key)));
        self.with_agent(step, sequences, |agent, turn| agent.report_reads(turn, &keys));
        Response::ReportCopies(CopiesReported {})
    }

    /// Answers a read of a client that wants to keep a copy.
    pub(super) fn got_copy(&mut self, step: &mut Step, client: u64, key: &str, got: Got) -> Response {
        let now_us = step.now.mono_us;
        let left_us = self.agent.lease_left_us(now_us);
        let lease = match self.agent.stable_until_us(key, got.version) {
            Some(until_us) if got.state != LineState::I => {
                self.with_copies(step, |copies, _, out| copies.grant(now_us, client, key, until_us, left_us, out))
            }
            _ => None,
        };
        Response::GetCopy(CopyGot { got, lease })
    }

    fn with_copies<T>(
        &mut self,
        step: &mut Step,
        act: impl FnOnce(&mut ClientCopies, u64, &mut ClientCopiesOut) -> T,
    ) -> T {
        let mut out = ClientCopiesOut::default();
        let result = act(&mut self.copies, step.now.mono_us, &mut out);
        step.effects.push.extend(out.notify.into_iter().map(|(client, gone)| (client, gone.into())));
        step.bus.to_home.extend(out.to_home);
        for (caller, key, operation) in out.operations {
            step.hand_off(ToCache::Begin { id: caller, key, operation });
        }
        result
    }

    /// Starts a client's cache operation, once no other client has a copy that it would change.
    pub(super) fn begin_operation(&mut self, step: &mut Step, id: u64, key: String, operation: CacheOperation) {
        let admitted = self.with_copies(step, |copies, now_us, out| copies.admit(now_us, id, &key, operation, out));
        if let Some(operation) = admitted {
            step.hand_off(ToCache::Begin { id, key, operation });
        }
    }
}
