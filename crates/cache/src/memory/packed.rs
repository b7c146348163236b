//! A key and its cell in one allocation.
//!
//! ```text
//!   key | flags | epoch | count | writer | content type? | identity? | expiry? | value, or blob number and length?
//! ```
//! Numbers are varints (LEB128), and strings begin with their length. The flags say which of the parts with a question
//! mark are present. The owner is stored elsewhere, because few keys have one.
//!
//! # Invariants
//! - The bytes refer to no table, so they are also the key's form on disk. That format never changes.
//! - A [`Packed`] is well formed, because it was either built here or checked.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::ids::NodeId;
use trine_primitives::ledger::Identity;
use trine_protocol::cache::Version;

use super::Tier;
use super::cell::{BlobRef, Cell, Owner, Summary};
use super::coordination::is_coordination;
use crate::message::Versioned;

const VALUE: u8 = 1;
const BLOB: u8 = 1 << 1;
const CONTENT_TYPE: u8 = 1 << 2;
const IDENTITY: u8 = 1 << 3;
const EXPIRES: u8 = 1 << 4;
const FLUSHED: u8 = 1 << 5;
const EVICTABLE: u8 = 1 << 6;
/// The key has no cell any more, and nothing follows the flags.
const TOMBSTONE: u8 = 1 << 7;
/// The same bit in the flags of a cell, which other parts follow.
const SPARES_REDIS: u8 = TOMBSTONE;

/// From this length on, a reader shares the value's allocation and gets no copy.
const SHARED_BYTES_MIN: usize = 256;
/// More than the numbers and the writer take.
const HEADER_BYTES_MAX: usize = 96;

/// A key with its cell, or a tombstone for the key. Compares by the key alone.
#[derive(Clone, Debug)]
pub(super) struct Packed(Arc<[u8]>);

/// The parts of a cell, borrowed from its bytes.
#[derive(Debug)]
pub(super) struct Parts<'a> {
    key: &'a [u8],
    flags: u8,
    pub(super) version: Version,
    writer: &'a [u8],
    content_type: &'a [u8],
    identity: &'a [u8],
    pub(super) expires_ms: u64,
    pub(super) blob: Option<BlobRef>,
    /// Empty for a blob.
    pub(super) value: &'a [u8],
}

impl Packed {
    pub(super) fn new(key: &str, cell: &Cell) -> Self {
        let Cell { stored, writer, owner: _, flushed, identity, evictable, blob, spares_redis } = cell;
        let flag = |flag: u8, is_set: bool| if is_set { flag } else { 0 };
        let flags = flag(VALUE, stored.value.is_some())
            | flag(BLOB, blob.is_some())
            | flag(CONTENT_TYPE, !stored.content_type.is_empty())
            | flag(IDENTITY, !identity.is_nobody())
            | flag(EXPIRES, stored.expires_ms > 0)
            | flag(FLUSHED, *flushed)
            | flag(EVICTABLE, *evictable)
            | flag(SPARES_REDIS, *spares_redis);
        let mut bytes = Vec::with_capacity(HEADER_BYTES_MAX + key.len() + stored.bytes() + identity.as_str().len());
        put_bytes(&mut bytes, key.as_bytes());
        bytes.push(flags);
        put_number(&mut bytes, stored.version.epoch);
        put_number(&mut bytes, stored.version.count);
        put_bytes(&mut bytes, writer.as_bytes());
        for text in [stored.content_type.as_str(), identity.as_str()].into_iter().filter(|text| !text.is_empty()) {
            put_bytes(&mut bytes, text.as_bytes());
        }
        if stored.expires_ms > 0 {
            put_number(&mut bytes, stored.expires_ms);
        }
        match blob {
            Some(blob) => {
                put_number(&mut bytes, blob.number);
                put_number(&mut bytes, blob.bytes);
            }
            None => bytes.extend_from_slice(stored.value.as_deref().unwrap_or_default()),
        }
        Self(bytes.into())
    }

