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

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::Memory;

/// Several times the size of `meminfo` and `memory.stat`.
const FILE_BYTES_MAX: usize = 16 * 1024;

/// The directories in which the kernel reports memory. Tests use their own.
#[derive(Debug)]
struct Roots {
    proc: PathBuf,
    control: PathBuf,
}

/// Measures the free memory.
#[derive(Debug)]
pub struct MemoryLimits {
    roots: Roots,
    groups: Vec<ControlGroup>,
    /// A busy node measures many times a second, so the files stay open.
    files: Mutex<BTreeMap<PathBuf, File>>,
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

impl MemoryLimits {
    /// Finds the control groups of this process. Blocks.
    pub fn find() -> Self {
        Self::at(Roots { proc: "/proc".into(), control: "/sys/fs/cgroup".into() })
    }

    fn at(roots: Roots) -> Self {
        Self { groups: control_groups(&roots), roots, files: Mutex::default() }
    }

    /// The memory of the machine, and that of each control group with a limit. Blocks.
    pub fn measure(&self) -> Vec<Memory> {
        let machine = self.machine();
        let most = machine.as_ref().map_or(u64::MAX, |machine| machine.size);
        let groups = self.groups.iter().filter_map(|group| self.control_group(group, most));
        machine.into_iter().chain(groups).collect()
    }

    /// A read at offset 0 returns the current values. If it fails, the next call reopens the file.
    fn read(&self, path: PathBuf) -> Option<String> {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let file = files.remove(&path).or_else(|| File::open(&path).ok())?;
        let mut buffer = [0; FILE_BYTES_MAX];
        let length = file.read_at(&mut buffer, 0).ok()?;
        files.insert(path, file);
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }

    fn machine(&self) -> Option<Memory> {
        let lines = self.read(self.roots.proc.join("meminfo"))?;
        let kib = |name| number_of(&lines, name).map(|kib| kib.saturating_mul(1024));
        Some(Memory { what: "the memory of the machine", size: kib("MemTotal:")?, free: kib("MemAvailable:")? })
    }

    fn control_group(&self, group: &ControlGroup, most: u64) -> Option<Memory> {
        let read = |name: &str| self.read(group.path.join(name));
        let number = |name: &str| read(name)?.trim().parse::<u64>().ok();
        let lines = read("memory.stat").unwrap_or_default();
        let limits = group.limits.iter().filter_map(|name| number(name));
        // Without a limit the file holds `max`, or a number above the memory of the machine.
        let limit = limits.chain(number_of(&lines, "hierarchical_memory_limit")).min().filter(|limit| *limit < most)?;
        let cached: u64 = group.cached.iter().filter_map(|name| number_of(&lines, name)).sum();
        let used = number(group.usage)?.saturating_sub(cached);
        Some(Memory { what: "the memory of the container", size: limit, free: limit.saturating_sub(used) })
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

    fn measured(roots: Roots) -> Vec<(u64, u64)> {
        let found = MemoryLimits::at(roots).measure();
        found.into_iter().map(|found| (found.size, found.free)).collect()
    }

    #[test]
    fn the_machine_has_what_is_available() {
        let folder = tempfile::tempdir().unwrap();
        let roots = || write(folder.path(), &[MACHINE]);
        assert_eq!(measured(roots()), [(1_024_000, 409_600)]);
        assert_eq!(measured(Roots { proc: "/nowhere".into(), control: "/nowhere".into() }), []);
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
        assert_eq!(measured(write(folder.path(), &second))[1..], [(500_000, 200_000)]);
        // A container sees the path that it has on the host.
        let first = [
            MACHINE,
            ("proc/self/cgroup", "4:cpu,memory:/docker/0123\n0::/\n"),
            ("cgroup/memory/memory.limit_in_bytes", "300000\n"),
            ("cgroup/memory/memory.usage_in_bytes", "290000\n"),
            ("cgroup/memory/memory.stat", "total_inactive_file 5000\ntotal_active_file 0\n"),
        ];
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(measured(write(folder.path(), &first))[1..], [(300_000, 15_000)]);
        let unlimited = [first[0], first[1], (first[2].0, "9223372036854771712\n"), first[3], first[4]];
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(measured(write(folder.path(), &unlimited)).len(), 1);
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
            assert_eq!(measured(write(folder.path(), &files))[1..], [(300_000, 10_000)], "{files:?}");
        }
    }
}
