//! Fills the gaps of this node's history from the other replicas of each group.
//!
//! A new replica begins with one gap over all of the past. Its leader drops no old replica until that is copied.
//!
//! A copy takes two passes. An event is only recorded if its job is, so the first pass misses what happens to a job
//! while that is on its way. The second one brings the jobs that have changed since the first began.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use trine_gateway::inquiry::Question;
use trine_primitives::ids::NodeId;
use trine_primitives::level;
use trine_protocol::cluster::Role;
use trine_queue::history::{Copied, Gap, Lacks, Wanted};
use trine_runtime::clock;
use trine_storage::history::GroupHistory;

use super::{LOG_TARGET, NodeHistory, is_from_the_start};
use crate::native::{NodeIdentity, Outbox};
use crate::node::peers::standing::Standing;
use crate::node::replicas::GroupHandle;

const PAGE_MAX: Duration = Duration::from_secs(10);
/// The first and the longest pause before a copy is tried again, if a voter has not answered.
const RETRY_US_MIN: u64 = 500_000;
const RETRY_US_MAX: u64 = 600_000_000;
/// Once the pause is so long, a change of the group's members no longer waits for the copy.
const WAITED_FOR_US_MAX: u64 = 16_000_000;

pub(crate) struct Copier {
    pub(crate) history: Arc<NodeHistory>,
    pub(crate) groups: Vec<GroupHandle>,
    pub(crate) standing: Arc<Standing>,
    pub(crate) outbox: Outbox,
    pub(crate) identity: Arc<NodeIdentity>,
}

/// The last attempt for one group.
#[derive(Clone, Default)]
struct Attempt {
    /// The gaps that it has left.
    gaps: Vec<Gap>,
    pause_us: u64,
    again_us: u64,
}

impl Copier {
    /// Copies until it is dropped.
    pub(crate) async fn run(self) {
        let mut attempts = vec![Attempt::default(); self.groups.len()];
        loop {
            self.history.has_gaps.notified().await;
            for (group, attempt) in attempts.iter_mut().enumerate() {
                let is_member = self.groups[group].health.borrow().status.role != Role::Outside;
                if is_member && self.standing.level() >= level::COPIED_HISTORY {
                    self.try_group(group, attempt).await;
                }
            }
        }
    }

    async fn try_group(&self, group: usize, last: &mut Attempt) {
        let (gaps, starts) = {
            let feed = self.history.feeds[group].lock();
            (feed.gaps.clone(), feed.written_starts)
        };
        if gaps != last.gaps {
            *last = Attempt::default();
        }
        if !gaps.is_empty() && clock::mono_us() >= last.again_us {
            let have_all_answered = !self.history.has_room() || self.copy_from_voters(group).await;
            let doubled_us = (2 * last.pause_us).clamp(RETRY_US_MIN, RETRY_US_MAX);
            let pause_us = if have_all_answered { RETRY_US_MAX } else { doubled_us };
            let gaps = self.with_files(group, |files| files.gaps().to_vec()).await.unwrap_or_default();
            *last = Attempt { gaps, pause_us, again_us: clock::mono_us() + pause_us };
        }
        let is_over = !is_from_the_start(&last.gaps) || last.pause_us >= WAITED_FOR_US_MAX;
        let mut feed = self.history.feeds[group].lock();
        if feed.written_starts == starts {
            feed.is_copying &= !is_over;
        } else {
            // A snapshot has left another gap meanwhile.
            *last = Attempt::default();
        }
    }

    /// Returns whether another attempt would bring nothing more.
    async fn copy_from_voters(&self, group: usize) -> bool {
        let voters = self.groups[group].health.borrow().status.voters.clone();
        let roster = self.standing.roster.borrow().clone();
        let others = roster.replicas().into_iter().filter(|replica| replica.node != self.identity.node);
        let mut have_all_answered = !voters.is_empty();
        for voter in Vec::from_iter(others.filter(|replica| voters.contains(&replica.to_string()))) {
            match self.copy_from(group, voter.node).await {
                Some(gaps) if gaps.is_empty() => return true,
                Some(_) => {}
                None => have_all_answered = false,
            }
        }
        have_all_answered
    }

    /// Returns the gaps that are left; None if the copy has broken off.
    async fn copy_from(&self, group: usize, node: NodeId) -> Option<Vec<Gap>> {
        let (gaps, began) = self.with_files(group, |files| (files.gaps().to_vec(), files.written())).await?;
        let wanted = Wanted { group: group as u32, index: began.index, gaps: gaps.clone(), ..Wanted::default() };
        let (mut lacks, bytes) = self.pass(node, wanted.clone()).await?;
        if bytes > 0 {
            let index = self.with_files(group, |files| files.written().index).await?;
            let (later, _) = self.pass(node, Wanted { index, changed_since_ms: began.at_ms, ..wanted }).await?;
            lacks.gaps.extend(later.gaps);
            tracing::info!(target: LOG_TARGET, group, from = %node, bytes, "has copied the history of jobs");
        }
        let fill = move |files: &mut GroupHistory| {
            // A gap that has opened since then is not copied.
            (files.gaps() == gaps).then(|| files.fill_gaps(&lacks))?;
            Some(files.gaps().to_vec())
        };
        self.with_files(group, fill).await?
    }

    /// Appends all pages. Returns what the other replica lacks, and the bytes of the events.
    async fn pass(&self, node: NodeId, mut wanted: Wanted) -> Option<(Lacks, usize)> {
        let (group, mut gaps, mut bytes) = (wanted.group as usize, Vec::new(), 0);
        loop {
            let began_us = clock::mono_us();
            let question = Question::History(Box::new(wanted.clone()));
            let report = tokio::time::timeout(PAGE_MAX, self.outbox.inquire_of(node, &self.identity, &question)).await;
            let Copied { jobs, next, lacks } = report.ok()??.jobs?.copied.filter(|_| self.history.has_room())?;
            bytes += jobs.iter().map(|jobs| jobs.events.len()).sum::<usize>();
            let appended = self.with_files(group, move |files| files.add_copied(&jobs)).await?;
            spawn_blocking(move || appended.sync()).await.ok()?.ok()?;
            // A page tells of the damage that it has met itself.
            gaps.extend(Vec::from_iter(lacks.gaps.iter().filter(|gap| !gaps.contains(*gap)).copied()));
            let Some(from) = next else { return Some((Lacks { gaps, ..lacks }, bytes)) };
            wanted.from = from;
            // This leaves at least half of both disks to the queues.
            tokio::time::sleep(Duration::from_micros(clock::mono_us() - began_us)).await;
        }
    }

    /// None if the node is stopping.
    async fn with_files<T: Send + 'static>(
        &self,
        group: usize,
        work: impl FnOnce(&mut GroupHistory) -> T + Send + 'static,
    ) -> Option<T> {
        let history = Arc::clone(&self.history);
        let working = move || {
            let mut files = history.written();
            let result = work(&mut files.groups[group]);
            history.feeds[group].lock().gaps = files.groups[group].gaps().to_vec();
            result
        };
        spawn_blocking(working).await.ok()
    }
}
