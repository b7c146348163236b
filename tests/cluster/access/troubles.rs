//! A client's troubles on one node show on the others, but only to those who may see refusals.

use std::time::Duration;

use serde_json::{Value, json};
use trine_protocol::tls::Tls;
use trine_testkit::ports::CACHE_HTTP;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

const WITHIN: Duration = Duration::from_secs(60);
const ACCESS: &str = "
[identity.admin]
roles = ['operator *']
may = ['cluster:*']
[identity.billing]
roles = ['operator billing.*']
[identity.sender]
may = ['queue:send shop.mail']
[identity.support]
roles = ['viewer shop.*']
[identity.shop]
roles = ['worker shop.*']
";

async fn post(sandbox: &Sandbox, identity: &str, node: usize, route: &str, body: Value) -> Value {
    let tls = Tls::read(&sandbox.folder().join(format!("{identity}.pem"))).unwrap();
    let (address, path, body) = (sandbox.address(CACHE_HTTP, node), format!("/v1/{route}"), body.to_string());
    let answer = http::over_tls(&tls, address, "POST", &path, "", &body).await.unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_a_refused_client_and_notes_its_certificate() {
    let sandbox = Sandbox::new(TRINE);
    let cert = |words: &str| assert_eq!(sandbox.run(format!("cert {words}").split(' ')).code, 0, "{words}");
    for words in
        ["authority", "client admin", "client billing", "client shop --days 1", "client shop --out renewed.pem"]
    {
        cert(words);
    }
    std::fs::write(sandbox.folder().join("access.toml"), ACCESS).unwrap();
    let nodes = [1, 2, 3].map(|node| {
        cert(&format!("node node{node}"));
        sandbox.serve(node, &["--tls-dir", &format!("node{node}.pem"), "--access", "access.toml"])
    });
    let all = sandbox.endpoints(&[1, 2, 3]);
    let run = |identity: &str, line: &str| {
        sandbox.run(format!("{line} --endpoints {all} --tls-dir {identity}.pem").split(' '))
    };
    wait::until("three nodes that are ready", WITHIN, async || (run("admin", "health").code == 0).then_some(())).await;
    let doctor_until = async |what: &str, holds: fn(&str) -> bool| {
        wait::until(what, WITHIN, async || Some(run("admin", "doctor").printed).filter(|printed| holds(printed))).await
    };

    let asked = json!({ "needs": ["queue:take shop.a*b", "cache:write hunter2"], "wants": ["lock:hold x"] });
    for _ in 0..5 {
        let checked = post(&sandbox, "shop", 3, "access/check", asked.clone()).await;
        assert_eq!(checked["missing"], json!(["cache:write hunter2", "lock:hold x"]));
        assert!(checked["warnings"][0].as_str().unwrap().contains("certificate that ends"), "{checked}");
    }
    let printed = doctor_until("the finding", |printed| printed.contains("warning [refusals]")).await;
    assert!(
        printed.contains("'shop' keeps being refused, 5 times so far: it may not cache:write 'hunter2'"),
        "{printed}"
    );
    assert!(printed.contains("note: 'shop' has connected") && !printed.contains("[certificates]"), "{printed}");
    wait::until("the line in the log", WITHIN, async || {
        nodes[2].printed().contains("'shop' has connected").then_some(())
    })
    .await;
    assert!(!run("admin", "doctor --bundle -").printed.contains("hunter2"));
    assert!(!run("billing", "doctor --bundle -").printed.contains("shop"));
    for identity in ["admin", "billing"] {
        let shown = post(&sandbox, identity, 3, "cluster/show", json!({ "activity": true })).await;
        assert_eq!(shown["warnings"].to_string().contains("'shop'"), identity == "admin", "{shown}");
    }

    std::fs::write(sandbox.folder().join("access.toml"), format!("{ACCESS}may = ['cache:write hunter2']")).unwrap();
    post(&sandbox, "renewed", 3, "access/check", json!({})).await;
    doctor_until("the end of both", |printed| printed.contains("6 links") && !printed.contains("shop")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_trine_only_tries_for_a_client_is_no_refusal() {
    let sandbox = Sandbox::new(TRINE);
    for words in [
        "authority",
        "client admin",
        "client support",
        "client sender",
        "client shop",
        "node node1",
        "node node2",
        "node node3",
    ] {
        assert_eq!(sandbox.run(format!("cert {words}").split(' ')).code, 0, "{words}");
    }
    std::fs::write(sandbox.folder().join("access.toml"), ACCESS).unwrap();
    let _nodes = [1, 2, 3]
        .map(|node| sandbox.serve(node, &["--tls-dir", &format!("node{node}.pem"), "--access", "access.toml"]));
    let all = sandbox.endpoints(&[1, 2, 3]);
    let run = |identity: &str, line: &str| {
        sandbox.run(format!("{line} --endpoints {all} --tls-dir {identity}.pem").split(' '))
    };
    wait::until("three nodes that are ready", WITHIN, async || (run("admin", "health").code == 0).then_some(())).await;
    let id =
        post(&sandbox, "shop", 1, "queue/send", json!({ "queue": "shop.mail", "body": { "text": "a" } })).await["id"]
            .clone();

    // A viewer may see a job, but not its result.
    post(&sandbox, "support", 1, "cluster/show", json!({ "queues": true })).await;
    post(&sandbox, "support", 1, "job/show", json!({ "queue": "shop.mail", "id": id })).await;
    for identity in ["support", "shop"] {
        assert_eq!(run(identity, "status").code, 0);
        assert_eq!(run(identity, "doctor").code, 7);
        assert_eq!(run(identity, &format!("queue state shop.mail {id}")).code, 0);
    }
    assert_eq!(run("sender", "schedule show nightly --queue shop.mail").code, 3);
    assert_eq!(sandbox.run(["health", "--endpoints", &all]).code, 0);
    // The console asks this before its user has signed in.
    let stranger = http::post(sandbox.address(CACHE_HTTP, 1), "/v1/access/show", &json!({})).unwrap();
    assert_eq!(stranger.status, 401, "{stranger:?}");
    assert_eq!(run("support", "queue push shop.mail b").code, 4);

    let listed = run("admin", "access refusals --json").printed;
    assert_eq!(listed.matches("\"need\"").count(), 1, "{listed}");
    assert!(listed.contains("queue:send"), "{listed}");
}
