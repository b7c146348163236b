//! The profile of a queue: its options of `set`, its lines of `show`, and `move`.

use clap::Args;
use serde_json::{Value, json};
use trine_protocol::client::Client;
use trine_protocol::operations::{ask, start_move};
use trine_protocol::queue::{
    CancelMove, EndEvents, Header, JobEnd, MoveState, MoveTask, Profile, Setting, StartMove, StartMoveBySource,
};
use trine_telemetry::log_lines;
use trine_text::feeds;
use trine_text::printable::escaped;

use crate::commands::delivery::{header, headers_json};
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, print_error};

// The changes of a profile that a command line names.
#[derive(Debug, Args)]
pub(super) struct ProfileSettings {
    /// Move dead messages to this declared queue.
    #[arg(long, value_name = "QUEUE", group = "settings")]
    dead_to: Option<String>,
    /// Keep dead messages in their own queue again.
    #[arg(long, group = "settings", conflicts_with = "dead_to")]
    no_dead_to: bool,
    /// Publish the end of each job to this topic.
    #[arg(long, value_name = "TOPIC", group = "settings")]
    events_to: Option<String>,
    /// Publish no ends any more.
    #[arg(long, group = "settings", conflicts_with = "events_to")]
    no_events_to: bool,
    /// The ends to publish, some of dead, cancelled and done; by default all.
    #[arg(long, value_name = "STATES", value_delimiter = ',', value_parser = end_state, group = "settings")]
    events: Vec<JobEnd>,
    /// Store a text with the queue, which `show` prints; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = header, group = "settings")]
    attribute: Vec<Header>,
    /// Remove an attribute; may be repeated.
    #[arg(long, value_name = "NAME", group = "settings")]
    no_attribute: Vec<String>,
}

fn end_state(word: &str) -> Result<JobEnd, &'static str> {
    JobEnd::ALL.into_iter().find(|end| end.state().name() == word).ok_or("expected dead, cancelled or done")
}

fn state_names(states: &[JobEnd]) -> String {
    Vec::from_iter(states.iter().map(|end| end.state().name())).join(",")
}

impl ProfileSettings {
    pub(super) fn named(self) -> Vec<Setting> {
        let dead_to = self.dead_to.or(self.no_dead_to.then(String::new)).map(Setting::DeadTo);
        let removed = self.no_attribute.into_iter().map(Setting::NoAttribute);
        let events_to = self.events_to.or(self.no_events_to.then(String::new)).map(Setting::EventsTo);
        let events = (!self.events.is_empty()).then_some(Setting::Events(self.events));
        dead_to
            .into_iter()
            .chain(events_to)
            .chain(events)
            .chain(removed)
            .chain(self.attribute.into_iter().map(Setting::Attribute))
            .collect()
    }
}

/// Prints on standard error what these settings have changed in a profile, one per line.
pub(super) async fn print_changes(connected: &Client, mut profile: Profile, settings: &[Setting]) {
    for setting in settings {
        let events = profile.events.clone().unwrap_or_default();
        let (old_states, new_states);
        let (option, old, new) = match setting {
            Setting::DeadTo(to) => {
                if let Some(why) = unfit_target(connected, to).await {
                    print_error(&format!("dead messages stay for now, because {why}"));
                }
                ("dead-to".to_owned(), given(&profile.dead_to), given(to))
            }
            Setting::EventsTo(to) => ("events-to".to_owned(), given(&events.to), given(to)),
            Setting::Events(states) => {
                (old_states, new_states) = (state_names(&events.states), state_names(states));
                ("events".to_owned(), given(&old_states), given(&new_states))
            }
            Setting::Attribute(Header { name, value }) => {
                (format!("attribute {name}"), profile.attribute(name), Some(value.as_str()))
            }
            Setting::NoAttribute(name) => (format!("attribute {name}"), profile.attribute(name), None),
            _ => continue,
        };
        if old != new {
            let line = format!("{option} {} -> {}", old.unwrap_or("none"), new.unwrap_or("none"));
            log_lines::print(escaped(&line).into_owned());
        }
        setting.apply_to_profile(&mut profile);
    }
}

/// Why no message can move to this queue. None if messages can, or if this client may not inspect the queue.
async fn unfit_target(connected: &Client, to: &str) -> Option<String> {
    let policy = trine_protocol::operations::probe(connected.show_queue(given(to)?)).await.ok()?.policy;
    policy.is_none().then(|| format!("queue '{to}' is not declared: declare it"))
}

