//! Locks, semaphores and fences.

use trine_protocol::limits::{
    LEASE_MS_MAX, LEFT_BYTES_MAX, LOCK_DELAY_MS_MAX, LOCKS_TOGETHER_MAX, NOTE_BYTES_MAX, PERMITS_MAX, PLACE_MS_MAX,
};
use trine_protocol::lock::{
    Acquire, AcquireInLine, Ending, ExplainLock, Fence, FenceFor, Granted, HoldAtLeast, HolderView, LockExplained,
    Mode, Previous, Release, Released, Renew, SeenReleased, Unfence, Unfenced, WaiterView,
};
use trine_protocol::operations::{answer, force_release, unfence_prefix};
use trine_protocol::queue::{QueueReceipt, Transact};
use trine_protocol::{Error, Request};
use trine_replica::claim::Claim;

use super::common::{IF_DELIVERY, LOCK, NAME, TOKEN, TTL_MS};
use super::form::{FLAG, Form, Items, NUMBER, Plain, TEXT, choice, range, text};
use super::node::Caller;
use super::shape::Rule;
use super::transact::guarded;
use crate::http::reply::Effect;

pub(super) const IDENTITY: Form = TEXT.about("Its identity in the access file, if it has one.");
pub(super) const RESOURCE: Form = NAME.about("Name of the resource, in the group that gave the token.");
pub(super) const HOLDERS_TOTAL: Form = NUMBER.about("The number of holders.");
/// The longest wait for a lock.
const WAIT_MS_MAX: u32 = 86_400_000;
pub(super) const WAITERS_TOTAL: Form = NUMBER.about("The number of clients that wait.");
const CLIENT: Form = NAME.about("Name of the client.");
const LEASE_MS: Form = range(1, LEASE_MS_MAX).about("Count it from before you sent the request.");
const ALSO: Form<Items<Plain>> = NAME
    .list_of(0, LOCKS_TOGETHER_MAX - 1)
    .about("Further locks of the same grant, all in one group and each named once.");
const MODE: Form = choice("LockMode", &["exclusive", "shared"]).about("By default `exclusive`.");
const SEMAPHORE: &str = "Instead of `mode`: the lock is a semaphore.";
const COUNT: Form = range(1, PERMITS_MAX).about("The permits of this holder; at most `of`.");
const OF: Form = range(1, PERMITS_MAX).about("The permits of all holders. Each acquire may name another size.");
const NOTE: Form = text(NOTE_BYTES_MAX).about("What the holder tells those who look at the lock.");
const LEFT: Form = text(LEFT_BYTES_MAX).about("What the holder leaves for the next one.");

words! {
    ENDINGS = Ending(Ending) { Released => "released", Expired => "expired", Forced => "forced" };
}

requests! {
    PERMITS = Permits(count: u32, of: u32) { *count: COUNT; *of: OF };
    OF_LOCK = LockRequest(lock: String) { *lock: LOCK };
    pub(super) RENEW = RenewRequest(renew: Renew) {
        lock: LOCK;
        client: CLIENT;
        token: TOKEN;
        lease_ms: LEASE_MS;
        also?: ALSO;
    };
    pub(super) RELEASE = ReleaseRequest(release: Release) {
        lock: LOCK;
        client: CLIENT;
        token: TOKEN;
        left?: LEFT;
        also?: ALSO;
    };
    pub(super) FENCE = FenceStep(fence: Fence) { resource: RESOURCE; token: TOKEN };
}

