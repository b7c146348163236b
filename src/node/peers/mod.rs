//! Decides which peers a node accepts, and delivers their messages.
//!
//! An *incarnation* is the random id of a data directory. A *life* lasts from one start of a node to the next, and its
//! *age* is a counter that the node raises on disk while it runs. An *introduction* is a node's description of its
//! cluster, sent in the handshake. The *roster* is the cluster's list of nodes, and *news* are a node's report that it
//! is short of space.
//!
//! # Invariants
//! - [`trine_replica::start`] decides whose messages are accepted. Its knowledge of the founders is on disk before
//!   the first message is accepted.
//! - A member's messages are accepted only while its disk has everything that it had at the last contact
//!   ([`trine_storage::lives`]). A node that is refused for this reason sets its data aside and starts empty, like one
//!   that lost its disk.

pub(crate) mod latencies;
pub(crate) mod roster_task;
pub(crate) mod standing;
pub(crate) mod statuses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use standing::Standing;
use tokio::sync::watch;
use trine_gateway::log_limit;
use trine_primitives::ids::{GroupId, Incarnation, NodeId, ReplicaId};
use trine_primitives::level;
use trine_protocol::build::{Build, Life};
use trine_protocol::{Error, ErrorCode};
use trine_replica::Roster;
use trine_replica::effect::Input;
use trine_replica::message::GroupMessage;
use trine_replica::start::{Introduction, Progress, Reaction};
use trine_runtime::mutex::Mutex;
use trine_storage::{DataDirectory, Outdated, StorageError};
use trine_telemetry::metrics;

use super::disk::free_space::FreeSpace;
use super::disk::hangs::{Watched, Work};
use super::replicas::inbox::Inbox;
use super::startup::older_cluster::{self, OlderNode};
use crate::native::peer::{Age, OLD_COPY};
use crate::native::{NodeIdentity, Outbox, PeerHandler};

const LOG_TARGET: &str = "trine::server::peers";

/// Handles the peers of a node. Clones lead to the same node.
#[derive(Clone, Debug)]
pub(crate) struct NodePeers {
    admissions: Arc<Admissions>,
}

#[derive(Debug)]
struct Admissions {
    standing: Arc<Standing>,
    inboxes: Vec<Arc<Inbox>>,
    space: Arc<FreeSpace>,
    directory: Mutex<DataDirectory>,
    heard: Mutex<Heard>,
    exits: Exits,
    /// For inquiries.
    outbox: Outbox,
    identity: Arc<NodeIdentity>,
}

/// The facts that connections read and write without waiting for the directory, which is locked during disk writes.
#[derive(Debug, Default)]
struct Heard {
    /// This node's lives, as they are on disk.
    own: Vec<Life>,
    /// The age in the last ping of each peer.
    ages: BTreeMap<NodeId, Age>,
    /// The peers whose disks lack entries.
    lost_entries: BTreeSet<NodeId>,
}

/// The ways out for a node that cannot continue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exits {
    /// Stops the node; gets the reason.
    pub(crate) fatal: fn(&str),
    /// Restarts the node; gets the introduction of the peer that is the reason, or nothing.
    pub(crate) restart: fn(&str),
    /// Whether the operator wants the node to continue with an old copy of its disk.
    pub(crate) accepts_old_copy: bool,
}

impl NodePeers {
    pub(crate) fn new(
        standing: Arc<Standing>,
        inboxes: Vec<Arc<Inbox>>,
        space: Arc<FreeSpace>,
        mut directory: DataDirectory,
        exits: Exits,
        (outbox, identity): (Outbox, Arc<NodeIdentity>),
    ) -> Self {
        let heard = Mutex::new(Heard { own: directory.lives().own().to_vec(), ..Heard::default() });
        let directory = Mutex::new(directory);
        Self {
            admissions: Arc::new(Admissions { standing, inboxes, space, directory, heard, exits, outbox, identity }),
        }
    }

