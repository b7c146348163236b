//! Memory for requests and their answers: one limit for all connections of a node, and one for each known client.
//!
//! Clients control how much memory half-received frames, unanswered requests, HTTP bodies and unread answers take. So
//! each connection has a [`Share`] of the size of its contents. If there is no room, the request is refused, and the
//! connection stays open.
//!
//! A client that keeps sending is slowed before it comes to that. Its connection may keep requests in flight up to a
//! fraction of the memory that is still free, as the ports of a network switch share its buffer. So all busy
//! connections get the same allowance however many there are, and some memory always stays free for the quiet ones.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use trine_protocol::{Error, ErrorCode};

/// Bytes of all shares of a node. A quarter of the default of `--memory-mb`, and as much as 256 of the largest values.
pub const REQUESTS_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Bytes that each connection always gets, so that small requests are served even if the memory is exhausted.
pub const FREE_BYTES: usize = 16 * 1024;
/// The allowance of a connection is the free memory divided by this.
const ALLOWANCE_DIVISOR: usize = 8;
/// When a refused request may be sent again: most others are answered by then.
const RETRY_AFTER_MS: u32 = 100;

/// The memory for the requests of a node, or of one client.
#[derive(Clone, Debug)]
pub struct RequestMemory(Arc<Bound>);

#[derive(Debug)]
struct Bound {
    bytes_max: AtomicUsize,
    in_use: AtomicUsize,
    /// The owner of the memory, and the remedy if it is full; both go into the error.
    owner: String,
    remedy: String,
}

/// The memory that one connection holds. Dropping the share releases it.
#[derive(Debug)]
pub struct Share {
    memory: RequestMemory,
    /// The client's own limit, once the client has authenticated.
    own: Option<RequestMemory>,
    bytes: usize,
}

impl Default for RequestMemory {
    fn default() -> Self {
        Self::new(REQUESTS_BYTES_MAX)
    }
}

impl RequestMemory {
    pub fn new(bytes_max: usize) -> Self {
        Self::owned(bytes_max, "the node".to_owned(), "send it again later".to_owned())
    }

    /// The memory of one client.
    pub fn owned(bytes_max: usize, owner: String, remedy: String) -> Self {
        Self(Arc::new(Bound { bytes_max: bytes_max.into(), in_use: AtomicUsize::new(0), owner, remedy }))
    }

    /// Changes the limit. Existing shares keep their size.
    pub fn set_max(&self, bytes_max: usize) {
        self.0.bytes_max.store(bytes_max, Relaxed);
    }

    /// An empty share.
    pub fn share(&self) -> Share {
        Share { memory: self.clone(), own: None, bytes: 0 }
    }

    fn take(&self, more: usize) -> Result<(), Error> {
        let Bound { bytes_max, in_use, owner, remedy } = &*self.0;
        let bytes_max = bytes_max.load(Relaxed);
        let grown = |in_use: usize| in_use.checked_add(more).filter(|in_use| *in_use <= bytes_max);
        if in_use.try_update(Relaxed, Relaxed, grown).is_ok() {
            return Ok(());
        }
        let what =
            format!("requests and answers on their way take all {bytes_max} bytes that {owner} has for them: {remedy}");
        Err(Error::new(ErrorCode::Overloaded, what).retry_after(RETRY_AFTER_MS))
    }

    fn free_bytes(&self) -> usize {
        self.0.bytes_max.load(Relaxed).saturating_sub(self.0.in_use.load(Relaxed))
    }

    fn give_back(&self, bytes: usize) {
        self.0.in_use.fetch_sub(bytes, Relaxed);
    }
}

impl Share {
    /// Charges the share to this client too.
    pub fn belongs_to(&mut self, own: RequestMemory) {
        own.0.in_use.fetch_add(self.bytes, Relaxed);
        if let Some(before) = self.own.replace(own) {
            before.give_back(self.bytes);
        }
    }

