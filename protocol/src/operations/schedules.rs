//! Schedules by their name alone.
//!
//! The cluster identifies a schedule by its name and its queue. An operation without a queue looks for the name in all
//! groups, among the queues for which the client has `queue:look`.

use super::{Call, Queue, Sent, ask};
use crate::error::{Error, ErrorCode};
use crate::limits::SCHEDULES_LISTED_MAX;
use crate::queue::{
    ChangeSchedule, ListSchedules, PutSchedule, PutScheduleWithin, ScheduleChange, ScheduleLine, SchedulePut,
    ScheduleShown, ScheduleWindow, Schedules, ShowSchedule,
};
use crate::small_code::SharedSort;

/// The queues that the error for an ambiguous name lists.
const NAMED_MAX: usize = 5;

/// The result of [`put_schedule`].
#[derive(Clone, Debug)]
pub struct Scheduled {
    /// The answer of the queue's group.
    pub put: SchedulePut,
    /// The queues that had the schedule before, and no longer do.
    pub moved_from: Vec<String>,
}

/// Reads a page of the schedules of all groups, ordered by name and queue. Ignores `list.group`.
///
/// # Errors
/// Those of `ListSchedules`.
pub async fn schedule_page(node: &dyn Call, groups: u32, list: &ListSchedules) -> Result<Schedules, Error> {
    let mut all = Schedules::default();
    for group in 0..groups {
        let page = ask(node, ListSchedules { group, ..list.clone() }).await?;
        all.schedules.extend(page.schedules);
        all.schedules.shared_sort_by(|one, other| (&one.schedule, &one.queue).cmp(&(&other.schedule, &other.queue)));
        all.more |= page.more || all.schedules.len() > SCHEDULES_LISTED_MAX;
        all.schedules.truncate(SCHEDULES_LISTED_MAX);
    }
    Ok(all)
}

/// Reads all pages of [`schedule_page`].
///
/// # Errors
/// Those of `ListSchedules`.
pub async fn schedules(node: &dyn Call, groups: u32, mut list: ListSchedules) -> Result<Vec<ScheduleLine>, Error> {
    let mut lines: Vec<ScheduleLine> = Vec::new();
    loop {
        let page = schedule_page(node, groups, &list).await?;
        lines.extend(page.schedules);
        let Some(last) = lines.last().filter(|_| page.more) else { return Ok(lines) };
        (list.after_schedule, list.after_queue) = (last.schedule.clone(), last.queue.clone());
    }
}

async fn named(node: &dyn Call, groups: u32, name: &str) -> Result<Vec<ScheduleLine>, Error> {
    // An empty name would list them all.
    crate::validate::not_empty("the name of the schedule", name)?;
    let list = ListSchedules { schedule: name.to_owned(), ..ListSchedules::default() };
    schedules(node, groups, list).await
}

/// The queue that was given, or else the one that has a schedule of this name.
async fn queue_of(node: &dyn Call, groups: u32, name: &str, queue: Option<&str>) -> Result<String, Error> {
    if let Some(queue) = queue {
        return Ok(queue.to_owned());
    }
    match &named(node, groups, name).await?[..] {
        [] => Err(Error::new(ErrorCode::NoSuchSchedule, format!("there is no schedule '{name}'"))),
        [line] => Ok(line.queue.clone()),
        lines => {
            let queues = Vec::from_iter(lines.iter().take(NAMED_MAX).map(|line| line.queue.as_str())).join("', '");
            let why = format!("{} queues have a schedule '{name}', such as '{queues}': name one", lines.len());
            Err(Error::new(ErrorCode::InvalidArgument, why))
        }
    }
}

/// Creates a schedule or replaces it. If the client's identity has a schedule of the same name and `source` in another
/// queue, that one moves: its pause goes on, and it is removed. A schedule that the client may not see or change stays.
/// Repeat a move that fails half-way, because both queues get messages until then.
///
/// # Errors
/// Those of `PutSchedule`; `OutcomeUnknown` if the schedule is put and its old queue may still have it.
pub async fn put_schedule(node: &dyn Call, groups: u32, put: &PutSchedule) -> Result<Scheduled, Error> {
    put_schedule_within(node, groups, put, ScheduleWindow::default()).await
}

/// The same with a start, an end or jitter.
///
/// # Errors
/// Those of [`put_schedule`].
pub async fn put_schedule_within(
    node: &dyn Call,
    groups: u32,
    put: &PutSchedule,
    window: ScheduleWindow,
) -> Result<Scheduled, Error> {
    let mut others = match super::probe(named(node, groups, &put.schedule)).await {
        Err(error) if error.code == ErrorCode::Forbidden => Vec::new(),
        lines => lines?,
    };
    others.retain(|line| line.queue != put.queue && line.source == put.definition.source && !line.foreign);
    let answer = ask(node, PutScheduleWithin::new(put.clone(), window)).await?.put;
    let mut scheduled = Scheduled { put: answer, moved_from: Vec::new() };
    for ScheduleLine { queue, paused, .. } in others {
        let change =
            |queue: &str, change| ChangeSchedule { queue: queue.into(), schedule: put.schedule.clone(), change };
        let moved = async {
            if paused {
                // This changes nothing, and fails unless the client may remove the schedule.
                ask(node, change(&queue, ScheduleChange::Pause)).await?;
                ask(node, change(&put.queue, ScheduleChange::Pause)).await?;
            }
            // It comes last, so that a repeated put still finds the pause.
            ask(node, change(&queue, ScheduleChange::Remove)).await
        };
        match super::probe(moved).await {
            Ok(_) => scheduled.moved_from.push(queue),
            Err(error) if matches!(error.code, ErrorCode::Forbidden | ErrorCode::NoSuchSchedule) => {}
            Err(error) => {
                let why = format!("the schedule is put, but its move from queue '{queue}' is not complete: {error}");
                return Err(Error::new(ErrorCode::OutcomeUnknown, why));
            }
        }
    }
    Ok(scheduled)
}

/// Shows a schedule with its message and its next fire times.
///
/// # Errors
/// Those of `ShowSchedule`; without a queue, those of `ListSchedules`, and `InvalidArgument` if several have the name.
pub async fn show_schedule(
    node: &dyn Call,
    groups: u32,
    name: &str,
    queue: Option<&str>,
) -> Result<ScheduleShown, Error> {
    let queue = queue_of(node, groups, name, queue).await?;
    ask(node, ShowSchedule { queue, schedule: name.to_owned() }).await
}

/// Sends the message of a schedule now, even if the schedule is paused. Its fire times stay as they are.
///
/// # Errors
/// Those of [`show_schedule`] and of `Submit`.
pub async fn run_schedule(node: &dyn Call, groups: u32, name: &str, queue: Option<&str>) -> Result<Sent, Error> {
    let ScheduleShown { line, definition, .. } = show_schedule(node, groups, name, queue).await?;
    Queue::new(line.queue.as_str()).submit(node, &definition.job(&line.queue, name, None)).await
}

/// Pauses, resumes or removes a schedule. Returns its queue, and whether it was paused before.
///
/// # Errors
/// Those of `ChangeSchedule`; without a queue, as [`show_schedule`].
pub async fn change_schedule(
    node: &dyn Call,
    groups: u32,
    name: &str,
    queue: Option<&str>,
    change: ScheduleChange,
) -> Result<(String, bool), Error> {
    let queue = queue_of(node, groups, name, queue).await?;
    let changed = ask(node, ChangeSchedule { queue: queue.clone(), schedule: name.to_owned(), change }).await?;
    Ok((queue, changed.was_paused))
}
