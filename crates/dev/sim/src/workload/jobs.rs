//! How clients and operators use job queues: unique jobs, joins, cancels, limits and schedules.
//!
//! The first groups have three such queues each. The [checker](crate::checker::jobs) has a model of two. The third is
//! *wild*: it also has times to live, deduplication ids, pauses, and policies that drop and bury.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::cache::Put;
use trine_protocol::queue::{
    About, Ack, AckWhich, Amend, CacheWrite, CancelJob, CatchUp, ChangeSchedule, Decline, DeleteQueue, Delivery,
    Dequeue, Enqueue, EnqueueOptions, Expired, ExplainQueue, Flow, GiveBack, Header, Hold, Join, LimitBy, ListMembers,
    Member, MessageState, Nack, OnCancelled, OnDead, Overflow, Purge, PutSchedule, QueueReceipt, Rate, Redrive, RunJob,
    Schedule, ScheduleChange, SetFlow, Setting, ShowJob, ShowJobs, ShowSchedule, Snooze, Submit, Timing, Transact,
    Undeclare, Unique, WhichJob,
};
use trine_protocol::{Request, Response};

use super::{Drawn, FAR_MS, Workload, forget_oldest, name, one_of, sometimes};
use crate::checker::Operation;
use crate::swarm::Swarm;

/// A job is dead after this many deliveries.
const DELIVERIES_MAX: u32 = 2;
/// The groups with such queues. They are few, so that each queue is busy.
const GROUPS_MAX: u32 = 2;
/// The expressions of schedules, each with its zone and the milliseconds between its fire times.
const CRONS: [(&str, &str, u64); 3] =
    [("* * * * * *", "", 1_000), ("*/2 * * * * *", "Asia/Kathmandu", 2_000), ("*/3 * * * * *", "Europe/Berlin", 3_000)];
const KEYS: [&str; 4] = ["", "k0", "k1", "k2"];
const TENANTS: [&str; 3] = ["", "t0", "t1"];
const UNIQUE_KEYS: [&str; 4] = ["u0", "u1", "u2", "schedule:s0"];
const SCHEDULES: [&str; 2] = ["s0", "s1"];

/// The clients' shared view of these queues.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// When the operator changes each queue next. Limits have to last for some periods of their rate.
    changes_us: BTreeMap<String, u64>,
    /// Some jobs of each queue that were sent or delivered lately.
    ids: BTreeMap<String, Vec<u64>>,
    senders: Vec<Sender>,
}

/// A sender of a join's members.
#[derive(Debug)]
struct Sender {
    group: GroupId,
    next: Member,
    members: u32,
    /// When it goes on. The members before may finish meanwhile.
    due_us: u64,
}

/// The groups that have such queues.
pub(crate) fn groups(swarm: &Swarm) -> impl Iterator<Item = GroupId> + use<> {
    (0..if swarm.jobs { swarm.groups.min(GROUPS_MAX) } else { 0 }).map(GroupId)
}

/// The queues of such a group.
pub(crate) fn queues(group: GroupId) -> impl Iterator<Item = String> {
    [('v', 0), ('v', 1), ('w', 0)].into_iter().map(move |(kind, number)| name(kind, group, number))
}

/// Whether a queue is one of these.
pub(crate) fn is_job_queue(queue: &str) -> bool {
    queue.starts_with(['v', 'w'])
}

/// Whether the checker has a model of a queue.
pub(crate) fn is_judged(queue: &str) -> bool {
    queue.starts_with('v')
}

/// The time between two fire times of a schedule.
pub(crate) fn step_ms(timing: &Timing) -> u64 {
    CRONS.iter().find(|(cron, ..)| *cron == timing.cron).map_or(timing.every_ms, |(.., step_ms)| *step_ms)
}

impl Known {
    /// Learns from an answer.
    pub(super) fn answered(&mut self, operation: &Operation, response: &Response) {
        let (queue, id) = match (&operation.request, response) {
            (Request::Submit(submit), Response::Submit(got)) => {
                let queue = &submit.enqueue.queue;
                if let Some(join) = submit.join.filter(|join| join.members > 0) {
                    let next = Member { queue: queue.clone(), id: got.id, place: 0 };
                    self.senders.push(Sender { group: operation.group, next, members: join.members, due_us: 0 });
                }
                (queue, Some(got.id))
            }
            (Request::Dequeue(dequeue), Response::Dequeue(got)) if is_job_queue(&dequeue.queue) => {
                (&dequeue.queue, got.deliveries.first().map(|delivery| delivery.id))
            }
            _ => return,
        };
        let ids = self.ids.entry(queue.clone()).or_default();
        ids.extend(id);
        forget_oldest(ids);
        forget_oldest(&mut self.senders);
    }

