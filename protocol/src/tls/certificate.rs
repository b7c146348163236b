//! A certificate's contents, and whom it names.

use std::fmt;
use std::time::Duration;

use der::DateTime;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::fields::Fields;

/// The domain whose names say who somebody is. `internal` belongs to nobody, so no public CA signs for it.
pub const DOMAIN: &str = "trine.internal";
const UNREADABLE: &str = "the certificate cannot be read";

/// Whom a certificate names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    /// A node.
    Node(String),
    /// A client.
    Client(String),
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name of its cluster.
    pub cluster: String,
    /// Its own name.
    pub name: Name,
    /// The end of the certificate, in seconds since 1970. [`Tls::judge`](super::Tls::judge) gives that of its chain.
    pub ends: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Name::Node(name) => write!(formatter, "{name} of cluster {}", self.cluster),
            Name::Client(name) => write!(formatter, "client {name} of cluster {}", self.cluster),
        }
    }
}

/// A certificate's contents. Nobody has checked yet who signed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The common name of its subject.
    pub subject: String,
    /// Its DNS names.
    pub names: Vec<String>,
    /// When it begins, in seconds since 1970.
    pub begins: u64,
    /// When it ends, in seconds since 1970.
    pub ends: u64,
    /// Whether it is the certificate of a root CA, which has signed itself.
    pub is_root: bool,
}

impl Certificate {
    /// Reads a certificate.
    ///
    /// # Errors
    /// If the bytes are none.
    pub fn read(der: &CertificateDer<'_>) -> Result<Self, String> {
        let fields = Fields::read(der).map_err(|_| UNREADABLE)?;
        Ok(Self {
            subject: fields.common_name.to_owned(),
            names: fields.dns_names.iter().map(|name| name.to_ascii_lowercase()).collect(),
            begins: fields.begins,
            ends: fields.ends,
            is_root: fields.is_ca && fields.subject == fields.issuer,
        })
    }

    /// The DNS names and IP addresses in a certificate, one of which an HTTPS client has to ask for.
    ///
    /// # Errors
    /// If the bytes are no certificate.
    pub fn hosts(der: &CertificateDer<'_>) -> Result<Vec<String>, String> {
        let fields = Fields::read(der).map_err(|_| UNREADABLE)?;
        let names = fields.dns_names.iter().map(|name| name.to_ascii_lowercase());
        Ok(names.chain(fields.addresses.iter().map(ToString::to_string)).collect())
    }

    /// Whether one certificate says that the owner of the other has signed it. This checks the names, and no signature.
    pub fn names_as_issuer(certificate: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> bool {
        match (Fields::read(certificate), Fields::read(ca)) {
            (Ok(certificate), Ok(ca)) => certificate.issuer == ca.subject,
            _ => false,
        }
    }

    /// Whom it names.
    ///
    /// # Errors
    /// If it names nobody, or more than one.
    pub fn identity(&self) -> Result<Identity, String> {
        let mut owners: Vec<(Name, &str)> = self.names.iter().filter_map(|name| owner(name)).collect();
        owners.dedup();
        match owners.pop() {
            Some((name, cluster)) if owners.is_empty() => {
                Ok(Identity { cluster: cluster.to_owned(), name, ends: self.ends })
            }
            Some(_) => Err("the certificate names more than one node or client".to_owned()),
            None => Err(format!(
                "the certificate names nobody: expected NODE.CLUSTER.{DOMAIN} or NAME.client.CLUSTER.{DOMAIN} among its names"
            )),
        }
    }
}

/// The owner that a DNS name means, and its cluster.
fn owner(name: &str) -> Option<(Name, &str)> {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    if !name.bytes().all(allowed) {
        return None;
    }
    let (owner, cluster) = name.strip_suffix(DOMAIN)?.strip_suffix('.')?.rsplit_once('.')?;
    match owner.strip_suffix(".client") {
        Some(client) => Some((Name::Client(client.to_owned()), cluster)),
        None if owner.contains('.') => None,
        None => Some((Name::Node(owner.to_owned()), cluster)),
    }
}

/// A time in seconds since 1970, for people.
pub fn date(seconds: u64) -> String {
    const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let Ok(time) = DateTime::from_unix_duration(Duration::from_secs(seconds)) else {
        return format!("{seconds} s after 1970");
    };
    let month = MONTHS[usize::from(time.month()) - 1];
    let (hour, minute, second) = (time.hour(), time.minutes(), time.seconds());
    format!("{month} {:2} {hour:02}:{minute:02}:{second:02} {} +00:00", time.day(), time.year())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(names: &[&str]) -> Option<(Name, String)> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let certificate = Certificate { subject: String::new(), names, begins: 0, ends: 9, is_root: false };
        certificate.identity().ok().map(|identity| (identity.name, identity.cluster))
    }

    #[test]
    fn one_name_says_whose_a_certificate_is() {
        let node = |name: &str| Some((Name::Node(name.to_owned()), "main".to_owned()));
        let client = |name: &str| Some((Name::Client(name.to_owned()), "main".to_owned()));
        assert_eq!(identity(&["node1.main.trine.internal", "main.trine.internal", "db.example"]), node("node1"));
        assert_eq!(identity(&["billing.client.main.trine.internal"]), client("billing"));
        assert_eq!(identity(&["eu.billing.client.main.trine.internal"]), client("eu.billing"));
        assert_eq!(identity(&["client.main.trine.internal"]), node("client"));
        assert_eq!(identity(&["node1.main.trine.internal", "node1.main.trine.internal"]), node("node1"));
        let nobody: [&[&str]; 7] = [
            &[],
            &["main.trine.internal"],
            &["*.main.trine.internal"],
            &["a.b.main.trine.internal"],
            &["node1.main.nottrine.internal"],
            &["node1.main.trine.internal.example"],
            &["node1.main.trine.internal", "node2.main.trine.internal"],
        ];
        for names in nobody {
            assert_eq!(identity(names), None, "{names:?}");
        }
    }

    #[test]
    fn dates_can_be_read() {
        assert!(date(1_767_225_600).contains("Jan") && date(1_767_225_600).contains("2026"), "{}", date(1_767_225_600));
    }
}
