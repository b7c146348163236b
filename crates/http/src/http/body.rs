//! Receives and parses a request's body, within its limits of size and time.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::EXPECT;
use hyper::http::request::Parts;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use trine_telemetry::metrics::{self, Refused};

use super::RestOptions;
use super::memory::Memory;
use super::problem::{Part, Problem};
use super::reply::Failure;
use super::unknown::NAMES_MAX;
use crate::compat::field::Field;

/// Bytes of an oversized body that are received and discarded, so that a client which sends everything before it reads
/// gets its 413 instead of a broken connection. Beyond this it does not.
const DISCARDED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Receives a whole body.
///
/// # Errors
/// `TooLarge`, `BodyTimeout`, or `Overloaded` if the memory for requests is used up.
pub(crate) async fn receive(
    head: &Parts,
    mut body: Incoming,
    bytes_max: usize,
    options: &RestOptions,
    memory: &mut Memory,
) -> Result<Bytes, Failure> {
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }
    let too_large = body.size_hint().lower() > bytes_max as u64;
    if too_large && head.headers.contains_key(EXPECT) {
        // The client asked before sending the body, so it can be refused without reading it.
        return Err(Failure::TooLarge { bytes_max });
    }
    match tokio::time::timeout(Duration::from_millis(options.body_ms_max), collect(&mut body, bytes_max, memory)).await
    {
        Ok(received) => received,
        Err(_) => {
            metrics::node().refuse(Refused::TooSlow);
            Err(Failure::BodyTimeout)
        }
    }
}

async fn collect(body: &mut Incoming, bytes_max: usize, memory: &mut Memory) -> Result<Bytes, Failure> {
    let mut bytes = BytesMut::new();
    let mut total = 0;
    let mut failure = None;
    while let Some(frame) = body.frame().await {
        let Some(data) = frame.map_err(|_| Failure::BodyCut)?.into_data().ok() else { continue };
        total += data.len();
        if total > bytes_max {
            failure = Some(Failure::TooLarge { bytes_max });
        }
        if total > DISCARDED_BYTES_MAX {
            break;
        }
        failure = failure.or_else(|| memory.hold(total).err().map(Failure::Node));
        if failure.is_some() {
            // The rest still comes, and others need the memory meanwhile.
            bytes = BytesMut::new();
            memory.hold(0)?;
            continue;
        }
        bytes.extend_from_slice(&data);
    }
    match failure {
        Some(failure) => Err(failure),
        None => Ok(bytes.freeze()),
    }
}

/// Returns the members of a JSON object as they were written: the fields, and the first [`NAMES_MAX`] others by name.
/// If a member occurs twice, the last one counts.
///
/// # Errors
/// The problem, if the body is not a JSON object.
pub(crate) fn members(text: &str, fields: &[Field]) -> Result<Members, Problem> {
    if text.is_empty() {
        return Err(Problem::missing(&[Part::Name("body")]));
    }
    // The parser's own error would quote a string that stands in place of the object.
    if !text.trim_start().starts_with('{') {
        let value = serde_json::from_str::<&RawValue>(text);
        return Err(value.map_or_else(|error| invalid(text, &error), |_| Problem::not_an_object()));
    }
    let mut json = serde_json::Deserializer::from_str(text);
    let members = json.deserialize_map(Object(fields)).and_then(|members| json.end().map(|()| members));
    members.map_err(|error| invalid(text, &serde_json::from_str::<&RawValue>(text).err().unwrap_or(error)))
}

type Members = BTreeMap<String, Box<RawValue>>;

/// Reads an object with these fields. It keeps only a few other members: a body can hold 400,000, which would take ten
/// times its size in memory.
struct Object<'a>(&'a [Field]);

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Members;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Members, A::Error> {
        let (mut known, mut unknown) = (Members::new(), Members::new());
        while let Some((name, value)) = map.next_entry::<String, Box<RawValue>>()? {
            let is_known = self.0.iter().any(|field| field.name == name);
            let members = if is_known { &mut known } else { &mut unknown };
            members.insert(name, value);
            if unknown.len() > NAMES_MAX {
                unknown.pop_last();
            }
        }
        known.append(&mut unknown);
        Ok(known)
    }
}

fn invalid(text: &str, error: &serde_json::Error) -> Problem {
    let (byte, why) = stopped_at(text, error);
    Problem::json_invalid(byte, &why)
}

/// The byte at which the parser stopped, and why.
pub(crate) fn stopped_at(text: &str, error: &serde_json::Error) -> (usize, String) {
    let before: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    // serde_json's message ends with the line and column; the byte position replaces them.
    let sentence = error.to_string();
    let why = sentence.split(" at line ").next().unwrap_or_default();
    ((before + error.column().saturating_sub(1)).min(text.len()), why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::field::{Kind, Presence};

    #[test]
    fn what_is_no_object_says_what_it_is_instead() {
        for (body, kind) in [
            ("", "missing"),
            (" ", "json_invalid"),
            ("{", "json_invalid"),
            ("{\"a\":1,}", "json_invalid"),
            ("{\"a\":1} x", "json_invalid"),
            ("{'a':1}", "json_invalid"),
            ("{\"\\ud800\":1}", "json_invalid"),
            ("[1]", "model_attributes_type"),
            ("\"text\"", "model_attributes_type"),
            ("null", "model_attributes_type"),
        ] {
            assert_eq!(members(body, &[]).unwrap_err().kind, kind, "{body}");
        }
        let problem = members("{\n \"a\": nope}", &[]).unwrap_err();
        assert_eq!(problem.loc, [Part::Name("body"), Part::Byte(9)]);
    }

    #[test]
    fn of_many_members_only_the_fields_and_the_first_others_are_kept() {
        let others: String = (0..100_000).rev().map(|number| format!(r#""a{number:05}":0,"#)).collect();
        let body = format!(r#"{{"queue":1,{others}"z":2}}"#);
        let mut names = Vec::new();
        let fields = [Field { name: "queue", kind: Kind::Any, presence: Presence::Required }];
        let taken = allocation_counter::measure(|| names.extend(members(&body, &fields).unwrap().into_keys()));
        assert!(taken.bytes_max < 16 * 1024, "{taken:?}");
        assert_eq!(names.pop().as_deref(), Some("queue"));
        assert_eq!(names, Vec::from_iter((0..NAMES_MAX).map(|number| format!("a{number:05}"))));
    }

    #[test]
    fn members_keep_their_bytes_however_deep_they_are() {
        let body = r#"{"data": {"b": 1.50, "a": 12345678901234567890123}, "data2": null}"#;
        let found = members(body, &[]).unwrap();
        assert_eq!(found["data"].get(), r#"{"b": 1.50, "a": 12345678901234567890123}"#);
        assert_eq!(found["data2"].get(), "null");
        let deep = format!("{{\"data\":{}{}}}", "[".repeat(400_000), "]".repeat(400_000));
        assert_eq!(members(&deep, &[]).unwrap()["data"].get().len(), 800_000);
    }
}
