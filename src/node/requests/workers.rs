//! The workers that have announced themselves to this node.

use std::collections::BTreeMap;

use trine_gateway::inquiry::{JobsReport, WORKERS_LISTED_BYTES_MAX};
use trine_protocol::limits::WORKER_LISTED_MS;
use trine_protocol::queue::{AnnounceWorker, ListedWorker};
use trine_protocol::{Error, ErrorCode};
use trine_queue::history::Scope;

/// Bytes of the announcements of one identity: about 10,000 usual workers.
const ANNOUNCED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct WorkerList {
    by_identity: BTreeMap<String, Announced>,
    swept_ms: u64,
}

#[derive(Debug, Default)]
struct Announced {
    /// By instance, each with its monotonic time.
    workers: BTreeMap<String, (AnnounceWorker, u64)>,
    bytes: usize,
}

impl WorkerList {
    pub(crate) fn announce(&mut self, identity: &str, announce: AnnounceWorker, now_ms: u64) -> Result<(), Error> {
        if now_ms >= self.swept_ms + WORKER_LISTED_MS {
            self.sweep(now_ms);
        }
        let own = self.by_identity.entry(identity.to_owned()).or_default();
        let earlier = own.workers.get(&announce.worker.instance).map(|(earlier, _)| earlier);
        // The last regular announcement may arrive after the goodbye.
        if earlier.is_some_and(|earlier| earlier.stopped) {
            return Ok(());
        }
        let bytes = own.bytes - earlier.map_or(0, |earlier| earlier.worker.bytes()) + announce.worker.bytes();
        if bytes > ANNOUNCED_BYTES_MAX {
            let why = format!("the workers of one identity may take {ANNOUNCED_BYTES_MAX} bytes of a node's list");
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        own.bytes = bytes;
        own.workers.insert(announce.worker.instance.clone(), (announce, now_ms));
        Ok(())
    }

    fn sweep(&mut self, now_ms: u64) {
        self.swept_ms = now_ms;
        self.by_identity.retain(|_, own| {
            own.workers.retain(|_, (_, at_ms)| now_ms < *at_ms + WORKER_LISTED_MS);
            own.bytes = own.workers.values().map(|(announce, _)| announce.worker.bytes()).sum();
            own.bytes > 0
        });
    }

    /// The workers that serve any of these queues.
    pub(crate) fn report(&mut self, scope: &Scope, now_ms: u64) -> JobsReport {
        self.sweep(now_ms);
        let mut report = JobsReport::default();
        let mut bytes = 0;
        for (identity, own) in &self.by_identity {
            for (announce, at_ms) in own.workers.values() {
                if !announce.worker.queues.iter().any(|queue| scope.has(queue)) {
                    continue;
                }
                bytes += announce.worker.bytes() + identity.len();
                if bytes > WORKERS_LISTED_BYTES_MAX {
                    return JobsReport { has_more_workers: true, ..report };
                }
                let mut listed = ListedWorker::default();
                listed.worker = announce.worker.clone();
                listed.identity.clone_from(identity);
                listed.silent_ms = now_ms.saturating_sub(*at_ms);
                report.workers.push((listed, announce.stopped));
            }
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_fills_only_its_own_share_and_silent_workers_leave() {
        let worker = |number: u32| {
            let mut announce = AnnounceWorker::default();
            announce.worker.instance = number.to_string();
            announce.worker.queues = vec!["q".repeat(500); 100];
            announce
        };
        let mut list = WorkerList::default();
        assert!((0..1_000).any(|number| list.announce("flood", worker(number), 0).is_err()));
        list.announce("shop", worker(0), 1).unwrap();
        assert!(list.report(&Scope::all(), 1).has_more_workers);
        assert_eq!(list.report(&Scope::all(), WORKER_LISTED_MS).workers.len(), 1);
    }
}
