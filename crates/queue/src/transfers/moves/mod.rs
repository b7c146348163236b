//! Runs one move: the dead letters of a queue, a move task, or the messages that go on to their partitions.
//!
//! A round reads a page of candidates, and sends them in batches, by destination. `scans` keeps the place in the queue,
//! so that jobs with a blocked destination hold up no others. `batches` takes one batch through the protocol.
//!
//! A runner keeps nothing that it cannot read again. It first ends the batches that a former leader has left, and it
//! starts over whenever the move's version shows that somebody else has changed the move.

mod batches;
mod scans;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use scans::Scan;
use trine_primitives::ids::Index;

use trine_protocol::error::Outcome;
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::needs::{Action, Need};
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, ErrorCode};

use super::Next;
use super::link::{Contents, Link, error_text, is_worth_recording};
use super::targets::Route;
use crate::request::transfer::{
    Batch, BatchId, Candidate, Move, MoveKind, MovePage, MoveTerms, Query, Step, Target, Verdict,
};

/// The error of a move that has had to leave jobs behind.
const SOME_STAY: &str = "some jobs stay: they belong to joins, were given up by their callers, are too large for the target, \
    or their unique keys are held or may have newer edits there; for those that come from no queue with this dead_to, name a target";

/// The rate of a task that names none. Its jobs have failed before, so they should not all come back at once.
const PER_SECOND_DEFAULT: u32 = 500;
const ROUNDS_PER_SECOND: u32 = 10;
/// The pause while the next jobs wait for a consumer that holds their key.
const POLL_MS: u64 = 250;

/// Why the jobs for one destination have not all moved.
enum Stop {
    /// The rest can follow at once.
    Unfinished,
    /// They wait for their target.
    Blocked(Error),
    /// A task leaves them where they are, and fails with this text.
    Refused(String),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Blocked(error)
    }
}

#[derive(Debug)]
pub(super) struct MoveRunner {
    of: Move,
    /// See `Streams::version`.
    version: u64,
    /// The first one has the turn. It goes to the back when it has to wait.
    scans: VecDeque<Scan>,
    /// The scans that have had to wait since the last pause.
    waited: usize,
    /// The messages that a round reads.
    page_size: u32,
    /// The jobs that this round has moved.
    moved: u64,
    /// The error that the queue shows; None until it was read.
    recorded: Option<String>,
    /// Why the task fails at its end; empty if it does not.
    failure: String,
    /// The jobs of a task that their targets have rejected. A page may be read again, and they must not be sent again.
    rejected: BTreeSet<Index>,
    /// Whether it has sent a batch. The first one is sent even to a full target, which may be full of copies of these
    /// very jobs that a round of feature level 4 has stored. The target recognises them as duplicates only for a
    /// time.
    has_sent: bool,
    /// See [`MovePage::needs_standings`].
    needs_standings: bool,
}

impl MoveRunner {
    pub(super) fn new(of: Move) -> Self {
        let scans = VecDeque::from([Scan::default()]);
        Self {
            of,
            version: 0,
            scans,
            waited: 0,
            page_size: BATCH_MAX,
            moved: 0,
            recorded: None,
            failure: String::new(),
            rejected: BTreeSet::new(),
            has_sent: false,
            needs_standings: false,
        }
    }

    fn is_task(&self) -> bool {
        matches!(self.of.kind, MoveKind::Task(_))
    }

