//! The client-side cache: copies of values in this process, which are read without a request and are never stale.
//!
//! ```no_run
//! # async fn example(client: trine_protocol::client::Client) -> Result<(), trine_protocol::Error> {
//! let near = client.near_cache(64 * 1024 * 1024);
//! let first = near.get("greeting").await?;  // from the node
//! let second = near.get("greeting").await?; // from this process's memory, until somebody writes the key
//! # Ok(())
//! # }
//! ```
//!
//! The node treats these copies like its own. A write of the key on any node waits until this process has dropped its copy, or until the
//! lease of its copies has expired ([`COPY_LEASE_MS`]). So a read here is as current as a read from the node: it sees every write that was
//! acknowledged before it began.
//!
//! # Invariants
//! - A separate connection carries the requests and notices. If it is lost, so are all copies, and the next read opens a new one.
//! - A notice takes effect on the task that reads the connection, before any later frame is handled.
//! - A lease is renewed only while its copies are being read. An unused one expires and costs nothing.
//!
//! # Caveats
//! - A suspended process delays a writer for up to one lease. When it resumes, it drops its copies.
//! - While the node grants no lease, because it has none itself or this process has too many copies, reads go to the node.
//! - After a failed attempt to open the connection, reads do not wait for the next one. They are ordinary reads until it is open.

mod store;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep};

use crate::cache::{CopiesGone, DropCopies, Get, GetCopy, Got, KeepCopies};
use crate::client::mutex::Mutex;
use crate::command::{Request, RequestHeader, Response};
use crate::error::{Error, ErrorCode};
use crate::limits::COPY_LEASE_MS;
use crate::push::Push;
use crate::small_code::boxed;

use super::backoff::Backoff;
use super::call::{Call, is_of_endpoint, may_be_of_another_node};
use super::clock::LeaseTime;
use super::connection::Connection;
use super::endpoint::Endpoint;
use super::{Client, answer, clock};

pub use store::{Kept, Ticket};

/// Interval between renewals of the leases in use. A lease survives the loss of one; after two in a row the next reads go to the node.
const KEEP_EVERY: Duration = Duration::from_millis(COPY_LEASE_MS as u64 / 3);
/// The pause after a report that has failed.
const REPORT_PAUSE: Duration = Duration::from_secs(10);

/// Statistics of a client-side cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NearStats {
    /// Reads served from this process's memory.
    pub hits: u64,
    /// Reads that needed a node.
    pub misses: u64,
    /// Invalidation notices.
    pub notices: u64,
    /// Number of copies.
    pub copies: usize,
    /// Size of all copies.
    pub bytes: usize,
}

/// Copies of one node's cache lines in this process. Clones share them.
#[derive(Clone)]
pub struct NearCache {
    inner: Arc<Inner>,
}

struct Inner {
    client: Client,
    bytes_max: usize,
    begun: LeaseTime,
    opening: Arc<tokio::sync::Mutex<Failures>>,
    /// Whether the last attempt to open a connection failed.
    has_failed: AtomicBool,
    current: Mutex<Option<Arc<Link>>>,
    counts: Counts,
}

/// The failed attempts since the last connection.
#[derive(Default)]
struct Failures {
    backoff: Backoff,
    retry_at: Option<Instant>,
}

#[derive(Default)]
struct Counts {
    hits: AtomicU64,
    misses: AtomicU64,
    notices: AtomicU64,
}

/// A connection and its copies.
struct Link {
    /// The random id, never 0, by which the node knows this set of copies.
    copies: u64,
    endpoint: Arc<Endpoint>,
    connection: Connection,
    store: Arc<Mutex<Kept>>,
}

impl Client {
    /// Creates a client-side cache of at most `bytes_max` bytes. It has copies from the node whose cache this client uses.
    pub fn near_cache(&self, bytes_max: usize) -> NearCache {
        let inner = Inner {
            client: self.clone(),
            bytes_max,
            begun: LeaseTime::now(),
            opening: Arc::default(),
            has_failed: AtomicBool::new(false),
            current: Mutex::default(),
            counts: Counts::default(),
        };
        NearCache { inner: Arc::new(inner) }
    }
}

impl NearCache {
    /// Reads a key, from this process's memory if it has a valid copy, otherwise through the node.
    ///
    /// # Errors
    /// Those of [`Client::get`].
    pub async fn get(&self, key: &str) -> Result<Got, Error> {
        let got = self.get_stored(key).await?;
        got.check_whole()?;
        Ok(got)
    }

