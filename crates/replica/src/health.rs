//! Decides whether a replica is healthy, for its status and for the requests of its clients.
//!
//! A replica is healthy if its leader answers it, it has applied what the leader had committed a second ago, and its
//! disk answers. An unhealthy one refuses requests at once, because a client that waits here could be served by another
//! node.
//!
//! | [`Fault`] | evidence | requests in flight |
//! | --- | --- | --- |
//! | `CutOff` | no answer from a leader, or for a leader from a majority | all end |
//! | `DiskHangs` | the group commits much faster than this disk writes | go on: the cache's are written back |
//! | `Behind` | entries that were committed a second ago are not applied | go on: the leader answers them |
//!
//! A node whose disk is only slow refuses nothing. It hands over the lead (`leader::handover`) and lets the cache write
//! through, and then no request waits for that disk.
//!
//! Over a congested link, the leader's answers can be too late for a bus lease, although the replica is not cut off.
//! Only the cache is unusable then, so only its requests end.
//!
//! # Invariants
//! - A replica is never unhealthy for being slow alone. Both `DiskHangs` and `Behind` need a commit that a majority
//!   made without this replica, so if all disks are slow, the cluster is slow but serves.
//! - Only time in which the replica runs counts. After a pause of the process, its peers get time to answer.

use std::collections::VecDeque;

use trine_cache::Agent;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, Now};
use trine_primitives::level;
use trine_protocol::cluster::KeepAlive;
use trine_protocol::command::AnsweredBy;
use trine_protocol::{Error, ErrorCode, Request};

use crate::group::Group;
use crate::handoff::{ToCache, ToHealth, ToRequests};
use crate::message::GroupMessage;
use crate::step::Step;

/// A replica is cut off after this long without an answer. That is longer than a failover, so a client that cannot go
/// elsewhere gets through an election without an error.
const CUT_OFF_US: u64 = 2_000_000;
/// A healthy replica has what was committed this long ago, and no write of it is older.
const LAG_US_MAX: u64 = 1_000_000;
/// After a write to the cache's journal has waited this long, the replica times a commit to compare it with.
const PROBE_AFTER_US: u64 = 300_000;
/// A write hangs if it takes this many times as long as a commit. With equal disks it may take twice as long.
const HANGS_FACTOR: u64 = 3;
/// A write to the journal that takes this long is slow.
const SLOW_WRITE_US: u64 = 100_000;
/// After this many slow writes in a row, the cache writes through for [`WRITE_THROUGH_US`]. After that, a single slow
/// write starts the next such period.
const SLOW_WRITES_MAX: u32 = 8;
const WRITE_THROUGH_US: u64 = 30_000_000;
/// With this many writes waiting for the disk, the cache writes through too. Raft bounds its own writes, and this
/// bounds those of the journal when all disks hang and no replica is refused.
pub(crate) const UNFLUSHED_WRITES_MAX: usize = 4_096;
/// After this long without an answer, a replica asks for a bus lease only now and then.
const UNANSWERED_US: u64 = 1_500_000;
/// After this long without a bus lease, the cache's requests in flight end. A failover brings a new lease sooner.
const LEASELESS_US_MAX: u64 = 1_500_000;
/// When a refused client should ask this node again.
const RETRY_AFTER_MS: u32 = 100;

/// Why a replica is unhealthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    CutOff,
    DiskHangs,
    Behind,
}

/// The evidence of a replica's health. All instants are values of `running_us`.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The verdict of the last tick.
    pub(super) fault: Option<Fault>,
    /// How long the replica has run.
    running_us: u64,
    /// The monotonic clock at the last tick.
    ticked_us: Option<u64>,
    /// When the newest message was sent that the leader has answered.
    answered_us: u64,
    /// The keepalive that asks a silent leader for an answer, and when it was sent.
    ping: Option<(u64, u64)>,
    /// The leader's commit indexes of the last second that are not applied yet, each with the time it was seen.
    unapplied: VecDeque<(Index, u64)>,
    /// The newest instant whose commit index is applied. None until the replica has first caught up.
    current_us: Option<u64>,
    /// The last instant without a leader, or without a log. A replica does not fall behind at such times.
    leaderless_us: u64,
    /// The last instant without a bus lease. Until then, the leader's messages may have been on their way for long.
    leaseless_us: u64,
    /// The last instant with a bus lease.
    leased_us: u64,
    journal_write: Option<JournalWrite>,
    /// The number of slow writes to the journal since the last fast one.
    slow_writes: u32,
    write_through_until_us: u64,
}

