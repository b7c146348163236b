//! Reads the URL that the Python package takes, such as `trine://:TOKEN@node1/node2?tls_dir=ca.crt`, so that one
//! `TRINE_ENDPOINTS` serves a program and the commands beside it.
//!
//! No error repeats any text of the URL, since a token that lacks its percent-encoding can end up in any part of it.

use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use trine_settings::Secret;

const FORM: &str = "trine://[:TOKEN@]HOST[:PORT][/HOST[:PORT]...][?tls_dir=PATH&credentials_file=PATH]";
const PORT_DEFAULT: u16 = 4101;

/// What a URL says.
#[derive(Clone, Debug, Default)]
pub(super) struct Url {
    pub(super) endpoints: Vec<String>,
    pub(super) credentials: Option<Secret>,
    pub(super) credentials_file: Option<PathBuf>,
    pub(super) tls_dir: Option<PathBuf>,
    /// Whether it has a prefix or a number, with which Python's adapters begin their names.
    pub(super) has_prefix: bool,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Self::read(text).map_err(|why| format!("wrong URL in --endpoints: {why}. The form is {FORM}"))
    }

    fn read(text: &str) -> Result<Self, &'static str> {
        let rest = text.strip_prefix("trine://").ok_or("it has to begin with trine://, also for TLS")?;
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (login, nodes) = path.split_once('@').unwrap_or((":", path));
        let token = login.strip_prefix(':').ok_or("it takes no user name, and a token follows a colon")?;
        let mut url = Self { credentials: (!token.is_empty()).then(|| decoded(token).into()), ..Self::default() };
        let mut nodes: Vec<&str> = nodes.split('/').filter(|node| !node.is_empty()).collect();
        url.has_prefix = nodes.pop_if(|last| is_number(last)).is_some_and(|number| number != "0");
        let addresses: Option<_> = nodes.into_iter().map(address).collect();
        url.endpoints = addresses.ok_or("put slashes between the nodes, and percent-encode a token")?;
        for option in query.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').ok_or("an option has no value")?;
            let value = decoded(&value.replace('+', " "));
            // A program may have appended a number to the whole URL.
            let numbered = value.rsplit_once('/').filter(|(_, end)| is_number(end) && !Path::new(&value).exists());
            url.has_prefix |= name == "prefix" || numbered.is_some_and(|(_, number)| number != "0");
            let value = numbered.map_or(value.as_str(), |(start, _)| start);
            match name {
                "tls_dir" => url.tls_dir = Some(value.into()),
                "credentials_file" => url.credentials_file = Some(value.into()),
                "prefix" | "priorities" => {}
                _ => return Err("an option is unknown"),
            }
        }
        Ok(url)
    }
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// `HOST:PORT`, or None if this is no node.
fn address(node: &str) -> Option<String> {
    let (host, port) = match node.rsplit_once(':') {
        Some((host, port)) if !node.ends_with(']') => (host, port.parse().ok()?),
        _ => (node, PORT_DEFAULT),
    };
    let is_host = !is_number(host) && host.chars().all(|letter| letter.is_alphanumeric() || "_.-[]:".contains(letter));
    let has_stray_colon = host.contains(':') && !host.starts_with('[');
    (is_host && !host.is_empty() && !has_stray_colon).then(|| format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_the_nodes_and_the_way_to_them() {
        let url = Url::parse("trine://:a%2Fb@one/two:7/[::1]?priorities=redis&tls_dir=/no/ca.crt/1").unwrap();
        assert_eq!(url.endpoints, ["one:4101", "two:7", "[::1]:4101"]);
        assert_eq!(url.credentials.unwrap().to_bytes(), "a/b");
        assert_eq!((url.tls_dir, url.has_prefix), (Some("/no/ca.crt".into()), true));
        assert!(!Url::parse("trine://one/0").unwrap().has_prefix);
    }

    #[test]
    fn a_wrong_url_gets_the_right_form_and_hides_its_token() {
        for rest in [":secret@a:1,b:2", "secret@a", ":secret@a?ssl=1", ":x?secret@a", ":secret@1/a", ":secret"] {
            let why = Url::parse(&format!("trine://{rest}")).unwrap_err();
            assert!(why.contains(FORM) && !why.contains("secret"), "{why}");
        }
    }
}
