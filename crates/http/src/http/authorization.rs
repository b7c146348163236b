//! Reads a client's credentials: `Bearer TOKEN`, or `Basic NAME:TOKEN` for programs that know nothing else.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;

/// The secret in a request's head, and the name beside it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Authorization {
    pub(crate) name: Option<String>,
    pub(crate) secret: Vec<u8>,
}

/// Reads the header, if there is one. In any other form it counts as a wrong secret.
pub(crate) fn read(headers: &HeaderMap) -> Option<Authorization> {
    let value = headers.get(AUTHORIZATION)?.as_bytes();
    let end = value.iter().position(|byte| *byte == b' ').unwrap_or(value.len());
    let (scheme, rest) = (&value[..end], value[end..].trim_ascii());
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(Authorization { name: None, secret: rest.to_vec() });
    }
    let basic = scheme.eq_ignore_ascii_case(b"basic").then(|| pair(rest)).flatten();
    Some(basic.unwrap_or_else(|| Authorization { name: None, secret: value.to_vec() }))
}

fn pair(encoded: &[u8]) -> Option<Authorization> {
    let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (name, secret) = text.split_once(':')?;
    Some(Authorization { name: Some(name.to_owned()), secret: secret.into() })
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn a_token_may_come_in_two_ways() {
        for (value, name, secret) in [
            ("Bearer trine_x", None, "trine_x"),
            ("bearer  trine_x ", None, "trine_x"),
            ("Basic YmlsbGluZzp0cmluZV94", Some("billing"), "trine_x"),
            ("Basic !", None, "Basic !"),
            ("Negotiate YII", None, "Negotiate YII"),
            ("", None, ""),
        ] {
            let headers: HeaderMap = [(AUTHORIZATION, HeaderValue::from_static(value))].into_iter().collect();
            let want = Authorization { name: name.map(str::to_owned), secret: secret.into() };
            assert_eq!(read(&headers), Some(want), "{value}");
        }
        assert_eq!(read(&HeaderMap::new()), None);
    }
}
