//! Gives each input to the part that it is for.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cluster::{Backup, BackupReplica};
use trine_protocol::command::AnsweredBy;
use trine_protocol::{Error, Request, Response};

use crate::answer::{no_quorum, not_for_a_group};
use crate::asker::Asker;
use crate::cache_node::operations::{Asked, Caller};
use crate::effect::{Input, SnapshotIoDone};
use crate::ephemeral::has_to_wait;
use crate::handoff::ToCache;
use crate::membership::hear_of_move;
use crate::message::GroupMessage;
use crate::replica::Replica;
use crate::requests::cap_wait;
use crate::step::Step;

impl Replica {
    pub(super) fn take(&mut self, step: &mut Step, input: Input) {
        self.note_input(step.now, &input);
        if let Some(ephemeral) = &mut self.ephemeral
            && ephemeral.is_moving()
            && has_to_wait(&input)
        {
            return ephemeral.hold(input);
        }
        match input {
            Input::Tick => self.tick(step),
            Input::Peer { from, message } => self.peer(step, from, *message),
            Input::Request { id, connection, session, deadline_us, payer, request } => {
                self.arrive(step, Asker { client: id, connection, session, deadline_us, payer, ticket: None }, *request)
            }
            Input::Gone { id } => {
                if !self.admission.client_gone(step, id) {
                    self.requests.client_gone(&self.group, step, id);
                }
            }
            Input::Undelivered(won) => self.requests.take_back(&self.group, step, won),
            Input::Persisted { sequence } => self.persisted(step, sequence),
            Input::Checkpointed { index } => {
                if self.durability.checkpointed(&mut self.group, step, index) {
                    self.bodies.checkpointed(&mut self.group, step);
                }
            }
            Input::SnapshotIoDone(done) => self.snapshot_io_done(step, done),
            Input::Fetched { ticket, records, damaged } if damaged.is_empty() => {
                self.bodies.fetched(&mut self.group, step, ticket, &records)
            }
            Input::Fetched { ticket, records, damaged } => {
                self.bodies.fetched_with_damage(&mut self.group, step, ticket, records, damaged)
            }
            Input::Damaged { id } => self.bodies.note_damage(&self.group, step, id),
            Input::Roster(roster) => {
                self.membership.adopt_roster(&mut self.group, step, &roster);
            }
            Input::GroupReport { group, report } => self.membership.note_report(group, report),
            Input::DiskHangs(hangs) => self.membership.note_disk(hangs),
            Input::SpareSpace(spare) => self.membership.note_spare_space(spare),
            Input::PeerBuild { node, build } => self.group.hear_build(node, build),
            Input::Objection { lasts } => self.membership.hear_objection(step.now, lasts),
            Input::Shortages(shortages) => self.group.note_shortages(shortages),
            Input::LinesBytesMax(bytes_max) => self.with_agent(step, |agent, turn| agent.limit_lines(turn, bytes_max)),
            Input::CacheBounds { bytes_max, room } => self.cache.set_cache_bounds(&mut self.group, bytes_max, room),
            Input::MainMemory { term, event } => {
                if let Some(leadership) = self.role.leadership_mut() {
                    leadership.main_memory(&self.group, step, term, event);
                }
            }
            Input::Replay => {}
            Input::Paused if bugs::has(Bug::MachinePauseIgnored) => {}
            Input::Paused => self.doubt_leases(step),
            Input::Advance { by_ms } => {
                if let Some(ephemeral) = &mut self.ephemeral {
                    ephemeral.begin(by_ms);
                }
            }
            Input::Wipe => self.durability.begin_wipe(&self.group),
            Input::Drain => self.drain(step),
        }
        self.pass_on(step);
    }

    fn peer(&mut self, step: &mut Step, from: NodeId, message: GroupMessage) {
        // A sender that this node does not know may still have a newer list of nodes.
        if !self.group.roster.nodes.contains_key(&from) && !matches!(message, GroupMessage::Roster(_)) {
            return;
        }
        if let Some(leadership) = self.role.leadership_mut() {
            leadership.heard(from, step.now);
        }
        match message {
            GroupMessage::Raft(message) => self.group.step_raft(step.now, from, message),
            GroupMessage::Bus(message) => self.bus(step, from, message),
            GroupMessage::Forward(forward) => self.role.take_forward(&mut self.group, step, *forward, Some(from)),
            GroupMessage::Answer(answer) => self.requests.answered(&self.group, step, answer.id, answer.result),
            GroupMessage::Probe(id) => self.requests.probed(&self.group, step, id),
            GroupMessage::Room(room) => self.cache.hear_room(&self.group, step, from, room),
            GroupMessage::Uses(news) => self.role.hear_uses(&news),
            GroupMessage::BodyWanted(id) => self.bodies.send_copy(&mut self.group, step, from, id),
            GroupMessage::BodyCopy(copy) => self.bodies.receive_copy(&mut self.group, step, from, copy),
            GroupMessage::CatchingUp => self.admission.hear_of_catching_up(step.now.mono_us),
            GroupMessage::HasHistory(has) => {
                if let Some(leadership) = self.role.leadership_mut() {
                    leadership.hear_of_history(from, has, step.now);
                }
            }
            GroupMessage::OutOfOrder(stream) => self.requests.out_of_order(&self.group, step, stream),
            GroupMessage::Roster(roster) => {
                self.membership.receive_roster(&mut self.group, step, *roster);
                step.send(from, GroupMessage::RosterSeen(self.group.roster.version));
            }
            GroupMessage::NodeReport(report) => {
                if let Some(leadership) = self.role.leadership_mut() {
                    leadership.hear_report(&self.group, from, *report, self.health.running_us());
                }
            }
            GroupMessage::RosterSeen(version) => self.membership.roster_seen(from, version),
            GroupMessage::Moved(addresses) => hear_of_move(&mut self.group, step, from, *addresses),
        }
    }

