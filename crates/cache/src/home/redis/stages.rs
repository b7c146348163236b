//! Takes the group from one [`RedisStage`] to the next: by itself on the way to Redis, and at an operator's request on
//! the way back. The log has the stage, so a new home continues where the last one stopped.

use trine_protocol::cache::{LeaveProgress, LeaveStep};
use trine_protocol::{Error, ErrorCode};

use super::super::{Home, HomeTurn};
use super::scan::{Purpose, Scan};
use super::{RedisStatus, away};
use crate::memory::{Command, RedisStage};

/// Redis must be away for this long before it is given up, so that a reconnect or a failover loses nothing.
const GIVE_UP_AFTER_US: u64 = 10_000_000;

/// The home's work towards the next stage.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::home) struct StageWork {
    /// The cluster comes from a backup.
    is_restored: bool,
    /// When Redis was last seen to answer.
    reached_us: u64,
    /// A change of the stage is on its way into the log.
    is_changing: bool,
    pub(super) scan: Option<Scan>,
    /// Why the last scan for an operator has failed, until a request has fetched that.
    pub(super) failure: Option<Error>,
    /// The keys and bytes of the copy that ended the use of Redis.
    copied: (u64, u64),
}

impl Home {
    /// Says whether the cluster comes from a backup.
    pub fn describe_cluster(&mut self, is_restored: bool) {
        self.stage.is_restored = is_restored;
    }

    /// Works towards the next stage, and stores what Redis lacks.
    pub(in crate::home) fn tend_redis(&mut self, turn: &mut HomeTurn<'_>) {
        if !turn.leader.may_act() || !turn.leader.settled || self.stage.is_changing {
            return;
        }
        if turn.leader.redis == RedisStatus::Ready {
            self.stage.reached_us = turn.now_us();
        }
        let unreached = if self.stage.is_restored { RedisStage::Restored } else { RedisStage::Unreached };
        match (turn.memory.redis_stage(), turn.leader.redis) {
            (RedisStage::Unused, RedisStatus::None) => return,
            (RedisStage::Unused, _) => self.change_stage(turn, unreached),
            (RedisStage::Unreached | RedisStage::Restored, RedisStatus::None) => {
                self.change_stage(turn, RedisStage::Unused)
            }
            (RedisStage::Unreached | RedisStage::Restored, RedisStatus::Ready) => {
                self.change_stage(turn, RedisStage::Importing)
            }
            (RedisStage::AllKeys, _) => self.change_stage(turn, RedisStage::Importing),
            (RedisStage::Importing, _) => self.scan_for(turn, Purpose::ImportCoordination),
            (RedisStage::Leaving, _) if self.stage.failure.is_some() => self.change_stage(turn, RedisStage::InUse),
            (RedisStage::Leaving, _) => self.scan_for(turn, Purpose::ImportAll),
            _ => self.continue_scan(turn),
        }
        self.store_unflushed(turn);
    }

    fn scan_for(&mut self, turn: &mut HomeTurn<'_>, purpose: Purpose) {
        self.stage.scan.get_or_insert_with(|| Scan::new(purpose));
        self.continue_scan(turn);
    }

    /// A scan has seen every key.
    pub(super) fn scan_ended(&mut self, turn: &mut HomeTurn<'_>, purpose: Purpose) {
        match purpose {
            Purpose::ImportCoordination => self.change_stage(turn, RedisStage::InUse),
            Purpose::ImportAll => {
                self.stage.copied = self.scanned_so_far();
                self.change_stage(turn, RedisStage::Left);
            }
            // The operator's next request takes the result.
            Purpose::Measure => {}
        }
    }

    fn change_stage(&mut self, turn: &mut HomeTurn<'_>, to: RedisStage) {
        if std::mem::replace(&mut self.stage.is_changing, true) {
            return;
        }
        let from = turn.memory.redis_stage();
        turn.propose_standalone(Command::ChangeRedisStage { from, to });
    }

    /// A change of the stage was applied or rejected. Another store may decide a key now, so all copies are checked.
    pub(in crate::home) fn stage_change_ended(&mut self, turn: &mut HomeTurn<'_>, to: RedisStage) {
        self.stage.is_changing = false;
        if turn.memory.redis_stage() != to {
            return;
        }
        self.stage.scan = None;
        let keys: Vec<String> = self.directory.keys().map(str::to_owned).collect();
        for key in keys {
            self.restart_fetch(turn, &key);
            self.queue_refresh(&key);
            self.advance(turn, &key);
        }
        self.tend_redis(turn);
    }

    /// Begins or continues a step of the way back from Redis.
    ///
    /// # Errors
    /// Those of [`LeaveRedis`](trine_protocol::cache::LeaveRedis).
    pub fn leave_redis(&mut self, turn: &mut HomeTurn<'_>, step: LeaveStep) -> Result<LeaveProgress, Error> {
        let progress = |done, (keys, bytes)| Ok(LeaveProgress::new(done, keys, bytes));
        if !self.is_serving(turn) {
            return Err(Error::new(ErrorCode::NotReady, "the group's cache has a new home").retry_after(100));
        }
        let stage = turn.memory.redis_stage();
        let is_reachable = turn.leader.redis == RedisStatus::Ready;
        let away_us = turn.now_us().saturating_sub(self.stage.reached_us.max(self.elected_us));
        if stage == RedisStage::InUse
            && step != LeaveStep::GiveUp
            && let Some(failure) = self.stage.failure.take()
        {
            return Err(failure);
        }
        match (stage, step) {
            (RedisStage::Left, LeaveStep::Copy) => return progress(true, std::mem::take(&mut self.stage.copied)),
            (RedisStage::Unused | RedisStage::Left, _) => return progress(true, (0, 0)),
            (_, LeaveStep::GiveUp) if is_reachable => return progress(true, (0, 0)),
            (_, LeaveStep::GiveUp) if away_us < GIVE_UP_AFTER_US => {}
            (_, LeaveStep::GiveUp) => self.change_stage(turn, RedisStage::Left),
            _ if !is_reachable => return Err(away(format!("{} cannot reach Redis", self.node))),
            (RedisStage::Importing, _) if self.import_lacks_room(turn.memory) => {
                let what = "the results of jobs in Redis need over half of the free main memory: raise --cache-mb";
                return Err(Error::new(ErrorCode::TooLarge, what));
            }
            (RedisStage::Leaving, LeaveStep::Measure) => return progress(true, (0, 0)),
            (RedisStage::Leaving, _) => return progress(false, self.scanned_so_far()),
            (RedisStage::InUse, LeaveStep::Measure) => {
                self.scan_for(turn, Purpose::Measure);
                let (keys, bytes) = self.scanned_so_far();
                let is_done = self.stage.scan.take_if(|scan| scan.has_ended()).is_some();
                if is_done {
                    self.check_fit(turn.memory, bytes)?;
                }
                return progress(is_done, (keys, bytes));
            }
            (RedisStage::InUse, _) => self.change_stage(turn, RedisStage::Leaving),
            // The group gets to `InUse` by itself.
            _ => {}
        }
        progress(false, (0, 0))
    }
}
