//! The tree below a job, whose parts may be in any groups.

use std::collections::BTreeMap;

use super::{Call, ask};
use crate::error::{Error, ErrorCode};
use crate::limits::BATCH_MAX;
use crate::queue::{Child, JobPlace, JobState, ShowChildren};
use crate::small_code::SharedSort;

/// The requests of one count. A tree of maps needs a few, and one of 100,000 calls to other groups about 400.
const COUNT_REQUESTS_MAX: usize = 1_000;
/// The levels through which [`holdup`] follows a job.
const HOLDUP_LEVELS_MAX: usize = 16;

/// A job or a map with its children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Family {
    /// The job itself, which counts all its children.
    pub parent: Child,
    /// The first of them by [`Child::rank`].
    pub children: Vec<Child>,
}

/// How many jobs a cancel stops beside the one that it names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Descendants {
    /// Those that were counted.
    pub count: u64,
    /// There may be more, in a queue that the client may not see or beyond what one count can do.
    pub is_at_least: bool,
}

/// Lists the children of a job or a map.
///
/// # Errors
/// Those of `ShowChildren` for the job's own queue.
pub async fn children(node: &dyn Call, job: &JobPlace) -> Result<Family, Error> {
    let mut shown = ask(node, ShowChildren { lists: true, ..ShowChildren::new(&job.queue, vec![job.id]) }).await?;
    let mut elsewhere = BTreeMap::<String, Vec<&mut Child>>::new();
    for child in shown.children.iter_mut().filter(|child| child.is_elsewhere) {
        elsewhere.entry(child.queue.clone()).or_default().push(child);
    }
    for (queue, children) in elsewhere {
        let ids = children.iter().map(|child| child.id).collect();
        // The list is of use without the children whose queue does not answer.
        let Ok(there) = super::probe(ask(node, ShowChildren::new(queue, ids))).await else { continue };
        for (child, known) in children.into_iter().zip(there.jobs).filter(|(_, known)| known.state != JobState::Gone) {
            *child = Child { step: std::mem::take(&mut child.step), ..known };
        }
    }
    shown.children.shared_sort_by_key(Child::rank);
    Ok(Family { parent: shown.jobs.pop().unwrap_or_default(), children: shown.children })
}

/// Counts the jobs that a cancel of this one would stop too.
///
/// # Errors
/// Those of `ShowChildren` for the job's own queue.
pub async fn descendants(node: &dyn Call, job: &JobPlace) -> Result<Descendants, Error> {
    let mut found = Descendants::default();
    let mut uncounted = BTreeMap::from([(job.queue.clone(), vec![job.id])]);
    for request in 0..COUNT_REQUESTS_MAX {
        let Some((queue, mut ids)) = uncounted.pop_first() else { break };
        if ids.len() > BATCH_MAX as usize {
            uncounted.insert(queue.clone(), ids.split_off(BATCH_MAX as usize));
        }
        let are_children = request > 0;
        let show = ShowChildren { counts: true, are_children, ..ShowChildren::new(queue, ids.clone()) };
        match super::probe(ask(node, show)).await {
            Ok(shown) => {
                found.count += shown.stops;
                found.is_at_least |= shown.is_cut;
                for JobPlace { queue, id } in shown.uncounted {
                    uncounted.entry(queue).or_default().push(id);
                }
            }
            Err(error) if !are_children => return Err(error),
            Err(error) => {
                found.count += ids.len() as u64;
                found.is_at_least = true;
                // Each further request to a group that is down would take its whole deadline too.
                if error.code != ErrorCode::Forbidden {
                    break;
                }
            }
        }
    }
    found.is_at_least |= !uncounted.is_empty();
    Ok(found)
}

/// The way from a waiting job down to the descendant that holds it up. Empty if it waits for no child.
///
/// # Errors
/// Those of `ShowChildren` for the job's own queue.
pub async fn holdup(node: &dyn Call, job: &JobPlace) -> Result<Vec<Child>, Error> {
    let mut way = Vec::new();
    let mut family = children(node, job).await?;
    while way.len() < HOLDUP_LEVELS_MAX && (family.parent.is_map || family.parent.state == JobState::Delayed) {
        // A parent that counts dead children as finished waits for the others.
        let unfinished = family.children.iter().position(|child| !child.state.has_ended());
        let dead = || family.children.iter().position(|child| child.state == JobState::Dead);
        let Some(child) = unfinished.or_else(dead).map(|position| family.children.swap_remove(position)) else { break };
        let place = JobPlace { queue: child.queue.clone(), id: child.id };
        way.push(child);
        let Ok(next) = super::probe(children(node, &place)).await else { break };
        family = next;
    }
    Ok(way)
}
