//! Validates a request against its shape.
//!
//! It goes into the JSON only where the shape has a level, so the shape bounds depth and memory, whatever the body holds.

use std::borrow::Cow;
use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::de::IgnoredAny;
use serde_json::json;
use trine_protocol::limits::VALUE_BYTES_MAX;

use crate::http::body;
use crate::http::reply::Failure;
use crate::http::unknown::{NAME_CHARS_MAX, nearest_of};

use super::Route;
use super::common::RAW;
use super::cursor::Cursor;
use super::input::{FromInput, Input, Parts, digits};
use super::shape::{DATA, Kind, Presence, Rule, Shape};

/// Members of an object that are looked at. More than any shape allows, so that one with too many is noticed.
const MEMBERS_MAX: usize = 1_024;
/// Faults that an answer lists.
const FAULTS_MAX: usize = 16;
/// Up to here a double holds every integer: 2 to the power of 53.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
/// The start and the length of a payload in the data of a frame.
const RAW_PART: Kind = Kind::List { of: &Kind::Integer { min: 0, max: u32::MAX as i64 }, min: 2, max: 2 };

/// Validates a request.
///
/// # Errors
/// `Faults`: the location of each, as a JSON pointer, and the input expected there. Otherwise `TooLarge` or
/// `ItemTooLarge` for the first data over its limit.
pub(crate) fn check(route: &Route, query: &str, body: &str) -> Result<Input, Failure> {
    let mut checker = Checker::default();
    if !query.is_empty() {
        checker.fault("this route takes no query: put every field into the body".into());
    }
    checker.check(route, body)
}

/// Validates a call on a stream, whose payloads may be in `data`.
///
/// # Errors
/// As [`check()`].
pub(crate) fn check_call(route: &Route, json: &str, data: &[u8]) -> Result<Input, Failure> {
    Checker { frame_data: Some(data), ..Checker::default() }.check(route, json)
}

/// Validates a query as an object whose members are strings and integers.
///
/// # Errors
/// `Faults`.
pub(super) fn check_query(object: Kind, query: &str) -> Result<Input, Failure> {
    let Kind::Object(shape) = object else { unreachable!("a request is an object") };
    let mut checker = Checker::default();
    let mut members = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8().map(String::from);
        let (Ok(name), Ok(value)) = (decode(name), decode(value)) else {
            checker.fault("the query must be UTF-8".into());
            break;
        };
        let value = match shape.find(&name).map(|member| member.kind) {
            // As a string, a wrong number would get the advice to leave out quotes that it does not have.
            Some(Kind::Integer { .. }) => digits(&value).map_or(json!([]), |number| json!(number)),
            _ => json!(value),
        };
        members.push(format!("{}:{value}", json!(name)));
    }
    let input = checker.value(object, &mut Cursor::new(&format!("{{{}}}", members.join(","))));
    if checker.faults.is_empty() { Ok(input) } else { Err(Failure::Faults(checker.faults)) }
}

/// The kind of a member with this name, or what is wrong with the name.
type KindOf<'k> = &'k dyn Fn(Cow<'_, str>) -> (Cow<'static, str>, Result<Kind, String>);

#[derive(Default)]
struct Checker<'a> {
    pointer: String,
    faults: Vec<(String, String)>,
    too_large: Option<Failure>,
    /// Present for a call on a stream.
    frame_data: Option<&'a [u8]>,
    /// The bytes that were copied from it. Parts that overlap could otherwise take far more memory than the frame.
    raw_bytes: usize,
}

