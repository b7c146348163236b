//! The stream of a job, as pages and as server-sent events.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use trine_testkit::ports::QUEUE_HTTP;

use super::{Api, SOON, each, with};

/// A reader of server-sent events.
struct Source {
    socket: BufReader<TcpStream>,
    head: String,
    /// What has arrived and was not returned yet.
    text: String,
}

impl Source {
    fn open(api: &Api, query: &str, headers: &str) -> Self {
        let mut socket = TcpStream::connect(api.sandbox.address(QUEUE_HTTP, 1)).unwrap();
        socket.set_read_timeout(Some(2 * SOON)).unwrap();
        write!(socket, "GET /v1/queue/events?{query} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n").unwrap();
        let (mut socket, mut head) = (BufReader::new(socket), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(socket.read_line(&mut head).unwrap(), 0, "{head}");
        }
        Self { socket, head, text: String::new() }
    }

    fn status(&self) -> &str {
        self.head.split(' ').nth(1).unwrap()
    }

    /// The lines of the next event; None at a clean end of the response.
    fn next(&mut self) -> Option<String> {
        loop {
            while let Some(end) = self.text.find("\n\n") {
                let block: String = self.text.drain(..end + 2).collect();
                if block.contains("\ndata: ") {
                    return Some(block.trim_end().to_owned());
                }
            }
            let mut line = String::new();
            self.socket.read_line(&mut line).unwrap();
            let length = usize::from_str_radix(line.trim(), 16).expect("the length of a chunk");
            let mut chunk = vec![0; length + 2];
            self.socket.read_exact(&mut chunk).unwrap();
            if length == 0 {
                return None;
            }
            self.text += std::str::from_utf8(&chunk[..length]).unwrap();
        }
    }

    fn rest(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.next()).collect()
    }
}

fn take(api: &Api, queue: &str) -> Value {
    let received = api.ok("queue/receive", json!({ "queue": queue, "wait_ms": 15_000, "visibility_ms": 600_000 }));
    json!({ "queue": queue, "receipt": received["messages"][0]["receipt"] })
}

fn emit(api: &Api, delivery: &Value, step: &str, value: &str) {
    api.ok("queue/emit", with(delivery, json!({ "events": [{ "step": step, "value": { "text": value } }] })));
}

#[test]
fn a_reader_pages_through_the_attempts_of_a_job_to_its_end() {
    let api = Api::start(3);
    api.ok("queue/declare", json!({ "queue": "q", "policy": { "partitions": 2 } }));
    let id = api.send("q#1", "job", json!({}))["id"].take();
    let job = json!({ "queue": "q", "partition": 1, "id": id, "encoding": "json" });
    api.refused("queue/events", json!({ "queue": "q", "id": id }), "QueuePartitioned");
    let empty = json!({ "events": [], "missed": 0, "after": 0, "ended": false, "state": "waiting" });
    assert_eq!(api.ok("queue/events", with(&job, json!({ "wait_ms": 10 }))), empty);

    let waiting = api.begin("queue/events", "", &with(&job, json!({ "wait_ms": 30_000 })));
    let first = take(&api, "q");
    let batch = json!({ "events": [{ "step": "a", "value": { "json": { "n": 1 } } }], "emitted": 0 });
    for _ in 0..2 {
        assert_eq!(api.ok("queue/emit", with(&first, batch.clone())), json!({ "offset": 1 }));
    }
    let event = json!({ "offset": 1, "step": "a", "value": { "json": { "n": 1 } }, "restart": false });
    assert_eq!(api.finish(waiting).json()["events"], json!([event]));
    for wrong in ["no JSON", ""] {
        api.refused(
            "queue/emit",
            with(&first, json!({ "events": [{ "value": { "text": wrong } }] })),
            "InvalidArgument",
        );
    }
    api.refused("queue/events", with(&job, json!({ "after": 2 })), "InvalidArgument");

    api.ok("queue/nack", with(&first, json!({ "delay_ms": 0 })));
    let second = take(&api, "q");
    api.refused("queue/emit", with(&first, batch), "StaleReceipt");
    emit(&api, &second, "a", "2");
    api.ok("queue/ack", second);
    let last = api.ok("queue/events", with(&job, json!({ "after": 1 })));
    assert_eq!(last["events"][0], json!({ "offset": 2, "step": "a", "restart": true }));
    assert_eq!(each(&last["events"], "/value/json"), json!([null, 2]));
    assert_eq!(json!([last["after"], last["ended"], last["state"]]), json!([3, true, "done"]));
}

