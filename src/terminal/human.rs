//! Durations and sizes as people read them: `1m26s`, `3.4 MiB`. Scripts rely on the exact numbers, so a pipe gets those.

pub(crate) use crate::text::units::{size, span};

use super::output::is_for_people;

/// How the nodes' sentences name the reasons of death, and how the options do.
const REASONS: [(&str, &str); 4] =
    [("MaxDeliveries", "max-deliveries"), ("Rejected", "rejected"), ("Expired", "expired"), ("TooOld", "too-old")];
/// The nodes' sentences have only plurals. Each phrase begins with a space, so that 21 is not taken for 1.
const SINGULARS: [(&str, &str); 5] = [
    (" 1 messages are ready, and nobody asks for them", " 1 message is ready, and nobody asks for it"),
    (" 1 messages wait for earlier ones", " 1 message waits for an earlier one"),
    (" their 1 keys", " the same key"),
    (" 1 deliveries", " 1 delivery"),
    (" 1 are before", " 1 is before"),
];

/// A duration for standard output.
pub(crate) fn ms(ms: u64) -> String {
    if is_for_people() { span(ms) } else { format!("{ms} ms") }
}

/// A size for standard output.
pub(crate) fn bytes(bytes: u64) -> String {
    if is_for_people() { size(bytes) } else { format!("{bytes} bytes") }
}

/// A node's explanation for standard output. Programs get the same sentences, so the node writes exact numbers.
pub(crate) fn sentence(text: &str) -> String {
    if is_for_people() { reworded(text) } else { text.to_owned() }
}

/// What clients wrote stands between the first and the last quote, and stays as it is.
fn reworded(text: &str) -> String {
    let (start, end) = text.find('\'').zip(text.rfind('\'')).unwrap_or((text.len(), text.len()));
    let head = REASONS.iter().fold(with_spans(&text[..start]), |head, (name, word)| {
        head.replace(&format!("dead: {name}"), &format!("dead: {word}"))
    });
    let head = SINGULARS.iter().fold(format!(" {head}"), |head, (plural, singular)| head.replace(plural, singular));
    head[1..].to_owned() + &text[start..end] + &with_spans(&text[end..])
}

fn with_spans(text: &str) -> String {
    let part = |part: &str| {
        let (before, number) = part.strip_suffix(" ms")?.rsplit_once(' ')?;
        Some(format!("{before} {}", span(number.parse().ok()?)))
    };
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(" ms") {
        let (before, after) = rest.split_at(at + " ms".len());
        out += &part(before).unwrap_or_else(|| before.to_owned());
        rest = after;
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::{Cause, DeadReason};

    use super::*;

    #[test]
    fn a_sentence_is_reworded_except_for_what_clients_wrote() {
        let said = |cause: Cause| reworded(&cause.to_string());
        assert_eq!(said(Cause::Delayed { due_in_ms: 3_524_893 }), "it is scheduled, for 58m44s from now");
        let (key, consumer) = ("it's 5000 ms".to_owned(), "c".to_owned());
        assert_eq!(
            said(Cause::HeldByKey { key, id: 1, token: 2, consumer, since_ms: 86_064, free_in_ms: 30_000 }),
            "key 'it's 5000 ms' is held by message 1, delivery 2 of 'c' since 1m26s, for 30s at most"
        );
        let dead = Cause::Dead { reason: DeadReason::MaxDeliveries, note: "dead: TooOld after 5000 ms".into() };
        assert_eq!(said(dead), "it is dead: max-deliveries, 'dead: TooOld after 5000 ms'");
    }
}
