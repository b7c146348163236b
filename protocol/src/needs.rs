//! The permissions that a client needs for each request.
//!
//! A node with an access file compares these needs with the client's permissions before it executes a request. The needs of
//! a request follow from its fields alone, so they are the same on every node.
//!
//! # Invariants
//! - Every request states its needs beside its struct, or does not compile.
//! - A request that has others in it, or a condition, needs what each part needs.

use std::fmt;

use Need::{On, OnAll, Session, Somewhere};

macro_rules! actions {
    ($($service:literal $action:literal $name:ident $meaning:literal;)*) => {
        /// The actions that a permission can allow.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Action { $(#[doc = $meaning] $name,)* }

        impl Action {
            /// Every action, ordered by service.
            pub const ALL: &'static [Action] = &[$(Action::$name),*];

            /// Its service: `queue`, `lock`, `cache`, `cluster` or `node`.
            pub const fn service(self) -> &'static str { match self { $(Self::$name => $service),* } }

            /// Its name within the service, such as `send`.
            pub const fn name(self) -> &'static str { match self { $(Self::$name => $action),* } }

            /// One sentence on what it allows.
            pub const fn meaning(self) -> &'static str { match self { $(Self::$name => $meaning),* } }
        }
    };
}

actions! {
    "queue" "send" QueueSend "Append messages.";
    "queue" "take" QueueTake "Receive, acknowledge and return messages, and read them without taking them.";
    "queue" "look" QueueLook "See the state of queues, without the bodies of messages.";
    "queue" "manage" QueueManage "Declare, pause, drain and purge queues, and redrive dead messages.";
    "lock" "hold" LockHold "Acquire, renew and release locks, present tokens to fences, and write under the condition that a lock is held.";
    "lock" "look" LockLook "See who holds locks and who waits for them, and list fences.";
    "lock" "force" LockForce "End the grants of others, and remove fences without a token.";
    "cache" "read" CacheRead "Read keys.";
    "cache" "write" CacheWrite "Write and delete keys.";
    "cache" "look" CacheLook "List keys, and see where their values are.";
    "cache" "copy" CacheCopy "Keep copies in the client's memory. A client that does not answer delays each write to them.";
    "cluster" "change" ClusterChange "Add, remove and replace nodes, move leadership, and give up values of dead nodes.";
    "cluster" "backup" ClusterBackup "Read everything that the cluster stores.";
    "cluster" "access" ClusterAccess "See what was refused to whom.";
    "node" "metrics" NodeMetrics "Read the metrics of nodes.";
}

impl Action {
    /// Whether it is about things with names. The others are about the cluster or a node as a whole.
    pub fn has_names(self) -> bool {
        !matches!(self.service(), "cluster" | "node")
    }
}

impl fmt::Display for Action {
    /// As in an access file, such as `queue:send`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.service(), self.name())
    }
}

/// One thing that a client must have permission to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need<'a> {
    /// Have a session: whoever may use or manage anything has that permission.
    Session,
    /// The action, on whatever name.
    Somewhere(Action),
    /// The action on this name.
    On(Action, &'a str),
    /// The action on every name that begins so.
    OnAll(Action, &'a str),
}

impl<'a> Need<'a> {
    /// The action on a name, or, if that ends with `*`, on every name that begins with the rest.
    pub fn on_pattern(action: Action, pattern: &'a str) -> Self {
        pattern.strip_suffix('*').map_or(On(action, pattern), |prefix| OnAll(action, prefix))
    }
}

impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Session => f.write_str("open a session"),
            Somewhere(action) => write!(f, "{action}"),
            On(action, name) => write!(f, "{action} '{name}'"),
            OnAll(action, prefix) => write!(f, "{action} '{prefix}*'"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::lock::IfToken;
    use crate::queue::{LockStep, QueueReceipt};
    use crate::{Request, cache, cluster, lock, queue};

    fn needs(request: impl Into<Request>) -> Vec<String> {
        let request: Request = request.into();
        request.needs().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_request_needs_what_each_of_its_parts_needs() {
        let if_token = |lock: &str| Some(IfToken { lock: lock.into(), token: 7 });
        let enqueue = queue::Enqueue { queue: "out".into(), if_token: if_token("a"), ..queue::Enqueue::default() };
        let release = lock::Release { lock: "b".into(), also: vec!["c".into()], ..lock::Release::default() };
        let hand_off = queue::HandOff {
            ack: Some(QueueReceipt { queue: "in".into(), receipt: queue::Receipt::default() }),
            enqueue: Some(enqueue),
            lock: Some(LockStep::Release(release)),
        };
        assert_eq!(
            needs(hand_off),
            ["queue:take 'in'", "queue:send 'out'", "lock:hold 'a'", "lock:hold 'b'", "lock:hold 'c'"]
        );
        let put = |key: &str, lock| cache::Put { key: key.into(), if_token: if_token(lock), ..cache::Put::default() };
        let puts = vec![put("x", "d"), put("y", "e")];
        assert_eq!(
            needs(cache::MultiPut { puts }),
            ["cache:write 'x'", "lock:hold 'd'", "cache:write 'y'", "lock:hold 'e'"]
        );
    }

    #[test]
    fn a_list_needs_everything_that_could_be_in_it() {
        let list = cache::ListKeys { group: 1, prefix: "user:".into(), after: "user:7".into() };
        assert_eq!(needs(list), ["cache:look 'user:*'"]);
        assert_eq!(needs(queue::ListQueues::default()), ["queue:look '*'"]);
        assert_eq!(needs(queue::HandOff::default()), ["open a session"]);
        assert_eq!(needs(cluster::Status {}), [""; 0]);
    }

    #[test]
    fn managing_a_queue_is_not_enough_to_close_its_partitions() {
        let close = queue::Repartition { queue: "q#1".into(), step: queue::RepartitionStep::Close { token: u64::MAX } };
        assert!(Request::from(close).needs().contains(&super::Need::Somewhere(super::Action::ClusterChange)));
    }
}