    /// Asks all peers what they run, and exits if the cluster is too old for this node. `met` has just connected.
    /// Returns the nodes of earlier releases that have answered.
    pub(crate) async fn exit_beside_older_nodes(&self, met: Option<OlderNode>) -> Result<Vec<OlderNode>, Error> {
        let Admissions { standing, outbox, identity, exits, .. } = &*self.admissions;
        let listed = standing.located().nodes.into_iter().map(|(node, listed)| (node, listed.peer));
        let mut addresses: BTreeSet<(NodeId, String)> = listed.collect();
        // A node that joins may have no list that names the peer.
        if let Some(OlderNode { node, .. }) = met {
            addresses.extend(self.ways_to(node).into_iter().map(|address| (node, address)));
        }
        let answered = older_cluster::find(outbox, identity, addresses).await;
        let known = Vec::from_iter(met.into_iter().chain(answered.iter().cloned()));
        match older_cluster::judge(&known, &identity.build) {
            Ok(()) => Ok(answered),
            Err(advice) => {
                (exits.fatal)(&advice);
                Err(Error::new(ErrorCode::UnsupportedVersion, advice))
            }
        }
    }

    /// Decides on a node of an earlier release, while this node does not know that the cluster has the level at which
    /// it serves. No refusal has a hint.
    async fn check_earlier_release(&self, node: NodeId, build: &Build) -> Result<(), Error> {
        let met = OlderNode { node, build: Some(build.clone()), level: None };
        let answered = self.exit_beside_older_nodes(Some(met)).await?;
        let is_vouched_for = |peer: &OlderNode| peer.node == node || peer.level >= Some(level::LOWEST_SERVED);
        if build.level_max >= level::LOWEST_SERVED && answered.iter().any(is_vouched_for) {
            return Ok(());
        }
        let own = self.admissions.identity.node;
        let why = format!("{own} does not know yet that it can work with Trine {} on {node}", build.version);
        Err(Error::new(ErrorCode::UnsupportedVersion, why))
    }

    /// Stores a roster on disk. Blocks.
    pub(crate) fn store_roster(&self, roster: &Roster) -> Result<(), StorageError> {
        self.admissions.directory().keep_roster(roster)
    }

    /// Restarts this node with an empty data directory, because the cluster has forgotten the present one. Blocks.
    /// The data is deleted if the node `has_handed_over` all of it, and otherwise kept in a folder.
    pub(crate) fn start_empty(&self, has_handed_over: bool) {
        let why = "the cluster no longer lists this node's data directory";
        if !has_handed_over {
            return self.admissions.set_aside(why, "");
        }
        let mut directory = self.admissions.directory();
        match directory.discard() {
            Ok(()) => {
                tracing::info!(target: LOG_TARGET, "this node restarts: {why}, and has all its data. It starts empty");
                (self.admissions.exits.restart)("");
            }
            Err(failed) => (self.admissions.exits.fatal)(&format!("{why}, which cannot be emptied: {failed}")),
        }
    }

    /// Writes to disk that this node is still running, and the ages of its peers. Blocks.
    pub(crate) fn grow_older(&self) {
        let ages = std::mem::take(&mut self.admissions.heard.lock().ages);
        let mut directory = self.admissions.directory();
        let lives = directory.lives();
        ages.into_iter().for_each(|(node, Age { life, age })| lives.hear_of_age(node, life, age));
        // The age is only evidence, so the node continues without it, on a full disk for example.
        if let Err(error) = lives.grow_older()
            && let Some(suppressed) = log_limit::allow("age not written")
        {
            tracing::warn!(target: LOG_TARGET, %error, suppressed, "cannot write this node's age: an old copy of its disk may go unnoticed");
        }
        self.admissions.heard.lock().own = lives.own().to_vec();
    }

    /// Stops accepting a replica's node, because a leader on this node found that the replica lacks entries that it had
    /// confirmed. Blocks.
    pub(crate) fn lost_entries(&self, replica: ReplicaId) {
        let node = replica.node;
        if self.admissions.standing.roster.borrow().replica(node) != Some(replica) {
            return;
        }
        match self.admissions.directory().lives().lost_entries(node) {
            Ok(true) => {}
            // The peer's version has no lives. It would not set its data aside at a refusal, and so would be refused
            // for ever.
            Ok(false) => return tracing::error!(target: LOG_TARGET, %node, "{}", Outdated::LostEntries),
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %node, %error, "cannot store that a peer has lost entries")
            }
        }
        tracing::error!(target: LOG_TARGET, error = %outdated(node, Outdated::LostEntries), "a peer is not accepted any more");
        self.admissions.heard.lock().lost_entries.insert(node);
    }
}

