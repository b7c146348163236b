//! The home of a group whose values are in Redis.
//!
//! If the log has a value that Redis may lack, that counts; otherwise Redis' value does. So a read of a key that only
//! Redis has waits in its transaction until Redis has answered. A write goes into the log first, as always, and then to
//! Redis: see [`stores`]. [`stages`] begins and ends the use of Redis, with the help of [`scan`].
//!
//! ```text
//!   a read, or a conditional write ─▶ Fetch  ─▶ Redis' answer ─▶ as if main memory had that
//!   unflushed in the log           ─▶ Store  ─▶ Redis has it ─▶ Flushed in the log ─▶ Fetch, if there are copies
//!   a value in Redis expires       ─▶ Expire ─▶ Redis has deleted it, or has another one ─▶ removed from the log
//!   somebody else wrote            ─▶ Fetch  ─▶ another value than the copies have ─▶ SnoopInv to all of them
//!   the connection is lost         ─▶ SnoopInv to all copies of all keys that only Redis has
//! ```
//!
//! Redis' notice of an outside write is only a hint: it also reports the home's own writes, and may arrive before or
//! after the answer to a fetch. So a notice restarts a fetch that is in progress, and copies are dropped only if Redis
//! has another value than they. While the log has the last word on a key, notices of it are ignored, and the copies
//! that were made in that time are compared when it ends.
//!
//! # Versions
//! A value from another Redis client gets a version when it is fetched first: the log's index with the number of the
//! transaction, which no home of the group repeats. Redis keeps it beside the value, so every later read of that value
//! gets the same version, and a compare-and-swap fails exactly if the value was replaced.
//!
//! # Caveats
//! - A direct write to Redis is not linearizable with the others: a hit may return the older value until the
//!   invalidation has arrived.
//! - If the log has a newer value of the key, or an owner, the outside write is overwritten.
//! - A full Redis cannot keep the version of such a value. It lasts as long as there are copies then.

mod scan;
mod stages;
mod stores;

pub use scan::{ScanPage, ScannedKey};
pub(super) use stages::StageWork;
pub(super) use stores::RedisTraffic;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::{LOCK_CONTENT_TYPE, Version};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::{Error, ErrorCode};

use super::directory::{BusRequest, Done, Phase, RequestKind, Transaction};
use super::expiry::would_read_expired;
use super::{Home, HomeTurn, LeaderView};
use crate::agent::checksum;
use crate::legacy::may_be_lock_token;
use crate::memory::{Cell, Memory, RedisStage};
use crate::message::Versioned;
use crate::mutation::Mutation;

/// Keys fetched from Redis at once.
pub(super) const FETCHES_MAX: usize = 4_096;

/// A call of the home to Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisCall {
    /// Read a key.
    Fetch {
        /// The transaction that waits for the answer; comes back with it.
        ticket: u64,
        /// The key.
        key: String,
        /// The version of what is there, if it has none yet.
        version: Version,
        /// The value that the log will remove by itself, and the milliseconds until then. The home needs no notice when
        /// that value expires in Redis.
        ends_in_log: Option<(Version, u64)>,
    },
    /// Write a key.
    Store {
        /// The key.
        key: String,
        /// The value, or the absence.
        value: Versioned,
        /// When the value ends.
        lifetime: Lifetime,
    },
    /// Delete a key if it still has the value of that version.
    Expire {
        /// The transaction that waits for the answer; comes back with it.
        ticket: u64,
        /// The key.
        key: String,
        /// The version of the value that has expired.
        version: Version,
    },
    /// Read a page of the group's keys.
    Scan {
        /// Comes back with the answer.
        ticket: u64,
        /// 0 for the first page.
        cursor: u64,
    },
}

/// When a value in Redis ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// Never.
    #[default]
    Unlimited,
    /// After so many milliseconds.
    Left(u64),
    /// With the grant of a lock.
    Ephemeral,
}

/// A key's state in Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The value.
    pub value: Versioned,
    /// Whether Redis keeps the value's version.
    pub has_version: bool,
    /// When the value ends, as far as Redis knows.
    pub lifetime: Lifetime,
}

/// Why Redis does not take a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreRefusal {
    /// It has no memory for any value.
    Full,
    /// It refuses this key.
    Key,
}

/// A message from Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisAnswer {
    /// Answer to a `Fetch`.
    Fetched {
        /// Its number.
        ticket: u64,
        /// The key.
        key: String,
        /// The key's state in Redis, or why it is unknown.
        result: Result<Fetched, String>,
    },
    /// Answer to a `Store`.
    Stored {
        /// The key.
        key: String,
        /// The version of the value.
        version: Version,
        /// Why Redis does not have it, if it does not.
        result: Result<(), StoreRefusal>,
    },
    /// Answer to an `Expire`.
    Expired {
        /// Its number.
        ticket: u64,
        /// The key.
        key: String,
        /// Whether Redis does not have the value any more.
        result: Result<(), String>,
    },
    /// Answer to a `Scan`.
    Scanned {
        /// Its number.
        ticket: u64,
        /// The page, or why there is none.
        result: Result<ScanPage, String>,
    },
    /// Another client, or this home, has written these keys.
    Outside(Vec<String>),
    /// Any key may have been written.
    All,
}

