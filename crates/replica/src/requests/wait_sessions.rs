//! This node's sessions for acquires that wait, on behalf of clients without a session.
//!
//! An acquire uses its sequence until the lock is granted, and the cluster keeps the results of all later sequences in
//! the session. So acquires that may wait do not share this node's session for its other commands, which would be full
//! after [`WINDOW_MAX`](crate::WINDOW_MAX) of them.
//!
//! ```text
//!   commands   1 2 3 4 5 6 ...            all below 6 are acknowledged
//!   waits      1* 2 3* 4 ... 16384        full behind 1: its acquires wait on
//!   waits      1 2*                       a new session for the next acquires
//! ```
//!
//! # Invariants
//! - Another session is opened if the last one has no room, so an acquire never waits for another one's sequence.
//! - A session is kept while one of its sequences is in use. The resends of its acquires serve as keepalives.

use trine_primitives::sequence::Sequences;

use crate::requests::own_sessions::SessionSlot;

/// A session accepts no more acquires once its next sequence is this far ahead of the lowest one in use. The cluster
/// keeps more results than that, so there is always room for the cancellation of each.
const SPAN_MAX: u64 = 16_384;

#[derive(Debug, Default)]
pub(super) struct WaitSessions {
    /// The last session takes new acquires.
    open: Vec<WaitSession>,
    /// The request that opens another session, while it is in flight.
    pub(super) opening: Option<u64>,
    /// An acquire has found no room.
    wanted: bool,
}

#[derive(Debug)]
struct WaitSession {
    numbers: Sequences,
    used_us: u64,
}

impl WaitSessions {
    /// The next slot for an acquire. None if a session has to be opened for it.
    pub(super) fn take(&mut self, now_us: u64) -> Option<SessionSlot> {
        match self.open.last_mut() {
            Some(last) if last.numbers.span() < SPAN_MAX => last.take(now_us),
            _ => {
                self.wanted = true;
                None
            }
        }
    }

    /// The next slot in this session, for a command that cancels another one. None if the session is not one of these.
    pub(super) fn take_in(&mut self, session: u64, now_us: u64) -> Option<SessionSlot> {
        let open = self.open.iter_mut().find(|open| open.numbers.session() == Some(session))?;
        open.take(now_us)
    }

    /// Notes that a command was answered or abandoned.
    pub(super) fn done(&mut self, slot: SessionSlot) {
        for open in &mut self.open {
            open.numbers.done(slot.session, slot.sequence);
        }
    }

    /// The sequence below which all commands of this session are done. None if the session is not one of these.
    pub(super) fn acked_below(&self, session: u64) -> Option<u64> {
        let open = self.open.iter().find(|open| open.numbers.session() == Some(session))?;
        Some(open.numbers.acked_below())
    }

    /// Whether a session has to be opened now.
    pub(super) fn wants_another(&self) -> bool {
        self.wanted && self.opening.is_none()
    }

    /// Notes that another session is open.
    pub(super) fn opened(&mut self, session: u64, now_us: u64) {
        self.wanted = false;
        let mut numbers = Sequences::default();
        numbers.opened(session);
        self.open.push(WaitSession { numbers, used_us: now_us });
    }

    /// Notes that a session has expired.
    pub(super) fn ended(&mut self, session: u64) {
        self.open.retain(|open| open.numbers.session() != Some(session));
    }

    /// Forgets the sessions that have been idle for this long. They expire in the cluster later.
    pub(super) fn forget_unused(&mut self, now_us: u64, after_us: u64) {
        self.open.retain(|open| open.numbers.span() > 0 || now_us < open.used_us + after_us);
    }
}

impl WaitSession {
    fn take(&mut self, now_us: u64) -> Option<SessionSlot> {
        self.used_us = now_us;
        let (session, sequence) = self.numbers.take()?;
        Some(SessionSlot { session, sequence, acked_below: 0, opens: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acquire_that_waits_for_long_leaves_the_others_another_session() {
        let mut sessions = WaitSessions::default();
        assert!(sessions.take(0).is_none() && sessions.wants_another());
        sessions.opened(7, 0);
        let long = sessions.take(0).expect("an open session");
        while let Some(slot) = sessions.take(1) {
            assert_eq!(slot.session, 7);
            sessions.done(slot);
        }
        assert!(sessions.wants_another());
        sessions.opened(8, 2);
        assert_eq!(sessions.take(2).map(|slot| slot.session), Some(8));
        let cancel = sessions.take_in(7, 3).expect("a full session has room for a cancellation");
        assert_eq!((cancel.sequence, sessions.acked_below(7)), (SPAN_MAX + 1, Some(long.sequence)));
        sessions.forget_unused(u64::MAX, 10);
        assert_eq!(sessions.open.len(), 2, "both have a number in use");
        sessions.done(long);
        sessions.done(cancel);
        sessions.forget_unused(12, 10);
        assert_eq!(sessions.open.len(), 2, "it was used just now");
        sessions.forget_unused(13, 10);
        assert_eq!((sessions.acked_below(7), sessions.acked_below(8)), (None, Some(1)));
    }
}
