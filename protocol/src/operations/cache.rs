//! Writes to the cache.

use super::{Call, ask, execute, plain};
use crate::cache::{Get, KeyWritten, Put, SetTtl, WriteKey, Written};
use crate::error::Error;
use crate::queue::{CacheWrite, Transact};

/// Writes one key. A write without an option is sent as the plain `Put`, `Delete` or `Add`.
///
/// # Errors
/// Those of [`WriteKey`].
pub async fn write_key(node: &dyn Call, write: WriteKey) -> Result<KeyWritten, Error> {
    // A fill always writes through, so `write_back` changes nothing for it.
    let is_fill = matches!(*write.write, CacheWrite::Put(Put { fill: 1.., .. }));
    if write.keep_ttl || (!is_fill && (write.write_back || write.if_delivery.is_some())) {
        return ask(node, write).await;
    }
    let steps = Transact { if_delivery: write.if_delivery, ..Transact::write(*write.write) };
    let done = execute(node, steps, plain).await?.steps;
    Ok(KeyWritten::new(done.version.unwrap_or_default(), done.sum))
}

/// Changes when a key ends. It reads the key first, because the parts of a large value would keep their old time to
/// live, and the value would be lost with them.
///
/// # Errors
/// Those of [`Get`] and [`SetTtl`]; `TooLarge` for a value that the Python client has stored in parts.
pub async fn set_ttl(node: &dyn Call, request: SetTtl) -> Result<Written, Error> {
    ask(node, Get { key: request.key.clone() }).await?.check_whole()?;
    ask(node, request).await
}
