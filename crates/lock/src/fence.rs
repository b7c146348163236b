//! Fences: the highest token presented for each resource, for resources that cannot store it themselves.
//!
//! ```text
//!   holder 33 ──▶ Fence(disk, 33) ──▶ accepted          holder 34 ──▶ Fence(disk, 34) ──▶ accepted
//!   holder 33 (late) ──▶ Fence(disk, 33) ──▶ StaleToken, hint 34
//! ```
//!
//! Checking the token and then using the resource are two steps, and a holder may be paused in
//! between. This is weaker than a resource that checks the token in the same step as the change,
//! but better than no check.
//!
//! A resource without a fence accepts any token. So a fence goes only if a client removes it or has given it a time to
//! live, and a full table refuses new fences and evicts none. The time to live runs in log time, which never makes it
//! shorter, and restarts with each accepted token.

use std::ops::Bound;
use std::sync::Arc;

use trine_primitives::ids::At;
use trine_primitives::ledger::{Fill, Identity, Table};
use trine_primitives::record::{self, BadRecord};
use trine_primitives::refusal::{check_name, invalid};
use trine_protocol::limits::FENCES_LISTED_MAX;
use trine_protocol::lock::{
    Fence, FenceFor, FencePage, FenceView, Fenced, FencedFor, ListFences, PrefixUnfenced, Unfence, UnfencePrefix,
    Unfenced,
};
use trine_protocol::{Error, ErrorCode};

use super::state::State;
use super::stored::Record;
use super::{Caller, EXPIRIES_MAX, Handle};

/// The fence of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeptFence {
    token: u64,
    /// None for a fence without a payer that lasts for ever.
    extras: Option<Box<Extras>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Extras {
    /// Who created the fence.
    identity: Identity,
    /// The time to live; 0 for ever.
    ttl_ms: u64,
    /// The log time at which it ends; 0 for never.
    expires_ms: u64,
}

impl KeptFence {
    fn new(token: u64, extras: Extras) -> Self {
        Self { token, extras: (extras != Extras::default()).then(|| Box::new(extras)) }
    }

    fn extras(&self) -> Extras {
        self.extras.as_deref().cloned().unwrap_or_default()
    }

    /// The token alone, as before feature level 3, unless there are extras.
    pub(super) fn encode(&self) -> Vec<u8> {
        match self.extras.as_deref() {
            None => record::encode(&self.token),
            Some(Extras { identity, ttl_ms, expires_ms }) => {
                record::encode(&(self.token, identity, ttl_ms, expires_ms))
            }
        }
    }

    pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Self, BadRecord> {
        if let Ok(token) = record::decode(key, value) {
            return Ok(Self { token, extras: None });
        }
        let (token, identity, ttl_ms, expires_ms) = record::decode(key, value)?;
        Ok(Self::new(token, Extras { identity, ttl_ms, expires_ms }))
    }
}

impl Handle<Fence> for State {
    fn handle(&mut self, at: At, _: Caller, fence: &Fence) -> Result<Fenced, Error> {
        self.fence(at, fence, None).map(|before| Fenced { before })
    }
}

impl Handle<FenceFor> for State {
    fn handle(&mut self, at: At, _: Caller, request: &FenceFor) -> Result<FencedFor, Error> {
        request.check()?;
        let fence = Fence { resource: request.resource.clone(), token: request.token };
        self.fence(at, &fence, Some(request.ttl_ms)).map(|before| FencedFor { before })
    }
}

impl Handle<Unfence> for State {
    fn handle(&mut self, at: At, _: Caller, Unfence { resource, token }: &Unfence) -> Result<Unfenced, Error> {
        check_name("resource", resource)?;
        if *token > 0 {
            self.check_fence_token(at, resource, *token)?;
        }
        Ok(Unfenced { token: self.remove_fence(resource).map_or(0, |fence| fence.token) })
    }
}

impl Handle<UnfencePrefix> for State {
    fn handle(&mut self, _: At, _: Caller, request: &UnfencePrefix) -> Result<PrefixUnfenced, Error> {
        request.check()?;
        let mut named = self.fences_from(&request.prefix, "").map(|(resource, _)| Arc::clone(resource));
        let resources: Vec<Arc<str>> = named.by_ref().take(EXPIRIES_MAX).collect();
        let more = named.next().is_some();
        drop(named);
        resources.iter().for_each(|resource| drop(self.remove_fence(resource)));
        Ok(PrefixUnfenced { removed: resources.len() as u32, more })
    }
}

