//! One step: a number of senders in a closed loop.
//!
//! ```text
//!   senders      | warm-up | measured | until the bystanders have ended | the last answers |
//!   bystanders | hold and renew       | release and acknowledge         |
//! ```
//!
//! A lease is longer than a step. The flood therefore outlasts the bystanders, so that a holder that cannot renew loses
//! its lock instead of being saved by the end of the step.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clock;
use crate::failure::Failure;
use crate::gauge::Gauge;
use crate::measurements::per_second;
use crate::nodes::{POLL_EVERY, retry};

use super::bystanders::{Bystanders, Harm, Stop, Stopper};
use super::targets::{Sender, Target};

/// Bytes of bodies after which the queue is purged. A longer step therefore takes no more disk space.
const BACKLOG_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The limit of the random pause after a first failure. It doubles with each further one, as in the SDKs of AWS.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// The limit of that pause after many failures.
const BACKOFF_MAX: Duration = Duration::from_secs(20);
/// Rest before a step, in which the nodes free what was purged.
const REST: Duration = Duration::from_millis(500);

/// What the senders of a step have achieved.
#[derive(Debug, Default, Serialize)]
pub(super) struct Sends {
    pub(super) concurrency: usize,
    /// Confirmed sends a second, in the measured time.
    pub(super) goodput: f64,
    /// Failures are counted in the whole step, because a deadline may be longer than the measured time.
    pub(super) refused: u64,
    pub(super) unknown: u64,
}

/// All that a step has measured.
#[derive(Debug, Default, Serialize)]
pub(super) struct Figures {
    #[serde(flatten)]
    pub(super) sends: Sends,
    pub(super) elections: Option<u64>,
    #[serde(flatten)]
    pub(super) harm: Harm,
}

/// Runs a step with bystanders.
pub(super) async fn run(
    target: &impl Target,
    value_bytes: u32,
    concurrency: usize,
    time: Duration,
) -> Result<Figures, Failure> {
    settle(target).await?;
    let terms_before = retry("reading the terms", async || target.terms().await).await?;
    let senders = target.senders(concurrency).await?;
    let bystanders = target.bystanders(&senders).await?;
    let (sends, harm) = flood(target, senders, bystanders, value_bytes, time).await;
    settle(target).await?;
    let terms_after = retry("reading the terms", async || target.terms().await).await?;
    let elections = terms_after.zip(terms_before).map(|(after, before)| after.saturating_sub(before));
    Ok(Figures { sends, elections, harm })
}

/// Runs a step without bystanders, and returns its confirmed sends a second.
pub(super) async fn goodput(
    target: &impl Target,
    value_bytes: u32,
    concurrency: usize,
    time: Duration,
) -> Result<f64, Failure> {
    settle(target).await?;
    let senders = target.senders(concurrency).await?;
    let (sends, _) = flood(target, senders, Bystanders::default(), value_bytes, time).await;
    Ok(sends.goodput)
}

async fn settle(target: &impl Target) -> Result<(), Failure> {
    retry("purging", async || target.purge().await).await?;
    sleep(REST).await;
    retry("waiting for the nodes", async || target.check_settled().await).await
}

async fn flood<T: Target>(
    target: &T,
    senders: Vec<T::Sender>,
    bystanders: Bystanders,
    value_bytes: u32,
    time: Duration,
) -> (Sends, Harm) {
    let concurrency = senders.len();
    let (gauge, stopper) = (Arc::new(Gauge::default()), Stopper::default());
    let start = |(sender, seed)| keep_sending(sender, seed, Arc::clone(&gauge), stopper.signal());
    let sending: JoinSet<()> = senders.into_iter().zip(0..).map(start).collect();
    let measuring = async {
        sleep(time / 5).await;
        let (began, done_before) = (clock::now(), gauge.read().done);
        sleep(time).await;
        let goodput = per_second(gauge.read().done - done_before, began.elapsed());
        (goodput, bystanders.end().await)
    };
    let (goodput, harm) = tokio::select! {
        measured = measuring => measured,
        never = keep_purging(target, &gauge, value_bytes) => match never {},
    };
    stopper.stop();
    sending.join_all().await;
    let counts = gauge.read();
    (Sends { concurrency, goodput, refused: counts.failed, unknown: counts.unknown }, harm)
}

async fn keep_sending(sender: impl Sender, seed: u64, gauge: Arc<Gauge>, mut stop: Stop) {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut backoff = BACKOFF_FIRST;
    while !stop.has_come() {
        let began = clock::now();
        let Err(setback) = sender.send().await else {
            gauge.succeeded(began.elapsed());
            backoff = BACKOFF_FIRST;
            continue;
        };
        gauge.failed(setback.failure.unknown);
        let jitter = backoff.mul_f64(random.random());
        stop.sleep(setback.retry_after.map_or(jitter, |asked| asked + jitter.min(asked))).await;
        backoff = BACKOFF_MAX.min(2 * backoff);
    }
}

/// A purge that fails in the flood is tried again.
async fn keep_purging(target: &impl Target, gauge: &Gauge, value_bytes: u32) -> Infallible {
    let mut purged = 0;
    loop {
        sleep(POLL_EVERY).await;
        // In an overload, many sends are stored although their confirmation comes too late.
        let counts = gauge.read();
        let stored = counts.done + counts.unknown;
        let backlog_bytes = (stored - purged) * u64::from(value_bytes);
        if backlog_bytes >= BACKLOG_BYTES_MAX && target.purge().await.is_ok() {
            purged = stored;
        }
    }
}