    async fn get_stored(&self, key: &str) -> Result<Got, Error> {
        let inner = &self.inner;
        if let Some(got) = inner.hit(key) {
            inner.counts.hits.fetch_add(1, Ordering::Relaxed);
            return Ok(got);
        }
        inner.counts.misses.fetch_add(1, Ordering::Relaxed);
        let Client { shared, cache } = &inner.client;
        let until = clock::now() + shared.config.deadline;
        // The last third of the time is for an ordinary read at another node.
        if let Some(got) = inner.fetch(key, until - shared.config.deadline / 3).await {
            return Ok(got);
        }
        // An ordinary read recovers from whatever went wrong, or reports it.
        let request: Request = Get { key: key.to_owned() }.into();
        request.check()?;
        answer::<Get>(Call::new(shared, &request, cache).until(until).run().await?)
    }

    /// Returns the statistics so far.
    pub fn stats(&self) -> NearStats {
        let Counts { hits, misses, notices } = &self.inner.counts;
        let (copies, bytes) = self.inner.current().map_or((0, 0), |link| link.store.lock().size());
        NearStats {
            hits: hits.load(Ordering::Relaxed),
            misses: misses.load(Ordering::Relaxed),
            notices: notices.load(Ordering::Relaxed),
            copies,
            bytes,
        }
    }
}

impl Inner {
    fn now_us(&self) -> u64 {
        u64::try_from(LeaseTime::now().since(self.begun).as_micros()).unwrap_or(u64::MAX)
    }

    fn current(&self) -> Option<Arc<Link>> {
        let link = self.current.lock();
        link.as_ref().filter(|link| link.connection.is_open()).cloned()
    }

    fn hit(&self, key: &str) -> Option<Got> {
        let link = self.current()?;
        link.store.lock().read(key, || self.now_us())
    }

    /// Requests a value to keep. None if there was no usable answer.
    async fn fetch(self: &Arc<Self>, key: &str, until: Instant) -> Option<Got> {
        // Changing nodes loses all copies, so the link leaves only a node that has failed, and only for one that has
        // not.
        self.current.lock().take_if(|link| link.endpoint.health.is_avoided() && !self.best().health.is_avoided());
        self.current.lock().take_if(|link| !link.connection.is_usable());
        let link = self.link(until).await?;
        let reading = Reading { store: &link.store, ticket: link.store.lock().ask(key) };
        let sent_us = self.now_us();
        let request = GetCopy { key: key.to_owned(), copies: link.copies }.into();
        match link.connection.call(RequestHeader::default(), &request, until).await {
            Ok(Response::GetCopy(answer)) => {
                link.store.lock().got(reading.ticket, sent_us, &answer);
                Some(answer.got)
            }
            Err(failure) if is_of_endpoint(&failure) => {
                if may_be_of_another_node(&failure) {
                    self.client.shared.check_others(&link.endpoint, until).await;
                }
                link.endpoint.health.avoid();
                None
            }
            _ => None,
        }
    }

    fn best(&self) -> Arc<Endpoint> {
        let Client { shared, cache } = &self.client;
        shared.cache_or_next(&cache.endpoint, cache.fails_over)
    }

    /// Returns the connection, and opens one if necessary. None if that has just failed.
    async fn link(self: &Arc<Self>, until: Instant) -> Option<Arc<Link>> {
        if self.has_failed.load(Ordering::Relaxed) {
            if let Ok(failures) = self.opening.clone().try_lock_owned()
                && failures.retry_at.is_none_or(|retry_at| clock::now() >= retry_at)
            {
                let inner = self.clone();
                tokio::spawn(boxed(async move { inner.open_or_note(failures, until).await }));
            }
            return self.current();
        }
        let failures = self.opening.clone().lock_owned().await;
        match self.current() {
            Some(link) => Some(link),
            None if self.has_failed.load(Ordering::Relaxed) => None,
            None => self.open_or_note(failures, until).await,
        }
    }

    async fn open_or_note(
        self: &Arc<Self>,
        mut failures: OwnedMutexGuard<Failures>,
        until: Instant,
    ) -> Option<Arc<Link>> {
        let link = self.open(until).await;
        match link {
            Some(_) => *failures = Failures::default(),
            None => failures.retry_at = Some(clock::now() + failures.backoff.next()),
        }
        self.has_failed.store(link.is_none(), Ordering::Relaxed);
        link
    }

    async fn open(self: &Arc<Self>, until: Instant) -> Option<Arc<Link>> {
        let shared = &self.client.shared;
        let copies = getrandom::u64().ok()? | 1;
        let store = Arc::new(Mutex::new(Kept::new(self.bytes_max)));
        let (notices, mut to_answer) = tokio::sync::mpsc::unbounded_channel();
        let notified = store.clone();
        let counted = Arc::downgrade(self);
        let on_push = move |push: Push| {
            if let Push::CopiesGone(gone) = push {
                notified.lock().gone(&gone);
                if let Some(inner) = counted.upgrade() {
                    inner.counts.notices.fetch_add(1, Ordering::Relaxed);
                }
                // The node limits the channel's length: it has at most one notice per copy outstanding.
                let _ = notices.send(gone);
            }
        };
        let endpoint = self.best();
        let opened = endpoint.open(&shared.hello(), shared.tls.as_ref(), until, Some(Box::new(on_push))).await;
        if opened.as_ref().is_err_and(|error| error.code == ErrorCode::Unreachable) {
            endpoint.health.note_gone();
        }
        let connection = opened.ok()?;
        let link = Arc::new(Link { copies, endpoint, connection, store });
        let weak = Arc::downgrade(&link);
        tokio::spawn(boxed(async move {
            while let Some(gone) = to_answer.recv().await {
                let Some(link) = weak.upgrade() else { return };
                link.answer(&gone).await;
            }
        }));
        tokio::spawn(boxed(renew_leases(Arc::downgrade(self), Arc::downgrade(&link))));
        tokio::spawn(boxed(report(Arc::downgrade(&link))));
        *self.current.lock() = Some(link.clone());
        Some(link)
    }
}

