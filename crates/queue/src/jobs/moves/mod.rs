//! What a group knows about jobs that move between queues. `transfers` does the moving.
//!
//! A job that moves gets a new id, and leaves a *forwarding record* under its old one:
//!
//! ```text
//!   mail: 41 --- dies ---> failed: 7 --- moves back ---> mail: 90
//!   the record of 41:      "dead, and now 7 of failed"   "the same as 90"
//! ```
//!
//! Joins and their members never move, because a join counts its members by their ids in its own group.
//!
//! From feature level 5, *traces* say where jobs have gone, and *origins* where they have come from. A *task* is a move
//! of a queue's messages that a client has started. A queue's *profile* has its tasks and its dead-letter queue. A job
//! is *outdated* once a newer one with its unique key was sent to replace it.
//!
//! # Invariants
//! - A forwarding record that leads to its own queue leads to a higher id.
//! - A job with a forwarding record is in no queue, and a job with previous ids is in one.
//! - The due moves are exactly the running tasks, and the queues with a dead-letter queue and a dead message for it.
//!
//! # Caveats
//! - A group knows nothing of another one. A record says where a job has gone, and that queue knows what became of it.

mod forwarding;
pub(crate) mod origins;
mod traces;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) use forwarding::Forwarding;
use forwarding::{MovedKey, PreviousIds};
use origins::Origins;
use traces::Traces;
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::queue::{JobPlace, MessageState, PeekedMessage};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::event::{self, Effect, Effects, JobEvent, JobRef, Part};
use crate::request::transfer::Work;
use crate::store::Store;
use crate::store::side_table::{Records, SideTable};
use crate::store::table::Slot;

/// Forwarding records of one group. One more evicts the one that expires first, of the identity that has the most.
/// They are apart from the tombstones, or a flood of dead letters would evict the tombstones that jobs have asked for.
const FORWARDINGS_MAX: usize = 250_000;
/// A forwarding record lasts for a week, like the progress of a job, unless the job asks for longer.
const FORWARDING_MS_MIN: u64 = 604_800_000;
/// The task number that stands for the move of a queue's dead letters.
pub(crate) const DEAD_LETTERS: u64 = 0;

/// The moves that have work to do, by queue and task (0 for dead messages), and who has set them up.
pub type DueMoves = BTreeMap<(Arc<str>, u64), Identity>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Moves {
    pub(crate) traces: Traces,
    pub(crate) origins: Origins,

    // What feature level 4 stores instead.
    /// By the id that the job had here.
    forwardings: SideTable<Index, Forwarding>,
    /// By the id that the job has now.
    previous_ids: SideTable<Index, PreviousIds>,
    /// By queue and unique key.
    moved_keys: SideTable<(String, String), MovedKey>,

    /// The dead messages that do not move, for each queue that has any.
    staying: BTreeMap<Slot, BTreeSet<Index>>,
    /// Shared, so that a caller who keeps a clone sees a change by comparing pointers.
    due: Arc<DueMoves>,
}

/// Stands for a unique key of a queue in an index, where it takes less memory than both texts.
fn key_hash(queue: &str, key: &str) -> u128 {
    xxh3_128_with_seed(key.as_bytes(), xxh3_64(queue.as_bytes()))
}

/// Whether a job stays in its queue when it dies, even if the queue has a dead-letter queue.
pub(super) fn stays_when_dead(store: &Store, id: Index, in_join: bool) -> bool {
    in_join || store.job_options.get(&id).is_some_and(|options| options.flags.cannot_move)
}

/// Where jobs have gone, and where they have come from.
impl Moves {
    /// The forwarding record of a job that has left this queue.
    pub(crate) fn forwarding(&self, queue: &str, id: Index) -> Option<Forwarding> {
        self.traces.forwarding(queue, id).or_else(|| self.old_forwarding(queue, id).cloned())
    }

