//! Escapes untrusted text for a terminal, a table or a log, so that it is displayed and has no other effect.
//!
//! Names and messages may have any character. A line break in the name of a queue would add a line to a table, an
//! escape code would clear the screen, and a bidirectional mark would show the text around it backwards. [`escaped`]
//! writes them as `\n`, `\u{1b}` and `\u{202e}`, and [`escaped_json`] as `\n`, `\u001b` and `\u202e`.
//!
//! # Invariants
//! - All other characters stay as they are, quotes and backslashes too. So a text that is escaped already does not
//!   change.
//!
//! # Caveats
//! - A name may contain a literal backslash and `n`, which look like an escaped line break. `--json` distinguishes
//!   them.
//! - Letters of different scripts may look the same.

use std::borrow::Cow;

/// The text on one line, with a visible form for each character that would act instead of being shown.
pub fn escaped(text: &str) -> Cow<'_, str> {
    escape(text, acts, in_text)
}

/// The same for JSON, which keeps its value. JSON itself only requires escapes below U+0020.
pub fn escaped_json(json: &str) -> Cow<'_, str> {
    escape(json, acts_within_lines, |c, out| out.push_str(&format!("\\u{:04x}", u32::from(c))))
}

/// The rule for all that the program writes to its standard streams: a JSON object gets the escapes of JSON, and any
/// other text those of [`escaped`]. Line breaks and tabs stay.
pub fn harmless(output: &str) -> Cow<'_, str> {
    match escape(output, acts_within_lines, in_text) {
        Cow::Owned(_) if is_json(output) => escaped_json(output),
        text => text,
    }
}

/// The text, or its first bytes and an ellipsis if it has more than `bytes_max`.
pub fn cut(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    let end = text.floor_char_boundary(bytes_max);
    Cow::Owned(format!("{}...", &text[..end]))
}

/// Whether the text consists of JSON values, and begins with an object.
fn is_json(text: &str) -> bool {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<serde::de::IgnoredAny>();
    text.starts_with('{') && values.all(|value| value.is_ok())
}

fn escape(text: &str, acts: fn(char) -> bool, write: fn(char, &mut String)) -> Cow<'_, str> {
    if !text.chars().any(acts) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match acts(c) {
            true => write(c, &mut out),
            false => out.push(c),
        }
    }
    Cow::Owned(out)
}

fn in_text(c: char, out: &mut String) {
    out.extend(c.escape_default());
}

fn acts_within_lines(c: char) -> bool {
    acts(c) && !matches!(c, '\n' | '\t')
}

/// Whether a terminal obeys the character, or the character has no width and changes its neighbours. The joiners of
/// words and emoji (U+200C, U+200D) belong to the text.
fn acts(c: char) -> bool {
    let marks = matches!(
        c,
        '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    );
    marks || c.is_control()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_act_is_written_out_and_the_rest_stays() {
        for (text, want) in [
            ("orders", "orders"),
            ("a\nb\tc\r", "a\\nb\\tc\\r"),
            ("\u{1b}[2J", "\\u{1b}[2J"),
            ("\u{9b}2J", "\\u{9b}2J"),
            ("a\u{202e}b", "a\\u{202e}b"),
            ("\"it's\" C:\\new", "\"it's\" C:\\new"),
            ("żółć 注文 👩\u{200d}🚀 e\u{301}", "żółć 注文 👩\u{200d}🚀 e\u{301}"),
        ] {
            assert_eq!(escaped(text), want);
            assert_eq!(escaped(&escaped(text)), want, "twice is as once");
        }
        assert_eq!(harmless("{a\n\tb\u{1b}"), "{a\n\tb\\u{1b}");
    }

    #[test]
    fn json_keeps_its_value_and_no_character_that_acts() {
        let name: String = ('\0'..=char::MAX).filter(|c| acts(*c)).flat_map(|c| ['\\', c, '"', 'ż']).collect();
        let object = serde_json::json!({ &name: [&name] });
        let printed = format!("{object}\n");
        let printed = harmless(&printed);
        assert_eq!(printed.matches(acts).collect::<String>(), "\n");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&printed).unwrap(), object);
    }

    #[test]
    fn a_text_is_cut_between_characters() {
        assert_eq!([cut("żółć", 8), cut("żółć", 5), cut("żółć", 0)], ["żółć", "żó...", "..."]);
    }
}
