//! `trine schedule`: messages that the cluster sends at recurring times.
//!
//! Text shows a fire time on the clock of its schedule's zone. JSON has that too, and milliseconds since 1970.

use clap::{Args, Subcommand};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use serde_json::{Value, json};
use trine_protocol::Error;
use trine_protocol::client::Client;
use trine_protocol::limits::{EVERY_MS_MIN, TTL_MS_MAX};
use trine_protocol::operations::{self, Scheduled};
use trine_protocol::queue::{
    CatchUp, Header, PutSchedule, Runs, Schedule, ScheduleChange, ScheduleLine, ScheduleShown, ScheduleWindow, Timing,
};
use trine_queue::Calendar;
use trine_text::printable::escaped;
use trine_text::{duration, missing};

use super::delivery::{self, headers_json};
use super::queue::{PushOptions, sent_id, sent_json};
use crate::terminal::client::{ClientArgs, merged, one_of, value_or_input, with_text};
use crate::terminal::output::is_for_people;
use crate::terminal::{Exit, Failure, layout, print, print_error};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum ScheduleCommand {
    /// Creates a schedule, replaces it, or moves it to another queue. Prints its next fire time.
    Put(Box<PutArgs>),
    /// Lists the schedules, each with its next and its last fire time.
    Ls {
        /// List only those of the queues whose names begin with this.
        #[arg(long, value_name = "PREFIX", default_value = "", value_parser = trine_settings::prefix::argument)]
        queue: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows a schedule with its message and its next five fire times.
    Show(Named),
    /// Sends the message of a schedule now, and prints its id. The fire times stay as they are.
    Run(Named),
    /// Stops a schedule until it is resumed.
    Pause(Named),
    /// Lets a paused schedule send again, from its next fire time on.
    Resume(Named),
    /// Removes a schedule. The messages that it has sent stay.
    Rm(Named),
}

// Names one schedule.
#[derive(Debug, Args)]
pub(super) struct Named {
    name: String,
    /// Its queue; needed only if several queues have a schedule of this name.
    #[arg(long)]
    queue: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

const CATCH_UP: &[(&str, CatchUp)] = &[("one", CatchUp::One), ("skip", CatchUp::Skip)];

// A schedule.
#[derive(Debug, Args)]
pub(super) struct PutArgs {
    name: String,
    /// Minute, hour, day, month and weekday, as in '0 3 * * MON-FRI'; with a second before them; or a word such as @daily.
    #[arg(required_unless_present = "every", conflicts_with = "every")]
    cron: Option<String>,
    /// Instead of an expression: each multiple of this time since 1970, such as 5m.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(EVERY_MS_MIN..=TTL_MS_MAX))]
    every: Option<u64>,
    /// The time zone of the expression, such as Europe/Berlin; by default UTC.
    #[arg(long, value_name = "ZONE", conflicts_with = "every")]
    tz: Option<String>,
    /// No fire time is before this one, such as 2030-01-01T00:00:00Z.
    #[arg(long, value_name = "DATE", value_parser = parse_wall_ms)]
    start: Option<u64>,
    /// No fire time is after this one, such as 2030-12-31T23:59:59+01:00.
    #[arg(long, value_name = "DATE", value_parser = parse_wall_ms)]
    end: Option<u64>,
    /// Delay each message by up to this time, so that schedules with one fire time do not all start together.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX))]
    jitter: Option<u64>,
    /// The queue that gets the messages.
    #[arg(long)]
    queue: String,
    /// The message, or for `-` what is piped in; by default it is empty.
    #[arg(long, default_value = "")]
    message: String,
    /// A header of each message; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = delivery::header)]
    headers: Vec<Header>,
    /// After an outage, send one message for all missed fire times, or skip them.
    #[arg(long, value_parser = one_of(CATCH_UP), default_value = "one")]
    catch_up: CatchUp,
    /// Skip a fire time while the last job is unfinished.
    #[arg(long)]
    skip_if_unfinished: bool,
    /// Remember for this long how each job has ended.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX))]
    keep: Option<u64>,
    /// The program that owns the schedule. A put moves only a schedule of the same source.
    #[arg(long, default_value = "")]
    source: String,
    #[command(flatten)]
    options: PushOptions,
    #[command(flatten)]
    client: ClientArgs,
}

fn parse_wall_ms(text: &str) -> Result<u64, String> {
    let ms = text.parse::<Timestamp>().ok().and_then(|at| u64::try_from(at.as_millisecond()).ok());
    let wrong = || format!("'{text}' is not a date after 1970 with its time and offset, such as 2030-01-01T00:00:00Z");
    ms.filter(|ms| *ms > 0).ok_or_else(wrong)
}

impl PutArgs {
    async fn run(self) -> Result<Exit, Failure> {
        let Self { name, queue, client, .. } = &self;
        let (cron, zone) = (self.cron.clone().unwrap_or_default(), self.tz.clone().unwrap_or_default());
        let definition = Schedule {
            timing: Timing { cron, zone, every_ms: self.every.unwrap_or(0) },
            body: value_or_input(Some(self.message.clone()))?,
            headers: self.headers.clone(),
            options: self.options.to_wire(String::new()),
            keep_ms: self.keep.unwrap_or(0),
            catch_up: self.catch_up,
            skip_if_unfinished: self.skip_if_unfinished,
            source: self.source.clone(),
        };
        let put = PutSchedule { queue: queue.clone(), schedule: name.clone(), definition: Box::new(definition) };
        let window = ScheduleWindow::new(self.start.unwrap_or(0), self.end.unwrap_or(0), self.jitter.unwrap_or(0));
        let connected = client.connect().await?;
        let Scheduled { put, moved_from } =
            operations::put_schedule_within(&connected, connected.ring().groups(), &put, window).await?;
        let (status, mut text) = match (moved_from.is_empty(), put.made, put.changed) {
            (false, ..) => ("moved", format!("moved {name} from queue {} to {queue}", moved_from.join(", "))),
            (_, true, _) => ("created", format!("created {name}")),
            (_, _, true) => ("changed", format!("changed {name}")),
            _ => ("unchanged", format!("unchanged {name}")),
        };
        let mut json = json!({ "schedule": name, "queue": queue });
        // The schedule is already stored, so the command succeeds even if it cannot be shown.
        if let Ok(shown) = trine_protocol::operations::probe(connected.show_schedule(name, Some(queue.as_str()))).await
        {
            text += &format!(", {}", next_text(&shown.line));
            json = line_json(&shown.line);
        }
        (json["status"], json["moved_from"]) = (status.into(), moved_from.into());
        client.answer(text, &json)
    }
}

impl ScheduleCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Put(put) => put.run().await,
            Self::Ls { queue, client } => {
                let lines = client.connect().await?.schedules(&queue).await?;
                if is_for_people() && !client.json {
                    return print(table(&lines).as_bytes()).map(|()| Exit::Done);
                }
                for line in &lines {
                    client.answer_lines(line_text(line), &line_json(line))?;
                }
                Ok(Exit::Done)
            }
            Self::Show(named) => {
                let connected = named.client.connect().await?;
                let shown = connected.show_schedule(&named.name, named.queue.as_deref()).await;
                show(&named.client, &named.found(&connected, shown).await?)
            }
            Self::Run(named) => {
                let connected = named.client.connect().await?;
                let sent = connected.run_schedule(&named.name, named.queue.as_deref()).await;
                let sent = named.found(&connected, sent).await?;
                if sent.submitted.duplicate {
                    print_error(&format!("nothing was sent, because job {} is unfinished", sent_id(&sent)));
                }
                named.client.answer(sent_id(&sent), &sent_json(&sent))
            }
            Self::Pause(named) => named.change(ScheduleChange::Pause, "paused").await,
            Self::Resume(named) => named.change(ScheduleChange::Resume, "resumed").await,
            Self::Rm(named) => named.change(ScheduleChange::Remove, "removed").await,
        }
    }
}

