//! MESI on a snoop bus between nodes: a cache whose read hits are local *and* linearizable.
//!
//! Every node caches lines in the states M, E, S and I. A key's *home* is the leader of its group: it orders the bus
//! transactions of the group's keys and holds their main memory, which is replicated. Each node has a *bus lease* from
//! the home, and serves a line only while the lease that the line came with is valid. A write completes when every node
//! that may have a copy has acknowledged the invalidation, or its lease has expired.
//!
//! - [`Agent`] is the node's side: the lines, the clients' operations, the answers to snoops;
//! - [`Home`] is the home's side: one transaction per key at a time, the sharers, the leases;
//! - [`Memory`] is the replicated part: values, owners, and the nodes on the bus;
//! - [`Lines`] is the table that readers search, and [`JournalRecord`] what a local write puts on disk first;
//! - [`ClientCopies`] keeps track of copies that clients hold in their own processes;
//! - [`Uses`] tracks how often and how recently keys are used, by which a full main memory evicts;
//! - `watches` has the clients that wait until a key changes;
//! - `eviction` chooses the line that makes room for others: S3-FIFO, to which a hit is one count in [`Visits`].
//!
//! # What is in the log, and what is not
//!
//! The right to write is replicated, sharing is not. A read makes no log entry. A write-through is an entry with the
//! value, and leaves the key without an owner. The write-throughs that wait for one key at a node share an entry.
//!
//! A write-through can ask to keep its line, as that of `/cache/write` does. The home then grants the line in M, with
//! no owner in the log: see `home::modified`.
//!
//! A write-back makes its node the owner of the key. The entry for that
//! carries the value that it writes. Further writes are local and cost one record in the node's journal. The
//! entry that ends the ownership carries the last value, and is void unless owner and epoch still match.
//!
//! # The races, by name
//!
//! `scripts/` has each of them step by step, and `table/` shows what either side does in each state with each event.
//!
//! - *Fill overtaken by an invalidation*: `SnoopInv` arrives while the line is in IS. The line becomes IS_I: the fill
//!   answers the operations that were waiting already, and is not kept.
//! - *Upgrade overtaken by another write*: the writer drops its S line before it sends `BusRdX`, and the write carries
//!   its whole value, so the loser of two upgrades simply comes second.
//! - *Grant overtaken by the next snoop*: the snoop names the ownership's epoch and the write that began it. A node
//!   that still waits for that write learns from the snoop that it is done, and ignores the grant that comes late.
//! - *Grant of a kept line overtaken by a snoop*: the node keeps the line in S if another node reads, and not at all if
//!   one writes.
//! - *Grant of a kept line crosses a duplicate of its write*: the home repeats the grant. If it no longer remembers the
//!   write, it invalidates the writer's copy too.
//! - *Write-back crosses a snoop*: the owner stays in MI, keeps value and journal, answers snoops, and repeats its
//!   write-back, until the home says that the ownership is over.
//! - *Invalidation of the copy that a write-back leaves*: it may arrive before the message that allows the copy. MI
//!   remembers it and keeps no copy.
//! - *Late duplicate of a write*: the log executes each sequence of a session once, and never one that was given up.
//! - *Late duplicate of a write meets a newer copy of its own sender*: the copy's request number is higher than the
//!   write's, so it is invalidated like any other.
//! - *Late registration*: rounds are instants of the sender's clock. A home ignores a round that is older than that of
//!   a valid lease.
//! - *Late message of a node that left*: a node that leaves the bus takes no lease until its process restarts, and a
//!   home grants it none while the log is about to say that it has left. So every later home waits for every valid
//!   lease.
//! - *Two batches cross*: each joins the queues of all its keys in one step, so one is ahead at every key.
//! - *Batch meets an owner*: the owner's value goes to main memory first, where the log checks conditions against it.
//!   If the owner is away, a write with a condition fails and any other one replaces the value.
//! - *Eviction crosses a write*: the removal names the victim's version, and is void once the key has another one.
//! - *Report crosses a fill*: a report has a request number, and ends only the copies that answered lower ones.
//! - *Two homes*: the old one grants nothing without its leader lease; the new one waits until every node on the bus
//!   has registered with it, or the longest lease of the old one has expired.
//!
//! # What each rule is for
//!
//! Each rule has a [`Bug`](trine_primitives::bugs::Bug) that leaves it out. The model in `tests/model` then finds what breaks,
//! from the start that the table names, by the shortest way there is; with the rule it finds nothing. The simulator's
//! bank also has a seed of a whole cluster for each bug, but for those that its list `MODELLED` names.
//!
//! | rule | bug | what breaks | start |
//! | --- | --- | --- | --- |
//! | a home answers after its no-op | `HomeBeforeNoOp` | it fills from a memory that lacks what was committed before it | `Lagging` |
//! | a new home is silent for a lease | `NewHomeNotSilent` | it writes, and a lease of the home before still shows the old value | `Failover` |
//! | no grant without the leader lease | `GrantWithoutLeaseCheck` | a deposed home goes on granting leases and fills | `Failover` |
//! | on the bus before the first lease | `LeaseBeforeJoin` | a new home does not wait for a node that it does not know | `Joining` |
//! | a registration names its home | `LateRegistrationCounts` | a late one ends a new home's silence, while its node shows lines of the home before | `Reelected` |
//! | the holder counts from before it asked | `BusLeaseFromAnswer` | its lease outlives the home's count of it | `LateRenewal` |
//! | a lease that expired is over | `LapsedLeaseRenewed` | lines that a write did not wait for are served again | `Lapse` |
//! | leases are numbered | `LeasesNotNumbered` | a grant under the lease before makes a second owner | `LateGrant` |
//! | lines go with their lease | `LinesKeptAcrossLeases` | the same lines come back under the next one | `Lapse` |
//! | a write waits for every copy | `WriteBeforeCopiesAreGone` | it is answered, and an old copy is read | `Sharers` |
//! | a copy goes before that is acknowledged | `InvalidationOnlyAcknowledged` | the write is answered, and the old copy is read | `Sharers` |
//! | a writer drops its copy before it asks | `UpgradeBeforeRetract` | another write is answered, because the home believes that copy gone | `Sharers` |
//! | an overtaken fill is not kept | `FillInstalledAfterInvalidation` | the line is older than the write that it missed | `Sharers` |
//! | a fill answers one request | `FillForAnyRequest` | a late one is taken for the answer to a newer read | `Refill` |
//! | an owner stops before it hands over | `HandedOverAndShown` | two nodes show two values | `Modified` |
//! | a value that was handed over is kept until that is acknowledged | `HandedOverAndForgotten` | the one message that has the value is lost | `Modified` |
//! | the right to write moves with the value | `OwnershipWithoutValue` | an acknowledged value exists only in the owner's memory | `Sharers` |
//! | a local write is flushed, then acknowledged | `WriteBeforeJournal` | a crash takes it back | `Modified` |
//! | a local write is flushed, then shown | `ShownBeforeJournal` | a crash takes back what was read | `Modified` |
//! | a restarted owner writes back | `OwnerResumes` | the log ends its ownership, the owner does not hear of it, and goes on showing its line | `Crash` |
//! | an owner is known by its disk | `OwnerByName` | an empty disk says that main memory has everything | `Replaced` |
//! | a read waits for the owner's value | `OldValueWhileOwnerIsAway` | it gets main memory's value | `OwnerAway` |
//! | Redis obeys one home only | `RedisNotFenced` | a late store of a deposed home replaces a newer value | the simulator's bank |
//! | a write waits for clients' copies | `ClientCopiesNotWaitedFor` | a client reads its copy of the old value | the simulator's bank |
//! | a node that starts waits for copies that it forgot | `CopiesOfAnEarlierLife` | a client's copy outlives the process that granted it | the simulator's bank |
//! | a copy's lease ends within the bus lease | `CopyOutlivesBusLease` | the home counts the node out, and its client reads on | a test of `client_copies` |
//! | a repeated write is refused by the log alone | `FirstRefusalCounts` | the client is told no, and a duplicate of the write is executed | a test of `agent/lease.rs` |
//! | a dirty line goes by its write-back | `DirtyLineEvicted` | its owner says that it has nothing | `Cramped` |
//! | a batch enters the log when its copies are gone | `BatchBeforeCopiesAreGone` | one of its keys is read new, and another one old | `Batched` |
//! | an atomic batch is checked before it writes | `AtomicBatchHalfWritten` | a value is read whose batch was refused | `Batched` |
//! | only evictable values are evicted | `UnevictableValueEvicted` | a result or a counter is lost | `Full` |
//! | an expired value goes before its key's next request | `ExpiryWaitsItsTurn` | a counter that always has a write under way never expires | the simulator's bank |
//! | a line ends with its value | `LineOutlivesValue` | a node serves an expired value until the home has invalidated it | the simulator's bank |
//! | a watch follows an owner's writes | `WatchMissesLocalWrite` | such a write sends no invalidation, and the watcher sleeps on | the simulator's bank |
//! | a watch reads again under a new lease | `WatchOutlivesBusLease` | the home no longer knows the line, and tells of no change | the simulator's bank |
//! | a report counts for older copies only | `LateReportCounts` | a write does not wait for the copy that the node has read since | `Reported` |
//!
//! Two rules are in the log's own state machine and have no such bug, because every replica must apply the same: an
//! ownership is void if it would replace another one than the current, and so is a write-back unless owner, disk and
//! epoch match.
//!
//! # Departures from the textbook
//!
//! A write carries its value to the home, so there is no need to fetch a line in order to overwrite it. The home's own
//! lines need no rule of their own: its agent takes a bus lease from the home beside it like every other node, granted
//! under the leader lease, and a new home waits for its expiry like for any other.
//!
//! # Caveats
//!
//! The cache is linearizable per key. A batch takes effect at one instant, but a read of several keys does not.
//! Only the home knows the sharers, and loses them with its
//! term; this costs every node its lines of the group at each change of leader. If an owner goes away with a value that
//! it has not written back, the key cannot be read until the owner returns with its disk; a write replaces the value.
//! Main memory is held in RAM as a whole.

