//! Serves the console: the static files of this folder, which the binary contains.
//!
//! The files are plain ES modules and need no build step. They hold no data, so they need no token. The page asks
//! `/v1` for everything; `main.js` says where to begin reading.
//!
//! # Invariants
//! * Every address in the files and in the redirects is relative, so a proxy may put a prefix before the paths.
//! * A browser asks again before it uses a stored file, so an upgrade shows the new ones.
//! * The page runs only these files, connects only to its node, and cannot turn a string into markup.

use std::sync::LazyLock;

use hyper::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, HeaderValue, IF_NONE_MATCH, LOCATION, REFERRER_POLICY,
};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode};
use trine_protocol::placement::hash;

use super::http::reply::{Failure, Reply};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal)*) => { &[$(($name, include_str!($name))),*] };
}

/// The name and the text of each file.
const FILES: &[(&str, &str)] = files! {
    "index.html" "icon.svg" "main.js"
    "lib/api.js" "lib/children.js" "lib/cluster.js" "lib/dom.js" "lib/format.js" "lib/jobs.js" "lib/live.js"
    "lib/queues.js" "lib/route.js" "lib/search.js" "lib/session.js"
    "parts/basics.js" "parts/chart.js" "parts/data.js" "parts/dialog.js" "parts/icons.js" "parts/jobs.js"
    "parts/shell.js" "parts/table.js"
    "styles/base.css" "styles/parts.css" "styles/views.css"
    "views/cache.js" "views/causes.js" "views/changes.js" "views/dead-letters.js" "views/events.js"
    "views/finished.js" "views/incidents.js" "views/jobs.js" "views/key.js" "views/locks.js" "views/losses.js"
    "views/message.js" "views/messages.js" "views/nodes.js" "views/overview.js" "views/policy.js"
    "views/queue-actions.js" "views/queue.js" "views/queues.js" "views/record.js" "views/reruns.js"
    "views/schedules.js" "views/sign-in.js" "views/steps.js" "views/task.js" "views/timeline.js" "views/topics.js"
    "views/tree.js" "views/verdict.js" "views/waits.js" "views/workers.js"
};

/// One tag for all files, because they belong together.
static TAG: LazyLock<String> = LazyLock::new(|| {
    format!("\"{:x}\"", FILES.iter().fold(0, |all: u64, (_, text)| all.rotate_left(1) ^ hash(text.as_bytes())))
});

/// Answers a request for the console; None for any other request.
pub(crate) fn answer(head: &Parts) -> Option<Result<Reply, Failure>> {
    let reads = matches!(head.method, Method::GET | Method::HEAD);
    let name = match head.uri.path() {
        "/" if reads && is_browser(&head.headers) => None,
        "/console" => None,
        "/console/" => Some("index.html"),
        path => Some(path.strip_prefix("/console/")?),
    };
    Some(match name {
        _ if !reads => Err(Failure::MethodNotAllowed { allow: "GET, HEAD".to_owned() }),
        None => Ok(Reply::empty(StatusCode::FOUND).header(LOCATION, HeaderValue::from_static("console/")).no_store()),
        Some(name) => file(name, &head.headers),
    })
}

/// Whether the client wants a page most. Java's `HttpURLConnection` names HTML first too, and GIF next.
fn is_browser(headers: &HeaderMap) -> bool {
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    accepted.starts_with("text/html") && !accepted.contains("image/gif")
}

fn file(name: &str, headers: &HeaderMap) -> Result<Reply, Failure> {
    let (_, text) = FILES.iter().find(|(known, _)| *known == name).ok_or(Failure::NotFound)?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    // A proxy that compresses the file makes the tag a weak one.
    let has_it =
        headers.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok()).is_some_and(|tags| tags.contains(&*TAG));
    let reply =
        if has_it { Reply::empty(StatusCode::NOT_MODIFIED) } else { Reply::text(StatusCode::OK, content_type, *text) };
    Ok(reply
        .header(ETAG, HeaderValue::from_str(&TAG).expect("the tag is ASCII"))
        .header(CACHE_CONTROL, HeaderValue::from_static("no-cache"))
        .header(REFERRER_POLICY, HeaderValue::from_static("no-referrer"))
        .header(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)))
}
