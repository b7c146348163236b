//! The processes that descend from this one, as `/proc` shows them.
//!
//! Process groups do not show which processes a command has started: a shell gives each of its jobs a group, and the
//! command shares its own with its neighbours in a pipeline. Parent links do, as long as this process adopts orphans
//! ([`adopt_orphans`]).
//!
//! # Caveats
//! - A process can start others while the list is read. Read the list again until it is empty.
//! - `/proc` has to show the PID namespace of this process, which it does not after `unshare --pid` without
//!   `--mount-proc`.

use std::collections::BTreeMap;
use std::{fs, io};

use rustix::process::{Pid, Signal, getpid, set_child_subreaper, set_parent_process_death_signal};

use crate::Process;

/// Whether this module works here.
pub const IS_SUPPORTED: bool = true;

/// Makes this process the parent of its descendants that lose theirs.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Asks for a signal when the thread that started this process ends.
pub fn signal_at_death_of_parent(signal: Signal) -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(signal))?)
}

/// One line of `/proc/PID/stat`.
#[derive(Debug, PartialEq, Eq)]
struct ProcessStat {
    process: Option<Process>,
    pid: i32,
    parent: i32,
    is_stopped: bool,
    /// When the process started, in clock ticks since the boot.
    started_ticks: u64,
}

/// A process; None if it has exited. `getpgid` and `getsid` would do, but not for a leader without an id.
pub fn look_up(pid: Pid) -> Option<Process> {
    let stat = fs::read(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    parse(&String::from_utf8_lossy(&stat))?.process
}

/// The process group of this process, as in [`Process::group`].
pub fn own_group() -> Option<Pid> {
    look_up(getpid())?.group
}

/// The lines of all processes in `/proc`, or of all threads in `/proc/PID/task`.
fn lines_in(folder: &str) -> impl Iterator<Item = ProcessStat> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let processes = entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    processes.filter_map(|entry| parse(&String::from_utf8_lossy(&fs::read(entry.path().join("stat")).ok()?)))
}

/// Whether a signal has stopped the oldest child of a process. None if no child can be seen.
pub fn is_oldest_child_stopped(parent: Pid) -> Option<bool> {
    let children = lines_in("/proc").filter(|line| line.parent == parent.as_raw_nonzero().get());
    let oldest = children.min_by_key(|child| (child.started_ticks, child.pid))?;
    // The line of a process has the state of its first thread, which may have exited.
    Some(lines_in(&format!("/proc/{}/task", oldest.pid)).any(|thread| thread.is_stopped))
}

/// All living descendants of a process.
pub fn descendants_of(root: Pid) -> Vec<Process> {
    let mut children = BTreeMap::<i32, Vec<ProcessStat>>::new();
    for line in lines_in("/proc") {
        children.entry(line.parent).or_default().push(line);
    }
    let mut found = Vec::new();
    let mut parents = vec![root.as_raw_nonzero().get()];
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            parents.push(child.pid);
            found.extend(child.process);
        }
    }
    found
}

/// Reads `PID (NAME) STATE PARENT GROUP SESSION ...`. The name may contain anything, also parentheses.
fn parse(stat: &str) -> Option<ProcessStat> {
    let (before, after) = stat.rsplit_once(')')?;
    let pid = before.split_once(' ')?.0.parse().ok()?;
    let mut words = after.split_whitespace();
    let state = words.next()?;
    let mut number = || words.next()?.parse::<i32>().ok();
    let (parent, group, session) = (number()?, number()?, number()?);
    // The state is that of the first thread, which others may outlive. Their number is field 20.
    let threads = words.nth(13).and_then(|threads| threads.parse::<u32>().ok()).unwrap_or(1);
    // Field 22.
    let started_ticks = words.nth(1).and_then(|ticks| ticks.parse().ok()).unwrap_or(0);
    let is_stopped = ["T", "t"].contains(&state);
    // A process that is exiting has the session -1.
    let ended = (["Z", "X", "x"].contains(&state) && threads <= 1) || session < 0;
    let living =
        || Some(Process { pid: Pid::from_raw(pid)?, group: Pid::from_raw(group), session: Pid::from_raw(session) });
    Some(ProcessStat { process: if ended { None } else { living() }, pid, parent, is_stopped, started_ticks })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read_whatever_its_name() {
        let line = parse("17 (a) S 1) S 5 16 15 34816 17 4194560 104\n").unwrap();
        let process = Process { pid: Pid::from_raw(17).unwrap(), group: Pid::from_raw(16), session: Pid::from_raw(15) };
        assert_eq!(
            line,
            ProcessStat { process: Some(process), pid: 17, parent: 5, is_stopped: false, started_ticks: 0 }
        );
        assert_eq!(parse("18 (sh) Z 5 16 15 0\n").unwrap().process, None);
        assert_eq!(parse(""), None);
    }

    #[test]
    fn a_process_lives_although_its_group_and_session_are_outside_the_namespace() {
        let line = parse("17 (sh) S 1 0 0 34816 -1 4194560 104\n").unwrap();
        assert_eq!(line.process, Some(Process { pid: Pid::from_raw(17).unwrap(), group: None, session: None }));
    }

    #[test]
    fn a_process_lives_as_long_as_any_of_its_threads() {
        let of = |threads| parse(&format!("18 (job) Z 5 16 15 0 -1 4227084 93 0 0 0 0 0 0 0 20 0 {threads} 0 7 0 0\n"));
        assert_eq!([1, 2].map(|threads| of(threads).unwrap().process.is_some()), [false, true]);
    }

    #[test]
    fn a_stopped_process_is_read_with_its_start() {
        let line = parse("18 (job) T 5 16 15 0 -1 4227084 93 0 0 0 0 0 0 0 20 0 1 0 7 0 0\n").unwrap();
        assert_eq!((line.is_stopped, line.started_ticks), (true, 7));
    }

    #[test]
    fn this_process_is_found_with_its_group() {
        let own = look_up(getpid()).unwrap();
        assert_eq!((own.pid, own.group), (getpid(), own_group()));
    }

    #[test]
    fn a_child_of_a_child_descends_from_this_process() {
        let mut shell = std::process::Command::new("sh").args(["-c", "sleep 60; true"]).spawn().unwrap();
        let below = Pid::from_child(&shell);
        let sleep = loop {
            if let [sleep] = descendants_of(below)[..] {
                break sleep;
            }
            std::thread::yield_now();
        };
        let all: Vec<Pid> = descendants_of(getpid()).iter().map(|process| process.pid).collect();
        rustix::process::kill_process(sleep.pid, rustix::process::Signal::KILL).unwrap();
        assert!(shell.wait().unwrap().success());
        assert!(all.contains(&below) && all.contains(&sleep.pid), "{all:?}");
        assert!(descendants_of(below).is_empty());
    }
}
