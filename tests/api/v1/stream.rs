//! Many calls on one upgraded connection.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::wait;

use super::{Api, SOON, each, with};

const CALL: u8 = 1;
const ANSWER: u8 = 2;
const CANCEL: u8 = 3;
const PING: u8 = 4;
const PONG: u8 = 5;
const NOTICE: u8 = 6;
const CLOSING: u8 = 7;

#[derive(Debug)]
struct Frame {
    kind: u8,
    id: u32,
    status: u16,
    json: Value,
    data: Vec<u8>,
}

struct Stream(TcpStream);

fn frame(kind: u8, id: u32, head: &str, json: &str, data: &[u8]) -> Vec<u8> {
    let length = (11 + head.len() + json.len() + data.len()) as u32;
    let (head_length, json_length) = ((head.len() as u16).to_be_bytes(), (json.len() as u32).to_be_bytes());
    let header = [&length.to_be_bytes()[..], &[kind], &id.to_be_bytes(), &head_length, &json_length].concat();
    [&header, head.as_bytes(), json.as_bytes(), data].concat()
}

impl Stream {
    /// The head of the answer to an upgrade with these further headers, and the connection.
    fn ask_for(api: &Api, headers: &str) -> (String, Self) {
        let mut socket = TcpStream::connect(api.sandbox.address(QUEUE_HTTP, 1)).unwrap();
        socket.set_read_timeout(Some(SOON)).unwrap();
        socket.set_nodelay(true).unwrap();
        write!(socket, "GET /v1/stream HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\n{headers}\r\n").unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            socket.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        (String::from_utf8(head).unwrap(), Self(socket))
    }

    fn open_with(api: &Api, headers: &str) -> Self {
        let (head, stream) = Self::ask_for(api, &format!("upgrade: trine-calls\r\n{headers}"));
        assert!(head.starts_with("HTTP/1.1 101") && head.contains("upgrade: trine-calls"), "{head}");
        stream
    }

    fn open(api: &Api) -> Self {
        Self::open_with(api, "")
    }

    fn begin(&mut self, id: u32, route: &str, json: &Value, data: &[u8]) {
        self.0.write_all(&frame(CALL, id, route, &json.to_string(), data)).unwrap();
    }

    fn next(&mut self) -> Frame {
        let mut header = [0; 15];
        self.0.read_exact(&mut header).unwrap();
        let number = |at: usize| u32::from_be_bytes(header[at..at + 4].try_into().unwrap());
        let mut json = vec![0; number(0) as usize - 11];
        self.0.read_exact(&mut json).unwrap();
        let data = json.split_off(number(11) as usize);
        let json = if json.is_empty() { Value::Null } else { serde_json::from_slice(&json).unwrap() };
        Frame { kind: header[4], id: number(5), status: u16::from_be_bytes([header[9], header[10]]), json, data }
    }

    fn call(&mut self, route: &str, json: &Value, data: &[u8]) -> Frame {
        self.begin(7, route, json, data);
        let answer = self.next();
        assert_eq!((answer.kind, answer.id), (ANSWER, 7), "{answer:?}");
        answer
    }

    #[track_caller]
    fn ok(&mut self, route: &str, json: &Value) -> Value {
        let answer = self.call(route, json, b"");
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.json
    }

    fn has_closed(&mut self) -> bool {
        self.0.read(&mut [0]).map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |read| read == 0)
    }

    /// Asks for a copy until the node has the leases that it needs to grant one. Returns the lease.
    fn keep_copy(&mut self, key: &str) -> Value {
        let lease = || self.ok("cache/get-copy", &json!({ "key": key })).get("lease").cloned();
        wait::until_blocking("a copy", SOON, lease)
    }
}

fn lock(client: &str) -> Value {
    json!({ "lock": "x", "client": client, "lease_ms": 60_000, "wait_ms": 55_000 })
}

