//! Facts about a running cluster: exit codes and fields of `--json`, routes and their fields, metrics and their labels.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use trine_testkit::cluster::Cluster;
use trine_testkit::http;
use trine_testkit::ports::{CACHE_HTTP, LOCK_HTTP, QUEUE_HTTP};
use trine_testkit::process;
use trine_testkit::sandbox::Sandbox;

use super::Facts;

/// Commands in the order in which they run. `RECEIPT` and `TOKEN` stand for what an earlier one printed.
const COMMANDS: [&str; 77] = [
    "queue declare orders --max-deliveries 1 --fair --weight eu=3 --back-off 100:1000:10 --messages-max 100",
    "queue push orders one --key a --tenant eu --priority 2 --dedup-id first",
    "queue push orders one --key a --tenant eu --priority 2 --dedup-id first",
    "queue push orders two",
    "queue push orders three --delay-ms 3600000",
    "queue peek orders",
    "queue pull orders --consumer me",
    "queue peek orders --state in-flight",
    "queue extend orders RECEIPT",
    "queue explain orders --consumer me",
    "queue nack orders RECEIPT --reason broken",
    "queue ack orders RECEIPT",
    "queue peek orders --state dead",
    "queue explain orders",
    "queue redrive orders",
    "queue pull orders --ack",
    "queue pull nobody",
    "queue ls",
    "queue show orders",
    "queue show nobody",
    "queue pause orders",
    "queue drain orders",
    "queue push orders refused",
    "queue purge orders --state delayed --accept-loss",
    "lock acquire report --client a --lease-ms 3600000",
    "lock acquire report --client b",
    "lock renew report --client a --token TOKEN --lease-ms 3600000",
    "lock show report",
    "lock show nobody",
    "lock explain report",
    "lock explain --client a",
    "lock ls",
    "lock fence table TOKEN",
    "lock fence table 1",
    "lock release report --client a --token TOKEN",
    "lock release report --client a --token TOKEN",
    "lock force-release report",
    "lock run report --client c -- false",
    "cache put key value --through --content-type text/plain --ttl-ms 3600000",
    "cache put key value --if-absent",
    "cache get key",
    "cache get nobody",
    "cache add count 2",
    "cache ls",
    "cache explain key",
    "status",
    "queue push jobs first --unique first --keep 1h",
    "queue push jobs first --unique first --keep 1h",
    "queue pull jobs",
    "queue progress jobs RECEIPT half",
    "queue state jobs --unique first",
    "queue snooze jobs RECEIPT --delay 1h",
    "queue run jobs --unique first",
    "queue cancel jobs --unique first",
    "queue state jobs --unique nobody",
    "queue join joined sum one two --unique sum",
    "queue declare spare",
    "queue declare limited --rate 5/1h --in-flight-max 2",
    "queue set limited --dead-to spare --attribute owner=billing",
    "queue hold limited --for 1h",
    "queue show limited",
    "queue move limited --to spare",
    "queue rm joined --accept-loss",
    "schedule put yearly @yearly --tz Europe/Lisbon --queue timed --message report",
    "schedule show yearly",
    "schedule run yearly",
    "schedule pause yearly",
    "schedule resume yearly",
    "schedule ls",
    "schedule rm yearly",
    "schedule show yearly",
    "lock fences",
    "lock unfence table",
    "cache delete-prefix count",
    "cluster upgrade",
    "backup cluster.bak",
    "backup cluster.bak --verify",
];

/// Answers that depend on the moment: which optional fields they have says nothing.
fn paths(value: &Value, path: &str, facts: &mut Facts) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| paths(item, &format!("{path}[]"), facts));
            "list"
        }
        Value::Object(members) => {
            members.iter().for_each(|(name, member)| paths(member, &format!("{path}.{name}"), facts));
            "object"
        }
    };
    facts.insert(format!("{path} {kind}"));
}

/// The exit code of a command whose outcome is unknown.
const UNKNOWN: i32 = 6;

