//! The keeper: the process that holds the lock while a command runs, and supervises the command.
//!
//! ```text
//!   granted ──▶ the command runs ──▶ it exits ──▶ kill its descendants, release the lock, exit with its code
//!                  │
//!                  │ a renewal is refused, the lease expires within the notice, or the front (see `front`) is gone
//!                  ▼
//!               SIGTERM to the command and its descendants ──▶ it still runs when the notice is over ──▶ SIGKILL
//! ```
//!
//! # Invariants
//! - The lock is released only after the command has exited.
//! - The command has the process group of the front, and with it the terminal. The keeper leaves that group when the
//!   command starts, so that a signal for the whole group does not reach it.
//!
//! # Caveats
//! - If the whole machine sleeps, nothing terminates the command in time. When the command continues, another client
//!   may hold the lock. Only a resource that checks the fencing token notices.
//! - A process that starts a session of its own (a daemon) is not terminated with the command, and neither is one that
//!   runs as another user.
//! - If the front and the keeper are killed at the same moment, the command is killed, but its descendants survive.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, getpid, getppid, kill_process, setpgid, wait};
use rustix::termios::{LocalModes, tcgetattr};
use tokio::sync::mpsc;
use tokio::time::{sleep_until, timeout, timeout_at};
use trine_platform::program;
use trine_platform::{Process, family};
use trine_protocol::client::lock::Guard;

use crate::terminal::signals::{Received, Sender, Senders};
use crate::terminal::{Exit, Failure, print_error};

/// The variable that has the process id of the front.
pub(crate) const FRONT_VARIABLE: &str = "TRINE_LOCK_FRONT";
/// The variables that give the command the names of its lock and of the holder.
pub(crate) const LOCK_VARIABLE: &str = "TRINE_LOCK";
pub(crate) const HOLDER_VARIABLE: &str = "TRINE_LOCK_HOLDER";
/// How long before the lease expires the command is killed: enough time for the kill.
const KILL_BEFORE: Duration = Duration::from_millis(100);
/// Pause before processes that were killed are counted again.
const KILL_AGAIN: Duration = Duration::from_millis(10);
/// The signals that the front passes on, and SIGCHLD.
pub(crate) const SIGNALS: [Signal; 9] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::TSTP,
    Signal::CONT,
    Signal::CHILD,
];
/// The exit codes of a shell for a command that does not exist, and for one that cannot be run.
const NOT_FOUND: i32 = 127;
const NOT_RUNNABLE: i32 = 126;

/// This process, if a front has started it to hold the lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keeper {
    front: Pid,
}

impl Keeper {
    /// None if a person or a script started this process.
    ///
    /// # Errors
    /// If the front is gone already.
    pub(crate) fn of_this_process() -> Result<Option<Self>, Failure> {
        let Some(front) = std::env::var_os(FRONT_VARIABLE) else { return Ok(None) };
        let front = front.to_str().and_then(|front| Pid::from_raw(front.parse().ok()?));
        // While this process waits for the lock, the signal terminates it, and with it the wait.
        let _ = family::signal_at_death_of_parent(Signal::TERM);
        match front {
            Some(front) if getppid() == Some(front) => Ok(Some(Self { front })),
            _ => Err(Failure::failed(format!("{FRONT_VARIABLE} is set, but not to the parent process"))),
        }
    }

