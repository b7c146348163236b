//! Clients that wait until a key differs from what they have seen.
//!
//! The node keeps a line of each watched key. No write is answered while that line is valid, so the bus already tells
//! of every change. When the line changes or goes, the node *polls*: it reads the key once, for all its watchers. The
//! home and the log know nothing of watches.
//!
//! # Invariants
//! - An answer comes from a line that is valid now, or from a poll that began after its watcher came.
//! - A watcher hears "unchanged" only if the key was as seen after the end of its wait.
//!
//! # Caveats
//! - A node without room for the line polls again and again, in the end every [`PAUSE_US_MAX`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use trine_primitives::bugs::{self, Bug};
use trine_protocol::cache::{Got, KeyWatched, Version};
use trine_protocol::{Error, Response};

use super::LineChange;

/// For so long a poll may fail before its watchers hear of it. A failover takes less.
pub const POLL_US_MAX: u64 = 3_000_000;
/// The longest time between two polls that find nothing new.
const PAUSE_US_MAX: u64 = 250_000;

/// The version that a watcher has seen; None if the key did not exist.
type Seen = Option<Version>;
/// Answers by caller.
type Answers = Vec<(u64, Result<Response, Error>)>;

/// The watches of one group on one node. Callers and polls have numbers from one rising sequence.
#[derive(Debug, Default)]
pub struct Watches {
    keys: BTreeMap<Arc<str>, Watched>,
    watchers: BTreeMap<u64, Watcher>,
    /// The end of each wait, and its caller.
    ends: BTreeSet<(u64, u64)>,
    /// When each key needs [`Watches::next`].
    due: BTreeSet<(u64, Arc<str>)>,
}

#[derive(Debug)]
struct Watcher {
    key: Arc<str>,
    seen: Seen,
    end_us: u64,
}

#[derive(Debug, Default)]
struct Watched {
    callers: BTreeSet<(Seen, u64)>,
    /// The callers whose wait is over.
    ended: Vec<u64>,
    /// The node's line, and the instant from which its value may have expired.
    line: Option<(Got, u64)>,
    /// The poll under way, and the callers whose wait was over before it.
    poll: Option<(u64, Vec<u64>)>,
    /// The polls in quick succession that have answered nobody, and the end of the last one.
    fruitless: u32,
    polled_us: u64,
    failing_since_us: Option<u64>,
    due_us: u64,
}

/// What the node has to do for a key.
#[derive(Debug)]
pub enum WatchStep {
    /// Read the key, and tell [`Watches::polled`].
    Poll(Arc<str>),
    /// Answer, and [remove](Watches::remove) these callers.
    Answer(Answers),
}

impl Watched {
    /// The answers that follow from a read. Only callers with a number under `below` hear of a change: a later one came
    /// after the read began, and may have seen a newer value. Those in `ended` hear if the key is unchanged.
    fn answers(&self, got: &Got, below: u64, ended: Vec<u64>) -> Answers {
        let now = got.seen();
        let others = self.callers.range(..(now, 0)).chain(self.callers.range((Excluded((now, u64::MAX)), Unbounded)));
        let changed = others.filter(|(_, caller)| *caller < below).map(|(_, caller)| (*caller, Some(got.clone())));
        let same = ended.into_iter().filter(|caller| self.callers.contains(&(now, *caller))).map(|it| (it, None));
        changed.chain(same).map(|(caller, changed)| (caller, Ok(Response::WatchKey(KeyWatched { changed })))).collect()
    }

    /// The earliest time for the next poll. Lines that evict each other would otherwise keep the bus busy.
    fn next_poll_us(&self) -> u64 {
        let pause_us = self.fruitless.checked_sub(3).map_or(0, |more| (5_000 << more.min(8)).min(PAUSE_US_MAX));
        self.polled_us + pause_us
    }
}

