//! The tables that every feature shares: the messages, their queues, and the indexes over them.
//!
//! [`Store`] holds the data and answers questions about it. It does not decide what happens to a message: the modules
//! above it do that, and the features of jobs keep their own tables in `jobs`.
//!
//! | module | holds |
//! | --- | --- |
//! | `table`, `messages`, `bitmap` | the messages, facts about one of them, and sets of them |
//! | `attributes`, `job_options`, `delivery`, `task_defaults` | what only some messages have |
//! | `consumers`, `isolation` | which consumers may get a message that has timed out or was declined |
//! | `peek` | a message as clients see it |
//! | `queues`, `declarations`, `profiles`, `partitions` | the queues and their settings |
//! | `edits` | the unique keys that were edited since a change of partitions |
//! | `validate` | refuses settings and options that contradict each other |
//! | `lanes`, `keys`, `positions`, `transition` | the data structures that `scheduling` keeps in order |
//! | `blocked` | the number of jobs that wait for other jobs |
//! | `dedup`, `payers` | the deduplication ids, and who pays for each message and queue |
//! | `transit`, `excess` | the jobs on their way to other queues, and the quotas that they exceed there |
//! | `counts`, `attempts`, `idle`, `losses` | figures for people who watch the queues |
//! | `history_rules` | what the history of jobs keeps, and what was erased |
//! | `outages` | the times for which the group had no leader |
//! | `tracked`, `side_table` | maps that know which of their records have changed |
//! | `stored`, `records` | the format of the records; writing and restoring them |

pub(crate) mod attempts;
pub(crate) mod attributes;
pub(crate) mod bitmap;
pub(crate) mod blocked;
pub(crate) mod consumers;
pub(crate) mod counts;
pub(crate) mod declarations;
pub(crate) mod dedup;
pub(crate) mod delivery;
pub(crate) mod edits;
pub(crate) mod excess;
pub(crate) mod history_rules;
mod idle;
pub(crate) mod isolation;
pub(crate) mod job_options;
pub(crate) mod keys;
pub(crate) mod lanes;
pub(crate) mod losses;
mod messages;
mod outages;
mod packed;
pub(crate) mod partitions;
pub(crate) mod payers;
pub(crate) mod peek;
pub(crate) mod positions;
pub(crate) mod profiles;
pub(crate) mod queues;
mod records;
pub(crate) mod side_table;
pub(crate) mod stored;
pub(crate) mod table;
mod task_defaults;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod tracked;
pub(crate) mod transit;
pub(crate) mod transition;
pub(crate) mod validate;

use std::collections::BTreeSet;
use std::sync::Arc;

use attributes::Attributes;
use bitmap::{Bitmap, TimeoutSet};
use blocked::BlockedJobs;
use counts::Counts;
use declarations::{Declaration, IsTopic};
use dedup::Dedup;
use delivery::BodyKey;
use excess::KnownExcess;
use job_options::JobOptions;
use losses::{LossKind, LossRun};
pub(crate) use messages::StoredState;
use partitions::Marks;
use payers::{LargeHeaders, Payers};
use positions::Position;
use profiles::Profiles;
use queues::Queues;
use records::DirtyBuckets;
use side_table::SideTable;
use table::{Message, Slot, Table};
use tracked::Tracked;
use transit::InTransit;
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Identity, Ledger};
use trine_protocol::limits::DEQUEUE_BYTES_MAX;
use trine_protocol::queue::QueueLimits;

use crate::rules::Rules;
use crate::time::{Time, TimerSet};

/// Messages in all queues of one group; one more gets `QueueFull`. Bounds the memory that a backlog takes.
pub const MESSAGES_MAX: usize = 10_000_000;
/// Queues of one group; a message for one more gets `TooLarge`. Each takes less than half a KiB besides its name and
/// messages.
pub const QUEUES_MAX: usize = 100_000;
/// Body bytes that one dequeue delivers; the message that would exceed it starts the next batch. Same as the limit of
/// the protocol, so that an answer always fits a frame.
pub const BATCH_BYTES_MAX: usize = DEQUEUE_BYTES_MAX;
/// About the work of the largest dequeue. Replicas must agree on it: other numbers need a new feature level.
const BUDGET: Budget = Budget { changes_max: 256, scans_max: 4_096 };

