//! Merges the nodes' lists of workers. Behind a load balancer, a worker announces itself to several of them.

use std::collections::BTreeMap;

use trine_gateway::inquiry::{Question, WORKERS_LISTED_BYTES_MAX};
use trine_protocol::Error;
use trine_protocol::needs::Action;
use trine_protocol::queue::{ListedWorker, Workers};
use trine_queue::history::Scope;

use super::Finder;

impl Finder<'_> {
    pub(super) async fn workers(&self, queue: &str) -> Result<Workers, Error> {
        let (visible, readable) = (self.scope(Action::QueueLook), self.scope(Action::QueueTake));
        let scope = if queue.is_empty() { visible.clone() } else { Scope::one(queue) };
        let mut list = Workers::default();
        let mut newest = BTreeMap::<_, (ListedWorker, bool)>::new();
        for report in self.reports(Question::Workers(scope)).await? {
            list.more |= report.has_more_workers;
            for (listed, has_stopped) in report.workers {
                let key = [&listed.worker.name, &listed.identity, &listed.worker.instance].map(String::clone);
                let (known, is_gone) = newest.entry(key).or_insert_with(|| (listed.clone(), false));
                *is_gone |= has_stopped;
                if listed.silent_ms < known.silent_ms {
                    *known = listed;
                }
            }
        }
        let mut bytes = 0;
        for (mut listed, _) in newest.into_values().filter(|(_, is_gone)| !is_gone) {
            let worker = &mut listed.worker;
            worker.queues.retain(|queue| visible.has(queue));
            worker.running.retain(|job| visible.has(&job.queue));
            worker.running.iter_mut().filter(|job| !readable.has(&job.queue)).for_each(|job| job.task.clear());
            bytes += worker.bytes();
            if bytes > WORKERS_LISTED_BYTES_MAX {
                list.more = true;
                break;
            }
            list.workers.push(listed);
        }
        Ok(list)
    }
}
