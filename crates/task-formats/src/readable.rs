//! JSON as people read it. A search for "Müller" must not depend on how the sender has escaped that name.

use bytes::Bytes;
use trine_protocol::limits::RECORDED_BYTES_MAX;

/// The start of a body or a result, as people read it.
pub fn text_of(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let is_json = text.starts_with(['{', '[', '"']);
    if is_json { readable(&text) } else { cut(&text, RECORDED_BYTES_MAX) }
}

/// The start of some JSON, in which only quotes and backslashes stay escaped.
pub(crate) fn readable(json: &str) -> String {
    let start = cut(json, RECORDED_BYTES_MAX);
    if !start.contains('\\') {
        return start;
    }
    cut(&rewrite_strings(json, RECORDED_BYTES_MAX, escaped), RECORDED_BYTES_MAX)
}

/// A text with a backslash before each quote and each backslash, as [`text_of`] shows it inside JSON.
pub fn escaped(text: &str) -> String {
    text.replace('\\', r"\\").replace('"', r#"\""#)
}

/// Some JSON without any escapes.
pub fn unescaped(json: &str) -> String {
    rewrite_strings(json, usize::MAX, str::to_owned)
}

/// Decodes the strings in some JSON, and writes each with `write`. From a broken string on, or once the result has more
/// than `bytes_min` bytes, the rest stays as it is.
fn rewrite_strings(json: &str, bytes_min: usize, write: fn(&str) -> String) -> String {
    let mut text = String::new();
    let mut rest = json;
    while let Some(quote) = rest.find('"').filter(|_| text.len() <= bytes_min) {
        // Read as bytes, a string may have half of a surrogate pair, which JavaScript writes for an emoji that was cut.
        let mut strings = serde_json::Deserializer::from_str(&rest[quote..]).into_iter::<Bytes>();
        let Some(Ok(string)) = strings.next() else { break };
        text.extend([&rest[..quote], "\"", &write(&String::from_utf8_lossy(&string)), "\""]);
        rest = &rest[quote + strings.byte_offset()..];
    }
    text + rest
}

/// At most so many bytes of a text, and `…` if it had more.
pub fn cut(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(bytes_max);
    format!("{}…", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quotes_and_backslashes_stay_escaped() {
        let json = r#"{"to": "M\u00fcller \ud83d\ude00", "in": ["C:\\u0041", "a \"b\""]}"#;
        assert_eq!(text_of(json.as_bytes()), r#"{"to": "Müller 😀", "in": ["C:\\u0041", "a \"b\""]}"#);
        assert_eq!(unescaped(json), r#"{"to": "Müller 😀", "in": ["C:\u0041", "a "b""]}"#);
    }

    #[test]
    fn what_is_no_json_stays_as_it_is() {
        assert_eq!(unescaped(r#"["\u00fc", "\q", "open"#), r#"["ü", "\q", "open"#);
        assert_eq!(text_of(br"C:\new\u00fc"), r"C:\new\u00fc");
    }
}
