//! A seed's parameters: the size of the cluster, the workload, and the faults.
//!
//! Every seed draws its own configuration and leaves out most faults (swarm testing, Groce et al., 2012). A run in
//! which everything fails at once rarely gets far enough to find a bug that first needs a calm minute.
//!
//! [`Swarm::draw`] makes the basic choices. Each further one has a random stream of its own, and is written beside its
//! fault.

pub(crate) mod hazards;

use trine_cache as cache;
use trine_primitives::random::{Random, split_mix};
use trine_replica::Timing;

use crate::faults::mistakes::Mistakes;
use crate::redis::RedisFaults;
use crate::world::clock::WALL_ERROR_MS_MAX;
use hazards::Hazards;

/// The largest error of a clock's speed, in parts per million. Two clocks then differ by a factor of at most 1.0049 /
/// 0.9951, which is within the drift bound of 1 % that leases allow for.
pub const RATE_PPM_MAX: u64 = 4_900;

/// The largest error of a wall clock that is synchronized, in milliseconds.
pub(crate) const SYNCED_WALL_ERROR_MS_MAX: u64 = 100;
/// Selects the seeds with managed queues. The number is chosen so that the seeds of the bank have none unless their
/// world asks for them.
const MANAGED_STREAM: u64 = 2_226_479 << 20;
/// Selects the seeds that start from old logs.
const OLD_LOGS_STREAM: u64 = 3_118_409 << 20;
/// Mixed into the seed that decides about old copies of disks.
const OLD_COPIES_STREAM: u64 = 0x01d_c0b1e5;
/// The same for transactions.
const TRANSACTIONS_STREAM: u64 = 7_310_017 << 20;
/// The same for jobs.
const JOBS_STREAM: u64 = 4_417_903 << 20;
/// The same for batches.
const BATCHES_STREAM: u64 = 6_052_817 << 20;
/// The same for batches of cache writes.
const KEY_BATCHES_STREAM: u64 = 8_861_309 << 20;

/// A caller's overrides for a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Length of the phase with faults and clients, in microseconds of virtual time.
    pub faulty_us: u64,
    /// The longest time that healing may take, in microseconds of virtual time. If operations are unanswered or queues
    /// not drained by then, the run fails.
    pub healing_us_max: u64,
    /// Keeps one line per event in [`crate::Report::trace`].
    pub trace: bool,
    /// Changes what the seed drew, before the run begins.
    pub adjust: Option<fn(&mut Swarm)>,
    /// Whether the seed gets an [`Outage`](crate::Outage) in any case.
    pub outage: bool,
    /// Whether the seed gets the workload of [transfers](Swarm::transfers) in any case, and so no outage.
    pub transfers: bool,
    /// The same for [workflows](Swarm::workflows).
    pub workflows: bool,
    /// Whether the seed gets [zones](Hazards::zones) in any case, and so no outage.
    pub zones: bool,
    /// Whether the seed gets damaged data in any case, and so no outage.
    pub damage: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            faulty_us: 10_000_000,
            healing_us_max: 30_000_000,
            trace: false,
            adjust: None,
            outage: false,
            transfers: false,
            workflows: false,
            zones: false,
            damage: false,
        }
    }
}

/// Mean time between two faults of a kind, in microseconds; None if the seed has no such faults.
pub type Every = Option<u64>;

