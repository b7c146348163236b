//! The HTTP/1.1 connections of one user: one to each address, kept alive.
//!
//! This uses hyper's connections without a pool. A user has one request in flight at a time, so a pool would only add a
//! lookup and a lock that users share.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER};
use hyper::{Method, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use crate::failure::Failure;

/// Time limit of a request, longer than the deadline of the service itself.
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// Most bytes of a response's body. A message of this load has far fewer.
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;

type Request = hyper::Request<Full<Bytes>>;

/// `host:port` of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    text: String,
    host: HeaderValue,
}

impl FromStr for Address {
    type Err = String;

    /// Parses `host:port` and `http://host:port`.
    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with("https://") {
            return Err(format!(
                "`{text}` needs TLS, which this load does not speak: give a port that takes plain HTTP"
            ));
        }
        let text = text.trim_start_matches("http://").trim_end_matches('/');
        let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let host = HeaderValue::from_str(text).ok().filter(|_| port.is_some());
        host.map(|host| Self { text: text.to_owned(), host }).ok_or_else(|| format!("`{text}` is not host:port"))
    }
}

impl Address {
    pub(super) fn as_str(&self) -> &str {
        &self.text
    }
}

/// A response with its whole body.
#[derive(Debug)]
pub(crate) struct Response {
    pub(super) status: StatusCode,
    /// The pause that the server asks for before the next attempt.
    pub(crate) retry_after: Option<Duration>,
    pub(crate) body: Bytes,
}

impl Response {
    /// Returns the response if its status is 2xx, and a failure otherwise.
    pub(crate) fn require_success(self) -> Result<Self, Failure> {
        if self.status.is_success() {
            return Ok(self);
        }
        let text = String::from_utf8_lossy(&self.body).into_owned();
        let (name, unknown) = match self.status.as_u16() {
            403 => ("403", false),
            404 => ("404", false),
            409 => ("409", false),
            422 => ("422", false),
            400..=499 => ("4xx", false),
            // A node's errors have a member `outcome`. Without it the outcome is unknown, unless SQS throttles.
            503 => ("503", !text.contains("\"not_done\"") && !text.contains("RequestThrottled")),
            504 => ("504", true),
            _ => ("5xx", true),
        };
        Err(Failure { name, unknown, text })
    }
}

/// One user.
#[derive(Debug)]
pub(crate) struct User {
    connections: Vec<Connection>,
}

/// A connection to one address, opened when it is needed.
#[derive(Debug)]
struct Connection {
    address: Address,
    sender: Mutex<Option<SendRequest<Full<Bytes>>>>,
}

impl User {
    /// A user with a connection to each address.
    pub(crate) fn new(addresses: &[Address]) -> Self {
        let connection = |address: &Address| Connection { address: address.clone(), sender: Mutex::new(None) };
        Self { connections: addresses.iter().map(connection).collect() }
    }

    /// Sends a GET request on the `index`th connection.
    pub(crate) async fn get(&self, index: usize, path: &'static str) -> Result<Response, Failure> {
        self.send(index, path, Request::default()).await
    }

    /// Sends a POST request with JSON on the `index`th connection.
    pub(crate) async fn post(
        &self,
        index: usize,
        path: &'static str,
        body: impl Into<Bytes>,
    ) -> Result<Response, Failure> {
        let mut request = post(body.into());
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        self.send(index, path, request).await
    }

    /// Sends a request for this path on the `index`th connection.
    pub(crate) async fn send(
        &self,
        index: usize,
        path: &'static str,
        mut request: Request,
    ) -> Result<Response, Failure> {
        *request.uri_mut() = Uri::from_static(path);
        let late = |_| Failure { name: "timeout", unknown: true, text: format!("no response within {REQUEST_MAX:?}") };
        tokio::time::timeout(REQUEST_MAX, self.connections[index].send(request)).await.map_err(late)?
    }
}

/// A POST request without path and headers.
pub(crate) fn post(body: Bytes) -> Request {
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = Method::POST;
    request
}

impl Connection {
    async fn send(&self, mut request: Request) -> Result<Response, Failure> {
        // The sender is taken out for the whole request, so a request that is cancelled drops its connection with it.
        let mut kept = self.sender.lock().await;
        let mut sender = match kept.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => self.connect().await?,
        };
        let cut_off = |error: hyper::Error| {
            let unknown = !error.is_canceled();
            Failure { name: if unknown { "cut off" } else { "not sent" }, unknown, text: error.to_string() }
        };
        sender.ready().await.map_err(|error| Failure { unknown: false, ..cut_off(error) })?;
        request.headers_mut().insert(HOST, self.address.host.clone());
        let response = sender.send_request(request).await.map_err(cut_off)?;
        let status = response.status();
        let retry_seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let body = http_body_util::Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| Failure { name: "cut off", unknown: true, text: error.to_string() })?;
        *kept = Some(sender);
        Ok(Response { status, retry_after: retry_seconds.map(Duration::from_secs), body: body.to_bytes() })
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, Failure> {
        let unreachable = |text: String| Failure { name: "unreachable", unknown: false, text };
        let stream = TcpStream::connect(self.address.as_str()).await.map_err(|error| unreachable(error.to_string()))?;
        stream.set_nodelay(true).map_err(|error| unreachable(error.to_string()))?;
        let (sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(|error| unreachable(error.to_string()))?;
        // An error of the connection is reported to the request that is on it.
        tokio::spawn(async move { drop(connection.await) });
        Ok(sender)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_host_and_port() {
        for text in ["127.0.0.1:8000", "http://127.0.0.1:8000", "http://127.0.0.1:8000/"] {
            assert_eq!(text.parse::<Address>().map(|address| address.text), Ok("127.0.0.1:8000".into()), "{text}");
        }
        for text in ["", "localhost", "localhost:http", "https://localhost:8000", "a b:1\n"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_failure_says_whether_its_outcome_is_unknown() {
        let fails = |status: u16, body: &'static str| {
            let response =
                Response { status: StatusCode::from_u16(status).unwrap(), retry_after: None, body: body.into() };
            let failure = response.require_success().unwrap_err();
            (failure.name, failure.unknown)
        };
        assert_eq!(fails(404, ""), ("404", false));
        assert_eq!(fails(500, ""), ("5xx", true));
        assert_eq!(fails(503, r#"{"detail":"x","outcome":"not_done"}"#), ("503", false));
        assert_eq!(fails(503, r#"{"detail":"x","outcome":"unknown"}"#), ("503", true));
    }
}