    fn job(&self, random: &mut Random, queue: &str) -> WhichJob {
        match self.ids.get(queue).filter(|ids| !ids.is_empty() && random.chance(750)) {
            Some(ids) => WhichJob::Id(*random.pick(ids)),
            None => WhichJob::Unique(one_of(random, &UNIQUE_KEYS)),
        }
    }

    /// The operator's change of a whole queue, if one is due.
    fn change(&mut self, random: &mut Random, now_us: u64, queue: &str) -> Option<Request> {
        let is_declared = self.changes_us.contains_key(queue);
        let due_us = self.changes_us.entry(queue.to_owned()).or_default();
        if *due_us > now_us {
            return None;
        }
        let queue = queue.to_owned();
        if is_declared && random.chance(150) {
            *due_us = now_us + random.below(400_000);
            let undeclares = !is_judged(&queue) && random.chance(500);
            let delete = DeleteQueue { if_empty: !is_judged(&queue) && now_us % 2 == 0, ..DeleteQueue::new(&queue) };
            return Some(if undeclares { Undeclare { queue }.into() } else { delete.into() });
        }
        *due_us = now_us + random.between(500_000, 4_000_000) / if is_judged(&queue) { 1 } else { 4 };
        Some(Amend { settings: settings(random, &queue), queue, if_queue: None }.into())
    }
}

impl Workload {
    fn known(&mut self) -> &mut Known {
        self.jobs.as_mut().expect("asked only where there are jobs")
    }

    pub(super) fn next_job_request(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        group: GroupId,
    ) -> Drawn {
        if self.crashing_workers && random.chance(850) {
            return self.next_crashing_request(random, now_us, client);
        }
        let in_hand = self.clients[client].running.len() as u64;
        if in_hand > 0 && random.chance(500) {
            let position = random.below(in_hand) as usize;
            return self.next_running_job_request(random, client, position);
        }
        if let Some(position) = self.known().senders.iter().position(|sender| sender.due_us <= now_us) {
            return self.next_member(random, now_us, position);
        }
        let group = GroupId(group.0 % GROUPS_MAX);
        let queue = random.pick(&queues(group).collect::<Vec<_>>()).clone();
        if let Some(change) = self.known().change(random, now_us, &queue) {
            return (group, change);
        }
        let job = self.known().job(random, &queue);
        let wait_ms = sometimes(random, 400, 100, 2_000) as u32;
        let request = match random.below(1_000) {
            0..260 => self.job(random, queue).into(),
            260..350 => Submit { join: Some(join(random)), ..without_delay(self.job(random, queue)) }.into(),
            350..730 => {
                let (visibility_ms, count_max) = (random.between(100, 2_000) as u32, random.between(1, 4) as u32);
                // The model knows no consumer that runs a suspect.
                let holds_back_from = if is_judged(&queue) { 0 } else { client as u32 % 3 };
                Dequeue { queue, visibility_ms, count_max, wait_ms, consumer: format!("c{client}"), holds_back_from }
                    .into()
            }
            730..790 => ShowJob { wait_ms, ..ShowJob::new(queue, job) }.into(),
            790..840 => CancelJob { queue, job }.into(),
            840..870 => RunJob { queue, job }.into(),
            870..890 => hold(random, queue).into(),
            890..910 => {
                let per_second = if is_judged(&queue) { 0 } else { sometimes(random, 500, 1, 20) as u32 };
                Redrive { queue, per_second, ..Redrive::default() }.into()
            }
            910..918 => Purge { queue, state: Some(*random.pick(&[MessageState::Dead, MessageState::Delayed])) }.into(),
            918..940 => put_schedule(random, queue).into(),
            940..960 => {
                use ScheduleChange::{Pause, Remove, Resume};
                let change = *random.pick(&[Pause, Pause, Resume, Resume, Resume, Resume, Remove]);
                ChangeSchedule { queue, schedule: one_of(random, &SCHEDULES), change }.into()
            }
            960..970 => ShowSchedule { queue, schedule: one_of(random, &SCHEDULES) }.into(),
            970..980 if !is_judged(&queue) => {
                SetFlow { queue, flow: *random.pick(&[Flow::Open, Flow::Open, Flow::Paused, Flow::Draining]) }.into()
            }
            _ => match job {
                WhichJob::Id(id) if random.chance(500) => ListMembers { queue, id, from: 0 }.into(),
                WhichJob::Id(id) if random.chance(500) => ShowJobs::new(queue, vec![id, id + 1]).into(),
                WhichJob::Id(id) => ExplainQueue { queue, about: About::Message(id) }.into(),
                WhichJob::Unique(_) => ExplainQueue { queue, about: About::Queue }.into(),
            },
        };
        (group, request)
    }

