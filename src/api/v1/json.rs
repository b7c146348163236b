//! Writes the objects of answers. A derived serializer for each would take much longer to compile, and
//! `serde_json::Value` cannot hold JSON as it was written.

use hyper::StatusCode;
use serde_json::value::RawValue;

use crate::api::http::reply::{JSON, Reply};

/// An object that lacks its closing brace.
#[must_use]
pub(super) struct Json(Vec<u8>);

impl Json {
    pub(super) fn new() -> Self {
        Self(vec![b'{'])
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    fn string(mut self, text: &str) -> Self {
        serde_json::to_writer(&mut self.0, text).expect("a vector grows");
        self
    }

    fn push(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn comma(self) -> Self {
        if matches!(self.0.last(), Some(b'{' | b'[')) { self } else { self.push(b",") }
    }

    fn name(self, name: &str) -> Self {
        self.comma().string(name).push(b":")
    }

    pub(super) fn text(self, name: &str, text: &str) -> Self {
        self.name(name).string(text)
    }

    /// Leaves an empty text out.
    pub(super) fn text_if(self, name: &str, text: &str) -> Self {
        if text.is_empty() { self } else { self.text(name, text) }
    }

    pub(super) fn number(self, name: &str, number: impl Into<i128>) -> Self {
        self.name(name).push(number.into().to_string().as_bytes())
    }

    /// Leaves 0 out.
    pub(super) fn number_if(self, name: &str, number: impl Into<i128>) -> Self {
        self.maybe(name, Some(number.into()).filter(|number| *number != 0))
    }

    pub(super) fn maybe(self, name: &str, number: Option<i128>) -> Self {
        match number {
            Some(number) => self.number(name, number),
            None => self,
        }
    }

    pub(super) fn flag(self, name: &str, flag: bool) -> Self {
        self.name(name).push(if flag { b"true" } else { b"false" })
    }

    pub(super) fn raw(self, name: &str, json: &RawValue) -> Self {
        self.name(name).push(json.get().as_bytes())
    }

    /// Leaves None out.
    pub(super) fn object(self, name: &str, object: impl Into<Option<Self>>) -> Self {
        match object.into() {
            Some(object) => self.name(name).push(&object.0).push(b"}"),
            None => self,
        }
    }

    pub(super) fn list(self, name: &str, objects: &mut dyn Iterator<Item = Self>) -> Self {
        objects.fold(self.name(name).push(b"["), |list, object| list.comma().push(&object.0).push(b"}")).push(b"]")
    }

    pub(super) fn texts(self, name: &str, texts: &[String]) -> Self {
        texts.iter().fold(self.name(name).push(b"["), |list, text| list.comma().string(text)).push(b"]")
    }

    pub(super) fn numbers(self, name: &str, numbers: &[u64]) -> Self {
        let push = |list: Self, number: &u64| list.comma().push(number.to_string().as_bytes());
        numbers.iter().fold(self.name(name).push(b"["), push).push(b"]")
    }

    pub(super) fn reply(self) -> Reply {
        self.reply_with(StatusCode::OK)
    }

    pub(super) fn reply_with(self, status: StatusCode) -> Reply {
        // Boxed, because only its length counts as request memory.
        Reply::text(status, JSON, self.push(b"}").0.into_boxed_slice())
    }
}
