//! The home's answers: to reads, to writes and to write-backs.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::{LineState, Source, Version};
use trine_protocol::error::Outcome;
use trine_protocol::queue::Transacted;
use trine_protocol::{Error, ErrorCode, Response};

use super::modified::LineGrant;
use super::serve::{got, ttl_got, written};
use super::slot::{CacheOperation, Callers, Clean, Leaving, State};
use super::{Agent, AgentTurn};
use crate::journal::JournalRecord;
use crate::memory::WriteDone;
use crate::message::{LeaseTag, ToNode, Versioned, WriteId};
use crate::mutation::{MutationKind, decimal};
use crate::steps::StepsDone;

/// With Redis, a client can ask for the write-back of so many of a node's latest writes. That is about as many as the
/// node has lines.
const WRITTEN_EPOCHS_MAX: usize = 65_536;

/// The fields of a [`ToNode::Filled`].
struct Fill {
    request: u64,
    key: String,
    tag: LeaseTag,
    state: LineState,
    value: Versioned,
    writer: Option<NodeId>,
    left_ms: Option<u64>,
}

/// The fields of a [`ToNode::Owned`].
struct Grant {
    write: WriteId,
    key: String,
    tag: LeaseTag,
    epoch: Index,
    owns: bool,
    sum: Option<i64>,
    steps: Option<StepsDone>,
}

/// The fields of a [`ToNode::WriteFailed`].
struct Refusal {
    request: u64,
    write: WriteId,
    error: Error,
    stored: bool,
}

/// The fields of a [`ToNode::WrittenBack`] that ends an ownership.
struct EndedOwnership {
    key: String,
    epoch: Index,
    /// The version that main memory has.
    version: Version,
    /// The state in which a copy may be kept, under `tag`.
    state: LineState,
    tag: LeaseTag,
}

impl Agent {
    /// Handles a message of a home. Any message may come at any time, twice, or never.
    pub fn handle(&mut self, turn: &mut AgentTurn<'_>, message: ToNode) {
        self.set_cause(turn, message.name());
        self.check_lapse(turn);
        // If the lease has expired, that was noted as a cause of its own.
        self.set_cause(turn, message.name());
        match message {
            ToNode::NotHome { .. } => {}
            ToNode::Registered { tag, round } => self.registered(turn, tag, round),
            ToNode::Renewed { tag, round } => self.renewed(turn, tag, round),
            ToNode::Lapsed { tag } => self.lapsed_at_home(turn, tag),
            ToNode::Filled { request, key, tag, state, value, writer, left_ms } => {
                self.filled(turn, Fill { request, key, tag, state, value, writer, left_ms });
            }
            ToNode::Owned { write, key, tag, epoch, owns, sum, steps } => {
                self.granted(turn, &Grant { write, key, tag, epoch, owns, sum, steps });
            }
            ToNode::Modified { write, key, tag, epoch } => {
                self.line_granted(turn, &key, LineGrant { write, tag, epoch });
            }
            ToNode::FillAnswered { request, key, answer } => self.fill_answered(turn, request, &key, answer),
            ToNode::ReadFailed { request, key, error } => self.read_failed(turn, request, &key, &error),
            ToNode::WriteFailed { request, write, key, error, stored } => {
                self.write_failed(turn, &key, Refusal { request, write, error, stored });
            }
            ToNode::WrittenBack { key, epoch, version, ended: true, state, tag } => {
                self.ownership_ended(turn, &EndedOwnership { key, epoch, version, state, tag });
            }
            ToNode::WrittenBack { key, epoch, version, .. } => self.stored(turn, &key, epoch, version),
            ToNode::Audited { request, tag, newest, checksum } => self.audited(turn, request, tag, newest, checksum),
            ToNode::Released { tag } => self.leave_the_bus(turn, tag),
            ToNode::SnoopRd { transaction, key, owner } => self.snoop_read(turn, transaction, &key, owner),
            ToNode::SnoopInv { transaction, key, owner } => self.snoop_invalidate(turn, transaction, &key, owner),
        }
    }

