//! Port offsets that no other test uses at the same time, in this process or in another one.
//!
//! A cluster at offset `o` listens on six families of ports: node 1 on `family + o`, node 2 on the port after it, and
//! so on. Two offsets are safe together if their difference is not the difference of two families. That holds for the
//! multiples of ten inside one block of ninety. A process owns a block while it holds the block's guard port, so two
//! test runs on one machine stay apart.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Mutex, OnceLock};

use tokio::net::TcpSocket;

/// Port of node 1 for clients, without an offset.
pub const CLIENT: u16 = 4101;
/// Port of node 1 for other nodes.
pub const PEER: u16 = 4201;
/// HTTP port of node 1 that users of the cache know. Every HTTP port serves every route.
pub const CACHE_HTTP: u16 = 7000;
/// HTTP port of node 1 that users of queues know.
pub const QUEUE_HTTP: u16 = 8000;
/// HTTP port of node 1 that users of locks know. The nodes tell it to each other as theirs.
pub const LOCK_HTTP: u16 = 9000;
/// Port of node 1 for SQS.
pub const SQS: u16 = 9324;

/// Every family of ports.
pub const FAMILIES: [u16; 6] = [CLIENT, PEER, CACHE_HTTP, QUEUE_HTTP, LOCK_HTTP, SQS];
/// Nodes that a cluster may have before its ports meet those of the next offset.
pub const NODES_MAX: u16 = 9;

/// Clusters that one process may have at the same time.
const OFFSETS_PER_BLOCK: u16 = 9;
/// The process that listens on this port owns block 0; the ports after it stand for the other blocks.
const GUARD: u16 = 13_000;
/// The first offset of each block. All ports stay below 32,768, from which on Linux takes the ports of outgoing
/// connections.
const BLOCKS: [u16; 10] = [10_000, 10_210, 10_420, 10_630, 10_840, 20_000, 20_210, 20_420, 20_630, 20_840];

/// The block of this process.
struct Block {
    first: u16,
    in_use: Mutex<Vec<u16>>,
    _guard: TcpListener,
}

fn block() -> &'static Block {
    static BLOCK: OnceLock<Block> = OnceLock::new();
    BLOCK.get_or_init(|| {
        let mut numbered = BLOCKS.iter().zip(GUARD..);
        numbered
            .find_map(|(first, guard)| {
                let guard = TcpListener::bind(("127.0.0.1", guard)).ok()?;
                Some(Block { first: *first, in_use: Mutex::new(Vec::new()), _guard: guard })
            })
            .expect("one of ten port blocks is free")
    })
}

/// An offset that belongs to this value until it is dropped.
#[derive(Debug)]
pub struct PortOffset(u16);

impl PortOffset {
    /// Takes one on whose ports nobody listens.
    pub fn take() -> Self {
        let block = block();
        let mut in_use = block.in_use.lock().expect("nobody panics while it takes an offset");
        let offset = (0..OFFSETS_PER_BLOCK)
            .map(|number| block.first + 10 * number)
            .find(|offset| !in_use.contains(offset) && is_free(*offset))
            .expect("at most nine clusters at a time, and their ports free");
        in_use.push(offset);
        Self(offset)
    }

    /// The value for `--port-offset`.
    pub fn get(&self) -> u16 {
        self.0
    }

    /// Whether nobody listens on any of its ports.
    pub fn is_free(&self) -> bool {
        is_free(self.0)
    }
}

impl Drop for PortOffset {
    fn drop(&mut self) {
        if let Ok(mut in_use) = block().in_use.lock() {
            in_use.retain(|offset| *offset != self.0);
        }
    }
}

/// An address that refuses every connection. Nobody else can listen there while this value lives.
#[derive(Debug)]
pub struct ClosedPort(TcpSocket);

impl ClosedPort {
    /// Takes any free port.
    pub fn take() -> Self {
        // Bound, but not listening.
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        Self(socket)
    }

    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().expect("its address")
    }
}

fn is_free(offset: u16) -> bool {
    let mut ports = FAMILIES.iter().flat_map(|family| (0..NODES_MAX).map(move |node| family + offset + node));
    // The probe does not listen. A child that another thread starts just now holds a copy of it for a moment, and a copy
    // that listens would keep the node from its port.
    ports.all(|port| {
        let probe = TcpSocket::new_v4().expect("a socket");
        probe.set_reuseaddr(true).and_then(|()| probe.bind(SocketAddr::from(([127, 0, 0, 1], port)))).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_port_refuses_connections() {
        let closed = ClosedPort::take();
        assert!(std::net::TcpStream::connect(closed.address()).is_err());
        assert!(TcpListener::bind(closed.address()).is_err(), "somebody else can take it");
    }

    #[test]
    fn no_two_clusters_meet() {
        let offsets: Vec<PortOffset> = (0..OFFSETS_PER_BLOCK).map(|_| PortOffset::take()).collect();
        let all = BLOCKS.iter().flat_map(|first| offsets.iter().map(move |it| it.get() - block().first + first));
        let ports = all.flat_map(|offset| {
            FAMILIES.iter().flat_map(move |family| (0..NODES_MAX).map(move |node| family + offset + node))
        });
        let mut ports: Vec<u16> = ports.collect();
        let count = ports.len();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), count, "a port belongs to two clusters");
        assert!(ports.last() < Some(&32_768), "{ports:?}");
    }
}
