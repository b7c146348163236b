//! How the process of a node starts and ends.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_primitives::random::split_mix;
use trine_replica::start::{Disk, Flags, Peers, Start, plan};
use trine_replica::{Recovered, Replica, Setup, Timing};

use super::Cluster;
use crate::checker::Check;
use crate::clients::write_modes::{self, WriteMode};
use crate::event::Event;
use crate::swarm::hazards;
use crate::workload::keys;
use crate::world::GENERATION;
use crate::world::disk::NodeDisk;
use crate::world::network::NodeIndex;

/// The monotonic clock when a node starts after a reboot. The range is narrow, so that two lives read the same times.
const UPTIME_US: (u64, u64) = (5_000_000, 5_000_010);

impl Cluster {
    /// Starts a node's process on its disk.
    pub(crate) fn start(&mut self, node_index: NodeIndex) -> Check {
        self.world.nodes[node_index].boots += 1;
        if std::mem::take(&mut self.world.nodes[node_index].reboots) {
            let uptime_us = self.world.hazard_random.between(UPTIME_US.0, UPTIME_US.1);
            self.world.nodes[node_index].clock.reboot(self.world.schedule.now_us(), uptime_us);
        }
        let boot = self.world.nodes[node_index].boots;
        self.world.nodes[node_index].lives.begin(boot);
        self.versions.choose(&mut self.world, node_index);
        self.world.turns.forget(node_index);
        let Some(recovered) = self.recover(node_index)? else { return Ok(()) };
        let start = self.plan_start(node_index, &recovered)?;
        for (group, recovered) in recovered {
            self.checkers.consensus.restarted(group, node_index, recovered.hard_state)?;
            let setup = self.setup(&start, node_index, group);
            let node = &mut self.world.nodes[node_index];
            let now = node.clock.at(self.world.schedule.now_us());
            let made = match Replica::new(setup, recovered, now) {
                Ok(made) => made,
                Err(error) => return self.refuses_to_go_on(node_index, &error.to_string()),
            };
            node.replicas.insert(group, made);
            node.lines.insert(group, trine_cache::Lines::default());
        }
        self.world.record(&[1, node_index as u64, boot], || format!("n{node_index} starts, boot {boot}"));
        self.world.schedule.after(0, Event::Tick { node_index, boot });
        if self.world.swarm.mistakes.is_some() {
            return self.begin_calls(node_index);
        }
        self.versions.tell_peers(&mut self.world, node_index);
        Ok(())
    }

    /// Starts a node, unless it runs or is gone for good.
    pub(crate) fn start_if_down(&mut self, node_index: NodeIndex) -> Check {
        let node = &self.world.nodes[node_index];
        if node.is_up() || node.is_gone() { Ok(()) } else { self.start(node_index) }
    }

    /// Starts a node as a new incarnation, with an empty disk and these flags.
    pub(crate) fn start_empty_with(&mut self, node_index: NodeIndex, flags: Flags) -> Check {
        let world = &mut self.world;
        let node = &mut world.nodes[node_index];
        node.reincarnate(flags, &mut world.random);
        node.disk = NodeDisk::new(world.swarm.disk.clone());
        self.checkers.consensus.forget(node_index);
        world.forget_lives(node_index);
        self.start(node_index)
    }

    /// Decides how a node starts, and stores the decision.
    fn plan_start(&mut self, node_index: NodeIndex, logs: &BTreeMap<GroupId, Recovered>) -> Result<Start, String> {
        let node = &mut self.world.nodes[node_index];
        let starts = &mut node.starts;
        let disk = Disk {
            incarnation: node.incarnation,
            joins: node.joins,
            bootstrap: starts.bootstrap.clone(),
            roster: (node.roster.version > 0).then(|| node.roster.clone()),
            known: starts.known.clone(),
            logs,
        };
        let now_ms = node.clock.at(self.world.schedule.now_us()).wall_ms;
        let start = plan(starts.flags.clone(), disk, starts.heard.take().as_ref(), now_ms)?;
        starts.bootstrap = Some(start.bootstrap.clone());
        starts.known.clone_from(&start.known);
        starts.peers = Some(Peers::new(start.clone()));
        starts.connected.clear();
        node.joins = start.joins;
        node.roster = start.roster.clone();
        Ok(start)
    }

