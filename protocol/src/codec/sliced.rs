//! Fields that become slices of the bytes that they are decoded from, and not copies.
//!
//! serde gives a field no way to reach the owner of its input, so the thread keeps that owner meanwhile. Only fields
//! whose readers drop them soon use this: a slice keeps its whole source alive.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

thread_local! {
    static SOURCE: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// [`decode_stored`](super::decode_stored), but the values and bodies of batches are slices of `bytes`.
#[doc(hidden)]
pub fn decode_sliced<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, String> {
    SOURCE.set(bytes.clone());
    let decoded = super::decode_stored(bytes);
    SOURCE.take();
    decoded
}

/// Reads what [`Bytes`] reads. The result is a slice within [`decode_sliced`], and a copy elsewhere.
pub(crate) fn sliced<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    deserializer.deserialize_byte_buf(Slicing)
}

struct Slicing;

impl<'de> Visitor<'de> for Slicing {
    type Value = Bytes;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("byte array")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        let slice = |source: &Bytes| source.as_ptr_range().contains(&bytes.as_ptr()).then(|| source.slice_ref(bytes));
        let sliced = SOURCE.try_with(|source| slice(&source.borrow())).ok().flatten();
        Ok(sliced.unwrap_or_else(|| Bytes::copy_from_slice(bytes)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Bytes, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, numbers: A) -> Result<Bytes, A::Error> {
        Bytes::deserialize(SeqAccessDeserializer::new(numbers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Put;
    use crate::codec::{decode, encode};

    #[test]
    fn a_value_is_a_slice_only_where_that_is_asked_for() {
        let put = Put { key: "k".into(), value: "value".into(), ..Put::default() };
        let bytes = encode(&put);
        let (slice, copy): (Put, Put) = (decode_sliced(&bytes).unwrap(), decode("Put", &bytes).unwrap());
        assert_eq!([&slice, &copy], [&put, &put]);
        assert_eq!([slice, copy].map(|put| bytes.as_ptr_range().contains(&put.value.as_ptr())), [true, false]);
    }

    #[test]
    fn a_value_may_be_text_or_numbers() {
        for bytes in [encode(&("k", "ab")), encode(&("k", [97, 98]))] {
            assert_eq!(decode_sliced::<Put>(&bytes).unwrap().value, "ab");
        }
    }
}
