//! The policy and the limits of a queue. Those from `show` can be declared again as they are.

use trine_protocol::limits::{
    DEDUP_WINDOW_MS_MAX, KEY_IN_FLIGHT_MAX, PARTITIONS_MAX, RATE_COUNT_MAX, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN,
    TENANT_BYTES_MAX, TTL_MS_MAX, VISIBILITY_MS_MAX, WEIGHT_MAX, WEIGHTS_MAX,
};
use trine_protocol::queue::{BackOff, Expired, LimitBy, Overflow, Policy, QueueLimits, Rate, Setting, TenantWeight};

use super::input::Input;
use super::json::Json;
use super::profile::{self, OF_PROFILE};
use super::shape::{Kind, Member, NUMBER, POSITIVE, Rule, Shape, Words, optional, range, required, text, words};

const OVERFLOWS: Words<Overflow> =
    words!("Overflow": Overflow::Reject => "reject", Overflow::DropOldest => "drop_oldest");
const EXPIRIES: Words<Expired> = words!("Expiry": Expired::Drop => "drop", Expired::Bury => "bury");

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
pub(super) const POLICY: Kind = Kind::Object(&Shape::new(
    "Policy",
    &[&[
        MAX_DELIVERIES,
        BACK_OFF,
        optional("visibility_ms", range(1, VISIBILITY_MS_MAX), "For requests that give none; by default 30,000."),
        optional("messages_max", POSITIVE, "The most messages in all states."),
        optional("bytes_max", POSITIVE, "The most bytes of all bodies."),
        optional("age_ms_max", POSITIVE, "A waiting message expires at this age."),
        optional("overflow", OVERFLOWS.kind, "What a full queue does; by default `reject`."),
        optional("expired", EXPIRIES.kind, "`bury` makes expired messages dead letters; by default `drop`."),
        optional("dedup_window_ms", range(1, DEDUP_WINDOW_MS_MAX), "How long a `dedup_id` counts; by default 300,000."),
        optional("ageing_ms", range(1, u32::MAX), "A waiting message rises by one priority in this time."),
        optional("key_in_flight_max", range(1, KEY_IN_FLIGHT_MAX), "Deliveries of one key at a time; by default 1."),
        optional("fair", Kind::Flag, "Whether tenants share the deliveries by their weights."),
        optional("weights", WEIGHTS, "The weight of each tenant; by default 1."),
        optional("partitions", range(1, PARTITIONS_MAX), "Spreads the queue over groups. Limits hold for each part."),
    ]],
));

pub(super) const LIMIT_BY: Words<LimitBy> =
    words!("LimitBy": LimitBy::Queue => "queue", LimitBy::Key => "key", LimitBy::Tenant => "tenant");
const RATE: Shape = Shape::new(
    "Rate",
    &[&[
        required("count", range(0, RATE_COUNT_MAX), "The most deliveries in any period; 0 for no limit."),
        optional("per_ms", range(RATE_PERIOD_MS_MIN, RATE_PERIOD_MS_MAX), "The period; by default 1,000."),
    ]],
);
const OF_LIMITS: &[Member] = &[
    optional("rate", Kind::Object(&RATE), "The highest rate of deliveries, over all consumers."),
    optional("in_flight_max", range(0, u32::MAX), "The most messages in flight; 0 for no limit."),
    optional("limit_by", LIMIT_BY.kind, "Whom those two count for; by default `queue`."),
    optional(
        "dead_ms_max",
        Kind::Integer { min: 0, max: TTL_MS_MAX as i64 },
        "How long dead letters stay; 0 for ever.",
    ),
];
pub(super) const LIMITS: Kind = Kind::Object(&Shape::new("Limits", &[OF_LIMITS]));
/// As in [`POLICY`], but each may also go back to its default.
const OF_POLICY: &[Member] = &[
    optional("max_deliveries", range(0, u32::MAX), "As in a policy; 0 for no limit."),
    BACK_OFF,
    optional("visibility_ms", range(0, VISIBILITY_MS_MAX), "As in a policy; 0 for the default."),
    optional("messages_max", NUMBER, "As in a policy; 0 for no limit."),
    optional("bytes_max", NUMBER, "As in a policy; 0 for no limit."),
    optional("age_ms_max", NUMBER, "As in a policy; 0 for no limit."),
    optional("overflow", OVERFLOWS.kind, "As in a policy."),
    optional("expired", EXPIRIES.kind, "As in a policy."),
    optional("dedup_window_ms", range(0, DEDUP_WINDOW_MS_MAX), "As in a policy; 0 for the default."),
    optional("ageing_ms", range(0, u32::MAX), "As in a policy; 0 for never."),
    optional("key_in_flight_max", range(0, KEY_IN_FLIGHT_MAX), "As in a policy; 0 for the default."),
    optional("fair", Kind::Flag, "As in a policy."),
    optional("weights", WEIGHTS, "The weights of these tenants. The others stay."),
];
pub(super) const SETTINGS: Kind =
    Kind::Object(&Shape::new("Settings", &[OF_POLICY, OF_LIMITS, OF_PROFILE]).with(Rule::AtLeastOne));