    fn filled(&mut self, turn: &mut AgentTurn<'_>, fill: Fill) {
        let key = fill.key.as_str();
        let Some(State::Reading(reading)) = self.lines.state(key) else { return };
        let is_other = !reading.is_answered_by(fill.request) && !bugs::has(Bug::FillForAnyRequest);
        if is_other || self.lease.tag() != Some(fill.tag) {
            return;
        }
        let reading = reading.clone();
        self.set(key, State::Invalid);
        self.lines.schedule(key, None);
        let poisoned = fill.request <= reading.poisoned_through && !bugs::has(Bug::FillInstalledAfterInvalidation);
        if poisoned {
            mark(Rare::FillPoisoned);
        }
        let left_ms = fill.left_ms.filter(|_| !bugs::has(Bug::LineOutlivesValue));
        let until_us = left_ms.map_or(u64::MAX, |ms| reading.asked_us.saturating_add(self.config.line_life_us(ms)));
        let expires_us = left_ms.map_or(u64::MAX, |ms| turn.now_us.saturating_add(ms.saturating_mul(1_000)));
        let is_over = turn.now_us >= until_us;
        let kept = if poisoned || is_over { LineState::I } else { fill.state };
        let usable = match kept {
            // The operations that came until the invalidation may have come after the expiry.
            LineState::I if is_over && reading.poisoned_through > 0 => reading.usable.min(1),
            LineState::I => reading.usable,
            // A copy that is kept will be invalidated before the key changes, so every operation that waits may use it.
            _ => usize::MAX,
        };
        for _ in 0..usable {
            let Some(slot) = self.lines.get_mut(key) else { break };
            if slot.waiting.front().is_none_or(|(_, operation)| !operation.reads()) {
                break;
            }
            let (caller, operation) = slot.waiting.pop_front().expect("checked above");
            if operation == CacheOperation::WriteBack {
                let answer = self.written_last(key, &fill.value, fill.writer, kept);
                self.reply(turn, caller, answer);
            } else if operation == CacheOperation::GetTtl {
                let answer = ttl_got(&fill.value, expires_us, turn.now_us);
                self.reply(turn, caller, Ok(answer));
            } else {
                self.answer_read(turn, key, caller, &operation, got(&fill.value, kept, Source::MainMemory));
            }
        }
        if kept != LineState::I {
            self.keep_copy(
                turn,
                key,
                Clean { state: kept, value: fill.value, writer: fill.writer, until_us, expires_us },
            );
        }
        self.serve_waiting(turn, key);
    }

    fn read_failed(&mut self, turn: &mut AgentTurn<'_>, request: u64, key: &str, error: &Error) {
        let Some(slot) = self.lines.get_mut(key) else { return };
        if !matches!(&slot.state, State::Reading(reading) if reading.is_answered_by(request)) {
            return;
        }
        let failed: Vec<u64> = slot.waiting.iter().filter(|(_, it)| it.reads()).map(|(caller, _)| *caller).collect();
        slot.waiting.retain(|(_, operation)| !operation.reads());
        self.set(key, State::Invalid);
        self.lines.schedule(key, None);
        for caller in failed {
            self.reply(turn, caller, Err(error.clone()));
        }
        self.serve_waiting(turn, key);
    }

