//! Signals, as shells expect their tools to treat them.
//!
//! A parent can make a program ignore a signal: `nohup` does so with SIGHUP, and a script with SIGINT and SIGQUIT for
//! its background jobs. Setting a handler would undo this, so [`is_ignored`] comes first.
//!
//! `Senders` reports the sender of a signal. The terminal signals every process of its foreground group, so its
//! signals need no forwarding.

use std::io;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use rustix::process::{Pid, Signal, getpid};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::emulate_default_handler;
use signal_hook::low_level::siginfo::Cause;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::sync::mpsc;
use trine_platform::is_ignored;
use trine_telemetry::log_lines;

use super::{Failure, print_error};

/// After a signal, the time that work gets to end by itself.
const GRACE: Duration = Duration::from_millis(100);

/// Handles a signal from now on.
pub fn listen(kind: SignalKind) -> Result<unix::Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed(format!("cannot wait for signals: {error}")))
}

/// The signals that ask a process to stop: SIGINT, SIGTERM, and SIGHUP unless this process was started to ignore it.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: Option<unix::Signal>,
}

impl StopSignals {
    /// Handles the signals from now on.
    pub fn new() -> Result<Self, Failure> {
        let hangup = if is_ignored(Signal::HUP) { None } else { Some(listen(SignalKind::hangup())?) };
        Ok(Self { hangup, ..Self::without_hangup()? })
    }

    /// The same without SIGHUP.
    pub fn without_hangup() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: None,
        })
    }

    /// Waits for one of the signals.
    pub async fn recv(&mut self) {
        let Self { interrupt, terminate, hangup } = self;
        let hangup = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup => {}
        }
    }
}

/// Holds back the signals that end a process, so that a command can put its work in order first.
#[derive(Debug)]
pub(crate) struct Interruption {
    listeners: Vec<(Signal, unix::Signal)>,
    received: Option<Signal>,
}

impl Interruption {
    /// Handles SIGINT, SIGTERM and SIGHUP from now on, except those that this process was started to ignore.
    pub(crate) fn listen() -> Result<Self, Failure> {
        let heard = [Signal::INT, Signal::TERM, Signal::HUP].into_iter().filter(|signal| !is_ignored(*signal));
        let listeners = heard.map(|signal| Ok((signal, listen(SignalKind::from_raw(signal.as_raw()))?)));
        Ok(Self { listeners: listeners.collect::<Result<_, Failure>>()?, received: None })
    }

    /// Waits for a signal, unless one has come already.
    pub(crate) async fn wait(&mut self) -> Failure {
        std::future::poll_fn(|context| {
            for (signal, listener) in &mut self.listeners {
                if listener.poll_recv(context).is_ready() {
                    self.received.get_or_insert(*signal);
                }
            }
            self.received.map_or(Poll::Pending, |_| Poll::Ready(Failure::failed("stopped by a signal")))
        })
        .await
    }

    /// Fails if a signal has come.
    pub(crate) fn check(&mut self) -> Result<(), Failure> {
        self.wait().now_or_never().map_or(Ok(()), Err)
    }

    /// Runs work until a signal comes.
    pub(crate) async fn unless<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            interrupted = self.wait() => Err(interrupted),
            done = work => Ok(done),
        }
    }

    /// Runs work until shortly after a signal.
    pub(crate) async fn with_grace<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let mut work = std::pin::pin!(work);
        match self.unless(&mut work).await {
            Err(interrupted) => tokio::time::timeout(GRACE, work).await.map_err(|_| interrupted),
            done => done,
        }
    }

    /// If a signal has come, prints the failure and lets that signal end the process, which tells a shell to stop its
    /// script too. Otherwise returns the failure.
    pub(crate) fn pass_on(&self, failure: Failure) -> Failure {
        if let Some(signal) = self.received.filter(|_| getpid() != Pid::INIT) {
            print_error(&failure.line);
            log_lines::flush();
            end_by(signal.as_raw());
        }
        failure
    }
}

/// Terminates this process by the signal. The first process of a container is immune, and continues.
pub(crate) fn end_by(signal: i32) {
    if getpid() != Pid::INIT {
        drop(emulate_default_handler(signal));
    }
}

/// The sender of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// The kernel, as for Ctrl-C and Ctrl-Z.
    Kernel,
    Process(Pid),
    /// A process that has no id here, because this container cannot see it: `docker stop`, for example.
    Outside,
}

impl Sender {
    fn of(cause: Cause, pid: Option<i32>) -> Self {
        match (cause, pid.and_then(Pid::from_raw)) {
            (Cause::Sent(_), Some(pid)) => Self::Process(pid),
            (Cause::Sent(_), None) => Self::Outside,
            _ => Self::Kernel,
        }
    }
}

/// A received signal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    pub(crate) sender: Sender,
}

/// The signals that this process gets, with their senders.
#[derive(Debug)]
pub(crate) struct Senders(SignalsInfo<WithOrigin>);

impl Senders {
    /// Handles these signals from now on, except those that this process was started to ignore. SIGCHLD is always
    /// handled: without it, the exit of a child goes unnoticed.
    pub(crate) fn listen(signals: &[Signal]) -> io::Result<Self> {
        let heard = signals.iter().filter(|signal| **signal == Signal::CHILD || !is_ignored(**signal));
        SignalsInfo::new(heard.map(|signal| signal.as_raw())).map(Self)
    }

    /// The next signal. Blocks the thread.
    pub(crate) fn next(&mut self) -> Option<Received> {
        self.0.forever().find_map(|origin| {
            let sender = Sender::of(origin.cause, origin.process.map(|process| process.pid));
            Some(Received { signal: Signal::from_named_raw(origin.signal)?, sender })
        })
    }

    /// Hands the signals to a task.
    pub(crate) fn into_channel(mut self) -> io::Result<mpsc::Receiver<Received>> {
        let (sender, receiver) = mpsc::channel(16);
        let pass_on = move || {
            while let Some(signal) = self.next() {
                if sender.blocking_send(signal).is_err() {
                    return;
                }
            }
        };
        std::thread::Builder::new().name("signals".into()).spawn(pass_on)?;
        Ok(receiver)
    }
}

#[cfg(test)]
mod tests {
    use signal_hook::low_level::siginfo::Sent;

    use super::*;

    #[test]
    fn a_process_outside_of_the_container_is_no_terminal() {
        let killed = Cause::Sent(Sent::User);
        assert_eq!(Sender::of(killed, Some(7)), Sender::Process(Pid::from_raw(7).unwrap()));
        assert_eq!(Sender::of(killed, Some(0)), Sender::Outside);
        assert_eq!(Sender::of(Cause::Kernel, None), Sender::Kernel);
    }
}
