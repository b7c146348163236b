//! Temporary queues for replies. Each has one reader, which may leave without its reply.
//!
//! Such a queue has no metrics of its own, and what is left in it counts neither as old nor as lost work. It is known
//! by its name, so the rule needs no stored state, and also holds for a queue that is empty or gone. Replicas must
//! agree on it, so a change needs a feature level.

/// The name of a reply queue ends with this and a UUID.
const REPLY_MARKER: &str = "celery-reply.";
const UUID_BYTES: usize = 36;

/// Whether a queue is a temporary one for replies: its name ends with `celery-reply.` and a UUID.
pub fn is_temporary(queue: &str) -> bool {
    let Some((start, id)) = queue.split_at_checked(queue.len().saturating_sub(UUID_BYTES)) else { return false };
    start.ends_with(REPLY_MARKER) && id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generated_name_is_temporary() {
        let id = "0b9c2f3e-7a41-3d55-9c1e-52f0a6d4b7c8";
        assert!(is_temporary(&format!("celery-reply.{id}")) && is_temporary(&format!("shop/celery-reply.{id}")));
        for name in ["", "celery-reply.", "celery-reply.billing", id, &format!("reply.{id}"), &("é".repeat(30) + "x")]
        {
            assert!(!is_temporary(name), "{name}");
        }
    }
}
