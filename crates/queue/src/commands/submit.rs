//! Submit: sends a job, which is a message with a unique key, a tombstone, or a part in a join.
//!
//! | the holder of the unique key | without `replace` | with `replace` |
//! | --- | --- | --- |
//! | none: it is done, dead or cancelled | a new job | a new job |
//! | is delayed | duplicate | replaced |
//! | is ready | duplicate | replaced; after the latest time a rerun, unless it is the last ready message |
//! | is running, has steps, or is a join | duplicate | a rerun |
//! | calls another task | refused | refused |
//!
//! With `again`, a duplicate of a holder that has begun is stored as a rerun too. If a key has a rerun, the table applies
//! to that one.
//!
//! A replacement needs free space only for what it has more than the holder. It also makes the dead jobs with its key
//! *outdated*, and those that have moved away, so that no redrive and no move lets an older edit run after it.
//!
//! The new job has a new id, because its id leads to its body, and so it joins the end of the queue. That is why a
//! ready job is not replaced for ever: behind a backlog it would never reach the front.
//!
//! The *holder* is the unfinished job that has a unique key. A *rerun* is a second job with that key, which is blocked
//! until the holder ends. The *latest time* is `latest_ms` after the first job in a chain of replacements. A
//! *tombstone* records how a job has ended.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::refusal::invalid;
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::queue::{
    FencedSubmitted, Header, JobSent, Member, MessageState, Overflow, SendJob, Submit, SubmitFenced, Submitted,
    WhichJob,
};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use super::enqueue::{check_message, find_duplicate, queue_full, store_message};
use crate::jobs::event::JobRef;
use crate::jobs::steps::{is_watched, link_to_map};
use crate::lifecycle::{Engine, overflow};
use crate::request::{Delay, NewJob, NewMessage, Progress, UniqueKey, Via};
use crate::store::job_options::{DeadFlags, JobOptions, Link, MemberKey};
use crate::store::{Store, StoredState};

/// The time that a leader needs to read a job's body and to commit its task.
const READ_TASK_MS: u32 = 20;

impl Handle for Submit {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Submitted, Error> {
        let job = NewJob::decode(self, &engine.store.rules)?;
        submit(engine, at, engine.store.first_id(at), &job)
    }
}

/// The replica checks the fence, because that belongs to the locks.
impl Handle for SubmitFenced {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<FencedSubmitted, Error> {
        Ok(FencedSubmitted { job: self.job.handle(engine, at, from)? })
    }
}

/// The replica checks the fence here too.
impl Handle for SendJob {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<JobSent, Error> {
        let job = NewJob::decode_send(self, &engine.store.rules)?;
        submit(engine, at, engine.store.first_id(at), &job).map(JobSent::new)
    }
}

/// What becomes of a new job, given the jobs that have its unique key.
#[derive(Clone, Copy, Debug)]
enum Conflict {
    /// It is not stored, and this job stands for it.
    Duplicate(Index),
    Stored(Succession),
}

/// How a job that is stored relates to the earlier ones with its unique key.
#[derive(Clone, Copy, Debug, Default)]
struct Succession {
    /// The holder or the rerun that it replaces.
    replaces: Option<Index>,
    /// The holder that it is the rerun of.
    runs_after: Option<Index>,
}

