//! The connection to Redis, if the cache's values are there. It is open while this node leads, and only the home uses
//! it.

use crate::cache::{RedisAnswer, RedisStatus};
use crate::ids::Term;
use crate::node::group::Group;
use crate::node::handoff::ToBodies;
use crate::node::leader::Leadership;
use crate::node::redis::MainMemoryEvent;
use crate::node::step::Step;

/// The leader's view of Redis.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The connection is open, and Redis answers.
    is_ready: bool,
    /// Why Redis refuses to serve this node, if it does.
    pub(super) refusal: Option<String>,
}

impl Leadership {
    pub(super) fn redis_status(&self, group: &Group) -> RedisStatus {
        if !group.setup.redis {
            return RedisStatus::None;
        }
        if self.redis.is_ready && self.home.term() == group.raft.term() {
            RedisStatus::Ready
        } else {
            RedisStatus::Away
        }
    }

    /// Handles an event of the connection of this term.
    pub(crate) fn main_memory(&mut self, group: &Group, step: &mut Step, term: Term, event: MainMemoryEvent) {
        if term != self.home.term() || term != group.raft.term() {
            return;
        }
        match event {
            MainMemoryEvent::Opened => {
                self.redis.refusal = None;
                self.redis.is_ready = true;
                step.hand_off(ToBodies::ForgetRedisCalls);
                self.with_home(group, step, |home, turn| home.redis_reconnected(turn));
            }
            MainMemoryEvent::Lost => {
                self.redis.is_ready = false;
                step.hand_off(ToBodies::ForgetRedisCalls);
                self.with_home(group, step, |home, turn| home.redis_reconnected(turn));
            }
            MainMemoryEvent::Refused(why) => self.redis.refusal = Some(why),
            MainMemoryEvent::Silent => {
                self.redis.is_ready = false;
                self.with_home(group, step, |home, turn| home.redis_answered(turn, RedisAnswer::All));
            }
            MainMemoryEvent::Heard => self.redis.is_ready = true,
            MainMemoryEvent::Said(answer) => {
                self.with_home(group, step, |home, turn| home.redis_answered(turn, answer));
            }
        }
    }
}
