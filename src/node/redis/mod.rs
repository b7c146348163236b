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
use trine_cache::RedisAnswer;
use trine_primitives::ids::{GroupId, Term};
use trine_protocol::cache::ListKeys;
use trine_protocol::placement::Ring;
use trine_protocol::small_code::boxed;
use trine_replica::effect::Input;
use trine_replica::redis::{MainMemory, MainMemoryEvent, RedisSettings};
use trine_storage::redis::{Connection, Fence, MemoryError, Push, Server};

use super::replicas::inbox::Inbox;

use calls::{Link, Performed, perform};
use expiries::Expiries;
use listings::{KeyChange, Listings};

const LOG_TARGET: &str = "trine::server::main_memory";

mod calls;
mod expiries;
mod listings;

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

/// Pause between two checks of the settings, which an operator can change at any time.
const SETTINGS_EVERY: Duration = Duration::from_secs(5);
/// Pause between two scans for the leftovers of deleted values in Redis.
const TIDY_EVERY: Duration = Duration::from_secs(1);

/// The number of the newest connection of this process.
static CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// Starts the task of one group, which exits when the sender is dropped.
pub(crate) fn start(
    group: GroupId,
    ring: Arc<Ring>,
    server: Server,
    inbox: Arc<Inbox>,
) -> mpsc::UnboundedSender<MainMemory> {
    let (sender, orders) = mpsc::unbounded_channel();
    let (logged, settings) = Default::default();
    tokio::spawn(boxed(RedisLink { group, ring, server, inbox, orders, logged, settings, listings: None }.run()));
    sender
}

struct RedisLink {
    group: GroupId,
    ring: Arc<Ring>,
    server: Server,
    inbox: Arc<Inbox>,
    orders: mpsc::UnboundedReceiver<MainMemory>,
    /// The last error that was logged; a repeated error is logged once.
    logged: String,
    /// The settings of Redis that were logged last.
    settings: RedisSettings,
    /// Those of the last connection of this term.
    listings: Option<Arc<Listings>>,
}

/// Why a term is no longer served.
enum Change {
    /// Another term is to be served, or none.
    Serve(Option<Term>),
    /// The node stops.
    Stop,
}

impl RedisLink {
    async fn run(mut self) {
        let mut served = None;
        loop {
            let change = match served {
                None => self.change(None).await,
                Some(term) => self.serve(term).await,
            };
            self.listings = None;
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
                    let listings = Arc::clone(self.listings.insert(Arc::new(Listings::new())));
                    let link = Link { connection, group: self.group, fence, ring: Arc::clone(&self.ring), listings };
                    self.report(term, MainMemoryEvent::Opened);
                    if let Some(change) = self.converse(term, &link, &mut pushes).await {
                        return change;
                    }
                    self.report(term, MainMemoryEvent::Lost);
                }
                Err(error) => {
                    self.log(&error);
                    pause = retry_after(&error);
                    self.report(term, MainMemoryEvent::Failed(error.to_string()));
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
            tracing::warn!(target: LOG_TARGET, group = %self.group, "main memory: {text}; retrying every {:?}", retry_after(error));
            self.logged = text;
        }
    }

    fn report_settings(&mut self, term: Term, settings: RedisSettings) {
        for risk in settings.risks.iter().filter(|risk| !self.settings.risks.contains(risk)) {
            tracing::warn!(target: LOG_TARGET, group = %self.group, "{risk}");
        }
        for safe in settings.unchecked.iter().filter(|safe| !self.settings.unchecked.contains(safe)) {
            tracing::warn!(target: LOG_TARGET, group = %self.group, "cannot check whether Redis has {safe}");
        }
        self.settings.clone_from(&settings);
        self.report(term, MainMemoryEvent::Settings(settings));
    }

