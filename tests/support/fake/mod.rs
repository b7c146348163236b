//! A fake node: queues, locks and keys in memory, and any other answer that a test wants.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use trine_gateway::{CallOptions, Gateway, Pushes};
use trine_protocol::cache::{Got, LineState, Source, Version, Written, WrittenBack};
use trine_protocol::cluster::{GroupStatus, Kept, NodeAddresses, NodeStanding, NodeStatus, Role, SessionOpened};
use trine_protocol::lock::{Fenced, ForceReleased, Granted, HolderView, LockExplained, Observed, Released};
use trine_protocol::queue::{
    AckWhich, Acked, AckedAndDequeued, AckedBatch, AckedMany, Amended, Attempt, AttemptEnd, Cause, Declared, Delivery,
    Dequeue, Dequeued, Enqueued, ExplainedQueue, Extended, Flow, FlowSet, GivenBack, MessageState, Nacked, Peek,
    Peeked, PeekedMessage, Policy, Purged, QueueLimits, QueueLine, QueueShown, Queues, Redriven, Undeclared,
};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::claim::Won;

/// The fake node; all clones are the same one.
#[derive(Clone, Debug)]
pub(crate) struct Fake(Arc<Mutex<World>>);

/// The state of the fake.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) status: NodeStatus,
    pub(crate) readiness: Result<(), String>,
    /// If set, the answer to every request.
    pub(crate) failure: Option<Error>,
    /// If set, no request is answered.
    pub(crate) silent: bool,
    /// Each call without an answer has a reference, until its caller drops it.
    waiting: Arc<()>,
    /// Every request so far, in order.
    pub(crate) asked: Vec<Request>,
    /// Wins that did not reach their client.
    pub(crate) taken_back: Vec<Won>,
    /// Ids and bodies of the waiting messages of each queue.
    pub(crate) queues: BTreeMap<String, VecDeque<(u64, Bytes)>>,
    /// Policy of each declared queue.
    pub(crate) policies: BTreeMap<String, Policy>,
    /// Deliveries that are not acknowledged, with their queue.
    pub(crate) in_flight: Vec<(String, Delivery)>,
    /// Holder and token of each lock.
    pub(crate) locks: BTreeMap<String, (String, u64)>,
    /// Value of each key, the state of this node's line, and whether this node wrote it.
    pub(crate) keys: BTreeMap<String, (Bytes, LineState, bool)>,
    next: u64,
}

fn group(group: u32, role: Role, leader: Option<&str>) -> GroupStatus {
    GroupStatus {
        group,
        role,
        term: 7 + u64::from(group),
        voted_for: Some("node2".into()),
        leader: leader.map(str::to_owned),
        last_index: 100 + u64::from(group),
        commit_index: 90,
        applied_index: 80,
        bus_lease: true,
        ready: true,
        why_not_ready: String::new(),
        voters: Vec::new(),
        learners: Vec::new(),
        change: String::new(),
        full: String::new(),
    }
}

impl Fake {
    /// `node1` of three, which leads every group.
    pub(crate) fn new() -> Self {
        let nodes = (1..=3).map(|number| NodeAddresses {
            node: format!("node{number}"),
            client: format!("127.0.0.1:{}", 4100 + number),
            http: format!("127.0.0.1:{}", 8999 + number),
            peer: String::new(),
            standing: NodeStanding::Voter,
            incarnation: 0,
        });
        let status = NodeStatus {
            node: "node1".into(),
            cluster_id: 0xabc,
            incarnation: 1,
            version: "0.1.0".into(),
            uptime_ms: 5,
            nodes: nodes.collect(),
            groups: vec![
                group(0, Role::Leader, Some("node1")),
                group(1, Role::Leader, Some("node1")),
                group(2, Role::Leader, Some("node1")),
            ],
            nodes_version: 0,
            outside: String::new(),
            level: trine_protocol::command::LEVEL_MAX,
            build: trine_protocol::build::Build::default(),
            security: Box::default(),
            near_limits: Vec::new(),
        };
        Self(Arc::new(Mutex::new(World {
            status,
            readiness: Ok(()),
            failure: None,
            silent: false,
            waiting: Arc::default(),
            asked: Vec::new(),
            taken_back: Vec::new(),
            queues: BTreeMap::new(),
            policies: BTreeMap::new(),
            in_flight: Vec::new(),
            locks: BTreeMap::new(),
            keys: BTreeMap::new(),
            next: 0,
        })))
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut World)) {
        change(&mut self.0.lock().unwrap());
    }

    pub(crate) fn fail(&self, code: ErrorCode) {
        self.change(|world| world.failure = Some(Error::new(code, "as the test wants it").retry_after(2_500)));
    }

    /// The number of calls that are not answered.
    pub(crate) fn waiting(&self) -> usize {
        Arc::strong_count(&self.0.lock().unwrap().waiting) - 1
    }

    pub(crate) fn last_asked(&self) -> Option<Request> {
        self.0.lock().unwrap().asked.last().cloned()
    }
}

