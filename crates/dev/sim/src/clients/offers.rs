//! Sessions that nodes offer, and that their first command opens.
//!
//! Every second client takes offers. In a seed with a long fault, one more client sends a single message in an offered
//! session, and repeats it through every node: soon afterwards, and again when the session has expired. It must never
//! get a second id for that message.

use trine_primitives::ids::GroupId;
use trine_protocol::handshake::offers::{OFFERED_SESSION_MS, SessionOffer};
use trine_protocol::queue::Enqueue;
use trine_protocol::{Error, Response};
use trine_replica::effect::{Input, RequestId, SessionRef};
use trine_replica::session_id::{self, Owner};

use crate::checker::{Check, UNCHECKED_PREFIX};
use crate::event::Event;
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};

/// No other client uses these.
const REQUEST_IDS: std::ops::Range<u64> = 3 << 33..4 << 33;
/// When the single message is sent, counted from the beginning of the long fault.
const SENDS_US: [u64; 3] = [0, 500_000, OFFERED_SESSION_MS as u64 * 1_000 + 5_000_000];

#[derive(Debug, Default)]
pub(crate) struct Offers {
    made: u64,
    /// The session of the single message, its requests so far, and the first id that it got.
    single: Option<SessionOffer>,
    requests: u64,
    first_id: Option<u64>,
}

impl Offers {
    /// Checks an answer to the single message. None if the request is another client's.
    pub(crate) fn replied(&mut self, id: RequestId, result: &Result<Response, Error>) -> Option<Check> {
        if !REQUEST_IDS.contains(&id.0) {
            return None;
        }
        if let Ok(Response::Enqueue(enqueued)) = result {
            let first_id = *self.first_id.get_or_insert(enqueued.id);
            if first_id != enqueued.id {
                return Some(Err(format!(
                    "the first command of a session has stored messages {first_id} and {}",
                    enqueued.id
                )));
            }
        }
        Some(Ok(()))
    }

    /// Unlike a real node, this one makes offers however far behind it is.
    pub(crate) fn offer_of(&mut self, world: &World, node_index: NodeIndex, group: GroupId) -> Option<SessionOffer> {
        let replica = world.nodes[node_index].replicas.get(&group)?;
        let opens = replica.machine()?.applied().index + 1;
        self.made += 1;
        Some(SessionOffer { group: group.0, session: session_id::new(self.made, Owner::Unknown), opens })
    }

    pub(crate) fn send_single_message(&mut self, world: &mut World) {
        let group = GroupId(0);
        for node_index in 0..world.nodes.len() {
            if world.phase != Phase::Faulty || !world.nodes[node_index].is_up() {
                continue;
            }
            self.single = self.single.or_else(|| self.offer_of(world, node_index, group));
            let Some(SessionOffer { session, opens, .. }) = self.single else { continue };
            self.requests += 1;
            let node = &mut world.nodes[node_index];
            let id = RequestId(REQUEST_IDS.start + self.requests);
            node.unanswered.insert(id);
            let input = Input::Request {
                id,
                connection: 0,
                session: Some(SessionRef { session, sequence: 1, acked_below: 1, opens }),
                deadline_us: node.clock.at(world.schedule.now_us()).mono_us + world.swarm.deadline_us,
                payer: Default::default(),
                request: Box::new(Enqueue { queue: format!("{UNCHECKED_PREFIX}single"), ..Enqueue::default() }.into()),
            };
            world.schedule.after(0, Event::Input { node_index, boot: node.boots, group, input });
        }
    }
}

pub(crate) fn schedule_single_message(world: &mut World, begin_us: u64, length_us: u64) {
    for after_us in SENDS_US.into_iter().filter(|after_us| *after_us < length_us) {
        world.schedule.at(begin_us + after_us, Event::SingleMessage);
    }
}
