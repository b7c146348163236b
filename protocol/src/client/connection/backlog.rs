//! Sends and cache writes that wait in the client, so that a renewal never waits behind them in the socket.
//!
//! A busy node reads only a few MiB of a connection ahead. If a program sent more than that, everything after it would
//! wait in the socket's buffers, where nothing can overtake. So only [`BYTES_MAX`] of such requests are in flight, and
//! all other requests are written at once.
//!
//! # Invariants
//! - The sends to one queue leave the backlog in their order, unless their time is up. So do the fenced writes, and the
//!   other writes.
//! - No request overtakes one that requires a grant or a delivery which it names. It takes that one along instead.

use std::collections::{HashMap, HashSet, VecDeque};

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::command::Request;
use crate::handshake::offers::FullHeader;
use crate::new_work::{Follows, NewWork, required_tokens};
use crate::spec::Sends;

use super::in_flight::{Outcome, Permits};

/// What the requests in flight may cost together. One more may begin while they cost less.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// What a request costs beside its payload, here and in the node. So sends take at most half of a connection's slots.
const REQUEST_BYTES: usize = 2 * 1024;

/// What a request costs. None for one that never joins the backlog for its own sake.
pub(super) fn cost_of(request: &Request) -> Option<usize> {
    let is_bulk = matches!(NewWork::of(request), Some(NewWork::Send | NewWork::Write));
    is_bulk.then(|| REQUEST_BYTES + request.effect().payload_bytes)
}

/// A request on its way to the socket, without its content.
pub(super) struct Outgoing {
    pub(super) id: u64,
    pub(super) header: FullHeader,
    /// The request's deadline.
    pub(super) until: Instant,
    /// When its caller stops waiting for the node's answer.
    pub(super) given_up_at: Instant,
    pub(super) cost: usize,
    /// A send or a write takes its slot only when it is written.
    pub(super) permits: Option<Permits>,
    pub(super) reply: oneshot::Sender<Outcome>,
}

struct Held {
    outgoing: Outgoing,
    request: Request,
    /// The grants and deliveries that it needs, which a later request could end.
    tokens: Vec<u64>,
}

impl Held {
    /// Requests with the same subject keep their order.
    fn subject(&self) -> (Option<&str>, bool) {
        match self.request.sends() {
            Sends::Only(queue) => (Some(queue), false),
            Sends::WithOtherSteps | Sends::Nothing => (None, !self.tokens.is_empty()),
        }
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    /// These go first and regardless of their cost, because a request that must not wait is among them.
    urgent: VecDeque<Held>,
    waiting: VecDeque<Held>,
    /// How many requests of both lines require each token.
    required: HashMap<u64, usize>,
    in_flight_bytes: usize,
}

impl Backlog {
    /// Whether a request that costs so much may be written now.
    #[inline]
    pub(super) fn lets_pass(&self, cost: usize, request: &Request) -> bool {
        match cost {
            0 => self.required.is_empty() || self.tokens_named_by(request).is_empty(),
            _ => self.urgent.is_empty() && self.waiting.is_empty() && self.in_flight_bytes < BYTES_MAX,
        }
    }

    /// The tokens that a request names, as far as requests of the backlog require them.
    fn tokens_named_by(&self, request: &Request) -> Vec<u64> {
        match Follows::of(request) {
            Follows::Tokens(tokens) => tokens.into_iter().filter(|token| self.required.contains_key(token)).collect(),
            Follows::AnyToken => self.required.keys().copied().collect(),
            Follows::Nothing | Follows::Takes => Vec::new(),
        }
    }

    /// Adds a request that may not pass.
    pub(super) fn add(&mut self, outgoing: Outgoing, request: Request) {
        if outgoing.cost > 0 {
            let tokens = required_tokens(&request);
            tokens.iter().for_each(|token| *self.required.entry(*token).or_default() += 1);
            return self.waiting.push_back(Held { outgoing, request, tokens });
        }
        self.make_urgent(&HashSet::from_iter(self.tokens_named_by(&request)));
        self.urgent.push_back(Held { outgoing, request, tokens: Vec::new() });
    }

    /// Makes the requests urgent that require one of these tokens, with the earlier ones of their subjects.
    fn make_urgent(&mut self, tokens: &HashSet<u64>) {
        let mut subjects = HashSet::new();
        let mut is_urgent = vec![false; self.waiting.len()];
        for (position, held) in self.waiting.iter().enumerate().rev() {
            if held.tokens.iter().any(|token| tokens.contains(token)) {
                subjects.insert(held.subject());
            }
            is_urgent[position] = subjects.contains(&held.subject());
        }
        for (held, is_urgent) in std::mem::take(&mut self.waiting).into_iter().zip(is_urgent) {
            if is_urgent { &mut self.urgent } else { &mut self.waiting }.push_back(held);
        }
    }

    /// The next request, if it may be written once it has a slot.
    #[inline]
    pub(super) fn next(&mut self) -> Option<&mut Outgoing> {
        let has_room = self.in_flight_bytes < BYTES_MAX;
        self.urgent.front_mut().or(self.waiting.front_mut().filter(|_| has_room)).map(|held| &mut held.outgoing)
    }

    pub(super) fn take_next(&mut self) -> Option<(Outgoing, Request)> {
        let Held { outgoing, request, tokens } = self.urgent.pop_front().or_else(|| self.waiting.pop_front())?;
        self.forget(&tokens);
        Some((outgoing, request))
    }

    fn forget(&mut self, tokens: &[u64]) {
        for token in tokens {
            let count = self.required.get_mut(token).expect("the token of a held request is counted");
            *count -= 1;
            if *count == 0 {
                self.required.remove(token);
            }
        }
    }

    /// Takes the requests that meet a condition.
    pub(super) fn take_where(&mut self, is_meant: impl Fn(&Outgoing) -> bool) -> Vec<Outgoing> {
        let mut taken = Vec::new();
        for line in [&mut self.urgent, &mut self.waiting] {
            for held in std::mem::take(line) {
                if is_meant(&held.outgoing) { taken.push(held) } else { line.push_back(held) }
            }
        }
        taken.iter().for_each(|held| self.forget(&held.tokens));
        taken.into_iter().map(|held| held.outgoing).collect()
    }

    /// The earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.urgent.iter().chain(&self.waiting).map(|held| held.outgoing.until).min()
    }

    pub(super) fn note_written(&mut self, cost: usize) {
        self.in_flight_bytes += cost;
    }

    pub(super) fn note_answered(&mut self, cost: usize) {
        self.in_flight_bytes -= cost;
    }
}
