//! Polls the jobs that the steps of this group have sent to one queue. `jobs::steps::calls` keeps the calls.
//!
//! ```text
//!   callers                                       called jobs
//!                    what has become of them? ->
//!   UpdateCalls: stores the outcomes  <---------
//!                    in a later round --------->  ReleaseResults, or GiveUpCalls
//! ```
//!
//! A poll is a read, so only a change costs log entries. The caller's group asks, and is not told, because the other
//! group would have to know where each caller is after its moves and after a restore.

use std::collections::BTreeMap;

use trine_protocol::Error;
use trine_protocol::limits::BATCH_MAX;

use super::Next;
use super::link::Link;
use crate::request::transfer::{CallState, Interest, OpenCall, Query, Step};

/// The moves of one job that a poll follows. A dead letter stays after a hundred.
pub(super) const MOVES_MAX: usize = 256;
/// The pause after a page without a change, so that a million open calls take a small part of a core.
const PAGE_PAUSE_MS: u64 = 5;
/// The pause between two passes doubles after so many without a change. So it is about a quarter of the time waited.
const PASSES_PER_DOUBLING: u32 = 4;

/// Calls by the queue to ask. Each has the reason of its last move.
type CallsByQueue = BTreeMap<String, Vec<(OpenCall, String)>>;

#[derive(Debug)]
pub(super) struct CallRunner {
    queue: String,
    /// The last unique key of the previous page; empty at the start of a pass.
    after: String,
    /// The passes since the last change.
    idle_passes: u32,
    /// The cluster may have been restored, so this pass also reports the jobs that are as expected.
    is_first_pass: bool,
    /// This pass has taken outcomes of a map, and others may not have fitted into the answer.
    has_more_outcomes: bool,
}

impl CallRunner {
    pub(super) fn new(queue: String) -> Self {
        Self { queue, after: String::new(), idle_passes: 0, is_first_pass: true, has_more_outcomes: false }
    }

    /// There are new calls, whose jobs may end soon.
    pub(super) fn hurry(&mut self) {
        self.idle_passes = 0;
    }

    pub(super) async fn round(&mut self, link: &Link<'_>) -> Result<Next, Error> {
        let page: Vec<OpenCall> =
            link.read(Query::OpenCalls { queue: self.queue.clone(), after: self.after.clone() }).await?;
        if page.is_empty() && self.after.is_empty() {
            return Ok(Next::Done);
        }
        let is_full = page.len() == BATCH_MAX as usize;
        self.after = page.last().filter(|_| is_full).map(|last| last.key.clone()).unwrap_or_default();

        let wanted = page.into_iter().filter(|call| call.interest != Interest::Later);
        let mut to_ask = CallsByQueue::from([(self.queue.clone(), wanted.map(|call| (call, String::new())).collect())]);
        for _ in 0..MOVES_MAX {
            for (queue, calls) in std::mem::take(&mut to_ask) {
                self.poll(link, queue, calls, &mut to_ask).await?;
            }
        }
        if is_full {
            return Ok(Next::Pause(PAGE_PAUSE_MS));
        }
        self.is_first_pass = false;
        if std::mem::take(&mut self.has_more_outcomes) {
            return Ok(Next::Pause(0));
        }
        self.idle_passes = self.idle_passes.saturating_add(1);
        Ok(Next::Retry(self.idle_passes.div_ceil(PASSES_PER_DOUBLING)))
    }

    /// Asks one queue, and acts on its answers. Adds the jobs that have left it to `moved`.
    async fn poll(
        &mut self,
        link: &Link<'_>,
        queue: String,
        calls: Vec<(OpenCall, String)>,
        moved: &mut CallsByQueue,
    ) -> Result<(), Error> {
        let there = link.to(&queue);
        let asked = calls.iter().map(|(call, _)| call.clone()).collect();
        let states: Vec<CallState> = there.read(Query::CallStates { queue: queue.clone(), calls: asked }).await?;

        let (mut changes, mut to_give_up, mut to_release, mut cached) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut to_retire = Vec::new();
        for ((call, why_moved), state) in calls.into_iter().zip(states) {
            if call.may_be_resent
                && matches!(
                    state,
                    CallState::Done { .. } | CallState::Dead(_) | CallState::Unstored | CallState::Lost(_)
                )
            {
                to_retire.push(call.clone());
            }
            match (state, call.interest) {
                (CallState::Moved { to, why }, _) => {
                    moved.entry(to.queue).or_default().push((OpenCall { id: to.id, ..call }, why));
                }
                (CallState::Done { cached_as, .. }, Interest::CleanUp) => {
                    to_release.push(call.key);
                    cached.extend(cached_as);
                }
                (CallState::Dead(_) | CallState::Unstored, Interest::GivingUp | Interest::CleanUp) => {
                    to_give_up.push(call)
                }
                (CallState::Unfinished, Interest::End) if self.is_first_pass => {
                    changes.push((call.key, CallState::Unfinished))
                }
                (CallState::Unknown, _)
                | (CallState::Unfinished, Interest::End | Interest::CleanUp)
                | (CallState::Dead(_) | CallState::Unstored, Interest::Redrive) => {}
                // Only the queue in which a dead letter has died knows why.
                (CallState::Dead(why), _) if why.is_empty() => changes.push((call.key, CallState::Dead(why_moved))),
                (state, _) => changes.push((call.key, state)),
            }
        }

        // A backup copies one group after the other. It must not have a caller that has gone on beside a job without its mark,
        // or a caller that still waits beside a released result.
        if link.cluster.awaits_backup(link.group) {
            to_give_up.clear();
        }
        if link.cluster.awaits_backup(link.group) || link.cluster.awaits_backup(there.group) {
            to_release.clear();
        }
        if !to_retire.is_empty() {
            let step = Step::RetireCalls { queue: self.queue.clone(), calls: to_retire };
            link.to(&self.queue).tell(step).await?;
        }
        if !to_give_up.is_empty() {
            let step = Step::GiveUpCalls { queue: queue.clone(), calls: to_give_up.clone() };
            let states: Vec<CallState> = there.apply(step).await?;
            let keys = to_give_up.into_iter().map(|call| call.key);
            changes.extend(keys.zip(states).filter(|(_, state)| *state == CallState::GivenUp));
        }
        if !changes.is_empty() {
            self.has_more_outcomes |= changes.iter().any(|(_, state)| matches!(state, CallState::Outcomes { .. }));
            link.tell(Step::UpdateCalls { queue: self.queue.clone(), states: changes }).await?;
            self.hurry();
        }
        if !to_release.is_empty() {
            link.cluster.delete_records(&queue, &cached).await;
            there.tell(Step::ReleaseResults { queue, keys: to_release }).await?;
            self.hurry();
        }
        Ok(())
    }
}