impl Admissions {
    fn directory(&self) -> Watched<MutexGuard<'_, DataDirectory>> {
        Watched::new(Work::Files, self.directory.lock())
    }

    /// Refuses a peer whose disk is an old copy or has lost entries, and otherwise stores its present life. Blocks.
    fn meet(&self, node: NodeId, incarnation: Incarnation, lives: &[Life]) -> Result<(), Error> {
        let mut directory = self.directory();
        directory.lives().check_peer(node, incarnation, lives).map_err(|why| outdated(node, why))?;
        if let Err(error) = directory.lives().remember_peer(node, incarnation, lives) {
            tracing::warn!(target: LOG_TARGET, %node, %error, "cannot store the life of a peer: an old copy of its disk may go unnoticed");
        }
        drop(directory);
        self.heard.lock().lost_entries.remove(&node);
        Ok(())
    }

    /// Gives up this node's data, because another node has seen a newer state of it.
    fn give_up_old_copy(&self, error: &Error) {
        let error = &error.message;
        if self.exits.accepts_old_copy {
            return (self.exits.fatal)(&format!(
                "{error}. Start this node without --accept-old-copy. If no node has newer data, start every node without it, and then once with it"
            ));
        }
        self.set_aside(error, ". If no node has newer data, start every node once with --accept-old-copy");
    }

    fn set_aside(&self, why: &str, advice: &str) {
        let mut directory = self.directory();
        match directory.set_aside() {
            Ok(folder) => {
                let folder = folder.display();
                tracing::error!(
                    target: LOG_TARGET,
                    "this node restarts: {why}. It keeps its data in {folder} and waits to be readmitted{advice}"
                );
                (self.exits.restart)("");
            }
            Err(failed) => (self.exits.fatal)(&format!("{why}, and its data cannot be set aside: {failed}")),
        }
    }

    /// Blocks: stores the incarnations of newly known founders.
    fn admit(&self, node: NodeId, incarnation: Incarnation, introduction: &str) -> Result<(), Error> {
        let heard: Option<Introduction> = serde_json::from_str(introduction).ok();
        self.hear_from(node, &heard.clone().unwrap_or_default());
        // The directory's lock also serializes the admissions.
        let mut directory = self.directory();
        let (mut peers, roster) = self.standing.ask(|peers, roster, _| (peers.clone(), roster.clone()));
        let knew = peers.start().known.contains_key(&node);
        let admitted = peers.admit((node, incarnation), heard.as_ref(), &roster);
        if let Err(error) = directory.keep_known(&peers.start().known) {
            tracing::error!(target: LOG_TARGET, %error, %node, "cannot store the incarnation of a peer");
            if !knew && peers.start().known.contains_key(&node) {
                return Err(Error::new(ErrorCode::Internal, "the node cannot store the incarnation of this peer"));
            }
        }
        *self.standing.peers.lock() = peers;
        // A peer that this node does not dial gets the introduction only here.
        admitted.map_err(|error| if heard.is_some() { error.with_hint(self.introduce(node)) } else { error })
    }

    fn introduce(&self, to: NodeId) -> String {
        encode(&self.standing.ask(|peers, roster, progress| peers.introduce(to, roster, progress)))
    }

    fn hear_from(&self, peer: NodeId, heard: &Introduction) {
        let reaction = self.standing.ask(|peers, roster, progress| peers.react(peer, heard, roster, progress));
        self.react(peer, heard, reaction);
    }

    /// Reacts to a node with data that claims this node's name in its cluster, or stands in for a founder.
    fn hear_of_cluster_at(&self, node: NodeId) {
        let reaction = self.standing.ask(|peers, roster, progress| peers.react_to_cluster_at(node, roster, progress));
        self.react(node, &Introduction::default(), reaction);
    }

    fn react(&self, node: NodeId, heard: &Introduction, reaction: Option<Reaction>) {
        // An objection keeps group 0 from bootstrapping a cluster. Unless it `lasts`, it has to be repeated.
        let object = |lasts| self.inboxes.iter().take(1).for_each(|inbox| inbox.put(Input::Objection { lasts }));
        let line = match reaction {
            None => return,
            // This node has no data, while a peer of its cluster has some.
            Some(Reaction::Defers) => return object(true),
            Some(Reaction::StartAgain) => {
                tracing::info!(target: LOG_TARGET, "this node restarts: it has no data, and {node} knows more of the cluster");
                return (self.exits.restart)(&encode(heard));
            }
            // This node has bootstrapped a cluster beside the one that it belongs to, and has to set its data aside.
            // With the flag, the next start would take that data back.
            Some(Reaction::Yields(why)) if self.exits.accepts_old_copy => {
                return (self.exits.fatal)(&format!("{why}. Start this node without --accept-old-copy"));
            }
            Some(Reaction::Yields(why)) => return self.set_aside(&why, ""),
            Some(Reaction::Waits(line)) => {
                object(false);
                line
            }
            Some(Reaction::Apart(line)) => line,
        };
        if let Some(suppressed) = log_limit::allow("another idea of the cluster") {
            tracing::warn!(target: LOG_TARGET, suppressed, "{line}");
        }
        self.standing.show(line);
    }
}

