//! Raising the cluster's feature level, and staying within it ([`level`](crate::level)).
//!
//! Nodes exchange their builds in the handshake. The leader of group 0 raises the level once every listed node can read
//! the new one: on an operator's request, or by itself after [`Timing::auto_upgrade_us`](crate::node::Timing). A new
//! cluster has its level from its first entry (`bootstrap`). A node that cannot read the cluster's level stops, and
//! names the version to install.
//!
//! # Caveats
//! - A leader only knows the builds of nodes that have connected since it started. It raises the level when it knows
//!   all of them.
//! - A new leader does not know for how long all nodes have been able to read the next level, so that time starts
//!   again.
//! - Suppose that a follower hears its leader, but has missed both the new level and the entry of a command. It then
//!   refuses a retry of that command as if the command had never been executed. Our clients report an unknown outcome
//!   in that case.

use std::collections::BTreeMap;

use trine_base::refusal::invalid;
use trine_protocol::build::Build;
use trine_protocol::cluster::{Reshape, Reshaping};
use trine_protocol::{Error, ErrorCode, Request};

use crate::ids::NodeId;
use crate::marks::{Rare, mark};
use crate::node::effect::SessionRef;
use crate::node::machine::command::Command;
use crate::node::{LogState, Replica, Roster, Step};
use crate::raft::Entry;
use crate::{level, record};

/// The builds of the other nodes, in group 0 only.
#[derive(Debug, Default)]
pub(crate) struct Builds {
    nodes: BTreeMap<NodeId, Build>,
    /// The next level, if every node can read it, and since when.
    ready: Option<(u32, u64)>,
}

impl Replica {
    /// Notes the build of a node that has connected.
    pub(crate) fn hear_build(&mut self, node: NodeId, build: Build) {
        if self.setup.group.0 == 0 {
            self.builds.nodes.insert(node, build);
        }
    }

    /// The highest level that a node can read, if it is this one or has connected.
    pub(crate) fn level_read_by(&self, node: NodeId) -> Option<u32> {
        let build = if node == self.setup.node { Some(&self.setup.build) } else { self.builds.nodes.get(&node) };
        build.map(|build| build.level_max)
    }

    /// The highest level that every listed node can read.
    ///
    /// # Errors
    /// A node whose build is not known.
    fn common_level(&self) -> Result<u32, NodeId> {
        let mut common = self.setup.build.level_max;
        for node in self.roster.names() {
            common = common.min(self.level_read_by(node).ok_or(node)?);
        }
        Ok(common)
    }

    /// Checks that the other nodes can read a request. An upgrade to "as high as possible" gets its number here.
    ///
    /// # Errors
    /// `InvalidArgument` if the cluster's level is too low, or a node is in the way of raising it.
    pub(crate) fn check_level_of(&self, request: &mut Request) -> Result<(), Error> {
        if let Request::Reshape(Reshape { change: Reshaping::Upgrade(level), .. }) = request {
            return self.check_upgrade(level);
        }
        let needed = request.level();
        let level = self.roster.level();
        if needed <= level {
            return Ok(());
        }
        Err(invalid(format!(
            "{} needs feature level {needed}, and the cluster has {level}: `trine cluster upgrade` raises it once every node runs Trine {} or later",
            request.command().name(),
            level::version_of(needed)
        )))
    }

    /// Like [`Self::check_level_of`], for a command that may have been executed through another node, which knows of a
    /// higher level. A final refusal would tell the client that the command was not executed, so only a node that is up
    /// to date gives one.
    ///
    /// # Errors
    /// Those of [`Self::check_level_of`], and `NotReady` if this node may be behind.
    pub(crate) fn check_level_in(&self, session: SessionRef, request: &mut Request) -> Result<(), Error> {
        if request.level() > self.roster.level() {
            let LogState { raft, machine, .. } = &self.member;
            let has_applied = machine.applied().term == raft.term() && machine.applied().index >= raft.commit();
            let is_current = self.roster.version > 0 && self.leader().is_some() && (has_applied || !self.takes_part());
            if !is_current || machine.sessions().result(session.session, session.sequence).is_some() {
                return Err(self.level_unknown());
            }
        }
        self.check_level_of(request)
    }

