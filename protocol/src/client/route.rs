//! Chooses the endpoint of a request.
//!
//! - A **cache** request goes to the endpoint that the caller chose, because a node's cache is fast for the keys that it has seen. If
//!   that node fails a request, it is avoided until its status says that it is ready. While all are avoided, as in an election, they take turns.
//! - A **queue or lock** request goes to the leader of its group, if known. Otherwise it goes to the endpoint that worked last,
//!   since any node forwards it.
//!
//! The client learns the leaders from a node's status when it connects, and from the hints of `NotLeader`. It forgets a leader
//! that turns out to be wrong and then asks again, at most once a second. Neither a status nor a hint leads to a node that is gone.
//!
//! # Advertised addresses
//! The configured endpoints say which cluster is meant. The addresses in a status only save a hop, and may lead elsewhere from this
//! machine: behind a forwarded port, `127.0.0.1:4101` is a node of the client's own. So the node that gave the status is reached as before,
//! and every other one has to show the incarnation that the status lists.
//!
//! Nodes may move. While no configured endpoint answers, another node stands in, and a cache request follows its node to the new address.
//!
//! A node that takes no part in the cluster, as after the loss of its disk, counts as down once the client has met a node that does.
//!
//! # Caveats
//! - A client that has not learnt one new address before the last old one is gone cannot follow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::NodeStatus;
use crate::command::{AnsweredBy, Command, Repeat, Request};

use super::clock;
use super::endpoint::Endpoint;
use super::mutex::Mutex;
use super::order::Order;
use super::write_back::Substitutes;

/// Maximum number of addresses learnt from the cluster and in use. Further ones are ignored.
const LEARNT_ENDPOINTS_MAX: usize = 64;
/// Shortest time between two requests for the leaders.
const REFRESH: Duration = Duration::from_secs(1);

/// The endpoints and the known leaders.
pub(super) struct Routes {
    configured: Vec<Arc<Endpoint>>,
    learnt: Mutex<BTreeMap<String, Arc<Endpoint>>>,
    leaders: Mutex<BTreeMap<u32, Leader>>,
    /// The nodes of the newest status, by their names.
    members: Mutex<BTreeMap<String, Member>>,
    preferred: AtomicUsize,
    /// The member that is asked while every configured endpoint is gone.
    stand_in: Mutex<Option<Arc<Endpoint>>>,
    /// Counts the choices of a stand-in, so that the members take turns.
    turns: AtomicUsize,
    refreshed: Mutex<Option<Instant>>,
}

/// What is known of a group's leader.
#[derive(Default)]
struct Leader {
    /// Where the group's requests go.
    current: Option<Arc<Endpoint>>,
    /// The leader of a higher term, while `current` still forwards requests. See [`Routes::follow_successor`].
    successor: Option<Arc<Endpoint>>,
    /// The highest term in which a status has named a leader.
    term: u64,
    /// Whether the client has sent a command to this group.
    has_commands: bool,
}

impl Leader {
    fn forget_if(&mut self, is_bad: impl Fn(&Arc<Endpoint>) -> bool) {
        self.successor.take_if(|endpoint| is_bad(endpoint));
        if self.current.as_ref().is_some_and(is_bad) {
            self.current = self.successor.take();
        }
    }

    fn learn(&mut self, endpoint: &Arc<Endpoint>, term: u64) {
        if term < self.term {
            return;
        }
        if Arc::ptr_eq(self.current.get_or_insert_with(|| endpoint.clone()), endpoint) {
            self.successor = None;
        } else if term > self.term {
            self.successor = Some(endpoint.clone());
        }
        self.term = term;
    }
}

/// The node that a caller has chosen for its cache requests.
#[derive(Clone)]
pub(super) struct Chosen {
    pub(super) endpoint: Arc<Endpoint>,
    /// Whether they go to another node while this one fails.
    pub(super) fails_over: bool,
    pub(super) substitutes: Arc<Substitutes>,
}