mod agent;
mod client_copies;
mod clocks;
mod config;
mod eviction;
mod home;
mod journal;
mod legacy;
mod line;
mod memory;
mod message;
mod mutation;
mod steps;
mod uses;
mod watches;

pub use agent::{Agent, AgentOut, AgentTurn, CacheOperation, Counts, Features, Stats};
pub use client_copies::{ClientCopies, ClientCopiesOut};
pub use clocks::Clocks;
pub use config::{Config, LINE_OVERHEAD_BYTES};
pub use eviction::Visits;
pub use home::{
    Committed, Fetched, Home, HomeOut, HomeTurn, LeaderView, Lifetime, Proposal, RedisAnswer, RedisCall, RedisStatus,
    Room, ScanPage, ScannedKey, StoreRefusal,
};
pub use journal::JournalRecord;
pub use legacy::{LOCK_TOKEN_BYTES_MAX, may_be_lock_token};
pub use line::{ByState, Found, Line, LineChange, Lines};
pub use memory::{
    Applied, BLOB_BYTES_MIN, Batch, BatchDone, BlobRef, Cell, Command, Evictable, Import, Lacking, MEMBER_PREFIX,
    Memory, Own, Owner, REDIS_KEY, RedisStage, Summary, Tier, WriteBack, WriteDone,
};
pub use message::{BusMessage, LeaseTag, OwnerMark, Snooped, ToHome, ToNode, Versioned, WriteId};
pub use mutation::{Combined, Expires, Mutation, MutationKind};
pub use steps::{Steps, StepsDone};
pub use uses::{Uses, UsesNews};
pub use watches::{POLL_US_MAX, WatchStep, Watches};

#[cfg(test)]
mod tests;
