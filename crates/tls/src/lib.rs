//! TLS of a node: its certificates, and the incoming and outgoing connections that use them.
//!
//! ```text
//!   accepted socket --> Acceptor: the first byte --+--> Stream::Plain, Proof::Nothing
//!                                                  +--> Acceptor::secure --> Stream::Tls, a Proof, or a refusal
//!
//!   another node's address --> Dialer::connect --> Stream, if that node answers there
//! ```
//!
//! On every port the connecting side speaks first, so one byte distinguishes TLS from everything else. TLS needs no
//! ports of its own.
//!
//! # Invariants
//! - Certificates change as a whole: new ones are used once key, name, validity period and CA fit together, for every
//!   port and every outgoing connection at once. Until then the old ones stay. A CA that the new ones lack loses its
//!   connections.
//! - Every refusal has a reason in words, which the other side gets.
//!
//! # Caveats
//! - With [`TlsMode::Accept`](trine_settings::TlsMode), an attacker on the path can downgrade two nodes to plain text if
//!   they have not used TLS since the connecting one started.
//! - The holder of a node's key may do everything that a node may do, until the access file revokes the key.

mod acceptor;
mod dialer;
mod listed;
mod proof;
mod public;
mod stream;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;
use trine_primitives::ids::NodeId;
use trine_protocol::tls::{self, Files, Name, Side, date};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_telemetry::metrics;

pub use acceptor::Acceptor;
pub use dialer::Dialer;
pub use stream::{Secured, Socket, Stream};

pub use acceptor::{FirstByte, PLAIN_REFUSED};
pub use listed::{CERTIFICATE_DAYS_MIN, Listed, Lists, Owner, Pass, Witness, key_digest, withdrawal};
pub use proof::Proof;
pub use public::Public;

const LOG_TARGET: &str = "trine::tls";

/// Time between two reads of the files. Their contents are compared, because their timestamps are unreliable. A
/// change counts at the second read that finds it: half a file may be valid, and lack a CA.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The certificates of a node, which may change while it runs; none by default. Clones share them.
#[derive(Clone, Default)]
pub struct Tls {
    source: Option<Arc<Source>>,
    listed: Listed,
    /// The certificate of the SQS port, if that has one of its own.
    public: Option<Arc<Public>>,
}

struct Source {
    path: PathBuf,
    node: NodeId,
    loaded: RwLock<Arc<Loaded>>,
    /// Why the files are refused now, if they are.
    complaint: Mutex<Option<String>>,
}

/// The files, and the TLS configurations built from them.
struct Loaded {
    files: Files,
    /// For the connections to other nodes.
    client: tls::Tls,
    /// For the two ports of the native protocol.
    native: TlsAcceptor,
    http: TlsAcceptor,
    /// The first expiry in the node's chain, in seconds since 1970.
    ends: u64,
}

impl Tls {
    /// Reads the certificates of a node from a file or a directory. Blocks.
    ///
    /// # Errors
    /// One line, if they are missing, or would be refused by the other nodes.
    pub fn read(path: &Path, node: NodeId) -> Result<Self, String> {
        let loaded = Files::read(path)
            .and_then(|files| Loaded::new(files, node).map_err(|why| format!("{}: {why}", path.display())))?;
        let source =
            Source { path: path.to_owned(), node, loaded: RwLock::new(Arc::new(loaded)), complaint: Mutex::default() };
        Ok(Self { source: Some(Arc::new(source)), ..Self::default() })
    }

    /// Applies the lists of the node's access file to these certificates.
    pub fn heeding(self, listed: Listed) -> Self {
        Self { listed, ..self }
    }

    pub fn with_public(self, public: Option<Arc<Public>>) -> Self {
        Self { public, ..self }
    }

    pub fn public(&self) -> Option<&Arc<Public>> {
        self.public.as_ref()
    }

    fn loaded(&self) -> Option<Arc<Loaded>> {
        self.source.as_ref().map(|source| source.loaded())
    }

