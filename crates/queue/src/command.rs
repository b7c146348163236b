//! The queue's commands and answers as the log stores them, and the way to their handlers.
//!
//! Each row in the section `Queue` of the protocol's table becomes a case of both enums, and needs a [`Handle`]. The
//! cases that are written out here store something other than the wire has. The log stores the names of the cases.

#![deny(clippy::wildcard_enum_match_arm)]

use std::borrow::Cow;
use std::slice;

use serde::{Deserialize, Serialize};
use trine_primitives::fingerprint::Fingerprint;
use trine_primitives::ids::{At, Index};
use trine_primitives::level;
use trine_protocol::queue::{self as wire, AckWhich, Receipt};
use trine_protocol::spec::{Effect, Spec};
use trine_protocol::{Command as Row, Error, Request, Response};

use crate::answer::{DeliveredMessage, Received};
use crate::commands::old_rounds::{MoveRecorded, MoveSettled, RecordMove, SettleMove};
use crate::commands::settings::declare;
use crate::commands::{Handle, dequeue, enqueue, receive};
use crate::lifecycle::Engine;
use crate::request::{Progress, UnseenDeliveries};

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
            /// Replay only: a round of a move at feature level 4.
            RecordMove(RecordMove),
            /// Replay only: the end of a round of a move at feature level 3 or 4.
            SettleMove(SettleMove),
            $(
                #[doc = concat!("[`wire::", stringify!($name), "`]")]
                $name(#[serde(serialize_with = "trine_protocol::codec::out_of_line")] wire::$name),
            )*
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
            /// Replay only: the answer to [`Command::RecordMove`].
            MoveRecorded(MoveRecorded),
            /// Replay only: the answer to [`Command::SettleMove`].
            MoveSettled(MoveSettled),
            $(
                #[doc = concat!("[`wire::", stringify!($answer), "`]")]
                $answer(#[serde(serialize_with = "trine_protocol::codec::out_of_line")] wire::$answer),
            )*
        }

        impl Command {
            /// The command for a request in the table's section `Queue`.
            pub fn of(request: Request) -> Option<Self> {
                $(if let Request::$name(request) = request { return Some(Self::$name(request)); })*
                None
            }

            /// The name of its request.
            fn name(&self) -> &'static str {
                match self {
                    Self::Enqueue(_) => Row::Enqueue.name(),
                    Self::Dequeue(_) => Row::Dequeue.name(),
                    Self::DeclareGradual(_) => Row::Declare.name(),
                    Self::AckAndDequeue(_) => Row::AckAndDequeue.name(),
                    Self::Receive(_) => Row::Receive.name(),
                    Self::RecordMove(_) => "RecordMove",
                    Self::SettleMove(_) => "SettleMove",
                    $(Self::$name(_) => Row::$name.name(),)*
                }
            }

            /// The lowest feature level that has this command with these fields.
            pub fn level(&self) -> u32 {
                let (row, request): (Row, &dyn Spec) = match self {
                    Self::Enqueue(request) => (Row::Enqueue, request),
                    Self::Dequeue(request) => (Row::Dequeue, request),
                    Self::DeclareGradual(request) => (Row::Declare, request),
                    Self::AckAndDequeue(request) => (Row::AckAndDequeue, &**request),
                    Self::Receive(request) => (Row::Receive, &**request),
                    Self::RecordMove(_) => return level::QUEUE_RULES_V4,
                    Self::SettleMove(_) => return level::JOBS,
                    $(Self::$name(request) => (Row::$name, request),)*
                };
                row.level().max(request.level())
            }

            /// The effects of its request.
            pub fn effect(&self) -> Effect<'_> {
                let request: &dyn Spec = match self {
                    Self::Enqueue(request) => request,
                    Self::Dequeue(request) => request,
                    Self::DeclareGradual(request) => request,
                    Self::AckAndDequeue(request) => &**request,
                    Self::Receive(request) => &**request,
                    Self::RecordMove(_) | Self::SettleMove(_) => return Effect::NONE,
                    $(Self::$name(request) => request,)*
                };
                request.effect()
            }

            pub fn fingerprint(&self) -> Fingerprint {
                let print = Fingerprint::of_name(self.name());
                match self {
                    Self::Enqueue(request) => print.enqueue(request),
                    Self::Dequeue(request) => print.text(&request.queue).text(&request.consumer),
                    Self::DeclareGradual(request) => print.all(request),
                    Self::AckAndDequeue(request) => print.all(request),
                    Self::Receive(request) => print.all(request),
                    Self::RecordMove(request) => print.all(request),
                    Self::SettleMove(request) => print.all(request),
                    $(Self::$name(request) => print.all(request),)*
                }
            }
        }

        impl Answer {
            /// The name of the request that it answers.
            fn name(&self) -> &'static str {
                match self {
                    Self::Enqueued { .. } => Row::Enqueue.name(),
                    Self::Delivered(_) => Row::Dequeue.name(),
                    Self::AckedAndDelivered(..) => Row::AckAndDequeue.name(),
                    Self::Received(_) => Row::Receive.name(),
                    Self::MoveRecorded(_) => "RecordMove",
                    Self::MoveSettled(_) => "SettleMove",
                    $(Self::$answer(_) => Row::$name.name(),)*
                }
            }

            /// The answer for the client. None if the replica has to add something: durability, or bodies.
            pub fn into_response(self) -> Option<Response> {
                match self {
                    Self::Enqueued { .. } | Self::Delivered(_) | Self::AckedAndDelivered(..) | Self::Received(_) => None,
                    // No client waits for a replayed entry.
                    Self::MoveRecorded(_) | Self::MoveSettled(_) => None,
                    $(Self::$answer(answer) => Some(Response::$name(answer)),)*
                }
            }
        }

        impl Command {
            /// Passes the command to its handler.
            pub(crate) fn execute(&self, engine: &mut Engine, at: At, from: Progress) -> Result<Answer, Error> {
                match self {
                    Self::Enqueue(request) => {
                        let stored = enqueue::enqueue(engine, at, request)?;
                        Ok(Answer::Enqueued { id: stored.id, duplicate: stored.duplicate })
                    }
                    Self::Dequeue(request) => dequeue::dequeue(engine, at, request).map(Answer::Delivered),
                    Self::AckAndDequeue(request) => {
                        let (acked, delivered) = dequeue::ack_and_dequeue(engine, at, request)?;
                        Ok(Answer::AckedAndDelivered(acked, delivered))
                    }
                    Self::Receive(request) => Ok(Answer::Received(Box::new(receive::receive(engine, at, request)?))),
                    Self::DeclareGradual(request) => declare::declare(engine, at, request, true).map(Answer::Declared),
                    Self::RecordMove(record) => Ok(Answer::MoveRecorded(record.replay(engine, at))),
                    Self::SettleMove(settle) => Ok(Answer::MoveSettled(settle.replay(engine))),
                    $(Self::$name(request) => <wire::$name as Handle>::handle(request, engine, at, from).map(Answer::$answer),)*
                }
            }
        }
    };
}

