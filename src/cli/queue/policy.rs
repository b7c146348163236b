//! The policy and the limits of a queue: `declare`, `set`, and how they are printed.

use std::num::ParseIntError;

use clap::{Args, ValueEnum};
use serde_json::{Map, Value, json};
use trine_protocol::limits::{
    DEDUP_WINDOW_MS_DEFAULT, RATE_COUNT_MAX, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, TTL_MS_MAX, VISIBILITY_MS_DEFAULT,
};
use trine_protocol::operations::{self, Replaced};
use trine_protocol::queue::{
    BackOff, Expired, LimitBy, Overflow, Policy, QueueLimits, QueueShown, Rate, Setting, TenantWeight,
};

use crate::log_lines;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, duration, print_error, shown};
use crate::text::printable::escaped;

use super::admin::no_queue;
use super::profile::{self, ProfileSettings};

/// The settings that a command line names.
#[derive(Debug, Args)]
#[group(id = "settings")]
struct Settings {
    /// Deliveries after which a message is dead; 0 for no limit.
    #[arg(long)]
    max_deliveries: Option<u32>,
    /// Delay before a returned message is delivered again: MS, or FIRST_MS:MAX_MS if it doubles each time, or
    /// FIRST_MS:MAX_MS:JITTER_PERCENT. The times may have units, such as 1s:5m:20.
    #[arg(long, value_name = "MS", value_parser = back_off)]
    back_off: Option<BackOff>,
    /// Visibility timeout in milliseconds for consumers that set none; 0 for the default.
    #[arg(long)]
    visibility_ms: Option<u32>,
    /// The same with a unit, such as 30s or 1h30m.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(0..=u32::MAX.into()), conflicts_with = "visibility_ms")]
    visibility: Option<u32>,
    /// Most messages in the queue; 0 for no limit.
    #[arg(long)]
    messages_max: Option<u64>,
    /// Most bytes in the queue; 0 for no limit.
    #[arg(long)]
    bytes_max: Option<u64>,
    /// Age in milliseconds at which a waiting message expires; 0 for never.
    #[arg(long)]
    age_ms_max: Option<u64>,
    /// The same with a unit, such as 30s or 1h30m.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds, conflicts_with = "age_ms_max")]
    age_max: Option<u64>,
    /// If the queue is full, drop its oldest message instead of rejecting the new one.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    drop_oldest: Option<bool>,
    /// Keep expired messages as dead ones instead of deleting them.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    bury_expired: Option<bool>,
    /// Milliseconds for which a deduplication id is remembered; 0 for the default.
    #[arg(long)]
    dedup_window_ms: Option<u32>,
    /// The same with a unit, such as 30s or 1h30m.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(0..=u32::MAX.into()), conflicts_with = "dedup_window_ms")]
    dedup_window: Option<u32>,
    /// Milliseconds after which a waiting message gains one priority; 0 for never.
    #[arg(long)]
    ageing_ms: Option<u32>,
    /// The same with a unit, such as 30s or 1h30m.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(0..=u32::MAX.into()), conflicts_with = "ageing_ms")]
    ageing: Option<u32>,
    /// Most messages with the same key in flight at once; 0 means 1, which keeps their order.
    #[arg(long)]
    key_in_flight_max: Option<u32>,
    /// Let the tenants take turns.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    fair: Option<bool>,
    /// Share of a tenant in proportion to the others; may be repeated.
    #[arg(long = "weight", value_name = "TENANT=WEIGHT", value_parser = weight)]
    weights: Vec<TenantWeight>,
    /// Split the queue into this many partitions, spread over the groups; 0 for no split.
    #[arg(long)]
    partitions: Option<u32>,
    /// Most deliveries in a period, over all consumers, such as 10/s, 100/m or 5/10s; 0 for no limit.
    #[arg(long, value_name = "COUNT/PERIOD", value_parser = rate)]
    rate: Option<Rate>,
    /// Most messages in flight, over all consumers; 0 for no limit.
    #[arg(long)]
    in_flight_max: Option<u32>,
    /// Whom --rate and --in-flight-max count for; by default the whole queue.
    #[arg(long, value_enum)]
    limit_by: Option<By>,
    /// Delete a dead message after this time, such as 7d; 0 for never.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX))]
    dead_max_age: Option<u64>,
}

/// The messages that share a limit.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum By {
    Queue,
    Key,
    Tenant,
}

