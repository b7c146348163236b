//! The effects of locks on the rest of the state: the stored answers of sessions, and the cache's ephemeral values.

use std::collections::BTreeSet;

use trine_lock as lock;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_protocol::{Error, ErrorCode};

use crate::machine::Machine;
use crate::machine::command::{Answer, Operation, Stored};

impl Machine {
    /// Executes a lock's command. A cancel refers to another command of its session, which may already have been
    /// executed, or may still arrive.
    pub(super) fn execute_lock(
        &mut self,
        at: At,
        by: lock::Caller,
        command: &lock::Command,
    ) -> Result<lock::Answer, Error> {
        let answer = self.lock.apply(at, by, command)?;
        let (lock::Command::Cancel(cancel), lock::Answer::Cancelled(cancelled)) = (command, &answer) else {
            return Ok(answer);
        };
        if cancelled.was_waiting {
            return Ok(answer);
        }
        let earlier = self.sessions.result(by.session, cancel.sequence).cloned();
        let mut cancelled = cancelled.clone();
        match earlier {
            Some(Ok(Answer::Lock(lock::Answer::Granted(granted)))) if cancel.give_back => {
                match granted.depth {
                    0 | 1 => self.lock.release_unwanted(at, cancel, granted.token),
                    // The client had entered a grant that it held already. That grant stays, one level less deep.
                    _ => self.lock.undo_reentry(cancel, granted.token),
                }
            }
            Some(Ok(Answer::Lock(lock::Answer::Granted(granted)))) => cancelled.token = granted.token,
            Some(_) => {}
            None => {
                let what = format!("the wait for lock '{}' was cancelled before it came", cancel.lock);
                let error = Error::new(ErrorCode::WaitCancelled, what);
                self.sessions.preset_result(by.session, cancel.sequence, Err(error));
            }
        }
        Ok(lock::Answer::Cancelled(cancelled))
    }

    /// The result of a waiting acquire that is sent again, which may end its wait.
    pub(super) fn repeat_wait(&mut self, at: At, by: lock::Caller, operation: &Operation) -> Stored {
        let waiting = Ok(Answer::Lock(lock::Answer::Waiting));
        let Operation::Lock(lock::Command::AcquireInLine(repeated)) = operation else { return waiting };
        self.lock.repeat_in_line(at, by, repeated);
        self.follow_locks();
        self.sessions.result(by.session, by.sequence).cloned().unwrap_or(waiting)
    }

    /// Replaces the stored answer `Waiting` of each wait that has ended, and removes the ephemeral values of each grant
    /// that has ended.
    pub(super) fn follow_locks(&mut self) {
        for (lock, token) in self.lock.take_ended_tokens() {
            self.memory.grant_ended(&lock, token);
        }
        for lock::EndedWait { session, sequence, result } in self.lock.take_ended_waits() {
            let result = result.map(Answer::Lock);
            if !bugs::has(Bug::GrantNotKept) {
                self.sessions.replace_result(session, sequence, result.clone());
            }
            self.finished_waits.push((session, sequence, result));
        }
    }

    /// The waits that ended since the last call, as (session, sequence, result). Call this after every entry.
    pub fn take_finished_waits(&mut self) -> Vec<(u64, u64, Stored)> {
        std::mem::take(&mut self.finished_waits)
    }

    /// Checks the invariants of the locks, and that sessions and locks agree on who waits. For tests and the simulator.
    ///
    /// # Panics
    /// If one does not hold: that is a bug of this module or of one below.
    pub fn check_invariants(&self) {
        self.lock.check_invariants();
        assert_eq!(self.memory.ended_grants, self.ended_grants(), "the grants whose values have to go");
        let waiting: Vec<(u64, u64)> = self.sessions.waiting().collect();
        assert_eq!(waiting.len(), self.lock.waiting_commands(), "{waiting:?} wait by the table of sessions");
        for (session, sequence) in waiting {
            assert!(
                self.lock.is_waiting(session, sequence),
                "command {sequence} of session {session} waits for nothing"
            );
        }
    }

    /// The grants that have ended and still have values, computed from scratch.
    pub(super) fn ended_grants(&self) -> BTreeSet<u64> {
        self.memory.ended_among(self.lock.grants().map(|(lock, grant)| (lock, grant.token)))
    }
}
