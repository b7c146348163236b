//! One run: producers, consumers and transfers use a queue, and the model hears of each entry.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Arguments, Write as _};

use trine_primitives::random::Random;
use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::model::{Flight, Job, Kept, Model, promise};
use super::verbs::OF_OPERATORS;
use super::{draw_ms, draw_setting};
use crate::Waiters;
use crate::commands::{dequeue, receive};
use crate::store::queues::STATES;
use crate::tests::group::Group;
use crate::transfers::{Stepper, Work};

pub(super) const QUEUE: &str = "q";
/// The target of dead letters and of moves. It has no consumer.
pub(super) const OTHER: &str = "other";
/// The queue is subscribed to it.
const TOPIC: &str = "topic";
const STEPS: usize = 120;
const BACKLOG: usize = 7;

pub(super) struct Run<'a> {
    pub random: Random,
    pub features: &'a BTreeSet<&'static str>,
    pub group: Group,
    pub model: Model,
    /// The options and the body of the message that the topic has yet to pass on.
    published: Option<(EnqueueOptions, Vec<u8>)>,
    runners: BTreeMap<Work, Stepper>,
    /// What has happened, for the second run of a case that fails.
    pub story: Option<String>,
}

impl<'a> Run<'a> {
    pub(super) fn new(random: Random, features: &'a BTreeSet<&'static str>, story: Option<String>) -> Self {
        Self {
            random,
            features,
            group: Group::default(),
            model: Model::default(),
            published: None,
            runners: BTreeMap::new(),
            story,
        }
    }

    pub(super) fn run(&mut self) -> Kept {
        self.group.call(Amend::new(OTHER, Vec::new())).unwrap();
        let rows = SETTING_ROWS.iter().filter(|row| self.features.contains(row.name));
        let mut settings = Vec::from_iter(rows.map(|row| draw_setting(&mut self.random, row)));
        settings.extend(self.features.contains("dead_to").then(|| Setting::DeadTo(OTHER.into())));
        self.amend(Vec::new())?;
        self.amend(settings)?;
        self.model.has_dead_to = self.features.contains("dead_to");
        self.ask(DeclareTopic::new(TOPIC)).unwrap();
        self.ask(SubscribeQueue::new(TOPIC, QUEUE)).unwrap();
        for _ in 0..STEPS {
            let pause_ms = self.random.below(200);
            self.wait(pause_ms)?;
            self.step()?;
        }
        self.finish()
    }

    /// Whether the run has this feature, and uses it this time.
    pub(super) fn uses(&mut self, feature: &str, per_mille: u64) -> bool {
        self.features.contains(feature) && self.random.chance(per_mille)
    }

    fn step(&mut self) -> Kept {
        for (name, verb) in OF_OPERATORS {
            if self.uses(name, 60) {
                verb(self)?;
                self.look()?;
            }
        }
        let backlog = self.model.in_queue().filter(|(_, job)| job.state != Some(MessageState::Dead)).count();
        match self.random.below(40) {
            0 => self.group.restart(),
            1..6 => self.move_some()?,
            6..22 if backlog < BACKLOG => self.send_some()?,
            _ if self.random.below(4) < self.model.running().count() as u64 => self.report()?,
            _ => self.take()?,
        }
        Ok(())
    }

    /// With willing consumers, every job and every move ends.
    fn finish(&mut self) -> Kept {
        self.set_flow(Flow::Open);
        for round in 0..400 {
            self.wait(if round < 40 { 600 } else { 5_000 })?;
            self.move_some()?;
            self.take()?;
            self.acknowledge_all()?;
            if self.model.in_queue().all(|(_, job)| job.state == Some(MessageState::Dead)) {
                // Dead messages can fill the target of a move.
                self.purge(Some(MessageState::Dead))?;
                if self.group.state.due_work().is_empty() {
                    promise(self.published.is_none(), "a queue gets what was published")?;
                    self.group.restart();
                    return Ok(());
                }
            }
        }
        Err("every job and every move ends")
    }

    pub(super) fn tell(&mut self, what: Arguments<'_>) {
        self.story.iter_mut().for_each(|story| writeln!(story, "{:>6} {what}", self.model.now_ms).unwrap());
    }

