//! Watches of keys: the node polls a watched key through the agent, with a read like that of any client.

use std::sync::Arc;

use trine_cache::WatchStep;
use trine_primitives::ids::Now;
use trine_protocol::cache::Get;
use trine_protocol::{Error, ErrorCode, Response, Rpc};

use crate::cache_node::CacheNode;
use crate::handoff::ToRequests;
use crate::step::Step;

impl CacheNode {
    /// Answers the watchers for which a read of their key has found a change.
    pub(super) fn watch_read_done(
        &mut self,
        step: &mut Step,
        read_id: u64,
        key: &Arc<str>,
        result: Result<Response, Error>,
    ) {
        let read =
            result.map(|response| Get::answer(response).expect("the agent answers a read with what it has read"));
        let until_us = read.as_ref().ok().and_then(|got| self.agent.stable_until_us(key, got.version));
        for (caller, result) in self.watches.polled(step.now.mono_us, (key, read_id), read, until_us) {
            step.hand_off(ToRequests::Finish { id: caller, result });
        }
    }

    /// The next thing that is due for the watched keys. If that is a read, it has to get the id `read_id`.
    pub(crate) fn next_for_watches(&mut self, now: Now, read_id: u64) -> Option<WatchStep> {
        self.watches.next(now.mono_us, self.has_lease(now), read_id)
    }

    /// Ends all watches, because this node is about to stop.
    pub(crate) fn end_watches(&self, step: &mut Step) {
        for id in self.watches.callers() {
            let what = "this node is about to stop; watch the key at another one";
            step.hand_off(ToRequests::Finish { id, result: Err(Error::new(ErrorCode::ShuttingDown, what)) });
        }
    }
}
