//! Processes that go on after a pause, tasks that get CPU time again, and nodes that drain before they stop.

use std::collections::VecDeque;

use trine_cache::LineChange;
use trine_primitives::ids::GroupId;
use trine_replica::effect::Input;

use super::Cluster;
use crate::checker::Check;
use crate::event::{Event, Repair};
use crate::world::network::NodeIndex;

/// The time between two checks of a draining node, and the number of checks after which it stops even if it is not
/// drained.
const DRAIN_POLL_INTERVAL_US: u64 = 100_000;
const DRAIN_POLLS_MAX: u32 = 60;

impl Cluster {
    /// The process resumes. It performs the effects that it held, and returns the events that have arrived.
    pub(crate) fn resume(&mut self, node_index: NodeIndex) -> Result<VecDeque<Event>, String> {
        let world = &mut self.world;
        let now_us = world.now_us();
        let Some(halt) = world.nodes[node_index].paused.take() else { return Ok(VecDeque::new()) };
        let disturbed_us = &mut world.nodes[node_index].disturbed_us;
        *disturbed_us = now_us.max(*disturbed_us);
        world.note(|| format!("n{node_index} resumes with {} events", halt.arrived.len()));
        let machine_paused_us = world.nodes[node_index].machine_paused_us.take();
        if let Some(from_us) = machine_paused_us {
            let node = &mut world.nodes[node_index];
            node.clock.pause(from_us, now_us);
            node.machine_pauses += 1;
        }
        for (group, effects) in halt.held {
            self.perform(node_index, group, effects)?;
        }
        if machine_paused_us.is_some() {
            self.outlive_pause(node_index)?;
        }
        Ok(halt.arrived)
    }

    /// After a pause of the machine, readers find no line until the replica has dropped all of them, which comes before
    /// anything else that it does.
    fn outlive_pause(&mut self, node_index: NodeIndex) -> Check {
        // The server looks for a pause before each input. So no replica runs until all of them have the news, because
        // one may pass a list of nodes to the others.
        for group in self.world.groups() {
            let node = &mut self.world.nodes[node_index];
            if let Some(lines) = node.lines.get_mut(&group) {
                lines.apply(LineChange::DropAll);
            }
            node.starved.entry(group).or_default().push_front(Input::Paused);
            // Elapsed time stood still with the leader's clock.
            self.checkers.services.managed.leader_changed(group, self.world.schedule.now_us());
        }
        self.world.groups().try_for_each(|group| self.end_starvation(node_index, group))
    }

    /// A replica's task gets CPU time again and handles everything that has arrived.
    pub(crate) fn end_starvation(&mut self, node_index: NodeIndex, group: GroupId) -> Check {
        let world = &mut self.world;
        if world.nodes[node_index].paused.is_some() {
            let boot = world.nodes[node_index].boots;
            world.schedule.after(50_000, Event::Repair(Repair::EndStarvation { node_index, boot, group }));
            return Ok(());
        }
        let now_us = world.now_us();
        let Some(arrived) = world.nodes[node_index].starved.remove(&group) else { return Ok(()) };
        let disturbed_us = &mut world.nodes[node_index].disturbed_us;
        *disturbed_us = now_us.max(*disturbed_us);
        arrived.into_iter().try_for_each(|input| self.handle(node_index, group, input))
    }

    /// Tells a node to hand its work over. It restarts when it has.
    pub(crate) fn drain(&mut self, node_index: NodeIndex) -> Check {
        if std::mem::replace(&mut self.world.nodes[node_index].draining, true) {
            return Ok(());
        }
        let boot = self.world.nodes[node_index].boots;
        self.world
            .schedule
            .after(DRAIN_POLL_INTERVAL_US, Event::Repair(Repair::Drained { node_index, boot, tries: 0 }));
        self.world.groups().try_for_each(|group| self.handle(node_index, group, Input::Drain))
    }

    pub(crate) fn stop_if_drained(&mut self, node_index: NodeIndex, tries: u32) {
        let now = self.world.now_at(node_index);
        let drained = self.world.nodes[node_index].replicas.values().all(|replica| replica.is_drained(now));
        if drained || tries >= DRAIN_POLLS_MAX {
            self.world.note(|| format!("n{node_index} is drained: {drained}"));
            return self.crash(node_index, false);
        }
        let boot = self.world.nodes[node_index].boots;
        let poll = Repair::Drained { node_index, boot, tries: tries + 1 };
        self.world.schedule.after(DRAIN_POLL_INTERVAL_US, Event::Repair(poll));
    }
}
