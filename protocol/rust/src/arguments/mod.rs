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

/// Why the arguments do not fit their type. A newer worker may understand all but invalid ones.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Misfit {
    /// With the name alone. Its path has indexes and keys of maps, which differ from job to job.
    UnknownField(String),
    UnknownVariant(String),
    /// With a position that the type lacks. It is never ignored, because nothing says which argument is the new one.
    ExtraArgument(usize),
    Invalid(String),
}

/// Writes the body of a job. Searches by task need the name as the first member.
pub(crate) fn pack<A: Serialize + DeserializeOwned>(task: &str, arguments: &A) -> Result<Bytes, Error> {
    let task = to_json("the name of the task", task)?;
    let json = to_json("the arguments", arguments)?;
    let body = match Shape::of::<A>() {
        Shape::Unit => format!(r#"{{"task":{task},"args":[],"kwargs":{{}}}}"#),
        Shape::Struct(_) if json.starts_with('{') => format!(r#"{{"task":{task},"args":[],"kwargs":{json}}}"#),
        Shape::Tuple(_) if json.starts_with('[') => format!(r#"{{"task":{task},"args":{json},"kwargs":{{}}}}"#),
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
            (Shape::Unit, [first, ..], _) if first.get() != "null" => Err(Misfit::ExtraArgument(0)),
            // TypeScript sends a tuple as one argument.
            (Shape::Tuple(_), [only], None) => either(read(&json_of(&self.args)), || read(only.get())),
            (Shape::Tuple(length), args, _) if args.len() > length => Err(Misfit::ExtraArgument(length)),
            (Shape::Tuple(_), _, None) => read(&json_of(&self.args)),
            (Shape::Map, [], _) => read(&json_of(&self.kwargs)),
            (_, [], None) => read("null"),
            (_, [], Some((_, only))) if self.kwargs.len() == 1 => read(only.get()),
            (_, [only], None) => read(only.get()),
            (_, [only], Some(_)) if ignore_unknown_fields => read(only.get()),
            (Shape::Tuple(_), ..) if ignore_unknown_fields => read(&json_of(&self.args)),
            (Shape::Tuple(_), _, Some((name, _))) | (_, [_], Some((name, _))) => {
                Err(Misfit::UnknownField(name.clone()))
            }
            _ => Err(Misfit::ExtraArgument(1)),
        }
    }

    fn unpack_struct<A>(&self, fields: &[&str], read: impl Fn(&str) -> Result<A, Misfit>) -> Result<A, Misfit> {
        let by_name = || read(&self.named_after(fields)?);
        let Some(first) = self.args.first() else { return by_name() };
        let is_sole = self.args.len() + self.kwargs.len() == 1;
        // An object is the struct itself, as TypeScript sends it, or the value of the first field, as Python does.
        let object = serde_json::from_str::<BTreeMap<String, IgnoredAny>>(first.get()).ok();
        let has_a_field = object.as_ref().is_some_and(|object| fields.iter().any(|field| object.contains_key(*field)));
        if is_sole && has_a_field {
            return read(first.get());
        }
        if is_sole && object.is_some() {
            return match by_name() {
                unknown @ Err(Misfit::UnknownField(_)) => unknown,
                as_first_field => either(as_first_field, || read(first.get())),
            };
        }
        // Aliases shift the names against the positions. serde reads an array by position, if it has all fields.
        let unpacked = if self.kwargs.is_empty() { either(by_name(), || self.by_position(&read)) } else { by_name() };
        match unpacked {
            // The struct is the first argument, so it has no place for the others.
            Err(Misfit::Invalid(_)) if has_a_field && read(first.get()).is_ok() => Err(Misfit::ExtraArgument(1)),
            unpacked => unpacked,
        }
    }

    fn by_position<A>(&self, read: impl Fn(&str) -> Result<A, Misfit>) -> Result<A, Misfit> {
        read(&json_of(&self.args)).map_err(|misfit| {
            let is_too_long = matches!(&misfit, Misfit::Invalid(why) if why.starts_with("trailing characters"));
            let fits = |count: &usize| is_too_long && read(&json_of(&&self.args[..*count])).is_ok();
            (0..self.args.len()).rfind(fits).map_or(misfit, Misfit::ExtraArgument)
        })
    }

    /// All arguments as one object, in which those by position have the names of the first fields.
    fn named_after(&self, fields: &[&str]) -> Result<String, Misfit> {
        if self.args.len() > fields.len() {
            return Err(Misfit::ExtraArgument(fields.len()));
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

/// The first of two readings that works. If neither does, one that a newer worker may understand counts.
fn either<A>(first: Result<A, Misfit>, second: impl FnOnce() -> Result<A, Misfit>) -> Result<A, Misfit> {
    first.or_else(|first| {
        second().map_err(|second| match (&first, &second) {
            (_, Misfit::Invalid(_)) => first,
            (Misfit::Invalid(_), _) => second,
            _ => first,
        })
    })
}

fn json_of(raw_values: &impl Serialize) -> String {
    serde_json::to_string(raw_values).expect("a list or a map of JSON texts is JSON")
}

fn read<A: DeserializeOwned>(json: &str, ignore_unknown_fields: bool) -> Result<A, Misfit> {
    let mut unknown = None;
    let value = serde_ignored::deserialize(&mut serde_json::Deserializer::from_str(json), |path| {
        unknown.get_or_insert_with(|| name_of(&path));
    });
    // An unknown field counts before any other error, because a renamed field also leaves one missing.
    if let Some(name) = unknown.filter(|_| !ignore_unknown_fields) {
        return Err(Misfit::UnknownField(name));
    }
    value.map_err(|error| {
        let why = error.to_string();
        let name_after = |start| Some(why.strip_prefix(start)?.split_once('`')?.0.to_owned());
        // serde's errors have no kinds. The first text comes from a type with `deny_unknown_fields`.
        let field = name_after("unknown field `").map(Misfit::UnknownField);
        let variant = name_after("unknown variant `").map(Misfit::UnknownVariant);
        field.or(variant).unwrap_or(Misfit::Invalid(why))
    })
}

fn name_of(field: &serde_ignored::Path) -> String {
    match field {
        serde_ignored::Path::Map { key, .. } => key.clone(),
        other => other.to_string(),
    }
}
