//! Checks a restarted node against the ledger: everything that it acknowledged must be there.

use std::time::Duration;

use futures_util::future::try_join_all;
use trine_protocol::client::Client;
use trine_protocol::error::ErrorCode;
use trine_protocol::operations;
use trine_protocol::queue::{SearchJobs, SetRetention};

use crate::torture::ledger::{Broken, Standing};
use crate::torture::load::{self, HOLDER, KEYS, LEASE_MS, LOCKS, QUEUES, Shared};
use trine_testkit::wait;

/// To the first answer of a node that has just begun to listen: it has to win an election and take its bus lease.
const FIRST_ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// Longest time for a drain of all queues.
const DRAINED_WITHIN: Duration = Duration::from_secs(60);

/// Repeats a request while the node answers that it is not ready yet.
async fn ask<T>(
    what: &str,
    mut request: impl AsyncFnMut() -> Result<T, trine_protocol::Error>,
) -> Result<T, trine_protocol::Error> {
    wait::until(what, FIRST_ANSWER_WITHIN, async || match request().await {
        Err(error)
            if matches!(
                error.code,
                ErrorCode::NoLeader
                    | ErrorCode::NotLeader
                    | ErrorCode::NotReady
                    | ErrorCode::BusLeaseLapsed
                    | ErrorCode::OwnerAway
            ) =>
        {
            None
        }
        answer => Some(answer),
    })
    .await
}

/// Lets the node keep a history of all messages, and checks that it can search what the last cut has left of that.
pub(crate) async fn history(client: &Client) -> Result<(), Broken> {
    let mut set = SetRetention::default();
    set.messages = Some(true);
    let search = async || {
        operations::set_retention(client, client.ring().groups(), &set).await?;
        operations::ask(client, SearchJobs::new(Default::default(), 1)).await
    };
    ask("a search", search).await.map(drop).map_err(|error| format!("the history cannot be searched: {error}"))
}

/// Checks all keys and locks.
pub(crate) async fn keys_and_locks(client: &Client, ledger: &Shared) -> Result<(), Broken> {
    let keys = (0..KEYS).map(|number| async move {
        let key = load::key(number);
        let got = ask(&format!("a read of {key}"), async || client.get(&key).await).await;
        let got = got.map_err(|error| format!("{key} cannot be read: {error}"))?;
        ledger.lock().keys[number].read(&key, got.value.as_deref())
    });
    try_join_all(keys).await?;
    try_join_all((0..LOCKS).map(|number| lock(client, ledger, number))).await?;
    Ok(())
}

/// A held lock must know its token. A free lock must be granted, under a larger token than before.
async fn lock(client: &Client, ledger: &Shared, number: usize) -> Result<(), Broken> {
    let lock = load::lock(number);
    let standing = ledger.lock().locks[number].standing;
    let what = format!("an answer about {lock}, which is {standing:?}");
    let wrong = |error: trine_protocol::Error| format!("{lock} is {standing:?}, but: {error}");
    match standing {
        Standing::Held(token) => {
            ask(&what, async || client.renew(&lock, HOLDER, token, LEASE_MS).await).await.map_err(wrong)?;
            Ok(())
        }
        Standing::Free => {
            let granted = ask(&what, async || client.acquire(&lock, HOLDER, LEASE_MS).await).await.map_err(wrong)?;
            ledger.lock().locks[number].granted(&lock, granted.token)
        }
        Standing::Unknown => match ask(&what, async || client.release(&lock, HOLDER, 0).await).await {
            // Held or not, it is free now.
            Ok(_) => {
                ledger.lock().locks[number].released();
                Ok(())
            }
            Err(error) if error.code == ErrorCode::LockNotHeld => {
                ledger.lock().locks[number].released();
                Ok(())
            }
            Err(error) => Err(wrong(error)),
        },
    }
}

/// Takes and acknowledges every message: no acknowledged one may be missing, and none may come back after its removal.
pub(crate) async fn queues(client: &Client, ledger: &Shared) -> Result<(), Broken> {
    let started = wait::now();
    let drain = async |queue: String| {
        let failed = |error| format!("{queue} cannot be drained: {error}");
        loop {
            let what = format!("messages of {queue}");
            let taken = ask(&what, async || load::take(client, ledger, &queue).await).await.map_err(failed)?;
            if let Some(broken) = ledger.lock().broken.take() {
                return Err(broken);
            }
            if taken > 0 {
                continue;
            }
            // Messages that were delivered before the kill and not acknowledged stay hidden for a while.
            let line = ask(&what, async || client.show_queue(&queue).await).await.map_err(failed)?.line;
            if line.ready + line.in_flight + line.delayed == 0 {
                return Ok(());
            }
            if started.elapsed() > DRAINED_WITHIN {
                return Err(format!("{queue} does not deliver its messages: {line:?}"));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    try_join_all(QUEUES.map(load::queue).map(&drain)).await?;
    ledger.lock().messages.drained()
}
