//! Waits until every node is ready.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use trine_protocol::tls::Tls;
use trine_runtime::clock;

use super::log::Terminal;
use super::plan::{Node, Plan};

/// Milliseconds between two requests to a node.
const ASK_MS: u64 = 100;
/// Milliseconds to wait for one answer.
const ANSWER_MS_MAX: u64 = 1_000;
/// Milliseconds between two reports of a node that is not ready yet.
const REPORT_MS: u64 = 10_000;
/// Most bytes of an answer to `/readyz` that are read.
const ANSWER_BYTES_MAX: u64 = 4_096;

/// Returns when every node has been ready once.
pub(super) async fn wait(plan: &Plan, terminal: &Terminal) {
    // By the clock, because a node that hangs takes a second for each request.
    let mut reported_us = clock::mono_us();
    for node in &plan.nodes {
        while let Err(why) = ask(node, plan.tls.as_ref()).await {
            if clock::mono_us() - reported_us >= REPORT_MS * 1_000 {
                reported_us = clock::mono_us();
                terminal.print(&format!("trine: waiting for {}: {why}", node.name));
            }
            tokio::time::sleep(Duration::from_millis(ASK_MS)).await;
        }
    }
}

/// Asks a node whether it is ready.
///
/// # Errors
/// The reason why the node is not ready.
async fn ask(node: &Node, tls: Option<&Tls>) -> Result<(), String> {
    match tokio::time::timeout(Duration::from_millis(ANSWER_MS_MAX), answer(&node.lock_http, tls)).await {
        Ok(Ok(text)) if text.starts_with("HTTP/1.1 200 ") => Ok(()),
        Ok(Ok(text)) => Err(text.lines().last().unwrap_or("an empty answer").to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no answer".to_owned()),
    }
}

async fn answer(address: &str, tls: Option<&Tls>) -> io::Result<String> {
    let stream = TcpStream::connect(address).await?;
    let Some(tls) = tls else { return exchange(stream, address).await };
    let stream = tls.handshake(stream).await?;
    tls.judge(&stream, clock::wall_seconds()).map_err(io::Error::other)?;
    exchange(stream, address).await
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, address: &str) -> io::Result<String> {
    let request = format!("GET /readyz HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut text = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut text).await?;
    Ok(text)
}