/// The configuration that a seed drew.
#[derive(Clone, Debug, Default)]
pub struct Swarm {
    /// Nodes, 1 to 7.
    pub nodes: usize,
    /// Spare nodes that an operator may add, 0 to 2.
    pub spares: usize,
    /// Voters per group: 3 or 5, or fewer if there are fewer nodes.
    pub replicas: usize,
    /// Raft groups: 1 to 3, rarely 16 or 64.
    pub groups: u32,
    /// Clients, 2 to 8. Each is connected to one node at a time.
    pub clients: usize,
    /// The most requests that a client has in flight, 1 to 3.
    pub requests_per_client: usize,
    /// Longest pause of a client between two requests.
    pub think_us_max: u64,
    /// Keys, queues and locks per group. They are few, so that clients compete for them.
    pub names_per_group: u64,
    /// The proportions in which requests go to queues, to locks and to the cache.
    pub weights: [u64; 3],
    /// Whether clients open sessions and retry unanswered requests in them.
    pub sessions: bool,
    /// Deadline of a request.
    pub deadline_us: u64,
    /// The error of each node's clock speed, in parts per million.
    pub rates_ppm: Vec<i64>,
    /// How the network behaves.
    pub network: NetworkFaults,
    /// How the disks behave.
    pub disk: DiskFaults,
    /// The faults of nodes.
    pub process: ProcessFaults,
    /// The limits of the replicas, small enough to be reached within seconds.
    pub bounds: Timing,
    /// How Redis behaves, if it is the cache's main memory.
    pub redis: Option<RedisFaults>,
    /// Out of ten faults that hit a node, how many hit a leader.
    pub leaders_first: u64,
    /// Whether there are managed queues: they have priorities, times to live and limits, and are paused and purged.
    pub managed: bool,
    /// The largest error of a node's wall clock, in either direction.
    pub wall_error_ms: u64,
    /// Forces nodes to run two versions. One seed in four does so anyway.
    pub two_versions: bool,
    /// Whether the nodes start on the disks that an old release has left. Needs an operator who makes no mistakes.
    pub old_logs: bool,
    /// Whether workers write bookmarks under their deliveries, and hand off with headers and cache writes.
    pub transactions: bool,
    /// Whether clients use unique jobs, joins, cancels, limits and schedules.
    pub jobs: bool,
    /// Whether the workers of those jobs often crash, and decline some.
    pub crashing_workers: bool,
    /// Whether clients send and acknowledge in batches. Ids are then ahead of log indexes.
    pub batches: bool,
    /// Whether clients use receives and conditions, and move messages. Needs batches and two groups. No seed draws
    /// this.
    pub moves: bool,
    /// Whether clients use fair queues, rates, partitions and dead-letter queues whose progress is checked. Needs
    /// batches.
    pub progress: bool,
    /// Whether clients use moves and topics, with a check that each job is in one place: see [`Swarm::use_transfers`].
    pub transfers: bool,
    /// Whether jobs take steps, get signals and call each other: see [`Swarm::use_workflows`].
    pub workflows: bool,
    /// Whether the values of those steps are so large that a job's steps need several pages. No seed draws this.
    pub large_values: bool,
    /// Whether clients write keys in batches.
    pub key_batches: bool,
    /// Whether clients write more evictable values than main memory holds. Needs batches of keys, and no Redis.
    pub full_memory: bool,
    /// Faults around the replicas.
    pub hazards: Hazards,
    /// The operator's mistakes. None if nodes are always started right, on directories of an older version.
    pub mistakes: Option<Mistakes>,
}

/// How the network behaves.
#[derive(Clone, Debug, Default)]
pub struct NetworkFaults {
    /// Shortest and longest usual delay.
    pub delay_us: (u64, u64),
    /// Out of 1,000 messages, how many take up to `tail_us_max`.
    pub tail_per_mille: u64,
    /// The longest delay.
    pub tail_us_max: u64,
    /// Out of 1,000 messages, how many are lost.
    pub loss_per_mille: u64,
    /// Out of 1,000 messages, how many arrive twice.
    pub duplicate_per_mille: u64,
    /// Whether each link behaves like one connection: messages keep their order, none arrives twice, and a loss also
    /// takes everything else in transit on the link.
    pub in_order: bool,
    /// Partitions of any shape.
    pub partition: Every,
    /// Connections that break: everything in transit on a link is lost, in both directions.
    pub reset: Every,
    /// The most messages on one link that its receiver has not taken yet. Further ones are dropped.
    pub inbox_messages_max: usize,
}

/// How disks behave.
#[derive(Clone, Debug, Default)]
pub struct DiskFaults {
    /// Shortest and longest usual time of a sync.
    pub sync_us: (u64, u64),
    /// A disk that does not answer for 0.3 to 2 s.
    pub stall: Every,
    /// Bytes per segment if the real log runs over bytes in memory; None if the log is a mere list of writes.
    pub segment_bytes: Option<u64>,
    /// A write or a sync that fails.
    pub error: Every,
    /// A disk that is full for a while.
    pub full: Every,
    /// A bit that flips in durable data.
    pub rot: Every,
}

