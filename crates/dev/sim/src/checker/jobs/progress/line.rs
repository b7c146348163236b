//! The model of one queue or partition: which jobs nothing holds back, and who has passed each of them since.
//!
//! It knows no positions and no turns, only the table "How long a message can be passed over" of the manual.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use trine_protocol::queue::{BackOff, EnqueueOptions, LimitBy, Nack, Policy, QueueLimits, QueueShown, Receipt};

use crate::checker::Check;
use crate::checker::jobs::Reached;
use crate::checker::jobs::pace::Pace;

/// How often a message without a maximum of deliveries may pass another.
const PASSES_MAX: u32 = 3;

/// A job as its sender has described it. It stays the same in every queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) body: Bytes,
    pub(super) options: EnqueueOptions,
    pub(super) keep_ms: u64,
    pub(super) unique: Option<String>,
}

/// The numbers are the log times at which the states end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Ready,
    Running(u64),
    BackingOff(u64),
    /// Its last delivery has timed out. It dies when a consumer reaches it.
    Spent,
    Dead,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) sent: Rc<Sent>,
    pub(super) stage: Stage,
    /// It keeps the stage in which it has left.
    pub(super) is_in_transit: bool,
    attempts: u32,
}

/// What has happened since nothing holds a job back.
#[derive(Debug, Default)]
struct Wait {
    /// The newest job at the beginning.
    newest: u64,
    /// The deliveries of its tenant, or all if the queue is not fair.
    passes: Vec<Receipt>,
    /// The tenants that had a message when the wait for the current turn began.
    rivals: Rc<BTreeSet<String>>,
    /// The turns of other tenants since then.
    turns: BTreeMap<String, u32>,
}

#[derive(Debug, Default)]
pub(super) struct QueueModel {
    pub(super) policy: Policy,
    pub(super) limits: QueueLimits,
    pub(super) moves_dead: bool,
    pub(super) jobs: BTreeMap<u64, Job>,
    waits: BTreeMap<u64, Wait>,
    /// By key or tenant. That of the whole queue has no name.
    paces: BTreeMap<String, Pace>,
    now_ms: u64,
}

impl Job {
    fn deliveries_max(&self, policy: &Policy) -> Option<u32> {
        [self.sent.options.max_deliveries, policy.max_deliveries].into_iter().find(|max| *max > 0)
    }

    fn is_exhausted(&self, policy: &Policy) -> bool {
        self.deliveries_max(policy).is_some_and(|max| self.attempts >= max)
    }

    /// The name of its pace, unless no rate limits it.
    fn subject(&self, limits: QueueLimits) -> Option<&str> {
        let name = match limits.rate.and(Some(limits.by))? {
            LimitBy::Queue => return Some(""),
            LimitBy::Key => &self.sent.options.key,
            LimitBy::Tenant => &self.sent.options.tenant,
        };
        (!name.is_empty()).then_some(name)
    }
}

impl QueueModel {
    pub(super) fn configure(&mut self, shown: QueueShown) {
        let limits = shown.limits.unwrap_or_default();
        if limits != self.limits {
            self.paces.values_mut().for_each(Pace::change_rate);
        }
        (self.policy, self.limits) = (*shown.policy.unwrap_or_default(), limits);
        self.moves_dead = shown.profile.is_some_and(|profile| !profile.dead_to.is_empty());
    }

    /// The jobs that are ready, in flight, delayed and dead.
    pub(super) fn counts(&self) -> [u64; 4] {
        let mut counts = [0; 4];
        for job in self.jobs.values().filter(|job| !job.is_in_transit) {
            counts[match job.stage {
                Stage::Ready | Stage::Spent => 0,
                Stage::Running(_) => 1,
                Stage::BackingOff(_) => 2,
                Stage::Dead => 3,
            }] += 1;
        }
        counts
    }

    /// Begins an entry.
    pub(super) fn advance(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        for job in self.jobs.values_mut() {
            if matches!(job.stage, Stage::Running(until_ms) | Stage::BackingOff(until_ms) if until_ms <= now_ms) {
                job.stage = match job.is_exhausted(&self.policy) {
                    false => Stage::Ready,
                    true if self.moves_dead => Stage::Spent,
                    true => Stage::Dead,
                };
            }
        }
    }

    pub(super) fn store(&mut self, id: u64, sent: Rc<Sent>) {
        self.watch();
        self.jobs.insert(id, Job { sent, stage: Stage::Ready, is_in_transit: false, attempts: 0 });
    }

    fn is_within_rate(&self, job: &Job) -> bool {
        let pace = job.subject(self.limits).and_then(|subject| self.paces.get(subject));
        pace.is_none_or(|pace| pace.owed_ms() <= self.now_ms)
    }

    /// The ready jobs that their keys do not hold back.
    fn offered(&self) -> impl Iterator<Item = (u64, &Job)> {
        let mut keys = BTreeSet::new();
        let alive = self.jobs.iter().map(|(id, job)| (*id, job)).filter(|(_, job)| job.stage != Stage::Dead);
        let first =
            alive.filter(move |&(_, job)| job.sent.options.key.is_empty() || keys.insert(&job.sent.options.key));
        first.filter(|(_, job)| job.stage == Stage::Ready)
    }

    fn tenants(&self) -> Rc<BTreeSet<String>> {
        Rc::new(self.jobs.values().map(|job| job.sent.options.tenant.clone()).collect())
    }

