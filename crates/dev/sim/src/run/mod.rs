//! The event loop of one seed.
//!
//! A [`Run`] takes one event after the other from the schedule, and gives it to the cluster, a client or a fault.
//!
//! ```text
//!   Faulty ──(time is up)──▶ Healing ──(all is answered and repaired)──▶ Auditing ──(all is there)──▶ Done
//! ```

pub(crate) mod callers;
pub(crate) mod flood;
mod phases;

use crate::checker::Check;
use crate::clients::near::NearEvent;
use crate::clients::offers;
use crate::cluster::Cluster;
use crate::event::{Event, Repair};
use crate::faults::last_copy::LastCopy;
use crate::faults::outages::{self, Outage};
use crate::faults::shortages::LowSpace;
use crate::faults::{Faults, churn, damage, long, old_copies, recurring, restarts, zones};
use crate::redis;
use crate::swarm::Options;
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};
use callers::Callers;
use flood::Flood;

/// The most events of a run per group, counting at least four groups. The busiest seeds take a fraction of it.
const EVENTS_PER_GROUP_MAX: u64 = 300_000;

/// The time between two checks of availability.
const CHECK_AVAILABILITY_US: u64 = 100_000;

pub(crate) struct Run {
    pub(crate) cluster: Cluster,
    faults: Faults,
    callers: Callers,
    flood: Flood,
}

impl Run {
    pub(crate) fn new(seed: u64, options: &Options) -> Self {
        let mut world = World::new(seed, options);
        let faults = Faults::new(&mut world);
        Self { cluster: Cluster::new(world), faults, callers: Callers::default(), flood: Flood::default() }
    }

    /// Runs to the end, or to the first violation.
    pub(crate) fn complete(&mut self) -> Check {
        self.begin()?;
        let swarm = &self.cluster.world.swarm;
        // During a long fault, an operator has the time to add dozens of nodes, each of which copies the logs.
        let has_long_churn = swarm.hazards.long_fault.is_some() && swarm.process.churn.is_some();
        let events_max = u64::from(swarm.groups.max(if has_long_churn { 8 } else { 4 })) * EVENTS_PER_GROUP_MAX;
        while self.cluster.world.phase != Phase::Done {
            let event = self.cluster.world.schedule.next().expect("ticks never end");
            self.dispatch(event)?;
            if self.cluster.world.trace.events() > events_max {
                return Err(format!("more than {events_max} events: some exchange of messages never ends"));
            }
        }
        if self.bootstrap_again() { self.complete() } else { Ok(()) }
    }

    /// Starts the nodes, and schedules the first event of each client and fault. They share a random stream, so another
    /// order would change what every seed does.
    fn begin(&mut self) -> Check {
        let swarm = &self.cluster.world.swarm;
        self.cluster.world.trace.note(0, || format!("{swarm:?}"));
        self.cluster.write_old_logs()?;
        self.faults.careless.set_up(&mut self.cluster)?;
        let Cluster { world, clients, versions, .. } = &mut self.cluster;
        clients.schedule(world);
        recurring::schedule_all(world);
        if let Some(fault) = world.swarm.hazards.long_fault {
            world.schedule.at(fault.begin_us, Event::LongFault(fault));
            offers::schedule_single_message(world, fault.begin_us, fault.length_us);
        }
        if let Some(outage) = world.swarm.hazards.outage {
            self.callers.add_all(world, callers::BEGIN_US, outage);
            world.schedule.at(callers::BEGIN_US, Event::CheckAvailability(outage));
            outages::schedule(world, outage);
        }
        zones::schedule(world);
        damage::schedule(world);
        LastCopy::schedule(world);
        LowSpace::schedule(world);
        redis::schedule_faults(world);
        clients.near.schedule(world);
        churn::schedule(world);
        versions.schedule(world);
        world.schedule.at(world.options.faulty_us, Event::Heal);
        Ok(())
    }