/// The faults of nodes.
#[derive(Clone, Debug, Default)]
pub struct ProcessFaults {
    /// The process dies and restarts later; with a power cut it loses what was not synced.
    pub crash: Every,
    /// The shortest and longest time until a dead process restarts.
    pub down_us: (u64, u64),
    /// Out of 1,000 new leaders, how many die within 30 ms of their election, with most of their work half done.
    pub new_leader_dies_per_mille: u64,
    /// Out of 1,000 changes of a group's voters, how many are hit by a partition as they begin. It separates the leader
    /// and the new voters from all others.
    pub change_is_cut_per_mille: u64,
    /// Every node dies at once.
    pub blackout: Every,
    /// The process stops for 0.2 to 3 s, then handles at once everything that arrived in between.
    pub pause: Every,
    /// The whole machine stops as long, and its clocks with it.
    pub machine_pause: Every,
    /// One replica's task gets no CPU time for up to 300 ms, while the node's readers continue.
    pub starve: Every,
    /// The node is told to drain, and restarts.
    pub drain: Every,
    /// The wall clock jumps to another error of up to a minute.
    pub wall_jump: Every,
    /// A wall clock, or that of every node, is an hour ahead for up to 2.5 s.
    pub wall_leap: Every,
    /// An operator adds, removes and replaces nodes.
    pub churn: Every,
    /// The node's disk is copied or, if it was before, replaced by the copy. Needs an operator, who replaces the node.
    pub old_copy: Every,
}

impl Swarm {
    /// All choices of a seed, with the overrides of the caller.
    pub(crate) fn of_seed(seed: u64, options: &Options, random: &mut Random) -> Self {
        let mut swarm = Self::draw(random);
        swarm.choose_managed(seed);
        match options.adjust {
            Some(adjust) => adjust(&mut swarm),
            None => {
                swarm.choose_features(seed);
                swarm.choose_hazards(seed);
                if options.damage {
                    swarm.use_damage();
                }
                swarm.choose_mistakes(seed);
                if options.transfers {
                    swarm.use_transfers();
                } else if options.workflows {
                    swarm.use_workflows();
                } else if !options.zones && !options.damage {
                    swarm.choose_outage(seed, options.outage);
                }
                swarm.choose_zones(seed, options.zones);
                swarm.choose_shortages(seed);
                swarm.old_logs = swarm.mistakes.is_none() && split_mix(&mut (seed ^ OLD_LOGS_STREAM)) % 4 == 0;
            }
        }
        swarm
    }

    /// Draws the basic configuration of a seed.
    pub fn draw(random: &mut Random) -> Self {
        let nodes = *random.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7]);
        let rate = |random: &mut Random| random.between(0, 2 * RATE_PPM_MAX) as i64 - RATE_PPM_MAX as i64;
        let drifting = random.chance(700);
        let mut swarm = Self {
            nodes,
            replicas: *random.pick(&[3, 3, 5]),
            groups: if random.chance(10) { *random.pick(&[16, 64]) } else { random.between(1, 3) as u32 },
            clients: random.between(2, 8) as usize,
            requests_per_client: random.between(1, 3) as usize,
            think_us_max: *random.pick(&[20_000, 100_000, 100_000, 300_000]),
            names_per_group: random.between(1, 3),
            weights: *random.pick(&[[3, 3, 4], [3, 3, 4], [1, 1, 8], [1, 1, 8], [8, 1, 1], [1, 8, 1]]),
            sessions: random.chance(500),
            deadline_us: *random.pick(&[500_000, 1_500_000, 3_000_000]),
            rates_ppm: (0..nodes).map(|_| if drifting { rate(random) } else { 0 }).collect(),
            network: NetworkFaults::draw(random),
            disk: DiskFaults::draw(random),
            process: ProcessFaults::draw(random),
            bounds: if random.chance(150) { tiny_bounds(random) } else { bounds(random) },
            leaders_first: random.between(2, 9),
            wall_error_ms: WALL_ERROR_MS_MAX,
            ..Self::default()
        };
        swarm.draw_churn(random);
        swarm.redis = random.chance(250).then(|| RedisFaults::draw(random));
        swarm
    }

    /// Gives one seed in three managed queues. A random stream of its own decides, so that the other seeds stay as they
    /// are. Half of these seeds have right wall clocks: only there is it certain when a time to live ends.
    pub fn choose_managed(&mut self, seed: u64) {
        let drawn = split_mix(&mut (seed ^ MANAGED_STREAM));
        if drawn % 3 == 0 {
            self.managed = true;
            self.wall_error_ms = if drawn % 2 == 0 { SYNCED_WALL_ERROR_MS_MAX } else { WALL_ERROR_MS_MAX };
        }
    }

    /// Chooses what else the clients use, and whether nodes come back on old copies of their disks. Each choice has a
    /// random stream of its own, as that of managed queues.
    pub fn choose_features(&mut self, seed: u64) {
        let drawn = |stream: u64| split_mix(&mut (seed ^ stream));
        self.transactions = drawn(TRANSACTIONS_STREAM) % 3 != 0;
        self.batches = drawn(BATCHES_STREAM) % 3 == 0;
        self.key_batches = drawn(KEY_BATCHES_STREAM) % 2 == 0;
        self.full_memory = drawn(KEY_BATCHES_STREAM) % 4 == 0 && self.redis.is_none();
        self.jobs = drawn(JOBS_STREAM) % 3 == 0;
        self.crashing_workers = drawn(JOBS_STREAM) % 12 == 0;
        self.progress = drawn(JOBS_STREAM) % 6 == 1;
        self.batches |= self.progress;
        if drawn(JOBS_STREAM) % 6 == 2 {
            self.use_transfers();
        }
        if drawn(JOBS_STREAM) % 12 == 4 {
            self.use_workflows();
        }
        if self.jobs || self.progress {
            // Only a busy queue reaches its rate.
            self.clients = self.clients.max(4);
            self.think_us_max = self.think_us_max.min(100_000);
        }
        if self.process.churn.is_some() && drawn(OLD_COPIES_STREAM) % 2 == 0 {
            self.process.old_copy = Some(500_000 + drawn(OLD_COPIES_STREAM) / 2 % 1_000_000);
        }
    }

    /// Makes transfers between two groups the main work of busy clients.
    pub fn use_transfers(&mut self) {
        (self.transfers, self.batches) = (true, true);
        (self.jobs, self.progress, self.workflows) = (false, false, false);
        self.groups = 2;
        self.clients = self.clients.max(5);
        self.think_us_max = self.think_us_max.min(40_000);
    }

    /// The same for jobs with steps.
    pub fn use_workflows(&mut self) {
        self.use_transfers();
        (self.transfers, self.workflows) = (false, true);
    }

    /// Gives some seeds an operator, and then no flipped bits: both may remove nodes for good, which is too much for
    /// one run.
    fn draw_churn(&mut self, random: &mut Random) {
        self.process.churn = every(random, 300, 300_000, 3_000_000);
        if self.process.churn.is_some() {
            self.spares = random.between(0, 2) as usize;
            self.disk.rot = None;
        }
    }
}