fn encode(introduction: &Introduction) -> String {
    serde_json::to_string(introduction).expect("names and numbers have a JSON form")
}

/// The hint with which a node that has data refuses the nodes of other clusters.
fn has_data(node: NodeId) -> String {
    format!("{node} has data")
}

fn outdated(node: NodeId, why: Outdated) -> Error {
    let message = format!("{node} must not vote until `trine cluster replace {node}` readmits it: {why}");
    Error::new(ErrorCode::LostData, message).with_hint(OLD_COPY)
}

impl PeerHandler for NodePeers {
    async fn admit(&self, node: NodeId, incarnation: Incarnation, introduction: String) -> Result<(), Error> {
        self.admissions.outbox.hear_is_back(node);
        let admissions = Arc::clone(&self.admissions);
        let admitted = tokio::task::spawn_blocking(move || admissions.admit(node, incarnation, &introduction)).await;
        admitted.unwrap_or_else(|error| Err(Error::new(ErrorCode::Internal, error.to_string())))
    }

    fn lives(&self) -> Vec<Life> {
        self.admissions.heard.lock().own.clone()
    }

    async fn meet(&self, node: NodeId, incarnation: Incarnation, lives: Vec<Life>) -> Result<(), Error> {
        let admissions = Arc::clone(&self.admissions);
        let met = tokio::task::spawn_blocking(move || admissions.meet(node, incarnation, &lives)).await;
        met.unwrap_or_else(|error| Err(Error::new(ErrorCode::Internal, error.to_string())))
    }

    fn hear_of_age(&self, node: NodeId, age: Age) -> Result<(), Error> {
        let mut heard = self.admissions.heard.lock();
        heard.ages.insert(node, age);
        if heard.lost_entries.contains(&node) { Err(outdated(node, Outdated::LostEntries)) } else { Ok(()) }
    }

    async fn check_build(&self, node: NodeId, build: Build) -> Result<(), Error> {
        let roster = self.admissions.standing.roster.borrow().clone();
        let needed = roster.version_needed();
        level::check(&build, roster.level(), needed)
            .map_err(|why| Error::new(ErrorCode::UnsupportedVersion, why).with_hint(needed))?;
        if roster.level() < level::LOWEST_SERVED && older_cluster::is_earlier_release(&build) {
            self.check_earlier_release(node, &build).await?;
        }
        // Group 0 keeps the list of nodes, and with it the cluster's feature level.
        if let Some(inbox) = self.admissions.inboxes.first() {
            inbox.put(Input::PeerBuild { node, build });
        }
        Ok(())
    }

    fn introduce(&self, to: NodeId) -> String {
        self.admissions.introduce(to)
    }

    fn meet_other_cluster(&self, node: NodeId, introduction: &str) -> String {
        let own = self.admissions.standing.peers.lock().start().flags.node;
        if serde_json::from_str(introduction).is_ok_and(|heard: Introduction| heard.claims(own)) {
            self.admissions.hear_of_cluster_at(node);
        }
        self.admissions.standing.ask(|_, _, progress| match progress {
            Progress::Blank => String::new(),
            Progress::HasData | Progress::Serves => has_data(own),
        })
    }

    fn ways_to(&self, node: NodeId) -> Vec<String> {
        self.admissions.standing.ask(|peers, roster, _| peers.ways_to(node, roster))
    }