    /// Runs a command while the guard holds the lock.
    ///
    /// # Errors
    /// If the lock is lost, after the command was terminated.
    pub(crate) async fn run(
        self,
        guard: Guard,
        lock: &str,
        holder: &str,
        command: &[OsString],
        notice: Duration,
    ) -> Result<Exit, Failure> {
        let mut running = match Running::start(self.front, lock, holder, guard.token(), command) {
            Ok(running) => running,
            Err(error) => {
                drop(guard.release().await);
                return Err(Failure::failed(format!("cannot start a process: {error}")));
            }
        };
        let name = command.first().map(|program| program.to_string_lossy()).unwrap_or_default();
        let lost = tokio::select! {
            end = running.end() => {
                match end {
                    // The command's descendants must not continue without the lock.
                    End::Code(_) => running.kill(in_own_session()).await,
                    End::FrontIsGone => running.terminate(end_of_notice(&guard, notice)).await,
                }
                drop(guard.release().await);
                std::process::exit(if let End::Code(code) = end { code } else { Exit::Failed as i32 })
            }
            lost = guard.lost_within(notice) => lost,
        };
        // A write to standard error may block for ever, and the command has to be terminated meanwhile.
        let line = format!("{lost}; ending '{name}'");
        let printing = may_write_in_background().then(|| std::thread::Builder::new().spawn(move || print_error(&line)));
        running.terminate(end_of_notice(&guard, notice)).await;
        // A release by force shows only at the next renewal, when another client may have the lock already.
        let when = if guard.check().is_ok() { " before that" } else { ", but may have run without it" };
        // The lease may have a moment left, and another client may be waiting for the lock.
        drop(timeout_at(guard.deadline(), guard.release()).await);
        if let Some(Ok(printing)) = printing {
            drop(printing.join());
        }
        // Back in the group of the front, this process may write to the terminal.
        let _ = setpgid(None, running.group);
        Err(Failure::refused(format!("lock '{lock}' was lost; the command was ended{when}")))
    }
}

/// Completes when the command has to be killed: after the notice, or just before the lease expires if that is earlier.
async fn end_of_notice(guard: &Guard, notice: Duration) {
    let last_moment = guard.deadline().checked_sub(KILL_BEFORE).unwrap_or_else(|| guard.deadline());
    drop(timeout(notice, sleep_until(last_moment)).await);
}

/// Whether a background process may write to this terminal. With `stty tostop` the kernel stops such a writer.
fn may_write_in_background() -> bool {
    tcgetattr(std::io::stderr()).map_or(true, |terminal| !terminal.local_modes.contains(LocalModes::TOSTOP))
}

/// Why a command under a lock no longer runs.
#[derive(Clone, Copy, Debug)]
enum End {
    /// The command exited, and a shell would show this exit code.
    Code(i32),
    FrontIsGone,
}

/// A running command.
struct Running {
    front: Pid,
    /// The process group of the front, in which the command starts, as in [`Process::group`].
    group: Option<Pid>,
    command: Pid,
    stopped: bool,
    signals: mpsc::Receiver<Received>,
}

impl Running {
    fn start(front: Pid, lock: &str, holder: &str, token: u64, command: &[OsString]) -> std::io::Result<Self> {
        let signals = Senders::listen(&SIGNALS)?.into_channel()?;
        // Orphans become children of this process, so that it can find and kill them.
        family::adopt_orphans()?;
        let group = family::own_group();
        let command = Command::new(program()?)
            .args(["lock", "launch", &getpid().to_string(), "--"])
            .args(command)
            .env_remove(FRONT_VARIABLE)
            .env(LOCK_VARIABLE, lock)
            .env(HOLDER_VARIABLE, holder)
            .env("TRINE_FENCING_TOKEN", token.to_string())
            .spawn()?;
        let command = Pid::from_child(&command);
        // This fails only if this process leads a session, and then no terminal sends it signals for the group.
        let _ = setpgid(None, None);
        Ok(Self { front, group, command, stopped: false, signals })
    }

    /// Relays signals and stops until the command has exited or the front is gone. May be cancelled at any time.
    async fn end(&mut self) -> End {
        loop {
            if getppid() != Some(self.front) {
                return End::FrontIsGone;
            }
            if let Some(code) = self.reap() {
                return End::Code(code);
            }
            // Other senders are ignored: a service manager signals each process of a service, the command too.
            match self.signals.recv().await {
                Some(Received { signal, sender }) if sender == Sender::Process(self.front) => self.pass_on(signal),
                _ => {}
            }
        }
    }

