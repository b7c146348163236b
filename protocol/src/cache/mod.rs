//! Messages of the cache. The node that receives a request serves it from its own cache and never forwards it.
//!
//! Each key has a home, the leader of its group, which keeps the copies of all nodes coherent. A write is answered after
//! every other copy is invalid. An answer to a read carries the value's version, the state of the line, and the source
//! of the value. The messages about copies in a client's own process are in `copies`.
//! `docs/cache.md` in this crate describes each command.

mod batch;
mod copies;
mod lifetime;
mod owners;
mod parts;
mod prefix_watch;
mod redis;
mod reserved;
mod write;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::lock::IfToken;
use crate::spec::specs;

pub use batch::*;
pub use copies::*;
pub use lifetime::*;
pub use owners::*;
pub use parts::refuse_parts;
pub use prefix_watch::*;
pub use redis::*;
pub use reserved::is_reserved_name;
pub use write::*;

/// State of a line in the cache of the asked node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LineState {
    /// Modified: the only copy, newer than main memory. This node may write it.
    M,
    /// Exclusive: the only copy, equal to main memory.
    E,
    /// Shared: other nodes may have copies.
    S,
    /// Invalid: no copy.
    I,
}

/// Version of a value, ordered by epoch, then count. The version of a missing key is at least that of its deletion, and
/// lower than that of the next write. It may differ between two reads, and no condition matches it: use `Absent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Version {
    /// Index of the log entry that wrote the value, or that made its writer the owner of the line.
    pub epoch: u64,
    /// Counts the writes of the key that share the entry, and then the owner's writes since. The first one has 0.
    pub count: u64,
}

impl fmt::Display for Version {
    /// `epoch.count`, which is also the form in REST.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.count)
    }
}

/// Where a read found its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// This node's own cache, without a message to other nodes.
    LocalCache,
    /// The bus.
    MainMemory,
}

/// Reads a key through the cache of the asked node. Linearizable.
///
/// Errors: `BusLeaseLapsed`; `OwnerAway`, with the owner's name as the hint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
}

/// Answer to [`Get`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Got {
    /// Nil if the key does not exist.
    pub value: Option<Bytes>,
    /// The version of the value.
    pub version: Version,
    /// The state of this node's line after the read.
    pub state: LineState,
    /// Where the value came from.
    pub source: Source,
    /// The content type that the writer gave; empty if it gave none.
    #[serde(default)]
    pub content_type: String,
}

/// The condition of a write, checked at the instant of the write. If it does not hold, nothing is written and the error
/// is `ConditionFailed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash, Serialize, Deserialize)]
pub enum OnlyIf {
    /// No condition.
    #[default]
    Anything,
    /// The key does not exist (put-if-absent).
    Absent,
    /// The key exists.
    Present,
    /// The key exists in this version (compare-and-swap).
    Version(Version),
}

/// Writes a key. Acknowledged once no node can serve the old value any more and the new one is durable.
///
/// Errors: `ConditionFailed`, with the current version as the hint (epoch, dot, count; empty if the key does not
/// exist); `StaleFill`; `BusLeaseLapsed`; `OwnerAway` if the condition needs a value whose owner is unavailable.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Put {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// At most [`crate::limits::VALUE_BYTES_MAX`] bytes.
    #[serde(deserialize_with = "crate::codec::sliced")]
    pub value: Bytes,
    /// The condition of the write.
    #[serde(default)]
    pub only_if: OnlyIf,
    /// Time to live in milliseconds of log time, counted from the write, up to [`crate::limits::TTL_MS_MAX`]; 0 for no
    /// expiry, also if the previous value had one: see [`WriteKey::keep_ttl`]. A write with a time to live is a
    /// write-through.
    #[serde(default)]
    pub ttl_ms: u64,
    /// Demands a write-through: the acknowledgement waits for a majority. False leaves the choice to the node. It
    /// writes through unless the key has one of its write-back prefixes. To ask for write-back, use [`WriteKey`].
    #[serde(default)]
    pub through: bool,
    /// The content type, for readers; at most [`crate::limits::CONTENT_TYPE_BYTES_MAX`] bytes, or empty.
    #[serde(default)]
    pub content_type: String,
    /// The token of the fill lease under which the value was computed, see [`GetOrFill`]; 0 for none.
    #[serde(default)]
    pub fill: u64,
    /// The lock grant that must be active, if any. A write with one is a write-through. If the key is ephemeral under
    /// this very grant, and `ttl_ms` is 0, it stays ephemeral.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// Deletes a key, with the same guarantee as [`Put`].