    /// Admits a connection from the owner of these certificates, for as long as the lists and the CAs allow it.
    fn admit(&self, shown: &[CertificateDer<'_>], side: Side) -> Result<Pass, String> {
        loop {
            let loaded = self.loaded().ok_or("this node has no certificate")?;
            let pass = self.listed.admit(loaded.client.certificates(), shown, side)?;
            // If the CAs changed after they were read above, `trust_only` may have run before this pass was registered,
            // and missed it. The loop then judges again with the new CAs.
            if self.loaded().is_some_and(|now| Arc::ptr_eq(&now, &loaded)) {
                return Ok(pass);
            }
        }
    }

    /// The first expiry in the node's chain, in seconds since 1970.
    pub fn ends(&self) -> Option<u64> {
        self.loaded().map(|loaded| loaded.ends)
    }

    /// Why changed files are refused now, if they are.
    pub fn complaint(&self) -> Option<String> {
        self.source.as_ref()?.complaint.lock().clone()
    }

    /// Reloads changed certificates, and reports when the present ones expire, until `close`.
    pub async fn watch(self, close: CancellationToken) {
        let Some(source) = self.source else { return };
        let mut seen = None;
        loop {
            let left_seconds = source.loaded().ends as f64 - clock::wall_seconds() as f64;
            metrics::node().certificate_left_seconds.set(left_seconds);
            let Some(()) = close.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await else { return };
            let (source, listed) = (Arc::clone(&source), self.listed.clone());
            let poll = move || {
                let found = Files::read(&source.path);
                if seen.as_ref() == Some(&found) {
                    source.report(found.clone().and_then(|files| source.take(files, &listed)));
                }
                Some(found)
            };
            // This fails only if the runtime shuts down.
            let Ok(found) = tokio::task::spawn_blocking(poll).await else { return };
            seen = found;
        }
    }
}

impl Source {
    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.loaded.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Uses the files if they have changed, and returns whether they have. Blocks.
    fn take(&self, files: Files, listed: &Listed) -> Result<bool, String> {
        if files == self.loaded().files {
            return Ok(false);
        }
        let loaded = Arc::new(Loaded::new(files, self.node)?);
        // The new certificate must pass the old CAs. The other nodes still trust only those, and would otherwise refuse
        // all new connections of this node.
        let shown = loaded.client.certificates().chain();
        self.loaded().client.certificates().judge(shown, Side::Listens, clock::wall_seconds()).map_err(|why| {
            format!("{why}. To change to an unrelated CA, add it to the old files first, or restart the node")
        })?;
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&loaded);
        listed.trust_only(loaded.client.certificates());
        Ok(true)
    }

    /// Logs a new certificate, and each new reason for refusing one.
    fn report(&self, taken: Result<bool, String>) {
        metrics::node().certificates_unusable.set(u8::from(taken.is_err()));
        let mut complaint = self.complaint.lock();
        match &taken {
            Ok(true) => {
                tracing::info!(target: LOG_TARGET, until = date(self.loaded().ends), "this node has a new certificate")
            }
            Err(why) if complaint.as_ref() != Some(why) => {
                tracing::error!(target: LOG_TARGET, error = why, "the new certificates do not fit: this node keeps the old ones");
            }
            Ok(false) | Err(_) => {}
        }
        *complaint = taken.err();
    }
}

impl Loaded {
    fn new(files: Files, node: NodeId) -> Result<Self, String> {
        let certificates = files.certificates()?;
        certificates.judge_own(Side::Connects, clock::wall_seconds())?;
        let own = certificates.judge_own(Side::Listens, clock::wall_seconds())?;
        if own.name != Name::Node(node.as_str().to_owned()) {
            return Err(format!("the certificate is that of {own}, and this node is {node}"));
        }
        let ends = certificates.ends(certificates.chain(), Side::Listens, clock::wall_seconds());
        // The flag allows TLS 1.2 beside 1.3.
        let (native, http) = (certificates.acceptor(false)?, certificates.acceptor(true)?);
        Ok(Self { files, client: tls::Tls::new(certificates)?, native, http, ends })
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("path", &self.source.as_ref().map(|source| &source.path)).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