/// Whether the home can use Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedisStatus {
    /// The node was started without Redis, or the group has left it.
    None,
    /// Redis cannot be reached, or its fence is not raised to this term yet.
    Away,
    /// It answers.
    Ready,
}

/// The value that a key's copies have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct CopiedValue {
    pub(super) version: Version,
    pub(super) checksum: u64,
}

/// Stands for the checksum of a blob, whose bytes the home never sees. Real checksums are 0 or odd, so none equals it.
const UNKNOWN_CHECKSUM: u64 = 2;

impl CopiedValue {
    /// The value that the home sends for a key now.
    pub(super) fn sent(memory: &Memory, key: &str, value: &Versioned) -> Self {
        let is_empty = value.value.as_ref().is_some_and(|value| value.is_empty());
        // A blob is empty in main memory. The node reads its bytes from the state store before it sends the message.
        let is_blob = is_empty && memory.is_authoritative(key) && memory.blob(key).is_some();
        if is_blob { Self { version: value.version, checksum: UNKNOWN_CHECKSUM } } else { Self::of(value) }
    }

    pub(super) fn known_checksum(&self) -> Option<u64> {
        if self.checksum == UNKNOWN_CHECKSUM { None } else { Some(self.checksum) }
    }

    pub(super) fn is_absence(&self) -> bool {
        self.checksum == 0
    }

    pub(super) fn of(value: &Versioned) -> Self {
        Self { version: value.version, checksum: checksum(value) }
    }
}

impl Home {
    /// False while this node has a Redis that the log has not heard of yet.
    pub(super) fn knows_where_values_are(&self, memory: &Memory, leader: LeaderView) -> bool {
        leader.redis == RedisStatus::None || memory.redis_stage() != RedisStage::Unused
    }

    /// The bound of main memory for a write. Values that wait for Redis leave an eighth of it free, so that jobs can
    /// store their results in an outage.
    pub(super) fn bytes_max_for(&self, waits_for_redis: bool) -> usize {
        let bytes_max = self.config.memory_bytes_max;
        if waits_for_redis { bytes_max - bytes_max / 8 } else { bytes_max }
    }

    /// Redis has answered, or reports a write.
    pub fn redis_answered(&mut self, turn: &mut HomeTurn<'_>, answer: RedisAnswer) {
        match answer {
            RedisAnswer::Fetched { ticket, key, result } => self.fetched(turn, &key, ticket, result),
            RedisAnswer::Stored { key, version, result } => self.stored(turn, key, version, result),
            RedisAnswer::Expired { ticket, key, result } => self.expired_in_redis(turn, &key, ticket, result.is_ok()),
            RedisAnswer::Scanned { ticket, result } => self.scanned(turn, ticket, result),
            RedisAnswer::Outside(keys) => {
                for key in keys {
                    self.suspect(turn.memory, &key);
                    self.advance(turn, &key);
                }
            }
            RedisAnswer::All => self.suspect_all(turn),
        }
    }

    /// The connection is lost, or new: calls that are under way get no answer, and any key may have been written in the
    /// meantime.
    pub fn redis_reconnected(&mut self, turn: &mut HomeTurn<'_>) {
        self.redis.calls_lost();
        self.stage.scan = None;
        self.suspect_all(turn);
    }

    /// Any key may have been written in Redis.
    fn suspect_all(&mut self, turn: &mut HomeTurn<'_>) {
        let keys: Vec<String> = self.directory.keys().map(str::to_owned).collect();
        for key in keys {
            self.restart_fetch(turn, &key);
            self.suspect(turn.memory, &key);
            self.advance(turn, &key);
        }
    }

    /// A fetch may return a stale value, or get no answer: its request starts again.
    fn restart_fetch(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        let Some(entry) = self.directory.get_mut(key) else { return };
        if let Some(transaction) = entry.take_redis_transaction(None) {
            entry.waiting.push_front(transaction.request);
            self.advance(turn, key);
        }
    }

    /// The key may have been written in Redis. A fetch under way may have read the older value, so it is *poisoned*:
    /// its answer is dropped, and the fetch repeated. Copies are compared with the value in Redis.
    fn suspect(&mut self, memory: &Memory, key: &str) {
        if let Some(Phase::Redis { poisoned }) = self.directory.phase_mut(key) {
            mark(Rare::FetchPoisoned);
            *poisoned = true;
        }
        // While the log has the last word, its value goes to Redis, whatever is there. The copies are compared
        // afterwards.
        if !memory.is_authoritative(key) {
            self.queue_refresh(key);
        }
    }

