//! The memory left to this process: on the machine, and in each of its control groups (container, service).
//!
//! The limit of a control group is the smallest of these: in version 2 `memory.max` and `memory.high`, above which the
//! kernel throttles the process; in version 1 `memory.limit_in_bytes` and `hierarchical_memory_limit`, which shows the
//! limit of a parent outside the container.
//!
//! The page cache does not count as used, because the kernel takes it back when a program needs memory.
//!
//! # Caveats
//! - Limits are looked up where Linux distributions and container runtimes mount them: `/sys/fs/cgroup`, in version 1,
//!   2, or both.
//! - The share of a parent's limit that other processes use is unknown if the container hides that parent.
//! - Where nothing can be read, there is no limit.

use std::fs;
use std::path::{Path, PathBuf};

use crate::config::{MEMORY_MB_DEFAULT, MEMORY_MB_MIN};

use super::Measured;

const MIB: u64 = 1024 * 1024;
/// The part of the memory that stays free by default.
const RESERVE_DIVISOR: u64 = 10;
/// The part of the memory that the caches and buffers of all nodes take by default. The rest is for state that cannot
/// be limited.
const CACHES_DIVISOR: u64 = 4;

/// The default of `--memory-mb` for each of `nodes` that share this machine or container. Blocks.
pub(crate) fn default_memory_mb(nodes: u32) -> u32 {
    share_mb(&MemoryReader::new(None).measure(), nodes)
}

fn share_mb(memory: &[Measured], nodes: u32) -> u32 {
    let least = memory.iter().map(|memory| memory.size).min();
    least.map_or(MEMORY_MB_DEFAULT, |bytes| {
        let share = bytes / CACHES_DIVISOR / u64::from(nodes.max(1)) / MIB;
        u32::try_from(share).unwrap_or(u32::MAX).clamp(MEMORY_MB_MIN, MEMORY_MB_DEFAULT)
    })
}

/// The directories in which the kernel reports memory. Tests use their own.
#[derive(Debug)]
struct Roots {
    proc: PathBuf,
    control: PathBuf,
}

/// Measures the free memory.
#[derive(Debug)]
pub(super) struct MemoryReader {
    roots: Roots,
    groups: Vec<ControlGroup>,
    /// Bytes that must stay free; None for a tenth of the size.
    reserve: Option<u64>,
}

