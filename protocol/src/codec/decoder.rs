//! Reads MessagePack from a slice, for serde.
//!
//! It reads what the type asks for: a `u64` takes an integer, a struct takes an array. A general decoder offers each
//! type whatever comes, so a branch for every MessagePack format is compiled into every type. Here that work is done
//! once, by functions without type parameters, and each type costs a few calls.
//!
//! Nearly every value is an unsigned number, a short array, a text or bytes. Each of these has a shortcut past [`Decoder::next`],
//! which leaves anything else, and every error, to the general way.
//!
//! # What fits what
//! - Integers and floats take every format whose value fits; a float takes an integer too.
//! - Text takes `str`, or `bin` that is UTF-8. Bytes take either, or an array of numbers.
//! - An array may come as `bin`: its bytes are the elements.
//! - A struct takes an array of its fields, never a map.
//! - An enum takes the name of its case, or a map of one from the name to what the case holds. An index may replace
//!   the name.
//! - Extension types are skipped with the unknown fields that have them, and fit nothing else.
//! - In a request, a list or a map takes at most [`LIST_MAX`] items. Bytes are no list, in whatever form they come.

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, Expected, MapAccess, SeqAccess, Unexpected, VariantAccess,
    Visitor,
};

use super::malformed::{DETAIL_CHARACTERS_MAX, Field, Malformed};
use crate::limits::{BODY_DEPTH_MAX, LIST_MAX};

/// First bytes of values.
const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const MAP_OF_ONE: u8 = 0x81;
const SHORT_ARRAY: u8 = 0x90;
/// Few items of a long list are shorter than this.
const ITEM_BYTES_USUAL: usize = 8;

/// The handling of elements after a struct's known fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnknownFields {
    Skip,
    Reject,
}

/// A cursor over MessagePack values.
pub(crate) struct Decoder<'de> {
    rest: &'de [u8],
    unknown_fields: UnknownFields,
    /// How many more arrays and maps may be nested here.
    levels_left: usize,
    /// Set while a `bin` is read as an array: each byte is a number. Has what follows the `bin`.
    after_bin: Option<&'de [u8]>,
    /// The most items of one list or map.
    list_max: usize,
    /// The items of all lists and maps so far.
    items: usize,
}

