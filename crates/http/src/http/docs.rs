//! Serves `/docs`, which is Swagger UI, and `/redoc`. Both render `/openapi.json` in the browser.
//!
//! # Invariants
//! - The pages load nothing from other sites, and have no inline script or style: [`POLICY`] forbids all three.
//! - Everybody may fetch the files, so an answer shares their bytes and takes no memory of its own.
//!
//! # Caveats
//! - The binary has Swagger UI compressed, as `build.rs` leaves it. The first client that does not accept gzip costs
//!   the node 1.7 MB for good.

use std::sync::OnceLock;

use hyper::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, HeaderValue, VARY};
use hyper::{HeaderMap, StatusCode};

use super::reply::Reply;

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";
/// The style sheet of Swagger UI has its icons as `data:` addresses.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Trine's own files below `/docs/`: name, content type, text.
const OWN: [(&str, &str, &str); 4] = [
    ("docs.js", SCRIPT, include_str!("pages/docs.js")),
    ("docs.css", STYLE, include_str!("pages/docs.css")),
    ("redoc.js", SCRIPT, include_str!("pages/redoc.js")),
    ("redoc.css", STYLE, include_str!("pages/redoc.css")),
];

/// A file of Swagger UI.
struct Packed {
    name: &'static str,
    content_type: &'static str,
    gzip: &'static [u8],
    plain: OnceLock<Vec<u8>>,
}

macro_rules! packed {
    ($name:literal, $content_type:expr) => {
        Packed {
            name: $name,
            content_type: $content_type,
            gzip: include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".gz")),
            plain: OnceLock::new(),
        }
    };
}

static SWAGGER_UI: [Packed; 3] =
    [packed!("swagger-ui-bundle.js", SCRIPT), packed!("swagger-ui.css", STYLE), packed!("LICENSE", TEXT)];

/// `GET /docs`.
pub(crate) fn interactive() -> Reply {
    page(include_str!("pages/docs.html"))
}

/// `GET /redoc`: the whole reference on one page.
pub(crate) fn readable() -> Reply {
    page(include_str!("pages/redoc.html"))
}

fn page(html: &'static str) -> Reply {
    Reply::text(StatusCode::OK, HTML, html).header(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY))
}

/// The file of the pages that has this path.
pub(crate) fn file(path: &str, headers: &HeaderMap) -> Option<Reply> {
    let name = path.strip_prefix("/docs/")?;
    if let Some((_, content_type, text)) = OWN.iter().find(|(own, ..)| *own == name) {
        return Some(Reply::shared(content_type, text.as_bytes()));
    }
    let file = SWAGGER_UI.iter().find(|file| file.name == name)?;
    let reply = if accepts_gzip(headers) {
        Reply::shared(file.content_type, file.gzip).header(CONTENT_ENCODING, HeaderValue::from_static("gzip"))
    } else {
        Reply::shared(file.content_type, file.plain.get_or_init(|| inflated(file.gzip)))
    };
    let reply = reply.header(VARY, HeaderValue::from_static("accept-encoding"));
    Some(reply.header(CACHE_CONTROL, HeaderValue::from_static("max-age=3600")))
}

/// A client that gives gzip a weight gets plain bytes, which are right for any weight.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|coding| coding.trim().eq_ignore_ascii_case("gzip"))
}

fn inflated(gzip: &[u8]) -> Vec<u8> {
    const HEADER_BYTES: usize = 10;
    miniz_oxide::inflate::decompress_to_vec(&gzip[HEADER_BYTES..]).expect("a test fetches every file")
}
