//! Validates a request against its shape.
//!
//! It reads one level of JSON at a time and only where the shape has one, so the shape bounds depth and memory,
//! whatever the body holds.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::IgnoredAny;
use trine_protocol::limits::VALUE_BYTES_MAX;

use crate::http::body;
use crate::http::reply::Failure;
use crate::http::unknown::{NAME_CHARS_MAX, nearest_of};

use super::Route;
use super::input::{FromInput, Input};
use super::shape::{DATA, Kind, Rule, Shape};

/// Entries of an object or a list that are kept. More than any shape allows, so that one with too many is noticed.
const ENTRIES_MAX: usize = 1_024;
/// Faults that an answer lists.
const FAULTS_MAX: usize = 16;
/// Up to here a double holds every integer: 2 to the power of 53.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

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
    let input = match serde_json::from_str(body) {
        Ok(IgnoredAny) => checker.value(route.request, body.trim_ascii()),
        Err(error) => {
            let (byte, why) = body::stopped_at(body, &error);
            checker.fault(format!("the body is not JSON ({why} at byte {byte}); an example is {}", route.example))
        }
    };
    if !checker.faults.is_empty() {
        return Err(Failure::Faults(checker.faults));
    }
    checker.too_large.map_or(Ok(input), Err)
}

#[derive(Default)]
struct Checker {
    pointer: String,
    faults: Vec<(String, String)>,
    too_large: Option<Failure>,
}

impl Checker {
    fn fault(&mut self, what: String) -> Input {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push((self.pointer.clone(), what));
        }
        Input::Invalid
    }

    /// Checks a member or an item, or notes what is wrong with its name.
    fn part(&mut self, name: &str, kind: Result<Kind, String>, json: &str) -> Input {
        let outer = self.pointer.len();
        self.pointer.push('/');
        for character in name.chars().take(NAME_CHARS_MAX) {
            match character {
                '~' => self.pointer.push_str("~0"),
                '/' => self.pointer.push_str("~1"),
                other => self.pointer.push(other),
            }
        }
        let input = match kind {
            Ok(kind) => self.value(kind, json),
            Err(what) => self.fault(what),
        };
        self.pointer.truncate(outer);
        input
    }

    fn value(&mut self, kind: Kind, json: &str) -> Input {
        let input = match kind {
            Kind::Json => Some(Input::Text(json.to_owned())),
            Kind::Data => Some(self.data(json)),
            Kind::Flag => json.parse().ok().map(Input::Flag),
            Kind::Integer { min, max } => {
                integer(json).filter(|number| (min..=max).contains(number)).map(Input::Integer)
            }
            Kind::Object(shape) => entries(json, '{').map(|members| self.object(shape, members)),
            Kind::List { of, min, max } => {
                let items = entries(json, '[').filter(|items| (min..=max).contains(&items.len()));
                items.map(|items| self.parts(items, &|_| Ok(*of)))
            }
            Kind::Map { names, of, max } => {
                let kind = |name: &str| match string(*names, name.to_owned()) {
                    Some(_) => Ok(*of),
                    None => Err(format!("the name must be {}", expected(*names))),
                };
                entries(json, '{').filter(|members| members.len() <= max).map(|members| self.parts(members, &kind))
            }
            Kind::Prose => {
                // A cut through an emoji leaves half a surrogate pair, which parses as bytes but not as a string. Its
                // three invalid bytes become one replacement character.
                let bytes = json.starts_with('"').then(|| serde_json::from_str::<Bytes>(json).ok()).flatten();
                bytes.map(|bytes| Input::Text(String::from_utf8_lossy(&bytes).replace("���", "�")))
            }
            Kind::Text | Kind::Sized { .. } | Kind::Pattern(_) | Kind::Base64 | Kind::Choice { .. } => {
                serde_json::from_str(json).ok().and_then(|text| string(kind, text))
            }
        };
        input.unwrap_or_else(|| {
            let advice = match kind {
                _ if json == "null" => "; leave out what has no value",
                Kind::Flag | Kind::Integer { .. } if json.starts_with('"') => ", without quotes",
                _ => "",
            };
            self.fault(format!("must be {}{advice}", expected(kind)))
        })
    }

    fn data(&mut self, json: &str) -> Input {
        let mut forms = self.value(Kind::Object(&DATA), json);
        let [(_, form @ (Input::Text(_) | Input::Bytes(_)))] = forms.parts() else { return Input::Invalid };
        let bytes = Bytes::take(form);
        if bytes.len() > VALUE_BYTES_MAX {
            let holder = self.pointer.rsplit_once('/').map_or("", |(holder, _)| holder);
            let is_item = holder.ends_with(|last: char| last.is_ascii_digit());
            self.too_large.get_or_insert(match is_item {
                true => Failure::ItemTooLarge { at: holder.to_owned(), bytes_max: VALUE_BYTES_MAX },
                false => Failure::TooLarge { bytes_max: VALUE_BYTES_MAX },
            });
        }
        Input::Bytes(bytes)
    }

    fn parts(&mut self, entries: Entries<'_>, kind_of: &dyn Fn(&str) -> Result<Kind, String>) -> Input {
        let mut parts: Vec<(String, Input)> = Vec::with_capacity(entries.len());
        for (name, json) in entries {
            if self.faults.len() == FAULTS_MAX {
                break;
            }
            let twice = parts.iter().any(|(earlier, _)| *earlier == name);
            let kind = if twice { Err("is given twice; once is allowed".into()) } else { kind_of(&name) };
            let input = self.part(&name, kind, json);
            parts.push((name, input));
        }
        Input::Parts(parts)
    }

    fn object(&mut self, shape: &Shape, members: Entries<'_>) -> Input {
        let has = |name: &str| members.iter().any(|(given, _)| given == name);
        for missing in shape.required().filter(|member| !has(member.name)) {
            self.part(missing.name, Err(format!("is missing; it must be {}", expected(missing.kind))), "");
        }
        match shape.rule {
            Rule::ExactlyOne if members.len() != 1 => drop(self.fault(format!("must be {}", object(shape)))),
            Rule::AtLeastOne if members.is_empty() => drop(self.fault(format!("must be {}", object(shape)))),
            Rule::NotBoth(one, other) if has(one) && has(other) => {
                self.fault(format!("{one} and {other} exclude each other: leave one out"));
            }
            _ => {}
        }
        let known = shape.members();
        self.parts(members, &|name| match known.iter().find(|member| member.name == name) {
            Some(member) => Ok(member.kind),
            None => Err(unknown(shape, name)),
        })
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

/// The members of an object, or the items of a list with their positions as names.
type Entries<'a> = Vec<(String, &'a str)>;

