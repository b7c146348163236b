//! The policy of a queue: `declare`, `set`, and how it is printed.

use std::num::ParseIntError;

use clap::Args;
use serde_json::{Map, Value, json};
use trine_protocol::operations::{self, Replaced};
use trine_protocol::queue::{BackOff, Expired, Overflow, Policy, TenantWeight};

use crate::cli::client::ClientArgs;
use crate::cli::{Exit, Failure, duration, print_error, shown};
use crate::log_lines;
use crate::printable::escaped;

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
    /// This policy with the named settings changed. The weights of tenants that are not named stay.
    fn change(self, policy: Policy) -> Policy {
        let overflow = |drop_oldest| if drop_oldest { Overflow::DropOldest } else { Overflow::Reject };
        let expired = |bury_expired| if bury_expired { Expired::Bury } else { Expired::Drop };
        let mut weights = policy.weights;
        weights.retain(|old| self.weights.iter().all(|new| new.tenant != old.tenant));
        weights.extend(self.weights);
        Policy {
            max_deliveries: self.max_deliveries.unwrap_or(policy.max_deliveries),
            back_off: self.back_off.unwrap_or(policy.back_off),
            visibility_ms: self.visibility.or(self.visibility_ms).unwrap_or(policy.visibility_ms),
            messages_max: self.messages_max.unwrap_or(policy.messages_max),
            bytes_max: self.bytes_max.unwrap_or(policy.bytes_max),
            age_ms_max: self.age_max.or(self.age_ms_max).unwrap_or(policy.age_ms_max),
            overflow: self.drop_oldest.map_or(policy.overflow, overflow),
            expired: self.bury_expired.map_or(policy.expired, expired),
            dedup_window_ms: self.dedup_window.or(self.dedup_window_ms).unwrap_or(policy.dedup_window_ms),
            ageing_ms: self.ageing.or(self.ageing_ms).unwrap_or(policy.ageing_ms),
            key_in_flight_max: self.key_in_flight_max.unwrap_or(policy.key_in_flight_max),
            fair: self.fair.unwrap_or(policy.fair),
            weights,
            partitions: self.partitions.unwrap_or(policy.partitions),
        }
    }
}

/// A queue, and its whole policy.
#[derive(Debug, Args)]
#[command(mut_arg("weights", |weights| weights.requires("fair")))]
pub(in crate::cli) struct DeclareArgs {
    queue: String,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    client: ClientArgs,
}

impl DeclareArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, settings, client } = self;
        let policy = settings.change(Policy::default());
        let Replaced { made, before } = operations::declare(&client.connect().await?, &queue, &policy).await?;
        let (text, json) = if policy.partitions > 1 {
            let names = operations::partition_names(&queue, policy.partitions);
            let lines: Vec<_> = names.iter().map(|name| shown(name)).collect();
            (lines.join("\n"), json!({ "status": "declared", "queue": queue, "partitions": names }))
        } else {
            ("declared".to_owned(), json!({ "status": "declared", "queue": queue, "made": made }))
        };
        match before {
            Ok(before) => before.policy.iter().for_each(|before| print_changes(before, &policy)),
            Err(error) => print_error(&format!("cannot say which settings changed: {error}")),
        }
        client.answer_data(text, &json)
    }
}

/// A queue, and the settings to change.
#[derive(Debug, Args)]
#[command(mut_group("settings", |settings| settings.required(true)))]
pub(in crate::cli) struct SetArgs {
    queue: String,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    client: ClientArgs,
}

impl SetArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, settings, client } = self;
        let connected = client.connect().await?;
        let shown = connected.show_queue(queue.as_str()).await?;
        if shown.line.queue.is_empty() {
            return Err(Failure::new(Exit::Nothing, format!("there is no queue '{queue}'")));
        }
        let before = shown.policy.as_deref().cloned().unwrap_or_default();
        let after = settings.change(before.clone());
        operations::declare(&connected, &queue, &after).await?;
        print_changes(&before, &after);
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
pub(super) fn print_changes(before: &Policy, after: &Policy) {
    for ((option, old), (_, new)) in options(before).into_iter().zip(options(after)) {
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

fn back_off_text(back_off: BackOff) -> String {
    match back_off {
        BackOff::None => "0".to_owned(),
        BackOff::Fixed { ms } => ms.to_string(),
        BackOff::Linear { step_ms, max_ms } => format!("linear {step_ms}:{max_ms}"),
        BackOff::Exponential { first_ms, max_ms, jitter_percent: 0 } => format!("{first_ms}:{max_ms}"),
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => format!("{first_ms}:{max_ms}:{jitter_percent}"),
    }
}

fn weights_text(policy: &Policy) -> String {
    let weights = policy.weights.iter().map(|weight| format!("{}={}", escaped(&weight.tenant), weight.weight));
    let mut weights: Vec<String> = weights.collect();
    weights.sort_unstable();
    if weights.is_empty() { "none".to_owned() } else { weights.join(" ") }
}
