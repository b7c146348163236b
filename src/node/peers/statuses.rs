//! A node's report to its clients on the other nodes: the data directory and the status of each.
//!
//! A client behind a forwarded port or a load balancer may find nothing at their addresses, or nodes of another
//! cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join_all};
use tokio::sync::{Mutex, Semaphore};
use trine_gateway::inquiry::{Question, Report};
use trine_protocol::cluster::NodeAddresses;
use trine_protocol::{Error, ErrorCode};
use trine_replica::Roster;
use trine_runtime::clock;

use super::roster_task;
use crate::native::peer::Arrivals;
use crate::native::{NodeIdentity, Outbox};
use crate::node::replicas::reply_table::RETRY_AFTER_MS;

/// Timeout for the answers of the other nodes, so that a hanging node does not delay the rest.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Concurrent surveys about keys. Each opens a connection to every node; one more is refused with `Overloaded`.
/// The note or the hold of a backup counts as one, and waits for its turn.
const KEY_SURVEYS_MAX: usize = 4;
/// Concurrent surveys for timelines, workers and jobs; one more waits. They have their own, so that open consoles hold up no backup.
const TIMELINES_MAX: usize = 8;

/// The last survey of a question that is the same for all clients. The next one holds its lock.
#[derive(Debug, Default)]
struct Round {
    began_us: u64,
    reports: Vec<Report>,
}

/// The connections to and from the other nodes.
#[derive(Clone, Debug)]
pub(crate) struct Others {
    arrivals: Arrivals,
    outbox: Outbox,
    statuses: Arc<Mutex<Round>>,
    activities: Arc<Mutex<Round>>,
    key_surveys: Arc<Semaphore>,
    timelines: Arc<Semaphore>,
}

impl Others {
    pub(crate) fn new(arrivals: Arrivals, outbox: Outbox) -> Self {
        let [key_surveys, timelines] = [KEY_SURVEYS_MAX, TIMELINES_MAX].map(|max| Arc::new(Semaphore::new(max)));
        Self { arrivals, outbox, statuses: Arc::default(), activities: Arc::default(), key_surveys, timelines }
    }

    /// The nodes of a roster, each with its incarnation. The roster itself has none for a founder.
    pub(crate) fn addresses(&self, roster: &Roster, own: &NodeIdentity) -> Vec<NodeAddresses> {
        let mut nodes = roster_task::addresses(roster);
        for (node, name) in nodes.iter_mut().zip(roster.nodes.keys()).filter(|(node, _)| node.incarnation == 0) {
            let met = if *name == own.node { Some(own.incarnation) } else { self.arrivals.incarnation_of(*name) };
            node.incarnation = met.map_or(0, |incarnation| incarnation.0);
        }
        nodes
    }

    /// The report of each other node that answers in time.
    ///
    /// A status needs no permission, so a limit would let strangers keep operators out. Instead, all who wait share the
    /// next survey.
    pub(crate) async fn survey(&self, own: &NodeIdentity, question: &Question) -> Result<Vec<Report>, Error> {
        let asked_us = clock::mono_us();
        let mut last = match question {
            Question::Status => self.statuses.lock().await,
            Question::Activity => self.activities.lock().await,
            Question::Note(_) | Question::Hold(_) | Question::Rebuild | Question::Readmit(_) | Question::Roster(..) => {
                let _permit = self.key_surveys.acquire().await;
                return Ok(self.ask(own, question).await);
            }
            Question::Timeline(_) | Question::Workers(_) | Question::Jobs(_) | Question::History(_) => {
                let _permit = self.timelines.acquire().await;
                return Ok(self.ask(own, question).await);
            }
            Question::Line(_) => {
                let Ok(_permit) = self.key_surveys.try_acquire() else {
                    let message = format!("this node is asking the others about {KEY_SURVEYS_MAX} keys already");
                    return Err(Error::new(ErrorCode::Overloaded, message).retry_after(RETRY_AFTER_MS));
                };
                return Ok(self.ask(own, question).await);
            }
        };
        if last.began_us <= asked_us {
            let began_us = clock::mono_us();
            *last = Round { began_us, reports: self.ask(own, question).await };
        }
        Ok(last.reports.clone())
    }

    /// Asks each other node, for a caller that may not need all answers. It keeps the turn while it waits for them.
    pub(crate) async fn search<'a>(
        &'a self,
        own: &'a NodeIdentity,
        question: &'a Question,
    ) -> (impl Sized + 'a, Vec<BoxFuture<'a, Option<Report>>>) {
        let turn = self.timelines.acquire().await;
        (turn, self.outbox.inquire(own, question).into_iter().map(FutureExt::boxed).collect())
    }

    async fn ask(&self, own: &NodeIdentity, question: &Question) -> Vec<Report> {
        let inquiries =
            self.outbox.inquire(own, question).into_iter().map(|inquiry| tokio::time::timeout(ANSWER_MAX, inquiry));
        join_all(inquiries).await.into_iter().flatten().flatten().collect()
    }
}
