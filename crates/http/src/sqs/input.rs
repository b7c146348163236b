//! Reads the parameters of both protocols into one tree.
//!
//! The Query protocol flattens the tree into names with dots, numbers the items of a list, writes a map as a list of
//! pairs, and uses the singular: `Attribute.1.Name`. So a list or a map is asked for by both its names, the arguments
//! `json` and `query`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use percent_encoding::percent_decode;
use serde_json::{Map, Value};
use trine_protocol::small_code::CollectByInsert;

use super::fault::{Fault, Kind};

/// Values in one request. The largest batch has about 550; each takes far more memory than its text.
const VALUES_MAX: usize = 1_024;
/// Parts of a name, as in `SendMessageBatchRequestEntry.1.MessageAttribute.1.Value.StringValue`.
const DEPTH_MAX: usize = 6;
/// Stands for text that is no Unicode. No message may have it, so only its own entry of a batch fails.
const NO_CHARACTER: &str = "\u{ffff}";

fn too_many() -> Fault {
    Kind::InvalidValue.of(format!("a request has at most {VALUES_MAX} values"))
}

/// Whether a body begins like a JSON object.
pub(super) fn is_object(body: &[u8]) -> bool {
    body.trim_ascii().starts_with(b"{")
}

/// Parses a body of the JSON protocol.
pub(super) fn json(body: &[u8]) -> Result<Value, Fault> {
    let body = body.trim_ascii();
    if count_values(body) > VALUES_MAX {
        return Err(too_many());
    }
    let parsed = serde_json::from_slice(if body.is_empty() { b"{}" } else { body });
    match parsed.or_else(|_| serde_json::from_slice(&without_lone_surrogates(body))) {
        Ok(object @ Value::Object(_)) => Ok(object),
        Ok(_) => Err(Kind::Malformed.of("expected a JSON object")),
        Err(error) => Err(Kind::Malformed.of(format!("expected a JSON object in UTF-8: {error}"))),
    }
}

