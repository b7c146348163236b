//! Stale-while-revalidate: readers keep using a stale value while one caller in the cluster computes the next one.
//!
//! ```no_run
//! # use trine_protocol::client::fresh::{Fetched, Keep};
//! # async fn make() -> &'static str { "a page" }
//! # async fn example(client: trine_protocol::client::Client) -> Result<(), trine_protocol::Error> {
//! let page = match client.get_fresh("page", 10_000).await? {
//!     Fetched::Fresh(got) => got.value,
//!     // Either another caller computes the next value, or this one does. The stale one is good enough until then.
//!     Fetched::Stale { got, right } => {
//!         if let Some(right) = right {
//!             client.put_fresh("page", make().await, Keep { fresh_ms: 60_000, stale_ms: 600_000 }, right).await?;
//!         }
//!         got.value
//!     }
//!     Fetched::Missing(right) => {
//!         let page = make().await;
//!         client.put_fresh("page", page, Keep { fresh_ms: 60_000, stale_ms: 600_000 }, right).await?;
//!         Some(page.into())
//!     }
//! };
//! # Ok(())
//! # }
//! ```
//!
//! It is built from plain cache keys. The value lives for `fresh_ms + stale_ms`. An empty key with [`FRESH_SUFFIX`] lives for `fresh_ms` and
//! marks it as fresh. A key with [`REFRESH_SUFFIX`] lives as long as the lease to refresh it, which belongs to the caller that created the
//! key. So reading a fresh value takes two hits in the node's cache, and a stale one three.
//!
//! # Guarantees
//! - One caller at a time has the lease to refresh a stale value, and nobody waits for it. If there is no value, one caller has the fill
//!   lease and the others wait, as with [`crate::cache::GetOrFill`].
//! - A late caller overwrites nothing: if somebody else has written the value, the error is `ConditionFailed` or `StaleFill`.
//!
//! # Caveats
//! - A value counts as stale if it was written by a plain put, or if its writer died before marking it as fresh. It is then refreshed once more.
//! - All callers must use these functions for the key, which may have up to [`KEY_BYTES_MAX`](crate::limits::KEY_BYTES_MAX) minus eight bytes.

use bytes::Bytes;

use crate::cache::{Got, OnlyIf, Put, Version, Written};
use crate::error::{Error, ErrorCode};

use super::Client;

/// Suffix of the key that marks a value as fresh.
pub const FRESH_SUFFIX: &str = ":fresh";
/// Suffix of the key that holds the lease to refresh a value.
pub const REFRESH_SUFFIX: &str = ":renews";

/// How long a value can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep {
    /// Milliseconds for which it is fresh, at least 1.
    pub fresh_ms: u64,
    /// Milliseconds after that in which it can still be read while it is being refreshed.
    pub stale_ms: u64,
}

/// A lease to write a key's next value. One caller has it at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Right(Lease);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lease {
    /// There was no value. Has the token of the fill lease.
    Fill(u64),
    /// There was a value with this version.
    Refresh(Version),
}

/// The result of [`Client::get_fresh`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// A fresh value.
    Fresh(Got),
    /// A stale value. If `right` has a lease, this caller refreshes it; otherwise another one does.
    Stale {
        /// The value.
        got: Got,
        /// The lease for [`Client::put_fresh`].
        right: Option<Right>,
    },
    /// No value. This caller fills it.
    Missing(Right),
}

impl Client {
    /// Reads a key that is refreshed from time to time. A lease lasts `lease_ms` and then passes to another caller.
    ///
    /// # Errors
    /// Those of `GetOrFill`.
    pub async fn get_fresh(&self, key: &str, lease_ms: u32) -> Result<Fetched, Error> {
        let filling = self.get_or_fill(key, lease_ms).await?;
        let Some(got) = filling.found else { return Ok(Fetched::Missing(Right(Lease::Fill(filling.token)))) };
        if self.get(format!("{key}{FRESH_SUFFIX}")).await?.value.is_some() {
            return Ok(Fetched::Fresh(got));
        }
        let name = format!("{key}{REFRESH_SUFFIX}");
        let right = match self.get(name.as_str()).await?.value {
            Some(_) => None,
            None => {
                let claim = Put { only_if: OnlyIf::Absent, ttl_ms: lease_ms.into(), ..mark(name) };
                // The caller gets the value even if claiming the lease fails.
                self.call(claim).await.is_ok().then_some(Right(Lease::Refresh(got.version)))
            }
        };
        Ok(Fetched::Stale { got, right })
    }

    /// Writes a key's next value under the lease for it.
    ///
    /// # Errors
    /// Those of a put; `ConditionFailed` or `StaleFill` if somebody else has written the key; `InvalidArgument` if `fresh_ms` is 0.
    pub async fn put_fresh(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        keep: Keep,
        right: Right,
    ) -> Result<Written, Error> {
        if keep.fresh_ms == 0 {
            return Err(Error::new(ErrorCode::InvalidArgument, "fresh_ms is 0, at least 1 is allowed"));
        }
        let (only_if, fill) = match right.0 {
            Lease::Fill(token) => (OnlyIf::Anything, token),
            Lease::Refresh(version) => (OnlyIf::Version(version), 0),
        };
        let ttl_ms = keep.fresh_ms.saturating_add(keep.stale_ms);
        let put = Put { key: key.to_owned(), value: value.into(), only_if, ttl_ms, fill, ..Put::default() };
        let fresh = Put { ttl_ms: keep.fresh_ms, ..mark(format!("{key}{FRESH_SUFFIX}")) };
        // Whoever waits for a first value must find it marked as fresh, so the mark comes first. For a later value it comes last, because it
        // would apply to the old value until then, and nobody else has the lease anyway.
        let first = matches!(right.0, Lease::Fill(_));
        if first {
            self.call(fresh.clone()).await?;
        }
        let written = match self.ask(put).await {
            Ok(written) => written,
            Err(error) => {
                if first {
                    // The mark would make somebody else's old value fresh. If that was fresh by itself, it is refreshed once more.
                    let _ = self.delete(format!("{key}{FRESH_SUFFIX}")).await;
                }
                return Err(error);
            }
        };
        if !first {
            self.call(fresh).await?;
            // This key would expire on its own. Without it, the next refresh can start as soon as this value is stale.
            let _ = self.delete(format!("{key}{REFRESH_SUFFIX}")).await;
        }
        Ok(written)
    }
}

fn mark(key: String) -> Put {
    Put { key, value: Bytes::from_static(b"1"), ..Put::default() }
}
