//! Sessions, which make it safe to repeat a command.
//!
//! A session belongs to one group. Each of its commands has a sequence, and the cluster stores the answers from `acked_below`
//! on: a repeated command is not executed again, but gets its first answer.
//!
//! ```text
//!   acked_below            next
//!        v                  v
//!  . . . 7  8* 9* 10 11*    12      * = in use by a caller
//!        '-- the lowest sequence in use
//! ```
//!
//! An acquire that waits for a lock uses its sequence until the lock is granted, and holds `acked_below` back for all that time. So acquires
//! that may wait have sessions of their own ([`Purpose`]). If one of them fills the window of its session, that session is left to those who
//! use it, and later acquires open another one.
//!
//! # Invariants
//! - Each sequence is used for one command. `acked_below` is the lowest one in use, or `next` if there is none.
//! - `next - acked_below` stays below [`SESSION_WINDOW_MAX`]. A command that would exceed it waits. Only what keeps the session alive,
//!   cancels a command in it, or is no send may exceed it: the cluster keeps many more answers than that.
//!
//! # Caveats
//! - If a caller gives up, its sequence is released. Its command may still be executed, and nobody can find out whether it was.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::task::AbortHandle;
use tokio::task::coop::unconstrained;

use crate::command::Request;
use crate::handshake::offers::FullHeader;
use crate::limits::SESSION_WINDOW_MAX;
use crate::new_work::{NewWork, required_tokens};

use super::clock::LeaseTime;
use super::mutex::Mutex;
use super::required_tokens::RequiredTokens;

/// How far the sequence of this request may be above `acked_below`.
///
/// A send may wait for seconds on a busy node, and holds `acked_below` back meanwhile. So other commands get larger
/// windows, up to half of what the cluster keeps.
fn window_for(request: &Request) -> u64 {
    match NewWork::of(request) {
        _ if Purpose::of(request) == Purpose::Waits => SESSION_WINDOW_MAX,
        Some(NewWork::Send | NewWork::Write) => SESSION_WINDOW_MAX,
        Some(NewWork::Take) => 4 * SESSION_WINDOW_MAX,
        None => 8 * SESSION_WINDOW_MAX,
    }
}

/// The common purpose of a session's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// They are answered soon.
    Commands,
    /// They may wait for a lock.
    Waits,
}

impl Purpose {
    /// The purpose of the session for this request.
    pub(super) fn of(request: &Request) -> Self {
        match request {
            Request::Acquire(acquire) if acquire.wait_ms > 0 => Self::Waits,
            Request::AcquireInLine(in_line) if in_line.acquire.wait_ms > 0 => Self::Waits,
            _ => Self::Commands,
        }
    }
}

/// A session of this client in one group.
pub(super) struct Session {
    id: u64,
    numbers: Mutex<Numbers>,
    freed: Notify,
    /// The commands that wait for room queue up for this lock, and only its holder waits for `freed`.
    line: AsyncMutex<()>,
    /// When the last answered command was sent. The session lives for at least its timeout from then on.
    alive: Mutex<LeaseTime>,
    timeout: Duration,
    /// Whether the cluster has reported that the session has ended.
    ended: AtomicBool,
    keep_alive: Mutex<Option<AbortHandle>>,
}

#[derive(Default)]
struct Numbers {
    /// [`FullHeader::opens`].
    opens: u64,
    next: u64,
    in_use: BTreeSet<u64>,
    /// The number of commands in the line.
    waiting: usize,
    required: RequiredTokens,
}

/// A command's place in the line of a session.
struct InLine<'a> {
    session: &'a Session,
    tokens: Vec<u64>,
}

impl<'a> InLine<'a> {
    fn join(session: &'a Session, request: &Request) -> Self {
        let tokens = required_tokens(request);
        let mut numbers = session.numbers.lock();
        numbers.waiting += 1;
        numbers.required.add(&tokens);
        Self { session, tokens }
    }
}

impl Drop for InLine<'_> {
    fn drop(&mut self) {
        let mut numbers = self.session.numbers.lock();
        numbers.waiting -= 1;
        numbers.required.remove(&self.tokens);
    }
}

impl Numbers {
    fn acked_below(&self) -> u64 {
        self.in_use.first().copied().unwrap_or(self.next)
    }

    fn take(&mut self) -> u64 {
        let sequence = self.next;
        self.next += 1;
        self.in_use.insert(sequence);
        sequence
    }
}

/// The sequence of a command. It is in use until this is dropped.
pub(super) struct Sequenced {
    session: Arc<Session>,
    sequence: u64,
}

