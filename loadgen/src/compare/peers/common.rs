//! What the clients of the other systems share: addresses, failures and the time limit for connecting.

use std::fmt::Display;
use std::future::Future;
use std::time::Duration;

use crate::failure::Failure;

/// Time limit for connecting to a peer.
pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// The address for the `number`th connection, in turn.
pub(super) fn address_of(addresses: &[String], number: usize) -> Result<&str, Failure> {
    addresses.get(number % addresses.len().max(1)).map(String::as_str).ok_or_else(|| Failure {
        name: "NoAddress",
        unknown: false,
        text: "there are no addresses for it".into(),
    })
}

/// Turns an error of a client into a failure with the name of the operation. Nothing checks whether it took effect all
/// the same, so its outcome counts as unknown.
pub(crate) fn failed<E: Display>(name: &'static str) -> impl Fn(E) -> Failure {
    move |error| Failure { name, unknown: true, text: error.to_string() }
}

/// Gives a call the default deadline of Trine's client, for the libraries that have none.
#[cfg(feature = "peers")]
pub(crate) async fn with_deadline<T>(call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let deadline = Duration::from_millis(trine_protocol::limits::DEADLINE_MS_DEFAULT.into());
    tokio::time::timeout(deadline, call).await.map_err(failed("DeadlineExceeded"))?
}

/// Awaits a connection for at most [`CONNECT_TIME_MAX`], because some clients retry for ever.
pub(super) async fn connected<T>(
    address: &str,
    connect: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(CONNECT_TIME_MAX, connect).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(failure)) => Err(Failure { text: format!("{address}: {}", failure.text), ..failure }),
        Err(_) => {
            let text = format!("{address}: no connection within {CONNECT_TIME_MAX:?}");
            Err(Failure { name: "Unreachable", unknown: false, text })
        }
    }
}
