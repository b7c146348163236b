//! The replicated log, as far as the bus depends on it: entries in order, main memory, and the writes that were
//! executed.

use std::collections::BTreeMap;

use trine_primitives::ids::{At, Index, Term};
use trine_protocol::{Error, ErrorCode};

use super::digest;
use crate::{Applied, Batch, BatchDone, Committed, Memory, Proposal, WriteId};

/// An entry that is not applied everywhere yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) term: Term,
    /// The no-op that a term begins with has neither a proposal nor a batch.
    pub(super) proposal: Option<Proposal>,
    pub(super) batch: Option<(WriteId, Batch)>,
}

/// The result of an entry.
pub(super) enum Outcome {
    Command(Committed),
    Batch(Result<BatchDone, Error>),
}

/// The state that a replica has applied.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    pub(super) memory: Memory,
    pub(super) index: Index,
    /// The results of the sessions' writes. They are kept for longer than any path of the model takes.
    done: BTreeMap<WriteId, Applied>,
    acked_below: BTreeMap<u64, u64>,
    pub(super) digest: u64,
}

impl Machine {
    /// Applies an entry. A write is executed once, and never if its number was given up.
    pub(super) fn apply(&mut self, entry: &Entry) -> Outcome {
        self.index += 1;
        self.memory.advance(self.index);
        let at = At { index: self.index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        let outcome = match (&entry.proposal, &entry.batch) {
            (Some(proposal), _) => Outcome::Command(self.execute(at, proposal)),
            (None, Some((_, batch))) => Outcome::Batch(self.memory.write_batch(at, batch, |_| Ok(()))),
            (None, None) => Outcome::Command(Committed::Applied(Applied::Void)),
        };
        // The model has no state store.
        self.memory.take_changes();
        let cells: Vec<_> = self.memory.cells().collect();
        self.digest = digest((self.index, cells, self.memory.members(), &self.done, &self.acked_below));
        outcome
    }

    fn execute(&mut self, at: At, proposal: &Proposal) -> Committed {
        let Some((write, acked_below)) = proposal.write else {
            return Committed::Applied(self.memory.apply(at, &proposal.command));
        };
        let floor = self.acked_below.entry(write.session).or_insert(1);
        if acked_below > *floor {
            *floor = acked_below;
            self.done.retain(|done, _| done.session != write.session || done.sequence >= acked_below);
        }
        if let Some(applied) = self.done.get(&write) {
            return Committed::Repeated(*applied);
        }
        if write.sequence < *floor {
            return Committed::Refused(Error::new(ErrorCode::OutcomeUnknown, "given up"));
        }
        let applied = self.memory.apply(at, &proposal.command);
        if applied != Applied::Void {
            self.done.insert(write, applied);
        }
        Committed::Applied(applied)
    }
}
