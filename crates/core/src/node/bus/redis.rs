//! The connection to Redis, if the cache's values are there. It is open while this node leads, and only the home uses
//! it.

use crate::cache::{RedisAnswer, RedisCall, RedisStatus};
use crate::ids::Term;
use crate::node::{Replica, Step};

/// An operation on the connection to Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MainMemory {
    /// Connects, and retries until that succeeds. Sets the fence in Redis to this term, so that Redis rejects earlier
    /// leaders.
    Open(Term),
    /// Closes the connection, because this node no longer leads. Calls in flight no longer matter.
    Close,
    /// Sends a call of this term.
    Call(Term, RedisCall),
}

/// An event of the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MainMemoryEvent {
    /// The connection is open, and the fence is set.
    Opened,
    /// The connection was lost.
    Lost,
    /// Redis refuses to serve this node, for this reason. The node keeps retrying.
    Refused(String),
    /// Redis is silent, so its reports of changed keys may be missing. Calls may still be answered.
    Silent,
    /// Redis has answered again, on the same connection.
    Heard,
    /// Redis answered a call.
    Said(RedisAnswer),
}

/// This node's view of Redis.
#[derive(Debug, Default)]
pub(crate) struct Link {
    connection: Connection,
    /// Why Redis refuses to serve this node, if it does.
    pub(crate) refusal: Option<String>,
}

/// State of the connection, with the term that it belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Connection {
    #[default]
    Closed,
    Away(Term),
    Ready(Term),
}

impl Replica {
    pub(crate) fn redis_status(&self) -> RedisStatus {
        if !self.setup.redis {
            return RedisStatus::None;
        }
        match self.redis.connection {
            Connection::Ready(term) if term == self.member.raft.term() => RedisStatus::Ready,
            _ => RedisStatus::Away,
        }
    }

    /// Opens the connection when this node starts to lead, and closes it when it stops.
    pub(crate) fn update_redis(&mut self, step: &mut Step) {
        if !self.setup.redis {
            return;
        }
        let home_term = self.member.leadership.as_ref().map(|leadership| leadership.home.term());
        let connection_term = match self.redis.connection {
            Connection::Closed => None,
            Connection::Away(term) | Connection::Ready(term) => Some(term),
        };
        if connection_term == home_term {
            return;
        }
        self.redis.refusal = None;
        if let Some(term) = home_term {
            self.redis.connection = Connection::Away(term);
            step.effects.main_memory.push(MainMemory::Open(term));
        } else {
            self.redis.connection = Connection::Closed;
            step.effects.main_memory.push(MainMemory::Close);
        }
    }

    /// Handles an event of the connection of this term.
    pub(crate) fn main_memory(&mut self, step: &mut Step, term: Term, event: MainMemoryEvent) {
        let open = [Connection::Away(term), Connection::Ready(term)].contains(&self.redis.connection);
        if !open || term != self.member.raft.term() {
            return;
        }
        match event {
            MainMemoryEvent::Opened => {
                self.redis.refusal = None;
                self.redis.connection = Connection::Ready(term);
                self.member.reading.forget_stores();
                self.with_home(step, |home, turn| home.redis_reconnected(turn));
            }
            MainMemoryEvent::Lost => {
                self.redis.connection = Connection::Away(term);
                self.member.reading.forget_stores();
                self.with_home(step, |home, turn| home.redis_reconnected(turn));
            }
            MainMemoryEvent::Refused(why) => self.redis.refusal = Some(why),
            MainMemoryEvent::Silent => {
                self.redis.connection = Connection::Away(term);
                self.with_home(step, |home, turn| home.redis_answered(turn, RedisAnswer::All));
            }
            MainMemoryEvent::Heard => self.redis.connection = Connection::Ready(term),
            MainMemoryEvent::Said(answer) => {
                self.with_home(step, |home, turn| home.redis_answered(turn, answer));
            }
        }
    }
}