    /// Gives a client's request to the part that answers it, unless another one refuses it.
    pub(super) fn request(&mut self, step: &mut Step, asker: Asker, mut request: Request) -> Result<(), Error> {
        self.requests.check_room(&self.group, &asker, &request)?;
        self.group.check_growth(&request)?;
        match request {
            Request::BackupReplica(BackupReplica { stale: true, .. }) => {
                step.reply(asker.client, self.durability.complete_state_store(&self.group));
                return Ok(());
            }
            // The leader names the index that the backup has to reach.
            Request::BackupReplica(BackupReplica { group, .. }) => request = Backup { group }.into(),
            Request::Backup(_) if !self.group.leads() => return Err(self.group.not_leader()),
            _ => {}
        }
        let admitted = self.check_health(&request);
        if admitted.is_err() && matches!(request, Request::ExplainQueue(_)) {
            step.reply(asker.client, Ok(no_quorum(self.group.setup.group)));
            return Ok(());
        }
        admitted?;
        cap_wait(&mut request, asker.deadline_us.saturating_sub(step.now.mono_us));
        match request.answered_by() {
            AnsweredBy::Cache => self.ask_cache(step, asker, request),
            AnsweredBy::Leader | AnsweredBy::Log => self.requests.ask_leader(&self.group, step, asker, request),
            AnsweredBy::Connection | AnsweredBy::Node => Err(not_for_a_group()),
        }
    }

    pub(crate) fn check_health(&self, request: &Request) -> Result<(), Error> {
        self.health.admit(&self.group, request, self.cache.agent(), self.lacks_space())
    }

    fn ask_cache(&mut self, step: &mut Step, asker: Asker, mut request: Request) -> Result<(), Error> {
        self.group.check_level_of(&mut request)?;
        if let Request::Explain(explain) = &request {
            let mut explained = self.cache.explain(step, &explain.key);
            if let Some(leadership) = self.role.leadership() {
                leadership.explain_key(&self.group, step.now, &explain.key, &mut explained);
            }
            step.reply(asker.client, Ok(Response::Explain(explained)));
            return Ok(());
        }
        let must_write_through = self.health.must_write_through(self.durability.unflushed_count());
        let caller = Caller { id: self.requests.next_id(), payer: &asker.payer, must_write_through };
        match self.cache.ask(&self.group, step, self.requests.sequences(), caller, request)? {
            Asked::Answered(response) => step.reply(asker.client, Ok(response)),
            Asked::Pending(reply) => self.requests.wait_for_cache(asker, reply),
        }
        Ok(())
    }

    fn persisted(&mut self, step: &mut Step, sequence: u64) {
        while let Some(write) = self.durability.take_durable(&mut self.group, step.now, sequence) {
            if let Some(since_us) = write.journal_since_us {
                self.health.journal_written(write.sequence, step.now.mono_us.saturating_sub(since_us));
            }
            self.with_agent(step, |agent, turn| agent.flushed(turn, write.ticket));
        }
    }

    fn snapshot_io_done(&mut self, step: &mut Step, done: SnapshotIoDone) {
        match done {
            SnapshotIoDone::Read { number, piece } => self.group.raft.provide_piece(step.now, number, piece),
            SnapshotIoDone::FromArchive { from, entries } => self.group.raft.provide_archived(from, entries),
            SnapshotIoDone::ArchiveLost => self.group.raft.give_up_archive(),
            SnapshotIoDone::Staged { ticket, readable } => self.group.raft.staged(step.now, ticket, readable),
            SnapshotIoDone::NoSpace { ticket } => self.durability.piece_refused(&mut self.group, step.now, ticket),
            SnapshotIoDone::Loaded { records } => self.durability.loaded(records),
            SnapshotIoDone::ReadUpToDamage { number, piece, id } => {
                self.bodies.hold_piece(&mut self.group, step, number, piece, id)
            }
            SnapshotIoDone::Scrubbed { last, bytes } => self.bodies.scrubbed(&self.group, step, last, bytes),
            SnapshotIoDone::ScrubbedUpToDamage { id } => self.bodies.scrubbed_up_to_damage(&self.group, step, id),
        }
    }

    /// Gives up the leases that may have expired unnoticed: the leader lease, and the lease of the cache lines.
    fn doubt_leases(&mut self, step: &mut Step) {
        mark(Rare::LeasesDoubted);
        self.group.raft.doubt_lease(step.now);
        step.hand_off(ToCache::DoubtLease);
    }
}
