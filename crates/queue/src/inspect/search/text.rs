//! Finds a text in a message, whatever its case, and also where JSON has escaped it.

use trine_protocol::queue::{AttemptEnd, FoundMessage, Header};
use trine_task_formats::unescaped;

/// Whether the body, a key, a header or the reason of a failure contains `needle`, which is in lower case.
pub(super) fn has_text(found: &FoundMessage, needle: &str) -> bool {
    let FoundMessage { message, unique, failure, .. } = found;
    let body = String::from_utf8_lossy(&message.body);
    let keys = [unique, &message.attributes.key, &message.attributes.tenant];
    let last_failure = failure.iter().map(|failure| &failure.reason);
    let nack_reasons = message.history.iter().filter_map(|attempt| match &attempt.end {
        AttemptEnd::GivenBack(reason) => Some(reason),
        AttemptEnd::TimedOut => None,
    });
    let own_headers =
        message.attributes.headers.iter().filter(|header| !header.tells_past() || header.name == Header::UNIQUE);
    let others =
        keys.into_iter().chain(last_failure).chain(nack_reasons).chain(own_headers.map(|header| &header.value));
    contains(&body, needle) || others.into_iter().any(|text| contains(text, needle))
}

fn contains(text: &str, needle: &str) -> bool {
    let has_needle = |text: &str| text.to_lowercase().contains(needle);
    has_needle(text) || (text.contains('\\') && has_needle(&unescaped(text)))
}
