//! The driver of `protocol/conformance/README.md`, on the public API of this crate and of the native client.

mod client;
mod tasks;

use std::env;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use trine_protocol::tls::Tls;
use trine_worker::{Client, ClientConfig, Worker};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::WARN).init();
    let ended = run().await.inspect_err(|error| eprintln!("{error:?}"));
    // The runtime would wait for a handler that blocks its thread.
    std::process::exit(ended.is_err().into());
}

async fn run() -> Result<(), Error> {
    let arguments = Vec::from_iter(env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["client"] => client::serve(connect().await?).await,
        ["worker", queues, concurrency, grace_ms] => {
            let mut worker = Worker::new(&connect().await?);
            if concurrency != "0" {
                worker = worker.concurrency(concurrency.parse()?);
            }
            if grace_ms != "0" {
                worker = worker.grace(Duration::from_millis(grace_ms.parse()?));
            }
            Ok(queues.split(',').fold(worker, tasks::serve).run().await?)
        }
        _ => Err("usage: driver client | driver worker QUEUES CONCURRENCY GRACE_MS".into()),
    }
}

async fn connect() -> Result<Client, Error> {
    let config = ClientConfig {
        credentials: env::var("TRINE_TOKEN").unwrap_or_default().into(),
        deadline: Duration::from_millis(env::var("DRIVER_DEADLINE_MS").map_or(Ok(60_000), |ms| ms.parse())?),
        ..ClientConfig::new(env::var("TRINE_ENDPOINTS")?.split(','))
    };
    Ok(match env::var_os("TRINE_TLS_DIR") {
        Some(file) => Client::connect_with_tls(config, Tls::read(file.as_ref())?).await?,
        None => Client::connect(config).await?,
    })
}

/// Writes one line in one write.
fn say(fields: &Value) {
    std::io::stdout().write_all(format!("{fields}\n").as_bytes()).expect("the runner reads the output");
}

async fn opened(gate: &Path) {
    while !gate.exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
