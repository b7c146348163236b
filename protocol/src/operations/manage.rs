//! Changes a whole queue, with all its partitions.

use super::{Call, ask, call_each, count_in_refusal, count_of, partition_names, probe, show_one};
use crate::error::{Error, ErrorCode};
use crate::limits::{NAME_BYTES_MAX, REDRIVE_MAX};
use crate::queue::{
    Amend, Amended, Declare, DeleteQueue, Flow, IfQueue, MessageState, Policy, Purge, QueueLimits, QueueShown, Redrive,
    RedriveFilter, RedriveNoted, Redriven, SetFlow, Setting, StartMove, StartMoveByCause, Undeclare,
};
use crate::validate;

/// The result of [`declare`].
#[derive(Clone, Debug)]
pub struct Replaced {
    /// False if the queue was declared before.
    pub made: bool,
    /// The queue before the change, or `Forbidden` for a client without the permission `queue:look`.
    pub before: Result<QueueShown, Error>,
}

/// How far a purge or a redrive has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The messages that were removed or moved.
    pub messages: u64,
    /// Whether some may be left.
    pub more: bool,
}

/// The result of [`delete`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Whether the queue had messages or a declaration.
    pub existed: bool,
    /// With `more`, the queue is not gone yet: repeat the operation.
    pub progress: Progress,
}

impl Progress {
    /// The error of a step. After the first messages, no error may claim that nothing was done.
    pub(super) fn stopped_by(self, error: Error) -> Error {
        match self.messages {
            0 => error,
            messages => Error::new(ErrorCode::OutcomeUnknown, format!("stopped after {messages} messages: {error}")),
        }
    }
}

/// Declares a queue and its partitions, or replaces their policy. The number of partitions may change while the queue
/// is empty. The limits and the profile stay. New partitions get the limits and the dead-letter queue too.
///
/// # Errors
/// Those of `Declare` and of [`check_empty`].
pub async fn declare(node: &dyn Call, queue: &str, policy: &Policy) -> Result<Replaced, Error> {
    declare_with_limits(node, queue, policy, None).await
}

/// The same, and replaces the limits if some are given.
///
/// # Errors
/// Those of [`declare`] and of `Amend`.
pub async fn declare_with_limits(
    node: &dyn Call,
    queue: &str,
    policy: &Policy,
    limits: Option<QueueLimits>,
) -> Result<Replaced, Error> {
    let declare = Declare { queue: queue.to_owned(), policy: policy.clone() };
    // A policy that only the queue itself would refuse must not leave partitions behind.
    declare.check()?;
    let new = partition_names(queue, policy.partitions);
    validate::at_most("the name of the last partition", new.last().map_or(0, String::len), NAME_BYTES_MAX)?;
    let before = probe(show_one(node, queue)).await;
    let old_limits = before.as_ref().ok().map(|shown| shown.limits.unwrap_or_default());
    let new_limits = limits.or(old_limits).unwrap_or_default();
    new_limits.check(policy)?;
    let count = managed_count(node, queue, &before).await?;
    if count != policy.partitions.max(1) {
        check_empty(node, queue, count).await?;
    }
    let has_limits = new_limits != QueueLimits::default();
    let changes_limits = match old_limits {
        // A client that cannot see the limits of the queue lifts them all the same.
        None => limits.is_some(),
        Some(old_limits) => old_limits != new_limits,
    };
    // The new limits come first, unless they suit only a queue that has lost its partitions.
    let is_first = new_limits.check(&Policy { partitions: count, ..Policy::default() }).is_ok();
    let settings = new_limits.settings_after(&old_limits.unwrap_or_default());
    let mut made = changes_limits && is_first && amend(node, queue, &settings).await?.made;
    let old = partition_names(queue, count);
    // The partitions come first, so that no client finds the queue without their policy, limits and flow.
    call_each(node, &new, |queue| Declare { queue, policy: Policy { partitions: 0, ..policy.clone() } }.into()).await?;
    let added = new.get(old.len()..).unwrap_or_default();
    let flow = before.as_ref().map_or(Flow::Open, |shown| shown.line.flow);
    if flow != Flow::Open {
        call_each(node, added, |queue| SetFlow { queue, flow }.into()).await?;
    }
    if has_limits {
        call_each(node, &new, |queue| Amend::new(queue, settings.clone()).into()).await?;
    }
    if let Some(profile) = before.as_ref().ok().and_then(|shown| shown.profile.as_ref()) {
        let mut targets =
            Vec::from_iter((!profile.dead_to.is_empty()).then(|| Setting::DeadTo(profile.dead_to.clone())));
        if let Some(events) = profile.events.clone() {
            targets.extend([Setting::EventsTo(events.to), Setting::Events(events.states)]);
        }
        if !targets.is_empty() {
            call_each(node, added, |queue| Amend::new(queue, targets.clone()).into()).await?;
        }
    }
    made |= ask(node, declare).await?.made;
    call_each(node, old.get(new.len()..).unwrap_or_default(), |queue| Undeclare { queue }.into()).await?;
    if changes_limits && !is_first {
        amend(node, queue, &settings).await?;
    }
    Ok(Replaced { made, before })
}

