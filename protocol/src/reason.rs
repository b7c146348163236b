//! The stable reasons of errors, for a program that has to tell two errors with the same code apart.
//!
//! A reason travels as the hint of its error, because Rust programs build [`Error`] by naming its fields, so that it
//! cannot gain one.
//!
//! # Invariants
//! - Sessions store errors, so the replay of a log entry from below feature level 6 gives its error no reason.

use crate::error::{Error, ErrorCode};

macro_rules! reasons {
    ($($case:ident $name:literal [$($code:ident),*] $meaning:literal;)*) => {
        /// Why a request has failed, where the code of its error leaves that open. See [`Error::reason`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason { $(#[doc = $meaning] $case,)* }

        impl Reason {
            /// Every reason.
            pub const ALL: &'static [Reason] = &[$(Reason::$case),*];

            /// Its name, which is part of the wire contract.
            pub const fn name(self) -> &'static str { match self { $(Self::$case => $name),* } }

            /// The errors that may have it. The hint of another one may be any text, such as the name of a client.
            pub const fn codes(self) -> &'static [ErrorCode] { match self { $(Self::$case => &[$(ErrorCode::$code),*]),* } }

            /// One sentence on its meaning.
            pub const fn meaning(self) -> &'static str { match self { $(Self::$case => $meaning),* } }
        }
    };
}

reasons! {
    NeedsLevel "needs_level" [InvalidArgument] "The request needs a higher feature level than the cluster or the node has.";
    SendEnded "send_ended" [InvalidArgument] "A later id of the same stream has declared the send with this deduplication id as ended.";
    ShortOfSpace "short_of_space" [QueueFull, Overloaded] "A node is short of disk space or memory. The queue was not asked, so the message may be a duplicate.";
    GroupFull "group_full" [QueueFull] "The group, or the sender's quota in it, has no room for messages, whatever their queue.";
    NeedsTls "needs_tls" [Unauthenticated] "The client port requires TLS, or the node accepts tokens only with it.";
    Unrouted "unrouted" [InvalidArgument] "No subscription matches the routing key, and the topic refuses such messages.";
}

impl Error {
    /// Its reason, if it has one. Decide by this and by the code, and never by the message.
    pub fn reason(&self) -> Option<Reason> {
        let mut possible = Reason::ALL.iter().copied().filter(|reason| reason.codes().contains(&self.code));
        possible.find(|reason| reason.name() == self.hint_without_stored())
    }

    /// The error for something that needs a higher feature level than the cluster has, or a newer node.
    #[doc(hidden)]
    #[cold]
    pub fn needs_level(what: &str, level: u32) -> Self {
        let level = level.max(crate::command::LEVEL_MIN);
        let why =
            format!("{what} needs feature level {level}: upgrade the nodes first, then run `trine cluster upgrade`");
        Self::new(ErrorCode::InvalidArgument, why).with_reason(Reason::NeedsLevel)
    }

    /// Adds a reason, as its hint.
    #[doc(hidden)]
    #[must_use]
    #[cold]
    pub fn with_reason(self, reason: Reason) -> Self {
        self.with_hint(reason.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::error::STORED;
    use crate::frame::Frame;

    #[test]
    fn the_hint_decides_and_never_the_message() {
        let unhinted = Error::new(ErrorCode::QueueFull, "node1 is short of space");
        assert_eq!(unhinted.reason(), None);
        assert_eq!(unhinted.clone().with_hint("group_full").reason(), Some(Reason::GroupFull));
        assert_eq!(unhinted.with_hint("of_a_newer_node").reason(), None);
        assert_eq!(Error::new(ErrorCode::LockHeld, "held").with_hint("group_full").reason(), None);
    }

    #[test]
    fn a_stored_error_keeps_its_reason_in_a_field_of_its_own() {
        let full = Error::new(ErrorCode::QueueFull, "reworded").with_hint("group_full");
        let frame = Frame::error(1, 0x0201, &full.clone().with_stored());
        let without_that_field: Error = codec::decode("Error", &frame.body).unwrap();
        assert_eq!(without_that_field.hint, STORED);
        let read = frame.decode_error().unwrap();
        assert_eq!((read.is_stored(), read.reason()), (true, Some(Reason::GroupFull)));
        assert_eq!(read.without_stored(), full);
    }
}
