//! The promises of `docs/reference/queues.md` and `jobs.md`. The model predicts nothing: it hears what clients did and
//! what the queue shows, and asks for a reason for each delivery, each wait, each death and each loss.

use std::collections::{BTreeMap, BTreeSet};

use trine_protocol::queue::MessageState::{Dead, Delayed, InFlight, Ready};
use trine_protocol::queue::*;

/// The error is the broken promise.
pub(super) type Kept = Result<(), &'static str>;

pub(super) fn promise(holds: bool, text: &'static str) -> Kept {
    if holds { Ok(()) } else { Err(text) }
}

/// A job, under all ids that it has had. Its body begins with its number.
#[derive(Debug, Default)]
pub(super) struct Job {
    pub options: EnqueueOptions,
    pub parts: BatchJob,
    pub bytes: u64,
    pub id: u64,
    /// None while it is not in the queue.
    pub state: Option<MessageState>,
    pub end: Option<JobState>,
    pub attempts: u32,
    /// It was delivered, or has moved.
    pub has_begun: bool,
    pub due_ms: u64,
    pub backs_off: bool,
    pub expires_ms: Option<u64>,
    /// The start of its age.
    pub since_ms: u64,
    pub died_ms: u64,
    /// A join whose members have not finished.
    pub waits: bool,
    /// An operator has run it.
    pub is_forced: bool,
    /// The maximum of deliveries has changed, which counts from the end of its next delivery.
    pub has_new_max: bool,
    pub is_rejected: bool,
    /// The steps that it has stored or waited for.
    pub steps: usize,
    /// A step may end its delay early.
    pub is_suspended: bool,
    pub is_outdated: bool,
    /// How often other jobs have gone before it while nothing held it back.
    pub passed_by: BTreeMap<usize, u32>,
    /// How often other tenants may still go before its own.
    pub turns_left: Option<u32>,
}

impl Job {
    pub(super) fn unique(&self) -> Option<&str> {
        self.parts.unique.as_ref().map(|unique| unique.key.as_str())
    }

    pub(super) fn join(&self) -> Option<u64> {
        self.parts.member.as_ref().map(|member| member.id)
    }

    pub(super) fn scope(&self, by: LimitBy) -> Option<&str> {
        match by {
            LimitBy::Queue => Some(""),
            LimitBy::Key => Some(self.options.key.as_str()).filter(|key| !key.is_empty()),
            LimitBy::Tenant => Some(self.options.tenant.as_str()).filter(|tenant| !tenant.is_empty()),
        }
    }

    fn shares(&self, other: &Self, by: LimitBy) -> bool {
        self.scope(by).is_some() && self.scope(by) == other.scope(by)
    }
}

/// A delivery. Its worker runs until it reports or its time is over, whatever becomes of the job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flight {
    pub job: usize,
    pub receipt: Receipt,
    pub since_ms: u64,
    pub until_ms: u64,
}

#[derive(Default)]
pub(super) struct Model {
    pub now_ms: u64,
    pub policy: Policy,
    pub limits: QueueLimits,
    pub flow: Flow,
    pub jobs: Vec<Job>,
    pub flights: Vec<Flight>,
    /// The deliveries that count for the rate.
    pub rated: Vec<Flight>,
    /// An earlier rate may hold jobs back until then.
    pub old_rate_ms: u64,
    pub holds: BTreeMap<(LimitBy, String), u64>,
    pub has_dead_to: bool,
    /// Set while a message arrives that does not fit, to the join that it is a member of.
    pub overflows: Option<Option<u64>>,
}

impl Model {
    pub(super) fn in_queue(&self) -> impl Iterator<Item = (usize, &Job)> {
        self.jobs.iter().enumerate().filter(|(_, job)| job.state.is_some())
    }

    pub(super) fn ready(&self) -> impl Iterator<Item = (usize, &Job)> {
        self.in_queue().filter(|(_, job)| job.state == Some(Ready))
    }

