//! Valid input of each kind that strangers send: requests from the golden messages of the protocol, with the
//! permissions that they need, and what the other readers of a node take.

use std::collections::BTreeSet;

use trine_protocol::needs::Need;
use trine_protocol::{Command, Request};

use crate::certificates::CertificateAuthority;

/// The files that show what the wire looks like for each command, one paragraph a message: name, content, header, body.
const GOLDEN: [&str; 4] = ["cluster", "queue", "lock", "cache"];
/// Length, kind, id and command, of which the last two bytes are the command.
const HEADER_BYTES: usize = 15;
const KIND_AT: usize = 4;
const REQUEST: u8 = 3;
const ANSWER: u8 = 4;
const PEER: u8 = 10;
/// The files of the messages that belong to no command.
const GOLDEN_FRAMES: [&str; 2] = ["frames", "handshake"];

/// When botocore 1.45 signed [`SIGNED`] and [`PRESIGNED`], with the secret `sesame`.
pub const SIGNED_AT_SECONDS: u64 = 1_767_323_045;
/// A request of SQS with its signature in a header.
pub const SIGNED: &str = "POST /\nhost: localhost:9324\nx-amz-target: AmazonSQS.ListQueues\nx-note: a   b\n\
    x-amz-date: 20260102T030405Z\nauthorization: AWS4-HMAC-SHA256 Credential=KEY/20260102/eu-west-1/sqs/aws4_request, \
    SignedHeaders=host;x-amz-date;x-amz-target;x-note, \
    Signature=d17d917d05cd4fa55acc7c7b5a01153ba05d373372719c6313c57e3075f4a78d\n\n{}";
/// One with its signature in the query string.
pub const PRESIGNED: &str = "GET //0%200/q/?Action=SendMessage&MessageBody=%C3%B6%20%2B~%2A&A.1=&A=1\
    &X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=KEY%2F20260102%2Feu-west-1%2Fsqs%2Faws4_request\
    &X-Amz-Date=20260102T030405Z&X-Amz-Expires=3600&X-Amz-SignedHeaders=host\
    &X-Amz-Signature=c60935cb79e7c405b71362680142af55b0fac5aa5701901ee5d0ae49e789c31f\nhost: localhost:9324\n\n";

/// One sample for each reader that the golden messages have nothing for.
const OTHERS: [(&str, &str); 14] = [
    ("sqs", SIGNED),
    ("sqs", PRESIGNED),
    (
        "sqs",
        concat!(
            "POST /\n\n",
            r#"{"Entries":[{"Id":"a","MessageBody":"\u00f6","DelaySeconds":5,"MessageGroupId":"g","#,
            r#""MessageAttributes":{"n":{"DataType":"Number.x","StringValue":"-1.5e3"}}}]}"#
        ),
    ),
    (
        "sqs",
        "POST /\n\nMessageBody=a+%C3%B6&MessageAttribute.1.Name=b&MessageAttribute.1.Value.DataType=Binary\
         &MessageAttribute.1.Value.BinaryValue=AAE%3D",
    ),
    ("sqs", "POST /?Action=CreateQueue\n\nAttribute.1.Name=DelaySeconds&Attribute.1.Value=5"),
    ("access", "# keys\r\nbilling KEY1 sesame-sesame-sesame\n"),
    ("http", "GET /dequeue?queue=orders&visibility_ms=5\nhost: localhost:8000\nauthorization: Bearer trine_x\n\n"),
    (
        "http",
        "POST /enqueue\nhost: a.example\norigin: https://b.example\nsec-fetch-site: cross-site\n\n{\"message\": \"Halo\"}",
    ),
    (
        "http",
        "POST /lock/acquire?x=%C3%B6\ncontent-type: text/plain; charset=latin1\n\n{\"lock_name\":\"a\",\"client_id\":\"b\",\"timeout_sec\":5.0}",
    ),
    (
        "http",
        "POST /cache/write\nauthorization: Basic YmlsbGluZzp0cmluZV94\n\n{\"key\": \"k\", \"data\": {\"a\": [1.50, null]}}",
    ),
    (
        "access",
        "mode = \"observe\"\n[identity.billing]\nmay = [\"queue:send,take invoices*\", \"cluster:*\"]\nrequests_max = 5\n",
    ),
    (
        "access",
        "[identity.\"a.b\"]\ntokens = [\"sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\"]\n",
    ),
    ("backups", "\0\0\0\u{1}k\u{1}\0\0\0\u{2}vv\0\0\0\u{1}l\0"),
    ("batches", "\u{1}"),
];