    fn setup(&self, start: &Start, node_index: NodeIndex, group: GroupId) -> Setup {
        let node = &self.world.nodes[node_index];
        let boot = node.boots;
        let mut state = self.world.seed ^ (node_index as u64) << 32 ^ u64::from(group.0) << 40 ^ boot << 48;
        let setup =
            Setup::of(start, group, self.versions.build(node.next_version), split_mix(&mut state), self.timing());
        let planning = self.world.planning(node_index);
        let setup = Setup { redis: self.world.swarm.redis.is_some(), planning, generation: GENERATION, ..setup };
        match self.world.swarm.mistakes {
            Some(_) => setup,
            // Without handshakes no node learns what the other founders read, so the cluster begins at the lowest
            // level.
            None => Setup { bootstraps: false, lived_before: boot > 1 || node.joins, ..setup },
        }
    }

    fn timing(&self) -> Timing {
        let world = &self.world;
        let commit_notice_delay_us =
            if world.turns.are_shared() { Timing::default().commit_notice_delay_us } else { 0 };
        let auto_upgrade_us = self.versions.rises_after_us(world.swarm.mistakes.is_some());
        // The seeds of the bank find their bugs in worlds in which no waiter is passed over.
        let silent_us = if world.is_as_drawn() { Timing::default().silent_us } else { u64::MAX };
        let mut timing = Timing { commit_notice_delay_us, auto_upgrade_us, silent_us, ..world.swarm.bounds.clone() };
        timing.first_leads = false;
        timing.scrub = world.scrub;
        timing.slabs_slack_bytes = timing.retain_bytes;
        // Where chunks are small, a restore and a replay of the log take several ticks as well.
        timing.restore_bytes_max = 32 * timing.snapshot_chunk_bytes;
        timing.apply_bytes_max = timing.restore_bytes_max;
        if write_modes::of_seed(world) == WriteMode::Back {
            timing.cache.write_back = vec![String::new()];
        }
        if world.swarm.full_memory {
            timing.cache.memory_bytes_max = keys::MEMORY_BYTES;
            timing.cache.evictable = vec![keys::EVICTABLE.to_string()];
        }
        timing
    }

    /// The process ends. Its connections break, and its clients notice.
    pub(crate) fn stop(&mut self, node_index: NodeIndex, power: bool) {
        let world = &mut self.world;
        world.note(|| format!("n{node_index} stops, its power is {}", if power { "cut" } else { "on" }));
        // The messages that waited for a paused process still take up room on their links.
        let came = world.nodes[node_index].paused.take().map(|halt| halt.arrived).unwrap_or_default();
        for event in came {
            if let Event::Deliver { from, to, passage, .. } = event {
                world.network.arrives(from, to, passage);
            }
        }
        let (now_us, node) = (world.schedule.now_us(), &mut world.nodes[node_index]);
        node.stop(&mut world.random, power);
        node.disturbed_us = node.disturbed_us.max(now_us);
        if power && world.swarm.hazards.reboots && world.strikes(hazards::REBOOT, 1_000) {
            world.nodes[node_index].reboots = true;
        }
        world.network.break_connections(node_index);
        self.clients.node_stopped(world, node_index);
    }

    /// The process ends, and starts again later. With `power`, the machine loses power.
    pub(crate) fn crash(&mut self, node_index: NodeIndex, power: bool) {
        if !self.world.nodes[node_index].is_up() {
            return;
        }
        self.stop(node_index, power);
        self.world.start_later(node_index);
    }

    /// Handles a node that stops and says why. If the cluster's level has risen, the node may be too old. The operator
    /// then installs the next version. Any other reason is a violation.
    pub(crate) fn refuses_to_go_on(&mut self, node_index: NodeIndex, why: &str) -> Check {
        let world = &mut self.world;
        if !self.versions.has_level_risen(world) || world.nodes[node_index].next_version || !why.contains("install") {
            return Err(format!("node {node_index} cannot go on: {why}"));
        }
        world.note(|| format!("n{node_index} is too old: {why}"));
        world.nodes[node_index].too_old = true;
        if self.world.nodes[node_index].is_up() {
            self.stop(node_index, false);
        }
        self.world.start_later(node_index);
        Ok(())
    }
}
