//! The leader's messages. They are chosen once per `ready()`, so that all earlier inputs share the same messages.

use trine_primitives::ids::ReplicaId;
use trine_primitives::marks::{Rare, mark};

use super::archive::{Archive, ArchiveIo};
use super::common::{RaftCore, RoleState};
use super::config::Config;
use super::leader::Transfer;
use super::log::Log;
use super::message::{Body, Entry, Message};
use super::progress::{Progress, SendState};

/// A follower hears of a commit at the latest with the append after so many entries.
const UNANNOUNCED_ENTRIES_MAX: u64 = 16;
/// The same with an append of more bytes than this, whose entries are work enough by themselves.
const SMALL_APPEND_BYTES: usize = 2048;

/// The fields that the messages of one `ready()` share, and their outbox.
struct Sender<'a> {
    config: &'a Config,
    log: &'a Log,
    archive: Option<&'a Archive>,
    archive_io: &'a mut Vec<ArchiveIo>,
    outbox: &'a mut Vec<(ReplicaId, Message)>,
    term: u64,
    commit: u64,
    round: u64,
    log_time_ms: u64,
    outages_counted: bool,
    now_us: u64,
}

impl RaftCore {
    /// Sends each follower what it needs and can accept. `sending` has the pieces of snapshots.
    pub(super) fn replicate(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let needs_round = leader.reads.needs_round(|| self.acknowledged_round(), leader.round);
        let log_time_ms = self.clock.issue_log_ms(self.now);
        let outages_counted = self.clock.has_counted_outages(self.log.elapsed_ms_at(self.commit));
        let term = self.term();
        let election_us = self.config.election_us_max;
        let RoleState::Leader(leader) = &mut self.role else { return };
        if needs_round {
            leader.begin_round(self.now.mono_us, self.config.heartbeat_us, election_us);
        }
        let mut sender = Sender {
            config: &self.config,
            log: &self.log,
            archive: self.archive.as_ref(),
            archive_io: &mut self.archive_io,
            outbox: &mut self.outbox,
            term,
            commit: self.commit,
            round: leader.round,
            log_time_ms,
            outages_counted,
            now_us: self.now.mono_us,
        };
        for (id, progress) in &mut leader.followers {
            sender.replicate_to(*id, progress);
        }
        self.notify_transfer_target();
    }

    /// Tells the target of a leadership transfer to campaign, once it has the whole log.
    fn notify_transfer_target(&mut self) {
        let last_index = self.log.last_index();
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(Transfer { target, timeout_now_sent, .. }) = &mut leader.transfer else { return };
        let target = *target;
        if !*timeout_now_sent && leader.followers.get(&target).is_some_and(|progress| progress.matched == last_index) {
            *timeout_now_sent = true;
            self.send(target, Body::TimeoutNow);
        }
    }
}

impl Sender<'_> {
    fn replicate_to(&mut self, id: ReplicaId, progress: &mut Progress) {
        let behind = matches!(progress.state, SendState::Snapshot { .. });
        let last_gone = self.archive.map_or(self.log.base().index, Archive::start);
        if !behind && progress.next <= last_gone {
            progress.start_snapshot(self.log.base().index);
        }
        if let SendState::Snapshot { .. } = progress.state {
            if progress.round_due {
                self.send_heartbeat(id, progress, 0);
            }
            return;
        }
        while progress.next <= self.log.last_index() && progress.may_send(self.config.in_flight_max) {
            let Some(entries) = self.next_entries(progress) else { break };
            let last = progress.next + entries.len() as u64 - 1;
            self.send_append(id, progress, progress.next - 1, entries);
            progress.on_sent(last);
        }
        let news = progress.state == SendState::Replicate && self.commit > progress.commit_sent;
        let commit_due = news && self.is_notice_due(progress);
        if progress.round_due || commit_due {
            self.send_heartbeat(id, progress, progress.next - 1);
        }
    }

    /// The entries of the follower's next append. None while it has enough in flight, or they are read from the archive.
    fn next_entries(&mut self, progress: &mut Progress) -> Option<Vec<Entry>> {
        let Progress { next, catch_up, state, .. } = progress;
        if *next > self.commit {
            return Some(self.log.batch(*next, self.config.append_bytes_max));
        }
        let bytes_max = catch_up.append_bytes_max()?.min(self.config.append_bytes_max);
        let entries = if *next > self.log.base().index {
            self.log.batch(*next, bytes_max)
        } else if let Some(archived) = catch_up.archived_batch(*next, bytes_max) {
            mark(Rare::EntriesFromArchive);
            archived
        } else {
            self.archive_io.extend(catch_up.begin_read(*next).then_some(ArchiveIo::Read { from: *next }));
            return None;
        };
        // A probe is alone in flight anyway.
        if *state == SendState::Replicate {
            catch_up.on_sent(&entries, self.now_us);
        }
        Some(entries)
    }

    /// Whether the follower has waited long enough for a newer commit index.
    fn is_notice_due(&self, progress: &mut Progress) -> bool {
        let since_us = *progress.commit_pending_since_us.get_or_insert(self.now_us);
        self.now_us >= since_us + self.config.commit_notice_delay_us
    }

    /// Whether an append keeps a newer commit index to itself. The follower would apply the last entry before it writes
    /// the next, for which a client waits. It also applies several entries in a row faster than one at a time.
    fn withholds_commit(&self, progress: &mut Progress, entries: &[Entry]) -> bool {
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        let unannounced = self.commit.saturating_sub(progress.commit_sent);
        (1..=SMALL_APPEND_BYTES).contains(&bytes)
            && (1..UNANNOUNCED_ENTRIES_MAX).contains(&unannounced)
            && !self.is_notice_due(progress)
    }

    fn send_heartbeat(&mut self, id: ReplicaId, progress: &mut Progress, prev_index: u64) {
        self.send_append(id, progress, prev_index, Vec::new());
    }

    fn send_append(&mut self, id: ReplicaId, progress: &mut Progress, prev_index: u64, entries: Vec<Entry>) {
        // Index 0 precedes every log, even a compacted one.
        let prev_term = if prev_index == 0 { Some(0) } else { self.log.term_at(prev_index) };
        let prev_term = prev_term.or_else(|| self.archive?.term_at(prev_index));
        let prev_term = prev_term.unwrap_or_else(|| panic!("entry {prev_index} before an append is gone"));
        progress.round_due = false;
        if !self.withholds_commit(progress, &entries) {
            progress.commit_sent = self.commit;
            progress.commit_pending_since_us = None;
        }
        let body = Body::Append {
            prev_index,
            prev_term,
            entries,
            commit: progress.commit_sent,
            round: self.round,
            log_time_ms: self.log_time_ms,
            outages_counted: self.outages_counted,
        };
        self.outbox.push((id, Message::new(self.term, body)));
    }
}
