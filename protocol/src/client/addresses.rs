//! Connects to a host name that has several addresses, any of which may drop packets. Nodes use this too.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::sleep;

/// How long an address is tried alone. RFC 8305 recommends this value.
const HEAD_START: Duration = Duration::from_millis(250);

/// Like [`TcpStream::connect`], but a silent address does not hide the others.
///
/// # Errors
/// That of the lookup, or of the attempt that has failed last.
pub async fn connect(endpoint: &str) -> io::Result<TcpStream> {
    let addresses = lookup_host(endpoint).await?.collect();
    let connected = first_success(addresses, TcpStream::connect).await;
    connected.map_err(|mut errors| errors.pop().unwrap_or_else(|| io::ErrorKind::NotFound.into()))
}

/// Gives each address a short head start over the next one. Returns the first success, or else all errors.
pub(super) async fn first_success<T, E, F: Future<Output = Result<T, E>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, Vec<E>> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        attempts.extend(untried.next().map(&attempt));
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(success)) => return Ok(success),
                Some(Err(error)) => errors.push(error),
                None => return Err(errors),
            },
            () = sleep(HEAD_START), if untried.len() > 0 => {}
        }
    }
}
