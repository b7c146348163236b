//! The locks and jobs that one client of Trine holds during a step, with their default lease and visibility timeout.
//!
//! A lock's guard would renew it out of sight, so these are bare grants, renewed as often as a guard does it.

use std::time::Duration;

use tokio::time::sleep;
use trine_protocol::Error;
use trine_protocol::client::Client;
use trine_protocol::client::lock::LEASE_DEFAULT;
use trine_protocol::error::Outcome;
use trine_protocol::limits::VISIBILITY_MS_DEFAULT;
use trine_protocol::queue::Delivery;

use crate::cluster::failure;
use crate::failure::Failure;

use super::super::bystanders::{Kind, LOCKS_PER_NODE, Lease};

const JOBS_PER_CLIENT: u32 = 2;
const HOLDER: &str = "loadgen";
const LEASE_MS: u32 = LEASE_DEFAULT.as_millis() as u32;
/// Time between two receives of a [`Rival`].
const RECEIVE_EVERY: Duration = Duration::from_millis(500);

/// The work that a client has begun.
pub(super) struct Work {
    pub(super) locks: Vec<Lock>,
    pub(super) jobs: Vec<Job>,
    pub(super) rival: Rival,
}

pub(super) struct Lock {
    client: Client,
    name: String,
    token: u64,
}

pub(super) struct Job {
    client: Client,
    queue: String,
    delivery: Delivery,
}

/// Another consumer of the jobs' queue. If a job becomes visible too early, it takes the job, and the cluster then
/// refuses the first consumer's receipt.
pub(super) struct Rival {
    client: Client,
    queue: String,
}

/// Acquires locks whose names begin with `name`, and starts jobs in the queue of that name.
pub(super) async fn begin(client: Client, name: String) -> Result<Work, Failure> {
    let (mut locks, mut jobs) = (Vec::new(), Vec::new());
    for number in 0..LOCKS_PER_NODE {
        let name = format!("{name}-{number}");
        let token = client.acquire(&name, HOLDER, LEASE_MS).await?.token;
        locks.push(Lock { client: client.clone(), name, token });
    }
    for _ in 0..JOBS_PER_CLIENT {
        client.enqueue(&name, "a long job").await?;
        let delivery = client.dequeue(&name, 0, 1).await?.deliveries.pop();
        let delivery = delivery.ok_or_else(|| failure(format!("{name} does not deliver its job")))?;
        jobs.push(Job { client: client.clone(), queue: name.clone(), delivery });
    }
    Ok(Work { locks, jobs, rival: Rival { client, queue: name } })
}

fn outcome<T>(result: Result<T, Error>) -> Result<(), Outcome> {
    result.map(drop).map_err(|error| error.code.outcome())
}

impl Lease for Lock {
    const KIND: Kind = Kind::Lock;
    const LASTS: Duration = LEASE_DEFAULT;
    const RENEW_EVERY: Duration = LEASE_DEFAULT.checked_div(3).unwrap();

    async fn renew(&self) -> Result<(), Outcome> {
        outcome(self.client.renew(&self.name, HOLDER, self.token, LEASE_MS).await)
    }

    async fn end(&self) -> Result<(), Outcome> {
        outcome(self.client.release(&self.name, HOLDER, self.token).await)
    }
}

impl Lease for Job {
    const KIND: Kind = Kind::Job;
    const LASTS: Duration = Duration::from_millis(VISIBILITY_MS_DEFAULT as u64);
    /// At a worker's pace, a step would be over before the first extension.
    const RENEW_EVERY: Duration = Duration::from_secs(1);

    async fn renew(&self) -> Result<(), Outcome> {
        outcome(self.client.extend(&self.queue, self.delivery.receipt(), 0).await)
    }

    async fn end(&self) -> Result<(), Outcome> {
        outcome(self.client.ack(&self.queue, &self.delivery).await)
    }
}

impl Rival {
    pub(super) async fn keep_receiving(self) {
        loop {
            sleep(RECEIVE_EVERY).await;
            // A receive begins work, so a flooded cluster may refuse it.
            drop(self.client.dequeue(&self.queue, 0, JOBS_PER_CLIENT).await);
        }
    }
}
