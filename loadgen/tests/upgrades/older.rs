//! A cluster below feature level 6 cannot be upgraded node by node.

use rustix::process::Signal;

use super::fixtures::{self, Fixture};
use super::{Nodes, release};
use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};

/// Installs this version on one node of a running cluster, which must refuse it without harm, and then goes back.
fn try_new_version(nodes: &mut Nodes, node: usize, old_arguments: &[&str]) {
    nodes.stop(node);
    let printed_before = nodes.processes[node - 1].printed().len();
    let mut new = Nodes::serve(&nodes.sandbox, &crate::trine(), node, &[]);
    assert!(!new.exit_within(PATIENCE).success());
    let advice = new.printed().split_off(printed_before).to_lowercase();
    assert!(advice.contains("stop all"), "{advice}");

    nodes.processes[node - 1] = Nodes::serve(&nodes.sandbox, &release::file("trine"), node, old_arguments);
    nodes.wait_until_ready();
    assert!(nodes.processes.iter_mut().all(|process| process.exit_status().is_none()));
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn a_new_node_leaves_a_running_cluster_of_level_1_and_harms_none_of_its_nodes() {
    let at_first_level = ["--no-auto-upgrade"];
    let mut nodes = Nodes::start_with(&release::file("trine"), &at_first_level);
    let mut generator = Generator::start(&nodes.sandbox, &[1, 2, 3], UNTIL_ENDED);
    for node in [1, 3] {
        try_new_version(&mut nodes, node, &at_first_level);
    }
    generator.works_on();
    generator.end_load();
    generator.finish();
    assert_eq!(nodes.level(&release::file("trine")), 1);
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn a_cluster_of_level_5_refuses_a_rolling_upgrade_and_takes_one_with_a_full_stop() {
    let (old, fixture) = (release::file("trine"), Fixture("0.4.0"));
    let mut nodes = fixtures::open(fixture.unpack(), &old);
    try_new_version(&mut nodes, 2, &[]);
    assert_eq!(nodes.level(&old), 5);

    nodes.processes.iter_mut().for_each(|process| process.signal(Signal::TERM));
    nodes.processes.iter_mut().for_each(|process| assert!(process.exit_within(PATIENCE).success()));
    let nodes = fixtures::open(nodes.sandbox, &crate::trine());
    assert_eq!(nodes.level(&crate::trine()), release::LEVEL);
    fixture.assert_is_whole(&nodes);
}