    pub(super) async fn round(&mut self, link: &Link<'_>) -> Result<Next, Error> {
        let Some(scan) = self.scans.front() else { return self.end(link).await };
        let count_max = if scan.failures > 1 && self.of.kind != MoveKind::ToPartitions { 1 } else { self.page_size };
        let query = Query::Move { of: self.of.clone(), after: scan.after, count_max };
        let (mut page, contents): (MovePage, _) = link.read_with_contents(query).await?;
        if page.version != self.version {
            *self = Self { version: page.version, recorded: self.recorded.take(), ..Self::new(self.of.clone()) };
            return Ok(Next::Pause(0));
        }
        self.needs_standings = page.needs_standings;
        let terms = page.terms.take();
        page.candidates.retain(|job| !self.rejected.contains(&job.id));
        // A former leader, or a round of feature level 4, may have recorded an error after this runner's first round.
        let shown = terms.as_ref().map(|terms| &terms.task.trouble);
        if self.recorded.is_none() || shown.is_some_and(|error| !error.is_empty()) {
            self.recorded = shown.cloned();
        }

        let next = if let Some((id, batch)) = page.batches.iter().find(|(_, batch)| self.serves()(&batch.destination)) {
            self.resume_batch(link, *id, batch, terms.as_ref()).await
        } else if let Some(terms) = terms {
            self.move_page(link, &terms, page, contents).await
        } else {
            self.scans.pop_front();
            Next::Pause(0)
        };
        self.record_error(link).await?;
        Ok(next)
    }

    /// Tells which destinations belong to the scan that has the turn.
    fn serves(&self) -> impl Fn(&str) -> bool + use<> {
        let own = self.scans[0].destination.clone();
        let of_others: BTreeSet<_> =
            self.scans.iter().filter(|_| own.is_none()).filter_map(|scan| scan.destination.clone()).collect_by_insert();
        move |destination| own.as_ref().map_or_else(|| !of_others.contains(destination), |own| own == destination)
    }

    async fn end(&mut self, link: &Link<'_>) -> Result<Next, Error> {
        self.record_error(link).await?;
        if self.is_task() {
            link.tell(Step::EndTask { of: self.of.clone(), version: self.version, error: self.failure.clone() })
                .await?;
        }
        // Work may have come since the last page. So the runner starts over, and ends with a round that finds none.
        let page: MovePage =
            link.read(Query::Move { of: self.of.clone(), after: Index::MAX - 1, count_max: 1 }).await?;
        *self = Self::new(self.of.clone());
        let has_jobs = page.terms.is_some() && (self.of.kind != MoveKind::DeadLetters || !page.candidates.is_empty());
        Ok(if has_jobs || !page.batches.is_empty() { Next::Pause(0) } else { Next::Done })
    }

    /// Ends a batch whose round has failed, or that a former leader has left.
    async fn resume_batch(&mut self, link: &Link<'_>, id: BatchId, batch: &Batch, terms: Option<&MoveTerms>) -> Next {
        match self.send_batch(link, id, &batch.to, None, false).await {
            // Some of its jobs may have gone back behind the scan.
            Ok(_) => self.scans[0] = self.scans[0].restarted(),
            Err(error) => {
                if self.block(terms, &batch.destination, 0, &error) {
                    return self.yield_turn();
                }
            }
        }
        Next::Pause(0)
    }

    async fn send_batch(
        &mut self,
        link: &Link<'_>,
        id: BatchId,
        to: &str,
        known: Option<&mut Contents>,
        is_admitted: bool,
    ) -> Result<Verdict, Error> {
        let verdict = batches::send(link, &self.of, id, to, known, is_admitted, self.needs_standings).await?;
        self.version += u64::from(self.is_task());
        self.moved += verdict.stored.len() as u64;
        self.has_sent = true;
        if self.is_task() && !verdict.rejected.is_empty() {
            self.rejected.extend(&verdict.rejected);
            SOME_STAY.clone_into(&mut self.failure);
        }
        Ok(verdict)
    }

