//! The right to fill a key that does not exist: one client in the cluster has it at a time, the others wait.
//!
//! The home keeps it in memory and loses it with its term. A token is unique over all terms, so a late fill under an
//! older home's right is refused. Any write of the key ends the right, and the clients that wait are told to read
//! again.

use std::collections::{BTreeSet, VecDeque};

use trine_base::ids::NodeId;
use trine_protocol::cache::{EndFills, Keys};
use trine_protocol::limits::KEYS_MAX;
use trine_protocol::{Error, ErrorCode};

use super::directory::BusRequest;
use super::{Home, HomeTurn, LeaderView};
use crate::message::{FillAnswer, ToNode};

/// The right to fill one key.
#[derive(Clone, Debug, Hash)]
pub(super) struct FillRight {
    token: u64,
    holder: FillRequest,
    until_us: u64,
    /// Requests behind the holder's, oldest first.
    waiting: VecDeque<FillRequest>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct FillRequest {
    node: NodeId,
    number: u64,
    lease_ms: u32,
}

impl FillRequest {
    fn repeats(&self, other: &Self) -> bool {
        (self.node, self.number) == (other.node, other.number)
    }

    fn answer(&self, turn: &mut HomeTurn<'_>, key: &str, answer: FillAnswer) {
        turn.send(self.node, ToNode::FillAnswered { request: self.number, key: key.to_owned(), answer });
    }
}

impl FillRight {
    /// How many requests there are, the holder's included.
    pub(super) fn requests(&self) -> usize {
        1 + self.waiting.len()
    }
}

impl Home {
    /// A node asks for the right to fill a key that has no owner.
    pub(super) fn request_fill_right(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        request: &BusRequest,
        lease_ms: u32,
    ) {
        let request = FillRequest { node: request.node, number: request.number, lease_ms };
        if self.newest(turn.memory, key).value.is_some() {
            return request.answer(turn, key, FillAnswer::Written);
        }
        let has_room = self.directory.len() < self.config.directory_max || self.directory.contains(key);
        let now_us = turn.now_us();
        let expired = |right: &mut FillRight| right.until_us <= now_us;
        if let Some(mut right) = self.directory.get_mut(key).and_then(|entry| entry.fill_right.take_if(expired)) {
            right.waiting.push_back(request);
            return self.pass_on_fill_right(turn, key, right);
        }
        match self.directory.get_mut(key).and_then(|entry| entry.fill_right.as_mut()) {
            Some(right) if right.holder.repeats(&request) => {
                let token = right.token;
                request.answer(turn, key, FillAnswer::Yours { token });
            }
            Some(right) if right.waiting.iter().any(|other| other.repeats(&request)) => {}
            Some(right) if right.waiting.len() < self.config.waiting_max => right.waiting.push_back(request),
            None if has_room => self.grant_fill_right(turn, key, request, VecDeque::new()),
            _ => {
                let what = format!("too many requests wait to fill key '{key}' at its home");
                let error = Error::new(ErrorCode::Overloaded, what).retry_after(100);
                request.answer(turn, key, FillAnswer::Refused(error));
            }
        }
    }

    fn grant_fill_right(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        holder: FillRequest,
        waiting: VecDeque<FillRequest>,
    ) {
        self.last_transaction += 1;
        let token = self.last_transaction;
        let until_us = turn.now_us() + u64::from(holder.lease_ms) * 1_000;
        let entry = self.directory.entry(key);
        entry.fill_right = Some(FillRight { token, holder, until_us, waiting });
        self.fill_deadlines.insert((until_us, key.to_owned()));
        holder.answer(turn, key, FillAnswer::Yours { token });
    }

    /// Checks the right that a write names, if it names one.
    pub(super) fn check_fill_right(&self, leader: LeaderView, key: &str, token: u64) -> Result<(), Error> {
        if token == 0 {
            return Ok(());
        }
        let right = self.directory.get(key).and_then(|entry| entry.fill_right.as_ref());
        match right.filter(|right| right.token == token && leader.now_us < right.until_us) {
            Some(_) => Ok(()),
            None => Err(is_over(key)),
        }
    }

