//! The commands for schedules, and the entry that sends a schedule's message. `jobs::schedules` keeps the schedules.

use trine_primitives::ids::At;
use trine_protocol::Error;
use trine_protocol::queue::{
    ChangeSchedule, PutSchedule, PutScheduleWithin, ScheduleChanged, SchedulePut, SchedulePutWithin, ScheduleWindow,
    Submitted,
};

use super::Handle;
use super::submit::submit;
use crate::jobs::schedules::Firing;
use crate::lifecycle::Engine;
use crate::request::{NewJob, Progress, Via};
use crate::store::losses::LossKind;
use crate::time::Clock;

impl Handle for PutSchedule {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<SchedulePut, Error> {
        self.check()?;
        engine.jobs.schedules.put(&engine.store, at, self, ScheduleWindow::default())
    }
}

impl Handle for PutScheduleWithin {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<SchedulePutWithin, Error> {
        self.check()?;
        Ok(SchedulePutWithin { put: engine.jobs.schedules.put(&engine.store, at, &self.put, self.window)? })
    }
}

impl Handle for ChangeSchedule {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<ScheduleChanged, Error> {
        self.check()?;
        let key = (self.schedule.clone(), self.queue.clone());
        Ok(ScheduleChanged { was_paused: engine.jobs.schedules.change(&engine.store, at, &key, self.change)? })
    }
}

/// Applies the leader's decision about a schedule. If the queue refuses the message, the fire time stays due.
pub(crate) fn fire(engine: &mut Engine, at: At, firing: &Firing) {
    let Some(payer) = engine.jobs.schedules.payer_of(firing) else { return };
    engine.store.ledger.set_payer(Some(payer));
    engine.jobs.rate_limiter.remember_quota(&engine.store);
    let result = send(engine, at, firing);
    engine.store.ledger.set_payer(None);

    let (schedule, queue) = &firing.key;
    let counts = &mut engine.store.counts;
    match result {
        Ok(sent) => {
            match sent {
                Some(job) if job.duplicate => counts.schedule_skipped += 1,
                Some(_) => counts.schedule_sent += 1,
                None => {}
            }
            counts.schedule_missed += firing.missed;
            if firing.missed > 0 {
                let reason = format!("'{schedule}' could not send in time");
                engine.store.record_loss(queue, LossKind::ScheduleMissed, firing.missed, &reason);
            }
            engine.jobs.schedules.record_firing(at, firing, sent);
        }
        Err(error) => {
            counts.schedule_refused += 1;
            engine.store.record_loss(queue, LossKind::ScheduleRefused, 1, &format!("'{schedule}': {error}"));
            let wall_ms = engine.store.time.read(Clock::Wall, at.into());
            engine.jobs.schedules.record_error(at.index, &firing.key, error, wall_ms);
        }
    }
}

/// Sends the job of a firing, if it has one. The error is the text that the schedule shows.
fn send(engine: &mut Engine, at: At, firing: &Firing) -> Result<Option<Submitted>, String> {
    if !firing.error.is_empty() {
        return Err(firing.error.clone());
    }
    let Some(job) = &firing.job else { return Ok(None) };
    let sent = NewJob::decode(job, &engine.store.rules).and_then(|job| {
        submit(engine, at, engine.store.first_id(at), &NewJob { message: job.message.via(Via::Schedule), ..job })
    });
    sent.map(Some).map_err(|error| error.message)
}
