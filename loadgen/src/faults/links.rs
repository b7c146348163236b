//! Cuts one node off from its peers, with a proxy in front of each node's peer port.
//!
//! A firewall would need root. The proxy knows no protocol: it asks `/proc` whether a connection comes from the node.
//! A connection that is cut stays open and carries nothing, so no error tells the nodes of the fault.

use std::future::pending;
use std::{fs, io};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

use crate::cluster::NODES;
use crate::nodes::Layout;

/// The proxies, which end when this is dropped.
pub(super) struct Links {
    is_cut: watch::Sender<bool>,
    proxies: JoinSet<()>,
}

#[derive(Clone)]
struct Proxy {
    target: String,
    leads_to_victim: bool,
    victim_pid: u32,
    is_cut: watch::Receiver<bool>,
}

impl Links {
    /// Starts the proxies. They carry everything until [`Self::cut`].
    pub(super) async fn start(layout: &Layout, victim: u16, victim_pid: u32) -> io::Result<Self> {
        let is_cut = watch::Sender::new(false);
        let mut proxies = JoinSet::new();
        for node in 1..=NODES {
            let target = layout.peer_listener(node);
            let proxy = Proxy { target, leads_to_victim: node == victim, victim_pid, is_cut: is_cut.subscribe() };
            proxies.spawn(proxy.serve(TcpListener::bind(layout.peer(node)).await?));
        }
        Ok(Self { is_cut, proxies })
    }

    /// Silences all connections from and to the victim, and those that are made later.
    pub(super) fn cut(&self) {
        self.is_cut.send_replace(true);
    }

    /// Returns when the ports are free for the next trial. Dropping the proxies frees them only later.
    pub(super) async fn stop(mut self) {
        self.proxies.shutdown().await;
    }
}

impl Proxy {
    async fn serve(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(self.clone().carry(stream));
        }
    }

    async fn carry(mut self, mut incoming: TcpStream) -> io::Result<()> {
        let (pid, from, to) = (self.victim_pid, incoming.peer_addr()?.port(), incoming.local_addr()?.port());
        let concerns_victim = self.leads_to_victim || spawn_blocking(move || has_connection(pid, from, to)).await??;
        let forward = async {
            let mut outgoing = TcpStream::connect(&self.target).await?;
            incoming.set_nodelay(true)?;
            outgoing.set_nodelay(true)?;
            tokio::io::copy_bidirectional(&mut incoming, &mut outgoing).await.map(drop)
        };
        // Pinned here so that it outlives the `select!`: dropping it would close the connection.
        tokio::pin!(forward);
        tokio::select! {
            biased;
            _ = self.is_cut.wait_for(|is_cut| *is_cut), if concerns_victim => {}
            ended = &mut forward => return ended,
        }
        pending().await
    }
}

/// Whether a process has the end at port `from` of the connection between these ports.
fn has_connection(pid: u32, from: u16, to: u16) -> io::Result<bool> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    let table = fs::read_to_string("/proc/net/tcp")?;
    let socket = table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, _, _, _, _, _, _, inode, ..] if local.ends_with(&from) && remote.ends_with(&to) => {
            Some(format!("socket:[{inode}]"))
        }
        _ => None,
    });
    let socket = socket.ok_or(io::ErrorKind::NotConnected)?;
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    Ok(files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_belongs_to_the_process_that_made_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (from, to) = (stream.local_addr().unwrap().port(), stream.peer_addr().unwrap().port());
        assert!(has_connection(std::process::id(), from, to).unwrap());
        assert!(!has_connection(std::os::unix::process::parent_id(), from, to).unwrap());
    }
}