answers! {
    SHOWN_PERMITS = Permits(count: u32, of: u32) { *count: COUNT; *of: OF };
    SHOWN_MODE = Mode(mode: Mode) {
        mode?: MODE => match mode {
            Mode::Exclusive => Some("exclusive"),
            Mode::Shared => Some("shared"),
            Mode::Permits { .. } => None,
        };
        permits?: SHOWN_PERMITS, SEMAPHORE
            => if let Mode::Permits { count, of } = *mode { Some((count, of)) } else { None };
    };
    PREVIOUS = PreviousGrant(previous: Previous) {
        lock: LOCK;
        client: CLIENT;
        token: TOKEN;
        ending: ENDINGS, "Unless it is `released`, the holder may have stopped half-way.";
        left?: LEFT => String::from_utf8_lossy(&previous.left).into_owned();
    };
    GRANT = Grant(granted: Granted) {
        token: TOKEN;
        lease_ms: LEASE_MS;
        previous: PREVIOUS.list(), "How the grants before ended, if there is something to tell.";
    };
    pub(super) HOLDER = Holder(holder: HolderView) {
        client: CLIENT;
        identity?: IDENTITY;
        ..SHOWN_MODE => holder.mode;
        token: TOKEN;
        held_ms: NUMBER, "The age of the grant.";
        lease_left_ms: NUMBER, "0 if the grant lasts as long as a native client's session.";
        note?: NOTE => String::from_utf8_lossy(&holder.note).into_owned();
    };
    WAITER = Waiter(waiter: WaiterView) {
        client: CLIENT;
        identity?: IDENTITY;
        ..SHOWN_MODE => waiter.mode;
        waited_ms: NUMBER, "How long it has waited.";
        gives_up_in_ms?: NUMBER, "Absent if it never does.";
        locks: TEXT.list(), "All locks that it wants at once.";
    };
}

routes! {
    /// Acquires a lock, several locks at once, or permits of a semaphore.
    changes "/v1/lock/acquire" {
        example: r#"{"lock": "report", "client": "c1", "lease_ms": 10000}"#,
        request: AcquireRequest(request: Acquire, mode: String, permits: Option<(u32, u32)>, keep_ms: u32) {
            lock: LOCK;
            client: CLIENT;
            lease_ms: LEASE_MS;
            also?: ALSO;
            *mode?: MODE;
            *permits?: PERMITS, SEMAPHORE;
            wait_ms?: range(0, WAIT_MS_MAX), "How long to wait in line; by default 0.";
            *keep_ms?: range(0, PLACE_MS_MAX),
                "After `LockTimeout`, the client keeps its position in the wait queue for this long.";
            delay_ms?: range(0, LOCK_DELAY_MS_MAX), "If the lease expires, nobody gets it so long.";
            note?: NOTE;
        } where Rule::NotBoth("mode", "permits"),
        answer: GRANT,
        execute: |caller| {
            let mode = match (permits, mode.as_str()) {
                (Some((count, of)), _) => Mode::Permits { count, of },
                (None, "shared") => Mode::Shared,
                (None, _) => Mode::Exclusive,
            };
            acquire(caller, Acquire { mode, ..request }, keep_ms).await?
        },
    }

    /// Restarts the lease of a grant. The token stays the same.
    changes "/v1/lock/renew" {
        example: r#"{"lock": "report", "client": "c1", "token": 17, "lease_ms": 10000}"#,
        request: RENEW(renew),
        answer: GRANT,
    }

    /// Keeps an exclusive lock from others until so long after its grant, even if the holder releases it or dies.
    changes "/v1/lock/hold-at-least" {
        example: r#"{"lock": "report", "client": "c1", "token": 17, "at_least_ms": 60000}"#,
        request: HoldAtLeastRequest(hold: HoldAtLeast) {
            lock: LOCK;
            client: CLIENT;
            token: TOKEN;
            at_least_ms: range(0, LEASE_MS_MAX), "Counts from the grant, and replaces an earlier time.";
            also?: ALSO;
        },
        answer: HeldAtLeast(token: u64) { *token: TOKEN },
        execute: |caller| caller.ask(hold.clone()).await.map(|_| hold.token)?,
    }

    /// Ends a grant.
    changes "/v1/lock/release" {
        example: r#"{"lock": "report", "client": "c1", "token": 17}"#,
        request: RELEASE(release),
        answer: Released(released: Released) { was_held: FLAG, "False if nobody held the lock." },
    }

    /// Ends all grants of a lock, whoever holds it.
    changes "/v1/lock/force-release" {
        example: r#"{"lock": "report"}"#,
        request: ForceReleaseRequest(lock: String, through_token: Option<u64>) {
            *lock: LOCK;
            *through_token?: TOKEN, "Ends only the grants up to this token, so that a later holder stays.";
        },
        answer: ForceReleased(forced: SeenReleased) {
            clients: TEXT.list(), "The former holders." => forced.holders;
            token: NUMBER, "Above all their tokens. Present it to a fence to lock them out.";
            spared?: NUMBER, "The later grants that stay.";
        },
        execute: |caller| force_release(caller.node, lock, through_token).await?,
    }

    /// Presents a token for a resource. It gets `StaleToken` if a higher one was presented before.
    changes "/v1/lock/fence" {
        example: r#"{"resource": "disk", "token": 1}"#,
        request: FenceRequest(step: Fence, if_delivery: Option<QueueReceipt>, ttl_ms: Option<u64>) {
            ..FENCE;
            *if_delivery?: IF_DELIVERY;
            *ttl_ms?: TTL_MS, "The fence goes after so long without an accepted token.";
        },
        answer: Fenced(before: u64) { *before: NUMBER, "The highest token before; 0 for none." },
        execute: |caller| fence(caller, step, if_delivery, ttl_ms).await?,
    }

    /// Removes a fence. Its resource then accepts any token again.
    changes "/v1/lock/unfence" {
        example: r#"{"resource": "disk", "token": 1}"#,
        request: UnfenceRequest(unfence: Unfence) {
            resource: RESOURCE;
            token?: TOKEN, "A token that the fence accepts. Without one, any fence goes.";
        },
        answer: Unfenced(unfenced: Unfenced) { token?: NUMBER, "The fence's token; absent if there was none." },
    }

    /// Removes the fences of all resources with a prefix.
    changes "/v1/lock/unfence-prefix" {
        example: r#"{"prefix": "orders/2025-"}"#,
        request: UnfencePrefixRequest(prefix: String) { *prefix: NAME, "The start of the resources." },
        answer: PrefixUnfenced(removed: u64) { *removed: NUMBER, "The number of fences." },
        execute: |caller| unfence_prefix(caller.node, caller.groups(), &prefix).await?,
    }

    /// Tells who holds a lock, who waits, and how the last grant ended.
    reads "/v1/lock/explain" {
        example: r#"{"lock": "report"}"#,
        request: OF_LOCK(lock),
        answer: LockExplained(explained: LockExplained) {
            holders_total: HOLDERS_TOTAL;
            waiters_total: WAITERS_TOTAL;
            holders: HOLDER.list(), "The first 64, the oldest grant first.";
            waiters: WAITER.list(), "The first 64 in line.";
            delayed_ms: NUMBER, "How long the last holder's `delay_ms` or `at_least_ms` still lasts.";
            previous?: PREVIOUS, "How the last grant ended, if that is known.";
        },
        execute: |caller| caller.ask(ExplainLock { lock }).await?,
    }
}

