//! The steps of a script for jobs, limits and schedules. A job is named by its id, or as `key:UNIQUE`.

use std::collections::BTreeMap;
use std::error::Error;
use std::str::FromStr;

use trine_protocol::queue::*;

use super::steps::{self, expand};
use crate::{Answer, Command};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The `WORD=VALUE` arguments of a step that are not read yet.
pub(super) struct Words(pub(super) BTreeMap<String, String>);

impl Words {
    pub(super) fn take<T: FromStr<Err: Error + 'static> + Default>(&mut self, word: &str) -> Outcome<T> {
        Ok(self.0.remove(word).map(|value| expand(&value).parse()).transpose()?.unwrap_or_default())
    }

    fn has(&self, word: &str) -> bool {
        self.0.contains_key(word)
    }
}

pub(super) fn which(job: &str) -> Outcome<WhichJob> {
    Ok(match job.strip_prefix("key:") {
        Some(key) => WhichJob::Unique(key.to_owned()),
        None => WhichJob::Id(job.parse()?),
    })
}

pub(super) fn limit_by(word: &str) -> Outcome<LimitBy> {
    Ok(match word {
        "queue" => LimitBy::Queue,
        "key" => LimitBy::Key,
        "tenant" => LimitBy::Tenant,
        other => return Err(format!("no kind of limit: {other}").into()),
    })
}

pub(super) fn submit(queue: &str, body: &str, mut words: Words) -> Outcome<Submit> {
    let unique = match words.has("unique") {
        true => Some(Unique {
            key: words.take("unique")?,
            replace: words.take("replace")?,
            latest_ms: words.take("latest")?,
        }),
        false => None,
    };
    let on_dead = match words.take::<String>("on_dead")?.as_str() {
        "count" => OnDead::Count,
        "wait" => OnDead::Wait,
        _ => OnDead::Fail,
    };
    let on_cancelled =
        if words.take::<String>("on_cancelled")? == "count" { OnCancelled::Count } else { OnCancelled::Fail };
    let join = match words.has("members") {
        true => Some(Join { members: words.take("members")?, on_dead, on_cancelled, open_ms: words.take("open")? }),
        false => None,
    };
    let member = match words.take::<String>("member")?.split('/').collect::<Vec<_>>()[..] {
        [queue, id, place] => Some(Member { queue: queue.to_owned(), id: id.parse()?, place: place.parse()? }),
        _ => None,
    };
    let if_delivery = match words.take::<String>("if_delivery")?.split_once('/') {
        Some((id, token)) => {
            Some(QueueReceipt { queue: queue.into(), receipt: Receipt { id: id.parse()?, token: token.parse()? } })
        }
        None => None,
    };
    let header = words.0.remove("header").map(|value| Header::new("h", expand(&value)));
    let (keep_ms, again) = (words.take("keep")?, words.take("again")?);
    let enqueue =
        Enqueue { queue: queue.into(), body: expand(body).into(), if_token: None, options: steps::options(&words.0)? };
    let job =
        Submit { unique, keep_ms, join, member, if_delivery, headers: Vec::from_iter(header), ..Submit::new(enqueue) };
    Ok(if again { job.again() } else { job })
}

/// A `SendJob`. Its own options are taken first, and the other words are those of [`submit`].
pub(super) fn send(queue: &str, body: &str, mut words: Words) -> Outcome<SendJob> {
    let again = words.take("again")?;
    let dedup_ms = words.take("dedup_ms")?;
    let mut send = SendJob::new(submit(queue, body, words)?).dedup_ms(dedup_ms);
    send.again = again;
    Ok(send)
}

pub(super) fn settings(words: &Words) -> Outcome<Vec<Setting>> {
    let setting = |(word, value): (&String, &String)| {
        Ok(match (word.as_str(), value.split_once('/')) {
            ("rate", Some((count, per_ms))) => Setting::Rate(Rate { count: count.parse()?, per_ms: per_ms.parse()? }),
            ("weight", Some((tenant, weight))) => {
                Setting::Weight(TenantWeight { tenant: tenant.into(), weight: weight.parse()? })
            }
            ("set", Some((name, value))) => Setting::Attribute(Header::new(name, expand(value))),
            ("unset", _) => Setting::NoAttribute(value.clone()),
            ("dead_to", _) => Setting::DeadTo(value.clone()),
            ("in_flight", _) => Setting::InFlightMax(value.parse()?),
            ("burst", _) => Setting::Burst(value.parse()?),
            ("by", _) => Setting::LimitBy(limit_by(value)?),
            ("dead", _) => Setting::DeadMsMax(value.parse()?),
            ("deaths", _) => Setting::MaxDeliveries(value.parse()?),
            ("visibility", _) => Setting::VisibilityMs(value.parse()?),
            ("at_once", _) => Setting::KeyInFlightMax(value.parse()?),
            _ => return Err(format!("no setting: {word}={value}").into()),
        })
    };
    words.0.iter().map(setting).collect()
}

