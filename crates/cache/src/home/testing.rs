//! The home's view of a key, as tests print it.

use trine_primitives::ids::NodeId;

use super::Home;
use super::directory::{BusRequest, DirectoryEntry, Phase, RequestKind, Transaction};
use crate::Memory;

/// `n2` for `node2`.
fn short_name(node: NodeId) -> String {
    node.as_str().replacen("node", "n", 1)
}

fn show_request(request: &BusRequest) -> String {
    let kind = match &request.kind {
        RequestKind::Read => "BusRd",
        RequestKind::Write { .. } => "BusRdX",
        RequestKind::WriteBack { end: true, .. } => "WriteBack end",
        RequestKind::WriteBack { end: false, .. } => "WriteBack keep",
        RequestKind::FillLease { .. } => "FillLease",
        RequestKind::Expire { .. } => "Expire",
        RequestKind::Refresh => "Refresh",
        RequestKind::Recall => "Recall",
        RequestKind::Import => "Import",
        RequestKind::Hold(_) => "Hold",
    };
    format!("{kind} of {}", short_name(request.node))
}

fn show_transaction(transaction: &Transaction) -> String {
    let request = show_request(&transaction.request);
    let (copies, done) = match &transaction.phase {
        Phase::Owner(_) => return format!("{request}: asks the owner"),
        Phase::Holder(..) => return format!("{request}: asks the holder"),
        Phase::Held => return format!("{request}: held"),
        Phase::Refusal(_) => return format!("{request}: asks the log"),
        Phase::Redis { .. } => return format!("{request}: asks Redis"),
        Phase::Commit { copies, done, .. } => (copies, done),
    };
    let entry = if done.is_some() { "entry applied" } else { "entry out" };
    let copies: Vec<String> = copies.keys().map(|node| short_name(*node)).collect();
    if copies.is_empty() {
        format!("{request}: {entry}")
    } else if matches!(transaction.request.kind, RequestKind::Hold(_)) {
        format!("{request}: waits for {}", copies.join(" "))
    } else {
        format!("{request}: {entry}, waits for {}", copies.join(" "))
    }
}

impl Home {
    /// The state of a key: its owner by the log, the copies that may be served, the transaction, and the waiting
    /// requests.
    pub(crate) fn show(&self, key: &str, memory: &Memory, now_us: u64) -> String {
        let mut parts = vec![match memory.owner(key) {
            Some(owner) if self.leases.is_present(owner, now_us) => format!("{} owns", short_name(owner.node)),
            Some(owner) => format!("{} owns, away", short_name(owner.node)),
            None => "unowned".into(),
        }];
        if let Some(entry) = self.directory.view(key) {
            let shown = self.show_entry(&entry, now_us);
            if !shown.is_empty() {
                parts.push(shown);
            }
        }
        parts.join("; ")
    }

    fn show_entry(&self, entry: &DirectoryEntry, now_us: u64) -> String {
        let mut parts = Vec::new();
        let served = entry.sharers.iter().filter(|(node, copy)| self.leases.may_serve(**node, copy.lease, now_us));
        let served: Vec<String> = served.map(|(node, _)| short_name(*node)).collect();
        if !served.is_empty() {
            let state = if entry.exclusive.is_some() { "E" } else { "S" };
            parts.push(format!("{state} at {}", served.join(" ")));
        }
        if let Some(transaction) = &entry.transaction {
            parts.push(show_transaction(transaction));
        }
        parts.extend(entry.waiting.iter().map(|waiting| format!("{} waits", show_request(waiting))));
        parts.join("; ")
    }
}