/// Runs the commands and notes their exit codes, and the fields of what they print.
fn commands(trine: &Path, sandbox: &Sandbox, facts: &mut Facts) {
    let endpoints = sandbox.endpoints(&[1, 2, 3]);
    let (mut receipt, mut token) = (String::new(), String::new());
    let mut turns: BTreeMap<String, usize> = BTreeMap::new();
    for line in COMMANDS {
        let words = line.split(' ').map(|word| match word {
            "RECEIPT" => receipt.clone(),
            "TOKEN" => token.clone(),
            word => word.to_owned(),
        });
        // The options of `lock run` come before its command.
        let (own, rest) = line.split_once(" -- ").map_or((line, 0), |(own, rest)| (own, rest.split(' ').count() + 1));
        let mut arguments: Vec<String> = words.collect();
        let more = ["--json", "--endpoints", &endpoints].map(str::to_owned);
        let more = if line.starts_with("lock run") { more[1..].to_vec() } else { more.to_vec() };
        let index = arguments.len() - rest;
        arguments.splice(index..index, more);
        let mut command = process::command_in_own_group(trine);
        command.args(&arguments).current_dir(sandbox.folder());
        // A refused send is retried until its deadline, which on a busy machine can end while a try is unanswered.
        let mut outputs = std::iter::repeat_with(|| command.output().expect("the binary starts")).take(3);
        let output = outputs.find(|output| output.status.code() != Some(UNKNOWN)).expect("a known outcome");
        let turn = turns.entry(own.to_owned()).or_default();
        *turn += 1;
        let name = if *turn == 1 { line.to_owned() } else { format!("{line} (again)") };
        facts.insert(format!("exit code: {name}: {}", output.status.code().expect("it ends by itself")));
        let printed = String::from_utf8(output.stdout).expect("text");
        let verb: Vec<&str> = line.split(' ').take(if line.starts_with("backup") { 1 } else { 2 }).collect();
        for object in printed.lines().map(|line| serde_json::from_str::<Value>(line).expect("an object a line")) {
            paths(&object, &format!("json: {}: ", verb.join(" ")), facts);
            if let Some(text) = object["receipt"].as_str() {
                text.clone_into(&mut receipt);
            }
            if let (true, Some(number)) = (line.starts_with("lock acquire"), object["fencing_token"].as_u64()) {
                token = number.to_string();
            }
        }
    }
}

/// The routes with their fields, from the description that each node serves.
fn routes(description: &Value, facts: &mut Facts) {
    for (path, verbs) in description["paths"].as_object().expect("paths") {
        for (verb, operation) in verbs.as_object().expect("verbs") {
            let name = format!("route: {} {path}", verb.to_uppercase());
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                facts.insert(format!("{name} ?{}", parameter["name"].as_str().expect("a name")));
            }
            let body = &operation["requestBody"]["content"]["application/json"];
            paths(&body["example"], &format!("{name} takes "), facts);
            for (status, answer) in operation["responses"].as_object().expect("answers") {
                facts.insert(format!("{name} {status}"));
                paths(&answer["content"]["application/json"]["example"], &format!("{name} {status} "), facts);
            }
        }
    }
}

/// The metrics with their kinds and labels.
fn metrics(text: &str, facts: &mut Facts) {
    for line in text.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            facts.insert(format!("metric: {kind}"));
        } else if let Some((name, rest)) = line.split_once('{').filter(|(name, _)| !name.starts_with('#')) {
            let labels = rest.rsplit_once('}').expect("labels end").0;
            for label in labels.split("\",").filter_map(|label| label.split('=').next()) {
                facts.insert(format!("metric: {name} has {label}"));
            }
        }
    }
}

/// The facts of three nodes of this binary.
pub(crate) async fn facts(trine: &Path) -> Facts {
    let mut facts = Facts::new();
    let cluster = Cluster::start(trine).await;
    commands(trine, &cluster.sandbox, &mut facts);
    for family in [CACHE_HTTP, QUEUE_HTTP, LOCK_HTTP] {
        let answer = http::get(cluster.sandbox.address(family, 1), "/openapi.json").expect("it answers");
        routes(&answer.json(), &mut facts);
    }
    for node in 1..=3 {
        let answer = http::get(cluster.sandbox.address(LOCK_HTTP, node), "/metrics").expect("it answers");
        metrics(answer.text(), &mut facts);
    }
    facts
}
