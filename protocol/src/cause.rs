//! Tells which failures have one cause, from the reasons that their consumers gave.
//!
//! | reason | cause |
//! | --- | --- |
//! | `CardDeclined: order 7 of ada [at shop.py:11 in charge, from app.py:3 in run]` | `CardDeclined: * [at shop.py:11 in charge]` |
//! | `no answer from 10.0.0.7:443 for user 'ada'` | `no answer from * for user '*'` |
//!
//! # Invariants
//! - A cause without `*` equals its reason.
//! - A cause fits where a reason does.
//! - A redrive by note applies this rule in the log, so another rule needs another feature level.

use crate::limits::REASON_BYTES_MAX;

/// A reason of this length may have been cut, at a word that depends on the length of the ids before it.
const CUT_BYTES_MIN: usize = REASON_BYTES_MAX - 6;
/// The words that count of such a reason.
const CUT_WORDS: usize = 12;

/// The class and the source location of a reason that names both. Otherwise the reason without its numbers, ids and quoted names.
pub fn cause_of(reason: &str) -> String {
    let framed = reason.strip_suffix(']').and_then(|rest| rest.rsplit_once(" [at "));
    let mut cause = match framed.and_then(|(text, frames)| Some((class_of(text)?, text, frames))) {
        Some((class, text, frames)) => {
            let location = frames.split_once(", from ").map_or(frames, |(innermost, _)| innermost);
            // The class and the source location of a wrapper are the same for all that it wraps.
            match text.split_once("(caused by ").and_then(|(_, inner)| class_of(inner)) {
                Some(inner) => format!("{class}: * (caused by {inner}: *) [at {location}]"),
                None => format!("{class}: * [at {location}]"),
            }
        }
        None if reason.len() >= CUT_BYTES_MIN => {
            let words: Vec<_> = masked(reason).split_whitespace().take(CUT_WORDS).map(str::to_owned).collect();
            words.join(" ") + " *"
        }
        // A reason that is only a code, such as ORA-12541, has nothing else to tell it from others.
        None => Some(masked(reason)).filter(|cause| cause != "*").unwrap_or_else(|| reason.to_owned()),
    };
    if cause.len() > REASON_BYTES_MAX {
        while cause.len() >= REASON_BYTES_MAX {
            cause.pop();
        }
        cause.push('*');
    }
    cause
}

/// Whether a reason is this one, or has this cause.
pub fn has_cause(reason: &str, cause: &str) -> bool {
    reason == cause || (cause.contains('*') && cause_of(reason) == cause)
}

/// The name before the first colon, if that looks like the name of a class.
fn class_of(text: &str) -> Option<&str> {
    let (name, _) = text.split_once(':')?;
    let is_name = name.chars().all(|it| it.is_alphanumeric() || it == '_' || it == '.');
    let digits = name.bytes().filter(u8::is_ascii_digit).count();
    (is_name && digits <= 3 && !name.starts_with(char::is_numeric) && name.ends_with(char::is_alphabetic))
        .then_some(name)
}

fn masked(text: &str) -> String {
    let class = class_of(text).filter(|class| text[class.len()..].starts_with(": ")).unwrap_or_default();
    let (mut cause, mut rest) = (class.to_owned(), &text[class.len()..]);
    // In JSON the quoted texts are the cause.
    let mut is_json = false;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        is_json |= first == '{';
        let quoted = (matches!(first, '\'' | '"' | '`') && !is_json).then(|| after.split_once(first)).flatten();
        if let Some((_, behind)) = quoted {
            cause.extend([first, '*', first]);
            rest = behind;
        } else if first.is_control() {
            // A cause is typed on one line.
            cause.push_str(" * ");
            rest = after.trim_start_matches(|it: char| it.is_whitespace() || it.is_control());
        } else if ends_word(first) {
            cause.push(first);
            rest = after;
        } else {
            let (whole, behind) = rest.split_at(rest.find(ends_word).unwrap_or(rest.len()));
            let word = whole.trim_end_matches(['.', ':', '!', '?']);
            let varies = is_id(word) && !is_code(word, &cause);
            cause.extend([if varies { "*" } else { word }, &whole[word.len()..]]);
            rest = behind;
        }
    }
    cause
}

