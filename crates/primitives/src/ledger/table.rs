//! The tables that identities share, one row each.

use std::fmt;

use trine_protocol::ErrorCode;

use super::Fill;

macro_rules! tables {
    ($($code:literal $table:ident $name:literal, $things:literal, $error:ident $retry_after_ms:literal, $way_out:literal;)*) => {
        /// A table with a limit. The log stores its number.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Table { $(#[doc = concat!("The ", $things, ".")] $table = $code,)* }

        impl Table {
            /// Every table.
            pub const ALL: &'static [Table] = &[$(Table::$table),*];

            /// Its name in the access file, in errors and in metrics.
            pub const fn name(self) -> &'static str { match self { $(Self::$table => $name),* } }

            pub(super) const fn things(self) -> &'static str { match self { $(Self::$table => $things),* } }

            pub(super) const fn error(self) -> ErrorCode { match self { $(Self::$table => ErrorCode::$error),* } }

            pub(super) const fn retry_after_ms(self) -> u32 { match self { $(Self::$table => $retry_after_ms),* } }

            pub(super) const fn way_out(self) -> &'static str { match self { $(Self::$table => $way_out),* } }
        }
    };
}

// A table that does not empty by itself refuses with `TooLarge`. Released clients know that code as a final refusal, and
// would take a new code for an unknown outcome.
tables! {
    1 Messages "messages", "messages in this group", QueueFull 500, "consume or purge messages";
    2 MessageBytes "message_bytes", "bytes of messages in this group", QueueFull 500, "consume or purge messages";
    3 Queues "queues", "queues in this group", TooLarge 0, "empty and undeclare queues";
    4 DedupIds "dedup_ids", "deduplication ids in this group", Overloaded 1_000, "wait for their windows to end";
    5 Locks "locks", "locks in this group", Overloaded 1_000, "release locks";
    6 LockWaiters "lock_waiters", "waiters for locks in this group", Overloaded 1_000, "wait for fewer locks at once";
    7 Fences "fences", "fences in this group", TooLarge 0, "remove fences with `trine lock unfence` and give new ones a time to live";
    8 Sessions "sessions", "sessions in this group", Overloaded 1_000, "reuse sessions and let unused ones expire";
    9 AnswerBytes "answer_bytes", "bytes of stored answers in this group", Overloaded 100, "raise `acked_below`";
    10 CacheBytes "cache_bytes", "bytes in this group's main memory", TooLarge 0, "delete keys, write values as evictable or with a time to live, or start the nodes with `--evictable PREFIX` or a larger `--cache-mb`";
    11 Dequeues "waiting_dequeues", "waiting dequeues at this group's leader", Overloaded 100, "wait with fewer consumers";
    12 Observers "observers", "observers at this group's leader", Overloaded 1_000, "observe fewer locks";
    13 Waits "waits", "waiting requests for this group on this node", Overloaded 100, "wait for less at once";
    14 Requests "requests", "requests for this group on this node", Overloaded 100, "send less at once";
    15 NodeRequests "node_requests", "unanswered requests on this node", Overloaded 100, "send less at once";
    18 Schedules "schedules", "schedules in this group", TooLarge 0, "remove schedules";
    19 ScheduleBytes "schedule_bytes", "bytes of messages in this group's schedules", TooLarge 0, "remove schedules or shorten their messages";
    20 JoinMembers "join_members", "members of joins in this group", QueueFull 1_000, "finish or cancel joins";
    21 RateLimiters "limited_keys", "keys and tenants in this group that wait for their rate or are held", Overloaded 1_000, "wait for rates and holds to end";
    22 JobWaits "job_waits", "requests that wait for a job at this group's leader", Overloaded 1_000, "wait for fewer jobs at once";
    24 ProfileBytes "attribute_bytes", "bytes of attributes and moves of this group's queues", TooLarge 0, "remove attributes or delete queues";
    25 StepBytes "step_bytes", "bytes of jobs' steps in this group", QueueFull 1_000, "finish or purge jobs that have steps";
    26 Subscriptions "topic_subscriptions", "subscriptions to this group's topics", TooLarge 0, "unsubscribe queues";
    27 JobDataBytes "job_data_bytes", "bytes of jobs' data on disk in this group", QueueFull 1_000, "finish or purge jobs that have data";
    // These evict and never refuse.
    16 Marks "marks", "marks of partitions in this group", Internal 0, "";
    17 PreviousGrants "previous_grants", "previous grants in this group", Internal 0, "";
    23 Tombstones "endings", "ends of jobs in this group", Internal 0, "";
}

impl Table {
    /// The table with so much in it, and this limit.
    pub const fn at(self, used: usize, max: usize) -> Fill {
        Fill { table: self, used: used as u64, max: max as u64 }
    }

    /// The tables in which the access file can set a quota.
    pub fn with_quotas() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(|table| !table.way_out().is_empty())
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
