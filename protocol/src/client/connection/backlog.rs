//! Sends and cache writes that wait in the client, so that a renewal never waits behind them in the socket.
//!
//! A busy node reads only so far ahead on a connection. If a program sent more than that, everything after it would
//! wait in the socket's buffers, where nothing can overtake. So only a [`SendWindow`] of them is in flight, and
//! all other requests are written at once.
//!
//! # Invariants
//! - The sends to one queue leave the backlog in their order, unless their time is up. So do the fenced writes, and the
//!   other writes.
//! - No request overtakes one that requires a grant or a delivery which it names. It takes that one along instead.

use std::collections::{HashSet, VecDeque};

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::client::required_tokens::RequiredTokens;
use crate::command::Request;
use crate::handshake::offers::FullHeader;
use crate::new_work::{ITEM_BYTES, NewWork, REQUEST_BYTES, Subject, batch_items, required_tokens};

use super::in_flight::{Outcome, Permits};
use super::send_window::SendWindow;

/// What a request costs. None for one that never joins the backlog for its own sake.
pub(super) fn cost_of(request: &Request) -> Option<usize> {
    let is_bulk = matches!(NewWork::of(request), Some(NewWork::Send | NewWork::Write));
    is_bulk.then(|| REQUEST_BYTES + request.effect().payload_bytes + batch_items(request) * ITEM_BYTES)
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
    fn subject(&self) -> Subject<'_> {
        Subject::of(&self.request, !self.tokens.is_empty())
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    /// These go first and may use the spare room of the window, because a request that must not wait is among them.
    urgent: VecDeque<Held>,
    waiting: VecDeque<Held>,
    /// Those of both lines.
    required: RequiredTokens,
    window: SendWindow,
}

impl Backlog {
    /// Whether a request that costs so much may be written now.
    #[inline]
    pub(super) fn lets_pass(&self, cost: usize, request: &Request) -> bool {
        match cost {
            0 => self.required.named_by(request).is_empty(),
            _ => self.urgent.is_empty() && self.waiting.is_empty() && self.window.has_room(),
        }
    }

    pub(super) fn expect_renewals(&mut self) {
        self.window.expect_renewals();
    }

    /// Adds a request that may not pass.
    pub(super) fn add(&mut self, outgoing: Outgoing, request: Request) {
        if outgoing.cost > 0 {
            let tokens = required_tokens(&request);
            self.required.add(&tokens);
            return self.waiting.push_back(Held { outgoing, request, tokens });
        }
        self.make_urgent(&HashSet::from_iter(self.required.named_by(&request)));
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
        let next = match self.urgent.front_mut() {
            Some(urgent) => {
                Some(urgent).filter(|held| held.outgoing.cost == 0 || self.window.has_spare_room(held.outgoing.cost))
            }
            None => self.waiting.front_mut().filter(|_| self.window.has_room()),
        };
        next.map(|held| &mut held.outgoing)
    }

    pub(super) fn take_next(&mut self) -> Option<(Outgoing, Request)> {
        let Held { outgoing, request, tokens } = self.urgent.pop_front().or_else(|| self.waiting.pop_front())?;
        self.required.remove(&tokens);
        Some((outgoing, request))
    }

    /// Takes the requests that meet a condition.
    pub(super) fn take_where(&mut self, is_meant: impl Fn(&Outgoing) -> bool) -> Vec<Outgoing> {
        let mut taken = Vec::new();
        for line in [&mut self.urgent, &mut self.waiting] {
            for held in std::mem::take(line) {
                if is_meant(&held.outgoing) { taken.push(held) } else { line.push_back(held) }
            }
        }
        taken.iter().for_each(|held| self.required.remove(&held.tokens));
        taken.into_iter().map(|held| held.outgoing).collect()
    }

    /// The earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.urgent.iter().chain(&self.waiting).map(|held| held.outgoing.until).min()
    }

    pub(super) fn note_written(&mut self, cost: usize, now: Instant) {
        self.window.take(cost, now);
    }

    pub(super) fn note_answered(&mut self, cost: usize, written_at: Instant, now: Instant) {
        let is_wanted = !self.waiting.is_empty() || !self.urgent.is_empty();
        self.window.free(cost, written_at, now, is_wanted);
    }
}
