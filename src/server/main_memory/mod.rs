//! The connection of one group to Redis, open while this node leads the group, and reopened whenever it is lost.
//!
//! ```text
//!   Open(term) --> connect --> raise the fence to (term, connection number) --> Opened
//!        ^            |  failed or lost: Lost, then retry after [`RETRY_AFTER`]   | concurrent calls, pushes
//!        +------------+<----------------------------------------------------------+
//! ```
//!
//! If Redis refuses something that every connection needs, an operator has to change its settings. So the reason is
//! logged once and shown in the status, and the next attempt comes after [`RETRY_REFUSED_AFTER`].
//!
//! Redis reports outside changes on this connection, so a dead connection would look like an absence of changes. A
//! [pulse](Connection::pulse) therefore goes to Redis as a keepalive. If the pulse is not answered within
//! [`SILENT_AFTER`], every copy becomes invalid. A slow disk keeps Redis silent for longer, so the connection stays
//! open, and late answers count.
//!
//! The *fence* is stored in Redis, and names the only connection whose writes take effect. An *order* is what the
//! replica asks of this task: to open or close the connection, or to make a call. A *push* is Redis's report of an
//! *outside* change, which is one by another program.
//!
//! # Invariants
//! - Each connection of this process has a higher number than the one before, so Redis rejects late writes of an older
//!   one.
//! - Calls of another term, or that arrive without a connection, are dropped. The replica knows of the loss and calls
//!   again.
//! - The home limits the number of calls under way, and with them the calls that wait here.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::Sleep;
use trine_common::clock;
use trine_core::cache::{Fetched, Lifetime, RedisAnswer, RedisCall, StoreRefusal, Versioned};
use trine_core::ids::{GroupId, Term};
use trine_core::node::effect::Input;
use trine_core::node::redis::{MainMemory, MainMemoryEvent};
use trine_protocol::cache::Version;
use trine_protocol::small_code::boxed;
use trine_storage::redis::{Connection, Fence, MemoryError, Push, Server, Stored};

use super::inbox::Inbox;

use expiries::Expiries;

mod expiries;

/// Pause between a failed or lost connection and the next attempt.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The same after a refusal.
const RETRY_REFUSED_AFTER: Duration = Duration::from_secs(5);
/// Pushes from Redis that wait to be handled, here and in the replica's inbox. One more closes the connection, which
/// invalidates every copy.
const PUSHES_MAX: usize = 4_096;
/// Pause between two pulses.
const PULSE_EVERY: Duration = Duration::from_millis(250);
/// After this long without an answer to a pulse, reports from Redis may be getting lost.
const SILENT_AFTER: Duration = Duration::from_secs(1);

/// Pause between two scans for the leftovers of deleted values in Redis.
const TIDY_EVERY: Duration = Duration::from_secs(1);

/// The number of the newest connection of this process.
static CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// Starts the task of one group, which exits when the sender is dropped.
pub(super) fn start(group: GroupId, server: Server, inbox: Arc<Inbox>) -> mpsc::UnboundedSender<MainMemory> {
    let (sender, orders) = mpsc::unbounded_channel();
    tokio::spawn(boxed(Task { group, server, inbox, orders, logged: String::new(), warned: Vec::new() }.run()));
    sender
}

type Calls = FuturesUnordered<Pin<Box<dyn Future<Output = Performed> + Send>>>;

/// The result of a call.
struct Performed {
    answer: RedisAnswer,
    /// For the connection's owner and the log; the answer has its text.
    error: Option<MemoryError>,
    /// When the value that was read expires in Redis, on the monotonic clock.
    expires_us: Option<u64>,
}

struct Task {
    group: GroupId,
    server: Server,
    inbox: Arc<Inbox>,
    orders: mpsc::UnboundedReceiver<MainMemory>,
    /// The last error that was logged; a repeated error is logged once.
    logged: String,
    /// The last warnings about the configuration of Redis.
    warned: Vec<String>,
}

/// Why a term is no longer served.
enum Change {
    /// Another term is to be served, or none.
    Serve(Option<Term>),
    /// The node stops.
    Stop,
}

impl Task {
    async fn run(mut self) {
        let mut served = None;
        loop {
            let change = match served {
                None => self.change(None).await,
                Some(term) => self.serve(term).await,
            };
            match change {
                Change::Serve(term) => served = term,
                Change::Stop => return,
            }
        }
    }

