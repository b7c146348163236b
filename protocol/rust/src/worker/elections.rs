//! Tells whether a group of the cluster was without a leader during an attempt that has timed out.
//!
//! The handler's own calls cannot show that: a node holds a request while it waits for a leader, just as it does for a
//! lock that is taken. So the worker asks the cluster, in a *look*. An outage that goes on shows as a group without a
//! leader, and one that is over as a new Raft term.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use trine_protocol::client::Client;
use trine_protocol::cluster::{GroupStatus, NodeStatus, Role};

use crate::clock;

/// An attempt begins with a look if the last one is this old. Otherwise an election of long ago would excuse the next
/// timeout.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// The asked node waits a second for the others, and before that perhaps as long for another client's look.
const LOOK_TIME: Duration = Duration::from_secs(3);
/// Within this time, a leader without a majority steps down, followers give up a dead one, and calls reach a new one.
const FAILOVER_TIME: Duration = Duration::from_secs(2);

/// What a look has found.
struct View {
    /// The term of each group that has a leader.
    terms: BTreeMap<u32, u64>,
    has_leaders: bool,
    has_silent_node: bool,
}

impl View {
    /// The first status is that of the asked node.
    fn of(nodes: &[NodeStatus]) -> Option<Self> {
        let asked = nodes.first()?;
        let answering: Vec<&str> = nodes.iter().map(|status| status.node.as_str()).collect();
        let terms = terms_of_leaders(nodes.iter().flat_map(|status| &status.groups), &answering);
        let has_leaders = terms.len() == asked.groups.len();
        Some(Self { terms, has_leaders, has_silent_node: nodes.len() < asked.nodes.len() })
    }
}

/// A leader that answers speaks for itself. For a silent one, a follower's word counts, because only its link to the
/// asked node may be broken. Of two leaders, the later one counts.
fn terms_of_leaders<'a>(replicas: impl IntoIterator<Item = &'a GroupStatus>, answering: &[&str]) -> BTreeMap<u32, u64> {
    let mut terms = BTreeMap::<u32, u64>::new();
    for replica in replicas {
        let names_silent_leader = replica.leader.as_deref().is_some_and(|leader| !answering.contains(&leader));
        if replica.role == Role::Leader || (replica.role == Role::Follower && names_silent_leader) {
            let term = terms.entry(replica.group).or_default();
            *term = replica.term.max(*term);
        }
    }
    terms
}

#[derive(Default)]
struct Known {
    /// The term of each group's last known leader. None until a look has had an answer.
    terms: Option<BTreeMap<u32, u64>>,
    looked_at: Option<Instant>,
    /// When a look has last found a new leader.
    elected_at: Option<Instant>,
}

impl Known {
    fn note(&mut self, view: Option<&View>, now: Instant) {
        // A busy machine can cause a look to fail, so that is no sign of an election.
        let Some(view) = view else { return };
        let is_first = self.terms.is_none();
        let terms = self.terms.get_or_insert_default();
        for (&group, &term) in &view.terms {
            if terms.insert(group, term) != Some(term) && !is_first {
                self.elected_at = Some(now);
            }
        }
    }

    /// Calls need a moment to reach a new leader, so an election just before that time counts too.
    fn has_election_since(&self, began: Instant) -> bool {
        self.elected_at.is_some_and(|elected_at| elected_at + FAILOVER_TIME >= began)
    }
}

pub(super) struct Elections {
    client: Client,
    known: Mutex<Known>,
}

impl Elections {
    pub(super) fn new(client: Client) -> Arc<Self> {
        Arc::new(Self { client, known: Mutex::default() })
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time for [`Self::was_group_away`].
    pub(super) fn begin_attempt(self: &Arc<Self>, queue: &str) -> Instant {
        let now = clock::now();
        let mut known = self.known();
        if known.looked_at.is_none_or(|looked_at| now >= looked_at + LOOK_AGAIN_AFTER) {
            known.looked_at = Some(now);
            let (elections, queue) = (self.clone(), queue.to_owned());
            tokio::spawn(async move { elections.look(&queue).await });
        }
        now
    }

    pub(super) async fn was_group_away(&self, queue: &str, began: Instant) -> bool {
        let mut view = self.look(queue).await;
        if view.as_ref().is_none_or(|view| view.has_silent_node || !view.has_leaders) {
            // A leader that has just lost its majority has yet to step down, and one that has just died is still named.
            sleep(FAILOVER_TIME).await;
            view = self.look(queue).await.or(view);
        }
        self.known().has_election_since(began) || view.is_some_and(|view| !view.has_leaders)
    }

    /// None if no node has answered, which the renewals of the job have to judge.
    async fn look(&self, queue: &str) -> Option<View> {
        let view = match timeout(LOOK_TIME, self.client.survey_through(queue)).await {
            Ok(Ok(surveyed)) => View::of(&surveyed.nodes),
            Ok(Err(_)) | Err(_) => None,
        };
        self.known().note(view.as_ref(), clock::now());
        view
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the last of these looks finds an election. Each has the terms of the groups with a leader, or no answer.
    fn finds_election(looks: &[Option<Vec<(u32, u64)>>]) -> bool {
        let mut known = Known::default();
        let mut now = clock::now();
        for look in looks {
            now += LOOK_AGAIN_AFTER;
            let view = look.as_ref().map(|terms| View {
                terms: terms.iter().copied().collect(),
                has_leaders: true,
                has_silent_node: false,
            });
            known.note(view.as_ref(), now);
        }
        known.has_election_since(now)
    }

    /// The terms that a look finds if the nodes `a` and `c` answer, and one of them has this view of the only group.
    fn terms_from(role: Role, leader: Option<&str>) -> Vec<(u32, u64)> {
        let replica = GroupStatus {
            group: 0,
            role,
            term: 7,
            voted_for: None,
            leader: leader.map(str::to_owned),
            last_index: 0,
            commit_index: 0,
            applied_index: 0,
            bus_lease: true,
            ready: true,
            why_not_ready: String::new(),
            voters: Vec::new(),
            learners: Vec::new(),
            change: String::new(),
            full: String::new(),
        };
        terms_of_leaders([&replica], &["a", "c"]).into_iter().collect()
    }

    #[test]
    fn a_silent_leader_counts_while_a_follower_names_it() {
        assert_eq!(terms_from(Role::Follower, Some("b")), [(0, 7)]);
        assert!(terms_from(Role::Follower, None).is_empty());
        assert!(terms_from(Role::Outside, Some("b")).is_empty());
    }

    #[test]
    fn a_leader_that_answers_speaks_for_itself() {
        assert_eq!(terms_from(Role::Leader, Some("a")), [(0, 7)]);
        assert!(terms_from(Role::Follower, Some("a")).is_empty());
    }

    #[test]
    fn a_new_leader_counts_once() {
        let (before, after) = (Some(vec![(0, 1), (1, 1)]), Some(vec![(0, 1), (1, 2)]));
        assert!(finds_election(&[before.clone(), after.clone()]));
        assert!(!finds_election(&[before, after.clone(), after]));
    }

    #[test]
    fn the_first_leaders_are_new_only_after_a_look_without_them() {
        assert!(!finds_election(&[Some(vec![(0, 1)])]));
        assert!(finds_election(&[Some(vec![]), Some(vec![(0, 1)])]));
        assert!(!finds_election(&[None, Some(vec![(0, 1)])]));
    }

    #[test]
    fn a_node_that_is_cut_off_or_silent_shows_no_election() {
        assert!(!finds_election(&[Some(vec![(0, 1)]), Some(vec![]), None, Some(vec![(0, 1)])]));
    }
}