    /// Gives an event to its owner. An event for a paused process waits for it.
    fn dispatch(&mut self, event: Event) -> Check {
        let Self { cluster, faults, callers, flood } = self;
        let Cluster { world, checkers, clients, redis, .. } = cluster;
        if let Some(node_index) = event.process()
            && let Some(halt) = &mut world.nodes[node_index].paused
        {
            halt.arrived.push_back(event);
            return Ok(());
        }
        if event.boot().is_some_and(|(node_index, boot)| !world.is_up(node_index, boot)) {
            return Ok(());
        }
        match event {
            Event::Deliver { from, to, group, message, passage } => {
                if world.arrives(from, to, passage) && old_copies::meet(cluster, &mut faults.careless, from, to)? {
                    cluster.deliver(from, to, group, &message)?;
                }
            }
            Event::Tick { node_index, boot } => cluster.tick(node_index, boot)?,
            Event::Disk { node_index, thread, .. } => cluster.finish_storage(node_index, thread)?,
            Event::Turn { node_index, group, .. } => cluster.turn(node_index, group)?,
            Event::Input { node_index, group, input, .. } => cluster.handle(node_index, group, input)?,
            Event::Call { node_index, boot } => cluster.call_all(node_index, boot)?,
            Event::Request { boot, sending } => cluster.request(boot, sending)?,
            Event::Reader { pauses, sending, found, .. } => cluster.finish_read(pauses, sending, &found)?,
            Event::Near(NearEvent::Request { node_index, boot, id, group, request })
                if world.is_up(node_index, boot) =>
            {
                cluster.ask(node_index, group, id, request, cluster.world.swarm.deadline_us)?
            }
            Event::Redis(event) => redis.handle(world, event),
            Event::LeaveRedis => redis::leave(cluster)?,

            Event::Wake { client } => clients.wake(world, checkers, redis, client),
            Event::Resend { number } => clients.send(world, number),
            Event::Reply { id, result } if LastCopy::has_sent(id) => faults.last_copy.replied(&result)?,
            Event::Reply { id, result } if Flood::has_sent(id) => flood.replied(world, id, &result)?,
            Event::Reply { id, result } => {
                checkers.send_options.replied(world.now_us(), id, &result)?;
                if !callers.replied(world, id, &result) {
                    clients.replied(world, checkers, redis, id, result)?;
                }
            }
            Event::GiveUp { id, sent_us } => clients.give_up(world, checkers, redis, id, sent_us)?,
            Event::HangUp { id } => clients.hang_up(world, checkers, redis, id)?,
            Event::SingleMessage => clients.offers.send_single_message(world),
            Event::Near(event) => clients.near.handle(world, event),
            Event::Caller(event) => callers.handle(cluster, event)?,
            Event::FloodBegins => flood.begin(world),
            Event::Flood(event) => flood.handle(cluster, event)?,

            Event::Fault(fault) => faults.inject(cluster, fault)?,
            Event::Damage => faults.damage.strike_and_rebuild(cluster)?,
            Event::LastCopy => faults.last_copy.advance(cluster)?,
            Event::LowSpace => faults.low_space.advance(cluster)?,
            Event::LongFault(fault) => long::inject(world, fault),
            Event::ZoneFault(fault) => zones::inject(cluster, &faults.damage, fault)?,
            Event::Outage(outage) => outages::inject(cluster, outage)?,
            Event::Operator => faults.operator.operate(cluster, &mut faults.careless, &faults.damage)?,
            Event::Mistake => faults.careless.make_mistake(cluster),
            Event::Restart { node_index, .. } => restarts::at_once(cluster, node_index),
            Event::KillNewLeader { node_index, .. } => restarts::kill_new_leader(cluster, node_index),
            Event::OtherVersion => restarts::for_another_version(cluster),
            Event::Repair(repair) => self.end_fault(repair)?,

            Event::Heal => self.heal()?,
            Event::CheckAvailability(outage) => self.watch_availability(outage)?,
            // A restored cluster may be in its first election. The audit needs its leaders soon enough.
            Event::CheckLeaders if faults.careless.has_restored => {}
            Event::CheckLeaders => checkers.leaders.check(world)?,
            Event::CheckProgress => self.check_progress()?,
        }
        Ok(())
    }

    fn end_fault(&mut self, repair: Repair) -> Check {
        match repair {
            Repair::Partition(partition) => {
                self.cluster.world.note(|| format!("partition {partition} heals"));
                self.cluster.world.network.heal(partition);
            }
            Repair::Start { node_index } => self.cluster.start_if_down(node_index)?,
            Repair::FreeSpace { node_index } => self.cluster.world.nodes[node_index].disk.free_space(),
            Repair::WallBack { node_index } => self.cluster.world.nodes[node_index].clock.end_leap(),
            Repair::Resume { node_index, .. } => self.end_pause(node_index)?,
            Repair::EndStarvation { node_index, group, .. } => self.cluster.end_starvation(node_index, group)?,
            Repair::Drained { node_index, tries, .. } => self.cluster.stop_if_drained(node_index, tries),
        }
        Ok(())
    }

    /// A paused process goes on, and handles everything that has arrived.
    fn end_pause(&mut self, node_index: NodeIndex) -> Check {
        let arrived = self.cluster.resume(node_index)?;
        arrived.into_iter().try_for_each(|event| self.dispatch(event))
    }

    /// Checks the callers and the nodes, again and again until the outage ends.
    fn watch_availability(&mut self, outage: Outage) -> Check {
        let Cluster { world, checkers, .. } = &mut self.cluster;
        if world.phase != Phase::Faulty {
            return Ok(());
        }
        world.schedule.after(CHECK_AVAILABILITY_US, Event::CheckAvailability(outage));
        self.callers
            .check_pauses(world.now_us(), outage.pause_us_max())
            .map_err(|what| format!("{outage:?}: {what}"))?;
        checkers.availability.check(world, &checkers.consensus, outage)
    }
}
