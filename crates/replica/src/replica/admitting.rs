//! Passes clients' requests through `admission` on their way to the part that answers them.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Now;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::Request;
use trine_protocol::new_work::NewWork;

use crate::admission::{self, AdmissionStats, Waiting};
use crate::asker::Asker;
use crate::replica::{Replica, TOGETHER_BYTES_MAX};
use crate::step::Step;

impl Replica {
    /// Executes a request that has just arrived, or lets it wait for its turn.
    pub(super) fn arrive(&mut self, step: &mut Step, asker: Asker, request: Request) {
        let kind = kind_of(&request);
        match kind {
            Some(kind) if self.admission.is_busy(kind, step.now.mono_us) && !self.refuses(&request) => {
                return self.admission.hold(kind, asker, request, step.now.mono_us);
            }
            None if self.admission.has_waiting() => {
                for earlier in self.admission.take_before(asker.connection, &request) {
                    mark(Rare::NewWorkPromoted);
                    self.execute_waiting(step, earlier);
                }
            }
            Some(_) | None => {}
        }
        self.execute(step, kind, asker, request);
    }

    /// Frees the windows of the requests that were answered, and admits waiting ones in their place.
    #[inline]
    pub(super) fn admit_waiting(&mut self, step: &mut Step) {
        for ticket in self.requests.take_finished() {
            self.admission.finish(ticket, step.now.mono_us);
        }
        if self.admission.has_waiting() && !self.clock_is_moving() {
            self.fill_windows(step);
        }
    }

    fn fill_windows(&mut self, step: &mut Step) {
        self.admission.refuse_late(&self.group, step);
        // What is left for the sake of a small write follows in the next round of `settle`.
        let full_log_bytes = self.group.raft.log_bytes() + TOGETHER_BYTES_MAX;
        for kind in NewWork::ALL.into_iter().rev() {
            while self.group.raft.log_bytes() < full_log_bytes && self.group.fatal.is_none() {
                let is_refused = self.admission.next(kind).is_some_and(|next| self.refuses(next));
                let Some(next) = self.admission.take_next(kind, is_refused, step.now.mono_us) else { break };
                self.execute_waiting(step, next);
            }
        }
    }

    /// Whether the client is better off at another node. It should then hear so at once.
    fn refuses(&self, request: &Request) -> bool {
        self.group.draining_since_us.is_some() || self.check_health(request).is_err()
    }

    fn execute_waiting(&mut self, step: &mut Step, waiting: Waiting) {
        let Waiting { asker, request, .. } = waiting;
        self.execute(step, kind_of(&request), asker, request);
        self.pass_on(step);
        self.settle_bus(step);
    }

    #[inline]
    fn execute(&mut self, step: &mut Step, kind: Option<NewWork>, asker: Asker, request: Request) {
        let ticket = kind.map(|kind| admission::ticket(kind, &request, step.now.mono_us));
        let (client, next_id) = (asker.client, self.requests.next_id());
        if let Err(error) = self.request(step, Asker { ticket, ..asker }, request) {
            step.reply(client, Err(error));
        }
        // A request that was answered on the spot has no entry in the table, and needs no window.
        if let Some(ticket) = ticket
            && self.requests.next_id() != next_id
        {
            self.admission.begin(ticket);
        }
    }

    /// The figures of each kind of new work on this node, in the order of [`NewWork::ALL`].
    pub fn admission_stats(&self, now: Now) -> [AdmissionStats; 3] {
        NewWork::ALL.map(|kind| self.admission.stats(kind, now.mono_us))
    }
}

#[inline]
fn kind_of(request: &Request) -> Option<NewWork> {
    if bugs::has(Bug::RenewalsWaitTheirTurn) && matches!(request, Request::Renew(_)) {
        return Some(NewWork::Send);
    }
    NewWork::of(request)
}
