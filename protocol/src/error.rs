//! Every error of Trine in one table: code, name, and what a caller may conclude from it.

use serde::{Deserialize, Serialize};

/// The outcome that an error implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was not executed, and repeating it unchanged is pointless until circumstances change.
    Refused,
    /// The request was not executed and may be sent again.
    NotDone,
    /// The request may have been executed, or may still be. Only the same (session, sequence) is safe to send again.
    Unknown,
}

macro_rules! errors {
    ($($code:literal $name:ident $outcome:ident $meaning:literal;)*) => {
        /// The errors. Their numbers are part of the wire contract.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(into = "u16", from = "u16")]
        #[repr(u16)]
        pub enum ErrorCode { $(#[doc = $meaning] $name = $code,)* }

        impl ErrorCode {
            /// Every error, ordered by number.
            pub const ALL: &'static [ErrorCode] = &[$(ErrorCode::$name),*];

            /// The name used in the documentation.
            pub const fn name(self) -> &'static str { match self { $(Self::$name => stringify!($name)),* } }

            /// The implied outcome.
            pub const fn outcome(self) -> Outcome { match self { $(Self::$name => Outcome::$outcome),* } }

            /// One sentence on its meaning.
            pub const fn meaning(self) -> &'static str { match self { $(Self::$name => $meaning),* } }
        }

        impl From<u16> for ErrorCode {
            /// An unknown number, from a newer version, becomes [`ErrorCode::Internal`], whose outcome is unknown.
            fn from(code: u16) -> Self { match code { $($code => Self::$name,)* _ => Self::Internal } }
        }
    };
}

impl From<ErrorCode> for u16 {
    fn from(code: ErrorCode) -> u16 {
        code as u16
    }
}

errors! {
    1 BadFrame Refused "The bytes are not a valid frame; the connection is closed.";
    2 FrameTooLarge Refused "The frame's length is over the limit; the connection is closed.";
    3 UnsupportedVersion Refused "The two sides have no protocol version in common; the connection is closed.";
    4 UnknownCommand Refused "This node does not know the command code.";
    5 MalformedBody Refused "The body is not the MessagePack form of this command.";
    6 Unauthenticated Refused "The credentials are missing or wrong; the connection is closed.";
    7 WrongCluster Refused "The other side belongs to another cluster, or is another incarnation of a known node.";
    8 TooManyConnections NotDone "The node has reached its maximum number of connections.";
    9 TooManyInFlight NotDone "The connection has reached its maximum number of unanswered requests.";
    10 Unreachable NotDone "The client has no connection to a node, so it did not send the request. Only clients report this.";
    11 LostData Refused "The node had another data directory before. What it had promised is lost with it, so it must be added to the cluster again.";
    12 Forbidden Refused "The client's permissions do not allow the request; the message says which it has.";
    20 InvalidArgument Refused "A field is outside its range.";
    21 TooLarge Refused "A name, key or value is over its limit, or a table is full that does not empty by itself; the hint then names the table.";
    22 NotColocated Refused "The names belong to different groups and one command cannot span them.";
    23 VersionMismatch Refused "The state that the request relies on has changed; the hint has the current version.";
    30 NotLeader NotDone "This node does not lead the group; the hint names the node that does.";
    31 NoLeader NotDone "The group has no leader now.";
    32 DeadlineExceeded Unknown "No answer within the request's time; it may have been executed.";
    33 Overloaded NotDone "A bounded buffer is full; try again later.";
    34 ShuttingDown NotDone "The node is shutting down.";
    35 NotReady NotDone "The node is starting, is behind its leader, or waits for its disk; another node may serve the request.";
    36 SessionExpired Unknown "The session has expired. A request sent for the first time was not executed; a repeated one may have been executed earlier.";
    37 OutcomeUnknown Unknown "The request was interrupted; it may still take effect.";
    40 QueueFull NotDone "The queue has reached its maximum number of messages.";
    41 NotInFlight Refused "No such delivery is being processed.";
    42 StaleReceipt Refused "The message has been delivered again since this delivery.";
    43 QueueDraining NotDone "The queue is draining and accepts no messages.";
    44 QueuePartitioned Refused "The queue is partitioned: the command must name a partition.";
    45 NoSuchJob Refused "The queue has no such job; the hint has its last state, such as `done` or `gone`.";
    46 NoSuchSchedule Refused "The queue has no schedule of this name.";
    47 UniqueHeld Refused "Another job holds the unique key of this dead one, or a job of another task holds that of this new one; the hint has its id.";
    48 NoSuchQueue Refused "The command requires a declared queue, and this one is not declared.";
    50 LockHeld Refused "Another grant of the lock is active.";
    51 LockNotHeld Refused "Nobody holds the lock.";
    52 LockHeldByOther Refused "Another client holds the lock.";
    53 StaleToken Refused "A later grant of the lock exists.";
    54 LockTimeout Refused "The lock did not become free within the requested wait; the request no longer waits.";
    55 StillWaiting Unknown "The request reached its deadline and still waits. Sending the same (session, sequence) again keeps its place in line.";
    56 Deadlock Refused "The client would wait for itself; the hint names the cycle of clients and locks.";
    57 WaitCancelled Refused "The wait was cancelled, or ended because its sender was silent for too long.";
    60 BusLeaseLapsed NotDone "This node has no valid lease on the snoop bus of the key's group, so it serves no copies.";
    61 OwnerAway NotDone "The node with the newest value of this key is unavailable.";
    62 NotWrittenHere Refused "This node was not the last to write the line.";
    63 ConditionFailed Refused "The key does not meet the condition of the write; the hint has its current version.";
    64 NotANumber Refused "The key's value is not a 64-bit decimal number, or the sum would overflow.";
    65 StaleFill Refused "The fill lease of this key has expired, or somebody has written the key.";
    66 MainMemoryAway NotDone "Redis, which stores the values, is unreachable or does not return the key. Cached values are still served, and written ones are kept.";
    99 Internal Unknown "The node failed to handle the request; see its log.";
}

/// The hint of an error with the outcome `NotDone` that a session keeps as the answer to its sequence. No duplicate of
/// the command is executed, and each gets this error again, so another attempt needs a new sequence.
pub const STORED: &str = "stored";
/// Begins the hint of such an error if it has a reason too. In a frame the hint is exactly [`STORED`], and
/// the reason has a field of its own: see [`FullError`].
const STORED_WITH_REASON: &str = "stored ";

/// An error as it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error("{}: {message}", code.name())]
pub struct Error {
    /// The code. A client treats an unknown one as 99, `Internal`.
    pub code: ErrorCode,
    /// The fault and its remedy, for people to read. The text may change at any time.
    pub message: String,
    /// When a retry makes sense, in milliseconds; 0 if unknown.
    #[serde(default)]
    pub retry_after_ms: u32,
    /// With `NotLeader` the leader's client address, if known; with `LockHeld` the holder, unless it is of another
    /// identity; with `TooLarge` the table that is full, if one is; with `Deadlock` the cycle;
    /// with `StaleToken` of a write or a fence the newer token; with `OwnerAway` and `NotWrittenHere` a node's name;
    /// with `VersionMismatch` and `ConditionFailed` the current version, if there is one; `stored` with an error of the
    /// outcome `NotDone` that a session keeps; otherwise the error's reason, or empty.
    #[serde(default)]
    pub hint: String,
}

impl Error {
    /// An error without a hint.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), retry_after_ms: 0, hint: String::new() }
    }

    /// Adds a hint.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    /// Whether it is marked as [`STORED`].
    pub fn is_stored(&self) -> bool {
        self.code.outcome() == Outcome::NotDone && (self.hint == STORED || self.hint.starts_with(STORED_WITH_REASON))
    }

    /// Marks it as [`STORED`]. That replaces any hint but a reason.
    #[doc(hidden)]
    #[must_use]
    pub fn with_stored(self) -> Self {
        match self.reason() {
            Some(reason) => self.with_hint([STORED_WITH_REASON, reason.name()].concat()),
            None => self.with_hint(STORED),
        }
    }

    /// Removes the mark [`STORED`], which means nothing to a caller without the session.
    #[must_use]
    pub fn without_stored(self) -> Self {
        if self.is_stored() { Self { hint: self.hint_without_stored().to_owned(), ..self } } else { self }
    }

    pub(crate) fn hint_without_stored(&self) -> &str {
        if self.is_stored() { self.hint.strip_prefix(STORED_WITH_REASON).unwrap_or_default() } else { &self.hint }
    }

    /// Adds the time after which to retry.
    #[must_use]
    pub fn retry_after(mut self, retry_after_ms: u32) -> Self {
        self.retry_after_ms = retry_after_ms;
        self
    }
}

/// An [`Error`] with all the fields that it has as the body of a frame.
#[derive(Serialize, Deserialize)]
// Errors name it as the contract does.
#[serde(rename = "Error")]
pub(crate) struct FullError {
    code: ErrorCode,
    message: String,
    #[serde(default)]
    retry_after_ms: u32,
    #[serde(default)]
    hint: String,
    /// The reason, if the hint is [`STORED`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    reason: String,
}

// No `From`: with a second source for `Error`, the compiler could not infer the error types of some programs.
impl FullError {
    pub(crate) fn of(error: &Error) -> Self {
        let (hint, reason) = if error.is_stored() { (STORED, error.hint_without_stored()) } else { (&*error.hint, "") };
        let Error { code, retry_after_ms, .. } = *error;
        Self { code, message: error.message.clone(), retry_after_ms, hint: hint.into(), reason: reason.into() }
    }

    pub(crate) fn into_error(self) -> Error {
        let Self { code, message, retry_after_ms, hint, reason } = self;
        let error = Error { code, message, retry_after_ms, hint };
        if error.is_stored() { error.with_hint(reason).with_stored() } else { error }
    }
}