/// Stores a job under this id, unless it is a duplicate.
pub(super) fn submit(engine: &mut Engine, at: At, id: Index, job: &NewJob<'_>) -> Result<Submitted, Error> {
    let queue = job.message.queue;
    if let Some(delivery) = job.if_delivery {
        engine.check_delivery(delivery)?;
    }
    engine.jobs.tasks.check_not_deleting(queue)?;
    check_suits_queue(engine, job)?;
    if let Some(member) = job.member {
        engine.check_is_join(&member.queue, member.id)?;
        if job.join.is_some() && engine.jobs.joins.key_of_map(member.id).is_some() {
            return Err(invalid("a job of a map cannot be a join: let it run a map of its own"));
        }
        if let Some(first) = engine.jobs.joins.check_member(&engine.store, member_key(member))? {
            return Ok(duplicate_of(engine, first));
        }
    }
    if let Some(unique) = job.unique.filter(|unique| is_watched(&engine.store, unique.key)) {
        // A step sends its job again if its worker has crashed at the send. The first one may be done or dead by then.
        let done = engine.jobs.steps.results.job_of(&(queue.to_owned(), unique.key.to_owned()));
        // The id 0 means that there is no earlier job.
        match done.unwrap_or_else(|| engine.id_of(queue, &WhichJob::Unique(unique.key.to_owned()))) {
            0 => engine.jobs.steps.results.check_room_for_call(&engine.store)?,
            first => return Ok(duplicate_of(engine, first)),
        }
    }
    let task = job.unique.and_then(|_| job.message.task_of_key(&engine.store.rules));
    check_task_of_holder(engine, job, task.as_deref().unwrap_or_default())?;
    let succession = match resolve_conflict(engine, at, job) {
        Conflict::Duplicate(first) => return Ok(duplicate_of(engine, first)),
        Conflict::Stored(succession) => succession,
    };
    if let Some(old) = succession.replaces {
        engine.jobs.check_not_moving(&engine.store, old)?;
    }
    engine.store.marks.check_accepts(queue, job.partition_key)?;

    let first_ms = first_sent_ms(engine, at, succession.replaces);
    let (mut message, join_ttl_ms) = message_to_store(engine, at, job, first_ms);
    let is_blocked = job.member.is_some_and(|member| engine.jobs.joins.would_block(member.id));
    if is_blocked {
        message.options.get_or_insert_default().delay = Delay::UntilReleased;
    }
    if let Some(member) = job.member {
        check_spares_join(engine, &message, member.id)?;
        message.has_room = engine.jobs.joins.has_room_of_dead(&engine.store, member.id);
    }
    let reuses_space_of = prepare_replacement(engine, &message, succession.replaces, id)?;
    let stored = store_message(engine, at, id, &message, reuses_space_of)?;
    if stored.duplicate {
        return Ok(stored);
    }

    // Under `DropOldest` the old job is gone already.
    if let Some(old) = succession.replaces.filter(|old| engine.store.is_live(*old)) {
        engine.replace(old, id);
    }
    let stored_job = JobRef { id, slot: engine.store.slot_of(id) };
    if let Some(unique) = &job.unique {
        take_unique_key(engine, stored_job, queue, unique, succession.runs_after);
    }
    if let Some(rule) = job.join {
        engine.jobs.joins.add_join(&engine.store, id, rule, join_ttl_ms);
    }
    if let Some(member) = job.member {
        engine.jobs.joins.add_member(&engine.store, member_key(member), id, is_blocked);
    }
    store_job_options(engine, stored_job, job, first_ms, task);
    engine.record_job(id);
    Ok(Submitted { id, replaced: succession.replaces.unwrap_or(0), ..Submitted::default() })
}

fn check_suits_queue(engine: &Engine, job: &NewJob<'_>) -> Result<(), Error> {
    let queue = job.message.queue;
    let depends_on_others = job.unique.is_some() || job.join.is_some() || job.member.is_some();
    if depends_on_others && engine.store.is_topic(queue) {
        return Err(invalid(format!(
            "'{queue}' is a topic, which has no unique jobs and no joins: use a dedup_id, or send to a queue"
        )));
    }
    // A holder that is on its way to another queue may not come back. If a replacement or a rerun counted as its
    // duplicate, that change would be lost. So would any job that counted as a duplicate of a holder that was purged on
    // the way.
    if let Some(unique) = job.unique.filter(|_| engine.store.has_jobs_in_transit())
        && let Some(holder) = engine.jobs.unique_keys.holder(&engine.store, queue, unique.key)
        && let StoredState::InTransit(transit) = engine.store.state_of(holder)
        && (unique.replace || unique.rerun || transit.is_purged)
    {
        engine.check_not_in_transit(queue, holder)?;
    }
    Ok(())
}

