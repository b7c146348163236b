//! The rules that differ between feature levels.
//!
//! A replica must give an old log entry the result that it had when it was written, or stored work would be lost or
//! doubled. So a release never changes a rule in place. It adds a field here, which is false below the new level, and
//! the code asks for that field by name.
//!
//! Every field that is true at [`level::LOWEST_SERVED`] is for **replay only**: it is false only for the entries before
//! a group's barrier, and no request is answered by that branch. The field stays, because the data of every release
//! must open.
//!
//! # Invariants
//! - No derived index depends on the rules, so nothing has to be rebuilt when a group reaches a new level.

use trine_primitives::level;
use trine_protocol::limits::{SIGNALS_BYTES_MAX, STEPS_BYTES_MAX, STEPS_MAX, VALUE_BYTES_MAX};
use trine_protocol::queue::STEPS_BYTES_OF_LEVEL_6;
use trine_protocol::{Error, Reason};

/// The limits on the steps of one job.
pub(crate) struct StepLimits {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
    pub(crate) value_bytes: usize,
    pub(crate) signal_bytes: usize,
}

/// The rules for the entries of a group at one feature level. Each field says what happens if it is true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// An entry does a bounded part of a purge, a redrive, a change of policy or the timeouts that are due, and leaves
    /// the rest to later entries.
    pub(crate) budgeted: bool,

    // The order of deliveries.
    /// Tenants of a fair queue take turns in each lane. Otherwise they are ordered by `legacy::passes`.
    pub(crate) tenant_turns: bool,
    /// A message does not raise the priority of its lane while a limit blocks its tenant.
    pub(crate) ageing_ignores_blocked_tenants: bool,
    /// In a `Receive`, a message without a tenant waits for no later message.
    pub(crate) receive_serves_untenanted_by_age: bool,
    /// A message that keeps failing goes to the back of its queue.
    pub(crate) retries_go_to_back: bool,
    /// If a key may have several messages in flight, a message in back-off does not count as one of them.
    pub(crate) back_off_frees_key: bool,

    // Deliveries and receipts.
    /// A delivery tells its consumer the limits that apply to it.
    pub(crate) reports_delivery_limits: bool,
    /// A delivery records whether its receive was repeated, so that a node can give back only those that were not.
    pub(crate) tracks_repeated_receives: bool,
    /// An acknowledgement may name a message instead of one delivery of it.
    pub(crate) acks_any_delivery: bool,
    /// A job that is cancelled while it runs counts in the limits until its worker has stopped.
    pub(crate) cancelled_jobs_hold_slots: bool,
    /// A timeout puts a message under suspicion: see `scheduling::suspects`.
    pub(crate) isolates_suspects: bool,
    /// A consumer may hold several suspects that have attempts to spare. Otherwise each runs alone.
    pub(crate) suspects_share_window: bool,
    /// A declined message can be retried or buried by a pick even after its delay.
    pub(crate) picks_all_declined: bool,
    /// A declined message stays ready for other consumers: see `scheduling::declines`. Otherwise it backs off.
    pub(crate) declined_stay_ready: bool,
    /// If a key may have several messages in flight, one that is set aside does not hold the others up.
    pub(crate) aside_frees_key: bool,
    /// See `store::task_defaults`.
    pub(crate) applies_task_defaults: bool,

    // Rates and quotas.
    /// The ids that a client makes up for its retries are forgotten early: see `trine_protocol::queue::dedup_stream`.
    pub(crate) forgets_ended_sends: bool,
    /// Deduplication ids share the records of their buckets. Otherwise each has its own.
    pub(crate) packs_dedup_ids: bool,
    /// A delivery that is given back unseen does not use up the rate.
    pub(crate) refunds_rate: bool,
    /// A key or tenant waits while its sender has no quota for one more rate limiter.
    pub(crate) limiters_keep_to_quota: bool,
    /// A schedule sends under the current quotas of its identity, not those from when it was put.
    pub(crate) schedules_use_current_quotas: bool,

    // Unique jobs and joins.
    /// A unique job can ask to run once more after the holder of its key.
    pub(crate) reruns: bool,
    /// A replacement does so without asking, and replaces the holder as soon as that fails.
    pub(crate) replacements_rerun: bool,
    /// An entry names the task of each job. A unique job stores it, and a job of another task is refused its key.
    pub(crate) entries_name_tasks: bool,
    /// A job stays outdated through a change of partitions: see `store::edits`.
    pub(crate) edits_outlast_partitions: bool,
    /// A job needs free space only for what it has more than the job that it replaces.
    pub(crate) replacement_reuses_space: bool,
    /// A replacement marks the older jobs with its key as outdated, so that a redrive does not run them after it.
    pub(crate) outdates_older_jobs: bool,
    /// `DropOldest` does not drop a job that waits for other jobs.
    pub(crate) spares_blocked_jobs: bool,
    /// The age and the time to live of a job do not count while it waits for other jobs or for its steps.
    pub(crate) blocked_jobs_do_not_age: bool,

    // Steps.
    /// A job has all its attempts again when it takes a new step.
    pub(crate) steps_renew_attempts: bool,
    /// The cluster takes the outcome of a called job to its caller: see `jobs::steps::calls`.
    pub(crate) watches_calls: bool,
    /// No quota stops a job that has begun its steps, and no age limit drops it.
    pub(crate) begun_jobs_can_finish: bool,
    /// To run a job now ends its sleeps only if it waits for them, and not if it backs off.
    pub(crate) retry_keeps_sleeps: bool,
    /// Large values of steps are on disk, a job may have more of them, and a report leaves its traceback with the job.
    pub(crate) keeps_job_data: bool,
    /// A job that leaves its queue undone takes its calls and its members with it, unless they are detached.
    pub(crate) cancels_children: bool,

    // Dead messages.
    /// A dead join stays in its queue, and a dead-letter queue gets a copy of it.
    pub(crate) copies_dead_joins: bool,
    /// A redrive restarts the age of a message.
    pub(crate) redrive_restarts_age: bool,
    /// A redrive leaves a join dead if a member that it needs is gone.
    pub(crate) redrive_skips_broken_joins: bool,
    /// Dead messages are grouped by the cause in their note, not by the note's exact text.
    pub(crate) groups_dead_by_cause: bool,
    /// A job that moves to another queue keeps its unique key, its steps and its previous ids.
    pub(crate) moves_keep_jobs: bool,
    /// Jobs move in numbered streams (`transfers`), which also take a schedule's message to its partition.
    pub(crate) uses_streams: bool,
    /// A unique key that no job holds names the newest job with that key that is dead or has moved.
    pub(crate) keys_find_dead_jobs: bool,
    /// A job that reaches the age limit in its own back-off becomes a dead letter, if its queue has a `dead_to`.
    pub(crate) buries_aged_retries: bool,
    /// A queue records what it refuses and loses: see `store::losses`.
    pub(crate) records_losses: bool,
    /// A temporary queue records none, which could push out those of other queues.
    pub(crate) ignores_temporary_losses: bool,
    /// It records each send that a full table refuses for good, and not only one beyond a quota.
    pub(crate) records_full_tables: bool,

    // Topics and schedules.
    /// A topic refuses the settings and commands that have no effect on it.
    pub(crate) topics_refuse_queue_settings: bool,
    /// A new topic takes over the messages of an undeclared queue with its name.
    pub(crate) topics_adopt_messages: bool,
    /// While a further subscription would get the adopted messages, their topic keeps the later ones for it too.
    pub(crate) adoption_has_no_gap: bool,
    /// A temporary subscription that ends during a change of its filters is closed under its new id too.
    pub(crate) closes_next_id: bool,
    /// The loss of a message that matches no subscription names its routing key.
    pub(crate) names_unrouted_key: bool,
    /// Transfers learn whether their target has run empty, and whether a listener is late.
    pub(crate) tells_transfers_of_consumers: bool,
    /// An entry expires or drops fewer messages if they have many subscriptions or steps.
    pub(crate) weighs_removals: bool,
    /// A schedule that is put before the log knows the wall clock begins at its put, and not at its first firing.
    pub(crate) backdates_schedules: bool,

    // Errors.
    /// An error has its [`Reason`].
    pub(crate) gives_reasons: bool,

    // Settings.
    /// A declaration records when its queue was paused.
    pub(crate) records_pause_time: bool,
    /// No change of settings ends a hold.
    pub(crate) settings_keep_holds: bool,
    /// Settings and options are refused if together they could only lose the message.
    pub(crate) refuses_contradictions: bool,
    /// Replicas record the history of jobs, and count the outcomes that workers report.
    pub(crate) keeps_history: bool,
    /// An erasure also covers keys and reasons that outlast a job, and a deletion is one. Retentions may have prefixes.
    pub(crate) erases_thoroughly: bool,
    /// The group stores when it had no leader.
    pub(crate) remembers_outages: bool,
}

