//! Three nodes on small file systems are filled with messages and drained, twice. Nothing but the drain makes room.

use trine_protocol::ErrorCode;
use trine_protocol::client::Client;
use trine_testkit::clients::drain;
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::disk::SmallDisk;
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};

const DISK_BYTES: u64 = 300 * 1024 * 1024;
const MESSAGE_BYTES: usize = 500_000;

fn body(number: usize) -> Vec<u8> {
    number.to_be_bytes().repeat(MESSAGE_BYTES / size_of::<usize>())
}

/// Enqueues until the load is refused too. Returns the number of messages.
///
/// The first refusals do not last, because the nodes make room by cutting their logs.
async fn fill(client: &Client, generator: &Generator) -> usize {
    let failed = generator.failed();
    let mut count = 0;
    wait::until("disks that stay full", 2 * PATIENCE, async || {
        let Err(refused) = client.enqueue("ballast", body(count)).await else {
            count += 1;
            return None;
        };
        assert!(refused.code == ErrorCode::QueueFull && refused.message.contains("the disk of"), "{refused}");
        (generator.failed() > failed).then_some(count)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: mounts a file system"]
async fn nothing_is_lost_while_disks_are_filled_and_drained_twice() {
    let sandbox = Sandbox::busy(crate::trine());
    let disks: Vec<_> = (1..=NODES).map(|node| SmallDisk::mount(&sandbox.data(node), DISK_BYTES)).collect();
    let mut cluster = Cluster::start_in(sandbox, &[]).await;
    // They are unmounted before the cluster removes its folder.
    let _disks = disks;
    let sandbox = &cluster.sandbox;
    let mut generator = Generator::start(sandbox, &[1, 2, 3], UNTIL_ENDED);
    let client = sandbox.patient_client(&[1, 2, 3]).await;
    for round in 1..=2 {
        let count = fill(&client, &generator).await;
        assert!((count * MESSAGE_BYTES) as u64 > DISK_BYTES / 4, "only {count} messages fit in round {round}");
        let drained = drain(&client, "ballast").await;
        assert!(drained.iter().map(|delivery| delivery.body.clone()).eq((0..count).map(body)), "round {round}");
        let emptied = wait::now();
        for node in 1..=NODES {
            wait::until("room on every node", PATIENCE, async || {
                let ready = http::get(sandbox.address(QUEUE_HTTP, node), "/readyz").expect("an answer");
                (ready.status == 200 && !ready.text().contains("short of space")).then_some(())
            })
            .await;
        }
        client.enqueue("probe", "again").await.expect("service comes back by itself");
        client.put("probe", "again").await.expect("the cache too");
        println!("round {round}: {count} messages, open {:?} after the drain", emptied.elapsed());
    }
    generator.end_load();
    let json = generator.finish();
    let refusals = [("enqueue", "QueueFull"), ("put", "Overloaded")]
        .map(|(operation, error)| json["operations"][operation]["errors"][error].as_u64());
    println!("{refusals:?} refusals; {}", json["notes"]);
    assert!(refusals.iter().any(Option::is_some), "the load never met a full disk: {json}");
    assert!((1..=NODES).all(|node| cluster.node(node).exit_status().is_none()), "a node has ended");
}
