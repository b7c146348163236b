//! A certificate of a public CA, for clients that trust no other. It names no node, and its port asks for no
//! certificate of a client.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_util::sync::CancellationToken;
use trine_protocol::saved;
use trine_protocol::tls::crypto_provider;
use trine_protocol::tls::{Certificate, date};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_telemetry::metrics;

use super::POLL_INTERVAL;

const LOG_TARGET: &str = "trine::tls::public";

/// The chain and the key in a folder of certbot, and in one of cert-manager.
const LAYOUTS: [[&str; 2]; 2] = [["fullchain.pem", "privkey.pem"], ["tls.crt", "tls.key"]];
const EXPECTED: &str = "expected one PEM file with the chain and a key without a password, or a folder with \
                        fullchain.pem and privkey.pem, or with tls.crt and tls.key";
/// Bytes of a file that are read: far more than any chain has.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A certificate that is reloaded when its files change.
pub struct Public {
    path: PathBuf,
    state: Mutex<State>,
}

struct State {
    loaded: Arc<Loaded>,
    /// The result of the last read.
    seen: Result<String, String>,
    complaint: Option<String>,
}

struct Loaded {
    pem: String,
    certificate: Certificate,
    acceptor: TlsAcceptor,
}

impl Public {
    /// Reads a file or a folder. It takes a certificate that has ended, which must not keep a whole node down. Blocks.
    ///
    /// # Errors
    /// One line.
    pub fn read(path: &Path) -> Result<Arc<Self>, String> {
        let seen = pem(path);
        let loaded = seen.clone().and_then(Loaded::new).map_err(|why| format!("{}: {why}", path.display()))?;
        Ok(Arc::new(Self { path: path.to_owned(), state: Mutex::new(State { loaded, seen, complaint: None }) }))
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.state.lock().loaded.acceptor.clone()
    }

    /// The certificate's expiry in seconds since 1970.
    pub fn ends(&self) -> u64 {
        self.state.lock().loaded.certificate.ends
    }

    /// What is wrong with the files now. Every client may read this.
    pub fn complaint(&self) -> Option<String> {
        self.state.lock().complaint.clone()
    }

    /// Takes changed files, until `close`.
    pub async fn watch(self: Arc<Self>, close: CancellationToken) {
        while close.run_until_cancelled(clock::sleep_to_multiple(POLL_INTERVAL)).await.is_some() {
            let this = Arc::clone(&self);
            // This fails only if the runtime shuts down.
            drop(tokio::task::spawn_blocking(move || this.poll()).await);
        }
    }

    /// Reads the files, and takes them once two reads in a row agree: a single read may find them half written.
    fn poll(&self) {
        let found = pem(&self.path);
        if std::mem::replace(&mut self.state.lock().seen, found.clone()) != found {
            return;
        }
        let complaint = found.and_then(|pem| self.take(pem)).err();
        metrics::node().sqs_certificate_unusable.set(u8::from(complaint.is_some()));
        if let Some(error) = complaint.as_ref().filter(|_| complaint != self.complaint()) {
            tracing::error!(
                target: LOG_TARGET, error,
                "the files of --sqs-certificate do not fit: this node keeps the certificate that it has"
            );
        }
        self.state.lock().complaint = complaint;
    }

    fn take(&self, pem: String) -> Result<(), String> {
        let old = Arc::clone(&self.state.lock().loaded);
        let is_new = pem != old.pem;
        let loaded = if is_new { Loaded::new(pem)? } else { old };
        let Certificate { begins, ends, .. } = loaded.certificate;
        if !(begins..=ends).contains(&clock::wall_seconds()) {
            return Err(format!("the certificate is valid only from {} to {}", date(begins), date(ends)));
        }
        if is_new {
            self.state.lock().loaded = loaded;
            tracing::info!(target: LOG_TARGET, until = date(ends), "the SQS port has a new certificate");
        }
        Ok(())
    }
}

impl Loaded {
    fn new(pem: String) -> Result<Arc<Self>, String> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let chain = chain.map_err(|_| saved::PEM_EXPECTED)?;
        let certificate = Certificate::read(chain.first().ok_or(EXPECTED)?)?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| EXPECTED)?;
        let config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| format!("expected the key of the first certificate: {error}"))?;
        Ok(Arc::new(Self { pem, certificate, acceptor: Arc::new(config).into() }))
    }
}

/// The chain and the key in one text.
fn pem(path: &Path) -> Result<String, String> {
    let read = |path: &Path| {
        let mut bytes = Vec::new();
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)).map(|_| saved::pem(bytes))
    };
    if !path.is_dir() {
        return read(path).map_err(|error| error.to_string());
    }
    let names = LAYOUTS.iter().find(|[chain, _]| path.join(chain).symlink_metadata().is_ok()).ok_or(EXPECTED)?;
    names.iter().map(|name| read(&path.join(name)).map_err(|error| format!("{name}: {error}"))).collect()
}

impl fmt::Debug for Public {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Public").field("path", &self.path).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use trine_testkit::certificates::CertificateAuthority;

    use super::*;

    /// A certificate and its key.
    fn issue(days: [i32; 2]) -> [String; 2] {
        let whole = CertificateAuthority::new("public").issue("sqs.example", days);
        [1, 2].map(|block| format!("-----BEGIN{}", whole.split("-----BEGIN").nth(block).unwrap()))
    }

    #[test]
    fn only_a_valid_certificate_with_its_key_replaces_the_old_one() {
        for names in LAYOUTS {
            let folder = tempfile::tempdir().unwrap();
            let paths = names.map(|name| folder.path().join(name));
            let write =
                |texts: [String; 2]| paths.iter().zip(texts).for_each(|(path, it)| fs::write(path, it).unwrap());
            write(issue([-9, -8]));
            assert!(Public::read(&paths[0]).unwrap_err().contains("or a folder"));
            let public = Public::read(folder.path()).unwrap();
            let ends = || public.state.lock().loaded.certificate.ends;
            let (old, [chain, key], [_, other_key]) = (ends(), issue([-1, 2]), issue([-1, 2]));
            for (texts, words) in [
                ([chain.clone(), other_key], "the key of the first"),
                ([chain.clone(), key.replace('\n', " ")], "PEM"),
                (issue([-3, -2]), "valid only"),
                (issue([1, 2]), "valid only"),
            ] {
                write(texts);
                (0..2).for_each(|_| public.poll());
                assert!(public.complaint().unwrap().contains(words) && ends() == old, "{:?}", public.complaint());
            }
            write([format!("\u{feff}{}", chain.trim()), key.replace('\n', "\r\n")]);
            public.poll();
            assert_eq!(ends(), old, "this may be half of the chain");
            public.poll();
            assert!(ends() > old && public.complaint().is_none());
        }
    }
}
