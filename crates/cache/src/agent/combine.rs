//! Combines the write-throughs that wait for one key into one write.
//!
//! A key has one write in the log at a time. Without this module, 32 clients that add to one counter would wait for 32
//! commits in a row. Instead, the operations that arrive during one commit form a *run*, and share the next entry:
//!
//! | run | the write that the home gets |
//! | --- | --- |
//! | puts and deletions | the last of them |
//! | additions with the same time to live, or only to an existing key | one addition of their total |
//! | new times to live | the last of them |
//!
//! The operations of a run take effect at its commit, in the order of their arrival. Each write gets a version of its
//! own, and each addition its own sum. Both follow from the one result that the log stores, so a run that is sent again
//! gives the same answers. A read between two writes of a run gets the value at its position.
//!
//! # Invariants
//! - A write with a lock grant, a fill lease, steps or any other condition is never part of a run.
//! - If the home refuses a run, its writes are sent again one by one. So none fails because of another.

use trine_primitives::ids::Index;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::{LineState, OnlyIf, Source, Version};
use trine_protocol::error::Outcome;
use trine_protocol::{Error, Response};

use super::serve::{got, written};
use super::slot::CacheOperation;
use super::{Agent, AgentTurn};
use crate::message::Versioned;
use crate::mutation::{Combined, Mutation, MutationKind, decimal};

/// The operations that share one write, with their callers, in the order of arrival. It begins and ends with a write.
#[derive(Clone, Debug, Hash)]
pub(super) struct Run(Vec<(u64, CacheOperation)>);

/// Writes of the same kind can share an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Overwrite,
    Add { ttl_ms: u64 },
    AddIfExists,
    SetTtl,
}

impl Kind {
    /// None if the write needs an entry of its own.
    fn of(mutation: &Mutation) -> Option<Self> {
        let is_guarded = mutation.fill > 0 || mutation.if_token.is_some() || mutation.steps.is_some();
        if is_guarded || mutation.goes_alone || !mutation.is_write_through() {
            return None;
        }
        match (&mutation.kind, mutation.only_if) {
            (MutationKind::Put { .. } | MutationKind::Delete, OnlyIf::Anything) => Some(Self::Overwrite),
            (MutationKind::Add(_), OnlyIf::Anything) => Some(Self::Add { ttl_ms: 0 }),
            (MutationKind::AddExpiring { ttl_ms, .. }, OnlyIf::Anything) => Some(Self::Add { ttl_ms: *ttl_ms }),
            (MutationKind::Add(_), OnlyIf::Present) => Some(Self::AddIfExists),
            (MutationKind::SetTtl(_), OnlyIf::Present) => Some(Self::SetTtl),
            _ => None,
        }
    }
}

/// What a write adds to a counter.
fn amount(mutation: &Mutation) -> i64 {
    match mutation.kind {
        MutationKind::Add(by) | MutationKind::AddExpiring { by, .. } => by,
        _ => 0,
    }
}

/// How many of the first operations can form a run. It is below 2 if there is none.
fn run_length<'a>(mut operations: impl Iterator<Item = &'a CacheOperation>) -> usize {
    let Some(CacheOperation::Write(first)) = operations.next() else { return 0 };
    let Some(kind) = Kind::of(first) else { return 0 };
    let mut length = 1;
    let mut magnitude = amount(first).unsigned_abs();
    for (position, operation) in (1..).zip(operations) {
        match operation {
            // The node does not know the value that gets a new time to live.
            CacheOperation::Get if kind != Kind::SetTtl => {}
            CacheOperation::Write(next) if Kind::of(next) == Some(kind) && next.payer == first.payer => {
                magnitude = magnitude.saturating_add(amount(next).unsigned_abs());
                // Up to here, every total of some of the amounts fits 64 bits.
                if i64::try_from(magnitude).is_err() {
                    break;
                }
                length = position + 1;
            }
            _ => break,
        }
    }
    length
}

