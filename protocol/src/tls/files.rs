//! The files that certificates and keys lie in.
//!
//! | files | from |
//! | --- | --- |
//! | one, with certificate, key and CA | `trine cert` |
//! | `tls.crt`, `tls.key` and `ca.crt` in one directory | cert-manager |
//!
//! Without a certificate and a key, the CA alone is enough to connect. Files that have only a part of an
//! identity are an error: their client would be taken for anyone.

use std::fmt;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::saved;

use super::fields::Fields;
use super::{Certificate, Certificates};

/// Most bytes of a file: far more than any chain has, so that a wrong path is noticed.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The end of the first line of every kind of key.
const KEY: &str = "PRIVATE KEY-----";

/// The contents of the files. Two are equal if nothing has changed.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    /// The own certificate, and those between it and the CA.
    chain: Vec<u8>,
    key: Vec<u8>,
    /// None if the CA stands in the same text as the chain.
    ca_certificates: Option<Vec<u8>>,
}

impl Files {
    /// Reads a file, or the files in a directory.
    ///
    /// # Errors
    /// One line, if a file is missing or cannot be read.
    pub fn read(path: &Path) -> Result<Self, String> {
        if !path.is_dir() {
            return Ok(Self::in_one(contents(path)?));
        }
        let ca_path = path.join("ca.crt");
        if !ca_path.exists() {
            return Ok(Self::in_one(contents(&the_only_pem(path)?)?));
        }
        let if_there = |name: &str, label: &str, what: &str| {
            let file = path.join(name);
            // A link that leads nowhere is there too.
            if file.symlink_metadata().is_err() {
                return Ok(Vec::new());
            }
            let text = saved::pem(contents(&file)?);
            if text.contains(label) {
                Ok(text.into_bytes())
            } else {
                Err(format!("{}: there is no {what} in PEM", file.display()))
            }
        };
        Ok(Self {
            chain: if_there("tls.crt", "BEGIN CERTIFICATE", "certificate")?,
            key: if_there("tls.key", KEY, "key")?,
            ca_certificates: Some(saved::pem(contents(&ca_path)?).into_bytes()),
        })
    }

    /// Certificate, key and CA in one PEM text.
    pub fn in_one(text: impl Into<Vec<u8>>) -> Self {
        let chain = saved::pem(text.into()).into_bytes();
        Self { key: chain.clone(), chain, ca_certificates: None }
    }

    /// The certificates in the files.
    ///
    /// # Errors
    /// One line, if they cannot be used.
    pub fn certificates(&self) -> Result<Certificates, String> {
        let (mut ca_certificates, mut chain) = (Vec::new(), Vec::new());
        for certificate in parse(&self.chain)? {
            match Certificate::read(&certificate)?.is_root {
                true => ca_certificates.push(certificate),
                false => chain.push(certificate),
            }
        }
        let has_ca_key = self.has_the_key_of(&ca_certificates);
        if let Some(trusted) = &self.ca_certificates {
            ca_certificates = parse(trusted)?;
        }
        // The file of a CA may have a link to the one before it, which is nobody's own certificate.
        if chain.iter().all(|certificate| Fields::read(certificate).is_ok_and(|fields| fields.is_ca)) {
            if String::from_utf8_lossy(&self.key).contains(KEY) && !has_ca_key {
                return Err("there is a key, but no certificate of a node or client for it".to_owned());
            }
            return Certificates::new(ca_certificates, None);
        }
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|_| format!("there is no key for the certificate: {}", saved::PEM_EXPECTED))?;
        Certificates::new(ca_certificates, Some((chain, key)))
    }

    /// Whether the key belongs to one of these certificates.
    fn has_the_key_of(&self, certificates: &[CertificateDer<'static>]) -> bool {
        let Ok(key) = PrivateKeyDer::from_pem_slice(&self.key) else { return false };
        let provider = super::crypto_provider();
        certificates.iter().any(|it| CertifiedKey::from_der(vec![it.clone()], key.clone_key(), &provider).is_ok())
    }
}

impl fmt::Debug for Files {
    /// Omits the contents, a key among them.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Files").finish_non_exhaustive()
    }
}

fn parse(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    certificates.map_err(|_| format!("a certificate or key is not in PEM: {}", saved::PEM_EXPECTED))
}

fn contents(path: &Path) -> Result<Vec<u8>, String> {
    let wrong = |why: &dyn fmt::Display| format!("{}: {why}", path.display());
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| wrong(&error))?;
    match bytes.len() as u64 > FILE_BYTES_MAX {
        true => Err(wrong(&"the file is too large for certificates")),
        false => Ok(bytes),
    }
}

fn the_only_pem(directory: &Path) -> Result<PathBuf, String> {
    let wrong = |why: &dyn fmt::Display| format!("{}: {why}", directory.display());
    let entries = fs::read_dir(directory).map_err(|error| wrong(&error))?;
    let mut found = entries.flatten().map(|entry| entry.path()).filter(|path| path.extension() == Some("pem".as_ref()));
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err(wrong(&"there is neither ca.crt nor a .pem file")),
        (Some(_), Some(_)) => Err(wrong(&"there are several .pem files: name one of them")),
    }
}
