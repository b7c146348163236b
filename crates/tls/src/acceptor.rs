//! Accepts the connections of a port with TLS, without it, or both.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use trine_protocol::tls::{Name, Side};
use trine_settings::{Port, TlsMode};

use super::listed::Pass;
use super::{Proof, Stream, Tls};

/// The first byte of every TLS connection, and of no other valid one: as the first byte of a frame it would claim 369
/// MB.
const TLS_FIRST: u8 = 0x16;
/// The error for a plain connection where TLS is required.
pub const PLAIN_REFUSED: &str = "this port requires TLS: clients need --tls-dir, or https:// for HTTP";

/// Accepts the connections of a port. By default it accepts every plain connection, and no TLS.
#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    tls: Tls,
    mode: TlsMode,
    port: Port,
}

/// The meaning of a connection's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstByte {
    /// The connection continues without TLS.
    Plain,
    /// The connection begins a TLS handshake.
    Tls,
    /// The connection is plain, but TLS is required.
    Refused,
    /// No byte came in time.
    Silent,
    /// The connection is already closed.
    Gone,
}

impl Acceptor {
    /// The acceptor for a port of a node with these certificates.
    pub fn new(tls: &Tls, mode: TlsMode, port: Port) -> Self {
        Self { tls: tls.clone(), mode, port }
    }

    /// The same acceptor, but plain connections are accepted too.
    #[must_use]
    pub fn allowing_plain(self) -> Self {
        let mode = if self.mode == TlsMode::Demand { TlsMode::Accept } else { self.mode };
        Self { mode, ..self }
    }

    /// Whether the port takes no TLS, so that the first byte need not be inspected.
    pub fn is_plain(&self) -> bool {
        self.mode == TlsMode::Off
    }

    /// Peeks at the first byte. Does not wait if the port takes no TLS.
    pub async fn peek_first_byte(&self, stream: &TcpStream, within: Duration) -> FirstByte {
        if self.is_plain() {
            return FirstByte::Plain;
        }
        let mut first = [0_u8];
        let peeked = tokio::time::timeout(within, stream.peek(&mut first)).await;
        match peeked {
            Err(_) => FirstByte::Silent,
            Ok(Ok(0) | Err(_)) => FirstByte::Gone,
            Ok(Ok(_)) if first[0] == TLS_FIRST => FirstByte::Tls,
            Ok(Ok(_)) if self.mode == TlsMode::Demand => FirstByte::Refused,
            Ok(Ok(_)) => FirstByte::Plain,
        }
    }

    /// Performs the TLS handshake, and authenticates the other side or gives the reason for its refusal.
    ///
    /// # Errors
    /// If the stream fails, or the other side speaks no compatible TLS.
    pub async fn secure<S>(&self, stream: S) -> io::Result<(Stream<S>, Result<Proof, String>)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let acceptor = match (self.port, self.tls.public(), self.tls.loaded()) {
            (Port::Sqs, Some(public), _) => public.acceptor(),
            (Port::Sqs | Port::Http, _, Some(loaded)) => loaded.http.clone(),
            (Port::Peer | Port::Client, _, Some(loaded)) => loaded.native.clone(),
            (_, _, None) => return Err(io::ErrorKind::Unsupported.into()),
        };
        // Boxed, so that the future of a plain connection stays small.
        let stream = Box::pin(acceptor.accept(stream)).await?;
        Ok(match self.judge(stream.get_ref().1.peer_certificates().unwrap_or_default()) {
            Ok((proof, pass)) => (Stream::secured(stream, pass), Ok(proof)),
            Err(why) => (Stream::secured(stream, None), Err(why)),
        })
    }

    fn judge(&self, shown: &[CertificateDer<'_>]) -> Result<(Proof, Option<Pass>), String> {
        if shown.is_empty() {
            return match (self.port, self.mode) {
                (Port::Peer, TlsMode::Demand) => Err("this port requires the certificate of a node".to_owned()),
                _ => Ok((Proof::Nothing, None)),
            };
        }
        let pass = self.tls.admit(shown, Side::Connects)?;
        let proof = match &pass.owner().name {
            Name::Node(name) => Proof::Node(name.as_str().into()),
            Name::Client(_) if self.port == Port::Peer => {
                return Err(format!("{} is no node, and this port is for nodes", pass.owner().title));
            }
            Name::Client(name) => Proof::Client(name.as_str().into()),
        };
        Ok((proof, Some(pass)))
    }
}
