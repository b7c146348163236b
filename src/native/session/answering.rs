//! Puts answers and pushes into a client's write buffer, and gives back the acquired resources that cannot reach the
//! client.

use std::io;

use futures_util::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite};
use trine_gateway::Gateway;
use trine_protocol::command::Repeat;
use trine_protocol::frame::{Frame, FrameError};
use trine_protocol::{Command, Error, ErrorCode, Push};
use trine_telemetry::metrics::{self, Refused};

use super::{ClientTask, Completion, End, closed};
use crate::native::limits::REQUEST_BYTES;
use crate::native::subscription::Polled;

impl<G: Gateway, S: AsyncRead + AsyncWrite + Unpin> ClientTask<G, S> {
    /// Writes an answer and all others that are ready, so that they share one write.
    pub(super) fn answer_with_others(&mut self, first: Completion) -> io::Result<()> {
        let mut next = Some(first);
        while let Some(answer) = next {
            self.in_flight_bytes -= answer.request_bytes;
            self.new_work -= usize::from(answer.is_new_work);
            if answer.waited {
                self.waiting -= 1;
                self.waiting_bytes -= answer.request_bytes;
            } else if answer.request_bytes == self.largest_bytes {
                self.largest_bytes = 0;
            }
            self.put_if_taken(answer)?;
            next = self.in_flight.next().now_or_never().flatten();
        }
        Ok(())
    }

    /// Writes an answer. Its acquired resources go back if the client has closed its side in the meantime.
    fn put_if_taken(&mut self, mut answer: Completion) -> io::Result<()> {
        if answer.won.is_some() {
            let progress = self.poll_connection();
            if progress.is_err() || (answer.waited && self.gone.is_cancelled()) {
                answer.won.take().into_iter().for_each(|won| self.gateway.take_back(won));
                answer.result = Err(closed());
            }
            progress?;
        }
        self.put_answer(answer);
        Ok(())
    }

    /// Writes an answer, or keeps it until the client has read others.
    pub(super) fn put_answer(&mut self, mut answer: Completion) {
        if answer.result.is_ok() && !answer.settles.is_empty() {
            self.subscriptions.note_settled(&answer.settles);
        }
        if let Ok(response) = &answer.result {
            self.fills.forget(&answer.fills, response);
        }
        self.fills.note(answer.won.as_ref());
        if let Ok(response) = &answer.result
            && self.answers.waiting_bytes() == 0
            && self.may_put()
            && self.connection.put_response(answer.id, response, self.kept_bytes())
        {
            metrics::node().client_frames_sent.increment(1);
            if let Some(won) = answer.won {
                self.answers.buffered(self.connection.waiting_bytes(), won);
            }
            return;
        }
        let mut frame = match &answer.result {
            Ok(response) => Frame::response(answer.id, response),
            Err(error) => Frame::error(answer.id, answer.command, error),
        };
        // A short answer fits into the memory of its request.
        if frame.wire_bytes() > REQUEST_BYTES
            && let Err(error) = self.make_room(frame.wire_bytes())
        {
            metrics::node().refuse(Refused::TooManyBytes);
            let error = self.without_answer(&mut answer, frame.wire_bytes(), error);
            frame = Frame::error(answer.id, answer.command, &error);
        }
        self.answers.wait(frame, answer.won);
        self.fill_buffer();
    }

    /// The error for a client whose answer finds no memory. The client's acquired resources go back.
    fn without_answer(&self, answer: &mut Completion, bytes: usize, error: Error) -> Error {
        if let Some(won) = answer.won.take() {
            self.gateway.take_back(won);
            // The next such answer may be smaller. But acknowledgements that came with the request stand.
            if answer.command != Command::AckAndDequeue.code() {
                return error;
            }
        }
        match Command::from_code(answer.command).map(Command::repeat) {
            Some(Repeat::Freely) => self.connection.refusal(bytes, error),
            _ => Error::new(ErrorCode::OutcomeUnknown, format!("there is no memory for the answer: {}", error.message)),
        }
    }

    /// Moves waiting answers and pushes into the write buffer, as long as it has free space.
    pub(super) fn fill_buffer(&mut self) {
        while self.may_put() {
            if let Some((frame, won)) = self.answers.next() {
                self.put(&frame);
                if let Some(won) = won {
                    self.answers.buffered(self.connection.waiting_bytes(), won);
                }
            } else if let Some(polled) = self.subscriptions.next_stalled() {
                self.push(polled);
            } else {
                return;
            }
        }
    }

    /// Pushes a subscription's deliveries, or keeps them until the client has read the earlier frames.
    pub(super) fn take_polled(&mut self, polled: Polled) -> io::Result<()> {
        let progress = self.poll_connection();
        if progress.is_err() || self.ended.is_some() {
            self.subscriptions.give_back(polled);
        } else if polled.has_failed() && self.in_flight.is_empty() && self.subscriptions.are_stranded() {
            // Requests in flight come first, because they may belong to groups that this node still serves.
            self.ended = Some(End::CutOff);
        } else if let Err(error) = self.make_room(polled.bytes()) {
            self.subscriptions.postpone(polled, error);
        } else if self.may_put() {
            self.push(polled);
        } else {
            self.subscriptions.stall(polled);
        }
        progress.map(drop)
    }

    fn push(&mut self, polled: Polled) {
        let won = polled.won();
        if let Some(pushed) = self.subscriptions.finish_poll(polled) {
            self.put(&Push::from(pushed).to_frame());
            won.into_iter().for_each(|won| self.answers.buffered(self.connection.waiting_bytes(), won));
        }
    }

    pub(super) fn put(&mut self, frame: &Frame) {
        metrics::node().client_frames_sent.increment(1);
        if let Err(error @ FrameError::TooLarge { .. }) = self.connection.put_frame(frame) {
            let error = Error::new(ErrorCode::Internal, format!("the answer is too large for a frame: {error}"));
            let instead = Frame::error(frame.id, frame.command, &error);
            self.connection.put_frame(&instead).expect("an error is a small frame");
        }
    }
}
