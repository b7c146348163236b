//! The flags of `declare` and `set`, made from the table of a queue's settings.

use std::num::ParseIntError;

use clap::builder::{BoolValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Args, Command, FromArgMatches, value_parser};
use trine_protocol::limits::{RATE_COUNT_MAX, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN};
use trine_protocol::queue::{BackOff, Policy, QueueLimits, Rate, SETTING_ROWS, Setting, TenantWeight};
use trine_protocol::table::{Home, Kind, Row, Unit, Value};
use trine_text::duration;

/// The settings that a command line names.
#[derive(Debug)]
pub(super) struct Settings {
    /// Tenants that are not named keep their weights.
    pub(super) named: Vec<Setting>,
    /// Those of them that are limits, and no part of the policy.
    pub(super) named_limits: Vec<Setting>,
    pub(super) partitions: Option<u32>,
}

impl Settings {
    /// This policy and these limits with the named settings changed.
    pub(super) fn change(&self, (mut policy, mut limits): (Policy, QueueLimits)) -> (Policy, QueueLimits) {
        self.named.iter().for_each(|setting| setting.apply(&mut policy, &mut limits));
        (Policy { partitions: self.partitions.unwrap_or(policy.partitions), ..policy }, limits)
    }
}

/// The flag that takes a time of the policy in milliseconds, beside the one that takes a unit.
pub(super) fn flag_in_ms(row: &Row) -> Option<String> {
    let is_time = matches!(row.kind, Kind::Number { unit: Unit::Ms, .. });
    (is_time && row.home == Home::Policy).then(|| row.name.replace('_', "-"))
}

fn flags_of(row: &'static Row) -> Vec<Arg> {
    let help = |more: &str| format!("{}{more}", row.doc);
    let flag = Arg::new(row.flag).long(row.flag).help(row.doc);
    let switch = flag.clone().value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true");
    // The cluster refuses a number that is out of range. One that its field cannot hold is a wrong argument.
    let field_max = if row.setting(Value::Number(u64::MAX)).is_some() { u64::MAX } else { u32::MAX.into() };
    let number = value_parser!(u64).range(..=field_max).map(Value::Number);
    let in_ms = flag_in_ms(row).map(|name| {
        let help = format!("The same as --{}, in milliseconds", row.flag);
        Arg::new(row.name)
            .long(&*name.leak())
            .value_name("MS")
            .value_parser(number.clone())
            .conflicts_with(row.flag)
            .help(help)
    });
    let flag = match row.kind {
        Kind::Number { unit: Unit::Ms, max, .. } => {
            let max = if in_ms.is_some() { field_max } else { max };
            let time = move |text: &str| duration::within(0..=max)(text).map(Value::Number);
            flag.value_name("TIME").value_parser(time).help(help(" Such as 30s or 1h30m; 0 for the default"))
        }
        Kind::Number { .. } => flag.value_name("NUMBER").value_parser(number).help(help(" 0 for the default")),
        Kind::Flag => switch.value_parser(BoolValueParser::new().map(Value::Flag)),
        Kind::Choice { words: &[off, on], .. } => {
            switch.value_parser(BoolValueParser::new().map(move |is_on| Value::Choice(if is_on { on } else { off })))
        }
        Kind::Choice { words, .. } => {
            let known = move |given: String| words.iter().find(|word| **word == given).ok_or("unknown");
            flag.value_name("WORD")
                .value_parser(PossibleValuesParser::new(words).try_map(known).map(|word| Value::Choice(word)))
        }
        Kind::BackOff => flag.value_name("MS").value_parser(back_off.map(Value::BackOff)).help(help(
            " MS, or FIRST_MS:MAX_MS if it doubles each time, or FIRST_MS:MAX_MS:JITTER_PERCENT. The times may have \
             units, such as 1s:5m:20",
        )),
        Kind::Rate => {
            let help = help(" Such as 10/s, 100/m or 5/10s; 0 for the default");
            flag.value_name("COUNT/PERIOD").value_parser(rate.map(Value::Rate)).help(help)
        }
        Kind::Weights => flag
            .value_name("TENANT=WEIGHT")
            .value_parser(weight)
            .action(ArgAction::Append)
            .help(help(" May be repeated")),
    };
    std::iter::once(flag).chain(in_ms).collect()
}

impl Args for Settings {
    fn augment_args(command: Command) -> Command {
        let help = "Split the queue into this many partitions, spread over the groups; 0 for no split";
        let partitions =
            Arg::new("partitions").long("partitions").value_name("NUMBER").value_parser(value_parser!(u32));
        let flags = SETTING_ROWS.iter().flat_map(flags_of).chain([partitions.help(help)]);
        command.group(ArgGroup::new("settings").multiple(true)).args(flags.map(|flag| flag.group("settings")))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut named = Vec::new();
        let mut named_limits = Vec::new();
        for row in SETTING_ROWS {
            if matches!(row.kind, Kind::Weights) {
                named.extend(matches.get_many(row.flag).unwrap_or_default().cloned().map(Setting::Weight));
            } else {
                let in_ms = flag_in_ms(row).and_then(|_| matches.get_one::<Value>(row.name));
                let setting = matches.get_one(row.flag).or(in_ms).and_then(|value| row.setting(value.clone()));
                named_limits.extend(setting.clone().filter(|_| row.home == Home::Limits));
                named.extend(setting);
            }
        }
        Ok(Self { named, named_limits, partitions: matches.get_one("partitions").copied() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|read| *self = read)
    }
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

#[cfg(test)]
mod tests {
    use super::super::settings::rate_text;
    use super::*;

    #[test]
    fn rates_are_read_as_they_are_printed() {
        for (text, count, per_ms) in [("10/s", 10, 1_000), ("5/10s", 5, 10_000), ("1/d", 1, 86_400_000)] {
            assert_eq!(rate(text), Ok(Rate { count, per_ms }));
            assert_eq!(rate_text(rate(text).unwrap()), text);
        }
        assert_eq!((rate("100/minute"), rate("0")), (rate("100/m"), Ok(Rate::default())));
        for wrong in ["", "10", "/s", "10/", "-1/s", "1.5/s", "10/x", "10/5ms", "1/32d", "100001/s"] {
            assert!(rate(wrong).is_err(), "{wrong}");
        }
    }
}
