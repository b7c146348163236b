//! Fills the data directories of several nodes side by side, from one reading of the backup.
//!
//! ```text
//!                                     .--> a thread for node1: put, put, ..., finish
//!   read, verify and cleanse a block -+--> a thread for node2
//!                                     '--> a thread for node3
//! ```
//!
//! # Invariants
//! - No directory is finished unless the whole backup was read, and had the digest of its first reading.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use trine_primitives::ids::{GroupId, NodeId};
use trine_primitives::record::Change;
use trine_replica::Roster;
use trine_replica::start::Bootstrap;
use trine_runtime::clock;
use trine_storage::backup::{self, GroupEnd};
use trine_storage::{Claim, Restoring, StorageError};

use super::Restore;
use crate::admin::backup::Checked;
use crate::terminal::Failure;

/// Nodes that are filled at a time. In the end, each loads its groups one by one to check them, which takes memory.
const NODES_AT_ONCE_MAX: usize = 3;
/// Blocks of the backup, of about 1 MiB each, that may wait for a node.
const BLOCKS_WAITING_MAX: usize = 4;

/// What the thread of a node does next. If the steps end without `Finish`, it leaves its directory unfinished.
enum Step<'a> {
    Put(&'a GroupEnd, Arc<Vec<Change>>),
    Finish,
}

/// The way to the thread of a node.
struct Feed<'a> {
    /// Whether the node votes in each group.
    votes: Vec<bool>,
    steps: SyncSender<Step<'a>>,
}

impl<'a> Restore<'a> {
    /// Fills the data directories of these nodes. `begin` opens each, given what is listed with its node.
    pub(crate) fn nodes<D>(
        &self,
        nodes: &[(NodeId, D)],
        roster: &Roster,
        mut begin: impl FnMut(&D, &Claim, &Bootstrap) -> Result<Restoring, StorageError>,
    ) -> Result<(), Failure> {
        let roster = Roster { history: self.successor.history.clone(), ..roster.clone() };
        let mut bootstrap = Bootstrap::restored(roster, clock::wall_ms());
        bootstrap.roster.raised.iter_mut().for_each(|raised| raised.founded_at = self.successor.founded_at);
        let (cluster, groups) = (Some(self.successor.cluster_id), self.checked.backup.header.groups);
        for together in nodes.chunks(NODES_AT_ONCE_MAX) {
            let mut begun = Vec::new();
            for (node, directory) in together {
                let claim = Claim { node: *node, cluster, groups, joins: false };
                begun.push((*node, begin(directory, &claim, &bootstrap)?));
            }
            self.fill(begun, &bootstrap.roster)?;
        }
        Ok(())
    }

    fn fill(&self, nodes: Vec<(NodeId, Restoring)>, roster: &Roster) -> Result<(), Failure> {
        let successor = &self.successor;
        let write = move |mut restoring: Restoring, steps: Receiver<Step<'a>>| {
            while let Ok(step) = steps.recv() {
                let Step::Put(end, changes) = step else { return restoring.finish() };
                restoring.put(GroupId(end.group), &successor.meta(end), Arc::unwrap_or_clone(changes))?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let (mut feeds, mut threads) = (Vec::new(), Vec::new());
            for (node, restoring) in nodes {
                let (steps, taken) = sync_channel(BLOCKS_WAITING_MAX);
                let thread = thread::Builder::new().spawn_scoped(scope, move || write(restoring, taken));
                threads.push(thread.map_err(Failure::no_runtime)?);
                // `false` leaves the learners out.
                let votes = |group| roster.placement(GroupId(group), false).iter().any(|replica| replica.node == node);
                feeds.push(Feed { votes: (0..self.checked.backup.header.groups).map(votes).collect(), steps });
            }
            let fed = self.feed(&feeds, roster);
            drop(feeds);
            // If a node fails, the feeding fails too, but only the node knows why.
            for thread in threads {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            }
            fed
        })
    }

    /// Reads the backup, and gives each node the records of its groups.
    fn feed(&self, feeds: &[Feed<'a>], roster: &Roster) -> Result<(), Failure> {
        let Checked { source, backup, surveys } = self.checked;
        let voters = |group: u32| feeds.iter().filter(move |feed| feed.votes.get(group as usize) == Some(&true));
        let put = |end: &'a GroupEnd, changes: Vec<Change>| {
            let changes = Arc::new(changes);
            let sent = voters(end.group).try_for_each(|feed| feed.steps.send(Step::Put(end, Arc::clone(&changes))));
            sent.map_err(|_| "a node's directory cannot be written".to_owned())
        };
        let again = backup::verify(source.read()?, |group, changes| {
            if self.stop.is_cancelled() {
                return Err("the restore was stopped".to_owned());
            }
            let found = backup.groups.get(group as usize).zip(surveys.get(group as usize));
            let Some((end, survey)) = found.filter(|_| voters(group).next().is_some()) else { return Ok(()) };
            let cleansed = changes.into_iter().filter_map(|change| survey.cleanse(change).transpose());
            put(end, cleansed.collect::<Result<Vec<_>, _>>().map_err(|bad| bad.to_string())?)
        });
        let again = again.map_err(|damage| Failure::failed(format!("{}: {damage}", source.path.display())))?;
        if again.digest != backup.digest {
            return Err(Failure::failed(format!("{} changed while it was read", source.path.display())));
        }
        for end in &backup.groups {
            put(end, self.successor.records(end.group, roster)).map_err(Failure::failed)?;
        }
        for feed in feeds {
            // A node that takes no more steps has failed, and reports that itself.
            drop(feed.steps.send(Step::Finish));
        }
        Ok(())
    }
}