/// The oldest write to the cache's journal that is not durable. No other node sees it, so it never makes a replica
/// fall behind.
#[derive(Debug)]
struct JournalWrite {
    sequence: u64,
    since_us: u64,
    /// The id of the keepalive that times a commit, and when it was sent.
    probe: Option<(u64, u64)>,
    /// How long that commit took.
    commit_us: Option<u64>,
}

impl Health {
    /// How long the replica has run, without the pauses of its process.
    pub(crate) fn running_us(&self) -> u64 {
        self.running_us
    }

    /// Notes that the leader has answered a message that was sent `age_us` ago. The time of sending counts, because
    /// behind a congested link late answers keep arriving. Heartbeats are no evidence either: they also reach a node
    /// that cannot send.
    pub(crate) fn leader_answered(&mut self, age_us: u64) {
        self.answered_us = self.answered_us.max(self.running_us.saturating_sub(age_us));
        if self.fault == Some(Fault::CutOff) && age_us < CUT_OFF_US {
            self.fault = None;
        }
    }

    /// Gives a new leader time, because it needs a commit before it answers. A leader that was deposed while nobody
    /// answered it waits only half as long: it may be unable to send, and its clients have already waited for the
    /// election.
    pub(crate) fn leader_changed(&mut self, was_deposed: bool) {
        self.leader_answered(if was_deposed { CUT_OFF_US / 2 } else { 0 });
    }

    /// Notes that a command of the node itself is committed.
    pub(crate) fn own_command_committed(&mut self, id: u64) {
        if let Some((_, sent_us)) = self.ping.take_if(|(ping, _)| *ping == id) {
            self.leader_answered(self.running_us - sent_us);
        }
        if let Some(write) = &mut self.journal_write
            && let Some((_, sent_us)) = write.probe.filter(|(probe, _)| *probe == id)
        {
            write.commit_us = Some(self.running_us - sent_us);
        }
    }

    /// Notes how long a write to the cache's journal has taken.
    pub(crate) fn journal_written(&mut self, sequence: u64, took_us: u64) {
        if took_us < SLOW_WRITE_US {
            self.slow_writes = 0;
        } else if self.journal_write.as_ref().is_some_and(|watched| watched.sequence == sequence) {
            // Only the oldest write counts, because one slow sync delays many.
            self.slow_writes = self.slow_writes.saturating_add(1);
            if self.slow_writes >= SLOW_WRITES_MAX {
                self.write_through_until_us = self.running_us + WRITE_THROUGH_US;
            }
        }
    }

    /// Whether the replica has applied what was committed a second ago.
    pub(crate) fn is_current(&self) -> bool {
        self.current_us.is_some_and(|current_us| self.running_us - current_us <= LAG_US_MAX)
    }

    /// Whether the replica may ask the home for a bus lease now. A node that can send but not receive would get one
    /// lease after the other, and the home would wait for the keys that it owns for as long as the fault lasts. So a
    /// replica that gets no answer leaves gaps in which its lease expires.
    pub(crate) fn may_register(&self, lease_us: u64) -> bool {
        let silent_us = self.running_us - self.answered_us;
        let Some(unanswered_us) = silent_us.checked_sub(UNANSWERED_US) else { return true };
        // A gap that is longer than a lease alternates with a short time of asking.
        let gap_us = lease_us + lease_us / 4;
        let asking_us = lease_us / 4;
        unanswered_us % (gap_us + asking_us) >= gap_us
    }

    fn note_progress(&mut self, applied: Index, leader_commit: Index) {
        self.unapplied.push_back((leader_commit, self.running_us));
        while let Some(&(commit, seen_us)) = self.unapplied.front() {
            if commit <= applied {
                self.current_us = Some(seen_us);
            } else if self.running_us - seen_us <= LAG_US_MAX {
                break;
            }
            self.unapplied.pop_front();
        }
    }

