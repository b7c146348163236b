//! Signs the certificates of nodes and clients.

use std::error::Error;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, KeyPair, KeyUsagePurpose};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use trine_protocol::tls::DOMAIN;
use trine_tls::key_digest;

use super::{CertificateAuthority, common_name, failed, in_days, set_dates};
use crate::terminal::Failure;

/// The hosts that the certificate of every node has.
pub(super) const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Whom a certificate names.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// A node, and the hosts under which clients reach its HTTP ports.
    Node(&'a str, &'a [String]),
    Client(&'a str),
}

/// A new certificate.
pub(crate) struct Signed {
    /// Its file: the certificate, its key and the CA's certificate.
    pub(crate) text: String,
    /// The digest of its key.
    pub(crate) key: String,
    /// Its expiry, in seconds since 1970.
    pub(crate) ends: u64,
}

impl<'a> Subject<'a> {
    pub(super) fn name(self) -> &'a str {
        let (Self::Node(name, _) | Self::Client(name)) = self;
        name
    }

    /// The DNS names and IP addresses of its certificate.
    pub(crate) fn hosts(self, cluster: &str) -> Vec<String> {
        match self {
            Self::Node(name, hosts) => {
                let of_cluster = [format!("{name}.{cluster}.{DOMAIN}"), format!("{cluster}.{DOMAIN}")];
                [&of_cluster[..], &LOCAL_HOSTS.map(str::to_owned), hosts].concat()
            }
            Self::Client(name) => vec![format!("{}.client.{cluster}.{DOMAIN}", name.to_ascii_lowercase())],
        }
    }
}

impl CertificateAuthority {
    /// Signs a certificate for the key in `old_file`, or else for a new key.
    pub(crate) fn sign(&self, subject: Subject<'_>, old_file: Option<&[u8]>, days: u32) -> Result<Signed, Failure> {
        let sign = || -> Result<Signed, Box<dyn Error>> {
            let key = match old_file {
                Some(file) => KeyPair::try_from(&PrivateKeyDer::from_pem_slice(file)?)?,
                None => KeyPair::generate()?,
            };
            let mut params = CertificateParams::new(subject.hosts(&self.cluster))?;
            params.distinguished_name = common_name(subject.name());
            // The default is derived from the key, and Firefox refuses a renewed certificate with the old number.
            params.serial_number = Some(getrandom::u64().map_err(|error| error.to_string())?.into());
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = match subject {
                Subject::Node(..) => vec![ServerAuth, ClientAuth],
                Subject::Client(_) => vec![ClientAuth],
            };
            params.use_authority_key_identifier_extension = true;
            let ends = in_days(days).min(self.ends);
            set_dates(&mut params, ends);
            let certificate = params.signed_by(&key, &self.issuer)?;
            let text = certificate.pem() + &key.serialize_pem() + &self.previous + &self.certificate;
            Ok(Signed { text, key: key_digest(certificate.der())?, ends })
        };
        sign().map_err(failed(&format!("cannot make the certificate of {}", subject.name())))
    }
}
