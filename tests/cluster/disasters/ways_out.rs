//! Each disaster has a way out, which `trine status` or the last line of a node names: lost disks, flipped bits, one forwarded port.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use trine_primitives::level;
use trine_protocol::client::Client;
use trine_testkit::clients::{bodies, drain};
use trine_testkit::cluster::{Cluster, GROUPS, NODES};
use trine_testkit::process::Process;
use trine_testkit::sandbox::{CLUSTER_ID, Ended, Sandbox};
use trine_testkit::wait;

use crate::TRINE;
use crate::cluster::disasters::backup::{listing, object, queues};

pub(crate) const SOON: Duration = Duration::from_secs(60);
/// A body that a test finds in files.
const PRECIOUS: &str = "a precious message";
/// Dirty lines stay dirty until somebody asks for them.
pub(crate) const STAYS_DIRTY: [&str; 2] = ["--write-back=*", "--dirty-ms-max=3600000"];

fn run(sandbox: &Sandbox, line: &str) -> Ended {
    sandbox.run(line.split(' '))
}

/// Runs a command that must end with this code, and say this.
pub(crate) fn expect(sandbox: &Sandbox, line: &str, code: i32, says: &str) -> Ended {
    let ended = run(sandbox, line);
    assert!(ended.code == code && ended.printed.contains(says), "{line}: {ended:?}");
    ended
}

pub(crate) fn stop(mut process: Process) {
    process.signal(Signal::TERM);
    process.exit_within(SOON);
}

/// Enqueues one message in each group.
pub(crate) async fn fill(client: &Client) {
    for queue in queues(client, "kept") {
        client.enqueue(&queue, PRECIOUS).await.expect("an enqueue");
    }
}

pub(crate) async fn assert_filled(client: &Client) {
    for queue in queues(client, "kept") {
        assert_eq!(bodies(&drain(client, &queue).await), [PRECIOUS], "{queue}");
    }
}

/// Writes a key twice, so that its newest value is on the disk of that client's node alone.
pub(crate) async fn write_dirty(client: &Client, key: &str) {
    for value in ["old", "newest"] {
        client.put(key, value).await.expect("a write");
    }
}

/// Restores a backup as a cluster of one node, and starts it.
pub(crate) async fn restored(sandbox: &Sandbox, file: &str) -> (Process, Client) {
    expect(sandbox, &format!("restore {file} --nodes 1 --data-dir restored"), 0, "restored");
    let up = sandbox.up(&["--nodes", "1", "--data-dir", "restored"]);
    sandbox.ready(&[1]).await;
    (up, sandbox.patient_client(&[1]).await)
}