pub(super) fn put_schedule(queue: String, schedule: String, mut words: Words) -> Outcome<Command> {
    let window = ScheduleWindow::new(words.take("start")?, words.take("end")?, words.take("jitter")?);
    let definition = Box::new(Schedule {
        timing: Timing { cron: words.take("cron")?, zone: words.take("zone")?, every_ms: words.take("every")? },
        body: words.take::<String>("body")?.into(),
        catch_up: if words.take::<String>("catch_up")? == "skip" { CatchUp::Skip } else { CatchUp::One },
        skip_if_unfinished: words.take("alone")?,
        options: steps::options(&words.0)?,
        ..Schedule::default()
    });
    let put = PutSchedule { queue, schedule, definition };
    Ok(if window.is_open() {
        Command::PutSchedule(put)
    } else {
        Command::PutScheduleWithin(PutScheduleWithin::new(put, window))
    })
}

pub(super) fn change(word: &str) -> Outcome<ScheduleChange> {
    Ok(match word {
        "pause" => ScheduleChange::Pause,
        "resume" => ScheduleChange::Resume,
        "remove" => ScheduleChange::Remove,
        other => return Err(format!("no change: {other}").into()),
    })
}

/// Describes the answer to one of these steps.
pub(super) fn describe(answer: &Answer) -> String {
    match answer {
        Answer::Submitted(Submitted { id, duplicate: true, running: true, .. }) => {
            format!("a duplicate of {id}, which runs")
        }
        Answer::Submitted(Submitted { id, duplicate: true, .. }) => format!("a duplicate of {id}"),
        Answer::Submitted(Submitted { id, replaced: 0, .. }) => format!("submitted {id}"),
        Answer::Submitted(Submitted { id, replaced, .. }) => format!("submitted {id} in place of {replaced}"),
        Answer::JobSent(sent) => describe(&Answer::Submitted(sent.job)),
        Answer::SchedulePutWithin(within) => format!("{:?}", within.put),
        Answer::JobCancelled(JobCancelled { id, was }) => format!("cancelled {id}, was {}", was.name()),
        Answer::JobReadied(JobReadied { id, was }) => format!("readied {id}, was {}", was.name()),
        Answer::Amended(Amended { policy, limits, .. }) => {
            let Policy { max_deliveries, visibility_ms, key_in_flight_max, fair, .. } = **policy;
            let rate = limits.rate.map_or("none".into(), |rate| format!("{}/{}", rate.count, rate.per_ms));
            let of_policy =
                format!("deaths={max_deliveries} visibility={visibility_ms} at_once={key_in_flight_max} fair={fair}");
            format!(
                "{of_policy} rate={rate} in_flight={} by={:?} dead={}",
                limits.in_flight_max, limits.by, limits.dead_ms_max
            )
        }
        other => format!("{other:?}").split_once('(').map_or("", |(_, rest)| rest.trim_end_matches(')')).to_owned(),
    }
}

pub(super) fn shown(JobShown { id, state, summary, unique, .. }: &JobShown) -> String {
    let unique = if unique.is_empty() { String::new() } else { format!(" ({unique})") };
    format!("{id}{unique} is {}: {summary}\n", state.name())
}

pub(super) fn line(ScheduleLine { schedule, queue, paused, next_ms, runs, .. }: &ScheduleLine) -> String {
    let Runs { last_ms, last_id, sent, skipped, missed, trouble, ended } = runs;
    let next = if *paused {
        "paused".to_owned()
    } else if *ended {
        "ended".to_owned()
    } else {
        format!("next at {next_ms}")
    };
    let past = format!("last {last_id} at {last_ms}, {sent} sent, {skipped} skipped, {missed} missed");
    format!("{schedule} to {queue}: {next}, {past}{}{trouble}\n", if trouble.is_empty() { "" } else { "; " })
}