/// Chinese, Japanese and Thai have no spaces between words, so each of their letters stands alone.
fn ends_word(letter: char) -> bool {
    let stands_alone = matches!(letter, '\u{e00}'..='\u{e4f}' | '\u{3000}'..='\u{9fff}');
    stands_alone || letter.is_whitespace() || letter.is_control() || ",;=()[]{}<>\"，：".contains(letter)
}

/// Whether a word is a name such as EC2, or the status that the text before it announces.
fn is_code(word: &str, before: &str) -> bool {
    let before = before.trim_end_matches([' ', ':', '=', '"']).rsplit([' ', '"', '(', '_']).next().unwrap_or_default();
    match word.as_bytes() {
        [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9'] => {
            ["http", "status", "code"].iter().any(|it| before.eq_ignore_ascii_case(it))
        }
        [name @ .., b'0'..=b'9'] => !name.is_empty() && name.iter().all(u8::is_ascii_uppercase),
        _ => false,
    }
}

/// Whether a word is a number, an address, a path, or a hash that happens to lack digits.
fn is_id(word: &str) -> bool {
    word.contains(|it: char| it.is_numeric() || it == '@')
        || word.contains("://")
        || (word.starts_with('/') && word.len() > 1)
        || (word.len() >= 7 && word.bytes().all(|it| it.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_varies_between_failures_of_one_cause_is_masked() {
        for (reason, cause) in [
            ("Declined: 7 of ada [at shop.py:11 in pay, from a.py:3 in run]", "Declined: * [at shop.py:11 in pay]"),
            ("S3Error:  [at a.py:1 in f]", "S3Error: * [at a.py:1 in f]"),
            ("Retry: x (caused by OSError: 7) [at a.py:1 in f]", "Retry: * (caused by OSError: *) [at a.py:1 in f]"),
            ("no answer from 10.0.0.7:443 after 1.5s.", "no answer from * after *."),
            ("S3Error: can't read /tmp/a for 'ada' (ada@example.org)", "S3Error: can't read * for '*' (*)"),
            ("order42: id=0f8fad5b-d9cb-469f, hash deadbeef", "*: id=*, hash *"),
            (r#"status {"error":"rate_limited","id":"a1"}"#, r#"status {"error":"rate_limited","id":"*"}"#),
            ("订单 ４２ 失败", "订单 * 失败"),
            ("用户123不存在", "用户*不存在"),
            ("ORA-12541", "ORA-12541"),
            ("S3 gave HTTP 503 for 404, status: 429", "S3 gave HTTP 503 for *, status: 429"),
            ("Error: boom\n    at run (/app/w.js:10:5)", "Error: boom * at run (*)"),
            ("the bank is down", "the bank is down"),
            ("", ""),
        ] {
            assert_eq!(cause_of(reason), cause);
            assert_eq!(cause_of(cause), cause);
            assert!(has_cause(reason, cause) && has_cause(reason, reason));
        }
        assert!(!has_cause("order 7 is late", "order 8 is late"));
    }

    #[test]
    fn reasons_that_are_cut_at_different_words_have_one_cause() {
        let cut = |id: &str| format!("order {id}{}", " has many words".repeat(20))[..REASON_BYTES_MAX].to_owned();
        assert_eq!(cause_of(&cut("7")), cause_of(&cut("7000000")));
    }

    proptest! {
        #[test]
        fn a_cause_fits_and_equals_its_reason_unless_it_has_a_star(
            reason in r#"(A: |é|[a-f1 '"{:]| \[at |\]|\(caused by |\PC){0,200}"#
        ) {
            let cause = cause_of(&reason);
            prop_assert!(cause.len() <= REASON_BYTES_MAX && (cause == reason || cause.contains('*')));
        }
    }
}
