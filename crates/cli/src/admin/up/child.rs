//! The process of one node: starts it, restarts it when it exits, and stops it.

use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use trine_platform::program;

use super::RESTART_MS;
use super::log::{LogFile, Terminal, pump};
use super::plan::Node;
use crate::admin::directory_lock::STOPPING_MAX;

/// A node that exited without being stopped.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) name: String,
    /// The cause, in words.
    pub(super) how: String,
    /// Whether the node exited by itself; false if it was killed.
    pub(super) by_itself: bool,
    pub(super) log: PathBuf,
}

/// A node that is kept running.
pub(super) struct Supervised {
    pub(super) node: Node,
    pub(super) restart: bool,
    pub(super) terminal: Terminal,
    pub(super) ended: mpsc::Sender<Ended>,
    pub(super) stop: CancellationToken,
    pub(super) kill: CancellationToken,
}

impl Supervised {
    /// Keeps the node running until `stop` is cancelled. Returns false if the node had to be killed or did not start.
    pub(super) async fn run(self) -> bool {
        let name = &self.node.name;
        loop {
            let (mut child, input, logging) = match self.start() {
                Ok(started) => started,
                Err(error) => {
                    self.terminal.print(&format!("trine: {name} does not start: {error}"));
                    self.report(format!("does not start: {error}"), true);
                    return false;
                }
            };
            let pid = child.id().unwrap_or_default();
            let status = tokio::select! {
                status = child.wait() => status,
                () = self.stop.cancelled() => {
                    let ended = self.shut_down(child).await;
                    last_lines(logging).await;
                    return ended;
                }
            };
            drop(input);
            last_lines(logging).await;
            if status.as_ref().is_ok_and(ExitStatus::success) {
                // A node exits by itself without an error only after it was removed from the cluster.
                self.terminal.print(&format!("trine: {name} (pid {pid}) has left the cluster"));
                self.report("has left the cluster".to_owned(), true);
                return true;
            }
            let how = status.as_ref().map_or_else(|error| format!("cannot be watched: {error}"), words);
            let then = if self.restart {
                format!("starting again in {} s", RESTART_MS / 1_000)
            } else {
                "not starting it again".to_owned()
            };
            self.terminal.print(&format!("trine: {name} (pid {pid}) {how}; {then}"));
            self.report(how, status.is_ok_and(|status| status.code().is_some()));
            if !self.restart {
                return true;
            }
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(RESTART_MS)) => {}
                () = self.stop.cancelled() => return true,
            }
        }
    }

    /// Reports the node's exit while the cluster starts. The channel is not read later, so it may be full.
    fn report(&self, how: String, by_itself: bool) {
        let ended = Ended { name: self.node.name.clone(), how, by_itself, log: self.node.log() };
        drop(self.ended.try_send(ended));
    }

    fn start(&self) -> std::io::Result<(Child, Option<ChildStdin>, Option<JoinHandle<()>>)> {
        let log = LogFile::open(&self.node.log())?.in_thread(&self.node.name, &self.terminal)?;
        let mut command = Command::new(program()?);
        // Other users can read arguments, but not the environment. Inherited values must not count.
        command.env_remove("TRINE_MAIN_MEMORY").env_remove("TRINE_MAIN_MEMORY_FILE");
        // If the nodes inherited these, they would all try to listen on the same address.
        command.env_remove("TRINE_LISTEN_METRICS").env_remove("TRINE_LISTEN_SQS");
        // Not a flag: the program may have been replaced by an older one, which would refuse that.
        command.envs(self.node.sqs.map(|address| ("TRINE_LISTEN_SQS", address.to_string())));
        command.env_remove("TRINE_CONFIG").envs(self.node.log_from.iter().map(|path| ("TRINE_LOG_FROM", path)));
        command.envs(self.node.cache_mb_from.iter().map(|path| ("TRINE_CACHE_MB_FROM", path)));
        for variable in ["TRINE_TLS_DIR", "TRINE_TLS_PEER", "TRINE_TLS_CLIENT", "TRINE_TLS_HTTP"] {
            command.env_remove(variable);
        }
        if let Some(url) = &self.node.main_memory {
            command.env("TRINE_MAIN_MEMORY", url.reveal());
        }
        let mut child = command
            .args(&self.node.arguments)
            // The node exits when this pipe closes, which also happens if the parent is killed.
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            // Ctrl-C signals the whole process group of the terminal. In a group of its own, the node gets only the
            // parent's signal.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let input = child.stdin.take();
        let logging = child.stderr.take().map(|stream| {
            tokio::spawn(pump(self.node.name.clone(), stream, log, self.terminal.clone(), self.stop.clone()))
        });
        Ok((child, input, logging))
    }

    /// Signals the node to drain and exit, and kills it if it does not. Returns whether it exited unkilled.
    async fn shut_down(&self, mut child: Child) -> bool {
        // The child has not been reaped yet, so its process id cannot belong to another process.
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(Err(error)) = pid.map(|pid| kill_process(pid, Signal::TERM)) {
            self.terminal.print(&format!("trine: cannot tell {} to stop: {error}", self.node.name));
        }
        let ended = tokio::select! {
            status = child.wait() => status.is_ok(),
            () = tokio::time::sleep(STOPPING_MAX) => false,
            () = self.kill.cancelled() => false,
        };
        if !ended {
            self.terminal.print(&format!("trine: killing {}", self.node.name));
            drop(child.kill().await);
        }
        ended
    }
}

/// Waits until the log has the last lines of a node that has exited: they give the reason.
async fn last_lines(logging: Option<JoinHandle<()>>) {
    if let Some(logging) = logging {
        drop(logging.await);
    }
}

fn words(status: &ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exited with code {code}"),
        None => format!("ended by {status}"),
    }
}
