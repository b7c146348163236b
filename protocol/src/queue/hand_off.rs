//! Several steps in one log entry: either all of them take effect or none.

use serde::{Deserialize, Serialize};

use super::delivery::Receipt;
use super::{Enqueue, Enqueued};
use crate::Error;
use crate::lock::{Release, Renew};
use crate::needs::{Action, Need};
use crate::spec::{Needs, Settles, Spec, specs};

/// Acknowledges a delivery, enqueues the message that follows from it, and releases or renews a lock, in one log entry:
/// all steps take effect or none. All names must belong to one group, which a common `{tag}` ensures. Side effects
/// outside the cluster are not covered.
///
/// Errors: `NotColocated`, with the name that belongs to another group as the hint; `InvalidArgument` without any step;
/// those of [`super::Ack`], [`Enqueue`] and [`Renew`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOff {
    /// The delivery to acknowledge.
    #[serde(default)]
    pub ack: Option<QueueReceipt>,
    /// The message to enqueue. It must fit its queue before the acknowledged message has made room.
    #[serde(default)]
    pub enqueue: Option<Enqueue>,
    /// The lock to release or renew.
    #[serde(default)]
    pub lock: Option<LockStep>,
}

/// A delivery of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueReceipt {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
}

/// The step of a [`HandOff`] on a lock. The token must belong to the active grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockStep {
    /// Releases the lock.
    Release(Release),
    /// Renews the lease.
    Renew(Renew),
}

/// Answer to [`HandOff`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandedOff {
    /// Id of the acknowledged message, if there was one.
    pub acked: Option<u64>,
    /// The enqueued message, if there was one.
    pub enqueued: Option<Enqueued>,
}

impl LockStep {
    pub(super) fn check(&self) -> Result<(), Error> {
        match self {
            Self::Release(release) => release.check(),
            Self::Renew(renew) => renew.check(),
        }
    }
}

impl<'a> Needs<'a> for &'a LockStep {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        match self {
            LockStep::Release(release) => release.each_need(visit),
            LockStep::Renew(renew) => renew.each_need(visit),
        }
    }
}

impl<'a> Needs<'a> for &'a QueueReceipt {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        visit(Need::On(Action::QueueTake, &self.queue));
    }
}

pub(super) fn settles(ack: Option<&QueueReceipt>) -> Settles<'_> {
    ack.map_or(Settles::Nothing, |ack| Settles::One(ack.receipt))
}

specs! {
    HandOff { ack, enqueue, lock } {
        check: [
            validate::holds(
                ack.is_some() || enqueue.is_some() || lock.is_some(),
                "a hand-off does nothing: an ack, an enqueue or a lock is to be named",
            ),
            ack.as_ref().map_or(Ok(()), |ack| name("queue", &ack.queue)),
            enqueue.as_ref().map_or(Ok(()), Enqueue::check),
            lock.as_ref().map_or(Ok(()), LockStep::check),
        ],
        needs: [
            ack.as_ref(),
            enqueue.as_ref(),
            lock.as_ref(),
            (ack.is_none() && enqueue.is_none() && lock.is_none()).then_some(Session),
        ],
        routing: Names,
        class: {
            sends: Sends::of_step(enqueue.as_ref(), ack.is_some() || lock.is_some()),
            begins_work: enqueue.is_some() && ack.is_none() && lock.is_none(),
            frees_room: ack.is_some(),
            applies_to_topic: enqueue.is_some(),
        },
        effect: Effect { settles: settles(ack.as_ref()), ..enqueue.as_ref().map_or(Effect::NONE, Spec::effect) },
        level: enqueue.as_ref().map_or(1, Spec::level),
    }
}