/// Refuses a job if the holder of its key, or the rerun, calls another task. As a duplicate the new job would be lost, and
/// as a replacement it would remove the other task's work.
fn check_task_of_holder(engine: &mut Engine, job: &NewJob<'_>, task: &str) -> Result<(), Error> {
    let NewMessage { queue, via, options, .. } = job.message;
    // The key of a schedule only keeps its runs apart, whichever task it has by now.
    let Some(UniqueKey { key, .. }) = job.unique.filter(|_| !task.is_empty() && via != Via::Schedule) else {
        return Ok(());
    };
    check_tasks_are_known(engine, queue, &mut std::iter::once(key))?;
    let store = &engine.store;
    for id in jobs_with_key(engine, queue, key) {
        let other = stored_task(store, id).unwrap_or_default();
        // If the job was stored before the other task took the key, this is only a retry of that send.
        let is_retry = || options.is_some_and(|options| find_duplicate(store, queue, options.dedup_id).is_some());
        if !other.is_empty() && other != task && !is_retry() {
            let why = format!(
                "task '{task}' cannot have the unique key '{key}', because job {id} of task '{other}' holds it: \
                 put the task's name into the key, or give the tasks separate queues"
            );
            return Err(Error::new(ErrorCode::UniqueHeld, why).with_hint(id.to_string()));
        }
    }
    Ok(())
}

/// Refuses a send until the tasks of the jobs with these unique keys are known.
///
/// A job that was stored below feature level 7 has its task only in its body, which may be on disk. The sender's client
/// then tries again, and the leader reads those bodies meanwhile.
pub(super) fn check_tasks_are_known(
    engine: &mut Engine,
    queue: &str,
    keys: &mut dyn Iterator<Item = &str>,
) -> Result<(), Error> {
    let jobs = keys.flat_map(|key| jobs_with_key(engine, queue, key));
    let unknown = Vec::from_iter(jobs.filter(|id| stored_task(&engine.store, *id).is_none()));
    let Some(&first) = unknown.first() else { return Ok(()) };
    for id in unknown {
        if engine.tasks_to_read.len() < BATCH_MAX as usize && !engine.tasks_to_read.contains(&id) {
            engine.tasks_to_read.push(id);
        }
    }
    let why = format!("the task of job {first}, which holds a unique key of this send, is being read: try again");
    Err(Error::new(ErrorCode::Overloaded, why).retry_after(READ_TASK_MS))
}

/// The holder of a unique key, and the job that runs after it.
fn jobs_with_key(engine: &Engine, queue: &str, key: &str) -> impl Iterator<Item = Index> + use<> {
    let Engine { store, jobs, .. } = engine;
    let holder = jobs.unique_keys.holder(store, queue, key);
    let rerun = holder.and_then(|holder| jobs.unique_keys.rerun_of_same_key(store, holder));
    holder.into_iter().chain(rerun)
}

fn stored_task(store: &Store, id: Index) -> Option<&str> {
    store.job_options.get(&id)?.task.as_deref()
}

fn member_key(member: &Member) -> MemberKey {
    MemberKey { join: member.id, index: member.place }
}

fn duplicate_of(engine: &mut Engine, id: Index) -> Submitted {
    engine.store.counts.duplicates += 1;
    let running = engine.store.is_in_state(id, MessageState::InFlight) || engine.jobs.steps.has(id);
    Submitted { id, duplicate: true, running, replaced: 0 }
}