    /// Begins and ends waits. The rate of a whole queue holds all jobs alike, and so excuses no pass.
    fn watch(&mut self) {
        let (mut before, mut tenants) = (std::mem::take(&mut self.waits), None);
        let newest = self.jobs.last_key_value().map_or(0, |(id, _)| *id);
        let mut begin =
            || Wait { newest, rivals: Rc::clone(tenants.get_or_insert_with(|| self.tenants())), ..Wait::default() };
        let free = self.offered().filter(|(_, job)| self.limits.by == LimitBy::Queue || self.is_within_rate(job));
        self.waits = free.map(|(id, _)| (id, before.remove(&id).unwrap_or_else(&mut begin))).collect();
    }

    /// A job that a consumer would have to get now.
    pub(super) fn owed(&self) -> Option<u64> {
        self.offered().find(|(_, job)| self.is_within_rate(job)).map(|(id, _)| id)
    }

    pub(super) fn deliver(&mut self, receipt: Receipt, visibility_ms: u32, reached: &mut Reached) -> Check {
        self.watch();
        let job = self.jobs.get(&receipt.id).filter(|job| job.stage == Stage::Ready).ok_or("while it is not ready")?;
        let key = &job.sent.options.key;
        let holds = |it: &Job| it.sent.options.key == *key && !matches!(it.stage, Stage::Spent | Stage::Dead);
        if let Some((other, _)) = self.jobs.range(..receipt.id).find(|(_, it)| !key.is_empty() && holds(it)) {
            return Err(format!("before job {other} of its key"));
        }
        if let Some((rate, subject)) = self.limits.rate.zip(job.subject(self.limits)) {
            self.paces.entry(subject.to_owned()).or_default().deliver(rate, receipt.token, self.now_ms)?;
        }
        self.waits.remove(&receipt.id);
        self.pass_others(receipt, reached)?;
        let stage = Stage::Running(self.now_ms + u64::from(visibility_ms));
        self.jobs.entry(receipt.id).and_modify(|job| (job.stage, job.attempts) = (stage, job.attempts + 1));
        self.watch();
        Ok(())
    }

    /// Counts a delivery against each job that waits.
    fn pass_others(&mut self, receipt: Receipt, reached: &mut Reached) -> Check {
        let (job, tenants) = (&self.jobs[&receipt.id], self.tenants());
        let EnqueueOptions { priority, tenant, .. } = &job.sent.options;
        let weight = |tenant: &str| self.policy.weights.iter().find(|it| it.tenant == tenant).map(|it| it.weight);
        for (id, wait) in &mut self.waits {
            let own = &self.jobs[id].sent.options;
            let (count, max) = if own.priority < *priority {
                continue;
            } else if own.priority > *priority {
                (1, 0)
            } else if self.policy.fair && own.tenant != *tenant {
                let turns = *wait.turns.entry(tenant.clone()).and_modify(|turns| *turns += 1).or_insert(1);
                let rival = weight(tenant).or(wait.rivals.contains(tenant).then_some(1));
                reached.note("tenant passes again", turns > 1);
                (turns, rival.map_or(0, |rival| rival.div_ceil(weight(&own.tenant).unwrap_or(1)) + 1))
            } else {
                (wait.rivals, wait.turns) = (Rc::clone(&tenants), BTreeMap::new());
                wait.passes.push(receipt);
                let passes = wait.passes.iter().filter(|pass| pass.id == receipt.id).count() as u32;
                let max = job.deliveries_max(&self.policy).unwrap_or(PASSES_MAX);
                reached.note("job passes again", passes > 1);
                (passes, if receipt.id > wait.newest { 0 } else { max })
            };
            if count > max {
                let passed = format!("job {id} of tenant '{}'", own.tenant);
                return Err(format!("for tenant '{tenant}', as pass {count} of at most {max} over {passed}"));
            }
        }
        Ok(())
    }

    fn running(&mut self, id: u64) -> Result<&mut Job, String> {
        let job = self.jobs.get_mut(&id).filter(|job| matches!(job.stage, Stage::Running(_)));
        job.ok_or_else(|| format!("job {id} is returned, and does not run"))
    }

    fn stage_for(&self, delay_ms: u64) -> Stage {
        if delay_ms == 0 { Stage::Ready } else { Stage::BackingOff(self.now_ms + delay_ms) }
    }

    pub(super) fn nack(&mut self, nack: &Nack) -> Check {
        let id = nack.receipt.id;
        self.running(id)?.stage = match self.running(id)?.sent.options.back_off.unwrap_or(self.policy.back_off) {
            _ if nack.reject || self.jobs[&id].is_exhausted(&self.policy) => Stage::Dead,
            BackOff::Fixed { ms } => self.stage_for(nack.delay_ms.unwrap_or(ms).into()),
            _ => self.stage_for(nack.delay_ms.unwrap_or(0).into()),
        };
        Ok(())
    }

    pub(super) fn snooze(&mut self, id: u64, delay_ms: u64) -> Check {
        let stage = self.stage_for(delay_ms);
        self.running(id).map(|job| (job.stage, job.attempts) = (stage, job.attempts - 1))
    }

    /// The delivery was no attempt and no pass, and has used no rate.
    pub(super) fn give_back(&mut self, receipt: Receipt) -> Check {
        self.snooze(receipt.id, 0)?;
        self.waits.values_mut().for_each(|wait| wait.passes.retain(|pass| *pass != receipt));
        if let Some(pace) = self.jobs[&receipt.id].subject(self.limits).and_then(|name| self.paces.get_mut(name)) {
            pace.give_back(receipt.token, self.now_ms);
        }
        Ok(())
    }
}
