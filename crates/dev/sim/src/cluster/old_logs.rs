//! The disks of a cluster that an old release has run, and whose nodes were killed.
//!
//! No replica serves at an old feature level, so this module writes the entries itself, as a leader of that level
//! would have. A state machine tells it their results, because an acknowledgement has to name what a dequeue has taken.
//! The commands are those whose results differ between levels: tenants of a fair queue, retries and timeouts.
//!
//! ```text
//!   old leader   1 1 1 1 1 1 1 1 1      its tail has reached no majority
//!   successor    1 1 1 1 1 1 2 2        nor has this one
//!   follower     1 1 1 1 1 1
//!                          ▲ committed; each replica has a checkpoint somewhere up to here, or none
//! ```
//!
//! # Caveats
//! - The logs have one queue each, and no locks, cache values or moves. The fixtures of the releases have those.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Index, Term};
use trine_primitives::random::Random;
use trine_primitives::{bugs, level, record};
use trine_protocol::queue::{Ack, AckWhich, Declare, Dequeue, Enqueue, EnqueueOptions, Nack, Policy, Receipt};
use trine_queue as queue;
use trine_raft::{Entry, HardState, Persist, Snapshot};
use trine_replica::effect::Write;
use trine_replica::roster::Raised;
use trine_replica::{Answer, Command, Machine, Once, Operation, Outcome, Roster, Sent};

use super::Cluster;
use crate::checker::Check;
use crate::checker::barrier::{OldEntry, Work};
use crate::world::GENERATION;
use crate::world::disk::NodeDisk;
use crate::world::network::NodeIndex;

/// The random stream is its own, so that an old log changes nothing else that a seed draws.
const STREAM: u64 = 7_340_117 << 20;
/// No workload uses this queue.
const QUEUE: &str = "old";
/// The longest time between two entries.
const STEP_MS_MAX: u64 = 40;
/// How long before the run the logs begin. They end before it.
const AGE_MS: u64 = 8_000;

/// A group's log, and the state after it.
#[derive(Clone)]
struct Log {
    level: u32,
    term: Term,
    began_ms: u64,
    entries: Vec<OldEntry>,
    machine: Machine,
    session: u64,
    sequence: u64,
    /// The deliveries that consumers have.
    receipts: Vec<Receipt>,
}

impl Log {
    /// The first entries of a group. `roster` is None in all but the first group.
    fn begin(random: &mut Random, level: u32, began_ms: u64, roster: Option<&Roster>) -> Self {
        let machine = Machine::new(GENERATION);
        let mut log = Self {
            level,
            term: 1,
            began_ms,
            entries: Vec::new(),
            machine,
            session: 0,
            sequence: 0,
            receipts: Vec::new(),
        };
        log.append(random, None);
        if let Some(roster) = roster {
            log.append(random, Some(Command::Found(roster.clone())));
        }
        if level >= level::WALL_CLOCK {
            log.append(random, Some(Command::Date(0)));
        }
        if let Outcome::Session(Ok(session)) = log.append(random, Some(Command::OpenSession)) {
            log.session = session;
        }
        log
    }

    fn append(&mut self, random: &mut Random, command: Option<Command>) -> Outcome {
        let applied = self.machine.applied();
        let (index, log_ms) = (applied.index + 1, applied.log_ms + random.between(1, STEP_MS_MAX));
        let data = command.as_ref().map_or_else(Bytes::new, |command| record::encode(command).into());
        let entry =
            Entry { index, term: self.term, log_ms, elapsed_ms: self.began_ms + log_ms, data, membership: None };
        let outcome = self.machine.apply(&entry, command.as_ref());
        self.entries.push(OldEntry { entry, work: Work::Nothing });
        outcome
    }

