//! The feature level of a new cluster, and `trine cluster upgrade`. Upgrades from released binaries are in the load
//! generator's tests.

use trine_primitives::level;
use trine_testkit::cluster::Cluster;
use trine_testkit::sandbox::Sandbox;

const TRINE: &str = env!("CARGO_BIN_EXE_trine");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_the_highest_level_and_an_upgrade_names_the_node_in_its_way() {
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &["--no-auto-upgrade"]).await;
    let level = async |cluster: &Cluster| cluster.sandbox.status(1).await.expect("it answers").level;
    let upgrade = |cluster: &Cluster| {
        cluster.sandbox.run(["cluster", "upgrade", "--endpoints", &cluster.sandbox.endpoints(&[1])])
    };
    assert_eq!(level(&cluster).await, level::HIGHEST);
    assert_eq!(upgrade(&cluster).code, 0, "no node reads a higher level");

    let mut upgraded = Vec::new();
    for node in 1..=3 {
        cluster.node(node).kill();
        upgraded.push(cluster.sandbox.serve(node, &["--no-auto-upgrade", "--rehearse-next-level"]));
        cluster.sandbox.ready(&[1, 2, 3]).await;
        let ended = upgrade(&cluster);
        if node < 3 {
            let in_the_way = format!("node{} runs Trine", node + 1);
            assert!(ended.code != 0 && ended.printed.contains(&in_the_way), "{ended:?}");
            assert_eq!(level(&cluster).await, level::HIGHEST);
        } else {
            assert_eq!((ended.code, level(&cluster).await), (0, level::REHEARSAL), "{ended:?}");
        }
    }
}