impl Named {
    /// Passes the result on. If the schedule does not exist, the error suggests one with a similar name.
    async fn found<T>(&self, connected: &Client, result: Result<T, Error>) -> Result<T, Error> {
        match result {
            Err(error) => {
                Err(missing::with_near_schedule(connected, connected.ring().groups(), &self.name, error).await)
            }
            found => found,
        }
    }

    async fn change(&self, change: ScheduleChange, status: &str) -> Result<Exit, Failure> {
        let connected = self.client.connect().await?;
        let changed = connected.change_schedule(&self.name, self.queue.as_deref(), change).await;
        let (queue, was_paused) = self.found(&connected, changed).await?;
        let json = json!({ "status": status, "schedule": self.name, "queue": queue, "was_paused": was_paused });
        self.client.answer(format!("{status} {}", self.name), &json)
    }
}

/// A fire time in RFC 3339, with the offset of the schedule's zone. None for 0.
fn fire_time(timing: &Timing, ms: u64) -> Option<String> {
    let zone = match Calendar::of(timing) {
        Ok(Calendar::Cron(_, zone)) => zone,
        _ => TimeZone::UTC,
    };
    let at = Timestamp::from_millisecond(i64::try_from(ms).ok().filter(|ms| *ms > 0)?).ok()?;
    Some(ZonedDateTime::new(at, zone).strftime("%Y-%m-%dT%H:%M:%S%.f%:z").to_string())
}

