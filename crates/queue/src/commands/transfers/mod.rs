//! What a group does for [`transfers`](crate::transfers). Every step may come late or twice, also from a former leader.
//!
//! | module | job |
//! | --- | --- |
//! | `source` | the steps at the queue or topic that jobs leave |
//! | `target` | the steps at the queue that gets them |
//! | `calls` | the steps and questions at the queue of called jobs |
//! | `queries` | the questions to both |

pub(super) mod calls;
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
            Step::Settle { id, verdict, other_group } => source::settle(engine, id, &verdict, other_group),
            Step::Report { of, error } => source::report(engine, &of, &error),
            Step::EndTask { of, version, error } => source::end_task(engine, &of, version, error),
            Step::Copy { from, subscription, numbers, to_listener } => {
                result = encode(&target::copy(engine, at, (from, subscription), &numbers, messages, to_listener))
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
                keys.into_iter().for_each(|key| engine.jobs.steps.results.release(&(queue.clone(), key)));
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
