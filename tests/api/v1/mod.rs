//! The complete API on real nodes. Every answer is compared with its schema.

mod cache;
mod children;
mod cluster;
mod events;
mod figures;
mod gone;
mod input;
mod job_history;
mod jobs;
mod locks;
mod losses;
mod profiles;
mod queues;
mod search;
mod steps;
mod stream;
mod topics;
mod verbs;
mod workers;

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use trine_testkit::http::{self, Answer};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use super::http::documented::compare;

/// Shorter than the waits and leases of the tests, so that none passes because one has ended.
const SOON: Duration = Duration::from_secs(20);

/// Nodes that take turns to answer.
struct Api {
    // Dropped first: the nodes end before their folder is removed.
    up: Process,
    sandbox: Sandbox,
    nodes: usize,
    turn: Cell<usize>,
    description: Value,
}

/// A request whose answer has not been read.
struct Begun(String, TcpStream);

impl Api {
    fn start(nodes: usize) -> Self {
        Self::with_access(nodes, None)
    }

    fn with_access(nodes: usize, file: Option<&str>) -> Self {
        let sandbox = Sandbox::new(env!("CARGO_BIN_EXE_trine"));
        let (count, path) = (nodes.to_string(), sandbox.folder().join("access.toml"));
        let mut arguments = vec!["--nodes", &count];
        if let Some(file) = file {
            std::fs::write(&path, file).unwrap();
            arguments.extend(["--access", path.to_str().unwrap()]);
        }
        let up = sandbox.up(&arguments);
        wait::until_blocking("the nodes", 3 * SOON, || (1..=nodes).all(|node| sandbox.is_ready(node)).then_some(()));
        let description = http::get(sandbox.address(QUEUE_HTTP, 1), "/openapi.json").unwrap().json();
        Self { up, sandbox, nodes, turn: Cell::new(0), description }
    }

    fn begin(&self, route: &str, headers: &str, body: &dyn ToString) -> Begun {
        let node = self.turn.replace(self.turn.get() + 1) % self.nodes + 1;
        let mut stream = TcpStream::connect(self.sandbox.address(QUEUE_HTTP, node)).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        let body = body.to_string();
        let head = format!("host: localhost\r\nconnection: close\r\ncontent-length: {}\r\n{headers}", body.len());
        stream.write_all(format!("POST /v1/{route} HTTP/1.1\r\n{head}\r\n{body}").as_bytes()).unwrap();
        Begun(format!("/v1/{}", route.split('?').next().unwrap()), stream)
    }

    fn finish(&self, Begun(path, mut stream): Begun) -> Answer {
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).unwrap();
        let answer = Answer::parse(&bytes);
        compare(&self.description, &self.description["paths"][&path]["post"], &answer, &path);
        answer
    }

    fn ask(&self, route: &str, body: &dyn ToString) -> Answer {
        self.finish(self.begin(route, "", body))
    }

    #[track_caller]
    fn ok(&self, route: &str, body: Value) -> Value {
        let answer = self.ask(route, &body);
        assert_eq!(answer.status, 200, "{route} {body}: {}", answer.text());
        answer.json()
    }

    #[track_caller]
    fn refused(&self, route: &str, body: Value, code: &str) {
        let answer = self.ask(route, &body);
        assert_eq!((answer.status, &answer.json()["code"]), (409, &json!(code)), "{route} {body}: {}", answer.text());
    }

    fn until(&self, route: &str, body: Value, member: &str, want: Value) {
        let what = format!("{member} = {want} of {route} {body}");
        wait::until_blocking(&what, SOON, || (self.ok(route, body.clone())[member] == want).then_some(()));
    }

    #[track_caller]
    fn send(&self, queue: &str, text: &str, more: Value) -> Value {
        self.ok("queue/send", with(&json!({ "queue": queue, "body": { "text": text } }), more))
    }

    #[track_caller]
    fn receive(&self, queue: &str) -> Value {
        self.ok("queue/receive", json!({ "queue": queue, "count_max": 256 }))["messages"].take()
    }

    fn show(&self, queue: &str) -> Value {
        self.ok("queue/show", json!({ "queue": queue }))
    }

    fn value(&self, key: &str) -> Value {
        self.ok("cache/get", json!({ "key": key }))["entry"]["value"]["text"].clone()
    }
}

/// An object with more members.
fn with(object: &Value, more: Value) -> Value {
    let mut all = object.as_object().unwrap().clone();
    all.extend(more.as_object().unwrap().clone());
    all.into()
}

/// Each list item's value at this pointer.
fn each(list: &Value, pointer: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item.pointer(pointer).cloned().unwrap_or_default()).collect()
}
