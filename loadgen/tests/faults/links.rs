//! The links between the nodes, each direction by itself, so that a test can cut them: every node names a proxy as its
//! address for peers.
//!
//! The proxy learns from the first bytes, which name the sender, who connects. A link that is cut accepts no connection
//! and closes the existing ones. A silent link keeps them but lets nothing through.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// How often a connection checks the state of its link.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The name of the sender comes within so many bytes.
const NAME_BYTES_MAX: usize = 4_096;

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    Whole = 0,
    Cut = 1,
    Silent = 2,
}

/// The links between a few nodes, which are numbered from 1.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    /// By sender, then by receiver.
    states: Arc<Vec<AtomicU8>>,
    /// Where the proxy of each node listens.
    proxies: Vec<SocketAddr>,
}

impl Links {
    /// Starts a proxy in front of each of these peer addresses. All links are whole.
    pub(crate) fn start(nodes: &[SocketAddr]) -> Self {
        let states = nodes.iter().flat_map(|_| nodes).map(|_| AtomicU8::new(Link::Whole as u8)).collect();
        let listeners: Vec<TcpListener> =
            nodes.iter().map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
        let proxies = listeners.iter().map(|listener| listener.local_addr().expect("its address")).collect();
        let links = Self { states: Arc::new(states), proxies };
        for ((to, node), listener) in (1..).zip(nodes.iter().copied()).zip(listeners) {
            let links = links.clone();
            std::thread::spawn(move || {
                for stream in listener.incoming().map_while(Result::ok) {
                    let links = links.clone();
                    std::thread::spawn(move || links.carry(stream, to, node));
                }
            });
        }
        links
    }

    /// The address that other nodes must use for a node.
    pub(crate) fn proxy(&self, node: usize) -> SocketAddr {
        self.proxies[node - 1]
    }

    /// Changes the link from one node to another.
    pub(crate) fn set(&self, from: usize, to: usize, link: Link) {
        self.link(from, to).store(link as u8, Ordering::SeqCst);
    }

    /// Makes all links whole.
    pub(crate) fn heal(&self) {
        self.states.iter().for_each(|state| state.store(Link::Whole as u8, Ordering::SeqCst));
    }

    fn link(&self, from: usize, to: usize) -> &AtomicU8 {
        &self.states[(from - 1) * self.proxies.len() + to - 1]
    }

    fn is(&self, from: usize, to: usize, link: Link) -> bool {
        self.link(from, to).load(Ordering::SeqCst) == link as u8
    }

    /// Carries one connection in both directions; the answers use the link back.
    fn carry(&self, mut stream: TcpStream, to: usize, node: SocketAddr) -> Option<()> {
        stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        let mut first = vec![0; NAME_BYTES_MAX];
        let mut length = 0;
        let from = loop {
            length += stream.read(&mut first[length..]).ok().filter(|bytes| *bytes > 0)?;
            let is_named = |node: &usize| {
                let name = format!("node{node}");
                first[..length].windows(name.len()).any(|bytes| bytes == name.as_bytes())
            };
            if let Some(from) = (1..=self.proxies.len()).filter(|node| *node != to).find(is_named) {
                break from;
            }
        };
        if self.is(from, to, Link::Cut) {
            return None;
        }
        let mut receiver = TcpStream::connect(node).ok()?;
        receiver.write_all(&first[..length]).ok()?;
        let answers = receiver.try_clone().ok()?;
        let sender = stream.try_clone().ok()?;
        let links = self.clone();
        std::thread::spawn(move || links.pump(answers, sender, to, from));
        self.pump(stream, receiver, from, to);
        Some(())
    }

    fn pump(&self, mut source: TcpStream, mut target: TcpStream, from: usize, to: usize) {
        let mut bytes = vec![0; 64 * 1024];
        let mut is_open = source.set_read_timeout(Some(CHECK_EVERY)).is_ok();
        while is_open && !self.is(from, to, Link::Cut) {
            if self.is(from, to, Link::Silent) {
                std::thread::sleep(CHECK_EVERY);
                continue;
            }
            is_open = match source.read(&mut bytes) {
                Ok(0) => false,
                Ok(count) => target.write_all(&bytes[..count]).is_ok(),
                Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
            };
        }
        let _ = source.shutdown(Shutdown::Both);
        let _ = target.shutdown(Shutdown::Both);
    }
}
