//! Adds the routes to the OpenAPI description. Each object and each enumeration of a request is a named component, so
//! that generated types have names.
//!
//! # Invariants
//! - Requests are closed. Answers are open, because a later version may add members and words: their objects say
//!   `additionalProperties: true`, without which generated Go and Java refuse a new member, and their words are
//!   `examples`. So a shape that is in both has two components, and that of the answer begins with `Shown`.
//! - No two enumerations name a case alike, because Go has all constants of a package in one scope.

use serde_json::{Map, Value, json};

use super::error::{FAILURE, STATUSES};
use super::shape::{DATA, Kind, Rule, Shape};

/// The last character before the padding has bits that must be zero.
const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

pub(crate) fn add_to(api: &mut Value) {
    let mut schemas = Schemas(api["components"]["schemas"].take());
    // Requests first, because an answer has to know which names they have taken.
    let requests: Vec<_> = super::all().map(|route| schemas.content(route.request, Side::Request)).collect();
    let mut responses = json!({ "200": null });
    for (status, name, about) in STATUSES {
        let mut response = json!({ "description": about, "content": schemas.content(FAILURE.kind, Side::Answer) });
        if matches!(status, 429 | 503) {
            response["headers"]["Retry-After"] = json!({ "description": "Seconds.", "schema": { "type": "integer" } });
        }
        api["components"]["responses"][name] = response;
        responses[status.to_string()]["$ref"] = format!("#/components/responses/{name}").into();
    }
    for (route, mut content) in super::all().zip(requests) {
        let name = route.path.trim_start_matches("/v1/");
        content["application/json"]["example"] = route.example.parse().expect("a test sends every example");
        responses["200"] = json!({ "description": "Done.", "content": schemas.content(route.response, Side::Answer) });
        // A summary is one line of plain text. The other sentences become the description, which is Markdown.
        let text = route.summary.trim_start();
        let (summary, description) = text.split_at(text.find(". ").map_or(text.len(), |at| at + 1));
        let operation = &mut api["paths"][route.path]["post"];
        *operation = json!({
            "operationId": format!("v1_{}", name.replace(['/', '-'], "_")),
            "tags": [format!("v1 {}", name.split_once('/').map_or(name, |(service, _)| service))],
            "summary": summary.replace('`', ""),
            "requestBody": { "required": true, "content": content },
            "responses": responses,
        });
        if !description.is_empty() {
            operation["description"] = description.trim_start().into();
        }
    }
    api["components"]["schemas"] = schemas.0;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Request,
    Answer,
}

struct Schemas(Value);

impl Schemas {
    fn content(&mut self, kind: Kind, side: Side) -> Value {
        json!({ "application/json": { "schema": self.schema(kind, side) } })
    }

    fn named(&mut self, name: &str, schema: Value) -> Value {
        assert!(self.0.get(name).is_none_or(|known| *known == schema), "two schemas have the name {name}");
        self.0[name] = schema;
        json!({ "$ref": format!("#/components/schemas/{name}") })
    }

    fn object(&mut self, shape: &Shape, side: Side) -> Value {
        let mut properties = Map::new();
        for member in shape.members() {
            let mut property = self.schema(member.kind, side);
            property["description"] = member.about.into();
            properties.insert(member.name.into(), property);
        }
        let mut schema =
            json!({ "type": "object", "properties": properties, "additionalProperties": side == Side::Answer });
        if shape.required().next().is_some() {
            schema["required"] = shape.required().map(|member| member.name).collect();
        }
        if side == Side::Answer {
            // Only the schema of a request is closed, so this says that a request has the name already.
            let is_taken = self.0[shape.name]["additionalProperties"] == false;
            return self.named(&format!("{}{}", if is_taken { "Shown" } else { "" }, shape.name), schema);
        }
        match shape.rule {
            Rule::Any => {}
            Rule::AtLeastOne => schema["minProperties"] = 1.into(),
            Rule::ExactlyOne => (schema["minProperties"], schema["maxProperties"]) = (1.into(), 1.into()),
            Rule::NotBoth(one, other) => schema["not"] = json!({ "required": [one, other] }),
        }
        self.named(shape.name, schema)
    }

    fn schema(&mut self, kind: Kind, side: Side) -> Value {
        match kind {
            Kind::Flag => json!({ "type": "boolean" }),
            Kind::Integer { min, max } => {
                let format = if max > i32::MAX.into() { "int64" } else { "int32" };
                json!({ "type": "integer", "format": format, "minimum": min, "maximum": max })
            }
            Kind::Text | Kind::Prose => json!({ "type": "string" }),
            Kind::Sized { min, max } => json!({ "type": "string", "minLength": min, "maxLength": max }),
            Kind::Pattern(pattern) => json!({ "type": "string", "pattern": pattern.regex }),
            Kind::Base64 => json!({ "type": "string", "pattern": BASE64 }),
            Kind::Choice { words, .. } if side == Side::Answer => json!({ "type": "string", "examples": words }),
            Kind::Choice { name, words } => {
                let cases: Vec<_> = words.iter().map(|word| format!("{name}{}", capitalised(word))).collect();
                self.named(name, json!({ "type": "string", "enum": words, "x-enum-varnames": cases }))
            }
            Kind::Json => json!({}),
            Kind::Data => self.object(&DATA, side),
            Kind::Object(shape) => self.object(shape, side),
            Kind::List { of, max: usize::MAX, .. } => json!({ "type": "array", "items": self.schema(*of, side) }),
            Kind::List { of, min, max } => {
                json!({ "type": "array", "items": self.schema(*of, side), "minItems": min, "maxItems": max })
            }
            Kind::Map { names, of, max } => json!({
                "type": "object",
                "propertyNames": self.schema(*names, side),
                "additionalProperties": self.schema(*of, side),
                "maxProperties": max,
            }),
        }
    }
}

/// `timed_out` as `TimedOut`, for the names in generated code.
fn capitalised(words: &str) -> String {
    words.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}
