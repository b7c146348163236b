//! The queue: a deterministic state machine that each replica of a group applies.
//!
//! A consumer *dequeues* messages. They stay in the queue, hidden from other consumers, until it *acknowledges* them or
//! their visibility timeout ends. So every message is processed **at least once**: again if a consumer died or was too
//! slow. A queue is created by its first message and vanishes with its last one, unless it was declared.
//!
//! # Layers
//!
//! Each module uses only those below it. To follow a command, start at its handler in `commands`.
//!
//! ```text
//!   state, command     the public type, and the way from a command to its handler
//!   commands, inspect  check a request and decide what happens; answer questions
//!   lifecycle          moves messages between their states, and sends events to the parts
//!   scheduling         which message is next            monitor   history and health, for people
//!   jobs               the parts: unique keys, rates, joins, steps, schedules, ...
//!   store              messages, queues and their records
//!   request, time, rules, history
//! ```
//!
//! `legacy` has what only old logs need. [`transfers`] is a client of the queue, which takes jobs to other ones.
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
//!                 |   |       mostly keeps its position           |   '- Extend
//!         Redrive |   | time to live or age limit exceeded        |
//!                 |   v                                           | delivered too often, or rejected
//!                DEAD <-------------------------------------------'
//!
//!   Ack after the timeout, while the message was not delivered again ---> removed
//! ```
//!
//! * **Id.** A message's id is the log index of its entry, plus the ids that earlier batches have used beyond one each
//!   (`commands::batch`). So ids grow in the order of the queue and are never reused.
//! * **Order.** A dequeue takes the ready messages with the lowest ids, up to its count and [`BATCH_BYTES_MAX`]. A
//!   message that timed out is ready again *at its old position*, before everything that came after it, but not
//!   without end. Priorities, keys and tenants change the order (`scheduling`). The messages of one key keep
//!   their order even if they are delivered repeatedly.
//! * **Token.** All deliveries of one `Dequeue` carry the token of its log entry
//!   ([`At::token`](trine_primitives::ids::At::token)). Id and token are the receipt. The token grows with each delivery of a
//!   message, so a worker can pass it on as a fencing token, like a lock holder.
//! * **Time** is the log's, the same on every replica; `time` says which of its clocks counts for what. A
//!   delivery times out at the first entry whose log time has reached the deadline, because [`State::expire`] runs
//!   before the entry is applied.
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
//! compaction which are still needed. On disk, up to 64 neighbouring messages share a record (`store::stored` says why).
//! Enqueue, dequeue and acknowledgement of one message take O(log n) each.
//!
//! # Invariants
//!
//! [`State::check_invariants`] checks them: a message is in exactly one of the states ready, delayed, in flight and
//! dead, or in transit to another queue; every message that is in flight or backs off has one deadline; lanes and keys hold what `scheduling` says; a queue
//! has messages or was declared; the sums equal a recount.
//!
//! # Caveats
//! * The limit on messages is the group's: one queue can fill it for all others, unless policies limit the queues.
//! * Bodies are compared by length and 128 bits of XXH3, which is not a cryptographic hash. Someone who may enqueue
//!   could construct two bodies that an acknowledgement by body confuses. A receipt is exact.
//! * Dead messages count towards the limits of their queue. A queue full of them accepts nothing until they are
//!   redriven or purged.
//! * At feature level 1, one entry does all of a purge, a redrive, a change of `fair` or `key_in_flight_max`, and the
//!   timeouts that are due. Later levels spread them over entries, and other commands can come in between.

mod answer;
mod command;
mod commands;
pub mod history;
mod inspect;
mod jobs;
mod legacy;
mod lifecycle;
mod monitor;

mod request;
mod rules;
mod scheduling;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod time;
pub mod transfers;

pub use answer::{DeliveredMessage, Received};
pub use command::{Answer, Command};
pub use commands::old_rounds::{MoveRecorded, MoveSettled, MovedMessage, RecordMove, SettleMove};
pub use inspect::explain::Waiters;
pub use inspect::job_data::Unread;
pub use inspect::queries::{Stats, Totals};
pub use inspect::search::Scan;
pub use jobs::JobTotals;
pub use jobs::joins::JOIN_MEMBERS_PER_GROUP_MAX;
pub use jobs::moves::DueMoves;
pub use jobs::rate_limiter::LIMITERS_MAX;
pub use jobs::schedules::{Calendar, Firing, Permissions, SCHEDULE_BYTES_MAX, SCHEDULES_MAX, ScheduleKey};
pub use jobs::steps::{JOB_DATA_BYTES_MAX, JOB_STREAMS_MAX, STEP_BYTES_MAX};
pub use jobs::tombstones::TOMBSTONES_MAX;
pub use jobs::topics::TOPIC_SUBSCRIPTIONS_PER_GROUP_MAX;
pub use lifecycle::Finishing;
pub use request::{ONLY_UNREPEATED, Progress};
pub use rules::Rules;
pub use state::State;
pub use store::counts::Counts;
pub use store::dedup::DEDUP_IDS_MAX;
pub use store::profiles::{PROFILE_BYTES_MAX, can_move};
pub use store::stored::{ID_MAX, ID_OFFSET_KEY, TRANSITION_PREFIX, is_dedup};
pub use store::{BATCH_BYTES_MAX, MESSAGES_MAX, QUEUES_MAX};
pub use time::Instants;
