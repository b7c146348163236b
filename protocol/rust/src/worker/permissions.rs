//! Asks the cluster which permissions the worker lacks, so that no job does its work and then dies for one.
//!
//! A *need* is a permission without which some jobs have to wait, written as a line of the access file. If a check
//! fails, the worker goes on with what it knew before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use trine_protocol::cluster::{CheckPermissions, PermissionsChecked};
use trine_protocol::operations::ask;
use trine_protocol::placement::Ring;
use trine_protocol::{Error, ErrorCode};

use super::intake::Handlers;
use super::service::Service;
use crate::clock;
use crate::retry::is_refusal;

/// The time between two checks while a need is missing.
pub(super) const RECHECK_AFTER: Duration = Duration::from_secs(2);
/// The time between two checks otherwise.
const CHECK_EVERY: Duration = Duration::from_secs(60);

pub(super) fn to_take(queue: &str) -> String {
    format!("queue:take {queue}")
}

/// The permission for the results of a queue, or of one partition.
pub(super) fn to_store_results(ring: &Ring, queue: &str) -> String {
    format!("cache:write {}*", ring.record_key(queue, 0).trim_end_matches('0'))
}

#[derive(Default)]
pub(super) struct Permissions {
    state: Mutex<State>,
    /// When the last check began. It is locked during a check.
    last_check: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Default)]
struct State {
    needs_of_tasks: Vec<Vec<String>>,
    /// Those of the tasks, and those that jobs have added.
    needs: BTreeSet<String>,
    /// The needs of the last check that a node has answered.
    checked: BTreeSet<String>,
    missing: BTreeSet<String>,
    /// The node has refused the check itself, as it does if a name is too long for a permission.
    is_refused: bool,
    logged_advice: Option<String>,
    logged_warnings: BTreeSet<String>,
}

impl Permissions {
    pub(super) fn new(ring: &Ring, queues: &BTreeMap<String, Handlers>) -> Self {
        let mut state = State::default();
        for (queue, handlers) in queues {
            for handler in handlers.values() {
                let mut needs = vec![to_take(queue)];
                if !handler.task.keep.is_zero() {
                    needs.push(to_store_results(ring, queue));
                }
                state.needs.extend(needs.iter().cloned());
                state.needs_of_tasks.push(needs);
            }
        }
        Self { state: Mutex::new(state), ..Self::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn may_take(&self, queue: &str) -> bool {
        !self.state().missing.contains(&to_take(queue))
    }

    pub(super) fn can_be_checked(&self) -> bool {
        !self.state().is_refused
    }
}

impl Service {
    /// Whether the worker is known to lack this need. Asks a node unless one has answered that before.
    pub(super) async fn lacks(&self, need: &str) -> bool {
        let is_checked = self.permissions.state().checked.contains(need);
        if !is_checked {
            self.permissions.state().needs.insert(need.to_owned());
            // Boxed, because every job would otherwise carry this rare request.
            Box::pin(self.check_permissions()).await;
        }
        self.permissions.state().missing.contains(need)
    }

    /// Checks now, and stops the worker if it can run no task. Callers that wait together share a request.
    pub(super) async fn check_permissions(&self) {
        let called = clock::now();
        let mut last_check = self.permissions.last_check.lock().await;
        if last_check.is_some_and(|began| began > called) {
            return;
        }
        let began = clock::now();
        let request = self.permissions.state().request();
        let Some(answer) = self.stopping.run_until_cancelled(ask(&self.client, request.clone())).await else { return };
        *last_check = Some(began);
        if answer.as_ref().is_err_and(|error| !is_refusal(error)) {
            return;
        }
        let noted = self.permissions.state().note(request, answer.ok());
        if let Err(error) = noted {
            self.stop_with(error.into());
        }
    }

    pub(super) async fn check_permissions_until_stopped(&self) {
        let mut due = clock::now() + CHECK_EVERY;
        while self.stopping.run_until_cancelled(sleep(RECHECK_AFTER)).await.is_some() {
            let has_all_needs = self.permissions.state().has_all_needs();
            if !has_all_needs || clock::now() >= due {
                self.check_permissions().await;
                due = clock::now() + CHECK_EVERY;
            }
        }
    }
}

impl State {
    fn has_all_needs(&self) -> bool {
        self.missing.is_empty()
    }

    fn request(&self) -> CheckPermissions {
        let mut request = CheckPermissions::default();
        request.needs.extend(self.needs.iter().cloned());
        request
    }

    /// Stores an answer, which is None for a refusal, and logs what is new. Fails if the worker can run no task.
    fn note(&mut self, request: CheckPermissions, answer: Option<PermissionsChecked>) -> Result<(), Error> {
        self.is_refused = answer.is_none();
        let answer = answer.unwrap_or_default();
        self.checked = BTreeSet::from_iter(request.needs);
        self.missing = BTreeSet::from_iter(answer.missing);
        for warning in answer.warnings {
            if self.logged_warnings.insert(warning.clone()) {
                tracing::warn!("{warning}");
            }
        }
        let advice = (!self.missing.is_empty()).then(|| self.advice(&answer.identity));
        if let Some(advice) = &advice {
            if self.needs_of_tasks.iter().all(|needs| needs.iter().any(|need| self.missing.contains(need))) {
                let message = format!("the worker can run none of its tasks: {advice}");
                return Err(Error::new(ErrorCode::Forbidden, message));
            }
            if self.logged_advice.as_ref() != Some(advice) {
                tracing::warn!("{advice}");
            }
        }
        self.logged_advice = advice;
        Ok(())
    }

    fn advice(&self, identity: &str) -> String {
        let quoted = self.missing.iter().map(|line| serde_json::Value::from(line.as_str()).to_string());
        let lines = Vec::from_iter(quoted).join(", ");
        let effects = BTreeSet::from_iter(self.missing.iter().map(|line| effect_of_missing(line)));
        let effects = Vec::from_iter(effects).join("; ");
        format!("missing permissions: add to 'may' of [identity.{identity}]: {lines} (until then, {effects})")
    }
}

fn effect_of_missing(line: &str) -> &'static str {
    if line.starts_with("queue:take") {
        "the jobs of those queues wait"
    } else {
        "jobs whose result is to be stored wait"
    }
}