impl Gateway for Fake {
    async fn call(&self, request: Request, _: CallOptions) -> Result<Response, Error> {
        let (waits, answer) = {
            let mut world = self.0.lock().unwrap();
            world.asked.push(request.clone());
            // Nobody else acquires a lock here, so whoever has seen its holder waits for the next one.
            let has_seen = matches!(&request, Request::Observe(observe) if observe.seen != u64::MAX);
            let waits = (world.silent || has_seen).then(|| Arc::clone(&world.waiting));
            (waits, world.failure.clone().map_or_else(|| world.answer(request), Err))
        };
        if waits.is_some() {
            std::future::pending::<()>().await;
        }
        answer
    }

    fn take_back(&self, won: Won) {
        self.0.lock().unwrap().taken_back.push(won);
    }

    fn listen(&self, _: u64) -> Option<Pushes> {
        None
    }

    fn status(&self) -> NodeStatus {
        self.0.lock().unwrap().status.clone()
    }

    fn readiness(&self) -> Result<(), String> {
        self.0.lock().unwrap().readiness.clone()
    }

    fn metrics(&self) -> String {
        "trine_up 1\n".into()
    }
}

impl World {
    fn answer(&mut self, request: Request) -> Result<Response, Error> {
        self.next += 1;
        let index = self.next;
        let refuse = |code| Err(Error::new(code, "refused by the fake"));
        Ok(match request {
            Request::Reshape(_) | Request::HoldPlacement(_) | Request::DrainNode(_) | Request::Transfer(_) => {
                return refuse(ErrorCode::InvalidArgument);
            }
            Request::Backup(_) | Request::BackupReplica(_) | Request::BackupRead(_) | Request::WriteBackAll(_) => {
                return refuse(ErrorCode::InvalidArgument);
            }
            Request::Add(_)
            | Request::AddExpiring(_)
            | Request::GetOrFill(_)
            | Request::MultiGet(_)
            | Request::WriteKeys(_)
            | Request::MultiPut(_) => {
                return refuse(ErrorCode::InvalidArgument);
            }
            Request::Explain(_) | Request::Evacuate(_) => return refuse(ErrorCode::InvalidArgument),
            request if request.command().module() == "queue" => return self.answer_queue(request, index),
            request if request.command().module() == "lock" => return self.answer_lock(request, index),
            Request::GetCopy(_) | Request::KeepCopies(_) | Request::DropCopies(_) => {
                return refuse(ErrorCode::InvalidArgument);
            }
            Request::ListKeys(_) | Request::DeletePrefix(_) => return refuse(ErrorCode::InvalidArgument),
            Request::Get(get) => self.get(&get.key),
            Request::WriteKey(write) => {
                let trine_protocol::queue::CacheWrite::Put(put) = *write.write else {
                    return refuse(ErrorCode::InvalidArgument);
                };
                self.keys.insert(put.key, (put.value, LineState::M, true));
                Response::WriteKey(trine_protocol::cache::KeyWritten::new(Version { epoch: index, count: 0 }, None))
            }
            Request::ShowPlacement(_) => Response::ShowPlacement(Default::default()),
            Request::ListOwnersAway(_) => Response::ListOwnersAway(Default::default()),
            Request::Put(put) => {
                self.keys.insert(put.key, (put.value, LineState::M, true));
                Response::Put(Written { version: Version { epoch: index, count: 0 } })
            }
            Request::WriteBack(write_back) => match self.keys.get_mut(&write_back.key) {
                Some((_, state, true)) => {
                    *state = LineState::E;
                    Response::WriteBack(WrittenBack { state: *state })
                }
                _ => return refuse(ErrorCode::NotWrittenHere),
            },
            Request::Delete(delete) => {
                self.keys.remove(&delete.key);
                Response::Delete(Written { version: Version { epoch: index, count: 0 } })
            }
            Request::OpenSession(_) => Response::OpenSession(SessionOpened { session: index, timeout_ms: 60_000 }),
            Request::KeepAlive(_) => Response::KeepAlive(Kept {}),
            Request::Status(_) => Response::Status(self.status.clone()),
            _ => return refuse(ErrorCode::InvalidArgument),
        })
    }