/// A read in progress. It ends when this is dropped, also if the caller gives up.
struct Reading<'a> {
    store: &'a Mutex<Kept>,
    ticket: Ticket,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        // Without effect if the read has its result.
        self.store.lock().give_up(self.ticket);
    }
}

impl Link {
    /// Confirms that the copies in the notice are dropped. If this fails, the node waits for the lease to expire.
    async fn answer(&self, gone: &CopiesGone) {
        let request = DropCopies { group: gone.group, copies: self.copies, notice: gone.notice }.into();
        let _ = self.connection.call(RequestHeader::default(), &request, clock::now() + KEEP_EVERY).await;
    }
}

/// Renews the leases of copies in use, until the connection or the client-side cache is gone.
async fn renew_leases(inner: Weak<Inner>, link: Weak<Link>) {
    loop {
        sleep(KEEP_EVERY).await;
        let (Some(inner), Some(link)) = (inner.upgrade(), link.upgrade()) else { return };
        if !link.connection.is_open() {
            return;
        }
        let leases = link.store.lock().to_keep();
        for (group, number) in leases {
            let sent_us = inner.now_us();
            let request = KeepCopies { group, copies: link.copies, number }.into();
            let until = clock::now() + KEEP_EVERY;
            if let Ok(Response::KeepCopies(renewed)) =
                link.connection.call(RequestHeader::default(), &request, until).await
            {
                link.store.lock().kept(group, number, sent_us, renewed.lease);
            }
        }
    }
}

/// Tells the node which copies are read, until the connection is gone. No renewal waits for this.
async fn report(link: Weak<Link>) {
    let mut pause = KEEP_EVERY;
    loop {
        sleep(std::mem::replace(&mut pause, KEEP_EVERY)).await;
        let Some(link) = link.upgrade().filter(|link| link.connection.is_open()) else { return };
        let reports = link.store.lock().take_reports(link.copies);
        for report in reports {
            let request = report.into();
            if link.connection.call(RequestHeader::default(), &request, clock::now() + 8 * KEEP_EVERY).await.is_err() {
                pause = REPORT_PAUSE;
            }
        }
    }
}

impl fmt::Debug for NearCache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("NearCache").field("client", &self.inner.client).field("stats", &self.stats()).finish()
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::codec::Decoder;

    use super::*;
    use crate::client::ClientConfig;
    use crate::command::Command;
    use crate::frame::{Frame, FrameCodec, Kind};
    use crate::handshake::{Hello, welcome};

    /// A node that never answers a read, and rejects everything else.
    async fn serve(mut stream: TcpStream) {
        let mut codec = FrameCodec::new();
        let mut buffer = BytesMut::new();
        loop {
            while let Some(frame) = codec.decode(&mut buffer).expect("a frame") {
                let answer = match frame.kind {
                    Kind::Hello => {
                        let hello = Hello::from_frame(&frame).expect("a hello");
                        welcome(&hello, "node1", 1, 7, 1).expect("a welcome").to_frame()
                    }
                    Kind::Ping => Frame::pong(frame.id),
                    _ if frame.command == Command::GetCopy.code() => continue,
                    _ => Frame::error(frame.id, frame.command, &Error::new(ErrorCode::InvalidArgument, "")),
                };
                stream.write_all(&answer.to_bytes().expect("a frame")).await.expect("the client reads");
            }
            if !matches!(stream.read_buf(&mut buffer).await, Ok(1..)) {
                return;
            }
        }
    }

    #[tokio::test]
    async fn a_read_that_is_dropped_is_no_longer_in_progress() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream));
            }
        });
        let client = Client::connect(ClientConfig::new([address])).await.expect("a client");
        let near = client.near_cache(1_000_000);
        let fetching = || near.inner.current().map_or(0, |link| link.store.lock().fetching());
        for _ in 0..100 {
            let mut read = std::pin::pin!(near.get("k"));
            while fetching() == 0 {
                assert!(tokio::time::timeout(Duration::from_millis(1), &mut read).await.is_err(), "nobody answers");
            }
            // `read` is dropped here.
        }
        assert_eq!(fetching(), 0);
    }
}