    fn old_forwarding(&self, queue: &str, id: Index) -> Option<&Forwarding> {
        self.forwardings.get(&id).filter(|forwarding| forwarding.queue == queue)
    }

    /// The unique key of a job, or the one that it had before it became a dead letter. Empty for none.
    pub(crate) fn shown_unique_key<'a>(&'a self, store: &'a Store, id: Index) -> &'a str {
        store.unique_key_of(id).or_else(|| Some(&self.origins.dormant(id)?.unique)).unwrap_or_default()
    }

    /// The id that a job has had last in its queue, which differs from `id` if the job has left and come back.
    pub(crate) fn latest_id(&self, store: &Store, queue: &str, mut id: Index) -> Index {
        for _ in 1..store.capacity.budget.scans_max {
            match self.forwarding(queue, id) {
                Some(forwarding) if forwarding.to.queue == queue => id = forwarding.to.id,
                Some(_) | None => break,
            }
        }
        id
    }

    /// The ids that a job had before, newest first. None if it has not moved.
    pub(crate) fn previous_ids(&self, id: Index) -> Option<Vec<JobPlace>> {
        let ids =
            self.previous_ids.get(&id).map_or_else(|| self.origins.previous_ids(id), |PreviousIds(ids)| ids.clone());
        (!ids.is_empty()).then_some(ids)
    }

    /// At feature level 4, remembers where a job goes that is about to leave its queue, for at least `keep_ms`.
    pub(crate) fn record_departure(&mut self, store: &Store, at: At, id: Index, to: JobPlace, keep_ms: u64) {
        let queue = store.queue_of(id);
        let mut dead = None;
        if queue.dead.contains(&id) {
            let message = store.peeked_message(at.into(), queue, id, MessageState::Dead);
            dead = Some(Box::new(PeekedMessage { attributes: Default::default(), history: Vec::new(), ..message }));
        }
        if self.forwardings.len() >= FORWARDINGS_MAX {
            self.forwardings.evict(Table::Tombstones);
        }
        let until_ms = at.log_ms + keep_ms.max(FORWARDING_MS_MIN);
        if let Some(unique_key) = store.unique_key_of(id) {
            self.remember_key(store, id, unique_key, until_ms);
        }
        let forwarding =
            Forwarding { queue: queue.name.to_string(), to, dead, until_ms, identity: store.sender_of(id) };
        self.forwardings.insert(id, forwarding);
    }

    /// Remembers the unique key of a job that leaves, so that a later replacement can make that job outdated.
    fn remember_key(&mut self, store: &Store, id: Index, unique_key: &str, until_ms: u64) {
        let key = (store.queue_of(id).name.to_string(), unique_key.to_owned());
        let mut moved_key = self.moved_keys.remove(&key).unwrap_or_default();
        if self.moved_keys.len() >= FORWARDINGS_MAX {
            self.moved_keys.evict(Table::Tombstones);
        }
        if store.is_outdated(id) {
            moved_key.outdated_below = moved_key.outdated_below.max(id + 1);
        }
        moved_key.until_ms = moved_key.until_ms.max(until_ms);
        moved_key.identity = store.sender_of(id);
        self.moved_keys.insert(key, moved_key);
    }

    /// Notes that a new job replaces those with its unique key, which includes the ones that have moved away.
    pub(crate) fn outdate_moved_jobs(&mut self, store: &Store, queue: &str, unique_key: &str, new_id: Index) {
        self.traces.outdate(queue, unique_key, store.capacity.budget.scans_max);
        self.moved_keys.update(&(queue.to_owned(), unique_key.to_owned()), |key| key.outdated_below = new_id);
    }

    /// Whether a job that comes back to a queue was replaced there since it died or left.
    pub(crate) fn was_outdated(&self, store: &Store, queue: &str, unique_key: &str, previous: &[JobPlace]) -> bool {
        let Some(last_here) = previous.iter().find(|previous| previous.queue == queue) else { return false };
        let moved_key = self.moved_keys.get(&(queue.to_owned(), unique_key.to_owned()));
        // The original may still be here, because a move removes it only after the copy is stored.
        moved_key.is_some_and(|key| last_here.id < key.outdated_below)
            || store.is_outdated(last_here.id)
            || self.traces.is_outdated(queue, last_here.id)
    }

