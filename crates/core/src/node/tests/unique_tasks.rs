//! A unique job that was stored below feature level 7 has its task only in its body.

use trine_protocol::build::Build;
use trine_protocol::queue::{Submit, Submitted, Unique};

use super::*;

impl Alone {
    /// A leader at level 6 with a unique job of the task `mail`, which then reaches level 7.
    fn upgraded_with_holder() -> Self {
        let mut alone = Self::starting(Timing::default(), Recovered::default(), 0);
        alone.replica.group.setup.build = Build { level_max: 6, ..level::this_build(false) };
        (0..200).for_each(|_| alone.wait());
        assert_eq!(alone.replica.group.roster.level(), 6);
        assert!(!alone.send_unique("mail").unwrap().duplicate);
        alone.replica.group.setup.build = level::this_build(false);
        (0..200).for_each(|_| alone.wait());
        assert_eq!(alone.replica.group.roster.level(), 7);
        alone
    }

    fn send_unique(&mut self, task: &str) -> Result<Submitted, Error> {
        let body = format!(r#"{{"task":"{task}","args":[]}}"#).into();
        let unique = Some(Unique { key: "user:7".into(), ..Unique::default() });
        self.request(1, Submit { unique, ..Submit::new(Enqueue { queue: "q".into(), body, ..Enqueue::default() }) });
        while let Some(Fetch { ticket, keys, .. }) = self.fetches.pop() {
            let records = keys.into_iter().map(|key| (key.clone(), self.store.get(&key).cloned())).collect();
            self.handle(Input::Fetched { ticket, records, damaged: Vec::new() });
        }
        self.wait();
        match self.replies.remove(&RequestId(1)).expect("an answer")? {
            Response::Submit(submitted) => Ok(submitted),
            other => panic!("{other:?}"),
        }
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
