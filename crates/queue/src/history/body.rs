//! Finds the task and the arguments in the body of a message.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;
use trine_protocol::limits::RECORDED_BYTES_MAX;

/// The longest name of a task. A message with a longer one counts as naming no task.
const TASK_BYTES_MAX: usize = 200;
/// How the first line of a message from Celery begins, and what follows its task.
const CELERY_START: &[u8] = b"{\"task\":";
const CELERY_HEADERS: &[u8] = b",\"headers\":{";
/// The most bytes that JSON's escapes need for one byte.
const ESCAPE_BYTES_MAX: usize = 6;

/// The member `task` of a JSON object, if that is its first or its last one. Every replica asks this of every body, so
/// nothing is parsed.
pub(crate) fn task_of(body: &[u8]) -> Option<Cow<'_, str>> {
    let members = body.strip_prefix(b"{")?.trim_ascii();
    // That is how Celery's other messages begin, whose payload may end with anything.
    if members.starts_with(b"\"task\":null,") {
        return None;
    }
    let name = std::str::from_utf8(task_at_start(members).or_else(|| task_at_end(members))?).ok()?;
    // After a backslash, the quote was not the end of the name.
    if name.is_empty() || name.ends_with('\\') {
        return None;
    }
    Some(if name.contains('\\') { unescaped(name).into() } else { name.into() })
}

/// NAME, if the text begins with `"task": "NAME"`.
fn task_at_start(members: &[u8]) -> Option<&[u8]> {
    let value = members.strip_prefix(b"\"task\"")?.trim_ascii_start().strip_prefix(b":")?;
    let text = value.trim_ascii_start().strip_prefix(b"\"")?;
    let length = text.iter().take(TASK_BYTES_MAX + 1).position(|byte| *byte == b'"')?;
    Some(&text[..length])
}

/// NAME, if the text ends with `"task": "NAME"}`.
fn task_at_end(members: &[u8]) -> Option<&[u8]> {
    let text = members.strip_suffix(b"}")?.trim_ascii_end().strip_suffix(b"\"")?;
    let length = text.iter().rev().take(TASK_BYTES_MAX + 1).position(|byte| *byte == b'"')?;
    let (before, name) = text.split_at(text.len() - length);
    let key = before.strip_suffix(b"\"")?.trim_ascii_end().strip_suffix(b":")?.trim_ascii_end();
    key.ends_with(b"\"task\"").then_some(name)
}

/// Whether Celery has sent this task. Its body is a line of JSON and then a payload.
pub(crate) fn is_of_celery(body: &[u8]) -> bool {
    let Some(name) = body.get(1..).filter(|_| body.starts_with(CELERY_START)).and_then(task_at_start) else {
        return false;
    };
    let quoted_bytes = name.len() + 2;
    let rest = &body[CELERY_START.len() + quoted_bytes..];
    rest.starts_with(CELERY_HEADERS) && rest.trim_ascii_end().contains(&b'\n')
}

/// The first line of a task from Celery. It is not parsed as a whole, because Python writes more than JSON, such as NaN.
pub(super) struct CeleryLine<'a>(Cow<'a, str>);

impl<'a> CeleryLine<'a> {
    pub(super) fn of(body: &'a [u8]) -> Option<Self> {
        let line = is_of_celery(body).then(|| body.split(|byte| *byte == b'\n').next())??;
        Some(Self(String::from_utf8_lossy(line)))
    }

    /// A header that is a text, a number or a UUID; empty for any other.
    pub(super) fn header(&self, name: &str) -> String {
        let Some((_, rest)) = self.0.split_once(&format!("\"{name}\":")) else { return String::new() };
        let uuid = rest.strip_prefix(r#"{"__type__":"uuid","__value__":{"hex":""#).and_then(|rest| rest.get(..32));
        if let Some(hex) = uuid.filter(|hex| hex.is_ascii()) {
            return [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
        }
        let value = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest)).map_or("", RawValue::get);
        match between(value, '"', '"') {
            Some(text) => cut(&unescaped(text), RECORDED_BYTES_MAX),
            None => value.parse::<i64>().map(|number| number.to_string()).unwrap_or_default(),
        }
    }