    /// Keeps the previous ids of a job that has arrived, and lets those of this queue lead to it.
    pub(crate) fn record_arrival(&mut self, store: &Store, queue: &str, id: Index, previous_ids: Vec<JobPlace>) {
        for previous in previous_ids.iter().filter(|previous| previous.queue == queue && previous.id < id) {
            self.traces.mark_back(queue, previous.id, id);
            if self.old_forwarding(queue, previous.id).is_some() {
                self.forwardings.update(&previous.id, |forwarding| {
                    forwarding.to = JobPlace { queue: queue.to_owned(), id };
                    forwarding.dead = None;
                });
            }
        }
        if previous_ids.is_empty() {
            return;
        }
        if store.rules.uses_streams {
            self.origins.add_previous(id, previous_ids);
        } else {
            self.previous_ids.insert(id, PreviousIds(previous_ids));
        }
    }
}

/// Which moves have work to do.
impl Moves {
    pub(crate) fn due(&self) -> &Arc<DueMoves> {
        &self.due
    }

    /// The dead messages of a queue that would move if it had a dead-letter queue, oldest first.
    pub(crate) fn dead_letters<'a>(&'a self, store: &'a Store, slot: Slot) -> impl Iterator<Item = Index> {
        static NONE: BTreeSet<Index> = BTreeSet::new();
        store.queues[slot].dead.difference(self.staying.get(&slot).unwrap_or(&NONE)).copied()
    }

    pub(crate) fn count_dead_letters(&self, store: &Store, slot: Slot) -> usize {
        store.queues[slot].dead.len() - self.count_staying(slot)
    }

    /// The number of a queue's dead messages that do not move.
    pub(crate) fn count_staying(&self, slot: Slot) -> usize {
        self.staying.get(&slot).map_or(0, BTreeSet::len)
    }

    /// Notes that a dead job does not move.
    pub(crate) fn index_staying(&mut self, job: JobRef) {
        self.staying.entry(job.slot).or_default().insert(job.id);
    }

    /// Call this after a change of a queue's profile, and after dead messages have left for another queue or returned.
    pub(crate) fn update_due(&mut self, store: &Store, queue: &str) {
        if let Some(slot) = store.queues.find(queue) {
            self.set_due(store, slot, self.count_dead_letters(store, slot) > 0);
        }
    }

    fn set_due(&mut self, store: &Store, slot: Slot, has_dead_letters: bool) {
        let name = &store.queues[slot].name;
        let wanted = due_moves_of(store, slot, has_dead_letters);
        let known = self.due.range((Arc::clone(name), 0)..=(Arc::clone(name), u64::MAX));
        if known.clone().eq(&wanted) {
            return;
        }
        let outdated: Vec<_> = known.map(|(key, _)| key.clone()).collect();
        let due = Arc::make_mut(&mut self.due);
        for key in &outdated {
            due.remove(key);
        }
        due.extend(wanted);
    }

    fn job_died(&mut self, store: &Store, job: JobRef, in_join: bool) {
        if stays_when_dead(store, job.id, in_join) {
            self.index_staying(job);
        } else if self.count_dead_letters(store, job.slot) == 1 {
            self.set_due(store, job.slot, true);
        }
    }

    /// Notes that a job is about to be dead no longer. It is still among the dead messages of its queue.
    fn job_leaves_dead(&mut self, store: &Store, job: JobRef) {
        if let Some(staying) = self.staying.get_mut(&job.slot)
            && staying.remove(&job.id)
        {
            if staying.is_empty() {
                self.staying.remove(&job.slot);
            }
        } else if self.count_dead_letters(store, job.slot) == 1 {
            self.set_due(store, job.slot, false);
        }
    }

    /// Checks the dead messages that stay, given a function that tells whether one should.
    pub(super) fn check_staying(&self, store: &Store, stays: impl Fn(Index) -> bool) {
        let mut recount = BTreeMap::<Slot, BTreeSet<Index>>::new();
        for (slot, queue) in store.queues.iter() {
            for id in queue.dead.iter().filter(|id| stays(**id)) {
                recount.entry(slot).or_default().insert(*id);
            }
        }
        assert_eq!(self.staying, recount, "dead messages that stay");
    }
}

