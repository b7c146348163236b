//! The task that a job calls.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// A job with a longer name counts as calling no task, which bounds the memory of a unique job.
const TASK_BYTES_MAX: usize = 200;

/// The task of a body in the task format. Empty for any other body.
///
/// Plain data may have a member `task` too, such as the text of a to-do item. So a call must also have arguments, which
/// every client writes even if they are empty.
pub fn task_of_call(body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Call {
        task: String,
        args: Option<IgnoredAny>,
        kwargs: Option<IgnoredAny>,
    }
    // Serde would read the struct from an array too.
    if !body.trim_ascii_start().starts_with(b"{") {
        return String::new();
    }
    match serde_json::from_slice(body) {
        Ok(Call { task, args, kwargs }) if task.len() <= TASK_BYTES_MAX && args.or(kwargs).is_some() => task,
        _ => String::new(),
    }
}