    /// The arguments as the sender wants them shown. It may have hidden secrets, so the payload is never read.
    pub(super) fn arguments(&self) -> String {
        let positional = self.header("argsrepr");
        let items = between(&positional, '(', ')').or_else(|| between(&positional, '[', ']')).unwrap_or(&positional);
        let all = listed(items.trim_end_matches(','), &self.header("kwargsrepr"));
        // Celery escapes an apostrophe, and nobody searches for `O\'Brien`.
        cut(&all.replace(r"\'", "'"), RECORDED_BYTES_MAX)
    }
}

/// The arguments of one of Trine's tasks, or else the whole body.
pub(super) fn arguments_of(body: &[u8], has_task: bool) -> String {
    #[derive(Deserialize)]
    struct Call<'a> {
        #[serde(borrow)]
        args: Option<&'a RawValue>,
        #[serde(borrow)]
        kwargs: Option<&'a RawValue>,
    }
    match has_task.then(|| serde_json::from_slice(body).ok()).flatten() {
        Some(Call { args, kwargs }) if args.is_some() || kwargs.is_some() => {
            let [positional, named] = [args, kwargs].map(|part| part.map_or("", RawValue::get));
            readable(&listed(between(positional, '[', ']').unwrap_or(positional), named))
        }
        _ => text_of(body),
    }
}

/// A body or a result as people read it.
pub(crate) fn text_of(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(ESCAPE_BYTES_MAX * (RECORDED_BYTES_MAX + 1))]);
    let is_json = text.starts_with(['{', '[', '"']);
    if is_json { readable(&text) } else { cut(&text, RECORDED_BYTES_MAX) }
}

