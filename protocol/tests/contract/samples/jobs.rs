//! Samples of the commands for jobs, limits and schedules.

use trine_protocol::queue::*;
use trine_protocol::{Request, Response};

use super::answers;

const RECEIPT: Receipt = Receipt { id: 41, token: 45 };

#[allow(clippy::needless_update, reason = "a new setting leaves these bytes as they are")]
fn limits() -> QueueLimits {
    let rate = Some(Rate { count: 10, per_ms: 1_000 });
    QueueLimits { rate, in_flight_max: 4, by: LimitBy::Key, dead_ms_max: 86_400_000, ..QueueLimits::default() }
}

fn sent_to_two_replicas() -> JobSent {
    let mut sent = JobSent::new(Submitted { id: 44, ..Submitted::default() });
    sent.reached = Some(Durability { term: 2, index: 44, replicas: 2, voters: 3, flushed: true });
    sent
}

fn mail() -> String {
    "mail".to_owned()
}

fn nightly() -> String {
    "nightly".to_owned()
}

fn job() -> Submit {
    Submit::new(Enqueue { queue: mail(), body: "{}".into(), ..Enqueue::default() })
}

fn timing() -> Timing {
    Timing { cron: "0 3 * * *".into(), zone: "Europe/Berlin".into(), every_ms: 0 }
}

fn definition() -> Box<Schedule> {
    Box::new(Schedule {
        timing: timing(),
        body: "{}".into(),
        headers: vec![Header::new("a", "b")],
        options: Some(Box::new(EnqueueOptions { priority: 7, ..EnqueueOptions::default() })),
        keep_ms: 60_000,
        catch_up: CatchUp::Skip,
        skip_if_unfinished: true,
        source: "shop".into(),
    })
}

fn line() -> ScheduleLine {
    let runs = Runs {
        last_ms: 1_800_000_000_000,
        last_id: 41,
        sent: 9,
        skipped: 1,
        missed: 2,
        trouble: "full".into(),
        ended: false,
    };
    let (timing, source, next_ms) = (timing(), "shop".into(), 1_800_086_400_000);
    ScheduleLine {
        schedule: nightly(),
        queue: mail(),
        timing,
        source,
        paused: false,
        next_ms,
        runs,
        window: None,
        foreign: false,
    }
}

fn window() -> ScheduleWindow {
    ScheduleWindow::new(1_800_000_000_000, 1_900_000_000_000, 60_000)
}

