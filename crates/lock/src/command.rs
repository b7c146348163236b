//! The lock manager's commands and answers as the log stores them, and the way to their handlers.
//!
//! Each row in the section `Lock` of the protocol's table becomes a case of both enums, and needs a [`Handle`].
//! The acquires and `Renew` are written out, since they share an answer. The log stores the names of the cases.

#![deny(clippy::wildcard_enum_match_arm)]

use serde::{Deserialize, Serialize};
use trine_primitives::fingerprint::Fingerprint;
use trine_primitives::ids::At;
use trine_protocol::spec::Spec;
use trine_protocol::{Command as Row, Error, Request, Response, Rpc, lock as wire};

use super::wait::WaitOptions;
use super::{Caller, State};

/// The handler of one command.
pub(super) trait Handle<C: Rpc> {
    fn handle(&mut self, at: At, by: Caller, command: &C) -> Result<C::Answer, Error>;
}

macro_rules! commands {
    ($($name:ident -> $answer:ident $(as $stored:literal)?;)*) => {
        /// A command as stored in the log.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            /// Acquires a lock, or waits for it.
            Acquire(wire::Acquire),
            /// The same with a waiter that has to confirm its turn.
            AcquireInLine(wire::AcquireInLine),
            /// Restarts the lease of a lock.
            Renew(wire::Renew),
            $(#[doc = concat!("[`wire::", stringify!($name), "`]")] $name(wire::$name),)*
        }

        /// The result of a successful command.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Answer {
            /// The client holds the lock. Answers `Acquire` and `Renew`.
            Granted(wire::Granted),
            /// The client waits. Another answer will replace this one.
            Waiting,
            $(#[doc = concat!("[`wire::", stringify!($answer), "`]")] $(#[serde(rename = $stored)])? $answer(wire::$answer),)*
        }

        impl Command {
            /// The command for a request in the table's section `Lock`.
            pub fn of(request: Request) -> Option<Self> {
                $(if let Request::$name(it) = request { return Some(Self::$name(it)); })*
                None
            }

            /// The acquire that it is or wraps.
            pub fn acquire(&self) -> Option<&wire::Acquire> {
                match self {
                    Self::Acquire(it) => Some(it),
                    Self::AcquireInLine(it) => Some(&it.acquire),
                    Self::Renew(_) $(| Self::$name(_))* => None,
                }
            }

            /// Its row in the table.
            pub fn row(&self) -> Row {
                match self {
                    Self::Acquire(_) => Row::Acquire,
                    Self::AcquireInLine(_) => Row::AcquireInLine,
                    Self::Renew(_) => Row::Renew,
                    $(Self::$name(_) => Row::$name,)*
                }
            }

            pub fn spec(&self) -> &dyn Spec {
                match self {
                    Self::Acquire(it) => it,
                    Self::AcquireInLine(it) => it,
                    Self::Renew(it) => it,
                    $(Self::$name(it) => it,)*
                }
            }

            pub fn fingerprint(&self) -> Fingerprint {
                let print = Fingerprint::of(self.row());
                match self {
                    Self::Acquire(it) => print.text(&it.lock).text(&it.client),
                    // A node sends one acquire in both forms.
                    Self::AcquireInLine(it) => Self::Acquire((*it.acquire).clone()).fingerprint(),
                    Self::Renew(it) => print.text(&it.lock).text(&it.client).all(&it.token),
                    $(Self::$name(it) => print.all(it),)*
                }
            }

            /// Whether an answer can be one to this command.
            pub fn can_have(&self, answer: &Answer) -> bool {
                match self {
                    Self::Acquire(_) | Self::AcquireInLine(_) => matches!(answer, Answer::Granted(_) | Answer::Waiting),
                    Self::Renew(_) => matches!(answer, Answer::Granted(_)),
                    $(Self::$name(_) => matches!(answer, Answer::$answer(_)),)*
                }
            }
        }

        impl Answer {
            /// The answer for the client. None while the client waits.
            pub fn into_response(self) -> Option<Response> {
                match self {
                    Self::Granted(it) => Some(Response::Acquire(it)),
                    Self::Waiting => None,
                    $(Self::$answer(it) => Some(Response::$name(it)),)*
                }
            }
        }

        impl State {
            /// Executes a command. Call [`State::expire`] for its entry first.
            ///
            /// # Errors
            /// Errors are answers, and the same on every replica: `InvalidArgument`, `TooLarge`,
            /// `Overloaded`, `LockHeld` with the holder as its hint, `LockNotHeld`, `LockHeldByOther`,
            /// `StaleToken`, and `Deadlock` with the cycle as its hint.
            pub fn apply(&mut self, at: At, by: Caller, command: &Command) -> Result<Answer, Error> {
                match command {
                    Command::Acquire(it) => self.acquire(at, by, it, WaitOptions::default()),
                    Command::AcquireInLine(it) => self.acquire_in_line(at, by, it),
                    Command::Renew(it) => self.renew(at, it).map(Answer::Granted),
                    $(Command::$name(it) => Handle::<wire::$name>::handle(self, at, by, it).map(Answer::$answer),)*
                }
            }
        }
    };
}

trine_protocol::rows!(Lock, commands);
