//! `explain` tells why a key is in its state, and `evacuate` gives up the lines of a node that is gone for good.

use trine_protocol::ErrorCode;
use trine_protocol::cache::Explained;
use trine_testkit::clients::name_where;
use trine_testkit::cluster::{Cluster, NODES, others};
use trine_testkit::wait;

use crate::TRINE;

const GROUP: u32 = 0;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_state_of_a_key_is_told_with_its_reason() {
    let cluster = Cluster::start_writing_back(TRINE).await;
    let home = cluster.sandbox.leader(GROUP).await;
    let [writer, reader] = others(home)[..] else { panic!("three nodes") };
    let clients = cluster.sandbox.clients().await;
    let of = |node: usize| &clients[node - 1];
    let key = name_where("why", |key| clients[0].ring().group_of_key(key) == GROUP);
    let explain = async |node: usize| -> Explained { of(node).explain(&key).await.expect("an explanation") };

    let before = explain(writer).await;
    assert_eq!((before.state.as_str(), before.version, before.transitions.len()), ("I", None, 0));
    let written = of(writer).put(&key, "value").await.unwrap();
    let after = explain(writer).await;
    assert_eq!((after.state.as_str(), after.version), ("M", Some(written.version)));
    let last = after.transitions.last().expect("a transition");
    assert_eq!((last.to.as_str(), last.why.as_str()), ("M", "Owned"));
    let view = explain(home).await.home.expect("the home's view");
    assert_eq!((view.owner.as_str(), view.owner_present), (format!("node{writer}").as_str(), true));
    assert_eq!(view.version, Some(written.version), "the entry that began the ownership has the value");
    assert!(explain(writer).await.home.is_none(), "the writer is not the home");

    of(reader).get(&key).await.unwrap();
    of(home).get(&key).await.unwrap();
    let view = explain(home).await.home.expect("the home's view");
    assert_eq!((view.owner.as_str(), view.sharers.len()), ("", NODES), "{view:?}");
    assert_eq!(explain(reader).await.state, "S");
    let transitions = explain(writer).await.transitions;
    let steps: Vec<(&str, &str)> = transitions.iter().map(|it| (it.from.as_str(), it.to.as_str())).collect();
    assert!(steps.windows(2).all(|pair| pair[0].1 == pair[1].0), "each begins where the last ended: {transitions:?}");
    assert_eq!(steps[steps.len() - 2..], [("M", "MI"), ("MI", "S")]);
    of(home).put(&key, "other").await.unwrap();
    let gone = explain(reader).await;
    assert_eq!(gone.state, "I");
    let last = gone.transitions.last().expect("a transition");
    assert_eq!((last.from.as_str(), last.to.as_str()), ("S", "I"));
    assert!(last.why.starts_with("SnoopInv"), "{last:?}");
    of(home).put_for(&key, "short", 60_000).await.unwrap();
    let view = explain(home).await.home.expect("the home's view");
    assert!((50_000..=60_000).contains(&view.expires_in_ms), "{view:?}");
    // The list has a limit and keeps the newest transitions.
    for _ in 0..30 {
        of(reader).get(&key).await.unwrap();
        of(home).put(&key, "x").await.unwrap();
    }
    assert_eq!(explain(reader).await.transitions.len(), trine_protocol::limits::TRANSITIONS_MAX);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_dead_node_has_is_given_up_by_a_person_and_not_before() {
    let mut cluster = Cluster::start_writing_back(TRINE).await;
    let home = cluster.sandbox.leader(GROUP).await;
    let [owner, reader] = others(home)[..] else { panic!("three nodes") };
    let client = cluster.sandbox.client(reader).await;
    let name = format!("node{owner}");
    let error = client.evacuate(GROUP, name.as_str()).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InvalidArgument, "the node is alive: {error}");
    let mut given_up = None;
    for round in 0..10 {
        let key = name_where(&format!("given-up-{round}"), |key| client.ring().group_of_key(key) == GROUP);
        let writer = cluster.sandbox.patient_client(&[owner]).await;
        for count in 0..=20 {
            writer.put(&key, format!("{count}")).await.expect("a write");
        }
        cluster.node(owner).kill();
        let is_away = wait::until("the home's answer about a dead owner's line", wait::PATIENCE, async || match client
            .get(&key)
            .await
        {
            Err(error) if error.code == ErrorCode::OwnerAway => Some(true),
            Ok(_) => Some(false),
            Err(_) => None,
        });
        if is_away.await {
            let view = cluster.sandbox.client(home).await.explain(&key).await.unwrap().home.expect("the home's view");
            assert_eq!((view.owner.as_str(), view.owner_present), (name.as_str(), false));
            wait::until("the dead node to own no key", wait::PATIENCE, async || {
                client.evacuate(GROUP, name.as_str()).await.ok().filter(|evacuated| evacuated.keys == 0)
            })
            .await;
            let kept = client.get(&key).await.expect("the read waits for nobody any more").value.expect("a value");
            // A node can own a key whose newest value is in main memory too. Then nothing was given up.
            if kept != "20" {
                given_up = Some((key, kept));
                break;
            }
        }
        // The last write reached main memory before the kill.
        cluster.restart(owner);
        cluster.sandbox.ready(&[1, 2, 3]).await;
    }
    let (key, kept) = given_up.expect("in one of ten rounds the key falls back to an older value in main memory");
    // The node comes back with the newest value. That one was given up and stays so.
    cluster.restart(owner);
    cluster.sandbox.ready(&[1, 2, 3]).await;
    for node in 1..=NODES {
        let got = cluster.sandbox.patient_client(&[node]).await.get(&key).await.unwrap();
        assert_eq!(got.value.as_ref(), Some(&kept), "node{node}");
    }
}