fn rate(text: &str) -> Result<Rate, String> {
    if text == "0" {
        return Ok(Rate::default());
    }
    let wrong =
        || format!("'{text}' is not a rate of up to {RATE_COUNT_MAX} in a period, such as 10/s, 100/m or 5/10s");
    let (count, period) = text.split_once('/').ok_or_else(wrong)?;
    let count = count.parse().ok().filter(|count| *count <= RATE_COUNT_MAX).ok_or_else(wrong)?;
    let period = match period {
        "s" | "sec" | "second" => "1s",
        "m" | "min" | "minute" => "1m",
        "h" | "hour" => "1h",
        "d" | "day" => "1d",
        period => period,
    };
    Ok(Rate { count, per_ms: duration::within(RATE_PERIOD_MS_MIN.into()..=RATE_PERIOD_MS_MAX.into())(period)? })
}

fn rate_text(rate: Option<Rate>) -> String {
    let Some(Rate { count, per_ms }) = rate else { return "0".to_owned() };
    let period = duration::text_of(per_ms.into());
    format!("{count}/{}", period.strip_prefix('1').filter(|unit| unit.len() == 1).unwrap_or(&period))
}

fn back_off(text: &str) -> Result<BackOff, String> {
    let wrong = |error: ParseIntError| format!("'{text}' is not a back-off: {error}");
    let ms = |part: &str| {
        part.parse().or_else(|error| duration::within(0..=u32::MAX.into())(part).map_err(|_| wrong(error)))
    };
    match text.split(':').collect::<Vec<_>>()[..] {
        [fixed] => Ok(BackOff::Fixed { ms: ms(fixed)? }),
        [first, max] => Ok(BackOff::Exponential { first_ms: ms(first)?, max_ms: ms(max)?, jitter_percent: 0 }),
        [first, max, jitter] => {
            let jitter_percent = jitter.parse().map_err(wrong)?;
            Ok(BackOff::Exponential { first_ms: ms(first)?, max_ms: ms(max)?, jitter_percent })
        }
        _ => Err(format!("'{text}' has more than three numbers")),
    }
}

fn weight(text: &str) -> Result<TenantWeight, String> {
    let (tenant, weight) = text.rsplit_once('=').ok_or_else(|| format!("'{text}' is not TENANT=WEIGHT"))?;
    let weight = weight.parse().map_err(|error| format!("'{weight}' is not a weight: {error}"))?;
    Ok(TenantWeight { tenant: tenant.to_owned(), weight })
}

impl Settings {
    /// The named settings, without the number of partitions. The weights of tenants that are not named stay.
    fn named(&self) -> Vec<Setting> {
        let overflow = |drop_oldest| if drop_oldest { Overflow::DropOldest } else { Overflow::Reject };
        let expired = |bury_expired| if bury_expired { Expired::Bury } else { Expired::Drop };
        let by = |by| match by {
            By::Queue => LimitBy::Queue,
            By::Key => LimitBy::Key,
            By::Tenant => LimitBy::Tenant,
        };
        let given = [
            self.max_deliveries.map(Setting::MaxDeliveries),
            self.back_off.map(Setting::BackOff),
            self.visibility.or(self.visibility_ms).map(Setting::VisibilityMs),
            self.messages_max.map(Setting::MessagesMax),
            self.bytes_max.map(Setting::BytesMax),
            self.age_max.or(self.age_ms_max).map(Setting::AgeMsMax),
            self.drop_oldest.map(overflow).map(Setting::Overflow),
            self.bury_expired.map(expired).map(Setting::Expired),
            self.dedup_window.or(self.dedup_window_ms).map(Setting::DedupWindowMs),
            self.ageing.or(self.ageing_ms).map(Setting::AgeingMs),
            self.key_in_flight_max.map(Setting::KeyInFlightMax),
            self.fair.map(Setting::Fair),
            self.rate.map(Setting::Rate),
            self.in_flight_max.map(Setting::InFlightMax),
            self.limit_by.map(by).map(Setting::LimitBy),
            self.dead_max_age.map(Setting::DeadMsMax),
        ];
        given.into_iter().flatten().chain(self.weights.iter().cloned().map(Setting::Weight)).collect()
    }

    /// This policy and these limits with the named settings changed.
    fn change(&self, (mut policy, mut limits): (Policy, QueueLimits)) -> (Policy, QueueLimits) {
        self.named().iter().for_each(|setting| setting.apply(&mut policy, &mut limits));
        (Policy { partitions: self.partitions.unwrap_or(policy.partitions), ..policy }, limits)
    }
}

fn settings_of(shown: QueueShown) -> (Policy, QueueLimits) {
    (*shown.policy.unwrap_or_default(), shown.limits.unwrap_or_default())
}

/// A queue, and its whole policy.
#[derive(Debug, Args)]
#[command(mut_arg("weights", |weights| weights.requires("fair")))]
pub(crate) struct DeclareArgs {
    queue: String,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    client: ClientArgs,
}