fn settings() -> Vec<Setting> {
    let weight = TenantWeight { tenant: "eu".into(), weight: 3 };
    vec![
        Setting::MaxDeliveries(5),
        Setting::BackOff(BackOff::Fixed { ms: 100 }),
        Setting::VisibilityMs(10_000),
        Setting::MessagesMax(1_000),
        Setting::BytesMax(1 << 20),
        Setting::AgeMsMax(60_000),
        Setting::Overflow(Overflow::DropOldest),
        Setting::Expired(Expired::Bury),
        Setting::DedupWindowMs(1_000),
        Setting::AgeingMs(500),
        Setting::KeyInFlightMax(2),
        Setting::Fair(true),
        Setting::Weights(vec![weight.clone()]),
        Setting::Weight(weight),
    ]
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let unique = Submit {
        headers: vec![Header::new("a", "b")],
        if_delivery: Some(QueueReceipt { queue: mail(), receipt: RECEIPT }),
        unique: Some(Unique { key: "digest:7".into(), replace: true, latest_ms: 60_000 }),
        keep_ms: 3_600_000,
        ..job()
    };
    let join = Some(Join { members: 3, on_dead: OnDead::Wait, on_cancelled: OnCancelled::Count, open_ms: 5_000 });
    let member = Some(Member { queue: mail(), id: 41, place: 2 });
    let digest = Submit { unique: Some(Unique { key: "digest:7".into(), ..Unique::default() }), ..job() };
    let fence = trine_protocol::lock::Fence { resource: "{mail}row".into(), token: 7 };
    let key = WhichJob::Unique("digest:7".into());
    let change = ScheduleChange::Pause;
    let list = ListSchedules {
        group: 2,
        queue_prefix: "m".into(),
        after_schedule: nightly(),
        after_queue: mail(),
        schedule: nightly(),
    };
    vec![
        ("submit, unique", unique.into()),
        ("submit, a join", Submit { join, ..job() }.into()),
        ("submit, a member", Submit { member, ..job() }.into()),
        ("show job", ShowJob { wait_ms: 20_000, as_consumer: true, ..ShowJob::new(mail(), 41) }.into()),
        ("show job with its result", ShowJob { with_result: true, ..ShowJob::new(mail(), 41) }.into()),
        ("cancel job", CancelJob { queue: mail(), job: key }.into()),
        ("submit fenced", SubmitFenced::new(job(), fence.clone()).into()),
        ("take step", TakeStep::new(mail(), RECEIPT, "charge", StepAction::Run("true".into())).into()),
        ("update steps", UpdateSteps::new(mail(), RECEIPT, StepChange::Fail(StepFailure::new("ship", "{}"))).into()),
        (
            "update steps, unstored result",
            UpdateSteps::new(mail(), RECEIPT, StepChange::RejectUnstored("NaN".into())).into(),
        ),
        ("signal", Signal::new(mail(), WhichJob::Id(41), "approved", "true").into()),
        ("run job", RunJob { queue: mail(), job: WhichJob::Id(41) }.into()),
        ("list members", ListMembers { queue: mail(), id: 41, from: 1_000 }.into()),
        ("amend", Amend { queue: mail(), settings: settings(), if_queue: None }.into()),
        (
            "amend, the limits",
            Amend { queue: mail(), settings: limits().settings()[..4].to_vec(), if_queue: None }.into(),
        ),
        ("snooze", Snooze { queue: mail(), receipt: RECEIPT, delay_ms: 30_000, hold: true }.into()),
        ("hold", Hold { queue: mail(), by: LimitBy::Tenant, subject: "eu".into(), for_ms: 30_000 }.into()),
        ("delete queue", DeleteQueue::new(mail()).into()),
        ("delete queue if it is empty", DeleteQueue { if_empty: true, ..DeleteQueue::new(mail()) }.into()),
        ("put schedule", PutSchedule { queue: mail(), schedule: nightly(), definition: definition() }.into()),
        ("change schedule", ChangeSchedule { queue: mail(), schedule: nightly(), change }.into()),
        ("show schedule", ShowSchedule { queue: mail(), schedule: nightly() }.into()),
        ("list schedules", list.into()),
        (
            "put schedule within",
            PutScheduleWithin::new(
                PutSchedule { queue: mail(), schedule: nightly(), definition: definition() },
                window(),
            )
            .into(),
        ),
        ("submit, again", digest.clone().again().into()),
        ("amend, a burst", Amend::new(mail(), vec![Setting::Burst(20)]).into()),
        ("decline", Decline::new(mail(), RECEIPT, "unknown task 'payout'").into()),
        ("show jobs", ShowJobs::new(mail(), vec![41, 44]).into()),
        ("send job", SendJob::new(job()).into()),
        ("send job, fenced and again", SendJob::new(digest).fence(fence).again().into()),
    ]
}

