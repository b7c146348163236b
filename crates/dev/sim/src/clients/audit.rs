//! The audit at the end of a run: everything is healed, and everything promised must be there.
//!
//! Every node reads every key. Every queue is drained until all messages that must be in it have appeared. Every lock
//! can be acquired again, and every move ends. Each task repeats its question until it gets the answer. It has to get
//! it in time: that is the check of liveness.
//!
//! The first letter of a name says what the workload uses it for:
//!
//! | letter | use |
//! | --- | --- |
//! | `k` | a cache key |
//! | `n` | a counter in the cache |
//! | `l` | a lock |
//! | `q` | a plain queue |
//! | `j` | a work queue, whose messages may have keys and may die |
//! | `m` | a managed queue, which may also be paused |

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, Index};
use trine_protocol::cache::{Get, LineState};
use trine_protocol::lock::{Acquire, Release};
use trine_protocol::queue::{AckMany, Delivery, Dequeue, Flow, Receipt, Redrive, SetFlow};
use trine_protocol::{ErrorCode, Request, Response};

use super::Clients;
use crate::checker::{Check, Checkers, Operation, Services, Verdict, shared_keys};
use crate::event::Event;
use crate::redis::{Redis, outsider};
use crate::swarm::Swarm;
use crate::workload::{PlannedRequest, jobs, keys, moves, name};
use crate::world::World;
use crate::world::network::NodeIndex;
use crate::world::node::Node;

/// The longest pause between two questions of an audit task.
const QUESTION_US_MAX: u64 = 20_000;

/// The visibility timeout while a queue is drained. If an answer is lost, its messages are delivered again after it.
const DRAIN_VISIBILITY_MS: u32 = 3_000;

/// The tasks that end transfers side by side. A single one would take too long on a slow network.
const TRANSFER_TASKS: usize = 6;

/// One step of a task.
#[derive(Clone, Debug)]
enum Question {
    /// Reads a key.
    Read { key: String },
    /// Reads a new key until the node may keep it.
    Cache { key: String },
    /// Takes messages until all have appeared that must be there.
    Drain { queue: String },
    /// Takes once from a queue that schedules may keep filling. Its checker judges the answer.
    Sample { queue: String },
    /// Opens closed partitions and other targets, and runs rounds until no move is due and no workflow is left.
    EndMoves,
    /// Opens a queue that may be paused, then revives its dead messages.
    Open { queue: String },
    /// Revives dead messages, then drains the queue.
    Revive { queue: String },
    /// Acknowledges messages that were delivered, so that later ones with the same key can follow.
    Finish { queue: String, receipts: Vec<Receipt> },
    /// Acquires a lock, then frees it.
    Take { lock: String },
    /// Releases a lock that the task has taken.
    Free { lock: String, token: u64 },
}

/// One task of the audit, which asks one node about one group.
#[derive(Debug)]
struct Inspection {
    node_index: NodeIndex,
    group: GroupId,
    /// The last question is asked next.
    questions: Vec<Question>,
}

/// All tasks of the audit.
#[derive(Debug)]
pub(crate) struct Audit {
    tasks: Vec<Inspection>,
    begun_us: u64,
    /// The last committed entry of each group with schedules when all questions were answered. Such a log never rests.
    pub(crate) ends: BTreeMap<GroupId, Index>,
}