    /// Appends a command of the session, and notes what its client has learnt.
    fn execute(&mut self, random: &mut Random, command: queue::Command) {
        self.sequence += 1;
        let announces = self.level >= level::QUEUE_RULES_V4 && self.machine.level() < self.level;
        let sent = Sent { level: if announces { self.level } else { 0 }, ..Sent::default() };
        let once = Once::new(self.session, self.sequence, self.sequence, Operation::Queue(command));
        let once = Once { sent: (self.level >= level::QUOTAS).then_some(sent), ..once };
        let Outcome::Once { result: Ok(Answer::Queue(answer)), .. } = self.append(random, Some(Command::Once(once)))
        else {
            return;
        };
        let work = &mut self.entries.last_mut().expect("it was just appended").work;
        match answer {
            queue::Answer::Enqueued { id, .. } => *work = Work::Sent(id),
            queue::Answer::Acked(acked) => *work = Work::Done(acked.id),
            queue::Answer::Delivered(messages) => {
                self.receipts.extend(messages.iter().map(|message| Receipt { id: message.id, token: message.token }));
            }
            _ => {}
        }
    }

    fn declare(&mut self, random: &mut Random) {
        let declare = Declare { queue: QUEUE.into(), policy: Policy { fair: true, ..Policy::default() } };
        let is_gradual = self.level >= level::GRADUAL;
        let command =
            if is_gradual { queue::Command::DeclareGradual(declare) } else { queue::Command::Declare(declare) };
        self.execute(random, command);
    }

    /// Appends so many commands of producers and consumers.
    fn work(&mut self, random: &mut Random, commands: u64) {
        for _ in 0..commands {
            let queue = QUEUE.to_owned();
            let command = match (random.below(10), self.receipts.pop()) {
                (0..4, Some(Receipt { id, token })) => {
                    queue::Command::Ack(Ack { queue, which: AckWhich::Receipt { id, token }, if_token: None })
                }
                (4..8, Some(receipt)) => {
                    queue::Command::Nack(Nack { queue, receipt, delay_ms: Some(0), ..Nack::default() })
                }
                // Any other delivery is left to its timeout.
                _ if random.chance(500) => {
                    let tenant = format!("t{}", random.below(4));
                    let options = Some(Box::new(EnqueueOptions { tenant, ..EnqueueOptions::default() }));
                    queue::Command::Enqueue(Enqueue { queue, body: "old".into(), options, ..Enqueue::default() })
                }
                _ => {
                    let (consumer, count_max) = (format!("c{}", random.below(2)), random.between(1, 3) as u32);
                    let visibility_ms = 3 * STEP_MS_MAX as u32;
                    queue::Command::Dequeue(Dequeue { queue, consumer, count_max, visibility_ms, ..Dequeue::default() })
                }
            };
            self.execute(random, command);
        }
    }

    fn first(&self, count: usize) -> Vec<Entry> {
        self.entries[..count].iter().map(|old| old.entry.clone()).collect()
    }
}

/// What one replica has stored.
struct Stored {
    term: Term,
    entries: Vec<Entry>,
    /// The index of its checkpoint; 0 for none.
    checkpoint: usize,
}

/// The logs of a group with so many voters.
struct OldGroup {
    committed: Index,
    entries: Vec<OldEntry>,
    replicas: Vec<Stored>,
}

impl OldGroup {
    fn draw(random: &mut Random, mut log: Log, voters: usize) -> Self {
        // Version 0.5.0 announces its level with the first command, which an idle group lacks.
        let is_idle = log.level >= level::LOWEST_SERVED;
        let commands = |random: &mut Random, most| if is_idle { 0 } else { random.below(most) };
        if !is_idle {
            log.declare(random);
        }
        let count = commands(random, 100);
        log.work(random, count);
        let committed = log.entries.len();
        let mut successor = (voters >= 3 && random.chance(400)).then(|| Log { term: 2, ..log.clone() });
        if let Some(successor) = &mut successor {
            successor.append(random, None);
            let count = commands(random, 15);
            successor.work(random, count);
        }
        let count = commands(random, 15);
        log.work(random, count);

        let mut replicas = Vec::new();
        for position in 0..voters {
            let shortest = if position <= voters / 2 { committed } else { 0 };
            // The voters of the successor had no more than it.
            let longest = if successor.is_some() { committed } else { log.entries.len() };
            let (term, entries) = match (position, &successor) {
                (0, _) => (1, log.first(log.entries.len())),
                (1, Some(successor)) => (2, successor.first(successor.entries.len())),
                _ => {
                    let count = random.between(shortest as u64, longest as u64) as usize;
                    (successor.as_ref().map_or(1, |successor| successor.term), log.first(count))
                }
            };
            let applied = entries.len().min(committed) as u64;
            let checkpoint = if random.chance(300) { 0 } else { random.between(0, applied) as usize };
            replicas.push(Stored { term, entries, checkpoint });
        }
        let tail = successor.into_iter().flat_map(|successor| successor.entries.into_iter().skip(committed));
        Self { committed: committed as Index, entries: log.entries.into_iter().chain(tail).collect(), replicas }
    }
}