/// So many times out of 1,000, a fault with a mean time between these two.
pub(crate) fn every(random: &mut Random, per_mille: u64, low_us: u64, high_us: u64) -> Every {
    random.chance(per_mille).then(|| random.between(low_us, high_us))
}

fn bounds(random: &mut Random) -> Timing {
    let usual = Timing::default();
    let checkpoint_entries = *random.pick(&[20, 50, 200, 8_192]);
    Timing {
        checkpoint_entries,
        // Without an archive, a follower that was away needs a snapshot, which must not become rare.
        archive_bytes_min: (checkpoint_entries > 20).then_some(20_000),
        retain_bytes: *random.pick(&[200, 2_000, 4_000_000]),
        snapshot_chunk_bytes: *random.pick(&[500, 4_000, 1_000_000]),
        append_bytes_max: *random.pick(&[1, 1_000, 1_000_000, 1_000_000]),
        in_flight_max: *random.pick(&[usual.in_flight_max, usual.in_flight_max, 4]),
        cache: cache::Config {
            lines_bytes_max: *random.pick(&[300, 64_000_000, 64_000_000]),
            dirty_us_max: *random.pick(&[200_000, 1_000_000]),
            ..usual.cache
        },
        ..usual
    }
}

/// Limits that are reached at once. A replica that is slightly behind needs a snapshot, in many chunks, while the next
/// one is being made.
fn tiny_bounds(random: &mut Random) -> Timing {
    let usual = Timing::default();
    let checkpoint_entries = random.between(2, 6);
    Timing {
        checkpoint_entries,
        archive_bytes_min: (checkpoint_entries > 4).then_some(5_000),
        // In some seeds only a request or two are in flight, and the others wait for their turn.
        window_bytes_max: if checkpoint_entries % 2 == 1 { 6_000 } else { usual.window_bytes_max },
        retain_bytes: random.below(100) as usize,
        snapshot_chunk_bytes: random.between(60, 400) as usize,
        append_bytes_max: random.between(1, 300) as usize,
        in_flight_max: random.between(1, 2) as usize,
        uncommitted_bytes_max: random.between(500, 4_000) as usize,
        pending_max: random.between(4, 12) as usize,
        cache: cache::Config {
            waiting_max: random.between(1, 3) as usize,
            directory_max: random.between(1, 3) as usize,
            lines_bytes_max: random.between(20, 300) as usize,
            dirty_us_max: *random.pick(&[200_000, 1_000_000]),
            ..usual.cache
        },
        ..usual
    }
}