    /// Records every child that exited, stopped or continued. Returns the exit code of the command if it has exited.
    fn reap(&mut self) -> Option<i32> {
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED;
        let mut code = None;
        while let Ok(Some((child, status))) = wait(options) {
            if child != self.command {
                continue;
            }
            if status.stopped() || status.continued() {
                self.stopped = status.stopped();
                let signal = if self.stopped { Signal::TSTP } else { Signal::CONT };
                let _ = kill_process(self.front, signal);
            }
            code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal)).or(code);
        }
        code
    }

    /// Sends SIGUSR1 and SIGUSR2 to the command alone. Other signals also go to the descendants that are in the process
    /// group of the front or of the command.
    fn pass_on(&self, signal: Signal) {
        if signal == Signal::CONT && !self.stopped {
            return;
        }
        let to_one = [Signal::USR1, Signal::USR2].contains(&signal);
        let own = family::look_up(self.command).map(|command| command.group);
        self.signal(signal, |process, front| {
            process.pid == self.command || !to_one && (process.group == front || Some(process.group) == own)
        });
    }

    /// Sends a signal to those descendants for which `whom` is true, given the process and the group of the front.
    /// Returns whether any process got the signal.
    fn signal(&self, signal: Signal, whom: impl Fn(&Process, Option<Pid>) -> bool) -> bool {
        let chosen = family::descendants_of(getpid()).into_iter().filter(|process| whom(process, self.group));
        chosen.filter(|process| kill_process(process.pid, signal).is_ok()).count() > 0
    }

    /// Sends SIGTERM to the command and its descendants, and kills the survivors when `limit` completes.
    async fn terminate(&mut self, limit: impl Future<Output = ()>) {
        let ours = in_own_session();
        self.signal(Signal::TERM, ours);
        // A stopped process handles SIGTERM only when it continues.
        self.signal(Signal::CONT, ours);
        let gone = async {
            while family::descendants_of(getpid()).iter().any(|process| ours(process, self.group)) {
                // SIGCHLD reports that a child has exited.
                self.signals.recv().await;
                let _ = wait(WaitOptions::NOHANG);
            }
        };
        tokio::select! {
            () = gone => return reap_all(),
            () = limit => {}
        }
        self.kill(ours).await;
    }

    /// Kills those descendants for which `whom` is true, and returns when they are gone. Those of another user stay.
    async fn kill(&mut self, whom: impl Fn(&Process, Option<Pid>) -> bool) {
        while self.signal(Signal::KILL, &whom) {
            drop(timeout(KILL_AGAIN, self.signals.recv()).await);
        }
        reap_all();
    }
}

/// Chooses the processes that are terminated with the command: all but daemons. The process group would miss some,
/// because `timeout` and shells with job control make groups of their own.
fn in_own_session() -> impl Fn(&Process, Option<Pid>) -> bool + Copy {
    let session = family::look_up(getpid()).map(|own| own.session);
    move |process: &Process, _: Option<Pid>| Some(process.session) == session
}

/// Reaps every child that has exited. Until then, `kill -0` takes a zombie for a living process.
fn reap_all() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

/// Replaces this process with a command, which the kernel kills when the keeper exits. Returns only on failure.
pub(crate) fn launch(keeper: i32, command: &[OsString]) -> Result<Exit, Failure> {
    let _ = family::signal_at_death_of_parent(Signal::KILL);
    // If the keeper died before the call above, the signal never comes.
    if getppid() != Pid::from_raw(keeper) {
        return Err(Failure::failed("the process that has the lock is gone"));
    }
    let Some((program, arguments)) = command.split_first() else {
        return Err(Failure::usage("no command is named"));
    };
    let error = Command::new(program).args(arguments).exec();
    print_error(&format!("cannot run '{}': {error}", program.to_string_lossy()));
    let missing = error.kind() == std::io::ErrorKind::NotFound;
    std::process::exit(if missing { NOT_FOUND } else { NOT_RUNNABLE })
}
