//! Recognises the keys that coordination rests on. The log decides these even if Redis is main memory.
//!
//! Released clients do not mark them, so they are known by their names and values. The replicas must agree on these
//! rules, so a change needs a feature level. A user's key that matches by chance loses little: Redis still gets a copy,
//! and only direct writes to that copy are ignored.

use trine_protocol::cache::LOCK_CONTENT_TYPE;

use crate::clocks::EPHEMERAL_BASE;

/// What follows `celery-` in Celery's keys. An application's own prefix may come before.
const CELERY_KINDS: [&str; 7] = ["task-meta-", "taskset-meta-", "chord:", "postponed:", "bindings:", "eta:", "parts:"];
/// The longest value that is taken for the token of an unmarked lock.
pub const LOCK_TOKEN_BYTES_MAX: usize = 1_024;

/// Whether every key that begins with this text belongs to a job or to an adapter.
pub(crate) fn is_coordination_name(name: &str) -> bool {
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

/// Whether a value may be the token of Django's `cache.lock` from a client that sets no content type. That is a pickle
/// of bytes in protocol 4, while the backend's other values have protocol 5.
pub fn may_be_lock_token(value: &[u8]) -> bool {
    const PROTOCOL_4_AND_FRAME: &[u8] = b"\x80\x04\x95";
    // The frame's length takes 8 bytes.
    let first_opcode = value.strip_prefix(PROTOCOL_4_AND_FRAME).and_then(|frame| frame.get(8));
    matches!(first_opcode, Some(b'C' | b'B')) && value.len() <= LOCK_TOKEN_BYTES_MAX
}

pub(crate) fn is_lock(value: &[u8], content_type: &[u8]) -> bool {
    content_type == LOCK_CONTENT_TYPE.as_bytes() || may_be_lock_token(value)
}

/// Whether coordination rests on a key with this value.
pub(crate) fn is_coordination(key: &str, value: &[u8], content_type: &[u8], expires_ms: u64) -> bool {
    let is_ephemeral = expires_ms >= EPHEMERAL_BASE;
    is_ephemeral || is_lock(value, content_type) || is_coordination_name(key)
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
            assert!(is_coordination_name(name), "{name}");
        }
        for name in ["", "mail:job:41", "{user}:job:title", "celery-soup", "channels.news", "taskiq:"] {
            assert!(!is_coordination_name(name), "{name}");
        }
        assert!(may_be_lock_token(b"\x80\x04\x95\x07\0\0\0\0\0\0\0C\x03abc\x94."));
        assert!(!may_be_lock_token(b"\x80\x05\x95\x07\0\0\0\0\0\0\0C\x03abc\x94."));
        assert!(!may_be_lock_token(b"\x80\x04\x95\x07\0\0\0\0\0\0\0\x8c\x03abc\x94."));
    }
}
