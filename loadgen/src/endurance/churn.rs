//! The load beside the jobs: keys, locks and clients that come and go, and never have a name twice.

use std::convert::Infallible;
use std::time::Duration;

use trine_protocol::client::Client;

use crate::clock;
use crate::failure::Failure;
use crate::measurements::Measurements;
use crate::native;

/// The operation whose latency the run records.
pub(super) const ACQUIRE: &str = "acquire";
/// How long a key or a lock lasts that its client leaves behind.
const LIFETIME_MS: u32 = 5_000;
const NAMES_PER_CLIENT: usize = 4;
/// Keeps the churn from taking the CPU time of the jobs.
const PAUSE: Duration = Duration::from_millis(5);
/// A call that takes this long is reported. A failover is shorter.
const SLOW: Duration = Duration::from_millis(1_500);

/// Failures are only counted and reported, because a write has an unknown outcome if its node is killed.
pub(super) async fn run(endpoints: &[String], measurements: &mut Measurements) -> Infallible {
    let run = clock::run_number();
    let mut number = 0;
    loop {
        number += 1;
        let Some(client) = measure(measurements, "connect", native::connect(endpoints, None, number)).await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        for index in 0..NAMES_PER_CLIENT {
            let name = format!("loadgen-{run:x}-{number}-{index}");
            let tidies_up = index % 2 == 0;
            use_name(&client, &name, tidies_up, measurements).await;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

async fn use_name(client: &Client, name: &str, tidies_up: bool, measurements: &mut Measurements) {
    measure(measurements, "put", client.put_for(name, name.to_owned(), LIFETIME_MS.into())).await;
    measure(measurements, "get", client.get(name)).await;
    measure(measurements, ACQUIRE, client.acquire(name, name, LIFETIME_MS)).await;
    if tidies_up {
        measure(measurements, "delete", client.delete(name)).await;
        measure(measurements, "release", client.release(name, name, 0)).await;
    }
}

async fn measure<T>(
    measurements: &mut Measurements,
    name: &'static str,
    call: impl Future<Output = Result<T, impl Into<Failure>>>,
) -> Option<T> {
    let started = clock::now();
    let result = call.await.map_err(Into::into);
    let took = started.elapsed();
    match &result {
        Err(failure) => eprintln!("{name} has failed after {took:.1?}: {}", failure.text),
        Ok(_) if took >= SLOW => eprintln!("{name} has taken {took:.1?}"),
        Ok(_) => {}
    }
    measurements.record(name, took, result.as_ref().map(drop));
    result.ok()
}
