//! Clients that want to fill a key that does not exist: one client in the cluster may, the others wait.
//!
//! A node asks for one of its clients at a time, and repeats the request until the home answers. Either the client gets
//! the fill lease, or the key has been written and all clients that wait here read it.

use std::collections::VecDeque;

use trine_protocol::Response;
use trine_protocol::cache::{Filling, Got};

use super::slot::CacheOperation;
use super::{Agent, AgentTurn};
use crate::message::{FillAnswer, ToHome};

/// How many tokens a node remembers, to recognize a late duplicate of the home's answer, or to return them later.
const GRANTED_MAX: usize = 1_024;

/// The clients of this node that wait to fill one key.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct FillWaiters {
    /// Each with the length of the lease that it wants, oldest first.
    callers: VecDeque<(u64, u32)>,
    /// The number of the request for the first of them, and when it was sent last.
    asked: Option<(u64, u64)>,
}

impl Agent {
    /// Answers an operation that reads with the value that was found.
    pub(super) fn answer_read(
        &mut self,
        turn: &mut AgentTurn<'_>,
        key: &str,
        caller: u64,
        operation: &CacheOperation,
        got: Got,
    ) {
        match operation {
            CacheOperation::GetOrFill(lease_ms) if got.value.is_none() => {
                self.callers.remove(&caller);
                self.fill_waiters.entry(key.to_owned()).or_default().callers.push_back((caller, *lease_ms));
                self.ask_to_fill(turn, key);
            }
            CacheOperation::GetOrFill(_) => self.reply(turn, caller, Ok(Response::GetOrFill(Filling::found(got)))),
            _ => self.reply(turn, caller, Ok(Response::Get(got))),
        }
    }

    /// How many clients wait here to fill that key.
    pub(super) fn filling(&self, key: &str) -> usize {
        self.fill_waiters.get(key).map_or(0, |waiters| waiters.callers.len())
    }

    /// Asks for the fill lease, for the client that has waited longest. Repeats the request if the answer is overdue.
    fn ask_to_fill(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        let Some(tag) = self.valid_tag(turn.now_us) else { return };
        let Some(waiters) = self.fill_waiters.get_mut(key) else { return };
        let Some((_, lease_ms)) = waiters.callers.front().copied() else { return };
        let request = match waiters.asked {
            Some((_, sent_us)) if turn.now_us < sent_us + 5 * self.config.retry_us => return,
            Some((request, _)) => request,
            None => {
                self.last_request += 1;
                self.last_request
            }
        };
        waiters.asked = Some((request, turn.now_us));
        turn.out.to_home.push(ToHome::FillLease { request, key: key.to_owned(), lease_ms, tag });
    }

    /// Handles the home's answer.
    pub(super) fn fill_answered(&mut self, turn: &mut AgentTurn<'_>, request: u64, key: &str, answer: FillAnswer) {
        let waiters = self.fill_waiters.get_mut(key);
        let Some(waiters) = waiters.filter(|waiters| waiters.asked.is_some_and(|(asked, _)| asked == request)) else {
            // Nobody waits for this answer. If its client has gone, the fill lease is returned. But a duplicate of an
            // answer that a client already got must not end that client's lease.
            if let FillAnswer::Yours { token } = answer
                && !self.granted_fills.contains(&token)
            {
                self.return_fill(turn, key, token);
            }
            return;
        };
        waiters.asked = None;
        match answer {
            FillAnswer::Yours { token } => {
                if let Some((caller, _)) = waiters.callers.pop_front() {
                    if self.granted_fills.len() == GRANTED_MAX {
                        self.granted_fills.pop_front();
                    }
                    self.granted_fills.push_back(token);
                    self.reply(turn, caller, Ok(Response::GetOrFill(Filling::yours(token))));
                }
                self.ask_to_fill(turn, key);
                self.tidy_fill_waiters(key);
            }
            FillAnswer::Written => {
                let waiters = self.fill_waiters.remove(key).unwrap_or_default();
                for (caller, lease_ms) in waiters.callers {
                    self.operation(turn, caller, key, CacheOperation::GetOrFill(lease_ms));
                }
            }
            FillAnswer::Refused(error) => {
                let waiters = self.fill_waiters.remove(key).unwrap_or_default();
                for (caller, _) in waiters.callers {
                    self.reply(turn, caller, Err(error.clone()));
                }
            }
        }
    }

    /// Returns a fill lease whose client has gone. A node that wakes from a pause does so as soon as it has a bus
    /// lease again.
    pub fn return_fill(&mut self, turn: &mut AgentTurn<'_>, key: &str, token: u64) {
        if let Some(tag) = self.valid_tag(turn.now_us) {
            turn.out.to_home.push(ToHome::FillReturn { key: key.to_owned(), token, tag });
        } else if self.unused_fills.len() < GRANTED_MAX {
            let newest = self.unused_fills.entry(key.to_owned()).or_default();
            *newest = token.max(*newest);
        }
    }

