//! The features of serde_json, which the crate shares with its application.

use trine_worker::{Job, Task};

use crate::{HOUR, Node, Running};

#[tokio::test]
async fn floats_pass_through_arguments_steps_and_results_exactly() {
    const KEEP: Task<Vec<f64>, Vec<f64>> = Task::new("keep").keep(HOUR);
    let node = Node::start().await;
    let handler = async |floats, job: Job| job.step("store", async |_| Ok(floats)).await;
    let _running = Running::start(node.worker().handle(&KEEP, handler));
    let floats = Vec::from_iter((1..2_000).map(|number| 1.0 / f64::from(number)).chain([f64::MAX, 5e-324]));
    let sent = KEEP.send(&node.client, &floats).await.unwrap();
    assert_eq!(node.result(&KEEP, &sent).await, floats);
}

/// Tests get the features of the whole workspace, so only the manifest shows what an application gets.
#[test]
fn the_application_gets_exact_floats_and_keeps_its_order_of_keys() {
    let dependency = include_str!("../../Cargo.toml").lines().find(|line| line.starts_with("serde_json")).unwrap();
    assert!(dependency.contains("float_roundtrip"), "{dependency}");
    assert!(!dependency.contains("workspace") && !dependency.contains("preserve_order"), "{dependency}");
}