/// `TYPE: MESSAGE` of a step's failure, which workers store as JSON. Its end may have been cut off.
pub(super) fn failure_of(value: &str) -> String {
    let parts = value.strip_prefix(r#"{"type":""#).and_then(|rest| rest.split_once(r#"","message":""#));
    let Some((kind, rest)) = parts else { return text_of(value.as_bytes()) };
    let before_data = rest.split_once(r#"","data":"#).map(|(message, _)| message);
    let message = before_data.or_else(|| rest.strip_suffix(r#""}"#)).unwrap_or(rest);
    unescaped(&format!("{kind}: {message}"))
}

fn between(text: &str, open: char, close: char) -> Option<&str> {
    text.strip_prefix(open)?.strip_suffix(close)
}

fn listed(positional: &str, named: &str) -> String {
    match (positional, named) {
        (only, "" | "{}") | ("", only) => only.to_owned(),
        _ => format!("{positional}, {named}"),
    }
}

/// The start of some JSON, in which only quotes and backslashes stay escaped. So a search for "Müller" need not know how
/// the sender has written it.
fn readable(json: &str) -> String {
    if !json.contains('\\') {
        return cut(json, RECORDED_BYTES_MAX);
    }
    let between_backslashes = |part: &str| Vec::from_iter(part.split(r#"\""#).map(unescaped)).join(r#"\""#);
    let start = cut(json, ESCAPE_BYTES_MAX * RECORDED_BYTES_MAX);
    cut(&Vec::from_iter(start.split(r"\\").map(between_backslashes)).join(r"\\"), RECORDED_BYTES_MAX)
}

/// At most so many bytes of a text, and `…` if it had more.
pub(crate) fn cut(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = (0..=bytes_max).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}…", &text[..end])
}

/// A text without the escapes of JSON. An escape that is broken stays.
pub(crate) fn unescaped(text: &str) -> String {
    // UTF-16, because JSON writes a character outside of the basic plane as two escapes.
    let mut units = Vec::new();
    let mut rest = text;
    while let Some((plain, escape)) = rest.split_once('\\') {
        let hex = escape.strip_prefix('u').and_then(|digits| u16::from_str_radix(digits.get(..4)?, 16).ok());
        let (unit, length) = match (hex, escape.bytes().next()) {
            (Some(unit), _) => (unit, 5),
            (_, Some(b'n')) => (b'\n'.into(), 1),
            (_, Some(b't')) => (b'\t'.into(), 1),
            (_, Some(byte @ (b'"' | b'/' | b'\\'))) => (byte.into(), 1),
            _ => (b'\\'.into(), 0),
        };
        units.extend(plain.encode_utf16());
        units.push(unit);
        rest = &escape[length..];
    }
    String::from_utf16_lossy(&units) + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_the_first_or_the_last_member_of_an_object() {
        for (body, task) in [
            (r#"{"task":"app:greet","args":[]}"#, Some("app:greet")),
            ("{\n  \"task\" : \"größe\"\n}\n", Some("größe")),
            (r#"{"args": [1], "task": "mail"}"#, Some("mail")),
            (r#"{"args": {"task": "inner"}}"#, None),
            (r#"{"task":"gr\u00f6\u00dfe"}"#, Some("größe")),
            ("{\"task\":null,\"headers\":{}}\n{\"task\": \"x\"}", None),
            (r#"{"subtask": "mail"}"#, None),
            (r#"{"task": "a\"b"}"#, None),
            (r#"{"task": 7}"#, None),
            (r#"{"task": ""#, None),
            (r#""task": "mail"}"#, None),
        ] {
            assert_eq!(task_of(body.as_bytes()).as_deref(), task, "{body}");
        }
    }

    #[test]
    fn a_task_of_celery_shows_only_the_arguments_that_its_sender_shows() {
        let uuid = r#"{"__type__":"uuid","__value__":{"hex":"0123456789abcdef0123456789abcdef"}}"#;
        for (headers, id, arguments) in [
            (r#""id":"a-1","argsrepr":"(17,)","kwargsrepr":"{'to': 'M\u00fcller'}""#, "a-1", "17, {'to': 'Müller'}"),
            (r#""id":"b","argsrepr":"('O\\'Brien',)""#, "b", "'O'Brien'"),
            (r#""rate":NaN,"id":7,"argsrepr":"<hidden>","kwargsrepr":"{}""#, "7", "<hidden>"),
            (&format!(r#""id":{uuid},"argsrepr":[1]"#), "01234567-89ab-cdef-0123-456789abcdef", ""),
        ] {
            let body = format!("{{\"task\":\"pay\",\"headers\":{{{headers}}}}}\n[[\"secret\"]]");
            let line = CeleryLine::of(body.as_bytes()).unwrap();
            assert_eq!((line.header("id"), line.arguments()), (id.to_owned(), arguments.to_owned()));
        }
        assert!(!is_of_celery(br#"{"task":"fetch","headers":{"accept":"*"}}"#));
    }

    #[test]
    fn a_failure_shows_its_type_and_its_message() {
        for (stored, shown) in [
            (r#"{"type":"Late","message":"by \"2\"","data":{"classes":["#, r#"Late: by "2""#),
            (r#"{"type":"Late","message":"M\u00fcller"}"#, "Late: Müller"),
            (r#"{"type":"Late","message":"by 2…"#, "Late: by 2…"),
            ("no carrier", "no carrier"),
        ] {
            assert_eq!(failure_of(stored), shown);
        }
    }

    #[test]
    fn long_arguments_are_cut_between_characters() {
        let body = format!(r#"{{"task":"t","args":["{}"],"kwargs":{{}}}}"#, "\\u20ac".repeat(100_000));
        assert_eq!(arguments_of(body.as_bytes(), true), format!("\"{}…", "€".repeat(2_730)));
    }
}
