//! Liveness: runs in which nothing goes wrong from some state on. No message is lost, nobody crashes, clocks go on.
//!
//! A search that loses messages cannot tell a client that waits from one that waits forever. So such a run is played to
//! the end from some states of the search, and from every state in which only the clock is left: every client must be
//! answered, and every node must be able to read and write afterwards.

use super::action::Action;
use super::world::{KEYS, Limits, RETRY_US, Want, World};

/// Retries after which every client must have been answered. All leases expire twice within that time.
const ROUNDS_MAX: usize = 16;
/// How often a client may be told that a lease has just expired.
const TRIES_MAX: usize = 4;

impl World {
    /// Delivers all messages, commits all entries and flushes all journals, until nothing is left.
    pub(super) fn settle(&mut self, limits: &Limits) {
        for _ in 0..100 {
            let flights = std::mem::take(&mut self.flights);
            for flight in flights.values() {
                self.deliver(flight);
            }
            let mut steps = Vec::new();
            self.steps(&mut steps);
            steps.retain(|step| matches!(step, Action::Commit | Action::Flush(_)));
            if flights.is_empty() && steps.is_empty() {
                return;
            }
            for step in steps {
                self.take(limits, &step);
            }
        }
        panic!("the messages never end: {:?}", self.flights.values());
    }

    /// Goes on without mishaps until a condition holds. False if it never does.
    pub(super) fn goes_on(&mut self, limits: &Limits, until: impl Fn(&Self) -> bool) -> bool {
        for round in 0..ROUNDS_MAX {
            if round > 0 {
                self.advance(self.now_us + RETRY_US);
            }
            for at in 1..=self.nodes.len() {
                self.hear(at);
                self.tick(at);
            }
            self.settle(limits);
            if until(self) {
                return true;
            }
        }
        false
    }

    /// Whether every node that is not draining can serve lines.
    pub(super) fn is_up(&self) -> bool {
        self.nodes.iter().all(|node| node.drains || node.agent.valid_tag(self.now_us).is_some())
    }

    /// A client reads or writes, and tries again if it is told to. Returns whether it succeeds.
    pub(super) fn is_served(&mut self, limits: &Limits, at: usize, key: usize, writes: bool) -> bool {
        for _ in 0..TRIES_MAX {
            let done = self.seen.done;
            // Each try writes another value, because a refused write must never be done.
            let want = if writes { Want::Write(Some(self.value())) } else { Want::Read };
            let hit = self.hits(at, key, &want);
            self.ask(at, key, want);
            if !self.goes_on(limits, |world| world.waits.is_empty() && world.is_up()) {
                return false;
            }
            if hit || self.seen.done > done {
                return true;
            }
        }
        false
    }

    /// Plays a run without mishaps from here, and returns what is wrong with it. `lost`: the messages on their way are
    /// lost.
    pub(super) fn gets_stuck(&self, limits: &Limits, lost: bool) -> Option<String> {
        let mut world = self.clone();
        if lost {
            world.flights.clear();
        }
        if !world.goes_on(limits, |world| world.waits.is_empty() && world.is_up()) {
            return Some(format!("lost: {lost}, unanswered: {:?}, all up: {}", world.waits, world.is_up()));
        }
        let stays = |at: &usize| !self.nodes[at - 1].drains;
        for (key, name) in KEYS.iter().enumerate().take(limits.keys) {
            // A node that lost its disk has lost its values too. A write replaces them.
            let writer = (1..=limits.nodes).rev().find(stays).unwrap_or(1);
            if !world.is_served(limits, writer, key, true) {
                return Some(format!("lost: {lost}, n{writer} cannot write {name}"));
            }
            for at in (1..=limits.nodes).filter(stays) {
                if !world.is_served(limits, at, key, false) {
                    return Some(format!("lost: {lost}, n{at} cannot read {name}"));
                }
            }
        }
        let broken = world.seen.broken.iter().next();
        broken.map(|(property, why)| format!("lost: {lost}, {property}: {why}"))
    }
}
