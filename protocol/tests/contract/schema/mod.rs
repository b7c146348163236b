//! The contract as data, made from the message types and the tables of the crate. `schema.json`, the tables of the
//! pages and the Python package's messages all come from it.

pub(crate) mod probe;
mod source;

use std::sync::LazyLock;

use serde::Serialize;
use serde_json::{Value, json};
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::{Command, ErrorCode, Push, Reason, limits};

use super::golden::assert_file;
use source::Source;
pub(crate) use source::with_links;

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Type {
    /// `u8`, `u16`, `u32`, `u64`, `i64`, `bool`, `text` or `bytes`.
    Scalar(String),
    Optional {
        optional: Box<Type>,
    },
    List {
        list: Box<Type>,
    },
    Result {
        ok: Box<Type>,
        err: Box<Type>,
    },
    Named {
        name: String,
        module: String,
    },
}

#[derive(Serialize)]
pub(crate) struct Field {
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) kind: Type,
    /// `0`, `false`, `empty`, `nil` or the name of a case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) left_out_if_empty: bool,
    pub(crate) doc: String,
}

#[derive(Serialize)]
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) doc: String,
    #[serde(flatten)]
    pub(crate) content: Option<Content>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Content {
    Value(Type),
    Fields(Vec<Field>),
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Shape {
    Fields(Vec<Field>),
    Cases(Vec<Case>),
}

/// A struct or an enum.
#[derive(Serialize)]
pub(crate) struct Definition {
    pub(crate) name: String,
    pub(crate) module: String,
    pub(crate) doc: String,
    #[serde(flatten)]
    pub(crate) shape: Shape,
}

impl Type {
    /// Module and name of each struct and enum in it.
    fn named(&self) -> Vec<(&str, &str)> {
        match self {
            Self::Scalar(_) => Vec::new(),
            Self::Optional { optional: inner } | Self::List { list: inner } => inner.named(),
            Self::Result { ok, err } => [ok.named(), err.named()].concat(),
            Self::Named { name, module } => vec![(module.as_str(), name.as_str())],
        }
    }
}

impl Definition {
    /// Module and name of each struct and enum that it contains directly.
    pub(crate) fn parts(&self) -> Vec<(&str, &str)> {
        let mut types = Vec::new();
        match &self.shape {
            Shape::Fields(fields) => types.extend(fields.iter().map(|field| &field.kind)),
            Shape::Cases(cases) => {
                for content in cases.iter().filter_map(|case| case.content.as_ref()) {
                    match content {
                        Content::Value(kind) => types.push(kind),
                        Content::Fields(fields) => types.extend(fields.iter().map(|field| &field.kind)),
                    }
                }
            }
        }
        types.into_iter().flat_map(Type::named).collect()
    }
}

/// Every type that a frame between a client and a node can contain, in the order of first use.
pub(crate) static TYPES: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    fn add(source: &Source, (module, name): (&str, &str), types: &mut Vec<Definition>) {
        if types.iter().all(|known| known.module != module || known.name != name) {
            let definition = source.definition(module, name);
            assert_eq!(definition.module, module, "the module of {name}");
            let parts: Vec<_> =
                definition.parts().into_iter().map(|(module, name)| (module.to_owned(), name.to_owned())).collect();
            types.push(definition);
            for (module, name) in &parts {
                add(source, (module, name), types);
            }
        }
    }
    let mut roots =
        vec![("command", "RequestHeader"), ("handshake", "Hello"), ("handshake", "Welcome"), ("error", "Error")];
    for command in Command::ALL {
        roots.extend([(command.module(), command.name()), (command.module(), command.answer_name())]);
    }
    roots.extend(Push::ALL.iter().map(|(_, name, module)| (*module, *name)));
    let (source, mut types) = (Source::read(), Vec::new());
    for root in roots {
        add(&source, root, &mut types);
    }
    types
});

pub(crate) fn definition(module: &str, name: &str) -> &'static Definition {
    let found = TYPES.iter().find(|known| known.module == module && known.name == name);
    found.unwrap_or_else(|| panic!("the schema has no {module}::{name}"))
}

/// The fields of the message in a frame, if the contract describes it.
pub(crate) fn fields_in(frame: &Frame) -> Option<&'static [Field]> {
    let (module, name) = match frame.kind {
        Kind::Request => Command::from_code(frame.command).map(|command| (command.module(), command.name()))?,
        Kind::Response => Command::from_code(frame.command).map(|command| (command.module(), command.answer_name()))?,
        Kind::Hello => ("handshake", "Hello"),
        Kind::Welcome => ("handshake", "Welcome"),
        Kind::Error | Kind::Goodbye => ("error", "Error"),
        Kind::Push => Push::ALL.iter().find(|push| push.0 == frame.command).map(|push| (push.2, push.1))?,
        Kind::Ping | Kind::Pong | Kind::Peer => return None,
    };
    match &definition(module, name).shape {
        Shape::Fields(fields) => Some(fields),
        Shape::Cases(_) => panic!("the message {name} is no struct"),
    }
}

/// JSON with each element of a list on a line of its own, so that a changed field is one line of a diff.
fn lines(value: &Value, indent: &str) -> String {
    match value {
        Value::Array(elements) if !elements.is_empty() => {
            let inner = format!("{indent}  ");
            let elements: Vec<String> = elements.iter().map(|element| lines(element, &inner)).collect();
            format!("[\n{inner}{}\n{indent}]", elements.join(&format!(",\n{inner}")))
        }
        Value::Object(entries) => {
            let entries: Vec<_> =
                entries.iter().map(|(key, value)| format!("\"{key}\": {}", lines(value, indent))).collect();
            format!("{{{}}}", entries.join(", "))
        }
        _ => value.to_string(),
    }
}

#[test]
fn the_schema_file_is_up_to_date() {
    let kind = |kind: &Kind| json!({"code": *kind as u8, "name": kind.name(), "doc": kind.meaning()});
    let command = |command: &Command| {
        let mut row = json!({
            "code": command.code(), "name": command.name(), "module": command.module(),
            "answer": command.answer_name(), "repeat": format!("{:?}", command.repeat()), "level": command.level(),
        });
        row.as_object_mut().unwrap().extend(probe::facts(*command));
        row
    };
    let push = |(code, name, module): &(u16, &str, &str)| json!({"code": code, "name": name, "module": module});
    let error = |code: &ErrorCode| {
        let outcome = format!("{:?}", code.outcome());
        json!({"code": u16::from(*code), "name": code.name(), "outcome": outcome, "doc": code.meaning()})
    };
    let reason = |reason: &Reason| {
        let codes = Vec::from_iter(reason.codes().iter().map(|code| u16::from(*code)));
        json!({"name": reason.name(), "codes": codes, "doc": reason.meaning()})
    };
    let limit = |(name, value, doc): &(&str, u64, &str)| json!({"name": name, "value": value, "doc": doc});
    let schema = json!({
        "kinds": Kind::ALL.iter().map(kind).collect::<Value>(),
        "commands": Command::ALL.iter().map(command).collect::<Value>(),
        "pushes": Push::ALL.iter().map(push).collect::<Value>(),
        "errors": ErrorCode::ALL.iter().map(error).collect::<Value>(),
        "reasons": Reason::ALL.iter().map(reason).collect::<Value>(),
        "limits": limits::ALL.iter().map(limit).collect::<Value>(),
        "settings": trine_protocol::queue::SETTING_ROWS,
        "bounds": probe::bounds(),
        "types": *TYPES,
    });
    assert_file("schema.json", &(lines(&schema, "") + "\n"));
}
