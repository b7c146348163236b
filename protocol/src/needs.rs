//! What a client must have the right to do for each request.
//!
//! A node with an access file compares these needs with the client's grants before it executes a request. The needs of a request follow
//! from its fields alone, so they are the same on every node.
//!
//! # Invariants
//! - Every command has needs, and every message is taken apart without `..`. So a new command, and a new field that may name something,
//!   do not compile before somebody has decided what they need.
//! - A request that has others in it, or a condition, needs what each part needs.

use std::fmt;

use crate::lock::IfToken;
use crate::queue::{EnqueueOptions, LockStep, Policy, QueueReceipt};
use crate::{cache, cluster, lock, queue};

use Action::{
    CacheCopy, CacheLook, CacheRead, CacheWrite, ClusterAccess, ClusterBackup, ClusterChange, LockForce, LockHold,
    LockLook, QueueLook, QueueManage, QueueSend, QueueTake,
};
use Need::{On, OnAll, Session, Somewhere};

macro_rules! actions {
    ($($service:literal $action:literal $name:ident $meaning:literal;)*) => {
        /// What a grant allows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Action { $(#[doc = $meaning] $name,)* }

        impl Action {
            /// Every action, ordered by service.
            pub const ALL: &'static [Action] = &[$(Action::$name),*];

            /// What it concerns: `queue`, `lock`, `cache`, `cluster` or `node`.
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
    "lock" "hold" LockHold "Acquire, renew and release locks, and write under the condition that a lock is held.";
    "lock" "look" LockLook "See who holds locks and who waits for them.";
    "lock" "force" LockForce "End the grants of others.";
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

/// One thing that a client must have the right to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need<'a> {
    /// Have a session: whoever may use or manage anything has that right.
    Session,
    /// The action, on whatever name.
    Somewhere(Action),
    /// The action on this name.
    On(Action, &'a str),
    /// The action on every name that begins so.
    OnAll(Action, &'a str),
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

/// A message that knows its needs.
pub(crate) trait Needs {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>);
}

/// Each line names all fields of a message: first those that it needs rights for, and behind the semicolon the others. Behind the needs stand
/// the field with a condition, and the one with further locks.
macro_rules! needs {
    ($($message:ty { $($field:ident),*; $($other:ident),* } => [$($need:expr),*] $(token $token:ident)? $(also $also:ident)?;)*) => {
        $(impl Needs for $message {
            fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
                let Self { $($field,)* $($other: _,)* } = self;
                let own: &[Need<'a>] = &[$($need),*];
                needs.extend_from_slice(own);
                $(demanded($token.as_ref(), needs);)?
                $(needs.extend($also.iter().map(|lock| On(LockHold, lock)));)?
            }
        })*
    };
}

needs! {
    // A client without any grant can still ask whether a node is there.
    cluster::Status { ; } => [];
    cluster::Survey { ; } => [];
    cluster::OpenSession { ; group, timeout_ms } => [Session];
    cluster::KeepAlive { ; group } => [Session];
    cluster::Reshape { ; change, at_version } => [Somewhere(ClusterChange)];
    cluster::Transfer { ; group, node } => [Somewhere(ClusterChange)];
    cluster::Backup { ; group } => [Somewhere(ClusterBackup)];
    cluster::BackupReplica { ; group, stale } => [Somewhere(ClusterBackup)];
    cluster::BackupRead { ; backup, part } => [Somewhere(ClusterBackup)];
    cluster::ListRefusals { ; } => [Somewhere(ClusterAccess)];

    queue::Dequeue { queue; visibility_ms, count_max, wait_ms, consumer } => [On(QueueTake, queue)];
    queue::Ack { queue, if_token; which } => [On(QueueTake, queue)] token if_token;
    queue::Extend { queue; receipt, visibility_ms } => [On(QueueTake, queue)];
    queue::Nack { queue, if_token; receipt, delay_ms, reason, reject } => [On(QueueTake, queue)] token if_token;
    queue::AckMany { queue, if_token; receipts } => [On(QueueTake, queue)] token if_token;
    queue::GiveBack { queue; receipts } => [On(QueueTake, queue)];
    // It shows bodies.
    queue::Peek { queue; state, after, count_max } => [On(QueueTake, queue)];
    queue::Subscribe { queue; consumer, credit, visibility_ms } => [On(QueueTake, queue)];
    // These two only reach subscriptions of the same connection.
    queue::Credit { ; subscription, more } => [];
    queue::Unsubscribe { ; subscription } => [];
    queue::Undeclare { queue; } => [On(QueueManage, queue)];
    queue::SetFlow { queue; flow } => [On(QueueManage, queue)];
    queue::Purge { queue; state } => [On(QueueManage, queue)];
    queue::Redrive { queue; filter, count_max, per_second } => [On(QueueManage, queue)];
    queue::ListQueues { ; group, after } => [OnAll(QueueLook, "")];
    queue::ShowQueue { queue; } => [On(QueueLook, queue)];
    queue::ExplainQueue { queue; about } => [On(QueueLook, queue)];

    lock::Acquire { lock, also; client, lease_ms, mode, wait_ms, reenter, through_session, delay_ms, note } =>
        [On(LockHold, lock)] also also;
    lock::Release { lock, also; client, token, left } => [On(LockHold, lock)] also also;
    lock::Renew { lock, also; client, token, lease_ms } => [On(LockHold, lock)] also also;
    lock::Cancel { lock, also; sequence, client, give_back } => [On(LockHold, lock)] also also;
    lock::Fence { resource; token } => [On(LockHold, resource)];
    lock::ForceRelease { lock; } => [On(LockForce, lock)];
    lock::Inspect { lock; } => [On(LockLook, lock)];
    lock::ExplainLock { lock; } => [On(LockLook, lock)];
    // A client may hold locks of any name.
    lock::ExplainClient { ; group, client } => [OnAll(LockLook, "")];
    lock::ListLocks { prefix; group, after } => [OnAll(LockLook, prefix)];
    lock::Observe { lock; seen } => [On(LockLook, lock)];

    cache::Get { key; } => [On(CacheRead, key)];
    cache::Delete { key, if_token; only_if, through } => [On(CacheWrite, key)] token if_token;
    // The answer has the sum.
    cache::Add { key, if_token; by, through } => [On(CacheRead, key), On(CacheWrite, key)] token if_token;
    // Whoever may fill a key makes others wait for it.
    cache::GetOrFill { key; lease_ms } => [On(CacheRead, key), On(CacheWrite, key)];
    cache::ListKeys { prefix; group, after } => [OnAll(CacheLook, prefix)];
    cache::DeletePrefix { prefix; } => [OnAll(CacheWrite, prefix)];
    cache::Explain { key; } => [On(CacheLook, key)];
    cache::WriteBack { key; } => [On(CacheWrite, key)];
    cache::WriteBackAll { ; group } => [OnAll(CacheWrite, "")];
    cache::Evacuate { ; group, node } => [Somewhere(ClusterChange)];
    cache::GetCopy { key; copies } => [On(CacheRead, key), On(CacheCopy, key)];
    // These two are about copies that the client has already.
    cache::KeepCopies { ; group, copies, number } => [Somewhere(CacheCopy)];
    cache::DropCopies { ; group, copies, notice } => [Somewhere(CacheCopy)];
}

/// A write under a condition tells whether the lock is held.
fn demanded<'a>(if_token: Option<&'a IfToken>, needs: &mut Vec<Need<'a>>) {
    if let Some(IfToken { lock, token: _ }) = if_token {
        needs.push(On(LockHold, lock));
    }
}

impl Needs for queue::Enqueue {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        let Self { queue, body: _, if_token, options } = self;
        needs.push(On(QueueSend, queue));
        demanded(if_token.as_ref(), needs);
        if let Some(options) = options {
            let EnqueueOptions {
                priority: _,
                key: _,
                tenant: _,
                delay_ms: _,
                at_ms: _,
                ttl_ms: _,
                dedup_id: _,
                max_deliveries: _,
                back_off: _,
            } = &**options;
        }
    }
}

impl Needs for queue::Declare {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        let Self { queue, policy } = self;
        let Policy {
            max_deliveries: _,
            back_off: _,
            visibility_ms: _,
            messages_max: _,
            bytes_max: _,
            age_ms_max: _,
            overflow: _,
            expired: _,
            dedup_window_ms: _,
            ageing_ms: _,
            key_in_flight_max: _,
            fair: _,
            weights: _,
            partitions: _,
        } = policy;
        needs.push(On(QueueManage, queue));
    }
}

impl Needs for queue::HandOff {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        let Self { ack, enqueue, lock } = self;
        if let Some(QueueReceipt { queue, receipt: _ }) = ack {
            needs.push(On(QueueTake, queue));
        }
        if let Some(enqueue) = enqueue {
            enqueue.add_to(needs);
        }
        if let Some(step) = lock {
            step.add_to(needs);
        }
        if needs.is_empty() {
            // It does nothing, but stands in the log.
            needs.push(Session);
        }
    }
}