    /// A tombstone, which records that the key has no cell.
    pub(super) fn tombstone(key: &str) -> Self {
        let mut bytes = Vec::with_capacity(key.len() + 3);
        put_bytes(&mut bytes, key.as_bytes());
        bytes.push(TOMBSTONE);
        Self(bytes.into())
    }

    /// Takes bytes from the disk or from another node, and also returns their key; None unless they are well formed.
    pub(super) fn checked(bytes: &[u8]) -> Option<(&str, Self)> {
        let mut rest = bytes;
        let key = std::str::from_utf8(take_bytes(&mut rest)?).ok()?;
        if rest != [TOMBSTONE] {
            let Parts { writer, content_type, identity, blob, .. } = Parts::of(bytes)?;
            // A start checks millions of cells, and most of these texts are empty.
            let is_text = |text: &[u8]| text.is_empty() || std::str::from_utf8(text).is_ok();
            let has_texts = NodeId::is_name(writer) && is_text(content_type) && is_text(identity);
            if !has_texts || blob.is_some_and(|blob| u32::try_from(blob.bytes).is_err()) {
                return None;
            }
        }
        Some((key, Self(bytes.into())))
    }

    /// The number of references to this allocation: from tables, lists and readers, the caller's included.
    pub(super) fn holders(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn key(&self) -> &str {
        text(self.borrow())
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.after_key() == [TOMBSTONE]
    }

    pub(super) fn has_value(&self) -> bool {
        self.after_key()[0] & VALUE != 0
    }

    pub(super) fn blob(&self) -> Option<BlobRef> {
        if self.after_key()[0] & BLOB == 0 { None } else { self.parts().blob }
    }

    fn after_key(&self) -> &[u8] {
        let mut rest = self.bytes();
        match take_bytes(&mut rest) {
            Some(_key) => rest,
            None => &[],
        }
    }

    /// The parts of a cell. It must not be a tombstone.
    pub(super) fn parts(&self) -> Parts<'_> {
        Parts::of(&self.0).expect("it is well formed, and not a tombstone")
    }

    pub(super) fn stored(&self) -> Versioned {
        self.versioned(&self.parts())
    }

    pub(super) fn cell(&self, owner: Option<Owner>) -> Cell {
        let parts = self.parts();
        Cell {
            stored: self.versioned(&parts),
            writer: text(parts.writer).parse().expect("it was a node's name"),
            owner,
            flushed: parts.is_flushed(),
            spares_redis: parts.spares_redis(),
            identity: parts.identity(),
            evictable: parts.flags & EVICTABLE != 0,
            blob: parts.blob,
        }
    }

    fn versioned(&self, parts: &Parts<'_>) -> Versioned {
        let length = parts.value.len();
        let value = if !parts.has_value() {
            None
        } else if length < SHARED_BYTES_MIN {
            Some(Bytes::copy_from_slice(parts.value))
        } else {
            // The value is the last part of the allocation.
            let whole = Bytes::from_owner(Arc::clone(&self.0));
            Some(whole.slice(self.0.len() - length..))
        };
        let content_type = text(parts.content_type).to_owned();
        Versioned { version: parts.version, value, content_type, expires_ms: parts.expires_ms }
    }
}

impl<'a> Parts<'a> {
    fn of(mut rest: &'a [u8]) -> Option<Self> {
        let rest = &mut rest;
        let key = take_bytes(rest)?;
        let flags = *rest.split_off_first()?;

        let version = Version { epoch: take_number(rest)?, count: take_number(rest)? };
        let writer = take_bytes(rest)?;
        let content_type = if flags & CONTENT_TYPE != 0 { take_bytes(rest)? } else { &[] };
        let identity = if flags & IDENTITY != 0 { take_bytes(rest)? } else { &[] };
        let expires_ms = if flags & EXPIRES != 0 { take_number(rest)? } else { 0 };
        let blob = match flags & BLOB {
            0 => None,
            _ => Some(BlobRef { number: take_number(rest)?, bytes: take_number(rest)? }),
        };
        Some(Self { key, flags, version, writer, content_type, identity, expires_ms, blob, value: rest })
    }

