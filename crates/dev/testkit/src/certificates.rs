//! Certificates of clusters that exist only in a test: good ones, and ones with one thing wrong.

use std::time::{Duration, UNIX_EPOCH};

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

const DAY: Duration = Duration::from_hours(24);

/// The CA of a cluster.
#[derive(Debug)]
pub struct CertificateAuthority {
    cluster: String,
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    /// The certificates from this CA up to the root, which is the last.
    chain: String,
}

impl CertificateAuthority {
    /// A new one, whose certificates no other CA's cluster takes.
    pub fn new(cluster: &str) -> Self {
        Self::make(cluster, &format!("{cluster}.trine.internal"), [-1, 10], None)
    }

    /// An intermediate CA that this one signs, valid from one day to another, both counted from now.
    #[must_use]
    pub fn intermediate(&self, subject: &str, days: [i32; 2]) -> Self {
        Self::make(&self.cluster, subject, days, Some(self))
    }

    fn make(cluster: &str, subject: &str, days: [i32; 2], signer: Option<&Self>) -> Self {
        let key = KeyPair::generate().expect("a key");
        let mut params = params(subject, Vec::new(), days);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let signed = signer.map_or_else(|| params.self_signed(&key), |signer| params.signed_by(&key, &signer.issuer));
        let pem = signed.expect("a certificate").pem();
        let chain = pem.clone() + signer.map_or("", |signer| &signer.chain);
        Self { cluster: cluster.to_owned(), issuer: Issuer::new(params, key), pem, chain }
    }

    /// Its certificate, which is enough for a client that does not say who it is.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// The certificate of a node with its key and the CA, in one text.
    pub fn node(&self, name: &str) -> String {
        self.issue(&format!("{name}.{}.trine.internal", self.cluster), [-1, 1])
    }

    /// The same for a client.
    pub fn client(&self, name: &str) -> String {
        self.issue(&format!("{name}.client.{}.trine.internal", self.cluster), [-1, 1])
    }

    /// A certificate with any name, valid from one day to another, both counted from now.
    pub fn issue(&self, name: &str, days: [i32; 2]) -> String {
        let key = KeyPair::generate().expect("a key");
        let params = params(name, vec![name.to_owned()], days);
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        [certificate.pem(), key.serialize_pem(), self.chain.clone()].concat()
    }
}

fn params(subject: &str, names: Vec<String>, days: [i32; 2]) -> CertificateParams {
    let now = UNIX_EPOCH.elapsed().expect("a clock after 1970");
    let [from, to] = days.map(|days| {
        let distance = DAY * days.unsigned_abs();
        rcgen::date_time_ymd(1970, 1, 1) + if days < 0 { now - distance } else { now + distance }
    });
    let mut params = CertificateParams::new(names).expect("DNS names");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    (params.not_before, params.not_after) = (from, to);
    params
}