impl Checker<'_> {
    fn check(mut self, route: &Route, body: &str) -> Result<Input, Failure> {
        let input = match serde_json::from_str(body) {
            Ok(IgnoredAny) => self.value(route.request, &mut Cursor::new(body)),
            Err(error) => {
                let (byte, why) = body::stopped_at(body, &error);
                self.fault(format!("the body is not JSON ({why} at byte {byte}); an example is {}", route.example))
            }
        };
        if !self.faults.is_empty() {
            return Err(Failure::Faults(self.faults));
        }
        self.too_large.map_or(Ok(input), Err)
    }

    fn fault(&mut self, what: String) -> Input {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push((self.pointer.clone(), what));
        }
        Input::Invalid
    }

    /// Runs a check at the member with this name.
    fn at_member(&mut self, name: &str, check: impl FnOnce(&mut Self) -> Input) -> Input {
        let outer = self.pointer.len();
        self.pointer.push('/');
        for character in name.chars().take(NAME_CHARS_MAX) {
            match character {
                '~' => self.pointer.push_str("~0"),
                '/' => self.pointer.push_str("~1"),
                other => self.pointer.push(other),
            }
        }
        let input = check(self);
        self.pointer.truncate(outer);
        input
    }

    /// Takes the next value, and checks it.
    fn value(&mut self, kind: Kind, cursor: &mut Cursor<'_>) -> Input {
        let (start, earlier_faults) = (*cursor, self.faults.len());
        if let Some(input) = self.value_of_kind(kind, cursor) {
            return input;
        }
        // The value is wrong as a whole, so the faults of its parts do not matter.
        self.faults.truncate(earlier_faults);
        *cursor = start;
        let json = cursor.take_value();
        let advice = match kind {
            _ if json == "null" => "; leave out what has no value",
            Kind::Flag | Kind::Integer { .. } if json.starts_with('"') => ", without quotes",
            _ => "",
        };
        self.fault(format!("must be {}{advice}", expected(kind)))
    }

    fn value_of_kind(&mut self, kind: Kind, cursor: &mut Cursor<'_>) -> Option<Input> {
        match kind {
            Kind::Json => Some(Input::Text(cursor.take_value().to_owned())),
            Kind::Data => self.data(cursor),
            Kind::Flag => cursor.take_value().parse().ok().map(Input::Flag),
            Kind::Integer { min, max } => {
                integer(cursor.take_value()).filter(|number| (min..=max).contains(number)).map(Input::Integer)
            }
            Kind::Object(shape) => self.object(shape, cursor),
            Kind::List { of, min, max } => {
                self.items(*of, max, cursor).filter(|items| items.len() >= min).map(Input::Parts)
            }
            Kind::Map { names, of, max } => {
                let members = self.members(max + 1, cursor, &|name| match string(*names, name.to_string()) {
                    Some(_) => (name.into_owned().into(), Ok(*of)),
                    None => (name.into_owned().into(), Err(format!("the name must be {}", expected(*names)))),
                });
                members.filter(|members| members.len() <= max).map(Input::Parts)
            }
            Kind::Prose => {
                // A cut through an emoji leaves half a surrogate pair, which parses as bytes but not as a string. Its
                // three invalid bytes become one replacement character.
                let json = cursor.take_value();
                let bytes = json.starts_with('"').then(|| serde_json::from_str::<Bytes>(json).ok())??;
                Some(Input::Text(String::from_utf8_lossy(&bytes).replace("���", "�")))
            }
            Kind::Text | Kind::Sized { .. } | Kind::Pattern(_) | Kind::Base64 | Kind::Choice { .. } => {
                let text = cursor.take_string()?.into_owned();
                let asks_for_raw = matches!(kind, Kind::Choice { name: "Encoding", .. }) && text == RAW;
                string(if asks_for_raw && self.frame_data.is_some() { Kind::Text } else { kind }, text)
            }
        }
    }

    fn data(&mut self, cursor: &mut Cursor<'_>) -> Option<Input> {
        let mut form = match self.raw_data(cursor) {
            Some(raw) => raw,
            None => match self.object(&DATA, cursor)?.parts() {
                [(_, form)] => std::mem::replace(form, Input::Invalid),
                _ => Input::Invalid,
            },
        };
        if matches!(form, Input::Invalid) {
            return Some(form);
        }
        let bytes = Bytes::take(&mut form);
        if bytes.len() > VALUE_BYTES_MAX {
            let holder = self.pointer.rsplit_once('/').map_or("", |(holder, _)| holder);
            let is_item = holder.ends_with(|last: char| last.is_ascii_digit());
            self.too_large.get_or_insert(match is_item {
                true => Failure::ItemTooLarge { at: holder.to_owned(), bytes_max: VALUE_BYTES_MAX },
                false => Failure::TooLarge { bytes_max: VALUE_BYTES_MAX },
            });
        }
        Some(Input::Bytes(bytes))
    }

    /// Takes `{"raw": [START, LENGTH]}`, if that comes next in a call on a stream.
    fn raw_data(&mut self, cursor: &mut Cursor<'_>) -> Option<Input> {
        let (data, mut inside) = (self.frame_data?, *cursor);
        if !inside.enter('{') || inside.take_string()? != RAW {
            return None;
        }
        let mut part = self.at_member(RAW, |checker| checker.value(RAW_PART, &mut inside));
        inside.leave().then(|| *cursor = inside)?;
        let [(_, Input::Integer(start)), (_, Input::Integer(length))] = *part.parts() else {
            return Some(Input::Invalid);
        };
        self.raw_bytes += length as usize;
        Some(match data.get(start as usize..(start + length) as usize).filter(|_| self.raw_bytes <= data.len()) {
            // A copy, because a stored value must not keep its whole frame alive.
            Some(bytes) => Input::Bytes(Bytes::copy_from_slice(bytes)),
            None => {
                self.fault(format!("must be a part of the frame's {} bytes of data, beside the others", data.len()))
            }
        })
    }

    /// None if the value is no list, or has more than `max` items.
    fn items(&mut self, kind: Kind, max: usize, cursor: &mut Cursor<'_>) -> Option<Parts> {
        let mut items = cursor.enter('[').then(Parts::new)?;
        let outer = self.pointer.len();
        while !cursor.leave() {
            if items.len() == max {
                return None;
            }
            write!(self.pointer, "/{}", items.len()).expect("a string grows");
            items.push((Cow::Borrowed(""), self.value(kind, cursor)));
            self.pointer.truncate(outer);
        }
        Some(items)
    }

    /// The first `max` members. None if the value is no object, or one of their names is not valid Unicode.
    fn members(&mut self, max: usize, cursor: &mut Cursor<'_>, kind_of: KindOf<'_>) -> Option<Parts> {
        let start = *cursor;
        let mut members = cursor.enter('{').then(Parts::new)?;
        while !cursor.leave() {
            if members.len() == max {
                *cursor = start;
                cursor.take_value();
                break;
            }
            let name = cursor.take_string()?;
            // Advice about a name takes time, and no further fault would be listed.
            if self.faults.len() == FAULTS_MAX {
                cursor.take_value();
                members.push((name.into_owned().into(), Input::Invalid));
                continue;
            }
            let is_repeated = members.iter().any(|(earlier, _)| *earlier == name);
            let (name, kind) = kind_of(name);
            let kind = if is_repeated { Err("is given twice; once is allowed".into()) } else { kind };
            let input = self.at_member(&name, |checker| match kind {
                Ok(kind) => checker.value(kind, cursor),
                Err(what) => {
                    cursor.take_value();
                    checker.fault(what)
                }
            });
            members.push((name, input));
        }
        Some(members)
    }

    fn object(&mut self, shape: &Shape, cursor: &mut Cursor<'_>) -> Option<Input> {
        let earlier_faults = self.faults.len();
        let members = self.members(MEMBERS_MAX, cursor, &|name| match shape.find(&name) {
            Some(member) => (member.name.into(), Ok(member.kind)),
            None => (name.to_string().into(), Err(unknown(shape, &name))),
        })?;
        // The faults of the object itself are listed before those of its members.
        let faults_of_members = self.faults.split_off(earlier_faults);
        let has = |name: &str| members.iter().any(|(given, _)| given == name);
        shape.for_each(&mut |member| {
            if member.presence == Presence::Required && !has(member.name) {
                let what = format!("is missing; it must be {}", expected(member.kind));
                self.at_member(member.name, |checker| checker.fault(what));
            }
        });
        match shape.rule {
            Rule::ExactlyOne if members.len() != 1 => drop(self.fault(format!("must be {}", object(shape)))),
            Rule::AtLeastOne if members.is_empty() => drop(self.fault(format!("must be {}", object(shape)))),
            Rule::NotBoth(one, other) if has(one) && has(other) => {
                self.fault(format!("{one} and {other} exclude each other: leave one out"));
            }
            _ => {}
        }
        self.faults.extend(faults_of_members);
        self.faults.truncate(FAULTS_MAX);
        Some(Input::Parts(members))
    }
}

