//! How a run gets from one phase to the next, once the time for faults is up.

use super::Run;
use crate::checker::earlier_cluster::EarlierCluster;
use crate::checker::{Check, placement, recovery};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::faults::mistakes::{self, Mistakes};
use crate::faults::zones;
use crate::workload::jobs;
use crate::world::Phase;
use crate::world::trace::debug_short;

/// The time between two checks whether the current phase is complete.
const CHECK_PROGRESS_US: u64 = 50_000;

impl Run {
    /// Ends every fault: links, disks and processes all work again.
    pub(crate) fn heal(&mut self) -> Check {
        self.faults.last_copy.check_done(&self.cluster.world)?;
        self.flood.check_goodput(self.cluster.world.now_us())?;
        let world = &mut self.cluster.world;
        self.cluster.redis.heal();
        world.record(&[9], || "everything heals".to_owned());
        world.phase = Phase::Healing;
        world.network.heal_all(world.swarm.hazards.distant);
        for node_index in 0..self.cluster.world.nodes.len() {
            let node = &mut self.cluster.world.nodes[node_index];
            node.disk.heal();
            node.pause_armed = false;
            self.end_pause(node_index)?;
            for group in self.cluster.world.groups() {
                self.cluster.end_starvation(node_index, group)?;
            }
            if self.cluster.world.nodes[node_index].draining {
                self.cluster.stop(node_index, false);
            }
            self.cluster.start_if_down(node_index)?;
        }
        mistakes::correct_flags(&mut self.cluster)?;
        self.cluster.world.schedule.after(recovery::leader_us_max(&self.cluster.world), Event::CheckLeaders);
        self.cluster.world.schedule.after(CHECK_PROGRESS_US, Event::CheckProgress);
        Ok(())
    }

    /// Moves on to the next phase if this one is complete. Fails if that takes too long.
    pub(crate) fn check_progress(&mut self) -> Check {
        let Cluster { world, checkers, clients, redis, .. } = &mut self.cluster;
        let is_late = world.now_us() > world.options.faulty_us + recovery::healing_us_max(world);
        redis.free_space(world);
        checkers.leaders.observe(world);
        if let Some(audit) = clients.audit.as_mut().filter(|audit| audit.is_done() && audit.ends.is_empty()) {
            audit.ends = jobs::groups(&world.swarm).map(|group| (group, checkers.consensus.committed(group))).collect();
        }
        let is_placed = self.is_planner_at_rest()?;
        if self.cluster.world.phase == Phase::Healing && self.has_healed()? && is_placed {
            self.faults.careless.restore_if_due(&mut self.cluster)?;
            self.cluster.world.phase = Phase::Auditing;
            self.cluster.clients.begin_audit(&mut self.cluster.world);
        } else if self.has_passed_audit() {
            self.cluster.world.phase = Phase::Done;
        } else if is_late {
            return Err(self.describe_open_work());
        }
        self.cluster.world.schedule.after(CHECK_PROGRESS_US, Event::CheckProgress);
        Ok(())
    }

    /// Whether all that the faults have left behind is dealt with.
    fn has_healed(&mut self) -> Result<bool, String> {
        let Cluster { world, clients, .. } = &mut self.cluster;
        let is_repaired = self.faults.damage.is_repaired(world)?;
        let is_roster_checked = world.swarm.mistakes.is_some();
        let is_roster_right = !is_roster_checked || recovery::is_roster_right(world);
        Ok(is_repaired && is_roster_right && clients.flights.is_empty() && self.faults.operator.is_idle())
    }

    fn has_passed_audit(&self) -> bool {
        let Cluster { world, checkers, clients, .. } = &self.cluster;
        let Some(audit) = &clients.audit else { return false };
        audit.is_done() && recovery::are_replicas_caught_up(world, &checkers.consensus, &audit.ends)
    }

    /// Whether the planner has come to rest with a good table. The operator ends all holds first.
    fn is_planner_at_rest(&mut self) -> Result<bool, String> {
        if self.cluster.world.swarm.hazards.zones.is_none() {
            return Ok(true);
        }
        let roster = self.cluster.world.newest_roster();
        // The nodes of a seed with two versions may never reach the feature level.
        let has_two_versions = self.cluster.versions.two;
        let Some(table) = &roster.table else { return Ok(has_two_versions) };
        if self.cluster.world.phase == Phase::Healing {
            let was_held = zones::end_hold(&mut self.cluster, table)?;
            let flaw = placement::flaw(&self.cluster.world, &roster, table);
            if was_held || flaw.is_some() || table.moving.is_some() {
                self.cluster.world.note(|| format!("the planner is not at rest: {flaw:?}, {table:?}"));
                self.cluster.checkers.placement.forget_table();
                return Ok(false);
            }
        }
        let Cluster { world, checkers, .. } = &mut self.cluster;
        let may_change = world.phase == Phase::Healing || has_two_versions;
        Ok(checkers.placement.has_rested(world, table, may_change)? && world.is_settled(&roster))
    }

    fn describe_open_work(&self) -> String {
        let world = &self.cluster.world;
        let mut open: Vec<String> = self.cluster.clients.flights.open().map(debug_short).collect();
        open.extend(self.faults.damage.open_repairs(world));
        if let Some(audit) = &self.cluster.clients.audit {
            open.extend(audit.open());
        }
        open.extend(
            self.cluster
                .checkers
                .services
                .jobs
                .workflows
                .iter()
                .flat_map(|model| model.orders())
                .map(|it| format!("{it:?}")),
        );
        for (node_index, node) in world.nodes.iter().enumerate() {
            let now = node.clock.at(world.now_us());
            open.extend(node.replicas.values().map(|replica| format!("n{node_index}: {:?}", replica.status(now))));
        }
        open.push(format!("{:?}", world.newest_roster()));
        format!("not complete {} us after everything healed: {open:#?}", recovery::healing_us_max(world))
    }

    /// If the seed says so: all disks but one are lost, and the operator starts the empty nodes with the flags of the
    /// first day. Returns whether the run goes on, with new clients and checkers.
    pub(crate) fn bootstrap_again(&mut self) -> bool {
        let Cluster { world, .. } = &mut self.cluster;
        let is_due = world.swarm.mistakes.as_ref().is_some_and(|mistakes| mistakes.bootstrapped_again);
        let survivor = (0..world.swarm.nodes).find(|node| world.nodes[*node].is_up() && !world.is_stranded(*node));
        let Some(survivor) = survivor.filter(|_| is_due) else { return false };
        mistakes::count(world, mistakes::BOOTSTRAPPED_AGAIN, survivor);

        let fresh = Self::new(world.seed, &world.options);
        let earlier = std::mem::replace(self, fresh);
        self.faults.careless = earlier.faults.careless;
        let Cluster { world, checkers, .. } = &mut self.cluster;
        checkers.earlier = EarlierCluster::of(&earlier.cluster.world, survivor);
        world.continue_from(earlier.cluster.world);
        self.faults.careless.let_hours_pass(world);
        world.swarm.process.churn = None;
        world.swarm.mistakes = Some(Mistakes::default());
        world.nodes[survivor].lost = true;
        true
    }
}