    fn diagnose(&self) -> Option<Fault> {
        let disk_hangs = self.journal_write.as_ref().is_some_and(|write| {
            let waiting_us = self.running_us - write.since_us;
            write.commit_us.is_some_and(|commit_us| waiting_us > LAG_US_MAX.max(HANGS_FACTOR * commit_us))
        });
        if self.running_us - self.answered_us >= CUT_OFF_US {
            Some(Fault::CutOff)
        } else if disk_hangs {
            Some(Fault::DiskHangs)
        } else if !self.is_current() && self.running_us - self.leaderless_us > LAG_US_MAX {
            Some(Fault::Behind)
        } else {
            None
        }
    }

    /// Gathers the evidence of a tick.
    pub(crate) fn observe(&mut self, group: &Group, now: Now, has_bus_lease: bool) {
        let has_leader = group.takes_part() && group.leader().is_some();
        let raft = &group.raft;
        let now_us = now.mono_us;
        let last_tick_us = self.ticked_us.unwrap_or(now_us);
        self.ticked_us = Some(now_us);
        // The cap keeps a pause of the process from counting as running time.
        let elapsed_us = now_us.saturating_sub(last_tick_us);
        self.running_us += elapsed_us.min(2 * group.setup.timing.heartbeat_us);
        if let Some(silent_us) = raft.majority_silent_us() {
            self.answered_us = self.answered_us.max(self.running_us.saturating_sub(silent_us));
        }
        if has_bus_lease {
            self.leased_us = self.running_us;
        } else {
            self.leaseless_us = self.running_us;
        }
        if has_leader {
            let commit = if bugs::has(Bug::ReadyWhileBehind) { raft.commit() } else { raft.leader_commit() };
            self.note_progress(group.machine.applied().index, commit);
        } else {
            self.leaderless_us = self.running_us;
        }
    }

    /// Whether writes to the cache should go to a majority instead of this node's journal.
    pub(crate) fn must_write_through(&self, unflushed_writes: usize) -> bool {
        let is_journal_slow = self.running_us < self.write_through_until_us;
        is_journal_slow || unflushed_writes >= UNFLUSHED_WRITES_MAX
    }

    /// Usually the renewals of the bus lease show that the leader answers. Over a very slow link there are none,
    /// although commands still commit. So this sends a keepalive, which gets the id `next_id`. `is_open` tells
    /// whether the request with an id is still unanswered.
    pub(crate) fn ping_silent_leader(
        &mut self,
        group: &Group,
        step: &mut Step,
        next_id: u64,
        is_open: impl Fn(u64) -> bool,
    ) {
        let is_silent = self.running_us - self.answered_us >= CUT_OFF_US / 2;
        let is_pinging = self.ping.is_some_and(|(id, _)| is_open(id));
        if is_silent && !is_pinging && group.leader().is_some() && !group.leads() {
            self.ping = Some((next_id, self.running_us));
            step.hand_off(ToRequests::SendOwn(KeepAlive { group: group.setup.group.0 }.into()));
        }
    }

    /// Times a commit while the write `oldest` of the cache's journal takes long. The other arguments are as for
    /// [`Self::ping_silent_leader`].
    pub(crate) fn watch_journal(
        &mut self,
        group: &Group,
        step: &mut Step,
        oldest: Option<u64>,
        next_id: u64,
        is_open: impl Fn(u64) -> bool,
    ) {
        let now_us = self.running_us;
        let watched = &mut self.journal_write;
        if watched.as_ref().map(|write| write.sequence) != oldest {
            *watched = oldest.map(|sequence| JournalWrite { sequence, since_us: now_us, probe: None, commit_us: None });
        }
        let Some(write) = watched else { return };
        // A probe that coincided with a failover overstates the time of a commit. So probes are repeated until the
        // write is done, or the disk is found to hang.
        let is_due = match write.probe {
            None => now_us - write.since_us >= PROBE_AFTER_US,
            Some((id, sent_us)) => !is_open(id) && now_us - sent_us >= PROBE_AFTER_US,
        };
        if is_due && self.fault != Some(Fault::DiskHangs) {
            write.probe = Some((next_id, now_us));
            step.hand_off(ToRequests::SendOwn(KeepAlive { group: group.setup.group.0 }.into()));
        }
    }

    /// Asks the other replicas to slow their senders while this one catches up after its start.
    pub(crate) fn ask_for_pauses(&self, group: &Group, step: &mut Step) {
        let is_starting = self.current_us.is_none() && self.running_us < group.setup.timing.catch_up_us;
        if is_starting && group.takes_part() && group.level() >= level::CATCH_UP_PAUSES {
            for peer in group.peers_with_copies() {
                step.send(peer, GroupMessage::CatchingUp);
            }
        }
    }

