//! Walks through valid JSON, so that `check` reads each value once, and only as deep as the shape goes.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The rest of a valid JSON text, from the start of a value or a name, or from the end of an object or a list.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a>(&'a str);

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Cursor<'a> {
    pub(super) fn new(valid_json: &'a str) -> Self {
        Self(valid_json.trim_ascii_start())
    }

    /// Goes into the object or list that begins here with `opening`. False if another value does.
    pub(super) fn enter(&mut self, opening: char) -> bool {
        self.0.strip_prefix(opening).map(|inside| self.0 = inside.trim_ascii_start()).is_some()
    }

    /// Goes behind the object or list if it ends here.
    pub(super) fn leave(&mut self) -> bool {
        let is_at_end = self.0.starts_with(['}', ']']);
        if is_at_end {
            self.advance(1);
        }
        is_at_end
    }

    /// Takes the next value as it was written. `RawValue` would read it twice.
    pub(super) fn take_value(&mut self) -> &'a str {
        let (IgnoredAny, bytes) = self.peek().expect("the JSON is valid");
        let value = &self.0[..bytes];
        self.advance(bytes);
        value
    }

    /// Takes the next value or name if it is a string of valid Unicode.
    pub(super) fn take_string(&mut self) -> Option<Cow<'a, str>> {
        let (Text(text), bytes) = self.0.starts_with('"').then(|| self.peek())??;
        self.advance(bytes);
        Some(text)
    }

    fn peek<T: Deserialize<'a>>(self) -> Option<(T, usize)> {
        let mut values = serde_json::Deserializer::from_str(self.0).into_iter();
        Some((values.next()?.ok()?, values.byte_offset()))
    }

    /// Skips so many bytes, and the punctuation after them.
    fn advance(&mut self, bytes: usize) {
        let after = self.0[bytes..].trim_ascii_start();
        self.0 = after.strip_prefix([':', ',']).map_or(after, str::trim_ascii_start);
    }
}

#[cfg(test)]
mod tests {
    use super::Cursor;

    #[test]
    fn values_are_taken_as_they_were_written() {
        let object =
            " { \"\\u0061\" :\t1e3 ,\r\n\"b\":{\"c\": [1, \"}\"]},\"\":[true,[] , \",:\\\"\" ] , \"\\ud83d\":null}";
        let mut cursor = Cursor::new(object);
        assert!(!cursor.enter('[') && cursor.enter('{'));
        assert_eq!(
            (cursor.take_string().unwrap(), cursor.take_string(), cursor.take_value()),
            ("a".into(), None, "1e3")
        );
        assert_eq!((cursor.take_string().unwrap(), cursor.take_value()), ("b".into(), r#"{"c": [1, "}"]}"#));
        assert!(cursor.take_string().unwrap().is_empty() && cursor.enter('['));
        assert_eq!(cursor.take_value(), "true");
        assert!(cursor.enter('[') && cursor.leave() && !cursor.leave());
        assert_eq!(cursor.take_string().unwrap(), ",:\"");
        assert!(cursor.leave());
        assert_eq!((cursor.take_string(), cursor.take_value(), cursor.take_value()), (None, r#""\ud83d""#, "null"));
        assert!(cursor.leave());
    }
}
