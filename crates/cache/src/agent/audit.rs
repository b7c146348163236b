//! The auditor, which compares copies on this node with the home's values.
//!
//! Every second a node takes its next clean line and asks the home for the key's newest complete version. A copy that
//! is still served when the answer comes, and is older or has another value under the same version, violates the
//! cache's guarantee. That should never happen; the count of audits shows that the check ran.

use trine_protocol::cache::Version;
use xxhash_rust::xxh3::xxh3_64;

use super::slot::State;
use super::{Agent, AgentTurn};
use crate::message::{LeaseTag, ToHome, Versioned};

/// Slots that one audit searches for a clean line.
const SCAN_MAX: usize = 64;

/// The state of the auditor.
#[derive(Clone, Debug, Default)]
pub(super) struct Audit {
    question: Option<Question>,
    /// The next line is the first one after this key.
    after: String,
    next_us: u64,
}

/// A question that the home has not answered yet, and the copy that it is about.
#[derive(Clone, Debug)]
struct Question {
    request: u64,
    key: String,
    version: Version,
    checksum: u64,
}

/// Identifies a value in 64 bits; 0 for an absence.
pub(crate) fn checksum(value: &Versioned) -> u64 {
    match &value.value {
        None => 0,
        Some(bytes) => xxh3_64(bytes) | 1,
    }
}

impl Agent {
    /// Asks about the next line when it is time.
    pub(super) fn tend_audit(&mut self, turn: &mut AgentTurn<'_>) {
        if turn.now_us < self.audit.next_us {
            return;
        }
        let is_first = self.audit.next_us == 0;
        self.audit.next_us = turn.now_us + self.config.audit_us;
        if is_first {
            return;
        }
        let Some(tag) = self.valid_tag(turn.now_us) else { return };
        let Some((key, version, checksum)) = self.next_clean_line() else { return };
        let request = self.next_request();
        self.audit.question = Some(Question { request, key: key.clone(), version, checksum });
        turn.out.to_home.push(ToHome::Audit { request, key, tag });
    }

    /// Searches a few slots for a clean line, and goes on behind them the next time.
    fn next_clean_line(&mut self) -> Option<(String, Version, u64)> {
        let mut last = String::new();
        let mut found = None;
        for (key, slot) in self.lines.after(&self.audit.after).take(SCAN_MAX) {
            (**key).clone_into(&mut last);
            if let State::Clean(clean) = &slot.state {
                found = Some((key.to_string(), clean.value.version, checksum(&clean.value)));
                break;
            }
        }
        // At the end of the keys it is empty, and the search begins again.
        self.audit.after = last;
        found
    }

    /// Compares a copy with the newest version, and with the value's checksum if the home knows it.
    pub(super) fn audited(
        &mut self,
        turn: &mut AgentTurn<'_>,
        request: u64,
        tag: LeaseTag,
        newest: Version,
        newest_checksum: Option<u64>,
    ) {
        let Some(copy) = self.audit.question.take_if(|question| question.request == request) else { return };
        let Some(State::Clean(clean)) = self.lines.state(copy.key.as_str()) else { return };
        // A line that has changed since, or is no longer served, proves nothing.
        if clean.value.version != copy.version || self.valid_tag(turn.now_us) != Some(tag) {
            return;
        }
        self.counts.audits += 1;
        let differs = copy.version == newest && newest_checksum.is_some_and(|newest| newest != copy.checksum);
        // An absence has no version of its own in the log.
        let both_absent = copy.checksum == 0 && newest_checksum == Some(0);
        let is_older = copy.version < newest && !both_absent;
        if is_older || differs {
            self.counts.violations += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::cache::LineState;

    use super::super::testing::{Scene, TAG};
    use super::*;
    use crate::{CacheOperation, Config, ToNode};

    const COPY: Version = Version { epoch: 5, count: 1 };

    /// A node with a copy, and the number of its auditor's question.
    fn asked(value: Option<&'static str>) -> (Scene, u64) {
        let mut scene = Scene::new(Config::default());
        let out = scene.act(|agent, turn| agent.operation(turn, 1, "k", CacheOperation::Get));
        let Some(ToHome::BusRd { request, .. }) = out.to_home.first() else { panic!("{out:?}") };
        let value = Versioned::new(COPY, value.map(Into::into));
        let (key, state, writer) = ("k".into(), LineState::S, None);
        let filled = ToNode::Filled { request: *request, key, tag: TAG, state, value, writer, left_ms: None };
        scene.act(|agent, turn| agent.handle(turn, filled));
        let mut out = scene.act(|agent, turn| agent.tick(turn));
        for _ in 0..4 {
            scene.now_us += 250_000;
            out = scene.act(|agent, turn| agent.tick(turn));
            let round = scene.now_us;
            scene.act(|agent, turn| agent.handle(turn, ToNode::Renewed { tag: TAG, round }));
        }
        let audit = out.to_home.iter().find_map(|message| match message {
            ToHome::Audit { request, key, .. } if key == "k" => Some(*request),
            _ => None,
        });
        (scene, audit.expect("the only line is asked about"))
    }

    fn counts(scene: &mut Scene, request: u64, newest: Version, checksum: Option<u64>) -> (u64, u64) {
        let audited = ToNode::Audited { request, tag: TAG, newest, checksum };
        scene.act(|agent, turn| agent.handle(turn, audited));
        let mut counts = (0, 0);
        scene.act(|agent, _| counts = (agent.stats().counts.audits, agent.stats().counts.violations));
        counts
    }

    #[test]
    fn a_copy_that_is_older_or_another_value_is_a_violation_and_one_that_is_the_same_is_none() {
        let (newer, same) = (Version { epoch: 9, count: 0 }, xxh3_64(b"value") | 1);
        for (newest, checksum, violations) in [
            (COPY, Some(same), 0),
            (COPY, Some(same ^ 2), 1),
            (COPY, Some(0), 1),
            (newer, Some(same ^ 2), 1),
            (newer, None, 1),
            (Version { epoch: 4, count: 0 }, None, 0),
        ] {
            let (mut scene, request) = asked(Some("value"));
            assert_eq!(counts(&mut scene, request, newest, checksum), (1, violations), "{newest:?} {checksum:?}");
            assert_eq!(counts(&mut scene, request, newest, checksum), (1, violations), "an answer counts once");
        }
        // One absence has a version of its own for each copy of it.
        let (mut scene, request) = asked(None);
        assert_eq!(counts(&mut scene, request, newer, Some(0)), (1, 0));
        let (mut scene, request) = asked(None);
        assert_eq!(counts(&mut scene, request, newer, Some(same)), (1, 1));
    }

    #[test]
    fn a_copy_that_went_while_the_home_was_asked_is_no_violation() {
        let (mut scene, request) = asked(Some("value"));
        let invalidate = ToNode::SnoopInv { transaction: 9, key: "k".into(), owner: None };
        scene.act(|agent, turn| agent.handle(turn, invalidate));
        assert_eq!(counts(&mut scene, request, Version { epoch: 9, count: 0 }, None), (0, 0));
    }
}