    /// The holder of a job's unique key, and then its rerun.
    pub(super) fn with_key_of(&self, job: &Job) -> Vec<usize> {
        let has_key =
            |other: &Job| job.unique().is_some() && other.unique() == job.unique() && other.state != Some(Dead);
        self.in_queue().filter(|(_, other)| has_key(other)).map(|(number, _)| number).collect()
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Job> {
        self.flights.iter().filter(|flight| flight.until_ms > self.now_ms).map(|flight| &self.jobs[flight.job])
    }

    pub(super) fn fits(&self, messages: usize, bytes: usize) -> bool {
        let within = |max, sum| max == 0 || sum <= max;
        within(self.policy.messages_max, (self.in_queue().count() + messages) as u64)
            && within(self.policy.bytes_max, self.in_queue().map(|(_, job)| job.bytes).sum::<u64>() + bytes as u64)
    }

    fn attempts_max(&self, job: &Job) -> Option<u32> {
        [job.options.max_deliveries, self.policy.max_deliveries].into_iter().find(|max| *max > 0)
    }

    /// The deliveries under the rate of a job within the last so many milliseconds.
    fn rated_within(&self, job: &Job, ms: u32) -> usize {
        let recent = self.rated.iter().rev().take_while(|flight| flight.since_ms + u64::from(ms) > self.now_ms);
        recent.filter(|flight| job.shares(&self.jobs[flight.job], self.limits.by)).count()
    }

    /// The promises that forbid the delivery of a ready job.
    fn allows(&self, job: &Job) -> Kept {
        promise(self.flow != Flow::Paused, "a paused queue delivers nothing")?;
        let mut holds = self.holds.iter().filter(|((by, _), _)| *by != LimitBy::Tenant || self.policy.fair);
        let is_held = holds.any(|((by, subject), until_ms)| *until_ms > self.now_ms && job.scope(*by) == Some(subject));
        promise(!is_held, "a hold stops its messages")?;
        let running = |by| self.running().filter(|other| job.shares(other, by)).count() as u32;
        let QueueLimits { rate, in_flight_max, by, burst, .. } = self.limits;
        promise(in_flight_max == 0 || running(by) < in_flight_max, "no more jobs run than the maximum")?;
        promise(running(LimitBy::Key) < self.policy.key_in_flight_max.max(1), "no more of a key run than its maximum")?;
        let is_before = |other: &Job| other.backs_off || (other.state == Some(Ready) && other.id < job.id);
        let is_behind = self.in_queue().any(|(_, other)| job.shares(other, LimitBy::Key) && is_before(other));
        promise(self.policy.key_in_flight_max > 1 || !is_behind, "a key keeps its order")?;
        let most = |rate: Rate| (rate.count + burst.saturating_sub(1)) as usize;
        promise(rate.is_none_or(|it| self.rated_within(job, it.per_ms) < most(it)), "no rate is exceeded")
    }

    /// Whether nothing holds a ready job back. A rate is spread evenly, and a key offers one job at a time.
    fn is_free(&self, job: &Job) -> bool {
        let is_spaced = |rate: Rate| self.rated_within(job, rate.per_ms * 21 / 20 / rate.count + 2) == 0;
        let differs = |other: &Job| self.share(other) != self.share(job);
        self.allows(job).is_ok()
            && self.now_ms >= self.old_rate_ms
            && self.limits.rate.is_none_or(is_spaced)
            && !self.ready().any(|(_, other)| job.shares(other, LimitBy::Key) && differs(other))
    }

    fn share<'a>(&self, job: &'a Job) -> (u8, &'a str) {
        (job.options.priority, if self.policy.fair { &job.options.tenant } else { "" })
    }

    pub(super) fn delivered_nothing(&self) -> Kept {
        promise(!self.ready().any(|(_, job)| self.is_free(job)), "a job that nothing holds back is delivered")
    }

    pub(super) fn delivered(&mut self, flight: Flight, is_receive: bool) -> Kept {
        let job = &self.jobs[flight.job];
        promise(job.state == Some(Ready), "only a ready job is delivered")?;
        self.allows(job)?;
        promise(job.expires_ms.is_none_or(|ms| ms > self.now_ms), "an expired job is not delivered")?;
        let has_attempts = job.has_new_max || self.attempts_max(job).is_none_or(|max| job.attempts < max);
        promise(has_attempts, "a job keeps its maximum of deliveries")?;
        let has_order = !job.options.key.is_empty() && self.policy.key_in_flight_max <= 1;
        let has_twin = job.unique().is_some() && self.running().any(|other| other.unique() == job.unique());
        promise(has_order || !has_twin, "one job of a unique key runs at a time")?;
        for waiting in Vec::from_iter(self.ready().map(|(number, _)| number).filter(|number| *number != flight.job)) {
            self.passes(flight.job, waiting, is_receive)?;
        }
        let job = &mut self.jobs[flight.job];
        (job.state, job.attempts, job.has_begun) = (Some(InFlight), job.attempts + 1, true);
        (job.due_ms, job.is_suspended) = (job.due_ms.min(self.now_ms), false);
        self.flights.push(flight);
        self.rated.push(flight);
        self.stop_counting();
        Ok(())
    }