    /// The write is done, and the node may own the line now.
    fn granted(&mut self, turn: &mut AgentTurn<'_>, grant: &Grant) {
        let key = grant.key.as_str();
        let Some(State::Writing(writing)) = self.lines.state(key) else { return };
        if writing.write != grant.write {
            return;
        }
        let version = Version { epoch: grant.epoch, count: 0 };
        let kind = writing.mutation.kind.clone();
        self.answer_write(turn, key, Ok(WriteDone { epoch: grant.epoch, sum: grant.sum, steps: grant.steps }));
        // If the lease has changed, the write is done all the same; the home will end the ownership.
        if grant.owns && self.lease.tag() == Some(grant.tag) {
            let (value, content_type) = match kind {
                MutationKind::Put { value, content_type, .. } => (Some(value), content_type),
                MutationKind::Delete => (None, String::new()),
                MutationKind::Add(_) | MutationKind::AddExpiring { .. } => (grant.sum.map(decimal), String::new()),
                // These write through.
                MutationKind::SetTtl(_) | MutationKind::PutEphemeral { .. } | MutationKind::PutKeepingTtl { .. } => {
                    return self.serve_waiting(turn, key);
                }
            };
            self.own(turn, key, Versioned { content_type, ..Versioned::new(version, value) });
        }
        self.serve_waiting(turn, key);
    }

    fn write_failed(&mut self, turn: &mut AgentTurn<'_>, key: &str, refusal: Refusal) {
        let Refusal { request, write, error, stored } = refusal;
        let Some(State::Writing(writing)) = self.lines.state(key) else { return };
        if writing.write != write {
            return;
        }
        // The home refuses the first request without asking the log, so a duplicate may still be executed. It refuses
        // duplicates through the log, unless it has no room for them.
        let is_first = request == writing.first_request && !bugs::has(Bug::FirstRefusalCounts);
        if writing.sends > 1 && !stored && (is_first || error.code.outcome() == Outcome::NotDone) {
            // A duplicate may be in the log, or get there. Only the log can tell, so the write is sent again.
            mark(Rare::RefusalInDoubt);
            return;
        }
        self.answer_write(turn, key, Err(error));
        self.serve_waiting(turn, key);
    }

    /// Answers the write that the key waits for: SM and IM become I.
    pub(super) fn answer_write(&mut self, turn: &mut AgentTurn<'_>, key: &str, result: Result<WriteDone, Error>) {
        let State::Writing(writing) = self.set(key, State::Invalid) else { return };
        turn.sequences.done(writing.write.session, writing.write.sequence);
        self.lines.schedule(key, None);
        if let Ok(done) = &result {
            self.remember_write(done.epoch);
        }
        match (writing.callers, result) {
            (Callers::One(caller), result) => self.reply(turn, caller, result.map(response_to_write)),
            (Callers::Run(run), Ok(done)) => self.run_done(turn, run, done.epoch, done.sum),
            (Callers::Run(run), Err(error)) => self.run_failed(turn, key, run, &error),
        }
    }

    /// Notes that this entry has a write of this node, if the home is going to forget that.
    fn remember_write(&mut self, epoch: Index) {
        if !self.features.has_redis {
            return;
        }
        if self.written_epochs.len() == WRITTEN_EPOCHS_MAX {
            self.written_epochs.pop_front();
        }
        self.written_epochs.push_back(epoch);
    }

    /// Main memory has the line up to `version`, and the node still owns it.
    fn stored(&mut self, turn: &mut AgentTurn<'_>, key: &str, epoch: Index, version: Version) {
        let Some(is_news) = self.lines.note_stored(key, epoch, version) else { return };
        self.counts.write_backs += u64::from(is_news);
        turn.out.journal.push(JournalRecord::Ended { key: key.to_owned(), version });
        self.journaled += 1;
    }

