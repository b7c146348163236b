//! Certificates: who they name, and whether a cluster takes them.
//!
//! ```text
//!   Files ---> Certificates --+--> connector, acceptor: TLS, which proves only who has the key
//!                             |
//!                             +--> judge: an Identity, or a sentence that says what is wrong
//! ```
//!
//! A certificate's names below [`DOMAIN`] say whose it is:
//!
//! | name | owner |
//! | --- | --- |
//! | `node1.CLUSTER.trine.internal` | a node |
//! | `billing.client.CLUSTER.trine.internal` | a client |
//!
//! No address counts, so proxies, NAT and reverse DNS cannot break a connection.
//!
//! # Invariants
//! - TLS itself takes every certificate whose key the other side has. Nothing is sent or believed before
//!   [`Certificates::judge`] has decided. So either side can say why it refuses; TLS could say only "bad certificate".
//! - No session is resumed: a certificate is judged at each connection.
//!
//! # Caveats
//! - A connection outlives the certificates with which it was made.
//! - Only nodes know which keys are revoked. For a client, a certificate ends by itself or with its CA.

mod certificate;
mod client;
mod fields;
mod files;
mod key_proof;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore, ServerConfig, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub use certificate::{Certificate, DOMAIN, Identity, Name, date};
pub use client::Tls;
pub use files::Files;

use key_proof::KeyProof;

use crate::small_code::CollectByInsert;

/// The kinds of keys that `ring` signs and verifies with.
const KEYS: &str = "ECDSA with P-256 or P-384, Ed25519, or RSA with 2,048 to 4,096 bits";

/// The cryptography of all TLS. This function is for Trine's own crates.
#[doc(hidden)]
#[expect(deprecated, reason = "rustls prefers AWS-LC for its post-quantum key exchange, but that is a long build of C")]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// The role of a certificate's owner on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// It has opened the connection.
    Connects,
    /// It has accepted the connection.
    Listens,
}

/// The CAs that one side of a connection trusts, and its own certificate if it has one.
pub struct Certificates {
    provider: Arc<CryptoProvider>,
    trusted: Arc<RootCertStore>,
    /// Their certificates, with the dates that the store lacks.
    roots: Vec<CertificateDer<'static>>,
    /// Checks who signed the certificate of a side that connects.
    connecting: Arc<dyn ClientCertVerifier>,
    own: Option<Own>,
}

struct Own {
    /// The certificate, and those between it and the CA.
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// None if the certificate names nobody: whether that is enough is for others to say.
    identity: Option<Identity>,
}

