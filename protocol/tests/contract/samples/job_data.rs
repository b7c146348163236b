//! Samples of the commands for the data of a job: its steps, calls, progress and events.

use trine_protocol::queue::*;
use trine_protocol::{Request, Response};

use super::answers;

const RECEIPT: Receipt = Receipt { id: 41, token: 45 };

fn call() -> CallJob {
    let job = Submit::new(Enqueue { queue: "mail".into(), body: "{}".into(), ..Enqueue::default() });
    let mut call = CallJob::new("mail", RECEIPT, "ship", job);
    call.may_wait = true;
    call
}

fn called_job() -> JobPlace {
    JobPlace { queue: "mail".into(), id: 44 }
}

fn events_read() -> EventsRead {
    let restart = JobEvent { offset: 8, step: "write".into(), value: String::new(), restart: true };
    let word = JobEvent { offset: 9, step: "write".into(), value: "\"Dear\"".into(), restart: false };
    let mut read = EventsRead::default();
    (read.events, read.missed, read.after, read.state) = (vec![restart, word], 2, 9, JobState::Running);
    read
}

fn end_of_moved_stream() -> EventsRead {
    let mut read = EventsRead::default();
    (read.after, read.ended, read.state) = (9, true, JobState::Dead);
    (read.summary, read.moved_to) = ("it is a dead letter".into(), Some(called_job()));
    read
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let mut resume = ResumeSteps::new("mail", RECEIPT);
    (resume.known, resume.from) = ("9f.3".into(), 1_000);
    let mut save = SaveProgress::new("mail", RECEIPT, "0.5");
    (save.keep_ms, save.number, save.step) = (60_000, 3, Some("write".into()));
    let mut emit = EmitEvents::new("mail", RECEIPT, vec![NewEvent { step: "write".into(), value: "\"Dear\"".into() }]);
    (emit.emitted, emit.keep_ms) = (Some(7), 3_600_000);
    let step = StepName { kind: StepKind::Call, name: "ship".into() };
    let mut read_step = ReadJobValue::new("mail", 41, JobValue::Step(step));
    read_step.wait_ms = 20;
    let mut read_events = ReadEvents::new("mail", 41, 5);
    (read_events.wait_ms, read_events.as_consumer) = (25_000, true);
    vec![
        ("resume steps", resume.into()),
        ("call job", call().into()),
        ("begin call", BeginCall::new(&call(), true).into()),
        ("begin call, to another group", BeginCall::new(&call(), false).into()),
        ("take step, a sent job", TakeStep::new("mail", RECEIPT, "ship", StepAction::Sent(called_job())).into()),
        ("save progress", save.into()),
        ("emit events", emit.into()),
        ("read job value", ReadJobValue::new("mail", 41, JobValue::Progress).into()),
        ("read job value, of a step", read_step.into()),
        ("read events", read_events.into()),
    ]
}

answers! {
    let waiting = StepLine { name: "ship".into(), kind: StepKind::Call, left_ms: 50, job: Some(called_job()), ..StepLine::default() };
    let done = StepLine { state: StepState::Done, value: "true".into(), left_ms: 0, ..waiting.clone() };
    let entry = StepEntry { step: done.clone(), ..StepEntry::default() };
    let history = StepHistory { key: "9f".into(), steps: vec![entry], ..StepHistory::default() };
    let resumed = StepsResumed { history, next: 2_000, version: "9f.4".into(), aged_ms: Some(250) };
    let large = StepLine { value: "\"Dear".into(), large: Some(LargeValue { number: 7, bytes: 70_000 }), ..done.clone() };
    let run = Some(Box::new(JobRun { terms: None, steps: vec![large], earlier_steps: Some(9_000) }));
    let shown = JobShown { id: 41, state: JobState::Running, run, ..JobShown::default() };
    let progress = {
        let mut read = JobValueRead::new(JobState::Running);
        (read.value, read.earlier) = (Some("0.5".into()), vec![called_job()]);
        read
    };
    [
        ("answer to resume steps", Response::ResumeSteps(resumed)),
        ("answer to call job", Response::CallJob(JobCalled::new(done))),
        ("answer to begin call", Response::BeginCall(CallBegun { step: waiting, blocks_key: false, is_sent: true, wait_ms: 20, inherited: Inherited { tenant: "acme".into(), priority: 3 } })),
        ("answer to show job, with a large value", Response::ShowJob(shown)),
        ("answer to save progress", Response::SaveProgress(ProgressSaved::default())),
        ("answer to emit events", Response::EmitEvents(EventsEmitted::new(9))),
        ("answer to read job value", Response::ReadJobValue(progress)),
        ("answer to read events", Response::ReadEvents(events_read())),
        ("answer to read events, of a job that has moved", Response::ReadEvents(end_of_moved_stream())),
    ]
}