/// The state after these entries, without the bodies. Those are still in the log.
fn state_after(entries: &[Entry]) -> Snapshot {
    let mut machine = Machine::new(GENERATION);
    for entry in entries {
        machine.apply(entry, Command::read(entry, u32::MAX).expect("it was just encoded").as_ref());
    }
    let records = machine.records();
    let data = record::encode_records(records.iter().map(|(key, value)| (key.as_slice(), value.as_slice())));
    Snapshot { meta: machine.applied().clone(), data, staged: false }
}

impl Cluster {
    /// Fills the disks of the founders, if the seed starts from old logs. Consecutive seeds have all levels in turn.
    pub(crate) fn write_old_logs(&mut self) -> Check {
        // The old release has none of the planted bugs.
        if self.world.swarm.old_logs { bugs::with(None, || self.run_old_release()) } else { Ok(()) }
    }

    fn run_old_release(&mut self) -> Check {
        let Self { world, checkers, .. } = self;
        let random = &mut Random::new(world.seed ^ STREAM);
        let level = level::FIRST + (world.seed % u64::from(level::LOWEST_SERVED)) as u32;
        let mut roster = Roster { raised: Raised::to(level), ..world.nodes[0].roster.clone() };
        let began_ms = world.now_at(0).wall_ms - AGE_MS;
        world.note(|| format!("the logs are of feature level {level}"));
        let mut disks: BTreeMap<NodeIndex, Vec<(Write, Option<Snapshot>)>> = BTreeMap::new();
        for group in world.groups() {
            let log = Log::begin(random, level, began_ms, (group == GroupId(0)).then_some(&roster));
            if group == GroupId(0) {
                roster = log.machine.roster().clone();
            }
            let mut voters = roster.placement(group, false);
            let leader = random.below(voters.len() as u64) as usize;
            voters.rotate_left(leader);
            let old = OldGroup::draw(random, log, voters.len());
            checkers.barrier.starts_with(group, old.committed, old.entries);
            for (voter, Stored { term, entries, checkpoint }) in voters.into_iter().zip(old.replicas) {
                let node_index = world.nodes.iter().position(|node| node.id == voter.node).expect("it is a founder");
                checkers.consensus.wrote(group, node_index, &entries)?;
                checkers.services.jobs.wrote(group, &entries);
                let state = (checkpoint > 0).then(|| state_after(&entries[..checkpoint]));
                let hard_state = Some(HardState { term, vote: None });
                let raft = Some(Persist { sequence: 1, hard_state, truncate_from: None, entries, snapshot: None });
                let write = Write { group, sequence: 1, raft, journal: Vec::new(), compact: None };
                disks.entry(node_index).or_default().push((write, state));
            }
        }
        for (node_index, node) in world.nodes.iter_mut().enumerate().take(world.swarm.nodes) {
            let groups = disks.remove(&node_index).unwrap_or_default();
            let disk = NodeDisk::written(world.swarm.disk.clone(), world.swarm.groups, &groups);
            node.disk = disk.map_err(|error| format!("the old disk of n{node_index}: {error}"))?;
            // A node may have been killed before it heard of the list of nodes.
            if random.chance(800) {
                node.roster = roster.clone();
            }
        }
        Ok(())
    }
}
