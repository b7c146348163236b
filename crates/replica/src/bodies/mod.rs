//! Reads what the state keeps only on disk: the bodies of messages, the values of jobs, and the cache's large values. An
//! answer or a message that needs one waits here until it is read, and repaired if need be.
//!
//! | module | job |
//! | --- | --- |
//! | `values` | reads large values, and slabs of cells |
//! | `repairs` | follows each damaged body until it is replaced |
//! | `copies` | asks the other replicas for copies, and answers them |
//! | `readers` | lets answers and snapshots wait for a copy |
//! | `scrub` | reads all bodies slowly, to find damage while the other copies are intact |
//!
//! # Invariants
//! - An answer or a message that waits here has exactly one open fetch, which ends once.
//! - Damaged bytes are never served. A damaged body is in exactly one stage of its repair.

mod copies;
mod readers;
mod repairs;
mod scrub;
mod values;

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_protocol::{Error, ErrorCode};
use trine_task_formats::task_of;

use crate::answer::{ReplyTo, WithoutBodies, deliveries_of};
use crate::effect::Fetch;
use crate::group::Group;
use crate::handoff::ToBodies;
use crate::machine::body::{Content, Contents, body_key};
use crate::machine::command::Command;
use crate::message::{BodyCopy, GroupMessage};
use crate::step::Step;
use repairs::Repairs;
use trine_cache as cache;
use trine_primitives::ids::{Index, NodeId};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record;
use values::Reading;

#[derive(Debug, Default)]
pub(crate) struct Bodies {
    /// Reads from the state store that are not answered yet, by ticket.
    fetches: BTreeMap<u64, FetchFor>,
    /// Those of them that are for the cache.
    reading: Reading,
    /// The damaged bodies in the state store, and the search for more.
    repairs: Repairs,
}

/// The purpose of a read from the state store.
#[derive(Clone, Debug)]
enum FetchFor {
    /// The bodies for an answer. `found` has those that were still in the log, because compaction may remove them
    /// before the others arrive.
    Bodies { reply_to: ReplyTo, answer: WithoutBodies, found: Contents },
    /// The body of a unique job whose task is unknown.
    Task(Index),
    /// A large value of the cache.
    Value(cache::BlobRef),
    /// The oldest slabs of the cache's cells.
    Slabs,
    /// A body that is damaged on another node.
    Copy { to: NodeId, id: Index },
}

impl Bodies {
    pub(crate) fn handle(&mut self, group: &mut Group, step: &mut Step, work: ToBodies) {
        match work {
            ToBodies::Answer(reply_to, answer) => self.add_bodies(group, step, reply_to, answer, &Contents::new()),
            ToBodies::NameTask(id) => match group.content(id) {
                Some(content) => propose_task(group, step, id, &content),
                None => self.fetch(group, step, vec![body_key(id)], FetchFor::Task(id)),
            },
            ToBodies::SendForHome(out) => self.send_for_home(group, step, out),
            ToBodies::ForgetRedisCalls => self.reading.forget_stores(),
        }
    }

    pub(crate) fn tick(&mut self, group: &mut Group, step: &mut Step) {
        self.tick_scrub(group, step);
        self.continue_repairs(group, step);
    }

    /// Answers a dequeue or a peek. The bodies are in the log, or in the state store if their entries were compacted.
    fn add_bodies(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        reply_to: ReplyTo,
        answer: WithoutBodies,
        fetched: &Contents,
    ) {
        let body = |id: Index| fetched.get(&id).cloned().or_else(|| group.content(id));
        let ids: Vec<Index> = match &answer {
            WithoutBodies::Delivered(delivered) => delivered.messages.iter().map(|message| message.id).collect(),
            WithoutBodies::Peeked(peeked) => peeked.messages.iter().map(|message| message.id).collect(),
            WithoutBodies::Searched(scan) => scan.unread(),
            WithoutBodies::Transfer(_, ids) => ids.clone(),
            WithoutBodies::Values(unread) => unread.body_ids(),
        };
        // The state store is read once. A body that is still missing afterwards belongs to a removed message.
        let mut missing = Vec::new();
        if fetched.is_empty() {
            let last_compacted_id = group.last_compacted_id();
            let is_written_value =
                |id| id >= record::JOB_VALUE_FIRST && group.machine.queue().value_in_memory(id).is_none();
            let on_disk = ids.iter().copied().filter(|id| *id <= last_compacted_id || is_written_value(*id));
            missing.extend(on_disk.map(body_key));
        }
        if !missing.is_empty() {
            mark(Rare::BodyFetched);
            let found = ids.into_iter().filter_map(|id| Some((id, body(id)?))).collect();
            return self.fetch(group, step, missing, FetchFor::Bodies { reply_to, answer, found });
        }
        let mut result = answer.with_bodies(&body);
        if let Some(deliveries) = result.as_mut().ok().and_then(deliveries_of) {
            for delivery in deliveries {
                group.machine.queue.learn_task(delivery.id, || task_of(&delivery.body));
            }
        }
        step.answer(reply_to, result);
    }

