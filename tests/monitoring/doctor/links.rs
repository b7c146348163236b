//! Faults between nodes, planted by a relay before the peer port of node 3, and seen through one forwarded port.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use trine::native::Connection;
use trine_protocol::frame::Kind;
use trine_protocol::handshake::Hello;
use trine_testkit::ports::PEER;

use super::Ward;

/// What happens to the frames from node 2.
#[derive(Clone, Copy)]
enum Fault {
    None,
    Cut,
    Slow,
    /// A process cannot have a wall clock of its own, so the relay changes the time in the node's pings.
    ClockAhead,
}

async fn relay(from: TcpStream, to: SocketAddr, fault: watch::Receiver<Fault>) {
    let Ok(to) = TcpStream::connect(to).await else { return };
    let ((sent, mut back), (mut answers, onward)) = (from.into_split(), to.into_split());
    let forward = async {
        let (mut way, mut is_hit) = (Connection::new(tokio::io::join(sent, onward)), false);
        while let Ok(Some(mut frame)) = way.read_frame().await {
            is_hit |= frame.kind == Kind::Hello && Hello::from_frame(&frame).is_ok_and(|hello| hello.name == "node2");
            let fault = if is_hit { *fault.borrow() } else { Fault::None };
            match (fault, frame.kind) {
                (Fault::Cut, _) => return,
                (Fault::Slow, Kind::Ping) => tokio::time::sleep(Duration::from_millis(200)).await,
                (Fault::ClockAhead, Kind::Ping) => frame.id += 90_000,
                _ => {}
            }
            way.put_frame(&frame).expect("a frame that was read");
        }
    };
    tokio::select! {
        () = forward => {}
        _ = tokio::io::copy(&mut answers, &mut back) => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_link_a_wrong_clock_and_a_link_that_is_cut_one_way_are_found_through_one_port() {
    let ward = Ward { port: 4, ..Ward::new() };
    let port = TcpListener::bind(ward.sandbox.address(PEER, 3)).await.expect("a port");
    let behind = ward.sandbox.address(PEER, 6);
    let (fault, planted) = watch::channel(Fault::Slow);
    tokio::spawn(async move {
        while let Ok((stream, _)) = port.accept().await {
            tokio::spawn(relay(stream, behind, planted.clone()));
        }
    });
    // No node listens for clients at its advertised address.
    let _nodes = [(1, 1), (2, 2), (3, 6)].map(|(node, peer)| {
        let (client, peer) = (ward.sandbox.endpoints(&[node + 3]), ward.sandbox.address(PEER, peer));
        ward.serve(node, &format!("--listen-client {client} --listen-peer {peer}"))
    });
    ward.all_find(&["warning links: a ping from node2 to node3 and back takes"]);
    fault.send_replace(Fault::ClockAhead);
    ward.finds("--skip links", &["warning clocks: the clock of node2 is 1m"]);
    fault.send_replace(Fault::Cut);
    // Which nodes stay ready depends on who leads.
    ward.finds("--skip nodes,clocks,leaders", &["problem links: the link from node2 to node3 is down"]);
    fault.send_replace(Fault::None);
    assert_eq!(ward.finds("--skip leaders", &[])["checked"]["links"], 6);
}