    /// The bound on being passed over. `passed_over` checks the turns of each single tenant.
    fn passes(&mut self, number: usize, waiting: usize, is_receive: bool) -> Kept {
        let (job, other) = (&self.jobs[number], &self.jobs[waiting]);
        let (share, own) = (self.share(job), self.share(other));
        if !self.is_free(other) {
            return Ok(());
        }
        if share.0 != own.0 {
            return promise(share.0 > own.0 || self.policy.ageing_ms > 0, "a higher priority goes first");
        }
        if share == own {
            let (max, other) = (self.attempts_max(job).unwrap_or(3), &mut self.jobs[waiting]);
            let times = other.passed_by.entry(number).or_default();
            (*times, other.turns_left) = (*times + 1, None);
            return promise(*times <= max, "a job passes another one only so often");
        }
        // "A message without a group waits for no later one."
        if is_receive && share.1.is_empty() {
            return Ok(());
        }
        let tenants = BTreeSet::from_iter(self.in_queue().map(|(_, job)| self.share(job))).len() as u32;
        let weighted: u32 = self.policy.weights.iter().map(|it| it.weight + 1).sum();
        let left = self.jobs[waiting].turns_left.get_or_insert(2 * (tenants - 1) + weighted);
        *left = left.checked_sub(1).ok_or("each tenant gets its turn")?;
        Ok(())
    }

    fn stop_counting(&mut self) {
        for number in 0..self.jobs.len() {
            let job = &self.jobs[number];
            let counts = job.turns_left.is_some() || !job.passed_by.is_empty();
            if counts && (job.state != Some(Ready) || !self.is_free(job)) {
                (self.jobs[number].passed_by, self.jobs[number].turns_left) = Default::default();
            }
        }
    }

    /// "A redrive, and a delivery that never reached a consumer, return a message to its place."
    pub(super) fn forgive_passes(&mut self, number: usize) {
        for job in &mut self.jobs {
            job.passed_by.remove(&number);
        }
    }

    /// Takes the id and the state of each job in the queue, and the jobs in the other queue.
    pub(super) fn shown(&mut self, here: &BTreeMap<usize, (u64, MessageState)>, away: &BTreeSet<usize>) -> Kept {
        // Members come after their join, which follows them.
        for number in (0..self.jobs.len()).rev() {
            // The other queue has only copies of joins.
            let is_away = away.contains(&number) && self.jobs[number].parts.join.is_none();
            match (here.get(&number), is_away) {
                (None, false) if self.is_orphan(number, here) => self.jobs[number].end = Some(JobState::Cancelled),
                (None, false) if self.jobs[number].end.is_none() => self.vanished(number)?,
                (None, false) => {}
                _ if self.jobs[number].end.is_some() => return Err("a job that has ended is gone"),
                (None, true) => {}
                (Some(&(id, state)), _) => self.is_in(number, id, state)?,
            }
            let job = &mut self.jobs[number];
            job.state = here.get(&number).map(|(_, state)| *state);
            job.backs_off &= job.state == Some(Delayed) && job.due_ms > self.now_ms;
        }
        for (_, job) in self.in_queue() {
            if let [holder, rerun, ref more @ ..] = self.with_key_of(job)[..] {
                let replaces = self.jobs[rerun].parts.unique.as_ref().is_some_and(|unique| unique.replace);
                let waits = (self.jobs[holder].has_begun || replaces) && self.jobs[rerun].state == Some(Delayed);
                promise(waits && more.is_empty(), "one job follows a holder that has begun, and waits for its end")?;
            }
        }
        self.stop_counting();
        Ok(())
    }

    /// "If a job leaves its queue without being done, the cluster cancels its children."
    fn is_orphan(&self, number: usize, here: &BTreeMap<usize, (u64, MessageState)>) -> bool {
        let member = &self.jobs[number];
        let join = self.jobs.iter().position(|job| job.parts.join.is_some() && member.join() == Some(job.id));
        let has_left_undone = |join: usize| !here.contains_key(&join) && self.jobs[join].end != Some(JobState::Done);
        member.end.is_none() && join.is_some_and(has_left_undone)
    }