impl Session {
    /// A session opened by a request sent at `sent`. It expires after `timeout` without a command.
    pub(super) fn new(id: u64, sent: LeaseTime, timeout: Duration) -> Arc<Self> {
        let numbers = Mutex::new(Numbers { next: 1, ..Numbers::default() });
        Arc::new(Self {
            id,
            numbers,
            freed: Notify::new(),
            line: AsyncMutex::new(()),
            alive: Mutex::new(sent),
            timeout,
            ended: AtomicBool::new(false),
            keep_alive: Mutex::default(),
        })
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Makes the commands open this offered session, until one of them has succeeded.
    pub(super) fn open_with_commands(&self, opens: u64) {
        self.numbers.lock().opens = opens;
    }

    /// Records that a command has succeeded.
    pub(super) fn note_open(&self) {
        self.numbers.lock().opens = 0;
    }

    /// Records that a command sent at `sent` was executed, which restarted the timeout.
    pub(super) fn renew(&self, sent: LeaseTime) {
        let mut alive = self.alive.lock();
        *alive = sent.max(*alive);
    }

    /// Records that the cluster has ended the session.
    pub(super) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// The start and length of the time for which the session is certainly alive. None if it has ended.
    pub(super) fn alive(&self) -> Option<(LeaseTime, Duration)> {
        let alive = *self.alive.lock();
        (!self.ended.load(Ordering::Relaxed)).then_some((alive, self.timeout))
    }

    /// Sets the task that keeps the session alive. The task ends with the session.
    pub(super) fn set_keep_alive(&self, task: AbortHandle) {
        let old = self.keep_alive.lock().replace(task);
        assert!(old.is_none(), "session {} is kept alive by two tasks", self.id);
    }

    /// Returns the sequence for a new command. Waits for its turn while the window is full.
    pub(super) async fn begin(self: &Arc<Self>, request: &Request) -> Sequenced {
        if let Some(sequenced) = self.try_begin(request) {
            return sequenced;
        }
        let _place = InLine::join(self, request);
        // A future that is out of its task's budget would not queue up, and later ones could get ahead of it.
        let _first = unconstrained(self.line.lock()).await;
        loop {
            let freed = self.freed.notified();
            if let Some(sequenced) = self.take_within(&mut self.numbers.lock(), window_for(request)) {
                return sequenced;
            }
            freed.await;
        }
    }

    /// Returns the sequence for a new command. None if the window is full, or a command waits that has to go first.
    pub(super) fn try_begin(self: &Arc<Self>, request: &Request) -> Option<Sequenced> {
        let window = window_for(request);
        let mut numbers = self.numbers.lock();
        let follows =
            numbers.waiting > 0 && (window == SESSION_WINDOW_MAX || !numbers.required.named_by(request).is_empty());
        if follows { None } else { self.take_within(&mut numbers, window) }
    }

    fn take_within(self: &Arc<Self>, numbers: &mut Numbers, window: u64) -> Option<Sequenced> {
        let has_room = numbers.next - numbers.acked_below() < window;
        has_room.then(|| Sequenced { session: self.clone(), sequence: numbers.take() })
    }

    /// Returns the sequence for a command that must not wait for room, because it keeps the session alive or makes room itself.
    pub(super) fn begin_beyond_window(self: &Arc<Self>) -> Sequenced {
        Sequenced { session: self.clone(), sequence: self.numbers.lock().take() }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(task) = self.keep_alive.lock().take() {
            task.abort();
        }
    }
}

impl Sequenced {
    /// The header of the command, with the same sequence every time.
    pub(super) fn header(&self) -> FullHeader {
        let numbers = self.session.numbers.lock();
        FullHeader {
            remaining_ms: 0,
            session: self.session.id,
            sequence: self.sequence,
            acked_below: numbers.acked_below(),
            opens: numbers.opens,
            is_probe: false,
        }
    }

    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(super) fn session(&self) -> &Arc<Session> {
        &self.session
    }
}

impl Drop for Sequenced {
    fn drop(&mut self) {
        self.session.numbers.lock().in_use.remove(&self.sequence);
        self.session.freed.notify_waiters();
    }
}

/// The slot for a session. Whoever holds its lock may open one.
pub(super) type Slot = Arc<AsyncMutex<Option<Arc<Session>>>>;

/// The sessions of this client that take new commands, at most one per group and purpose.
#[derive(Default)]
pub(super) struct Sessions {
    slots: Mutex<BTreeMap<(u32, Purpose), Slot>>,
}

impl Sessions {
    pub(super) fn slot(&self, group: u32, purpose: Purpose) -> Slot {
        self.slots.lock().entry((group, purpose)).or_default().clone()
    }

