//! The requests of one kind that wait for their turn.
//!
//! Each connection has a line for each queue that it sends to. The lines take turns by start-time fair queueing: the
//! first request of a line has a *turn*, and the lowest turn goes next. A request that is served moves its line's next
//! turn on by its cost, so every line gets the same share of the bytes. A line that has just formed waits for one round
//! at most, however long the others are and however large its request is. A cost counts once for each line of its
//! identity, so that identities get equal shares too.
//!
//! # Invariants
//! - The requests of a line leave in their order of arrival, unless they are refused.
//! - Each line that has a request has exactly one turn.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use trine_primitives::ledger::Identity;
use trine_protocol::Request;
use trine_protocol::new_work::required_tokens;

use super::class;
use crate::asker::Asker;
use crate::effect::RequestId;

/// A connection, and the [subject](class::subject) of the line.
type LineId = (u64, u64);
/// A request's line, and the number of its arrival.
type Place = (LineId, u64);

/// A request that waits.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) asker: Asker,
    pub(crate) request: Request,
    pub(super) since_us: u64,
    /// From this instant on, too little of its time is left to execute it.
    latest_us: u64,
    tokens: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Lines {
    /// Boxed, because the tree moves its values with every change.
    waiting: BTreeMap<Place, Box<Waiting>>,
    arrivals: u64,
    turn_of: BTreeMap<LineId, u64>,
    /// By turn, and then by the arrival of the line's first request.
    by_turn: BTreeMap<(u64, u64), LineId>,
    served_turn: u64,
    lines_of: BTreeMap<Identity, u64>,
    by_latest: BTreeSet<(u64, Place)>,
    /// Those that require a token, by their connection and that token.
    by_token: BTreeSet<(u64, u64, Place)>,
    by_client: BTreeMap<RequestId, Place>,
}

fn places_in(line: LineId) -> RangeInclusive<Place> {
    (line, 0)..=(line, u64::MAX)
}

impl Lines {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn add(&mut self, asker: Asker, request: Request, since_us: u64, latest_us: u64) {
        let tokens = required_tokens(&request);
        let line = (asker.connection, class::subject(&request, !tokens.is_empty()));
        self.arrivals += 1;
        let place = (line, self.arrivals);
        self.by_latest.insert((latest_us, place));
        self.by_token.extend(tokens.iter().map(|token| (asker.connection, *token, place)));
        self.by_client.insert(asker.client, place);
        self.waiting.insert(place, Box::new(Waiting { asker, request, since_us, latest_us, tokens }));
        if !self.turn_of.contains_key(&line) {
            self.give_turn(line, class::REQUEST_COST);
        }
    }

    /// Gives a turn to the first request of a line, if it has one. `cost` is that of the request before it.
    fn give_turn(&mut self, line: LineId, cost: u64) {
        let Some(((_, arrival), first)) = self.waiting.range(places_in(line)).next() else { return };
        let lines = self.lines_of.entry(first.asker.payer.identity().clone()).or_default();
        *lines += 1;
        let turn = self.served_turn + cost * *lines;
        self.turn_of.insert(line, turn);
        self.by_turn.insert((turn, *arrival), line);
    }

    /// Removes a request out of turn, which costs its line nothing.
    fn remove(&mut self, place: Place) -> Box<Waiting> {
        self.remove_at_cost(place, class::REQUEST_COST)
    }

    fn remove_at_cost(&mut self, place: Place, cost: u64) -> Box<Waiting> {
        let (line, arrival) = place;
        let removed = self.waiting.remove(&place).expect("the indexes have only requests that wait");
        self.by_latest.remove(&(removed.latest_us, place));
        for token in &removed.tokens {
            self.by_token.remove(&(removed.asker.connection, *token, place));
        }
        self.by_client.remove(&removed.asker.client);
        let was_first = self.by_turn.remove(&(self.turn_of[&line], arrival)).is_some();
        if was_first {
            self.turn_of.remove(&line);
            let identity = removed.asker.payer.identity();
            let lines = self.lines_of.get_mut(identity).expect("a line with a turn is counted");
            *lines -= 1;
            if *lines == 0 {
                self.lines_of.remove(identity);
            }
            self.give_turn(line, cost);
        }
        removed
    }

    /// The request whose turn is next.
    pub(super) fn next(&self) -> Option<&Waiting> {
        let ((_, arrival), line) = self.by_turn.first_key_value()?;
        Some(&self.waiting[&(*line, *arrival)])
    }

    /// When the request arrived whose time runs out first. That is usually the one that has waited longest.
    pub(super) fn most_urgent_since_us(&self) -> Option<u64> {
        self.by_latest.first().map(|(_, place)| self.waiting[place].since_us)
    }

    pub(super) fn take_next(&mut self) -> Option<Box<Waiting>> {
        let (&(turn, arrival), &line) = self.by_turn.first_key_value()?;
        self.served_turn = turn;
        let cost = class::cost(&self.waiting[&(line, arrival)].request);
        Some(self.remove_at_cost((line, arrival), cost))
    }

    /// Takes a request for which it is too late.
    pub(super) fn take_late(&mut self, now_us: u64) -> Option<Box<Waiting>> {
        let &(_, place) = self.by_latest.first().filter(|(latest_us, _)| *latest_us <= now_us)?;
        Some(self.remove(place))
    }

    pub(super) fn take_of_client(&mut self, client: RequestId) -> Option<Box<Waiting>> {
        let place = *self.by_client.get(&client)?;
        Some(self.remove(place))
    }

    /// Takes a connection's requests that require one of these tokens, with those before them in their lines.
    pub(super) fn take_requiring(&mut self, connection: u64, tokens: RangeInclusive<u64>, taken: &mut Vec<Waiting>) {
        let first = (connection, *tokens.start(), ((0, 0), 0));
        let last = (connection, *tokens.end(), ((u64::MAX, u64::MAX), u64::MAX));
        while let Some(&(_, _, (line, arrival))) = self.by_token.range(first..=last).next() {
            self.take_places((line, 0)..=(line, arrival), taken);
        }
    }

    pub(super) fn take_of_connection(&mut self, connection: u64, taken: &mut Vec<Waiting>) {
        self.take_places(((connection, 0), 0)..=((connection, u64::MAX), u64::MAX), taken);
    }

    fn take_places(&mut self, places: RangeInclusive<Place>, taken: &mut Vec<Waiting>) {
        while let Some((&place, _)) = self.waiting.range(places.clone()).next() {
            taken.push(*self.remove(place));
        }
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.by_latest.len(), self.waiting.len(), "times of waiting requests");
        let lines: BTreeSet<LineId> = self.waiting.keys().map(|(line, _)| *line).collect();
        let counted = self.lines_of.values().sum::<u64>() as usize;
        assert_eq!([self.turn_of.len(), self.by_turn.len(), counted], [lines.len(); 3], "turns of lines");
    }
}
