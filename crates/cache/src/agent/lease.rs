//! The node's bus lease: registration, renewal and its end.
//!
//! The holder counts the lease from before it sent the request: a round's number *is* the instant at which it was sent.
//! Two rounds of the same microsecond get different numbers, and the lease is counted shorter by the difference. So an
//! answer to an old round can only grant less.
//!
//! A registration is repeated under its number for half a lease: a new number would void the lease before a slow answer
//! arrives. An expired lease is never renewed: the node drops every clean line, stops serving the dirty ones, and
//! registers again.

use std::collections::VecDeque;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Term;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::{Error, ErrorCode};

use super::slot::{CacheOperation, Leaving, State};
use super::{Agent, AgentTurn};
use crate::line::LineChange;
use crate::message::{LeaseTag, ToHome};

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct BusLease {
    /// Term of the newest home that this node has heard of.
    home: Option<Term>,
    held: Option<Held>,
    /// The newest round, which is also when it was sent first.
    round_us: u64,
    /// When it was sent last.
    sent_us: u64,
    /// The furthest that a round's number has been ahead of the clock.
    ahead_us: u64,
}

impl BusLease {
    /// The tag of the lease, whether it is still valid or not.
    pub(super) fn tag(&self) -> Option<LeaseTag> {
        self.held.map(|held| held.tag)
    }
}

#[derive(Clone, Copy, Debug, Hash)]
struct Held {
    tag: LeaseTag,
    until_us: u64,
}

impl Agent {
    /// There is a home of this term, on some node. If it is new, the node registers with it.
    pub fn home_changed(&mut self, turn: &mut AgentTurn<'_>, term: Term) {
        if self.knows_home(term) {
            return;
        }
        self.set_cause(turn, "a new home");
        self.lease.home = Some(term);
        if self.lease.held.is_some() {
            self.lapse(turn);
        }
        self.register(turn);
    }

    /// Whether it has heard of the home of this term, or of a later one.
    pub fn knows_home(&self, term: Term) -> bool {
        self.lease.home.is_some_and(|known| known >= term)
    }

    /// The tag of the lease, if it is valid at this instant.
    pub fn valid_tag(&self, now_us: u64) -> Option<LeaseTag> {
        self.lease.held.filter(|held| now_us < held.until_us).map(|held| held.tag)
    }

    /// How much longer the lease lasts.
    pub fn lease_left_us(&self, now_us: u64) -> u64 {
        self.lease.held.map_or(0, |held| held.until_us.saturating_sub(now_us))
    }

    /// Handles the passing of time: renews the lease, and repeats what was not answered.
    pub fn tick(&mut self, turn: &mut AgentTurn<'_>) {
        self.set_cause(turn, "time has passed");
        self.check_lapse(turn);
        match self.lease.held {
            Some(_) => self.renew_if_due(turn, turn.now_us),
            None if turn.now_us.saturating_sub(self.lease.sent_us) >= self.config.retry_us => {
                self.repeat_registration(turn);
            }
            None => {}
        }
        if let Some(tag) = self.valid_tag(turn.now_us)
            && self.owns_nothing()
            && !self.released
            && turn.now_us >= self.release_us
        {
            self.release_us = turn.now_us + self.config.retry_us;
            turn.out.to_home.push(ToHome::Release { incarnation: self.incarnation, tag });
        }
        while let Some(key) = self.lines.pop_due(turn.now_us) {
            self.on_due(turn, &key);
        }
        self.tend_full_write_backs(turn);
        self.repeat_fill_requests(turn);
        self.tend_audit(turn);
    }

    /// Asks for a lease again, unless the node has one.
    pub fn repeat_registration(&mut self, turn: &mut AgentTurn<'_>) {
        if self.lease.held.is_some() {
            return;
        }
        let since_us = turn.now_us.saturating_sub(self.lease.round_us);
        if since_us >= self.config.lease_us / 2 || bugs::has(Bug::RegistrationRenumbered) {
            self.register(turn);
        } else {
            self.lease.sent_us = turn.now_us;
            self.send_registration(turn);
        }
    }

    /// Renews the lease now if the renewal is due by `by_us`.
    pub fn renew_if_due(&mut self, turn: &mut AgentTurn<'_>, by_us: u64) {
        let Some(held) = self.lease.held.filter(|_| self.renewal_is_due(by_us)) else { return };
        let round = self.next_round(turn.now_us);
        turn.out.to_home.push(ToHome::Renew { tag: held.tag, round });
        self.send_report(turn);
    }