#[test]
fn payloads_travel_as_bytes_and_sends_keep_the_order_of_their_frames() {
    let api = Api::start(3);
    let mut stream = Stream::open(&api);
    let body =
        |number: u32| [&[0xff, 0, b'"'][..], &number.to_be_bytes()].concat().repeat(1 + number as usize % 3 * 500);
    let trace = format!("00-{}-{}-01", "1".repeat(32), "2".repeat(16));
    let frames = (0..200).flat_map(|number| {
        let send = json!({ "queue": "q", "body": { "raw": [0, body(number).len()] } });
        frame(CALL, number, &format!("queue/send\ntraceparent: {trace}"), &send.to_string(), &body(number))
    });
    stream.0.write_all(&frames.collect::<Vec<_>>()).unwrap();
    assert!((0..200).all(|_| stream.next().status == 200));

    let received = stream.call("queue/receive", &json!({ "queue": "q", "count_max": 200, "encoding": "raw" }), b"");
    let messages = received.json["messages"].as_array().unwrap();
    assert_eq!(messages.len(), 200);
    for (number, message) in (0..).zip(messages) {
        let [start, length] = [0, 1].map(|at| message["body"]["raw"][at].as_u64().unwrap() as usize);
        assert!(received.data[start..start + length] == body(number), "message {number}");
        assert_eq!(message["headers"]["traceparent"], trace);
    }
    assert_eq!(api.ask("cache/get", &json!({ "key": "k", "encoding": "raw" })).status, 422, "only a stream has it");
    assert_eq!(api.ask("cache/put", &json!({ "key": "k", "value": { "raw": [0, 0] } })).status, 422);
}

