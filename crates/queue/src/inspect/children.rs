//! Shows the children of jobs and maps, and counts what a cancel would stop.

use trine_primitives::ids::Index;
use trine_protocol::Error;
use trine_protocol::limits::CHILDREN_LISTED_MAX;
use trine_protocol::queue::{Child, ChildrenShown, JobPlace, JobState, JoinLine, ShowChildren};
use trine_protocol::small_code::SharedSort;

use crate::jobs::steps::cancels::SentCall;
use crate::lifecycle::Engine;
use crate::store::StoredState;
use crate::time::Instants;

/// The descendants that one count passes, which takes some tens of milliseconds.
const COUNTED_MAX: u64 = 250_000;
/// With more places, an answer might not fit a frame.
const UNCOUNTED_MAX: usize = 10_000;

pub(crate) fn show(engine: &Engine, now: Instants, show: &ShowChildren) -> Result<ChildrenShown, Error> {
    show.check()?;
    engine.store.find_unpartitioned(&show.queue)?;
    let tree = Tree { engine, now };
    let mut shown = ChildrenShown::default();
    let ids = Vec::from_iter(show.ids.iter().map(|id| engine.id_of(&show.queue, &(*id).into())));
    shown.jobs = ids.iter().map(|id| tree.describe(&show.queue, *id)).collect();
    if show.lists && tree.is_here(&show.queue, ids[0]) {
        shown.children = tree.list(ids[0]);
    }
    if show.counts {
        let mut parents = Vec::new();
        for id in ids {
            if let Some(forwarding) = engine.jobs.moves.forwarding(&show.queue, id).filter(|_| show.are_children) {
                shown.uncounted.push(forwarding.to);
            } else if tree.is_here(&show.queue, id) && !(show.are_children && tree.is_detached(id)) {
                shown.stops += u64::from(show.are_children && engine.store.is_live(id));
                parents.push(id);
            }
        }
        tree.count(parents, &mut shown);
    }
    Ok(shown)
}

#[derive(Clone, Copy)]
struct Tree<'a> {
    engine: &'a Engine,
    now: Instants,
}

impl Tree<'_> {
    /// Whether a queue has a job or a map with this id.
    fn is_here(self, queue: &str, id: Index) -> bool {
        let Engine { store, jobs, .. } = self.engine;
        (store.is_live(id) && *store.queue_of(id).name == *queue) || jobs.joins.queue_of_map(id) == Some(queue)
    }

    fn is_detached(self, id: Index) -> bool {
        self.engine.store.link_of(id).is_detached || self.engine.jobs.joins.is_detached_map(id)
    }

    /// Whether the job of a call is in this group. Another group uses the same ids, but not for the same queue.
    fn is_local(self, call: &SentCall<'_>) -> bool {
        !call.key.is_empty() && self.is_here(&call.job.queue, call.job.id)
    }

    fn age_ms(self, id: Index) -> u64 {
        self.engine.store.messages.get(id).map_or(0, |message| self.now.log_ms.saturating_sub(message.enqueued_ms))
    }

    fn describe(self, queue: &str, id: Index) -> Child {
        let Engine { store, jobs, monitor, .. } = self.engine;
        let mut child = Child::default();
        (child.queue, child.id, child.state) = (queue.to_owned(), id, JobState::Gone);
        if !self.is_here(queue, id) {
            let moved = jobs.moves.forwarding(queue, id).map(|forwarding| forwarding.show(id).state);
            child.state = moved.or_else(|| jobs.tombstones.end_of(queue, id)).unwrap_or(JobState::Gone);
            return child;
        }
        child.state = match store.state_of(id) {
            StoredState::Queued(state) => state.into(),
            StoredState::InTransit(job) => job.state_before().into(),
            StoredState::Gone if jobs.joins.is_open_map(id) => JobState::Running,
            StoredState::Gone => JobState::Done,
        };
        child.is_map = !store.is_live(id);
        child.task = monitor.histories.task(id).unwrap_or_default().to_owned();
        child.age_ms = self.age_ms(id);
        child.is_detached = self.is_detached(id);
        child.children = jobs.joins.counts(id).unwrap_or_default();
        for call in jobs.steps.sent_calls(id) {
            let JoinLine { members, sent, unfinished, dead, done } = &mut child.children;
            *members += 1;
            *sent += 1;
            *unfinished += u32::from(call.state == JobState::Waiting);
            *dead += u32::from(call.state == JobState::Dead);
            *done += u32::from(call.state == JobState::Done);
        }
        child
    }

    fn list(self, id: Index) -> Vec<Child> {
        let Engine { store, jobs, .. } = self.engine;
        // A join may have 100,000 members, so only the first ones by their rank are described.
        let rank = |(place, _, member, state): &(u32, &str, Index, JobState)| {
            (Child::rank_of(*state, self.age_ms(*member)), *place)
        };
        let mut members = Vec::from_iter(jobs.joins.members_of(store, id));
        if members.len() > CHILDREN_LISTED_MAX {
            members.select_nth_unstable_by_key(CHILDREN_LISTED_MAX, rank);
            members.truncate(CHILDREN_LISTED_MAX);
        }
        members.shared_sort_by_key(rank);
        let of_members = members.into_iter().map(|(place, queue, member, state)| {
            let mut child = self.describe(queue, member);
            (child.place, child.state) = (Some(place), state);
            child
        });
        let of_calls = jobs.steps.sent_calls(id).map(|call| {
            let mut child = Child::default();
            if self.is_local(&call) {
                child = self.describe(&call.job.queue, call.job.id);
            } else {
                (child.queue, child.id, child.state) = (call.job.queue.clone(), call.job.id, call.state);
                (child.is_map, child.is_elsewhere) = (call.is_map, !call.key.is_empty());
            }
            call.step.clone_into(&mut child.step);
            child
        });
        let mut children = Vec::from_iter(of_members.chain(of_calls));
        children.shared_sort_by_key(Child::rank);
        children.truncate(CHILDREN_LISTED_MAX);
        children
    }

    /// Adds the attached descendants of these jobs and maps.
    fn count(self, mut parents: Vec<Index>, shown: &mut ChildrenShown) {
        let Engine { store, jobs, .. } = self.engine;
        while let Some(parent) = parents.pop() {
            if shown.stops >= COUNTED_MAX || shown.uncounted.len() >= UNCOUNTED_MAX {
                shown.is_cut = true;
                break;
            }
            let mut children = Vec::from_iter(jobs.joins.members_of(store, parent).map(|(_, _, id, _)| id));
            children.retain(|id| store.job_options.get(id).is_some_and(|options| options.member.is_some()));
            for call in jobs.steps.sent_calls(parent).filter(|call| !call.key.is_empty()) {
                if self.is_local(&call) {
                    children.push(call.job.id);
                } else {
                    shown.uncounted.push(JobPlace::clone(call.job));
                }
            }
            children.retain(|id| !self.is_detached(*id));
            shown.stops += children.iter().filter(|id| store.is_live(**id)).count() as u64;
            parents.extend(children.into_iter().filter(|id| jobs.joins.is_join(*id) || jobs.steps.has(*id)));
        }
    }
}