    /// Renews the lease now, unless a round has been sent since that time.
    pub(super) fn renew_once_after(&mut self, turn: &mut AgentTurn<'_>, time_us: u64) {
        if self.lease.round_us <= time_us {
            self.renew_if_due(turn, u64::MAX);
        }
    }

    /// When the newest round was sent that the home has answered. None without a lease.
    pub(super) fn answered_round_us(&self) -> Option<u64> {
        self.lease.held.map(|held| held.until_us.saturating_sub(self.config.holder_lease_us()))
    }

    fn renewal_is_due(&self, by_us: u64) -> bool {
        by_us.saturating_sub(self.lease.round_us) >= self.config.renew_us
    }

    /// Whether no tick until this instant has work, but for an audit.
    pub fn rests(&self, until_us: u64) -> bool {
        self.valid_tag(until_us).is_some()
            && !self.renewal_is_due(until_us)
            && !self.lines.is_any_due(until_us)
            && self.full_write_backs.is_empty()
            && self.fill_waiters.is_empty()
            && self.unused_fills.is_empty()
            && !self.draining
    }

    /// Numbers a round by the clock, and higher than the one before.
    fn next_round(&mut self, now_us: u64) -> u64 {
        self.lease.round_us = now_us.max(self.lease.round_us + 1);
        self.lease.ahead_us = self.lease.ahead_us.max(self.lease.round_us - now_us);
        self.lease.round_us
    }

    /// Asks for a new lease.
    fn register(&mut self, turn: &mut AgentTurn<'_>) {
        self.lease.sent_us = self.next_round(turn.now_us);
        self.send_registration(turn);
    }

    fn send_registration(&mut self, turn: &mut AgentTurn<'_>) {
        // No home waits for a node that has left the bus, so it must not come back.
        if self.released {
            return;
        }
        let round = self.lease.round_us;
        let home = self.lease.home.unwrap_or_default();
        turn.out.to_home.push(ToHome::Register { incarnation: self.incarnation, round, home });
    }

    pub(super) fn registered(&mut self, turn: &mut AgentTurn<'_>, tag: LeaseTag, round: u64) {
        // Only the newest number counts: the home forgets the lines of an older registration when it hears a newer one.
        let until_us = round.saturating_sub(self.lease.ahead_us) + self.config.holder_lease_us();
        let is_newest = round == self.lease.round_us && self.lease.home.is_none_or(|known| known <= tag.term);
        if self.released || self.lease.held.is_some() || !is_newest || turn.now_us >= until_us {
            return;
        }
        self.lease.home = Some(tag.term);
        self.lease.held = Some(Held { tag, until_us });
        turn.out.publish.push(LineChange::Lease(tag, until_us));
        for key in self.lines.keys(|_| true) {
            if bugs::has(Bug::LinesKeptAcrossLeases) || bugs::has(Bug::OwnerResumes) {
                self.publish(turn, &key);
            }
            self.on_due(turn, &key);
            self.serve_waiting(turn, &key);
        }
    }

    pub(super) fn renewed(&mut self, turn: &mut AgentTurn<'_>, tag: LeaseTag, round: u64) {
        let Some(held) = &mut self.lease.held else { return };
        if held.tag != tag
            || (turn.now_us >= held.until_us && !bugs::has(Bug::LapsedLeaseRenewed))
            || round > self.lease.round_us
        {
            return;
        }
        let sent_us = round.saturating_sub(self.lease.ahead_us);
        let from_us = if bugs::has(Bug::BusLeaseFromAnswer) { turn.now_us } else { sent_us };
        held.until_us = held.until_us.max(from_us + self.config.holder_lease_us());
        turn.out.publish.push(LineChange::Lease(tag, held.until_us));
    }

    /// The home says that the lease has expired.
    pub(super) fn lapsed_at_home(&mut self, turn: &mut AgentTurn<'_>, tag: LeaseTag) {
        if self.lease.held.is_some_and(|held| held.tag == tag) {
            self.lapse(turn);
            self.register(turn);
        }
    }

