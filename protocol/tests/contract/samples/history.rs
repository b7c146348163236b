//! Samples of the history of jobs, and of the list of workers.

use trine_protocol::queue::*;
use trine_protocol::{Request, Response};

use super::answers;

const AT_MS: u64 = 1_800_000_000_000;

/// A value of a struct that other crates cannot build by naming its fields.
macro_rules! with {
    ($type:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        let mut made = $type::default();
        $(made.$field = $value;)*
        made
    }};
}

fn report() -> AttemptReport {
    with!(AttemptReport {
        receipt: Receipt { id: 41, token: 45 },
        traceback: "line 3".into(),
        outcome: "failed".into(),
        task: "ship".into(),
        error: "late".into(),
        result: "1".into(),
        duration_ms: 12,
        ago_ms: 3
    })
}

fn worker() -> WorkerProcess {
    let job = with!(RunningJob { queue: "mail".into(), id: 41, task: "ship".into(), for_ms: 12 });
    with!(WorkerProcess {
        instance: "5f3a".into(),
        name: "web1".into(),
        version: "go 0.5.0".into(),
        queues: vec!["mail".into()],
        concurrency: 8,
        uptime_ms: 900,
        running: vec![job]
    })
}

fn record() -> JobRecord {
    let place = |id| JobPlace { queue: "mail".into(), id };
    let attempt = with!(AttemptRecord {
        worker: "web1".into(),
        began_ms: AT_MS + 1,
        ended_ms: AT_MS + 9,
        outcome: "failed".into(),
        error: "late".into(),
        traceback: "line 3".into()
    });
    let step = with!(StepRecord { name: "pay".into(), value: "1".into(), failures: 2, job: Some(place(42)) });
    with!(JobRecord {
        queue: "mail".into(),
        id: 41,
        task: "ship".into(),
        state: "dead".into(),
        arguments: "17".into(),
        unique: "order:17".into(),
        sent_ms: AT_MS,
        attempt_count: 1,
        attempts: vec![attempt],
        steps: vec![step],
        parent: Some(place(40)),
        children: vec![place(42)],
        earlier: vec![place(7)],
        moved_to: Some(place(50)),
        recorded: true,
        withheld: vec!["result".into()]
    })
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let filter = with!(JobFilter {
        queue: "mail".into(),
        ids: vec![41],
        state: "finished".into(),
        text: "17".into(),
        since_ms: AT_MS
    });
    let set = with!(SetRetention {
        group: 2,
        queue: "mail".into(),
        keep_ms: Some(60_000),
        messages: Some(true),
        values: Some(false)
    });
    let unrecorded = with!(SearchMessages { queue: "mail".into(), recorded_since_ms: Some(AT_MS) });
    let ended = with!(JobFilter { ended_since_ms: AT_MS, ended_until_ms: AT_MS + 9, tenant: "acme".into() });
    let logged = with!(AttemptReport { receipt: Receipt { id: 41, token: 45 }, log: "charged 17".into() });
    let rerun = with!(RerunJob { queue: "mail".into(), id: 41, dedup_id: "rerun:5f3a".into() });
    vec![
        ("set retention", set.into()),
        ("show retention", ShowRetention::new(2, "mail").into()),
        ("erase history of a job", EraseHistory::job("mail", 41).into()),
        ("erase history of a queue", EraseHistory::queue("mail", 2).into()),
        ("report attempts", ReportAttempts::new("mail", vec![report()]).into()),
        ("show tasks", ShowTasks::new("mail").into()),
        ("search jobs", SearchJobs::new(filter, 20).into()),
        ("search messages: without a history", unrecorded.into()),
        ("show job record", ShowJobRecord::new("mail", 41).into()),
        ("announce worker", with!(AnnounceWorker { worker: worker() }).into()),
        ("list workers", with!(ListWorkers { queue: "mail".into() }).into()),
        ("erase history under a prefix", with!(EraseHistory { queue: "shop.".into(), is_prefix: true }).into()),
        ("report attempts: a log", ReportAttempts::new("mail", vec![logged]).into()),
        ("search jobs: by end and tenant", SearchJobs::new(ended, 20).into()),
        ("erase jobs", EraseJobs::new("mail", Some(41)).into()),
        ("rerun job", rerun.into()),
        ("list retentions", ListRetentions::default().into()),
    ]
}

answers! {
    let retention = with!(Retention { keep_ms: 60_000, values: true, index: 50 });
    let sample = with!(TaskSample { at_ms: AT_MS, done: 1, failed: 2, timed: 3, total_ms: 40, begun: 5, waited_ms: 60 });
    let task = with!(TaskTraffic { task: "ship".into(), is_celery: true, samples: vec![sample], reports: vec![report()] });
    let found = with!(JobsFound { jobs: vec![record()], next: "kwDA".into(), complete_since_ms: AT_MS });
    let shown = with!(JobRecordShown { job: Some(record().into()), complete_since_ms: AT_MS });
    let listed = with!(ListedWorker { worker: worker(), identity: "shop".into(), silent_ms: 700 });
    let given_up = with!(JobBrief { state: JobState::Dead, given_up: true });
    let place = |id| JobPlace { queue: "mail".into(), id };
    let erased = with!(JobsErased { jobs: vec![place(41)], queues: vec!["mail".into()], records: 1, results: 2 });
    let rerun = with!(JobRerun { job: Some(place(50)), origin: place(41), given_up: true });
    let line = with!(RetentionLine { queue: "shop.*".into(), keep_ms: Some(60_000), values: Some(false) });
    let attempts = vec![with!(AttemptRecord { outcome: "done".into(), log: "charged 17".into() })];
    let unsearched = Some(with!(Unsearched { jobs: 2, groups: 1 }));
    let in_part = with!(JobsFound { jobs: vec![with!(JobRecord { attempts: attempts })], unsearched: unsearched });
    [
        ("answer to set retention", Response::SetRetention(RetentionSet::default())),
        ("answer to show retention", Response::ShowRetention(retention)),
        ("answer to erase history", Response::EraseHistory(HistoryErased::default())),
        ("answer to report attempts", Response::ReportAttempts(AttemptsReported::default())),
        ("answer to show tasks", Response::ShowTasks(with!(TasksShown { now_ms: AT_MS, tasks: vec![task] }))),
        ("answer to search jobs", Response::SearchJobs(found)),
        ("answer to show job record", Response::ShowJobRecord(shown)),
        ("answer to announce worker", Response::AnnounceWorker(WorkerAnnounced::default())),
        ("answer to list workers", Response::ListWorkers(with!(Workers { workers: vec![listed] }))),
        ("answer to show jobs: given up", Response::ShowJobs(JobsShown::new(vec![given_up]))),
        ("answer to search jobs: in part", Response::SearchJobs(in_part)),
        ("answer to erase jobs", Response::EraseJobs(erased)),
        ("answer to rerun job", Response::RerunJob(rerun)),
        ("answer to list retentions", Response::ListRetentions(with!(Retentions { retentions: vec![line] }))),
    ]
}