/// Writes [`NO_CHARACTER`] for each half of a surrogate pair that lacks the other.
fn without_lone_surrogates(json: &[u8]) -> Vec<u8> {
    let unit = |at: usize| {
        let digits = json.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let (mut fixed, mut at) = (json.to_vec(), 0);
    while at < json.len() {
        // One `\uXXXX` has 6 bytes, and a pair 12. Any other backslash is skipped with the byte that it escapes.
        at += match unit(at) {
            Some(0xd800..0xdc00) if matches!(unit(at + 6), Some(0xdc00..0xe000)) => 12,
            Some(0xd800..0xe000) => {
                fixed[at + 2..at + 6].copy_from_slice(b"ffff");
                6
            }
            _ => 1 + usize::from(json[at] == b'\\'),
        };
    }
    fixed
}

/// Estimates the number of values from the commas and brackets, before the parser allocates anything.
fn count_values(json: &[u8]) -> usize {
    let (mut count, mut in_string, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => drop(bytes.next()),
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Parses the query string and the form of the Query protocol.
pub(super) fn query(parts: [&[u8]; 2]) -> Result<Value, Fault> {
    let mut root = Value::Object(Map::new());
    let pairs = parts
        .into_iter()
        .flat_map(|part| part.trim_ascii_end().split(|byte| *byte == b'&'))
        .filter(|pair| !pair.is_empty());
    for (number, pair) in pairs.enumerate() {
        if number == VALUES_MAX {
            return Err(too_many());
        }
        let mut sides = pair.splitn(2, |byte| *byte == b'=');
        let name = decode(sides.next().unwrap_or_default());
        let mut target = &mut root;
        for part in name.splitn(DEPTH_MAX, '.') {
            if !target.is_object() {
                *target = Value::Object(Map::with_capacity(1));
            }
            target = &mut target[part];
        }
        *target = decode(sides.next().unwrap_or_default()).into();
    }
    Ok(root)
}

fn decode(text: &[u8]) -> String {
    let spaced: Vec<_> = text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    String::from_utf8(percent_decode(&spaced).collect()).unwrap_or_else(|_| NO_CHARACTER.to_owned())
}

/// A value in the tree of parameters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input<'a>(pub(super) &'a Value);

impl<'a> Input<'a> {
    fn member(self, name: &str) -> Option<&'a Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    /// This value, which is the text of the named parameter.
    pub(super) fn as_text(self, name: &str) -> Result<&'a str, Fault> {
        let text = if self.0.is_null() { Some("") } else { self.0.as_str() };
        text.ok_or_else(|| Kind::InvalidValue.of(format!("{name:.80} has to be a string")))
    }

    pub(super) fn text(self, name: &str) -> Result<Option<&'a str>, Fault> {
        self.member(name).map(|value| Input(value).as_text(name)).transpose()
    }

    /// A text that is there and not empty.
    pub(super) fn required(self, name: &str) -> Result<&'a str, Fault> {
        self.text(name)?.filter(|text| !text.is_empty()).ok_or_else(|| missing(name))
    }

    pub(super) fn number(self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, Fault> {
        let Some(value) = self.member(name) else { return Ok(None) };
        let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
        let whole = number.and_then(|number| Some(number as u32).filter(|whole| f64::from(*whole) == number));
        whole.filter(|whole| range.contains(whole)).map(Some).ok_or_else(|| {
            let (value, min, max) = (value.to_string(), range.start(), range.end());
            Kind::InvalidValue.of(format!("{name} is {value:.40}, and has to be a whole number from {min} to {max}"))
        })
    }

    /// The items of a list; none if it is missing.
    pub(super) fn list(self, json: &str, query: &str) -> Vec<Self> {
        match self.member(query).or_else(|| self.member(json)) {
            None => Vec::new(),
            // Some SDKs write an empty list as a name without a value.
            Some(Value::String(text)) if text.is_empty() => Vec::new(),
            Some(Value::Array(items)) => items.iter().map(Input).collect(),
            Some(value) => {
                let members = value.get("member").unwrap_or(value).as_object().into_iter().flatten();
                let numbered = members.filter_map(|(number, item)| Some((number.parse::<u32>().ok()?, Input(item))));
                let items: Vec<_> = numbered.collect_by_insert::<BTreeMap<_, _>>().into_values().collect();
                // A single item needs no number.
                if items.is_empty() { vec![Input(value)] } else { items }
            }
        }
    }

    pub(super) fn texts(self, json: &str, query: &str) -> Result<Vec<&'a str>, Fault> {
        self.list(json, query).into_iter().map(|item| item.as_text(query)).collect()
    }

    /// The pairs of a map, in the order of their keys. In the Query protocol a pair has the members `key` and `Value`.
    pub(super) fn map(self, json: &str, query: &str, key: &str) -> Result<BTreeMap<&'a str, Self>, Fault> {
        // Java's SDKs number the pairs under the plural.
        if let Some(Value::Object(pairs)) = self.member(json).filter(|map| map["1"].get(key).is_none()) {
            return Ok(pairs.iter().map(|(name, value)| (name.as_str(), Input(value))).collect());
        }
        let pair = |pair: Self| Ok((pair.text(key)?.unwrap_or_default(), Input(&pair.0["Value"])));
        self.list(json, query).into_iter().map(pair).collect()
    }
}

pub(super) fn missing(name: &str) -> Fault {
    Kind::Missing.of(format!("the request needs the parameter {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_is_no_unicode_spoils_only_its_own_value() {
        let parsed = json(br#"{"a":["\ud800","\udc00\ud83e\udd80\uD83E","\\ud800"]}"#).unwrap();
        assert_eq!(parsed["a"], serde_json::json!(["\u{ffff}", "\u{ffff}\u{1f980}\u{ffff}", "\\ud800"]));
        assert_eq!(query([b"a=%ED%A0%80", b"b=c"]).unwrap(), serde_json::json!({ "a": NO_CHARACTER, "b": "c" }));
        assert_eq!(json(br#"{"a":"\ud8"#).unwrap_err().kind, Kind::Malformed);
    }
}