    fn answer_lock(&mut self, request: Request, index: u64) -> Result<Response, Error> {
        let refuse = |code| Err(Error::new(code, "refused by the fake"));
        Ok(match request {
            Request::ExplainLock(explain) => {
                let holder = self.locks.get(&explain.lock);
                let view = |(client, token): &(String, u64)| HolderView {
                    client: client.clone(),
                    token: *token,
                    ..HolderView::default()
                };
                let holders: Vec<HolderView> = holder.map(view).into_iter().collect();
                let holders_total = holders.len() as u32;
                Response::ExplainLock(LockExplained { holders, holders_total, ..LockExplained::default() })
            }
            Request::ForceRelease(force) => {
                let holders = self.locks.remove(&force.lock).map(|(client, _)| client).into_iter().collect();
                Response::ForceRelease(ForceReleased { holders, token: index })
            }
            Request::Fence(_) => Response::Fence(Fenced { before: 0 }),
            Request::Observe(observe) => {
                let (client, token) = self.locks.get(&observe.lock).cloned().unwrap_or_default();
                Response::Observe(Observed { client, token, ..Observed::default() })
            }
            Request::Acquire(acquire) => {
                if self.locks.contains_key(&acquire.lock) {
                    return refuse(ErrorCode::LockHeld);
                }
                let token = 40 << 48 | index;
                self.locks.insert(acquire.lock, (acquire.client, token));
                Response::Acquire(Granted { token, lease_ms: acquire.lease_ms, ..Granted::default() })
            }
            Request::Release(release) => match self.locks.get(&release.lock) {
                None => Response::Release(Released { was_held: false, ..Released::default() }),
                Some((client, _)) if *client != release.client => return refuse(ErrorCode::LockHeldByOther),
                Some((_, token)) if ![0, *token].contains(&release.token) => return refuse(ErrorCode::StaleToken),
                Some(_) => {
                    self.locks.remove(&release.lock);
                    Response::Release(Released { was_held: true, ..Released::default() })
                }
            },
            Request::Renew(renew) => match self.locks.get(&renew.lock) {
                Some((client, token)) if *client == renew.client && *token == renew.token => {
                    Response::Renew(Granted { token: *token, lease_ms: renew.lease_ms, ..Granted::default() })
                }
                Some(_) => return refuse(ErrorCode::StaleToken),
                None => return refuse(ErrorCode::LockNotHeld),
            },
            _ => return refuse(ErrorCode::InvalidArgument),
        })
    }

    fn take(&mut self, dequeue: &Dequeue, index: u64) -> Vec<Delivery> {
        let count_max = dequeue.count_max as usize;
        let waiting = self.queues.get_mut(&dequeue.queue).into_iter();
        let taken = waiting.flat_map(|waiting| waiting.drain(..waiting.len().min(count_max)));
        let deliver =
            |(id, body)| Delivery { id, token: 1 << 48 | index, deliveries: 1, body, attributes: None, terms: None };
        let deliveries: Vec<_> = taken.map(deliver).collect();
        self.in_flight.extend(deliveries.iter().map(|one| (dequeue.queue.clone(), one.clone())));
        deliveries
    }

