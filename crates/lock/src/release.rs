//! Ending a grant on request, and renewing it.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::ids::At;
use trine_primitives::refusal::{check_name, invalid};
use trine_protocol::limits::{LEASE_MS_MAX, LEFT_BYTES_MAX, LOCKS_TOGETHER_MAX};
use trine_protocol::lock::{
    Ending, ForceRelease, ForceReleaseSeen, ForceReleased, Granted, Release, Released, Renew, SeenReleased,
};
use trine_protocol::{Error, ErrorCode};

use super::grant::{Grant, NEVER_MS};
use super::previous::PreviousGrant;
use super::state::{State, granted};
use super::{Caller, Handle};

impl Handle<Release> for State {
    fn handle(&mut self, at: At, _: Caller, release: &Release) -> Result<Released, Error> {
        check_together(&release.lock, &release.also, &release.client)?;
        if release.left.len() > LEFT_BYTES_MAX {
            let message = format!("left has {} bytes, at most {LEFT_BYTES_MAX} are allowed", release.left.len());
            return Err(Error::new(ErrorCode::TooLarge, message));
        }
        let names = || std::iter::once(&release.lock).chain(&release.also);
        let mut depths = Vec::new();
        for name in names() {
            depths.push(self.check_release(name, release)?);
        }
        let depth = depths.iter().copied().max().unwrap_or(0);
        if depth > 1 {
            for (name, _) in names().zip(&depths).filter(|(_, depth)| **depth > 1) {
                self.update_grant(name, &release.client, release.token, Grant::undo_reentry);
            }
            return Ok(Released { was_held: true, depth: depth - 1 });
        }
        let sender = self.ledger.identity();
        let mut was_held = false;
        let mut changed = BTreeSet::new();
        for name in names() {
            let name: Arc<str> = name.as_str().into();
            // Without a token, the sender means its own client of that name if there is one.
            let is_named = |grant: &Grant| *grant.client == *release.client;
            let is_own = |grant: &Grant| is_named(grant) && *grant.identity() == sender;
            let has_own = self.locks.get(&name).is_some_and(|lock| lock.grants.iter().any(is_own));
            let chosen = |grant: &Grant| match release.token {
                0 if has_own => is_own(grant),
                token => is_named(grant) && (token == 0 || grant.token == token),
            };
            let gone = self.end_grants(at, &name, Ending::Released, chosen);
            self.counts.released += gone.len() as u64;
            was_held |= !gone.is_empty();
            if let Some(grant) = gone.last() {
                self.record_left(at, &name, grant, release);
            }
            changed.insert(name);
        }
        self.serve_waiters(at, changed);
        Ok(Released { was_held, depth: 0 })
    }
}

impl Handle<ForceRelease> for State {
    fn handle(&mut self, at: At, _: Caller, force: &ForceRelease) -> Result<ForceReleased, Error> {
        check_name("lock", &force.lock)?;
        Ok(ForceReleased { holders: self.force(at, &force.lock, u64::MAX, true), token: at.token() })
    }
}

impl Handle<ForceReleaseSeen> for State {
    fn handle(&mut self, at: At, _: Caller, force: &ForceReleaseSeen) -> Result<SeenReleased, Error> {
        force.check()?;
        let grants = self.locks.get(force.lock.as_str()).map(|lock| lock.grants.as_slice()).unwrap_or_default();
        let spared = grants.iter().filter(|grant| grant.token > force.through_token).count();
        // A minimum hold time may be that of a later grant, even of one that has ended.
        let holders = self.force(at, &force.lock, force.through_token, spared == 0 && !grants.is_empty());
        Ok(SeenReleased {
            holders,
            token: at.token().min(force.through_token.saturating_add(1)),
            spared: spared as u32,
        })
    }
}

impl State {
    /// Ends the grants up to a token, and returns their clients.
    fn force(&mut self, at: At, lock: &str, through_token: u64, ends_least_time: bool) -> Vec<String> {
        let name: Arc<str> = lock.into();
        let gone = self.end_grants(at, &name, Ending::Forced, |grant| grant.token <= through_token);
        self.counts.forced += gone.len() as u64;
        if ends_least_time {
            self.end_least_time(at, &name);
        }
        self.serve_waiters(at, BTreeSet::from([name]));
        gone.iter().map(|grant| grant.client.to_string()).collect()
    }

    /// Records what the holder left for the next one. A normal release that leaves nothing needs no
    /// record.
    fn record_left(&mut self, at: At, name: &Arc<str>, grant: &Grant, release: &Release) {
        if release.left.is_empty() {
            return self.forget(name);
        }
        self.remember(name, PreviousGrant::of(grant, Ending::Released, release.left.to_vec(), at.log_ms));
    }

    /// Checks that a release is allowed. Returns the number of releases that the grant needs, or 0 if the lock is not
    /// held.
    fn check_release(&self, name: &str, release: &Release) -> Result<u32, Error> {
        let grants = self.locks.get(name).map(|lock| lock.grants.as_slice()).unwrap_or_default();
        let Some(first) = grants.first() else { return Ok(0) };
        if release.token != 0 {
            return self.find_grant(name, &release.client, release.token).map(Grant::depth);
        }
        if !grants.iter().any(|grant| *grant.client == *release.client) {
            return Err(self.held_by_other(name, first));
        }
        Ok(1)
    }

    pub(super) fn renew(&mut self, at: At, renew: &Renew) -> Result<Granted, Error> {
        check_together(&renew.lock, &renew.also, &renew.client)?;
        if !(1..=LEASE_MS_MAX).contains(&renew.lease_ms) {
            let message = format!("lease_ms is {}, 1 to {LEASE_MS_MAX} is allowed", renew.lease_ms);
            return Err(invalid(message));
        }
        let names = || std::iter::once(&renew.lock).chain(&renew.also);
        for name in names() {
            let grant = self.find_grant(name, &renew.client, renew.token)?;
            if grant.deadline_ms == NEVER_MS {
                let message = format!("lock '{name}' has no lease: it is held until session {} ends", grant.session());
                return Err(invalid(message));
            }
        }
        let deadline_ms = at.log_ms.saturating_add(u64::from(renew.lease_ms));
        let mut answer = Granted::default();
        for name in names() {
            let grant = self.update_grant(name, &renew.client, renew.token, |grant| grant.deadline_ms = deadline_ms);
            let of_one = granted(grant, renew.lease_ms);
            if answer.token == 0 {
                answer = of_one;
            }
            self.counts.renewed += 1;
        }
        Ok(answer)
    }
}

fn check_together(lock: &str, also: &[String], client: &str) -> Result<(), Error> {
    check_name("lock", lock)?;
    check_name("client", client)?;
    if also.len() >= LOCKS_TOGETHER_MAX {
        let message = format!("{} locks are named, but at most {LOCKS_TOGETHER_MAX} are allowed", also.len() + 1);
        return Err(invalid(message));
    }
    also.iter().try_for_each(|name| check_name("lock", name))
}