    async fn move_page(&mut self, link: &Link<'_>, terms: &MoveTerms, page: MovePage, mut contents: Contents) -> Next {
        let per_second = if terms.task.per_second == 0 { PER_SECOND_DEFAULT } else { terms.task.per_second };
        let count_max = if self.is_task() { (per_second / ROUNDS_PER_SECOND).clamp(1, BATCH_MAX) } else { BATCH_MAX };
        let listed = page.candidates.len();
        let serves = self.serves();
        let choice = self.scans[0].choose(&self.of.queue, terms, (page, &contents), count_max, serves);
        if choice.some_stay {
            SOME_STAY.clone_into(&mut self.failure);
        }
        // Jobs that the move does not want are passed in whole pages, whatever its rate.
        let chosen: usize = choice.by_destination.values().map(Vec::len).sum();
        self.page_size = if chosen < listed.min(count_max as usize) { BATCH_MAX } else { count_max };

        self.moved = 0;
        let mut next = choice.next;
        for (destination, jobs) in choice.by_destination {
            let before_first = jobs[0].id - 1;
            match self.move_jobs(link, terms, &destination, jobs, &mut contents).await {
                Ok(()) => {}
                Err(Stop::Unfinished) => next = Some(next.map_or(before_first, |next| next.min(before_first))),
                Err(Stop::Blocked(error)) => {
                    if self.block(Some(terms), &destination, before_first, &error) {
                        return self.yield_turn();
                    }
                }
                Err(Stop::Refused(failure)) => {
                    self.failure = failure;
                    if !terms.task.to.is_empty() {
                        self.scans.clear();
                        return Next::Pause(0);
                    }
                }
            }
        }

        let pause_ms = if self.is_task() { (self.moved * 1_000).div_ceil(per_second.into()) } else { 0 };
        let scan = &mut self.scans[0];
        scan.failures = 0;
        match next {
            Some(after) => scan.after = after,
            None if self.of.kind == MoveKind::ToPartitions && listed == 0 => return Next::Pause(POLL_MS),
            None => return Next::Pause(pause_ms.max(self.end_scan())),
        }
        Next::Pause(pause_ms)
    }

    /// Ends the scan that has the turn, or queues its repetition. Returns the pause before the next round.
    fn end_scan(&mut self) -> u64 {
        let Some(scan) = self.scans.pop_front() else { return 0 };
        self.scans.extend(scan.repeated());
        // A key may be held for days, so a long scan is not repeated as often as a short one.
        if scan.has_postponed { POLL_MS * scan.pages.min(20) } else { 0 }
    }

    /// Moves jobs to one destination, with a batch for each partition.
    async fn move_jobs(
        &mut self,
        link: &Link<'_>,
        terms: &MoveTerms,
        destination: &str,
        jobs: Vec<Candidate>,
        contents: &mut Contents,
    ) -> Result<(), Stop> {
        // After a failure, jobs without keys try another partition.
        let seed = jobs[0].id + u64::from(self.scans[0].failures);
        let route = Route::find(link, self.of.kind, destination, terms.task.to.is_empty(), seed).await?;
        let mut by_partition = BTreeMap::<u32, Vec<Index>>::new();
        for job in jobs {
            by_partition.entry(route.partition_for(&job, &contents[&job.id].headers)).or_default().push(job.id);
        }
        let mut result = Ok(());
        for (number, mut ids) in by_partition {
            let to = route.name_of(number);
            // The source is itself the partition that these jobs belong to.
            if to == self.of.queue && route.has_partitions() {
                continue;
            }
            let count = ids.len();
            let target = match self.probe_target(link, terms, &route, &to, contents[&ids[0]].body.len()).await {
                Ok(target) => target,
                // The other partitions may have room.
                Err(blocked @ Stop::Blocked(_)) => {
                    result = Err(blocked);
                    continue;
                }
                Err(stop) => return Err(stop),
            };
            ids.truncate(target.room);
            let is_admitted = target.supply.is_some_and(|supply| supply.has_run_empty);
            let batch = Batch { of: self.of.clone(), destination: destination.to_owned(), to: to.clone(), ids };
            let departed: Option<BatchId> = link.apply(Step::Depart { batch, version: self.version }).await?;
            let verdict =
                self.send_batch(link, departed.ok_or(Stop::Unfinished)?, &to, Some(contents), is_admitted).await?;
            if let Some(error) = verdict.error.filter(|_| verdict.stored.is_empty()) {
                return Err(Stop::Blocked(error));
            }
            if verdict.stored.len() + verdict.rejected.len() < count {
                result = Err(Stop::Unfinished);
            }
        }
        result
    }