impl State {
    /// Checks whether a token would be accepted. Returns the highest one so far, or 0.
    ///
    /// # Errors
    /// Those of the command.
    pub fn check_fence(&self, at: At, fence: &Fence) -> Result<u64, Error> {
        check_name("resource", &fence.resource)?;
        let before = self.check_fence_token(at, &fence.resource, fence.token)?;
        if before == 0 {
            self.ledger.check_or(self.fences_fill(), 1, || {
                let fences_max = self.bounds.fences_max;
                let message = format!("the group already keeps tokens for {fences_max} resources, the maximum");
                Error::new(ErrorCode::Overloaded, message)
            })?;
        }
        Ok(before)
    }

    fn check_fence_token(&self, at: At, resource: &str, token: u64) -> Result<u64, Error> {
        if token == 0 || token > at.token() {
            let message =
                format!("token {token} was never issued in this group, where tokens go from 1 to {}", at.token());
            return Err(invalid(message));
        }
        let before = self.fences.get(resource).map_or(0, |fence| fence.token);
        if token < before {
            let message = format!("token {token} is stale: '{resource}' has already seen token {before}");
            return Err(Error::new(ErrorCode::StaleToken, message).with_hint(before.to_string()));
        }
        Ok(before)
    }

    pub(super) fn fences_fill(&self) -> Fill {
        Table::Fences.at(self.fences.len(), self.bounds.fences_max)
    }

    /// Accepts a token. Without `ttl_ms` a fence keeps its time to live, and a new one gets that of its payer.
    fn fence(&mut self, at: At, fence: &Fence, ttl_ms: Option<u64>) -> Result<u64, Error> {
        let before = self.check_fence(at, fence)?;
        let old = self.fences.get(fence.resource.as_str());
        let first =
            || Extras { identity: self.ledger.identity(), ttl_ms: self.ledger.payer().fence_ttl_ms(), expires_ms: 0 };
        let mut extras = old.map_or_else(first, KeptFence::extras);
        extras.ttl_ms = ttl_ms.unwrap_or(extras.ttl_ms);
        extras.expires_ms = if extras.ttl_ms == 0 { 0 } else { at.log_ms.saturating_add(extras.ttl_ms) };
        let new = KeptFence::new(fence.token, extras);
        if old != Some(&new) {
            let resource: Arc<str> = fence.resource.as_str().into();
            self.touch(Record::Fence(Arc::clone(&resource)));
            self.remove_fence(&resource);
            self.add_fence(resource, new);
        }
        Ok(before)
    }

    /// Adds the fence of a resource that has none.
    pub(super) fn add_fence(&mut self, resource: Arc<str>, fence: KeptFence) {
        let Extras { identity, expires_ms, .. } = fence.extras();
        self.ledger.add(Table::Fences, &identity, 1);
        if expires_ms > 0 {
            self.fence_deadlines.insert((expires_ms, Arc::clone(&resource)));
        }
        self.fences.insert(resource, fence);
    }

    fn remove_fence(&mut self, resource: &str) -> Option<KeptFence> {
        let resource = Arc::clone(self.fences.get_key_value(resource)?.0);
        self.touch(Record::Fence(Arc::clone(&resource)));
        let fence = self.fences.remove(&resource)?;
        let Extras { identity, expires_ms, .. } = fence.extras();
        self.ledger.remove(Table::Fences, &identity, 1);
        self.fence_deadlines.remove(&(expires_ms, resource));
        Some(fence)
    }

    /// Removes fences whose time to live is over. They have a budget of their own, so many of them delay no lease.
    pub(super) fn expire_fences(&mut self, at: At) {
        for _ in 0..EXPIRIES_MAX {
            let due = self.fence_deadlines.first().filter(|(expires_ms, _)| *expires_ms <= at.log_ms);
            let Some((_, resource)) = due.cloned() else { return };
            self.remove_fence(&resource);
        }
    }

    fn fences_from<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a KeptFence)> + use<'a> {
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        self.fences
            .range::<str, _>((from, Bound::Unbounded))
            .take_while(move |(resource, _)| resource.starts_with(prefix))
    }

    /// Lists fences, in the order of their resources.
    pub fn list_fences(&self, list: &ListFences, now_ms: u64) -> FencePage {
        let view = |(resource, fence): (&Arc<str>, &KeptFence)| {
            let Extras { identity, ttl_ms, expires_ms } = fence.extras();
            let left_ms = if ttl_ms == 0 { 0 } else { expires_ms.saturating_sub(now_ms).max(1) };
            FenceView { resource: resource.to_string(), token: fence.token, left_ms, identity: identity.to_string() }
        };
        let mut named = self.fences_from(&list.prefix, &list.after);
        let fences = named.by_ref().take(FENCES_LISTED_MAX).map(view).collect();
        FencePage { fences, more: named.next().is_some() }
    }
}
