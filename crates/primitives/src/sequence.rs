//! Numbers a node's own commands in its session, so that the log can tell a repeated command from a new one.

use std::collections::BTreeSet;

/// A session from its owner's side.
#[derive(Clone, Debug, Default, Hash)]
pub struct Sequences {
    session: Option<u64>,
    next: u64,
    unanswered: BTreeSet<u64>,
}

impl Sequences {
    /// Starts a new session. The numbers start again at 1.
    pub fn opened(&mut self, session: u64) {
        *self = Self { session: Some(session), next: 1, unanswered: BTreeSet::new() };
    }

    /// Notes that the session has ended.
    pub fn closed(&mut self) {
        *self = Self::default();
    }

    /// The id of the open session.
    pub fn session(&self) -> Option<u64> {
        self.session
    }

    /// The next number, as (session, sequence). It is unanswered until [`Sequences::done`]. None without a session.
    pub fn take(&mut self) -> Option<(u64, u64)> {
        let session = self.session?;
        let sequence = self.next;
        self.next += 1;
        self.unanswered.insert(sequence);
        Some((session, sequence))
    }

    /// Notes that a number was answered, or that nobody waits for its answer any more.
    pub fn done(&mut self, session: u64, sequence: u64) {
        if self.session == Some(session) {
            self.unanswered.remove(&sequence);
        }
    }

    /// All numbers below this one are done.
    pub fn acked_below(&self) -> u64 {
        self.unanswered.first().copied().unwrap_or(self.next)
    }

    /// How many numbers there are from the lowest that is not done. The cluster may have to keep a result for each.
    pub fn span(&self) -> u64 {
        self.next - self.acked_below()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_open_number_holds_the_window_back() {
        let mut sequences = Sequences::default();
        assert_eq!(sequences.take(), None);
        sequences.opened(7);
        assert_eq!([sequences.take(), sequences.take()], [Some((7, 1)), Some((7, 2))]);
        sequences.done(7, 2);
        assert_eq!(sequences.acked_below(), 1);
        sequences.done(6, 1);
        assert_eq!(sequences.acked_below(), 1, "another session's number");
        sequences.done(7, 1);
        assert_eq!(sequences.acked_below(), 3);
    }
}
