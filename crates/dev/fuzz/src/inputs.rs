//! Gives the readers of a node whatever libFuzzer thinks of, and counts the memory that they take.

#![no_main]

use libfuzzer_sys::fuzz_target;
use trine::fuzz::{TARGETS, read};

/// The folder in which fuzzing begins with valid inputs, if nobody has fuzzed there before.
const CORPUS: &str = "TRINE_FUZZ_CORPUS";

/// Writes one file for each sample.
fn write_samples() -> std::io::Result<()> {
    let Some(folder) = std::env::var_os(CORPUS).map(std::path::PathBuf::from) else { return Ok(()) };
    if std::fs::read_dir(&folder)?.next().is_some() {
        return Ok(());
    }
    for (number, (name, bytes)) in trine_testkit::samples::inputs().into_iter().enumerate() {
        let kind = TARGETS.iter().position(|(known, _)| *known == name).expect("a reader");
        let kind = u8::try_from(kind).expect("a few readers");
        std::fs::write(folder.join(format!("{name}-{number}")), [&[kind][..], &bytes].concat())?;
    }
    Ok(())
}

fuzz_target!(
    init: write_samples().expect("a folder for the samples"),
    |input: &[u8]| read(input, |run| allocation_counter::measure(run).bytes_max)
);