/// Flips a bit of the first `text` in each file below a folder. Returns those files.
pub(crate) fn flip(folder: &Path, text: &str) -> Vec<PathBuf> {
    let flip = |(path, bytes): (PathBuf, Vec<u8>)| {
        let at = memchr::memmem::Finder::new(text).find(&bytes)?;
        let file = fs::File::options().write(true).open(&path).expect("a file");
        file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("a write");
        Some(path)
    };
    listing(folder).into_iter().filter_map(flip).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_every_feature_at_once_also_on_a_new_volume() {
    let sandbox = Sandbox::new(TRINE);
    for volume in ["trine-data", "restored", "node1/log"] {
        fs::create_dir_all(sandbox.folder().join(volume).join("lost+found")).expect("a folder");
    }
    let at = format!("--endpoints {}", sandbox.endpoints(&[1]));
    let up = sandbox.up(&["--nodes", "1"]);
    sandbox.ready(&[1]).await;
    expect(&sandbox, &format!("queue push mail one --header lang=en {at}"), 0, "");
    expect(&sandbox, &format!("backup one.bak {at}"), 0, &format!("feature level {}", level::HIGHEST));
    stop(up);
    expect(&sandbox, &format!("restore one.bak --node node1 --data-dir node1 --member {}", sandbox.member(1)), 0, "");
    let (_up, client) = restored(&sandbox, "one.bak").await;
    assert_eq!(client.status().await.expect("a status").level, level::HIGHEST);
    expect(&sandbox, &format!("queue push mail two --header lang=de {at}"), 0, "");
    let deliveries = drain(&client, "mail").await;
    let languages: Vec<_> = deliveries.iter().map(|delivery| delivery.header("lang")).collect();
    assert_eq!(format!("{languages:?}"), r#"[Some("en"), Some("de")]"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_disk_makes_a_cluster_that_old_nodes_cannot_harm() {
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &STAYS_DIRTY).await;
    // From here on, whatever is acknowledged is in the log of node1.
    cluster.node(3).kill();
    let client = cluster.sandbox.patient_client(&[1]).await;
    fill(&client).await;
    write_dirty(&client, "key").await;
    let token = client.acquire("held", "holder", 3_600_000).await.expect("a grant").token;
    cluster.node(1).kill();
    let recover = "recover --accept-loss --json --data-dir node1";
    expect(&cluster.sandbox, recover, 4, "node2 still runs");
    cluster.node(2).kill();
    for node in [2, 3] {
        let data = cluster.sandbox.data(node);
        fs::rename(&data, data.with_extension("lost")).expect("a folder");
    }
    cluster.restart(1);
    let at = format!("--endpoints {}", cluster.sandbox.endpoints(&[1]));
    let says = || run(&cluster.sandbox, &format!("status {at}")).printed;
    wait::until("the advice", SOON, async || says().find("start node2, node3. If their disks are lost")).await;
    expect(&cluster.sandbox, recover, 1, "in use");
    cluster.node(1).kill();
    let sandbox = &cluster.sandbox;
    expect(sandbox, "recover --data-dir node1", 2, "--accept-loss");
    let made = object(&expect(sandbox, recover, 0, "may be stale").printed);
    let id = made["cluster_id"].as_str().expect("an id");
    assert!(sandbox.folder().join(made["old_copies"][0].as_str().expect("a folder")).join("identity").exists());

    let serve = format!("serve --node node1 --data-dir node1 --cluster-id {id} --member {}", sandbox.member(1));
    let _node = sandbox.start("recovered", serve.split(' '));
    // The old majority comes back.
    let _old = [2, 3].map(|node| {
        fs::rename(sandbox.data(node).with_extension("lost"), sandbox.data(node)).expect("a folder");
        sandbox.serve(node, &[])
    });
    sandbox.ready(&[1, 2, 3]).await;
    assert_ne!(id, CLUSTER_ID);
    let client = sandbox.patient_client(&[1]).await;
    assert_filled(&client).await;
    assert_eq!(client.get("key").await.expect("a read").value.as_deref(), Some(b"newest".as_slice()));
    client.release("held", "holder", token).await.expect("the holder releases it");
    assert!(client.acquire("held", "another", 1_000).await.expect("a grant").token >> 48 > token >> 48);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_status_names_the_way_out_and_a_backup_says_that_it_may_be_stale() {
    let mut cluster = Cluster::start(TRINE).await;
    fill(&cluster.sandbox.patient_client(&[1]).await).await;
    let at = format!("--endpoints {}", cluster.sandbox.endpoints(&[1]));
    // A replica that a backup is read from has applied all that was acknowledged.
    cluster.node(3).kill();
    for group in 0..GROUPS {
        cluster.sandbox.leader_among(&[1, 2], group).await;
        expect(&cluster.sandbox, &format!("cluster transfer {group} node1 {at}"), 0, "");
    }
    expect(&cluster.sandbox, &format!("backup fresh.bak {at}"), 0, "");
    cluster.node(2).kill();
    for node in [2, 3] {
        fs::remove_dir_all(cluster.sandbox.data(node)).expect("a folder");
        cluster.restart(node);
    }
    let sandbox = &cluster.sandbox;
    let status = wait::until("the advice", SOON, async || {
        Some(run(sandbox, &format!("status {at}")).printed).filter(|it| it.contains("has lost its data, so"))
    })
    .await;
    assert!(status.contains("`trine recover --accept-loss` on the data directory of node1"), "{status}");
    assert!(!status.contains("cluster replace"), "{status}");
    expect(sandbox, &format!("backup stale.bak {at}"), 7, "group 0, 1, 2 may be stale");
    (1..=NODES).for_each(|node| cluster.node(node).kill());
    assert_filled(&restored(&cluster.sandbox, "stale.bak").await.1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_directories_give_a_backup_and_a_recovery_or_name_the_group_that_they_lack() {
    let sandbox = Sandbox::new(TRINE);
    let up = sandbox.up(&["--nodes", "4"]);
    sandbox.ready(&[1, 2, 3, 4]).await;
    fill(&sandbox.patient_client(&[1]).await).await;
    expect(&sandbox, "backup all.bak --data-dir trine-data", 1, "in use");
    stop(up);
    // Of four nodes, the first has no replica of group 1.
    expect(&sandbox, "backup one.bak --data-dir trine-data/node1/data", 4, "no replica of group 1 on node1");
    let made: Value = object(&expect(&sandbox, "backup all.bak --json --data-dir trine-data", 0, "").printed);
    assert_eq!(made["stale"], Value::Array(Vec::new()));
    let (up, client) = restored(&sandbox, "all.bak").await;
    assert_filled(&client).await;
    stop(up);

    for node in [2, 3, 4] {
        let data = sandbox.folder().join(format!("trine-data/node{node}"));
        fs::rename(data, sandbox.data(node)).expect("a folder");
    }
    expect(&sandbox, "recover --accept-loss", 4, "no replica of group 1 on node1");
    expect(&sandbox, "recover --accept-loss --from node2/data --from node3/data", 0, "trine up");
    let _up = sandbox.up(&["--nodes", "4"]);
    sandbox.ready(&[1, 2, 3, 4]).await;
    assert_filled(&sandbox.patient_client(&[4]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_through_one_forwarded_port_is_complete() {
    let sandbox = Sandbox::new(TRINE);
    // Each node listens at the address of the third node after it, and nobody at the address that it advertises.
    let serve =
        |node| sandbox.serve(node, &[STAYS_DIRTY, ["--listen-client", &sandbox.endpoints(&[node + 3])]].concat());
    let nodes = [1, 2, 3].map(serve);
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[6]).await;
    fill(&client).await;
    write_dirty(&client, "key").await;
    expect(&sandbox, &format!("backup one.bak --endpoints {}", sandbox.endpoints(&[4])), 0, "");
    drop(nodes);
    let (_up, client) = restored(&sandbox, "one.bak").await;
    assert_filled(&client).await;
    assert_eq!(client.get("key").await.expect("a read").value.as_deref(), Some(b"newest".as_slice()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_record_on_the_leader_stops_no_backup() {
    let cluster = Cluster::start(TRINE).await;
    let sandbox = &cluster.sandbox;
    let client = sandbox.patient_client(&[1, 2, 3]).await;
    client.enqueue("mail", PRECIOUS).await.expect("an enqueue");
    let backup = format!("backup one.bak --force --endpoints {}", sandbox.endpoints(&[1, 2, 3]));
    // A backup brings the body from the log to the state store of the node that it is read from, which is the leader.
    expect(sandbox, &backup, 0, "");
    let flipped = (1..=NODES).flat_map(|node| flip(&sandbox.data(node).join("state/bodies"), PRECIOUS));
    assert_ne!(flipped.count(), 0);
    expect(sandbox, &backup, 0, "");
    let file = fs::read(sandbox.folder().join("one.bak")).expect("the backup");
    assert!(file.windows(PRECIOUS.len()).any(|window| window == PRECIOUS.as_bytes()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_flipped_bit_a_node_names_the_file_and_the_way_out() {
    let sandbox = Sandbox::new(TRINE);
    let member = format!("--node node1 --member {}", sandbox.member(1));
    let node = sandbox.start("node1", format!("serve {member} --data-dir log --cluster-id 1").split(' '));
    sandbox.ready(&[1]).await;
    let client = sandbox.patient_client(&[1]).await;
    client.acquire("a-precious-lock", "holder", 3_600_000).await.expect("a grant");
    stop(node);
    // The log of a restored node begins behind the state, so it cannot heal sled.
    expect(&sandbox, "backup one.bak --data-dir log", 0, "");
    expect(&sandbox, &format!("restore one.bak {member} --data-dir state"), 0, "");
    for part in ["log", "state"] {
        let flipped = flip(&sandbox.folder().join(part).join(part), "a-precious-lock");
        let ended = expect(
            &sandbox,
            &format!("serve {member} --data-dir {part}"),
            1,
            "`trine cluster replace node1 --data-dir ",
        );
        let is_named = |file: &PathBuf| {
            ended.printed.contains(&*file.strip_prefix(sandbox.folder()).expect("below").to_string_lossy())
        };
        assert!(flipped.iter().any(is_named) && ended.printed.contains("damaged"), "{flipped:?}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_from_one_directory_warns_of_stale_groups() {
    let mut cluster = Cluster::start(TRINE).await;
    cluster.node(3).kill();
    fill(&cluster.sandbox.patient_client(&[1]).await).await;
    cluster.node(1).kill();
    cluster.node(2).kill();
    expect(&cluster.sandbox, "recover --accept-loss --data-dir node1", 0, "group 0, 1, 2 may be stale");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_minority_needs_consent_and_is_incomplete() {
    let sandbox = Sandbox::new(TRINE);
    let up = sandbox.up(&[]);
    sandbox.ready(&[1, 2, 3]).await;
    stop(up);
    let of_one = "backup one.bak --data-dir trine-data/node1/data";
    expect(&sandbox, of_one, 4, "--accept-loss");
    assert!(["one.bak", "one.bak.partial"].iter().all(|name| !sandbox.folder().join(name).exists()));
    expect(&sandbox, &format!("{of_one} --accept-loss --json"), 7, r#""status":"incomplete""#);
    expect(&sandbox, "restore one.bak --data-dir restored", 0, "may be stale");
    expect(&sandbox, &format!("{of_one} --data-dir trine-data/node2/data --force --json"), 0, r#""status":"complete""#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_directories_names_the_damaged_replica_that_it_leaves_out() {
    let sandbox = Sandbox::new(TRINE);
    let serve = format!("serve --node node1 --member {} --data-dir bad --cluster-id 1", sandbox.member(1));
    let node = sandbox.start("node1", serve.split(' '));
    sandbox.ready(&[1]).await;
    sandbox.patient_client(&[1]).await.enqueue("mail", PRECIOUS).await.expect("an enqueue");
    let client = sandbox.patient_client(&[1]).await;
    for _ in 0..24 {
        client.enqueue("mail", vec![0; 1_000_000]).await.expect("an enqueue");
    }
    // The log is cut behind the first body, so that only the state store has it.
    expect(&sandbox, &format!("backup one.bak --endpoints {}", sandbox.endpoints(&[1])), 0, "");
    stop(node);
    let copied = std::process::Command::new("cp").args(["-a", "bad", "good"]).current_dir(sandbox.folder()).status();
    assert!(copied.expect("cp runs").success());
    assert!(!flip(&sandbox.folder().join("bad/state/bodies"), PRECIOUS).is_empty());
    // Of replicas that are equally new, the last is read first.
    expect(&sandbox, "backup two.bak --data-dir good --data-dir bad", 0, "is damaged in bad, and comes from");
}
