//! Replay only: recognises a lock by its value.
//!
//! Packages before 0.5.0 set no content type. So the entries below feature level 7 take such a value for a lock, and so
//! does the migration of what those packages have left in Redis.

/// The longest value that is taken for the token of an unmarked lock.
pub const LOCK_TOKEN_BYTES_MAX: usize = 1_024;

/// Whether a value may be the token of Django's `cache.lock` from a client that sets no content type. That is a pickle
/// of bytes in protocol 4, while the backend's other values have protocol 5.
pub fn may_be_lock_token(value: &[u8]) -> bool {
    const PROTOCOL_4_AND_FRAME: &[u8] = b"\x80\x04\x95";
    // The frame's length takes 8 bytes.
    let first_opcode = value.strip_prefix(PROTOCOL_4_AND_FRAME).and_then(|frame| frame.get(8));
    matches!(first_opcode, Some(b'C' | b'B')) && value.len() <= LOCK_TOKEN_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_bytes_in_protocol_4_may_be_a_token() {
        assert!(may_be_lock_token(b"\x80\x04\x95\x07\0\0\0\0\0\0\0C\x03abc\x94."));
        assert!(!may_be_lock_token(b"\x80\x05\x95\x07\0\0\0\0\0\0\0C\x03abc\x94."));
        assert!(!may_be_lock_token(b"\x80\x04\x95\x07\0\0\0\0\0\0\0\x8c\x03abc\x94."));
    }
}
