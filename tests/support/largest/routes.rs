//! The requests over HTTP.

use serde_json::{Value, json};
use trine_http::http::{BODY_BYTES_MAX, HEAD_BYTES_MAX};
use trine_protocol::limits::VALUE_BYTES_MAX;

/// Bytes of a field that fills a body, and of one that fills a head.
const FAR_BYTES: usize = BODY_BYTES_MAX - 16 * 1024;
const FAR_IN_HEAD_BYTES: usize = HEAD_BYTES_MAX - 4 * 1024;

/// One request.
pub(crate) struct Case {
    pub(crate) what: String,
    pub(crate) query: String,
    pub(crate) body: String,
    /// Whether the description forbids it.
    pub(crate) is_beyond: bool,
}

/// A value as JSON text, which differs from the usual one in one place.
struct Variant {
    what: String,
    json: String,
    is_beyond: bool,
}

fn variant(what: &str, json: String, is_beyond: bool) -> Variant {
    Variant { what: format!(" {what}"), json, is_beyond }
}

/// A node's OpenAPI description.
pub(crate) struct Api(pub(crate) Value);

impl Api {
    /// Each route's method, path and description.
    pub(crate) fn routes(&self) -> impl Iterator<Item = (String, &str, &Value)> {
        self.0["paths"].as_object().expect("paths").iter().flat_map(|(path, methods)| {
            let methods = methods.as_object().expect("methods").iter();
            methods.map(move |(method, route)| (method.to_uppercase(), path.as_str(), route))
        })
    }

    /// The requests of one route: each field at its limit and far beyond, all at their limits, and unknown fields.
    pub(crate) fn cases(&self, route: &Value) -> Vec<Case> {
        let content = &route["requestBody"]["content"]["application/json"];
        let body = if content.is_null() { String::new() } else { content["example"].to_string() };
        let parameters = route["parameters"].as_array().map_or(&[][..], Vec::as_slice);
        let name = |parameter: &Value| parameter["name"].as_str().expect("a name").to_owned();
        let query: String = parameters.iter().filter(|it| it["required"] == true).map(|it| name(it) + "=1&").collect();
        let case = |what: String, query: &str, body: &str, is_beyond| Case {
            what,
            query: query.trim_end_matches('&').to_owned(),
            body: body.to_owned(),
            is_beyond,
        };
        let unknown = |bytes: usize, each: &dyn Fn(usize) -> String| String::from_iter((0..bytes / 12).map(each));
        let members = format!("{{{}\"z\":0}}", unknown(FAR_BYTES, &|number| format!("\"{number:07}\":0,")));
        let pairs = query.clone() + &unknown(FAR_IN_HEAD_BYTES, &|number| format!("{number:09}=0&"));
        let mut cases = vec![
            case("unknown members".into(), &query, &members, false),
            case("unknown parameters".into(), &pairs, &body, false),
            case("a text for a body".into(), &query, &format!("\"{}\"", "\u{7f}".repeat(FAR_BYTES)), false),
        ];
        for parameter in parameters {
            let schema = &parameter["schema"];
            let largest = match (schema["maximum"].as_u64(), schema["maxLength"].as_u64()) {
                (Some(number), _) => number.to_string(),
                (None, length) => "%01".repeat(length.unwrap_or(1_000) as usize),
            };
            for (what, value, is_far) in [("at", largest, false), ("far beyond", "9".repeat(FAR_IN_HEAD_BYTES), true)] {
                let what = format!("?{} {what} its limit", name(parameter));
                cases.push(case(
                    what,
                    &format!("{query}{}={value}", name(parameter)),
                    &body,
                    is_far && has_limit(schema),
                ));
            }
        }
        if !content.is_null() {
            let variants = self.variants(&content["schema"], &content["example"]).into_iter();
            cases.extend(variants.map(|it| case(it.what, &query, &it.json, it.is_beyond)));
        }
        cases
    }

    fn resolved<'a>(&'a self, schema: &'a Value) -> &'a Value {
        schema["$ref"].as_str().map_or(schema, |path| self.0.pointer(&path[1..]).expect("a component"))
    }