trine_protocol::rows!(Queue, commands);

impl Command {
    /// Executes the command in its first entry.
    pub(crate) fn apply(&self, engine: &mut Engine, at: At) -> Result<Answer, Error> {
        engine.jobs.rate_limiter.remember_quota(&engine.store);
        // A worker that returns the receipt of a cancelled job has stopped, although its command is then refused.
        if !engine.jobs.held_slots.is_empty()
            && let Some((queue, receipts)) = self.returned_receipts(engine)
        {
            for receipt in receipts.iter() {
                engine.release_slot_of(queue, *receipt);
            }
        }
        self.execute(engine, at, Progress::new(engine.store.first_id(at)))
    }

    /// The deliveries that a command ends, and their queue.
    #[expect(clippy::wildcard_enum_match_arm, reason = "few commands end deliveries")]
    fn returned_receipts(&self, engine: &Engine) -> Option<(&str, Cow<'_, [Receipt]>)> {
        Some(match self {
            Self::Ack(wire::Ack { queue, which: AckWhich::Receipt { id, token }, .. }) => {
                (queue, vec![Receipt { id: *id, token: *token }].into())
            }
            Self::AckMany(ack) => (&ack.queue, ack.receipts.as_slice().into()),
            Self::AckBatch(ack) => (&ack.queue, ack.receipts.as_slice().into()),
            Self::FinishItems(finish) => (&finish.queue, finish.receipts.as_slice().into()),
            Self::AckAndDequeue(step) => (&step.ack.queue, step.ack.receipts.as_slice().into()),
            Self::Nack(nack) => (&nack.queue, slice::from_ref(&nack.receipt).into()),
            Self::Snooze(snooze) => (&snooze.queue, slice::from_ref(&snooze.receipt).into()),
            Self::Decline(decline) => (&decline.queue, slice::from_ref(&decline.receipt).into()),
            Self::UpdateSteps(wire::UpdateSteps {
                queue,
                receipt,
                change: wire::StepChange::Finish(_) | wire::StepChange::RejectUnstored(_),
                ..
            }) => (queue, slice::from_ref(receipt).into()),
            Self::Retime(retime) => {
                let released = retime.timeouts.iter().filter(|timeout| timeout.visibility_ms == 0);
                (&retime.queue, released.map(|timeout| timeout.receipt).collect())
            }
            Self::GiveBack(give_back) => {
                let UnseenDeliveries { queue, receipts, only_unrepeated } =
                    UnseenDeliveries::decode(give_back, &engine.store.rules);
                if only_unrepeated {
                    // A worker may have got the same delivery in another answer.
                    return None;
                }
                (queue, receipts.into())
            }
            _ => return None,
        })
    }

    /// Whether an answer can be one to this command.
    pub fn can_have(&self, answer: &Answer) -> bool {
        match (self, answer) {
            (Self::Ack(wire::Ack { which: AckWhich::Receipt { id, .. }, .. }), Answer::Acked(acked)) => *id == acked.id,
            (Self::Extend(extend), Answer::Extended(extended)) => extend.receipt.id == extended.id,
            _ => self.name() == answer.name(),
        }
    }
}