    fn report_writes(&self, term: Term, link: &Link, mut keys: Vec<String>) {
        keys.retain(|key| link.is_of_group(key));
        keys.iter().for_each(|key| link.listings.note(key, KeyChange::Unknown));
        if !keys.is_empty() {
            self.report(term, MainMemoryEvent::Said(RedisAnswer::Outside(keys)));
        }
    }

    fn list_without_redis(&self, term: Term, ticket: u64, list: &ListKeys) {
        let page = self.listings.as_ref().and_then(|listings| listings.remembered_page(list));
        self.report(term, MainMemoryEvent::Listed(ticket, page.ok_or_else(|| "Redis cannot be reached".to_owned())));
    }

    /// Waits for an order that changes which term is served.
    async fn change(&mut self, served: Option<Term>) -> Change {
        while let Some(order) = self.orders.recv().await {
            if let MainMemory::List(term, ticket, list) = &order {
                self.list_without_redis(*term, *ticket, list);
            }
            let next = served_after(served, &order);
            if next != served {
                return Change::Serve(next);
            }
        }
        Change::Stop
    }

    /// Serves one term over one connection. Returns None if the connection is lost.
    async fn converse(&mut self, term: Term, link: &Link, pushes: &mut mpsc::Receiver<Push>) -> Option<Change> {
        let next_pulse = || Box::pin(pulse(link));
        let mut calls = FuturesUnordered::new();
        let mut lists = FuturesUnordered::new();
        let mut checking = Box::pin(settings_after(link, Duration::ZERO));
        let mut pulse = next_pulse();
        let mut patience = Box::pin(tokio::time::sleep(SILENT_AFTER));
        let mut tidying = Box::pin(tidy(&link.connection, link.group));
        let mut silent = false;
        let mut expiries = Expiries::default();
        loop {
            let has_room = self.inbox.main_memory_pending() < PUSHES_MAX;
            tokio::select! {
                order = self.orders.recv() => match order {
                    None => return Some(Change::Stop),
                    Some(MainMemory::Call(of, call)) if of == term => calls.push(perform(link, call)),
                    Some(MainMemory::List(of, ticket, list)) if silent => self.list_without_redis(of, ticket, &list),
                    Some(MainMemory::List(of, ticket, list)) if of == term => {
                        lists.push(async move { (ticket, link.listings.page(link, &list).await) });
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
                Some((ticket, page)) = lists.next(), if !lists.is_empty() => {
                    self.report(term, MainMemoryEvent::Listed(ticket, page.map_err(|error| error.to_string())));
                }
                settings = &mut checking => {
                    self.report_settings(term, settings);
                    checking = Box::pin(settings_after(link, SETTINGS_EVERY));
                }
                reply = pulse_reply(&mut pulse, &mut patience, silent) => match reply {
                    Some(Ok(())) => {
                        if std::mem::take(&mut silent) {
                            self.report(term, MainMemoryEvent::Heard);
                        }
                        link.listings.drop_unused();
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
                    Some(Push::Outside(keys)) => self.report_writes(term, link, keys),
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
    if matches!(error, MemoryError::Refused(_) | MemoryError::Unusable(_)) { RETRY_REFUSED_AFTER } else { RETRY_AFTER }
}

/// The term to serve after an order.
fn served_after(served: Option<Term>, order: &MainMemory) -> Option<Term> {
    match order {
        MainMemory::Open(term) => Some(*term),
        MainMemory::Close => None,
        MainMemory::Call(..) | MainMemory::List(..) => served,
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
async fn pulse(link: &Link) -> Result<(), MemoryError> {
    tokio::time::sleep(PULSE_EVERY).await;
    link.connection.pulse(link.group, link.fence).await
}

async fn settings_after(link: &Link, pause: Duration) -> RedisSettings {
    tokio::time::sleep(pause).await;
    link.connection.settings().await
}

/// Removes the leftovers in Redis of values that others have deleted, a few keys at a time. Never returns.
async fn tidy(connection: &Connection, group: GroupId) {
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
                    target: LOG_TARGET,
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
