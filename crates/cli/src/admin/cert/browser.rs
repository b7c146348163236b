//! The certificate of a CA for browsers. It has the CA's subject and key, so it verifies the same certificates, and name
//! constraints (RFC 5280, section 4.2.1.10), so the holder of the key cannot pose as any other site.
//!
//! The CA's own certificate has no constraints, because it would have to be replaced on every machine for each new host.
//!
//! # Caveats
//! - A browser refuses a certificate if *any* of its names is outside the constraints. So they have to permit all names
//!   of the nodes, and `localhost` is one of them.
//! - A constraint permits a name with all names below it. Those are excluded again, unless one of them is a host too.

use std::collections::BTreeSet;
use std::error::Error;
use std::net::IpAddr;

use rcgen::{CidrSubnet, ExtendedKeyUsagePurpose, GeneralSubtree, NameConstraints};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use trine_access::Digest;
use trine_protocol::tls::DOMAIN;

use super::sign::LOCAL_HOSTS;
use super::{CertificateAuthority, failed, set_dates};
use crate::terminal::Failure;

/// The part of a serial number that is derived from the CA and the constraints. A serial number has up to 20 bytes.
const MARK_BYTES: usize = 12;

impl CertificateAuthority {
    /// The certificate for browsers, in PEM. An `old` one is returned if it has the same CA and constraints, because a
    /// new one has to be imported again.
    pub(crate) fn for_browsers(&self, hosts: &[String], old: Option<String>) -> Result<String, Failure> {
        let sign = || -> Result<String, Box<dyn Error>> {
            let own = format!("{}.{DOMAIN}", self.cluster);
            let hosts = hosts.iter().map(String::as_str).filter(|host| *host != own && !is_below(host, &own));
            let hosts = BTreeSet::from_iter(hosts.chain(LOCAL_HOSTS));
            let mark = self.mark(&hosts);
            if let Some(old) = old.filter(|old| has_only_a_certificate_with(old, &mark)) {
                return Ok(old);
            }
            let mut params = self.params.clone();
            params.name_constraints = Some(constraints(&own, &hosts));
            // Otherwise the key could also sign programs and mail.
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            // Firefox refuses a second certificate with the same issuer and number.
            let random = getrandom::u64().map_err(|error| error.to_string())?;
            params.serial_number = Some([mark, random.to_be_bytes().into()].concat().into());
            set_dates(&mut params, self.ends);
            Ok(params.self_signed(self.issuer.key())?.pem())
        };
        sign().map_err(failed("cannot make the CA's certificate for browsers"))
    }

    /// Hexadecimal digits in ASCII, which the encoding of a number leaves as they are.
    fn mark(&self, hosts: &BTreeSet<&str>) -> Vec<u8> {
        let text = hosts.iter().fold(self.certificate.clone(), |text, host| text + " " + host);
        let digest = Digest::of(text.as_bytes()).to_string();
        digest[digest.len() - MARK_BYTES..].into()
    }
}

fn has_only_a_certificate_with(text: &str, mark: &[u8]) -> bool {
    let certificates = Vec::from_iter(CertificateDer::pem_slice_iter(text.as_bytes()));
    matches!(&certificates[..], [Ok(only)] if only.windows(mark.len()).any(|bytes| bytes == mark))
}

fn is_below(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|front| front.ends_with('.'))
}

/// Permits the cluster's `own` domain and the hosts. A kind of name without any constraint would be unlimited, but the
/// local hosts are of both kinds.
fn constraints(own: &str, hosts: &BTreeSet<&str>) -> NameConstraints {
    let (mut permitted_subtrees, mut excluded_subtrees) = (vec![GeneralSubtree::DnsName(own.to_owned())], Vec::new());
    for host in hosts {
        if let Ok(address) = host.parse::<IpAddr>() {
            let bits = if address.is_ipv4() { 32 } else { 128 };
            permitted_subtrees.push(GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(address, bits)));
        } else if let Some(domain) = host.strip_prefix("*.") {
            permitted_subtrees.push(GeneralSubtree::DnsName(format!(".{domain}")));
        } else {
            permitted_subtrees.push(GeneralSubtree::DnsName((*host).to_owned()));
            // A machine named `app` must not permit a whole top-level domain.
            if !hosts.iter().chain([&own]).any(|other| is_below(other, host)) {
                excluded_subtrees.push(GeneralSubtree::DnsName(format!(".{host}")));
            }
        }
    }
    NameConstraints { permitted_subtrees, excluded_subtrees }
}