fn unknown(shape: &Shape, name: &str) -> String {
    let name: String = name.chars().take(NAME_CHARS_MAX).collect();
    match nearest_of(&name, &mut shape.members().iter().map(|member| member.name)) {
        Some(near) => format!("is unknown; did you mean '{near}'?"),
        None if shape.rows.is_empty() => "is unknown; the route takes no fields".to_owned(),
        None => format!("is unknown; the fields are {}", names(shape)),
    }
}

fn string(kind: Kind, text: String) -> Option<Input> {
    let fits = match kind {
        Kind::Base64 => return STANDARD.decode(text).ok().map(|bytes| Input::Bytes(bytes.into())),
        Kind::Sized { min, max } => (min..=max).contains(&text.chars().count()),
        Kind::Pattern(pattern) => (pattern.fits)(&text),
        Kind::Choice { words, .. } => words.contains(&text.as_str()),
        _ => true,
    };
    fits.then_some(Input::Text(text))
}

/// Reads an integer, which JSON may also write as `5.0` or `5e3`. A large one in that form is refused: it may have been
/// rounded, and a rounded fencing token is another grant's.
fn integer(json: &str) -> Option<i64> {
    let whole = |number: &f64| number.fract() == 0.0 && number.abs() < EXACT_MAX;
    json.parse().ok().or_else(|| json.parse().ok().filter(whole).map(|number| number as i64))
}

fn expected(kind: Kind) -> String {
    match kind {
        Kind::Flag => "true or false".into(),
        Kind::Integer { min, max } => format!("an integer from {min} to {max}"),
        Kind::Text => "a string of valid Unicode".into(),
        Kind::Prose => "a string".into(),
        Kind::Sized { min, max } => format!("a string of {min} to {max} characters"),
        Kind::Pattern(pattern) => pattern.expected.into(),
        Kind::Base64 => "a string in standard base64, with padding and without line breaks".into(),
        Kind::Choice { words, .. } => format!("one of {}", words.join(", ")),
        Kind::Json => "JSON".into(),
        Kind::Data => object(&DATA),
        Kind::Object(shape) => object(shape),
        Kind::List { min, max, .. } => format!("a list of {min} to {max} items"),
        Kind::Map { max, .. } => format!("an object of at most {max} members"),
    }
}

fn object(shape: &Shape) -> String {
    let which = match shape.rule {
        Rule::ExactlyOne => "exactly one of",
        Rule::AtLeastOne => "at least one of",
        Rule::Any | Rule::NotBoth(..) => "the fields",
    };
    format!("an object with {which} {}", names(shape))
}

fn names(shape: &Shape) -> String {
    shape.members().iter().map(|member| member.name).collect::<Vec<_>>().join(", ")
}
