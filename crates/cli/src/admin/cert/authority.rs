//! The file of a certificate authority (CA): its certificate and its key. A successor's file also has a **link**, which
//! is its own certificate signed by the previous CA, and the previous CA's certificate.
//!
//! A certificate chain with the link is accepted where only the previous CA is trusted, so files can be replaced
//! in any order.

use std::error::Error;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use trine_access::Digest;
use trine_protocol::saved;
use trine_protocol::tls::{Certificate, DOMAIN, date};
use trine_runtime::clock;

use super::{common_name, failed, in_days, set_dates};
use crate::terminal::Failure;

const MISSING: &str = "Make a CA with `trine cert authority`, or name yours with --authority: that of `trine up \
                       --secure` is tls/authority.pem in its data directory, by default trine-data/tls/authority.pem";
const FOREIGN: &str = "this is not a CA that `trine cert authority` has made";

/// A CA that can sign.
pub(crate) struct CertificateAuthority {
    pub(crate) cluster: String,
    /// The expiry, in seconds since 1970.
    pub(super) ends: u64,
    /// The subject and the uses of its certificate.
    pub(super) params: CertificateParams,
    pub(super) issuer: Issuer<'static, KeyPair>,
    /// The CA's certificate, in PEM.
    pub(crate) certificate: String,
    /// The link and the previous CA's certificate, in PEM; empty for a first CA.
    pub(super) previous: String,
}

impl CertificateAuthority {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let read = || match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(format!("{error}. {MISSING}").into()),
            bytes => Self::parse(&saved::pem(bytes?)),
        };
        read().map_err(failed(&path.display().to_string()))
    }

    fn parse(text: &str) -> Result<Self, Box<dyn Error>> {
        let mut certificates = certificates(text);
        let certificate = certificates.next().ok_or(FOREIGN)?;
        let own = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| saved::PEM_EXPECTED)?;
        let about = Certificate::read(&own)?;
        let cluster = about.subject.strip_suffix(DOMAIN).and_then(|name| name.strip_suffix('.')).ok_or(FOREIGN)?;
        if about.ends <= clock::wall_seconds() {
            return Err(format!("the CA ended on {}: make a new one", date(about.ends)).into());
        }
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes());
        let key = KeyPair::try_from(&key.map_err(|_| format!("there is no private key: {}", saved::PEM_EXPECTED))?)?;
        let is_own = |params: &CertificateParams| {
            params.self_signed(&key).is_ok_and(|signed| Certificate::names_as_issuer(signed.der(), &own))
        };
        let params = [first_of(cluster), next_of(cluster, &key)].into_iter().find(is_own).ok_or(FOREIGN)?;
        let (issuer, previous) = (Issuer::new(params.clone(), key), certificates.collect());
        Ok(Self { cluster: cluster.to_owned(), ends: about.ends, params, issuer, certificate, previous })
    }

    /// A warning if the CA ends before a certificate for so many days would.
    pub(crate) fn early_end(&self, days: u32) -> Option<String> {
        let advice = "replace the CA with `trine cert authority --next`";
        (self.ends < in_days(days))
            .then(|| format!("the certificates end with the CA, on {}: {advice}", date(self.ends)))
    }

    /// Whether a PEM text has the certificate of this CA or of the previous one.
    pub(crate) fn continues(&self, text: &str) -> bool {
        let own = self.certificate.clone() + &self.previous;
        let text = saved::pem(text.as_bytes().to_vec());
        let first = CertificateDer::from_pem_slice(text.as_bytes());
        first.is_ok_and(|first| CertificateDer::pem_slice_iter(own.as_bytes()).flatten().any(|own| own == first))
    }

    /// The file of a cluster's first CA.
    pub(crate) fn first(cluster: &str, days: u32) -> Result<String, rcgen::Error> {
        let key = KeyPair::generate()?;
        let mut params = first_of(cluster);
        set_dates(&mut params, in_days(days));
        Ok(params.self_signed(&key)?.pem() + &key.serialize_pem())
    }

    /// The file of this CA's successor.
    pub(super) fn next(&self, days: u32) -> Result<String, rcgen::Error> {
        let key = KeyPair::generate()?;
        let mut params = next_of(&self.cluster, &key);
        set_dates(&mut params, in_days(days));
        let own = params.self_signed(&key)?.pem();
        set_dates(&mut params, in_days(days).min(self.ends));
        params.use_authority_key_identifier_extension = true;
        let link = params.signed_by(&key, &self.issuer)?.pem();
        Ok(own + &key.serialize_pem() + &link + &self.certificate)
    }
}

/// The certificates in a PEM text, without the key.
fn certificates(text: &str) -> impl Iterator<Item = String> {
    let (begin, end) = ("-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----");
    text.split(begin).skip(1).filter_map(move |rest| Some(format!("{begin}{}{end}\n", rest.split_once(end)?.0)))
}

fn first_of(cluster: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("{cluster}.{DOMAIN}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// A successor has a subject of its own: otherwise its link would look self-signed.
fn next_of(cluster: &str, key: &KeyPair) -> CertificateParams {
    let mut params = first_of(cluster);
    let digest = Digest::of(key.public_key_raw()).to_string();
    params.distinguished_name.push(DnType::OrganizationalUnitName, &digest[digest.len() - 16..]);
    params
}
