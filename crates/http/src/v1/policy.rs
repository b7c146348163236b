//! The policy and the limits of a queue, from the protocol's table of settings. Those from `show` can be declared again
//! as they are.

use trine_protocol::limits::{
    BACK_OFF_MS_MAX, PARTITIONS_MAX, RATE_COUNT_MAX, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, TENANT_BYTES_MAX,
    WEIGHT_MAX, WEIGHTS_MAX,
};
use trine_protocol::queue::{BackOff, Policy, QueueLimits, Rate, SETTING_ROWS, Setting, TenantWeight};
use trine_protocol::table::{self, Home, Row, Value};

use super::form::{Asked, Form, Shown, range, text};
use super::input::{FromInput, Input};
use super::json::{Json, ToJson};
use super::shape::{Kind, Member, Rule, Shape, optional};

const PAUSE_MS: Form = range(0, BACK_OFF_MS_MAX);
const FIRST_MS: Form = PAUSE_MS.about("The first wait.");
const MAX_MS: Form = PAUSE_MS.about("The longest wait.");
const WEIGHTS: Kind =
    Kind::Map { names: &text(TENANT_BYTES_MAX).kind, of: &range(1, WEIGHT_MAX).kind, max: WEIGHTS_MAX };
const PARTITIONS: Form = range(1, PARTITIONS_MAX).about("Spreads the queue over groups. Limits hold for each part.");

/// The waits of a back-off that grows.
#[derive(Default)]
struct Waits {
    first_ms: u32,
    max_ms: u32,
    jitter_percent: u32,
}

impl Waits {
    fn linear(self) -> BackOff {
        BackOff::Linear { step_ms: self.first_ms, max_ms: self.max_ms }
    }

    fn exponential(self) -> BackOff {
        BackOff::Exponential { first_ms: self.first_ms, max_ms: self.max_ms, jitter_percent: self.jitter_percent }
    }
}

requests! {
    LINEAR = LinearBackOff(waits: Waits) { step_ms: FIRST_MS => waits.first_ms = step_ms; max_ms: MAX_MS };
    EXPONENTIAL = ExponentialBackOff(waits: Waits) {
        first_ms: FIRST_MS;
        max_ms: MAX_MS;
        jitter_percent?: range(0, 100), "Shortens each wait by a random share up to this.";
    };
    pub(super) BACK_OFF = BackOff(back_off: BackOff) {
        fixed_ms?: PAUSE_MS, "Always this time." => *back_off = BackOff::Fixed { ms: fixed_ms };
        linear?: LINEAR, "One step longer each time." => *back_off = Waits::linear(linear);
        exponential?: EXPONENTIAL, "Twice as long each time." => *back_off = Waits::exponential(exponential);
    } where Rule::ExactlyOne;
    RATE = Rate(rate: Rate) {
        count: range(0, RATE_COUNT_MAX), "The most deliveries in any period; 0 for no limit.";
        per_ms = 1_000: range(RATE_PERIOD_MS_MIN, RATE_PERIOD_MS_MAX), "The period; by default 1,000.";
    };
    pub(super) POLICY = Policy(policy: Policy) { ..POLICY_ROWS; partitions?: PARTITIONS };
}

/// A JSON member for each row of the table of settings. Numbers range from `min` to at most `i64::MAX`.
const fn members(min: i64) -> [Member; SETTING_ROWS.len()] {
    let mut members = [optional("", Kind::Flag, ""); SETTING_ROWS.len()];
    let mut index = 0;
    while index < members.len() {
        let row = &SETTING_ROWS[index];
        let kind = match row.kind {
            table::Kind::Number { max: max @ ..0x8000_0000_0000_0000, .. } => Kind::Integer { min, max: max as i64 },
            table::Kind::Number { .. } => Kind::Integer { min, max: i64::MAX },
            table::Kind::Flag => Kind::Flag,
            table::Kind::Choice { name, words } => Kind::Choice { name, words },
            table::Kind::BackOff => BACK_OFF.kind,
            table::Kind::Rate => RATE.kind,
            table::Kind::Weights => WEIGHTS,
        };
        members[index] = optional(row.name, kind, row.doc);
        index += 1;
    }
    members
}

/// The rows of a policy come first in the table, and never become more.
const POLICY_ROWS_COUNT: usize = 13;
/// In a policy, a number is at least 1, and is left out for its default. Limits and changes also take 0 for the
/// default.
const FROM_ONE: &[Member] = &members(1);
const FROM_ZERO: &[Member] = &members(0);
const OF_POLICY: Shape = Shape { name: "Policy", rows: FROM_ONE.split_at(POLICY_ROWS_COUNT).0, rule: Rule::Any };
const OF_LIMITS: Shape = Shape { name: "Limits", rows: FROM_ZERO.split_at(POLICY_ROWS_COUNT).1, rule: Rule::Any };
const OF_BOTH: Shape = Shape { name: "Settings", rows: FROM_ZERO, rule: Rule::Any };

