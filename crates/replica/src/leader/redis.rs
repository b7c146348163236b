//! The connection to Redis, if the cache's values are there. It is open while this node leads, and serves the home
//! and the listings of keys.

use std::collections::BTreeMap;

use trine_cache::{RedisAnswer, RedisStage, RedisStatus};
use trine_primitives::ids::Term;
use trine_protocol::cache::{Keys, ListKeys};
use trine_protocol::{Error, ErrorCode, Response};

use crate::answer::ReplyTo;
use crate::group::Group;
use crate::handoff::ToBodies;
use crate::leader::Leadership;
use crate::leader::home::list_keys;
use crate::redis::{MainMemory, MainMemoryEvent, RedisReport, RedisSettings};
use crate::step::Step;

/// Listings that wait for Redis; one more gets `Overloaded`.
const LISTS_MAX: usize = 1_024;
const WITHOUT_FLAG: &str = "the group's leader was started without --main-memory";

/// The leader's view of Redis.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The connection is open, and Redis answers.
    is_ready: bool,
    /// The group has left Redis, and the connection is closed.
    is_closed: bool,
    /// Why Redis cannot be used. None also during the first attempt to connect.
    pub(super) outage: Option<String>,
    settings: RedisSettings,
    /// The listings that wait for Redis, by the tickets of their reads.
    lists: BTreeMap<u64, (ReplyTo, ListKeys)>,
}

impl Leadership {
    /// None if neither the group nor this node has anything to do with Redis.
    pub(crate) fn redis_report(&self, group: &Group) -> Option<RedisReport> {
        let memory = group.machine.memory();
        let stage = memory.redis_stage();
        let outage = match stage {
            RedisStage::Unused | RedisStage::Unreached | RedisStage::Restored | RedisStage::Left
                if !group.setup.redis =>
            {
                return None;
            }
            RedisStage::Left => None,
            _ if !group.setup.redis => Some(WITHOUT_FLAG.to_owned()),
            _ => self.redis.outage.clone(),
        };
        let import_lacks_room = self.home.import_lacks_room(memory);
        Some(RedisReport { stage, outage, settings: self.redis.settings.clone(), import_lacks_room })
    }

    /// Closes the connection once the group has left Redis.
    pub(super) fn close_unused_redis(&mut self, group: &Group, step: &mut Step) {
        if group.setup.redis && has_left(group) && !self.redis.is_closed {
            self.end_lists(group, step);
            self.redis = Link { is_closed: true, ..Link::default() };
            step.effects.main_memory.push(MainMemory::Close);
        }
    }

    /// Begins a listing that includes keys in Redis.
    pub(super) fn list_in_redis(
        &mut self,
        group: &Group,
        step: &mut Step,
        ticket: u64,
        reply_to: ReplyTo,
        list: &ListKeys,
    ) {
        if !group.setup.redis {
            return step.answer(reply_to, Err(cannot_list(WITHOUT_FLAG)));
        }
        if self.redis.lists.len() >= LISTS_MAX {
            let what = format!("{LISTS_MAX} listings wait for Redis already");
            return step.answer(reply_to, Err(Error::new(ErrorCode::Overloaded, what).retry_after(250)));
        }
        self.redis.lists.insert(ticket, (reply_to, list.clone()));
        step.effects.main_memory.push(MainMemory::List(self.home.term(), ticket, list.clone()));
    }

    fn listed(&mut self, group: &Group, step: &mut Step, ticket: u64, result: Result<Keys, String>) {
        let Some((reply_to, list)) = self.redis.lists.remove(&ticket) else { return };
        let memory = group.machine.memory();
        let answer = match result {
            _ if memory.decides_prefix(&list.prefix) => list_keys(group, step, &list),
            Ok(mut in_redis) => {
                let page = memory.list_with_redis(&list.prefix, &list.after, group.clocks(step.now), &in_redis);
                // The log has deleted all keys of this page, and a client cannot continue from an empty one.
                if page.more
                    && page.keys.is_empty()
                    && let Some(after) = in_redis.keys.pop()
                {
                    return self.list_in_redis(group, step, ticket, reply_to, &ListKeys { after, ..list });
                }
                Ok(Response::ListKeys(page))
            }
            Err(why) => Err(cannot_list(&why)),
        };
        step.answer(reply_to, answer);
    }

    fn end_lists(&mut self, group: &Group, step: &mut Step) {
        while let Some(ticket) = self.redis.lists.keys().next().copied() {
            self.listed(group, step, ticket, Err("Redis has stopped answering".to_owned()));
        }
    }

    pub(super) fn redis_status(&self, group: &Group) -> RedisStatus {
        if !group.setup.redis || has_left(group) {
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
        if term != self.home.term() || term != group.raft.term() || self.redis.is_closed {
            return;
        }
        match event {
            MainMemoryEvent::Opened => {
                self.redis.outage = None;
                self.redis.is_ready = true;
                step.hand_off(ToBodies::ForgetRedisCalls);
                self.with_home(group, step, |home, turn| home.redis_reconnected(turn));
            }
            MainMemoryEvent::Lost => {
                self.end_lists(group, step);
                self.redis.is_ready = false;
                step.hand_off(ToBodies::ForgetRedisCalls);
                self.with_home(group, step, |home, turn| home.redis_reconnected(turn));
            }
            MainMemoryEvent::Failed(why) => self.redis.outage = Some(why),
            MainMemoryEvent::Settings(settings) => self.redis.settings = settings,
            MainMemoryEvent::Listed(ticket, result) => self.listed(group, step, ticket, result),
            MainMemoryEvent::Silent => {
                self.end_lists(group, step);
                self.redis.outage = Some("Redis does not answer".to_owned());
                self.redis.is_ready = false;
                self.with_home(group, step, |home, turn| home.redis_answered(turn, RedisAnswer::All));
            }
            MainMemoryEvent::Heard => {
                self.redis.outage = None;
                self.redis.is_ready = true;
            }
            MainMemoryEvent::Said(answer) => {
                self.with_home(group, step, |home, turn| home.redis_answered(turn, answer));
            }
        }
    }
}

fn has_left(group: &Group) -> bool {
    group.machine.memory().redis_stage() == RedisStage::Left
}

fn cannot_list(why: &str) -> Error {
    Error::new(ErrorCode::MainMemoryAway, format!("the list would lack the keys in Redis: {why}")).retry_after(500)
}
