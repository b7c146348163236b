//! Counts the instructions and allocations of a request on three replicas, from the bytes of its frame to those of
//! its answer. Unlike a time, a count is the same in every run.
//!
//! # Caveats
//! - Tasks, sockets, metrics, the front ends and the state store are outside, and so is the kernel.
//! - Counts depend on the compiler, the C library and the architecture.

mod callgrind;
mod cluster;
mod rows;

use std::cmp::Reverse;
use std::error::Error;
use std::process::ExitCode;

use cluster::Cluster;
use rows::{ROWS, Row};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: trine-instruction-counts check | write | top ROW [PROFILE] | run ROW
  check   counts all rows, and fails if one differs from counts.txt by over 2 %
  write   puts the counts into that file
  top     lists the dearest functions of a row, and keeps callgrind's profile if a file is named
  run     runs a row without counting";
const COUNTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/counts.txt");
const HEAD: &str = "row                  instructions  allocations";
/// A count that falls has to be written too, or it would leave room for the next rise.
const CHANGE_MAX: f64 = 0.02;

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let done = match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["check"] => count_all().and_then(|counts| check(&std::fs::read_to_string(COUNTS)?, &counts)),
        ["write"] => count_all().and_then(|counts| Ok(std::fs::write(COUNTS, counts)?)),
        ["top", row] => top(row, None),
        ["top", row, file] => top(row, Some(file)),
        ["run", row] => find(row).and_then(run),
        _ => Err(USAGE.into()),
    };
    done.map(|()| ExitCode::SUCCESS).unwrap_or_else(|error| {
        eprintln!("trine-instruction-counts: {error}");
        ExitCode::FAILURE
    })
}

fn find(name: &str) -> Outcome<&'static Row> {
    let names = || Vec::from_iter(ROWS.iter().map(|row| row.name)).join(", ");
    Ok(ROWS.iter().find(|row| row.name == name).ok_or_else(|| format!("no row '{name}'; the rows are {}", names()))?)
}

fn run(row: &Row) -> Outcome<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path());
    for round in 0..2 * row.rounds {
        cluster.counts = round >= row.rounds;
        (row.round)(&mut cluster, round);
    }
    Ok(())
}

fn count_all() -> Outcome<String> {
    let mut table = format!("{HEAD}\n");
    print!("{table}");
    for row in ROWS {
        let profile = callgrind::run(row.name, tempfile::NamedTempFile::new()?.path())?;
        let instructions = profile.instructions.values().sum::<u64>() / row.rounds;
        let allocations = profile.allocations as f64 / row.rounds as f64;
        let line = format!("{:<20} {instructions:>12} {allocations:>12.1}\n", row.name);
        print!("{line}");
        table += &line;
    }
    Ok(table)
}

fn check(written: &str, counted: &str) -> Outcome<()> {
    let is_near = |(old, new): (&str, &str)| match (old.parse::<f64>(), new.parse::<f64>()) {
        (Ok(old), Ok(new)) => (new - old).abs() <= old * CHANGE_MAX,
        _ => old == new,
    };
    let words = |text| str::split_whitespace(text);
    if words(written).count() == words(counted).count() && words(written).zip(words(counted)).all(is_near) {
        return Ok(());
    }
    Err(format!(
        "a count differs by over 2 %. If that is meant, run `write` and commit the file, which has:\n{written}"
    )
    .into())
}

fn top(name: &str, file: Option<&str>) -> Outcome<()> {
    let (row, scratch) = (find(name)?, tempfile::NamedTempFile::new()?);
    let mut functions = Vec::from_iter(callgrind::run(name, file.map_or(scratch.path(), AsRef::as_ref))?.instructions);
    functions.sort_by_key(|(_, instructions)| Reverse(*instructions));
    for (function, instructions) in functions.iter().take(100) {
        println!("{:>8} {function}", instructions / row.rounds);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_over_two_percent_and_a_missing_row_fail() {
        let passes = |counted| check("lock 1000 50.0\nhit 100 1.0", counted).is_ok();
        assert!(passes("lock 1020 49.0\nhit 100 1.0"));
        for counted in [
            "lock 1021 50.0\nhit 100 1.0",
            "lock 1000 50.0\nhit 100 2.0",
            "lock 979 50.0\nhit 100 1.0",
            "lock 1000 50.0",
        ] {
            assert!(!passes(counted), "{counted}");
        }
    }
}
