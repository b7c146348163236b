//! How clients use locks: exclusive, shared or as permits, one or several at once, with or without waiting.
//!
//! A client acquires under one of two kinds of names. With a new name for each acquire, the checker can tell all grants
//! apart. With its own fixed name, deadlocks between clients can be detected.

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::lock::{Acquire, Cancel, Fence, ForceRelease, IfToken, Inspect, Mode, Release, Renew};
use trine_protocol::queue::LockStep;
use trine_protocol::{Request, Response};
use trine_replica::effect::SessionRef;

use super::{Client, Drawn, Workload, sometimes};
use crate::checker::{Operation, Verdict};

/// The permits of every semaphore.
const PERMITS: u32 = 3;

/// The longest session timeout with which a client holds a lock through its session.
const SHORT_MS: u32 = 10_000;

/// A grant that a client holds.
#[derive(Clone, Debug)]
pub(super) struct Held {
    group: GroupId,
    lock: String,
    also: Vec<String>,
    client: String,
    token: u64,
    mode: Mode,
    /// The client may hold it more than once.
    entered_again: bool,
}

/// An acquire that a client no longer waits for, with an unknown outcome.
#[derive(Clone, Debug)]
pub(super) struct UnknownAcquire {
    group: GroupId,
    session: SessionRef,
    acquire: Acquire,
}

impl Workload {
    pub(super) fn next_lock_request(&mut self, random: &mut Random, client: usize, group: GroupId) -> Drawn {
        if let Some(cancel) = self.next_cancel(client) {
            return cancel;
        }
        let in_hand = self.clients[client].locks.len() as u64;
        if in_hand > 0 && random.chance(550) {
            return self.next_held_lock_request(random, client, in_hand);
        }
        if random.chance(15) {
            return (group, ForceRelease { lock: self.name(random, 'l', group) }.into());
        }
        if random.below(10) < 2 {
            return (group, Inspect { lock: self.name(random, 'l', group) }.into());
        }
        (group, self.next_acquire(random, client, group).into())
    }

    fn next_acquire(&mut self, random: &mut Random, client: usize, group: GroupId) -> Acquire {
        self.values += 1;
        let session = self.clients[client].sessions.as_ref().and_then(|sessions| sessions.get(&group));
        let session_ms = session.map(|session| session.timeout_ms).filter(|timeout_ms| *timeout_ms <= SHORT_MS);
        let keeps_its_name = random.chance(400);
        let holder = if keeps_its_name { format!("c{client}") } else { format!("c{client}-{}", self.values) };
        let semaphore = random.chance(200);
        let kind = if semaphore { 'p' } else { 'l' };
        let mode = match semaphore {
            true => Mode::Permits { count: random.between(1, u64::from(PERMITS)) as u32, of: PERMITS },
            false if random.chance(350) => Mode::Shared,
            false => Mode::Exclusive,
        };
        let mut acquire = Acquire::new(self.name(random, kind, group), holder, random.between(100, 3_000) as u32);
        acquire.mode = mode;
        acquire.wait_ms = sometimes(random, 600, 100, 8_000) as u32;
        if random.chance(150) {
            let other = self.name(random, kind, group);
            if other != acquire.lock {
                acquire.also.push(other);
            }
        }
        acquire.delay_ms = sometimes(random, 100, 50, 500) as u32;
        // A lock held through a long session would block everybody else after its client is gone.
        if let Some(session_ms) = session_ms.filter(|_| random.chance(100)) {
            acquire.through_session = true;
            acquire.lease_ms = session_ms;
        }
        acquire
    }