async fn acquire(caller: Caller<'_>, acquire: Acquire, keep_ms: u32) -> Result<Granted, Error> {
    let wait_ms = acquire.wait_ms;
    let request: Request = if keep_ms > 0 { AcquireInLine::new(acquire, keep_ms).into() } else { acquire.into() };
    let claim = Claim::of(&request, None);
    let response = caller.node.call_waiting(request, wait_ms).await?;
    caller.note(Effect::Undoable(claim.and_then(|claim| claim.won(&response)).map(Box::new)));
    if keep_ms > 0 { answer::<AcquireInLine>(response) } else { answer::<Acquire>(response) }
}

/// Returns the highest token before.
async fn fence(
    caller: Caller<'_>,
    fence: Fence,
    if_delivery: Option<QueueReceipt>,
    ttl_ms: Option<u64>,
) -> Result<u64, Error> {
    let timed = ttl_ms.map(|ttl_ms| FenceFor { resource: fence.resource.clone(), token: fence.token, ttl_ms });
    if let (Some(timed), None) = (&timed, &if_delivery) {
        return Ok(caller.ask(timed.clone()).await?.before);
    }
    let done = guarded(caller, Transact { fence: Some(fence), ..Transact::default() }, if_delivery).await?;
    // A transaction has no field for the time to live.
    if let Some(timed) = timed {
        caller.ask(timed).await?;
    }
    Ok(done.fenced.unwrap_or_default().before)
}