#[test]
fn a_bad_call_fails_alone_and_a_bad_frame_ends_the_stream() {
    let api = Api::start(1);
    let (head, _) = Stream::ask_for(&api, "");
    assert!(head.starts_with("HTTP/1.1 409"), "{head}");

    let mut stream = Stream::open(&api);
    let put = |value: Value| json!({ "key": "k", "value": value });
    let twice = json!({ "entries": [put(json!({ "raw": [0, 3] })), put(json!({ "raw": [0, 3] }))] });
    let large = vec![b'x'; 5 << 20];
    for (route, json, data, status, code) in [
        ("cache/nothing", json!({}), &b""[..], 404, "UnknownCommand"),
        ("cache/get\nhost: elsewhere", json!({ "key": "k" }), b"", 409, "InvalidArgument"),
        ("cache/put", put(json!({ "raw": [1, 3] })), b"abc", 422, "InvalidArgument"),
        ("cache/put", put(json!({ "raw": [0] })), b"abc", 422, "InvalidArgument"),
        ("cache/put", put(json!({ "raw": [0, 3], "text": "" })), b"abc", 422, "InvalidArgument"),
        ("cache/put-batch", twice, b"abc", 422, "InvalidArgument"),
        ("cache/put", put(json!({ "raw": [0, 2 << 20] })), &large[..2 << 20], 413, "TooLarge"),
        ("cache/put", put(json!({ "raw": [0, 1] })), &large, 413, "TooLarge"),
    ] {
        let answer = stream.call(route, &json, data);
        assert_eq!((answer.status, &answer.json["code"]), (status, &json!(code)), "{route} {json}: {answer:?}");
    }
    assert_eq!(api.value("k"), Value::Null);

    // A frame may arrive in any pieces.
    for byte in frame(CALL, 1, "cache/put", &put(json!({ "raw": [1, 2] })).to_string(), b"abc") {
        stream.0.write_all(&[byte]).unwrap();
    }
    assert_eq!((stream.next().status, api.value("k")), (200, json!("bc")));

    let mut too_short = frame(CALL, 1, "cache/get", "{}", b"");
    too_short[3] -= 1;
    let wait = frame(CALL, 1, "queue/receive", r#"{"queue": "q", "wait_ms": 30000}"#, b"");
    for bad in [frame(ANSWER, 1, "", "", b""), too_short, vec![0; 15], wait.repeat(2)] {
        let mut stream = Stream::open(&api);
        stream.0.write_all(&bad).unwrap();
        assert!(stream.has_closed(), "{bad:?}");
    }
}

#[test]
fn a_wait_holds_up_no_other_call_and_ends_with_a_cancel_or_its_stream() {
    let api = Api::start(1);
    let token = api.ok("lock/acquire", lock("a"))["token"].take();
    let (mut stream, mut other) = (Stream::open(&api), Stream::open(&api));
    stream.begin(1, "lock/acquire", &lock("b"), b"");
    other.begin(1, "lock/acquire", &lock("c"), b"");
    api.until("lock/explain", json!({ "lock": "x" }), "waiters_total", json!(2));
    stream.0.write_all(&frame(PING, 9, "", "", b"")).unwrap();
    assert!(matches!(stream.next(), Frame { kind: PONG, id: 9, .. }));

    stream.0.write_all(&frame(CANCEL, 1, "", "", b"")).unwrap();
    let cancelled = stream.next();
    assert_eq!((cancelled.id, &cancelled.json["code"]), (1, &json!("OutcomeUnknown")));
    drop(other);
    api.until("lock/explain", json!({ "lock": "x" }), "waiters_total", json!(0));
    stream.ok("lock/release", &json!({ "lock": "x", "client": "a", "token": token }));
    assert_eq!(api.ok("lock/explain", json!({ "lock": "x" }))["holders"], json!([]));

    let watch = json!({ "key": "k", "wait_ms": 30_000 });
    (0..=1_024).for_each(|id| stream.begin(id, "cache/watch", &watch, b""));
    let refused = stream.next();
    assert_eq!((refused.id, &refused.json["code"]), (1_024, &json!("Overloaded")));
    stream.begin(2_000, "lock/release", &json!({ "lock": "x", "client": "a", "token": token }), b"");
    assert_eq!(stream.next().json["was_held"], false, "work that has begun goes on");
}

#[test]
fn a_write_tells_the_stream_that_has_a_copy() {
    let api = Api::start(3);
    api.ok("cache/put", json!({ "key": "k", "value": { "text": "old" } }));
    assert_eq!(trine_testkit::http::get(api.sandbox.address(QUEUE_HTTP, 1), "/v1/cache/get-copy").unwrap().status, 404);
    let mut stream = Stream::open(&api);
    let lease = stream.keep_copy("k");
    let group = json!({ "group": lease["group"] });
    stream.ok("cache/report-copies", &with(&group, json!({ "keys": ["k"], "found": 3 })));
    let unknown_lease = with(&group, json!({ "number": lease["number"].as_u64().unwrap() + 9 }));
    assert_eq!(stream.ok("cache/keep-copies", &unknown_lease), json!({}));

    // On a slow machine the lease may end before the write, which then needs no notice.
    let notice = wait::until_blocking("a write that finds the copy", SOON, || {
        stream.keep_copy("k");
        api.ok("cache/put", json!({ "key": "k", "value": { "text": "new" } }));
        stream.0.write_all(&frame(PING, 0, "", "", b"")).unwrap();
        let notices: Vec<_> = std::iter::repeat_with(|| stream.next()).take_while(|frame| frame.kind != PONG).collect();
        notices.into_iter().next()
    });
    assert_eq!((notice.kind, &notice.json["group"], &notice.json["keys"]), (NOTICE, &lease["group"], &json!(["k"])));
    stream.ok("cache/drop-copies", &with(&group, json!({ "notice": notice.json["notice"] })));
    assert_eq!(stream.ok("cache/get-copy", &json!({ "key": "k" }))["entry"]["value"]["text"], "new");
}

#[test]
fn a_batch_with_one_id_is_stored_once_however_it_is_repeated() {
    let api = Api::start(3);
    api.ok("queue/declare", json!({ "queue": "parts", "policy": { "partitions": 4 } }));
    let id = |number: u32| format!("trine:seq:00000000000000aa:{number:012x}:000000000000:0000beef");
    for queue in ["whole", "parts"] {
        let message = |number: usize| json!({ "body": { "text": number.to_string() }, "keep_ms": 60_000 });
        let batch = json!({ "queue": queue, "dedup_id": id(5), "messages": Vec::from_iter((0..20).map(message)) });
        let first = api.ok("queue/send-batch", batch.clone())["results"].take();
        for atomic in [false, queue == "whole"] {
            let again = api.ok("queue/send-batch", with(&batch, json!({ "atomic": atomic })))["results"].take();
            assert_eq!(each(&again, "/sent/id"), each(&first, "/sent/id"));
            assert_eq!(each(&again, "/sent/duplicate"), json!(vec![true; 20]));
        }
        let alone = api.send(queue, "13", json!({ "dedup_id": id(5 + 13) }));
        assert_eq!(alone, with(&first[13]["sent"], json!({ "duplicate": true })));
        assert_eq!(api.send(queue, "20", json!({ "dedup_id": id(5 + 20) }))["duplicate"], false);
    }
    let texts = Vec::from_iter((0..=20).map(|number| number.to_string()));
    assert_eq!(each(&api.receive("whole"), "/body/text"), json!(texts));
    let other_form = json!({ "queue": "whole", "dedup_id": "mine", "messages": [{ "body": { "text": "" } }] });
    assert_eq!(api.ask("queue/send-batch", &other_form).status, 422);
}

/// An access file in which `a` has this token, and these permissions beside those for queues.
fn access_file(token: &str, may: &str) -> String {
    let digest = hex::encode(Sha256::digest(token));
    let of_a = format!("tokens = [\"sha256:{digest}\"]\nmay = [\"queue:* *\", {may}]");
    format!("[identity.anyone]\nmay = [\"queue:* *\", \"cache:write *\"]\n[identity.a]\n{of_a}\n")
}

#[test]
fn a_stream_has_the_permissions_of_its_token_and_ends_with_them() {
    let api = Api::with_access(1, Some(&access_file("old", r#""cache:* *""#)));
    let change = |text: String| std::fs::write(api.sandbox.folder().join("access.toml"), text).unwrap();
    let (head, _) = Stream::ask_for(&api, "upgrade: trine-calls\r\nauthorization: Bearer wrong\r\n");
    assert!(head.starts_with("HTTP/1.1 401"), "{head}");
    let [mut with_copies, mut plain] = [(); 2].map(|()| Stream::open_with(&api, "authorization: Bearer old\r\n"));
    with_copies.keep_copy("k");

    // The result comes with the job's state, but only for those who may read its record.
    let job = json!({ "queue": "q", "job": { "id": api.send("q", "m", json!({ "keep_ms": 60_000 }))["id"] } });
    let receipt = api.receive("q")[0]["receipt"].take();
    api.ok("queue/ack", json!({ "queue": "q", "receipt": receipt, "result": { "value": { "json": 42 } } }));
    assert_eq!(plain.ok("queue/result", &job)["result"]["text"], "42");
    assert_eq!(Stream::open(&api).call("queue/result", &job, b"").status, 403);

    change(access_file("old", r#""cache:read *""#));
    assert_eq!(with_copies.next().kind, CLOSING);
    with_copies.ok("queue/send", &json!({ "queue": "other", "body": { "text": "it has crossed the frame" } }));
    assert!(with_copies.has_closed());
    plain.ok("cache/get", &json!({ "key": "k" }));

    plain.begin(1, "queue/receive", &json!({ "queue": "q", "wait_ms": 30_000 }), b"");
    change(access_file("new", r#""cache:read *""#));
    let mut frames = [plain.next(), plain.next()].map(|frame| (frame.kind, frame.status));
    frames.sort_unstable();
    assert_eq!(frames, [(ANSWER, 401), (CLOSING, 0)]);
    assert!(plain.has_closed());
}

#[test]
fn a_node_that_stops_announces_it_and_answers_every_call() {
    let mut api = Api::start(1);
    let mut stream = Stream::open(&api);
    stream.begin(1, "queue/receive", &json!({ "queue": "q", "wait_ms": 30_000 }), b"");
    stream.ok("cache/get", &json!({ "key": "k" }));
    api.up.signal(rustix::process::Signal::TERM);
    let mut kinds = [stream.next().kind, stream.next().kind];
    kinds.sort_unstable();
    assert_eq!(kinds, [ANSWER, CLOSING]);
    assert!(stream.has_closed());
}