impl Needs for LockStep {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        match self {
            Self::Release(release) => release.add_to(needs),
            Self::Renew(renew) => renew.add_to(needs),
        }
    }
}

impl Needs for queue::Transact {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        let Self { if_delivery, ack, enqueue, headers: _, lock, fence, write } = self;
        for QueueReceipt { queue, receipt: _ } in if_delivery.iter().chain(ack) {
            needs.push(On(QueueTake, queue));
        }
        if let Some(enqueue) = enqueue {
            enqueue.add_to(needs);
        }
        if let Some(step) = lock {
            step.add_to(needs);
        }
        if let Some(fence) = fence {
            fence.add_to(needs);
        }
        match write.as_deref() {
            Some(queue::CacheWrite::Put(put)) => put.add_to(needs),
            Some(queue::CacheWrite::Delete(delete)) => delete.add_to(needs),
            Some(queue::CacheWrite::Add(add)) => add.add_to(needs),
            None if needs.is_empty() => needs.push(Session),
            None => {}
        }
    }
}

impl Needs for cache::Put {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        let Self { key, value: _, only_if: _, ttl_ms: _, through: _, content_type: _, fill: _, if_token } = self;
        needs.push(On(CacheWrite, key));
        demanded(if_token.as_ref(), needs);
    }
}

impl Needs for cache::MultiGet {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        let Self { keys } = self;
        needs.extend(keys.iter().map(|key| On(CacheRead, key)));
    }
}

impl Needs for cache::MultiPut {
    fn add_to<'a>(&'a self, needs: &mut Vec<Need<'a>>) {
        let Self { puts } = self;
        puts.iter().for_each(|put| put.add_to(needs));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Request;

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
}