impl Certificates {
    fn new(
        roots: Vec<CertificateDer<'static>>,
        own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    ) -> Result<Self, String> {
        let mut trusted = RootCertStore::empty();
        for root in roots.iter().cloned() {
            trusted.add(root).map_err(|error| format!("a CA's certificate is not valid: {error}"))?;
        }
        let provider = Arc::new(crypto_provider());
        let trusted = Arc::new(trusted);
        let connecting = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted), Arc::clone(&provider));
        let connecting = connecting.build().map_err(|_| "there is no certificate of a CA".to_owned())?;
        let own = match own {
            Some((chain, key)) => {
                let identity = Certificate::read(&chain[0])?.identity().ok();
                Some(Own { chain, key, identity })
            }
            None => None,
        };
        Ok(Self { provider, trusted, roots, connecting, own })
    }

    /// Whom the own certificate names; None if there is none, or if it names nobody.
    pub fn own(&self) -> Option<&Identity> {
        self.own.as_ref()?.identity.as_ref()
    }

    /// The own certificate, and those between it and the CA.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        match &self.own {
            Some(own) => &own.chain,
            None => &[],
        }
    }

    /// Judges the own certificate as others will.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn judge_own(&self, side: Side, now: u64) -> Result<Identity, String> {
        let own = self.own.as_ref().ok_or("there is no certificate with a key")?;
        self.judge(&own.chain, side, now)
    }

    /// Decides whether the other side of a connection is who its certificates say. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn judge(&self, shown: &[CertificateDer<'_>], side: Side, now: u64) -> Result<Identity, String> {
        let identity = Certificate::read(shown.first().ok_or("no certificate was shown")?)?.identity()?;
        self.verify(&identity.to_string(), shown, side, now)?;
        match self.own() {
            Some(own) if own.cluster != identity.cluster => {
                Err(format!("the certificate of {identity} is not of this cluster, {}", own.cluster))
            }
            _ => Ok(identity),
        }
    }

    /// Checks dates, purpose and signatures, and no name. `owner` is what the error calls the other side.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn verify(&self, owner: &str, shown: &[CertificateDer<'_>], side: Side, now: u64) -> Result<(), String> {
        let (leaf, others) = shown.split_first().ok_or("no certificate was shown")?;
        let certificate = Certificate::read(leaf)?;
        let wrong = |why: &str| Err(format!("the certificate of {owner} {why}"));
        if now >= certificate.ends {
            return wrong(&format!("ended on {}", date(certificate.ends)));
        }
        if now < certificate.begins {
            return wrong(&format!("begins on {}: is a clock wrong?", date(certificate.begins)));
        }
        let Err(error) = self.check_signatures(leaf, others, side, now) else { return Ok(()) };
        let issuers = || others.iter().filter_map(|other| Certificate::read(other).ok());
        let by_validity = match &error {
            rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
                issuers().find(|it| it.ends < now).map(|it| (it.subject, "ended", it.ends))
            }
            rustls::Error::InvalidCertificate(
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
            ) => issuers().find(|it| now < it.begins).map(|it| (it.subject, "begins", it.begins)),
            _ => None,
        };
        match by_validity {
            Some((name, what, time)) => wrong(&format!("depends on the CA '{name}', which {what} on {}", date(time))),
            None => wrong(&explained(&error, side)),
        }
    }

    /// When a chain that is valid `now` ends for this side, in seconds since 1970: the first expiry that leaves no path
    /// to a CA. The CA's own expiry counts, as it does for OpenSSL.
    pub fn ends(&self, shown: &[CertificateDer<'_>], side: Side, now: u64) -> u64 {
        let Some((leaf, others)) = shown.split_first() else { return 0 };
        let end = |certificate: &CertificateDer<'_>| Certificate::read(certificate).map_or(0, |it| it.ends);
        let outlasts = |time: u64| {
            let roots = self.roots.iter().filter(|root| end(root) > time).cloned().collect();
            Self::new(roots, None)
                .is_ok_and(|then| then.check_signatures(leaf, others, side, now.max(time + 1)).is_ok())
        };
        let last = end(leaf);
        let earlier: BTreeSet<u64> =
            others.iter().chain(&self.roots).map(end).filter(|time| *time < last).collect_by_insert();
        earlier.into_iter().find(|time| !outlasts(*time)).unwrap_or(last)
    }

    fn check_signatures(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        side: Side,
        now: u64,
    ) -> Result<(), rustls::Error> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        match side {
            Side::Connects => self.connecting.verify_client_cert(leaf, others, now).map(drop),
            Side::Listens => {
                let leaf = ParsedCertificate::try_from(leaf)?;
                let algorithms = self.provider.signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&leaf, &self.trusted, others, now, algorithms)
            }
        }
    }

    /// The TLS connector. It shows the own certificate, if there is one.
    ///
    /// # Errors
    /// If key and certificate do not belong together.
    pub fn connector(&self) -> Result<TlsConnector, String> {
        let config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&version::TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(self.key_proof());
        let mut config = match &self.own {
            Some(own) => config.with_client_auth_cert(own.chain.clone(), own.key.clone_key()).map_err(unusable)?,
            None => config.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(TlsConnector::from(Arc::new(config)))
    }

    /// The TLS acceptor. It asks for a certificate and does not need one. `old_too` takes TLS 1.2 beside 1.3.
    ///
    /// # Errors
    /// If there is no own certificate, or if its key does not belong to it.
    pub fn acceptor(&self, old_too: bool) -> Result<TlsAcceptor, String> {
        let own = self.own.as_ref().ok_or("there is no certificate with a key")?;
        let both = [&version::TLS13, &version::TLS12];
        let versions = if old_too { &both[..] } else { &both[..1] };
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(versions)
            .map_err(unusable)?
            .with_client_cert_verifier(self.key_proof())
            .with_single_cert(own.chain.clone(), own.key.clone_key())
            .map_err(unusable)?;
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    fn key_proof(&self) -> Arc<KeyProof> {
        Arc::new(KeyProof { provider: Arc::clone(&self.provider), ca_names: self.trusted.subjects() })
    }
}

fn unusable(error: rustls::Error) -> String {
    match error {
        rustls::Error::General(why) if why.contains("private key") => {
            format!("the key is damaged, or of a kind that cannot be used: expected {KEYS}")
        }
        other => format!("certificate and key cannot be used: {other}"),
    }
}

fn explained(error: &rustls::Error, side: Side) -> String {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "is not signed by a CA that this side trusts".to_owned()
        }
        rustls::Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => match side {
            Side::Connects => "is not made for opening connections (client authentication)".to_owned(),
            Side::Listens => "is not made for accepting connections (server authentication)".to_owned(),
        },
        rustls::Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => format!(
            "is signed in a way that cannot be checked: expected {KEYS}, and neither SHA-1 nor ECDSA with SHA-512"
        ),
        other => format!("is not valid: {other}"),
    }
}

impl fmt::Debug for Certificates {
    /// Omits the key, which does not belong in logs.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Certificates").field("own", &self.own()).finish_non_exhaustive()
    }
}
