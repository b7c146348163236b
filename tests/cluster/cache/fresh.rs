//! Stale-while-revalidate: callers go on reading a value that is due for a refresh while one of them makes the next
//! one.

use std::time::Duration;

use tokio::task::JoinSet;
use trine_protocol::ErrorCode;
use trine_protocol::client::Client;
use trine_protocol::client::fresh::{Fetched, Keep, Right};
use trine_testkit::cluster::Cluster;
use trine_testkit::wait;

use crate::TRINE;

/// Callers on each node.
const CALLERS: usize = 5;
const LEASE_MS: u32 = 20_000;
const KEEP: Keep = Keep { fresh_ms: 1_500, stale_ms: 60_000 };

/// All callers on every node ask at once.
async fn all_ask(clients: &[Client]) -> Vec<Fetched> {
    let mut callers = JoinSet::new();
    for client in clients {
        for _ in 0..CALLERS {
            let client = client.clone();
            callers.spawn(async move {
                client.get_fresh("page", LEASE_MS).await.expect("a value, or the right to make it")
            });
        }
    }
    callers.join_all().await
}

/// The value, and whether it is fresh.
fn value(fetched: &Fetched) -> (&str, bool) {
    let (got, fresh) = match fetched {
        Fetched::Fresh(got) => (got, true),
        Fetched::Stale { got, .. } => (got, false),
        Fetched::Missing(_) => panic!("{fetched:?}"),
    };
    (std::str::from_utf8(got.value.as_ref().expect("a value")).expect("text"), fresh)
}

/// The fill leases that these answers give.
fn leases(fetched: &[Fetched]) -> Vec<Right> {
    let right = |fetched: &Fetched| match fetched {
        Fetched::Stale { right, .. } => *right,
        _ => None,
    };
    fetched.iter().filter_map(right).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn a_value_that_is_due_is_read_on_while_one_caller_makes_the_next() {
    let cluster = Cluster::start(TRINE).await;
    let clients = cluster.sandbox.clients().await;
    let Fetched::Missing(right) = clients[0].get_fresh("page", LEASE_MS).await.expect("a right") else {
        panic!("there was no value")
    };
    // The callers on all nodes wait for the first value.
    let others = tokio::spawn({
        let clients = clients.clone();
        async move { all_ask(&clients).await }
    });
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(!others.is_finished(), "nobody has made the value yet");
    clients[0].put_fresh("page", "first", KEEP, right).await.expect("the first value");
    let others = others.await.expect("no panic");
    assert!(others.iter().all(|fetched| value(fetched).0 == "first"), "{others:?}");
    let again = clients[0].put_fresh("page", "late", KEEP, right).await.expect_err("the right was used before");
    assert_eq!(again.code, ErrorCode::StaleFill, "{again}");

    let due = wait::until("the value to be due", wait::PATIENCE, async || {
        let fetched = clients[1].get_fresh("page", LEASE_MS).await.expect("a value");
        assert_eq!(value(&fetched).0, "first");
        leases(&[fetched]).pop()
    })
    .await;
    let again = clients[0].put_fresh("page", "late", KEEP, right).await.expect_err("the right was used before");
    assert_eq!(again.code, ErrorCode::StaleFill, "{again}");
    let asked = wait::now();
    // Whoever comes late does not make the old value fresh again, either.
    let stale = all_ask(&clients).await;
    println!("{} callers got the stale value within {:?}", stale.len(), asked.elapsed());
    assert!(stale.iter().all(|fetched| value(fetched) == ("first", false)), "{stale:?}");
    assert_eq!(leases(&stale), [], "another caller has the lease already");
    clients[1].put_fresh("page", "second", KEEP, due).await.expect("the next value");
    for client in &clients {
        assert_eq!(value(&client.get_fresh("page", LEASE_MS).await.expect("a value")), ("second", true));
    }
    let late = clients[1].put_fresh("page", "late", KEEP, due).await.expect_err("the next value is there");
    assert_eq!(late.code, ErrorCode::ConditionFailed, "{late}");

    // All ask at once when the value is due: one of them gets the right.
    let won = wait::until("the value to be due", wait::PATIENCE, async || {
        let won = leases(&all_ask(&clients).await);
        (!won.is_empty()).then_some(won)
    })
    .await;
    assert_eq!(won.len(), 1, "{won:?}");
    let never_fresh = Keep { fresh_ms: 0, stale_ms: 1 };
    let refused = clients[0].put_fresh("page", "x", never_fresh, won[0]).await.expect_err("it would never be fresh");
    assert_eq!(refused.code, ErrorCode::InvalidArgument);
}
