//! What a new client sends before its first command.

use futures_util::future::try_join_all;
use trine_protocol::client::{Client, ClientConfig};
use trine_testkit::clients::{bodies, drain, name_where};
use trine_testkit::cluster::{Cluster, GROUPS};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::{http, wait};

use crate::TRINE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_client_sends_its_first_command_right_after_the_handshake() {
    let cluster = Cluster::start(TRINE).await;
    let requests = |command: &str| {
        let page = http::get(cluster.sandbox.address(QUEUE_HTTP, 1), "/metrics").expect("an answer");
        let label = format!("command=\"{command}\",outcome=\"ok\"");
        if page.text().contains(&label) { http::metric(page.text(), "trine_requests_total", &label) } else { 0.0 }
    };
    let connect =
        async || Client::connect(ClientConfig::new([cluster.sandbox.endpoints(&[1])])).await.expect("a connection");
    // The first node leads only one of the groups.
    for group in 0..GROUPS {
        // A node makes no offer while it is not ready, as when a new cluster spreads its leaders.
        wait::until("a first command that the first node gets alone", wait::PATIENCE, async || {
            let (enqueues, sessions) = (requests("Enqueue"), requests("OpenSession"));
            let client = connect().await;
            let queue = name_where("first", |name| client.ring().group_of_queue(name) == group);
            client.enqueue(&queue, "first").await.expect("a message");
            (requests("Enqueue") == enqueues + 1.0 && requests("OpenSession") == sessions).then_some(())
        })
        .await;

        // These are on their way while another new client changes over to the leader.
        let client = connect().await;
        let queue = name_where("q", |name| client.ring().group_of_queue(name) == group);
        let sent = Vec::from_iter((0..30).map(|number| number.to_string()));
        try_join_all(sent.iter().map(|body| client.enqueue(&queue, body.clone()))).await.expect("messages");
        assert_eq!(bodies(&drain(&client, &queue).await), sent);
    }
}