impl Watches {
    pub fn add(&mut self, caller: u64, key: &str, seen: Seen, end_us: u64) {
        let key: Arc<str> = self.keys.get_key_value(key).map_or_else(|| key.into(), |(key, _)| Arc::clone(key));
        self.keys.entry(Arc::clone(&key)).or_default().callers.insert((seen, caller));
        self.ends.insert((end_us, caller));
        self.schedule(&key, 0);
        self.watchers.insert(caller, Watcher { key, seen, end_us });
    }

    /// Forgets a caller that has its answer, or is gone.
    pub fn remove(&mut self, caller: u64) {
        let Some(Watcher { key, seen, end_us }) = self.watchers.remove(&caller) else { return };
        self.ends.remove(&(end_us, caller));
        let watched = self.keys.get_mut(&key).expect("a watcher has its key");
        watched.callers.remove(&(seen, caller));
        if watched.callers.is_empty() {
            self.due.remove(&(watched.due_us, Arc::clone(&key)));
            self.keys.remove(&key);
        }
    }

    pub fn callers(&self) -> Vec<u64> {
        self.watchers.keys().copied().collect()
    }

    /// How many callers watch a key.
    pub fn count(&self, key: &str) -> usize {
        self.keys.get(key).map_or(0, |watched| watched.callers.len())
    }

    /// Whether nothing is due until this instant.
    pub fn rests(&self, until_us: u64) -> bool {
        self.ends.first().is_none_or(|(end_us, _)| *end_us > until_us)
            && self.due.first().is_none_or(|(due_us, _)| *due_us > until_us)
    }

    /// Notes a change of the node's lines.
    pub fn line_changed(&mut self, change: &LineChange) {
        match change {
            LineChange::Put(..) if bugs::has(Bug::WatchMissesLocalWrite) => {}
            LineChange::DropAll if bugs::has(Bug::WatchOutlivesBusLease) => {}
            LineChange::Put(key, _) | LineChange::Drop(key) => self.doubt(key),
            LineChange::DropAll => Vec::from_iter(self.keys.keys().cloned()).iter().for_each(|key| self.doubt(key)),
            LineChange::Lease(..) => {}
        }
    }

    /// Forgets the line of a key that may have changed, and schedules a poll.
    fn doubt(&mut self, key: &Arc<str>) {
        let Some(watched) = self.keys.get_mut(key) else { return };
        watched.line = None;
        let due_us = watched.next_poll_us().min(watched.due_us);
        self.schedule(key, due_us);
    }

    /// The next step that is due. `poll` is the number that a poll would get.
    pub fn next(&mut self, now_us: u64, has_lease: bool, poll: u64) -> Option<WatchStep> {
        while let Some((_, caller)) = self.ends.first().copied().filter(|(end_us, _)| *end_us <= now_us) {
            self.ends.pop_first();
            let key = Arc::clone(&self.watchers[&caller].key);
            self.keys.get_mut(&key).expect("a watcher has its key").ended.push(caller);
            self.schedule(&key, 0);
        }
        let key = self.due.first().filter(|(due_us, _)| *due_us <= now_us).map(|(_, key)| Arc::clone(key))?;
        let watched = self.keys.get_mut(&key).expect("only a watched key is due");
        let (step, due_us) = if watched.poll.is_some() {
            (WatchStep::Answer(Vec::new()), u64::MAX)
        } else {
            let ended = std::mem::take(&mut watched.ended);
            watched.line.take_if(|(_, until_us)| !has_lease || now_us >= *until_us);
            match &watched.line {
                Some((got, until_us)) => (WatchStep::Answer(watched.answers(got, poll, ended)), *until_us),
                None => {
                    watched.poll = Some((poll, ended));
                    (WatchStep::Poll(Arc::clone(&key)), u64::MAX)
                }
            }
        };
        self.schedule(&key, due_us);
        Some(step)
    }

