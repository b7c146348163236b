//! From `host:port` to a stream on which a node has answered the hello.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout_at};

use crate::client::addresses::first_success;
use crate::client::{Tls, clock};
use crate::error::{Error, ErrorCode};
use crate::frame::FrameError;
use crate::handshake::offers::Greeting;
use crate::handshake::{Hello, Welcome};
use crate::limits::HANDSHAKE_MS_MAX;

use super::tasks::{Read, Reader, Write};

/// One attempt to reach an endpoint.
pub(in crate::client) struct Dial<'a> {
    pub(in crate::client) endpoint: &'a str,
    /// The addresses that have led to a node that could not serve, the latest last. They are tried after all others.
    pub(in crate::client) avoided: &'a [SocketAddr],
    pub(in crate::client) hello: &'a Hello,
    pub(in crate::client) tls: Option<&'a Tls>,
    pub(in crate::client) until: Instant,
}

/// A stream after its handshake.
pub(super) struct Greeted {
    pub(super) address: SocketAddr,
    pub(super) reader: Reader,
    pub(super) write: Write,
    pub(super) welcome: Welcome,
    pub(super) greeting: Greeting,
    pub(super) certificate_ends: Option<u64>,
}

impl Dial<'_> {
    pub(super) async fn run(&self) -> Result<Greeted, Error> {
        let Ok(found) = timeout_at(self.until, lookup_host(self.endpoint)).await else {
            return Err(self.unreachable("the name was not resolved in time"));
        };
        let addresses = found.map_err(|error| self.unreachable(error))?.collect();
        self.race(addresses).await
    }

    async fn race(&self, mut addresses: Vec<SocketAddr>) -> Result<Greeted, Error> {
        addresses.sort_by_key(|address| self.avoided.iter().position(|avoided| avoided == address));
        first_success(addresses, |address| self.attempt(address)).await.map_err(|errors| {
            // A node's own refusal says more than a closed port.
            let clearest = errors.into_iter().max_by_key(|error| error.code != ErrorCode::Unreachable);
            clearest.unwrap_or_else(|| self.unreachable("the name has no address"))
        })
    }

    async fn attempt(&self, address: SocketAddr) -> Result<Greeted, Error> {
        let until = self.until.min(clock::now() + Duration::from_millis(HANDSHAKE_MS_MAX));
        match timeout_at(until, self.shake_hands(address)).await {
            Ok(Ok(greeted)) => Ok(greeted),
            // If this process has stalled for longer, the node has only refused the hello for being late.
            Ok(Err(error)) if clock::now() < until => Err(error),
            _ => Err(Error::new(ErrorCode::Unreachable, format!("{} did not answer in time", self.endpoint))),
        }
    }

    async fn shake_hands(&self, address: SocketAddr) -> Result<Greeted, Error> {
        let endpoint = self.endpoint;
        let (read, mut write, certificate_ends) = self.connect(address).await?;
        let bytes = self.hello.to_frame().to_bytes().map_err(|error| error.to_error())?;
        write.write_all(&bytes).await.map_err(|error| self.unreachable(error))?;
        write.flush().await.map_err(|error| self.unreachable(error))?;
        let mut reader = Reader::new(read);
        let frame = match reader.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Err(Error::new(ErrorCode::Unreachable, format!("{endpoint} closed the connection"))),
            Err(FrameError::Io(error)) => return Err(self.unreachable(error)),
            Err(error) => return Err(Error::new(ErrorCode::BadFrame, format!("{endpoint}: {error}"))),
        };
        let welcome = Welcome::from_frame(&frame)?;
        Ok(Greeted { address, reader, write, welcome, greeting: Greeting::from_frame(&frame), certificate_ends })
    }

    /// Returns the halves of a stream, and with TLS the end of the node's certificate.
    async fn connect(&self, address: SocketAddr) -> Result<(Read, Write, Option<u64>), Error> {
        let stream = TcpStream::connect(address).await.map_err(|error| self.unreachable(error))?;
        stream.set_nodelay(true).map_err(|error| self.unreachable(error))?;
        let Some(tls) = self.tls else {
            let (read, write) = stream.into_split();
            return Ok((Box::new(read), Box::new(write), None));
        };
        let with_endpoint = |error: Error| Error { message: format!("{}: {}", self.endpoint, error.message), ..error };
        let (stream, certificate_ends) = tls.connect(stream).await.map_err(with_endpoint)?;
        let (read, write) = tokio::io::split(stream);
        Ok((Box::new(read), Box::new(write), certificate_ends))
    }

    fn unreachable(&self, reason: impl std::fmt::Display) -> Error {
        Error::new(ErrorCode::Unreachable, format!("{}: {reason}", self.endpoint))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::net::TcpListener;

    use super::*;
    use crate::frame::Frame;

    fn hello() -> Hello {
        Hello::client("test", Bytes::new())
    }

    /// A node that answers one hello with this frame.
    async fn answering(frame: Frame) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (read, mut write) = listener.accept().await.unwrap().0.into_split();
            Reader::new(Box::new(read)).next().await.unwrap();
            write.write_all(&frame.to_bytes().unwrap()).await.unwrap();
        });
        address
    }

    async fn healthy() -> SocketAddr {
        answering(crate::handshake::welcome(&hello(), "node1", 1, 1, 1).unwrap().to_frame()).await
    }

    async fn refusing(code: ErrorCode) -> SocketAddr {
        answering(Frame::goodbye(&Error::new(code, ""))).await
    }

    async fn race(addresses: &[SocketAddr], avoided: &[SocketAddr]) -> Result<SocketAddr, ErrorCode> {
        let until = clock::now() + Duration::from_secs(60);
        let dial = Dial { endpoint: "trine:4101", avoided, hello: &hello(), tls: None, until };
        dial.race(addresses.to_vec()).await.map(|greeted| greeted.address).map_err(|error| error.code)
    }

    #[tokio::test]
    async fn a_silent_or_foreign_address_hides_no_other() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), refusing(ErrorCode::WrongCluster).await, healthy().await];
        assert_eq!(race(&addresses, &[]).await, Ok(addresses[2]));
    }

    #[tokio::test]
    async fn a_refusal_is_reported_before_an_address_that_is_unreachable() {
        use ErrorCode::{Unauthenticated, Unreachable};
        let addresses = [refusing(Unreachable).await, refusing(Unauthenticated).await, refusing(Unreachable).await];
        assert_eq!(race(&addresses, &[]).await, Err(Unauthenticated));
    }

    #[tokio::test]
    async fn an_avoided_address_comes_last() {
        let addresses = [healthy().await, healthy().await];
        assert_eq!(race(&addresses, &addresses[..1]).await, Ok(addresses[1]));
    }
}