fn next_text(line: &ScheduleLine) -> String {
    match fire_time(&line.timing, line.next_ms) {
        _ if line.paused => "paused".to_owned(),
        _ if line.runs.ended => "ended".to_owned(),
        Some(next) => format!("next {next}"),
        None => "no next instant yet".to_owned(),
    }
}

fn when(ScheduleLine { timing, window, .. }: &ScheduleLine) -> String {
    let mut text = match timing.every_ms {
        0 => format!("{} {}", timing.cron, timing.zone).trim_end().to_owned(),
        every_ms => format!("every {}", duration::text_of(every_ms)),
    };
    let ScheduleWindow { start_ms, end_ms, jitter_ms, .. } = window.unwrap_or_default();
    text.extend(fire_time(timing, start_ms).map(|start| format!(" from {start}")));
    text.extend(fire_time(timing, end_ms).map(|end| format!(" until {end}")));
    text.extend((jitter_ms > 0).then(|| format!(" with jitter {}", duration::text_of(jitter_ms))));
    text
}

/// The list for a terminal.
fn table(lines: &[ScheduleLine]) -> String {
    let row = |line: &ScheduleLine| {
        let ScheduleLine { schedule, queue, runs, .. } = line;
        let next = next_text(line).trim_start_matches("next ").to_owned();
        let mut past = format!("{} sent", runs.sent);
        for (count, what) in [(runs.skipped, "skipped"), (runs.missed, "missed")] {
            past.extend((count > 0).then(|| format!(", {count} {what}")));
        }
        past.extend((!runs.trouble.is_empty()).then(|| format!(", REFUSED: {}", runs.trouble)));
        [schedule.clone(), queue.clone(), when(line), next, past]
    };
    layout::headed(["SCHEDULE", "QUEUE", "WHEN", "NEXT", "RUNS"], lines.iter().map(row))
}

fn line_text(line: &ScheduleLine) -> String {
    let ScheduleLine { schedule, queue, timing, source, runs, .. } = line;
    let mut words = vec![next_text(line)];
    words.extend(fire_time(timing, runs.last_ms).map(|last| format!("last {last} as job {}", runs.last_id)));
    words.push(format!("{} sent, {} skipped, {} missed", runs.sent, runs.skipped, runs.missed));
    words.extend((!source.is_empty()).then(|| format!("from {source}")));
    words.extend((!runs.trouble.is_empty()).then(|| format!("REFUSED: {}", runs.trouble)));
    if is_for_people() {
        words.insert(0, format!("{schedule} sends to {queue}: {}", when(line)));
        return words.iter().map(|line| escaped(line)).collect::<Vec<_>>().join("\n");
    }
    [schedule.as_str(), queue.as_str(), when(line).as_str(), words.join(", ").as_str()].map(escaped).join("\t")
}