    /// Like [`Self::check_level_of`], at the leader. The node that forwarded the request has checked it, and levels
    /// never fall.
    ///
    /// # Errors
    /// Those of [`Self::check_level_of`], and `NotReady` if this node is behind that one.
    pub(crate) fn check_level_of_forwarded(&self, request: &mut Request) -> Result<(), Error> {
        let is_early_call = self.roster.level() < level::QUEUE_RULES_V5 && crate::queue::sends_watched_call(request);
        if request.level() > self.roster.level() || is_early_call {
            return Err(self.level_unknown());
        }
        self.check_level_of(request)
    }

    fn level_unknown(&self) -> Error {
        let what = format!(
            "{} does not know the cluster's feature level yet: try again, or ask another node",
            self.setup.node
        );
        Error::new(ErrorCode::NotReady, what).retry_after(100)
    }

    fn check_upgrade(&self, level: &mut u32) -> Result<(), Error> {
        let common = self.common_level().map_err(|node| {
            invalid(format!("{node} is not connected, so nobody knows what it runs: start it, or remove it"))
        })?;
        if *level == 0 {
            *level = common.max(self.roster.level());
        }
        if *level > common {
            let behind = self.builds.nodes.iter().find(|(_, build)| build.level_max < *level);
            let (node, build) = behind.unwrap_or((&self.setup.node, &self.setup.build));
            let version = &build.version;
            let reads = build.level_max;
            let needed = level::version_of(*level);
            return Err(invalid(format!(
                "{node} runs Trine {version}, which reads up to feature level {reads}: level {level} needs {needed} or later on every node"
            )));
        }
        Ok(())
    }

    /// Raises the level once all nodes have been able to read the next one for long enough.
    pub(crate) fn tick_upgrade(&mut self, step: &mut Step) {
        let Some(after_us) = self.setup.timing.auto_upgrade_us else { return };
        if self.setup.group.0 != 0 {
            return;
        }
        let may_raise = self.roster.version > 0 && self.leads();
        let next = match self.common_level() {
            Ok(common) if may_raise && common > self.roster.level() => common,
            _ => {
                self.builds.ready = None;
                return;
            }
        };
        let (ready, since_us) = self.builds.ready.unwrap_or((0, 0));
        if ready != next {
            self.builds.ready = Some((next, step.now.mono_us));
        } else if step.now.mono_us >= since_us + after_us {
            self.builds.ready = None;
            // If the log is full, the time starts again.
            let _ = self.member.raft.propose(step.now, record::encode(&Command::Upgrade(next)).into());
        }
    }

    /// Stops the replica if it cannot read the cluster's level.
    pub(crate) fn check_level(&mut self, roster: &Roster) {
        if let Err(why) = level::check(&self.setup.build, roster.level(), roster.version_needed()) {
            self.fatal.get_or_insert(why);
        }
    }

    /// The command in an entry, or `Some(None)` if it has none. If a newer version wrote the entry, this returns None
    /// and stops the replica, because a replica that skips an entry diverges.
    pub(crate) fn read_command(&mut self, entry: &Entry) -> Option<Option<Command>> {
        // A leader keeps the commands that it has proposed, so that it need not decode them.
        if let Some(leadership) = &mut self.member.leadership
            && let Some(command) = leadership.take_command(entry.index)
            && command.level() <= self.setup.build.level_max
        {
            if crate::bugs::EXTRA_CHECKS {
                let decoded = Command::read(entry, u32::MAX).ok().flatten();
                assert_eq!(decoded.as_ref(), Some(&command), "as followers read it");
            }
            return Some(Some(command));
        }
        match Command::read(entry, self.setup.build.level_max) {
            Ok(command) => Some(command),
            Err(why) => {
                mark(Rare::NewerEntryRefused);
                let needed = if self.roster.level() > self.setup.build.level_max {
                    format!("Trine {} or later", self.roster.version_needed())
                } else {
                    "a newer version".to_owned()
                };
                let version = &self.setup.build.version;
                self.fatal.get_or_insert(format!(
                    "Trine {version} cannot read entry {} of {}, which a newer version wrote: install {needed} ({})",
                    entry.index, self.setup.group, why.why
                ));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests;
