//! The policy and the limits of a queue. Those from `show` can be declared again as they are.

use trine_protocol::limits::{
    PARTITIONS_MAX, RATE_COUNT_MAX, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, TENANT_BYTES_MAX, VISIBILITY_MS_MAX,
    WEIGHT_MAX, WEIGHTS_MAX,
};
use trine_protocol::queue::{BackOff, LimitBy, Policy, QueueLimits, Rate, SETTING_ROWS, Setting, TenantWeight};
use trine_protocol::table::{self, Home, Row, Value};

use super::input::Input;
use super::json::Json;
use super::profile::{self, OF_PROFILE};
use super::shape::{Kind, Member, Rule, Shape, Words, optional, range, required, text, words};

const PAUSE_MS: Kind = range(0, VISIBILITY_MS_MAX);
const MAX_MS: Member = required("max_ms", PAUSE_MS, "The longest wait.");
const LINEAR: Shape = Shape::new("LinearBackOff", &[&[required("step_ms", PAUSE_MS, "The first wait."), MAX_MS]]);
const EXPONENTIAL: Shape = Shape::new(
    "ExponentialBackOff",
    &[&[
        required("first_ms", PAUSE_MS, "The first wait."),
        MAX_MS,
        optional("jitter_percent", range(0, 100), "Shortens each wait by a random share up to this."),
    ]],
);
const PAUSES: Shape = Shape::new(
    "BackOff",
    &[&[
        optional("fixed_ms", PAUSE_MS, "Always this time."),
        optional("linear", Kind::Object(&LINEAR), "One step longer each time."),
        optional("exponential", Kind::Object(&EXPONENTIAL), "Twice as long each time."),
    ]],
)
.with(Rule::ExactlyOne);
pub(super) const BACK_OFF: Member = optional("back_off", Kind::Object(&PAUSES), "The wait after a failed delivery.");
pub(super) const MAX_DELIVERIES: Member =
    optional("max_deliveries", range(1, u32::MAX), "A message is a dead letter after so many failed deliveries.");

const WEIGHTS: Kind = Kind::Map { names: &text(TENANT_BYTES_MAX), of: &range(1, WEIGHT_MAX), max: WEIGHTS_MAX };

pub(super) const LIMIT_BY: Words<LimitBy> =
    words!("LimitBy": LimitBy::Queue => "queue", LimitBy::Key => "key", LimitBy::Tenant => "tenant");
const RATE: Shape = Shape::new(
    "Rate",
    &[&[
        required("count", range(0, RATE_COUNT_MAX), "The most deliveries in any period; 0 for no limit."),
        optional("per_ms", range(RATE_PERIOD_MS_MIN, RATE_PERIOD_MS_MAX), "The period; by default 1,000."),
    ]],
);
const PARTITIONS: Member =
    optional("partitions", range(1, PARTITIONS_MAX), "Spreads the queue over groups. Limits hold for each part.");

/// The member of each row of the table, with `min` as the least number.
const fn members(min: i64) -> [Member; SETTING_ROWS.len()] {
    let mut members = [PARTITIONS; SETTING_ROWS.len()];
    let mut place = 0;
    while place < members.len() {
        let row = &SETTING_ROWS[place];
        let kind = match row.kind {
            table::Kind::Number { max: max @ ..0x8000_0000_0000_0000, .. } => Kind::Integer { min, max: max as i64 },
            table::Kind::Number { .. } => Kind::Integer { min, max: i64::MAX },
            table::Kind::Flag => Kind::Flag,
            table::Kind::Choice { name, words } => Kind::Choice { name, words },
            table::Kind::BackOff => BACK_OFF.kind,
            table::Kind::Rate => Kind::Object(&RATE),
            table::Kind::Weights => WEIGHTS,
        };
        members[place] = optional(row.name, kind, row.doc);
        place += 1;
    }
    members
}

/// The rows of a policy come first in the table, and never become more.
const POLICY_ROWS: usize = 13;
/// A policy leaves a default out. Limits and changes may also name it, as 0.
const FROM_ONE: &[Member] = &members(1);
const FROM_ZERO: &[Member] = &members(0);
pub(super) const POLICY: Kind = Kind::Object(&Shape::new("Policy", &[FROM_ONE.split_at(POLICY_ROWS).0, &[PARTITIONS]]));
pub(super) const LIMITS: Kind = Kind::Object(&Shape::new("Limits", &[FROM_ZERO.split_at(POLICY_ROWS).1]));
pub(super) const SETTINGS: Kind =
    Kind::Object(&Shape::new("Settings", &[FROM_ZERO, OF_PROFILE]).with(Rule::AtLeastOne));

