//! A node that an operator removes or replaces owns no key afterwards.

use serde_json::Value;
use trine_protocol::ErrorCode;
use trine_protocol::cache::{ListOwnersAway, Put, ReleaseKeys, WriteKey};
use trine_protocol::cluster::{NewNode, Reshape, Reshaping};
use trine_protocol::operations::ask;
use trine_testkit::cluster::Cluster;
use trine_testkit::sandbox::Ended;
use trine_testkit::wait;

use crate::TRINE;

const KEY: &str = "owned";

fn run(cluster: &Cluster, words: &[&str]) -> Ended {
    cluster.sandbox.run([words, &["--endpoints", &cluster.sandbox.endpoints(&[1, 2])]].concat())
}

/// The doctor leaves out a group that is electing a leader, so this repeats it until it has the finding.
async fn doctor_finds(cluster: &Cluster, options: &[&str], finding: &str) -> Ended {
    let words = [&["doctor"], options].concat();
    let examine = async || Some(run(cluster, &words)).filter(|doctor| doctor.printed.contains(finding));
    wait::until(finding, wait::PATIENCE, examine).await
}

fn json(cluster: &Cluster, words: &[&str]) -> Value {
    let ended = run(cluster, &[words, &["--json"]].concat());
    assert_eq!(ended.code, 0, "{ended:?}");
    serde_json::from_str(&ended.printed).unwrap()
}

/// Kills node3 while it owns [`KEY`].
async fn kill_owner(cluster: &mut Cluster) {
    let observer = cluster.sandbox.patient_client(&[1]).await;
    let list = ListOwnersAway::new(observer.ring().group_of_key(KEY), true);
    // An owner gives an idle key up after half a second, so on a busy machine the kill may come too late.
    for _ in 0..10 {
        let writer = cluster.sandbox.patient_client(&[3]).await;
        let put = Put { key: KEY.into(), value: "replicated".into(), ..Put::default() };
        writer.write_key(WriteKey::put(put).write_back()).await.unwrap();
        cluster.node(3).kill();
        let is_owned = wait::until("the home's view of the key", wait::PATIENCE, async || {
            let away = ask(&observer, list.clone()).await.ok()?.owners;
            if let [owner] = &away[..] {
                assert_eq!(
                    (owner.node.as_str(), owner.keys, &owner.first_keys[..]),
                    ("node3", 1, &[KEY.to_owned()][..])
                );
                return Some(true);
            }
            let home = cluster.sandbox.leader_among(&[1, 2], list.group).await;
            let view = cluster.sandbox.client(home).await.explain(KEY).await.ok()?.home?;
            view.owner.is_empty().then_some(false)
        });
        if is_owned.await {
            return;
        }
        cluster.restart(3);
        cluster.sandbox.ready(&[1, 2, 3]).await;
    }
    panic!("node3 has given the key up before each kill");
}

/// Starts node3 without its data, and waits until it asks to be readmitted.
async fn restart_empty(cluster: &mut Cluster) {
    std::fs::remove_dir_all(cluster.sandbox.data(3)).unwrap();
    cluster.restart(3);
    let is_outside = async || cluster.sandbox.status(3).await.filter(|status| !status.outside.is_empty());
    wait::until("node3 to notice its loss", wait::PATIENCE, is_outside).await;
}

async fn assert_released(cluster: &Cluster) {
    let got = cluster.sandbox.patient_client(&[1]).await.get(KEY).await.unwrap();
    assert_eq!(got.value.unwrap(), "replicated");
    let file = cluster.sandbox.folder().join("after.bak");
    assert_eq!(json(cluster, &["backup", file.to_str().unwrap()])["status"], "complete");
    assert!(!run(cluster, &["doctor"]).printed.contains("[cache-owners]"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_the_keys_of_a_lost_disk_and_a_replacement_releases_them() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    let refused = ask(&client, ReleaseKeys::new(0, "node3", 0)).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::InvalidArgument, "node3 is a member: {refused}");
    kill_owner(&mut cluster).await;

    doctor_finds(&cluster, &[], "[cache-owners]: 1 cache key cannot be read, such as 'owned': node3").await;
    let bundle = doctor_finds(&cluster, &["--bundle", "-"], "1 cache key cannot be read: node3").await.printed;
    assert!(!bundle.contains("'owned'"), "{bundle}");

    restart_empty(&mut cluster).await;
    assert_eq!(json(&cluster, &["cluster", "replace", "node3"])["released_keys"], 1);
    cluster.sandbox.ready(&[1, 2, 3]).await;
    assert_released(&cluster).await;

    // The readmitted node is a member, so its keys stay even while it is down.
    kill_owner(&mut cluster).await;
    let release = ReleaseKeys::new(client.ring().group_of_key(KEY), "node3", 0);
    assert_eq!(ask(&client, release).await.unwrap().keys, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removal_of_a_dead_node_releases_its_keys() {
    let mut cluster = Cluster::start(TRINE).await;
    kill_owner(&mut cluster).await;
    let removed = run(&cluster, &["cluster", "remove", "node3", "--force"]);
    assert!(removed.code == 0 && removed.printed.contains("released 1 cache key,"), "{removed:?}");
    assert_released(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_members_alone_drops_no_value_and_evacuate_frees_a_readmitted_nodes_old_keys() {
    let mut cluster = Cluster::start(TRINE).await;
    kill_owner(&mut cluster).await;
    restart_empty(&mut cluster).await;
    // This is how a node on Kubernetes is readmitted, without an operator.
    let status = cluster.sandbox.status(3).await.unwrap();
    let own = status.nodes.iter().find(|listed| listed.node == "node3").unwrap().clone();
    let by =
        NewNode { node: own.node, incarnation: status.incarnation, client: own.client, peer: own.peer, http: own.http };
    let client = cluster.sandbox.patient_client(&[1]).await;
    ask(&client, Reshape { change: Reshaping::Replace { node: "node3".into(), by }, at_version: None }).await.unwrap();
    cluster.sandbox.ready(&[1, 2, 3]).await;
    let doctor = doctor_finds(&cluster, &[], "trine cache evacuate node3 --accept-loss").await;
    assert_eq!(doctor.code, 5, "{doctor:?}");

    assert_eq!(json(&cluster, &["cache", "evacuate", "node3", "--accept-loss"])["keys"], 1);
    assert_released(&cluster).await;
}
