//! The rules that `/openapi.json` keeps so that generated clients work. `generated.py` runs the real generator.

use std::collections::BTreeSet;

use serde_json::Value;
use trine_http::http::RestOptions;

use super::plain::Service;

async fn description() -> Value {
    Service::start(RestOptions::default()).await.get("/openapi.json").await.json()
}

/// Collects every JSON object in a value, and in the components that it refers to.
fn objects<'a>(api: &'a Value, value: &'a Value, all: &mut Vec<&'a Value>) {
    if let Some(reference) = value["$ref"].as_str() {
        objects(api, api.pointer(&reference[1..]).expect("a component"), all);
    }
    if let Some(members) = value.as_object() {
        all.push(value);
        members.iter().filter(|(name, _)| *name != "example").for_each(|(_, member)| objects(api, member, all));
    }
}

/// The objects below this member of every operation.
fn below<'a>(api: &'a Value, member: &str) -> Vec<&'a Value> {
    let mut all = Vec::new();
    for operation in api["paths"].as_object().unwrap().values().flat_map(|verbs| verbs.as_object().unwrap().values()) {
        objects(api, &operation[member], &mut all);
    }
    all
}

fn becomes_a_type(schema: &Value) -> bool {
    schema["type"] == "object" && schema["properties"].is_object()
}

#[tokio::test]
async fn every_generated_type_and_constant_has_a_name_of_its_own() {
    let api = description().await;
    let components = api["components"]["schemas"].as_object().unwrap();
    let mut names = Vec::from_iter(components.keys().map(String::as_str));
    for (name, schema) in components {
        let Some(words) = schema["enum"].as_array() else { continue };
        let cases = schema["x-enum-varnames"].as_array().unwrap_or_else(|| panic!("{name} names no constants"));
        assert_eq!(cases.len(), words.len(), "{name}");
        names.extend(cases.iter().map(|case| case.as_str().unwrap()));
    }
    let mut inline = [below(&api, "requestBody"), below(&api, "responses")].concat();
    inline.retain(|schema| becomes_a_type(schema) && !components.values().any(|named| std::ptr::eq(named, *schema)));
    inline.sort_by_key(|schema| std::ptr::from_ref(*schema));
    inline.dedup_by_key(|schema| std::ptr::from_ref(*schema));
    assert!(inline.len() > 10, "{} bodies", inline.len());
    names.extend(inline.iter().map(|schema| schema["title"].as_str().unwrap_or_else(|| panic!("no title: {schema}"))));
    let mut seen = BTreeSet::new();
    for name in names {
        assert!(name.chars().all(|letter| letter.is_ascii_alphanumeric()), "{name}");
        assert!(seen.insert(name.to_lowercase()), "two things have the name {name}");
    }
}

#[tokio::test]
async fn every_answer_is_open_to_new_members_and_words() {
    let api = description().await;
    let answers = below(&api, "responses");
    assert!(answers.iter().filter(|schema| becomes_a_type(schema)).count() > 100);
    for schema in answers {
        assert!(!schema["enum"].is_array(), "{schema}");
        if becomes_a_type(schema) {
            assert!(schema["additionalProperties"] == true && schema["maxProperties"].is_null(), "{schema}");
        }
    }
}
