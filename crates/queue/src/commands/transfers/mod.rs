//! What a group does for [`transfers`](crate::transfers). Every step may come late or twice, also from a former leader.
//!
//! | module | job |
//! | --- | --- |
//! | `source` | the steps at the queue or topic that jobs leave |
//! | `target` | the steps at the queue that gets them |
//! | `calls` | the steps and questions at the queue of called jobs |
//! | `queries` | the questions to both |

pub(crate) mod calls;
pub(crate) mod queries;
mod source;
mod target;

use trine_primitives::ids::At;
use trine_primitives::record::{self, encode};
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::queue::{ApplyTransfer, EnqueueBatch, TransferApplied};

use super::Handle;
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::request::transfer::Step;
use crate::store::losses::LossKind;

impl Handle for ApplyTransfer {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<TransferApplied, Error> {
        self.check()?;
        let step = record::decode(&[], &self.step).map_err(|_| invalid("this is no step of a transfer"))?;
        let no_messages = EnqueueBatch::default();
        let messages =
            target::Page { batch: self.batch.as_deref().unwrap_or(&no_messages), is_admitted: self.is_admitted };
        let mut result = encode(&());
        match step {
            Step::Depart { batch, version } => result = encode(&source::depart(engine, at, batch, version)),
            Step::Arrive { from, id, of, jobs, standings } => {
                result = encode(&target::arrive(engine, at, (from, id), &of, jobs, &standings, messages))
            }
            Step::Stage { from, id, pieces } => target::stage(engine, from, id, pieces),
            Step::Settle { id, verdict, other_group } => source::settle(engine, id, &verdict, other_group),
            Step::Report { of, error } => source::report(engine, &of, &error),
            Step::EndTask { of, version, error } => source::end_task(engine, &of, version, error),
            Step::Copy { from, subscription, numbers, to_listener } => {
                result = encode(&target::copy(
                    engine,
                    at,
                    (from, subscription),
                    &numbers,
                    messages,
                    target::Copies::OfTopic { to_listener },
                ))
            }
            Step::EndListener { subscription } => source::end_listener(engine, subscription),
            Step::MatchAdopted { subscription, wanted, unwanted } => {
                source::match_adopted(engine, subscription, &wanted, &unwanted);
            }
            Step::Confirm { subscription, through, error } => source::confirm(engine, subscription, through, &error),
            Step::Close { from, subscription, temporary_queue } => {
                let was_open = engine.jobs.streams.close(at, from, subscription);
                if let Some(queue) = temporary_queue.filter(|queue| was_open && engine.store.find_topic(queue).is_err())
                {
                    engine.begin_deletion(&queue);
                }
            }
            Step::UpdateCalls { queue, states } => {
                for (key, state) in states {
                    let effects =
                        engine.jobs.steps.take_poll(&engine.store, at.generation, &(queue.clone(), key), &state);
                    engine.perform(effects);
                }
            }
            Step::GiveUpCalls { queue, calls } => {
                let states = calls.into_iter().map(|call| calls::give_up(engine, &(queue.clone(), call.key), call.id));
                result = encode(&Vec::from_iter(states));
            }
            Step::ReleaseResults { queue, keys } => {
                keys.into_iter().for_each(|key| calls::release(engine, &(queue.clone(), key)));
            }
            Step::CancelCalls { queue, calls } => {
                let states = calls.into_iter().map(|(key, id)| calls::cancel(engine, at, (queue.clone(), key), id));
                result = encode(&Vec::from_iter(states));
            }
            Step::EndCancels { queue, keys } => {
                keys.into_iter().for_each(|key| engine.jobs.steps.end_cancel(&(queue.clone(), key)));
            }
            Step::PublishEndings { from, stream, numbers } => {
                result = encode(&target::copy(engine, at, (from, stream), &numbers, messages, target::Copies::Endings))
            }
            Step::ConfirmEndings { outbox, through } => {
                engine.has_transferred = true;
                engine.jobs.endings.confirm(&outbox, through, engine.store.capacity.budget.scans_max);
            }
            Step::ReportEndings { queue, error } => engine.store.record_blockage(&queue, "ends of jobs wait", &error),
            Step::DropEndings { outbox } => {
                for (queue, count) in engine.jobs.endings.drop_unwanted(&engine.store, &outbox) {
                    let reason = format!("the ends of jobs were dropped, because '{}' has not taken them", outbox.to);
                    engine.store.record_loss(&queue, LossKind::Unrouted, count, &reason);
                }
            }
            Step::RetireCalls { queue, calls } => {
                for call in calls {
                    engine.jobs.steps.results.retire(&engine.store, (queue.clone(), call.key), call.id);
                }
            }
            Step::Forget { subscription } => engine.jobs.topics.forget(&engine.store, subscription),
            Step::RenewTraces { rows, gone } => source::renew_traces(engine, &rows, gone),
            Step::SetExcess { identity, group, version, excess, further_groups } => {
                for further in further_groups {
                    source::watch_quota(engine, &identity, further, at.token());
                }
                engine.store.set_excess(&(identity, group), version, excess);
            }
        }
        Ok(TransferApplied { result: result.into() })
    }
}
