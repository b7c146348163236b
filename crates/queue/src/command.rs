//! The queue's commands and answers as the log stores them, and the way to their handlers.
//!
//! Each row in the section `Queue` of the protocol's table becomes a case of both enums, and needs a [`Handle`]. The
//! cases that are written out here store something other than the wire has. The log stores the names of the cases.

#![deny(clippy::wildcard_enum_match_arm)]

use serde::{Deserialize, Serialize};
use trine_base::fingerprint::Fingerprint;
use trine_base::ids::{At, Index};
use trine_protocol::queue::{self as wire, AckWhich};
use trine_protocol::spec::Spec;
use trine_protocol::{Command as Row, Error, Request, Response, Rpc};

use super::{DeliveredMessage, Progress, Received, State};

/// The handler of one command.
pub(super) trait Handle<C: Rpc> {
    /// Executes the command. A command that needs several entries goes on `from` the place where the last one stopped.
    fn handle(&mut self, at: At, command: &C, from: Progress) -> Result<C::Answer, Error>;
}

macro_rules! commands {
    ($($name:ident -> $answer:ident;)*) => {
        /// A command as it is stored in the log.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            /// Adds a message to the end of a queue.
            Enqueue(wire::Enqueue),
            /// Delivers messages from the front of a queue.
            Dequeue(wire::Dequeue),
            /// Declares a queue whose limits drop a bounded number of messages in each entry.
            DeclareGradual(wire::Declare),
            /// Acknowledges deliveries, and delivers the next messages.
            AckAndDequeue(Box<wire::AckAndDequeue>),
            /// A dequeue with more options.
            Receive(Box<wire::Receive>),
            $(#[doc = concat!("[`wire::", stringify!($name), "`]")] $name(wire::$name),)*
        }

        /// The result of a command.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Answer {
            /// The message is in the queue.
            Enqueued {
                /// Its id; for a duplicate, the id of the first message.
                id: Index,
                /// An earlier message has the same deduplication id, and this one was not added.
                #[serde(default)]
                duplicate: bool,
            },
            /// The consumer has these messages, in the order of the queue. Empty if none was ready.
            Delivered(Vec<DeliveredMessage>),
            /// The answers of both steps.
            AckedAndDelivered(wire::AckedBatch, Vec<DeliveredMessage>),
            /// The consumer has these messages.
            Received(Box<Received>),
            $(#[doc = concat!("[`wire::", stringify!($answer), "`]")] $answer(wire::$answer),)*
        }

        impl Command {
            /// The command for a request in the table's section `Queue`.
            pub fn of(request: Request) -> Option<Self> {
                $(if let Request::$name(it) = request { return Some(Self::$name(it)); })*
                None
            }

            /// Its row in the table.
            pub fn row(&self) -> Row {
                match self {
                    Self::Enqueue(_) => Row::Enqueue,
                    Self::Dequeue(_) => Row::Dequeue,
                    Self::DeclareGradual(_) => Row::Declare,
                    Self::AckAndDequeue(_) => Row::AckAndDequeue,
                    Self::Receive(_) => Row::Receive,
                    $(Self::$name(_) => Row::$name,)*
                }
            }

            pub fn spec(&self) -> &dyn Spec {
                match self {
                    Self::Enqueue(it) => it,
                    Self::Dequeue(it) => it,
                    Self::DeclareGradual(it) => it,
                    Self::AckAndDequeue(it) => &**it,
                    Self::Receive(it) => &**it,
                    $(Self::$name(it) => std::borrow::Borrow::<wire::$name>::borrow(it),)*
                }
            }

            pub fn fingerprint(&self) -> Fingerprint {
                let print = Fingerprint::of(self.row());
                match self {
                    Self::Enqueue(it) => print.enqueue(it),
                    Self::Dequeue(it) => print.text(&it.queue).text(&it.consumer),
                    Self::DeclareGradual(it) => print.all(it),
                    Self::AckAndDequeue(it) => print.all(it),
                    Self::Receive(it) => print.all(it),
                    $(Self::$name(it) => print.all(it),)*
                }
            }
        }

        impl Answer {
            fn row(&self) -> Row {
                match self {
                    Self::Enqueued { .. } => Row::Enqueue,
                    Self::Delivered(_) => Row::Dequeue,
                    Self::AckedAndDelivered(..) => Row::AckAndDequeue,
                    Self::Received(_) => Row::Receive,
                    $(Self::$answer(_) => Row::$name,)*
                }
            }

            /// The answer for the client. None if the replica has to add something: durability, or bodies.
            pub fn into_response(self) -> Option<Response> {
                match self {
                    Self::Enqueued { .. } | Self::Delivered(_) | Self::AckedAndDelivered(..) | Self::Received(_) => None,
                    $(Self::$answer(it) => Some(Response::$name(it)),)*
                }
            }
        }

        impl State {
            /// Goes on with a command that its last entry left unfinished.
            ///
            /// # Errors
            /// Those of [`State::apply`].
            pub fn resume(&mut self, at: At, command: &Command, from: Progress) -> Result<Answer, Error> {
                match command {
                    Command::Enqueue(it) => {
                        self.enqueue_one(at, it).map(|(id, duplicate)| Answer::Enqueued { id, duplicate })
                    }
                    Command::Dequeue(it) => Ok(Answer::Delivered(self.receive(at, it, None)?.messages)),
                    Command::AckAndDequeue(it) => self.ack_and_dequeue(at, it),
                    Command::Receive(it) => Ok(Answer::Received(Box::new(self.receive(at, &it.dequeue, Some(it))?))),
                    Command::DeclareGradual(it) => self.declare(it, true).map(Answer::Declared),
                    $(Command::$name(it) => Handle::<wire::$name>::handle(self, at, it, from).map(Answer::$answer),)*
                }
            }
        }
    };
}

trine_protocol::rows!(Queue, commands);

impl Command {
    /// Whether an answer can be one to this command.
    pub fn can_have(&self, answer: &Answer) -> bool {
        match (self, answer) {
            (Self::Ack(wire::Ack { which: AckWhich::Receipt { id, .. }, .. }), Answer::Acked(acked)) => *id == acked.id,
            (Self::Extend(extend), Answer::Extended(extended)) => extend.receipt.id == extended.id,
            _ => self.row() == answer.row(),
        }
    }
}