fn due_moves_of(store: &Store, slot: Slot, has_dead_letters: bool) -> DueMoves {
    let name = &store.queues[slot].name;
    let mut due = DueMoves::new();
    let Some(stored) = store.profiles.stored(name) else { return due };
    if has_dead_letters && !stored.profile.dead_to.is_empty() {
        due.insert((Arc::clone(name), DEAD_LETTERS), stored.dead_payer.clone());
    }
    if let Some(running) = stored.profile.running() {
        due.insert((Arc::clone(name), running.task), stored.task_payer.clone());
    }
    due
}

impl Part for Moves {
    #[inline(always)]
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        match event {
            JobEvent::Died { in_join } => self.job_died(store, job, in_join),
            JobEvent::Revived => self.job_leaves_dead(store, job),
            JobEvent::Left { was_dead, .. } => {
                self.previous_ids.remove(&job.id);
                if !self.origins.rows.is_empty() {
                    self.origins.remove(store, job.id);
                }
                if was_dead {
                    self.job_leaves_dead(store, job);
                }
            }
            // A move task finds the ready messages by itself.
            JobEvent::Delivered | JobEvent::DeliveryUnused { .. } | JobEvent::Requeued | JobEvent::RunNow { .. } => {}
        }
        Effects::new()
    }

    fn next_due_ms(&self) -> Option<u64> {
        let of_level_4 = event::earlier(self.forwardings.next_due_ms(), self.moved_keys.next_due_ms());
        event::earlier(of_level_4, self.traces.next_due_ms())
    }

    fn expire_next(&mut self, store: &Store) -> Effects {
        let now_ms = store.time.now.log_ms;
        if let Some(id) = self.forwardings.first_due(now_ms) {
            self.forwardings.remove(&id);
        }
        if let Some(key) = self.moved_keys.first_due(now_ms) {
            self.moved_keys.remove(&key);
        }
        self.traces.begin_check(now_ms).map(|queue| Effect::Wake(Work::Traces { queue })).into_iter().collect()
    }

    fn has_rows(&self) -> bool {
        !self.forwardings.is_empty()
            || !self.previous_ids.is_empty()
            || !self.moved_keys.is_empty()
            || !self.traces.rows.is_empty()
            || !self.origins.rows.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.forwardings, &self.previous_ids, &self.moved_keys, &self.traces.rows, &self.origins.rows]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![
            &mut self.forwardings,
            &mut self.previous_ids,
            &mut self.moved_keys,
            &mut self.traces.rows,
            &mut self.origins.rows,
        ]
    }

    fn rebuild(&mut self, store: &Store) {
        self.traces.rebuild();
        self.origins.rebuild(store);
        for queue in store.profiles.queues() {
            self.update_due(store, queue);
        }
    }

    fn check_invariants(&self, store: &Store) {
        self.traces.check_invariants(store);
        self.origins.check_invariants(store);
        assert!(self.previous_ids.iter().all(|(id, _)| store.is_live(*id)), "previous ids of no message");
        assert!(self.forwardings.iter().all(|(id, _)| !store.is_live(*id)), "a job is forwarded and still there");
        let due_in = |slot| due_moves_of(store, slot, self.count_dead_letters(store, slot) > 0);
        let recount: DueMoves = store.queues.iter().flat_map(|(slot, _)| due_in(slot)).collect();
        assert_eq!(*self.due, recount, "moves that are due");
    }
}
