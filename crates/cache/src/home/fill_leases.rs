//! Fill leases. One client in the cluster at a time may compute the value of a missing key, and the others wait.
//!
//! The home keeps fill leases in memory and loses them with its term. A token is unique over all terms, so a late fill
//! under an older home's lease is refused. Any write of the key ends the lease, and the clients that wait are told to
//! read again.

use std::collections::{BTreeSet, VecDeque};

use trine_primitives::ids::NodeId;
use trine_protocol::cache::{EndFills, Keys};
use trine_protocol::limits::KEYS_MAX;
use trine_protocol::{Error, ErrorCode};

use super::directory::BusRequest;
use super::{Home, HomeTurn, LeaderView};
use crate::message::{FillAnswer, ToNode};

/// The fill lease of one key.
#[derive(Clone, Debug, Hash)]
pub(super) struct FillLease {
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
        self.node == other.node && self.number == other.number
    }

    fn answer(&self, turn: &mut HomeTurn<'_>, key: &str, answer: FillAnswer) {
        turn.send(self.node, ToNode::FillAnswered { request: self.number, key: key.to_owned(), answer });
    }
}

impl FillLease {
    /// How many requests there are, the holder's included.
    pub(super) fn requests(&self) -> usize {
        1 + self.waiting.len()
    }
}

impl Home {
    /// Handles a request for the fill lease of a key that has no owner.
    pub(super) fn request_fill_lease(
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
        if let Some(mut expired) = self.take_fill_lease_if(key, |lease| lease.until_us <= now_us) {
            expired.waiting.push_back(request);
            return self.pass_on_fill_lease(turn, key, expired);
        }
        let current = self.directory.get_mut(key).and_then(|entry| entry.fill_lease.as_mut());
        match current {
            // The answer to the holder was lost, or is late.
            Some(lease) if lease.holder.repeats(&request) => {
                request.answer(turn, key, FillAnswer::Yours { token: lease.token });
            }
            Some(lease) if lease.waiting.iter().any(|other| other.repeats(&request)) => {}
            Some(lease) if lease.waiting.len() < self.config.waiting_max => lease.waiting.push_back(request),
            None if has_room => self.grant_fill_lease(turn, key, request, VecDeque::new()),
            _ => {
                let what = format!("too many requests wait to fill key '{key}' at its home");
                let error = Error::new(ErrorCode::Overloaded, what).retry_after(100);
                request.answer(turn, key, FillAnswer::Refused(error));
            }
        }
    }

    /// Removes and returns the key's fill lease, if it has one that meets the condition.
    fn take_fill_lease_if(&mut self, key: &str, condition: impl FnOnce(&FillLease) -> bool) -> Option<FillLease> {
        let entry = self.directory.get_mut(key)?;
        entry.fill_lease.take_if(|lease| condition(lease))
    }

    fn grant_fill_lease(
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
        entry.fill_lease = Some(FillLease { token, holder, until_us, waiting });
        self.fill_deadlines.insert((until_us, key.to_owned()));
        holder.answer(turn, key, FillAnswer::Yours { token });
    }

    /// Checks that `token` names the key's current fill lease. A write without a fill lease has token 0, and passes.
    pub(super) fn check_fill_lease(&self, leader: LeaderView, key: &str, token: u64) -> Result<(), Error> {
        if token == 0 {
            return Ok(());
        }
        let current = self.directory.get(key).and_then(|entry| entry.fill_lease.as_ref());
        match current {
            Some(lease) if lease.token == token && leader.now_us < lease.until_us => Ok(()),
            _ => Err(is_over(key)),
        }
    }

    /// The key was written: clients that wait to fill it read it instead.
    pub(super) fn end_fill_lease(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(lease) = entry.fill_lease.take() else { return };
        self.fill_deadlines.remove(&(lease.until_us, key.to_owned()));
        for request in lease.waiting {
            request.answer(turn, key, FillAnswer::Written);
        }
    }

    /// Ends the fill leases under a prefix, and lists a page of the keys to delete. The page includes busy keys that
    /// have no value: a fill may be on its way into the log, or a copy of a removed value may be left. The deletion
    /// waits for either.
    ///
    /// # Errors
    /// `NotReady` while nodes may serve copies from the home before.
    pub fn end_fills(&mut self, turn: &mut HomeTurn<'_>, request: &EndFills) -> Result<Keys, Error> {
        let EndFills { prefix, after, .. } = request;
        if !self.is_active(turn.memory, turn.leader) {
            return Err(Error::new(ErrorCode::NotReady, "the group's cache has a new home").retry_after(100));
        }
        let is_first_page = after.is_empty();
        if is_first_page {
            let leased = self.fill_deadlines.iter().map(|(_, key)| key);
            let under_prefix: Vec<String> = leased.filter(|key| key.starts_with(prefix)).cloned().collect();
            for key in under_prefix {
                self.end_fill_lease(turn, &key);
                self.advance(turn, &key);
            }
        }

        // One key more than a page shows whether another page follows.
        let limit = KEYS_MAX + 1;
        let start = after.max(prefix);
        let busy_under_prefix = self.busy.range::<String, _>(start..).take_while(|key| key.starts_with(prefix));
        let busy = busy_under_prefix.filter(|key| *key > after).map(String::as_str).take(limit);
        let stored = turn.memory.keys(prefix, after).map(|(key, _)| key).take(limit);
        let all: BTreeSet<&str> = stored.chain(busy).collect();
        let more = all.len() > KEYS_MAX;
        let keys = all.into_iter().take(KEYS_MAX).map(str::to_owned).collect();
        Ok(Keys { more, keys })
    }

    /// The holder does not use its fill lease, so the next request gets it.
    pub(super) fn return_fill_lease(&mut self, turn: &mut HomeTurn<'_>, key: &str, token: u64) {
        if let Some(lease) = self.take_fill_lease_if(key, |lease| lease.token == token) {
            self.pass_on_fill_lease(turn, key, lease);
        }
    }

    /// Grants a new fill lease to the oldest request that waited behind one that has ended.
    fn pass_on_fill_lease(&mut self, turn: &mut HomeTurn<'_>, key: &str, mut ended: FillLease) {
        self.fill_deadlines.remove(&(ended.until_us, key.to_owned()));
        // A node without a bus lease may be dead. If it is not, it asks again.
        ended.waiting.retain(|request| self.leases.valid(request.node, turn.now_us()).is_some());
        match ended.waiting.pop_front() {
            Some(next) => self.grant_fill_lease(turn, key, next, ended.waiting),
            None => self.advance(turn, key),
        }
    }

    /// Passes on the fill leases that have expired.
    pub(super) fn expire_fill_leases(&mut self, turn: &mut HomeTurn<'_>) {
        while let Some((until_us, key)) = self.fill_deadlines.first().cloned() {
            if turn.now_us() < until_us || !turn.leader.may_act() {
                return;
            }
            self.fill_deadlines.pop_first();
            if let Some(expired) = self.take_fill_lease_if(&key, |lease| lease.until_us == until_us) {
                self.pass_on_fill_lease(turn, &key, expired);
            }
        }
    }
}

/// The error for a write whose fill lease is over. Its wording matches the error for a batch, which sessions store.
pub(super) fn is_over(key: &str) -> Error {
    let what = format!("the right to fill key '{key}' is over: it has expired, or somebody wrote the key");
    Error::new(ErrorCode::StaleFill, what)
}
