//! Opens connections to other nodes, with TLS where both sides have it.

use std::io;

use tokio::net::TcpStream;
use trine_protocol::client::addresses;
use trine_protocol::tls::{Name, Side};
use trine_settings::TlsMode;

use super::{Socket, Stream, Tls};

/// How a node connects to others. By default without TLS.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    tls: Tls,
    mode: TlsMode,
}

/// A connection to the intended node, or one to another party, with the reason for its refusal.
pub(crate) type Dialed = Result<Socket, (Socket, String)>;

impl Dialer {
    /// A dialer for a node with these certificates.
    pub fn new(tls: &Tls, mode: TlsMode) -> Self {
        Self { tls: tls.clone(), mode }
    }

    /// Connects to a node. Falls back to plain text if the node does not speak TLS, unless TLS is required or `had_tls`
    /// records that the node has spoken TLS before.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn connect(&self, address: &str, node: &str, had_tls: &mut bool) -> io::Result<Dialed> {
        let stream = dial(address).await?;
        let Some(loaded) = self.tls.loaded().filter(|_| self.mode != TlsMode::Off) else {
            return Ok(Ok(Stream::Plain(stream)));
        };
        let stream = match Box::pin(loaded.client.handshake(stream)).await {
            Ok(stream) => stream,
            Err(error) if *had_tls || self.mode == TlsMode::Demand => return Err(error),
            Err(_) => return Ok(Ok(Stream::Plain(dial(address).await?))),
        };
        *had_tls = true;
        let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let why = match self.tls.admit(shown, Side::Listens) {
            Ok(pass) => match &pass.owner().name {
                Name::Node(name) if name == node => return Ok(Ok(Stream::secured(stream, Some(pass)))),
                Name::Node(_) => format!("{} answers at {address}, not {node}", pass.owner().title),
                Name::Client(_) => format!("{} is no node", pass.owner().title),
            },
            Err(why) => why,
        };
        Ok(Err((Stream::secured(stream, None), why)))
    }
}

async fn dial(address: &str) -> io::Result<TcpStream> {
    let stream = addresses::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
