//! A change of nodes that is under way during an upgrade.

use trine_testkit::ports::{CLIENT, QUEUE_HTTP};
use trine_testkit::{http, process, wait};

use super::{HIGHEST_LEVEL, Nodes, release};
use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};

#[test]
#[ignore = "upgrades: needs the last release"]
fn a_removal_that_the_last_release_began_finishes_after_the_upgrade() {
    let (old, new) = (release::file("trine"), crate::trine());
    let Nodes { mut processes, sandbox } = Nodes::of_last_release();
    let operate = |trine, words: &[&str]| {
        let mut command = process::command(trine);
        command.arg("cluster").args(words).env("TRINE_ENDPOINTS", sandbox.endpoints(&[1, 3, 4]));
        let ended = command.output().expect("it starts");
        assert!(ended.status.success(), "{words:?}: {ended:?}");
        String::from_utf8_lossy(&ended.stdout).into_owned()
    };
    processes.push(Nodes::serve(&sandbox, &old, 4, &[]));
    wait::until_blocking("node4 to answer", PATIENCE, || http::get(sandbox.address(QUEUE_HTTP, 4), "/healthz").ok());
    operate(&old, &["add", &sandbox.address(CLIENT, 4).to_string(), "--promote"]);
    let mut generator = Generator::start(&sandbox, &[1, 3, 4], UNTIL_ENDED);

    // The command does not wait, so it does not make the cluster forget the node.
    operate(&old, &["remove", "node2", "--wait", "0"]);
    processes.iter_mut().for_each(process::Process::kill);
    let mut processes = Vec::from_iter((1..=4).map(|node| Nodes::serve(&sandbox, &new, node, &[])));

    assert!(processes[1].exit_within(PATIENCE).success(), "the removed node ends by itself");
    operate(&new, &["remove", "node2"]);
    assert!(!operate(&new, &["status"]).contains("node2"));
    assert!(operate(&new, &["upgrade", "--json"]).contains(&format!("\"level\":{HIGHEST_LEVEL}")));
    generator.works_on();
    generator.end_load();
    generator.finish();
}
