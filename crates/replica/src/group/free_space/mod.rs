//! Free space on the nodes' disks and in their memory: growth is refused before it runs out.
//!
//! Each node measures its own free space and tells the others
//! ([`Input::Shortages`](crate::effect::Input::Shortages)). While a node that holds the group is short of space,
//! every node refuses requests that make the group's state grow. All other requests are served, above all those that
//! free some: acknowledgements, deletions, purges and releases.
//!
//! A step that acknowledges one message and adds a result or the next message is how many workers drain a queue. It is
//! served too, until hardly anything is left of the reserve ([`Shortage::is_dire`]). Workers that acknowledge
//! separately send their jobs with `uses_reserve`, and get the first half of it.
//!
//! # Invariants
//! - A request is refused where it arrives, before it is sent anywhere. So the refusal always means that it was not
//!   executed.
//! - The log knows nothing of free space: its entries are executed on every replica alike.
//!
//! # Caveats
//! - Locks are granted and deliveries made as usual, although the log and the state note them: a worker that drains a
//!   queue needs both, and they expire by themselves.
//! - A node that runs the first release neither reports a shortage nor refuses anything.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::NodeId;
use trine_protocol::command::AnsweredBy;
use trine_protocol::queue::{About, Cause, ExplainedQueue};
use trine_protocol::spec::Growth;
use trine_protocol::{Error, ErrorCode, Request};

use crate::group::Group;

/// Milliseconds after which a refused client may try again.
const RETRY_AFTER_MS: u32 = 1_000;
const MIB: u64 = 1024 * 1024;
/// With this many free bytes a shortage is not dire, however large the reserve is: the next file of the log and the
/// next one of bodies fit.
const DIRE_BYTES_MAX: u64 = 32 * MIB;

/// A resource of which a node has too little.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// Such as `the disk of /var/lib/trine`.
    pub what: String,
    /// Its size in bytes.
    pub size: u64,
    /// Bytes that are free.
    pub free: u64,
    /// Bytes that must stay free.
    pub reserve: u64,
}

impl Shortage {
    /// Whether so little is left that only requests which add nothing are served: less than a quarter of the reserve,
    /// and less than 32 MiB.
    pub fn is_dire(&self) -> bool {
        self.free < (self.reserve / 4).min(DIRE_BYTES_MAX)
    }
}

/// The nodes that are short of space.
pub type Shortages = BTreeMap<NodeId, Shortage>;

impl Group {
    /// Takes the news of the nodes that are short of space. What this node keeps for an absent follower goes first.
    pub(crate) fn note_shortages(&mut self, shortages: Shortages) {
        self.raft.set_short_of_space(shortages.contains_key(&self.setup.node));
        self.shortages = shortages;
    }

    /// Refuses a request that makes the state grow while a node of this group is short of space.
    pub(crate) fn check_growth(&self, request: &Request) -> Result<(), Error> {
        let effect = request.effect();
        let code = match effect.grows {
            None => return Ok(()),
            Some(Growth::Message) => ErrorCode::QueueFull,
            Some(Growth::Other | Growth::JobData) => ErrorCode::Overloaded,
        };
        // A node that has shed the group only forwards the request, unless its own cache takes it.
        if request.answered_by() != AnsweredBy::Cache && !self.shortages.keys().any(|node| self.is_held_by(*node)) {
            return Ok(());
        }
        if request.frees_room() && !self.shortages_of_group().any(|(_, shortage)| shortage.is_dire()) {
            return Ok(());
        }
        // A job needs these to finish. They free nothing by themselves, so they must leave room for the requests that do.
        let uses_reserve =
            effect.grows == Some(Growth::JobData) || matches!(request, Request::SendJob(send) if send.uses_reserve);
        if uses_reserve && self.shortages_of_group().all(|(_, shortage)| shortage.free >= shortage.reserve / 2) {
            return Ok(());
        }
        let Some(why) = self.why_full() else { return Ok(()) };
        let what = format!("{why}. Acknowledge, delete or purge something, or free more space there");
        Err(Error::new(code, what).with_reason(trine_protocol::Reason::ShortOfSpace).retry_after(RETRY_AFTER_MS))
    }

    /// Why the group refuses requests that make it grow; None if it accepts them.
    pub(crate) fn why_full(&self) -> Option<String> {
        let (node, Shortage { what, size, free, reserve }) = self.shortage()?;
        let mib = |bytes: &u64| bytes / MIB;
        Some(format!(
            "{node} is short of space: {what} has {} of {} MiB free, and {} must stay free",
            mib(free),
            mib(size),
            mib(reserve)
        ))
    }

    /// Adds the shortage to the explanation of a queue, before all other causes.
    pub(crate) fn explain_shortage(&self, about: &About, mut explained: ExplainedQueue) -> ExplainedQueue {
        if let (About::Queue, Some((node, shortage))) = (about, self.shortage()) {
            let limit = format!("bytes used on {node} ({})", shortage.what);
            let is = shortage.size.saturating_sub(shortage.free);
            let max = shortage.size.saturating_sub(shortage.reserve);
            explained.causes.insert(0, Cause::LimitReached { limit, is, max });
            explained.causes.truncate(trine_protocol::limits::CAUSES_MAX);
            explained.summary = explained.causes[0].to_string();
        }
        explained
    }

    /// The first node that is short of space, among this one and those that hold the group. A dire shortage comes
    /// before others.
    fn shortage(&self) -> Option<(NodeId, &Shortage)> {
        if self.shortages.is_empty() {
            return None;
        }
        self.shortages_of_group().min_by_key(|(_, shortage)| !shortage.is_dire())
    }

    fn is_held_by(&self, node: NodeId) -> bool {
        if self.takes_part() {
            let membership = self.raft.membership();
            let mut replicas = membership.all_voters().into_iter().chain(membership.learners.iter().copied());
            replicas.any(|replica| replica.node == node)
        } else {
            self.roster.placement(self.setup.group, true).iter().any(|replica| replica.node == node)
        }
    }

    fn shortages_of_group(&self) -> impl Iterator<Item = (NodeId, &Shortage)> {
        let short = self.shortages.iter().map(|(node, shortage)| (*node, shortage));
        short.filter(move |(node, _)| *node == self.setup.node || self.is_held_by(*node))
    }
}

#[cfg(test)]
mod tests;