    /// Ends the lease and asks for a new one, for example because the node's clock may have stood still while the lease
    /// expired. Answers to what it asked before are worth nothing either.
    pub fn doubt_lease(&mut self, turn: &mut AgentTurn<'_>) {
        if self.lease.held.is_some() {
            self.lapse(turn);
        }
        self.register(turn);
    }

    /// The home says that this node owns nothing. The node drops its lines and then its lease, so that no request waits
    /// for either.
    pub(super) fn leave_the_bus(&mut self, turn: &mut AgentTurn<'_>, tag: LeaseTag) {
        if !self.owns_nothing() || self.valid_tag(turn.now_us) != Some(tag) {
            return;
        }
        mark(Rare::BusLeft);
        self.released = true;
        self.end_lease(turn);
        turn.out.to_home.push(ToHome::Leave { incarnation: self.incarnation, tag });
    }

    /// Ends the lease if it has expired.
    pub(super) fn check_lapse(&mut self, turn: &mut AgentTurn<'_>) {
        let ended = self.lease.held.is_some_and(|held| turn.now_us >= held.until_us);
        if ended && !bugs::has(Bug::LapsedLeaseRenewed) {
            mark(Rare::LeaseLapsed);
            self.lapse(turn);
            self.register(turn);
        }
    }

    fn lapse(&mut self, turn: &mut AgentTurn<'_>) {
        self.set_cause(turn, "the bus lease ended");
        self.counts.lapses += 1;
        self.end_lease(turn);
    }

    /// Drops every clean line, stops serving the dirty ones, and refuses the operations that wait under the old lease.
    fn end_lease(&mut self, turn: &mut AgentTurn<'_>) {
        self.lease.held = None;
        turn.out.retract_all();
        for key in self.lines.keys(|_| true) {
            self.lapse_line(&key);
            let slot = self.lines.get_mut(&key).expect("listed above");
            // A write that was sent to the home is not among them: the log knows it by its number. A client that asked
            // for the write-back of a line in MI gets it.
            let is_leaving = matches!(slot.state, State::Leaving(_));
            let may_wait = |operation: &CacheOperation| is_leaving && *operation == CacheOperation::WriteBack;
            let (waiting, refused): (VecDeque<_>, VecDeque<_>) =
                std::mem::take(&mut slot.waiting).into_iter().partition(|(_, operation)| may_wait(operation));
            slot.waiting = waiting;
            for (caller, _) in refused {
                let error = self.no_lease();
                self.reply(turn, caller, Err(error));
            }
            self.lines.schedule(&key, None);
            self.lines.tidy(&key);
        }
    }

    /// The state of a line without its lease: an owned one is in MI, to be written back under the next lease.
    pub(super) fn lapse_line(&mut self, key: &str) {
        let next = match self.take(key) {
            State::Owned(owned) => State::Leaving(Box::new(Leaving {
                epoch: owned.epoch,
                value: owned.newest().clone(),
                dirty: owned.newest().version.count > owned.stored_count,
                dirty_since_us: Some(owned.dirty_since_us),
                poisoned: true,
                callers: owned.unflushed.iter().map(|it| (it.caller, it.value.version, it.sum)).collect(),
                large_sent: None,
            })),
            State::Leaving(leaving) => State::Leaving(Box::new(Leaving { poisoned: true, ..*leaving })),
            State::Writing(writing) => State::Writing(writing),
            State::Clean(clean) if bugs::has(Bug::LinesKeptAcrossLeases) => State::Clean(clean),
            State::Invalid | State::Clean(_) | State::Reading(_) => State::Invalid,
        };
        self.set(key, next);
    }

    pub fn no_lease(&self) -> Error {
        let what = format!(
            "{} has no valid bus lease of {}: its home is away or changing. Try again, or ask another node",
            self.node, self.group
        );
        Error::new(ErrorCode::BusLeaseLapsed, what).retry_after(250)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Scene, TAG};
    use super::*;
    use crate::{Config, Mutation, ToNode};

