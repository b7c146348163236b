//! Options for a worker's script: the delivery that a write depends on, and headers.

use clap::Args;
use serde_json::Value;
use trine_http::receipt;
use trine_protocol::queue::{Header, QueueReceipt};

#[derive(Debug, Args)]
pub(super) struct IfDelivery {
    /// Do it only if this delivery, as `queue pull` printed it, could still be acknowledged.
    #[arg(long, value_name = "QUEUE:RECEIPT", value_parser = delivery)]
    pub(super) if_delivery: Option<QueueReceipt>,
}

fn delivery(text: &str) -> Result<QueueReceipt, String> {
    let named = text.rsplit_once(':').and_then(|(queue, receipt)| receipt::read_in(queue, receipt));
    named.ok_or_else(|| format!("'{text}' is not QUEUE:RECEIPT, such as orders:a-c"))
}

/// Reads `NAME=VALUE`.
pub(super) fn header(text: &str) -> Result<Header, String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("'{text}' is not NAME=VALUE"))?;
    Ok(Header::new(name, value))
}

pub(super) fn headers_json(headers: &[Header]) -> Value {
    headers.iter().map(|header| (header.name.as_str(), header.value.as_str())).collect()
}
