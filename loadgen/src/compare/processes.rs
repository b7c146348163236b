//! The CPU time and the memory of the processes that serve some addresses, from Linux's `/proc`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::ToSocketAddrs as _;
use std::path::PathBuf;
use std::time::Duration;

use crate::memory;

/// The unit of times in `/proc`, which is the same on every Linux.
const TICK_MS: u64 = 10;
/// The state of a listening socket in `/proc/net/tcp`.
const LISTENS: &str = "0A";

/// The processes of one system.
#[derive(Clone, Debug)]
pub(super) struct Processes(BTreeSet<u32>);

impl Processes {
    /// Finds who listens on these addresses. None if one of them is not on loopback, or its process may not be read.
    pub(super) fn serving(addresses: &[String]) -> Option<Self> {
        let found: BTreeSet<u32> = addresses.iter().map(|address| listener(address)).collect::<Option<_>>()?;
        (!found.is_empty()).then_some(Self(found))
    }

    /// User and system time that they have used so far. None if one has ended.
    pub(super) fn cpu_time(&self) -> Option<Duration> {
        Some(self.cpu_times()?.iter().sum())
    }

    /// The same for each with its children, in the same order every time.
    pub(super) fn cpu_times(&self) -> Option<Vec<Duration>> {
        self.0.iter().copied().map(used_with_children).collect()
    }

    /// The resident memory of each, in the same order every time. None if one has ended.
    pub(super) fn resident_bytes(&self) -> Option<Vec<u64>> {
        self.0.iter().map(|pid| Some(memory::read(&pid.to_string())?.resident_bytes)).collect()
    }

    /// The time that each of their threads has run. Unlike [`Self::cpu_time`], it is not rounded to 10 ms.
    pub(super) fn threads(&self) -> Threads {
        let threads = self.0.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten();
        let ran = |path: PathBuf| -> Option<(PathBuf, Duration)> {
            let nanoseconds = fs::read_to_string(path.join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
            Some((path, Duration::from_nanos(nanoseconds)))
        };
        Threads(threads.flatten().filter_map(|thread| ran(thread.path())).collect())
    }
}

/// The time that threads have run.
#[derive(Debug)]
pub(super) struct Threads(BTreeMap<PathBuf, Duration>);

impl Threads {
    /// The time that they have run since then, without the threads that have ended. None if the kernel does not tell.
    pub(super) fn since(&self, then: &Self) -> Option<Duration> {
        let before = |thread: &PathBuf| then.0.get(thread).copied().unwrap_or_default();
        (!self.0.is_empty()).then(|| self.0.iter().map(|(thread, ran)| ran.saturating_sub(before(thread))).sum())
    }
}

/// The process that listens on an address of loopback.
pub(super) fn listener(address: &str) -> Option<u32> {
    let port = address.to_socket_addrs().ok()?.find(|address| address.ip().is_loopback())?.port();
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default()).concat();
    let suffix = format!(":{port:04X}");
    let socket = tables.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, LISTENS, _, _, _, _, _, inode, ..] if local.ends_with(&suffix) => {
            Some(format!("socket:[{inode}]"))
        }
        _ => None,
    })?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        open_file(pid, &socket)?;
        // Docker's proxy only forwards: its time says nothing about the server behind it.
        (fs::read_to_string(process.path().join("comm")).ok()?.trim() != "docker-proxy").then_some(pid)
    })
}

/// The path in `/proc` of the file with this name that a process has open.
pub(super) fn open_file(pid: u32, name: &str) -> Option<PathBuf> {
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().map(|file| file.path());
    files.find(|file| fs::read_link(file).is_ok_and(|to| to.as_os_str() == name))
}

/// Postgres has a child for each connection, and Redis one that rewrites its log.
fn children(pid: u32) -> Vec<u32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    children.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// The ids of the threads of a process and of its children.
pub(super) fn threads_with_children(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let own = threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok());
    own.chain(children(pid).into_iter().flat_map(threads_with_children)).collect()
}

fn used_with_children(pid: u32) -> Option<Duration> {
    let own = used(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?;
    Some(own + children(pid).into_iter().filter_map(used_with_children).sum::<Duration>())
}

/// With the children that have ended.
fn used(stat: &str) -> Option<Duration> {
    // The program's name may contain spaces and brackets.
    let mut ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).map(|field| field.parse::<u64>().ok());
    Some(Duration::from_millis((0..4).map(|_| ticks.next()?).sum::<Option<u64>>()? * TICK_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_time_add_up_whatever_the_program_is_called() {
        assert_eq!(used("7 (a) b 1) S 1 7 7 0 -1 4194304 90 0 0 0 120 35 9 9 20"), Some(Duration::from_millis(1_730)));
        assert_eq!(used("7 (a) S 1"), None);
    }

    #[test]
    fn a_thread_that_has_ended_takes_no_time_away_and_a_new_one_counts_whole() {
        let threads = |ran: &[(&str, u64)]| {
            Threads(ran.iter().map(|(name, ms)| (PathBuf::from(*name), Duration::from_millis(*ms))).collect())
        };
        let then = threads(&[("stays", 10), ("ends", 500)]);
        assert_eq!(threads(&[("stays", 13), ("new", 4)]).since(&then), Some(Duration::from_millis(7)));
        assert_eq!(threads(&[]).since(&then), None);
    }

    #[test]
    fn a_process_is_found_by_its_ports_and_counts_once() {
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let mut addresses: Vec<_> = listeners.iter().map(|it| it.local_addr().unwrap().to_string()).collect();
        let found = Processes::serving(&addresses).unwrap();
        assert_eq!(found.0, [std::process::id()].into());
        assert_eq!(found.cpu_times().unwrap().len(), 1);
        addresses.push(addresses[0].replace("127.0.0.1", "192.0.2.1"));
        assert!(Processes::serving(&addresses).is_none(), "the same port on another machine");
    }
}
