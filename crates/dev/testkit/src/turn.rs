//! Bounds how many tests with real nodes run at the same time.
//!
//! Most tests wait, so `.cargo/config.toml` starts more of them than a small machine has cores. Nodes that get no
//! CPU lose their leases and elections, so a test takes a turn before it starts any. Turns are given in the order
//! of the requests. A test holds one turn at a time: two tests that each wait for a second one could wait for ever.

use std::sync::{Condvar, Mutex, PoisonError};

/// Shares for each core. A quiet cluster takes one.
const SHARES_PER_CORE: usize = 2;
/// Each cluster needs a port offset, and a process has nine.
const SHARES_MAX: usize = 6;

static TICKETS: Mutex<Tickets> = Mutex::new(Tickets { next_ticket: 0, first_ticket: 0, in_use: 0 });
static CHANGED: Condvar = Condvar::new();

struct Tickets {
    next_ticket: u64,
    first_ticket: u64,
    /// Shares of the tests that run.
    in_use: usize,
}

/// The permission to run, until it is dropped.
#[derive(Debug)]
pub struct Turn {
    shares: usize,
}

impl Turn {
    /// For a test that mostly waits.
    pub fn quiet() -> Self {
        Self::take(1)
    }

    /// For a test that keeps a core busy, or that has to act within a short lease.
    pub fn busy() -> Self {
        Self::take(SHARES_PER_CORE)
    }

    /// For a test that measures speed: no other test has a turn meanwhile.
    pub fn alone() -> Self {
        Self::take(all_shares())
    }

    fn take(shares: usize) -> Self {
        let all = all_shares();
        let mut line = TICKETS.lock().unwrap_or_else(PoisonError::into_inner);
        let ticket = line.next_ticket;
        line.next_ticket += 1;
        let waits = |line: &mut Tickets| line.first_ticket != ticket || line.in_use + shares > all;
        let mut line = CHANGED.wait_while(line, waits).unwrap_or_else(PoisonError::into_inner);
        line.first_ticket += 1;
        line.in_use += shares;
        CHANGED.notify_all();
        Self { shares }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        TICKETS.lock().unwrap_or_else(PoisonError::into_inner).in_use -= self.shares;
        CHANGED.notify_all();
    }
}

fn all_shares() -> usize {
    (SHARES_PER_CORE * std::thread::available_parallelism().map_or(1, usize::from)).min(SHARES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait;

    #[test]
    fn a_small_request_does_not_overtake_a_large_one() {
        let has_asked = |count| {
            let asked = || (TICKETS.lock().unwrap().next_ticket == count).then_some(());
            wait::until_blocking("a request for a turn", wait::PATIENCE, asked);
        };
        let order = Mutex::new(Vec::new());
        let run = |name, _turn: Turn| order.lock().unwrap().push(name);
        let first = Turn::quiet();
        std::thread::scope(|scope| {
            scope.spawn(|| run("alone", Turn::alone()));
            has_asked(2);
            scope.spawn(|| run("quiet", Turn::quiet()));
            has_asked(3);
            run("first", first);
        });
        assert_eq!(order.into_inner().unwrap(), ["first", "alone", "quiet"]);
    }
}
