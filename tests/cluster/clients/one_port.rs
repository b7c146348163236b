//! A client reaches one node by a forwarded port. At the addresses that the nodes advertise, its machine has another cluster.

use std::time::Duration;

use serde_json::Value;
use trine_protocol::client::{Client, ClientConfig};
use trine_testkit::clients::{bodies, drain, name_where};
use trine_testkit::cluster::{GROUPS, NODES};
use trine_testkit::ports::{CACHE_HTTP, CLIENT, QUEUE_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::{CLUSTER_ID, Sandbox};
use trine_testkit::wait;

use crate::TRINE;

/// Starts a node of the far cluster. It listens for clients where the node with its number plus three would.
fn far(sandbox: &Sandbox, node: usize) -> Process {
    sandbox.serve(node, &["--listen-client", &sandbox.endpoints(&[node + NODES])])
}

/// Starts a cluster of one with the id of the far cluster, and with the name and the advertised address of one of its nodes.
fn near(sandbox: &Sandbox, node: usize) -> Process {
    let client = sandbox.address(CLIENT, node);
    let [peer, http] = [CACHE_HTTP, QUEUE_HTTP].map(|family| sandbox.address(family, node + NODES));
    let line = format!(
        "serve --node node{node} --data-dir near{node} --cluster-id {CLUSTER_ID} --member node{node},{client},{peer},{http}"
    );
    sandbox.start(&format!("near{node}"), line.split(' '))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_works_through_one_port_beside_a_cluster_with_the_same_id_and_names() {
    let sandbox = Sandbox::new(TRINE);
    let mut nodes = [1, 2, 3].map(|node| far(&sandbox, node));
    let _near = [1, 2].map(|node| near(&sandbox, node));
    sandbox.ready(&[1, 2, 3]).await;
    let strangers = [sandbox.patient_client(&[1]).await, sandbox.patient_client(&[2]).await];
    let port = sandbox.endpoints(&[1 + NODES]);
    let run = |line: &str| sandbox.run(line.split(' ').chain(["--endpoints", &port]));
    let done = |line: &str| {
        let ended = run(line);
        assert_eq!(ended.code, 0, "{line}: {}", ended.printed);
        ended.printed
    };

    // Each group gets a message while the advertised address of its leader leads to a stranger, or nowhere.
    for group in 0..GROUPS {
        done(&format!("cluster transfer {group} node{}", group + 1));
        let queue = name_where("q", |name| strangers[0].ring().group_of_queue(name) == group);
        done(&format!("queue push {queue} far"));
        for stranger in &strangers {
            assert!(drain(stranger, &queue).await.is_empty(), "{queue} is in the other cluster");
        }
        let client = Client::connect(ClientConfig::new([&port])).await.expect("a connection");
        assert_eq!(bodies(&drain(&client, &queue).await), ["far"]);
    }

    sandbox.ready(&[1, 2, 3]).await;
    // A group that has just changed its leader may not be ready, so the exit code says nothing here.
    let status: Value = serde_json::from_str(&run("status --json").printed).expect("an object");
    for (index, through) in [Value::Null, "node1".into(), "node1".into()].iter().enumerate() {
        let node = &status["nodes"][index];
        assert_eq!((&node["asked_through"], node["groups"][0]["voters"].as_array().map(Vec::len)), (through, Some(3)));
    }
    let refused = run(&format!("cluster add {}", sandbox.endpoints(&[2])));
    assert!(refused.code == 4 && refused.printed.contains("belongs to another cluster"), "{refused:?}");

    // The stranger at its address stands in neither for a dead node nor for that node with an empty disk.
    nodes[1].kill();
    assert!(run("status").printed.contains("leads to another node"));
    std::fs::remove_dir_all(sandbox.data(2)).expect("its data");
    nodes[1] = far(&sandbox, 2);
    let waits = async || sandbox.status(2 + NODES).await.filter(|status| !status.outside.is_empty());
    wait::until("a node that waits to be admitted", Duration::from_secs(30), waits).await;
    done("cluster replace node2");
    sandbox.ready(&[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_holds_up_no_client_that_names_it_first() {
    let sandbox = Sandbox::new(TRINE);
    let mut nodes = [1, 2, 3].map(|node| sandbox.serve(node, &[]));
    sandbox.ready(&[1, 2, 3]).await;
    let earlier = sandbox.patient_client(&[1, 2, 3]).await;
    nodes[0].kill();
    std::fs::remove_dir_all(sandbox.data(1)).expect("its data");
    nodes[0] = sandbox.serve(1, &[]);
    let waits = async || sandbox.status(1).await.filter(|status| !status.outside.is_empty());
    wait::until("a node that waits to be admitted", Duration::from_secs(30), waits).await;

    for client in [earlier, sandbox.patient_client(&[1, 2, 3]).await] {
        assert_eq!(client.status().await.expect("a status").outside, "");
        client.enqueue("orders", "one more").await.expect("a node that takes part");
    }
    let replaced = sandbox.run(["cluster", "replace", "node1", "--endpoints", &sandbox.endpoints(&[1, 2, 3])]);
    assert_eq!(replaced.code, 0, "{}", replaced.printed);
}
