//! Durations and sizes in the units that people use: `1m26s`, `3.4 MiB`.
//!
//! The command line and the findings both write them, so a figure reads the same on a terminal and in the console.
//!
//! # Caveats
//! - The figures are rounded down. Output for programs has the exact numbers.

pub use trine_protocol::words::span;

const SIZES: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

/// A size in its largest unit, rounded down.
pub fn size(bytes: u64) -> String {
    let Some(power) = bytes.checked_ilog(1_024).filter(|power| *power > 0) else { return format!("{bytes} B") };
    let (tenths, unit) = (u128::from(bytes) * 10 / 1_024_u128.pow(power), SIZES[power as usize - 1]);
    match (tenths / 10, tenths % 10) {
        (whole @ 0..10, tenth @ 1..) => format!("{whole}.{tenth} {unit}"),
        (whole, _) => format!("{whole} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_short() {
        let spans = [0, 999, 1_000, 2_590, 59_999, 86_064, 300_000, 3_524_893, 5_400_000, 180_000_000].map(span);
        assert_eq!(spans, ["0ms", "999ms", "1s", "2.5s", "59s", "1m26s", "5m", "58m44s", "1h30m", "2d2h"]);
        let sizes = [0, 1_023, 1_024, 1_536, 20_000, 1_048_575, 3_600_000, u64::MAX].map(size);
        assert_eq!(sizes, ["0 B", "1023 B", "1 KiB", "1.5 KiB", "19 KiB", "1023 KiB", "3.4 MiB", "15 EiB"]);
    }
}
