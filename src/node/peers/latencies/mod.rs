//! Measures how long a replica's exchanges with other nodes take, from the messages that leave and arrive.
//!
//! ```text
//!   entries to the log --------> commit                     commit time
//!   heartbeat out -------------> answer to its round        round trip to a peer
//!   first snoop out -----------> acknowledgement            round trip of a snoop
//!   renewal of the bus lease --> old expiry of the lease    margin of the lease
//! ```
//!
//! The replica itself measures nothing: its behaviour must not depend on time or on metrics.
//!
//! # Invariants
//! - The number of open measurements is limited. Above the limit the oldest one is abandoned.
//!
//! # Caveats
//! - Times are taken when the replica's task starts to handle an input, so the time that an answer waits in the inbox
//!   counts as part of the round trip.
//! - Only heartbeats without entries are timed, because the answer to entries waits for the peer's disk. A leader so
//!   busy that every heartbeat carries entries gives no samples.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ::metrics::Histogram;
use trine_cache::{BusMessage, LeaseTag, LineChange, ToHome, ToNode};
use trine_primitives::ids::{Index, NodeId};
use trine_protocol::cache::LineState;
use trine_raft::{Body, Message};
use trine_replica::effect::{Effects, Input};
use trine_replica::message::GroupMessage;
use trine_telemetry::metrics::{self, BusKind};

/// Unanswered snoops of one home: enough for a few thousand keys that are written at once.
const SNOOPS_MAX: usize = 4_096;
/// Uncommitted writes of one leader: far more than fit between two syncs.
const COMMITS_MAX: usize = 4_096;

/// The open measurements of one group.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    /// When each node was first snooped for a transaction.
    snoops: BTreeMap<(u64, NodeId), u64>,
    /// The unanswered heartbeat to each peer: its round, and when it was sent.
    rounds: BTreeMap<NodeId, (u64, u64)>,
    /// The last entry of each uncommitted write, and when the write was handed to the log.
    commits: VecDeque<(Index, u64)>,
    /// The current bus lease and its expiry.
    lease: Option<(LeaseTag, u64)>,
    peers: BTreeMap<NodeId, Histogram>,
}

impl Latencies {
    /// Notes an input that is about to be handled.
    pub(crate) fn note_input(&mut self, now_us: u64, handles: &metrics::GroupMetrics, input: &Input) {
        let Input::Peer { from, message } = input else { return };
        match &**message {
            GroupMessage::Raft(Message { body: Body::Appended { round, .. }, .. }) => {
                let Some((sent_round, sent_us)) = self.rounds.get(from).copied() else { return };
                if *round >= sent_round {
                    self.rounds.remove(from);
                    let histogram = self.peers.entry(*from).or_insert_with(|| metrics::peer_round_trip(from.as_str()));
                    histogram.record(passed(sent_us, now_us));
                }
            }
            GroupMessage::Bus(BusMessage::ToHome(ToHome::SnoopAck { transaction, .. })) => {
                if let Some(sent_us) = self.snoops.remove(&(*transaction, *from)) {
                    handles.snoop_seconds.record(passed(sent_us, now_us));
                }
            }
            _ => {}
        }
    }

    /// Notes the effects of the handled inputs. `commit` is the group's commit index if this node leads.
    pub(crate) fn note_effects(
        &mut self,
        now_us: u64,
        handles: &metrics::GroupMetrics,
        effects: &Effects,
        commit: Option<Index>,
    ) {
        for (to, message) in &effects.send {
            match &**message {
                GroupMessage::Raft(message) => self.raft_sent(now_us, *to, &message.body),
                GroupMessage::Bus(message) => self.bus_sent(now_us, *to, message),
                _ => {}
            }
        }
        for change in &effects.publish {
            if let LineChange::Lease(tag, until_us) = change {
                if let Some((before, before_us)) = self.lease
                    && before == *tag
                {
                    handles.lease_margin_seconds.record(passed(now_us, before_us));
                }
                self.lease = Some((*tag, *until_us));
            }
        }
        let Some(commit) = commit else {
            self.commits.clear();
            self.rounds.clear();
            return;
        };
        let last_entries = effects.persist.iter().filter_map(|write| write.raft.as_ref()?.entries.last());
        for entry in last_entries {
            if self.commits.len() == COMMITS_MAX {
                self.commits.pop_front();
            }
            self.commits.push_back((entry.index, now_us));
        }
        while let Some((index, handed_us)) = self.commits.front().copied()
            && index <= commit
        {
            self.commits.pop_front();
            handles.commit_seconds.record(passed(handed_us, now_us));
        }
    }