///
/// Errors: `ConditionFailed`, `OwnerAway`, `BusLeaseLapsed`.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Delete {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// The condition of the write.
    #[serde(default)]
    pub only_if: OnlyIf,
    /// As in [`Put`].
    #[serde(default)]
    pub through: bool,
    /// The lock grant that must be active, if any. A write with one is a write-through.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// Adds atomically to a number that the key stores in decimal, once even if messages between the nodes are lost. A
/// missing key counts as 0. The guarantee is that of [`Put`]; the key keeps its remaining time to live.
///
/// Errors: `NotANumber` for any other value, or a sum beyond 64 bits; `OwnerAway`; `BusLeaseLapsed`.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Add {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// The amount to add; may be negative.
    pub by: i64,
    /// As in [`Put`].
    #[serde(default)]
    pub through: bool,
    /// The lock grant that must be active, if any. A write with one is a write-through.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// An [`Add`] to a counter that expires. The time to live starts if the key is missing or has none, and later additions
/// leave it, so the counter counts one fixed window. Always a write-through.
///
/// Errors: those of [`Add`].
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AddExpiring {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// The amount to add; may be negative.
    pub by: i64,
    /// 1 to [`crate::limits::TTL_MS_MAX`] milliseconds of log time.
    pub ttl_ms: u64,
    /// The lock grant that must be active, if any.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// Answer to [`Add`] and [`AddExpiring`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Added {
    /// The new number.
    pub sum: i64,
    /// The version of this write.
    pub version: Version,
}

/// Reads a key. If it does not exist, asks for its fill lease. One caller in the cluster gets that lease; the
/// others wait, each on the node that it asked, until the key is written or the lease passes to them. So the deadline
/// must be longer than a fill takes. The lease ends after `lease_ms`, with any write of the key, with its connection,
/// and with the term of the key's home; a late [`Put`] under it gets `StaleFill`.
///
/// Errors: `OwnerAway`, `BusLeaseLapsed`.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GetOrFill {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// Duration of the lease in milliseconds, 1 to [`crate::limits::FILL_MS_MAX`]. Then it passes to the next waiter.
    pub lease_ms: u32,
}

/// Answer to [`GetOrFill`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filling {
    /// The key's value. Nil if the key does not exist and this caller is to fill it.
    pub found: Option<Got>,
    /// The token for [`Put::fill`] if this caller is to fill the key, otherwise 0.
    pub token: u64,
}

impl Filling {
    /// The key exists.
    pub fn found(got: Got) -> Self {
        Self { found: Some(got), token: 0 }
    }

    /// The key does not exist, and this caller is to fill it.
    pub fn yours(token: u64) -> Self {
        Self { found: None, token }
    }
}

/// Answer to [`Put`] and [`Delete`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The version of this write.
    pub version: Version,
}

/// Reads several keys of any groups, each as if by its own [`Get`]. They are not read at a single instant.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MultiGet {
    /// 1 to [`crate::limits::MULTI_MAX`] keys, each of 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub keys: Vec<String>,
}

/// Answer to [`MultiGet`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultiGot {
    /// One result per key, in the order of the request. Once the values exceed [`crate::limits::MULTI_BYTES_MAX`] bytes
    /// in total, the later ones are `TooLarge`.
    pub results: Vec<Result<Got, Error>>,
}

/// Writes several keys like a [`WriteKeys`] that is not atomic: each write succeeds or fails independently.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MultiPut {
    /// 1 to [`crate::limits::MULTI_MAX`] writes, with values of [`crate::limits::MULTI_BYTES_MAX`] bytes in total.
    pub puts: Vec<Put>,
}

/// Answer to [`MultiPut`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultiWritten {
    /// One result per write, in the order of the request.
    pub results: Vec<Result<Written, Error>>,
}

/// Lists the keys of one group in main memory, in order. Linearizable; the group's leader answers. Keys that their
/// owner deleted a moment ago may be among them.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListKeys {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// The common start of the keys, or empty for all. At most [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub prefix: String,
    /// Lists only keys after this one, of at most [`crate::limits::KEY_BYTES_MAX`] bytes; empty to start at the first.
    #[serde(default)]
    pub after: String,
}

