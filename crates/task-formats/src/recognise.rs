//! Finds the task that a body calls.

use std::borrow::Cow;
use std::fmt;
use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use trine_protocol::limits::TASK_BYTES_MAX;
use trine_protocol::queue::JobTask;

use crate::celery;

/// The task that a body calls: the member `task` of a JSON object.
///
/// Plain data may have such a member too, such as the text of a to-do item. So it counts only beside `args` or `kwargs`,
/// or as the first or the last member.
#[inline]
pub fn task_of(body: &[u8]) -> Option<JobTask> {
    if body.trim_ascii_start().starts_with(b"{") { task_of_object(body) } else { None }
}

fn task_of_object(body: &[u8]) -> Option<JobTask> {
    static TASK: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(b"\"task\""));
    static ARGUMENTS: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(b"args\""));
    // Most other objects lack the word, and a search for it is many times as fast as parsing them.
    let mut mentions = TASK.find_iter(body);
    mentions.next()?;
    let mut members = Members {
        has_payload: celery::first_line(body).is_some(),
        may_tell_more: ARGUMENTS.find(body).is_some() || mentions.next().is_some(),
        ..Members::default()
    };
    // The visitor stops as soon as it knows the task, which the parser reports as an error.
    let is_whole = serde_json::Deserializer::from_slice(body).deserialize_map(&mut members).is_ok();

    let Members { name, is_task_first, is_task_last, has_arguments, is_of_celery, .. } = members;
    let is_task = has_arguments || is_task_first || (is_task_last && is_whole);
    let has_name = (1..=TASK_BYTES_MAX).contains(&name.len());
    (is_task && has_name).then_some(JobTask { name, has_arguments, reports_outcome: is_of_celery })
}

/// What the members of an object have told so far.
#[derive(Default)]
struct Members {
    /// Whether the object is only the body's first line.
    has_payload: bool,
    /// Whether the body's text has words that may be the names of arguments, or of a second member `task`.
    may_tell_more: bool,
    name: String,
    is_task_first: bool,
    is_task_last: bool,
    has_arguments: bool,
    is_of_celery: bool,
}

/// The name of a member, which is copied only if it has escapes.
#[derive(Deserialize)]
pub(crate) struct Key<'a>(#[serde(borrow)] pub(crate) Cow<'a, str>);

impl<'de> Visitor<'de> for &mut Members {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<Map: MapAccess<'de>>(self, mut map: Map) -> Result<(), Map::Error> {
        let mut position = 0;
        while let Some(Key(key)) = map.next_key()? {
            self.is_task_last = key == "task";
            self.has_arguments |= key == "args" || key == "kwargs";
            self.is_of_celery = key == "headers" && position == 1 && self.is_task_first && self.has_payload;
            let is_only_data_left = self.is_task_first && !self.may_tell_more;
            if self.is_of_celery || is_only_data_left || (self.has_arguments && !self.name.is_empty()) {
                break;
            }
            if key == "task" {
                self.name = map.next_value()?;
                self.is_task_first |= position == 0;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
            position += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_has_arguments_or_is_the_first_or_the_last_member() {
        for (body, task) in [
            (r#"{"task":"app:greet","args":[]}"#, Some(("app:greet", true))),
            (r#"{"args":[NaN],"task":"mail"}"#, None),
            (r#"{"task":"mail","args":[NaN]}"#, Some(("mail", true))),
            (r#" {"args": [1], "task": "mail", "version": 2}"#, Some(("mail", true))),
            (r#"{"task":"mail","version":2,"kwargs":{}}"#, Some(("mail", true))),
            ("{\n  \"task\" : \"größe\"\n}\n", Some(("größe", false))),
            (r#"{"task":"mail","data":[1]}"#, Some(("mail", false))),
            (r#"{"task":"mail","data":{"args":[1]}}"#, Some(("mail", false))),
            (r#"{"task":"mail","data":[1],"task":"post"}"#, Some(("post", false))),
            (r#"{"id": 1, "task": "gr\u00f6\u00dfe"}"#, Some(("größe", false))),
            (r#"{"task": "a\"b"}"#, Some(("a\"b", false))),
            (r#"{"id": 1, "task": "buy milk", "done": false}"#, None),
            (r#"{"id": 1, "task": "buy milk", "do"#, None),
            (r#"{"args": {"task": "inner"}}"#, None),
            ("{\"task\":null,\"headers\":{}}\n{\"task\": \"x\"}", None),
            (r#"{"subtask": "mail"}"#, None),
            (r#"{"task": 7}"#, None),
            (r#"{"task": ""#, None),
            (r#"["task", "mail"]"#, None),
        ] {
            let found = task_of(body.as_bytes());
            assert_eq!(found.as_ref().map(|task| (&*task.name, task.has_arguments)), task, "{body}");
        }
    }

    #[test]
    fn a_name_over_the_limit_is_no_task() {
        let is_task = |bytes| task_of(format!(r#"{{"task":"{}","args":[]}}"#, "x".repeat(bytes)).as_bytes()).is_some();
        assert_eq!([0, TASK_BYTES_MAX, TASK_BYTES_MAX + 1].map(is_task), [false, true, false]);
    }

    #[test]
    fn only_a_line_of_headers_before_a_payload_is_of_celery() {
        for (body, is_of_celery) in [
            ("{\"task\":\"pay\",\"headers\":{\"rate\":NaN}}\n[[]]", true),
            ("{\"task\":\"pay\",\"headers\":{\"accept\":\"*\"}}\n", false),
            ("{\"task\":\"pay\",\"headers\":{\n\"accept\":\"*\"}}", false),
            ("{\n\"task\":\"pay\",\n\"headers\":{}\n}", false),
        ] {
            assert_eq!(task_of(body.as_bytes()).unwrap().reports_outcome, is_of_celery, "{body}");
        }
    }
}