/// None for an empty text, which the protocol uses for "not set".
fn given(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

// A move to start or to cancel.
#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    queue: String,
    /// A declared queue; by default, each message goes back to the queue in which it died.
    #[arg(long, value_name = "QUEUE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Most messages per second; by default 500.
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    per_second: u32,
    /// Only the dead letters with this cause, as `causes --state ready` prints it.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cause: Option<String>,
    /// Only the dead letters that have died in this queue.
    #[arg(long, value_name = "QUEUE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    source: Option<String>,
    /// Stop the move with this id instead. The messages that have moved stay at their target.
    #[arg(long, value_name = "ID", conflicts_with_all = ["to", "per_second", "cause", "source"])]
    cancel: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

impl MoveArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, to, per_second, cause, source, cancel, client } = self;
        let (connected, to) = (client.connect().await?, to.unwrap_or_default());
        if let Some(task) = cancel {
            let moved = ask(&connected, CancelMove { queue: queue.clone(), task }).await?.moved;
            let json = json!({ "status": "cancelled", "queue": queue, "task": task, "moved": moved });
            return client.answer(format!("cancelled {task}, {moved} moved so far"), &json);
        }
        if let Some(why) = unfit_target(&connected, &to).await {
            return Err(Failure::refused(why));
        }
        super::admin::warn(feeds::of_emptying(&connected, connected.ring().groups(), &queue).await);
        let start = StartMove { queue: queue.clone(), to, per_second };
        let task = match source {
            Some(source) => ask(&connected, StartMoveBySource::new(start, source, cause)).await?.task,
            None => start_move(&connected, start, cause).await?,
        };
        client.answer(task.to_string(), &json!({ "status": "started", "queue": queue, "task": task }))
    }
}

fn state_name(state: MoveState) -> &'static str {
    match state {
        MoveState::Running => "running",
        MoveState::Cancelling => "cancelling",
        MoveState::Completed => "completed",
        MoveState::Cancelled => "cancelled",
        MoveState::Failed => "failed",
    }
}

/// The lines of `show`, each as a name and a printable text.
pub(super) fn facts(profile: &Profile) -> Vec<(&'static str, String)> {
    let why = |last_error| given(last_error).map(|error| format!(" ({error})")).unwrap_or_default();
    let dead_to = given(&profile.dead_to).map(|to| ("dead-to", format!("{to}{}", why(&profile.trouble))));
    let attributes = profile.attributes.iter().map(|Header { name, value }| ("attribute", format!("{name}={value}")));
    let moves = profile.moves.iter().map(|MoveTask { task, to, messages, moved, state, trouble, cause, .. }| {
        let to = given(to).map_or_else(|| "back".to_owned(), |to| format!("to {to}"));
        let only = cause.as_ref().map(|cause| format!(", only for '{cause}'")).unwrap_or_default();
        ("move", format!("{task} {}, {moved} of {messages} moved {to}{only}{}", state_name(*state), why(trouble)))
    });
    let events = profile.events.iter().filter(|events| !events.to.is_empty());
    let events = events.map(|EndEvents { to, states }| ("events-to", format!("{to} ({})", state_names(states))));
    dead_to
        .into_iter()
        .chain(events)
        .chain(attributes)
        .chain(moves)
        .map(|(name, text)| (name, escaped(&text).into_owned()))
        .collect()
}

pub(super) fn json(profile: &Profile) -> Value {
    let moves = profile.moves.iter().map(
        |MoveTask { task, to, per_second, started_ms, messages, moved, state, trouble, cause }| {
            json!({
                "task": task, "to": given(to), "per_second": per_second, "started_ms": started_ms,
                "messages": messages, "moved": moved, "state": state_name(*state), "trouble": given(trouble),
                "cause": cause,
            })
        },
    );
    json!({
        "created_ms": profile.created_ms,
        "changed_ms": profile.changed_ms,
        "attributes": headers_json(&profile.attributes),
        "dead_to": given(&profile.dead_to),
        "events_to": profile.events.as_ref().and_then(|events| given(&events.to)),
        "events": profile.events.as_ref().map(|events| Vec::from_iter(events.states.iter().map(|end| end.state().name()))),
        "trouble": given(&profile.trouble),
        "moves": Value::from_iter(moves),
    })
}