fn line_json(line: &ScheduleLine) -> Value {
    let ScheduleLine { schedule, queue, timing, source, paused, next_ms, runs, .. } = line;
    let Runs { last_ms, last_id, sent, skipped, missed, trouble, ended } = runs;
    let ScheduleWindow { start_ms, end_ms, jitter_ms, .. } = line.window.unwrap_or_default();
    json!({
        "schedule": schedule, "queue": queue, "cron": timing.cron, "zone": timing.zone, "every_ms": timing.every_ms,
        "source": source, "paused": paused, "next": fire_time(timing, *next_ms), "next_ms": next_ms,
        "last": fire_time(timing, *last_ms), "last_ms": last_ms, "last_id": last_id,
        "sent": sent, "skipped": skipped, "missed": missed, "trouble": trouble,
        "start_ms": start_ms, "end_ms": end_ms, "jitter_ms": jitter_ms, "ended": ended,
    })
}

fn show(client: &ClientArgs, ScheduleShown { line, definition, upcoming_ms }: &ScheduleShown) -> Result<Exit, Failure> {
    let upcoming: Vec<_> = upcoming_ms.iter().filter_map(|ms| fire_time(&line.timing, *ms)).collect();
    let (catch_up, after_outage) = match definition.catch_up {
        CatchUp::One => ("one", "one message makes up for an outage"),
        CatchUp::Skip => ("skip", "the fire times of an outage are skipped"),
    };
    let overlap = if definition.skip_if_unfinished { "; it skips while the last job is unfinished" } else { "" };
    let message = format!("message {}", escaped(&String::from_utf8_lossy(&definition.body)));
    let lines = [vec![line_text(line), message, format!("{after_outage}{overlap}")], upcoming.clone()].concat();
    let json = with_text(line_json(line), "message", &definition.body);
    let options = definition.options.as_deref().cloned().unwrap_or_default();
    let more = json!({
        "headers": headers_json(&definition.headers), "priority": options.priority, "key": options.key,
        "tenant": options.tenant, "delay_ms": options.delay_ms, "ttl_ms": options.ttl_ms, "keep_ms": definition.keep_ms,
        "catch_up": catch_up, "skip_if_unfinished": definition.skip_if_unfinished,
        "upcoming": upcoming, "upcoming_ms": upcoming_ms,
    });
    client.answer_lines(lines.join("\n"), &merged(json, more))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instant_is_shown_on_the_clock_of_its_schedule() {
        let timing = |cron: &str, zone: &str| Timing { cron: cron.into(), zone: zone.into(), every_ms: 0 };
        let (winter_ms, summer_ms) = (1_798_761_600_000, 1_814_400_000_000);
        assert_eq!(fire_time(&timing("@daily", "Europe/Berlin"), winter_ms).unwrap(), "2027-01-01T01:00:00+01:00");
        assert_eq!(fire_time(&timing("@daily", "Europe/Berlin"), summer_ms).unwrap(), "2027-07-01T02:00:00+02:00");
        assert_eq!(fire_time(&timing("TZ=Asia/Kolkata @daily", ""), winter_ms).unwrap(), "2027-01-01T05:30:00+05:30");
        let every = Timing { every_ms: 250, ..Timing::default() };
        assert_eq!(fire_time(&every, winter_ms + 250).unwrap(), "2027-01-01T00:00:00.25+00:00");
        assert_eq!([fire_time(&every, 0), fire_time(&every, u64::MAX)], [None, None]);
    }
}
