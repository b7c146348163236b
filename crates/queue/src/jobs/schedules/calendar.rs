//! The fire times of a schedule. Only a leader asks for them, and writes the answer into the log: the table of time
//! zones is a part of the binary, so replicas of different versions could disagree.
//!
//! | the clock of the zone | a fixed time, such as `30 2 * * *` | with `*` or a step in the time, such as `*/15 * * * *` |
//! | --- | --- | --- |
//! | skips the time | runs once, at the end of the gap | does not run in the gap |
//! | repeats the time | runs the first time only | runs both times |

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::queue::Timing;

/// Fire times of a cron expression that one call of [`Calendar::count`] goes through.
const COUNTED_MAX: usize = 100;
/// 1 January 4960. The days of the week repeat after 28 years, and the library's search ends with the year 5000.
const LAST_YEARS_MS: u64 = 94_355_280_000_000;

/// The fields of an expression from the last to the first, and the number of values of each.
static FIELDS: [(&str, u32); 6] =
    [("weekday", 7), ("month", 12), ("day", 31), ("hour", 24), ("minute", 60), ("second", 60)];

/// The names that the parser knows only by their first three letters.
static NAMES: &str = "monday tuesday wednesday thursday friday saturday sunday \
    january february march april june july august september october november december";

/// A parsed [`Timing`].
#[derive(Clone, Debug)]
pub enum Calendar {
    /// The multiples of so many milliseconds.
    Every(u64),
    /// The matches of an expression on the clock of a zone.
    Cron(Box<Cron>, TimeZone),
}

/// Refuses a step that is longer than its field. The parser would run `*/90 * * * *` each hour.
fn check_steps(words: &[&str]) -> Result<(), Error> {
    for (word, (field, values)) in words.iter().rev().zip(FIELDS) {
        let mut steps = word.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        if let Some(step) = steps.find(|step| *step > values) {
            return Err(invalid(format!(
                "the step {step} is too long: the {field} starts over after {values}. Give an interval in place of an expression"
            )));
        }
    }
    Ok(())
}

/// Refuses six fields with a `?` that mean other times where they usually come from. Quartz counts weekdays from 1 for
/// Sunday, and EventBridge begins with the minute.
pub(super) fn check_dialect(cron: &str) -> Result<(), Error> {
    let words = Vec::from_iter(cron.split_whitespace().filter(|word| !word.contains('=')));
    let [second, minute, hour, day, month, weekday] = words[..] else { return Ok(()) };
    if [second, minute, hour, month].contains(&"?") {
        let why = "six fields are second, minute, hour, day, month and weekday, without a year, and only the day or the weekday may be '?'";
        return Err(invalid(why.to_owned()));
    }
    let mut days = weekday.split(',').filter_map(|part| part.split(['#', '/']).next());
    if day == "?" && days.any(|days| days.contains(|letter: char| letter.is_ascii_digit())) {
        return Err(invalid(format!(
            "the weekday '{weekday}' is ambiguous, because 1 is Sunday in Quartz and Monday here: write names such as MON-FRI, or '*' in place of '?'"
        )));
    }
    Ok(())
}

/// The name of the zone, if this word of an expression sets one.
fn zone_prefix(word: &str) -> Option<&str> {
    word.strip_prefix("CRON_TZ=").or(word.strip_prefix("TZ="))
}

/// Looks a zone up in the bundled database. The system's database could differ between replicas.
fn find_zone(name: &str) -> Result<TimeZone, Error> {
    if name.is_empty() {
        return Ok(TimeZone::UTC);
    }
    match TimeZoneDatabase::bundled().get(name) {
        Ok(zone) if !zone.is_unknown() => Ok(zone),
        _ => Err(invalid(format!("'{name}' is no time zone: use an IANA name such as Europe/Berlin, or UTC"))),
    }
}

/// Spells out an entry of the weekday field. Versions of the parser differ on the short forms, and a stored schedule must
/// keep its days: `5/2` goes on to Sunday, and a final `l` is the last such day whatever stands after a `#`.
fn unambiguous_weekdays(entry: &str) -> String {
    let (days, suffix) = entry.split_at(entry.find(['#', 'l']).unwrap_or(entry.len()));
    let suffix = if suffix.ends_with('l') && !days.is_empty() { "#l" } else { suffix };
    match days.split_once('/') {
        Some((first, step)) if !first.is_empty() && !first.contains(['*', '?', '-']) => {
            format!("{first}-7/{step}{suffix}")
        }
        _ => format!("{days}{suffix}"),
    }
}