    fn variants(&self, schema: &Value, example: &Value) -> Vec<Variant> {
        let schema = self.resolved(schema);
        let mut variants = vec![variant("at its limit", self.value(schema, example, true, 0), false)];
        let far = match type_of(schema) {
            "boolean" => return variants,
            "integer" => "9".repeat(10_000),
            "array" => {
                let item = self.variants(&schema["items"], &example[0]).into_iter();
                variants.extend(item.map(|it| Variant {
                    what: format!("[]{}", it.what),
                    json: format!("[{}]", it.json),
                    ..it
                }));
                format!("[{}0]", "0,".repeat(FAR_BYTES / 2))
            }
            "object" if schema["properties"].is_object() => {
                let usual = self.members(schema, example, false, 0);
                for (name, member) in schema["properties"].as_object().expect("properties") {
                    let others = usual.iter().filter(|(other, _)| other != name && !excludes(schema, other, name));
                    variants.extend(self.variants(member, &example[name]).into_iter().map(|it| Variant {
                        what: format!(".{name}{}", it.what),
                        json: object(others.clone().cloned().chain([(name.clone(), it.json)])),
                        is_beyond: it.is_beyond,
                    }));
                }
                return variants;
            }
            "object" => {
                let long = "x".repeat(FAR_BYTES);
                variants.push(variant("with a name far beyond its limit", format!("{{\"{long}\":\"\"}}"), true));
                variants.push(variant("with a value far beyond its limit", format!("{{\"a\":\"{long}\"}}"), true));
                format!("{{{}\"\":0}}", "\"\":0,".repeat(FAR_BYTES / 5))
            }
            _ => format!("\"{}\"", "\u{7f}".repeat(FAR_BYTES)),
        };
        variants.push(variant("far beyond its limit", far, has_limit(schema)));
        variants
    }

    /// The usual value or the largest one. `item` is its index in a list, whose items have to differ and share a body.
    fn value(&self, schema: &Value, example: &Value, largest: bool, item: u64) -> String {
        let schema = self.resolved(schema);
        let limit = |name: &str| schema[name].as_u64().filter(|_| largest);
        let is_fixed = schema["enum"].is_array() || schema["pattern"].is_string();
        match type_of(schema) {
            _ if !example.is_null() && (!largest || is_fixed) => example.to_string(),
            _ if schema["enum"].is_array() => schema["enum"][0].to_string(),
            _ if is_fixed => "\"\"".to_owned(),
            "boolean" => largest.to_string(),
            "integer" => limit("maximum").unwrap_or(schema["minimum"].as_u64().unwrap_or(0).max(1)).to_string(),
            "array" => {
                let items = 1..=limit("maxItems").unwrap_or(1);
                let items: Vec<_> =
                    items.map(|item| self.value(&schema["items"], &example[0], largest, item)).collect();
                format!("[{}]", items.join(","))
            }
            "object" if schema["properties"].is_object() => object(self.members(schema, example, largest, item)),
            "object" => {
                let value = self.value(&schema["additionalProperties"], &Value::Null, false, 0);
                object((0..limit("maxProperties").unwrap_or(1)).map(|name| (name.to_string(), value.clone())))
            }
            _ => match limit("maxLength") {
                Some(length @ ..=4_096) => json!(format!("{item:\u{1}>width$}", width = length as usize)).to_string(),
                // A value. Escaped, or as each item of a list, it would not fit a body.
                length if largest => {
                    let length = if item == 0 { length.map_or(VALUE_BYTES_MAX - 2, |it| it as usize) } else { 4_000 };
                    format!("\"{}\"", "x".repeat(length))
                }
                _ => "\"1\"".to_owned(),
            },
        }
    }

    fn members(&self, schema: &Value, example: &Value, largest: bool, item: u64) -> Vec<(String, String)> {
        let mut members: Vec<(String, String)> = Vec::new();
        for (name, member) in schema["properties"].as_object().expect("properties") {
            let is_required = schema["required"].as_array().is_some_and(|names| names.contains(&json!(name)))
                || (example.is_null() && members.is_empty() && schema["minProperties"] == 1);
            let is_wanted = largest || is_required || !example[name].is_null();
            if is_wanted && !members.iter().any(|(other, _)| excludes(schema, other, name)) {
                members.push((name.clone(), self.value(member, &example[name], largest, item)));
            }
        }
        members
    }
}

/// An optional member of the routes for compatibility also takes null.
fn type_of(schema: &Value) -> &str {
    schema["type"].as_str().or(schema["type"][0].as_str()).unwrap_or_default()
}

fn has_limit(schema: &Value) -> bool {
    ["maximum", "maxLength", "maxItems", "maxProperties"].iter().any(|limit| !schema[limit].is_null())
}

fn excludes(schema: &Value, one: &str, other: &str) -> bool {
    let both = |names: &Vec<Value>| names.contains(&json!(one)) && names.contains(&json!(other));
    schema["maxProperties"] == 1 || schema["not"]["required"].as_array().is_some_and(both)
}

fn object(members: impl IntoIterator<Item = (String, String)>) -> String {
    let members: Vec<String> = members.into_iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", members.join(","))
}
