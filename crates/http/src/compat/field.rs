//! Validates the fields of a request, with the errors of FastAPI.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::http::problem::{Part, Problem};

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A string of 1 to `bytes_max` bytes.
    Name { bytes_max: usize },
    /// Any string, the empty one included.
    Text,
    /// An integer from `min` to `max`.
    Integer { min: u64, max: u64 },
    /// Any JSON value, kept as it was written.
    Any,
}

/// Whether a field must be present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// An error if absent.
    Required,
    /// May be absent.
    Optional,
    /// The number used if the field is absent.
    Default(u64),
}

/// One field of a query or a body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) presence: Presence,
}

/// The validated values of a request.
#[derive(Debug, Default)]
pub(crate) struct Arguments(BTreeMap<&'static str, Argument>);

#[derive(Debug)]
enum Argument {
    Text(String),
    Integer(u64),
    Any(Box<RawValue>),
}

impl Arguments {
    /// A string that the route requires.
    ///
    /// # Panics
    /// If the route does not require it: its handler and its row disagree, which is a bug.
    pub(crate) fn text(&mut self, name: &'static str) -> String {
        self.text_if(name).unwrap_or_else(|| panic!("the route's table does not require the text '{name}'"))
    }

    /// A string that may be absent.
    pub(crate) fn text_if(&mut self, name: &'static str) -> Option<String> {
        match self.0.remove(name) {
            Some(Argument::Text(text)) => Some(text),
            Some(other) => panic!("the route's table has '{name}' as {other:?}, the handler as text"),
            None => None,
        }
    }

    /// A number that may be absent.
    pub(crate) fn integer_if(&mut self, name: &'static str) -> Option<u64> {
        match self.0.remove(name) {
            Some(Argument::Integer(number)) => Some(number),
            Some(other) => panic!("the route's table has '{name}' as {other:?}, the handler as a number"),
            None => None,
        }
    }

    /// A number that the route requires or has a default for.
    ///
    /// # Panics
    /// If the route does neither, which is a bug.
    pub(crate) fn integer(&mut self, name: &'static str) -> u64 {
        self.integer_if(name).unwrap_or_else(|| panic!("the route's table has no default for '{name}'"))
    }

    /// A time that may be absent, and that the route bounds.
    pub(crate) fn milliseconds(&mut self, name: &'static str) -> Option<u32> {
        self.integer_if(name).map(|number| u32::try_from(number).expect("the route's table bounds it"))
    }

    /// The lease that `timeout_sec` asks for.
    pub(crate) fn lease_ms(&mut self) -> u32 {
        u32::try_from(self.integer("timeout_sec") * 1000).expect("the route's table bounds it")
    }

    /// A JSON value, exactly as it was sent.
    ///
    /// # Panics
    /// If the route does not require it, which is a bug.
    pub(crate) fn any(&mut self, name: &'static str) -> Box<RawValue> {
        match self.0.remove(name) {
            Some(Argument::Any(value)) => value,
            other => panic!("the route's table does not require the value '{name}', but has {other:?}"),
        }
    }
}

/// Checks the fields of a query. Names that are not among the fields stay in `pairs`.
pub(crate) fn check_query(fields: &[Field], pairs: &mut BTreeMap<String, String>, out: &mut Checked) {
    for field in fields {
        let location = [Part::Name("query"), Part::Name(field.name)];
        match pairs.remove(field.name) {
            None => out.absent(field, &location),
            Some(text) => match from_text(field, &text, &location) {
                Ok(argument) => out.put(field, argument),
                Err(problem) => out.problems.push(problem),
            },
        }
    }
}

/// Checks the fields of a body. Names that are not among the fields stay in `members`.
pub(crate) fn check_body(fields: &[Field], members: &mut BTreeMap<String, Box<RawValue>>, out: &mut Checked) {
    for field in fields {
        let location = [Part::Name("body"), Part::Name(field.name)];
        // Null counts as absent for an optional field, because many serializers write null for "nothing".
        let may_be_null = field.presence == Presence::Optional;
        match members.remove(field.name).filter(|value| !(may_be_null && value.get() == "null")) {
            None => out.absent(field, &location),
            Some(value) => match from_json(field, value, &location) {
                Ok(argument) => out.put(field, argument),
                Err(problem) => out.problems.push(problem),
            },
        }
    }
}

/// The checked arguments, and all problems with the others.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    arguments: Arguments,
    pub(crate) problems: Vec<Problem>,
}

impl Checked {
    fn put(&mut self, field: &Field, argument: Argument) {
        self.arguments.0.insert(field.name, argument);
    }

    fn absent(&mut self, field: &Field, location: &[Part]) {
        match field.presence {
            Presence::Required => self.problems.push(Problem::missing(location)),
            Presence::Optional => {}
            Presence::Default(number) => self.put(field, Argument::Integer(number)),
        }
    }

    /// Returns the arguments, if there were no problems.
    ///
    /// # Errors
    /// All problems.
    pub(crate) fn done(self) -> Result<Arguments, Vec<Problem>> {
        if self.problems.is_empty() { Ok(self.arguments) } else { Err(self.problems) }
    }
}

