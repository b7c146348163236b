//! Durations as people write them: `30s`, `5m`, `1h30m`, `1.5h`, `250ms`.
//!
//! Each option `--X-ms` that takes a number of milliseconds has a companion `--X` that takes these. They have a unit,
//! because a number alone means seconds to some and milliseconds to others. Only 0 needs none. The crate `humantime` is
//! not used because it refuses hours and days that are no whole number of seconds, such as `0.001h`.

use std::ops::RangeInclusive;

/// The units, and the milliseconds of each.
static UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// The parser of an option that takes a duration in this range of milliseconds.
pub fn within<T>(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync
where
    T: TryFrom<u64>,
{
    move |text| {
        let ms = milliseconds(text)?;
        if ms > *range.end() {
            return Err(format!("'{text}' is longer than {}", text_of(*range.end())));
        }
        if ms < *range.start() {
            return Err(format!("'{text}' is shorter than {}", text_of(*range.start())));
        }
        T::try_from(ms).map_err(|_| format!("'{text}' is too long"))
    }
}

/// Parses a duration into milliseconds.
///
/// # Errors
/// A message with examples of valid durations.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    let wrong = || format!("'{text}' is not a duration, such as 30s, 5m, 1h30m or 250ms");
    if text == "0" {
        return Ok(0);
    }
    let mut total = 0_u64;
    let mut rest = text;
    loop {
        let number_ends = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(wrong)?;
        let (number, after) = rest.split_at(number_ends);
        let unit_ends = after.find(|c: char| !c.is_ascii_lowercase()).unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_ends);
        let (_, unit_ms) = UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(wrong)?;
        let ms = times(number, *unit_ms).ok_or_else(wrong)?;
        total = total.checked_add(ms).ok_or_else(wrong)?;
        if after.is_empty() {
            return Ok(total);
        }
        rest = after;
    }
}

/// A decimal number times `unit`, rounded down.
fn times(number: &str, unit: u64) -> Option<u64> {
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    let whole: u64 = whole.parse().ok()?;
    let digits = u32::try_from(part.len()).ok().filter(|digits| *digits <= 9)?;
    let part = part.parse::<u64>().ok()? * unit / 10_u64.pow(digits);
    whole.checked_mul(unit)?.checked_add(part)
}

/// Milliseconds as [`milliseconds`] reads them.
pub fn text_of(ms: u64) -> String {
    let (unit, unit_ms) =
        UNITS.iter().rev().find(|(_, unit_ms)| ms >= *unit_ms && ms % unit_ms == 0).unwrap_or(&UNITS[0]);
    format!("{}{unit}", ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_write_them() {
        for (text, ms) in [
            ("30s", 30_000),
            ("5m", 300_000),
            ("1h30m", 5_400_000),
            ("1d12h", 129_600_000),
            ("250ms", 250),
            ("1m0s5ms", 60_005),
            ("1.5h", 5_400_000),
            ("0.25s", 250),
            ("0", 0),
            ("0s", 0),
        ] {
            assert_eq!(milliseconds(text), Ok(ms), "{text}");
        }
        for text in [
            "",
            "s",
            "30",
            "5x",
            "-5s",
            "1h30",
            "1.s.",
            "1..5s",
            "5 s",
            "5S",
            "99999999999999999999d",
            "4294967296000d",
            "é",
        ] {
            assert!(milliseconds(text).unwrap_err().contains(text), "{text}");
        }
    }

    #[test]
    fn a_duration_out_of_its_range_is_refused_with_the_bound() {
        let parse = within::<u32>(1..=86_400_000);
        assert_eq!(parse("1d"), Ok(86_400_000));
        assert_eq!(parse("25h").unwrap_err(), "'25h' is longer than 1d");
        assert_eq!(parse("0").unwrap_err(), "'0' is shorter than 1ms");
        assert_eq!(text_of(90_000), "90s");
    }
}