    /// Asks a queue how many jobs it takes. That keeps them in their own queue while it would refuse them.
    async fn probe_target(
        &self,
        link: &Link<'_>,
        terms: &MoveTerms,
        route: &Route,
        to: &str,
        first_bytes: usize,
    ) -> Result<Target, Stop> {
        // A refusal ends a task, because somebody waits for its result. Dead letters wait for a better target.
        let stop = |error: Error| match error.code.outcome() {
            Outcome::Refused if self.is_task() => Stop::Refused(error_text(&error)),
            _ => Stop::Blocked(error),
        };
        let source = &self.of.queue;
        let target = link.probe(to, Some(self.of.kind), first_bytes).await?;
        let may_be_changing = |error: &&Error| {
            error.code == ErrorCode::QueuePartitioned || (route.has_partitions() && !target.is_declared)
        };
        if let Some(error) = target.error.as_ref().filter(may_be_changing) {
            return Err(Stop::Blocked(error.clone()));
        }
        // Jobs go back to the queue in which they died only if it still sends its dead letters here: its name may be
        // another queue's by now.
        if terms.task.to.is_empty() && target.dead_to != *source {
            return Err(Stop::Refused(SOME_STAY.to_owned()));
        }
        let needs = [
            Need::On(Action::QueueManage, source),
            Need::On(Action::QueueTake, source),
            Need::On(Action::QueueSend, to),
        ];
        link.cluster.authorize(&terms.identity, &needs).map_err(stop)?;
        if !self.has_sent && target.error.as_ref().is_none_or(|error| error.code == ErrorCode::QueueFull) {
            return Ok(Target { room: usize::MAX, ..target });
        }
        // A body that is too large gets its own verdict, and holds up no other.
        match target.error {
            Some(error) if error.code != ErrorCode::TooLarge => Err(stop(error)),
            _ => Ok(target),
        }
    }

    /// Lets the jobs for a destination wait; their scan resumes after the id `after`. If the move has other
    /// destinations, this one gets a scan of its own. Returns whether the scan that has the turn has to wait.
    fn block(&mut self, terms: Option<&MoveTerms>, destination: &str, after: Index, error: &Error) -> bool {
        let has_many_destinations = self.is_task() && terms.is_none_or(|terms| terms.task.to.is_empty());
        let mut waiting = self.scans[0].clone();
        waiting.after = after;
        waiting.failures = waiting.failures.saturating_add(1);
        waiting.error = error_text(error);
        if has_many_destinations && waiting.destination.is_none() {
            waiting.destination = Some(destination.to_owned());
            self.scans.push_back(waiting);
            return false;
        }
        self.scans[0] = waiting;
        true
    }

    /// Gives the turn to the next scan, and pauses once all have had to wait.
    fn yield_turn(&mut self) -> Next {
        self.scans.rotate_left(1);
        self.waited += 1;
        if self.waited < self.scans.len() {
            return Next::Pause(0);
        }
        self.waited = 0;
        Next::Retry(self.scans.iter().map(|scan| scan.failures).min().unwrap_or(0).max(1))
    }

    /// Records the error of the first destination that waits, or that none does.
    async fn record_error(&mut self, link: &Link<'_>) -> Result<(), Error> {
        let recorded = self.recorded.as_deref().unwrap_or_default();
        let error = match self.scans.iter().filter(|scan| scan.failures > 0).min_by_key(|scan| &scan.destination) {
            Some(scan) if is_worth_recording(&scan.error, recorded, scan.failures) => scan.error.clone(),
            None if !recorded.is_empty() => String::new(),
            Some(_) | None => return Ok(()),
        };
        link.tell(Step::Report { of: self.of.clone(), error: error.clone() }).await?;
        self.recorded = Some(error);
        Ok(())
    }
}
