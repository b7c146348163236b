//! The commands for the history of jobs. None of them changes the state of a job.

use std::sync::Arc;

use trine_primitives::ids::{At, Index};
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
            for (queue, _) in before.chosen.iter().filter(|(_, chosen)| chosen.is_unset()) {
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

/// Takes several entries if the group has many deduplication ids or traces. The last one orders the erasure.
impl Handle for EraseHistory {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<HistoryErased, Error> {
        self.check()?;
        let store = &engine.store;
        if !self.is_prefix {
            store.check_is_no_topic(&self.queue, "erasing the history")?;
        }
        let (first, last) = self.id.map_or((0, from.began), |id| (id, id.min(from.began)));
        let erasure = Erasure { index: at.index, queue: self.queue.clone(), first, last, is_prefix: self.is_prefix };
        if let Some(id) = self.id {
            check_has_left(store, &erasure, id)?;
        }
        if store.rules.erases_thoroughly
            && let Some(through) = engine.erase_keys(&erasure, from.through)
        {
            engine.unfinished = Some(Progress { through, ..from });
        } else {
            engine.erase(erasure);
        }
        Ok(HistoryErased::default())
    }
}

/// The arguments of a job in its queue would still be there, and would be recorded again if it moved.
fn check_has_left(store: &Store, erasure: &Erasure, id: Index) -> Result<(), Error> {
    let is_named =
        |queue: &str| if store.rules.erases_thoroughly { erasure.covers(queue) } else { queue == erasure.queue };
    if store.is_live(id) && is_named(&store.queue_of(id).name) {
        let why =
            format!("job {id} is still in queue '{}': cancel it or let it finish, and then erase it", erasure.queue);
        return Err(Error::new(ErrorCode::InvalidArgument, why));
    }
    if !store.rules.erases_thoroughly {
        store.find_unpartitioned(&erasure.queue)?;
    }
    Ok(())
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