impl Audit {
    /// Creates one task per node and group for the keys, and one per group for the queues and locks.
    pub(crate) fn new(swarm: &Swarm, up: &[NodeIndex], begun_us: u64) -> Self {
        let groups = || (0..swarm.groups).map(GroupId);
        let named = |kind, group| (0..swarm.names_per_group).map(move |number| name(kind, group, number));
        let reads = up.iter().flat_map(|node_index| groups().map(move |group| (*node_index, group))).map(
            |(node_index, group)| Inspection {
                node_index,
                group,
                questions: named('k', group)
                    .chain(named('n', group))
                    .chain(named(keys::PERMANENT, group).filter(|_| swarm.full_memory))
                    .map(|key| Question::Read { key })
                    .collect(),
            },
        );
        let drains = groups().map(|group| {
            let queues = named('q', group);
            let locks = named('l', group);
            let questions = queues.map(|queue| Question::Drain { queue });
            let work = named('j', group).map(|queue| Question::Revive { queue });
            let managed = named('m', group).filter(|_| swarm.managed).map(|queue| Question::Open { queue });
            let questions =
                questions.chain(work).chain(managed).chain(locks.map(|lock| Question::Take { lock })).collect();
            Inspection { node_index: up[group.0 as usize % up.len()], group, questions }
        });
        let shared = up.iter().filter(|_| swarm.hazards.outside_keys > 0).map(|node_index| {
            let keys = (0..swarm.hazards.outside_keys).map(|number| name(outsider::KIND, outsider::GROUP, number));
            Inspection {
                node_index: *node_index,
                group: outsider::GROUP,
                questions: keys.map(|key| Question::Read { key }).collect(),
            }
        });
        let probes = groups().filter(|_| swarm.hazards.probes_directory).map(|group| {
            // This number is one past those of the workload, so the key is new.
            let key = name('k', group, swarm.names_per_group);
            Inspection { node_index: up[0], group, questions: vec![Question::Cache { key }] }
        });
        let samples = jobs::groups(swarm).map(|group| {
            let questions = jobs::queues(group).map(|queue| Question::Sample { queue }).collect();
            Inspection { node_index: up[0], group, questions }
        });
        let moved = moves::QUEUES.into_iter().filter(|_| swarm.moves).map(|(queue, group)| Inspection {
            node_index: up[0],
            group,
            questions: vec![Question::Sample { queue: queue.to_owned() }],
        });
        // The workload of progress needs one task to end its moves, and the remaining workloads none.
        let movers = if swarm.transfers || swarm.workflows { TRANSFER_TASKS } else { usize::from(swarm.progress) };
        let background_tasks = (0..movers).map(|_| Inspection {
            node_index: up[0],
            group: GroupId(0),
            questions: vec![Question::EndMoves],
        });
        let tasks = reads
            .chain(drains)
            .chain(shared)
            .chain(probes)
            .chain(samples)
            .chain(moved)
            .chain(background_tasks)
            .collect();
        Self { tasks, begun_us, ends: BTreeMap::new() }
    }

    pub(crate) fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Whether every question is answered.
    pub(crate) fn is_done(&self) -> bool {
        self.tasks.iter().all(|task| task.questions.is_empty())
    }

    /// The questions that are still open.
    pub(crate) fn open(&self) -> Vec<String> {
        let open = self.tasks.iter().filter_map(|task| task.questions.last().map(|question| (task, question)));
        open.map(|(task, question)| format!("{question:?} of {} at node {}", task.group, task.node_index)).collect()
    }

    /// The node that a task asks.
    pub(crate) fn node_index(&self, task: usize) -> NodeIndex {
        self.tasks[task].node_index
    }

    /// The next request of a task. For [`Question::EndMoves`], `background_task` supplies it, or None at the end.
    pub(crate) fn next(
        &mut self,
        task: usize,
        background_task: impl FnOnce() -> Option<(GroupId, Request)>,
    ) -> Option<PlannedRequest> {
        let Inspection { group, questions, .. } = &mut self.tasks[task];
        let client = format!("audit-{task}");
        let request = match questions.last()?.clone() {
            Question::Read { key } | Question::Cache { key } => Get { key }.into(),
            Question::Drain { queue } | Question::Sample { queue } => {
                Dequeue { queue, visibility_ms: DRAIN_VISIBILITY_MS, count_max: 64, ..Dequeue::default() }.into()
            }
            Question::EndMoves => {
                let Some((group, request)) = background_task() else {
                    questions.pop();
                    return None;
                };
                return Some(PlannedRequest { group, request, session: None });
            }
            Question::Open { queue } => SetFlow { queue, flow: Flow::Open }.into(),
            Question::Revive { queue } => Redrive { queue, ..Redrive::default() }.into(),
            Question::Finish { queue, receipts } => AckMany { queue, receipts, if_token: None }.into(),
            Question::Take { lock } => Acquire { lock, client, lease_ms: 1_000, ..Acquire::default() }.into(),
            Question::Free { lock, token } => Release { lock, client, token, ..Release::default() }.into(),
        };
        Some(PlannedRequest { group: *group, request, session: None })
    }