impl Chosen {
    pub(super) fn new(endpoint: Arc<Endpoint>, fails_over: bool) -> Self {
        Self { endpoint, fails_over, substitutes: Arc::default() }
    }
}

/// A node of the cluster.
struct Member {
    advertised: String,
    /// The way to it.
    endpoint: Arc<Endpoint>,
}

/// Whether another node's answer would mean something else: the request concerns one node's cache, or a backup on its disk.
pub(super) fn is_about_one_node(request: &Request) -> bool {
    use Command as C;
    let command = request.command();
    matches!(command, C::Backup | C::BackupReplica | C::BackupRead | C::WriteBack | C::WriteBackAll | C::Explain)
        || matches!(command, C::GetCopy | C::KeepCopies | C::DropCopies | C::ReportCopies)
}

/// Whether a request for the chosen node may leave a dirty line there.
pub(super) fn may_write(request: &Request) -> bool {
    // Of the cache's requests, only the writes cannot be repeated.
    request.repeat() == Repeat::Never
}

/// Whether the request goes to the chosen node, and not to a leader.
pub(super) fn is_for_chosen_node(request: &Request) -> bool {
    is_about_one_node(request) || request.answered_by() == AnsweredBy::Cache
}

impl Routes {
    /// # Panics
    /// Panics if there is no address, which the caller has to rule out.
    pub(super) fn new(addresses: &[String]) -> Self {
        assert!(!addresses.is_empty(), "a client has at least one endpoint");
        Self {
            configured: addresses.iter().map(|address| Endpoint::new(address)).collect(),
            learnt: Mutex::default(),
            leaders: Mutex::default(),
            members: Mutex::default(),
            preferred: AtomicUsize::new(0),
            stand_in: Mutex::default(),
            turns: AtomicUsize::new(0),
            refreshed: Mutex::default(),
        }
    }

    /// The endpoints in the configuration.
    pub(super) fn configured(&self) -> &[Arc<Endpoint>] {
        &self.configured
    }

    /// Whether the program has named this endpoint.
    pub(super) fn is_configured(&self, endpoint: &Endpoint) -> bool {
        self.configured.iter().any(|configured| configured.address() == endpoint.address())
    }

    /// Whether a configured endpoint is no node's own address, and so may be that of a load balancer.
    pub(super) fn may_balance(&self, endpoint: &Endpoint) -> bool {
        let members = self.members.lock();
        let is_advertised = members.values().any(|member| member.advertised == endpoint.address());
        !members.is_empty() && !is_advertised && self.is_configured(endpoint)
    }

    /// The number of nodes in the newest status.
    pub(super) fn members(&self) -> usize {
        self.members.lock().len()
    }

    /// Where the node of an endpoint that is gone is listed now, if that is elsewhere.
    pub(super) fn moved(&self, endpoint: &Arc<Endpoint>) -> Option<Arc<Endpoint>> {
        let node = endpoint.is_gone().then(|| endpoint.node())??;
        let now = self.members.lock().get(&node)?.endpoint.clone();
        (!Arc::ptr_eq(&now, endpoint)).then_some(now)
    }

    /// The endpoint with this address, configured or learnt. None if the maximum number has been learnt.
    pub(super) fn endpoint(&self, address: &str) -> Option<Arc<Endpoint>> {
        if let Some(endpoint) = self.configured.iter().find(|endpoint| endpoint.address() == address) {
            return Some(endpoint.clone());
        }
        let mut learnt = self.learnt.lock();
        if let Some(endpoint) = learnt.get(address) {
            return Some(endpoint.clone());
        }
        if learnt.len() >= LEARNT_ENDPOINTS_MAX {
            learnt.retain(|_, endpoint| Arc::strong_count(endpoint) > 1);
        }
        if learnt.len() >= LEARNT_ENDPOINTS_MAX {
            return None;
        }
        Some(learnt.entry(address.into()).or_insert_with(|| Endpoint::new(address)).clone())
    }

