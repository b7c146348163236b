//! A damaged node rebuilds itself if that loses nothing. Otherwise its data is refused and stays as it is, and the
//! command that the refusal names brings the node back.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use trine_testkit::cluster::{Cluster, GROUPS};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;
use crate::cluster::disasters::backup::listing;
use crate::cluster::disasters::ways_out::{SOON, STAYS_DIRTY, assert_filled, expect, fill, flip, stop, write_dirty};

/// The files of a data directory, without the one that has the id of the last process.
fn data(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    listing(folder).into_iter().filter(|(path, _)| !path.ends_with("lock")).collect()
}

/// The first file below a folder whose name has this part.
fn file(folder: &Path, part: &str) -> PathBuf {
    let has_part = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().contains(part));
    listing(folder).into_iter().map(|(path, _)| path).find(has_part).expect(part)
}

fn overwrite(path: &Path, offset: u64) {
    fs::File::options().write(true).open(path).and_then(|file| file.write_all_at(b"\xfe", offset)).expect("a write");
}

/// The words between the first two backticks of the advice, without `trine`.
fn advised(printed: &str) -> Vec<String> {
    let (_, command) = printed.split_once("run `trine ").unwrap_or_else(|| panic!("no advice: {printed}"));
    command.split('`').next().expect("a command").split(' ').map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_refuses_damaged_data_changes_no_file() {
    let sandbox = Sandbox::new(TRINE);
    let member = format!("--node node1 --member {}", sandbox.member(1));
    let serve = format!("serve {member} --data-dir data");
    let node = sandbox.start("node1", format!("serve {member} --data-dir first --cluster-id 1").split(' '));
    sandbox.ready(&[1]).await;
    let client = sandbox.patient_client(&[1]).await;
    fill(&client).await;
    client.acquire("a-precious-lock", "holder", 3_600_000).await.expect("a grant");
    stop(node);
    // The log of a restored node begins behind the state, so it cannot heal sled.
    expect(&sandbox, "backup one.bak --data-dir first", 0, "");
    expect(&sandbox, &format!("restore one.bak {member} --data-dir data"), 0, "");
    let folder = sandbox.folder().join("data");
    let intact = data(&folder);
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 10] = [
        ("sled-1/db", |data| drop(flip(&data.join("state"), "a-precious-lock"))),
        ("sled-1/db", |data| overwrite(&file(data, "db"), 5)),
        ("sled-1/db", |data| fs::remove_file(file(data, "db")).expect("a file")),
        ("sled-1", |data| overwrite(&file(data, "conf"), 20)),
        ("whole", |data| fs::remove_file(file(data, "whole")).expect("a file")),
        (".bodies", |data| fs::remove_file(file(data, ".bodies")).expect("a file")),
        (".segment", |data| overwrite(&file(data, ".segment"), 20)),
        (".segment", |data| {
            fs::File::options().write(true).open(file(data, ".segment")).unwrap().set_len(100).unwrap()
        }),
        ("founding", |data| overwrite(&file(data, "founding"), 0)),
        ("identity", |data| overwrite(&file(data, "identity"), 0)),
    ];
    for (named, damage) in damages {
        damage(&folder);
        let damaged = data(&folder);
        // Only a node reads the founding.
        let commands = [&serve, "backup two.bak --data-dir data", "recover --accept-loss --data-dir data"];
        for command in &commands[..if named == "founding" { 1 } else { 3 }] {
            let printed = expect(&sandbox, command, 1, named).printed;
            assert!(printed.contains("damaged") && printed.contains("`trine restore`"), "{printed}");
            assert!(!printed.contains("panicked"), "{printed}");
            assert!(data(&folder) == damaged, "{command} has changed a file, with damage in {named}");
        }
        for (path, bytes) in intact.iter().filter(|file| !damaged.contains(file)) {
            fs::write(path, bytes).expect("a file");
        }
    }
    expect(&sandbox, "backup two.bak --data-dir data", 0, "");
    assert!(data(&folder) == intact, "a backup has changed a file");
    let _node = sandbox.start("node1", serve.split(' '));
    sandbox.ready(&[1]).await;
    assert_filled(&sandbox.patient_client(&[1]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_that_a_damaged_node_names_brings_it_back_if_a_majority_is_healthy() {
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &STAYS_DIRTY).await;
    write_dirty(&cluster.sandbox.patient_client(&[3]).await, "only-on-node3").await;
    fill(&cluster.sandbox.patient_client(&[1, 2]).await).await;
    let folder = cluster.sandbox.data(3);
    for (copy, name) in [("old-copy-1", "whole"), ("old-copy-2", "identity")] {
        cluster.node(3).kill();
        fs::remove_file(if name == "whole" { file(&folder.join("state"), name) } else { folder.join(name) })
            .expect(name);
        let refusal = cluster.sandbox.run(cluster.sandbox.serve_arguments(3)).printed;
        let command = advised(&refusal);
        if name == "whole" {
            assert!(refusal.contains("the only copy of write-back cache values"), "{refusal}");
            cluster.node(2).kill();
            // One group may be unready only because of an election that node2 has won just before its end.
            let is_alone = async || cluster.sandbox.status(1).await?.groups.iter().all(|it| !it.ready).then_some(());
            wait::until("no group to have a leader", SOON, is_alone).await;
            let damaged = data(&folder);
            let ended = cluster.sandbox.run(&command);
            assert!(ended.code != 0 && ended.printed.contains("its data stays in place"), "{ended:?}");
            assert!(data(&folder) == damaged);
            cluster.restart(2);
        }
        // The other nodes are still ready for a moment after node3 has led.
        for group in 0..GROUPS {
            cluster.sandbox.leader_among(&[1, 2], group).await;
        }
        cluster.sandbox.ready(&[1, 2]).await;
        let mut replacing = cluster.sandbox.start(copy, &command);
        wait::until("the data is given up", SOON, async || replacing.printed().contains(copy).then_some(())).await;
        cluster.restart(3);
        assert!(replacing.exit_within(SOON).success(), "{}", replacing.printed());
        cluster.sandbox.ready(&[3]).await;
        assert!(folder.join(copy).join("log").is_dir(), "the damaged data is kept");
        assert!(cluster.sandbox.run(&command).printed.contains("node3 runs as a member"));
    }
    cluster.node(1).kill();
    assert_filled(&cluster.sandbox.patient_client(&[2, 3]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_that_a_damaged_node_of_trine_up_names_loses_nothing() {
    let sandbox = Sandbox::new(TRINE);
    let up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    fill(&sandbox.patient_client(&[1]).await).await;
    stop(up);
    // A node that does not know who it is cannot rebuild itself.
    overwrite(&file(&sandbox.folder().join("trine-data/node2"), "identity"), 0);
    let mut up = sandbox.up(&[]);
    assert!(!up.exit_within(SOON).success());
    assert_eq!(sandbox.run(advised(&up.printed())).code, 0);
    let _up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    assert_filled(&sandbox.patient_client(&[2]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_log_or_state_store_rebuilds_itself() {
    let mut cluster = Cluster::start(TRINE).await;
    fill(&cluster.sandbox.patient_client(&[1, 2]).await).await;
    for (node, name, offset) in [(3, ".segment", 20), (2, "conf", 20)] {
        let folder = cluster.sandbox.data(node);
        cluster.node(node).kill();
        overwrite(&file(&folder, name), offset);
        cluster.restart(node);
        let is_rebuilt = async || {
            assert_eq!(cluster.node(node).exit_status(), None, "{}", cluster.node(node).printed());
            (folder.join("old-copy-1/log").is_dir() && !folder.join("rebuilding").exists()).then_some(())
        };
        wait::until("the rebuild", SOON, is_rebuilt).await;
        let is_settled = async || {
            let status = cluster.sandbox.run(["status", "--endpoints", &cluster.sandbox.endpoints(&[1])]);
            (status.code == 0 && !status.printed.contains("changing")).then_some(())
        };
        wait::until("the end of the change", SOON, is_settled).await;
    }
    cluster.node(1).kill();
    assert_filled(&cluster.sandbox.patient_client(&[2, 3]).await).await;
}
