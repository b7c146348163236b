//! The front of `trine lock run` and `trine lock elect`: the process that stands for the command in the shell.
//!
//! ```text
//!   shell ── trine (this) ── keeper, which has the lock (`keeper`) ── the command
//!            └───────────── one process group with the command ─────────────┘
//! ```
//!
//! The keeper is a process of its own, because the lock has to be renewed while the job is stopped with Ctrl-Z, and the
//! command has to be terminated if this process is killed. The front relays each event to the other side:
//!
//! | event | then |
//! | --- | --- |
//! | the terminal sends a signal (Ctrl-C, Ctrl-Z) | nothing: the command is in the foreground group and gets it too |
//! | the same, but the command has left that group | the signal goes to the keeper, and on to the command |
//! | a process sends a signal | the signal goes to the keeper, and on to the command |
//! | the command stops | this process stops, so that the shell shows the job as stopped |
//! | the shell continues the job | the command continues |
//! | the command exits | this process exits with the same exit code |

use std::fs::File;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};

use rustix::process::{Pid, Signal, getpid, kill_process};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use trine_platform::family;
use trine_platform::program;

use super::keeper;
use crate::terminal::signals::{Received, Sender, Senders, end_by};
use crate::terminal::{Exit, Failure, print_error};

/// Starts the keeper with the arguments of this process, and exits as the keeper does.
pub(crate) fn run() -> Result<Exit, Failure> {
    if !family::IS_SUPPORTED {
        return Err(Failure::failed(
            "a command under a lock needs Linux: this system cannot end all its processes when the lock is lost. \
             Use `trine lock acquire`, a client library, or a container",
        ));
    }
    let failed = |error: std::io::Error| Failure::failed(format!("cannot start a process: {error}"));
    // All other signals have their usual effect; if one kills the front, the keeper terminates the command.
    let mut signals = Senders::listen(&keeper::SIGNALS).map_err(failed)?;
    // If the keeper is killed, this process adopts its orphans and can kill them.
    let _ = family::adopt_orphans();
    let keeper = Command::new(program().map_err(failed)?)
        .arg0("trine: keeper of")
        .args(std::env::args_os().skip(1))
        .env(keeper::FRONT_VARIABLE, getpid().to_string())
        .spawn()
        .map_err(failed)?;
    let mut front = Front { pid: Pid::from_child(&keeper), keeper, interrupted: false, has_seen_command: false };
    loop {
        if let Some(status) = front.keeper.try_wait().map_err(failed)? {
            front.end_like(status);
        }
        if let Some(received) = signals.next() {
            front.handle(received);
        }
    }
}

/// Kills the command's descendants, as the keeper would have, and returns when they are gone.
fn kill_all() {
    let Some(own) = family::look_up(getpid()) else { return };
    loop {
        let mut left = family::descendants_of(getpid());
        left.retain(|process| process.session == own.session && kill_process(process.pid, Signal::KILL).is_ok());
        if left.is_empty() {
            return;
        }
        std::thread::yield_now();
    }
}

struct Front {
    keeper: Child,
    pid: Pid,
    /// Whether the user pressed Ctrl-C.
    interrupted: bool,
    /// `/proc` may hide a command that runs as another user.
    has_seen_command: bool,
}

impl Front {
    fn handle(&mut self, Received { signal, sender }: Received) {
        // Until it has the lock, the keeper is in the front's process group.
        let waits = family::look_up(self.pid).is_some_and(|keeper| keeper.group == family::own_group());
        self.interrupted |= (signal, sender) == (Signal::INT, Sender::Kernel);
        let is_from_keeper = sender == Sender::Process(self.pid);
        match (signal, sender) {
            (Signal::CHILD, _) => {}
            (Signal::TSTP, _) if self.is_command_stopped(is_from_keeper) => self.stop(),
            (Signal::TSTP, _) if is_from_keeper => {}
            (Signal::TSTP, _) if waits => {
                self.send(Signal::TSTP);
                self.stop();
            }
            (Signal::CONT, _) | (_, Sender::Process(_) | Sender::Outside) => self.send(signal),
            (_, Sender::Kernel) if waits || self.is_heard() => {}
            (_, Sender::Kernel) => self.send(signal),
        }
    }

    /// The keeper reports a stop by SIGTSTP. The kernel drops that if the terminal's SIGTSTP is still pending, and a
    /// report can also be out of date. So the state of the command decides, whoever has sent the signal.
    fn is_command_stopped(&mut self, is_reported: bool) -> bool {
        // The keeper's other children are orphans that descend from the command.
        let is_stopped = family::is_oldest_child_stopped(self.pid);
        self.has_seen_command |= is_stopped.is_some();
        is_stopped.unwrap_or(is_reported && !self.has_seen_command)
    }

    /// Whether the command gets the terminal's signals to the front's process group. `timeout`, for example, makes a
    /// group of its own.
    fn is_heard(&self) -> bool {
        let own = family::own_group();
        family::descendants_of(self.pid).iter().any(|process| process.group == own)
    }

    fn send(&self, signal: Signal) {
        // The keeper has not been reaped yet, so its process id cannot belong to another process.
        let _ = kill_process(self.pid, signal);
    }

    /// Stops this process until the shell continues it.
    fn stop(&self) {
        // A shell under the lock gives the terminal to groups of its own. When the job continues, the terminal belongs
        // to the front's group, and that shell needs it back.
        let own = family::own_group();
        let terminal = File::open("/dev/tty").ok();
        let before = terminal.as_ref().and_then(|terminal| tcgetpgrp(terminal).ok()).filter(|group| {
            Some(*group) != own && family::descendants_of(self.pid).iter().any(|process| process.group == Some(*group))
        });
        let _ = kill_process(getpid(), Signal::STOP);
        if let (Some(terminal), Some(before)) = (terminal, before) {
            // In the background this call would stop the front again.
            if tcgetpgrp(&terminal).is_ok_and(|group| Some(group) == own) {
                let _ = tcsetpgrp(&terminal, before);
            }
        }
    }

    fn end_like(&self, status: ExitStatus) -> ! {
        let code = match (status.code(), status.signal()) {
            (Some(code), _) => code,
            // The keeper was still waiting for the lock.
            (None, Some(signal))
                if [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(Signal::as_raw).contains(&signal) =>
            {
                end_by(signal);
                128 + signal
            }
            (None, signal) => {
                kill_all();
                print_error("the process that renewed the lock was killed; the command was ended");
                128 + signal.unwrap_or(0)
            }
        };
        // A shell aborts its script after Ctrl-C only if the signal has terminated the front, too.
        if self.interrupted && code == 128 + Signal::INT.as_raw() {
            end_by(Signal::INT.as_raw());
        }
        std::process::exit(code)
    }
}