/// Changes some settings of a queue and its partitions, and keeps the others. Declares the queue if necessary.
/// Partitions get no attributes.
///
/// # Errors
/// Those of `Amend`.
pub async fn amend(node: &dyn Call, queue: &str, settings: &[Setting]) -> Result<Amended, Error> {
    // The queue itself comes first: it refuses what does not suit partitions, and tells their number.
    let amended = ask(node, Amend::new(queue, settings.to_vec())).await?;
    let shared = settings.iter().filter(|it| !matches!(it, Setting::Attribute(_) | Setting::NoAttribute(_)));
    let amend = |queue: String| Amend::new(queue, shared.clone().cloned().collect()).into();
    if let Err(error) = call_each(node, &partition_names(queue, amended.policy.partitions), amend).await {
        let why = format!("some partitions of '{queue}' may lack the change, so repeat it: {error}");
        return Err(Error::new(ErrorCode::OutcomeUnknown, why));
    }
    Ok(amended)
}

/// Removes the declaration of a queue, and its partitions if they are empty. Returns whether the queue was declared.
///
/// # Errors
/// Those of `Undeclare` and of [`check_empty`].
pub async fn undeclare(node: &dyn Call, queue: &str) -> Result<bool, Error> {
    let count = managed_count(node, queue, &probe(show_one(node, queue)).await).await?;
    if count > 1 {
        check_empty(node, queue, count).await?;
    }
    remove_declarations(node, queue, count).await
}

async fn remove_declarations(node: &dyn Call, queue: &str, count: u32) -> Result<bool, Error> {
    // The queue itself comes first: if the cluster refuses, the partitions still have their policy.
    let undeclared = ask(node, Undeclare { queue: queue.to_owned() }).await?;
    call_each(node, &partition_names(queue, count), |queue| Undeclare { queue }.into()).await?;
    Ok(undeclared.was_declared)
}

/// Checks that a queue with `count` partitions may get another number. After the change no consumer would receive a
/// waiting message, or later messages with its key would overtake it.
///
/// # Errors
/// `QueuePartitioned` if a partition has a message, `InvalidArgument` if a queue without partitions has one, and those
/// of `ShowQueue`.
pub async fn check_empty(node: &dyn Call, queue: &str, count: u32) -> Result<(), Error> {
    let names = if count > 1 { partition_names(queue, count) } else { vec![queue.to_owned()] };
    for name in names {
        let line = show_one(node, &name).await?.line;
        let messages = line.ready + line.delayed + line.in_flight + line.dead;
        if messages > 0 {
            let why =
                format!("the partitions cannot change while '{name}' has {messages} messages: consume or purge them");
            return Err(match count {
                0 | 1 => Error::new(ErrorCode::InvalidArgument, why),
                _ => Error::new(ErrorCode::QueuePartitioned, why).with_hint(count.to_string()),
            });
        }
    }
    Ok(())
}

