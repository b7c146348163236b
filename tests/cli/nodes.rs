//! `trine status`, `trine health`, the ports of `trine up`, and what `trine serve` tells systemd.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net as unix;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::net::{TcpStream, UnixDatagram};
use tokio::process::Command;
use trine_testkit::ports::{CACHE_HTTP, CLIENT, ClosedPort, LOCK_HTTP, PEER, PortOffset, QUEUE_HTTP};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, wait};

use super::{DONE, NOT_DONE, Node, trine};

#[tokio::test]
async fn status_shows_every_node_and_says_whether_all_is_well() {
    let node = Node::start().await;
    let status = node.trine("status").await;
    assert_eq!(status.code, DONE);
    for word in ["cluster 0000000000000abc", "node1", "ready", "leader 80"] {
        assert!(status.text().contains(word), "no '{word}' in:\n{}", status.text());
    }
    node.fake.change(|world| {
        world.status.groups[2].ready = false;
        world.status.groups[2].why_not_ready = "no leader".into();
    });
    let status = node.trine("status").await;
    assert_eq!(status.code, NOT_DONE);
    assert!(status.text().contains("group 2: no leader"), "{}", status.text());
    // A node that is unreachable is shown as such.
    let closed = ClosedPort::take();
    node.fake.change(|world| {
        let mut gone = world.status.nodes[0].clone();
        gone.node = "node2".into();
        gone.client = closed.address().to_string();
        world.status.nodes.push(gone);
    });
    let status = node.trine("status --json").await;
    let object: Value = serde_json::from_slice(&status.out).unwrap();
    assert_eq!((status.code, &object["nodes"][1]["node"]), (NOT_DONE, &json!("node2")));
    assert!(object["nodes"][1]["error"].as_str().unwrap().contains("Unreachable"), "{object}");
}

#[tokio::test]
async fn health_is_that_of_the_nodes_named_and_of_no_other() {
    let node = Node::start().await;
    // Another node of the cluster is gone. `status` reports that, but `health` does not: a failed check restarts the
    // node.
    let closed = ClosedPort::take();
    node.fake.change(|world| {
        let mut gone = world.status.nodes[0].clone();
        gone.node = "node2".into();
        gone.client = closed.address().to_string();
        world.status.nodes.push(gone);
    });
    assert_eq!(node.trine("status").await.code, NOT_DONE);
    let health = node.trine("health").await;
    assert_eq!((health.code, health.text()), (DONE, "node1 is ready\n"));
    let object = json!({ "node": "node1", "endpoint": node.address.to_string(), "ready": true });
    assert_eq!(node.trine("health --json").await.json(), object);
    // If one of two nodes is unreachable, the check fails.
    let both = format!("{},{}", node.address, closed.address());
    let ended = trine(&both, "health --deadline-ms 200 --credentials secret", b"").await;
    assert!(ended.code == NOT_DONE && ended.errors.contains("Unreachable"), "{ended:?}");
    node.fake.change(|world| {
        world.status.groups[2].ready = false;
        world.status.groups[2].why_not_ready = "no leader".into();
    });
    node.trine("health").await.fails(NOT_DONE, &["node1 is not ready", "group 2: no leader"]);
}

/// The next datagram, as text.
async fn heard(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 100];
    let received = tokio::time::timeout(Duration::from_secs(30), socket.recv(&mut bytes)).await;
    let length = received.expect("a message in time").unwrap();
    String::from_utf8(bytes[..length].to_vec()).unwrap()
}

#[tokio::test]
async fn systemd_is_told_when_a_node_listens_and_when_it_stops() {
    // The path of a socket has at most 107 bytes, and TMPDIR may be longer.
    let temp = tempfile::tempdir_in("/tmp").unwrap();
    let path = temp.path().join("notify");
    let name = format!("trine-test-{}", std::process::id());
    let sockets = [
        (path.display().to_string(), unix::SocketAddr::from_pathname(&path).unwrap()),
        (format!("@{name}"), unix::SocketAddr::from_abstract_name(&name).unwrap()),
    ];
    for (variable, address) in sockets {
        let socket = unix::UnixDatagram::bind_addr(&address).unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = UnixDatagram::from_std(socket).unwrap();
        let offset = PortOffset::take();
        let [client, peer, http] =
            [CLIENT, PEER, LOCK_HTTP].map(|family| format!("127.0.0.1:{}", family + offset.get()));
        let mut node = Command::from(process::command(crate::TRINE))
            .args(["serve", "--node", "node1", "--cluster-id", "5eed", "--data-dir"])
            .arg(temp.path().join("data"))
            .args(["--member", &format!("node1,{client},{peer},{http}")])
            .env("NOTIFY_SOCKET", variable)
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        assert_eq!(heard(&socket).await, "READY=1");
        let mode = |name: &str| std::fs::metadata(temp.path().join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["data", "data/log", "data/identity"].map(mode), [0o700, 0o700, 0o600], "for its user alone");
        for address in [client, peer, http] {
            TcpStream::connect(address).await.expect("it listens");
        }
        let pid = Pid::from_raw(node.id().unwrap().try_into().unwrap()).unwrap();
        // This one does not count: after a second signal the node would end with an error.
        kill_process(pid, Signal::HUP).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        assert_eq!(heard(&socket).await, "STOPPING=1");
        assert!(node.wait().await.unwrap().success());
    }
}

#[test]
fn up_can_leave_the_compat_ports_to_other_programs() {
    let sandbox = Sandbox::new(crate::TRINE);
    let _others =
        [QUEUE_HTTP, CACHE_HTTP].map(|family| std::net::TcpListener::bind(sandbox.address(family, 1)).unwrap());
    let mut refused = sandbox.up(&["--nodes", "1"]);
    assert!(!refused.exit_within(wait::PATIENCE).success());
    assert!(refused.printed().contains("add --no-compat-ports"), "{}", refused.printed());

    let up = sandbox.up(&["--nodes", "1", "--no-compat-ports"]);
    wait::until_blocking("the node", wait::PATIENCE, || up.printed().contains("Ctrl-C").then_some(()));
    assert!(!up.printed().contains("also on"), "{}", up.printed());
    assert_eq!(sandbox.run(["queue", "push", "mail", "hello", "--endpoints", &sandbox.endpoints(&[1])]).code, DONE);
}
