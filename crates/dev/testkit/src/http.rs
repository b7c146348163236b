//! Just enough HTTP to ask a node: one request per connection, read until the node closes it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use trine_protocol::tls::Tls;

/// Longest wait for one answer. Moving the clock of an ephemeral node over a thousand events is slow on a busy machine.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// An answer.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    /// Reads everything that a server sent on one connection.
    ///
    /// # Panics
    /// If it is not one answer in HTTP/1.
    pub fn parse(bytes: &[u8]) -> Self {
        parse(bytes).unwrap_or_else(|| panic!("no HTTP answer: {:?}", String::from_utf8_lossy(bytes)))
    }

    /// The value of a header, by its name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The body as text.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// The body as JSON, which the answer must say it is.
    pub fn json(&self) -> Value {
        assert_eq!(self.header("content-type"), Some("application/json; charset=utf-8"), "{self:?}");
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// The `detail` of an answer that must have this status.
    pub fn detail(&self, status: u16) -> String {
        assert_eq!(self.status, status, "{self:?}");
        let detail = self.json()["detail"].as_str().expect("a detail").to_owned();
        assert!(!detail.is_empty());
        detail
    }
}

/// `GET path`.
pub fn get(address: SocketAddr, path: &str) -> std::io::Result<Answer> {
    request(address, "GET", path, "")
}

/// `POST path` with a JSON body.
pub fn post(address: SocketAddr, path: &str, body: &Value) -> std::io::Result<Answer> {
    request(address, "POST", path, &body.to_string())
}

/// `POST path` without a body.
pub fn post_nothing(address: SocketAddr, path: &str) -> std::io::Result<Answer> {
    request(address, "POST", path, "")
}

/// Sends a request over TLS, with more headers, each of which ends in a line break.
pub async fn over_tls(
    tls: &Tls,
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> std::io::Result<Answer> {
    let asked = async {
        let mut stream = tls.handshake(tokio::net::TcpStream::connect(address).await?).await?;
        stream.write_all(written(address, method, path, headers, body).as_bytes()).await?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await?;
        read(&bytes)
    };
    tokio::time::timeout(ANSWER_WITHIN, asked).await?
}

fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> std::io::Result<Answer> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_WITHIN)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.write_all(written(address, method, path, "", body).as_bytes())?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    read(&bytes)
}

fn written(address: SocketAddr, method: &str, path: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n{headers}\r\n{body}"
    )
}

fn read(bytes: &[u8]) -> std::io::Result<Answer> {
    parse(bytes).ok_or_else(|| std::io::Error::other(format!("no HTTP: {:?}", String::from_utf8_lossy(bytes))))
}

fn parse(bytes: &[u8]) -> Option<Answer> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).ok()?;
    let body = &bytes[end + 4..];
    let mut lines = head.lines();
    let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let is_chunked = headers.iter().any(|(name, value)| name == "transfer-encoding" && value == "chunked");
    let body = if is_chunked { join_chunks(body)? } else { body.to_vec() };
    Some(Answer { status, headers, body })
}

fn join_chunks(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line_end = rest.windows(2).position(|window| window == b"\r\n")?;
        let length = usize::from_str_radix(std::str::from_utf8(&rest[..line_end]).ok()?, 16).ok()?;
        let chunk = &rest[line_end + 2..];
        body.extend_from_slice(chunk.get(..length)?);
        rest = chunk.get(length + 2..)?;
        if length == 0 {
            return Some(body);
        }
    }
}

/// The sum of all samples of one metric in a Prometheus text that contain `label`, which may be empty.
pub fn metric(text: &str, name: &str, label: &str) -> f64 {
    let samples: Vec<f64> = text
        .lines()
        .filter(|line| !line.starts_with('#') && line.contains(label))
        .filter_map(|line| line.rsplit_once(' '))
        .filter(|(series, _)| series.split('{').next() == Some(name))
        .map(|(_, value)| value.parse().expect("a Prometheus value"))
        .collect();
    assert!(!samples.is_empty(), "no sample of {name} with '{label}' in\n{text}");
    samples.iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_with_and_without_chunks() {
        let plain = parse(b"HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\nRetry-After: 1\r\n\r\n{}").unwrap();
        assert_eq!((plain.status, plain.text(), plain.header("retry-after")), (404, "{}", Some("1")));
        let chunked =
            parse(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{\"\r\n3\r\na\":\r\n0\r\n\r\n").unwrap();
        assert_eq!(chunked.text(), "{\"a\":");
        let text = "# HELP a b\na_total{direction=\"in\"} 2\na_total{direction=\"out\"} 3\na_total_more 9\n";
        assert!(
            (metric(text, "a_total", "") - 5.0).abs() < 1e-9 && (metric(text, "a_total", "\"out\"") - 3.0).abs() < 1e-9
        );
    }
}
