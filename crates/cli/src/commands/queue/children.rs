//! Shows the tree below a job.

use serde_json::{Value, json};
use trine_protocol::Error;
use trine_protocol::client::Client;
use trine_protocol::operations::{self, Descendants};
use trine_protocol::queue::{Child, JobPlace, JoinLine, WhichJob};
use trine_protocol::words::{counted, span};
use trine_text::printable::escaped;

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure};

/// Counts the jobs that a cancel of this one would stop too.
pub(super) async fn count(connected: &Client, queue: &str, which: &WhichJob) -> Result<Descendants, Error> {
    let job = connected.job(queue, which.clone()).await?;
    let moved_to = job.shown.moves.and_then(|moves| moves.to);
    operations::descendants(connected, &moved_to.unwrap_or(JobPlace { queue: job.queue, id: job.shown.id })).await
}

pub(super) fn describe(stops: Descendants) -> String {
    let at_least = if stops.is_at_least { "at least " } else { "" };
    format!("{at_least}{} below it", counted(stops.count, "job", "jobs"))
}

/// A child in words, as in `job 7 of queue 'mail' (send), running for 3 s`.
fn sentence(child: &Child) -> String {
    let Child { queue, id, task, age_ms, is_map, .. } = child;
    let mut text = format!("{} {id} of queue '{queue}'", if *is_map { "map" } else { "job" });
    if !task.is_empty() {
        text += &format!(" ({task})");
    }
    text += &format!(", {}", child.state.name());
    if *age_ms > 0 {
        text += &format!(", sent {} ago", span(*age_ms));
    }
    if child.is_detached {
        text += ", detached";
    }
    if child.children.members > 0 {
        text += &format!("; {}", counts(child.children));
    }
    escaped(&text).into_owned()
}

fn counts(JoinLine { members, unfinished, dead, done, .. }: JoinLine) -> String {
    format!("{}: {done} done, {unfinished} unfinished, {dead} dead", counted(members, "child", "children"))
}

pub(super) fn json(child: &Child) -> Value {
    let JoinLine { members, unfinished, dead, done, .. } = child.children;
    json!({
        "queue": child.queue, "id": child.id, "step": child.step, "place": child.place, "state": child.state.name(),
        "task": child.task, "age_ms": child.age_ms, "map": child.is_map, "detached": child.is_detached,
        "children": { "members": members, "unfinished": unfinished, "dead": dead, "done": done },
    })
}

pub(super) async fn list(client: &ClientArgs, parent: &JobPlace) -> Result<Exit, Failure> {
    let family = operations::children(&client.connect().await?, parent).await?;
    let line = |child: &Child| {
        let name = child.place.map_or_else(|| escaped(&child.step).into_owned(), |place| place.to_string());
        format!("  {name}: {}", sentence(child))
    };
    let lines = Vec::from_iter([sentence(&family.parent)].into_iter().chain(family.children.iter().map(line)));
    let all = json!({ "parent": json(&family.parent), "children": Value::from_iter(family.children.iter().map(json)) });
    client.answer_lines(lines.join("\n"), &all)?;
    Ok(if family.parent.state == trine_protocol::queue::JobState::Gone { Exit::Nothing } else { Exit::Done })
}

/// The way from a waiting job to the descendant that holds it up, with a line for each, and why the last one waits.
pub(super) async fn holdup(connected: &Client, job: &JobPlace) -> (Vec<Child>, Vec<String>) {
    // If the cluster cannot show the children, the explanation leaves them out.
    let way = operations::probe(operations::holdup(connected, job)).await.unwrap_or_default();
    let mut lines = Vec::from_iter(way.iter().map(|child| format!("it is held up by {}", sentence(child))));
    if let Some(last) = way.last().filter(|last| !last.is_map)
        && let Ok(shown) = operations::probe(connected.job(&last.queue, WhichJob::Id(last.id))).await
    {
        lines.push(escaped(&format!("job {}: {}", last.id, shown.shown.summary)).into_owned());
    }
    (way, lines)
}
