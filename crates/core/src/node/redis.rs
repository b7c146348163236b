//! What a replica and its connection to Redis tell each other, if the cache's values are there.

use crate::cache::{RedisAnswer, RedisCall};
use crate::ids::Term;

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