#[test]
fn server_sent_events_have_one_line_each_and_go_on_after_the_last_id() {
    let api = Api::start(1);
    let query = format!("queue=a+%C3%A9&id={}", api.send("a é", "job", json!({}))["id"]);
    let mut source = Source::open(&api, &query, "");
    assert!(source.head.contains("content-type: text/event-stream"), "{}", source.head);
    // Some clients close their side once they have sent the request.
    source.socket.get_ref().shutdown(Shutdown::Write).unwrap();
    let first = take(&api, "a é");
    emit(&api, &first, "x\n\ny", "[\r\n\n12345678901234567890123,\"\\n\"]\n");
    let value = "id: 1\ndata: {\"step\":\"x\\n\\ny\",\"value\":[   12345678901234567890123,\"\\n\"]}";
    assert_eq!(source.next().unwrap(), value);

    api.ok("queue/nack", with(&first, json!({ "delay_ms": 0 })));
    let second = take(&api, "a é");
    emit(&api, &second, "x\n\ny", "2");
    api.ok("queue/ack", second);
    let rest = source.rest();
    assert_eq!(rest[0], "event: restart\nid: 2\ndata: {\"step\":\"x\\n\\ny\"}");
    assert!(rest[2].starts_with("event: end\nid: 3-end\ndata: {\"state\":\"done\",\"summary\":"), "{rest:?}");

    let after = |offset: u64, headers| Source::open(&api, &format!("{query}&after={offset}"), headers);
    assert_eq!(after(1, "").rest(), rest);
    assert_eq!(after(1, "last-event-id: 3\r\n").rest(), rest[2..]);
    assert_eq!(after(1, "last-event-id: 3-end\r\n").status(), "204");
    assert_eq!(after(4, "").status(), "409");
    let unknown = Source::open(&api, "queue=q&id=99999", "").rest();
    assert!(unknown[0].starts_with("event: end\nid: 0-end\ndata: {\"state\":\"gone\""), "{unknown:?}");
}

#[test]
#[ignore = "slow: emits 70 MB"]
fn a_reader_is_told_of_the_events_that_were_dropped() {
    let api = Api::start(1);
    let id = api.send("q", "job", json!({}))["id"].take();
    let delivery = take(&api, "q");
    let value = json!("x".repeat(1_000_000)).to_string();
    for _ in 0..70 {
        emit(&api, &delivery, "", &value);
    }
    let page = api.ok("queue/events", json!({ "queue": "q", "id": id, "after": 1 }));
    let oldest = page["events"][0]["offset"].as_u64().unwrap();
    assert_eq!(page["missed"], oldest - 2);
    let missed = format!("event: missed\nid: {}\ndata: {{\"count\":{}}}", oldest - 1, oldest - 2);
    assert_eq!(Source::open(&api, &format!("queue=q&id={id}&after=1"), "").next(), Some(missed));
}

#[test]
fn server_sent_events_end_with_the_permission_and_with_the_node() {
    let access_file = |may: &str| {
        let token = format!("tokens = [\"sha256:{}\"]", hex::encode(Sha256::digest("t")));
        format!("[identity.anyone]\nmay = [\"queue:* q\"]\n[identity.reader]\n{token}\nmay = [{may}]\n")
    };
    let mut api = Api::with_access(1, Some(&access_file(r#""queue:look q", "cache:read *""#)));
    let query = format!("queue=q&id={}", api.send("q", "job", json!({}))["id"]);
    assert_eq!(Source::open(&api, &query, "authorization: Bearer wrong\r\n").status(), "401");
    let [mut reader, mut consumer] = ["authorization: Bearer t\r\n", ""].map(|token| Source::open(&api, &query, token));
    emit(&api, &take(&api, "q"), "", "1");
    assert_eq!(reader.next().unwrap(), consumer.next().unwrap());

    std::fs::write(api.sandbox.folder().join("access.toml"), access_file(r#""queue:look q""#)).unwrap();
    assert_eq!(reader.next(), None);
    assert_eq!(Source::open(&api, &query, "authorization: Bearer t\r\n").status(), "403");

    api.up.signal(rustix::process::Signal::TERM);
    assert_eq!(consumer.next(), None);
}