answers! {
    let shown = JobShown {
        max_deliveries: None,
        id: 41,
        state: JobState::Delayed,
        summary: "it waits".into(),
        message: Some(Box::default()),
        unique: "digest:7".into(),
        replaced_by: 0,
        join: Some(JoinLine { members: 9, sent: 8, unfinished: 4, dead: 1, done: 3 }),
        moves: None,
        run: None,
        result: None,
    };
    let job = Some(JobPlace { queue: mail(), id: 44 });
    let line_of_step = StepLine { name: "ship".into(), kind: StepKind::Call, left_ms: 50, job, ..StepLine::default() };
    let entry = StepEntry { step: line_of_step.clone(), awaited: true, ..StepEntry::default() };
    let history = StepHistory { key: "9f".into(), steps: vec![entry], ..StepHistory::default() };
    let steps = JobSteps { key: "9f".into(), steps: vec![line_of_step], blocks_key: false };
    let members = vec![MemberLine { place: 2, queue: mail(), id: 44, state: JobState::Done }];
    let schedule = ScheduleShown { line: Box::new(line()), definition: definition(), upcoming_ms: vec![1_800_086_400_000] };
    let ended = ScheduleLine { next_ms: 0, runs: Runs { ended: true, ..Runs::default() }, window: Some(window()), ..line() };
    let done = JobShown { id: 41, state: JobState::Done, result: Some("42".into()), ..JobShown::default() };
    let further = vec![FurtherCause { kind: "Rate".into(), sentence: "it waits".into(), ends_in_ms: 80 }];
    let explained = ExplainedQueue { summary: "it waits".into(), causes: Vec::new(), further };
    [
        ("answer to submit", Response::Submit(Submitted { id: 44, duplicate: false, running: false, replaced: 41 })),
        ("answer to show job", Response::ShowJob(shown)),
        ("answer to show job, with a result", Response::ShowJob(done)),
        ("answer to cancel job", Response::CancelJob(JobCancelled { id: 41, was: JobState::Running })),
        ("answer to submit fenced", Response::SubmitFenced(FencedSubmitted::default())),
        ("answer to take step", Response::TakeStep(steps)),
        ("answer to update steps", Response::UpdateSteps(history)),
        ("answer to signal", Response::Signal(Signalled { id: 41, duplicate: true, late: false })),
        ("answer to run job", Response::RunJob(JobReadied { id: 41, was: JobState::Dead })),
        ("answer to list members", Response::ListMembers(Members { members, more: true })),
        ("answer to amend", Response::Amend(Amended { made: true, policy: Box::default(), limits: limits() })),
        ("answer to snooze", Response::Snooze(Snoozed { held: Some(LimitBy::Key) })),
        ("answer to hold", Response::Hold(Held { left_ms: 30_000 })),
        ("answer to delete queue", Response::DeleteQueue(QueueDeleted { existed: true, messages: 7 })),
        ("answer to put schedule", Response::PutSchedule(SchedulePut { made: false, changed: true })),
        ("answer to change schedule", Response::ChangeSchedule(ScheduleChanged { was_paused: true })),
        ("answer to show schedule", Response::ShowSchedule(schedule)),
        ("answer to list schedules", Response::ListSchedules(Schedules { schedules: vec![line()], more: false })),
        ("answer to show queue, with limits", Response::ShowQueue(QueueShown { limits: Some(limits()), ..QueueShown::default() })),
        ("answer to explain queue, further causes", Response::ExplainQueue(explained)),
        ("answer to put schedule within", Response::PutScheduleWithin(SchedulePutWithin { put: SchedulePut { made: true, changed: true } })),
        ("answer to list schedules, one that has ended", Response::ListSchedules(Schedules { schedules: vec![ended], more: false })),
        ("answer to amend, a burst", Response::Amend(Amended { made: false, policy: Box::default(), limits: QueueLimits { burst: 20, ..limits() } })),
        ("answer to decline", Response::Decline(Declined::new(MessageState::Delayed, 1_000, false))),
        ("answer to show jobs", Response::ShowJobs(JobsShown::new(vec![JobBrief::new(JobState::Running, Suspicion::Suspect)]))),
        ("answer to send job that tells its replicas", Response::SendJob(sent_to_two_replicas())),
        ("answer to send job", Response::SendJob(JobSent::new(Submitted { id: 44, duplicate: true, running: true, replaced: 0 }))),
    ]
}
