//! Finds NaN and infinity anywhere in a value. serde_json has no option to refuse them.

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::Error;

type Checked = Result<(), Error>;

pub(crate) fn check(value: &(impl Serialize + ?Sized)) -> Checked {
    value.serialize(Finite)
}

/// A serializer that writes nothing, and only looks at the floats.
struct Finite;

/// Methods that have nothing to check, and return this.
macro_rules! accept {
    ($result:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$result, Error> {
            Ok($value)
        })*
    };
}

impl Serializer for Finite {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f64(self, number: f64) -> Checked {
        if number.is_finite() {
            return Ok(());
        }
        Err(Error::custom(format!("{number} has no form in JSON: use a finite number, None or a text")))
    }

    fn serialize_f32(self, number: f32) -> Checked {
        self.serialize_f64(number.into())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Checked {
        check(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Checked {
        check(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: &str, _: u32, _: &str, value: &T) -> Checked {
        check(value)
    }

    accept! {
        () = ();
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_none() serialize_unit() serialize_unit_struct(&str) serialize_unit_variant(&str, u32, &str)
    }

    accept! {
        Self = Self;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(&str, usize) serialize_tuple_variant(&str, u32, &str, usize)
        serialize_struct(&str, usize) serialize_struct_variant(&str, u32, &str, usize)
    }
}

/// Checks each member of a compound value with these methods.
macro_rules! check_members {
    ($compound:ident: $($method:ident($($name:ty)?))*) => {
        impl ser::$compound for Finite {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? member: &T) -> Checked {
                check(member)
            })*

            fn end(self) -> Checked {
                Ok(())
            }
        }
    };
}

check_members!(SerializeSeq: serialize_element());
check_members!(SerializeTuple: serialize_element());
check_members!(SerializeTupleStruct: serialize_field());
check_members!(SerializeTupleVariant: serialize_field());
check_members!(SerializeMap: serialize_key() serialize_value());
check_members!(SerializeStruct: serialize_field(&str));
check_members!(SerializeStructVariant: serialize_field(&str));

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;

    use crate::error::to_json;

    #[derive(Serialize)]
    struct Wrapped(f64);

    #[derive(Serialize)]
    enum Nested {
        Newtype(Wrapped),
        Tuple(u128, Option<f64>),
        Struct { map: BTreeMap<u8, Vec<f32>> },
    }

    #[test]
    fn a_float_is_found_at_any_depth_and_a_real_null_is_kept() {
        for number in [1.5, f64::NAN, f64::NEG_INFINITY] {
            let map = BTreeMap::from([(1, vec![0.0, number as f32])]);
            for value in [Nested::Newtype(Wrapped(number)), Nested::Tuple(1, Some(number)), Nested::Struct { map }] {
                assert_eq!(to_json("it", &(None::<f64>, value)).is_ok(), number.is_finite());
            }
        }
    }
}
