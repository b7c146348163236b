//! Writes answers. A derived serializer for each would take much longer to compile, and `serde_json::Value` cannot hold
//! JSON as it was written.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::StatusCode;
use serde::de::IgnoredAny;
use trine_protocol::cache::Version;
use trine_protocol::queue::Header;

use crate::http::reply::{JSON, Reply};

/// How a client wants to get data.
#[derive(Clone, Copy, Default)]
pub(super) enum Encoding {
    #[default]
    Text,
    Json,
    Base64,
    /// After the JSON, in the frame of a call stream.
    Raw,
}

/// A text of JSON, which may still be growing.
pub(super) struct Json {
    bytes: Vec<u8>,
    encoding: Encoding,
    /// The payloads that follow the text, and the sum of their lengths.
    raw: (Vec<Bytes>, usize),
}

impl Json {
    pub(super) fn new(encoding: Encoding) -> Self {
        Self { bytes: Vec::new(), encoding, raw: (Vec::new(), 0) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Begins a value or a member, after a comma if one stands before it.
    fn begin(&mut self, bytes: &[u8]) {
        if !matches!(self.bytes.last(), None | Some(b'{' | b'[' | b':')) {
            self.bytes.push(b',');
        }
        self.bytes.extend_from_slice(bytes);
    }

    pub(super) fn name(&mut self, name: &str) {
        name.write(self);
        self.bytes.push(b':');
    }

    pub(super) fn member(&mut self, name: &str, value: &dyn ToJson) {
        self.name(name);
        value.write(self);
    }

    pub(super) fn object(&mut self, members: &dyn Fn(&mut Self)) {
        self.begin(b"{");
        members(self);
        self.bytes.push(b'}');
    }

    pub(super) fn list(&mut self, items: &dyn Fn(&mut Self)) {
        self.begin(b"[");
        items(self);
        self.bytes.push(b']');
    }

    pub(super) fn into_value(self) -> serde_json::Value {
        serde_json::from_slice(&self.bytes).expect("the text is whole")
    }

    pub(super) fn reply(mut self, status: StatusCode) -> Reply {
        let (payloads, raw_bytes) = self.raw;
        self.bytes.reserve_exact(raw_bytes);
        payloads.iter().for_each(|payload| self.bytes.extend_from_slice(payload));
        // Boxed, because only its length counts as request memory.
        Reply::text(status, JSON, self.bytes.into_boxed_slice()).ending_with_raw(raw_bytes)
    }
}

/// The type of a plain value in an answer.
pub(super) trait ToJson {
    fn write(&self, json: &mut Json);
}

macro_rules! as_displayed {
    ($($type:ty),*) => {$(
        impl ToJson for $type {
            fn write(&self, json: &mut Json) {
                json.begin(b"");
                serde_json::to_writer(&mut json.bytes, self).expect("a vector grows");
            }
        }
    )*};
}
as_displayed!(bool, u8, u32, u64, i64);

impl ToJson for String {
    fn write(&self, json: &mut Json) {
        self.as_str().write(json);
    }
}

impl ToJson for Version {
    fn write(&self, json: &mut Json) {
        self.to_string().write(json);
    }
}

impl ToJson for Json {
    fn write(&self, json: &mut Json) {
        json.begin(&self.bytes);
    }
}

impl ToJson for Vec<Header> {
    fn write(&self, json: &mut Json) {
        json.object(&|json| self.iter().for_each(|header| json.member(&header.name, &header.value)));
    }
}

impl ToJson for str {
    fn write(&self, json: &mut Json) {
        json.begin(b"");
        serde_json::to_writer(&mut json.bytes, self).expect("a vector grows");
    }
}

impl<T: ToJson + ?Sized> ToJson for &T {
    fn write(&self, json: &mut Json) {
        T::write(self, json);
    }
}

/// Data, in the client's encoding or in the nearest one that can hold it.
impl ToJson for Bytes {
    fn write(&self, json: &mut Json) {
        if matches!(json.encoding, Encoding::Raw) {
            json.begin(format!(r#"{{"raw":[{},{}]}}"#, json.raw.1, self.len()).as_bytes());
            json.raw.0.push(self.clone());
            json.raw.1 += self.len();
            return;
        }
        json.object(&|json| match (json.encoding, std::str::from_utf8(self)) {
            (Encoding::Base64 | Encoding::Raw, _) | (_, Err(_)) => json.member("base64", &STANDARD.encode(self)),
            (Encoding::Text, Ok(text)) => json.member("text", &text),
            (Encoding::Json, Ok(text)) => match serde_json::from_str(text) {
                Ok(IgnoredAny) => {
                    json.name("json");
                    json.begin(text.trim_ascii().as_bytes());
                }
                Err(_) => json.member("text", &text),
            },
        });
    }
}

/// The type of an optional member in an answer.
pub(super) trait Optional {
    type Value;

    /// None if the member is left out.
    fn present(&self) -> Option<&Self::Value>;
}

impl<T> Optional for Option<T> {
    type Value = T;

    fn present(&self) -> Option<&T> {
        self.as_ref()
    }
}

/// The protocol has the default of these types for "none".
macro_rules! optional_unless_default {
    ($($type:ty),*) => {$(
        impl Optional for $type {
            type Value = Self;

            fn present(&self) -> Option<&Self> {
                (*self != Self::default()).then_some(self)
            }
        }
    )*};
}
optional_unless_default!(bool, u32, u64, String);
