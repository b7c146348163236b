//! A program that a test starts: its output goes to a file, and it ends with the test.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::wait;

/// The threads of each node that a test starts. A node's own default depends on the machine, and is 1 on a small one,
/// where no test would then run the code that production runs.
pub fn node_threads() -> usize {
    std::env::var("TRINE_TEST_THREADS").map_or(2, |count| count.parse().expect("TRINE_TEST_THREADS is a number"))
}

/// A command for a program, without the variables that the developer's shell sets for a cluster of theirs or for its
/// terminal. All nodes below it get [`node_threads`].
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_remove("CLICOLOR_FORCE").env_remove("COLUMNS");
    for (variable, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TRINE_")) {
        command.env_remove(variable);
    }
    command.env("TRINE_THREADS", node_threads().to_string());
    command
}

/// The same for a program that a test sends signals to. A child ignores the signals that its parent ignores, as under
/// `nohup` or `&`, so `env` resets them before it becomes the program.
pub fn command_with_default_signals(program: impl AsRef<OsStr>) -> Command {
    let mut command = command("env");
    command.arg("--default-signal").arg(program);
    command
}

/// A command that may use `trine lock run`, in a process group of its own. The exit of a command under a lock can orphan
/// its group, and the kernel then continues all stopped members, such as the frozen nodes of another test.
pub fn command_in_own_group(program: impl AsRef<OsStr>) -> Command {
    let mut command = command(program);
    command.process_group(0);
    command
}

/// A running program. Dropping it kills the program and its children.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    exit_status: Option<ExitStatus>,
}

impl Process {
    /// Starts a program in `folder`. Everything it prints is appended to `folder/name.log`.
    pub fn start(
        program: impl AsRef<OsStr>,
        folder: &Path,
        name: &str,
        arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> Self {
        Self::spawn(command(program).args(arguments), folder, name)
    }

    /// The same for a command that has more than arguments.
    pub fn spawn(command: &mut Command, folder: &Path, name: &str) -> Self {
        let log = folder.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log).expect("a log file");
        let child = command
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a second descriptor"))
            .stderr(file)
            .spawn()
            .unwrap_or_else(|error| panic!("{name} does not start: {error}"));
        Self { child, log, exit_status: None }
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Everything that it has printed so far.
    pub fn printed(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends a signal, unless the program has ended. After `SIGSTOP` it waits until all threads have stopped: on a busy
    /// machine they go on answering for a while.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            kill_process(self.pid(), signal).expect("our own child takes a signal");
            if signal == Signal::STOP {
                let changes = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
                rustix::io::retry_on_intr(|| waitid(WaitId::Pid(self.pid()), changes)).expect("our own child");
            }
        }
    }

    /// Sends `SIGKILL` and waits until the program is gone.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        if self.exit_status.is_none() {
            self.exit_status = Some(self.child.wait().expect("our own child"));
        }
    }

    /// How it ended; None while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if self.exit_status.is_none() {
            self.exit_status = self.child.try_wait().expect("our own child");
        }
        self.exit_status
    }

    /// Waits for its end.
    pub fn exit_within(&mut self, within: Duration) -> ExitStatus {
        let what = format!("the end of the process that writes {}", self.log.display());
        wait::until_blocking(&what, within, || self.exit_status())
    }

    /// The ids of its children.
    pub fn children(&self) -> Vec<Pid> {
        let id = self.pid().as_raw_nonzero();
        let listed = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
        listed.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let program = program_of(self.pid());
        let children = self.children();
        // A stopped process takes SIGKILL too.
        self.kill();
        for child in children {
            // Nodes end with their parent by themselves; if one does not, nobody else would end it. The id may belong
            // to another program by now.
            if program.is_some() && program_of(child) == program {
                let _ = kill_process(child, Signal::KILL);
            }
        }
        if std::thread::panicking() {
            eprintln!("---- {}\n{}", self.log.display(), self.printed());
        }
    }
}

/// Whether a process exists and runs this program.
pub fn runs(pid: Pid, program: &Path) -> bool {
    program_of(pid).is_some_and(|running| running == program)
}

fn program_of(pid: Pid) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero())).ok()
}

/// Bytes of memory that a process has resident.
pub fn resident_bytes(pid: Pid) -> u64 {
    memory_of(pid, "VmRSS:")
}

/// The resident memory without the program's own pages, whose number depends on the page cache.
pub fn anonymous_bytes(pid: Pid) -> u64 {
    memory_of(pid, "RssAnon:")
}

/// The most that a process has had resident since it started.
pub fn peak_resident_bytes(pid: Pid) -> u64 {
    memory_of(pid, "VmHWM:")
}

fn memory_of(pid: Pid, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).expect("a running process");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("a resident size");
    let kibibytes: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number of kB");
    kibibytes * 1024
}