    /// Forgets a client that no longer waits. A fill lease that comes for it is returned.
    pub(super) fn abandon_fill(&mut self, caller: u64) {
        let waits = |waiters: &FillWaiters| waiters.callers.iter().any(|(other, _)| *other == caller);
        let Some((key, waiters)) = self.fill_waiters.iter_mut().find(|(_, waiters)| waits(waiters)) else { return };
        waiters.callers.retain(|(other, _)| *other != caller);
        let key = key.clone();
        self.tidy_fill_waiters(&key);
    }

    fn tidy_fill_waiters(&mut self, key: &str) {
        if self.fill_waiters.get(key).is_some_and(|waiters| waiters.callers.is_empty()) {
            self.fill_waiters.remove(key);
        }
    }

    /// Repeats the requests whose answer is overdue, and returns the fill leases that had to wait for a bus lease.
    pub(super) fn repeat_fill_requests(&mut self, turn: &mut AgentTurn<'_>) {
        if self.valid_tag(turn.now_us).is_some() {
            for (key, token) in std::mem::take(&mut self.unused_fills) {
                self.return_fill(turn, &key, token);
            }
        }
        let keys: Vec<String> = self.fill_waiters.keys().cloned().collect();
        for key in keys {
            self.ask_to_fill(turn, &key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Scene, TAG};
    use super::*;
    use crate::{AgentOut, Config, LeaseTag, ToNode};

    /// A client asks, and the home says that there is nothing: the request for the fill lease is out.
    fn asks(scene: &mut Scene, caller: u64) -> Option<u64> {
        let out = scene.act(|agent, turn| agent.operation(turn, caller, "k", CacheOperation::GetOrFill(1_000)));
        let read = out.to_home.iter().find_map(|message| match message {
            ToHome::BusRd { request, .. } => Some(*request),
            _ => None,
        });
        let Some(request) = read else { return asked(&out) };
        let state = trine_protocol::cache::LineState::S;
        let value = crate::Versioned::new(Default::default(), None);
        let filled = ToNode::Filled { request, key: "k".into(), tag: TAG, state, value, writer: None, left_ms: None };
        asked(&scene.act(|agent, turn| agent.handle(turn, filled)))
    }

    fn asked(out: &AgentOut) -> Option<u64> {
        out.to_home.iter().find_map(|message| match message {
            ToHome::FillLease { request, .. } => Some(*request),
            _ => None,
        })
    }

    fn answers(scene: &mut Scene, request: u64, answer: FillAnswer) -> AgentOut {
        let message = ToNode::FillAnswered { request, key: "k".into(), answer };
        scene.act(|agent, turn| agent.handle(turn, message))
    }

    fn returned(out: &AgentOut) -> bool {
        out.to_home.iter().any(|message| matches!(message, ToHome::FillReturn { .. }))
    }

    #[test]
    fn clients_ask_in_turn_and_a_late_duplicate_of_an_answer_ends_no_fill_lease() {
        let mut scene = Scene::new(Config::default());
        let first = asks(&mut scene, 1).expect("it asks");
        assert_eq!(asks(&mut scene, 2), None, "one at a time");
        let out = answers(&mut scene, first, FillAnswer::Yours { token: 9 });
        assert_eq!(out.reply, [(1, Ok(Response::GetOrFill(Filling::yours(9))))]);
        let second = asked(&out).expect("the next one asks");
        assert!(!returned(&answers(&mut scene, first, FillAnswer::Yours { token: 9 })), "a client has it");
        assert!(returned(&answers(&mut scene, 77, FillAnswer::Yours { token: 10 })), "nobody has that one");
        // Who has gone is asked for no more; a fill lease that comes all the same is returned.
        scene.act(|agent, turn| agent.abandon(turn, 2));
        assert!(returned(&answers(&mut scene, second, FillAnswer::Yours { token: 11 })));
    }

    #[test]
    fn a_fill_lease_whose_client_left_during_a_pause_is_returned_under_the_next_bus_lease() {
        let mut scene = Scene::new(Config::default());
        scene.now_us += 10_000_000;
        assert!(!returned(&scene.act(|agent, turn| agent.return_fill(turn, "k", 9))));
        scene.act(|agent, turn| agent.tick(turn));
        let registered = ToNode::Registered { tag: LeaseTag { number: 2, ..TAG }, round: scene.now_us };
        scene.act(|agent, turn| agent.handle(turn, registered));
        assert!(returned(&scene.act(|agent, turn| agent.tick(turn))));
        assert!(!returned(&scene.act(|agent, turn| agent.tick(turn))), "once");
    }

    #[test]
    fn who_waits_reads_what_was_written_and_asks_again_where_no_answer_comes() {
        let mut scene = Scene::new(Config::default());
        let request = asks(&mut scene, 1).expect("it asks");
        scene.now_us += 5 * Config::default().retry_us;
        assert_eq!(asked(&scene.act(|agent, turn| agent.tick(turn))), Some(request), "the same request");
        let invalidate = ToNode::SnoopInv { transaction: 3, key: "k".into(), owner: None };
        scene.act(|agent, turn| agent.handle(turn, invalidate));
        let out = answers(&mut scene, request, FillAnswer::Written);
        assert!(matches!(&out.to_home[..], [ToHome::BusRd { .. }]), "{out:?}");
    }
}