/// Answer to [`ListKeys`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// At most [`crate::limits::KEYS_MAX`].
    pub keys: Vec<String>,
    /// Whether more keys follow the last one.
    pub more: bool,
}

/// Deletes all keys with a prefix in all groups, each as if by its own write-through [`Delete`], also if its owner is
/// away. A key written in the meantime may remain. The fill leases of such keys end too.
///
/// Errors: those of [`Delete`]. If one deletion fails, the others are done all the same. `DeadlineExceeded` has the
/// number of deleted keys as its hint: the same request then goes on with the rest.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeletePrefix {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub prefix: String,
}

/// A step of [`DeletePrefix`], which the node takes by itself. Lists the keys of one group that are to be deleted:
/// those of [`ListKeys`], and those with a change under way. The first page ends all fill leases with the prefix.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EndFills {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// [`DeletePrefix::prefix`].
    pub prefix: String,
    /// [`ListKeys::after`].
    pub after: String,
}

/// Answer to [`DeletePrefix`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedPrefix {
    /// Number of deleted keys.
    pub deleted: u64,
}

/// Asks this node to write its dirty line back to main memory now.
///
/// Errors: `NotWrittenHere`, with the node that wrote the line last as the hint; `BusLeaseLapsed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteBack {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
}

/// Answer to [`WriteBack`]: main memory now has the line that this node wrote last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenBack {
    /// The state of this node's line now: E, or lower if another node has taken the line since.
    pub state: LineState,
}

/// Asks this node to write all dirty lines of one group back to main memory now. The node keeps ownership of the lines,
/// except for deleted keys.
///
/// Errors: `DeadlineExceeded` if the home does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteBackAll {
    /// The group, 0 to groups - 1.
    pub group: u32,
}

/// Answer to [`WriteBackAll`]: main memory has everything that this node acknowledged before the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllWrittenBack {
    /// Number of lines that were dirty.
    pub lines: u64,
}

/// Returns all that the asked node knows about a key, and changes nothing. For the whole picture ask every node.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Explain {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
}

/// Answer to [`Explain`].
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Explained {
    /// The asked node.
    pub node: String,
    /// The key's group.
    pub group: u32,
    /// The key's state on this node, including transient ones: I, S, E, M, IS, IS_I, IM, SM or MI.
    pub state: String,
    /// The version of the line on this node, if it has one.
    pub version: Option<Version>,
    /// Whether the line is newer than main memory.
    pub dirty: bool,
    /// Number of requests from this node's clients that wait for the key.
    pub waiting: u32,
    /// Remaining milliseconds of this node's bus lease. Without one (0) the node serves nothing.
    pub lease_ms: u64,
    /// The most recent state changes on this node, oldest first; at most [`crate::limits::TRANSITIONS_MAX`].
    pub transitions: Vec<Transition>,
    /// The home's view of the key, if this node is its home.
    pub home: Option<Box<HomeView>>,
}

/// A state change of a key on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// Milliseconds ago.
    pub ago_ms: u64,
    /// The old state.
    pub from: String,
    /// The new state.
    pub to: String,
    /// The message or operation that caused it.
    pub why: String,
}

/// The view of a key's home.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HomeView {
    /// Version of the value in main memory. Nil if the key does not exist.
    pub version: Option<Version>,
    /// Size of that value.
    pub bytes: u64,
    /// The node that wrote it; empty if the key does not exist.
    pub writer: String,
    /// The node that may write the key and may have a newer value; empty if there is none.
    pub owner: String,
    /// Whether the owner has a bus lease, so that it can be asked for the value.
    pub owner_present: bool,
    /// The nodes that may have a copy.
    pub sharers: Vec<String>,
    /// Description of what the current transaction waits for; empty if there is none.
    pub busy: String,
    /// Number of requests from nodes that wait behind that transaction.
    pub waiting: u32,
    /// Milliseconds of log time until the key expires; 0 for never.
    pub expires_in_ms: u64,
    /// Number of nodes with clients that wait to fill the key, including the one that may fill it now.
    pub filling: u32,
    /// The value exists only in Redis, not in the log. The version is then that of the cached copies, if there are any.
    #[serde(default)]
    pub in_redis: bool,
}