    fn expires(&self, job: &Job, how: Expired) -> bool {
        let is_old = self.policy.age_ms_max > 0 && job.since_ms + self.policy.age_ms_max <= self.now_ms;
        let is_over = is_old || job.expires_ms.is_some_and(|ms| ms <= self.now_ms);
        // A job with a step "becomes dead instead of being dropped".
        let outcome = if job.steps > 0 { Expired::Bury } else { self.policy.expired };
        is_over && outcome == how && !job.waits && job.state != Some(Dead)
    }

    fn vanished(&mut self, number: usize) -> Kept {
        let job = &self.jobs[number];
        let is_spared =
            |join: Option<u64>| job.waits && job.state != Some(Dead) || join.is_some() && join == job.join();
        let is_dropped = self.policy.overflow == Overflow::DropOldest
            && job.state != Some(InFlight)
            && self.overflows.is_some_and(|join| !is_spared(join));
        let dead_ms_max = self.limits.dead_ms_max;
        let is_long_dead = job.state == Some(Dead) && dead_ms_max > 0 && job.died_ms + dead_ms_max <= self.now_ms;
        // A job keeps its time to live in the other queue, which drops it.
        let has_expired_away = job.state.is_none() && job.expires_ms.is_some_and(|ms| ms <= self.now_ms);
        promise(is_dropped || is_long_dead || has_expired_away || self.expires(job, Expired::Drop), "no job is lost")?;
        self.jobs[number].end = Some(JobState::Removed);
        Ok(())
    }

    fn is_in(&mut self, number: usize, id: u64, state: MessageState) -> Kept {
        let (now_ms, job) = (self.now_ms, &mut self.jobs[number]);
        if job.id != id || (job.state == Some(Dead) && state != Dead) {
            promise(!job.is_outdated, "an old edit does not follow a newer one")?;
            if job.id != id || self.policy.age_ms_max > 0 {
                job.since_ms = now_ms;
            }
            job.has_begun |= job.id != id;
            (job.id, job.attempts, job.due_ms) = (id, 0, now_ms);
            job.is_rejected = false;
            self.forgive_passes(number);
        }
        let job = &self.jobs[number];
        let members = || self.jobs.iter().filter(|member| member.join() == Some(job.id));
        let is_complete =
            |join: Join| members().filter(|member| member.end == Some(JobState::Done)).count() == join.members as usize;
        match state {
            Dead if job.state != Some(Dead) => {
                let is_spent = self.attempts_max(job).is_some_and(|max| job.attempts >= max);
                let has_failed = job.waits && !job.parts.join.is_some_and(is_complete);
                // "A job that has failed, and reaches the age limit before its next attempt, becomes a dead letter."
                let is_aged_retry = self.has_dead_to && job.has_begun && self.expires(job, Expired::Drop);
                let has_reason =
                    job.is_rejected || is_aged_retry || is_spent || has_failed || self.expires(job, Expired::Bury);
                self.jobs[number].died_ms = now_ms;
                self.jobs[number].expires_ms = None;
                promise(has_reason, "no job dies without a reason")
            }
            Ready if job.waits => {
                promise(job.is_forced || job.parts.join.is_some_and(is_complete), "a join follows its members")?;
                self.release(number);
                Ok(())
            }
            Ready => promise(job.due_ms <= now_ms || job.is_suspended, "a job keeps its delay and its back-off"),
            Delayed => {
                let follows = job.unique().is_some() && self.running().any(|other| other.unique() == job.unique());
                let follows = follows || self.with_key_of(job).first().is_some_and(|holder| *holder < number);
                promise(job.waits || follows || job.due_ms > now_ms, "a delay ends")
            }
            Dead | InFlight => Ok(()),
        }
    }

    /// "The age and the `--ttl` of a join begin when its members are done."
    pub(super) fn release(&mut self, number: usize) {
        let job = &mut self.jobs[number];
        (job.waits, job.since_ms) = (false, self.now_ms);
        job.expires_ms = (job.options.ttl_ms > 0).then(|| self.now_ms + job.options.ttl_ms);
    }
}
