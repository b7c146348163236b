//! Futures of the client that are dropped at each of their awaits: nothing stays held, nothing happens twice, and the client goes on.
//!
//! Each round has a new client, so the awaits include those for a connection and a session. The client outlives the check: otherwise the
//! end of its connection would clean up for it.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use trine_protocol::client::{Client, SubscriptionConfig};
use trine_testkit::cluster::Cluster;
use trine_testkit::wait;

use crate::TRINE;

/// Less than any lease, session or visibility timeout here, and than the time after which a silent waiter is given up.
const SOON: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_hours(1);
const STEPS_MAX: usize = 200;

/// Drops a future after so many steps, unless it is done before. To be polled is a step, and so is to be woken: what it waited for has then
/// happened, and it never sees that.
async fn drop_after<T>(mut steps: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|context| {
        if steps == 0 {
            return Poll::Ready(None);
        }
        match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if steps == 1 => Poll::Ready(None),
            Poll::Pending => {
                steps -= 2;
                Poll::Pending
            }
        }
    })
    .await
}

/// Runs a round for each number of steps, each with a client and a name of its own, until the round says that its future was done.
async fn at_each_step(cluster: &Cluster, what: &str, round: impl AsyncFn(&Client, &str, usize) -> bool) {
    for steps in 0..STEPS_MAX {
        let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
        if round(&client, &format!("{{dropped}}{what}-{steps}"), steps).await {
            println!("{what}: dropped at {steps} await points");
            return assert!(steps > 2, "{what} never waited");
        }
    }
    panic!("{what} is not done after {STEPS_MAX} steps");
}

/// The client gets the lock under another name, behind whatever it has sent before.
async fn assert_free(client: &Client, lock: &str) {
    let next = client.lock(lock).holder("next").wait(SOON).acquire().await;
    next.unwrap_or_else(|error| panic!("{lock}: {error}")).release().await.unwrap();
}

#[tokio::test]
async fn a_dropped_future_leaves_no_lock_held() {
    let cluster = Cluster::start(TRINE).await;
    let other = cluster.sandbox.patient_client(&[2, 3, 1]).await;
    assert_free(&other, "{dropped}").await;
    at_each_step(&cluster, "try", async |client, lock, steps| {
        let work = async { client.lock(lock).lease(HOUR).try_acquire().await.unwrap().release().await.unwrap() };
        let done = drop_after(steps, work).await.is_some();
        assert_free(client, lock).await;
        done
    })
    .await;
    at_each_step(&cluster, "reenter", async |client, lock, steps| {
        let guard = client.lock(lock).lease(HOUR).acquire().await.unwrap();
        let work = async {
            guard.reenter().await.unwrap();
            guard.leave().await.unwrap();
        };
        let done = drop_after(steps, work).await.is_some();
        assert_eq!(client.inspect(lock).await.unwrap().token, guard.token());
        drop(guard);
        assert_free(client, lock).await;
        done
    })
    .await;
    at_each_step(&cluster, "wait", async |client, lock, steps| {
        other.acquire(lock, "first", 200).await.unwrap();
        let work = async {
            let guard = client.lock(lock).lease(HOUR).acquire().await.unwrap();
            guard.renew().await.unwrap();
            guard.release().await.unwrap();
        };
        let done = drop_after(steps, work).await.is_some();
        assert_free(client, lock).await;
        done
    })
    .await;
}

#[tokio::test]
async fn a_dropped_future_loses_no_message_and_leaves_no_stale_copy() {
    let cluster = Cluster::start(TRINE).await;
    let other = cluster.sandbox.patient_client(&[2, 3, 1]).await;
    other.put("{dropped}", "ready").await.unwrap();
    at_each_step(&cluster, "enqueue", async |client, queue, steps| {
        let done = drop_after(steps, client.enqueue(queue, "first")).await.map(Result::unwrap).is_some();
        client.enqueue(queue, "second").await.unwrap();
        let taken = client.dequeue(queue, 0, 10).await.unwrap().deliveries;
        let bodies: Vec<_> = taken.into_iter().map(|delivery| delivery.body).collect();
        assert!(bodies == ["first", "second"] || !done && bodies == ["second"], "{queue}: {bodies:?}");
        done
    })
    .await;
    at_each_step(&cluster, "subscribe", async |client, queue, steps| {
        other.enqueue(queue, "body").await.unwrap();
        let work = async {
            let config = SubscriptionConfig { visibility_ms: 3_600_000, ..SubscriptionConfig::new("dropped") };
            let mut subscription = client.subscribe(queue, config).unwrap();
            let delivery = subscription.next().await.unwrap().unwrap();
            subscription.nack(&delivery, Some(0), "again").await.unwrap();
            subscription.close().await;
        };
        let done = drop_after(steps, work).await.is_some();
        wait::until(queue, SOON, async || other.dequeue(queue, 0, 1).await.unwrap().deliveries.pop()).await;
        done
    })
    .await;
    at_each_step(&cluster, "near", async |client, key, steps| {
        other.put(key, "old").await.unwrap();
        let near = client.near_cache(1024 * 1024);
        let done = drop_after(steps, near.get(key)).await.map(Result::unwrap).is_some();
        other.put(key, "new").await.unwrap();
        assert_eq!(near.get(key).await.unwrap().value.unwrap(), "new", "{key}");
        done
    })
    .await;
}
