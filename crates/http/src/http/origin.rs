//! Tells requests of the node's own pages, and of pages that the operator allows, from those of foreign pages.
//!
//! Without this check any web page could take messages off a queue on its visitor's machine: an `<img>` tag is enough
//! to send `GET /dequeue`. Programs other than browsers send none of these headers, and pass. No page can set them,
//! except the ones that a proxy adds, and for those a browser first asks the node with `OPTIONS`.

use std::fmt::Display;

use hyper::HeaderMap;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, FORWARDED, HOST, HeaderValue, ORIGIN, VARY,
};

const FETCH_SITE: &str = "sec-fetch-site";
/// The headers besides `Forwarded` in which proxies pass on the original host.
const FORWARDED_HOST: [&str; 2] = ["x-forwarded-host", "x-original-host"];
/// How long a browser may cache the answer to its preflight (`OPTIONS`) request, in seconds.
const ALLOWED_SECONDS: &str = "600";

/// A page of another site sends the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForeignPage {
    /// The site, if the browser names it.
    origin: Option<String>,
}

impl Display for ForeignPage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a page of another site must not request this")?;
        match &self.origin {
            Some(origin) => write!(
                f,
                "; if {origin} is yours, start the nodes with --http-origin {origin}, or let your proxy name the host \
                 that it was asked for in X-Forwarded-Host"
            ),
            None => Ok(()),
        }
    }
}

/// Checks that no foreign page sends the request.
///
/// # Errors
/// The page, if one does.
pub(crate) fn check(headers: &HeaderMap, allowed: &[String]) -> Result<(), ForeignPage> {
    if allowed_origin(headers, allowed).is_some() {
        return Ok(());
    }
    let origin = text(headers, ORIGIN.as_str());
    let foreign = || {
        let site = origin.filter(|origin| origin.contains("://") && origin.len() < 300);
        Err(ForeignPage { origin: site.map(str::to_owned) })
    };
    match (text(headers, FETCH_SITE), origin) {
        // The browser compares the whole address that its user sees, whatever a proxy makes of it.
        (Some("same-origin"), _) => Ok(()),
        (Some("cross-site"), _) => foreign(),
        (_, None) if headers.contains_key(ORIGIN) => foreign(),
        // Another port or another name of the site, and the browser does not say which.
        (Some("same-site"), None) => foreign(),
        (_, None) => Ok(()),
        (_, Some(origin)) => {
            let page = origin.split_once("://").map(|(_, authority)| host(authority));
            if page.is_some_and(|page| was_asked_for(headers, &page)) { Ok(()) } else { foreign() }
        }
    }
}

/// Lets a page of an allowed origin read the answer, which its browser keeps from it otherwise.
pub(crate) fn welcome(request: &HeaderMap, allowed: &[String], answer: &mut HeaderMap) {
    if allowed.is_empty() {
        return;
    }
    answer.append(VARY, HeaderValue::from_static("origin"));
    let Some(origin) = allowed_origin(request, allowed) else { return };
    answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    answer.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("retry-after"));
    if request.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        answer.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD, POST"));
        answer.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(ALLOWED_SECONDS));
        if let Some(names) = request.get(ACCESS_CONTROL_REQUEST_HEADERS) {
            answer.insert(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
    }
}

/// The origin of the request, if the operator allows it.
fn allowed_origin<'a>(headers: &'a HeaderMap, allowed: &[String]) -> Option<&'a HeaderValue> {
    let origin = headers.get(ORIGIN)?;
    allowed.iter().any(|allowed| origin.as_bytes().eq_ignore_ascii_case(allowed.as_bytes())).then_some(origin)
}

/// Whether the request names this host, directly or in a proxy's forwarding header.
fn was_asked_for(headers: &HeaderMap, page: &str) -> bool {
    // Each proxy appends to the list, so the client's host comes first.
    let first = |name: &str| text(headers, name)?.split(',').next();
    let forwarded = first(FORWARDED.as_str()).and_then(|one| {
        let pairs = one.split(';').filter_map(|pair| pair.split_once('='));
        let mut hosts = pairs.filter(|(name, _)| name.trim().eq_ignore_ascii_case("host"));
        hosts.next().map(|(_, host)| host.trim().trim_matches('"'))
    });
    let named = [HOST.as_str(), FORWARDED_HOST[0], FORWARDED_HOST[1]].map(first);
    named.into_iter().chain([forwarded]).flatten().any(|authority| host(authority.trim()) == page)
}

/// The host without its port, in lower case. An IPv6 address keeps its brackets.
pub(crate) fn host(authority: &str) -> String {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    host.to_ascii_lowercase()
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderName;

    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn only_what_a_browser_sends_for_a_foreign_page_is_refused() {
        let allowed = ["https://queues.example".to_owned(), "http://tools.example:81".to_owned()];
        let elsewhere = ("origin", "http://elsewhere.example");
        let local = ("host", "localhost:8000");
        for (sent, want) in [
            (&[][..], true),
            (&[local], true),
            (&[local, ("origin", "http://localhost:8000")], true),
            (&[local, ("origin", "http://LOCALHOST:9000")], true),
            (&[("host", "[::1]:8000"), ("origin", "http://[::1]")], true),
            (&[("host", "localhost"), ("origin", "http://localhost:3000")], true),
            (&[local, (FETCH_SITE, "same-origin")], true),
            (&[local, (FETCH_SITE, "none")], true),
            (&[local, (FETCH_SITE, "cross-site")], false),
            (&[local, (FETCH_SITE, "same-site")], false),
            (&[local, ("origin", "http://localhost:3000"), (FETCH_SITE, "same-site")], true),
            (&[local, elsewhere], false),
            (&[local, ("origin", "null")], false),
            (&[("host", "[::1]:8000"), ("origin", "http://[::2]")], false),
            (&[elsewhere], false),
            // Behind a proxy.
            (&[local, elsewhere, (FETCH_SITE, "same-origin")], true),
            (&[local, elsewhere, (FETCH_SITE, "same-site")], false),
            (&[local, elsewhere, ("x-forwarded-host", "elsewhere.example:8443, inner.example")], true),
            (&[local, elsewhere, ("x-forwarded-host", "inner.example, elsewhere.example")], false),
            (&[local, elsewhere, ("x-original-host", "Elsewhere.example")], true),
            (
                &[local, elsewhere, ("forwarded", "for=192.0.2.1;Host=\"elsewhere.example:80\", host=inner.example")],
                true,
            ),
            (&[local, elsewhere, ("forwarded", "for=elsewhere.example")], false),
            (&[local, elsewhere, ("x-forwarded-host", "elsewhere.example"), (FETCH_SITE, "cross-site")], false),
            // Allowed by the operator.
            (&[local, ("origin", "https://queues.example"), (FETCH_SITE, "cross-site")], true),
            (&[local, ("origin", "http://tools.example:81")], true),
            (&[local, ("origin", "http://queues.example")], false),
            (&[local, ("origin", "http://tools.example")], false),
            (&[local, ("origin", "https://queues.example.org")], false),
        ] {
            assert_eq!(check(&headers(sent), &allowed).is_ok(), want, "{sent:?}");
        }
    }

    #[test]
    fn the_refusal_tells_the_operator_what_to_do() {
        let refusal = |sent| check(&headers(sent), &[]).unwrap_err().to_string();
        assert!(refusal(&[("origin", "https://queues.example")]).contains("--http-origin https://queues.example"));
        assert!(!refusal(&[("origin", "null")]).contains("--http-origin"));
        assert!(!refusal(&[(FETCH_SITE, "cross-site")]).contains("--http-origin"));
    }
}
