//! The steps as rows: how each compares with the others of its series, and whether it meets the targets.

use std::fmt::Write as _;

use serde::Serialize;

use crate::arguments::name_of;

use super::Series;
use super::step::Figures;

const HEADER: &str = "\
system   interface    bytes in flight  sends/s ratio  refused  unknown renew p99 ms elections lost locks repeated jobs not ready
";
const LEGEND: &str = "
ratio: to the peak of that interface and size, among this step and those with less load
!: the ratio is below 0.9 (connections: 0.7), or one of the last four columns is not 0
";

/// One step.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    system: String,
    interface: String,
    value_bytes: u32,
    #[serde(flatten)]
    figures: Figures,
    ratio: f64,
    ratio_min: f64,
    /// Whether the ratio is high enough, and the flood has harmed nobody else.
    pub(super) holds: bool,
}

impl Row {
    /// The ratio is that to the goodput `reference`.
    pub(super) fn new(series: Series, figures: Figures, reference: f64, ratio_min: f64) -> Self {
        let ratio = if reference > 0.0 { figures.sends.goodput / reference } else { 0.0 };
        let is_harmless = safety_counts(&figures).into_iter().flatten().all(|count| count == 0);
        Self {
            system: name_of(series.system),
            interface: name_of(series.interface),
            value_bytes: series.value_bytes,
            figures,
            ratio,
            ratio_min,
            holds: ratio >= ratio_min && is_harmless,
        }
    }
}

/// The last four columns.
fn safety_counts(Figures { elections, harm, .. }: &Figures) -> [Option<u64>; 4] {
    [*elections, harm.lost_locks, harm.repeated_jobs, harm.failed_readiness_checks]
}

fn or_dash(figure: Option<impl ToString>) -> String {
    figure.map_or_else(|| "-".to_owned(), |figure| figure.to_string())
}

/// The table, with its legend.
pub(super) fn table(rows: &[Row]) -> String {
    let mut out = HEADER.to_owned();
    for Row { system, interface, value_bytes, figures, ratio, holds, .. } in rows {
        let sends = &figures.sends;
        let renewal_p99 = or_dash(figures.harm.renewal_p99_ms.map(|millis| format!("{millis:.1}")));
        let [elections, lost_locks, repeated_jobs, not_ready] = safety_counts(figures).map(or_dash);
        let mark = if *holds { "" } else { " !" };
        let _ = write!(out, "{system:<8} {interface:<11} {value_bytes:>6} {:>9} ", sends.concurrency);
        let _ = write!(out, "{:>8.0} {ratio:>5.2} {:>8} {:>8} ", sends.goodput, sends.refused, sends.unknown);
        let _ =
            writeln!(out, "{renewal_p99:>12} {elections:>9} {lost_locks:>10} {repeated_jobs:>13} {not_ready:>9}{mark}");
    }
    out + LEGEND
}

#[cfg(test)]
mod tests {
    use super::super::step::Sends;
    use super::super::{Interface, System};
    use super::*;

    fn row(goodput: f64, reference: f64, elections: Option<u64>) -> Row {
        let series = Series { system: System::Trine, interface: Interface::Rest, value_bytes: 256 };
        let sends = Sends { concurrency: 48, goodput, refused: 7, unknown: 2 };
        Row::new(series, Figures { sends, elections, ..Figures::default() }, reference, 0.9)
    }

    #[test]
    fn a_row_holds_with_enough_goodput_and_no_harm() {
        assert!(row(900.0, 1_000.0, Some(0)).holds);
        assert!(row(900.0, 1_000.0, None).holds);
        assert!(!row(899.0, 1_000.0, Some(0)).holds);
        assert!(!row(1_000.0, 1_000.0, Some(1)).holds);
        assert!(!row(0.0, 0.0, Some(0)).holds);
    }

    #[test]
    fn the_table_marks_a_row_that_falls_short() {
        let table = table(&[row(500.0, 1_000.0, Some(3))]);
        let cells: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(cells.join(" "), "trine rest 256 48 500 0.50 7 2 - 3 - - - !");
    }
}
