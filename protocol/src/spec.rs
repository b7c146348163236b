//! The facts of a request that depend on its fields. Each request states all of them with `specs!`, beside its struct.
//!
//! Validation, permissions, the group, colocation and the limits on waiting requests follow from here. So does every
//! rule for a class of requests, such as those that send: ask the request, and keep no list of commands. This module is
//! for Trine's own crates, and may change in any release.

use crate::error::Error;
use crate::lock::IfToken;
use crate::needs::{Action, Need};
use crate::queue::{Enqueue, Receipt};

/// The facts of one kind of request. Only the level has a default, so a new command decides each of the others.
pub trait Spec {
    /// Checks that every field is in range. Clients check before they send, nodes before they execute.
    ///
    /// # Errors
    /// `TooLarge`, `InvalidArgument`.
    fn check(&self) -> Result<(), Error>;

    /// Visits each permission that a client needs, with the name that it is needed for.
    fn each_need<'a>(&'a self, visit: &mut dyn FnMut(Need<'a>));

    /// The group that the request goes to.
    fn routing(&self) -> Routing;

    /// Whether it sends messages.
    fn sends(&self) -> Sends<'_>;

    /// Whether it begins new work, which an unhealthy replica leaves to other nodes. That replica forwards all other
    /// requests: a client with only its address must be able to keep its locks and finish its jobs, and an operator to
    /// replace the node.
    fn begins_work(&self) -> bool;

    /// Whether it removes messages, values or other state. A node that is short of space serves it even if it also adds
    /// something, because that is how many workers drain a queue.
    fn frees_room(&self) -> bool;

    /// Whether it may name a topic in place of a queue. A topic has no deliveries, partitions, unique jobs or joins.
    fn applies_to_topic(&self) -> bool;

    /// Its effects on a node and a group.
    fn effect(&self) -> Effect<'_>;

    /// The feature level that its fields need. It counts where it is above the level of its command.
    fn level(&self) -> u32 {
        1
    }
}

/// The group that a request goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// The group of the first name among its needs. All other names must be in that group too.
    Names,
    /// The same, but the other names may be in any group.
    FirstName,
    /// The group with this number.
    Group(u32),
    /// None: the asked node answers the request, or splits it by group.
    Node,
}

/// Whether a request sends messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sends<'a> {
    /// It sends none.
    Nothing,
    /// It only sends to this queue, perhaps under a condition or a fence. A client keeps such requests in order.
    Only(&'a str),
    /// It has other steps too. These must not wait behind sends: an acknowledgement may free the room that those wait
    /// for, and a lease would run out.
    WithOtherSteps,
}

impl<'a> Sends<'a> {
    /// For a request that may have an enqueue among its steps.
    pub(crate) fn of_step(enqueue: Option<&'a Enqueue>, has_other_steps: bool) -> Self {
        match enqueue {
            None => Self::Nothing,
            Some(_) if has_other_steps => Self::WithOtherSteps,
            Some(enqueue) => Self::Only(&enqueue.queue),
        }
    }
}

/// The effects of a request that nodes and clients must know before it is executed.
#[derive(Clone, Copy, Debug)]
pub struct Effect<'a> {
    /// It may wait for an event, such as a message or a lock, for as long as its client likes.
    pub waits: bool,
    /// The lock grant that must be active for it to take effect.
    pub if_token: Option<&'a IfToken>,
    /// Bytes of its fields that may be large.
    pub payload_bytes: usize,
    /// The state that it adds. A group that is short of space refuses it.
    pub grows: Option<Growth>,
    /// The deliveries that it ends.
    pub settles: Settles<'a>,
    /// It starts something that lasts for a duration: a delay, a time to live, a deduplication window.
    pub has_spans: bool,
}

impl Effect<'_> {
    /// None of the effects.
    pub const NONE: Self = Self {
        waits: false,
        if_token: None,
        payload_bytes: 0,
        grows: None,
        settles: Settles::Nothing,
        has_spans: false,
    };
}

/// The state that a request adds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// A message.
    Message,
    /// Anything else, such as a value or a declaration.
    Other,
    /// The data of a job that has begun.
    JobData,
}

/// The deliveries that a request ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settles<'a> {
    /// None that a receipt names.
    Nothing,
    /// This one.
    One(Receipt),
    /// These.
    Many(&'a [Receipt]),
}