    pub(super) fn ask(&mut self, request: impl Into<Request>) -> Result<Response, Error> {
        let request = request.into();
        self.tell(format_args!("{request:?}"));
        self.group.execute(request).inspect_err(|error| self.tell(format_args!("  {error}")))
    }

    pub(super) fn wait(&mut self, ms: u64) -> Kept {
        self.group.now_ms += ms;
        self.model.now_ms += ms;
        self.group.next_entry();
        self.look()
    }

    /// Shows the queues to the model, also after each entry that the leader would add by itself.
    pub(super) fn look(&mut self) -> Kept {
        for _ in 0..100 {
            let (here, away) = (self.jobs_in(QUEUE), self.jobs_in(OTHER).into_keys().collect());
            self.tell(format_args!("  {here:?}, away {away:?}"));
            self.model.shown(&here, &away)?;
            self.model.overflows = None;
            if self.group.state.next_deadline_ms().is_none_or(|ms| ms > self.group.now_ms) {
                return Ok(());
            }
            self.group.next_entry();
        }
        Err("the log comes to rest")
    }

    fn jobs_in(&self, queue: &str) -> BTreeMap<usize, (u64, MessageState)> {
        let queues = &self.group.state.engine.store.queues;
        let queue = &queues[queues.find(queue).unwrap()];
        let all = STATES.into_iter().flat_map(|state| queue.in_state(state, 0).map(move |id| (id, state)));
        all.map(|(id, state)| (self.number_of(id), (id, state))).collect()
    }

    fn number_of(&self, id: u64) -> usize {
        self.group.contents[&id].body[0].into()
    }

    /// Publishes a message, unless one waits. The model numbers jobs as they reach the queue, so no send may pass it.
    fn publish(&mut self) -> Kept {
        if self.published.is_none() {
            // These three count from the publish, which the model of a queue does not know.
            let options = EnqueueOptions {
                delay_ms: 0,
                ttl_ms: 0,
                dedup_id: String::new(),
                ..self.draw_options(&BatchJob::default())
            };
            let body = vec![self.model.jobs.len() as u8; 4];
            let message = BatchMessage { options: Some(Box::new(options.clone())), ..BatchMessage::new(body.clone()) };
            self.ask(EnqueueBatch { atomic: true, ..EnqueueBatch::new(TOPIC, [message]) }).unwrap();
            self.published = Some((options, body));
        }
        self.move_some()
    }

    /// Tells the model of the published message, if that has arrived.
    fn note_copy(&mut self) -> Kept {
        let number = self.model.jobs.len();
        let Some(&(id, _)) = self.jobs_in(QUEUE).get(&number) else { return Ok(()) };
        let (options, body) = self.published.take().ok_or("a queue gets only what was published")?;
        let model = &mut self.model;
        let fits = model.fits(1, body.len());
        promise(
            model.flow != Flow::Draining && (fits || model.policy.overflow == Overflow::DropOldest),
            "a topic keeps the limits of its queue",
        )?;
        model.overflows = (!fits).then_some(None);
        model.jobs.push(Job { id, options, bytes: body.len() as u64, ..Job::default() });
        model.release(number);
        Ok(())
    }

    fn send_some(&mut self) -> Kept {
        if self.published.is_some() || self.uses("topic", 500) {
            return self.publish();
        }
        if !self.uses("join", 300) {
            let replace = self.uses("replace", 500);
            let key = format!("u{}", self.random.below(3));
            let unique = (replace || self.uses("unique", 500)).then_some(Unique { key, replace, latest_ms: 0 });
            return self.send(BatchJob { unique, ..BatchJob::default() }).map(drop);
        }
        let join = Some(Join { members: 2, open_ms: 5_000, ..Join::default() });
        let Some(id) = self.send(BatchJob { join, ..BatchJob::default() })? else { return Ok(()) };
        let member =
            |place| BatchJob { member: Some(Member { queue: QUEUE.into(), id, place }), ..BatchJob::default() };
        (0..2).try_for_each(|place| self.send(member(place)).map(drop))
    }

