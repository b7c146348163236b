//! The parts of sentences for people: counts, durations and reasons. Nodes and the command line write them alike.

use crate::queue::DeadReason;

/// A count with the words that agree with it: `1 message is`, `2 messages are`.
pub fn counted(count: impl Into<u64>, one: &str, many: &str) -> String {
    let count = count.into();
    format!("{count} {}", if count == 1 { one } else { many })
}

/// A duration in its two largest units, rounded down. The options of the command line take the same form.
pub fn span(ms: u64) -> String {
    let seconds = ms / 1_000;
    let two = |large: u64, unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{large}{unit}"),
        _ => format!("{large}{unit}{small}{small_unit}"),
    };
    match seconds {
        0 => format!("{ms}ms"),
        1..10 if ms % 1_000 >= 100 => format!("{seconds}.{}s", ms % 1_000 / 100),
        1..60 => format!("{seconds}s"),
        60..3_600 => two(seconds / 60, "m", seconds % 60, "s"),
        3_600..86_400 => two(seconds / 3_600, "h", seconds / 60 % 60, "m"),
        _ => two(seconds / 86_400, "d", seconds / 3_600 % 24, "h"),
    }
}

/// A reason of death, as the options of the command line name it.
pub fn reason_name(reason: DeadReason) -> &'static str {
    match reason {
        DeadReason::MaxDeliveries => "max-deliveries",
        DeadReason::Rejected => "rejected",
        DeadReason::Expired => "expired",
        DeadReason::TooOld => "too-old",
    }
}

#[cfg(test)]
mod tests {
    use crate::queue::{Cause, DeadReason};

    #[test]
    fn a_cause_agrees_with_its_numbers() {
        for (cause, sentence) in [
            (Cause::NobodyAsks { ready: 1 }, "1 message is ready, and nobody asks for it"),
            (Cause::NobodyAsks { ready: 21 }, "21 messages are ready, and nobody asks for them"),
            (Cause::HeldByKeys { messages: 1, keys: 1 }, "1 message is behind an earlier one with the same key"),
            (Cause::HeldByKeys { messages: 2, keys: 1 }, "2 messages are behind earlier ones with the same key"),
            (Cause::HeldByKeys { messages: 3, keys: 2 }, "3 messages are behind earlier ones of their 2 keys"),
            (Cause::Behind { messages: 1 }, "it is ready, behind 1 other message"),
            (Cause::Behind { messages: 2 }, "it is ready, behind 2 other messages"),
            (Cause::NoCredit { holds: 1 }, "it asks for nothing while it has 1 delivery: no credit"),
        ] {
            assert_eq!(cause.to_string(), sentence);
        }
    }

    #[test]
    fn a_cause_has_readable_durations_and_quotes_clients_unchanged() {
        let (key, consumer) = ("it's 5000 ms".to_owned(), "c".to_owned());
        for (cause, sentence) in [
            (Cause::Delayed { due_in_ms: 3_524_893 }, "it is due in 58m44s"),
            (
                Cause::BackingOff { due_in_ms: 2_590, deliveries: 2 },
                "it was returned after 2 deliveries, and is ready in 2.5s",
            ),
            (
                Cause::HeldByKey { key, id: 1, token: 2, consumer, since_ms: 86_064, free_in_ms: 30_000 },
                "key 'it's 5000 ms' is held by message 1, delivered to 'c' 1m26s ago with token 2, for 30s at most",
            ),
            (
                Cause::Dead { reason: DeadReason::MaxDeliveries, note: "TooOld after 5000 ms".into() },
                "it is dead: max-deliveries, 'TooOld after 5000 ms'",
            ),
        ] {
            assert_eq!(cause.to_string(), sentence);
        }
    }
}