    /// Whether no leader has answered for longer than a failover takes.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.fault == Some(Fault::CutOff)
    }

    /// Why the replica is unhealthy, in a sentence that begins with the group.
    pub(crate) fn why_unhealthy(&self, group: &Group) -> Option<String> {
        // The last tick without a lease proves nothing, because the commit index that it saw may have been old.
        let is_proven = self.is_current() && self.current_us > Some(self.leaseless_us);
        let is_catching_up = group.takes_part() && !is_proven;
        match self.fault {
            Some(fault) => Some(describe(group, fault)),
            None if is_catching_up => Some(describe(group, Fault::Behind)),
            None => None,
        }
    }

    /// Refuses a request that a healthier node should serve. `lacks_space` means that the last snapshot did not fit.
    pub(crate) fn admit(
        &self,
        group: &Group,
        request: &Request,
        agent: &Agent,
        lacks_space: bool,
    ) -> Result<(), Error> {
        let Some(fault) = self.fault else { return Ok(()) };
        if is_answered_locally(request) {
            return Ok(());
        }
        let code = match fault {
            Fault::CutOff if request.answered_by() == AnsweredBy::Cache => return Err(agent.no_lease()),
            Fault::CutOff => ErrorCode::NoLeader,
            // A leader hands over instead. A node without space stays behind until clients consume or purge messages.
            Fault::Behind if group.leads() || lacks_space => return Ok(()),
            _ if !request.begins_work() => return Ok(()),
            Fault::Behind | Fault::DiskHangs => ErrorCode::NotReady,
        };
        let what = format!("{}. Try again, or ask another node", describe(group, fault));
        Err(Error::new(code, what).retry_after(RETRY_AFTER_MS))
    }

    /// Decides on the replica's health, and has the requests ended that it cannot serve any more.
    pub(crate) fn judge(&mut self, group: &Group, step: &mut Step) {
        let fault = if bugs::has(Bug::UnhealthyReplicaHoldsClients) { None } else { self.diagnose() };
        if fault != self.fault {
            self.fault = fault;
            match fault {
                Some(Fault::CutOff) => step.hand_off(ToRequests::InterruptAll { why: describe(group, Fault::CutOff) }),
                Some(Fault::DiskHangs) if bugs::has(Bug::OwnerWaitsForItsDisk) => {}
                // An owner hands a key over only when its journal is on disk, so other nodes would wait for this disk.
                // A node that takes a new bus lease needs no disk: it writes all its keys back, with the writes that
                // are still waiting for the journal, and acknowledges those once main memory has them.
                Some(Fault::DiskHangs) => step.hand_off(ToCache::DoubtLease),
                Some(Fault::Behind) | None => {}
            }
        }
        if self.running_us - self.leased_us >= LEASELESS_US_MAX {
            step.hand_off(ToRequests::InterruptCache);
        }
    }

    pub(crate) fn handle(&mut self, evidence: ToHealth) {
        match evidence {
            ToHealth::OwnCommandCommitted { id } => self.own_command_committed(id),
            ToHealth::LeaderChanged { was_deposed } => self.leader_changed(was_deposed),
        }
    }

    pub(crate) fn check_invariants(&self) {
        let instants = [self.answered_us, self.leaderless_us, self.leaseless_us, self.leased_us];
        assert!(instants.iter().all(|at_us| *at_us <= self.running_us), "evidence from the future: {self:?}");
    }
}

fn describe(group: &Group, fault: Fault) -> String {
    let group_id = group.setup.group.0;
    let node = group.setup.node;
    match fault {
        Fault::CutOff => format!("group {group_id} has no leader that answers {node}"),
        Fault::DiskHangs => format!("group {group_id} waits for the disk of {node}, which does not answer"),
        Fault::Behind => {
            let applied = group.machine.applied().index;
            let commit = group.raft.leader_commit();
            format!("group {group_id} has applied {applied} of {commit} entries on {node}")
        }
    }
}

/// Whether the request is about this node, and needs neither its leader nor its disk.
fn is_answered_locally(request: &Request) -> bool {
    matches!(request, Request::Explain(_) | Request::DropCopies(_) | Request::ReportCopies(_))
}
