//! The keys that coordination rests on. The log decides these even if Redis is main memory.

use trine_protocol::cache::{LOCK_CONTENT_TYPE, is_reserved_name};

use crate::clocks::EPHEMERAL_BASE;

pub(crate) fn is_lock(content_type: &[u8]) -> bool {
    content_type == LOCK_CONTENT_TYPE.as_bytes()
}

/// Whether coordination rests on a key with this content type and this expiry.
pub(crate) fn is_coordination(key: &str, content_type: &[u8], expires_ms: u64) -> bool {
    let is_ephemeral = expires_ms >= EPHEMERAL_BASE;
    is_ephemeral || is_lock(content_type) || is_reserved_name(key)
}
