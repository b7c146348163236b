//! Prefixes in settings and commands, and the deletion of all keys that have one.

use trine_protocol::ErrorCode;
use trine_protocol::cache::{GetOrFill, KeyWrite, Put};
use trine_protocol::operations::ask;
use trine_testkit::cluster::Cluster;
use trine_testkit::sandbox::Sandbox;

use crate::TRINE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trailing_star_stands_for_any_suffix() {
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--write-back=*", "--write-through", "my order:*"]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    for value in ["first", "second"] {
        assert_eq!(client.put("my order:1", value).await.unwrap().version.count, 0, "it has an entry of its own");
    }
    let endpoint = cluster.sandbox.endpoints(&[1]);
    let printed = |verb| cluster.sandbox.run(["cache", verb, "my order:*", "--endpoints", &endpoint]).printed;
    assert!(printed("ls").contains("my order:1"));
    assert!(printed("delete-prefix").starts_with("deleted 1 "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deletion_of_a_prefix_ends_a_fill_and_takes_every_page() {
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &[]).await;
    let clients = cluster.sandbox.clients().await;
    let put = |number| Put { key: format!("{{price}}{number}"), value: "old".into(), ..Put::default() };
    for first in (1..2_500).step_by(250) {
        clients[0].write_keys((first..first + 250).map(put).map(KeyWrite::Put).collect()).await.unwrap();
    }
    let fill = ask(&clients[0], GetOrFill { key: put(0).key, lease_ms: 60_000 }).await.unwrap().token;
    assert_eq!(clients[1].delete_prefix("{price}").await.unwrap().deleted, 2_500);
    assert_eq!(ask(&clients[0], Put { fill, ..put(0) }).await.unwrap_err().code, ErrorCode::StaleFill);
}