    /// Handles the verdict of a task's question. If it was asked `in_vain`, no other answer will ever come.
    pub(crate) fn ended(
        &mut self,
        now_us: u64,
        task: usize,
        operation: &Operation,
        verdict: &Verdict,
        in_vain: bool,
        services: &Services,
    ) {
        let Inspection { questions, group, .. } = &mut self.tasks[task];
        if in_vain {
            questions.pop();
        }
        let Verdict::Answered(response) = verdict else { return };
        match (questions.pop(), response) {
            (Some(Question::Cache { key }), Response::Get(got)) if got.state == LineState::I => {
                questions.push(Question::Cache { key })
            }
            (Some(Question::Read { .. } | Question::Cache { .. }), Response::Get(_))
            | (Some(Question::Free { .. }), Response::Release(_))
            | (Some(Question::Finish { .. }), Response::AckMany(_))
            | (Some(Question::Sample { .. }), Response::Dequeue(_)) => {}
            (Some(Question::Drain { queue }), Response::Dequeue(dequeued)) if !dequeued.deliveries.is_empty() => {
                questions.push(Question::Drain { queue: queue.clone() });
                let is_plain = queue.starts_with('q');
                if !is_plain {
                    let receipts = dequeued.deliveries.iter().map(Delivery::receipt).collect();
                    questions.push(Question::Finish { queue, receipts });
                }
            }
            (Some(Question::Drain { queue }), Response::Dequeue(_)) => {
                let (missing, again) = match queue.chars().next() {
                    // A message in its last delivery may have died since.
                    Some('j') => {
                        (services.work_queue.missing(*group, &queue, self.begun_us), Question::Revive { queue })
                    }
                    // A late command may have paused it again.
                    Some('m') => {
                        (services.managed.missing(*group, &queue, self.begun_us, now_us), Question::Open { queue })
                    }
                    _ => (services.queue.missing(*group, &queue, self.begun_us), Question::Drain { queue }),
                };
                questions.extend((!missing.is_empty()).then_some(again));
            }
            (Some(Question::EndMoves), _) => questions.push(Question::EndMoves),
            (Some(Question::Open { queue }), Response::SetFlow(_)) => questions.push(Question::Revive { queue }),
            (Some(Question::Revive { queue }), Response::Redrive(_)) => questions.push(Question::Drain { queue }),
            (Some(Question::Take { lock }), Response::Acquire(granted)) => {
                questions.push(Question::Free { lock, token: granted.token })
            }
            (question, response) => {
                panic!("operation {} of {question:?} was answered by {response:?}", operation.number)
            }
        }
    }
}

impl Clients {
    pub(crate) fn begin_audit(&mut self, world: &mut World) {
        world.note(|| "the audit begins".to_owned());
        let gone = |node_index: &NodeIndex| world.nodes[*node_index].is_gone() || world.is_stranded(*node_index);
        let up: Vec<NodeIndex> = (0..world.nodes.len()).filter(|node_index| !gone(node_index)).collect();
        let audit = Audit::new(&world.swarm, &up, world.now_us());
        for task in 0..audit.tasks() {
            world.schedule.after(0, Event::Wake { client: self.workload.clients() + task });
        }
        self.audit = Some(audit);
    }

    /// The next request of an audit task.
    pub(crate) fn next_question(
        &mut self,
        world: &mut World,
        checkers: &Checkers,
        task: usize,
    ) -> Option<PlannedRequest> {
        let (now_us, client) = (world.now_us(), self.workload.clients() + task);
        let background_task = || self.workload.finish_moves(&mut world.random, now_us, client, &checkers.services.jobs);
        self.audit.as_mut()?.next(task, background_task)
    }

    /// An audit task has an answer.
    pub(crate) fn audited(
        &mut self,
        world: &mut World,
        checkers: &Checkers,
        redis: &Redis,
        client: usize,
        operation: &Operation,
        verdict: &Verdict,
    ) -> Check {
        let in_vain = *verdict == Verdict::NotExecuted(ErrorCode::OwnerAway) && owner_is_lost(world, operation);
        // A write or a notice may still be on its way, so the question is asked again.
        let verdict = if shared_keys::differs_from_redis(world, redis, operation, verdict)? {
            &Verdict::Unknown
        } else {
            verdict
        };
        let now_us = world.now_us();
        checkers.services.jobs.check_arrived()?;
        self.workload.team.iter_mut().for_each(|team| team.ended(operation, verdict));
        let audit = self.audit.as_mut().expect("only an audit asks as one");
        audit.ended(now_us, client - self.workload.clients(), operation, verdict, in_vain, &checkers.services);
        let delay_us = world.random.between(1_000, QUESTION_US_MAX);
        world.schedule.after(delay_us, Event::Wake { client });
        Ok(())
    }
}

/// Whether the newest value of the key that the operation reads is on a lost disk.
fn owner_is_lost(world: &World, operation: &Operation) -> bool {
    let Request::Get(get) = &operation.request else { return false };
    let machines = world.machines(operation.group);
    let mut owners = machines.filter_map(|machine| machine.memory().owner(&get.key));
    let is_lost = |incarnation| move |node: &Node| node.lost || node.incarnation != incarnation;
    owners.any(|owner| world.nodes.iter().filter(|node| node.id == owner.node).any(is_lost(owner.incarnation)))
}