    /// The endpoint that worked last, or the next one that is not gone.
    pub(super) fn preferred(&self) -> Arc<Endpoint> {
        let (last, count) = (self.preferred.load(Ordering::Relaxed), self.configured.len());
        let mut indexes = (last..last + count).map(|index| index % count);
        let index = indexes.find(|index| !self.configured[*index].is_gone()).unwrap_or(last);
        let _ = self.preferred.compare_exchange(last, index, Ordering::Relaxed, Ordering::Relaxed);
        let configured = &self.configured[index];
        let stand_in = configured.is_gone().then(|| self.stand_in.lock().clone()).flatten();
        stand_in.unwrap_or_else(|| configured.clone())
    }

    /// The leader of a group, or the endpoint that worked last.
    pub(super) fn leader_or_preferred(&self, group: Option<u32>) -> Arc<Endpoint> {
        group.and_then(|group| self.leader(group)).unwrap_or_else(|| self.preferred())
    }

    /// The known leader, unless another request has found it gone.
    fn leader(&self, group: u32) -> Option<Arc<Endpoint>> {
        let mut leaders = self.leaders.lock();
        let leader = leaders.get_mut(&group)?;
        leader.forget_if(|endpoint| endpoint.health.failed_recently());
        leader.current.clone()
    }

    /// Changes to the group's new leader once there is a connection to it: enqueues that wait for one could overtake each other, or
    /// wait in vain. Returns false if only enqueues on their way through the old leader prevent the change.
    pub(super) fn follow_successor(&self, group: u32, order: &Order) -> bool {
        let mut leaders = self.leaders.lock();
        let Some(leader) = leaders.get_mut(&group) else { return true };
        if leader.successor.as_ref().is_none_or(|successor| successor.open_connection().is_none()) {
            return true;
        }
        if order.has_enqueues(group) {
            return false;
        }
        leader.current = leader.successor.take();
        true
    }

    /// At the group's first command, makes a leader without a connection the successor of a node that has one and
    /// offers a session. Returns that leader.
    pub(super) fn postpone_leader(&self, group: u32, may_detour: bool) -> Option<Arc<Endpoint>> {
        let mut leaders = self.leaders.lock();
        let leader = leaders.entry(group).or_default();
        let is_first = !std::mem::replace(&mut leader.has_commands, true);
        if !is_first || !may_detour || leader.current.as_ref()?.open_connection().is_some() {
            return None;
        }
        let connected = self.preferred();
        if leader.successor.is_some() || !connected.open_connection()?.has_offer(group) {
            return None;
        }
        leader.successor = leader.current.replace(connected);
        // If the connection fails, a later status of the same term has to name the successor again.
        leader.term = leader.term.saturating_sub(1);
        leader.successor.clone()
    }

    /// The new leaders that requests do not go to yet.
    pub(super) fn successors(&self) -> Vec<Arc<Endpoint>> {
        self.leaders.lock().values().filter_map(|leader| leader.successor.clone()).collect()
    }

    /// Records that an endpoint failed for a group: it no longer counts as its leader, nor as the preferred endpoint if there is another.
    pub(super) fn forget(&self, group: Option<u32>, failed: &Arc<Endpoint>) {
        if let Some(group) = group
            && let Some(leader) = self.leaders.lock().get_mut(&group)
        {
            leader.forget_if(|endpoint| Arc::ptr_eq(endpoint, failed));
        }
        let preferred = self.preferred.load(Ordering::Relaxed);
        if Arc::ptr_eq(&self.configured[preferred % self.configured.len()], failed) {
            // If two callers fail at once, only one exchange succeeds, so the preference moves by one endpoint.
            let next = (preferred + 1) % self.configured.len();
            let _ = self.preferred.compare_exchange(preferred, next, Ordering::Relaxed, Ordering::Relaxed);
        }
        let are_all_gone = || self.configured.iter().all(|endpoint| endpoint.is_gone());
        let mut stand_in = self.stand_in.lock();
        // After a stand-in, the configured endpoints get their turn again.
        if stand_in.as_ref().is_some_and(|stand_in| Arc::ptr_eq(stand_in, failed)) {
            *stand_in = None;
        } else if stand_in.is_none() && self.is_configured(failed) && are_all_gone() {
            *stand_in = self.next_stand_in();
        }
    }

