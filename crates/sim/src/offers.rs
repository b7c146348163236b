//! Sessions that nodes offer, and that their first command opens.
//!
//! Every second client takes offers. In a seed with a long fault, one more client sends a single message in an offered
//! session, and repeats it through every node: soon afterwards, and again when the session has expired. It must never
//! get a second id for that message.

use trine_core::ids::GroupId;
use trine_core::level;
use trine_core::node::effect::{Input, RequestId, SessionRef};
use trine_core::node::session_id::{self, Owner};
use trine_protocol::cluster::OpenSession;
use trine_protocol::handshake::offers::{OFFERED_SESSION_MS, SessionOffer};
use trine_protocol::queue::Enqueue;
use trine_protocol::{Error, Request, Response};

use super::availability::NAME_PREFIX;
use super::checker::Check;
use super::cluster::{Cluster, Event, Phase};
use super::network::NodeIndex;
use super::workload::PlannedRequest;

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
}

impl Cluster {
    /// Unlike a real node, this one makes offers however far behind it is.
    fn offer_of(&mut self, node_index: NodeIndex, group: GroupId) -> Option<SessionOffer> {
        let replica = self.nodes[node_index].replicas.get(&group)?;
        if replica.roster().level() < level::OFFERED_SESSIONS {
            return None;
        }
        let opens = replica.machine()?.applied().index + 1;
        self.offers.made += 1;
        Some(SessionOffer { group: group.0, session: session_id::new(self.offers.made, Owner::Unknown), opens })
    }

    /// The client's next request. It takes an offer where it can, instead of opening a session.
    pub(crate) fn next_request(&mut self, now_us: u64, client: usize) -> PlannedRequest {
        loop {
            let planned = self.workload.next(&mut self.random, now_us, client, &self.services.jobs);
            let takes_offer =
                client % 2 == 1 && matches!(planned.request, Request::OpenSession(OpenSession { timeout_ms: 0, .. }));
            if takes_offer && let Some(offer) = self.offer_of(self.workload.node_index(client), planned.group) {
                self.workload.take_offer(client, offer);
            } else {
                return planned;
            }
        }
    }

    pub(crate) fn schedule_single_message(&mut self, begin_us: u64, length_us: u64) {
        for after_us in SENDS_US.into_iter().filter(|after_us| *after_us < length_us) {
            self.schedule.at(begin_us + after_us, Event::SingleMessage);
        }
    }

    pub(crate) fn send_single_message(&mut self) {
        let group = GroupId(0);
        for node_index in 0..self.nodes.len() {
            if self.phase != Phase::Faulty || !self.nodes[node_index].is_up() {
                continue;
            }
            self.offers.single = self.offers.single.or_else(|| self.offer_of(node_index, group));
            let Some(SessionOffer { session, opens, .. }) = self.offers.single else { continue };
            self.offers.requests += 1;
            let node = &mut self.nodes[node_index];
            let id = RequestId(REQUEST_IDS.start + self.offers.requests);
            node.unanswered.insert(id);
            let input = Input::Request {
                id,
                session: Some(SessionRef { session, sequence: 1, acked_below: 1, opens }),
                deadline_us: node.clock.at(self.schedule.now_us()).mono_us + self.swarm.deadline_us,
                payer: Default::default(),
                request: Box::new(Enqueue { queue: format!("{NAME_PREFIX}single"), ..Enqueue::default() }.into()),
            };
            self.schedule.after(0, Event::Input { node_index, boot: node.boots, group, input });
        }
    }
}