    pub(super) fn has_value(&self) -> bool {
        self.flags & VALUE != 0
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.flags & FLUSHED != 0
    }

    pub(super) fn spares_redis(&self) -> bool {
        self.flags & SPARES_REDIS != 0
    }

    pub(super) fn is_coordination(&self) -> bool {
        self.has_value() && is_coordination(text(self.key), self.content_type, self.expires_ms)
    }

    pub(super) fn identity(&self) -> Identity {
        if self.identity.is_empty() { Identity::default() } else { Identity::named(text(self.identity)) }
    }

    /// Bytes of key, value and content type.
    pub(super) fn size(&self) -> usize {
        let value_bytes = self.blob.map_or(self.value.len(), |blob| blob.bytes as usize);
        self.key.len() + self.content_type.len() + value_bytes
    }

    pub(super) fn summary(&self) -> Summary {
        let evictable = self.flags & EVICTABLE != 0;
        Summary {
            version: self.version,
            size: self.size(),
            evictable,
            tier: Tier::of(self.content_type),
            has_value: self.has_value(),
            expires_ms: self.expires_ms,
        }
    }
}

impl Borrow<[u8]> for Packed {
    /// The key.
    #[inline]
    fn borrow(&self) -> &[u8] {
        match self.0[0] {
            // The length of a short key takes one byte.
            length @ ..0x80 => &self.0[1..=usize::from(length)],
            _ => take_bytes(&mut self.bytes()).expect("it is well formed"),
        }
    }
}

impl Ord for Packed {
    #[inline(always)]
    fn cmp(&self, other: &Self) -> Ordering {
        compare_keys(self.borrow(), other.borrow())
    }
}

/// The order of bytes. For short keys, a call of `memcmp` costs more than the comparison.
#[inline(always)]
pub(super) fn compare_keys(ours: &[u8], theirs: &[u8]) -> Ordering {
    const SHORT_BYTES_MAX: usize = 48;
    let common = ours.len().min(theirs.len());
    if common > SHORT_BYTES_MAX {
        return ours.cmp(theirs);
    }
    let Some(last) = common.checked_sub(8) else {
        let differing = ours.iter().zip(theirs).find(|(our, their)| our != their);
        return differing.map_or(ours.len().cmp(&theirs.len()), |(our, their)| our.cmp(their));
    };
    // Compare eight bytes at a time. Big-endian words have the order of their bytes.
    let word = |key: &[u8], at: usize| u64::from_be_bytes(key[at..at + 8].try_into().expect("eight bytes"));
    let mut at = 0;
    while at < last {
        match word(ours, at).cmp(&word(theirs, at)) {
            Ordering::Equal => at += 8,
            order => return order,
        }
    }
    // The last word may overlap the one before it, whose bytes are equal.
    (word(ours, last), ours.len()).cmp(&(word(theirs, last), theirs.len()))
}

impl PartialOrd for Packed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Packed {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Packed {}

/// The key in the bytes of a cell.
pub(super) fn key_of(mut bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(take_bytes(&mut bytes)?).ok()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("it was text")
}

fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Appends a length, and so many bytes.
pub(super) fn put_bytes(bytes: &mut Vec<u8>, part: &[u8]) {
    put_number(bytes, part.len() as u64);
    bytes.extend_from_slice(part);
}

#[inline]
fn take_number(rest: &mut &[u8]) -> Option<u64> {
    if let [small @ ..0x80, more @ ..] = *rest {
        *rest = more;
        return Some(u64::from(*small));
    }
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Takes what [`put_bytes`] appended.
pub(super) fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_the_order_of_their_keys() {
        let stems = (0..18).chain([47, 48, 49, 127, 128]).map(|length| "k".repeat(length));
        let keys = Vec::from_iter(stems.flat_map(|stem| ["", "\0", "az", "za", "é"].map(|end| stem.clone() + end)));
        for (one, other) in keys.iter().flat_map(|one| keys.iter().map(move |other| (one, other))) {
            assert_eq!(Packed::tombstone(one).cmp(&Packed::tombstone(other)), one.cmp(other), "{one:?} and {other:?}");
        }
    }
}
