//! Runs this program under callgrind, and reads its profile.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::process::Command;

/// The functions of the allocator that Rust calls for memory.
const ALLOCATE: [&str; 8] = [
    "mi_wmalloc_small",
    "mi_wzalloc_small",
    "mi_malloc",
    "mi_zalloc",
    "mi_realloc",
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
];

/// What the counted rounds of a row have taken together.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Profile {
    /// Without those of the functions that each has called.
    pub(crate) instructions: BTreeMap<String, u64>,
    pub(crate) allocations: u64,
}

/// Leaves the profile in a file.
pub(crate) fn run(row: &str, file: &Path) -> Result<Profile, Box<dyn Error>> {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--quiet", "--toggle-collect=*Cluster>::counted", "--dump-instr=yes"]);
    command.args(["--dump-line=no", "--compress-strings=no", "--compress-pos=no"]);
    command.arg(format!("--callgrind-out-file={}", file.display())).arg(std::env::current_exe()?).args(["run", row]);
    // The allocator would read the clock to decide when it returns memory.
    command.env("MIMALLOC_PURGE_DELAY", "-1");
    // Callgrind counts an instruction for each byte of `rep movsb`, which makes a long copy seem 15 times as dear.
    command.env(
        "GLIBC_TUNABLES",
        "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff",
    );
    let status = command.status().map_err(|error| format!("valgrind: {error}"))?;
    let profile = if status.success() { read(&std::fs::read_to_string(file)?) } else { Profile::default() };
    if profile.instructions.is_empty() {
        return Err(format!("nothing was counted for {row} ({status}): build with --profile count").into());
    }
    Ok(profile)
}

/// Callgrind counts calls also outside the counted function, so an allocation is a run of the allocator's first instruction.
fn read(text: &str) -> Profile {
    let (mut profile, mut function, mut lines) = (Profile::default(), "", text.lines());
    let mut of_allocator = BTreeMap::<_, BTreeMap<u64, u64>>::new();
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("fn=") {
            function = name;
        } else if line.starts_with("calls=") {
            // The cost of that call, which the called function has too.
            lines.next();
        } else if let Some((address, count)) = line.strip_prefix("0x").and_then(|line| line.split_once(' '))
            && let (Ok(address), Ok(count)) = (u64::from_str_radix(address, 16), count.parse::<u64>())
        {
            *profile.instructions.entry(function.to_owned()).or_default() += count;
            if ALLOCATE.contains(&function) {
                *of_allocator.entry(function).or_default().entry(address).or_default() += count;
            }
        }
    }
    profile.allocations = of_allocator.values().filter_map(|runs| runs.values().next()).sum();
    profile
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_counts_once_and_so_does_an_allocation() {
        let text = "events: Ir\nfn=serve\n0x10 20\ncfn=mi_malloc_aligned\ncalls=9 0xa0\n0x14 7\n0x18 5\n\n\
            fn=mi_malloc_aligned\n0x100 4\n0xa0 3\ntotals: 32";
        let instructions = [("serve", 25), ("mi_malloc_aligned", 7)];
        let instructions = instructions.map(|(name, count)| (name.to_owned(), count)).into();
        assert_eq!(read(text), Profile { instructions, allocations: 3 });
    }
}