    /// The ownership is over. The node keeps a clean copy if it may.
    fn ownership_ended(&mut self, turn: &mut AgentTurn<'_>, ended: &EndedOwnership) {
        let key = ended.key.as_str();
        match self.lines.state(key) {
            Some(State::Leaving(leaving)) if leaving.epoch == ended.epoch => {}
            Some(State::Owned(owned)) if owned.epoch == ended.epoch => {
                // The home is right. From now on the node must not serve or acknowledge anything of this line.
                mark(Rare::OwnershipEndedByHome);
                turn.out.retract(key);
                self.lapse_line(key);
            }
            _ => return,
        }
        let State::Leaving(leaving) = self.take(key) else { return };
        let last = leaving.value.version;
        self.lines.schedule(key, None);
        turn.out.journal.push(JournalRecord::Ended { key: key.to_owned(), version: last });
        self.journaled += 1;
        self.counts.write_backs += u64::from(leaving.dirty && ended.version == last);
        if leaving.dirty && ended.version < last {
            mark(Rare::DirtyValueLost);
            self.counts.lost += 1;
        }
        self.answer_unseen_writes(turn, ended, &leaving);
        let is_newest = ended.version == last && leaving.value.value.is_some();
        let may_keep = ended.state != LineState::I && self.lease.tag() == Some(ended.tag) && !leaving.poisoned;
        if may_keep && is_newest {
            let (writer, until_us, expires_us) = (Some(self.node), u64::MAX, u64::MAX);
            self.keep_copy(turn, key, Clean { state: ended.state, value: leaving.value, writer, until_us, expires_us });
        } else {
            self.set(key, State::Invalid);
        }
        self.serve_waiting(turn, key);
    }

    /// Answers the writes that were not flushed when the lease expired: they are done if main memory has them.
    fn answer_unseen_writes(&mut self, turn: &mut AgentTurn<'_>, ended: &EndedOwnership, leaving: &Leaving) {
        for (caller, version, sum) in &leaving.callers {
            let result = if ended.version >= *version {
                Ok(written(*version, *sum))
            } else {
                let what =
                    format!("{} lost the ownership of key '{}' before this write was stored", self.node, ended.key);
                Err(Error::new(ErrorCode::OutcomeUnknown, what))
            };
            self.reply(turn, *caller, result);
        }
    }
}

