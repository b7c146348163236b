//! Holds back the moves between queues while a backup copies their groups.
//!
//! A backup copies one group after the other. A message that moves from a later group to an earlier one meanwhile would
//! be in neither copy, and one that moves the other way would be in both. So a backup holds all moves until it ends.
//! Topics go on: those in the groups that it has yet to copy only keep their messages for longer.
//!
//! A hold is only in memory, and a node may miss it. That costs time and no message: each copy names its group's last
//! move, and the backup begins again if one has slipped through.
//!
//! A *round* is one step of a move or of a topic's subscription, in which the leader passes some messages to their
//! target.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::sync::{RwLock, RwLockReadGuard};
use trine_protocol::cluster::HoldMoves;
use trine_protocol::limits::MOVES_HOLD_MS;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;

/// Backups whose holds a node keeps. One more gets no hold.
const HOLDS_MAX: usize = 64;
/// Longest wait for the rounds under way. The node that passes a hold on waits for a second.
const ROUNDS_WAIT_MAX: Duration = Duration::from_millis(700);
/// Time between two polls of a round that waits.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct Hold {
    /// The first group that the backup has yet to copy.
    first_group: u32,
    until_us: u64,
}

/// The holds on one node.
#[derive(Debug)]
pub(crate) struct MoveHolds {
    /// By the id of their backup.
    holds: Mutex<BTreeMap<u64, Hold>>,
    /// For each group, a lock that its rounds share while they run.
    rounds: Vec<RwLock<()>>,
}

impl MoveHolds {
    pub(crate) fn new(groups: usize) -> Self {
        Self { holds: Mutex::default(), rounds: (0..groups).map(|_| RwLock::new(())).collect() }
    }

    /// The holds that have not expired.
    fn current(&self) -> MutexGuard<'_, BTreeMap<u64, Hold>> {
        let mut holds = self.holds.lock();
        let now_us = clock::mono_us();
        holds.retain(|_, hold| hold.until_us > now_us);
        holds
    }

    /// Replaces the hold of a backup, and waits until the rounds under way have ended.
    pub(crate) async fn hold(&self, &HoldMoves { backup, first_group }: &HoldMoves) {
        let is_over = first_group as usize >= self.rounds.len();
        {
            let mut holds = self.current();
            holds.remove(&backup);
            if is_over {
                return;
            }
            if holds.len() < HOLDS_MAX {
                holds.insert(backup, Hold { first_group, until_us: clock::mono_us() + MOVES_HOLD_MS * 1_000 });
            }
        }
        let ended = async {
            for rounds in &self.rounds {
                // The write lock comes only when all running rounds have dropped their read locks.
                drop(rounds.write().await);
            }
        };
        // The backup notices a round that ends later.
        drop(tokio::time::timeout(ROUNDS_WAIT_MAX, ended).await);
    }

    /// Whether a backup has yet to copy a group.
    pub(crate) fn awaits_backup(&self, group: u32) -> bool {
        self.current().values().any(|hold| hold.first_group <= group)
    }

    /// Begins a round of a topic's subscription, which keeps the guard until it ends.
    pub(crate) async fn begin_copy(&self, group: u32) -> RwLockReadGuard<'_, ()> {
        self.rounds[group as usize].read().await
    }

    /// Begins a round of a move, once no backup runs. The round keeps the guard until it ends.
    pub(crate) async fn begin_move(&self, group: u32) -> RwLockReadGuard<'_, ()> {
        loop {
            // Lock first, and check second. Otherwise the round could find no hold, then a backup could add its hold
            // and find no round to wait for, and then the round would run during the backup.
            let round = self.rounds[group as usize].read().await;
            if self.current().is_empty() {
                return round;
            }
            drop(round);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_group_waits_until_every_backup_has_released_it_or_expired() {
        let holds = MoveHolds::new(3);
        let running = || Vec::from_iter((0..3).filter(|group| !holds.awaits_backup(*group)));
        holds.hold(&HoldMoves { backup: 7, first_group: 1 }).await;
        holds.hold(&HoldMoves { backup: 8, first_group: 2 }).await;
        assert_eq!(running(), [0]);
        holds.hold(&HoldMoves { backup: 7, first_group: u32::MAX }).await;
        assert_eq!(running(), [0, 1]);
        assert!(holds.begin_move(0).now_or_never().is_none(), "a job would be in the copies of both groups");
        holds.current().values_mut().for_each(|hold| hold.until_us -= MOVES_HOLD_MS * 1_000);
        assert_eq!(running(), [0, 1, 2]);
        assert!(holds.begin_move(0).now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_hold_waits_for_the_round_under_way() {
        let holds = MoveHolds::new(2);
        let round = holds.begin_move(0).await;
        let mut holding = std::pin::pin!(holds.hold(&HoldMoves { backup: 7, first_group: 1 }));
        assert!((&mut holding).now_or_never().is_none());
        drop(round);
        assert!(holding.now_or_never().is_some());
    }
}
