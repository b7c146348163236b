//! Two of three disks are lost under load, and the cluster is recovered from the third, as
//! `docs/reference/disasters.md` describes it step by step.

use serde_json::Value;
use trine_testkit::cluster::NODES;
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};

/// Entries that every group commits before the test goes on.
const ENTRIES: u64 = 50;

/// The output of `trine status` through node1.
fn status(sandbox: &Sandbox, more: &[&str]) -> String {
    sandbox.run([&["status", "--endpoints", &sandbox.endpoints(&[1])], more].concat()).printed
}

/// Waits until the load has made node1 commit more entries in every group.
fn advance(sandbox: &Sandbox) {
    let committed = || {
        let status: Value = serde_json::from_str(status(sandbox, &["--json"]).trim()).ok()?;
        let groups = status["nodes"][0]["groups"].as_array()?;
        groups.iter().map(|group| group["commit_index"].as_u64()).collect::<Option<Vec<u64>>>()
    };
    let before = wait::until_blocking("the status of node1", PATIENCE, committed);
    wait::until_blocking("more entries in every group", PATIENCE, || {
        committed()?.iter().zip(&before).all(|(now, before)| *now >= before + ENTRIES).then_some(())
    });
}

/// Starts a node of the new cluster, and waits until it answers.
fn serve(sandbox: &Sandbox, node: usize, cluster_id: &str) -> Process {
    let http = sandbox.address(QUEUE_HTTP, node);
    let mut line =
        format!("serve --node node{node} --data-dir node{node} --cluster-id {cluster_id} --listen-http {http}");
    line += &format!(" --member {}", sandbox.member(1));
    if node > 1 {
        line += &format!(" --join --member {}", sandbox.member(node));
    }
    let process = sandbox.start(&format!("node{node}"), line.split(' '));
    wait::until_blocking("the first answer of a node", PATIENCE, || http::get(http, "/healthz").ok());
    process
}

#[test]
#[ignore = "slow: a long scenario on real nodes"]
fn nothing_is_lost_when_two_disks_are_and_the_third_was_up_to_date() {
    let sandbox = Sandbox::busy(crate::trine());
    let mut old: Vec<Process> = (1..=NODES).map(|node| sandbox.serve(node, &[])).collect();
    wait::until_blocking("the cluster to be ready", PATIENCE, || {
        (1..=NODES).all(|node| sandbox.is_ready(node)).then_some(())
    });
    let mut generator = Generator::start(&sandbox, &[1, 2, 3], UNTIL_ENDED);
    for node in [3, 2] {
        // While only node1 and node2 run, no entry is committed without node1: so it is up to date.
        advance(&sandbox);
        old[node - 1].kill();
        std::fs::remove_dir_all(sandbox.data(node)).expect("a data directory");
    }
    wait::until_blocking("the advice", PATIENCE, || status(&sandbox, &[]).contains("trine recover").then_some(()));

    old[0].kill();
    let ended = sandbox.run(["recover", "--accept-loss", "--data-dir", "node1"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let cluster_id = ended.printed.split("--cluster-id ").nth(1).and_then(|rest| rest.get(..16)).expect("the new id");
    let mut new = vec![serve(&sandbox, 1, cluster_id)];
    for node in [2, 3] {
        new.push(serve(&sandbox, node, cluster_id));
        let (address, first) = (sandbox.endpoints(&[node]), sandbox.endpoints(&[1]));
        let ended = sandbox.run(["cluster", "add", &address, "--promote", "--endpoints", &first]);
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    // The generator's clients get `WrongCluster`, and reconnect.
    advance(&sandbox);
    generator.end_load();
    let json = generator.finish();
    assert!(json.to_string().contains("WrongCluster"), "{json}");
}