    /// Serves one term, and reconnects whenever the connection is lost.
    async fn serve(&mut self, term: Term) -> Change {
        loop {
            let (sender, mut pushes) = mpsc::channel(PUSHES_MAX);
            let server = self.server.clone();
            let connecting = connect(&server, self.group, term, sender);
            let connected = tokio::select! {
                connected = connecting => connected,
                change = self.change(Some(term)) => return change,
            };
            let mut pause = RETRY_AFTER;
            match connected {
                Ok((connection, fence)) => {
                    self.logged.clear();
                    self.warn(&connection);
                    self.report(term, MainMemoryEvent::Opened);
                    if let Some(change) = self.converse(term, Arc::new(connection), fence, &mut pushes).await {
                        return change;
                    }
                    self.report(term, MainMemoryEvent::Lost);
                }
                Err(error) => {
                    self.log(&error);
                    pause = retry_after(&error);
                    if matches!(error, MemoryError::Refused(_)) {
                        self.report(term, MainMemoryEvent::Refused(error.to_string()));
                    }
                }
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                change = self.change(Some(term)) => return change,
            }
        }
    }

    fn report(&self, term: Term, event: MainMemoryEvent) {
        self.inbox.put(Input::MainMemory { term, event });
    }

    fn log(&mut self, error: &MemoryError) {
        let text = error.to_string();
        if self.logged != text {
            tracing::warn!(group = %self.group, "main memory: {text}; retrying every {:?}", retry_after(error));
            self.logged = text;
        }
    }

    fn warn(&mut self, connection: &Connection) {
        let warnings = &connection.durability.warnings;
        for warning in warnings.iter().filter(|warning| !self.warned.contains(warning)) {
            tracing::warn!(group = %self.group, "{warning}");
        }
        self.warned.clone_from(warnings);
    }

    /// Waits for an order that changes which term is served.
    async fn change(&mut self, served: Option<Term>) -> Change {
        while let Some(order) = self.orders.recv().await {
            let next = served_after(served, &order);
            if next != served {
                return Change::Serve(next);
            }
        }
        Change::Stop
    }

    /// Serves one term over one connection. Returns None if the connection is lost.
    async fn converse(
        &mut self,
        term: Term,
        connection: Arc<Connection>,
        fence: Fence,
        pushes: &mut mpsc::Receiver<Push>,
    ) -> Option<Change> {
        let group = self.group;
        let next_pulse = || Box::pin(pulse(Arc::clone(&connection), group, fence));
        let mut calls = Calls::new();
        let mut pulse = next_pulse();
        let mut patience = Box::pin(tokio::time::sleep(SILENT_AFTER));
        let mut tidying = Box::pin(tidy(Arc::clone(&connection), group));
        let mut silent = false;
        let mut expiries = Expiries::default();
        loop {
            let has_room = self.inbox.main_memory_pending() < PUSHES_MAX;
            tokio::select! {
                order = self.orders.recv() => match order {
                    None => return Some(Change::Stop),
                    Some(MainMemory::Call(of, call)) if of == term => {
                        calls.push(Box::pin(perform(Arc::clone(&connection), self.group, fence, call)));
                    }
                    Some(order) => {
                        let next = served_after(Some(term), &order);
                        if next != Some(term) {
                            return Some(Change::Serve(next));
                        }
                    }
                },
                Some(Performed { answer, error, expires_us }) = calls.next(), if !calls.is_empty() => {
                    if let RedisAnswer::Fetched { key, result: Ok(_), .. } = &answer {
                        expiries.note(key, expires_us);
                    }
                    self.report(term, MainMemoryEvent::Said(answer));
                    if let Some(error) = error {
                        self.log(&error);
                        if matches!(error, MemoryError::Lost(_) | MemoryError::Fenced(_)) {
                            return None;
                        }
                    }
                }
                reply = pulse_reply(&mut pulse, &mut patience, silent) => match reply {
                    Some(Ok(())) => {
                        if std::mem::take(&mut silent) {
                            self.report(term, MainMemoryEvent::Heard);
                        }
                        pulse = next_pulse();
                        patience = Box::pin(tokio::time::sleep(SILENT_AFTER));
                    }
                    Some(Err(error)) => {
                        self.log(&error);
                        return None;
                    }
                    None => {
                        silent = true;
                        self.log(&MemoryError::Lost(format!("it has not answered for {} s", SILENT_AFTER.as_secs())));
                        self.report(term, MainMemoryEvent::Silent);
                    }
                },
                push = pushes.recv(), if has_room => match push {
                    Some(Push::Outside(keys)) => self.report(term, MainMemoryEvent::Said(RedisAnswer::Outside(keys))),
                    Some(Push::Emptied) => self.report(term, MainMemoryEvent::Said(RedisAnswer::All)),
                    Some(Push::Lost) | None => return None,
                },
                notice = expiries.next(), if has_room => self.report(term, MainMemoryEvent::Said(notice)),
                () = &mut tidying => {}
            }
        }
    }
}

