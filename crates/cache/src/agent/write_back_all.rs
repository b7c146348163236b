//! Write-back of all dirty lines at once: a client asks for it before it takes a backup, so that main memory has
//! everything that this node has acknowledged.
//!
//! The agent notes the version of every dirty line and checks them at every tick. A line is through when main
//! memory has that version, or when the line has left this node, since it was handed over with its value. The lines
//! stay owned, except deleted ones. Later writes are not awaited, so the operation completes under load too.

use std::collections::BTreeMap;

use trine_protocol::cache::{AllWrittenBack, Version};
use trine_protocol::{Error, ErrorCode, Response};

use super::slot::State;
use super::{Agent, AgentTurn};

/// Clients that may wait for all dirty lines at once; one more gets `Overloaded`.
const FULL_WRITE_BACKS_MAX: usize = 16;

/// A client that waits for everything that was dirty when it asked.
#[derive(Clone, Debug, Hash)]
pub(super) struct FullWriteBack {
    pub(super) caller: u64,
    lines: u64,
    /// The versions that main memory still lacks, by key.
    missing: BTreeMap<String, Version>,
}

impl Agent {
    /// Writes back all dirty lines for a client.
    pub fn write_back_all(&mut self, turn: &mut AgentTurn<'_>, caller: u64) {
        if self.full_write_backs.len() >= FULL_WRITE_BACKS_MAX {
            let what = format!("{FULL_WRITE_BACKS_MAX} clients wait for all lines of {} already", self.group);
            return turn.out.reply.push((caller, Err(Error::new(ErrorCode::Overloaded, what).retry_after(100))));
        }
        let dirty_version = |state: &State| match state {
            State::Owned(owned) if owned.is_dirty() => Some(owned.value.version),
            State::Leaving(leaving) if leaving.dirty => Some(leaving.value.version),
            _ => None,
        };
        let missing: BTreeMap<String, Version> =
            self.lines.iter().filter_map(|(key, slot)| Some((key.to_string(), dirty_version(&slot.state)?))).collect();
        self.full_write_backs.push(FullWriteBack { caller, lines: missing.len() as u64, missing });
        self.tend_full_write_backs(turn);
    }

    /// Answers the clients whose lines are all through, and has the other lines written back.
    pub(super) fn tend_full_write_backs(&mut self, turn: &mut AgentTurn<'_>) {
        for mut full in std::mem::take(&mut self.full_write_backs) {
            full.missing.retain(|key, version| self.lacks(key, *version));
            for key in full.missing.keys() {
                self.write_back_now(turn, key);
            }
            if full.missing.is_empty() {
                let written = AllWrittenBack { lines: full.lines };
                turn.out.reply.push((full.caller, Ok(Response::WriteBackAll(written))));
            } else {
                self.full_write_backs.push(full);
            }
        }
    }

    /// Whether main memory lacks that version of a line, and this node still has it.
    fn lacks(&self, key: &str, version: Version) -> bool {
        match self.lines.state(key) {
            Some(State::Owned(owned)) => owned.epoch == version.epoch && owned.stored_count < version.count,
            Some(State::Leaving(leaving)) => leaving.epoch == version.epoch && leaving.dirty,
            _ => false,
        }
    }