    /// Queues a comparison of the key's copies with the value in Redis.
    pub(super) fn queue_refresh(&mut self, key: &str) {
        if self.directory.view(key).is_none_or(|entry| entry.sharers.is_empty()) {
            return;
        }
        let entry = self.directory.entry(key);
        let request = refresh(self.node);
        if !entry.waiting.iter().any(|other| other.repeats(&request)) {
            entry.waiting.push_back(request);
            self.busy.insert(key.to_owned());
        }
    }

    /// Whether a request depends on a value that only Redis has, and that was not fetched for it yet.
    pub(super) fn needs_redis(&self, turn: &HomeTurn<'_>, key: &str, request: &BusRequest) -> bool {
        let memory = turn.memory;
        if memory.is_authoritative(key) {
            return false;
        }
        let reads = match &request.kind {
            RequestKind::Read | RequestKind::FillLease { .. } | RequestKind::Refresh | RequestKind::Import => true,
            RequestKind::Write { mutation, .. } => {
                mutation.depends_on_value() && !takes_lock_unasked(turn, key, mutation)
            }
            RequestKind::WriteBack { .. } | RequestKind::Expire { .. } | RequestKind::Recall | RequestKind::Hold(_) => {
                false
            }
        };
        let fetched = self.directory.get(key).is_some_and(|entry| entry.fetched.is_some());
        reads && !fetched
    }

    /// Begins a transaction that fetches the key from Redis.
    pub(super) fn fetch(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        if turn.leader.redis != RedisStatus::Ready {
            let what = format!("only Redis has key '{key}', and it cannot be reached from here");
            return self.fetch_failed(turn, key, request, away(what));
        }
        if self.redis.fetches >= FETCHES_MAX {
            let what = format!("{FETCHES_MAX} keys are being fetched from Redis already");
            let error = Error::new(ErrorCode::Overloaded, what).retry_after(50);
            return self.fetch_failed(turn, key, request, error);
        }
        self.redis.fetches += 1;
        let ticket = self.begin(turn, key, request, Phase::Redis { poisoned: false });
        let count = if bugs::has(Bug::OutsideVersionRepeats) { 0 } else { ticket };
        let version = Version { epoch: turn.memory.applied(), count };
        let ends_in_log = turn.memory.cell(key).and_then(|cell| {
            let left_ms = turn.leader.clocks.left_ms(cell.stored.expires_ms)?;
            Some((cell.stored.version, left_ms))
        });
        turn.out.redis.push(RedisCall::Fetch { ticket, key: key.to_owned(), version, ends_in_log });
    }

    fn fetched(&mut self, turn: &mut HomeTurn<'_>, key: &str, ticket: u64, result: Result<Fetched, String>) {
        self.redis.fetches = self.redis.fetches.saturating_sub(1);
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(Transaction { request, phase, .. }) = entry.take_redis_transaction(Some(ticket)) else { return };
        match result {
            // The key was written since the home asked.
            _ if matches!(phase, Phase::Redis { poisoned: true }) => self.fetch(turn, key, request),
            Err(why) => {
                let error = away(format!("Redis does not give key '{key}': {why}"));
                if let RequestKind::Import = request.kind {
                    self.scan_failed(turn, error.clone());
                }
                self.fetch_failed(turn, key, request, error);
            }
            // The value has expired during the fetch, and a read that began after that may have joined the request.
            Ok(_) if would_read_expired(turn, key, &request) => entry.waiting.push_front(request),
            Ok(fetched) => {
                let cell = turn.memory.cell(key);
                let fetched = without_orphan(turn, key, ticket, fetched, cell.as_ref());
                let newest = newest_of(turn, fetched, entry.copied, cell.as_ref());
                let copies_are_stale = !entry.sharers.is_empty() && entry.copied != Some(CopiedValue::of(&newest));
                let reads = matches!(request.kind, RequestKind::Read | RequestKind::FillLease { .. });
                entry.fetched = Some(newest);
                if let RequestKind::Refresh = request.kind {
                    self.compare_copies(turn, key, request);
                } else if reads && copies_are_stale && !bugs::has(Bug::ReadHidesOutsideWrite) {
                    // The home remembers one value for all copies. Beside a new copy, the old ones would pass every
                    // later comparison.
                    entry.waiting.push_front(request);
                    self.compare_copies(turn, key, refresh(self.node));
                } else {
                    self.start(turn, key, request);
                }
                if let Some(entry) = self.directory.get_mut(key) {
                    entry.fetched = None;
                }
            }
        }
        self.advance(turn, key);
    }