/// The number of partitions, for a client that manages the queue and may lack the permission to show it.
async fn managed_count(node: &dyn Call, queue: &str, shown: &Result<QueueShown, Error>) -> Result<u32, Error> {
    match shown {
        Ok(shown) => Ok(count_of(shown)),
        Err(error) if error.code == ErrorCode::Forbidden => {
            // No message has this id, so the redrive changes nothing. Its refusal tells the number.
            let filter = Some(RedriveFilter { ids: vec![u64::MAX], ..RedriveFilter::default() });
            let redrive = Redrive { queue: queue.to_owned(), filter, count_max: 1, per_second: 0 };
            ask(node, redrive).await.map(|_| 1).or_else(|error| count_in_refusal(&error).ok_or(error))
        }
        Err(error) => Err(error.clone()),
    }
}

/// Opens, pauses or drains a queue, and returns its flow before.
///
/// # Errors
/// Those of `SetFlow`.
pub async fn set_flow(node: &dyn Call, queue: &str, flow: Flow) -> Result<Flow, Error> {
    let count = managed_count(node, queue, &probe(show_one(node, queue)).await).await?;
    call_each(node, &partition_names(queue, count), |queue| SetFlow { queue, flow }.into()).await?;
    Ok(ask(node, SetFlow { queue: queue.to_owned(), flow }).await?.before)
}

/// Starts a move, of only the dead letters with a cause if one is given. Returns the id of the move.
///
/// # Errors
/// Those of `StartMove`.
pub async fn start_move(node: &dyn Call, start: StartMove, cause: Option<String>) -> Result<u64, Error> {
    match cause {
        Some(cause) => Ok(ask(node, StartMoveByCause::new(start, cause)).await?.task),
        None => Ok(ask(node, start).await?.task),
    }
}