fn from_text(field: &Field, text: &str, location: &[Part]) -> Result<Argument, Problem> {
    match field.kind {
        Kind::Integer { min, max } => whole_number(text, min, max, location).map(Argument::Integer),
        kind => check_text(kind, text.to_owned(), location),
    }
}

fn from_json(field: &Field, value: Box<RawValue>, location: &[Part]) -> Result<Argument, Problem> {
    let text = value.get();
    let is_string = text.starts_with('"');
    match field.kind {
        Kind::Any => Ok(Argument::Any(value)),
        Kind::Integer { min, max } => {
            let string = || serde_json::from_str::<String>(text).map_err(|_| Problem::integer_parsing(location));
            match text.as_bytes().first() {
                Some(b'"') => whole_number(&string()?, min, max, location).map(Argument::Integer),
                Some(b'-' | b'0'..=b'9') => json_number(text, min, max, location).map(Argument::Integer),
                _ => Err(Problem::integer_type(location)),
            }
        }
        kind if is_string => match serde_json::from_str::<String>(text) {
            Ok(string) => check_text(kind, string, location),
            Err(_) => Err(Problem::string_unicode(location)),
        },
        _ => Err(Problem::string_type(location)),
    }
}

fn check_text(kind: Kind, text: String, location: &[Part]) -> Result<Argument, Problem> {
    match kind {
        Kind::Name { .. } if text.is_empty() => Err(Problem::string_too_short(location)),
        Kind::Name { bytes_max } if text.len() > bytes_max => Err(Problem::string_too_long(bytes_max, location)),
        _ => Ok(Argument::Text(text)),
    }
}

/// Parses a JSON number. `10.0` is ten, because some languages have only doubles; `10.5` is a problem.
fn json_number(text: &str, min: u64, max: u64, location: &[Part]) -> Result<u64, Problem> {
    if text.bytes().all(|b| b.is_ascii_digit() || b == b'-') {
        return whole_number(text, min, max, location);
    }
    let number: f64 = text.parse().map_err(|_| Problem::integer_type(location))?;
    if number.fract() != 0.0 {
        return Err(Problem::integer_from_float(location));
    }
    // Rust formats a whole double without fraction and exponent, so its digits can be checked like any others.
    whole_number(&format!("{number:.0}"), min, max, location)
}

/// Parses any number of digits with an optional sign, and checks the range.
fn whole_number(text: &str, min: u64, max: u64, location: &[Part]) -> Result<u64, Problem> {
    let text = text.trim();
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Problem::integer_parsing(location));
    }
    let zero = digits.bytes().all(|b| b == b'0');
    let number = match digits.parse::<u64>() {
        _ if negative && !zero => return Err(Problem::too_small(min, location)),
        Ok(number) => number,
        Err(_) => return Err(Problem::too_great(max, location)),
    };
    match number {
        _ if number < min => Err(Problem::too_small(min, location)),
        _ if number > max => Err(Problem::too_great(max, location)),
        _ => Ok(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Field =
        Field { name: "timeout_sec", kind: Kind::Integer { min: 1, max: 86_400 }, presence: Presence::Default(10) };
    const NAME: Field = Field { name: "name", kind: Kind::Name { bytes_max: 4 }, presence: Presence::Required };

    fn body(field: Field, json: &str) -> Result<Arguments, &'static str> {
        let mut checked = Checked::default();
        check_body(&[field], &mut serde_json::from_str(json).unwrap(), &mut checked);
        checked.done().map_err(|problems| problems[0].kind)
    }

    #[test]
    fn whole_numbers_however_they_are_written() {
        for (json, want) in [("{}", 10), ("1", 1), ("86400", 86_400), ("5.0", 5), ("1e2", 100), ("\" 7 \"", 7)] {
            let json = if json == "{}" { json.to_owned() } else { format!("{{\"timeout_sec\":{json}}}") };
            assert_eq!(body(TIMEOUT, &json).unwrap().integer("timeout_sec"), want, "{json}");
        }
        for (json, want) in [
            ("0", "greater_than_equal"),
            ("-1", "greater_than_equal"),
            ("-99999999999999999999999", "greater_than_equal"),
            ("86401", "less_than_equal"),
            ("99999999999999999999999", "less_than_equal"),
            ("1e300", "less_than_equal"),
            ("2.5", "int_from_float"),
            ("\"soon\"", "int_parsing"),
            ("\"\"", "int_parsing"),
            ("\"\\ud800\"", "int_parsing"),
            ("true", "int_type"),
            ("null", "int_type"),
            ("[1]", "int_type"),
        ] {
            let json = format!("{{\"timeout_sec\":{json}}}");
            assert_eq!(body(TIMEOUT, &json).unwrap_err(), want, "{json}");
        }
    }

    #[test]
    fn names_have_one_to_so_many_bytes() {
        assert_eq!(body(NAME, r#"{"name":"öö"}"#).unwrap().text("name"), "öö");
        for (json, want) in [
            ("{}", "missing"),
            (r#"{"name":""}"#, "string_too_short"),
            (r#"{"name":"ööö"}"#, "string_too_long"),
            (r#"{"name":1}"#, "string_type"),
            (r#"{"name":null}"#, "string_type"),
            (r#"{"name":"\ud800"}"#, "string_unicode"),
        ] {
            assert_eq!(body(NAME, json).unwrap_err(), want, "{json}");
        }
    }
}
