//! Refusals and losses, as the API, the doctor and the metrics show them.

use serde_json::{Value, json};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::{http, wait};

use super::{Api, SOON, each};

fn doctor(api: &Api) -> Value {
    let ended = api.sandbox.run(["doctor", "--json", "--endpoints", &api.sandbox.endpoints(&[1])]);
    serde_json::from_str(&ended.printed).unwrap()
}

fn findings_on_losses(report: &Value) -> Vec<String> {
    let findings = report["findings"].as_array().unwrap().iter().filter(|finding| finding["check"] == "losses");
    findings.map(|finding| finding["text"].to_string()).collect()
}

#[test]
fn each_loss_is_shown_to_those_who_may_look_at_its_queue() {
    let may = r#"["node:metrics", "queue:send,take,manage *", "queue:look own/*"]"#;
    let api = Api::with_access(1, Some(&format!("[identity.anyone]\nmay = {may}\n")));
    for topic in ["hidden", "own/events"] {
        api.ok("topic/declare", json!({ "topic": topic }));
        api.send(topic, "nobody listens", json!({}));
    }
    assert_eq!(each(&api.ok("topic/list", json!({}))["items"], "/topic"), json!(["own/events"]));
    assert_eq!(each(&api.ok("queue/losses", json!({ "queue": "own/events" }))["losses"], "/expected"), json!([true]));
    assert_eq!(api.ok("queue/losses", json!({ "queue": "own/event" }))["losses"], json!([]));
    let report = doctor(&api);
    assert!(findings_on_losses(&report).is_empty() && report["notes"].to_string().contains("own/events"), "{report}");

    // This queue vanishes with its only message.
    api.send("own/codes", "expires", json!({ "ttl_ms": 1 }));
    api.ok("queue/declare", json!({ "queue": "own/full", "policy": { "messages_max": 1 } }));
    api.send("own/full", "fits", json!({}));
    assert_eq!(api.ask("queue/send", &json!({ "queue": "own/full", "body": { "text": "refused" } })).status, 429);
    api.ok("topic/subscribe", json!({ "topic": "own/events", "queue": "own/full" }));
    api.send("own/events", "waits", json!({}));
    let troubles = wait::until_blocking("a loss of each kind", SOON, || {
        let troubles = api.ok("cluster/show", json!({ "queues": true }))["troubles"].take();
        (each(&troubles, "/kind") == json!(["refused", "lost", "blocked", "discarded"])).then_some(troubles)
    });
    assert_eq!(each(&troubles, "/queue"), json!(["own/full", "own/codes", "own/events", "own/events"]));
    let findings = findings_on_losses(&doctor(&api));
    assert_eq!(findings.len(), 3, "{findings:?}");
    assert!(!findings[2].contains("own/full"), "a finding may go into a bundle, so it quotes no reason: {findings:?}");

    let metrics = wait::until_blocking("the metrics of the losses", SOON, || {
        let text = http::get(api.sandbox.address(QUEUE_HTTP, 1), "/metrics").unwrap().text().to_owned();
        (text.matches("trine_per_queue_losses{").count() >= 4).then_some(text)
    });
    assert!(metrics.contains(r#"queue="own/codes",partition="",kind="expired"} 1"#), "{metrics}");
    assert!(!metrics.contains("\"hidden\""), "{metrics}");
}