/// Declares the unwritten lines of a dead node lost, so that reads stop waiting for them and return the value in main
/// memory. This is an operator's decision. Any node forwards the request to the leader of the group. If the node runs
/// again with a new data directory, this concerns only the keys that it owned with an earlier one.
///
/// Errors: `InvalidArgument` while the node has a bus lease, and owns no such keys; `NotReady` while a new home waits
/// for the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Evacuate {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// Name of the dead node, 1 to [`crate::limits::NAME_BYTES_MAX`] bytes.
    pub node: String,
}

/// Answer to [`Evacuate`] and [`ReleaseKeys`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evacuated {
    /// Number of keys that the node still owned when asked. Repeat the request until it is 0.
    pub keys: u64,
}

specs! {
    Get { key } {
        check: [validate::key(key)],
        needs: [On(CacheRead, key)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Put { key, value, only_if, ttl_ms, through, content_type, fill, if_token } {
        check: [
            validate::key(key),
            validate::if_token(if_token.as_ref()),
            at_most("value", value.len(), VALUE_BYTES_MAX),
            at_most("content_type", content_type.len(), CONTENT_TYPE_BYTES_MAX),
            in_range("ttl_ms", *ttl_ms, 0, TTL_MS_MAX),
        ],
        needs: [On(Action::CacheWrite, key), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect {
            if_token: if_token.as_ref(),
            payload_bytes: value.len(),
            grows: Some(Growth::Other),
            ..Effect::NONE
        },
    }
    Delete { key, only_if, through, if_token } {
        check: [validate::key(key), validate::if_token(if_token.as_ref())],
        needs: [On(Action::CacheWrite, key), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: true, applies_to_topic: false },
        effect: Effect { if_token: if_token.as_ref(), ..Effect::NONE },
    }
    // The answer has the sum.
    Add { key, by, through, if_token } {
        check: [validate::key(key), validate::if_token(if_token.as_ref())],
        needs: [On(CacheRead, key), On(Action::CacheWrite, key), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect { if_token: if_token.as_ref(), grows: Some(Growth::Other), ..Effect::NONE },
    }
    AddExpiring { key, by, ttl_ms, if_token } {
        check: [validate::key(key), in_range("ttl_ms", *ttl_ms, 1, TTL_MS_MAX), validate::if_token(if_token.as_ref())],
        needs: [On(CacheRead, key), On(Action::CacheWrite, key), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect { if_token: if_token.as_ref(), grows: Some(Growth::Other), ..Effect::NONE },
    }
    // A client that fills a key makes others wait for it.
    GetOrFill { key, lease_ms } {
        check: [validate::key(key), in_range("lease_ms", *lease_ms, 1, FILL_MS_MAX)],
        needs: [On(CacheRead, key), On(Action::CacheWrite, key)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect { waits: true, ..Effect::NONE },
    }
    MultiGet { keys } {
        check: [count("keys", keys, 1, MULTI_MAX), keys.iter().try_for_each(|key| validate::key(key))],
        needs: [(CacheRead, keys)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    MultiPut { puts } {
        check: [
            count("puts", puts, 1, MULTI_MAX),
            puts.iter().try_for_each(Put::check),
            at_most("values", puts.iter().map(|put| put.value.len()).sum(), MULTI_BYTES_MAX),
        ],
        needs: [puts.as_slice()],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect {
            payload_bytes: puts.iter().map(|put| put.value.len()).sum(),
            grows: Some(Growth::Other),
            ..Effect::NONE
        },
    }
    ListKeys { group, prefix, after } {
        check: [at_most("prefix", prefix.len(), KEY_BYTES_MAX), at_most("after", after.len(), KEY_BYTES_MAX)],
        needs: [OnAll(CacheLook, prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    EndFills { group, prefix, after } {
        check: [at_most("prefix", prefix.len(), KEY_BYTES_MAX), at_most("after", after.len(), KEY_BYTES_MAX)],
        needs: [OnAll(Action::CacheWrite, prefix), OnAll(CacheLook, prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    DeletePrefix { prefix } {
        check: [not_empty("prefix", prefix), at_most("prefix", prefix.len(), KEY_BYTES_MAX)],
        needs: [OnAll(Action::CacheWrite, prefix)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    WriteBack { key } {
        check: [validate::key(key)],
        needs: [On(Action::CacheWrite, key)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    WriteBackAll { group } {
        check: [],
        needs: [OnAll(Action::CacheWrite, "")],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Explain { key } {
        check: [validate::key(key)],
        needs: [On(CacheLook, key)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Evacuate { group, node } {
        check: [name("node", node)],
        needs: [Somewhere(ClusterChange)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