    /// A poll has ended. `until_us` is there if the node now has a line with what the poll has read.
    pub fn polled(
        &mut self,
        now_us: u64,
        (key, poll): (&Arc<str>, u64),
        read: Result<Got, Error>,
        until_us: Option<u64>,
    ) -> Answers {
        let Some(watched) = self.keys.get_mut(key) else { return Vec::new() };
        let Some((_, mut ended)) = watched.poll.take_if(|(number, _)| *number == poll) else { return Vec::new() };
        let answers: Answers = match read {
            Ok(got) => {
                let answers = watched.answers(&got, poll, ended);
                watched.failing_since_us = None;
                watched.line = until_us.filter(|until_us| now_us < *until_us).map(|until_us| (got, until_us));
                answers
            }
            Err(error) => {
                if now_us >= *watched.failing_since_us.get_or_insert(now_us) + POLL_US_MAX {
                    ended = watched.callers.iter().map(|(_, caller)| *caller).collect();
                }
                ended.into_iter().map(|caller| (caller, Err(error.clone()))).collect()
            }
        };
        let is_fruitless = answers.is_empty() && now_us < watched.polled_us + 4 * PAUSE_US_MAX;
        watched.fruitless = if is_fruitless { watched.fruitless.saturating_add(1) } else { 0 };
        watched.polled_us = now_us;
        let due_us = if watched.ended.is_empty() { watched.next_poll_us() } else { 0 };
        self.schedule(key, due_us);
        answers
    }

    fn schedule(&mut self, key: &Arc<str>, due_us: u64) {
        let watched = self.keys.get_mut(key).expect("only a watched key is scheduled");
        self.due.remove(&(std::mem::replace(&mut watched.due_us, due_us), Arc::clone(key)));
        self.due.insert((due_us, Arc::clone(key)));
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::ErrorCode;
    use trine_protocol::cache::{LineState, Source};

    use super::*;

    const HOUR_US: u64 = 3_600_000_000;

    fn got(epoch: u64) -> Got {
        let (version, content_type) = (Version { epoch, count: 0 }, String::new());
        Got { value: Some("v".into()), version, state: LineState::S, source: Source::MainMemory, content_type }
    }

    /// Lets every poll of ten seconds end so. Returns their number, and when the watcher got an answer.
    fn polls(read: &Result<Got, Error>, until_us: Option<u64>) -> (u64, Option<u64>) {
        let (mut watches, mut polls) = (Watches::default(), 0);
        watches.add(1, "k", got(5).seen(), HOUR_US);
        for now_us in (0..10_000_000).step_by(1_000) {
            while let Some(step) = watches.next(now_us, true, polls + 2) {
                let WatchStep::Poll(key) = step else { continue };
                polls += 1;
                if !watches.polled(now_us, (&key, polls + 1), read.clone(), until_us).is_empty() {
                    return (polls, Some(now_us));
                }
            }
        }
        (polls, None)
    }

    #[test]
    fn a_line_saves_all_further_polls_and_without_one_they_slow_down() {
        assert_eq!(polls(&Ok(got(5)), Some(u64::MAX)), (1, None));
        assert!(matches!(polls(&Ok(got(5)), None), (40..50, None)));
    }

    #[test]
    fn a_watcher_hears_only_of_an_error_that_outlasts_a_failover() {
        let (_, answered_us) = polls(&Err(Error::new(ErrorCode::BusLeaseLapsed, "")), None);
        assert!((POLL_US_MAX..=POLL_US_MAX + PAUSE_US_MAX).contains(&answered_us.unwrap()));
    }

    #[test]
    fn an_earlier_poll_does_not_answer_a_later_watcher() {
        let mut watches = Watches::default();
        watches.add(1, "k", got(4).seen(), HOUR_US);
        let Some(WatchStep::Poll(key)) = watches.next(0, true, 2) else { panic!("it polls") };
        watches.add(3, "k", got(6).seen(), HOUR_US);
        assert!(matches!(watches.polled(0, (&key, 2), Ok(got(5)), None)[..], [(1, Ok(_))]));
        watches.remove(1);
        assert!(matches!(watches.next(0, true, 4), Some(WatchStep::Poll(_))));
        watches.remove(3);
        assert!(watches.keys.is_empty() && watches.rests(u64::MAX));
    }
}