/// Applies the table at the top of this module.
fn resolve_conflict(engine: &Engine, at: At, job: &NewJob<'_>) -> Conflict {
    let key_is_free = Conflict::Stored(Succession::default());
    let Some(unique) = &job.unique else { return key_is_free };
    let keys = &engine.jobs.unique_keys;
    let Some(holder) = keys.holder(&engine.store, job.message.queue, unique.key) else { return key_is_free };
    if bugs::has(Bug::UniqueKeyFreedAtDelivery) && engine.store.is_in_state(holder, MessageState::InFlight) {
        return key_is_free;
    }
    let rerun = keys.rerun_of_same_key(&engine.store, holder);
    let newest = rerun.unwrap_or(holder);

    let left_ms = debounce_left_ms(at, unique, first_sent_ms(engine, at, Some(newest)));
    if unique.replace && may_replace(engine, newest, left_ms) {
        // The replacement of a rerun is the new rerun.
        let runs_after = if rerun.is_some() { Some(holder) } else { None };
        return Conflict::Stored(Succession { replaces: Some(newest), runs_after });
    }
    // A holder that has not begun reads its data later, so it sees this change. But it lacks the body of an edit that
    // was meant to replace it.
    let misses_change = has_begun(engine, holder) || unique.replace;
    if unique.rerun && misses_change && rerun.is_none() {
        return Conflict::Stored(Succession { replaces: None, runs_after: Some(holder) });
    }
    Conflict::Duplicate(newest)
}

/// Whether a job was delivered, has moved or has steps. It need not run now: its next attempt may go on from its
/// progress, and a delivery that has timed out can still be acknowledged.
fn has_begun(engine: &Engine, id: Index) -> bool {
    engine.store.delivery_of(id).is_some() || engine.jobs.moves.previous_ids(id).is_some() || engine.jobs.steps.has(id)
}

/// `left_ms` is the time until the latest time of the job's chain of replacements.
fn may_replace(engine: &Engine, id: Index, left_ms: u64) -> bool {
    if engine.jobs.joins.is_join(id) || engine.jobs.steps.has(id) {
        return false;
    }
    match engine.store.state_of(id) {
        StoredState::Queued(MessageState::Delayed) => true,
        // Replacing the last ready message costs no position in the queue.
        StoredState::Queued(MessageState::Ready) => left_ms > 0 || engine.store.queue_of(id).ready.after(id).is_none(),
        StoredState::Queued(_) | StoredState::InTransit(_) | StoredState::Gone => false,
    }
}

/// The log time at which a chain of replacements began, if the new job `replaces` one. Otherwise it begins now.
fn first_sent_ms(engine: &Engine, at: At, replaces: Option<Index>) -> u64 {
    let old = replaces.and_then(|old| engine.store.job_options.get(&old));
    old.map_or(at.log_ms, |old| old.first_ms)
}

/// For how much longer replacements may postpone a job whose chain began at `first_ms`.
fn debounce_left_ms(at: At, unique: &UniqueKey<'_>, first_ms: u64) -> u64 {
    first_ms.saturating_add(unique.latest_ms).saturating_sub(at.log_ms)
}

/// The job's message, with the delay that a join or a replacement gives it. For a join, also returns the time to live
/// that begins only when it is released.
fn message_to_store<'a>(engine: &Engine, at: At, job: &NewJob<'a>, first_ms: u64) -> (NewMessage<'a>, Option<u64>) {
    let mut message = job.message;
    let mut join_ttl_ms = None;
    if job.join.is_some() {
        let options = message.options.get_or_insert_default();
        options.delay = Delay::UntilReleased;
        if options.ttl_ms > 0 && engine.store.rules.blocked_jobs_do_not_age {
            join_ttl_ms = Some(std::mem::take(&mut options.ttl_ms));
        }
    } else if let Some(unique) = job.unique.filter(|unique| unique.replace)
        && let Some(options) = &mut message.options
    {
        options.delay = options.delay.at_most(debounce_left_ms(at, &unique, first_ms));
    }
    (message, join_ttl_ms)
}

