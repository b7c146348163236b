//! Tags that make every message and value unique: the run, the worker that wrote it, and the worker's count.
//!
//! A tag is at the front of the bytes and dots fill the rest, so bytes that were truncated, mixed or made up do not
//! parse as a tag. A REST message is text and has the same numbers as hexadecimal digits.

use bytes::Bytes;
use serde::Deserialize;

/// Bytes of a tag, and so the minimum for a body or value of a run with `--verify`.
pub(crate) const TAG_BYTES: usize = 24;
/// The byte that follows a tag, up to the length of the body or value.
const PADDING: u8 = b'.';

/// The worker that wrote a message or value, and the worker's count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
pub(crate) struct Tag {
    /// The worker's number.
    pub(crate) writer: u64,
    /// The worker's count.
    pub(crate) number: u64,
}

impl Tag {
    /// A message or value with this tag, of `length` bytes but at least [`TAG_BYTES`].
    pub(crate) fn bytes(self, run: u64, length: usize) -> Bytes {
        let mut bytes = vec![PADDING; length.max(TAG_BYTES)];
        for (index, number) in [run, self.writer, self.number].into_iter().enumerate() {
            bytes[8 * index..8 * index + 8].copy_from_slice(&number.to_be_bytes());
        }
        bytes.into()
    }

    /// Parses what [`Tag::bytes`] made with the same run and length.
    pub(crate) fn of_bytes(bytes: &[u8], run: u64, length: usize) -> Option<Self> {
        let number = |index: usize| Some(u64::from_be_bytes(bytes.get(8 * index..8 * index + 8)?.try_into().ok()?));
        let is_ours = bytes.len() == length.max(TAG_BYTES) && number(0)? == run;
        let tag = Self { writer: number(1)?, number: number(2)? };
        (is_ours && bytes[TAG_BYTES..].iter().all(|byte| *byte == PADDING)).then_some(tag)
    }

    /// A REST message with this tag.
    pub(crate) fn text(self, run: u64) -> String {
        format!("{run:016x}{:016x}{:016x}", self.writer, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: Tag = Tag { writer: 3, number: 77 };

    #[test]
    fn only_bytes_with_a_tag_of_this_run_are_parsed() {
        for length in [0, 24, 25, 300] {
            assert_eq!(Tag::of_bytes(&TAG.bytes(9, length), 9, length), Some(TAG));
        }
        let bytes = TAG.bytes(9, 40);
        assert_eq!(Tag::of_bytes(&bytes, 8, 40), None, "another run");
        assert_eq!(Tag::of_bytes(&bytes[..39], 9, 40), None, "cut");
        assert_eq!(Tag::of_bytes(&[], 9, 40), None);
        let mut spoilt = bytes.to_vec();
        spoilt[39] ^= 1;
        assert_eq!(Tag::of_bytes(&spoilt, 9, 40), None);
    }

    #[test]
    fn the_text_of_a_tag_is_unique() {
        assert_eq!(TAG.text(9), "00000000000000090000000000000003000000000000004d");
        assert_ne!(TAG.text(9), Tag { writer: 4, ..TAG }.text(9));
    }
}