    /// Reads records from the state store; [`Self::fetched`] continues.
    fn fetch(&mut self, group: &mut Group, step: &mut Step, keys: Vec<Vec<u8>>, purpose: FetchFor) {
        let ticket = group.new_ticket();
        self.fetches.insert(ticket, purpose);
        step.effects.fetch.push(Fetch { group: group.setup.group, ticket, keys });
    }

    /// Continues with the records that a [`Fetch`] asked for.
    pub(crate) fn fetched(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        ticket: u64,
        records: &[(Vec<u8>, Option<Bytes>)],
    ) {
        let content = |(key, stored): &(Vec<u8>, Option<Bytes>)| {
            let id = record::body_of(key)?;
            if id >= record::BLOB_FIRST {
                return None;
            }
            let stored = stored.as_ref()?;
            if id >= record::JOB_VALUE_FIRST {
                return Some((id, Content::of_value(stored)));
            }
            let body_bytes = group.machine.queue().body_bytes(id)?;
            let content = Content::from_stored(stored, body_bytes)?;
            Some((id, content))
        };
        let bodies: Contents = records.iter().filter_map(content).collect();
        match self.fetches.remove(&ticket) {
            Some(FetchFor::Bodies { reply_to, answer, found }) => {
                let bodies: Contents = found.into_iter().chain(bodies).collect();
                if bodies.is_empty() && matches!(answer, WithoutBodies::Searched(_) | WithoutBodies::Values(_)) {
                    return step.answer(reply_to, answer.with_bodies(&|_| None));
                }
                if bodies.is_empty() {
                    // A dequeue was executed, but a peek can simply be repeated.
                    let code = if matches!(answer, WithoutBodies::Delivered(_)) {
                        ErrorCode::OutcomeUnknown
                    } else {
                        ErrorCode::Overloaded
                    };
                    let why = "the messages' bodies are gone: they were acknowledged while they were looked up";
                    return step.answer(reply_to, Err(Error::new(code, why)));
                }
                self.add_bodies(group, step, reply_to, answer, &bodies);
            }
            Some(FetchFor::Task(id)) => {
                if let Some(content) = bodies.get(&id) {
                    propose_task(group, step, id, content);
                }
            }
            Some(FetchFor::Value(blob)) => {
                let value = records.first().and_then(|(_, value)| value.as_ref());
                self.value_read(group, step, blob, value);
            }
            Some(FetchFor::Slabs) => self.slabs_read(group, step, records),
            Some(FetchFor::Copy { to, id }) => {
                if let Some((_, stored @ Some(_))) = records.first() {
                    step.send(to, GroupMessage::BodyCopy(BodyCopy { id, stored: stored.clone() }));
                }
            }
            None => {}
        }
    }

    /// Notes that a checkpoint is durable, and with it the repaired bodies in it.
    pub(crate) fn checkpointed(&mut self, group: &mut Group, step: &mut Step) {
        self.repairs.checkpointed();
        self.clean_slabs(group, step);
    }

    /// Drops all reads and repairs, because a snapshot replaces the bodies.
    pub(crate) fn state_replaced(&mut self) {
        self.fetches.clear();
        self.repairs.state_replaced();
        self.reading = Reading::default();
    }

    pub(crate) fn repairs(&self) -> &Repairs {
        &self.repairs
    }

    pub(crate) fn check_invariants(&self) {
        self.reading.check_invariants(&self.fetches);
        self.repairs.check_invariants();
        for read in &self.repairs.stalled {
            assert!(self.fetches.contains_key(&read.ticket), "fetch {} has ended, and still waits", read.ticket);
        }
    }
}

/// If the entry cannot be proposed, the next send that needs the task has it read again.
fn propose_task(group: &mut Group, step: &Step, id: Index, content: &Content) {
    let call = task_of(&content.body).filter(|task| task.has_arguments);
    let command = Command::NameTask(id, call.unwrap_or_default().name);
    let _ = group.raft.propose(step.now, record::encode(&command).into());
}