    fn job(&mut self, random: &mut Random, queue: String) -> Submit {
        let mut options = options(random, &queue);
        if !is_judged(&queue) && random.chance(100) {
            options.dedup_id = format!("d{}", random.below(6));
        }
        let unique = random.chance(400).then(|| {
            let latest_ms = sometimes(random, 500, 100, 3_000);
            Unique { key: one_of(random, &UNIQUE_KEYS), replace: latest_ms > 0, latest_ms }
        });
        let keep_ms = if is_judged(&queue) { FAR_MS * random.below(2) } else { sometimes(random, 500, 1, 2_000) };
        let headers =
            if random.chance(200) { vec![Header::new("number", self.values.to_string())] } else { Vec::new() };
        let mut body = self.value(random);
        if unique.is_some() && !is_judged(&queue) {
            // Two tasks compete for the keys. After an upgrade, the leader has to read the task of an older holder.
            let (task, value) = (self.values % 2, String::from_utf8_lossy(&body));
            body = format!(r#"{{"task":"t{task}","args":["{value}"]}}"#).into();
        }
        let enqueue = Enqueue { queue, body, options: Some(Box::new(options)), if_token: None };
        Submit { headers, unique, keep_ms, ..Submit::new(enqueue) }
    }

    /// The next member of a join, which may be a join itself. Its sender may then die, or start over.
    fn next_member(&mut self, random: &mut Random, now_us: u64, position: usize) -> Drawn {
        let senders = &mut self.known().senders;
        let Sender { group, next: member, members, .. } = senders.remove(position);
        let join_position = if random.chance(100) { 0 } else { member.place + 1 };
        if join_position < members && random.chance(900) {
            let due_us = now_us + sometimes(random, 500, 100_000, 1_500_000);
            senders.push(Sender { group, next: Member { place: join_position, ..member.clone() }, members, due_us });
        }
        let queue = if is_judged(&member.queue) { name('v', group, random.below(2)) } else { member.queue.clone() };
        let mut job = Submit { unique: None, member: Some(member), ..self.job(random, queue) };
        let options = job.enqueue.options.get_or_insert_default();
        options.dedup_id.clear();
        if random.chance(700) {
            // Behind a backlog, few joins would fire within a run.
            **options = EnqueueOptions { priority: 3, max_deliveries: DELIVERIES_MAX, ..EnqueueOptions::default() };
        }
        if random.chance(100) {
            job = Submit { join: Some(join(random)), ..without_delay(job) };
        }
        (group, job.into())
    }

    /// Draws what a worker does with a job that it holds. Often it goes on as if nothing had happened, also after a
    /// cancel.
    fn next_running_job_request(&mut self, random: &mut Random, client: usize, position: usize) -> Drawn {
        let drawn = random.below(100);
        let held = &mut self.clients[client].running;
        let goes_on = drawn >= 68 || random.chance(80);
        let (group, queue, delivery) = if goes_on { held[position].clone() } else { held.remove(position) };
        let Delivery { id, token, .. } = delivery;
        let (receipt, delay_ms) = (delivery.receipt(), sometimes(random, 600, 20, 800));
        let if_delivery = Some(QueueReceipt { queue: queue.clone(), receipt });
        let request = match drawn {
            0..8 => GiveBack { queue, receipts: vec![receipt] }.into(),
            8..44 => Ack { queue, which: AckWhich::Receipt { id, token }, if_token: None }.into(),
            44..58 => {
                let (delay_ms, reject) = (Some(delay_ms as u32), random.chance(300));
                Nack { queue, receipt, delay_ms, reject, ..Nack::default() }.into()
            }
            58..62 => Decline::new(queue, receipt, "unknown task").waits_for_suspect(drawn == 61).into(),
            62..68 => Snooze { queue, receipt, delay_ms, hold: random.chance(300) }.into(),
            68..78 => CancelJob { queue, job: WhichJob::Id(id) }.into(),
            78..88 => Submit { if_delivery, ..self.job(random, queue) }.into(),
            _ => {
                let put = Put { key: self.name(random, 'k', group), value: self.value(random), ..Put::default() };
                Transact { if_delivery, ..Transact::write(CacheWrite::Put(put)) }.into()
            }
        };
        (group, request)
    }
}

fn options(random: &mut Random, queue: &str) -> EnqueueOptions {
    EnqueueOptions {
        key: one_of(random, &KEYS),
        tenant: one_of(random, &TENANTS),
        priority: sometimes(random, 300, 1, 2) as u8,
        delay_ms: if random.chance(30) { FAR_MS } else { sometimes(random, 200, 20, 1_500) },
        ttl_ms: if is_judged(queue) { 0 } else { sometimes(random, 300, 50, 2_000) },
        max_deliveries: DELIVERIES_MAX,
        ..EnqueueOptions::default()
    }
}

/// A job that can be a join.
fn without_delay(mut job: Submit) -> Submit {
    job.enqueue.options.iter_mut().for_each(|options| options.delay_ms = 0);
    Submit { unique: job.unique.map(|unique| Unique { key: unique.key, ..Unique::default() }), ..job }
}

fn join(random: &mut Random) -> Join {
    Join {
        members: random.below(4) as u32,
        on_dead: *random.pick(&[OnDead::Fail, OnDead::Count, OnDead::Wait]),
        on_cancelled: *random.pick(&[OnCancelled::Fail, OnCancelled::Count]),
        open_ms: random.between(300, 4_000) as u32,
    }
}

fn hold(random: &mut Random, queue: String) -> Hold {
    let (by, subject) = match random.below(5) {
        0 => (LimitBy::Queue, String::new()),
        1..3 => (LimitBy::Key, one_of(random, &KEYS[1..])),
        _ => (LimitBy::Tenant, one_of(random, &TENANTS[1..])),
    };
    Hold { queue, by, subject, for_ms: sometimes(random, 700, 20, 1_000) }
}

fn settings(random: &mut Random, queue: &str) -> Vec<Setting> {
    let rate = Rate { count: *random.pick(&[0, 0, 2, 3, 5, 10, 40]), per_ms: *random.pick(&[1_000, 1_000, 1_500]) };
    let mut settings = vec![
        Setting::Rate(rate),
        Setting::LimitBy(*random.pick(&[LimitBy::Queue, LimitBy::Key, LimitBy::Tenant])),
        Setting::InFlightMax(sometimes(random, 400, 1, 4) as u32),
    ];
    if !is_judged(queue) {
        settings.extend([
            Setting::Fair(random.chance(500)),
            Setting::KeyInFlightMax(random.below(3) as u32),
            Setting::AgeingMs(sometimes(random, 300, 100, 1_000) as u32),
            Setting::AgeMsMax(sometimes(random, 300, 300, 3_000)),
            Setting::DeadMsMax(sometimes(random, 500, 100, 2_000)),
            Setting::Overflow(*random.pick(&[Overflow::Reject, Overflow::DropOldest])),
            Setting::Expired(*random.pick(&[Expired::Drop, Expired::Bury])),
        ]);
    }
    settings.retain(|_| random.chance(800));
    settings.push(Setting::MessagesMax(*random.pick(&[10, 50, 100])));
    settings
}

/// Each name mostly has the same timing, as when the workers of a program start one after the other.
fn put_schedule(random: &mut Random, queue: String) -> PutSchedule {
    let schedule = one_of(random, &SCHEDULES);
    let (cron, zone, _) = if random.chance(800) { CRONS[0] } else { *random.pick(&CRONS) };
    let timing = match schedule == SCHEDULES[0] {
        true => Timing { every_ms: if random.chance(800) { 300 } else { 130 }, ..Timing::default() },
        false => Timing { cron: cron.to_owned(), zone: zone.to_owned(), every_ms: 0 },
    };
    let definition = Schedule {
        timing,
        body: schedule.clone().into(),
        options: Some(Box::new(options(random, &queue))),
        catch_up: *random.pick(&[CatchUp::One, CatchUp::Skip]),
        skip_if_unfinished: random.chance(300),
        ..Schedule::default()
    };
    PutSchedule { queue, schedule, definition: Box::new(definition) }
}
