//! `trine job show`.

use trine_http::v1::objects;
use trine_protocol::operations::ask;
use trine_protocol::queue::{AttemptRecord, JobPlace, JobRecord, ShowJobRecord, StepRecord};
use trine_text::printable::escaped;

use super::search::completeness;
use crate::commands::queue::history::{ago, or_dash};
use crate::terminal::client::ClientArgs;
use crate::terminal::human::span;
use crate::terminal::{Exit, Failure, layout};

pub(super) async fn show(place: JobPlace, client: &ClientArgs) -> Result<Exit, Failure> {
    let shown = ask(&client.connect().await?, ShowJobRecord::new(&place.queue, place.id)).await?;
    let extent = completeness(shown.complete_since_ms);
    let Some(job) = &shown.job else {
        return Err(Failure::new(Exit::Nothing, format!("nothing is known of {}: {extent}", places(&[place]))));
    };
    let mut sections = vec![facts(job)];
    if !job.attempts.is_empty() {
        sections.push(layout::headed(
            ["ATTEMPT", "BEGAN", "TOOK", "WORKER", "ERROR"],
            job.attempts.iter().map(attempt_row),
        ));
    }
    if !job.steps.is_empty() {
        sections.push(layout::headed(
            ["STEP", "KIND", "STATE", "TOOK", "FAILURES", "VALUE"],
            job.steps.iter().map(step_row),
        ));
    }
    sections.extend(job.earlier_steps.map(|count| format!("earlier steps that are left out: {count}\n")));
    if let Some(failed) = job.attempts.iter().rfind(|attempt| !attempt.traceback.is_empty()) {
        sections.push(indented("the last traceback", &failed.traceback));
    }
    for (number, attempt) in (1..).zip(&job.attempts).filter(|(_, attempt)| !attempt.log.is_empty()) {
        sections.push(indented(&format!("the log of the attempt in row {number}"), &attempt.log));
    }
    if !job.recorded || job.sent_ms < shown.complete_since_ms {
        sections.push(if job.recorded {
            extent
        } else {
            "it has no history, so this is what its queue knows".to_owned()
        });
    }
    client.answer_lines(sections.join("\n").trim_end(), &objects::job_record(&shown))
}

fn indented(heading: &str, text: &str) -> String {
    format!("{heading}:\n  {}\n", Vec::from_iter(text.lines().map(escaped)).join("\n  "))
}

pub(super) fn places(jobs: &[JobPlace]) -> String {
    Vec::from_iter(jobs.iter().map(|job| format!("job {} of '{}'", job.id, job.queue))).join(", ")
}

/// One line for each, because a table would cut long values.
fn facts(job: &JobRecord) -> String {
    let facts = [
        ("state", &format!("{}: {}", job.state, job.summary)),
        ("task", &job.task),
        ("arguments", &job.arguments),
        ("result", &job.result),
        ("unique key", &job.unique),
        ("key", &job.key),
        ("tenant", &job.tenant),
        ("task id", &job.task_id),
        ("schedule", &job.schedule),
        ("trace", &job.trace_id),
        ("sent", &when(job.sent_ms)),
        ("ended", &when(job.ended_ms)),
        ("parent", &places(job.parent.as_slice())),
        ("parent", &job.parent_task_id),
        ("children", &places(&job.children)),
        ("moved from", &places(&job.earlier)),
        ("moved to", &places(job.moved_to.as_slice())),
        ("withheld", &job.withheld.join(", ")),
    ];
    let known = facts.iter().filter(|(_, value)| !value.is_empty());
    Vec::from_iter(known.map(|(name, value)| format!("{name:<12}{}\n", escaped(value)))).concat()
}

fn when(wall_ms: u64) -> String {
    if wall_ms == 0 { String::new() } else { ago(wall_ms) }
}

fn took(began_ms: u64, ended_ms: u64) -> String {
    or_dash(&ended_ms.checked_sub(began_ms).filter(|_| began_ms != 0).map(span).unwrap_or_default())
}

fn attempt_row(attempt: &AttemptRecord) -> [String; 5] {
    let AttemptRecord { outcome, began_ms, ended_ms, worker, error, .. } = attempt;
    [outcome.clone(), or_dash(&when(*began_ms)), took(*began_ms, *ended_ms), or_dash(worker), or_dash(error)]
}

fn step_row(step: &StepRecord) -> [String; 6] {
    let [kind, state] = [step.kind.name(), step.state.name()].map(str::to_owned);
    [
        step.name.clone(),
        kind,
        state,
        took(step.began_ms, step.ended_ms),
        step.failures.to_string(),
        or_dash(&step.value),
    ]
}
