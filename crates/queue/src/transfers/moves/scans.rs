//! Chooses the jobs of a move.
//!
//! A move task scans its queue by id. If it sends dead letters back, they have many destinations. One that refuses a job
//! then gets a scan of its own from that job on, and the main scan passes its jobs. So it delays no other destination,
//! and its own jobs stay in order.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::Index;
use trine_protocol::cause::has_cause;
use trine_protocol::placement::partition;
use trine_protocol::queue::Header;

use crate::request::past;
use crate::request::transfer::{Candidate, MovePage, MoveTerms};
use crate::transfers::link::Contents;

#[derive(Clone, Debug, Default)]
pub(super) struct Scan {
    /// None for the main scan, which serves every destination without a scan of its own.
    pub(super) destination: Option<String>,
    /// It has handled the jobs up to this id.
    pub(super) after: Index,
    /// The ordering keys of the jobs that it has passed because consumers had them.
    held_keys: BTreeSet<String>,
    /// Whether it has passed a ready job with such a key, and so has to come back.
    pub(super) has_postponed: bool,
    /// The first job that it has passed while that was in flight or delayed.
    first_busy: Option<Index>,
    /// Whether it has come back to such a job already.
    is_repeat: bool,
    /// The pages that it has read.
    pub(super) pages: u64,
    /// The rounds in a row that have failed, and the last error.
    pub(super) failures: u32,
    pub(super) error: String,
}

/// The jobs that one round takes.
#[derive(Default)]
pub(super) struct Choice {
    pub(super) by_destination: BTreeMap<String, Vec<Candidate>>,
    /// Where the scan goes on once they have moved; None at its end.
    pub(super) next: Option<Index>,
    /// Whether the page has a job that the move wants and cannot take.
    pub(super) some_stay: bool,
}

fn is_wanted(terms: &MoveTerms, here: &str, headers: &[Header]) -> bool {
    let has_cause =
        |cause: &String| Header::find(headers, Header::DIED_OF).is_some_and(|reason| has_cause(reason, cause));
    let has_source = |source: &String| {
        past::died_in(headers, here)
            .is_some_and(|queue| queue == *source || partition(&queue).is_some_and(|(whole, _)| whole == source))
    };
    terms.task.cause.as_ref().is_none_or(has_cause) && terms.source.as_ref().is_none_or(has_source)
}

impl Scan {
    /// The same scan from the beginning of the queue.
    pub(super) fn restarted(&self) -> Self {
        Self { destination: self.destination.clone(), ..Self::default() }
    }

    /// The scan that follows this one's end, if any. Jobs that were busy get one more chance, and postponed ones as many
    /// as they need.
    pub(super) fn repeated(&self) -> Option<Self> {
        let first_busy = self.first_busy.filter(|_| self.has_postponed || !self.is_repeat)?;
        Some(Self { after: first_busy - 1, is_repeat: true, ..self.restarted() })
    }

    /// Chooses up to `count_max` jobs of a page of the queue `here`, for the destinations that this scan `serves`.
    pub(super) fn choose(
        &mut self,
        here: &str,
        terms: &MoveTerms,
        (page, contents): (MovePage, &Contents),
        count_max: u32,
        serves: impl Fn(&str) -> bool,
    ) -> Choice {
        let mut choice = Choice { next: page.next, ..Choice::default() };
        let mut count = 0;
        self.first_busy = self.first_busy.into_iter().chain(page.first_busy).min();
        self.pages += 1;
        for job in page.candidates {
            if count == count_max {
                choice.next = Some(job.id - 1);
                break;
            }
            let Some(content) = contents.get(&job.id).filter(|it| is_wanted(terms, here, &it.headers)) else {
                continue;
            };
            let named = Some(&terms.task.to).filter(|to| !to.is_empty());
            let destination = named.cloned().or_else(|| past::died_in(&content.headers, here));
            match destination.filter(|_| !job.in_join) {
                None => choice.some_stay |= !job.holds_key,
                Some(destination) if !serves(&destination) => {}
                Some(_) if job.holds_key => {
                    self.held_keys.insert(job.key);
                }
                Some(_) if self.held_keys.contains(&job.key) => self.has_postponed = true,
                Some(destination) => {
                    choice.by_destination.entry(destination).or_default().push(job);
                    count += 1;
                }
            }
        }
        choice
    }
}
