//! Acquire and release locks. `--verify` checks the grants by the rules of [`crate::checks::lock`].

use std::time::Duration;

use trine_protocol::client::Client;
use trine_protocol::lock::{Acquire, Granted, Release};
use trine_protocol::operations::answer;
use trine_protocol::{ErrorCode, Response};

use super::Target;
use crate::arguments::Native;
use crate::checks::Findings;
use crate::checks::lock::{Gone, Grant, LockLedger};
use crate::clock;
use crate::failure::Failure;
use crate::workload::{Worker, Workload};

/// Lease of each grant: far longer than a round, so that a lease only expires if something went wrong.
const LEASE_MS: u32 = 10_000;
/// With `--verify`, one grant in this many is held for [`VERIFY_HOLD`]: holds of no length cannot overlap.
const VERIFY_HOLD_ONE_IN: u64 = 16;
/// How long those grants are held.
const VERIFY_HOLD: Duration = Duration::from_millis(5);

/// The locks of a run, and with `--verify` the ledger of their grants.
#[derive(Debug)]
pub(crate) struct LockWorkload {
    target: Target,
    hold: Duration,
    ledger: Option<LockLedger>,
}

impl LockWorkload {
    /// Locks that only this run uses. Each is in a namespace of its own, so that they spread over the Raft groups.
    ///
    /// # Errors
    /// If the popularity of the names is invalid.
    pub(crate) fn new(native: &Native, run: u64, hold: Duration, verify: bool) -> Result<Self, Failure> {
        let target = Target::new(native, |index| format!("loadgen-{index}/{run:x}"))?;
        Ok(Self { ledger: verify.then(|| LockLedger::new(target.names.len())), target, hold })
    }

    /// Acquires a lock. None if another client holds it: that is an answer, not a failure, and has a row of its own.
    async fn acquire(&self, worker: &mut Worker<Client>, lock: &str, client: &str) -> Result<Option<Granted>, Failure> {
        let connection = worker.connection.clone();
        let request = Acquire::new(lock, client, LEASE_MS);
        let acquiring = async move {
            match connection.call(request).await.and_then(answer::<Acquire>) {
                Ok(granted) => Ok(Some(granted)),
                Err(error) if error.code == ErrorCode::LockHeld => Ok(None),
                Err(error) => Err(Failure::from(error)),
            }
        };
        let name = |result: &Result<Option<Granted>, Failure>| match result {
            Ok(None) => "acquire held",
            _ => "acquire",
        };
        worker.measured_as(name, acquiring).await
    }

    async fn hold(&self, worker: &mut Worker<Client>) {
        let is_longer = self.ledger.is_some() && worker.chance(VERIFY_HOLD_ONE_IN) == 0;
        let hold = if is_longer { self.hold.max(VERIFY_HOLD) } else { self.hold };
        if !hold.is_zero() {
            tokio::time::sleep(hold).await;
        }
    }
}

/// The state of a grant that a release did not end, read from the answer.
fn gone(released: &Result<Response, Failure>) -> Option<Gone> {
    let is = |failure: &Failure, code: ErrorCode| failure.name == code.name();
    match released {
        Ok(Response::Release(released)) => (!released.was_held).then_some(Gone::NotHeld),
        Err(failure) if is(failure, ErrorCode::LockNotHeld) || is(failure, ErrorCode::StaleToken) => {
            Some(Gone::NotHeld)
        }
        Err(failure) if is(failure, ErrorCode::LockHeldByOther) => Some(Gone::OfAnother),
        _ => None,
    }
}

impl Workload for LockWorkload {
    type Connection = Client;

    async fn connect(&self, number: usize) -> Result<Client, Failure> {
        self.target.connect(number).await
    }

    async fn round(&self, worker: &mut Worker<Client>) -> bool {
        let index = self.target.popularity.pick(worker.random());
        let lock = &self.target.names[index];
        let client = format!("worker-{}", worker.number);
        let known_token = self.ledger.as_ref().map_or(0, |ledger| ledger.highest_token(index));
        let asked = clock::now();
        let granted = match self.acquire(worker, lock, &client).await {
            Ok(Some(granted)) => granted,
            Ok(None) => return false,
            Err(failure) => {
                if failure.unknown {
                    // The lock may have been granted all the same, and would then be blocked until its lease expires.
                    let release = Release { lock: lock.clone(), client, token: 0, ..Release::default() };
                    let released = worker.call(release).await;
                    if let (Some(ledger), Err(Failure { unknown: true, .. })) = (&self.ledger, released) {
                        ledger.may_release_later(index, worker.number);
                    }
                }
                return false;
            }
        };
        let token = granted.token;
        // Not the lease of the answer: a cluster that says 0 would escape the checks.
        let lease = Duration::from_millis(LEASE_MS.into());
        let grant = Grant { worker: worker.number, token, known_token, asked, lease };
        if let Some(ledger) = &self.ledger {
            ledger.granted(index, grant, clock::now());
        }
        self.hold(worker).await;
        if let Some(ledger) = &self.ledger {
            ledger.releasing(index, worker.number, token);
        }
        let release = Release { lock: lock.clone(), client, token, ..Release::default() };
        let released = worker.request("release", release).await;
        if let (Some(ledger), Some(gone)) = (&self.ledger, gone(&released)) {
            ledger.gone(index, grant, gone, clock::now());
        }
        released.is_ok()
    }

    async fn verify(&self, _worker: &mut Worker<Client>) -> Findings {
        self.ledger.as_ref().map(LockLedger::findings).unwrap_or_default()
    }
}