/// Removes the messages in one state or in all, until none is left or `has_time` returns false.
///
/// # Errors
/// Those of `Purge`; `OutcomeUnknown` if some messages are removed already.
pub async fn purge(
    node: &dyn Call,
    queue: &str,
    state: Option<MessageState>,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Progress, Error> {
    let (mut progress, mut count) = (Progress::default(), 1);
    let mut left = vec![queue.to_owned()];
    while let Some(name) = left.pop() {
        match ask(node, Purge { queue: name.clone(), state }).await {
            Ok(purged) => {
                progress.messages += u64::from(purged.messages);
                left.extend(purged.more.then_some(name));
            }
            Err(error) => {
                count = count_in_refusal(&error).filter(|_| count == 1).ok_or_else(|| progress.stopped_by(error))?;
                left = partition_names(queue, count);
            }
        }
        if progress.messages > 0 && !has_time() {
            break;
        }
    }
    Ok(Progress { more: !left.is_empty(), ..progress })
}

/// Deletes a queue with its messages and partitions, and stays until that is done or `has_time` returns false. The
/// deduplication ids and holds go too, and the cluster finishes each partition by itself.
///
/// # Errors
/// Those of `DeleteQueue` and `Undeclare`; `OutcomeUnknown` if some messages are removed already.
pub async fn delete(node: &dyn Call, queue: &str, has_time: &(dyn Fn() -> bool + Sync)) -> Result<Deleted, Error> {
    let mut deleted = Deleted::default();
    let count = match delete_each(node, &[queue.to_owned()], has_time, &mut deleted).await {
        Ok(()) => return Ok(deleted),
        Err(error) => count_in_refusal(&error).ok_or(error)?,
    };
    delete_each(node, &partition_names(queue, count), has_time, &mut deleted).await?;
    if !deleted.progress.more {
        match remove_declarations(node, queue, count).await {
            Ok(was_declared) => deleted.existed |= was_declared,
            // A message has arrived in the meantime.
            Err(error) if error.code == ErrorCode::QueuePartitioned => deleted.progress.more = true,
            Err(error) => return Err(deleted.progress.stopped_by(error)),
        }
    }
    Ok(deleted)
}

/// Deletes a queue with its partitions, but no message.
///
/// # Errors
/// `VersionMismatch` if it has a message. Its empty partitions may have lost their deduplication ids and holds by then. Those of `DeleteQueue` and
/// `Undeclare`.
pub async fn delete_if_empty(node: &dyn Call, queue: &str) -> Result<Deleted, Error> {
    let request = |name: &str| DeleteQueue { if_empty: true, ..DeleteQueue::new(name) };
    let count = match ask(node, request(queue)).await {
        Ok(deleted) => return Ok(Deleted { existed: deleted.existed, ..Deleted::default() }),
        Err(error) => count_in_refusal(&error).ok_or(error)?,
    };
    for partition in partition_names(queue, count) {
        // A later partition may have a message. The queue then stays, and this partition needs its settings.
        let emptying =
            DeleteQueue { if_queue: Some(IfQueue::Declared), keeps_declaration: true, ..request(&partition) };
        match ask(node, emptying).await {
            Err(error) if error.code == ErrorCode::NoSuchQueue => ask(node, request(&partition)).await?,
            emptied => emptied?,
        };
    }
    match remove_declarations(node, queue, count).await {
        Err(error) if error.code == ErrorCode::QueuePartitioned => {
            Err(Error::new(ErrorCode::VersionMismatch, format!("queue '{queue}' is not empty: {}", error.message)))
        }
        removed => removed.map(|_| Deleted { existed: true, ..Deleted::default() }),
    }
}

/// Starts to delete each of these queues, and then waits for one after the other.
async fn delete_each(
    node: &dyn Call,
    queues: &[String],
    has_time: &(dyn Fn() -> bool + Sync),
    deleted: &mut Deleted,
) -> Result<(), Error> {
    let mut begun = Vec::new();
    for queue in queues {
        let result = ask(node, DeleteQueue::new(queue.clone())).await;
        let first = result.map_err(|error| deleted.progress.stopped_by(error))?;
        deleted.existed |= first.existed;
        deleted.progress.messages += first.messages;
        begun.push(first.messages);
    }
    for (queue, mut left) in queues.iter().zip(begun) {
        // Each repetition does a part of the work, and tells what was left. That grows only if the queue was gone.
        while left > 0 {
            if !has_time() {
                deleted.progress.more = true;
                return Ok(());
            }
            let result = ask(node, DeleteQueue::new(queue.clone())).await;
            let messages = result.map_err(|error| deleted.progress.stopped_by(error))?.messages;
            left = if messages < left { messages } else { 0 };
        }
    }
    Ok(())
}

/// Makes dead messages ready again, in one partition after another. `per_second` is the rate in each.
///
/// # Errors
/// Those of `Redrive`; `QueuePartitioned` for a filter with ids, which two partitions may share; `OutcomeUnknown` if
/// some messages are redriven already.
pub async fn redrive(node: &dyn Call, redrive: &Redrive) -> Result<Progress, Error> {
    redrive_noted(node, redrive, None).await
}

async fn redrive_part(node: &dyn Call, redrive: Redrive, note: Option<&str>) -> Result<Redriven, Error> {
    let Some(note) = note else { return ask(node, redrive).await };
    let redriven = ask(node, RedriveNoted { redrive, note: note.to_owned() }).await?;
    Ok(Redriven { messages: redriven.messages, more: redriven.more })
}

/// The same for the messages with a note, if one is given.
///
/// # Errors
/// Those of [`redrive`].
pub async fn redrive_noted(node: &dyn Call, redrive: &Redrive, note: Option<&str>) -> Result<Progress, Error> {
    let by_id = redrive.filter.as_ref().is_some_and(|filter| !filter.ids.is_empty());
    let count = match redrive_part(node, redrive.clone(), note).await {
        Ok(redriven) => return Ok(Progress { messages: redriven.messages.into(), more: redriven.more }),
        Err(error) => count_in_refusal(&error).filter(|_| !by_id).ok_or(error)?,
    };
    let mut progress = Progress::default();
    let mut count_max = if redrive.count_max == 0 { REDRIVE_MAX } else { redrive.count_max };
    for queue in partition_names(&redrive.queue, count) {
        if progress.more || count_max == 0 {
            return Ok(Progress { more: true, ..progress });
        }
        let result = redrive_part(node, Redrive { queue, count_max, ..redrive.clone() }, note).await;
        let part = result.map_err(|error| progress.stopped_by(error))?;
        count_max = count_max.saturating_sub(part.messages);
        progress = Progress { messages: progress.messages + u64::from(part.messages), more: part.more };
    }
    Ok(progress)
}
