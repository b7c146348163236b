//! Checks what feature level 7 promises about the children of orders, and about their ends.
//!
//! - No attached job outlives its cancelled order: once the order's group has no cancel left to pass on, none starts, and
//!   none is left at the end of the run.
//! - A map has the outcome of each item in its place.
//! - The end of an order that is done or cancelled is published exactly once.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::GroupId;
use trine_protocol::queue::{BatchMessage, Header, JobState, StepLine};
use trine_queue::State;
use trine_queue::transfers::Work;

use super::{Job, WorkflowsChecker};
use crate::checker::Check;
use crate::checker::jobs::same;
use crate::workload::workflows::{ITEMS, MAP_ITEMS, ORDERS, is_detached};

#[derive(Debug, Default)]
pub(super) struct Children {
    /// The steps that know of their job or its queue, each as `ORDER/STEP`.
    attached: BTreeSet<String>,
    /// The orders that have left undone, with their last group, while that may still have cancels to pass on.
    cancelling: BTreeMap<String, GroupId>,
    /// The other orders that have left undone.
    cancelled: BTreeSet<String>,
    /// Whether the queue of orders publishes its ends.
    pub(super) publishes: bool,
    /// The ids of the orders whose last end has yet to be published.
    unpublished: BTreeSet<u64>,
}

impl WorkflowsChecker {
    /// Notes whether a step would cancel its job. One of an older worker does not until it has learned that job.
    pub(super) fn attach(&mut self, order: &str, step: &str, is_attached: bool) {
        let name = format!("{order}/{step}");
        if is_attached && !is_detached(order) {
            self.children.attached.insert(name);
        } else {
            self.children.attached.remove(&name);
        }
    }

    /// A job has left its queue, and has no copy elsewhere.
    pub(super) fn left(&mut self, (group, id): (GroupId, u64), job: &Job, cancels_children: bool) {
        if !job.is_order() {
            return;
        }
        if cancels_children && !job.is_done {
            self.children.cancelling.insert(job.body.clone(), group);
        }
        // The purge of a dead job is no end, and its cancel is one.
        if self.children.publishes && job.queue == ORDERS && (job.is_done || job.is_cancelled) {
            self.children.unpublished.insert(id);
        }
    }

    /// Call this after each entry of a group.
    pub(super) fn note_cancels(&mut self, group: GroupId, state: &State) {
        let Children { cancelling, cancelled, .. } = &mut self.children;
        if cancelling.values().any(|home| *home == group)
            && !state.due_work().iter().any(|work| matches!(work, Work::Cancels { .. }))
        {
            cancelled.extend(cancelling.extract_if(.., |_, home| *home == group).map(|(order, _)| order));
            self.reached.note("cancelled order", true);
        }
    }

    pub(super) fn check_has_parent(&self, job: &Job) -> Check {
        let body = &job.body;
        let mut parts = body.split('/');
        let (Some(order), Some(step)) = (parts.next(), parts.next()) else { return Ok(()) };
        // A caller that has gone on without a job has no link to it.
        let has_gone_on = self.has_outcome(order, step);
        // A dead item leaves its map for the dead-letter queue, and runs again only if an operator names it.
        let is_overruled = self.calls.get(body).is_some_and(|call| call.is_overruled);
        let has_left_map = step == ITEMS && (job.state == JobState::Dead || is_overruled);
        if self.children.cancelled.contains(order)
            && self.children.attached.contains(&format!("{order}/{step}"))
            && !has_gone_on
            && !has_left_map
        {
            return Err(format!("'{body}' outlives its cancelled order"));
        }
        Ok(())
    }

    /// Compares the result of a map with the ends of its items.
    pub(super) fn check_outcomes(&mut self, order: &str, step: &StepLine) -> Check {
        let result: serde_json::Value =
            serde_json::from_str(&step.value).map_err(|error| format!("the map of '{order}' has {step:?}: {error}"))?;
        same("the number of outcomes", result["outcomes"].as_array().map(Vec::len), Some(MAP_ITEMS as usize))?;
        for place in 0..MAP_ITEMS as usize {
            let body = format!("{order}/{ITEMS}/{place}");
            let call =
                self.calls.get_mut(&body).ok_or_else(|| format!("'{body}' has an outcome, and was never sent"))?;
            let outcome = &result["outcomes"][place];
            call.is_given_up = outcome.is_string();
            self.reached.note("failed item of a map", outcome.is_string());
            let done =
                call.result.as_deref().map(|result| format!("[{}]", if result.is_empty() { "null" } else { result }));
            if !(outcome.is_string() && (done.is_none() || call.is_overruled)) {
                same(&format!("the outcome of '{body}'"), Some(outcome.to_string()), done)?;
            }
        }
        Ok(())
    }

    /// A message about the end of an order has arrived.
    pub(super) fn published(&mut self, message: &BatchMessage) -> Check {
        let end: serde_json::Value = serde_json::from_slice(&message.body).map_err(|error| error.to_string())?;
        let id = end["id"].as_u64().ok_or("an end has no id")?;
        self.reached.note("published end", true);
        let was_due = end["state"] != "dead" && self.children.unpublished.remove(&id);
        let key = Header::find(&message.headers, Header::ROUTING_KEY);
        // The model does not follow deaths and purges, but no order may end twice in the same way.
        let is_new = end["state"] == "dead" || self.ends.insert(id);
        if is_new && (was_due || key != Some("done")) { Ok(()) } else { Err(format!("{end} is published twice")) }
    }

    /// Call this while no group has work due, once the audit has ended all orders.
    pub(in crate::checker::jobs) fn check_nothing_is_left(&self) -> Check {
        same("the orders whose end is not published", &self.children.unpublished, &BTreeSet::new())?;
        self.jobs.values().try_for_each(|job| self.check_has_parent(job))
    }
}
