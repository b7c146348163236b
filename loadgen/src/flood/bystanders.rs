//! The work that a flood must not harm: locks that are held, jobs that run, and checks of the nodes' readiness.
//!
//! The senders keep the generator's main thread busy, and its delays would count as the cluster's. The bystanders
//! therefore run on a thread of their own.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout, timeout_at};
use trine_protocol::error::Outcome;

use crate::clock;
use crate::failure::Failure;
use crate::measurements::Measurements;
use crate::rest::http::{Address, Response, User};

/// Locks that are held over the connections to each node.
pub(super) const LOCKS_PER_NODE: u32 = 10;
/// Time between two readiness checks of a node.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Longest wait for a readiness check, which is the default of Kubernetes.
const CHECK_MAX: Duration = Duration::from_secs(1);
/// Pause before a failed call for a lease is repeated.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

static THREAD: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a thread can be started")
});

/// Runs a future on the bystanders' thread. A connection stays on the thread that has opened it.
pub(super) async fn aside<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    THREAD.spawn(future).await.expect("the future does not panic")
}

/// Tells tasks to end.
#[derive(Default)]
pub(super) struct Stopper(watch::Sender<bool>);

/// The side of a [`Stopper`] that a task has.
pub(super) struct Stop(watch::Receiver<bool>);

impl Stopper {
    pub(super) fn signal(&self) -> Stop {
        Stop(self.0.subscribe())
    }

    pub(super) fn stop(&self) {
        self.0.send_replace(true);
    }
}

impl Stop {
    pub(super) fn has_come(&self) -> bool {
        *self.0.borrow()
    }

    /// Sleeps for this time, or until the task is to end.
    pub(super) async fn sleep(&mut self, time: Duration) {
        drop(timeout(time, self.0.wait_for(|stops| *stops)).await);
    }
}

/// What a lease is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Lock,
    Job,
}

/// A lock or a job, which its holder loses unless it renews it in time.
pub(super) trait Lease: Send + Sync + 'static {
    const KIND: Kind;
    /// How long it lasts without a renewal.
    const LASTS: Duration;
    const RENEW_EVERY: Duration;

    fn renew(&self) -> impl Future<Output = Result<(), Outcome>> + Send;
    /// Releases the lock, or acknowledges the job.
    fn end(&self) -> impl Future<Output = Result<(), Outcome>> + Send;
}

/// What the bystanders have suffered. A figure is missing if the system has no such bystander.
#[derive(Debug, Default, Serialize)]
pub(super) struct Harm {
    pub(super) renewal_p99_ms: Option<f64>,
    pub(super) lost_locks: Option<u64>,
    pub(super) repeated_jobs: Option<u64>,
    pub(super) failed_readiness_checks: Option<u64>,
}

/// What one bystander reports at its end.
enum Seen {
    Lease { kind: Kind, is_lost: bool, renewals: Vec<Duration> },
    Readiness { failed_checks: u64 },
}

/// The bystanders of a step.
#[derive(Default)]
pub(super) struct Bystanders {
    reporting: JoinSet<Seen>,
    background: JoinSet<()>,
    stopper: Stopper,
}

impl Bystanders {
    /// Holds leases that were asked for at `asked`. Their renewals are spread evenly, so that they sample the whole step.
    pub(super) fn hold<L: Lease>(&mut self, leases: Vec<L>, asked: Instant) {
        let spacing = L::RENEW_EVERY.div_f64(leases.len().max(1) as f64);
        for (lease, number) in leases.into_iter().zip(1..) {
            self.reporting.spawn_on(hold(lease, asked, spacing * number, self.stopper.signal()), THREAD.handle());
        }
    }

    pub(super) fn check_readiness(&mut self, nodes: &[Address], path: &'static str) {
        for node in nodes {
            self.reporting.spawn_on(keep_checking(node.clone(), path, self.stopper.signal()), THREAD.handle());
        }
    }

    /// Runs a task until all other bystanders have ended.
    pub(super) fn accompany(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.background.spawn_on(task, THREAD.handle());
    }

