//! A node's report to its clients on the other nodes: the data directory and the status of each.
//!
//! A client behind a forwarded port or a load balancer may find nothing at their addresses, or nodes of another
//! cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use trine_core::node::Roster;
use trine_protocol::cluster::NodeAddresses;
use trine_protocol::{Error, ErrorCode};

use crate::gateway::inquiry::{Question, Report};
use crate::transport::peer::Arrivals;
use crate::transport::{NodeIdentity, Outbox};

use super::reply_table::RETRY_AFTER_MS;
use super::roster_task;

/// Timeout for the answers of the other nodes, so that a hanging node does not delay the rest.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Concurrent surveys. Each opens a connection to every node, and needs no grant; one more is refused with
/// `Overloaded`.
const SURVEYS_MAX: usize = 4;

/// The connections to and from the other nodes.
#[derive(Clone, Debug)]
pub(super) struct Others {
    arrivals: Arrivals,
    outbox: Outbox,
    surveys: Arc<Semaphore>,
}

impl Others {
    pub(super) fn new(arrivals: Arrivals, outbox: Outbox) -> Self {
        Self { arrivals, outbox, surveys: Arc::new(Semaphore::new(SURVEYS_MAX)) }
    }

    /// The nodes of a roster, each with its incarnation. The roster itself has none for a founder.
    pub(super) fn addresses(&self, roster: &Roster, own: &NodeIdentity) -> Vec<NodeAddresses> {
        let mut nodes = roster_task::addresses(roster);
        for (node, name) in nodes.iter_mut().zip(roster.nodes.keys()).filter(|(node, _)| node.incarnation == 0) {
            let met = if *name == own.node { Some(own.incarnation) } else { self.arrivals.incarnation_of(*name) };
            node.incarnation = met.map_or(0, |incarnation| incarnation.0);
        }
        nodes
    }

    /// The report of each other node that answers in time.
    pub(super) async fn survey(&self, own: &NodeIdentity, question: &Question) -> Result<Vec<Report>, Error> {
        let Ok(_permit) = self.surveys.try_acquire() else {
            let message = format!("{SURVEYS_MAX} surveys are running on this node");
            return Err(Error::new(ErrorCode::Overloaded, message).retry_after(RETRY_AFTER_MS));
        };
        let inquiries =
            self.outbox.inquire(own, question).into_iter().map(|inquiry| tokio::time::timeout(ANSWER_MAX, inquiry));
        Ok(join_all(inquiries).await.into_iter().flatten().flatten().collect())
    }
}