/// The pause between an error and the next attempt.
fn retry_after(error: &MemoryError) -> Duration {
    if matches!(error, MemoryError::Refused(_)) { RETRY_REFUSED_AFTER } else { RETRY_AFTER }
}

/// The term to serve after an order.
fn served_after(served: Option<Term>, order: &MainMemory) -> Option<Term> {
    match order {
        MainMemory::Open(term) => Some(*term),
        MainMemory::Close => None,
        MainMemory::Call(..) => served,
    }
}

async fn connect(
    server: &Server,
    group: GroupId,
    term: Term,
    pushes: mpsc::Sender<Push>,
) -> Result<(Connection, Fence), MemoryError> {
    let connection = server.connect(pushes).await?;
    let fence = Fence { term, connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed) + 1 };
    connection.raise(group, fence).await?;
    // Otherwise a refused pulse would make the connection open and close in a loop.
    connection.pulse(group, fence).await?;
    Ok((connection, fence))
}

/// Sends the next pulse, after a pause.
async fn pulse(connection: Arc<Connection>, group: GroupId, fence: Fence) -> Result<(), MemoryError> {
    tokio::time::sleep(PULSE_EVERY).await;
    connection.pulse(group, fence).await
}

/// Removes the leftovers in Redis of values that others have deleted, a few keys at a time. Never returns.
async fn tidy(connection: Arc<Connection>, group: GroupId) {
    // All groups have the same Redis, so group 0 does this for them all.
    if group.0 > 0 {
        std::future::pending::<()>().await;
    }
    let mut cursor = 0;
    loop {
        tokio::time::sleep(TIDY_EVERY).await;
        match connection.tidy(cursor).await {
            Ok(next) => cursor = next,
            Err(error @ MemoryError::Refused(_)) => {
                tracing::warn!(
                    "main memory: {error}. So each value that is deleted there by others leaves a key behind"
                );
                std::future::pending::<()>().await;
            }
            // The pulse detects a broken connection.
            Err(_) => {}
        }
    }
}

/// The answer to the pulse, or None on a timeout. An answer that has arrived counts, however late this task runs.
async fn pulse_reply(
    pulse: &mut (impl Future<Output = Result<(), MemoryError>> + Unpin),
    patience: &mut Pin<Box<Sleep>>,
    silent: bool,
) -> Option<Result<(), MemoryError>> {
    tokio::select! {
        biased;
        alive = pulse => Some(alive),
        () = patience, if !silent => None,
    }
}

/// Whether the log removes this value before Redis does. That holds for every value with a time to live that Trine has
/// written, unless another program has shortened it. Such values would only fill the table of [`Expiries`].
/// `ends_in_log` is the version that the log will expire, and the milliseconds until then.
fn log_ends_it_first(ends_in_log: Option<(Version, u64)>, version: Version, left_in_redis_ms: u64) -> bool {
    ends_in_log.is_some_and(|(in_log, left_in_log_ms)| in_log == version && left_in_log_ms <= left_in_redis_ms)
}

/// Performs one call.
async fn perform(connection: Arc<Connection>, group: GroupId, fence: Fence, call: RedisCall) -> Performed {
    let mut expires_us = None;
    let (answer, error) = match call {
        RedisCall::Fetch { ticket, key, version, ends_in_log } => {
            let read = connection.read(group, fence, &key, version).await;
            let error = read.as_ref().err().cloned();
            let result = read.map_err(|error| error.to_string()).map(|stored| {
                let Stored { value, version, has_version, content_type, lifetime } = stored;
                if let Lifetime::Left(left_ms) = lifetime
                    && !log_ends_it_first(ends_in_log, version, left_ms)
                {
                    expires_us = Some(clock::mono_us().saturating_add(left_ms.saturating_mul(1_000)));
                }
                Fetched { value: Versioned { content_type, ..Versioned::new(version, value) }, has_version, lifetime }
            });
            (RedisAnswer::Fetched { ticket, key, result }, error)
        }
        RedisCall::Store { key, value, lifetime } => {
            let bytes = value.value.as_ref().map(|bytes| (bytes, value.content_type.as_str()));
            let written = connection.write(group, fence, &key, bytes, value.version, lifetime).await;
            let error = written.as_ref().err().cloned();
            let result = written.map_err(|error| match error {
                MemoryError::Full(_) => StoreRefusal::Full,
                _ => StoreRefusal::Key,
            });
            (RedisAnswer::Stored { key, version: value.version, result }, error)
        }
        RedisCall::Expire { ticket, key, version } => {
            let expired = connection.expire(group, fence, &key, version).await;
            let error = expired.as_ref().err().cloned();
            (RedisAnswer::Expired { ticket, key, result: expired.map_err(|error| error.to_string()) }, error)
        }
    };
    Performed { answer, error, expires_us }
}
