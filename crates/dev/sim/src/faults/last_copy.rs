//! Damages every copy of one message, and requires what the manual promises then.
//!
//! The loss is reported and never hidden: each replica names the message, and a peek at it fails. Consumers get the
//! queue's other message. Once the operator has cancelled the lost one, no damage is left.
//!
//! Only a world of the bank has this fault. Nothing else fails there, so each request must succeed at once.

use trine_primitives::ids::{GroupId, Index};
use trine_primitives::random::Random;
use trine_protocol::queue::{CancelJob, Dequeue, Enqueue, MessageState, Peek, WhichJob};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::effect::RequestId;

use crate::checker::{Check, UNCHECKED_PREFIX};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::world::{Phase, World};

const STREAM: u64 = 2_840_117 << 20;
const GROUP: GroupId = GroupId(0);
/// No other client uses these.
const REQUEST_IDS: std::ops::Range<u64> = 4 << 33..5 << 33;
/// The group has a leader by then.
const BEGIN_US: u64 = 3_000_000;
const POLL_INTERVAL_US: u64 = 100_000;
const DEADLINE_US: u64 = 5_000_000;
const INTACT_BODY: &str = "intact";

/// What has to happen next, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    SendLost,
    SendIntact,
    Damage,
    AwaitReports,
    Peek,
    Dequeue,
    Cancel,
    AwaitNoDamage,
    Done,
}

pub(crate) struct LastCopy {
    random: Random,
    stage: Stage,
    lost_id: Index,
    awaits_answer: bool,
}

impl LastCopy {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed ^ STREAM), stage: Stage::SendLost, lost_id: 0, awaits_answer: false }
    }

    pub(crate) fn schedule(world: &mut World) {
        if world.swarm.hazards.loses_last_copy {
            world.schedule.at(BEGIN_US, Event::LastCopy);
        }
    }

    /// Works on the current stage. All stages must be done when the faulty phase ends.
    pub(crate) fn advance(&mut self, cluster: &mut Cluster) -> Check {
        let world = &mut cluster.world;
        if world.phase != Phase::Faulty || self.stage == Stage::Done {
            return Ok(());
        }
        world.schedule.after(POLL_INTERVAL_US, Event::LastCopy);
        if self.awaits_answer {
            return Ok(());
        }
        if let Some(request) = self.request() {
            self.awaits_answer = true;
            let node_index = self.random.below(world.nodes.len() as u64) as usize;
            let id = RequestId(REQUEST_IDS.start + self.stage as u64);
            return cluster.ask(node_index, GROUP, id, request, DEADLINE_US);
        }
        let statuses = Vec::from_iter(world.nodes.iter().map(|node| node.replicas[&GROUP].repair_status()));
        let lost = [(self.lost_id, queue())];
        self.stage = match self.stage {
            Stage::Damage if self.has_left_all_logs(world) => {
                self.damage_all_copies(world);
                Stage::AwaitReports
            }
            Stage::AwaitReports if statuses.iter().all(|status| status.messages_without_copy == lost) => Stage::Peek,
            Stage::AwaitNoDamage if statuses.iter().all(|status| status.damaged == 0) => Stage::Done,
            unchanged => unchanged,
        };
        Ok(())
    }

    fn request(&self) -> Option<Request> {
        let queue = queue();
        Some(match self.stage {
            Stage::SendLost => Enqueue { queue, body: "lost".into(), ..Enqueue::default() }.into(),
            Stage::SendIntact => Enqueue { queue, body: INTACT_BODY.into(), ..Enqueue::default() }.into(),
            Stage::Peek => Peek { queue, state: MessageState::Ready, after: 0, count_max: 2 }.into(),
            Stage::Dequeue => Dequeue { queue, visibility_ms: 60_000, count_max: 2, ..Dequeue::default() }.into(),
            Stage::Cancel => CancelJob { queue, job: WhichJob::Id(self.lost_id) }.into(),
            Stage::Damage | Stage::AwaitReports | Stage::AwaitNoDamage | Stage::Done => return None,
        })
    }

    /// Until then, a replica would repair the body from its log.
    fn has_left_all_logs(&self, world: &World) -> bool {
        let mut rafts = world.nodes.iter().filter_map(|node| node.replicas[&GROUP].raft());
        rafts.all(|raft| raft.base().index >= self.lost_id)
    }

    fn damage_all_copies(&mut self, world: &mut World) {
        for node in &mut world.nodes {
            assert!(node.disk.rot_body(GROUP, self.lost_id, &mut self.random), "a body that left the log is in a file");
        }
        world.record(&[33, self.lost_id], || format!("every copy of body {} is damaged", self.lost_id));
    }

    pub(crate) fn has_sent(id: RequestId) -> bool {
        REQUEST_IDS.contains(&id.0)
    }

    pub(crate) fn replied(&mut self, result: &Result<Response, Error>) -> Check {
        self.awaits_answer = false;
        self.stage = match (self.stage, result) {
            (Stage::SendLost, Ok(Response::Enqueue(enqueued))) => {
                self.lost_id = enqueued.id;
                Stage::SendIntact
            }
            (Stage::SendIntact, Ok(_)) => Stage::Damage,
            (Stage::Peek, Err(error)) if error.code == ErrorCode::Internal => Stage::Dequeue,
            (Stage::Dequeue, Ok(Response::Dequeue(got)))
                if got.deliveries.iter().map(|it| &it.body).eq([INTACT_BODY]) =>
            {
                Stage::Cancel
            }
            (Stage::Cancel, Ok(_)) => Stage::AwaitNoDamage,
            (stage, _) => return Err(format!("the loss of a last copy: {stage:?} is answered by {result:?}")),
        };
        Ok(())
    }

    pub(crate) fn check_done(&self, world: &World) -> Check {
        if world.swarm.hazards.loses_last_copy && self.stage != Stage::Done {
            return Err(format!("the loss of the last copy of message {} is stuck at {:?}", self.lost_id, self.stage));
        }
        Ok(())
    }
}

fn queue() -> String {
    format!("{UNCHECKED_PREFIX}last-copy")
}