    fn draw_options(&mut self, parts: &BatchJob) -> EnqueueOptions {
        let once = format!("once{}", self.model.jobs.len());
        let is_plain = *parts == BatchJob::default();
        let mut text =
            |feature, of: &[&str]| String::from(if self.uses(feature, 800) { *self.random.pick(of) } else { "" });
        let (key, tenant) = (text("key", &["x", "x", "y"]), text("tenant", &["a", "b", &once, &once, &once]));
        let dedup_id = if is_plain { text("dedup", &["d", &once]) } else { String::new() };
        let mut ms = |feature| if self.uses(feature, 400) { draw_ms(&mut self.random) } else { 0 };
        let (delay_ms, ttl_ms) = (if parts.join.is_none() { ms("delay") } else { 0 }, ms("ttl"));
        let (max_deliveries, back_off) =
            if self.uses("own_limits", 700) { (2, Some(BackOff::Fixed { ms: 250 })) } else { (0, None) };
        let priority = self.uses("priority", 300).into();
        EnqueueOptions {
            priority,
            key,
            tenant,
            delay_ms,
            at_ms: 0,
            ttl_ms,
            dedup_id,
            max_deliveries,
            back_off,
            task: None,
        }
    }

    /// Returns the id of the job if it is stored.
    fn send(&mut self, mut parts: BatchJob) -> Result<Option<u64>, &'static str> {
        let options = self.draw_options(&parts);
        parts.keep_ms = if self.uses("keep", 700) { 3_600_000 } else { 0 };
        let mut body = vec![b'.'; *self.random.pick(&[2, 4, 8, 30])];
        body[0] = self.model.jobs.len().try_into().expect("a run has fewer jobs");
        let (bytes, now_ms) = (body.len(), self.model.now_ms);
        let job = (parts != BatchJob::default()).then(|| Box::new(parts.clone()));
        let again = parts.unique.is_some() && self.uses("again", 700);
        let headers = Vec::from_iter(again.then(|| Header::new(Header::AGAIN, "1")));
        let message =
            BatchMessage { headers, options: Some(Box::new(options.clone())), job, ..BatchMessage::new(body) };
        let Ok(Response::EnqueueBatch(stored)) = self.ask(EnqueueBatch::new(QUEUE, [message])) else { panic!() };
        let (due_ms, waits) = (now_ms + options.delay_ms, parts.join.is_some());
        let job = Job { options, parts, bytes: bytes as u64, due_ms, waits, ..Job::default() };
        let model = &mut self.model;
        let holds = |other: &&Job| job.unique().is_some() && other.unique() == job.unique();
        let with_key = model.with_key_of(&job);
        let holder = with_key.last().map(|number| (*number, &model.jobs[*number]));
        let replaces = job.parts.unique.as_ref().is_some_and(|unique| unique.replace);
        let may_follow = (again || replaces) && holder.is_some_and(|(_, holder)| holder.has_begun || replaces);
        let fits = holder.is_none_or(|(_, holder)| job.bytes <= holder.bytes)
            && (model.fits(1, bytes) || (holder.is_some() && !may_follow));
        let is_futile =
            model.policy.expired == Expired::Drop && (1..=job.options.delay_ms).contains(&model.policy.age_ms_max);
        let stored = match stored.results(1).remove(0).map_err(|error| error.code) {
            Ok(Submitted { id, duplicate: false, replaced, .. }) => Ok((id, replaced)),
            Ok(_) => Err((holder.is_some() && !may_follow) || job.options.dedup_id == "d"),
            Err(ErrorCode::QueueFull) => Err(!fits),
            Err(ErrorCode::QueueDraining) => Err(model.flow == Flow::Draining),
            Err(_) => Err(is_futile),
        };
        let (id, replaced) = match stored {
            Ok(stored) => stored,
            Err(has_reason) => return promise(has_reason, "no send is refused without a reason").map(|()| None),
        };
        promise(!is_futile, "a job that could never run is refused")?;
        if let Some((number, holder)) = holder.filter(|_| replaced > 0 || !may_follow) {
            promise(replaces && holder.state != Some(MessageState::InFlight), "a unique key has one holder")?;
            model.jobs[number].end = Some(JobState::Replaced);
            if model.jobs[with_key[0]].state == Some(MessageState::Delayed) && model.jobs[with_key[0]].steps == 0 {
                model.jobs[with_key[0]].end = Some(JobState::Replaced);
            }
        }
        model.jobs.iter_mut().for_each(|other| other.is_outdated |= replaces && holds(&&*other));
        model.overflows = (!model.fits(1, bytes)).then(|| job.join());
        model.jobs.push(Job { id, ..job });
        if !waits {
            model.release(model.jobs.len() - 1);
        }
        self.look().map(|()| Some(id))
    }

    fn take(&mut self) -> Kept {
        let policy_ms = self.model.policy.visibility_ms;
        let own_ms = if self.features.contains("time_out") { 700 } else { 9_000 };
        let (visibility_ms, count_max) =
            (if policy_ms > 0 { 0 } else { own_ms }, 1 + 2 * u32::from(self.uses("batch", 500)));
        let dequeue = Dequeue { queue: QUEUE.into(), visibility_ms, count_max, ..Dequeue::default() };
        let receive = self.uses("receive", 800).then(|| Receive { dequeue: dequeue.clone(), ..Receive::default() });
        let (wakes, at) = (self.group.state.deliverable(QUEUE) > 0, self.group.next_entry());
        let engine = &mut self.group.state.engine;
        let taken = match &receive {
            Some(receive) => receive::receive(engine, at, receive).unwrap().messages,
            None => dequeue::dequeue(engine, at, &dequeue).unwrap(),
        };
        self.tell(format_args!("takes {taken:?}, as a receive: {}", receive.is_some()));
        promise(wakes || taken.is_empty(), "a consumer that waits is woken")?;
        // Jobs without a delivery left die on the way.
        let mut before = self.jobs_in(QUEUE);
        before.extend(taken.iter().map(|it| (self.number_of(it.id), (it.id, MessageState::Ready))));
        self.model.shown(&before, &self.jobs_in(OTHER).into_keys().collect())?;
        for message in &taken {
            let (job, receipt) = (self.number_of(message.id), Receipt { id: message.id, token: message.token });
            let until_ms = at.log_ms + u64::from(visibility_ms + policy_ms);
            self.model.delivered(Flight { job, receipt, since_ms: at.log_ms, until_ms }, receive.is_some())?;
        }
        if taken.len() < count_max as usize {
            self.model.delivered_nothing()?;
            self.model.ready().take(2).try_for_each(|(_, job)| self.is_explained(job.id))?;
        }
        self.look()
    }

    fn is_explained(&self, id: u64) -> Kept {
        let why = self.group.state.explain(self.group.now(), QUEUE, &About::Message(id), Waiters::default());
        let is_mute =
            |cause: &Cause| matches!(cause, Cause::Next | Cause::Behind { .. }) && cause.to_string() == why.summary;
        promise(!why.causes.iter().any(is_mute), "explain names what holds a job back")
    }

    /// One round of each transfer that is due. Clients come between its requests, except while jobs are in transit: the
    /// model has no such state, and `tests::transfers` covers it.
    fn move_some(&mut self) -> Kept {
        for work in self.group.state.due_work() {
            let begun = self.runners.remove(&work).filter(|stepper| stepper.request().is_some());
            let mut stepper =
                begun.unwrap_or_else(|| Stepper::new(0, work.clone(), |_| 0, self.group.now().elapsed_ms));
            while let Some(request) = stepper.request().cloned() {
                let ends_round = stepper.answer(self.ask(request)).is_some();
                self.note_copy()?;
                if !self.group.state.engine.store.has_jobs_in_transit() {
                    self.look()?;
                    self.meddle()?;
                }
                if ends_round {
                    break;
                }
            }
            self.runners.insert(work, stepper);
        }
        self.model.jobs.iter().try_for_each(|job| self.tells_the_truth(job))
    }

    fn meddle(&mut self) -> Kept {
        if self.uses("cancel", 100) {
            self.cancel()?;
        } else if self.random.chance(200) {
            self.take()?;
            self.acknowledge_all()?;
        }
        self.look()
    }

    fn tells_the_truth(&self, job: &Job) -> Kept {
        let shown = || self.group.state.show_job(self.group.now(), QUEUE, &job.id.into()).unwrap();
        let is_true = match (job.state, job.end) {
            (None, None) => shown().moves.and_then(|moves| moves.to).is_some_and(|to| self.group.state.is_live(to.id)),
            (_, Some(end)) if job.parts.keep_ms > 0 => shown().state == end,
            _ => true,
        };
        promise(job.state.is_none() || shown().steps().len() == job.steps, "a job keeps its steps")?;
        promise(is_true, "the id of a job tells where it is, and how it has ended")
    }
}
