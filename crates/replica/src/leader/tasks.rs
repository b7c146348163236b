//! Writes the task of each new job into its log entry, unless the sender has named it.
//!
//! A body is thus read once, and the replicas only read a field. The leader does this, and not the node that took the
//! request, because the jobs of schedules, topics and moves pass no other place.

use trine_primitives::level;
use trine_protocol::queue::{EnqueueOptions, JobTask};
use trine_queue::Firing;
use trine_task_formats::task_of;

use crate::group::Group;
use crate::machine::command::Once;

/// Whether new entries may have the field. A replica of 0.5.0 could not read the body of such an entry.
pub(super) fn names_tasks(group: &Group) -> bool {
    group.level() >= level::QUEUE_RULES_V7 || group.machine.level() >= level::QUEUE_RULES_V7
}

pub(super) fn name_tasks(once: &mut Once) {
    if once.operation.messages_mut().next().is_none() {
        return;
    }
    // The level tells the replicas that a message without the field calls no task.
    if let Some(sent) = &mut once.sent {
        sent.level = sent.level.max(level::QUEUE_RULES_V7);
    }
    let messages = once.operation.messages_mut().enumerate();
    let found = Vec::from_iter(messages.filter_map(|(at, (body, options))| Some((at, unnamed_task(body, options)?))));
    if found.is_empty() {
        return;
    }
    // A duplicate of this command may have entered the log before the level rose, and so without the field.
    once.keep_digest();
    let mut found = found.into_iter().peekable();
    for (at, (_, options)) in once.operation.messages_mut().enumerate() {
        if let Some((_, task)) = found.next_if(|(next, _)| *next == at) {
            options.get_or_insert_default().task = Some(task);
        }
    }
}

pub(super) fn name_task_of_firing(firing: &mut Firing) {
    if let Some(enqueue) = firing.job.as_mut().map(|job| &mut job.enqueue)
        && let Some(task) = unnamed_task(&enqueue.body, &enqueue.options)
    {
        enqueue.options.get_or_insert_default().task = Some(task);
    }
}

/// The task that a body calls, unless the options name one.
#[inline]
fn unnamed_task(body: &[u8], options: &Option<Box<EnqueueOptions>>) -> Option<JobTask> {
    let is_named = options.as_ref().is_some_and(|options| options.task.is_some());
    if is_named { None } else { task_of(body) }
}