    fn next_held_lock_request(&mut self, random: &mut Random, client: usize, in_hand: u64) -> Drawn {
        let position = random.below(in_hand) as usize;
        let locks = &mut self.clients[client].locks;
        let held = locks[position].clone();
        let Held { group, lock, also, client: holder, token, mode, .. } = held;
        match random.below(100) {
            0..35 => {
                let lease_ms = random.between(100, 2_000) as u32;
                (group, Renew { lock, client: holder, token, lease_ms, also }.into())
            }
            35..42 if also.is_empty() && !matches!(mode, Mode::Permits { .. }) => {
                locks[position].entered_again = true;
                let acquire = Acquire { mode, reenter: token, ..Acquire::new(lock, holder, 500) };
                (group, acquire.into())
            }
            42..48 => (group, Fence { resource: lock, token }.into()),
            _ => {
                locks.remove(position);
                let token = if random.chance(800) { token } else { 0 };
                let left = if random.chance(300) { "left".into() } else { Default::default() };
                (group, Release { lock, client: holder, token, left, also }.into())
            }
        }
    }

    /// The lock step of a hand-off, with a grant that the client holds. A reentered grant is not used: the answer would
    /// not say whether it has ended.
    pub(super) fn lock_step(&mut self, random: &mut Random, client: usize, group: GroupId) -> Option<LockStep> {
        let locks = &mut self.clients[client].locks;
        let fits = |held: &Held| held.group == group && !held.entered_again;
        let position = locks.iter().position(fits).filter(|_| random.chance(700))?;
        let Held { lock, also, client, token, .. } = locks.remove(position);
        let left = Bytes::new();
        Some(match random.below(4) {
            // No grant has this token, so no part of the hand-off may happen.
            0 => LockStep::Release(Release { lock, client, token: token - 1, left, also }),
            1 => LockStep::Renew(Renew { lock, client, token, lease_ms: random.between(100, 2_000) as u32, also }),
            _ => LockStep::Release(Release { lock, client, token, left, also }),
        })
    }

    /// A grant that the client holds, as a condition for a write.
    pub(super) fn token_condition(&self, random: &mut Random, client: usize, group: GroupId) -> Option<IfToken> {
        let of_group: Vec<&Held> = self.clients[client].locks.iter().filter(|held| held.group == group).collect();
        let held = of_group.get(random.below(of_group.len().max(1) as u64) as usize)?;
        random.chance(300).then(|| IfToken { lock: held.lock.clone(), token: held.token })
    }

    /// Cancels an acquire that the client has given up, in the same session.
    fn next_cancel(&mut self, client: usize) -> Option<(GroupId, Request)> {
        let Client { unknown_acquires, sessions, .. } = &mut self.clients[client];
        let UnknownAcquire { group, session, acquire } = unknown_acquires.pop()?;
        let current = sessions.as_ref()?.get(&group)?;
        if current.id != session.session {
            return None;
        }
        let Acquire { lock, client: holder, also, .. } = acquire;
        let cancel = Cancel { lock, client: holder, sequence: session.sequence, give_back: true, also };
        Some((group, cancel.into()))
    }
}

impl Client {
    /// Updates what the client knows after a lock operation. Returns true if the client must not release the
    /// operation's sequence number yet.
    pub(super) fn lock_ended(&mut self, operation: &Operation, verdict: &Verdict, session: Option<SessionRef>) -> bool {
        match (&operation.request, verdict) {
            (Request::Acquire(acquire), Verdict::Answered(Response::Acquire(granted))) if acquire.reenter == 0 => {
                self.locks.push(Held {
                    group: operation.group,
                    lock: acquire.lock.clone(),
                    also: acquire.also.clone(),
                    client: acquire.client.clone(),
                    token: granted.token,
                    mode: acquire.mode,
                    entered_again: false,
                });
            }
            (Request::Acquire(acquire), Verdict::Unknown) if acquire.wait_ms > 0 => {
                let Some(session) = session else { return false };
                self.unknown_acquires.push(UnknownAcquire {
                    group: operation.group,
                    session,
                    acquire: acquire.clone(),
                });
                return true;
            }
            (Request::Cancel(cancel), _) => {
                let sessions = self.sessions.as_mut().and_then(|sessions| sessions.get_mut(&operation.group));
                if let Some(current) = sessions.filter(|current| Some(current.id) == session.map(|used| used.session)) {
                    current.open.remove(&cancel.sequence);
                }
            }
            _ => {}
        }
        false
    }
}