    fn raft_sent(&mut self, now_us: u64, to: NodeId, body: &Body) {
        let Body::Append { entries, round, .. } = body else { return };
        let known = self.rounds.get(&to).is_some_and(|(known, _)| known >= round);
        if entries.is_empty() && !known {
            self.rounds.insert(to, (*round, now_us));
        }
    }

    fn bus_sent(&mut self, now_us: u64, to: NodeId, message: &BusMessage) {
        metrics::bus_sent(kind_of(message));
        let BusMessage::ToNode(ToNode::SnoopRd { transaction, .. } | ToNode::SnoopInv { transaction, .. }) = message
        else {
            return;
        };
        // Transaction 0 expects no answer.
        if *transaction > 0 {
            if self.snoops.len() == SNOOPS_MAX {
                self.snoops.pop_first();
            }
            // A repeated snoop is measured from its first sending.
            self.snoops.entry((*transaction, to)).or_insert(now_us);
        }
    }
}

fn passed(from_us: u64, to_us: u64) -> Duration {
    Duration::from_micros(to_us.saturating_sub(from_us))
}

fn kind_of(message: &BusMessage) -> BusKind {
    match message {
        BusMessage::ToHome(message) => match message {
            ToHome::Register { .. } => BusKind::Register,
            ToHome::Renew { .. } => BusKind::Renew,
            ToHome::BusRd { .. } => BusKind::BusRd,
            ToHome::BusRdX { held: LineState::I, .. } => BusKind::BusRdX,
            ToHome::BusRdX { .. } => BusKind::BusUpgr,
            ToHome::WriteBack { .. } => BusKind::WriteBack,
            ToHome::SnoopAck { .. } => BusKind::SnoopAck,
            ToHome::Release { .. } => BusKind::Release,
            ToHome::Leave { .. } => BusKind::Leave,
            ToHome::FillLease { .. } => BusKind::FillLease,
            ToHome::FillReturn { .. } => BusKind::FillReturn,
            ToHome::Audit { .. } => BusKind::Audit,
            ToHome::Report { .. } => BusKind::Report,
        },
        BusMessage::ToNode(message) => match message {
            ToNode::NotHome { .. } => BusKind::NotHome,
            ToNode::Registered { .. } => BusKind::Registered,
            ToNode::Renewed { .. } => BusKind::Renewed,
            ToNode::Lapsed { .. } => BusKind::Lapsed,
            ToNode::Filled { .. } => BusKind::Filled,
            ToNode::Owned { .. } | ToNode::Modified { .. } => BusKind::Owned,
            ToNode::ReadFailed { .. } => BusKind::ReadFailed,
            ToNode::WriteFailed { .. } => BusKind::WriteFailed,
            ToNode::WrittenBack { .. } => BusKind::WrittenBack,
            ToNode::Released { .. } => BusKind::Released,
            ToNode::SnoopRd { .. } => BusKind::SnoopRd,
            ToNode::SnoopInv { .. } => BusKind::SnoopInv,
            ToNode::FillAnswered { .. } => BusKind::FillAnswered,
            ToNode::Audited { .. } => BusKind::Audited,
        },
    }
}

#[cfg(test)]
mod tests;
