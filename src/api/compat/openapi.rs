//! Serves `/openapi.json`: the table of routes as OpenAPI 3.1.
//!
//! Each body has a `title` that begins with `Compat`. A generator would otherwise make up a name, such as `AckRequest`,
//! and silently replace the component of the complete API that has it. Answers are open, as they are there.

use std::sync::LazyLock;

use bytes::Bytes;
use hyper::StatusCode;
use serde_json::{Map, Value, json};

use super::field::{Field, Kind, Presence};
use super::route::{Answer, Form, Operation, Route};
use super::table;
use crate::api::http::reply::{JSON, Reply};
use crate::api::http::unknown::{NAME_CHARS_MAX, NAMES_MAX};
use crate::api::v1;
use crate::api::v1::describe::{capitalised, reference};

/// Answers that every route may give: status, name among the components, meaning.
const COMMON: &[(u16, &str, &str)] = &[
    (400, "BadRequest", "The body was cut off, or the queue is partitioned and the request names no partition."),
    (401, "Unauthenticated", "The token in `Authorization` is wrong."),
    (403, "Forbidden", "The client's grants do not allow the request."),
    (405, "MethodNotAllowed", "The path exists, but not with this method; `Allow` lists the methods."),
    (408, "BodyTimeout", "The body did not arrive in time."),
    (413, "TooLarge", "The body, or the value in it, is over its limit."),
    (421, "ForeignHost", "The request came from this machine, but names another one in `Host`."),
    (422, "Invalid", "The body or the query does not validate."),
    (500, "Internal", "An internal error of the node; its log has details."),
    (
        503,
        "Unavailable",
        "The node cannot serve the request now. `Retry-After` says when to retry, `outcome` whether that is safe.",
    ),
];

static DESCRIPTION: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(describe().to_string()));

/// `GET /openapi.json`.
pub(crate) fn reply() -> Reply {
    Reply::text(StatusCode::OK, JSON, DESCRIPTION.clone())
}

/// Builds the description.
fn describe() -> Value {
    let mut paths = Map::new();
    for route in table::all() {
        paths.insert(route.path.to_owned(), json!({ route.verb.lower(): operation(route) }));
    }
    let responses: Map<String, Value> = COMMON
        .iter()
        .map(|(status, name, about)| {
            let schema = if *status == 422 { "ValidationError" } else { "Error" };
            (
                (*name).to_owned(),
                json!({ "description": about, "content": { "application/json": { "schema": reference(schema) } } }),
            )
        })
        .collect();
    let mut api = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Trine",
            "summary": "A durable queue, a fenced lock and a coherent cache on a cluster of nodes.",
            "description": "Every HTTP address of every node serves every route. Those with a tag `v1` are the \
                complete API; the others are for compatibility. The limit of a string also holds for its bytes in UTF-8.",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "MIT", "identifier": "MIT" },
        },
        "security": [{}, { "token": [] }],
        "tags": [
            { "name": "v1 queue", "description": "Durable queues. A partitioned one works by its own name." },
            { "name": "v1 schedule", "description": "Messages at recurring instants." },
            { "name": "v1 lock", "description": "Locks and semaphores with a lease and a fencing token." },
            { "name": "v1 cache", "description": "A coherent cache." },
            { "name": "v1 transact", "description": "Steps on queues, a lock and the cache as one." },
            { "name": "queue", "description": "Durable queues. Without `queue`, a request means the queue of the node that receives it." },
            { "name": "lock", "description": "Locks with a lease and a fencing token." },
            { "name": "cache", "description": "A coherent cache, read and written through the node that receives the request." },
            { "name": "node", "description": "The node and its status." },
            { "name": "documentation", "description": "This documentation." },
        ],
        "paths": paths,
        "components": {
            "schemas": { "Error": error_schema(), "ValidationError": validation_schema() },
            "responses": responses,
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "description": "Only nodes with an access file ask for one." },
            },
        },
    });
    v1::describe::add_to(&mut api);
    let paths = api["paths"].as_object_mut().into_iter().flat_map(Map::values_mut);
    paths.filter_map(Value::as_object_mut).flat_map(Map::values_mut).for_each(split_summary);
    api
}

/// A summary is one line of plain text. The other sentences become the description, which is Markdown.
fn split_summary(operation: &mut Value) {
    let text = operation["summary"].as_str().unwrap_or_default().to_owned();
    let (first, rest) = text.split_at(text.find(". ").map_or(text.len(), |at| at + 1));
    operation["summary"] = first.replace('`', "").into();
    if !rest.is_empty() {
        operation["description"] = rest.trim_start().into();
    }
}

fn operation(route: &Route) -> Value {
    let mut operation = json!({ "operationId": route.id, "tags": [route.tag], "summary": route.summary });
    let members = operation.as_object_mut().expect("made as an object");
    if !route.query.is_empty() {
        members.insert("parameters".into(), route.query.iter().map(parameter).collect());
    }
    if let Some(fields) = route.body {
        let example: Value = serde_json::from_str(route.body_example).expect("a test reads every example");
        let content = json!({ "application/json": { "schema": request(route, fields), "example": example } });
        members.insert("requestBody".into(), json!({ "required": true, "content": content }));
    }
    let mut responses = Map::new();
    for answer in route.answers {
        responses.insert(answer.status.to_string(), response(route, answer));
    }
    for (status, name, _) in COMMON {
        let reference = json!({ "$ref": format!("#/components/responses/{name}") });
        responses.entry(status.to_string()).or_insert(reference);
    }
    members.insert("responses".into(), responses.into());
    operation
}

