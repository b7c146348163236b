//! The workloads over the native protocol, which share Trine's own client.
//!
//! - [`queue`]: enqueue, dequeue, acknowledge.
//! - [`lock`]: acquire, release.
//! - [`cache`]: read and write keys.
//! - [`mixed`]: all three on the same connections.

pub(crate) mod cache;
pub(crate) mod lock;
pub(crate) mod mixed;
pub(crate) mod queue;

use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::tls::Tls;
use trine_protocol::{Request, Response};

use crate::arguments::Native;
use crate::failure::Failure;
use crate::popularity::Popularity;
use crate::workload::Worker;

/// Connects one client. The `number`th client prefers the `number`th endpoint and turns to the others if that node is
/// dead, with its cache requests too: the load goes on, and the checks hold the caches of all nodes to the same
/// promise.
///
/// # Errors
/// If no endpoint answers.
pub(crate) async fn connect(endpoints: &[String], tls: Option<&Tls>, number: usize) -> Result<Client, Failure> {
    connect_with(config(endpoints, number), tls).await
}

/// The settings of the `number`th client of [`connect`], with the secret or token of `TRINE_CREDENTIALS`.
pub(crate) fn config(endpoints: &[String], number: usize) -> ClientConfig {
    let mut endpoints = endpoints.to_vec();
    let first = number % endpoints.len().max(1);
    endpoints.rotate_left(first);
    let name = format!("loadgen-{number}");
    let credentials = std::env::var("TRINE_CREDENTIALS").unwrap_or_default().into();
    ClientConfig { name, credentials, cache_any: true, ..ClientConfig::new(endpoints) }
}

/// Like [`connect`], with these settings.
pub(crate) async fn connect_with(config: ClientConfig, tls: Option<&Tls>) -> Result<Client, Failure> {
    Ok(match tls {
        Some(tls) => Client::connect_with_tls(config, tls.clone()).await?,
        None => Client::connect(config).await?,
    })
}

/// The cluster of a workload, and the queues, locks or keys that it uses there.
#[derive(Debug)]
struct Target {
    endpoints: Vec<String>,
    tls: Option<Tls>,
    names: Vec<String>,
    popularity: Popularity,
}

impl Target {
    /// Fails if the certificates cannot be used, or if the popularity of the names is invalid.
    fn new(native: &Native, name: impl Fn(usize) -> String) -> Result<Self, Failure> {
        let tls = native.tls_dir.as_deref().map(Tls::read).transpose();
        Ok(Self {
            endpoints: native.endpoints.clone(),
            tls: tls.map_err(|text| Failure { name: "arguments", unknown: false, text })?,
            popularity: Popularity::new(native.names, native.zipf)?,
            names: (0..native.names.max(1)).map(name).collect(),
        })
    }

    async fn connect(&self, number: usize) -> Result<Client, Failure> {
        connect(&self.endpoints, self.tls.as_ref(), number).await
    }
}

impl Worker<Client> {
    /// Sends a request and counts it under `name`.
    pub(crate) async fn request(
        &mut self,
        name: &'static str,
        request: impl Into<Request>,
    ) -> Result<Response, Failure> {
        let client = self.connection.clone();
        self.measured(name, client.call(request)).await
    }

    /// Sends a request that is not measured.
    pub(crate) async fn call(&self, request: impl Into<Request>) -> Result<Response, Failure> {
        Ok(self.connection.call(request).await?)
    }
}