/// A value, or the head of one that holds others.
enum Item<'de> {
    Nil,
    Bool(bool),
    /// From an unsigned format.
    Unsigned(u64),
    /// From a signed format, which may hold a positive number too.
    Signed(i64),
    F32(f32),
    F64(f64),
    /// A `str`, which need not be UTF-8.
    Str(&'de [u8]),
    Bin(&'de [u8]),
    Array(u32),
    Map(u32),
    Extension,
}

/// An array that is being read.
struct Array {
    length: usize,
    left: usize,
    /// The struct whose fields it has, if it has those of one.
    fields: Option<Fields>,
}

#[derive(Clone, Copy)]
struct Fields {
    owner: &'static str,
    names: &'static [&'static str],
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8], unknown_fields: UnknownFields) -> Self {
        Self {
            rest: bytes,
            unknown_fields,
            levels_left: BODY_DEPTH_MAX,
            after_bin: None,
            list_max: usize::MAX,
            items: 0,
        }
    }

    pub(super) fn of_request(bytes: &'de [u8]) -> Self {
        Self { list_max: LIST_MAX, ..Self::new(bytes, UnknownFields::Skip) }
    }

    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Reads the head of the array around all that follows, and returns its length.
    pub(super) fn enter_array(&mut self) -> Result<u32, Malformed> {
        self.levels_left -= 1;
        if let Some(length) = self.short(SHORT_ARRAY, 15) {
            return Ok(length as u32);
        }
        match self.next()? {
            Item::Array(length) => Ok(length),
            other => Err(other.type_mismatch(&"an array")),
        }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    fn take(&mut self, length: usize) -> Result<&'de [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or_else(too_short)?;
        self.rest = rest;
        Ok(taken)
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or_else(too_short)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// A length of `N` bytes.
    fn length<const N: usize>(&mut self) -> Result<u32, Malformed> {
        let bytes: [u8; N] = self.take_array()?;
        Ok(bytes.iter().fold(0, |length, byte| length << 8 | u32::from(*byte)))
    }

    /// Bytes behind their length, which has `N` bytes.
    fn sized<const N: usize>(&mut self) -> Result<&'de [u8], Malformed> {
        let length = self.length::<N>()?;
        self.take(length as usize)
    }

    fn extension(&mut self, length: u32) -> Result<Item<'de>, Malformed> {
        let [_type] = self.take_array()?;
        self.take(length as usize)?;
        Ok(Item::Extension)
    }

    /// The shortcut for an unsigned format.
    #[inline]
    fn unsigned(&mut self) -> Option<u64> {
        match self.rest.split_first()? {
            (first @ ..=0x7f, rest) => {
                self.rest = rest;
                Some(u64::from(*first))
            }
            _ => self.wide_unsigned(),
        }
    }

    #[inline(never)]
    fn wide_unsigned(&mut self) -> Option<u64> {
        let number;
        (number, self.rest) = match self.rest.split_first().filter(|_| self.after_bin.is_none())? {
            (0xcc, rest) => wide::<1>(rest)?,
            (0xcd, rest) => wide::<2>(rest)?,
            (0xce, rest) => wide::<4>(rest)?,
            (0xcf, rest) => wide::<8>(rest)?,
            _ => return None,
        };
        Some(number)
    }

    /// The shortcut for a `bin` of less than 64 KiB.
    fn short_bytes(&mut self) -> Option<&'de [u8]> {
        let (length, rest) = match self.rest.split_first().filter(|_| self.after_bin.is_none())? {
            (0xc4, rest) => wide::<1>(rest)?,
            (0xc5, rest) => wide::<2>(rest)?,
            _ => return None,
        };
        let bytes;
        (bytes, self.rest) = rest.split_at_checked(length as usize)?;
        Some(bytes)
    }

    /// The shortcut for a value whose first byte is `marker` plus a number up to `max`. Returns that number.
    #[inline]
    fn short(&mut self, marker: u8, max: u8) -> Option<usize> {
        let (first, rest) = self.rest.split_first().filter(|_| self.after_bin.is_none())?;
        let number = Some(first.wrapping_sub(marker)).filter(|number| *number <= max)?;
        self.rest = rest;
        Some(number.into())
    }

    /// The shortcut for a `str` of up to 31 bytes.
    fn short_text(&mut self) -> Option<&'de [u8]> {
        let (first, rest) =
            self.rest.split_first().filter(|(first, _)| *first >> 5 == 0b101 && self.after_bin.is_none())?;
        let text;
        (text, self.rest) = rest.split_at_checked(usize::from(first & 0x1f))?;
        Some(text)
    }

    fn next(&mut self) -> Result<Item<'de>, Malformed> {
        let [first] = self.take_array()?;
        if self.after_bin.is_some() {
            return Ok(Item::Unsigned(first.into()));
        }
        Ok(match first {
            0x00..=0x7f => Item::Unsigned(first.into()),
            0x80..=0x8f => Item::Map((first & 0x0f).into()),
            0x90..=0x9f => Item::Array((first & 0x0f).into()),
            0xa0..=0xbf => Item::Str(self.take((first & 0x1f).into())?),
            0xc0 => Item::Nil,
            0xc1 => return Err(Malformed::new("0xc1 begins no MessagePack value")),
            0xc2 => Item::Bool(false),
            0xc3 => Item::Bool(true),
            0xc4 => Item::Bin(self.sized::<1>()?),
            0xc5 => Item::Bin(self.sized::<2>()?),
            0xc6 => Item::Bin(self.sized::<4>()?),
            0xc7 => self.length::<1>().and_then(|length| self.extension(length))?,
            0xc8 => self.length::<2>().and_then(|length| self.extension(length))?,
            0xc9 => self.length::<4>().and_then(|length| self.extension(length))?,
            0xca => Item::F32(f32::from_be_bytes(self.take_array()?)),
            0xcb => Item::F64(f64::from_be_bytes(self.take_array()?)),
            0xcc => Item::Unsigned(u8::from_be_bytes(self.take_array()?).into()),
            0xcd => Item::Unsigned(u16::from_be_bytes(self.take_array()?).into()),
            0xce => Item::Unsigned(u32::from_be_bytes(self.take_array()?).into()),
            0xcf => Item::Unsigned(u64::from_be_bytes(self.take_array()?)),
            0xd0 => Item::Signed(i8::from_be_bytes(self.take_array()?).into()),
            0xd1 => Item::Signed(i16::from_be_bytes(self.take_array()?).into()),
            0xd2 => Item::Signed(i32::from_be_bytes(self.take_array()?).into()),
            0xd3 => Item::Signed(i64::from_be_bytes(self.take_array()?)),
            0xd4..=0xd8 => self.extension(1 << (first - 0xd4))?,
            0xd9 => Item::Str(self.sized::<1>()?),
            0xda => Item::Str(self.sized::<2>()?),
            0xdb => Item::Str(self.sized::<4>()?),
            0xdc => Item::Array(self.length::<2>()?),
            0xdd => Item::Array(self.length::<4>()?),
            0xde => Item::Map(self.length::<2>()?),
            0xdf => Item::Map(self.length::<4>()?),
            0xe0..=0xff => Item::Signed(i8::from_be_bytes([first]).into()),
        })
    }

    /// The first byte of the next value, which is left in place. A number in a `bin` has none.
    #[inline]
    fn peek(&self, expected: &dyn Expected) -> Result<u8, Malformed> {
        match self.rest.first() {
            None => Err(too_short()),
            Some(number) if self.after_bin.is_some() => Err(Item::Unsigned((*number).into()).type_mismatch(expected)),
            Some(first) => Ok(*first),
        }
    }

    #[inline]
    fn descend(&mut self) -> Result<(), Malformed> {
        self.levels_left = self.levels_left.checked_sub(1).ok_or_else(too_deep)?;
        Ok(())
    }

    #[inline]
    fn ascend(&mut self) {
        self.levels_left += 1;
    }

    fn skip(&mut self) -> Result<(), Malformed> {
        let parts = match self.next()? {
            Item::Array(length) => u64::from(length),
            Item::Map(length) => 2 * u64::from(length),
            Item::Extension => 0,
            _ => return Ok(()),
        };
        self.descend()?;
        for _ in 0..parts {
            self.skip()?;
        }
        self.ascend();
        Ok(())
    }

    /// Reads the head of a list or a map. An item of one byte may take a hundred in memory, so a long list is refused
    /// before its first item.
    fn next_list(&mut self) -> Result<Item<'de>, Malformed> {
        let head = self.next()?;
        let length = match head {
            Item::Array(length) | Item::Map(length) if length as usize > self.rest.len() => return Err(too_short()),
            Item::Array(length) | Item::Map(length) => length as usize,
            Item::Bin(bytes) => bytes.len(),
            _ => 0,
        };
        if length > self.list_max {
            return Err(Malformed::too_many(length, self.list_max));
        }
        self.items += length;
        Ok(head)
    }

    /// Enters an array whose head has been read, and returns its length.
    fn open_array(&mut self, head: Item<'de>, is_struct: bool, expected: &dyn Expected) -> Result<usize, Malformed> {
        let length = match head {
            Item::Array(length) => length as usize,
            Item::Bin(bytes) => {
                self.after_bin = Some(std::mem::replace(&mut self.rest, bytes));
                bytes.len()
            }
            Item::Map(_) if is_struct => return Err(head.type_mismatch(&"an array of the fields in their order")),
            _ => return Err(head.type_mismatch(expected)),
        };
        self.descend()?;
        Ok(length)
    }

    /// Enters a struct or a tuple, and returns its length.
    #[inline]
    fn open_fixed(&mut self, is_struct: bool, expected: &dyn Expected) -> Result<usize, Malformed> {
        match self.short(SHORT_ARRAY, 15) {
            Some(length) => self.descend().map(|()| length),
            None => self.open_other(is_struct, expected),
        }
    }

    #[cold]
    #[inline(never)]
    fn open_other(&mut self, is_struct: bool, expected: &dyn Expected) -> Result<usize, Malformed> {
        self.next().and_then(|head| self.open_array(head, is_struct, expected))
    }

    /// The same for a list.
    #[inline]
    fn open_list(&mut self, expected: &dyn Expected) -> Result<usize, Malformed> {
        match self.short(SHORT_ARRAY, 0) {
            Some(none) => self.descend().map(|()| none),
            None => self.open_filled_list(expected),
        }
    }

    #[inline(never)]
    fn open_filled_list(&mut self, expected: &dyn Expected) -> Result<usize, Malformed> {
        self.next_list().and_then(|head| self.open_array(head, false, expected))
    }

    /// Passes the rest of a `bin`, or the elements that nobody has asked for.
    #[cold]
    fn leave_rest(&mut self, array: &Array) -> Result<(), Malformed> {
        if let Some(after) = self.after_bin.take() {
            self.rest = after;
        } else if array.fields.is_none() || self.unknown_fields == UnknownFields::Reject {
            return Err(too_long(array.length - array.left));
        } else {
            (0..array.left).try_for_each(|_| self.skip())?;
        }
        Ok(())
    }

    /// Reads an array that has been entered.
    #[inline]
    fn array<V: Visitor<'de>>(
        &mut self,
        length: usize,
        fields: Option<Fields>,
        visitor: V,
    ) -> Result<V::Value, Malformed> {
        let mut array = Array { length, left: length, fields };
        let value = visitor.visit_seq(Elements { decoder: self, array: &mut array });
        // Not `?`, which would copy the value.
        if value.is_ok() && (array.left > 0 || self.after_bin.is_some()) {
            self.leave_rest(&array)?;
        }
        self.ascend();
        value
    }

    /// Reads a map whose head has been read.
    fn map<V: Visitor<'de>>(&mut self, length: u32, visitor: V) -> Result<V::Value, Malformed> {
        self.descend()?;
        let mut left = length;
        let value = visitor.visit_map(Entries { decoder: self, left: &mut left })?;
        if left > 0 {
            return Err(too_long((length - left) as usize));
        }
        self.ascend();
        Ok(value)
    }

    /// Whether the case that comes next is one entry of a map, and so holds something. Otherwise it is a name alone.
    fn open_case(&mut self, expected: &dyn Expected) -> Result<bool, Malformed> {
        if self.short(MAP_OF_ONE, 0).is_some() {
            return Ok(true);
        }
        if !matches!(self.peek(expected)?, 0x80..=0x8f | 0xde | 0xdf) {
            return Ok(false);
        }
        match self.next()? {
            Item::Map(1) => Ok(true),
            _ => Err(Malformed::new("a map of one entry was expected, from the name of the case to what it holds")),
        }
    }
}