impl Run {
    fn writes(&self) -> impl DoubleEndedIterator<Item = &Mutation> {
        self.0.iter().filter_map(|(_, operation)| match operation {
            CacheOperation::Write(mutation) => Some(mutation),
            _ => None,
        })
    }

    fn total(&self) -> i64 {
        self.writes().map(amount).sum()
    }

    /// The one write that leaves the key as all of them would.
    pub(super) fn combined(&self) -> Mutation {
        let mut mutation = self.writes().next_back().expect("a run ends with a write").clone();
        if let MutationKind::Add(by) | MutationKind::AddExpiring { by, .. } = &mut mutation.kind {
            *by = self.total();
        }
        let earlier = self.writes().count() as u64 - 1;
        let margin = self.writes().map(|write| amount(write).abs()).sum();
        Mutation { combined: Combined { earlier, margin }, ..mutation }
    }

    pub(super) fn callers(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(caller, _)| *caller)
    }

    /// The answer to each operation, if the entry at `epoch` has executed the run. `last_sum` is the counter after all
    /// additions.
    fn answers(self, epoch: Index, last_sum: Option<i64>) -> Vec<(u64, Response)> {
        // Only a broken home would name a sum that makes this overflow.
        let mut sum = last_sum.map(|sum| sum.wrapping_sub(self.total()));
        let mut writes = 0;
        let mut current = Versioned::new(Version::default(), None);
        let mut answers = Vec::with_capacity(self.0.len());
        for (caller, operation) in self.0 {
            let CacheOperation::Write(mutation) = operation else {
                answers.push((caller, Response::Get(got(&current, LineState::I, Source::MainMemory))));
                continue;
            };
            sum = sum.map(|sum| sum.wrapping_add(amount(&mutation)));
            let version = Version { epoch, count: writes };
            writes += 1;
            current = match mutation.kind {
                MutationKind::Put { value, content_type, .. } => {
                    Versioned { content_type, ..Versioned::new(version, Some(value)) }
                }
                _ => Versioned::new(version, sum.map(decimal)),
            };
            answers.push((caller, written(version, sum)));
        }
        answers
    }
}

impl Agent {
    /// Takes the run that begins with the key's first waiting operation, if there is one. That first operation stays in
    /// the queue, because [`Agent::serve_waiting`] removes the operation that it has served.
    pub(super) fn take_run(&mut self, key: &str) -> Option<Run> {
        if !self.features.combines_writes {
            return None;
        }
        let waiting = &mut self.lines.get_mut(key)?.waiting;
        let length = run_length(waiting.iter().map(|(_, operation)| operation));
        if length < 2 {
            return None;
        }
        mark(Rare::WritesCombined);
        let first = waiting.front()?.clone();
        Some(Run(std::iter::once(first).chain(waiting.drain(1..length)).collect()))
    }

    /// Answers the operations of a run that is in the log.
    pub(super) fn run_done(&mut self, turn: &mut AgentTurn<'_>, run: Run, epoch: Index, last_sum: Option<i64>) {
        for (caller, answer) in run.answers(epoch, last_sum) {
            if self.callers.contains_key(&caller) {
                self.reply(turn, caller, Ok(answer));
            }
        }
    }

