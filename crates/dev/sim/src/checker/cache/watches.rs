//! No watch misses a change: "unchanged" is a read that begins at the end of the wait.

use trine_protocol::cache::{KeyWatched, Put, PutEphemeral, Version, WatchKey};
use trine_protocol::{Request, Response};

use super::Key;
use crate::checker::{Check, Operation, Verdict, lasts_us};

impl Key {
    /// `floor` is the newest version that was known when the watch began.
    pub(super) fn watched(&mut self, sent_us: u64, watch: &WatchKey, answer: &KeyWatched, floor: Version) -> Check {
        match &answer.changed {
            Some(got) if got.seen() == watch.seen => Err(format!("{watch:?} was woken without a change")),
            Some(got) => self.read(got, floor),
            None => {
                let end_us = sent_us + lasts_us(watch.wait_ms);
                let floor = self.floor_since.range(..end_us).next_back().map_or(floor, |(_, then)| floor.max(*then));
                let may_be_absent =
                    || self.deletes_possible > 0 || self.versions.range(floor..).any(|it| it.1.is_none());
                match watch.seen {
                    Some(seen) if seen >= floor => Ok(()),
                    None if floor == Version::default() || may_be_absent() => Ok(()),
                    _ => Err(format!("{watch:?} has missed {floor:?}, which was known before the end of its wait")),
                }
            }
        }
    }
}

/// The write of an ephemeral value as the checkers know it: a put that requires its grant, and whose value may vanish.
/// [`Machine::check_invariants`](trine_replica::Machine::check_invariants) checks when it has to.
pub(in crate::checker) fn as_put(operation: &Operation, verdict: &Verdict) -> Option<(Operation, Verdict)> {
    let Request::PutEphemeral(put) = &operation.request else { return None };
    let PutEphemeral { key, value, ends_with, only_if, .. } = put.clone();
    let request = Put { key, value, only_if, if_token: Some(ends_with), ttl_ms: 1, ..Put::default() }.into();
    let verdict = match verdict.clone() {
        Verdict::Answered(Response::PutEphemeral(written)) => Verdict::Answered(Response::Put(written)),
        other => other,
    };
    Some((Operation { request, ..operation.clone() }, verdict))
}