#[cold]
fn too_short() -> Malformed {
    Malformed::new("the body ends too early")
}

#[cold]
fn too_deep() -> Malformed {
    Malformed::new(format!("nested deeper than {BODY_DEPTH_MAX} levels"))
}

#[cold]
fn too_long(expected: usize) -> Malformed {
    Malformed::new(format!("an array of {expected} elements was expected"))
}

impl Item<'_> {
    #[cold]
    fn type_mismatch(&self, expected: &dyn Expected) -> Malformed {
        let found = match *self {
            Item::Nil => Unexpected::Unit,
            Item::Bool(value) => Unexpected::Bool(value),
            Item::Unsigned(value) => Unexpected::Unsigned(value),
            Item::Signed(value) => Unexpected::Signed(value),
            Item::F32(value) => Unexpected::Float(value.into()),
            Item::F64(value) => Unexpected::Float(value),
            Item::Str(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => Unexpected::Str(text),
                Err(error) => return not_utf8(error),
            },
            Item::Bin(bytes) => Unexpected::Bytes(bytes),
            Item::Array(_) => Unexpected::Seq,
            Item::Map(_) => Unexpected::Map,
            Item::Extension => Unexpected::Other("extension type"),
        };
        Malformed::invalid_type(found, expected)
    }
}

