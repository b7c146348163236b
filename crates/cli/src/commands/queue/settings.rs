//! Prints the settings of a queue from their table: as JSON, for a pipe, and for a terminal.

use serde_json::{Map, Value as Json, json};
use trine_protocol::queue::{BackOff, Policy, QueueLimits, Rate};
use trine_protocol::table::{Home, Kind, Row, Unit, Value};
use trine_telemetry::log_lines;
use trine_text::duration::text_of;
use trine_text::printable::escaped;

use super::flags::flag_in_ms;
use crate::terminal::human::size;

/// The value as its flag takes it: a choice between two words becomes true or false.
fn value_of(row: &Row, policy: &Policy, limits: &QueueLimits) -> Value {
    match (row.kind, row.value(policy, limits)) {
        (Kind::Choice { words: &[_, on], .. }, value) => Value::Flag(value == Value::Choice(on)),
        (_, value) => value,
    }
}

fn json_name(row: &Row) -> String {
    if matches!(row.kind, Kind::Choice { .. }) { row.flag.replace('-', "_") } else { row.name.to_owned() }
}

fn rows_json(home: Home, policy: &Policy, limits: &QueueLimits) -> Map<String, Json> {
    let json = |row| match value_of(row, policy, limits) {
        Value::Number(number) => json!(number),
        Value::Flag(flag) => json!(flag),
        Value::Choice(word) => json!(word),
        Value::BackOff(back_off) => back_off_json(back_off),
        Value::Rate(rate) => json!((rate.count > 0).then_some(rate)),
        Value::Weights(weights) => weights.into_iter().map(|weight| (weight.tenant, weight.weight)).collect(),
    };
    home.rows().map(|row| (json_name(row), json(row))).collect()
}

pub(super) fn settings_json(policy: &Policy) -> Json {
    let mut settings = rows_json(Home::Policy, policy, &QueueLimits::default());
    settings.insert("partitions".into(), policy.partitions.into());
    settings.into()
}

pub(super) fn limits_json(limits: QueueLimits) -> Json {
    rows_json(Home::Limits, &Policy::default(), &limits).into()
}

fn back_off_json(back_off: BackOff) -> Json {
    match back_off {
        BackOff::None => json!({ "kind": "none" }),
        BackOff::Fixed { ms } => json!({ "kind": "fixed", "ms": ms }),
        BackOff::Linear { step_ms, max_ms } => json!({ "kind": "linear", "step_ms": step_ms, "max_ms": max_ms }),
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => json!({
            "kind": "exponential", "first_ms": first_ms, "max_ms": max_ms, "jitter_percent": jitter_percent,
        }),
    }
}

pub(super) fn rate_text(Rate { count, per_ms }: Rate) -> String {
    let period = text_of(per_ms.into());
    format!("{count}/{}", period.strip_prefix('1').filter(|unit| unit.len() == 1).unwrap_or(&period))
}

/// The value as the command line takes it.
fn argument(row: &Row, policy: &Policy, limits: &QueueLimits) -> String {
    let takes_unit = matches!(row.kind, Kind::Number { unit: Unit::Ms, .. }) && flag_in_ms(row).is_none();
    match value_of(row, policy, limits) {
        Value::Number(0) | Value::BackOff(BackOff::None) | Value::Rate(Rate { count: 0, .. }) => "0".to_owned(),
        Value::Number(ms) if takes_unit => text_of(ms),
        Value::Number(number) => number.to_string(),
        Value::Flag(flag) => flag.to_string(),
        Value::Choice(word) => word.to_owned(),
        Value::BackOff(BackOff::Fixed { ms }) => ms.to_string(),
        Value::BackOff(BackOff::Linear { step_ms, max_ms }) => format!("linear {step_ms}:{max_ms}"),
        Value::BackOff(BackOff::Exponential { first_ms, max_ms, jitter_percent }) => match jitter_percent {
            0 => format!("{first_ms}:{max_ms}"),
            _ => format!("{first_ms}:{max_ms}:{jitter_percent}"),
        },
        Value::Rate(rate) => rate_text(rate),
        Value::Weights(weights) => {
            let mut weights: Vec<_> =
                weights.iter().map(|one| format!("{}={}", escaped(&one.tenant), one.weight)).collect();
            weights.sort_unstable();
            if weights.is_empty() { "none".to_owned() } else { weights.join(" ") }
        }
    }
}

