//! A `redis-server` that writes every change to disk before it answers, on a socket in a folder of its own.

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::process::Process;
use crate::wait;

/// The server, which may be down; its data outlives a restart.
#[derive(Debug)]
pub struct Redis {
    process: Option<Process>,
    folder: TempDir,
}

impl Redis {
    /// A server that is not started yet.
    pub fn stopped() -> Self {
        Self { process: None, folder: tempfile::tempdir().expect("a folder") }
    }

    /// The value for `trine --main-memory`.
    pub fn url(&self) -> String {
        format!("redis+unix://{}", self.socket().display())
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("redis.sock")
    }

    /// Starts it and waits for its first answer.
    pub fn start(&mut self) {
        let durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];
        let socket = self.socket().display().to_string();
        let arguments = ["--port", "0", "--unixsocket", &socket].into_iter().chain(durable);
        self.process = Some(Process::start("redis-server", self.folder.path(), "redis", arguments));
        wait::until_blocking("an answer of Redis", wait::PATIENCE, || (self.cli(&["PING"]) == "PONG").then_some(()));
    }

    /// Sends it `SIGKILL`.
    pub fn kill(&mut self) {
        self.process.take().expect("it runs").kill();
    }

    /// Runs `redis-cli` with these words and returns what it prints.
    pub fn cli(&self, words: &[&str]) -> String {
        let output = Command::new("redis-cli").arg("-s").arg(self.socket()).args(words).output().expect("redis-cli");
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }
}