    /// The value in Redis is unknown: copies that were to be compared with it go, and any other request is refused.
    fn fetch_failed(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest, error: Error) {
        if let RequestKind::Refresh = request.kind {
            return self.drop_copies(turn, key, request);
        }
        self.refuse(turn, key, &request, error);
    }

    /// Drops the copies if Redis has another value.
    fn compare_copies(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        let Some(entry) = self.directory.get(key) else { return };
        let Some(fetched) = &entry.fetched else { return };
        if entry.copied != Some(CopiedValue::of(fetched)) {
            mark(Rare::OutsideWriteSeen);
            self.drop_copies(turn, key, request);
        }
    }

    /// Drops the copies of a value from Redis if main memory has begun to decide the key, and lacks that value.
    pub(super) fn drop_copies_from_redis(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        let Some(copied) = self.directory.get(key).and_then(|entry| entry.copied) else { return };
        let stored = turn.memory.summary(key).filter(|cell| cell.has_value);
        let is_current = stored.map_or(copied.is_absence(), |cell| cell.version == copied.version);
        if !is_current {
            self.drop_copies(turn, key, request);
        }
    }

    /// Begins a transaction that ends when every copy is dropped.
    pub(super) fn drop_copies(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        self.invalidate(turn, key, request, None);
        // There is no command to wait for.
        if let Some(Phase::Commit { done, .. }) = self.directory.phase_mut(key) {
            *done = Some(Done::Dropped);
        }
        self.finish(turn, key);
    }

    /// The newest value of a key without an owner: the log's, or else that of Redis.
    pub(super) fn newest(&self, memory: &Memory, key: &str) -> Versioned {
        let fetched = self.directory.get(key).and_then(|entry| entry.fetched.as_ref());
        match fetched {
            Some(fetched) if !memory.is_authoritative(key) => fetched.clone(),
            _ => memory.stored(key),
        }
    }
}

/// Whether a write takes a free lock without asking Redis, which is away. The log has every lock, and Redis is asked only
/// because it may have a plain value with the lock's name.
pub(super) fn takes_lock_unasked(turn: &HomeTurn<'_>, key: &str, mutation: &Mutation) -> bool {
    let memory = turn.memory;
    let is_free = || memory.redis_stage().log_decides_coordination() && memory.summary(key).is_none();
    turn.leader.redis != RedisStatus::Ready && !memory.decides_prefix(key) && mutation.takes_lock() && is_free()
}

fn refresh(node: NodeId) -> BusRequest {
    BusRequest::of_home(node, RequestKind::Refresh)
}

fn away(what: String) -> Error {
    Error::new(ErrorCode::MainMemoryAway, what).retry_after(500)
}

/// Deletes an ephemeral value that the log does not know, and reports it as absent. Its grant was made after the backup
/// that this cluster comes from, so nothing else would ever end it. The same goes for a released lock that is back
/// because Redis has lost its last writes.
fn without_orphan(turn: &mut HomeTurn<'_>, key: &str, ticket: u64, fetched: Fetched, cell: Option<&Cell>) -> Fetched {
    let version = fetched.value.version;
    let is_in_the_log = cell.is_some_and(|cell| cell.stored.version == version);
    let Versioned { value, content_type, .. } = &fetched.value;
    let is_lock = content_type == LOCK_CONTENT_TYPE && value.as_deref().is_some_and(may_be_lock_token);
    let belongs_in_the_log =
        fetched.lifetime == Lifetime::Ephemeral || (is_lock && turn.memory.redis_stage().log_decides_coordination());
    if !belongs_in_the_log || is_in_the_log {
        return fetched;
    }
    // No transaction has the number 0, so the answer is ignored. If the deletion fails, the next read tries again.
    turn.out.redis.push(RedisCall::Expire { ticket: 0, key: key.to_owned(), version });
    let absence = Versioned::new(Version { epoch: turn.memory.applied(), count: ticket }, None);
    Fetched { value: absence, has_version: false, lifetime: Lifetime::Unlimited }
}

/// The value that Redis has, as main memory would return it.
fn newest_of(turn: &HomeTurn<'_>, fetched: Fetched, copied: Option<CopiedValue>, cell: Option<&Cell>) -> Versioned {
    let Fetched { mut value, has_version, lifetime } = fetched;
    // If Redis could not store a version, an unchanged value keeps the one that its copies have.
    if let Some(copied) = copied
        && !has_version
        && copied.checksum == checksum(&value)
    {
        value.version = copied.version;
    }
    // Main memory keeps the expiry of a value that it has stored in Redis.
    if let Some(cell) = cell
        && cell.stored.version == value.version
    {
        value.expires_ms = cell.stored.expires_ms;
    } else if let Lifetime::Left(left_ms) = lifetime {
        // Another program has set this expiry, or the cluster before a restore. An addition must keep it.
        value.expires_ms = turn.memory.expiry_from(turn.leader.clocks, left_ms.min(TTL_MS_MAX));
    }
    value
}