impl NetworkFaults {
    /// A network with this delay that loses nothing and keeps the order.
    pub(crate) fn none(delay_us: (u64, u64)) -> Self {
        Self { delay_us, in_order: true, inbox_messages_max: usize::MAX, ..Self::default() }
    }

    fn draw(random: &mut Random) -> Self {
        let in_order = random.chance(400);
        let slow = random.chance(150);
        let tail = random.chance(400);
        Self {
            delay_us: if slow { (5_000, 30_000) } else { (50, 2_000) },
            tail_per_mille: if tail { random.between(5, 100) } else { 0 },
            tail_us_max: random.between(20_000, 2_500_000),
            loss_per_mille: if random.chance(500) { random.between(1, if in_order { 20 } else { 200 }) } else { 0 },
            duplicate_per_mille: if random.chance(500) && !in_order { random.between(1, 200) } else { 0 },
            in_order,
            partition: every(random, 500, 800_000, 4_000_000),
            reset: every(random, 300, 50_000, 1_500_000),
            inbox_messages_max: *random.pick(&[usize::MAX, usize::MAX, usize::MAX, 200, 20]),
        }
    }
}

impl DiskFaults {
    fn draw(random: &mut Random) -> Self {
        let sync_us = *random.pick(&[(100, 600), (100, 2_000), (1_000, 20_000)]);
        Self {
            sync_us,
            stall: every(random, 250, 2_000_000, 8_000_000),
            segment_bytes: random.chance(500).then(|| *random.pick(&[2_048, 8_192, 65_536])),
            error: every(random, 250, 1_000_000, 6_000_000),
            full: every(random, 150, 2_000_000, 8_000_000),
            rot: every(random, 300, 2_000_000, 12_000_000),
        }
    }

    /// A fast disk without faults, whose log is a list of writes.
    pub fn none() -> Self {
        Self { sync_us: (100, 600), ..Self::default() }
    }
}

impl ProcessFaults {
    fn draw(random: &mut Random) -> Self {
        Self {
            crash: every(random, 600, 1_000_000, 5_000_000),
            down_us: *random.pick(&[(50_000, 3_000_000), (50_000, 3_000_000), (50_000, 400_000)]),
            new_leader_dies_per_mille: if random.chance(250) { random.between(50, 400) } else { 0 },
            blackout: every(random, 100, 4_000_000, 8_000_000),
            pause: every(random, 450, 1_000_000, 5_000_000),
            machine_pause: every(random, 200, 1_500_000, 6_000_000),
            starve: every(random, 350, 300_000, 3_000_000),
            drain: every(random, 200, 2_000_000, 6_000_000),
            wall_jump: every(random, 300, 1_000_000, 4_000_000),
            wall_leap: every(random, 250, 1_000_000, 5_000_000),
            ..Self::none()
        }
    }

    /// No fault at all.
    pub fn none() -> Self {
        Self { down_us: (50_000, 3_000_000), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_of_the_seeds_has_managed_queues_and_half_of_those_right_clocks() {
        let chosen = |seed| {
            let mut swarm = Swarm::draw(&mut Random::new(seed));
            let before = format!("{swarm:?}");
            swarm.choose_managed(seed);
            assert!(swarm.managed || format!("{swarm:?}") == before, "seed {seed} is another than before");
            swarm
        };
        let managed: Vec<Swarm> = (0..1_000).map(chosen).filter(|swarm| swarm.managed).collect();
        assert!((280..390).contains(&managed.len()), "{} of 1,000", managed.len());
        let right = managed.iter().filter(|swarm| swarm.wall_error_ms == SYNCED_WALL_ERROR_MS_MAX).count();
        assert!((100..250).contains(&right), "{right} of {} have right clocks", managed.len());
    }

    #[test]
    fn a_seed_draws_the_same_each_time_and_seeds_differ() {
        let draw = |seed| Swarm::draw(&mut Random::new(seed));
        assert_eq!(format!("{:?}", draw(5)), format!("{:?}", draw(5)));
        let swarms: Vec<Swarm> = (0..500).map(draw).collect();
        let calm = swarms.iter().filter(|s| s.process.crash.is_none() && s.network.loss_per_mille == 0).count();
        assert!((50..250).contains(&calm), "{calm} of 500 have neither crash nor loss");
        for nodes in [1, 2, 3, 4, 5, 7] {
            assert!(swarms.iter().any(|s| s.nodes == nodes), "no seed has {nodes} nodes");
        }
        assert!(swarms.iter().any(|s| s.groups == 64) && swarms.iter().any(|s| s.groups == 1));
        assert!(swarms.iter().all(|s| s.rates_ppm.len() == s.nodes));
    }
}
