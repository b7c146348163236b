//! The names of the keys that Trine's packages coordinate through.
//!
//! With Redis as main memory, the log decides these keys. A lock says so with each write, by its content type. That is
//! not enough for these: a read or a listing must also know that an absent key does not exist, without asking Redis.
//!
//! Replicas must agree on the names, so a change needs a feature level. A user's key that matches by chance loses
//! little: Redis still gets a copy, and only direct writes to that copy are ignored.

/// What follows `celery-` in Celery's keys. An application's own prefix may come before.
const CELERY_KINDS: [&str; 7] = ["task-meta-", "taskset-meta-", "chord:", "postponed:", "bindings:", "eta:", "parts:"];

/// Whether every key that begins with this text belongs to a job or to one of Trine's adapters.
pub fn is_reserved_name(name: &str) -> bool {
    let after = |marker: &'static str| name.split(marker).skip(1);
    let is_id = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
    let is_of_job = name.starts_with('{') && after("}:job:").any(is_id);
    let is_of_celery = after("celery-").any(|rest| CELERY_KINDS.iter().any(|kind| rest.starts_with(kind)));
    let is_of_taskiq = after("taskiq:").any(|rest| rest.starts_with("result:") || rest.starts_with("progress:"));
    let is_of_channels = name.starts_with("channels.") && name.contains(".{members}/");
    // Django's writes list the index of its large values, and must not wait for a scan of Redis.
    let is_of_django = name.contains("#parts:{index}");
    is_of_django || is_of_job || is_of_celery || is_of_taskiq || is_of_channels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_jobs_and_adapters_differ_from_similar_ones() {
        let ours = [
            "{mail}:job:41",
            "{mail#2.0}:job:41:traceback",
            "celery-app.celery-task-meta-17",
            "celery-eta:17:",
            "taskiq:result:17",
            "channels.asgi.{members}/room/a",
        ];
        for name in ours {
            assert!(is_reserved_name(name), "{name}");
        }
        for name in ["", "mail:job:41", "{user}:job:title", "celery-soup", "channels.news", "taskiq:"] {
            assert!(!is_reserved_name(name), "{name}");
        }
    }
}
