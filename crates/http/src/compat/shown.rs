//! Acknowledges messages that are not text.
//!
//! `/dequeue` shows such a message with U+FFFD in place of the bytes that are not UTF-8. A consumer that knows only
//! `message` sends that text back, and no body in the queue equals it. So the messages in flight are searched for the
//! one that `/dequeue` shows that way.

use trine_protocol::limits::BATCH_MAX;
use trine_protocol::operations::ask;
use trine_protocol::queue::{AckWhich, MessageState, Peek, PeekedMessage};
use trine_protocol::{Error, ErrorCode};

use crate::http::reply::Failure;
use crate::http::service::RestService;

/// Most pages of messages in flight that are searched. Each has up to [`BATCH_MAX`] messages, or 2 MiB of bodies.
const PAGES_MAX: usize = 16;

/// Whether `/dequeue` may have shown a message that is not text in this way.
pub(crate) fn may_stand_for_bytes(message: &str) -> bool {
    message.contains(char::REPLACEMENT_CHARACTER)
}

/// Finds the delivery of a message that is not text and that `/dequeue` shows as `message`.
///
/// # Errors
/// `NotInFlight` if there is none, and the errors of the node.
pub(crate) async fn find(service: &RestService, queue: &str, message: &str) -> Result<AckWhich, Failure> {
    let is_shown = |found: &&PeekedMessage| {
        std::str::from_utf8(&found.body).is_err() && String::from_utf8_lossy(&found.body) == message
    };
    let mut after = 0;
    for _ in 0..PAGES_MAX {
        let peek = Peek { queue: queue.to_owned(), state: MessageState::InFlight, after, count_max: BATCH_MAX };
        let page = ask(service, peek).await?;
        if let Some(found) = page.messages.iter().find(is_shown) {
            return Ok(AckWhich::Receipt { id: found.id, token: found.token });
        }
        match page.messages.last() {
            Some(last) if page.more => after = last.id,
            _ => break,
        }
    }
    let advice = "no delivery has this text; U+FFFD stands for bytes that are not UTF-8: send the 'receipt' that \
                  /dequeue gave instead of 'message'";
    Err(Error::new(ErrorCode::NotInFlight, advice).into())
}
