//! Reads committed entries and applies them to the machine, which every replica does alike.

use trine_primitives::marks::{Rare, mark};
use trine_raft::Entry;

use crate::Machine;
use crate::group::Group;
use crate::group::message_ids::MessageIds;
use crate::machine::command::{Command, Outcome};

impl Group {
    /// The command in an entry, or `Some(None)` if it has none. If a newer version wrote the entry, this returns None
    /// and stops the replica, because a replica that skips an entry diverges.
    ///
    /// `proposed` is the command as this node has proposed it, which saves decoding the entry.
    pub(crate) fn read_command(&mut self, entry: &Entry, proposed: Option<Command>) -> Option<Option<Command>> {
        if let Some(command) = proposed
            && command.level() <= self.setup.build.level_max
        {
            if trine_primitives::bugs::EXTRA_CHECKS {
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

    /// Applies an entry with this command.
    pub(crate) fn apply(&mut self, entry: &Entry, command: Option<&Command>) -> Outcome {
        if self.records_history {
            self.keep_recording();
        }
        let outcome = self.machine.apply(entry, command);
        if let Some(Command::Date(ahead_ms)) = command {
            self.raft.set_wall_offset(*ahead_ms);
        }
        if let Some(Command::Once(once) | Command::OnceBeforeGap(once, _)) = command {
            if let Some(batch) = once.operation.batch() {
                self.message_ids.push(entry.index, batch.messages.len());
            }
            if self.machine.queue.take_has_transferred() || once.operation.ends_move() {
                self.last_move = entry.index;
            }
        }
        outcome
    }

    /// Lets the current machine record the history of jobs, and returns its last entry.
    pub(crate) fn keep_recording(&mut self) -> trine_queue::history::Point {
        let applied = self.machine.applied();
        let applied = trine_queue::history::Point { index: applied.index, at_ms: applied.elapsed_ms };
        self.machine.queue.keep_recording(applied, self.roster.began_with_history());
        applied
    }

    /// Continues with the machine that was restored from a snapshot.
    pub(crate) fn replace_machine(&mut self, machine: Machine) {
        self.raft.set_wall_offset(machine.wall_offset_ms().unwrap_or(0));
        self.message_ids = MessageIds::new(&machine, [].iter());
        self.last_move = machine.applied().index;
        self.machine = machine;
    }
}
