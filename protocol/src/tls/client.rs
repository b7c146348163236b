//! TLS of the side that connects.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};

use crate::error::{Error, ErrorCode};
use crate::frame::Frame;

use super::{Certificates, DOMAIN, Files, Identity, Name, Side};

/// Opens TLS connections to the nodes of a cluster. Clones share the certificates.
#[derive(Clone)]
pub struct Tls {
    shared: Arc<Shared>,
}

struct Shared {
    certificates: Certificates,
    connector: TlsConnector,
}

impl Tls {
    /// Reads the certificates in a file or a directory: see [`Files`]. A client that has only the CA's certificate checks
    /// the nodes, and does not prove who it is.
    ///
    /// # Errors
    /// One line, if they are missing or cannot be used.
    pub fn read(path: &Path) -> Result<Self, String> {
        let certificates = Files::read(path)?.certificates();
        certificates.and_then(Self::new).map_err(|why| format!("{}: {why}", path.display()))
    }

    /// Uses these certificates.
    ///
    /// # Errors
    /// If key and certificate do not belong together.
    pub fn new(certificates: Certificates) -> Result<Self, String> {
        let connector = certificates.connector()?;
        Ok(Self { shared: Arc::new(Shared { certificates, connector }) })
    }

    /// The certificates.
    pub fn certificates(&self) -> &Certificates {
        &self.shared.certificates
    }

    /// Makes a connection secret. Who the other side is must be [judged](Tls::judge) before anything is sent.
    ///
    /// # Errors
    /// If the stream fails, or the other side does not speak TLS 1.3.
    pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let name = ServerName::try_from(DOMAIN).expect("the domain is a DNS name");
        self.shared.connector.connect(name, stream).await
    }

    /// Decides whether a node of the cluster has accepted the connection. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn judge<S>(&self, stream: &TlsStream<S>, now: u64) -> Result<Identity, String> {
        let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let identity = self.shared.certificates.judge(shown, Side::Listens, now)?;
        match &identity.name {
            Name::Node(_) => {
                Ok(Identity { ends: self.shared.certificates.ends(shown, Side::Listens, now), ..identity })
            }
            Name::Client(_) => Err(format!("{identity} is no node")),
        }
    }

    /// Both in one, for clients. A node that is refused learns why.
    pub(crate) async fn connect(&self, stream: TcpStream) -> Result<(TlsStream<TcpStream>, Option<u64>), Error> {
        let mut stream = self.handshake(stream).await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => {
                Error::new(ErrorCode::BadFrame, format!("no TLS is spoken there, or another one: {error}"))
            }
            _ => Error::new(ErrorCode::Unreachable, format!("the TLS handshake failed: {error}")),
        })?;
        match self.judge(&stream, UnixTime::now().as_secs()) {
            Ok(identity) => Ok((stream, Some(identity.ends))),
            Err(why) => {
                let error = Error::new(ErrorCode::Unauthenticated, why);
                if let Ok(last) = Frame::goodbye(&error).to_bytes() {
                    // The connection ends whether or not the node reads the reason.
                    let _ = stream.write_all(&last).await;
                    let _ = stream.shutdown().await;
                }
                Err(error)
            }
        }
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.shared.certificates, formatter)
    }
}
