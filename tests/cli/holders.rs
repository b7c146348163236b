//! Two shells of one user are two holders of a lock. These talk to a real node.

use trine_testkit::wait::{self, PATIENCE};

use super::jobs::Real;
use super::{REFUSED, USAGE};

#[tokio::test]
async fn a_release_needs_the_token_or_a_chosen_name() {
    let node = Real::start().await;
    let earlier = node.ok("lock acquire job --lease 1h").await;
    node.ok(&format!("lock release job --token {earlier}")).await;
    let token = node.ok("lock acquire job --lease 1h").await;
    node.trine("lock acquire job").await.fails(REFUSED, &["LockHeld"]);
    for line in ["lock release job", "lock release job --token 0"] {
        node.trine(line).await.fails(USAGE, &["--token", "--client", "force-release"]);
    }
    for verb in ["release", "renew"] {
        node.trine(&format!("lock {verb} job --token {earlier}")).await.fails(REFUSED, &["StaleToken"]);
    }
    node.ok(&format!("lock release job --token {token}")).await;
    node.ok("lock acquire job --client nightly --lease 1h").await;
    node.ok("lock release job --client nightly").await;
}

#[tokio::test]
async fn a_second_shell_waits_for_the_first_and_is_found_by_its_token() {
    let node = Real::start().await;
    let first = node.ok("lock acquire job --lease 1h").await;
    let (second, _) = tokio::join!(node.ok("lock acquire job --lease 1h --wait forever"), async {
        let waits = async || node.ok("lock explain job").await.contains("tester@").then_some(());
        wait::until("the second shell", PATIENCE, waits).await;
        node.ok(&format!("lock release job --token {first}")).await
    });
    assert_eq!(node.trine(&format!("lock release job --token {first}")).await.code, REFUSED);
    assert_eq!(node.ok(&format!("lock renew job --token {second} --lease 1h")).await, second);
    node.ok(&format!("lock release job --token {second}")).await;
}

#[tokio::test]
async fn shells_that_share_a_lock_release_only_their_own_part() {
    let node = Real::start().await;
    let acquire = "lock acquire pool --permits 1/2 --lease 1h";
    let (first, second) = (node.ok(acquire).await, node.ok(acquire).await);
    node.trine(&format!("{acquire} --wait 10s")).await.fails(REFUSED, &["its own --client"]);
    node.ok(&format!("lock release pool --token {first}")).await;
    assert_eq!(node.ok("lock show pool").await, format!("{second} tester"));
    node.ok("lock acquire book --shared --lease 1h").await;
    node.trine("lock acquire book --shared").await.fails(REFUSED, &["its own --client"]);
}