    fn refused(&self, by: NodeId, error: &Error) {
        let admissions = &self.admissions;
        if let Ok(heard) = serde_json::from_str(&error.hint) {
            return admissions.hear_from(by, &heard);
        }
        match error.code {
            ErrorCode::LostData if error.hint == OLD_COPY => admissions.give_up_old_copy(error),
            // Only a refusal because of the cluster's feature level names a version.
            ErrorCode::UnsupportedVersion if !error.hint.is_empty() => (admissions.exits.fatal)(&error.message),
            ErrorCode::WrongCluster if error.hint == has_data(by) => admissions.hear_of_cluster_at(by),
            _ => {}
        }
    }

    fn news(&self) -> watch::Receiver<Bytes> {
        self.admissions.space.news()
    }

    fn hear(&self, from: NodeId, news: &[u8]) {
        self.admissions.space.hear(from, news);
    }

    fn deliver(&self, from: NodeId, group: GroupId, message: GroupMessage, bytes: usize) {
        let Some(inbox) = self.admissions.inboxes.get(group.0 as usize) else {
            if let Some(suppressed) = log_limit::allow("unknown group") {
                tracing::warn!(target: LOG_TARGET, peer = %from, %group, suppressed, "a peer sent a message for a group that does not exist");
            }
            return;
        };
        if !inbox.peer(from, message, bytes) {
            metrics::node().dropped_full.increment(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_storage::Claim;

    use super::*;

    fn open(path: &std::path::Path) -> NodePeers {
        let node = NodeId::numbered(1);
        let directory = DataDirectory::open(path, &Claim { node, cluster: Some(5), groups: 3, joins: false }).unwrap();
        let member = |number| format!("node{number},h:410{number},h:420{number},h:900{number}").parse().unwrap();
        let standing = Standing::of_node1(trine_settings::roster_of(&[1, 2, 3].map(member), 3));
        let space = Arc::new(FreeSpace::new(node, Vec::new()));
        let exits = Exits { fatal: |_| {}, restart: |_| {}, accepts_old_copy: false };
        let (incarnation, build) = (directory.identity().incarnation, level::this_build(false));
        let identity = NodeIdentity { node, incarnation, cluster_id: 5, groups: 3, credentials: Bytes::new(), build };
        let inquiries = (Outbox::default(), Arc::new(identity));
        NodePeers::new(Arc::new(standing), vec![Arc::default()], space, directory, exits, inquiries)
    }

    #[tokio::test]
    async fn the_incarnation_of_a_founder_is_on_disk_when_it_is_admitted() {
        let folder = tempfile::tempdir().unwrap();
        let node = NodeId::numbered(2);
        open(folder.path()).admit(node, Incarnation(7), String::new()).await.unwrap();
        let known = open(folder.path()).admissions.directory().found(&BTreeMap::new()).unwrap().known;
        assert_eq!(known, BTreeMap::from([(node, Incarnation(7))]));
    }

    #[tokio::test]
    async fn a_peer_whose_disk_lacks_entries_is_sent_away_until_it_is_another() {
        let folder = tempfile::tempdir().unwrap();
        let peers = open(folder.path());
        let node = NodeId::numbered(2);
        let life = Life { number: 1, id: 9, age: 0 };
        peers.meet(node, Incarnation(7), vec![life]).await.unwrap();
        let pinged = || peers.hear_of_age(node, Age { life: 9, age: 1 }).err().map(|error| error.hint);
        peers.lost_entries(ReplicaId { node, incarnation: Incarnation(3) });
        assert_eq!(pinged(), None, "the list means another replica");
        peers.lost_entries(ReplicaId::founder(node));
        assert_eq!(pinged().as_deref(), Some(OLD_COPY));
        let refused = peers.meet(node, Incarnation(7), vec![life]).await.unwrap_err();
        assert_eq!((refused.code, refused.hint.as_str()), (ErrorCode::LostData, OLD_COPY));
        peers.meet(node, Incarnation(8), vec![life]).await.unwrap();
        assert_eq!(pinged(), None);
    }

    #[tokio::test]
    async fn who_is_refused_as_an_old_copy_sets_its_data_aside() {
        let folder = tempfile::tempdir().unwrap();
        let peers = open(folder.path());
        let refused = outdated(NodeId::numbered(1), Outdated::LostEntries);
        peers.refused(NodeId::numbered(2), &refused);
        drop(peers);
        let peers = open(folder.path());
        assert!(peers.admissions.directory().identity().joins, "it waits to be admitted");
        assert!(folder.path().join("old-copy-1/identity").exists());
    }
}
