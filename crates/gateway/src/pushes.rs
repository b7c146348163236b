//! The connections that take pushes, by the ids that their clients chose.
//!
//! # Invariants
//! - An id belongs to one connection until the connection closes.
//! - At most [`PUSHES_MAX`] pushes wait for a connection; further ones are dropped. Nothing relies on the arrival of a
//!   push: if one is lost, its sender waits for a lease to expire instead.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use tokio::sync::mpsc;
use trine_protocol::Push;
use trine_runtime::mutex::Mutex;

/// Pushes that wait to be written to one connection; each names a few keys.
const PUSHES_MAX: usize = 1_024;

/// The connections of one node.
#[derive(Debug, Default)]
pub struct PushClients {
    by_client: Mutex<BTreeMap<u64, mpsc::Sender<Push>>>,
}

/// The pushes for one connection. Dropping it frees the client's id.
#[derive(Debug)]
pub struct Pushes {
    client: u64,
    receiver: mpsc::Receiver<Push>,
    clients: Arc<PushClients>,
}

impl PushClients {
    /// Subscribes a client. None if another connection uses its id.
    pub fn listen(self: &Arc<Self>, client: u64) -> Option<Pushes> {
        let (sender, receiver) = mpsc::channel(PUSHES_MAX);
        match self.by_client.lock().entry(client) {
            Entry::Occupied(_) => return None,
            Entry::Vacant(entry) => entry.insert(sender),
        };
        Some(Pushes { client, receiver, clients: Arc::clone(self) })
    }

    /// Sends a push to a client, if it is connected here.
    pub fn send(&self, client: u64, push: Push) {
        if let Some(sender) = self.by_client.lock().get(&client) {
            // If the client does not read, the push is dropped: its sender waits only until the lease expires.
            let _ = sender.try_send(push);
        }
    }
}

impl Pushes {
    /// The client's id.
    pub fn client(&self) -> u64 {
        self.client
    }

    /// Waits for the next push.
    pub async fn next(&mut self) -> Option<Push> {
        self.receiver.recv().await
    }
}

impl Drop for Pushes {
    fn drop(&mut self) {
        self.clients.by_client.lock().remove(&self.client);
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::cache::CopiesGone;

    use super::*;

    fn gone(notice: u64) -> Push {
        CopiesGone { group: 0, notice, keys: Vec::new() }.into()
    }

    #[tokio::test]
    async fn a_number_is_one_connection_s_until_it_ends() {
        let clients = Arc::new(PushClients::default());
        let mut first = clients.listen(7).expect("nobody has it");
        assert!(clients.listen(7).is_none(), "it is taken");
        clients.send(7, gone(1));
        clients.send(8, gone(2));
        assert_eq!((first.client(), first.next().await), (7, Some(gone(1))));
        drop(first);
        assert!(clients.listen(7).is_some(), "it was given back");
    }

    #[tokio::test]
    async fn pushes_to_a_connection_that_does_not_read_are_bounded() {
        let clients = Arc::new(PushClients::default());
        let mut pushes = clients.listen(7).expect("nobody has it");
        (0..2 * PUSHES_MAX as u64).for_each(|notice| clients.send(7, gone(notice)));
        let mut count = 0;
        while pushes.receiver.try_recv().is_ok() {
            count += 1;
        }
        assert_eq!(count, PUSHES_MAX);
        clients.send(7, gone(0));
        assert_eq!(pushes.next().await, Some(gone(0)), "there is room again");
    }
}
