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
    slicing(bytes, |bytes| super::decode_stored(bytes))
}

/// Runs any decoding in that way.
pub(super) fn slicing<T>(bytes: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    SOURCE.set(bytes.clone());
    let decoded = decode(bytes);
    SOURCE.take();
    decoded
}

/// Whether these bytes lie in the memory of those.
#[inline]
pub(super) fn is_part(bytes: &[u8], source: &[u8]) -> bool {
    source.as_ptr_range().contains(&bytes.as_ptr())
}

/// Reads what [`Bytes`] reads. The result is a slice within [`slicing`], and a copy elsewhere.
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
        let slice = |source: &Bytes| is_part(bytes, source).then(|| source.slice_ref(bytes));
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
    use crate::codec::{decode, decode_request_with_items, encode};
    use crate::command::{Request, RequestHeader};
    use crate::frame::Frame;
    use crate::queue::{BatchMessage, EnqueueBatch, Header};

    #[test]
    fn a_value_is_a_slice_only_where_that_is_asked_for() {
        let put = Put { key: "k".into(), value: "value".into(), ..Put::default() };
        let bytes = encode(&put);
        let (slice, copy): (Put, Put) = (decode_sliced(&bytes).unwrap(), decode("Put", &bytes).unwrap());
        assert_eq!([&slice, &copy], [&put, &put]);
        assert_eq!([slice, copy].map(|put| bytes.as_ptr_range().contains(&put.value.as_ptr())), [true, false]);
    }

    #[test]
    fn the_bodies_of_a_request_share_a_copy_of_its_frame_unless_it_has_much_else() {
        for (header_bytes, are_shared) in [(0, true), (400, false)] {
            let headers = vec![Header::new("padding", "p".repeat(header_bytes))];
            let messages =
                [1, 2].map(|byte| BatchMessage { headers: headers.clone(), ..BatchMessage::new(vec![byte; 1_000]) });
            let batch = EnqueueBatch::new("q", messages);
            let frame = Frame::request(1, &RequestHeader::default(), &batch.clone().into());
            let Ok((_, Request::EnqueueBatch(decoded), _)) = decode_request_with_items(frame.command, &frame.body)
            else {
                panic!("the frame has a batch");
            };
            assert_eq!(decoded, batch);
            assert!(decoded.messages.iter().all(|message| message.body.is_unique() != are_shared));
        }
    }

    #[test]
    fn a_value_may_be_text_or_numbers() {
        for bytes in [encode(&("k", "ab")), encode(&("k", [97, 98]))] {
            assert_eq!(decode_sliced::<Put>(&bytes).unwrap().value, "ab");
        }
    }
}