/// Parses an expression without its zone, or says why it cannot.
fn parse_cron(expression: &str) -> Result<Cron, String> {
    let mut text = expression.to_ascii_lowercase();
    if text.starts_with("@every") {
        return Err("give an interval in place of an expression".to_owned());
    }
    if !text.is_ascii() {
        return Err("it has a character that is not ASCII".to_owned());
    }
    if text == "@midnight" {
        text = "@daily".to_owned();
    }
    for name in NAMES.split(' ') {
        text = text.replace(name, &name[..3]);
    }
    if let Some((others, weekdays)) = text.rsplit_once(' ') {
        let weekdays = Vec::from_iter(weekdays.split(',').map(unambiguous_weekdays));
        text = format!("{others} {}", weekdays.join(","));
    }
    let parser = CronParser::builder()
        .seconds(Seconds::Optional)
        .year(Year::Disallowed)
        .sloppy_ranges(true)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    parser.parse(&text).map_err(|error| error.to_string())
}

/// The error for an expression that does not parse, with an example of a right one.
fn unreadable(expression: &str, why: &str) -> Error {
    let form = if why.contains("Range out of bounds") {
        "each range upwards and within its field, such as 22-23,0-2 for the hours around midnight"
    } else {
        "minute, hour, day, month and weekday, as in '0 3 * * MON-FRI', or a word such as @daily"
    };
    let why = why.trim_end_matches('.');
    invalid(format!("cannot read the cron expression '{expression}' ({why}). Write {form}"))
}

impl Calendar {
    /// Reads a timing. The expression may begin with its zone as in a crontab: `CRON_TZ=Asia/Jakarta 0 7 * * MON`.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub fn of(timing: &Timing) -> Result<Self, Error> {
        if timing.every_ms > 0 {
            return Ok(Self::Every(timing.every_ms));
        }
        let mut words: Vec<&str> = timing.cron.split_whitespace().collect();
        let mut zone_name = timing.zone.trim();
        if let Some(in_expression) = words.first().and_then(|word| zone_prefix(word)) {
            if !zone_name.is_empty() && zone_name != in_expression {
                let why = format!("the schedule names the zones '{in_expression}' and '{zone_name}': leave one out");
                return Err(invalid(why));
            }
            zone_name = in_expression;
            words.remove(0);
        }
        let zone = find_zone(zone_name)?;
        let expression = words.join(" ");
        let cron = parse_cron(&expression).map_err(|why| unreadable(&expression, &why))?;
        check_steps(&words)?;
        Ok(Self::Cron(Box::new(cron), zone))
    }

    /// The first fire time after this one, in milliseconds since 1970.
    ///
    /// # Errors
    /// `InvalidArgument` if there is none.
    pub fn after(&self, after_ms: u64) -> Result<u64, Error> {
        let next_ms = match self {
            Self::Every(every_ms) => (after_ms / every_ms + 1).checked_mul(*every_ms),
            Self::Cron(cron, zone) => {
                let from = i64::try_from(after_ms / 1_000).ok().and_then(|second| Timestamp::from_second(second).ok());
                let next = from
                    .and_then(|from| cron.find_next_occurrence(&ZonedDateTime::new(from, zone.clone()), false).ok());
                next.and_then(|next| u64::try_from(next.timestamp().as_millisecond()).ok())
            }
        };
        let never = || invalid("the schedule names no time that will come, such as the 30th of February".to_owned());
        next_ms.filter(|next_ms| *next_ms > after_ms).ok_or_else(never)
    }

    /// Refuses a calendar without fire times. A search from today would keep the leader busy with 3,000 years of days.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub fn check(&self) -> Result<(), Error> {
        match self {
            Self::Every(_) => Ok(()),
            Self::Cron(..) => self.after(LAST_YEARS_MS).map(drop),
        }
    }

    /// The fire times after this one.
    pub fn fire_times(&self, after_ms: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(after_ms), |ms| self.after(*ms).ok()).skip(1)
    }

    /// The number of fire times in (after, through].
    pub(super) fn count(&self, after_ms: u64, through_ms: u64) -> u64 {
        match self {
            Self::Every(every_ms) => (through_ms / every_ms).saturating_sub(after_ms / every_ms),
            Self::Cron(..) => {
                self.fire_times(after_ms).take(COUNTED_MAX - 1).take_while(|ms| *ms <= through_ms).count() as u64
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fire_times(weekday: &str) -> Vec<u64> {
        let timing = Timing { cron: format!("0 0 * * {weekday}"), ..Timing::default() };
        Calendar::of(&timing).unwrap().fire_times(0).take(30).collect()
    }

    #[test]
    fn a_weekday_means_what_it_did_when_its_schedule_was_stored() {
        for (stored, meaning) in [
            ("1/2", "MON,WED,FRI,SUN"),
            ("Monday/3", "MON,THU,SUN"),
            ("2,5/2", "TUE,FRI,SUN"),
            ("0/2", "SUN,TUE,THU,SAT"),
            ("SUN/3", "SUN,WED,SAT"),
            ("*/2", "SUN,TUE,THU,SAT"),
            ("1-5/2", "MON,WED,FRI"),
            ("1/1", "*"),
            ("5/2#L", "FRI#L,SUN#L"),
            ("5#2L", "FRI#L"),
            ("5LL", "FRI#L"),
        ] {
            assert_eq!(fire_times(stored), fire_times(meaning), "{stored}");
        }
    }
}