/// A number of so many bytes, and what follows it.
fn wide<const N: usize>(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<N>()?;
    let mut padded = [0; 8];
    padded[8 - N..].copy_from_slice(number);
    Some((u64::from_be_bytes(padded), rest))
}

/// Hands over a `str`. One that is not UTF-8 still fits bytes.
fn visit_str<'de, V: Visitor<'de>>(bytes: &'de [u8], visitor: V) -> Result<V::Value, Malformed> {
    match std::str::from_utf8(bytes) {
        Ok(text) => visitor.visit_borrowed_str(text),
        Err(error) => visitor.visit_borrowed_bytes(bytes).map_err(|_: Malformed| not_utf8(error)),
    }
}

#[cold]
fn not_utf8(error: std::str::Utf8Error) -> Malformed {
    Malformed::new(format!("string found to be invalid utf8: {error}"))
}

/// Methods of [`Deserializer`] that hand over the items which fit, each by its own method of the visitor.
macro_rules! take_items {
    ($($method:ident: $($item:ident $visit:ident)*;)*) => {
        $(#[inline(never)]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
            match self.next()? {
                $(Item::$item(value) => visitor.$visit(value),)*
                other => Err(other.type_mismatch(&visitor)),
            }
        })*
    };
}

macro_rules! take_unsigned {
    ($($method:ident)*) => {
        $(#[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
            match self.unsigned() {
                Some(number) => visitor.visit_u64(number),
                None => self.deserialize_i64(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Malformed;

    take_unsigned!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.short(FALSE, 1) {
            Some(number) => visitor.visit_bool(number == 1),
            None => Err(self.next()?.type_mismatch(&visitor)),
        }
    }

    take_items! {
        deserialize_i8: Unsigned visit_u64 Signed visit_i64;
        deserialize_i16: Unsigned visit_u64 Signed visit_i64;
        deserialize_i32: Unsigned visit_u64 Signed visit_i64;
        deserialize_i64: Unsigned visit_u64 Signed visit_i64;
        deserialize_f32: F32 visit_f32 F64 visit_f64 Unsigned visit_u64 Signed visit_i64;
        deserialize_f64: F32 visit_f32 F64 visit_f64 Unsigned visit_u64 Signed visit_i64;
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.short_text().map_or_else(|| self.next(), |text| Ok(Item::Str(text)))? {
            Item::Str([]) => visitor.visit_borrowed_str(""),
            Item::Str(bytes) => visit_str(bytes, visitor),
            Item::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            other => Err(other.type_mismatch(&visitor)),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.short_text() {
            Some([]) => visitor.visit_borrowed_str(""),
            // The copy is aligned, so its check goes by words.
            Some(bytes) => match String::from_utf8(bytes.to_vec()) {
                Ok(text) => visitor.visit_string(text),
                Err(_) => visit_str(bytes, visitor),
            },
            None => self.deserialize_str(visitor),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.short_text().map_or_else(|| self.next(), |text| Ok(Item::Str(text)))? {
            // Serde would copy the name for its error.
            Item::Str(bytes) | Item::Bin(bytes) if bytes.len() > DETAIL_CHARACTERS_MAX => {
                Err(Malformed::new(format!("no case has a name of {} bytes", bytes.len())))
            }
            // A name that matches is UTF-8, so only another one needs that check.
            Item::Str(bytes) => visitor
                .visit_borrowed_bytes(bytes)
                .map_err(|error| std::str::from_utf8(bytes).map_or_else(not_utf8, |_| error)),
            Item::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Item::Unsigned(index) => visitor.visit_u64(index),
            other => Err(other.type_mismatch(&visitor)),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.short_bytes().map_or_else(|| self.next(), |bytes| Ok(Item::Bin(bytes)))? {
            Item::Str(bytes) => visit_str(bytes, visitor),
            Item::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            head => self.open_array(head, false, &visitor).and_then(|length| self.array(length, None, visitor)),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        if self.short(NIL, 0).is_some() {
            return visitor.visit_none();
        }
        self.peek(&visitor)?;
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.next()? {
            Item::Nil => visitor.visit_unit(),
            other => Err(other.type_mismatch(&visitor)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Malformed> {
        match self.next()? {
            Item::Nil | Item::Array(0) => visitor.visit_unit(),
            other => Err(other.type_mismatch(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Malformed> {
        self.peek(&visitor)?;
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        let length = self.open_list(&visitor)?;
        self.array(length, None, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Malformed> {
        let length = self.open_fixed(false, &visitor)?;
        self.array(length, None, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Malformed> {
        self.deserialize_tuple(length, visitor)
    }

    #[inline(never)]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        owner: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Malformed> {
        let length = self.open_fixed(true, &visitor)?;
        self.array(length, Some(Fields { owner, names }), visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.next_list()? {
            Item::Map(length) => self.map(length, visitor),
            other => Err(other.type_mismatch(&visitor)),
        }
    }

    #[inline(never)]
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Malformed> {
        let holds_something = self.open_case(&visitor)?;
        visitor.visit_enum(Case { decoder: self, holds_something })
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        self.skip()?;
        visitor.visit_unit()
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Malformed> {
        match self.next()? {
            Item::Nil => visitor.visit_unit(),
            Item::Bool(value) => visitor.visit_bool(value),
            Item::Unsigned(value) => visitor.visit_u64(value),
            Item::Signed(value) => visitor.visit_i64(value),
            Item::F32(value) => visitor.visit_f32(value),
            Item::F64(value) => visitor.visit_f64(value),
            Item::Str(bytes) => visit_str(bytes, visitor),
            Item::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Item::Map(length) => self.map(length, visitor),
            head => self.open_array(head, false, &visitor).and_then(|length| self.array(length, None, visitor)),
        }
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The elements of an array.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    array: &'a mut Array,
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Malformed;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Malformed> {
        if self.array.left == 0 {
            return Ok(None);
        }
        self.array.left -= 1;
        match seed.deserialize(&mut *self.decoder) {
            Ok(value) => Ok(Some(value)),
            Err(error) => Err(self.array.locate(error)),
        }
    }

    /// A vector reserves this room, so the claimed length counts only as far as the rest of the input makes it likely.
    fn size_hint(&self) -> Option<usize> {
        Some(self.array.left.min(4 + self.decoder.rest.len() / ITEM_BYTES_USUAL))
    }
}

impl Array {
    /// Adds the field that the last element is, if the array has fields.
    #[cold]
    fn locate(&self, error: Malformed) -> Malformed {
        let index = self.length - self.left - 1;
        let field = self.fields.and_then(|Fields { owner, names }| Some(Field { owner, name: names.get(index)? }));
        match field {
            Some(field) => error.within(field),
            None => error,
        }
    }
}

/// The entries of a map.
struct Entries<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: &'a mut u32,
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = Malformed;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Malformed> {
        if *self.left == 0 {
            return Ok(None);
        }
        *self.left -= 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Malformed> {
        seed.deserialize(&mut *self.decoder)
    }
}

/// A case of an enum.
struct Case<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    holds_something: bool,
}

impl Case<'_, '_> {
    fn expect(&self, what: &str) -> Result<(), Malformed> {
        match self.holds_something {
            true => Ok(()),
            false => Err(Malformed::invalid_type(Unexpected::UnitVariant, &what)),
        }
    }
}

impl<'de> EnumAccess<'de> for Case<'_, 'de> {
    type Error = Malformed;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Malformed> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> VariantAccess<'de> for Case<'_, 'de> {
    type Error = Malformed;

    fn unit_variant(self) -> Result<(), Malformed> {
        if !self.holds_something {
            return Ok(());
        }
        match self.decoder.next()? {
            Item::Nil => Ok(()),
            other => Err(other.type_mismatch(&"nil")),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Malformed> {
        self.expect("newtype variant")?;
        seed.deserialize(self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Malformed> {
        self.expect("tuple variant")?;
        self.decoder.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Malformed> {
        self.expect("struct variant")?;
        self.decoder.deserialize_struct("the case", names, visitor)
    }
}
