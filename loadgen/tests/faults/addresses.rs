//! All nodes stop, and start with their data at other addresses, as `docs/operate/membership.md` describes it.

use rustix::process::Signal;
use trine_testkit::cluster::NODES;
use trine_testkit::ports::{CACHE_HTTP, CLIENT, LOCK_HTTP, PEER, QUEUE_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::PATIENCE;
use crate::generator::{Generator, UNTIL_ENDED};

/// Starts a node with the ports that the sandbox has for the next three nodes, in all of its flags.
fn serve_elsewhere(sandbox: &Sandbox, node: usize) -> Process {
    let mut arguments = sandbox.serve_arguments(node);
    for (member, family) in
        (1..=NODES).flat_map(|member| [CLIENT, PEER, CACHE_HTTP, QUEUE_HTTP, LOCK_HTTP].map(|it| (member, it)))
    {
        let [old, new] = [member, member + NODES].map(|index| sandbox.address(family, index).to_string());
        arguments.iter_mut().for_each(|argument| *argument = argument.replace(&old, &new));
    }
    sandbox.start(&format!("node{node}"), arguments)
}

#[test]
#[ignore = "slow: a long scenario on real nodes"]
fn nothing_is_lost_or_stale_while_all_nodes_move_to_other_addresses() {
    let sandbox = Sandbox::busy(crate::trine());
    let ready = |indexes: [usize; NODES]| {
        let are_ready = || indexes.iter().all(|index| sandbox.is_ready(*index)).then_some(());
        wait::until_blocking("every node to be ready", PATIENCE, are_ready);
    };
    let mut nodes = [1, 2, 3].map(|node| sandbox.serve(node, &[]));
    ready([1, 2, 3]);
    let mut generator = Generator::start(&sandbox, &[1, 2, 3, 4, 5, 6], UNTIL_ENDED);
    generator.works_on();
    nodes.iter_mut().for_each(|node| node.signal(Signal::TERM));
    nodes.iter_mut().for_each(|node| assert!(node.exit_within(PATIENCE).success()));
    let _nodes = [1, 2, 3].map(|node| serve_elsewhere(&sandbox, node));
    ready([4, 5, 6]);
    generator.works_on();
    generator.end_load();
    println!("{}", generator.finish()["notes"]);
    // The leaders spread again 30 s after the start, which can be now.
    let status = wait::until_blocking("a healthy cluster", PATIENCE, || {
        Some(sandbox.run(["status", "--endpoints", &sandbox.endpoints(&[4])])).filter(|status| status.code == 0)
    });
    assert!(status.printed.contains(&sandbox.endpoints(&[6])), "{}", status.printed);
}
