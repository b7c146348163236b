//! From feature level 7, an entry names the task of each job. An older job has its task only in its body.

use trine_protocol::build::Build;
use trine_protocol::queue::{BatchJob, BatchMessage, EnqueueBatch, JobTask, Submit, Submitted, Unique};

use super::*;

impl Alone {
    /// A leader at level 6 with unique jobs of the task `mail`, which then reaches level 7.
    fn upgraded_with_holder() -> Self {
        let mut alone = Self::starting(Timing::default(), Recovered::default(), 0);
        alone.replica.group.setup.build = Build { level_max: 6, ..level::this_build(false) };
        (0..200).for_each(|_| alone.wait());
        assert_eq!(alone.replica.group.roster.level(), 6);
        assert!(!alone.send_unique("mail").unwrap().duplicate);
        assert_eq!(alone.send_batch("mail"), Ok(vec![]));
        alone.replica.group.setup.build = level::this_build(false);
        (0..200).for_each(|_| alone.wait());
        assert_eq!(alone.replica.group.roster.level(), 7);
        alone
    }

    fn send_unique(&mut self, task: &str) -> Result<Submitted, Error> {
        let body = format!(r#"{{"task":"{task}","args":[]}}"#).into();
        let unique = Some(Unique { key: "user:7".into(), ..Unique::default() });
        self.request(1, Submit { unique, ..Submit::new(Enqueue { queue: "q".into(), body, ..Enqueue::default() }) });
        match self.answer()? {
            Response::Submit(submitted) => Ok(submitted),
            other => panic!("{other:?}"),
        }
    }

    /// Sends three jobs with keys of their own, and returns the code for each that is refused.
    fn send_batch(&mut self, task: &str) -> Result<Vec<ErrorCode>, ErrorCode> {
        let message = |number| {
            let unique = Some(Unique { key: format!("order:{number}"), ..Unique::default() });
            let job = Some(Box::new(BatchJob { unique, ..BatchJob::default() }));
            BatchMessage { job, ..BatchMessage::new(format!(r#"{{"task":"{task}","args":[]}}"#)) }
        };
        self.request(1, EnqueueBatch::new("q", (0..3).map(message)));
        let Response::EnqueueBatch(batch) = self.answer().map_err(|error| error.code)? else { panic!() };
        Ok(batch.results(3).into_iter().filter_map(|result| Some(result.err()?.code)).collect())
    }

    fn answer(&mut self) -> Result<Response, Error> {
        while let Some(Fetch { ticket, keys, .. }) = self.fetches.pop() {
            let records = keys.into_iter().map(|key| (key.clone(), self.store.get(&key).cloned())).collect();
            self.handle(Input::Fetched { ticket, records, damaged: Vec::new() });
        }
        self.wait();
        self.replies.remove(&RequestId(1)).expect("an answer")
    }
}

#[test]
fn a_holder_from_level_6_swallows_no_job_of_another_task() {
    for is_body_on_disk in [false, true] {
        let mut alone = Alone::upgraded_with_holder();
        if is_body_on_disk {
            (100..110).for_each(|id| alone.enqueue(id, "other", "x"));
        }
        assert_eq!(alone.send_unique("invoice").unwrap_err().code, ErrorCode::Overloaded);
        assert_eq!(alone.send_unique("invoice").unwrap_err().code, ErrorCode::UniqueHeld);
        assert!(alone.send_unique("mail").unwrap().duplicate);
    }
}

#[test]
fn a_batch_waits_as_a_whole_until_the_tasks_of_its_old_holders_are_read() {
    let mut alone = Alone::upgraded_with_holder();
    assert_eq!(alone.send_batch("invoice"), Err(ErrorCode::Overloaded));
    assert_eq!(alone.send_batch("invoice"), Ok(vec![ErrorCode::UniqueHeld; 3]));
    assert_eq!(alone.send_batch("mail"), Ok(vec![]));
}

/// The entry that a leader writes for a job of the task `mail`, if the cluster has this level.
fn entry_at(level: u32, task: Option<JobTask>) -> Once {
    let mut alone = Alone::unsettled(Recovered::default(), 7_000_000);
    alone.replica.group.machine = Machine::default();
    alone.replica.group.roster.raised = Some(roster::Raised { level, version: String::new(), founded_at: None });
    let options = task.is_some().then(|| Box::new(EnqueueOptions { task, ..EnqueueOptions::default() }));
    let enqueue = Enqueue { queue: "q".into(), body: r#"{"task":"mail","args":[]}"#.into(), options, if_token: None };
    let once = Once::new(7, 1, 1, Operation::Queue(queue::Command::Enqueue(enqueue)));
    match leader::requests::entry_for(&alone.replica.group, alone.now, Default::default(), once) {
        Command::Once(once) => once,
        other => panic!("{other:?}"),
    }
}

fn task_in(mut once: Once) -> Option<JobTask> {
    once.operation.options_mut().next()?.task.clone()
}

#[test]
fn an_entry_names_its_task_only_from_level_7_and_as_the_sender_has_declared_it() {
    let read = JobTask { name: "mail".into(), has_arguments: true, reports_outcome: false };
    let declared = JobTask { reports_outcome: true, ..read.clone() };
    assert_eq!(task_in(entry_at(6, None)), None);
    assert_eq!(task_in(entry_at(7, None)), Some(read));
    assert_eq!(task_in(entry_at(7, Some(declared.clone()))), Some(declared));
}

#[test]
fn a_send_that_is_repeated_after_the_level_has_risen_is_recognised() {
    let first = entry_at(6, None).fingerprint().expect("a digest");
    assert!(!entry_at(7, None).differs_from(first));
}

#[test]
fn a_job_from_a_leader_that_has_not_learnt_of_level_7_keeps_its_key_to_its_task() {
    let mut alone = Alone::upgraded_with_holder();
    alone.enqueue(100, "other", "x");
    let unique = Some(Unique { key: "user:8".into(), ..Unique::default() });
    let job = |task: &str| {
        let body = format!(r#"{{"task":"{task}","args":[]}}"#).into();
        Submit { unique: unique.clone(), ..Submit::new(Enqueue { queue: "q".into(), body, ..Enqueue::default() }) }
    };
    let unnamed = Once::new(77, 1, 1, Operation::of(job("mail").into()).unwrap());
    for command in [Command::OpenSessionAs(77, 60_000), Command::Once(unnamed)] {
        alone.replica.group.raft.propose(alone.now, trine_primitives::record::encode(&command).into()).unwrap();
        alone.wait();
    }

    alone.request(1, job("invoice"));
    assert_eq!(alone.answer().unwrap_err().code, ErrorCode::Overloaded);
    alone.request(1, job("invoice"));
    assert_eq!(alone.answer().unwrap_err().code, ErrorCode::UniqueHeld);
}
