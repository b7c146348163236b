//! Takes the cancels of this group's calls to one queue. `jobs::steps::cancels` keeps them.
//!
//! ```text
//!   callers                                       called jobs
//!                    these calls -------------->  CancelCalls
//!   EndCancels: forgets those that  <-----------  each has ended, has moved, or is in transit
//!               have ended
//! ```

use std::collections::BTreeMap;

use trine_primitives::ids::Index;
use trine_protocol::Error;
use trine_protocol::placement::partition_names;

use super::Next;
use super::calls::MOVES_MAX;
use super::link::Link;
use crate::request::transfer::{CallState, Query, Step};

/// The pause while a backup has yet to copy the callers' group.
const POLL_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct CancelRunner {
    queue: String,
    /// The last unique key of the previous page; empty at the start of a pass.
    after: String,
    /// The passes in a row that have left a cancel open.
    passes: u32,
}

impl CancelRunner {
    pub(super) fn new(queue: String) -> Self {
        Self { queue, after: String::new(), passes: 0 }
    }

    pub(super) async fn round(&mut self, link: &Link<'_>) -> Result<Next, Error> {
        let after = std::mem::take(&mut self.after);
        let is_start = after.is_empty();
        let page: Vec<(String, Index)> = link.read(Query::OpenCancels { queue: self.queue.clone(), after }).await?;
        let Some((last_key, _)) = page.last().cloned() else {
            self.passes = self.passes.saturating_add(1);
            return Ok(match (is_start, self.passes) {
                (true, _) => Next::Done,
                (false, _) if link.cluster.awaits_backup(link.group) => Next::Pause(POLL_MS),
                (false, 1) => Next::Pause(0),
                (false, passes) => Next::Retry(passes),
            });
        };
        // A page whose queue does not answer must not keep the next one from being tried.
        self.after = last_key;

        let mut to_cancel = BTreeMap::from([(self.queue.clone(), page.clone())]);
        let unsent = Vec::from_iter(page.iter().filter(|(_, id)| *id == 0).cloned());
        if !unsent.is_empty() {
            // Their steps have not learned which partitions the jobs were sent to.
            let partitions = link.probe(&self.queue, None, 0).await?.partitions;
            to_cancel.extend(partition_names(&self.queue, partitions).into_iter().map(|name| (name, unsent.clone())));
            to_cancel.insert(self.queue.clone(), page.clone());
        }
        let mut open = Vec::new();
        for _ in 0..MOVES_MAX {
            for (queue, calls) in std::mem::take(&mut to_cancel) {
                let step = Step::CancelCalls { queue: queue.clone(), calls: calls.clone() };
                let states: Vec<CallState> = link.to(&queue).apply(step).await?;
                for ((key, _), state) in calls.into_iter().zip(states) {
                    if let CallState::Moved { to, .. } = state {
                        to_cancel.entry(to.queue).or_default().push((key, to.id));
                    } else if state == CallState::Unknown {
                        open.push(key);
                    }
                }
            }
        }
        open.extend(to_cancel.into_values().flatten().map(|(key, _)| key));

        // A backup may have copied the called jobs before their cancel, and then has to have it with the callers.
        let keys = Vec::from_iter(page.into_iter().map(|(key, _)| key).filter(|key| !open.contains(key)));
        if !keys.is_empty() && !link.cluster.awaits_backup(link.group) {
            link.tell(Step::EndCancels { queue: self.queue.clone(), keys }).await?;
            self.passes = 0;
        }
        Ok(Next::Pause(0))
    }
}
