//! Nodes that are short of space now and then, and a worker that sends jobs as Celery's transport does: with
//! `uses_reserve`, and again and again under the same id with a `dedup_ms`. `checker::send_options` judges the answers.
//!
//! A shortage refuses the writes of the other clients too, whose checkers require that those never take effect.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::queue::{Declare, Enqueue, EnqueueOptions, Policy, SendJob, Submit};
use trine_queue::Instants;
use trine_replica::effect::{Input, RequestId};
use trine_replica::free_space::{Shortage, Shortages};

use crate::checker::send_options::{DEDUP_MS, RESERVE_BYTES, SentJob};
use crate::checker::{Check, UNCHECKED_PREFIX};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::swarm::Swarm;
use crate::world::{Phase, World};

const STREAM: u64 = 1_693_259 << 20;
/// Out of 1,000 seeds that could have shortages, how many do.
const PER_MILLE: u64 = 700;
const GROUP: GroupId = GroupId(0);
/// No other client uses these.
const FIRST_REQUEST: u64 = 5 << 33;
/// The time between two sends.
const INTERVAL_US: u64 = 100_000;
/// The queue's own window, which is far shorter than [`DEDUP_MS`].
const WINDOW_MS: u32 = 200;
/// The worker uses so many ids for all its jobs.
const DEDUP_IDS: u64 = 3;
/// The name of this fault, as in [`Report::faults`](crate::Report).
pub(super) const NAME: &str = "nodes short of space";

impl Swarm {
    /// Gives some seeds shortages, unless one of their checkers has to explain every refusal or to know every queue.
    pub(crate) fn choose_shortages(&mut self, seed: u64) {
        let explains_refusals = self.managed || self.full_memory || self.hazards.outage.is_some();
        let knows_queues = self.jobs || self.progress || self.transfers || self.workflows;
        if Random::new(seed ^ STREAM).chance(PER_MILLE) && !explains_refusals && !knows_queues {
            self.add_shortages();
        }
    }

    /// The checker judges a send by the free space at its arrival, so none may wait for its turn.
    pub(crate) fn add_shortages(&mut self) {
        self.hazards.shortages = true;
        self.bounds.window_bytes_max = trine_replica::Timing::default().window_bytes_max;
        self.bounds.catch_up_us = 0;
    }
}

pub(crate) struct LowSpace {
    random: Random,
    /// What each node has left of its reserve. None if they have enough space.
    free_bytes: Option<u64>,
    requests: u64,
}

impl LowSpace {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed ^ STREAM ^ 1), free_bytes: None, requests: 0 }
    }

    pub(crate) fn schedule(world: &mut World) {
        if world.swarm.hazards.shortages {
            world.schedule.after(INTERVAL_US, Event::LowSpace);
        }
    }

    /// Tells the nodes how much space is free, and sends the next job.
    pub(crate) fn advance(&mut self, cluster: &mut Cluster) -> Check {
        let world = &mut cluster.world;
        Self::schedule(world);
        cluster.checkers.send_options.observe(world);
        let is_faulty = world.phase == Phase::Faulty;
        if !is_faulty || self.random.chance(250) {
            self.free_bytes = None;
        } else if self.random.chance(120) {
            world.count_fault(NAME);
            self.free_bytes =
                Some(*self.random.pick(&[0, RESERVE_BYTES / 2 - 1, RESERVE_BYTES / 2, RESERVE_BYTES - 1]));
        }
        // Each time, because a node forgets it when it restarts.
        let shortages = self.shortages(world);
        for node_index in 0..world.nodes.len() {
            cluster.handle(node_index, GROUP, Input::Shortages(shortages.clone()))?;
        }
        if is_faulty { self.send(cluster) } else { Ok(()) }
    }

    fn shortages(&self, world: &World) -> Shortages {
        let Some(free) = self.free_bytes else { return Shortages::new() };
        let shortage = Shortage { what: "the disk".into(), size: 10 * RESERVE_BYTES, free, reserve: RESERVE_BYTES };
        world.nodes.iter().map(|node| (node.id, shortage.clone())).collect()
    }

    /// Sends a job through any node, or declares the queue if that is not done yet.
    fn send(&mut self, cluster: &mut Cluster) -> Check {
        let Cluster { world, checkers, .. } = cluster;
        let node_index = self.random.below(world.nodes.len() as u64) as usize;
        if !world.nodes[node_index].is_up() {
            return Ok(());
        }
        self.requests += 1;
        let id = RequestId(FIRST_REQUEST + self.requests);
        let queue = format!("{UNCHECKED_PREFIX}results");
        let is_declared =
            world.machines(GROUP).any(|machine| machine.queue().show(Instants::default(), &queue).policy.is_some());
        let request = if is_declared {
            let sent = SentJob {
                dedup_id: self.random.below(DEDUP_IDS),
                uses_reserve: self.random.chance(700),
                free_bytes: self.free_bytes,
            };
            world.note(|| format!("worker → n{node_index} r{} {sent:?}", id.0));
            checkers.send_options.sent(world.now_us(), id, sent);
            send_job(queue, sent).into()
        } else {
            Declare { queue, policy: Policy { dedup_window_ms: WINDOW_MS, ..Policy::default() } }.into()
        };
        cluster.ask(node_index, GROUP, id, request, cluster.world.swarm.deadline_us)
    }
}

fn send_job(queue: String, sent: SentJob) -> SendJob {
    let options = EnqueueOptions { dedup_id: format!("task-{}", sent.dedup_id), ..EnqueueOptions::default() };
    let enqueue = Enqueue { queue, options: Some(Box::new(options)), ..Enqueue::default() };
    let send = SendJob::new(Submit { enqueue, ..Submit::default() }).dedup_ms(DEDUP_MS);
    if sent.uses_reserve { send.uses_reserve() } else { send }
}