    /// The key was written: clients that wait to fill it read it instead.
    pub(super) fn end_fill_right(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        let Some(right) = self.directory.get_mut(key).and_then(|entry| entry.fill_right.take()) else { return };
        self.fill_deadlines.remove(&(right.until_us, key.to_owned()));
        for request in right.waiting {
            request.answer(turn, key, FillAnswer::Written);
        }
    }

    /// Ends the rights to fill under a prefix, and lists a page of the keys to delete. A busy key is among them: its fill
    /// may be on its way into the log, or its value gone and a copy left. The deletion waits behind either.
    ///
    /// # Errors
    /// `NotReady` while nodes may serve copies from the home before.
    pub fn end_fills(&mut self, turn: &mut HomeTurn<'_>, request: &EndFills) -> Result<Keys, Error> {
        let EndFills { prefix, after, .. } = request;
        if !self.is_active(turn.memory, turn.leader) {
            return Err(Error::new(ErrorCode::NotReady, "the group's cache has a new home").retry_after(100));
        }
        if after.is_empty() {
            let filled = self.fill_deadlines.iter().map(|(_, key)| key).filter(|key| key.starts_with(prefix));
            for key in Vec::from_iter(filled.cloned()) {
                self.end_fill_right(turn, &key);
                self.advance(turn, &key);
            }
        }
        let busy = self.busy.range::<String, _>(after.max(prefix)..).take_while(|key| key.starts_with(prefix));
        let busy = busy.filter(|key| *key > after).map(String::as_str).take(KEYS_MAX + 1);
        let stored = turn.memory.keys(prefix, after).map(|(key, _)| key).take(KEYS_MAX + 1);
        let all: BTreeSet<&str> = stored.chain(busy).collect();
        Ok(Keys { more: all.len() > KEYS_MAX, keys: all.into_iter().take(KEYS_MAX).map(str::to_owned).collect() })
    }

    /// The holder does not use its right: the next request gets it.
    pub(super) fn return_fill_right(&mut self, turn: &mut HomeTurn<'_>, key: &str, token: u64) {
        let entry = self.directory.get_mut(key);
        let Some(right) = entry.and_then(|entry| entry.fill_right.take_if(|right| right.token == token)) else {
            return;
        };
        self.pass_on_fill_right(turn, key, right);
    }

    fn pass_on_fill_right(&mut self, turn: &mut HomeTurn<'_>, key: &str, mut right: FillRight) {
        self.fill_deadlines.remove(&(right.until_us, key.to_owned()));
        // A node without a bus lease may be dead. If it is not, it asks again.
        right.waiting.retain(|request| self.leases.valid(request.node, turn.now_us()).is_some());
        match right.waiting.pop_front() {
            Some(next) => self.grant_fill_right(turn, key, next, right.waiting),
            None => self.advance(turn, key),
        }
    }

    /// Passes on the rights that have expired.
    pub(super) fn expire_fill_rights(&mut self, turn: &mut HomeTurn<'_>) {
        while let Some((until_us, key)) = self.fill_deadlines.first().cloned() {
            if turn.now_us() < until_us || !turn.leader.may_act() {
                return;
            }
            self.fill_deadlines.pop_first();
            let expired = |right: &mut FillRight| right.until_us == until_us;
            if let Some(right) = self.directory.get_mut(&key).and_then(|entry| entry.fill_right.take_if(expired)) {
                self.pass_on_fill_right(turn, &key, right);
            }
        }
    }
}

/// The answer to a write under a right that is over.
pub(super) fn is_over(key: &str) -> Error {
    let what = format!("the right to fill key '{key}' is over: it has expired, or somebody wrote the key");
    Error::new(ErrorCode::StaleFill, what)
}
