//! The schema, compared with the bytes: every value in every sample has the type that the schema gives it.

use trine_protocol::frame::Kind;

use super::pieces::{self, elements, end, head};
use super::samples;
use super::schema::{Content, Field, Shape, Type, definition, fields_in};

fn fields_fit(fields: &[Field], bytes: &[u8], at: usize) -> bool {
    let ranges = elements(bytes, at);
    fields.get(ranges.len()..).is_some_and(|missing| missing.iter().all(|field| field.left_out_if_empty))
        && fields.iter().zip(ranges).all(|(field, range)| fits(&field.kind, bytes, range.start))
}

/// The name of the case at an offset, and the offset of its content if it has one.
fn case(bytes: &[u8], at: usize) -> (&[u8], Option<usize>) {
    match head(bytes, at) {
        (pieces::Type::Text, start, length) => (&bytes[start..start + length], None),
        (pieces::Type::Map(1), start, _) => (case(bytes, start).0, Some(end(bytes, start))),
        (other, ..) => panic!("{other:?} at {at} of {bytes:x?} is no case"),
    }
}

fn fits(kind: &Type, bytes: &[u8], at: usize) -> bool {
    let (found, ..) = head(bytes, at);
    match kind {
        Type::Scalar(scalar) => match scalar.as_str() {
            "bool" => found == pieces::Type::Bool,
            "text" => found == pieces::Type::Text,
            "bytes" => found == pieces::Type::Bytes,
            _ => found == pieces::Type::Integer,
        },
        Type::Optional { optional } => found == pieces::Type::Nil || fits(optional, bytes, at),
        Type::List { list } => elements(bytes, at).iter().all(|range| fits(list, bytes, range.start)),
        Type::Result { ok, err } => match case(bytes, at) {
            (b"Ok", Some(at)) => fits(ok, bytes, at),
            (b"Err", Some(at)) => fits(err, bytes, at),
            _ => false,
        },
        Type::Named { name, module } => match &definition(module, name).shape {
            Shape::Fields(fields) => fields_fit(fields, bytes, at),
            Shape::Cases(cases) => {
                let (name, content) = case(bytes, at);
                cases.iter().filter(|case| case.name.as_bytes() == name).any(|case| match (&case.content, content) {
                    (None, None) => true,
                    (Some(Content::Value(kind)), Some(at)) => fits(kind, bytes, at),
                    (Some(Content::Fields(fields)), Some(at)) => fields_fit(fields, bytes, at),
                    _ => false,
                })
            }
        },
    }
}

#[test]
fn every_field_has_the_type_that_goes_over_the_wire() {
    let mut checked = 0;
    for sample in samples::all() {
        let Some(fields) = fields_in(&sample.frame) else { continue };
        let body = &sample.frame.body;
        let at = if sample.frame.kind == Kind::Request { elements(body, 0).pop().unwrap().start } else { 0 };
        assert!(fields_fit(fields, body, at), "'{}' does not have the types of the schema", sample.name);
        checked += 1;
    }
    assert!(checked > 100, "only {checked} samples were checked");
}
