//! Watches of keys: their looks are reads of the agent, like those of any client.

use std::sync::Arc;

use trine_protocol::cache::Get;
use trine_protocol::{Error, Response, Rpc};

use crate::cache::{CacheOperation, WatchStep};
use crate::node::{Replica, Step};

impl Replica {
    /// Does all that is due for the watched keys.
    pub(crate) fn tend_watches(&mut self, step: &mut Step) {
        let now_us = step.now.mono_us;
        while let Some(next) =
            self.watches.next(now_us, self.agent.valid_tag(now_us).is_some(), self.requests.next_id())
        {
            match next {
                WatchStep::Answer(answers) => answers.into_iter().for_each(|(id, result)| self.reply(step, id, result)),
                WatchStep::Look(key) => {
                    let look = self.requests.insert_look(Arc::clone(&key), now_us);
                    self.with_agent(step, |agent, turn| agent.operation(turn, look, &key, CacheOperation::Get));
                }
            }
        }
    }

    /// Answers the watchers for which a look has news.
    pub(crate) fn looked(&mut self, step: &mut Step, look: u64, key: &Arc<str>, result: Result<Response, Error>) {
        let read =
            result.map(|response| Get::answer(response).expect("the agent answers a read with what it has read"));
        let until_us = read.as_ref().ok().and_then(|got| self.agent.stable_until_us(key, got.version));
        for (caller, result) in self.watches.looked(step.now.mono_us, (key, look), read, until_us) {
            self.reply(step, caller, result);
        }
    }
}