pub(super) fn back_off(input: &mut Input) -> Option<BackOff> {
    let given = input.part("back_off")?;
    if let Some(linear) = given.part("linear") {
        return Some(BackOff::Linear { step_ms: linear.number("step_ms"), max_ms: linear.number("max_ms") });
    }
    let Some(growing) = given.part("exponential") else { return Some(BackOff::Fixed { ms: given.number("fixed_ms") }) };
    let (first_ms, max_ms) = (growing.number("first_ms"), growing.number("max_ms"));
    Some(BackOff::Exponential { first_ms, max_ms, jitter_percent: growing.number("jitter_percent") })
}

/// Reads those members of a policy, of limits or of settings that are present.
pub(super) fn settings(input: &mut Input) -> Vec<Setting> {
    let rate =
        |rate: &mut Input| Rate { count: rate.number("count"), per_ms: rate.number_if("per_ms").unwrap_or(1_000) };
    let weight = |(tenant, weight): &mut (String, Input)| {
        weight.take_number().map(|weight| Setting::Weight(TenantWeight { tenant: tenant.clone(), weight }))
    };
    let given = [
        input.number_if("max_deliveries").map(Setting::MaxDeliveries),
        back_off(input).map(Setting::BackOff),
        input.number_if("visibility_ms").map(Setting::VisibilityMs),
        input.number_if("messages_max").map(Setting::MessagesMax),
        input.number_if("bytes_max").map(Setting::BytesMax),
        input.number_if("age_ms_max").map(Setting::AgeMsMax),
        input.choice("overflow", &OVERFLOWS).map(Setting::Overflow),
        input.choice("expired", &EXPIRIES).map(Setting::Expired),
        input.number_if("dedup_window_ms").map(Setting::DedupWindowMs),
        input.number_if("ageing_ms").map(Setting::AgeingMs),
        input.number_if("key_in_flight_max").map(Setting::KeyInFlightMax),
        input.flag_if("fair").map(Setting::Fair),
        input.part("rate").map(rate).map(Setting::Rate),
        input.number_if("in_flight_max").map(Setting::InFlightMax),
        input.choice("limit_by", &LIMIT_BY).map(Setting::LimitBy),
        input.number_if("dead_ms_max").map(Setting::DeadMsMax),
    ];
    let of_profile = profile::settings(input);
    given.into_iter().chain(input.entries("weights").iter_mut().map(weight)).flatten().chain(of_profile).collect()
}

/// Reads a policy or limits, with the default for each member that is absent.
pub(super) fn read(input: &mut Input) -> (Policy, QueueLimits) {
    let (mut policy, mut limits) =
        (Policy { partitions: input.number("partitions"), ..Policy::default() }, QueueLimits::default());
    settings(input).iter().for_each(|setting| setting.apply(&mut policy, &mut limits));
    (policy, limits)
}

pub(super) fn show_limits(limits: QueueLimits) -> Json {
    Json::new()
        .object("rate", limits.rate.map(|rate| Json::new().number("count", rate.count).number("per_ms", rate.per_ms)))
        .number_if("in_flight_max", limits.in_flight_max)
        .text("limit_by", LIMIT_BY.of(limits.by))
        .number_if("dead_ms_max", limits.dead_ms_max)
}

pub(super) fn show(policy: &Policy) -> Json {
    let back_off = match policy.back_off {
        BackOff::None => None,
        BackOff::Fixed { ms } => Some(Json::new().number("fixed_ms", ms)),
        BackOff::Linear { step_ms, max_ms } => {
            Some(Json::new().object("linear", Json::new().number("step_ms", step_ms).number("max_ms", max_ms)))
        }
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => {
            let times = Json::new().number("first_ms", first_ms).number("max_ms", max_ms);
            Some(Json::new().object("exponential", times.number("jitter_percent", jitter_percent)))
        }
    };
    Json::new()
        .number_if("max_deliveries", policy.max_deliveries)
        .object("back_off", back_off)
        .number_if("visibility_ms", policy.visibility_ms)
        .number_if("messages_max", policy.messages_max)
        .number_if("bytes_max", policy.bytes_max)
        .number_if("age_ms_max", policy.age_ms_max)
        .text("overflow", OVERFLOWS.of(policy.overflow))
        .text("expired", EXPIRIES.of(policy.expired))
        .number_if("dedup_window_ms", policy.dedup_window_ms)
        .number_if("ageing_ms", policy.ageing_ms)
        .number_if("key_in_flight_max", policy.key_in_flight_max)
        .flag("fair", policy.fair)
        .object("weights", policy.weights.iter().fold(Json::new(), |all, one| all.number(&one.tenant, one.weight)))
        .number_if("partitions", policy.partitions)
}
