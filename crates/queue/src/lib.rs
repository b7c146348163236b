//! The queue: a deterministic state machine that each replica of a group applies.
//!
//! A consumer *dequeues* messages. They stay in the queue, hidden from other consumers, until it *acknowledges* them or
//! their visibility timeout ends. So every message is processed **at least once**: again if a consumer died or was too
//! slow. A queue is created by its first message and vanishes with its last one, unless it was declared.
//!
//! Start reading at [`State::apply`], which has a handler for each [`Command`]. `queues` shows what a queue consists
//! of. `jobs` adds unique keys, joins, limits and schedules. `mover` takes messages to another queue.
//!
//! # Life of a message
//!
//! ```text
//!                Enqueue with a delay                 Nack with a delay
//!           +--> DELAYED <----------------------------------------.
//!           |       | its time comes                              |
//!           |       v             Dequeue: deliveries + 1, token  |
//!   Enqueue +--> READY  ------------------------------------> IN FLIGHT --- Ack ---> removed
//!                 ^   |  <--- visibility timeout, Nack ---------  |   ^
//!                 |   |       mostly at its old place             |   '- Extend
//!         Redrive |   | time to live or age limit exceeded        |
//!                 |   v                                           | delivered too often, or rejected
//!                DEAD <-------------------------------------------'
//!
//!   Ack after the timeout, while the message was not delivered again ---> removed
//! ```
//!
//! * **Id.** A message's id is the log index of its entry, plus the ids that earlier batches have used beyond one each
//!   (`batch`). So ids grow in the order of the queue and are never reused.
//! * **Order.** A dequeue takes the ready messages with the lowest ids, up to its count and [`BATCH_BYTES_MAX`]. A
//!   message that timed out is ready again *at its old place*, before everything that came after it, but not without
//!   end (`places`). Priorities, keys and tenants change the order (`order`, `lanes`). The messages of one key keep
//!   their order even if they are delivered repeatedly.
//! * **Token.** All deliveries of one `Dequeue` carry the token of its log entry
//!   ([`At::token`](trine_base::ids::At::token)). Id and token are the receipt. The token grows with each delivery of a
//!   message, so a worker can pass it on as a fencing token, like a lock holder.
//! * **Time** is the log's, the same on every replica; `timers` says which of its two clocks counts for what. A
//!   delivery times out at the first entry whose stamp has reached the deadline, because [`State::expire`] sees the
//!   stamps before the entry is applied.
//! * **Batches.** A batch of messages or of receipts is one command. Each item succeeds or fails by itself, unless the
//!   batch is atomic.
//!
//! # What an acknowledgement removes
//!
//! | the receipt (id, token) | answer |
//! | --- | --- |
//! | is the newest delivery, in flight | `Acked` |
//! | is the newest delivery, timed out, and the message was not delivered again | `Acked`: the work is done (as in SQS) |
//! | has a lower token than the newest delivery | `StaleReceipt`; the newer delivery continues |
//! | is the newest delivery, but was nacked, or the message was redriven since | `NotInFlight` |
//! | names no delivery of a message in this queue, or the message was removed | `NotInFlight` |
//!
//! An acknowledgement *by body* removes one delivered message with that body: the oldest delivery in flight, or else
//! the oldest that timed out. Messages with equal bodies are interchangeable, so it does no harm that the body does not
//! say whose delivery it is: as many remain as were not acknowledged.
//!
//! # Storage
//!
//! Bodies are not in here: each is stored once, in the log entry that enqueued it. [`State::live_bodies`] tells
//! compaction which are still needed. On disk, up to 64 neighbouring messages share a record (`stored` says why).
//! Enqueue, dequeue and acknowledgement of one message take O(log n) each.
//!
//! # Invariants
//!
//! [`State::check_invariants`] checks them: a message is in exactly one of the states ready, delayed, in flight and
//! dead; every message that is in flight or backs off has one deadline; lanes and keys hold what `order` says; a queue
//! has messages or was declared; the sums equal a recount.
//!
//! # Caveats
//! * The limit on messages is the group's: one queue can fill it for all others, unless policies limit the queues.
//! * Bodies are compared by length and 128 bits of XXH3, which is not a cryptographic hash. Someone who may enqueue
//!   could construct two bodies that an acknowledgement by body confuses. A receipt is exact.
//! * Dead messages count towards the limits of their queue. A queue full of them accepts nothing until they are
//!   redriven or purged.
//! * At feature level 1, one entry does all of a purge, a redrive, a change of `fair` or `key_in_flight_max`, and the
//!   timeouts that are due. Later levels spread them over entries (`admin`, `transition`, `timers`), and other commands
//!   can come in between.

mod command;
mod commands;
mod inspect;
mod jobs;
mod mover;
mod scheduling;
mod settings;
mod state;
mod store;
#[cfg(test)]
mod tests;

use command::Handle;
pub use command::{Answer, Command};
pub use commands::admin::Progress;
pub use commands::batch::ID_MAX;
pub use commands::give_back::ONLY_UNREPEATED;
pub use commands::receive::Received;
pub use inspect::explain::Demand;
pub use inspect::queries::{Counts, Instants, Stats, Totals};
pub use inspect::search::Scan;
pub use jobs::{
    Calendar, DueMoves, ENDINGS_MAX, Firing, GATES_MAX, Grants, JOIN_MEMBERS_PER_GROUP_MAX, JobTotals,
    PROFILE_BYTES_MAX, SCHEDULE_BYTES_MAX, SCHEDULES_MAX, STEP_BYTES_MAX, ScheduleKey, can_move,
};
pub use mover::{MoveStep, Mover};
use serde::{Deserialize, Serialize};
pub use state::State;
pub use store::dedup::DEDUP_IDS_MAX;
pub use store::records::{Finishing, is_dedup};
pub use store::stored::{ID_OFFSET_KEY, TRANSITION_PREFIX};
use trine_base::ids::Index;
use trine_protocol::limits::DEQUEUE_BYTES_MAX;
use trine_protocol::queue::{Attributes, DeliveryTerms};

/// Messages in all queues of one group; one more gets `QueueFull`. Bounds the memory that a backlog takes.
pub const MESSAGES_MAX: usize = 10_000_000;
/// Queues of one group; a message for one more gets `TooLarge`. Each takes less than half a KiB besides its name and
/// messages.
pub const QUEUES_MAX: usize = 100_000;

/// Body bytes that one dequeue delivers; the message that would exceed it starts the next batch. Same as the limit of
/// the protocol, so that an answer always fits a frame.
pub const BATCH_BYTES_MAX: usize = DEQUEUE_BYTES_MAX;

/// One delivered message, without its body, which is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveredMessage {
    /// The message's id.
    pub id: Index,
    /// The fencing token of this delivery; id and token are the receipt.
    pub token: u64,
    /// How often the message has been delivered, this time included.
    pub deliveries: u32,
    /// Priority, key and tenant; None if it has none of them.
    #[serde(default)]
    pub attributes: Option<Box<Attributes>>,
    /// Its limits, from feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Box<DeliveryTerms>>,
}