fn parameter(field: &Field) -> Value {
    json!({
        "name": field.name,
        "in": "query",
        "required": field.presence == Presence::Required,
        "description": field.about,
        "schema": schema(field),
    })
}

fn request(route: &Route, fields: &[Field]) -> Value {
    let mut schema = object(fields);
    schema["title"] = format!("Compat{}Request", capitalised(route.id)).into();
    for field in fields.iter().filter(|field| field.presence == Presence::Optional) {
        let property = &mut schema["properties"][field.name];
        property["type"] = json!([property["type"], "null"]);
        if let Some(Value::Array(choices)) = property.get_mut("enum") {
            choices.push(Value::Null);
        }
    }
    if route.operation == Operation::Ack {
        let given =
            |field: &Field| json!({ "required": [field.name], "properties": { field.name: { "type": "string" } } });
        schema["if"] = json!({ "not": given(&fields[0]) });
        schema["then"] = given(&fields[1]);
    }
    schema
}

fn response(route: &Route, answer: &Answer) -> Value {
    let content = match answer.form {
        Form::Object(fields) => {
            let mut schema = listing(object(fields));
            schema["title"] = format!("Compat{}Answer{}", capitalised(route.id), answer.status).into();
            json!({ "application/json": { "schema": schema } })
        }
        Form::Detail => json!({ "application/json": { "schema": reference("Error") } }),
        Form::Html => json!({ "text/html": { "schema": { "type": "string" } } }),
        Form::Text => json!({ "text/plain": { "schema": { "type": "string" } } }),
        Form::OpenApi => json!({ "application/json": { "schema": { "type": "object" } } }),
    };
    json!({ "description": answer.about, "content": content })
}

fn object(fields: &[Field]) -> Value {
    let mut properties = Map::new();
    for field in fields {
        let mut property = schema(field);
        property.as_object_mut().expect("made as an object").insert("description".into(), field.about.into());
        properties.insert(field.name.to_owned(), property);
    }
    let required: Vec<&str> = fields
        .iter()
        .filter(|field| matches!(field.presence, Presence::Required | Presence::Nullable))
        .map(|field| field.name)
        .collect();
    json!({ "type": "object", "properties": properties, "required": required })
}

/// Opens the schema of an answer to new members and words, and adds the members that list ignored names.
fn listing(mut schema: Value) -> Value {
    schema["additionalProperties"] = true.into();
    let properties = &mut schema["properties"];
    for property in properties.as_object_mut().into_iter().flat_map(Map::values_mut).filter_map(Value::as_object_mut) {
        if let Some(words) = property.remove("enum") {
            property.insert("examples".into(), words);
        }
    }
    properties["ignored"] = json!({
        "type": "array",
        "items": { "type": "string", "maxLength": NAME_CHARS_MAX },
        "maxItems": NAMES_MAX,
        "description": "Names in the query or the body that the route does not know; present only if there are any.",
    });
    properties["did_you_mean"] = json!({
        "type": "object",
        "additionalProperties": { "type": "string" },
        "description": "The known name near an ignored one; `?` before it means that it belongs in the query.",
    });
    schema
}

fn schema(field: &Field) -> Value {
    let mut schema = match field.kind {
        Kind::Name { bytes_max } => json!({ "type": "string", "minLength": 1, "maxLength": bytes_max }),
        Kind::Text => json!({ "type": "string" }),
        Kind::Integer { min, max: u64::MAX } => json!({ "type": "integer", "format": "int64", "minimum": min }),
        Kind::Integer { min, max } => json!({ "type": "integer", "minimum": min, "maximum": max }),
        Kind::Choice(choices) => json!({ "type": "string", "enum": choices }),
        Kind::Flag => json!({ "type": "boolean" }),
        Kind::Any => json!({}),
        Kind::List => json!({ "type": "array", "items": { "type": "object" } }),
    };
    let members = schema.as_object_mut().expect("made as an object");
    match field.presence {
        Presence::Default(number) => drop(members.insert("default".into(), number.into())),
        Presence::Nullable => {
            let kind = members.remove("type").expect("only fields of one type are nullable");
            members.insert("type".into(), json!([kind, "null"]));
        }
        Presence::Required | Presence::Optional => {}
    }
    schema
}

fn error_schema() -> Value {
    listing(json!({
        "type": "object",
        "properties": {
            "detail": { "type": "string", "description": "What went wrong, for a person." },
            "code": { "type": "string", "description": "The error's name in the native protocol, if it has one." },
            "outcome": {
                "type": "string",
                "enum": ["refused", "not_done", "unknown"],
                "description": "`refused`: it was not executed. `not_done`: send it again. `unknown`: it may have been executed.",
            },
            "hint": { "type": "string", "description": "The holder, if `code` is `LockHeld`." },
        },
        "required": ["detail"],
    }))
}

fn validation_schema() -> Value {
    let problem = json!({
        "title": "CompatProblem",
        "type": "object",
        "additionalProperties": true,
        "properties": {
            "loc": { "type": "array", "items": { "type": ["string", "integer"] }, "description": "The place of the problem." },
            "msg": { "type": "string", "description": "What is expected, for a person." },
            "type": { "type": "string", "description": "The kind of problem, for a program." },
        },
        "required": ["loc", "msg", "type"],
    });
    listing(json!({
        "type": "object",
        "properties": { "detail": { "type": "array", "items": problem } },
        "required": ["detail"],
    }))
}