/// Splits valid JSON. None if it does not begin with `opening`, or if a name is not valid Unicode.
fn entries(json: &str, opening: char) -> Option<Entries<'_>> {
    let mut rest = json.strip_prefix(opening)?.trim_ascii_start();
    let mut entries = Vec::new();
    while entries.len() < ENTRIES_MAX && !rest.starts_with(['}', ']']) {
        let name = match opening {
            '{' => serde_json::from_str(take_value(&mut rest)?).ok()?,
            _ => entries.len().to_string(),
        };
        entries.push((name, take_value(&mut rest)?));
    }
    Some(entries)
}

/// Removes the first value from `rest`, with the punctuation after it. `RawValue` would read that value twice.
fn take_value<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let mut values = serde_json::Deserializer::from_str(rest).into_iter();
    let IgnoredAny = values.next()?.ok()?;
    let (value, after) = rest.split_at(values.byte_offset());
    *rest = after.trim_ascii_start().trim_start_matches([':', ',']).trim_ascii_start();
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::entries;

    fn split(json: &str, opening: char) -> Option<Vec<String>> {
        Some(entries(json, opening)?.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn entries_are_split_as_they_were_written() {
        let object = "{ \"\\u0061\" :\t1e3 ,\r\n\"b\":{\"c\": [1, \"}\"]},\"\":\",:\\\"\" , \"d\":null}";
        assert_eq!(split(object, '{').unwrap(), ["a=1e3", r#"b={"c": [1, "}"]}"#, r#"=",:\"""#, "d=null"]);
        assert_eq!(split("[true,[] , -0.50]", '[').unwrap(), ["0=true", "1=[]", "2=-0.50"]);
        assert_eq!(split("{ }", '{'), Some(Vec::new()));
        assert_eq!(split("[1]", '{'), None);
        assert_eq!(split(r#"{"\ud83d":1}"#, '{'), None);
    }
}