    /// The next of all nodes that is not gone, whether or not the program has named it.
    pub(super) fn next_node(&self, endpoint: &Arc<Endpoint>) -> Arc<Endpoint> {
        let members = self.members.lock();
        let others = members.values().map(|member| &member.endpoint).filter(|other| !self.is_configured(other));
        let mut nodes = Vec::from_iter(self.configured.iter().chain(others));
        let next = nodes.iter().position(|node| Arc::ptr_eq(node, endpoint)).map_or(0, |index| index + 1);
        nodes.rotate_left(next);
        nodes.into_iter().find(|node| !node.is_gone()).unwrap_or(endpoint).clone()
    }

    fn next_stand_in(&self) -> Option<Arc<Endpoint>> {
        let members = self.members.lock();
        let others = members.values().map(|member| &member.endpoint).filter(|other| !self.is_configured(other));
        let candidates: Vec<_> = others.filter(|other| !other.health.failed_recently()).collect();
        let index = self.turns.fetch_add(1, Ordering::Relaxed).checked_rem(candidates.len())?;
        Some(candidates[index].clone())
    }

    /// Records the leader of a group, by its advertised address.
    pub(super) fn learn(&self, group: u32, address: &str) {
        let way_to = |member: &Member| (member.advertised == address).then(|| member.endpoint.clone());
        let listed = self.members.lock().values().find_map(way_to);
        if let Some(endpoint) = listed.or_else(|| self.endpoint(address)) {
            let mut leaders = self.leaders.lock();
            let leader = leaders.entry(group).or_default();
            (leader.current, leader.successor) = (Some(endpoint), None);
        }
    }

    /// Records the nodes in the status that `asked` gave, and each leader that is of a higher term or of a group without a known one.
    pub(super) fn learn_all(&self, status: &NodeStatus, asked: &Arc<Endpoint>) {
        if status.outside.is_empty() {
            for endpoint in &self.configured {
                endpoint.set_listed(&status.nodes);
            }
        }
        let mut members = BTreeMap::new();
        for listed in &status.nodes {
            let Some(advertised) = self.endpoint(&listed.client) else { continue };
            advertised.is_advertised_for(listed, !self.is_configured(&advertised));
            let endpoint = if listed.node == status.node { asked.clone() } else { advertised };
            members.insert(listed.node.clone(), Member { advertised: listed.client.clone(), endpoint });
        }
        for group in &status.groups {
            let leader = group.leader.as_ref().and_then(|leader| members.get(leader));
            if let Some(leader) = leader.filter(|leader| !leader.endpoint.health.failed_recently()) {
                self.leaders.lock().entry(group.group).or_default().learn(&leader.endpoint, group.term);
            }
        }
        *self.members.lock() = members;
    }

    /// Whether to ask a node for the leaders now: the group's is unknown, and nobody has asked for a second.
    pub(super) fn wants_refresh(&self, group: Option<u32>) -> bool {
        group.is_some_and(|group| self.leader(group).is_none()) && self.may_refresh()
    }

    /// Whether nobody has asked for a status for a second. If so, the caller does.
    pub(super) fn may_refresh(&self) -> bool {
        let now = clock::now();
        let mut refreshed = self.refreshed.lock();
        match *refreshed {
            Some(last) if now < last + REFRESH => false,
            _ => {
                *refreshed = Some(now);
                true
            }
        }
    }
}
