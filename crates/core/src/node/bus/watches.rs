//! Watches of keys: the node polls a watched key through the agent, with a read like that of any client.

use std::sync::Arc;

use trine_protocol::cache::Get;
use trine_protocol::{Error, Response, Rpc};

use crate::cache::{CacheOperation, WatchStep};
use crate::node::{Replica, Step};

impl Replica {
    /// Does all that is due for the watched keys.
    pub(crate) fn serve_watches(&mut self, step: &mut Step) {
        let now_us = step.now.mono_us;
        loop {
            let has_lease = self.agent.valid_tag(now_us).is_some();
            let Some(next) = self.watches.next(now_us, has_lease, self.requests.next_id()) else { return };
            match next {
                WatchStep::Answer(answers) => {
                    for (id, result) in answers {
                        self.reply(step, id, result);
                    }
                }
                WatchStep::Poll(key) => {
                    let read_id = self.requests.insert_watch_read(Arc::clone(&key), now_us);
                    self.with_agent(step, |agent, turn| agent.operation(turn, read_id, &key, CacheOperation::Get));
                }
            }
        }
    }

    /// Answers the watchers for which a read of their key has found a change.
    pub(crate) fn watch_read_done(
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
            self.reply(step, caller, result);
        }
    }
}