/// The messages and queues of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    pub(crate) capacity: Capacity,
    /// The rules for the current entry.
    pub(crate) rules: Rules,
    pub(crate) time: Time,
    /// The token of the current entry.
    pub(crate) token: u64,
    /// Its index.
    pub(crate) index: Index,

    // The messages.
    pub(crate) messages: Table<Message>,
    /// Options and history of the messages that have any.
    pub(crate) attributes: Tracked<Index, Attributes>,
    /// The options of the messages that were sent as jobs.
    pub(crate) job_options: SideTable<Index, JobOptions>,
    /// The positions of the messages that were moved to the back of their queues.
    pub(crate) positions: Tracked<Index, Position>,
    large_headers: SideTable<Index, LargeHeaders>,
    /// By how much ids are ahead of log indexes: see `commands::batch`. It has no entry before the first batch.
    id_offset: Tracked<(), u64>,
    pub(crate) dedup: Dedup,
    payers: Payers,
    in_transit: SideTable<Index, InTransit>,
    /// By identity and group.
    excess: SideTable<(Identity, u32), KnownExcess>,
    excused: SideTable<Index, job_options::Excused>,
    pub(crate) task_defaults: SideTable<Index, task_defaults::TaskDefaults>,
    pub(crate) hidden: SideTable<Index, consumers::Hidden>,

    // The queues and their settings, by name.
    pub(crate) queues: Queues,
    pub(crate) declarations: Tracked<Arc<str>, Declaration>,
    pub(crate) queue_limits: SideTable<String, QueueLimits>,
    pub(crate) profiles: Profiles,
    pub(crate) marks: Marks,
    pub(crate) topics: SideTable<String, IsTopic>,
    /// By queue and name.
    pub(crate) consumers: SideTable<(String, String), consumers::Consumer>,
    losses: SideTable<(String, LossKind), LossRun>,
    pub(crate) retentions: SideTable<String, crate::history::retention::Chosen>,
    /// By their entries.
    pub(crate) erasures: SideTable<Index, crate::history::Erasure>,
    /// By the log time of the last entry before each.
    outages: SideTable<u64, outages::Outage>,

    // Derived indexes, kept up to date so that nothing has to be searched.
    pub(crate) timers: Timers,
    /// Few clients acknowledge by body, so this is None until the first one does.
    pub(crate) by_body: Option<BTreeSet<BodyKey>>,
    /// The deliveries in flight that a named receive has made, by the hash of its name.
    pub(crate) by_attempt: BTreeSet<(Slot, u64, Index)>,
    pub(crate) blocked: BlockedJobs,
    pub(crate) gauges: Gauges,
    pub(crate) ledger: Ledger,

    /// Counters since the start, for metrics. `gauges` say what is there now.
    pub(crate) counts: Counts,
    dirty_buckets: DirtyBuckets,
}

/// Pending timers, each set in the order of its time. `time` says which clock counts for what, and why.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    /// The log time at which a visibility timeout or a back-off ends.
    pub(crate) timeouts: TimeoutSet,
    /// When a scheduled message becomes ready.
    pub(crate) scheduled: TimerSet,
    /// When a message's time to live expires. Dead messages are not in here. Nor are messages whose time expired in
    /// flight, except after a restore.
    pub(crate) expiries: TimerSet,
    /// The log time at which the oldest ready message of a queue exceeds the queue's age limit, and that message.
    pub(crate) ages: BTreeSet<(u64, Index)>,
    /// Queues that have more messages to drop than one entry may. The next entries continue.
    pub(crate) overfull: BTreeSet<Arc<str>>,
}

/// Sums over all queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gauges {
    /// The ready messages themselves, because the first one is the oldest.
    pub(crate) ready: Bitmap,
    pub(crate) delayed: u64,
    pub(crate) in_flight: u64,
    pub(crate) dead: u64,
    /// Body bytes of all messages.
    pub(crate) bytes: u64,
}

/// How much a group takes. Part of the state only so that tests can lower it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) messages_max: usize,
    pub(crate) queues_max: usize,
    pub(crate) batch_bytes_max: usize,
    pub(crate) budget: Budget,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { messages_max: MESSAGES_MAX, queues_max: QUEUES_MAX, batch_bytes_max: BATCH_BYTES_MAX, budget: BUDGET }
    }
}

/// How much of a long piece of work one entry does, so that other commands need not wait for all of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// Messages or keys that it changes.
    pub(crate) changes_max: usize,
    /// Messages or keys that it scans.
    pub(crate) scans_max: usize,
}

impl Store {
    /// The budget for purges, redrives, transitions and timeouts, which had none at feature level 1. Work that later
    /// levels have added always keeps to [`Capacity::budget`].
    pub(crate) fn budget(&self) -> Budget {
        if self.rules.budgeted {
            self.capacity.budget
        } else {
            Budget { changes_max: usize::MAX, scans_max: usize::MAX }
        }
    }

    /// By how much ids are ahead of log indexes.
    pub(crate) fn id_offset(&self) -> u64 {
        self.id_offset.get(&()).copied().unwrap_or(0)
    }

    /// The id of the message that an entry enqueues, or of the first one of its batch.
    pub(crate) fn first_id(&self, at: At) -> Index {
        at.index + self.id_offset()
    }

    /// Skips the ids of an entry with so many messages. The entry's index accounts for the first one.
    pub(crate) fn use_ids(&mut self, messages: usize) {
        if messages > 1 {
            *self.id_offset.or_default(&()) += messages as u64 - 1;
        }
    }
}