    /// Writes an owned line back, unless that is in progress. A `Leaving` line needs nothing here: it repeats its
    /// write-back until the home confirms that the ownership is over.
    fn write_back_now(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        let Some(State::Owned(owned)) = self.lines.state(key) else { return };
        if owned.value.value.is_none() {
            // The key is deleted. Main memory keeps no version for a deleted key, so no version can show that it has
            // the deletion. The node gives the line up instead, which hands the deletion over.
            return self.leave(turn, key, None);
        }
        let is_overdue = |sent_us: u64| turn.now_us >= sent_us + self.config.retry_us;
        if owned.write_back_us.is_none_or(is_overdue) {
            self.send_write_back(turn, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::cache::LineState;

    use super::super::testing::{Scene, TAG};
    use super::*;
    use crate::{AgentOut, CacheOperation, Config, Mutation, ToHome, ToNode};

    /// A node that owns a key at epoch 9, and has written it once more, on its own disk only.
    fn dirty() -> Scene {
        let mut scene = Scene::new(Config { dirty_us_max: 3_600_000_000, ..Config::default() });
        let out =
            scene.act(|agent, turn| agent.operation(turn, 1, "k", CacheOperation::Write(Mutation::put("old".into()))));
        let Some(ToHome::BusRdX { write, .. }) = out.to_home.first() else { panic!("{out:?}") };
        let owned =
            ToNode::Owned { write: *write, key: "k".into(), tag: TAG, epoch: 9, owns: true, sum: None, steps: None };
        scene.act(|agent, turn| agent.handle(turn, owned));
        writes(&mut scene, 2);
        scene
    }

    fn writes(scene: &mut Scene, caller: u64) {
        scene.act(|agent, turn| agent.operation(turn, caller, "k", CacheOperation::Write(Mutation::put("new".into()))));
        let out = scene.act(|agent, turn| agent.flushed(turn, agent.ticket()));
        assert!(matches!(&out.reply[..], [(_, Ok(Response::Put(_)))]), "{out:?}");
    }

    fn stored(scene: &mut Scene, count: u64) -> AgentOut {
        let version = Version { epoch: 9, count };
        let (key, state) = ("k".into(), LineState::M);
        let stored = ToNode::WrittenBack { key, epoch: 9, version, ended: false, state, tag: TAG };
        scene.act(|agent, turn| agent.handle(turn, stored));
        scene.act(|agent, turn| agent.tick(turn))
    }

    fn write_backs(out: &AgentOut) -> usize {
        out.to_home.iter().filter(|message| matches!(message, ToHome::WriteBack { end: false, .. })).count()
    }

    #[test]
    fn it_is_answered_when_main_memory_has_what_was_dirty_and_not_before() {
        let mut scene = dirty();
        let out = scene.act(|agent, turn| agent.write_back_all(turn, 7));
        assert!(out.reply.is_empty() && write_backs(&out) == 1, "{out:?}");
        // Later writes are not awaited.
        writes(&mut scene, 3);
        assert!(scene.act(|agent, turn| agent.tick(turn)).reply.is_empty());
        let out = stored(&mut scene, 1);
        assert_eq!(out.reply, [(7, Ok(Response::WriteBackAll(AllWrittenBack { lines: 1 })))]);
        stored(&mut scene, 1);
        scene.act(|agent, _| assert_eq!(agent.stats().counts.write_backs, 1, "said twice, it is counted once"));
    }

    #[test]
    fn what_is_lost_on_the_way_is_sent_again_and_who_has_gone_is_not_answered() {
        let mut scene = dirty();
        scene.act(|agent, turn| agent.write_back_all(turn, 7));
        scene.now_us += Config::default().retry_us;
        assert_eq!(write_backs(&scene.act(|agent, turn| agent.tick(turn))), 1);
        scene.act(|agent, turn| agent.abandon(turn, 7));
        assert!(stored(&mut scene, 1).reply.is_empty());
        let out = scene.act(|agent, turn| agent.write_back_all(turn, 8));
        assert_eq!(out.reply, [(8, Ok(Response::WriteBackAll(AllWrittenBack { lines: 0 })))], "nothing is dirty");
    }

    #[test]
    fn so_many_may_wait_and_no_more() {
        let mut scene = dirty();
        for caller in 0..FULL_WRITE_BACKS_MAX as u64 {
            assert!(scene.act(|agent, turn| agent.write_back_all(turn, 100 + caller)).reply.is_empty());
        }
        let out = scene.act(|agent, turn| agent.write_back_all(turn, 7));
        assert!(matches!(&out.reply[..], [(7, Err(error))] if error.code == ErrorCode::Overloaded), "{out:?}");
    }

    #[test]
    fn a_write_is_not_acknowledged_by_the_flush_of_what_came_before_it() {
        let mut scene = dirty();
        let mut ticket = 0;
        scene.act(|agent, _| ticket = agent.ticket());
        stored(&mut scene, 1);
        scene.act(|agent, turn| agent.operation(turn, 9, "k", CacheOperation::Write(Mutation::put("newer".into()))));
        let early = scene.act(|agent, turn| agent.flushed(turn, ticket));
        assert_eq!(early.reply, [], "its record is not on disk");
        let out = scene.act(|agent, turn| agent.flushed(turn, agent.ticket()));
        assert!(matches!(&out.reply[..], [(9, Ok(Response::Put(_)))]), "{out:?}");
    }
}
