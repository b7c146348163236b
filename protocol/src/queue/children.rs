//! The children of a job: the jobs that it has called or mapped, and the members of a join.
//!
//! If a job leaves its queue without being done, the cluster cancels its unfinished and dead children, and theirs in turn.

use serde::{Deserialize, Serialize};

use super::{EnqueueOptions, Header, JobPlace, JobState, JoinLine, Submit};
use crate::spec::specs;

impl Header {
    /// Lets a child go on when its parent is cancelled or removed, whatever its value.
    pub const DETACHED: &str = "trine:detached";
}

impl Submit {
    /// The same job, which goes on as a child when its parent is cancelled or removed.
    pub fn detached(mut self) -> Self {
        if Header::find(&self.headers, Header::DETACHED).is_none() {
            self.headers.push(Header::new(Header::DETACHED, "1"));
        }
        self
    }
}

/// What a child gets from its parent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    /// The parent's tenant.
    pub tenant: String,
    /// The parent's priority.
    pub priority: u8,
}

impl Inherited {
    /// Fills in what a child lacks. With `has_priority`, a priority of 0 stays too.
    pub fn pass_to(&self, child: &mut Option<Box<EnqueueOptions>>, has_priority: bool) {
        if *self == Self::default() {
            return;
        }
        let options = child.get_or_insert_default();
        if options.tenant.is_empty() {
            options.tenant.clone_from(&self.tenant);
        }
        if options.priority == 0 && !has_priority {
            options.priority = self.priority;
        }
    }
}

/// Shows jobs or maps of one queue with what their group knows of their children. Ask the queues of the others in turn.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowChildren {
    /// Name of the queue or partition.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`] jobs or maps.
    pub ids: Vec<u64>,
    /// Lists the children of the first one.
    #[serde(default)]
    pub lists: bool,
    /// Counts the descendants that a cancel of all would stop.
    #[serde(default)]
    pub counts: bool,
    /// They are children themselves, so each counts too, and a detached one counts with none of its descendants.
    #[serde(default)]
    pub are_children: bool,
}

/// Answer to [`ShowChildren`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildrenShown {
    /// One for each id.
    pub jobs: Vec<Child>,
    /// At most [`crate::limits::CHILDREN_LISTED_MAX`] children, in the order of [`Child::rank`].
    pub children: Vec<Child>,
    /// The descendants in this group that a cancel would stop.
    pub stops: u64,
    /// The descendants whose own have yet to be counted, which are mostly in other groups. `stops` leaves them out.
    pub uncounted: Vec<JobPlace>,
    /// There are more of those than one answer can name.
    pub is_cut: bool,
}

/// A job in a tree, or a map with its jobs as children.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Child {
    /// Its queue or partition.
    pub queue: String,
    /// Its id there.
    pub id: u64,
    /// The parent's step that has sent it; empty for a member.
    pub step: String,
    /// The position of a member or an item, from 0.
    pub place: Option<u32>,
    /// Its state. A map is `Running` until all its jobs have ended.
    pub state: JobState,
    /// Its task; empty if that is not known, as for a job that has left its queue.
    pub task: String,
    /// For how long it has been in its queue; 0 if that is not known.
    pub age_ms: u64,
    /// Its children, by their states.
    pub children: JoinLine,
    /// It is a map.
    pub is_map: bool,
    /// It goes on when its parent is cancelled.
    pub is_detached: bool,
    /// It is in another group, so only its place and its step are known here.
    pub is_elsewhere: bool,
}

impl Child {
    /// Orders children for people: the failed ones first, then those that have been unfinished for longest.
    pub fn rank(&self) -> (u8, std::cmp::Reverse<u64>) {
        Self::rank_of(if self.children.dead > 0 { JobState::Dead } else { self.state }, self.age_ms)
    }

    /// [`Child::rank`] of a job without failed children.
    pub fn rank_of(state: JobState, age_ms: u64) -> (u8, std::cmp::Reverse<u64>) {
        let class = match state {
            JobState::Dead | JobState::Cancelled | JobState::Removed | JobState::Replaced => 0,
            JobState::Running => 1,
            JobState::Waiting | JobState::Delayed => 2,
            JobState::Done | JobState::Gone => 3,
        };
        (class, std::cmp::Reverse(age_ms))
    }
}

impl ShowChildren {
    /// Shows these jobs, and neither lists nor counts their children.
    pub fn new(queue: impl Into<String>, ids: Vec<u64>) -> Self {
        Self { queue: queue.into(), ids, ..Self::default() }
    }
}

specs! {
    ShowChildren { queue, ids, lists, counts, are_children } {
        check: [name("queue", queue), count("ids", ids, 1, BATCH_MAX as usize)],
        needs: [On(QueueLook, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}
