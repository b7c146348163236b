//! Keeps requests within the cluster's feature level ([`level`]), so that every node can read what is sent and logged.
//!
//! # Caveats
//! - Suppose that a follower hears its leader, but has missed both the new level and the entry of a command. It then
//!   refuses a retry of that command as if the command had never been executed. Our clients report an unknown outcome
//!   in that case.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::level;
use trine_primitives::refusal::invalid;
use trine_protocol::build::Build;
use trine_protocol::cluster::{Reshape, Reshaping};
use trine_protocol::{Error, ErrorCode, Request};

use crate::Roster;
use crate::effect::SessionRef;
use crate::group::Group;

impl Group {
    /// The level at which this node serves.
    pub(crate) fn level(&self) -> u32 {
        self.roster.served_level()
    }

    /// Whether the applied state is past the barrier. In group 0, that includes its list of nodes once it has one.
    pub(crate) fn may_serve(&self) -> bool {
        let roster = self.machine.roster();
        let has_old_roster = self.setup.group.0 == 0 && roster.version > 0 && roster.level() < level::LOWEST_SERVED;
        (self.machine.level() >= level::LOWEST_SERVED && !has_old_roster) || bugs::has(Bug::BarrierOnlyInFirstGroup)
    }

    /// Notes the build of a node that has connected.
    pub(crate) fn hear_build(&mut self, node: NodeId, build: Build) {
        if self.setup.group.0 == 0 {
            self.builds.insert(node, build);
        }
    }

    /// The highest level that a node can read, if it is this one or has connected.
    pub(crate) fn level_read_by(&self, node: NodeId) -> Option<u32> {
        let build = if node == self.setup.node { Some(&self.setup.build) } else { self.builds.get(&node) };
        build.map(|build| build.level_max)
    }

    /// The highest level that every listed node can read.
    ///
    /// # Errors
    /// A node whose build is not known.
    pub(crate) fn common_level(&self) -> Result<u32, NodeId> {
        let mut common = self.setup.build.level_max;
        for node in self.roster.names().into_iter().filter(|node| !self.roster.is_gone(*node)) {
            common = common.min(self.level_read_by(node).ok_or(node)?);
        }
        Ok(common)
    }

    /// A worker sets `holds_back_from` only after a crash. A refusal would end it just then, so until all nodes can read
    /// that field, the dequeue goes on without it.
    pub(crate) fn leave_out_unread_hints(&self, request: &mut Request) {
        let dequeue = match request {
            Request::Dequeue(dequeue) => dequeue,
            Request::AckAndDequeue(step) => &mut step.dequeue,
            _ => return,
        };
        if self.roster.level() < level::QUEUE_RULES_V7 {
            dequeue.holds_back_from = 0;
        }
    }

    /// Checks that the other nodes can read a request. An upgrade without a level gets the highest that any node reads.
    ///
    /// # Errors
    /// `InvalidArgument` if the cluster's level is too low, or a node is in the way of raising it.
    pub(crate) fn check_level_of(&self, request: &mut Request) -> Result<(), Error> {
        if let Request::Reshape(Reshape { change: Reshaping::Upgrade(level), .. }) = request {
            return self.check_upgrade(level);
        }
        let needed = request.level();
        let level = self.level();
        if needed <= level {
            return Ok(());
        }
        Err(invalid(format!(
            "{} needs feature level {needed}, and the cluster has {level}: `trine cluster upgrade` raises it once every node runs Trine {} or later",
            request.command().name(),
            level::version_of(needed)
        )).with_reason(trine_protocol::Reason::NeedsLevel))
    }

    /// Like [`Self::check_level_of`], for a command that may have been executed through another node, which knows of a
    /// higher level. A final refusal would tell the client that the command was not executed, so only a node that is up
    /// to date gives one.
    ///
    /// # Errors
    /// Those of [`Self::check_level_of`], and `NotReady` if this node may be behind.
    pub(crate) fn check_level_in(&self, session: SessionRef, request: &mut Request) -> Result<(), Error> {
        if request.level() > self.level() && self.may_miss_level_of(session) {
            return Err(self.level_unknown());
        }
        self.check_level_of(request)
    }

    /// Whether another node may have accepted this command at a level of which this one has not heard.
    pub(crate) fn may_miss_level_of(&self, session: SessionRef) -> bool {
        let Self { raft, machine, .. } = self;
        let has_applied = machine.applied().term == raft.term() && machine.applied().index >= raft.commit();
        let is_current = self.roster.version > 0 && self.leader().is_some() && (has_applied || !self.takes_part());
        !is_current || machine.sessions().result(session.session, session.sequence).is_some()
    }

    /// Like [`Self::check_level_of`], at the leader. The node that forwarded the request has checked it, and levels
    /// never fall.
    ///
    /// # Errors
    /// Those of [`Self::check_level_of`], and `NotReady` if this node is behind that one.
    pub(crate) fn check_level_of_forwarded(&self, request: &mut Request) -> Result<(), Error> {
        if request.level() > self.level() {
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
        let listed = self.builds.iter().filter(|(node, _)| self.roster.nodes.contains_key(node));
        let builds = listed.filter(|(node, _)| !self.roster.is_gone(**node));
        if *level == 0 {
            let highest = builds.clone().map(|(_, build)| build.level_max).fold(self.setup.build.level_max, u32::max);
            *level = highest.max(self.level());
        }
        if *level > common {
            let behind = builds.clone().find(|(_, build)| build.level_max < *level);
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

    /// Stops the replica if it cannot read the cluster's level.
    pub(crate) fn check_level(&mut self, roster: &Roster) {
        if let Err(why) = level::check(&self.setup.build, roster.level(), roster.version_needed()) {
            self.fatal.get_or_insert(why);
        }
    }

    /// Whether this node writes data that only the next version can read.
    pub(crate) fn rehearses(&self) -> bool {
        let reads = self.setup.build.level_max >= level::REHEARSAL;
        reads && (self.roster.level() >= level::REHEARSAL || bugs::has(Bug::NewLevelWrittenEarly))
    }
}