impl Settles<'_> {
    /// Their receipts.
    pub fn receipts(&self) -> &[Receipt] {
        match self {
            Self::Nothing => &[],
            Self::One(receipt) => std::slice::from_ref(receipt),
            Self::Many(receipts) => receipts,
        }
    }
}

/// An item of `needs` in `specs!`: a need, an action with a list of names, or a field that has needs of its own.
pub(crate) trait Needs<'a> {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>));
}

impl<'a> Needs<'a> for Need<'a> {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        visit(self);
    }
}

impl<'a> Needs<'a> for (Action, &'a Vec<String>) {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        self.1.iter().for_each(|name| visit(Need::On(self.0, name)));
    }
}

impl<'a, T: Needs<'a>> Needs<'a> for Option<T> {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        self.into_iter().for_each(|part| part.visit(visit));
    }
}

impl<'a, T: Spec> Needs<'a> for &'a T {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        self.each_need(visit);
    }
}

impl<'a, T: Spec> Needs<'a> for &'a [T] {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        self.iter().for_each(|part| part.each_need(visit));
    }
}

/// A write under a condition reveals whether the lock is held.
impl<'a> Needs<'a> for &'a Option<IfToken> {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        self.iter().for_each(|grant| visit(Need::On(Action::LockHold, &grant.lock)));
    }
}

/// Implements [`Spec`]. Each request lists all its fields, so a new field does not compile before its rules are
/// decided. The expressions see the fields, `limits`, `validate`, and the cases of [`Action`], [`Need`] and
/// [`Routing`].
macro_rules! specs {
    (@level $fields:tt) => {};
    (@level $fields:tt $level:expr) => {
        fn level(&self) -> u32 {
            let Self $fields = self;
            $level
        }
    };
    ($($request:ident { $($field:ident),* } {
        check: [$($check:expr),* $(,)?],
        needs: [$($need:expr),* $(,)?],
        routing: $routing:expr,
        class: {
            sends: $sends:expr,
            begins_work: $begins_work:expr,
            frees_room: $frees_room:expr,
            applies_to_topic: $applies_to_topic:expr $(,)?
        },
        effect: $effect:expr,
        $(level: $level:expr,)?
    })*) => {
        #[allow(unused_imports, unused_variables, reason = "each expression uses some of them")]
        const _: () = {
            use $crate::limits::*;
            use $crate::needs::{Action::{self, CacheCopy, CacheLook, CacheRead, ClusterAccess, ClusterBackup, ClusterChange}, Need::*};
            use $crate::needs::Action::{LockForce, LockHold, LockLook, NodeMetrics, QueueLook, QueueManage, QueueSend, QueueTake};
            use $crate::spec::{Effect, Growth, Needs, Routing::*, Sends, Settles};
            use $crate::validate::{self, at_most, count, in_range, name, not_empty};

            $(impl $request {
                /// Checks that every field is in range and fits the others.
                ///
                /// # Errors
                /// `InvalidArgument`, `TooLarge`. The message names the field, its value and the allowed ones.
                pub fn check(&self) -> Result<(), $crate::Error> {
                    let Self { $($field),* } = self;
                    $($check?;)*
                    Ok(())
                }
            }

            impl $crate::spec::Spec for $request {
                fn check(&self) -> Result<(), $crate::Error> {
                    Self::check(self)
                }

                fn each_need<'a>(&'a self, visit: &mut dyn FnMut($crate::needs::Need<'a>)) {
                    let Self { $($field),* } = self;
                    $(Needs::visit($need, visit);)*
                }

                fn routing(&self) -> $crate::spec::Routing {
                    let Self { $($field),* } = self;
                    $routing
                }

                fn sends(&self) -> Sends<'_> {
                    let Self { $($field),* } = self;
                    $sends
                }

                fn begins_work(&self) -> bool {
                    let Self { $($field),* } = self;
                    $begins_work
                }

                fn frees_room(&self) -> bool {
                    let Self { $($field),* } = self;
                    $frees_room
                }

                fn applies_to_topic(&self) -> bool {
                    let Self { $($field),* } = self;
                    $applies_to_topic
                }

                fn effect(&self) -> Effect<'_> {
                    let Self { $($field),* } = self;
                    $effect
                }

                $crate::spec::specs!(@level { $($field),* } $($level)?);
            })*
        };
    };
}
pub(crate) use specs;
