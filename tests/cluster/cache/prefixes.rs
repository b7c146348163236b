//! Prefixes in settings and commands, and the deletion of all keys that have one.

use trine_testkit::cluster::Cluster;
use trine_testkit::sandbox::Sandbox;

use crate::TRINE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trailing_star_stands_for_any_ending() {
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--write-through", "my order:*"]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    for value in ["first", "second"] {
        assert_eq!(client.put("my order:1", value).await.unwrap().version.count, 0, "it has an entry of its own");
    }
    let endpoint = cluster.sandbox.endpoints(&[1]);
    let printed = |verb| cluster.sandbox.run(["cache", verb, "my order:*", "--endpoints", &endpoint]).printed;
    assert!(printed("ls").contains("my order:1"));
    assert!(printed("delete-prefix").starts_with("deleted 1 "));
}
