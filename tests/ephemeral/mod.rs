//! `trine up --ephemeral`, as the tests of an application use it.

mod clock;
mod life;
mod topics;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use trine_testkit::process::{Process, command_with_default_signals};
use trine_testkit::{http, wait};

use crate::TRINE;

struct Node {
    process: Process,
    /// The line that it has printed.
    line: Value,
    /// Its working directory, and its `TMPDIR` unless the test gives another.
    folder: TempDir,
}

fn up() -> Command {
    let mut command = command_with_default_signals(TRINE);
    command.args(["up", "--ephemeral"]);
    command
}

impl Node {
    fn start() -> Self {
        Self::of(&mut up(), None)
    }

    fn of(command: &mut Command, temporary: Option<&Path>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let process = Process::spawn(command.env("TMPDIR", temporary.unwrap_or(folder.path())), folder.path(), "node");
        let line = wait::until_blocking("the line", wait::PATIENCE, || {
            process.printed().lines().find_map(|line| serde_json::from_str(line).ok())
        });
        Self { process, line, folder }
    }

    fn address(&self, name: &str) -> SocketAddr {
        self.line[name].as_str().unwrap().trim_start_matches("http://").parse().unwrap()
    }

    fn data_dir(&self) -> PathBuf {
        self.line["data_dir"].as_str().unwrap().into()
    }

    fn ask(&self, route: &str, body: Value) -> http::Answer {
        http::post(self.address("http"), &format!("/v1/{route}"), &body).unwrap()
    }

    #[track_caller]
    fn ok(&self, route: &str, body: Value) -> Value {
        let answer = self.ask(route, body);
        assert_eq!(answer.status, 200, "{route}: {}", answer.text());
        answer.json()
    }

    fn send(&self, queue: &str, delay_ms: u64) {
        self.ok("queue/send", json!({ "queue": queue, "body": { "text": "a" }, "delay_ms": delay_ms }));
    }
}
