//! What one node tells about all nodes, and about its client.

use rustix::process::Signal;
use serde_json::{Value, json};
use trine_testkit::cluster::Cluster;
use trine_testkit::http;
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::wait;

use super::{Api, SOON, each};

#[test]
fn one_node_shows_all_nodes_with_their_counts() {
    let api = Api::start(3);
    (0..3).for_each(|_| drop(api.send("q", "m", json!({}))));
    let sum = |numbers: Value| numbers.as_array().unwrap().iter().filter_map(Value::as_u64).sum::<u64>();
    let shown = wait::until_blocking("the counts", SOON, || {
        let shown = api.ok("cluster/show", json!({ "activity": true }));
        (shown["problems"] == json!([]) && sum(each(&shown["groups"], "/counts/sent")) == 3).then_some(shown)
    });
    assert_eq!(each(&shown["nodes"], "/node"), json!(["node1", "node2", "node3"]));
    for node in shown["nodes"].as_array().unwrap() {
        let sends = node["requests"].as_array().unwrap().iter().find(|it| it["command"] == "Enqueue").unwrap();
        assert_eq!(sends["buckets"].as_array().unwrap().len(), shown["buckets_us"].as_array().unwrap().len() + 1);
        assert_eq!(sum(sends["buckets"].clone()), 1, "{node}");
    }
    assert_eq!(api.ok("access/show", json!({})), json!({ "restricted": false, "granted": [] }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everybody_who_asks_at_once_learns_that_a_node_hangs() {
    let mut cluster = Cluster::start(crate::TRINE).await;
    cluster.node(3).signal(Signal::STOP);
    let address = cluster.sandbox.address(QUEUE_HTTP, 1);
    let ask = |activity| move || http::post(address, "/v1/cluster/show", &json!({ "activity": activity })).unwrap();
    let asking = [false, true].repeat(8).into_iter().map(|activity| std::thread::spawn(ask(activity)));
    for asked in Vec::from_iter(asking) {
        let answer = asked.join().unwrap();
        assert!(answer.status == 200 && answer.text().contains("node3 does not answer"), "{}", answer.text());
    }
}

#[test]
fn one_node_shows_a_key_on_all_nodes() {
    let api = Api::start(3);
    api.ok("cache/put", json!({ "key": "k", "value": { "text": "v" }, "through": true }));
    let explained = wait::until_blocking("a copy on each node", SOON, || {
        (0..3).for_each(|_| assert_eq!(api.value("k"), "v"));
        let explained = api.ok("cache/explain", json!({ "key": "k" }));
        (each(&explained["nodes"], "/state") == json!(["S", "S", "S"])).then_some(explained)
    });
    assert_eq!(explained["home"]["bytes"], 1);
    assert_eq!(explained["nodes"][1]["changes"].as_array().unwrap().last().unwrap()["to"], "S");
}

#[test]
fn a_client_learns_its_permissions_and_sees_no_more() {
    let api = Api::with_access(1, Some("[identity.anyone]\nmay = [\"cache:look user:*\", \"queue:send mail\"]\n"));
    let granted = json!([{ "action": "cache:look", "prefix": "user:" }, { "action": "queue:send", "name": "mail" }]);
    assert_eq!(
        api.ok("access/show", json!({})),
        json!({ "identity": "anyone", "restricted": true, "granted": granted })
    );
    for (route, body, status) in [
        ("cluster/show", json!({}), 200),
        ("cluster/show", json!({ "activity": true }), 403),
        ("cache/explain", json!({ "key": "user:1" }), 200),
        ("cache/explain", json!({ "key": "price" }), 403),
    ] {
        assert_eq!(api.ask(route, &body).status, status, "{route} {body}");
    }
    assert_eq!(http::get(api.sandbox.address(QUEUE_HTTP, 1), "/console/").unwrap().status, 200);
}
