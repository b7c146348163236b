//! A user's function behind one type. All of it runs on the caller's runtime, also the conversions from and to JSON.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::arguments::{Body, Misfit};
use crate::error::to_json;
use crate::failure::{Failure, Fault, Outcome};
use crate::job::{Attempt, CURRENT, Job};
use crate::task::{Settings, Task};

type Running = Pin<Box<dyn Future<Output = Outcome> + Send>>;

pub(super) struct Handler {
    pub(super) task: Settings,
    /// Starts the handler. The `bool` is true if the worker has to store the result.
    start: Box<dyn Fn(Body, Job, bool) -> Running + Send + Sync>,
}

impl Handler {
    pub(super) fn new<A, O, F>(task: &Task<A, O>, function: impl Fn(A, Job) -> F + Send + Sync + 'static) -> Self
    where
        A: DeserializeOwned + 'static,
        O: Serialize + 'static,
        F: Future<Output = Result<O, Failure>> + Send + 'static,
    {
        let Settings { name, ignores_unknown_fields, .. } = task.settings;
        let start = move |body: Body, job, keeps_result| -> Running {
            let running = match body.unpack(ignores_unknown_fields) {
                Ok(args) => function(args, job),
                Err(misfit) => return Box::pin(ready(outcome_of_misfit(name, misfit))),
            };
            Box::pin(async move {
                match running.await {
                    Ok(output) if keeps_result => outcome_with_result(&output),
                    Ok(_) => Outcome::Done(None),
                    Err(failure) => failure.into(),
                }
            })
        };
        Self { task: task.settings.clone(), start: Box::new(start) }
    }

    /// Runs until the function returns, or until a step ends the attempt.
    pub(super) async fn run(self: Arc<Self>, body: Body, attempt: Arc<Attempt>, keeps_result: bool) -> Outcome {
        let running = async {
            let branch = Arc::default();
            let job = Job { attempt: attempt.clone(), branch: Arc::clone(&branch) };
            attempt.run_handler(&branch, (self.start)(body, job, keeps_result)).await
        };
        CURRENT.scope(attempt.clone(), running).await
    }
}

fn outcome_of_misfit(task: &str, misfit: Misfit) -> Outcome {
    let decline = |what: String, alternative| {
        let advice = format!("deploy a worker that knows it, or {alternative}");
        Outcome::Declined(format!("unknown {what} in a job of task '{task}': {advice}"))
    };
    match misfit {
        Misfit::UnknownField(name) => decline(format!("field '{name:.100}'"), "let the task ignore unknown fields"),
        Misfit::UnknownVariant(name) => decline(format!("field value '{name:.100}'"), "cancel the job"),
        Misfit::ExtraArgument(position) => decline(format!("field 'args[{position}]'"), "cancel the job"),
        Misfit::Invalid(why) => Outcome::Failed(Fault::new(format!("the arguments do not fit task '{task}': {why}"))),
    }
}

fn outcome_with_result(output: &impl Serialize) -> Outcome {
    match to_json("the result", output) {
        Ok(json) => Outcome::Done(Some(json.into())),
        Err(error) => Outcome::Unstored(error.to_string()),
    }
}
