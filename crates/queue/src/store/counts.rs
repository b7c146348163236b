//! Counters for the metrics of a group.

/// Counts of what happened to the messages of a group since the state was created or restored. Not part of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages enqueued.
    pub enqueued: u64,
    /// Deliveries, repeated ones included.
    pub delivered: u64,
    /// Deliveries of messages that had been delivered before.
    pub redelivered: u64,
    /// Messages removed by an acknowledgement.
    pub acknowledged: u64,
    /// Deliveries that timed out.
    pub timed_out: u64,
    /// Deliveries that were extended.
    pub extended: u64,
    /// Deliveries that were nacked.
    pub given_back: u64,
    /// Messages that became dead messages.
    pub buried: u64,
    /// Dead messages that were redriven.
    pub redriven: u64,
    /// Messages that exceeded their time to live or the queue's age limit, whether dropped or buried.
    pub expired: u64,
    /// Messages dropped to make room for newer ones.
    pub dropped: u64,
    /// Messages purged.
    pub purged: u64,
    /// Enqueues refused because a queue or the group was full.
    pub refused: u64,
    /// Enqueues answered with an earlier message that has the same deduplication id, unique key or index in a join.
    pub duplicates: u64,
    /// Jobs that were cancelled.
    pub cancelled: u64,
    /// Jobs that a later one with their unique key has replaced.
    pub replaced: u64,
    /// Deliveries that were snoozed.
    pub snoozed: u64,
    /// Joins whose wait has ended without a failure.
    pub joined: u64,
    /// Dead messages that were removed for their age.
    pub dead_removed: u64,
    /// Messages that schedules have sent.
    pub schedule_sent: u64,
    /// Fire times that were skipped because the schedule's last job was unfinished.
    pub schedule_skipped: u64,
    /// Fire times that got no message because of an outage.
    pub schedule_missed: u64,
    /// Attempts of schedules that their queue has refused.
    pub schedule_refused: u64,
}
