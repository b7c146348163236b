//! The attributes of a message as its headers, their MD5, and the ids of messages.
//!
//! An attribute is the header of the same name; a binary one in base64. Everything else has a header with a colon in
//! its name, which no attribute can have.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use serde_json::Value;
use trine_protocol::queue::Header;

use super::fault::{Fault, Kind};
use super::input::Input;
use super::output::object;
use super::seeds::Seeds;

/// Bytes of a message with its attributes, and of all messages of a batch.
pub(super) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// The header `sqs:type:NAME` has the type of the attribute NAME, unless that is `String`.
const TYPE: &str = "sqs:type:";
pub(super) const SENDER: &str = Header::SQS_SENDER;
pub(super) const TRACE: &str = "sqs:trace";
pub(super) const DEDUP_ID: &str = "sqs:dedup_id";
/// The group of a standard queue's message, if it is too long for a tenant.
pub(super) const GROUP: &str = "sqs:group";

/// Whether XML 1.0 has this character.
pub(super) fn is_allowed(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

/// A valid attribute.
#[derive(Clone, Debug)]
pub(super) struct Attribute<'a> {
    pub(super) name: &'a str,
    data_type: &'a str,
    /// The value as it travels.
    pub(super) text: &'a str,
    bytes: Cow<'a, [u8]>,
}

fn base_type(data_type: &str) -> &str {
    data_type.split('.').next().unwrap_or_default()
}

fn member_of(data_type: &str) -> &'static str {
    if base_type(data_type) == "Binary" { "BinaryValue" } else { "StringValue" }
}

fn is_attribute_name(name: &str) -> bool {
    let is_reserved = |(first, _): (&str, &str)| ["aws", "amazon"].iter().any(|word| first.eq_ignore_ascii_case(word));
    let is_word =
        |part: &str| !part.is_empty() && part.chars().all(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    name.chars().count() <= 256 && name.split('.').all(is_word) && !name.split_once('.').is_some_and(is_reserved)
}

/// Whether a text is a decimal number of up to 38 digits, from 10^-128 to 10^126.
fn is_number(text: &str) -> bool {
    let digits: String =
        text.chars().take_while(|letter| !"eE".contains(*letter)).filter(char::is_ascii_digit).collect();
    let is_in_range = |number: f64| number == 0.0 || (1e-128..=1e126).contains(&number.abs());
    digits.trim_matches('0').len() <= 38 && text.parse().is_ok_and(is_in_range)
}

impl<'a> Attribute<'a> {
    /// # Errors
    /// The rule that it breaks.
    pub(super) fn new(name: &'a str, data_type: &'a str, text: &'a str) -> Result<Self, &'static str> {
        if !is_attribute_name(name) {
            return Err(
                "a name of up to 256 letters, digits, '-', '_' and single inner dots, not under AWS. or Amazon.",
            );
        }
        let is_type =
            data_type.chars().count() <= 256 && data_type.chars().all(is_allowed) && !data_type.ends_with('.');
        let bytes = match if is_type { base_type(data_type) } else { "" } {
            "String" | "Number" if text.is_empty() => return Err("a StringValue that is not empty"),
            "String" if !text.chars().all(is_allowed) => return Err("a value with only the characters of XML 1.0"),
            "Number" if !is_number(text) => return Err("a decimal number of up to 38 digits"),
            "String" | "Number" => text.as_bytes().into(),
            "Binary" => {
                STANDARD.decode(text).ok().filter(|bytes| !bytes.is_empty()).ok_or("a BinaryValue in base64")?.into()
            }
            _ => return Err("the DataType String, Number or Binary, which a dot and a label may follow"),
        };
        Ok(Self { name, data_type, text, bytes })
    }

    /// Reads the attributes of a send, ordered by name.
    pub(super) fn read(input: Input<'a>, json: &str, query: &str) -> Result<Vec<Self>, Fault> {
        let read = |(name, value): (&'a str, Input<'a>)| {
            let data_type = value.text("DataType")?.unwrap_or_default();
            let attribute = Self::new(name, data_type, value.text(member_of(data_type))?.unwrap_or_default());
            attribute.map_err(|rule| Kind::InvalidValue.of(format!("the attribute '{name:.80}' needs {rule}")))
        };
        input.map(json, query, "Name")?.into_iter().map(read).collect()
    }

    /// The headers that are valid attributes.
    pub(super) fn of_headers(headers: &'a [Header]) -> impl Iterator<Item = Self> {
        headers.iter().filter_map(|Header { name, value }| {
            let data_type = headers.iter().find(|header| header.name.strip_prefix(TYPE) == Some(name));
            Self::new(name, data_type.map_or("String", |header| &header.value), value).ok()
        })
    }

    pub(super) fn headers(&self) -> impl Iterator<Item = Header> + use<> {
        let data_type =
            (self.data_type != "String").then(|| Header::new(format!("{TYPE}{}", self.name), self.data_type));
        [Header::new(self.name, self.text)].into_iter().chain(data_type)
    }

    /// The bytes that it counts in the size of its message.
    pub(super) fn size(&self) -> usize {
        self.name.len() + self.data_type.len() + self.bytes.len()
    }

    pub(super) fn to_json(&self) -> (&'a str, Value) {
        (self.name, object([("DataType", self.data_type.into()), (member_of(self.data_type), self.text.into())]))
    }
}

pub(super) fn md5(text: &str) -> String {
    hex::encode(Md5::digest(text))
}

/// The digest that SDKs check, of attributes in the order of their names; None if there are none.
pub(super) fn md5_of_attributes(attributes: &[Attribute<'_>]) -> Option<String> {
    let with_length = |md5: Md5, bytes: &[u8]| md5.chain_update((bytes.len() as u32).to_be_bytes()).chain_update(bytes);
    let mut md5 = Md5::new();
    for Attribute { name, data_type, bytes, .. } in attributes {
        md5 = with_length(with_length(md5, name.as_bytes()), data_type.as_bytes());
        // AWS puts one byte before the value: 1 for a string or a number, 2 for binary.
        md5 = with_length(md5.chain_update([if base_type(data_type) == "Binary" { 2 } else { 1 }]), bytes);
    }
    (!attributes.is_empty()).then(|| hex::encode(md5.finalize()))
}

/// A UUID that looks random and follows from a seed and a name, such as [`Header::FIRST_ID`].
pub(super) fn uuid(seed: u64, name: &str) -> String {
    let hex = hex::encode(Md5::new().chain_update(seed.to_be_bytes()).chain_update(name).finalize());
    [&hex[..8], "-", &hex[8..12], "-4", &hex[13..16], "-8", &hex[17..20], "-", &hex[20..]].concat()
}

pub(super) fn message_id(seeds: &Seeds, queue: &str, id: u64) -> String {
    uuid(seeds.of(queue, id), &format!("{id}@{queue}"))
}

pub(super) fn sequence_number(id: u64) -> String {
    format!("{id:020}")
}

/// Reads the id of a group, a deduplication or an attempt.
pub(super) fn label<'a>(input: Input<'a>, name: &str) -> Result<Option<&'a str>, Fault> {
    match input.text(name)? {
        Some(id) if !(1..=128).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(Kind::InvalidValue.of(format!("{name} has 1 to 128 ASCII letters, digits and punctuation marks")))
        }
        id => Ok(id),
    }
}
