//! Takes the requests of clients to the cache, and converts them to operations of the agent.

use trine_cache::{CacheOperation, Mutation, MutationKind, Steps};
use trine_primitives::ledger::Payer;
use trine_primitives::level;
use trine_primitives::sequence::Sequences;
use trine_protocol::cache::{Add, AddExpiring, Delete, OnlyIf, Put, PutEphemeral, SetTtl};
use trine_protocol::queue::{CacheWrite, Transact};
use trine_protocol::{Error, Request, Response, requests};

use crate::answer::{CacheReply, not_for_a_group};
use crate::cache_node::CacheNode;
use crate::group::Group;
use crate::step::Step;

/// Who asks the cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    /// The id under which `Requests` will wait for the result.
    pub(crate) id: u64,
    pub(crate) payer: &'a Payer,
    /// This node's disk is slow, so a write must not wait for its journal.
    pub(crate) must_write_through: bool,
}

/// What has become of a request to the cache.
#[derive(Debug)]
pub(crate) enum Asked {
    Answered(Response),
    /// The result will be handed to `Requests`, which has to convert it in this way.
    Pending(CacheReply),
}

impl CacheNode {
    /// Takes a request, which gets the id `caller.id` if it cannot be answered at once.
    pub(crate) fn ask(
        &mut self,
        group: &Group,
        step: &mut Step,
        sequences: &mut Sequences,
        caller: Caller<'_>,
        request: Request,
    ) -> Result<Asked, Error> {
        let id = caller.id;
        Ok(match &request {
            Request::KeepCopies(keep) => Asked::Answered(self.keep_copies(step, keep)),
            Request::ReportCopies(report) => Asked::Answered(self.report_copies(step, sequences, report)),
            Request::DropCopies(drop) => Asked::Answered(self.drop_copies(step, drop)),
            Request::WatchKey(watch) => {
                if !self.has_lease(step.now) {
                    return Err(self.agent.no_lease());
                }
                let until_us = step.now.mono_us + u64::from(watch.wait_ms) * 1_000;
                self.watches.add(id, &watch.key, watch.seen, until_us);
                Asked::Pending(CacheReply::Watch)
            }
            Request::WriteBackAll(_) => {
                self.with_agent(step, sequences, |agent, turn| agent.write_back_all(turn, id));
                Asked::Pending(CacheReply::Plain)
            }
            _ => {
                let payer = caller.payer.clone();
                let (key, mut operation) = operation_of(&request, payer).ok_or_else(not_for_a_group)?;
                if let CacheOperation::Write(mutation) = &mut operation {
                    mutation.through |= caller.must_write_through || !may_write_back(group, &request, &key);
                    mutation.keeps_line = asks_for_line(&request) && group.level() >= level::KEPT_LINES;
                }
                self.begin_operation(step, id, key, operation);
                Asked::Pending(CacheReply::to(request))
            }
        })
    }
}

/// Whether a write may make this node the owner of its key. It still writes through if it demands that.
fn may_write_back(group: &Group, request: &Request, key: &str) -> bool {
    let is_asked_for = matches!(request, Request::WriteKey(write) if write.write_back);
    is_asked_for || group.setup.timing.cache.has_write_back_prefix(key)
}

fn asks_for_line(request: &Request) -> bool {
    matches!(request, Request::WriteKey(write) if write.keeps_line)
}

/// The key and the operation of a client's request to the cache.
#[deny(clippy::wildcard_enum_match_arm)]
fn operation_of(request: &Request, payer: Payer) -> Option<(String, CacheOperation)> {
    let (key, operation) = match request {
        Request::Get(get) => (&get.key, CacheOperation::Get),
        Request::GetCopy(get) => (&get.key, CacheOperation::Get),
        Request::GetOrFill(get) => (&get.key, CacheOperation::GetOrFill(get.lease_ms)),
        Request::Put(put) => return Some(write(CacheWrite::Put(put.clone()), None, payer)),
        Request::Delete(delete) => return Some(write(CacheWrite::Delete(delete.clone()), None, payer)),
        Request::Add(add) => return Some(write(CacheWrite::Add(add.clone()), None, payer)),
        Request::WriteKey(request) => {
            let if_delivery = request.if_delivery.clone();
            let steps = if_delivery.is_some().then(|| Steps(Box::new(Transact { if_delivery, ..Transact::default() })));
            let (key, mut operation) = write((*request.write).clone(), steps, payer);
            if let CacheOperation::Write(mutation) = &mut operation {
                if request.keep_ttl {
                    mutation.keep_ttl();
                }
                if request.if_exists {
                    mutation.only_if = OnlyIf::Present;
                }
            }
            return Some((key, operation));
        }
        Request::AddExpiring(AddExpiring { key, by, ttl_ms, if_token }) => {
            let add = Mutation::of(MutationKind::AddExpiring { by: *by, ttl_ms: *ttl_ms });
            (key, CacheOperation::Write(Mutation { if_token: if_token.clone(), payer, ..add }))
        }
        Request::GetTtl(get) => (&get.key, CacheOperation::GetTtl),
        Request::SetTtl(SetTtl { key, ttl_ms, if_version, if_token }) => {
            let set = Mutation::set_ttl(*ttl_ms, *if_version);
            (key, CacheOperation::Write(Mutation { if_token: if_token.clone(), payer, ..set }))
        }
        Request::PutEphemeral(put) => {
            let PutEphemeral { value, ends_with, only_if, content_type, .. } = put.clone();
            let write = Mutation::of(MutationKind::PutEphemeral { value, content_type });
            (&put.key, CacheOperation::Write(Mutation { only_if, if_token: Some(ends_with), payer, ..write }))
        }
        Request::Transact(transact) => {
            let mut steps = Box::new(transact.clone());
            let cache_write = steps.write.take()?;
            return Some(write(*cache_write, Some(Steps(steps)), payer));
        }
        Request::WriteBack(write_back) => (&write_back.key, CacheOperation::WriteBack),
        // These need no operation, and the node splits the others by group.
        Request::KeepCopies(_)
        | Request::DropCopies(_)
        | Request::ReportCopies(_)
        | Request::WatchKey(_)
        | Request::Explain(_)
        | Request::WriteBackAll(_) => {
            return None;
        }
        Request::MultiGet(_) | Request::MultiPut(_) | Request::DeletePrefix(_) => return None,
        requests!(Queue, Lock, Log, Read, Leader, Node, Connection) => return None,
    };
    Some((key.clone(), operation))
}

fn write(write: CacheWrite, steps: Option<Steps>, payer: Payer) -> (String, CacheOperation) {
    let (key, mutation) = match write {
        CacheWrite::Put(Put { key, value, only_if, ttl_ms, through, content_type, fill, if_token }) => {
            let kind = MutationKind::Put { value, content_type, ttl_ms };
            (key, Mutation { only_if, through, fill, if_token, steps, payer, ..Mutation::of(kind) })
        }
        CacheWrite::Delete(Delete { key, only_if, through, if_token }) => {
            (key, Mutation { only_if, through, if_token, steps, payer, ..Mutation::delete() })
        }
        CacheWrite::Add(Add { key, by, through, if_token }) => {
            (key, Mutation { through, if_token, steps, payer, ..Mutation::of(MutationKind::Add(by)) })
        }
    };
    (key, CacheOperation::Write(mutation))
}