/// All requests among the golden messages, made valid.
///
/// # Panics
/// If a command has none.
pub fn requests() -> Vec<Request> {
    let message = |paragraph: &str| {
        let frame = bytes_of(paragraph);
        let command = u16::from_be_bytes([frame[HEADER_BYTES - 2], frame[HEADER_BYTES - 1]]);
        let command = Command::from_code(command).filter(|_| frame[KIND_AT] == REQUEST)?;
        let mut request = Request::decode(command, &frame[HEADER_BYTES..]).expect("it is a sample").1;
        // One sample has every field, and these two exclude each other.
        if let Request::Acquire(acquire) = &mut request
            && !acquire.also.is_empty()
        {
            acquire.reenter = 0;
        }
        Some(request)
    };
    let texts = GOLDEN.map(golden);
    let paragraphs = texts.iter().flat_map(|text| text.split("\n\n")).filter(|paragraph| !paragraph.trim().is_empty());
    let requests: Vec<Request> = paragraphs.filter_map(message).collect();
    let found: BTreeSet<Command> = requests.iter().map(Request::command).collect();
    assert_eq!(found, Command::ALL.iter().copied().collect(), "every command has a sample");
    requests
}

/// Samples for each reader of `trine::inputs`, by its name.
pub fn inputs() -> Vec<(&'static str, Vec<u8>)> {
    let mut samples = Vec::new();
    for text in GOLDEN.into_iter().chain(GOLDEN_FRAMES).map(golden) {
        for frame in text.split("\n\n").map(bytes_of).filter(|bytes| bytes.len() >= HEADER_BYTES) {
            let (header, body) = frame.split_at(HEADER_BYTES);
            let with_command = [&header[HEADER_BYTES - 2..], body].concat();
            samples.push(match header[KIND_AT] {
                REQUEST => ("requests", with_command),
                ANSWER => ("answers", with_command),
                PEER => ("batches", body.to_vec()),
                _ => ("hellos", body.to_vec()),
            });
            samples.push(("frames", frame));
        }
    }
    let ca = CertificateAuthority::new("main");
    samples.push(("certificates", ca.node("node1").into_bytes()));
    samples.push(("certificates", ca.client("billing").into_bytes()));
    samples.extend(OTHERS.map(|(kind, text)| (kind, text.as_bytes().to_vec())));
    samples
}

/// Reads a file of golden messages. It belongs to another package, so this one cannot include it.
fn golden(name: &str) -> String {
    let path = format!("{}/../../../protocol/tests/golden/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The bytes of a paragraph of the golden messages.
fn bytes_of(paragraph: &str) -> Vec<u8> {
    let digits = paragraph.lines().skip(2).flat_map(str::split_whitespace);
    digits.map_while(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}

/// The permissions that cover exactly what a request needs, one for each need.
pub fn permissions(request: &Request) -> Vec<String> {
    let needs: BTreeSet<Need<'_>> = request.needs().into_iter().collect();
    needs.iter().map(permission).collect()
}

fn permission(need: &Need<'_>) -> String {
    match need {
        Need::Session => "lock:look something".to_owned(),
        Need::Somewhere(action) if action.has_names() => format!("{action} something"),
        Need::Somewhere(action) => action.to_string(),
        Need::On(action, name) => format!("{action} {name}"),
        Need::OnAll(action, prefix) => format!("{action} {prefix}*"),
    }
}
