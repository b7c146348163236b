//! The stable reasons of errors, for a program that has to tell two errors with the same code apart.
//!
//! A reason travels as the hint of its error, because Rust programs build [`Error`] by naming its fields, so that it
//! cannot gain one.
//!
//! # Invariants
//! - The message of an error has a phrase of its reason, because clients up to 0.4.0 look for that.
//! - Sessions store errors, so an error of a log entry has its reason only from feature level 6. Otherwise replicas of
//!   different versions would diverge.

use crate::error::{Error, ErrorCode};
use crate::phrases;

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
        match self.hint_without_stored() {
            "" => possible.find(|reason| phrases::has_phrase_of(*reason, &self.message)),
            hint => possible.find(|reason| reason.name() == hint),
        }
    }

    /// Adds a reason, as its hint. Older clients need one of the reason's phrases in the message.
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
    fn the_hint_decides_and_the_message_counts_only_without_one() {
        let of_older_node = Error::new(ErrorCode::QueueFull, "node1 is short of space");
        assert_eq!(of_older_node.reason(), Some(Reason::ShortOfSpace));
        assert_eq!(of_older_node.clone().with_hint("group_full").reason(), Some(Reason::GroupFull));
        assert_eq!(of_older_node.with_hint("of_a_newer_node").reason(), None);
        assert_eq!(Error::new(ErrorCode::LockHeld, "held").with_hint("group_full").reason(), None);
    }

    #[test]
    fn a_stored_error_keeps_its_reason_and_older_clients_read_it_as_stored() {
        let full = Error::new(ErrorCode::QueueFull, "reworded").with_hint("group_full");
        let frame = Frame::error(1, 0x0201, &full.clone().with_stored());
        let for_older_client: Error = codec::decode("Error", &frame.body).unwrap();
        assert_eq!(for_older_client.hint, STORED);
        let read = frame.decode_error().unwrap();
        assert_eq!((read.is_stored(), read.reason()), (true, Some(Reason::GroupFull)));
        assert_eq!(read.without_stored(), full);
    }
}
