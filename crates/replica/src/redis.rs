//! What a replica and its connection to Redis tell each other, if the cache's values are there.

use trine_cache::{RedisAnswer, RedisCall, RedisStage};
use trine_primitives::ids::Term;
use trine_protocol::cache::{Keys, ListKeys};

/// An operation on the connection to Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MainMemory {
    /// Connects, and retries until that succeeds. Sets the fence in Redis to this term, so that Redis rejects earlier
    /// leaders.
    Open(Term),
    /// Closes the connection, because this node no longer leads or the group has left Redis. Calls in flight no longer
    /// matter.
    Close,
    /// Sends a call of this term.
    Call(Term, RedisCall),
    /// Lists a page of the group's keys in Redis. This is answered even without a connection. The page includes every
    /// store that was answered before it.
    List(Term, u64, ListKeys),
}

/// An event of the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MainMemoryEvent {
    /// The connection is open, and the fence is set.
    Opened,
    /// The connection was lost.
    Lost,
    /// An attempt to connect has failed, for this reason. The node keeps retrying.
    Failed(String),
    /// The settings of Redis were checked.
    Settings(RedisSettings),
    /// The answer to the `List` with this number.
    Listed(u64, Result<Keys, String>),
    /// Redis is silent, so its reports of changed keys may be missing. Calls may still be answered.
    Silent,
    /// Redis has answered again, on the same connection.
    Heard,
    /// Redis answered a call.
    Said(RedisAnswer),
}

/// What Redis' own configuration means for the values in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisSettings {
    /// One sentence for each setting that can lose written values.
    pub risks: Vec<String>,
    /// The safe settings, such as `appendonly yes`, of which Redis does not say whether it has them.
    pub unchecked: Vec<String>,
}

/// What a group's leader tells operators about Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisReport {
    /// The group's stage.
    pub stage: RedisStage,
    /// Why the leader cannot use Redis, if it needs to.
    pub outage: Option<String>,
    /// The settings at the last check.
    pub settings: RedisSettings,
    /// See [`Home::import_lacks_room`](trine_cache::Home::import_lacks_room).
    pub import_lacks_room: bool,
}