    /// Ends all leases and checks.
    pub(super) async fn end(self) -> Harm {
        self.stopper.stop();
        let (mut harm, mut lock_renewals) = (Harm::default(), Measurements::default());
        for seen in self.reporting.join_all().await {
            let (figure, count) = match seen {
                Seen::Readiness { failed_checks } => (&mut harm.failed_readiness_checks, failed_checks),
                Seen::Lease { kind: Kind::Job, is_lost, .. } => (&mut harm.repeated_jobs, is_lost.into()),
                Seen::Lease { kind: Kind::Lock, is_lost, renewals } => {
                    renewals.into_iter().for_each(|took| lock_renewals.record("renew", took, Ok(())));
                    (&mut harm.lost_locks, is_lost.into())
                }
            };
            *figure.get_or_insert(0) += count;
        }
        let p99_us = lock_renewals.operations().next().map(|(_, renewals)| renewals.latency_us(0.99));
        Harm { renewal_p99_ms: p99_us.map(|micros| micros as f64 / 1_000.0), ..harm }
    }
}

async fn hold<L: Lease>(lease: L, asked: Instant, first_renewal_after: Duration, mut stop: Stop) -> Seen {
    let mut expires = asked + L::LASTS;
    let mut renewals = Vec::new();
    stop.sleep(first_renewal_after).await;
    while !stop.has_come() {
        let began = clock::now();
        let renewed = timeout_at(expires.into(), renew(&lease)).await;
        // A renewal that was given up counts with its time too. Otherwise the worst ones would be missing.
        renewals.push(began.elapsed());
        let Ok(Some(sent)) = renewed else { return Seen::Lease { kind: L::KIND, is_lost: true, renewals } };
        expires = sent + L::LASTS;
        stop.sleep(L::RENEW_EVERY.saturating_sub(sent.elapsed())).await;
    }
    let has_ended = timeout_at(expires.into(), end(&lease)).await.unwrap_or(false);
    Seen::Lease { kind: L::KIND, is_lost: !has_ended, renewals }
}

/// Returns when the successful attempt was sent, or None if the cluster says that the lease is gone.
async fn renew(lease: &impl Lease) -> Option<Instant> {
    loop {
        let sent = clock::now();
        match lease.renew().await {
            Ok(()) => return Some(sent),
            Err(Outcome::Refused) => return None,
            Err(Outcome::NotDone | Outcome::Unknown) => sleep(REPEAT_PAUSE).await,
        }
    }
}

/// Returns false if the cluster says that the lease is gone, and no earlier attempt can be the reason.
async fn end(lease: &impl Lease) -> bool {
    let mut may_have_ended = false;
    loop {
        match lease.end().await {
            Ok(()) => return true,
            Err(Outcome::Refused) => return may_have_ended,
            Err(outcome) => may_have_ended |= outcome == Outcome::Unknown,
        }
        sleep(REPEAT_PAUSE).await;
    }
}

async fn keep_checking(node: Address, path: &'static str, mut stop: Stop) -> Seen {
    let user = User::new(&[node]);
    let mut failed_checks = 0;
    while !stop.has_come() {
        let began = clock::now();
        let answer = timeout(CHECK_MAX, check(&user, path)).await;
        failed_checks += u64::from(!matches!(answer, Ok(Ok(()))));
        stop.sleep(CHECK_EVERY.saturating_sub(began.elapsed())).await;
    }
    Seen::Readiness { failed_checks }
}

async fn check(user: &User, path: &'static str) -> Result<(), Failure> {
    user.get(0, path).await.and_then(Response::require_success).map(drop)
}

/// Fails unless all these nodes are ready now.
pub(super) async fn check_all(nodes: &[Address], path: &'static str) -> Result<(), Failure> {
    for node in nodes {
        check(&User::new(std::slice::from_ref(node)), path).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A job whose acknowledgements fail in these ways, and then succeed.
    struct Scripted(Mutex<std::vec::IntoIter<Outcome>>);

    impl Lease for Scripted {
        const KIND: Kind = Kind::Job;
        const LASTS: Duration = Duration::from_secs(60);
        const RENEW_EVERY: Duration = Duration::from_secs(60);

        async fn renew(&self) -> Result<(), Outcome> {
            Ok(())
        }

        async fn end(&self) -> Result<(), Outcome> {
            self.0.lock().unwrap().next().map_or(Ok(()), Err)
        }
    }

    #[tokio::test]
    async fn a_refused_acknowledgement_is_a_repeat_unless_an_earlier_one_may_have_arrived() {
        use Outcome::{NotDone, Refused, Unknown};
        for (failures, repeats) in [(vec![NotDone], 0), (vec![NotDone, Refused], 1), (vec![Unknown, Refused], 0)] {
            let mut bystanders = Bystanders::default();
            bystanders.hold(vec![Scripted(Mutex::new(failures.into_iter()))], clock::now());
            let harm = bystanders.end().await;
            assert_eq!((harm.repeated_jobs, harm.lost_locks), (Some(repeats), None));
        }
    }
}
