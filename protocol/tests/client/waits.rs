//! A wait for a lock outlasts an outage, whatever the cluster has done with it meanwhile.

use std::time::Duration;

use trine_protocol::client::Client;
use trine_protocol::lock::{Granted, Released};
use trine_protocol::{Command, ErrorCode, Response};

use super::server::{Incoming, Manner, Server, config};

fn granted(token: u64, lease_ms: u32) -> Granted {
    Granted { token, lease_ms, ..Granted::default() }
}

/// The next request of a command. A slow test may see repeated acquires and the releases of old grants before it.
async fn next_of(server: &mut Server, command: Command) -> Incoming {
    loop {
        let incoming = server.next().await;
        match incoming.request.command() {
            next if next == command => return incoming,
            Command::Release => incoming.answer(Response::Release(Released::default())),
            _ => {}
        }
    }
}

#[tokio::test]
async fn a_candidate_whose_session_has_expired_joins_the_line_again() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let candidacy = client.election("seat").campaign("b", "").lease(Duration::from_secs(60));
    let leading = tokio::spawn(candidacy.acquire());
    server.next().await.fail(ErrorCode::StillWaiting);
    server.next().await.cut();
    server.next().await.fail(ErrorCode::SessionExpired);
    // The lock was granted while the client was cut off, and that lease has not run out yet.
    let again = server.next().await;
    assert_eq!((again.request.command(), again.header.session), (Command::Acquire, 101));
    again.fail(ErrorCode::Deadlock);
    server.next().await.answer(Response::Acquire(granted(9, 60_000)));
    assert_eq!(leading.await.unwrap().unwrap().token(), 9);
}

#[tokio::test]
async fn a_dropped_wait_whose_cancel_has_not_arrived_is_no_deadlock() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let dropped = tokio::spawn(client.lock("seat").acquire());
    let _unanswered = server.next().await;
    dropped.abort();
    let _cancel = next_of(&mut server, Command::Cancel).await;
    let waiting = tokio::spawn(client.lock("seat").acquire());
    next_of(&mut server, Command::Acquire).await.fail(ErrorCode::Deadlock);
    next_of(&mut server, Command::Acquire).await.answer(Response::Acquire(granted(9, 60_000)));
    assert_eq!(waiting.await.unwrap().unwrap().token(), 9);
}

#[tokio::test]
async fn a_deadlock_without_an_outage_ends_the_wait() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let waiting = tokio::spawn(client.lock("seat").acquire());
    server.next().await.fail(ErrorCode::SessionExpired);
    server.next().await.fail(ErrorCode::Deadlock);
    assert_eq!(waiting.await.unwrap().err().map(|error| error.code), Some(ErrorCode::Deadlock));
}

#[tokio::test]
async fn a_grant_that_has_expired_in_an_outage_does_not_end_the_wait() {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let lease = Duration::from_secs(2);
    let waiting = tokio::spawn(client.lock("seat").lease(lease).without_renewal().acquire());
    let mut acquire = server.next().await;
    let outage = tokio::spawn(tokio::time::sleep(lease));
    while !outage.is_finished() {
        acquire.fail(ErrorCode::NoLeader);
        acquire = server.next().await;
    }
    acquire.answer(Response::Acquire(granted(5, 2_000)));
    next_of(&mut server, Command::Renew).await.fail(ErrorCode::LockNotHeld);
    next_of(&mut server, Command::Acquire).await.answer(Response::Acquire(granted(9, 60_000)));
    assert_eq!(waiting.await.unwrap().unwrap().token(), 9);
}
