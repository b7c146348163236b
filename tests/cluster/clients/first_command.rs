//! What a new client sends before its first command.

use futures_util::future::try_join_all;
use trine_protocol::client::{Client, ClientConfig};
use trine_testkit::clients::{bodies, drain, name_where};
use trine_testkit::cluster::{Cluster, GROUPS};
use trine_testkit::http;
use trine_testkit::ports::QUEUE_HTTP;

use crate::TRINE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_client_sends_its_first_command_right_after_the_handshake() {
    let cluster = Cluster::start(TRINE).await;
    let requests = |command: &str| {
        let page = http::get(cluster.sandbox.address(QUEUE_HTTP, 1), "/metrics").expect("an answer");
        let label = format!("command=\"{command}\",outcome=\"ok\"");
        if page.text().contains(&label) { http::metric(page.text(), "trine_requests_total", &label) } else { 0.0 }
    };
    // The first node leads only one of the groups.
    for group in 0..GROUPS {
        let enqueues = requests("Enqueue");
        let client = Client::connect(ClientConfig::new([cluster.sandbox.endpoints(&[1])])).await.expect("a connection");
        let queue = name_where("q", |name| client.ring().group_of_queue(name) == group);
        client.enqueue(&queue, "0").await.expect("a message");
        assert_eq!((requests("Enqueue") - enqueues, requests("OpenSession")), (1.0, 0.0));

        // These are on their way while another new client changes over to the leader.
        let client = Client::connect(ClientConfig::new([cluster.sandbox.endpoints(&[1])])).await.expect("a connection");
        let sent = Vec::from_iter((0..30).map(|number| number.to_string()));
        try_join_all(sent[1..].iter().map(|body| client.enqueue(&queue, body.clone()))).await.expect("messages");
        assert_eq!(bodies(&drain(&client, &queue).await), sent);
    }
}
