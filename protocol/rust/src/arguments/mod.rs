//! Converts between a task's arguments and the body that all languages share (`docs/reference/task-format.md`).
//!
//! A struct is sent as the arguments by name, a tuple as those by position, and any other type as one argument. Reading
//! is more generous, because another language may give by position what Rust gives by name, and the other way round.
//! Values stay JSON text until they reach their type, so no number is rounded on the way.
//!
//! # Caveats
//! - serde buffers flattened fields and enums without an external tag, and drops unknown fields there without a word.

mod shape;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::error::{Error, to_json};
use shape::Shape;

/// The body of a job.
#[derive(Debug, Deserialize)]
pub(crate) struct Body {
    pub(crate) task: String,
    #[serde(default)]
    args: Vec<Box<RawValue>>,
    #[serde(default)]
    kwargs: BTreeMap<String, Box<RawValue>>,
}

/// Why the arguments do not fit their type.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Misfit {
    /// With the path of the field. A newer worker may know it.
    UnknownField(String),
    Invalid(String),
}

/// Writes the body of a job. Searches by task need the name as the first member.
pub(crate) fn pack<A: Serialize + DeserializeOwned>(task: &str, arguments: &A) -> Result<Bytes, Error> {
    let task = to_json("the name of the task", task)?;
    let json = to_json("the arguments", arguments)?;
    let body = match Shape::of::<A>() {
        Shape::Unit => format!(r#"{{"task":{task},"args":[],"kwargs":{{}}}}"#),
        Shape::Struct(_) if json.starts_with('{') => format!(r#"{{"task":{task},"args":[],"kwargs":{json}}}"#),
        Shape::Tuple if json.starts_with('[') => format!(r#"{{"task":{task},"args":{json},"kwargs":{{}}}}"#),
        _ => format!(r#"{{"task":{task},"args":[{json}],"kwargs":{{}}}}"#),
    };
    Ok(body.into())
}

impl Body {
    /// None if the message is no task.
    pub(crate) fn read(message: &[u8]) -> Option<Self> {
        // serde would also read a struct from an array.
        let is_object = message.trim_ascii_start().starts_with(b"{");
        serde_json::from_slice::<Self>(message).ok().filter(|body| is_object && !body.task.is_empty())
    }

    /// The reverse of [`pack`].
    pub(crate) fn unpack<A: DeserializeOwned>(&self, ignore_unknown_fields: bool) -> Result<A, Misfit> {
        let read = |json: &str| read::<A>(json, ignore_unknown_fields);
        let first_named = self.kwargs.first_key_value();
        match (Shape::of::<A>(), &self.args[..], first_named) {
            (Shape::Struct(fields), ..) => self.unpack_struct(fields, read),
            (Shape::Unit, [], Some((name, _))) if !ignore_unknown_fields => Err(Misfit::UnknownField(name.clone())),
            (Shape::Unit, [], _) => read("null"),
            // TypeScript sends a tuple as one argument.
            (Shape::Tuple, [only], None) => read(&json_of(&self.args)).or_else(|_| read(only.get())),
            (Shape::Tuple, _, None) => read(&json_of(&self.args)),
            (Shape::Map, [], _) => read(&json_of(&self.kwargs)),
            (_, [], None) => read("null"),
            (_, [], Some((_, only))) if self.kwargs.len() == 1 => read(only.get()),
            (_, [only], None) => read(only.get()),
            (_, [only], Some(_)) if ignore_unknown_fields => read(only.get()),
            (Shape::Tuple, ..) if ignore_unknown_fields => read(&json_of(&self.args)),
            (_, [_, ..], Some((name, _))) => Err(Misfit::UnknownField(name.clone())),
            _ => {
                let (positional, named) = (self.args.len(), self.kwargs.len());
                Err(Misfit::Invalid(format!("one argument is due, not {positional} by position and {named} by name")))
            }
        }
    }

    fn unpack_struct<A>(&self, fields: &[&str], read: impl Fn(&str) -> Result<A, Misfit>) -> Result<A, Misfit> {
        let by_name = || read(&self.named_after(fields)?);
        if self.args.is_empty() || !self.kwargs.is_empty() {
            return by_name();
        }
        // A sole object is the struct itself, as TypeScript sends it, or the value of the first field, as Python does.
        if let [only] = &self.args[..]
            && let Ok(object) = serde_json::from_str::<BTreeMap<String, IgnoredAny>>(only.get())
        {
            let has_a_field = fields.iter().any(|field| object.contains_key(*field));
            return if has_a_field { read(only.get()) } else { or_if_invalid(by_name(), || read(only.get())) };
        }
        // Aliases shift the names against the positions. serde reads an array by position, if it has all fields.
        by_name().or_else(|misfit| read(&json_of(&self.args)).map_err(|_| misfit))
    }

    /// All arguments as one object, in which those by position have the names of the first fields.
    fn named_after(&self, fields: &[&str]) -> Result<String, Misfit> {
        if self.args.len() > fields.len() {
            let why = format!("{} arguments by position do not fit {} fields", self.args.len(), fields.len());
            return Err(Misfit::Invalid(why));
        }
        let mut named: BTreeMap<&str, &RawValue> = BTreeMap::new();
        let positional = fields.iter().copied().zip(&self.args);
        for (name, value) in positional.chain(self.kwargs.iter().map(|(name, value)| (name.as_str(), value))) {
            if named.insert(name, value).is_some() {
                return Err(Misfit::Invalid(format!("the argument '{name}' is given by position and by name")));
            }
        }
        Ok(json_of(&named))
    }
}

fn or_if_invalid<A>(first: Result<A, Misfit>, second: impl FnOnce() -> Result<A, Misfit>) -> Result<A, Misfit> {
    if matches!(first, Err(Misfit::Invalid(_))) { second() } else { first }
}

fn json_of(raw_values: &impl Serialize) -> String {
    serde_json::to_string(raw_values).expect("a list or a map of JSON texts is JSON")
}

fn read<A: DeserializeOwned>(json: &str, ignore_unknown_fields: bool) -> Result<A, Misfit> {
    let mut unknown = None;
    let value = serde_ignored::deserialize(&mut serde_json::Deserializer::from_str(json), |path| {
        // serde_ignored writes `?` for the inside of an option or a newtype.
        unknown.get_or_insert_with(|| path.to_string().replace("?.", ""));
    });
    // An unknown field counts before any other error, because a renamed field also leaves one missing.
    if let Some(path) = unknown.filter(|_| !ignore_unknown_fields) {
        return Err(Misfit::UnknownField(path));
    }
    value.map_err(|error| {
        let why = error.to_string();
        // This is how a type with `deny_unknown_fields` says it.
        match why.strip_prefix("unknown field `").and_then(|rest| rest.split_once('`')) {
            Some((name, _)) => Misfit::UnknownField(name.to_owned()),
            None => Misfit::Invalid(why),
        }
    })
}