    fn answer_queue(&mut self, request: Request, index: u64) -> Result<Response, Error> {
        let refuse = |code| Err(Error::new(code, "refused by the fake"));
        Ok(match request {
            Request::Enqueue(enqueue) => {
                self.queues.entry(enqueue.queue).or_default().push_back((index, enqueue.body));
                Response::Enqueue(Enqueued { id: index, ..Enqueued::default() })
            }
            Request::Dequeue(dequeue) => Response::Dequeue(Dequeued { deliveries: self.take(&dequeue, index) }),
            Request::Ack(ack) => {
                let found = self.in_flight.iter().position(|(queue, delivery)| {
                    *queue == ack.queue
                        && match &ack.which {
                            AckWhich::Receipt { id, token } => (delivery.id, delivery.token) == (*id, *token),
                            AckWhich::Body(body) => delivery.body == body,
                        }
                });
                match found {
                    Some(at) => Response::Ack(Acked { id: self.in_flight.remove(at).1.id }),
                    None => return refuse(ErrorCode::NotInFlight),
                }
            }
            Request::Extend(extend) => Response::Extend(Extended { id: extend.receipt.id }),
            Request::Nack(nack) => {
                let state = if nack.reject { MessageState::Dead } else { MessageState::Delayed };
                Response::Nack(Nacked { state })
            }
            Request::GiveBack(_) => Response::GiveBack(GivenBack::default()),
            Request::AckMany(_) => Response::AckMany(AckedMany { refused: Vec::new() }),
            Request::AckBatch(ack) => {
                self.in_flight.retain(|(queue, one)| *queue != ack.queue || !ack.receipts.contains(&one.receipt()));
                Response::AckBatch(AckedBatch::default())
            }
            Request::AckAndDequeue(step) => {
                let deliveries = self.take(&step.dequeue, index);
                Response::AckAndDequeue(AckedAndDequeued { acked: AckedBatch::default(), deliveries })
            }
            Request::Amend(amend) => {
                let made = !self.policies.contains_key(&amend.queue);
                let (policy, mut limits) = (self.policies.entry(amend.queue).or_default(), QueueLimits::default());
                amend.settings.iter().for_each(|setting| setting.apply(policy, &mut limits));
                Response::Amend(Amended { made, policy: Box::new(policy.clone()), limits })
            }
            Request::Declare(declare) => {
                let before = self.policies.insert(declare.queue, declare.policy);
                Response::Declare(Declared { made: before.is_none() })
            }
            Request::Undeclare(undeclare) => {
                let before = self.policies.remove(&undeclare.queue);
                Response::Undeclare(Undeclared { was_declared: before.is_some() })
            }
            Request::SetFlow(_) => Response::SetFlow(FlowSet { before: Flow::Open }),
            // The first answer says that there is more, so that the caller has to ask again.
            Request::Purge(_) => Response::Purge(Purged { messages: 2, more: index % 2 == 1 }),
            Request::Redrive(redrive) => Response::Redrive(Redriven { messages: redrive.count_max.min(3), more: true }),
            Request::Peek(peek) => Response::Peek(self.peek(&peek)),
            Request::ListQueues(list) => {
                let line = |queue: &String| QueueLine { queue: queue.clone(), ready: 1, ..QueueLine::default() };
                let here = self.queues.keys().filter(|queue| list.group == 0 && **queue > list.after);
                Response::ListQueues(Queues { queues: here.map(line).collect(), more: false })
            }
            Request::ShowQueue(show) => {
                let policy = self.policies.get(&show.queue).cloned();
                let known = policy.is_some() || self.queues.contains_key(&show.queue);
                let line = QueueLine { queue: if known { show.queue } else { String::new() }, ..QueueLine::default() };
                Response::ShowQueue(QueueShown {
                    line,
                    policy: policy.map(Box::new),
                    group: 2,
                    limits: None,
                    profile: None,
                })
            }
            Request::ExplainQueue(_) => {
                let causes = vec![Cause::Paused, Cause::HeldByKeys { messages: 2, keys: 1 }];
                Response::ExplainQueue(ExplainedQueue { summary: causes[0].to_string(), causes, further: Vec::new() })
            }
            _ => return refuse(ErrorCode::InvalidArgument),
        })
    }

    fn peek(&self, peek: &Peek) -> Peeked {
        if peek.state == MessageState::InFlight {
            // One message a page, so that the caller has to ask again.
            let mut here = self.in_flight.iter().filter(|(queue, one)| *queue == peek.queue && one.id > peek.after);
            let view = |(_, one): &(String, Delivery)| PeekedMessage {
                id: one.id,
                body: one.body.clone(),
                token: one.token,
                ..PeekedMessage::default()
            };
            return Peeked { messages: here.next().map(view).into_iter().collect(), more: here.next().is_some() };
        }
        let waiting = self.queues.get(&peek.queue).into_iter().flatten();
        let end = AttemptEnd::GivenBack("disk full".into());
        let history = vec![Attempt { token: 5, consumer: "worker".into(), end, ended_ms: 1_000 }];
        let message = |(id, body): &(u64, Bytes)| PeekedMessage {
            id: *id,
            body: body.clone(),
            history: history.clone(),
            ..PeekedMessage::default()
        };
        Peeked { messages: waiting.filter(|(id, _)| *id > peek.after).map(message).collect(), more: false }
    }

    fn get(&mut self, key: &str) -> Response {
        let version = Version { epoch: 3, count: 4 };
        let (value, state, source) = match self.keys.get_mut(key) {
            None => (None, LineState::I, Source::MainMemory),
            Some((value, state, _)) => {
                let source = if *state == LineState::I { Source::MainMemory } else { Source::LocalCache };
                *state = if *state == LineState::I { LineState::S } else { *state };
                (Some(value.clone()), *state, source)
            }
        };
        Response::Get(Got { value, version, state, source, content_type: String::new() })
    }
}