pub(super) fn back_off(input: &mut Input) -> Option<BackOff> {
    let given = input.part("back_off")?;
    if let Some(linear) = given.part("linear") {
        return Some(BackOff::Linear { step_ms: linear.number("step_ms"), max_ms: linear.number("max_ms") });
    }
    let Some(growing) = given.part("exponential") else { return Some(BackOff::Fixed { ms: given.number("fixed_ms") }) };
    let (first_ms, max_ms) = (growing.number("first_ms"), growing.number("max_ms"));
    Some(BackOff::Exponential { first_ms, max_ms, jitter_percent: growing.number("jitter_percent") })
}

/// Reads those members of a policy, of limits or of settings that are present. Tenants that are not named keep their
/// weights.
pub(super) fn settings(input: &mut Input) -> Vec<Setting> {
    let mut all: Vec<_> = SETTING_ROWS.iter().filter_map(|row| row.setting(read_value(row, input)?)).collect();
    for (tenant, weight) in input.entries("weights") {
        all.extend(weight.take_number().map(|weight| Setting::Weight(TenantWeight { tenant: tenant.clone(), weight })));
    }
    all.extend(profile::settings(input));
    all
}

fn read_value(row: &Row, input: &mut Input) -> Option<Value> {
    match row.kind {
        table::Kind::Number { .. } => input.number_if(row.name).map(Value::Number),
        table::Kind::Flag => input.flag_if(row.name).map(Value::Flag),
        table::Kind::Choice { words, .. } => {
            let given = input.text(row.name);
            words.iter().find(|word| **word == given).map(|word| Value::Choice(word))
        }
        table::Kind::BackOff => back_off(input).map(Value::BackOff),
        table::Kind::Rate => {
            let rate = input.part(row.name)?;
            Some(Value::Rate(Rate { count: rate.number("count"), per_ms: rate.number_if("per_ms").unwrap_or(1_000) }))
        }
        table::Kind::Weights => None,
    }
}

/// Reads a policy or limits, with the default for each member that is absent.
pub(super) fn read(input: &mut Input) -> (Policy, QueueLimits) {
    let (mut policy, mut limits) =
        (Policy { partitions: input.number("partitions"), ..Policy::default() }, QueueLimits::default());
    settings(input).iter().for_each(|setting| setting.apply(&mut policy, &mut limits));
    (policy, limits)
}

pub(super) fn show(policy: &Policy) -> Json {
    show_rows(Home::Policy, policy, &QueueLimits::default()).number_if("partitions", policy.partitions)
}

pub(super) fn show_limits(limits: QueueLimits) -> Json {
    show_rows(Home::Limits, &Policy::default(), &limits)
}

fn show_rows(home: Home, policy: &Policy, limits: &QueueLimits) -> Json {
    home.rows().fold(Json::new(), |json, row| match row.value(policy, limits) {
        Value::Number(number) => json.number_if(row.name, number),
        Value::Flag(flag) => json.flag(row.name, flag),
        Value::Choice(word) => json.text(row.name, word),
        Value::BackOff(back_off) => json.object(row.name, show_back_off(back_off)),
        Value::Rate(Rate { count: 0, .. }) => json,
        Value::Rate(rate) => {
            json.object(row.name, Json::new().number("count", rate.count).number("per_ms", rate.per_ms))
        }
        Value::Weights(weights) => {
            json.object(row.name, weights.iter().fold(Json::new(), |all, one| all.number(&one.tenant, one.weight)))
        }
    })
}

fn show_back_off(back_off: BackOff) -> Option<Json> {
    match back_off {
        BackOff::None => None,
        BackOff::Fixed { ms } => Some(Json::new().number("fixed_ms", ms)),
        BackOff::Linear { step_ms, max_ms } => {
            Some(Json::new().object("linear", Json::new().number("step_ms", step_ms).number("max_ms", max_ms)))
        }
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => {
            let times = Json::new().number("first_ms", first_ms).number("max_ms", max_ms);
            Some(Json::new().object("exponential", times.number("jitter_percent", jitter_percent)))
        }
    }
}