    /// The bytes of requests in flight from which the connection should wait for an answer before it takes another.
    pub fn allowance(&self) -> usize {
        let own_free = self.own.as_ref().map_or(usize::MAX, RequestMemory::free_bytes);
        self.memory.free_bytes().min(own_free) / ALLOWANCE_DIVISOR
    }

    /// Resizes the share. Shrinking always succeeds.
    ///
    /// # Errors
    /// `Overloaded` if there is no room. The share is unchanged then.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes < self.bytes {
            self.give_back(self.bytes - bytes);
        } else if bytes > self.bytes {
            let more = bytes - self.bytes;
            self.memory.take(more)?;
            if let Some(Err(error)) = self.own.as_ref().map(|own| own.take(more)) {
                self.memory.give_back(more);
                return Err(error);
            }
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Checks that the client's own limit has room for a share of this size if the client has nothing else.
    ///
    /// # Errors
    /// `TooLarge`, because waiting does not help.
    pub fn check_fits(&self, bytes: usize) -> Result<(), Error> {
        let Some(Bound { bytes_max, owner, remedy, .. }) = self.own.as_ref().map(|own| &*own.0) else { return Ok(()) };
        let bytes_max = bytes_max.load(Relaxed);
        if bytes <= bytes_max {
            return Ok(());
        }
        let what = format!(
            "this request or its answer needs more than all {bytes_max} bytes that {owner} has for them: {remedy}"
        );
        Err(Error::new(ErrorCode::TooLarge, what))
    }

    /// Ties the share to these bytes: it is released with their last clone.
    pub fn keep(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(BytesWithShare { bytes, _share: self })
    }

    fn give_back(&self, bytes: usize) {
        self.memory.give_back(bytes);
        if let Some(own) = &self.own {
            own.give_back(bytes);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.give_back(self.bytes);
    }
}

struct BytesWithShare {
    bytes: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for BytesWithShare {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_grow_as_long_as_there_is_room_for_all_of_them() {
        let memory = RequestMemory::new(100);
        let (mut one, mut other) = (memory.share(), memory.share());
        one.resize(60).unwrap();
        assert_eq!(other.resize(41).unwrap_err().code, ErrorCode::Overloaded);
        other.resize(40).unwrap();
        assert!(one.resize(61).is_err() && one.resize(usize::MAX).is_err());
        one.resize(10).unwrap();
        other.resize(90).unwrap();
        drop(other);
        one.resize(100).unwrap();
    }

    #[test]
    fn connections_that_keep_to_their_allowance_get_equal_parts_and_leave_memory_free() {
        let memory = RequestMemory::new(100_000);
        let mut shares: Vec<Share> = (0..92).map(|_| memory.share()).collect();
        for _ in 0..5_000 {
            for share in &mut shares {
                let bytes = if share.bytes < share.allowance() { share.bytes + 10 } else { share.bytes - 10 };
                share.resize(bytes).unwrap();
            }
        }
        assert!(shares.iter().all(|share| (980..=1_020).contains(&share.bytes)), "{shares:?}");
    }

    #[test]
    fn a_client_takes_no_more_than_its_own_memory_and_leaves_the_rest_to_others() {
        let memory = RequestMemory::new(100);
        let own = RequestMemory::owned(50, "'billing'".into(), "raise it".into());
        let (mut greedy, mut other) = (memory.share(), memory.share());
        greedy.resize(20).unwrap();
        greedy.belongs_to(own.clone());
        let error = greedy.resize(51).unwrap_err();
        assert!(error.message.contains("all 50 bytes that 'billing' has") && error.message.ends_with("raise it"));
        greedy.resize(50).unwrap();
        other.resize(50).unwrap();
        own.set_max(60);
        assert!(greedy.resize(60).unwrap_err().message.contains("the node"));
        let kept = greedy.keep(Bytes::from_static(b"answer"));
        let part = kept.slice(..1);
        drop(kept);
        assert!(other.resize(51).is_err(), "a part of the answer is still there");
        drop(part);
        other.resize(100).unwrap();
        assert_eq!(own.0.in_use.load(Relaxed), 0);
    }
}
