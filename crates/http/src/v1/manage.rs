//! Administers a whole queue, with all its partitions.

use trine_protocol::limits::{BATCH_MAX, REDRIVE_MAX};
use trine_protocol::operations::{self, Progress, Replaced};
use trine_protocol::queue::{Amend, Amended, Declare, Flow, Purge, QueueLimits, Redrive, RedriveFilter, SetFlow};
use trine_text::feeds;
use trine_text::missing::{if_no_queue, no_queue};

use super::common::{OF_QUEUE, QUEUE};
use super::form::{FLAG, Form, NUMBER, TEXT, range};
use super::node::Caller;
use super::policy::{LIMITS, POLICY, SHOWN_LIMITS, SHOWN_POLICY};
use super::profile::SETTINGS;
use super::queries::{FLOWS, NOTE, REASONS, STATES};
use super::send::{ORDER_KEY, TENANT};

const WARNING: Form = TEXT.about("Says that there was no such queue, and names the nearest.");
const MADE: Form = FLAG.about("False if it was declared before.");

answers! {
    PROGRESS = Progress(progress: Progress, warning: Option<String>) {
        messages: NUMBER, "How many messages the request has moved or removed.";
        more: FLAG, "Whether some may be left. Repeat the request for them.";
        *warning?: WARNING;
    };
}

routes! {
    /// Declares a queue, or replaces its whole policy. Repeat it if it fails half-way.
    changes "/v1/queue/declare" {
        example: r#"{"queue": "jobs", "policy": {"max_deliveries": 5, "back_off": {"fixed_ms": 1000}}}"#,
        request: DeclareRequest(declare: Declare, limits: Option<QueueLimits>) {
            queue: QUEUE;
            policy?: POLICY, "How the queue behaves.";
            *limits?: LIMITS, "Replaces all limits; if absent, they stay.";
        },
        answer: Declared(declared: Replaced) { made: MADE },
        execute: |caller| operations::declare_with_limits(caller.node, &declare.queue, &declare.policy, limits).await?,
    }

    /// Changes some settings of a queue in one step, and keeps the others. Repeat it if it fails half-way.
    changes "/v1/queue/amend" {
        example: r#"{"queue": "jobs", "settings": {"rate": {"count": 10}, "limit_by": "key"}}"#,
        request: AmendRequest(amend: Amend) { queue: QUEUE; settings: SETTINGS, "The settings to change." },
        answer: Amended(amended: Amended) {
            made: MADE;
            policy: SHOWN_POLICY, "The policy now.";
            limits: SHOWN_LIMITS, "The limits now.";
        },
        execute: |caller| operations::amend(caller.node, &amend.queue, &amend.settings).await?,
    }

    /// Opens, pauses or drains a queue. Repeat it if it fails half-way.
    changes "/v1/queue/set-flow" {
        example: r#"{"queue": "jobs", "flow": "open"}"#,
        request: SetFlowRequest(set: SetFlow) {
            queue: QUEUE;
            flow: FLOWS, "`paused` delivers nothing, `draining` accepts nothing.";
        },
        answer: FlowSet(before: Flow, warning: Option<String>) {
            *before: FLOWS, "The flow before.";
            *warning?: WARNING;
        },
        execute: |caller| {
            let missing = if_no_queue(caller.node, caller.groups(), &set.queue).await;
            let before = operations::set_flow(caller.node, &set.queue, set.flow).await?;
            (before, feeds::of_flow(caller.node, caller.groups(), &set.queue, set.flow).await.or(missing))
        },
    }

    /// Makes the dead letters ready again that meet all criteria.
    changes "/v1/queue/redrive" {
        example: r#"{"queue": "jobs", "reason": "rejected"}"#,
        request: RedriveRequest(
            filter: RedriveFilter, queue: String, note: Option<String>, count_max: u32, per_second: u32
        ) {
            *queue: QUEUE;
            reason?: REASONS, "Only those that died of this.";
            *note?: NOTE;
            key?: ORDER_KEY, "Only those with this key.";
            tenant?: TENANT, "Only those of this tenant.";
            ids?: NUMBER.list_of(1, BATCH_MAX as usize),
                "Only these. With partitions, `queue` must name one, as in `jobs#2`.";
            *count_max = REDRIVE_MAX: range(1, REDRIVE_MAX), "The most messages; by default 10,000.";
            *per_second?: range(1, u32::MAX), "The rate in each partition; by default all at once.";
        },
        answer: PROGRESS,
        execute: |caller| {
            let filter = Some(filter).filter(|filter| *filter != RedriveFilter::default());
            let redrive = Redrive { queue, filter, count_max, per_second };
            let progress = operations::redrive_noted(caller.node, &redrive, note.as_deref()).await?;
            (progress, warning(caller, &redrive.queue, progress).await)
        },
    }

    /// Removes messages.
    changes "/v1/queue/purge" {
        example: r#"{"queue": "jobs", "state": "dead"}"#,
        request: PurgeRequest(purge: Purge) { queue: QUEUE; state?: STATES, "By default all states." },
        answer: PROGRESS,
        execute: |caller| {
            let fed = feeds::of_emptying(caller.node, caller.groups(), &purge.queue).await;
            let progress = operations::purge(caller.node, &purge.queue, purge.state, &caller.has_time()).await?;
            (progress, fed.or(warning(caller, &purge.queue, progress).await))
        },
    }

    /// Deletes a queue with its messages, its deduplication ids and its history. Repeat it if it fails half-way.
    changes "/v1/queue/delete" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: PROGRESS,
        execute: |caller| {
            let fed = feeds::of_removal(caller.node, caller.groups(), &queue).await;
            let had_history = operations::has_history(caller.node, &queue).await;
            let deleted = operations::delete(caller.node, &queue, &caller.has_time()).await?;
            if !deleted.progress.more && had_history != Some(false) {
                operations::erase_queue(caller.node, caller.groups(), &queue).await?;
            }
            match deleted.existed || fed.is_some() || had_history == Some(true) {
                true => (deleted.progress, fed),
                false => (deleted.progress, Some(no_queue(caller.node, caller.groups(), &queue).await)),
            }
        },
    }
}

/// Asks whether the queue exists if no message was touched.
async fn warning(caller: Caller<'_>, queue: &str, progress: Progress) -> Option<String> {
    if progress.messages == 0 { if_no_queue(caller.node, caller.groups(), queue).await } else { None }
}
