//! Finds out whether a type is a struct or a tuple. Its JSON would not tell: a map looks like a struct, and a list like
//! a tuple.

use std::cell::Cell;

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// With the names of its fields, in their order. Aliases are among them.
    Struct(&'static [&'static str]),
    /// `()`, or a struct without braces.
    Unit,
    /// With its length. Also an array.
    Tuple(usize),
    /// Also a struct with a flattened field.
    Map,
    Other,
}

impl Shape {
    pub(super) fn of<A: DeserializeOwned>() -> Self {
        let shape = Cell::new(Self::Other);
        let _ = A::deserialize(Probe(&shape));
        shape.get()
    }
}

/// A deserializer without data, which notes what the type asks it for.
struct Probe<'a>(&'a Cell<Shape>);

impl Probe<'_> {
    fn found<T>(self, shape: Shape) -> Result<T, Error> {
        self.0.set(shape);
        Err(Error::custom(""))
    }
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.found(Shape::Other)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        self.found(Shape::Struct(fields))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.found(Shape::Unit)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, _: V) -> Result<V::Value, Error> {
        self.found(Shape::Unit)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, _: V) -> Result<V::Value, Error> {
        self.found(Shape::Tuple(length))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        _: V,
    ) -> Result<V::Value, Error> {
        self.found(Shape::Tuple(length))
    }

    fn deserialize_map<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.found(Shape::Map)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option seq enum identifier
        ignored_any
    }
}