    #[test]
    fn a_node_that_leaves_the_bus_drops_its_lines_first_and_never_comes_back() {
        let mut scene = Scene::new(Config::default());
        let early = scene.act(|agent, turn| agent.handle(turn, ToNode::Released { tag: TAG }));
        assert!(early.to_home.is_empty() && early.retract.is_empty(), "it did not ask: {early:?}");
        scene.act(|agent, turn| agent.drain(turn));
        let out = scene.act(|agent, turn| agent.handle(turn, ToNode::Released { tag: TAG }));
        assert_eq!(out.retract, [LineChange::DropAll]);
        assert!(matches!(&out.to_home[..], [ToHome::Leave { tag: TAG, .. }]), "{out:?}");
        scene.now_us += 10 * Config::default().lease_us;
        let mut later = scene.act(|agent, turn| agent.tick(turn)).to_home;
        later.extend(scene.act(|agent, turn| agent.home_changed(turn, 2)).to_home);
        assert!(later.is_empty(), "{later:?}");
        let round = scene.now_us;
        let tag = LeaseTag { term: 2, number: 1 };
        let given = scene.act(|agent, turn| agent.handle(turn, ToNode::Registered { tag, round }));
        assert!(given.publish.is_empty(), "{given:?}");
    }

    #[test]
    fn a_second_round_of_the_same_instant_gives_no_longer_lease() {
        let mut scene = Scene::new(Config::default());
        let out = scene.act(|agent, turn| {
            agent.home_changed(turn, 2);
            agent.home_changed(turn, 3);
        });
        let [_, ToHome::Register { round, .. }] = out.to_home[..] else { panic!("{out:?}") };
        assert!(round > scene.now_us, "rounds are told apart");
        let tag = LeaseTag { term: 3, number: 1 };
        let given = scene.act(|agent, turn| agent.handle(turn, ToNode::Registered { tag, round }));
        let until_us = scene.now_us + Config::default().holder_lease_us();
        assert_eq!(given.publish, [LineChange::Lease(tag, until_us)]);
    }

    #[test]
    fn a_home_that_is_far_away_grants_a_lease_and_answers_reads() {
        let mut scene = Scene::new(Config::default());
        scene.now_us += 1_000;
        let mut sent = scene.act(|agent, turn| agent.home_changed(turn, 2)).to_home;
        let asked_us = scene.now_us;
        for _ in 0..4 {
            scene.now_us += Config::default().retry_us;
            sent.extend(scene.act(|agent, turn| agent.tick(turn)).to_home);
        }
        assert_eq!(sent.len(), 5, "{sent:?}");
        let ToHome::Register { round, .. } = sent[0] else { panic!("{sent:?}") };
        assert!(sent.iter().all(|message| *message == sent[0]), "{sent:?}");
        let tag = LeaseTag { term: 2, number: 1 };
        let given = scene.act(|agent, turn| agent.handle(turn, ToNode::Registered { tag, round }));
        let until_us = asked_us + Config::default().holder_lease_us();
        assert_eq!(given.publish, [LineChange::Lease(tag, until_us)], "it counts from the first request");

        let mut reads = scene.act(|agent, turn| agent.operation(turn, 7, "k", CacheOperation::Get)).to_home;
        for _ in 0..2 {
            scene.now_us += Config::default().retry_us;
            reads.extend(scene.act(|agent, turn| agent.tick(turn)).to_home);
        }
        let reads: Vec<u64> = reads
            .iter()
            .filter_map(|it| if let ToHome::BusRd { request, .. } = it { Some(*request) } else { None })
            .collect();
        assert_eq!(reads.len(), 3);
        let value = crate::Versioned::new(Default::default(), Some("v".into()));
        let state = trine_protocol::cache::LineState::S;
        let filled =
            ToNode::Filled { request: reads[0], key: "k".into(), tag, state, value, writer: None, left_ms: None };
        let out = scene.act(|agent, turn| agent.handle(turn, filled));
        assert!(matches!(&out.reply[..], [(7, Ok(_))]), "{out:?}");
        assert!(matches!(&out.publish[..], [LineChange::Put(..)]), "the copy is kept: {out:?}");
    }

    #[test]
    fn after_a_pause_neither_the_lease_nor_what_was_asked_before_counts() {
        let mut scene = Scene::new(Config::default());
        let asked = scene.now_us;
        let out = scene.act(|agent, turn| agent.doubt_lease(turn));
        assert_eq!(out.retract, [LineChange::DropAll]);
        let [ToHome::Register { round, .. }] = out.to_home[..] else { panic!("{out:?}") };
        let tag = LeaseTag { term: 1, number: 2 };
        for (round, counts) in [(asked, false), (round, true)] {
            let given = scene.act(|agent, turn| agent.handle(turn, ToNode::Registered { tag, round }));
            assert_eq!(!given.publish.is_empty(), counts, "{given:?}");
        }
    }

