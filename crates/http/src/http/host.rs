//! Refuses requests under a name that is not this machine's.
//!
//! A web page may come from a name whose address its owner then changes to 127.0.0.1. For the browser, the node is a
//! part of that page from then on, so [`origin`](super::origin) sees nothing foreign: it can read every answer. But the
//! browser still sends the name in `Host`. So a request that arrives at a loopback address must name an address, or a
//! host that is known to be this machine.
//!
//! # Caveats
//! - A proxy on the same machine that passes the name on for which it was asked needs `--http-host` with that name.

use std::fmt;
use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::HOST;

use super::origin::host;

/// Names under which containers reach the machine that they run on. The domain `internal` is reserved for private use.
const FROM_CONTAINERS: [&str; 2] = ["host.docker.internal", "host.containers.internal"];
/// Bytes of a name that the answer repeats.
const SHOWN_BYTES_MAX: usize = 253;

/// A request names a host that is not known to be this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForeignHost(String);

impl fmt::Display for ForeignHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.0;
        write!(
            f,
            "this node is not known as '{name}'; if that is its name, start the nodes with --http-host {name}, or let \
             your proxy send `Host: localhost`"
        )
    }
}

/// Checks the name in a request that arrived at a loopback address.
///
/// # Errors
/// The name, if it is not one of `own`, which are in lower case. Programs that send none are no browsers.
pub(crate) fn check(headers: &HeaderMap, own: &[String]) -> Result<(), ForeignHost> {
    let Some(given) = headers.get(HOST) else { return Ok(()) };
    let Ok(given) = given.to_str() else { return Err(ForeignHost("?".into())) };
    let name = host(given);
    let name = name.strip_suffix('.').unwrap_or(&name);
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let is_own = name.is_empty()
        || name == "localhost"
        || name.ends_with(".localhost")
        || FROM_CONTAINERS.contains(&name)
        || address.parse::<IpAddr>().is_ok()
        || own.iter().any(|own| own == name);
    if is_own { Ok(()) } else { Err(ForeignHost(name.chars().take(SHOWN_BYTES_MAX).collect())) }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn a_page_that_took_the_address_of_this_machine_is_refused() {
        let own = ["node1".to_owned(), "queues.example".to_owned()];
        for (given, want) in [
            ("localhost", true),
            ("localhost:8000", true),
            ("LOCALHOST.:8000", true),
            ("api.localhost:8000", true),
            ("127.0.0.1:8000", true),
            ("[::1]:8000", true),
            ("192.0.2.7", true),
            ("", true),
            ("node1:9000", true),
            ("Queues.Example", true),
            ("host.docker.internal:8000", true),
            ("evil.docker.internal", false),
            ("evil.example:8000", false),
            ("queues.example.evil.example", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example", false),
            ("node2", false),
        ] {
            let headers: HeaderMap = [(HOST, HeaderValue::from_static(given))].into_iter().collect();
            assert_eq!(check(&headers, &own).is_ok(), want, "{given}");
        }
        assert_eq!(check(&HeaderMap::new(), &[]), Ok(()));
        let headers: HeaderMap = [(HOST, HeaderValue::from_static("queues.example:80"))].into_iter().collect();
        assert!(check(&headers, &[]).unwrap_err().to_string().contains("--http-host queues.example,"));
    }
}