impl DeclareArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, settings, client } = self;
        let (mut policy, limits) = settings.change(Default::default());
        let connected = client.connect().await?;
        let Replaced { made, before } =
            operations::declare_with_limits(&connected, &queue, &policy, Some(limits)).await?;
        limits.suit(&mut policy);
        let (text, json) = if policy.partitions > 1 {
            let names = operations::partition_names(&queue, policy.partitions);
            let lines: Vec<_> = names.iter().map(|name| shown(name)).collect();
            (lines.join("\n"), json!({ "status": "declared", "queue": queue, "partitions": names }))
        } else {
            ("declared".to_owned(), json!({ "status": "declared", "queue": queue, "made": made }))
        };
        match before {
            Ok(before) if before.policy.is_none() => {}
            Ok(before) => print_changes(&settings_of(before), &(policy, limits)),
            Err(error) => print_error(&format!("cannot say which settings changed: {error}")),
        }
        client.answer_data(text, &json)
    }
}

/// A queue, and the settings to change.
#[derive(Debug, Args)]
#[command(
    mut_group("settings", |settings| settings.required(true)),
    override_usage = "trine queue set [OPTIONS] <QUEUE>"
)]
pub(crate) struct SetArgs {
    queue: String,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    profile: ProfileSettings,
    #[command(flatten)]
    client: ClientArgs,
}

impl SetArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, settings, profile, client } = self;
        let connected = client.connect().await?;
        let mut shown = connected.show_queue(queue.as_str()).await?;
        if shown.line.queue.is_empty() {
            return Err(no_queue(&connected, &queue).await);
        }
        let (old_profile, of_profile) = (*shown.profile.take().unwrap_or_default(), profile.named());
        let before = settings_of(shown);
        let after = if settings.partitions.is_some() {
            let (mut policy, limits) = settings.change(before.clone());
            operations::declare_with_limits(&connected, &queue, &policy, Some(limits)).await?;
            if !of_profile.is_empty() {
                operations::amend(&connected, &queue, &of_profile).await?;
            }
            limits.suit(&mut policy);
            (policy, limits)
        } else {
            let amended = connected.amend(&queue, [settings.named(), of_profile.clone()].concat()).await?;
            (*amended.policy, amended.limits)
        };
        print_changes(&before, &after);
        profile::print_changes(&connected, old_profile, &of_profile).await;
        client.answer("set", &json!({ "status": "set", "queue": queue }))
    }
}

/// The settings of a policy, each under the name of its option with `_` for `-`.
pub(super) fn settings_json(policy: &Policy) -> Value {
    let weights = policy.weights.iter().map(|weight| (weight.tenant.clone(), Value::from(weight.weight)));
    json!({
        "max_deliveries": policy.max_deliveries,
        "back_off": back_off_json(policy.back_off),
        "visibility_ms": policy.visibility_ms,
        "messages_max": policy.messages_max,
        "bytes_max": policy.bytes_max,
        "age_ms_max": policy.age_ms_max,
        "drop_oldest": policy.overflow == Overflow::DropOldest,
        "bury_expired": policy.expired == Expired::Bury,
        "dedup_window_ms": policy.dedup_window_ms,
        "ageing_ms": policy.ageing_ms,
        "key_in_flight_max": policy.key_in_flight_max,
        "fair": policy.fair,
        "weights": weights.collect::<Map<String, Value>>(),
        "partitions": policy.partitions,
    })
}

/// The settings that apply, on one line for a pipe. Scripts find a number by its name and colon.
pub(super) fn settings_line(policy: &Policy) -> String {
    let Policy {
        max_deliveries,
        messages_max,
        bytes_max,
        age_ms_max,
        ageing_ms,
        key_in_flight_max,
        fair,
        partitions,
        ..
    } = policy;
    let back_off = match policy.back_off {
        BackOff::None => "none".to_owned(),
        BackOff::Fixed { ms } => format!("fixed, ms: {ms}"),
        BackOff::Linear { step_ms, max_ms } => format!("linear, step_ms: {step_ms}, max_ms: {max_ms}"),
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => {
            format!("exponential, first_ms: {first_ms}, max_ms: {max_ms}, jitter_percent: {jitter_percent}")
        }
    };
    let or = |ms, default| if ms == 0 { default } else { ms };
    format!(
        "max_deliveries: {max_deliveries}, back_off: {back_off}, visibility_ms: {}, messages_max: {messages_max}, \
         bytes_max: {bytes_max}, age_ms_max: {age_ms_max}, drop_oldest: {}, bury_expired: {}, dedup_window_ms: {}, \
         ageing_ms: {ageing_ms}, key_in_flight_max: {key_in_flight_max}, fair: {fair}, weights: {}, \
         partitions: {partitions}",
        or(policy.visibility_ms, VISIBILITY_MS_DEFAULT),
        policy.overflow == Overflow::DropOldest,
        policy.expired == Expired::Bury,
        or(policy.dedup_window_ms, DEDUP_WINDOW_MS_DEFAULT),
        weights_text(policy),
    )
}

