//! The client-side cache, which has a connection of its own.

use std::time::Duration;

use tokio::net::TcpListener;
use trine_protocol::cache::{Got, LineState, Source, Version};
use trine_protocol::client::Client;
use trine_protocol::{ErrorCode, Request, Response};

use super::server::{CLUSTER_ID, Manner, Server, config};

#[tokio::test]
async fn the_connection_of_a_client_side_cache_names_the_cluster_too() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let near = client.near_cache(1_000_000);
    let (got, ()) = tokio::join!(near.get("k"), async {
        // The read for a copy, and the ordinary one after it.
        server.next().await.fail(ErrorCode::InvalidArgument);
        server.next().await.fail(ErrorCode::InvalidArgument);
    });
    assert_eq!(got.unwrap_err().code, ErrorCode::InvalidArgument);
    let named: Vec<u64> = server.hellos().iter().map(|hello| hello.cluster_id).collect();
    assert_eq!(named, [0, CLUSTER_ID], "its address may belong to a node of another cluster by now");
}

#[tokio::test]
async fn a_frozen_node_does_not_hold_up_reads_that_another_can_answer() {
    let (first, mut second) = (Server::start(Manner::default()).await, Server::start(Manner::default()).await);
    let client = Client::connect(config(&[&first, &second])).await.unwrap();
    let near = client.near_cache(1_000_000);
    // Connections to it are accepted by the kernel, and nobody says hello.
    let _frozen = TcpListener::bind(first.stop().await).await.unwrap();
    let answering = tokio::spawn(async move {
        loop {
            let incoming = second.next().await;
            if !matches!(incoming.request, Request::Get(_)) {
                incoming.fail(ErrorCode::Forbidden);
                continue;
            }
            incoming.answer(Response::Get(Got {
                value: None,
                version: Version::default(),
                state: LineState::I,
                source: Source::MainMemory,
                content_type: String::new(),
            }));
        }
    });
    let reads = async {
        for _ in 0..100 {
            near.get("k").await.unwrap();
        }
    };
    // The first read finds out that the node is frozen, which takes the 2 s of a handshake.
    tokio::time::timeout(Duration::from_secs(8), reads).await.expect("the other reads do not wait");
    answering.abort();
}