/// A control group that may have a limit, by the names of its files.
#[derive(Debug)]
struct ControlGroup {
    path: PathBuf,
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` that count files in the page cache.
    cached: [&'static str; 2],
}

impl MemoryReader {
    pub(super) fn new(reserve_mb: Option<u32>) -> Self {
        let roots = Roots { proc: "/proc".into(), control: "/sys/fs/cgroup".into() };
        Self::at(roots, reserve_mb)
    }

    fn at(roots: Roots, reserve_mb: Option<u32>) -> Self {
        let groups = control_groups(&roots);
        Self { roots, groups, reserve: reserve_mb.map(|reserve_mb| u64::from(reserve_mb) * MIB) }
    }

    /// The memory of the machine, and that of each control group with a limit. Blocks.
    pub(super) fn measure(&self) -> Vec<Measured> {
        let machine = self.machine();
        let most = machine.as_ref().map_or(u64::MAX, |machine| machine.size);
        let groups = self.groups.iter().filter_map(|group| self.control_group(group, most));
        machine.into_iter().chain(groups).collect()
    }

    fn measured(&self, what: &str, size: u64, free: u64) -> Measured {
        Measured { what: what.to_owned(), size, free, reserve: self.reserve.unwrap_or(size / RESERVE_DIVISOR) }
    }

    fn machine(&self) -> Option<Measured> {
        let lines = fs::read_to_string(self.roots.proc.join("meminfo")).ok()?;
        let kib = |name| number_of(&lines, name).map(|kib| kib.saturating_mul(1024));
        Some(self.measured("the memory of the machine", kib("MemTotal:")?, kib("MemAvailable:")?))
    }

    fn control_group(&self, group: &ControlGroup, most: u64) -> Option<Measured> {
        let read = |name: &str| fs::read_to_string(group.path.join(name)).ok();
        let number = |name: &str| read(name)?.trim().parse::<u64>().ok();
        let lines = read("memory.stat").unwrap_or_default();
        let limits = group.limits.iter().filter_map(|name| number(name));
        // Without a limit the file holds `max`, or a number above the memory of the machine.
        let limit = limits.chain(number_of(&lines, "hierarchical_memory_limit")).min().filter(|limit| *limit < most)?;
        let cached: u64 = group.cached.iter().filter_map(|name| number_of(&lines, name)).sum();
        let used = number(group.usage)?.saturating_sub(cached);
        Some(self.measured("the memory of the container", limit, limit.saturating_sub(used)))
    }
}

/// The number after a name at the start of a line.
fn number_of(lines: &str, name: &str) -> Option<u64> {
    let mut words =
        lines.lines().map(str::split_whitespace).find_map(|mut words| (words.next()? == name).then_some(words))?;
    words.next()?.parse().ok()
}

/// The control groups of this process, and their ancestors that count its memory.
fn control_groups(roots: &Roots) -> Vec<ControlGroup> {
    let lines = fs::read_to_string(roots.proc.join("self/cgroup")).unwrap_or_default();
    let mut groups = Vec::new();
    for line in lines.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        if controllers.is_empty() {
            for root in [roots.control.clone(), roots.control.join("unified")] {
                groups.extend(with_ancestors(&root, path).map(|path| ControlGroup {
                    path,
                    limits: &["memory.max", "memory.high"],
                    usage: "memory.current",
                    cached: ["inactive_file", "active_file"],
                }));
            }
        } else if controllers.split(',').any(|controller| controller == "memory") {
            groups.extend(with_ancestors(&roots.control.join("memory"), path).map(|path| ControlGroup {
                path,
                limits: &["memory.limit_in_bytes"],
                usage: "memory.usage_in_bytes",
                cached: ["total_inactive_file", "total_active_file"],
            }));
        }
    }
    groups.retain(|group| group.path.join(group.usage).exists());
    groups
}

/// The directories of a control group and its ancestors. In a container the path may be the host's; then only the root
/// exists, and is the container's own.
fn with_ancestors(root: &Path, path: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let own = root.join(path.trim_start_matches('/'));
    let root = root.to_owned();
    let ancestors: Vec<PathBuf> =
        own.ancestors().take_while(|ancestor| ancestor.starts_with(&root)).map(Path::to_owned).collect();
    ancestors.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, files: &[(&str, &str)]) -> Roots {
        for (name, text) in files {
            let path = root.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Roots { proc: root.join("proc"), control: root.join("cgroup") }
    }

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal: 1000 kB\nMemFree: 10 kB\nMemAvailable:   400 kB\n");

    fn measured(roots: Roots, reserve_mb: Option<u32>) -> Vec<(u64, u64, u64)> {
        let found = MemoryReader::at(roots, reserve_mb).measure();
        found.into_iter().map(|found| (found.size, found.free, found.reserve)).collect()
    }

    #[test]
    fn a_tenth_of_the_machine_or_as_much_as_was_asked_for_stays_free() {
        let folder = tempfile::tempdir().unwrap();
        let roots = || write(folder.path(), &[MACHINE]);
        assert_eq!(measured(roots(), None), [(1_024_000, 409_600, 102_400)]);
        assert_eq!(measured(roots(), Some(7)), [(1_024_000, 409_600, 7 * MIB)]);
        assert_eq!(measured(Roots { proc: "/nowhere".into(), control: "/nowhere".into() }, None), []);
    }

    #[test]
    fn caches_take_a_quarter_of_the_least_that_there_is_and_nodes_share_it() {
        let of = |size_mb| Measured { what: String::new(), size: size_mb * MIB, free: 0, reserve: 0 };
        let cases = [
            (vec![of(64_000)], 1, 1024),
            (vec![of(64_000), of(1_024)], 1, 256),
            (vec![of(6_000)], 3, 500),
            (vec![of(100)], 1, MEMORY_MB_MIN),
            (vec![], 3, MEMORY_MB_DEFAULT),
        ];
        for (memory, nodes, expected) in cases {
            assert_eq!(share_mb(&memory, nodes), expected, "{nodes} nodes, {memory:?}");
        }
    }

    #[test]
    fn limits_of_both_versions_count_and_the_page_cache_does_not() {
        let second = [
            MACHINE,
            ("proc/self/cgroup", "0::/app.slice/trine\n"),
            ("cgroup/app.slice/trine/memory.max", "max\n"),
            ("cgroup/app.slice/memory.max", "500000\n"),
            ("cgroup/app.slice/memory.current", "450000\n"),
            ("cgroup/app.slice/memory.stat", "anon 1\ninactive_file 100000\nactive_file 50000\n"),
        ];
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(measured(write(folder.path(), &second), None)[1..], [(500_000, 200_000, 50_000)]);
        // A container sees the path that it has on the host.
        let first = [
            MACHINE,
            ("proc/self/cgroup", "4:cpu,memory:/docker/0123\n0::/\n"),
            ("cgroup/memory/memory.limit_in_bytes", "300000\n"),
            ("cgroup/memory/memory.usage_in_bytes", "290000\n"),
            ("cgroup/memory/memory.stat", "total_inactive_file 5000\ntotal_active_file 0\n"),
        ];
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(measured(write(folder.path(), &first), None)[1..], [(300_000, 15_000, 30_000)]);
        let unlimited = [first[0], first[1], (first[2].0, "9223372036854771712\n"), first[3], first[4]];
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(measured(write(folder.path(), &unlimited), None).len(), 1);
    }

    #[test]
    fn the_limit_of_a_hidden_parent_and_one_that_throttles_count() {
        let hidden = [
            MACHINE,
            ("proc/self/cgroup", "4:memory:/task/container\n"),
            ("cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("cgroup/memory/memory.usage_in_bytes", "290000\n"),
            ("cgroup/memory/memory.stat", "hierarchical_memory_limit 300000\n"),
        ];
        let second = |max, high| {
            let own = ("proc/self/cgroup", "0::/\n");
            [
                MACHINE,
                own,
                ("cgroup/memory.current", "290000\n"),
                ("cgroup/memory.max", max),
                ("cgroup/memory.high", high),
            ]
        };
        for files in [hidden, second("max", "300000"), second("400000", "300000"), second("300000", "400000")] {
            let folder = tempfile::tempdir().unwrap();
            assert_eq!(measured(write(folder.path(), &files), None)[1..], [(300_000, 10_000, 30_000)], "{files:?}");
        }
    }
}