fn back_off_json(back_off: BackOff) -> Value {
    match back_off {
        BackOff::None => json!({ "kind": "none" }),
        BackOff::Fixed { ms } => json!({ "kind": "fixed", "ms": ms }),
        BackOff::Linear { step_ms, max_ms } => json!({ "kind": "linear", "step_ms": step_ms, "max_ms": max_ms }),
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => json!({
            "kind": "exponential", "first_ms": first_ms, "max_ms": max_ms, "jitter_percent": jitter_percent,
        }),
    }
}

/// Prints the settings that differ on standard error, one per line.
fn print_changes(before: &(Policy, QueueLimits), after: &(Policy, QueueLimits)) {
    let all = |(policy, limits): &(Policy, QueueLimits)| [options(policy), limit_options(*limits).into()].concat();
    for ((option, old), (_, new)) in all(before).into_iter().zip(all(after)) {
        if old != new {
            log_lines::print(format!("{option} {old} -> {new}"));
        }
    }
}

/// The settings of a policy: the name of each option, and the value that it takes on the command line.
fn options(policy: &Policy) -> Vec<(String, String)> {
    let settings = settings_json(policy);
    let settings = settings.as_object().into_iter().flatten();
    let option = |(name, value): (&String, &Value)| match name.as_str() {
        "back_off" => ("back-off".to_owned(), back_off_text(policy.back_off)),
        "weights" => ("weight".to_owned(), weights_text(policy)),
        name => (name.replace('_', "-"), value.to_string()),
    };
    settings.map(option).collect()
}

/// The same for limits.
fn limit_options(QueueLimits { rate, in_flight_max, by, dead_ms_max }: QueueLimits) -> [(String, String); 4] {
    let dead_max_age = if dead_ms_max == 0 { "0".to_owned() } else { duration::text_of(dead_ms_max) };
    [
        ("rate".to_owned(), rate_text(rate)),
        ("in-flight-max".to_owned(), in_flight_max.to_string()),
        ("limit-by".to_owned(), by.name().to_owned()),
        ("dead-max-age".to_owned(), dead_max_age),
    ]
}

pub(super) fn limits_text(limits: QueueLimits) -> String {
    let named = limit_options(limits).into_iter().filter(|(_, value)| value != "0");
    Vec::from_iter(named.map(|(option, value)| format!("{option} {value}"))).join(", ")
}

pub(super) fn limits_json(QueueLimits { rate, in_flight_max, by, dead_ms_max }: QueueLimits) -> Value {
    json!({ "rate": rate, "in_flight_max": in_flight_max, "limit_by": by.name(), "dead_ms_max": dead_ms_max })
}

fn back_off_text(back_off: BackOff) -> String {
    match back_off {
        BackOff::None => "0".to_owned(),
        BackOff::Fixed { ms } => ms.to_string(),
        BackOff::Linear { step_ms, max_ms } => format!("linear {step_ms}:{max_ms}"),
        BackOff::Exponential { first_ms, max_ms, jitter_percent: 0 } => format!("{first_ms}:{max_ms}"),
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => format!("{first_ms}:{max_ms}:{jitter_percent}"),
    }
}

pub(super) fn weights_text(policy: &Policy) -> String {
    let weights = policy.weights.iter().map(|weight| format!("{}={}", escaped(&weight.tenant), weight.weight));
    let mut weights: Vec<String> = weights.collect();
    weights.sort_unstable();
    if weights.is_empty() { "none".to_owned() } else { weights.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_as_they_are_printed() {
        for (text, count, per_ms) in [("10/s", 10, 1_000), ("5/10s", 5, 10_000), ("1/d", 1, 86_400_000)] {
            assert_eq!(rate(text), Ok(Rate { count, per_ms }));
            assert_eq!(rate_text(rate(text).ok()), text);
        }
        assert_eq!((rate("100/minute"), rate("0")), (rate("100/m"), Ok(Rate::default())));
        for wrong in ["", "10", "/s", "10/", "-1/s", "1.5/s", "10/x", "10/5ms", "1/32d", "100001/s"] {
            assert!(rate(wrong).is_err(), "{wrong}");
        }
    }
}
