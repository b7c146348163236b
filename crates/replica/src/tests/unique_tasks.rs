//! A unique job that was stored below feature level 7 has its task only in its body.

use trine_protocol::build::Build;
use trine_protocol::queue::{BatchJob, BatchMessage, EnqueueBatch, Submit, Submitted, Unique};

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