/// The answer to a single write that is in the log.
fn response_to_write(WriteDone { epoch, sum, steps }: WriteDone) -> Response {
    let version = Version { epoch, count: 0 };
    match steps {
        None => written(version, sum),
        Some(steps) => Response::Transact(Transacted { version: Some(version), sum, ..steps.into() }),
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::cache::OnlyIf;

    use super::super::testing::Scene;
    use super::*;
    use crate::{AgentOut, Config, LineChange, Mutation, ToHome};

    fn is_refused(scene: &mut Scene, (request, write): (u64, WriteId), code: ErrorCode) -> AgentOut {
        let error = Error::new(code, "");
        let failed = ToNode::WriteFailed { request, write, key: "k".into(), error, stored: false };
        scene.act(|agent, turn| agent.handle(turn, failed))
    }

    /// The writes among what is sent, with their requests.
    fn writes(out: &AgentOut) -> Vec<(u64, WriteId)> {
        let write = |message: &ToHome| match message {
            ToHome::BusRdX { request, write, .. } => Some((*request, *write)),
            _ => None,
        };
        out.to_home.iter().filter_map(write).collect()
    }

    /// A write, and how it is sent again when its time has come.
    fn sent_twice(scene: &mut Scene) -> [(u64, WriteId); 2] {
        let first =
            writes(&scene.act(|agent, turn| agent.operation(turn, 7, "k", CacheOperation::Write(Mutation::delete()))));
        let second = sent_again(scene);
        assert_eq!(second.1, first[0].1);
        [first[0], second]
    }

    fn sent_again(scene: &mut Scene) -> (u64, WriteId) {
        scene.now_us += Config::default().retry_us;
        writes(&scene.act(|agent, turn| agent.tick(turn)))[0]
    }

    fn is_told(out: &AgentOut, code: ErrorCode) {
        assert!(matches!(&out.reply[..], [(7, Err(error))] if error.code == code), "{:?}", out.reply);
    }

    fn is_done(scene: &mut Scene, write: WriteId) {
        let tag = LeaseTag { term: 1, number: 1 };
        let owned = ToNode::Owned { write, key: "k".into(), tag, epoch: 9, owns: true, sum: None, steps: None };
        let out = scene.act(|agent, turn| agent.handle(turn, owned));
        assert!(matches!(&out.reply[..], [(7, Ok(trine_protocol::Response::Put(_)))]), "{:?}", out.reply);
    }

    #[test]
    fn a_line_ends_with_its_value_however_late_the_fill_or_the_invalidation_is() {
        for (delay_us, is_kept) in [(50_000, true), (100_000, false)] {
            let mut scene = Scene::new(Config::default());
            let expiry_us = scene.now_us + 100_000;
            let mut filled = scene.miss("k", Versioned::new(Version::default(), Some("v".into())));
            if let ToNode::Filled { left_ms, .. } = &mut filled {
                *left_ms = Some(100);
            }
            scene.now_us += delay_us;
            let out = scene.act(|agent, turn| agent.handle(turn, filled));
            assert_eq!((out.reply.len(), out.publish.len()), (1, usize::from(is_kept)));
            assert!(out.publish.iter().all(|put| matches!(put, LineChange::Put(_, line) if line.until_us < expiry_us)));
            scene.now_us = expiry_us;
            let if_absent = CacheOperation::Write(Mutation { only_if: OnlyIf::Absent, ..Mutation::put("w".into()) });
            assert_eq!(writes(&scene.act(|agent, turn| agent.operation(turn, 7, "k", if_absent))).len(), 1);
        }
    }

    #[test]
    fn a_write_that_waits_for_a_session_is_sent_whether_or_not_the_node_has_a_copy() {
        for key in ["copied", "other"] {
            let mut scene = Scene::new(Config::default());
            let filled = scene.miss("copied", Versioned::new(Version::default(), None));
            let early = scene.act(|agent, turn| {
                agent.handle(turn, filled);
                turn.sequences.closed();
                agent.operation(turn, 7, key, CacheOperation::Write(Mutation::delete()));
                turn.sequences.opened(2);
            });
            assert_eq!(writes(&early), []);
            assert_eq!(sent_again(&mut scene).1, WriteId { session: 2, sequence: 1 });
        }
    }

    #[test]
    fn a_write_that_was_sent_once_and_refused_was_not_done() {
        for code in [ErrorCode::Overloaded, ErrorCode::ConditionFailed] {
            let mut scene = Scene::new(Config::default());
            let write = CacheOperation::Write(Mutation::delete());
            let sent = writes(&scene.act(|agent, turn| agent.operation(turn, 7, "k", write)));
            is_told(&is_refused(&mut scene, sent[0], code), code);
        }
    }

    #[test]
    fn a_write_that_was_sent_twice_is_not_answered_by_a_refusal_but_sent_again() {
        let mut scene = Scene::new(Config::default());
        let sent = sent_twice(&mut scene);
        assert_eq!(is_refused(&mut scene, sent[1], ErrorCode::Overloaded).reply, []);
        assert_eq!(sent_again(&mut scene).1, sent[0].1);
        is_done(&mut scene, sent[0].1);
    }

    #[test]
    fn a_stored_refusal_is_final_however_often_the_write_was_sent() {
        for code in [ErrorCode::QueueFull, ErrorCode::QueueDraining, ErrorCode::Overloaded] {
            let mut scene = Scene::new(Config::default());
            let [_, (request, write)] = sent_twice(&mut scene);
            let error = Error::new(code, "");
            let failed = ToNode::WriteFailed { request, write, key: "k".into(), error, stored: true };
            is_told(&scene.act(|agent, turn| agent.handle(turn, failed)), code);
        }
    }

    #[test]
    fn the_refusal_of_a_first_copy_does_not_speak_for_the_second() {
        let mut scene = Scene::new(Config::default());
        let sent = sent_twice(&mut scene);
        assert_eq!(is_refused(&mut scene, sent[0], ErrorCode::ConditionFailed).reply, []);
        is_done(&mut scene, sent[0].1);
    }

    #[test]
    fn the_refusal_of_a_second_copy_speaks_for_every_one() {
        let mut scene = Scene::new(Config::default());
        let sent = sent_twice(&mut scene);
        sent_again(&mut scene);
        is_told(&is_refused(&mut scene, sent[1], ErrorCode::ConditionFailed), ErrorCode::ConditionFailed);
    }
}