/// The settings that a request names. Tenants that it does not name keep their weights.
pub(super) const CHANGES: Asked<Vec<Setting>> =
    Asked::new(Kind::Object(&OF_BOTH), |input, changes| *changes = read_settings(input));
const POLICY_ROWS: Asked<Policy> = Asked::new(Kind::Object(&OF_POLICY), |input, policy| *policy = read_whole(input).0);
pub(super) const LIMITS: Asked<QueueLimits> =
    Asked::new(Kind::Object(&OF_LIMITS), |input, limits| *limits = read_whole(input).1);

const SHOWN_POLICY_ROWS: Shown<Policy> =
    Shown::new(POLICY_ROWS.kind, |policy, json| write_rows(Home::Policy, policy, &QueueLimits::default(), json));
pub(super) const SHOWN_LIMITS: Shown<QueueLimits> =
    Shown::new(LIMITS.kind, |limits, json| write_rows(Home::Limits, &Policy::default(), limits, json));

answers! {
    pub(super) SHOWN_POLICY = Policy(policy: Policy) { ..SHOWN_POLICY_ROWS; partitions?: PARTITIONS };
}

fn read_settings(input: &mut Input) -> Vec<Setting> {
    let mut all: Vec<_> = SETTING_ROWS.iter().filter_map(|row| row.setting(read_value(row, input)?)).collect();
    let weights: Vec<TenantWeight> = input.part("weights").map(FromInput::take).unwrap_or_default();
    all.extend(weights.into_iter().map(Setting::Weight));
    all
}

fn read_value(row: &Row, input: &mut Input) -> Option<Value> {
    let given = input.part(row.name)?;
    match row.kind {
        table::Kind::Number { .. } => Some(Value::Number(u64::take(given))),
        table::Kind::Flag => Some(Value::Flag(bool::take(given))),
        table::Kind::Choice { words, .. } => {
            let given = String::take(given);
            words.iter().find(|word| **word == given).map(|word| Value::Choice(word))
        }
        table::Kind::BackOff => Some(Value::BackOff(BACK_OFF.parse(given))),
        table::Kind::Rate => Some(Value::Rate(RATE.parse(given))),
        table::Kind::Weights => None,
    }
}

/// Reads a policy or limits, with the default for each member that is absent.
fn read_whole(input: &mut Input) -> (Policy, QueueLimits) {
    let (mut policy, mut limits) = Default::default();
    read_settings(input).iter().for_each(|setting| setting.apply(&mut policy, &mut limits));
    (policy, limits)
}

fn write_rows(home: Home, policy: &Policy, limits: &QueueLimits, json: &mut Json) {
    for row in home.rows() {
        let value = row.value(policy, limits);
        if !matches!(value, Value::Number(0) | Value::BackOff(BackOff::None) | Value::Rate(Rate { count: 0, .. })) {
            json.member(row.name, &value);
        }
    }
}

/// An object of numbers.
struct Numbers<'a>(&'a [(&'a str, u32)]);

impl ToJson for Numbers<'_> {
    fn write(&self, json: &mut Json) {
        json.object(&|json| self.0.iter().for_each(|(name, number)| json.member(name, number)));
    }
}

impl ToJson for Value {
    fn write(&self, json: &mut Json) {
        match *self {
            Self::Number(number) => number.write(json),
            Self::Flag(flag) => flag.write(json),
            Self::Choice(word) => word.write(json),
            Self::Rate(Rate { count, per_ms }) => Numbers(&[("count", count), ("per_ms", per_ms)]).write(json),
            Self::Weights(ref weights) => {
                json.object(&|json| weights.iter().for_each(|one| json.member(&one.tenant, &one.weight)));
            }
            Self::BackOff(back_off) => json.object(&|json| match back_off {
                BackOff::None => {}
                BackOff::Fixed { ms } => json.member("fixed_ms", &ms),
                BackOff::Linear { step_ms, max_ms } => {
                    json.member("linear", &Numbers(&[("step_ms", step_ms), ("max_ms", max_ms)]));
                }
                BackOff::Exponential { first_ms, max_ms, jitter_percent } => {
                    let waits = [("first_ms", first_ms), ("max_ms", max_ms), ("jitter_percent", jitter_percent)];
                    json.member("exponential", &Numbers(&waits));
                }
            }),
        }
    }
}