impl Rules {
    /// The same rules for entries that do not name their tasks.
    pub const fn without_named_tasks(self) -> Self {
        Self { entries_name_tasks: false, ..self }
    }

    /// The rules of a feature level.
    pub const fn at(feature_level: u32) -> Self {
        let from_level_4 = feature_level >= level::QUEUE_RULES_V4;
        let from_level_5 = feature_level >= level::QUEUE_RULES_V5;
        let from_level_6 = feature_level >= level::QUEUE_RULES_V6;
        let from_level_7 = feature_level >= level::QUEUE_RULES_V7;
        Self {
            budgeted: feature_level >= level::GRADUAL,
            tenant_turns: from_level_4,
            ageing_ignores_blocked_tenants: from_level_4,
            receive_serves_untenanted_by_age: from_level_4,
            retries_go_to_back: from_level_4,
            back_off_frees_key: from_level_4,
            reports_delivery_limits: from_level_4,
            tracks_repeated_receives: from_level_4,
            acks_any_delivery: from_level_4,
            cancelled_jobs_hold_slots: from_level_4,
            isolates_suspects: from_level_5,
            suspects_share_window: from_level_6,
            declined_stay_ready: from_level_6,
            aside_frees_key: from_level_6,
            keeps_history: from_level_6,
            applies_task_defaults: from_level_6,
            forgets_ended_sends: from_level_5,
            refunds_rate: from_level_4,
            limiters_keep_to_quota: from_level_4,
            schedules_use_current_quotas: from_level_4,
            reruns: from_level_4,
            replacement_reuses_space: from_level_4,
            outdates_older_jobs: from_level_4,
            spares_blocked_jobs: from_level_4,
            blocked_jobs_do_not_age: from_level_4,
            steps_renew_attempts: from_level_5,
            watches_calls: from_level_5,
            begun_jobs_can_finish: from_level_5,
            retry_keeps_sleeps: from_level_5,
            redrive_restarts_age: from_level_4,
            redrive_skips_broken_joins: from_level_4,
            groups_dead_by_cause: from_level_4,
            moves_keep_jobs: from_level_4,
            uses_streams: from_level_5,
            keys_find_dead_jobs: from_level_5,
            buries_aged_retries: from_level_5,
            records_losses: from_level_5,
            ignores_temporary_losses: from_level_6,
            records_full_tables: from_level_6,
            topics_refuse_queue_settings: from_level_6,
            topics_adopt_messages: from_level_6,
            names_unrouted_key: from_level_6,
            tells_transfers_of_consumers: from_level_6,
            weighs_removals: from_level_6,
            backdates_schedules: from_level_6,
            gives_reasons: from_level_6,
            records_pause_time: from_level_4,
            refuses_contradictions: from_level_4,
            replacements_rerun: from_level_7,
            entries_name_tasks: from_level_7,
            edits_outlast_partitions: from_level_7,
            picks_all_declined: from_level_7,
            adoption_has_no_gap: from_level_7,
            closes_next_id: from_level_7,
            packs_dedup_ids: from_level_7,
            settings_keep_holds: from_level_7,
            keeps_job_data: from_level_7,
            cancels_children: from_level_7,
            copies_dead_joins: from_level_7,
            erases_thoroughly: from_level_7,
            remembers_outages: from_level_7,
        }
    }

    pub(crate) const fn step_limits(&self) -> StepLimits {
        if self.keeps_job_data {
            StepLimits {
                count: STEPS_MAX,
                bytes: STEPS_BYTES_MAX,
                value_bytes: VALUE_BYTES_MAX,
                signal_bytes: SIGNALS_BYTES_MAX,
            }
        } else {
            let bytes = STEPS_BYTES_OF_LEVEL_6;
            StepLimits { count: 1_000, bytes, value_bytes: bytes, signal_bytes: bytes / 4 }
        }
    }

    /// Adds the reason of an error, unless an older replica would store that error without it.
    #[cold]
    pub(crate) fn with_reason(&self, error: Error, reason: Reason) -> Error {
        if self.gives_reasons && reason.codes().contains(&error.code) { error.with_reason(reason) } else { error }
    }
}

/// The rules of the newest level, but without a budget, so that a caller who sets no rules never has to resume a command.
impl Default for Rules {
    fn default() -> Self {
        Self { budgeted: false, ..Self::at(level::HIGHEST) }
    }
}
