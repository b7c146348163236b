//! Tells a user that a queue or a schedule does not exist, and which name is nearest. The command line does the same.
//!
//! These are remarks beside an answer. So they fail silently, as for a client that may not list.

use trine_protocol::operations::{self, Call, ask};
use trine_protocol::queue::{ListQueues, ListSchedules, ShowQueue};
use trine_protocol::{Error, ErrorCode};

/// Edits up to which a known name counts as near.
const EDITS_MAX: usize = 2;
/// Pages of each group that the search for a near name reads.
const PAGES_MAX: usize = 3;
/// Longer names are not compared, because the work grows with the product of both lengths.
const COMPARED_BYTES_MAX: usize = 64;

/// Finds the name that a misspelt or shortened one probably means.
pub fn nearest_of<'a>(name: &str, names: &mut dyn Iterator<Item = &'a str>) -> Option<&'a str> {
    if name.is_empty() {
        return None;
    }
    let near = |known: &str| {
        let edits = strsim::levenshtein(name, known);
        (edits <= EDITS_MAX || known.starts_with(name) || name.starts_with(known)).then_some(edits)
    };
    let found = names.filter_map(|known| Some((near(known)?, known)));
    found.min_by_key(|(edits, _)| *edits).map(|(_, known)| known)
}

fn nearest(name: &str, known: &[String]) -> Option<String> {
    let is_comparable = |other: &&str| *other != name && other.len().max(name.len()) <= COMPARED_BYTES_MAX;
    nearest_of(name, &mut known.iter().map(String::as_str).filter(is_comparable)).map(str::to_owned)
}

fn suggestion(near: Option<String>) -> String {
    near.map(|near| format!("; did you mean '{near}'?")).unwrap_or_default()
}

/// The sentence for a queue that has neither messages nor a declaration.
pub async fn no_queue(node: &dyn Call, groups: u32, queue: &str) -> String {
    let mut near = None;
    for group in 0..groups {
        let mut after = String::new();
        for _ in 0..PAGES_MAX {
            let Ok(page) = operations::probe(ask(node, ListQueues { group, after })).await else { break };
            after = page.queues.last().map(|line| line.queue.clone()).unwrap_or_default();
            near = nearest(queue, &page.queues.into_iter().map(|line| line.queue).chain(near).collect::<Vec<_>>());
            if !page.more {
                break;
            }
        }
    }
    format!("there is no queue '{queue}'{}", suggestion(near))
}

/// That sentence, if the queue is known not to exist.
pub async fn if_no_queue(node: &dyn Call, groups: u32, queue: &str) -> Option<String> {
    let shown = operations::probe(ask(node, ShowQueue { queue: queue.to_owned() })).await.ok()?;
    if shown.line.queue.is_empty() { Some(no_queue(node, groups, queue).await) } else { None }
}

/// Adds the nearest name to the error `NoSuchSchedule`.
pub async fn with_near_schedule(node: &dyn Call, groups: u32, name: &str, mut error: Error) -> Error {
    if error.code == ErrorCode::NoSuchSchedule
        && let Ok(page) = operations::probe(operations::schedule_page(node, groups, &ListSchedules::default())).await
    {
        let known: Vec<_> = page.schedules.into_iter().map(|line| line.schedule).collect();
        error.message += &suggestion(nearest(name, &known));
    }
    error
}
