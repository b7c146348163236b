//! Reads a task from Celery. Its body is a line of JSON with the headers, and then a payload.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::Value;
use trine_protocol::limits::RECORDED_BYTES_MAX;

use crate::describe::listed;
use crate::readable::cut;

/// The first line of a body, if that looks like a whole object and a payload follows.
pub(crate) fn first_line(body: &[u8]) -> Option<&[u8]> {
    let body = body.trim_ascii_end();
    let line = &body[..memchr::memchr(b'\n', body)?];
    (line.starts_with(b"{\"task\":") && line.ends_with(b"}")).then_some(line)
}

/// The first line of a task. It is not parsed as a whole, because Python writes more than JSON, such as NaN.
pub(crate) struct Headers<'a>(Cow<'a, str>);

impl<'a> Headers<'a> {
    pub(crate) fn of(body: &'a [u8]) -> Self {
        Self(String::from_utf8_lossy(first_line(body).unwrap_or_default()))
    }

    /// A header that is a text, a number or a UUID; empty for any other.
    pub(crate) fn get(&self, name: &str) -> String {
        let Some((_, rest)) = self.0.split_once(&format!("\"{name}\":")) else { return String::new() };
        match Value::deserialize(&mut serde_json::Deserializer::from_str(rest)) {
            Ok(Value::String(text)) => cut(&text, RECORDED_BYTES_MAX),
            Ok(Value::Number(number)) => number.to_string(),
            Ok(other) => uuid_in(&other).unwrap_or_default(),
            Err(_) => String::new(),
        }
    }

    /// The arguments as the sender wants them shown. It may have hidden secrets, so the payload is never read.
    pub(crate) fn arguments(&self) -> String {
        let positional = self.get("argsrepr");
        let items = positional
            .strip_circumfix('(', ')')
            .or_else(|| positional.strip_circumfix('[', ']'))
            .unwrap_or(&positional);
        let all = listed(items.trim_end_matches(','), &self.get("kwargsrepr"));
        // Celery escapes an apostrophe, and nobody searches for `O\'Brien`.
        cut(&all.replace(r"\'", "'"), RECORDED_BYTES_MAX)
    }
}

/// The usual form of a UUID that Kombu has encoded.
fn uuid_in(value: &Value) -> Option<String> {
    let hex = value["__value__"]["hex"].as_str()?;
    let is_uuid = value["__type__"] == "uuid" && hex.len() == 32 && hex.is_ascii();
    is_uuid.then(|| [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}
