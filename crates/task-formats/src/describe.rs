//! What the history keeps of a job's body, and of the failure of a step.

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use trine_protocol::limits::UNIQUE_KEY_BYTES_MAX;
use trine_protocol::queue::JobTask;

use crate::celery::Headers;
use crate::readable::{cut, readable, text_of};
use crate::recognise::{Key, task_of};

/// What a body says. A text is empty if it says nothing of that.
#[derive(Debug, Default)]
pub struct Description {
    pub task: Option<JobTask>,
    pub arguments: String,
    /// The id that a framework has given to the task.
    pub task_id: String,
    pub parent_task_id: String,
    pub traceparent: String,
}

/// Reads a body. That takes time in proportion to its size.
pub fn describe(body: &[u8], with_arguments: bool) -> Description {
    let mut description = Description { task: task_of(body), ..Description::default() };
    if description.task.as_ref().is_some_and(|task| task.reports_outcome) {
        let headers = Headers::of(body);
        description.task_id = cut(&headers.get("id"), UNIQUE_KEY_BYTES_MAX);
        description.parent_task_id = cut(&headers.get("parent_id"), UNIQUE_KEY_BYTES_MAX);
        description.traceparent = headers.get("traceparent");
        if with_arguments {
            description.arguments = headers.arguments();
        }
    } else if with_arguments {
        let of_call = description.task.as_ref().filter(|task| task.has_arguments).and_then(|_| arguments_of_call(body));
        description.arguments = of_call.unwrap_or_else(|| text_of(body));
    }
    description
}

/// The arguments of one of Trine's tasks.
fn arguments_of_call(body: &[u8]) -> Option<String> {
    let (mut args, mut kwargs) = (None, None);
    let mut rest = std::str::from_utf8(body).ok()?.trim_ascii().strip_prefix('{')?;
    while !rest.is_empty() {
        let (Key(name), _) = take_value(&mut rest, &[':'])?;
        let (IgnoredAny, value) = take_value(&mut rest, &[',', '}'])?;
        let value = Some(value).filter(|value| *value != "null");
        match &*name {
            "args" => args = value,
            "kwargs" => kwargs = value,
            _ => {}
        }
    }
    args.or(kwargs)?;
    let [positional, named] = [args, kwargs].map(Option::unwrap_or_default);
    Some(readable(&listed(positional.strip_circumfix('[', ']').unwrap_or(positional), named)))
}

/// Removes a value of JSON from `rest`, and one of the `marks` after it. Also returns its text, for which `RawValue`
/// would read it twice.
fn take_value<'a, T: Deserialize<'a>>(rest: &mut &'a str, marks: &[char]) -> Option<(T, &'a str)> {
    let mut values = serde_json::Deserializer::from_str(rest).into_iter();
    let value = values.next()?.ok()?;
    let (text, after) = rest.split_at(values.byte_offset());
    *rest = after.trim_ascii_start().strip_prefix(marks)?;
    Some((value, text.trim_ascii_start()))
}

/// `TYPE: MESSAGE` of a step's failure, which workers store as JSON.
pub fn failure_of(value: &str) -> String {
    #[derive(Deserialize)]
    struct Failure {
        r#type: String,
        /// It may have half of a surrogate pair, as Python writes for a file name that is no UTF-8.
        message: Bytes,
    }
    match serde_json::from_str(value) {
        Ok(Failure { r#type, message }) => format!("{type}: {}", String::from_utf8_lossy(&message)),
        Err(_) => text_of(value.as_bytes()),
    }
}

/// Positional and named arguments in one line.
pub(crate) fn listed(positional: &str, named: &str) -> String {
    match (positional, named) {
        (only, "" | "{}") | ("", only) => only.to_owned(),
        _ => format!("{positional}, {named}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let shown = describe(body.as_bytes(), true);
            assert_eq!((&*shown.task_id, &*shown.arguments), (id, arguments));
        }
    }

    #[test]
    fn a_call_shows_its_arguments_as_they_were_written_and_a_broken_one_its_body() {
        for (body, shown) in [
            (r#" { "task" : "t" , "args" : [1, "}"] , "kwargs":{"a": 1.50}, "n": 7 } "#, r#"1, "}", {"a": 1.50}"#),
            (r#"{"kwargs":{"a":null},"args":null,"task":"t"}"#, r#"{"a":null}"#),
            (r#"{"task":"t","args":[1]"#, r#"{"task":"t","args":[1]"#),
            (r#"{"task":"t","args":[1]} x"#, r#"{"task":"t","args":[1]} x"#),
        ] {
            assert_eq!(describe(body.as_bytes(), true).arguments, shown);
        }
    }

    #[test]
    fn a_failure_shows_its_type_and_its_message() {
        for (stored, shown) in [
            (r#"{"type":"Late","message":"by \"2\"","data":{"classes":[]}}"#, r#"Late: by "2""#),
            (r#"{"type":"Late","message":"M\u00fcller"}"#, "Late: Müller"),
            (r#"{"type":"OSError","message":"a\udcff"}"#, "OSError: a\u{fffd}\u{fffd}\u{fffd}"),
            ("no carrier", "no carrier"),
        ] {
            assert_eq!(failure_of(stored), shown);
        }
    }

    #[test]
    fn long_arguments_are_cut_between_characters() {
        let body = format!(r#"{{"task":"t","args":["{}"],"kwargs":{{}}}}"#, "\\u20ac".repeat(100_000));
        assert_eq!(describe(body.as_bytes(), true).arguments, format!("\"{}…", "€".repeat(2_730)));
    }
}
