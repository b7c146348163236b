//! What holds nothing up, but what whoever asks is likely to look for: why later messages go first, and what becomes of
//! blocked and dead ones.

use trine_primitives::ids::Index;
use trine_protocol::queue::{About, FurtherCause, MoveState, MoveTask};
use trine_protocol::words::{counted, span};

use super::{Explainer, cause};
use crate::lifecycle::overflow;
use crate::scheduling::choice;
use crate::store::job_options::GIVEN_UP;

/// A move that is under way, with its last error if it has one.
fn moving(what: String, last_error: &str) -> FurtherCause {
    match last_error {
        "" => cause("Moving", what),
        _ => cause("Moving", format!("{what}, and the next one waits: {last_error}")),
    }
}

fn messages(count: u64) -> String {
    counted(count, "message", "messages")
}

impl Explainer<'_> {
    /// Why later messages go before a ready one, or before the oldest ready one of the queue.
    pub(super) fn order_causes(self, about: &About) -> Vec<FurtherCause> {
        let mut causes = Vec::new();
        let (id, subject) = match (about, self.queue.ready.first()) {
            (About::Message(id), _) if self.queue.ready.contains(*id) => (*id, "it".to_owned()),
            (About::Queue, Some(id)) => (id, format!("the oldest ready message, {id},")),
            _ => return causes,
        };
        let Some(ahead) = choice::ahead(self.store, self.queue, id, self.now.log_ms) else { return causes };
        if ahead.of_other_lanes > 0 {
            let ageing = match self.queue.policy().ageing_ms {
                0 => "any that come: the queue has no ageing".to_owned(),
                ms => format!("rises by one each {}", span(ms.into())),
            };
            let higher = messages(ahead.of_other_lanes);
            causes.push(cause("Priority", format!("{subject} is behind {higher} of a higher priority, and {ageing}")));
        }
        if ahead.of_other_tenants > 0 {
            let tenant = match self.store.tenant_of(id) {
                "" => "the messages without a tenant".to_owned(),
                tenant => format!("tenant '{tenant}'"),
            };
            let others = messages(ahead.of_other_tenants);
            causes.push(cause(
                "Turn",
                format!("{subject} needs a turn of {tenant}, after about {others} of other tenants"),
            ));
        }
        if ahead.in_line > 0 && self.store.position_of(id).is_moved_back() {
            let earlier = messages(ahead.in_line);
            causes.push(cause("GaveWay", format!("{subject} has returned from a consumer, and is behind {earlier}")));
        }
        causes
    }

    pub(super) fn remarks(self, about: &About) -> Vec<FurtherCause> {
        match about {
            About::Queue => self.queue_remarks(),
            About::Message(id) if self.store.is_given_up(*id) && self.store.slot_of(*id) == self.slot => {
                vec![cause("Steps", format!("{GIVEN_UP}, so it runs again only if a retry names its id"))]
            }
            About::Message(id) if self.queue.dead.contains(id) => self.dead_remarks(*id),
            // While it is hidden from its decliners, the decline holds it up, and is among the causes.
            About::Message(id) if self.queue.declined.contains(id) && !self.store.hidden.contains(id) => {
                vec![cause("Declined", format!("its last worker has declined it ({})", self.last_reason(*id)))]
            }
            About::Message(_) | About::Consumer(_) => Vec::new(),
        }
    }

    fn dead_remarks(self, id: Index) -> Vec<FurtherCause> {
        let Self { store, jobs, .. } = self;
        let mut remarks = Vec::new();
        if jobs.joins.lacks_member(store, id) {
            let why = "a member has left undone, so redrive leaves the join dead: run starts it without that result";
            remarks.push(cause("Join", why));
        }
        if !jobs.stays_when_dead(store, id) {
            remarks.extend(self.dead_letters_remark());
        } else if store.has_dead_letter_queue(self.slot) {
            let why = if store.link_of(id).is_copied {
                "the dead-letter queue has got a copy of this join, which needs its members"
            } else if jobs.joins.involves(store, id) {
                "it belongs to a join"
            } else {
                "it has gone round in dead-letter queues or is too large for the next one"
            };
            remarks.push(cause("Moving", format!("{why}, and stays here")));
        }
        remarks
    }

    fn queue_remarks(self) -> Vec<FurtherCause> {
        let queue = self.queue;
        let mut remarks = self.step_causes();
        // Without any join in the group, there is no need to scan the delayed messages.
        let mut joins = 0;
        if self.jobs.joins.len() > 0 {
            joins = queue.delayed.iter().filter(|id| self.jobs.joins.is_waiting(**id)).count() as u64;
        }
        if joins > 0 {
            remarks.push(cause("Join", counted(joins, "delayed message is a join", "delayed messages are joins")));
        }
        let other_blocked = overflow::spared(self.store, self.slot).messages.saturating_sub(joins);
        if other_blocked > 0 {
            let wait = counted(other_blocked, "delayed job waits", "delayed jobs wait");
            remarks.push(cause(
                "InFlightMax",
                format!("{wait} for an earlier one with the same unique key to stop, or for a turn in a map"),
            ));
        }
        remarks.extend(self.dead_letters_remark());
        let staying = self.jobs.moves.count_staying(self.slot) as u64;
        if staying > 0 && self.store.has_dead_letter_queue(self.slot) {
            let stay = counted(staying, "dead message stays", "dead messages stay");
            remarks.push(cause("Moving", format!("{stay} here: explain one of them to see why")));
        }
        remarks.extend(self.task_remark());
        remarks.extend(self.transit_remarks());
        if !queue.dead.is_empty() {
            let dead = counted(queue.dead.len() as u64, "message is", "messages are");
            remarks.push(cause("DeadMessages", format!("{dead} dead: peek shows why, redrive retries")));
        }
        remarks
    }

    fn dead_letters_remark(self) -> Option<FurtherCause> {
        let profile = self.store.profiles.get(&self.queue.name)?;
        if profile.dead_to.is_empty() || self.jobs.moves.count_dead_letters(self.store, self.slot) == 0 {
            return None;
        }
        Some(moving(format!("dead messages move to '{}'", profile.dead_to), &profile.trouble))
    }

    /// The newest move task, if it runs, or has failed and left messages behind.
    fn task_remark(self) -> Option<FurtherCause> {
        let newest = self.store.profiles.get(&self.queue.name)?.moves.first()?;
        let MoveTask { task, moved, state, trouble: last_error, .. } = newest;
        let taken = format!("move {task} has taken {moved} of {}", messages(newest.messages));
        let has_left_some = self.queue.ready.first().is_some_and(|id| id < *task);
        match state {
            MoveState::Running | MoveState::Cancelling => Some(moving(taken, last_error)),
            MoveState::Failed if has_left_some => {
                Some(cause("Moving", format!("{taken}, and has failed: {last_error}")))
            }
            MoveState::Failed | MoveState::Completed | MoveState::Cancelled => None,
        }
    }
}
