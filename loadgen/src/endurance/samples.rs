//! The figures of each round, in a file that `endurance.gnuplot` draws and from which a run resumes.

use std::fmt::{self, Write as _};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::cluster::failure;
use crate::failure::Failure;

const FILE: &str = "samples.txt";
const HEADER: &str =
    "jobs jobs_per_second memory_mib others_memory_mib disk_mib state_mib p50_ms p99_ms churn_errors restart_seconds";
/// A figure is level if its mean in the last quarter is at most so many times that in the second.
const GROWTH_MAX: f64 = 1.1;

/// The figures at the end of a round. NaN stands for one that was not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sample {
    /// Of all rounds so far.
    pub(super) jobs: u64,
    pub(super) jobs_per_second: f64,
    /// Of the node that is never killed.
    pub(super) memory_mib: f64,
    pub(super) others_memory_mib: f64,
    pub(super) disk_mib: f64,
    /// The disk space without the history, which is so large that it would hide other growth.
    pub(super) state_mib: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) churn_errors: f64,
    pub(super) restart_seconds: f64,
}

impl fmt::Display for Sample {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { jobs, jobs_per_second, memory_mib, others_memory_mib, disk_mib, state_mib, .. } = self;
        let Self { p50_ms, p99_ms, churn_errors, restart_seconds, .. } = self;
        write!(formatter, "{jobs} {jobs_per_second:.0} {memory_mib:.1} {others_memory_mib:.1} {disk_mib:.1} ")?;
        write!(formatter, "{state_mib:.1} {p50_ms:.2} {p99_ms:.2} {churn_errors} {restart_seconds:.2}")
    }
}

impl Sample {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let jobs = words.next()?.parse().ok()?;
        let mut figure = || words.next()?.parse().ok();
        Some(Self {
            jobs,
            jobs_per_second: figure()?,
            memory_mib: figure()?,
            others_memory_mib: figure()?,
            disk_mib: figure()?,
            state_mib: figure()?,
            p50_ms: figure()?,
            p99_ms: figure()?,
            churn_errors: figure()?,
            restart_seconds: figure()?,
        })
    }
}

#[derive(Debug)]
pub(super) struct Samples {
    path: PathBuf,
    rounds: Vec<Sample>,
}

impl Samples {
    /// Reads the rounds that a directory has, and creates it if necessary.
    pub(super) fn open(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(FILE);
        let text = match fs::create_dir_all(directory).and_then(|()| fs::read_to_string(&path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(|error| failure(format!("{}: {error}", path.display())))?,
        };
        let parse = |(index, line): (usize, &str)| {
            let wrong =
                || failure(format!("{}, line {}: expected a number for each of: {HEADER}", path.display(), index + 1));
            Sample::parse(line).ok_or_else(wrong)
        };
        let lines = text.lines().enumerate().skip(1).filter(|(_, line)| !line.trim().is_empty());
        let rounds = lines.map(parse).collect::<Result<_, _>>()?;
        Ok(Self { path, rounds })
    }

    pub(super) fn rounds(&self) -> u64 {
        self.rounds.len() as u64
    }

    pub(super) fn jobs(&self) -> u64 {
        self.rounds.last().map_or(0, |sample| sample.jobs)
    }

    /// Shows a round and records it. The file is replaced as a whole, so an interruption leaves no half line.
    pub(super) fn append(&mut self, sample: Sample) -> Result<(), Failure> {
        if self.rounds.is_empty() {
            eprintln!("{HEADER}");
        }
        eprintln!("{sample}");
        self.rounds.push(sample);
        let text = self.rounds.iter().fold(format!("{HEADER}\n"), |text, round| text + &round.to_string() + "\n");
        let next = self.path.with_extension("new");
        let written = fs::write(&next, text).and_then(|()| fs::rename(&next, &self.path));
        written.map_err(|error| failure(format!("{}: {error}", self.path.display())))
    }

    /// Compares the last quarter of the rounds with the second. Returns that as text, and whether all is level.
    pub(super) fn verdict(&self) -> (String, bool) {
        let quarter = self.rounds.len() / 4;
        if quarter == 0 {
            return ("it takes four rounds to tell whether memory and disk space are level\n".to_owned(), false);
        }
        let (second, last) = (&self.rounds[quarter..2 * quarter], &self.rounds[self.rounds.len() - quarter..]);
        let mut text = String::new();
        let mut is_level = true;
        let mut compare = |name: &str, figure: fn(&Sample) -> f64| {
            let (before, after) = (mean(second, figure), mean(last, figure));
            let has_levelled = after <= before * GROWTH_MAX;
            let word = if has_levelled { "level" } else { "GROWS" };
            let _ = writeln!(text, "{name}: {before:.0} MiB in the second quarter, {after:.0} MiB in the last: {word}");
            is_level &= has_levelled;
        };
        compare("memory of the first node", |sample| sample.memory_mib);
        compare("memory of the other nodes", |sample| sample.others_memory_mib);
        compare("disk", |sample| sample.disk_mib);
        compare("disk without the history", |sample| sample.state_mib);
        (text, is_level)
    }
}

#[expect(clippy::cast_precision_loss, reason = "a run has few rounds")]
fn mean(rounds: &[Sample], figure: fn(&Sample) -> f64) -> f64 {
    rounds.iter().map(figure).sum::<f64>() / rounds.len() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_level(state_mib: [f64; 8]) -> bool {
        let rounds = state_mib.map(|state_mib| Sample { state_mib, ..Sample::default() });
        Samples { path: PathBuf::new(), rounds: rounds.to_vec() }.verdict().1
    }

    #[test]
    fn only_growth_by_over_a_tenth_after_the_second_quarter_fails() {
        assert!(is_level([1.0, 50.0, 90.0, 110.0, 500.0, 500.0, 100.0, 119.0]));
        assert!(!is_level([1.0, 50.0, 90.0, 110.0, 100.0, 100.0, 100.0, 121.0]));
        assert!(!is_level([f64::NAN; 8]), "what was not measured is not level");
    }
}
