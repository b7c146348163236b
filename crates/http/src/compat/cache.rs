//! Handles `/cache/read`, `/cache/write` and `/cache/writeback`, which use the cache of the node that is asked.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use trine_protocol::cache::{Get, LineState, Put, Source, WriteBack, WriteKey};
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::operations::ask;

use super::field::Arguments;
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;

#[derive(Serialize)]
struct ReadBody<'a> {
    source: &'static str,
    state: &'static str,
    data: &'a RawValue,
    encoding: &'static str,
    version: String,
}

pub(crate) async fn read(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let key = arguments.text("key");
    let got = ask(service, Get { key: key.clone() }).await?;
    let Some(value) = got.value else { return Err(Failure::NoSuchKey { key }) };
    let (data, encoding) = to_json(&value);
    let body = ReadBody {
        source: match got.source {
            Source::LocalCache => "local_cache",
            Source::MainMemory => "main_memory",
        },
        state: letter(got.state),
        data: &data,
        encoding,
        version: got.version.to_string(),
    };
    Ok(Reply::ok(&body).no_store())
}

pub(crate) async fn write(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let key = arguments.text("key");
    let data = arguments.any("data");
    if data.get().len() > VALUE_BYTES_MAX {
        return Err(Failure::TooLarge { bytes_max: VALUE_BYTES_MAX });
    }
    let value = Bytes::copy_from_slice(data.get().as_bytes());
    // The contract shows the line in state M, and a plain write-through would leave none.
    let written = ask(service, WriteKey::put(Put { key: key.clone(), value, ..Put::default() }).keep_line()).await?;
    let version = written.version.to_string();
    Ok(Reply::ok(&json!({ "status": "written_local", "state": "M", "key": key, "version": version })))
}

pub(crate) async fn write_back(service: &RestService, mut arguments: Arguments) -> Result<Reply, Failure> {
    let written = ask(service, WriteBack { key: arguments.text("key") }).await?;
    // Callers of the contract check that `state` is E. The line's true state is S if another node has read it since.
    Ok(Reply::ok(&json!({ "status": "written_to_main_memory", "state": "E", "line_state": letter(written.state) })))
}

/// Converts a value to JSON, and names the encoding.
fn to_json(value: &[u8]) -> (Box<RawValue>, &'static str) {
    let string = |text: &str| to_raw_value(text).expect("every string has a JSON form");
    let Ok(text) = std::str::from_utf8(value) else { return (string(&STANDARD.encode(value)), "base64") };
    match serde_json::from_str::<&RawValue>(text) {
        Ok(json) => (json.to_owned(), "json"),
        Err(_) => (string(text), "text"),
    }
}

const fn letter(state: LineState) -> &'static str {
    match state {
        LineState::M => "M",
        LineState::E => "E",
        LineState::S => "S",
        LineState::I => "I",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_as_what_they_are() {
        for (value, data, encoding) in [
            (
                &b"{\"b\": 1.50, \"a\": 12345678901234567890123}"[..],
                "{\"b\": 1.50, \"a\": 12345678901234567890123}",
                "json",
            ),
            (b" 42 ", "42", "json"),
            (b"\"text\"", "\"text\"", "json"),
            (b"plain \"text\"", "\"plain \\\"text\\\"\"", "text"),
            (b"", "\"\"", "text"),
            (b"\xff\x00", "\"/wA=\"", "base64"),
        ] {
            let (shown, how) = to_json(value);
            assert_eq!((shown.get(), how), (data, encoding));
        }
    }
}