/// Prints the settings that differ on standard error, one per line.
pub(super) fn print_changes(before: &(Policy, QueueLimits), after: &(Policy, QueueLimits)) {
    let print = |flag: &str, [old, new]: [String; 2]| {
        if old != new {
            log_lines::print(format!("{flag} {old} -> {new}"));
        }
    };
    let print_row = |row: &Row| {
        let values = [before, after].map(|(policy, limits)| argument(row, policy, limits));
        print(flag_in_ms(row).as_deref().unwrap_or(row.flag), values);
    };
    Home::Policy.rows().for_each(print_row);
    print("partitions", [before, after].map(|(policy, _)| policy.partitions.to_string()));
    Home::Limits.rows().for_each(print_row);
}

pub(super) fn limits_text(limits: QueueLimits) -> String {
    let all = Home::Limits.rows().map(|row| (row.flag, argument(row, &Policy::default(), &limits)));
    let set: Vec<_> = all.filter(|(_, value)| value != "0").map(|(flag, value)| format!("{flag} {value}")).collect();
    set.join(", ")
}

/// The settings that apply, on one line for a pipe. Scripts find a number by its name and colon.
pub(super) fn settings_line(policy: &Policy) -> String {
    let limits = QueueLimits::default();
    let text = |row: &Row| match (row.kind, row.value(policy, &limits)) {
        (Kind::Number { default, .. }, Value::Number(0)) => default.to_string(),
        (_, Value::BackOff(BackOff::None)) => "none".to_owned(),
        (_, Value::BackOff(BackOff::Fixed { ms })) => format!("fixed, ms: {ms}"),
        (_, Value::BackOff(BackOff::Linear { step_ms, max_ms })) => {
            format!("linear, step_ms: {step_ms}, max_ms: {max_ms}")
        }
        (_, Value::BackOff(BackOff::Exponential { first_ms, max_ms, jitter_percent })) => {
            format!("exponential, first_ms: {first_ms}, max_ms: {max_ms}, jitter_percent: {jitter_percent}")
        }
        _ => argument(row, policy, &limits),
    };
    let settings: String = Home::Policy.rows().map(|row| format!("{}: {}, ", json_name(row), text(row))).collect();
    format!("{settings}partitions: {}", policy.partitions)
}

/// The settings that apply, for a terminal and under the names of their flags. Those that are off are left out, except
/// for retries.
pub(super) fn facts(policy: &Policy) -> impl Iterator<Item = (&'static str, String)> {
    let time = |ms: u32| text_of(ms.into());
    let text = move |row: &Row| {
        let limits = QueueLimits::default();
        Some(match (row.kind, value_of(row, policy, &limits)) {
            (Kind::Number { default: ms @ 1.., .. }, Value::Number(0)) => format!("{} (default)", time(ms)),
            (_, Value::Number(0)) if row.name == "max_deliveries" => "no limit".to_owned(),
            (_, Value::BackOff(BackOff::None)) => "none".to_owned(),
            _ if !row.is_set(policy, &limits) => return None,
            (Kind::Number { unit: Unit::Ms, .. }, Value::Number(ms)) => text_of(ms),
            (Kind::Number { unit: Unit::Bytes, .. }, Value::Number(bytes)) => size(bytes),
            (_, Value::Flag(_)) => "yes".to_owned(),
            (_, Value::BackOff(BackOff::Fixed { ms })) => time(ms),
            (_, Value::BackOff(BackOff::Linear { step_ms, max_ms })) => {
                format!("{} more each time, up to {}", time(step_ms), time(max_ms))
            }
            (_, Value::BackOff(BackOff::Exponential { first_ms, max_ms, jitter_percent })) => {
                format!("{}, doubling up to {}, with {jitter_percent} % jitter", time(first_ms), time(max_ms))
            }
            _ => argument(row, policy, &limits),
        })
    };
    let partitions = (policy.partitions > 0).then(|| ("partitions", policy.partitions.to_string()));
    Home::Policy.rows().filter_map(move |row| Some((row.flag, text(row)?))).chain(partitions)
}
