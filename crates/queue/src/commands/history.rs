//! The commands for the history of jobs. None of them changes the state of a job.

use std::sync::Arc;

use trine_primitives::ids::At;
use trine_protocol::queue::{
    AttemptsReported, EraseHistory, HistoryErased, Receipt, ReportAttempts, RetentionSet, SetRetention,
};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use crate::history::Erasure;
use crate::history::retention::Chosen;
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::Store;
use crate::store::history_rules::RETENTIONS_MAX;

impl Handle for SetRetention {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<RetentionSet, Error> {
        self.check()?;
        let store = &mut engine.store;
        store.check_is_no_topic(&self.queue, "a retention")?;
        // The log does not say whether the cluster is new, so this assumes that it has kept no values unasked.
        let before = store.retentions(false);
        let old = before.chosen.get(&self.queue);
        let kept = old.filter(|_| !self.reset).cloned().unwrap_or_default();
        let turns_on = |new: Option<bool>, was_on: bool| new == Some(true) && !was_on;
        let was = before.of(&self.queue);
        let keeps_more = turns_on(self.messages, was.messages) || turns_on(self.values, was.values);
        let chosen = Chosen {
            keep_ms: self.keep_ms.or(kept.keep_ms),
            messages: self.messages.or(kept.messages),
            values: self.values.or(kept.values),
            complete_since_ms: if keeps_more {
                at.elapsed_ms
            } else {
                before.complete_since_ms(&self.queue, at.elapsed_ms)
            },
            expired_ms: at.elapsed_ms.saturating_sub(before.age_ms_max(&self.queue, at.elapsed_ms)),
            identity: store.ledger.identity(),
        };
        if !self.queue.is_empty() && old.is_none() && check_room(store).is_err() {
            // A row without settings only tells from when its queue is complete.
            let is_unset = |it: &Chosen| (it.keep_ms, it.messages, it.values) == (None, None, None);
            for (queue, _) in before.chosen.iter().filter(|(_, chosen)| is_unset(chosen)) {
                store.retentions.remove(queue);
            }
            check_room(store)?;
        }
        store.retentions.insert(self.queue.clone(), chosen);
        engine.record_retentions();
        Ok(RetentionSet::default())
    }
}

fn check_room(store: &Store) -> Result<(), Error> {
    let identity = store.ledger.identity();
    let own = store.retentions.iter().filter(|(_, chosen)| chosen.identity == identity).count();
    let share = RETENTIONS_MAX / 4;
    if store.retentions.len() < RETENTIONS_MAX && (identity.is_nobody() || own < share) {
        return Ok(());
    }
    let why = format!(
        "at most {RETENTIONS_MAX} queues have a retention of their own, and {share} of one identity: reset one, or change the default"
    );
    Err(Error::new(ErrorCode::TooLarge, why))
}

impl Handle for EraseHistory {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<HistoryErased, Error> {
        self.check()?;
        engine.store.check_is_no_topic(&self.queue, "erasing the history")?;
        let newest = engine.store.first_id(at);
        let (first, last) = match self.id {
            // Its arguments would still be there, and would be recorded again if it moved.
            Some(id) if engine.store.is_live(id) && *engine.store.queue_of(id).name == *self.queue => {
                let why = format!(
                    "job {id} is still in queue '{}': cancel it or let it finish, and then erase it",
                    self.queue
                );
                return Err(Error::new(ErrorCode::InvalidArgument, why));
            }
            Some(id) => engine.store.find_unpartitioned(&self.queue).map(|_| (id, id.min(newest)))?,
            None => (0, newest),
        };
        let erasure = Erasure { index: at.index, queue: self.queue.clone(), first, last };
        engine.jobs.steps.erase_streams(&self.queue, first, last);
        engine.record_erasure(&erasure);
        engine.store.remember_erasure(erasure);
        Ok(HistoryErased::default())
    }
}

impl Handle for ReportAttempts {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<AttemptsReported, Error> {
        self.check()?;
        let queue = Arc::from(self.queue.as_str());
        for report in &self.reports {
            engine.monitor.histories.count_report(&queue, report, at.elapsed_ms);
            engine.record_report(&queue, report);
            if !report.traceback.is_empty() && is_last_delivery(&engine.store, &queue, report.receipt) {
                engine.jobs.steps.save_traceback(&engine.store, report.receipt, &report.traceback);
            }
        }
        Ok(AttemptsReported::default())
    }
}

/// Whether a job of this queue can keep the traceback of this delivery. The report may come after the nack.
fn is_last_delivery(store: &Store, queue: &str, Receipt { id, token }: Receipt) -> bool {
    store.rules.keeps_job_data
        && store.is_live(id)
        && *store.queue_of(id).name == *queue
        && store.delivery_of(id).is_some_and(|delivery| delivery.token == token)
}