/// Refuses a member that would make room by dropping its own join or another member of it. Its sender tries again when
/// consumers have made room.
fn check_spares_join(engine: &Engine, message: &NewMessage<'_>, join: Index) -> Result<(), Error> {
    let store = &engine.store;
    let Some(slot) = store.queues.find(message.queue) else { return Ok(()) };
    if store.rules.spares_blocked_jobs && overflow::would_drop_from_join(store, slot, message.body.len() as u64, join) {
        let queue = message.queue;
        return Err(queue_full(format!("queue '{queue}' is full, and a member drops nothing of its own join {join}")));
    }
    Ok(())
}

/// Returns the job whose space a new one may use.
///
/// Below feature level 4 there is none. Under `DropOldest`, the old job is then removed here, because the new one would
/// otherwise make room by dropping a third.
fn prepare_replacement(
    engine: &mut Engine,
    message: &NewMessage<'_>,
    replaces: Option<Index>,
    new: Index,
) -> Result<Option<Index>, Error> {
    if engine.store.rules.replacement_reuses_space {
        return Ok(replaces);
    }
    if let Some(old) = replaces
        && engine.store.queue_of(old).policy().overflow == Overflow::DropOldest
        && check_message(engine, message, None)?.is_none()
    {
        engine.store.ledger.waive_quotas();
        engine.replace(old, new);
    }
    Ok(None)
}

/// Makes a job that was just stored the holder of its key, or the rerun of the holder that it `runs_after`.
fn take_unique_key(engine: &mut Engine, job: JobRef, queue: &str, unique: &UniqueKey<'_>, runs_after: Option<Index>) {
    // `DropOldest` may have dropped the holder to make room.
    let mut holder = runs_after.filter(|holder| engine.store.is_live(*holder));
    if unique.replace && engine.store.rules.outdates_older_jobs {
        // A holder that has failed meanwhile would keep the newest edit waiting through its back-off.
        if let Some(failed) = holder
            && engine.store.is_in_state(failed, MessageState::Delayed)
            && may_replace(engine, failed, 0)
        {
            engine.replace(failed, job.id);
            holder = None;
        }
        let dead = engine.jobs.unique_keys.take_dead(job.slot, unique.key);
        for older in holder.into_iter().chain(dead) {
            engine.store.job_options.update(&older, |options| options.flags.outdated = true);
        }
        engine.jobs.moves.outdate_moved_jobs(&engine.store, queue, unique.key, job.id);
        if engine.store.rules.edits_outlast_partitions {
            engine.store.marks.note_edit(&mut engine.store.ledger, queue, unique.key);
        }
    }
    if holder.is_some() {
        engine.jobs.unique_keys.add_rerun(job, unique.key);
    } else {
        engine.jobs.unique_keys.add_holder(job, unique.key);
    }
}

/// Whether a child goes on when its parent leaves undone.
pub(super) fn is_detached(store: &Store, message: &NewMessage<'_>) -> bool {
    store.rules.cancels_children && Header::find(message.headers, Header::DETACHED).is_some()
}

/// Stores the options that the parts need later, unless the job has none.
fn store_job_options(engine: &mut Engine, stored: JobRef, job: &NewJob<'_>, first_ms: u64, task: Option<String>) {
    let has_options = job.unique.is_some() || job.keep_ms > 0 || job.join.is_some() || job.member.is_some();
    if !has_options {
        return;
    }
    let map_key = job.member.and_then(|member| engine.jobs.joins.key_of_map(member.id));
    let options = JobOptions {
        unique: job.unique.map_or("", |unique| unique.key).to_owned(),
        first_ms,
        keep_ms: job.keep_ms,
        member: job.member.map(member_key),
        flags: DeadFlags::default(),
        task,
        link: Link {
            is_detached: is_detached(&engine.store, &job.message),
            ..map_key.map(link_to_map).unwrap_or_default()
        },
    };
    engine.store.job_options.insert(stored.id, options);
    // Only now is its unique key known to the lifecycle.
    engine.block_behind_predecessor(stored.slot, stored.id);
}
