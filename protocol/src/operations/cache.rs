//! Operations on the cache that choose between commands.

use super::{Call, ask, execute, plain};
use crate::cache::{KeyWritten, Put, WriteKey};
use crate::error::Error;
use crate::queue::{CacheWrite, Transact};

/// Writes one key. A write without a new option is sent as one of the older commands, which every version knows.
///
/// # Errors
/// Those of [`WriteKey`].
pub async fn write_key(node: &dyn Call, write: WriteKey) -> Result<KeyWritten, Error> {
    // A fill always writes through, so `write_back` changes nothing for it.
    let is_fill = matches!(*write.write, CacheWrite::Put(Put { fill: 1.., .. }));
    if write.keep_ttl || (write.write_back && !is_fill) {
        return ask(node, write).await;
    }
    let steps = Transact { if_delivery: write.if_delivery, ..Transact::write(*write.write) };
    let done = execute(node, steps, plain).await?.steps;
    Ok(KeyWritten::new(done.version.unwrap_or_default(), done.sum))
}