    /// The sequence for a new command, if a session is open and has room.
    pub(super) fn try_begin(&self, group: u32, request: &Request) -> Option<Sequenced> {
        self.slot(group, Purpose::of(request)).try_lock().ok()?.as_ref()?.try_begin(request)
    }

    /// Removes a session that has expired or has no room, unless a new one has replaced it.
    pub(super) async fn leave(&self, group: u32, purpose: Purpose, session: &Arc<Session>) {
        let slot = self.slot(group, purpose);
        let mut slot = slot.lock().await;
        if slot.as_ref().is_some_and(|current| Arc::ptr_eq(current, session)) {
            *slot = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::sync::LazyLock;
    use std::task::{Context, Waker};

    use super::*;
    use crate::lock::{IfToken, Renew};
    use crate::queue::Enqueue;

    static SEND: LazyLock<Request> = LazyLock::new(|| Enqueue::default().into());

    fn is_pending(future: Pin<&mut impl Future>) -> bool {
        future.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    fn session(id: u64) -> Arc<Session> {
        Session::new(id, LeaseTime::now(), Duration::from_secs(60))
    }

    fn seen(number: &Sequenced) -> (u64, u64) {
        let header = number.header();
        (header.sequence, header.acked_below)
    }

    #[tokio::test]
    async fn numbers_are_given_once_and_acknowledged_from_below() {
        let session = session(77);
        let first = session.begin(&SEND).await;
        let second = session.begin(&SEND).await;
        assert_eq!((seen(&first), seen(&second)), ((1, 1), (2, 1)));
        drop(second);
        let third = session.begin(&SEND).await;
        assert_eq!(seen(&third), (3, 1), "the first is still in use");
        drop(first);
        assert_eq!(seen(&third), (3, 3));
        drop(third);
        let header = session.begin(&SEND).await.header();
        assert_eq!(
            header,
            FullHeader { remaining_ms: 0, session: 77, sequence: 4, acked_below: 4, ..FullHeader::default() }
        );
    }

    #[tokio::test]
    async fn a_full_window_waits_for_its_lowest_number() {
        let session = session(1);
        let lowest = session.begin(&SEND).await;
        for _ in 1..SESSION_WINDOW_MAX {
            drop(session.begin(&SEND).await);
        }
        let mut next = pin!(session.begin(&SEND));
        assert!(is_pending(next.as_mut()), "sequence {} is over the window", SESSION_WINDOW_MAX + 1);
        drop(lowest);
        assert_eq!(seen(&next.await), (SESSION_WINDOW_MAX + 1, SESSION_WINDOW_MAX + 1));
    }

    #[tokio::test]
    async fn a_full_window_does_not_stop_what_makes_room() {
        let session = session(1);
        let lowest = session.begin(&SEND).await;
        let _others: Vec<Sequenced> = std::iter::from_fn(|| session.try_begin(&SEND)).collect();
        assert!(session.try_begin(&SEND).is_none());
        assert_eq!(seen(&session.begin_beyond_window()), (SESSION_WINDOW_MAX + 1, lowest.sequence()));
        assert!(session.try_begin(&Renew::default().into()).is_some());
    }

    #[tokio::test]
    async fn a_renewal_waits_only_for_a_send_under_its_own_token() {
        let session = session(1);
        let in_flight: Vec<Sequenced> = std::iter::from_fn(|| session.try_begin(&SEND)).collect();
        let fenced = Enqueue { if_token: Some(IfToken { lock: "l".into(), token: 9 }), ..Enqueue::default() }.into();
        let [own, other] = [9, 3].map(|token| Request::from(Renew { token, ..Renew::default() }));
        let (mut send, mut renewal) = (pin!(session.begin(&fenced)), pin!(session.begin(&own)));
        assert!(is_pending(send.as_mut()) && is_pending(renewal.as_mut()));
        assert!(session.try_begin(&other).is_some());
        drop(in_flight);
        assert!(is_pending(renewal.as_mut()));
        assert!(send.await.sequence() < renewal.await.sequence());
    }

    #[tokio::test]
    async fn only_the_session_that_expired_is_forgotten() {
        let sessions = Sessions::default();
        let old = session(1);
        let new = session(2);
        let slot = sessions.slot(0, Purpose::Commands);
        *slot.lock().await = Some(new.clone());
        sessions.leave(0, Purpose::Commands, &old).await;
        sessions.leave(0, Purpose::Waits, &new).await;
        assert!(slot.lock().await.is_some());
        sessions.leave(0, Purpose::Commands, &new).await;
        assert!(slot.lock().await.is_none());
    }
}
