//! Takes the work that other parts hand to [`Requests`], and the work that is due at a tick.

use crate::group::Group;
use crate::handoff::{RequestTask, ToRequests};
use crate::requests::Requests;
use crate::step::Step;

impl Requests {
    /// Times out the requests whose deadline has passed, sends those that are due, and keeps the sessions alive.
    pub(crate) fn tick(&mut self, group: &Group, step: &mut Step) {
        let now_us = step.now.mono_us;
        if group.leader().is_none() {
            self.leaderless_us = Some(now_us);
        }
        self.polls.sweep(now_us, self.leaderless_us());
        self.abandon_interrupted(group, step);
        step.hand_off(RequestTask::TimeOutOverdue);
        step.hand_off(RequestTask::RestartStream);
        step.hand_off(RequestTask::DispatchDue);
        step.hand_off(RequestTask::OpenWaitSession);
        step.hand_off(RequestTask::KeepSession);
        step.hand_off(RequestTask::CancelAbandoned);
    }

    pub(crate) fn handle(&mut self, group: &Group, step: &mut Step, work: ToRequests) {
        match work {
            ToRequests::LeaderAnswered { id, result } => self.answered(group, step, id, result),
            ToRequests::Finish { id, result } => self.reply(group, step, id, result),
            ToRequests::OutOfOrder { stream } => self.out_of_order(group, step, stream),
            ToRequests::Probe { id } => self.probed(group, step, id),
            ToRequests::SendOwn(request) => self.send_own_request(group, step, request),
            ToRequests::LeaderChosen(node, term) => self.chosen_leader = Some((node, term)),
            ToRequests::InterruptAll { why } => self.interrupt_requests(step, &why),
            ToRequests::InterruptCache => self.interrupt_cache_requests(group, step),
            ToRequests::Task(task) => self.run_task(group, step, task),
        }
    }

    fn run_task(&mut self, group: &Group, step: &mut Step, task: RequestTask) {
        let now_us = step.now.mono_us;
        match task {
            RequestTask::Dispatch { id } => self.dispatch(group, step, id),
            RequestTask::Interrupt { id, why } => self.interrupt(group, step, id, &why),
            RequestTask::InterruptWait { id } => self.interrupt_wait(group, step, id),
            RequestTask::Abandon { id, result } => self.abandon(group, step, id, result),
            RequestTask::CancelForClient { session, cancel } => {
                self.send_in_client_session(group, step, session, cancel.into())
            }
            RequestTask::TimeOutOverdue => {
                // One at a time, because the end of one request may answer the next one.
                if let Some(id) = self.table.overdue(now_us) {
                    self.time_out(group, step, id);
                    step.hand_off(RequestTask::TimeOutOverdue);
                }
            }
            RequestTask::RestartStream => {
                if self.stream.is_due(now_us) {
                    self.send_all(group, step);
                }
            }
            RequestTask::DispatchDue => self.dispatch_due(group, step),
            RequestTask::OpenWaitSession => self.open_wait_session(group, step),
            RequestTask::KeepSession => self.keep_sessions(group, step),
            RequestTask::CancelAbandoned => self.cancel_abandoned(step),
        }
    }
}