    #[test]
    fn a_registration_that_nobody_answers_gets_a_new_number_while_the_lease_is_still_worth_something() {
        let mut scene = Scene::new(Config::default());
        scene.now_us += 1_000;
        scene.act(|agent, turn| agent.home_changed(turn, 2));
        let asked_us = scene.now_us;
        scene.now_us += Config::default().lease_us / 2;
        let out = scene.act(|agent, turn| agent.tick(turn));
        assert!(matches!(out.to_home[..], [ToHome::Register { round, .. }] if round > asked_us), "{out:?}");
    }

    #[test]
    fn a_write_that_was_refused_at_the_end_of_the_lease_is_not_done_afterwards() {
        let mut scene = Scene::new(Config::default());
        let out =
            scene.act(|agent, turn| agent.operation(turn, 1, "k", CacheOperation::Write(Mutation::put("old".into()))));
        let Some(ToHome::BusRdX { write, .. }) = out.to_home.first() else { panic!("{out:?}") };
        let owned =
            ToNode::Owned { write: *write, key: "k".into(), tag: TAG, epoch: 9, owns: true, sum: None, steps: None };
        scene.act(|agent, turn| agent.handle(turn, owned));
        // The line is on its way back: the next write waits for that.
        scene.act(|agent, turn| agent.operation(turn, 2, "k", CacheOperation::WriteBack));
        let waits =
            scene.act(|agent, turn| agent.operation(turn, 3, "k", CacheOperation::Write(Mutation::put("new".into()))));
        assert_eq!(waits.reply, []);
        let lapsed = scene.act(|agent, turn| agent.handle(turn, ToNode::Lapsed { tag: TAG }));
        assert!(
            matches!(&lapsed.reply[..], [(3, Err(error))] if error.code == ErrorCode::BusLeaseLapsed),
            "{lapsed:?}"
        );
        let (round, tag) = (scene.now_us + 1, LeaseTag { term: 1, number: 2 });
        scene.now_us = round;
        scene.act(|agent, turn| agent.handle(turn, ToNode::Registered { tag, round }));
        let version = trine_protocol::cache::Version { epoch: 9, count: 0 };
        let state = trine_protocol::cache::LineState::I;
        let ended = ToNode::WrittenBack { key: "k".into(), epoch: 9, version, ended: true, state, tag };
        let later = scene.act(|agent, turn| agent.handle(turn, ended));
        assert!(!later.to_home.iter().any(|message| matches!(message, ToHome::BusRdX { .. })), "{later:?}");
        assert!(!later.reply.iter().any(|(caller, _)| *caller == 3), "{later:?}");
    }

    /// Sends a write twice, and then hears that the log has refused the request at that index. Returns the answers to
    /// the caller.
    fn replies_if_refused(index: usize) -> usize {
        let mut scene = Scene::new(Config::default());
        let write = CacheOperation::Write(Mutation::put("new".into()));
        let mut sent = scene.act(|agent, turn| agent.operation(turn, 1, "k", write)).to_home;
        scene.now_us += Config::default().retry_us;
        sent.extend(scene.act(|agent, turn| agent.tick(turn)).to_home);
        let requests: Vec<_> = sent
            .iter()
            .filter_map(
                |it| if let ToHome::BusRdX { request, write, .. } = it { Some((*request, *write)) } else { None },
            )
            .collect();
        assert_eq!(requests.len(), 2, "{sent:?}");
        let (request, write) = requests[index];
        let error = trine_protocol::Error::new(ErrorCode::ConditionFailed, "");
        let failed = ToNode::WriteFailed { request, write, key: "k".into(), error, stored: false };
        scene.act(|agent, turn| agent.handle(turn, failed)).reply.len()
    }

    #[test]
    fn a_write_does_not_end_with_the_refusal_of_its_first_request() {
        assert_eq!((replies_if_refused(0), replies_if_refused(1)), (0, 1));
        let planted =
            trine_primitives::bugs::with(trine_primitives::bugs::Bug::FirstRefusalCounts, || replies_if_refused(0));
        assert_eq!(planted, 1, "this test would notice");
    }
}
