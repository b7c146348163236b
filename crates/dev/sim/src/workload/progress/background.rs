//! Work of several requests, each sent after the answer to the last: a declaration, or a change of partitions. Any
//! client sends the next request.
//!
//! # Caveats
//! - A change of partitions follows the steps of the server, and shares no code with it. It does not first check
//!   whether the partitions are empty, so only their refusal protects their messages.

use std::collections::VecDeque;

use trine_protocol::queue::{Amend, Declare, IfQueue, Policy, Repartition, RepartitionStep, Repartitioned, Setting};
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::{PARTITIONS, SPLIT, TASKS};
use crate::checker::jobs::ProgressChecker;
use crate::checker::{Operation, Verdict};

/// The settings of a queue, which last for a run.
#[derive(Debug)]
pub(super) struct Shape {
    pub(super) policy: Policy,
    pub(super) limits: Vec<Setting>,
    pub(super) dead_to: &'static str,
}

#[derive(Debug, Default)]
pub(super) struct BackgroundTask {
    steps: VecDeque<Request>,
    /// The client that has sent the first of the steps, and when.
    sent: Option<(usize, u64)>,
    /// It stalls until then.
    pub(super) due_us: u64,
}

impl Shape {
    fn steps(&self, queues: &[&str]) -> VecDeque<Request> {
        let mut steps = VecDeque::from([Amend::new(self.dead_to, vec![Setting::MaxDeliveries(0)]).into()]);
        let settings = [self.limits.clone(), vec![Setting::DeadTo(self.dead_to.into())]].concat();
        for &queue in queues {
            steps.push_back(Declare { queue: queue.into(), policy: self.policy.clone() }.into());
            steps.push_back(Amend { if_queue: Some(IfQueue::Declared), ..Amend::new(queue, settings.clone()) }.into());
        }
        steps
    }
}

fn step(queue: &str, step: RepartitionStep) -> Request {
    Repartition { queue: queue.into(), step }.into()
}

/// A step for each of so many partitions, the last one first.
fn step_each(count: u32, each: RepartitionStep) -> impl Iterator<Item = Request> {
    PARTITIONS[..count as usize].iter().rev().filter(move |_| count > 1).map(move |queue| step(queue, each))
}

impl BackgroundTask {
    pub(super) fn declare(shape: &Shape) -> Self {
        Self { steps: shape.steps(&[TASKS]), ..Self::default() }
    }

    pub(super) fn repartition(shape: &Shape, partitions: u32, seen: &ProgressChecker) -> Self {
        let new = PARTITIONS[..partitions as usize].iter().copied().filter(|queue| !seen.moves_dead(queue));
        let mut steps = shape.steps(&Vec::from_iter(new));
        steps.push_back(step(SPLIT, RepartitionStep::Begin { partitions }));
        Self { steps, ..Self::default() }
    }

    /// The next request, if it is due.
    pub(super) fn take(&mut self, now_us: u64, client: usize) -> Option<Request> {
        let request = self.steps.front().filter(|_| self.sent.is_none() && self.due_us <= now_us)?;
        self.sent = Some((client, now_us));
        Some(request.clone())
    }

    /// Learns from the verdict of any operation. Returns whether steps are left.
    pub(super) fn goes_on(&mut self, operation: &Operation, verdict: &Verdict) -> bool {
        if self.sent != Some((operation.client, operation.sent_us)) || self.steps[0] != operation.request {
            return true;
        }
        self.sent = None;
        self.steps.pop_front();
        match verdict.result() {
            // The client's node is behind the feature level.
            Err(Error { code: ErrorCode::InvalidArgument, .. }) => return false,
            Ok(Response::Repartition(got)) => self.plan(&operation.request, got),
            Ok(_) => {}
            Err(_) => self.steps.retain(|left| {
                matches!(left, Request::Repartition(Repartition { step: RepartitionStep::End { .. }, .. }))
            }),
        }
        !self.steps.is_empty()
    }

    /// Adds the steps that need the token of this answer.
    fn plan(&mut self, request: &Request, Repartitioned { token, partitions, widest }: Repartitioned) {
        let Request::Repartition(request) = request else { return };
        match request.step {
            RepartitionStep::Begin { partitions: target } => {
                if target != partitions {
                    self.steps.extend(step_each(partitions.max(widest.min(target)), RepartitionStep::Close { token }));
                    self.steps.push_back(step(SPLIT, RepartitionStep::Allow { token }));
                }
                let declare =
                    Declare { queue: SPLIT.into(), policy: Policy { partitions: target, ..Policy::default() } };
                self.steps.extend([declare.into(), step(SPLIT, RepartitionStep::End { token })]);
            }
            RepartitionStep::End { .. } => {
                self.steps.extend(step_each(widest, RepartitionStep::Settle { token, partitions }));
            }
            _ => {}
        }
    }
}