    /// Handles a run that has failed. Its reads wait again. So do its writes if the run was refused, because the reason
    /// may concern only one of them, such as a sum beyond 64 bits. A deletion also waits again if the run was not done,
    /// because it needs no room in a full memory. Any other error concerns them all.
    pub(super) fn run_failed(&mut self, turn: &mut AgentTurn<'_>, key: &str, run: Run, error: &Error) {
        let may_succeed_alone = |mutation: &Mutation| match error.code.outcome() {
            Outcome::Refused => true,
            Outcome::NotDone => mutation.kind == MutationKind::Delete,
            Outcome::Unknown => false,
        };
        let mut again = Vec::new();
        for (caller, mut operation) in run.0 {
            if !self.callers.contains_key(&caller) {
                continue;
            }
            if let CacheOperation::Write(mutation) = &mut operation {
                if !may_succeed_alone(mutation) {
                    self.reply(turn, caller, Err(error.clone()));
                    continue;
                }
                mutation.goes_alone = true;
            }
            again.push((caller, operation));
        }
        let Some(slot) = self.lines.get_mut(key) else { return };
        for operation in again.into_iter().rev() {
            slot.waiting.push_front(operation);
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::ErrorCode;

    use super::super::testing::{Scene, TAG};
    use super::*;
    use crate::message::WriteId;
    use crate::{AgentOut, Config, Features, ToHome, ToNode};

    const EPOCH: u64 = 9;

    fn through(kind: MutationKind) -> CacheOperation {
        CacheOperation::Write(Mutation { through: true, ..Mutation::of(kind) })
    }

    fn add(by: i64) -> CacheOperation {
        through(MutationKind::Add(by))
    }

    fn put(value: &'static str) -> CacheOperation {
        through(Mutation::put(value.into()).kind)
    }

    struct Sent {
        request: u64,
        write: WriteId,
        mutation: Mutation,
    }

    fn sent(out: &AgentOut) -> Sent {
        let [ToHome::BusRdX { request, write, mutation, .. }] = &out.to_home[..] else { panic!("{out:?}") };
        Sent { request: *request, write: *write, mutation: mutation.clone() }
    }

    fn done(scene: &mut Scene, sent: &Sent, sum: Option<i64>) -> AgentOut {
        let write = sent.write;
        let owned = ToNode::Owned { write, key: "k".into(), tag: TAG, epoch: EPOCH, owns: false, sum, steps: None };
        scene.act(|agent, turn| agent.handle(turn, owned))
    }

    fn failed(scene: &mut Scene, sent: &Sent, code: ErrorCode) -> AgentOut {
        let Sent { request, write, .. } = *sent;
        let failed =
            ToNode::WriteFailed { request, write, key: "k".into(), error: Error::new(code, ""), stored: false };
        scene.act(|agent, turn| agent.handle(turn, failed))
    }

    /// Lets these operations, with the callers 1, 2 and so on, arrive while another write is in the log. Returns the
    /// write that the node sends next.
    fn arrive(operations: Vec<CacheOperation>) -> (Scene, Sent) {
        let mut scene = Scene::new(Config::default());
        scene.act(|agent, _| agent.set_features(Features { combines_writes: true, ..Features::default() }));
        let first = sent(&scene.act(|agent, turn| agent.operation(turn, 0, "k", put("first"))));
        for (caller, operation) in (1..).zip(operations) {
            assert!(scene.act(|agent, turn| agent.operation(turn, caller, "k", operation)).is_empty());
        }
        let next = sent(&done(&mut scene, &first, None));
        (scene, next)
    }

    fn answers(out: &AgentOut) -> Vec<String> {
        let text = |result: &Result<Response, Error>| match result {
            Ok(Response::Add(added)) => format!("sum {} at {}", added.sum, added.version),
            Ok(Response::Put(written)) => format!("written at {}", written.version),
            Ok(Response::Get(got)) => format!("read {:?} at {}", got.value, got.version),
            Ok(other) => panic!("{other:?}"),
            Err(error) => format!("{:?}", error.code),
        };
        out.reply.iter().map(|(caller, result)| format!("{caller}: {}", text(result))).collect()
    }

    #[test]
    fn additions_share_one_write_and_each_gets_its_own_sum() {
        let (mut scene, run) = arrive(vec![add(5), CacheOperation::Get, add(-2), add(1)]);
        assert_eq!(run.mutation.kind, MutationKind::Add(4));
        assert_eq!(run.mutation.combined, Combined { earlier: 2, margin: 8 });
        let expected = ["1: sum 105 at 9.0", "2: read Some(b\"105\") at 9.0", "3: sum 103 at 9.1", "4: sum 104 at 9.2"];
        assert_eq!(answers(&done(&mut scene, &run, Some(104))), expected);
    }

    #[test]
    fn of_several_puts_only_the_last_is_sent_and_reads_see_their_position() {
        let get = || CacheOperation::Get;
        let (mut scene, run) = arrive(vec![put("a"), get(), through(MutationKind::Delete), get(), put("b"), get()]);
        assert_eq!(run.mutation.kind, Mutation::put("b".into()).kind);
        let out = done(&mut scene, &run, None);
        let expected = [
            "1: written at 9.0",
            "2: read Some(b\"a\") at 9.0",
            "3: written at 9.1",
            "4: read None at 9.1",
            "5: written at 9.2",
        ];
        assert_eq!(answers(&out), expected);
        assert!(matches!(out.to_home[..], [ToHome::BusRd { .. }]), "the read after the run fetches a copy");
    }

    #[test]
    fn a_run_ends_before_a_write_that_cannot_share_it() {
        let conditional = Mutation { only_if: OnlyIf::Absent, through: true, ..Mutation::put("c".into()) };
        let if_exists = Mutation { only_if: OnlyIf::Present, through: true, ..Mutation::of(MutationKind::Add(1)) };
        for (first, other) in [
            (put("a"), CacheOperation::Write(conditional)),
            (put("a"), CacheOperation::Write(Mutation::put("write-back".into()))),
            (put("a"), add(1)),
            (add(1), through(MutationKind::AddExpiring { by: 1, ttl_ms: 5 })),
            (add(1), CacheOperation::Write(if_exists.clone())),
            (CacheOperation::Write(if_exists), add(1)),
            (add(1), add(i64::MAX)),
            (add(1), add(i64::MIN)),
        ] {
            let (_, run) = arrive(vec![first.clone(), first.clone(), other.clone(), first]);
            assert_eq!(run.mutation.combined.earlier, 1, "{other:?}");
        }
    }

    #[test]
    fn the_writes_of_a_refused_run_are_sent_one_by_one() {
        let (mut scene, run) = arrive(vec![add(1), add(2), add(3)]);
        let mut out = failed(&mut scene, &run, ErrorCode::NotANumber);
        assert_eq!(out.reply, []);
        for by in [1, 2] {
            let single = sent(&out);
            assert_eq!((&single.mutation.kind, single.mutation.combined.earlier), (&MutationKind::Add(by), 0));
            out = done(&mut scene, &single, Some(by));
        }
        assert_eq!(answers(&failed(&mut scene, &sent(&out), ErrorCode::NotANumber)), ["3: NotANumber"]);
    }

    #[test]
    fn a_deletion_does_not_fail_because_a_put_of_its_run_finds_no_room() {
        let (mut scene, run) = arrive(vec![through(MutationKind::Delete), put("large")]);
        let out = failed(&mut scene, &run, ErrorCode::Overloaded);
        assert_eq!(answers(&out), ["2: Overloaded"]);
        assert_eq!(sent(&out).mutation.kind, MutationKind::Delete);
    }

    #[test]
    fn a_run_with_an_unknown_outcome_is_not_sent_again() {
        let (mut scene, run) = arrive(vec![add(1), CacheOperation::Get, add(2)]);
        let out = failed(&mut scene, &run, ErrorCode::OutcomeUnknown);
        assert_eq!(answers(&out), ["1: OutcomeUnknown", "3: OutcomeUnknown"]);
        assert!(matches!(out.to_home[..], [ToHome::BusRd { .. }]), "{out:?}");
    }

    #[test]
    fn a_run_goes_on_until_its_last_caller_gives_up() {
        let (mut scene, run) = arrive(vec![add(1), add(2)]);
        scene.act(|agent, turn| agent.abandon(turn, 1));
        assert_eq!(answers(&done(&mut scene, &run, Some(3))), ["2: sum 3 at 9.1"]);

        let (mut scene, _) = arrive(vec![add(1), add(2)]);
        for (caller, state) in [(2, "IM"), (1, "I")] {
            scene.act(|agent, turn| agent.abandon(turn, caller));
            scene.act(|agent, _| assert_eq!(agent.state_name("k"), state));
        }
    }
}
