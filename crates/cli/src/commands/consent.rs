//! The consent that a deletion needs before it drops messages: `--accept-loss`, or a yes at a prompt.
//!
//! A message may arrive between the count and the deletion. So without that consent, the cluster deletes only an empty
//! queue or topic.

use trine_protocol::client::Client;
use trine_protocol::operations::{self, Deleted};
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode, Reason};

use crate::terminal::client::ClientArgs;
use crate::terminal::{Failure, prompt};

/// What a command is about to do.
pub(super) struct Deletion {
    /// The question for a person, such as `Delete the queue 'mail' and its 2 messages?`.
    pub(super) question: String,
    /// The messages that it drops. None if this client may not count them.
    pub(super) messages: Option<u64>,
    /// Whether a person is asked even if no message is dropped.
    pub(super) is_in_use: bool,
}

/// What the user has agreed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consent {
    ToLoss,
    /// There was no message to lose, so nobody was asked.
    ToNoLoss,
}

/// The answer to a look before a deletion. None if the client may delete, but not look.
pub(super) async fn if_visible<T>(look: impl Future<Output = Result<T, Error>>) -> Result<Option<T>, Error> {
    match trine_protocol::operations::probe(look).await {
        Err(error) if error.code == ErrorCode::Forbidden => Ok(None),
        shown => shown.map(Some),
    }
}

/// The messages of a queue in all states and partitions. None if the client may not look at it.
pub(super) async fn messages_in(connected: &Client, queue: &str) -> Result<Option<u64>, Error> {
    let line = if_visible(operations::show(connected, queue)).await?.map(|shown| shown.line);
    Ok(line.map(|line| line.ready + line.delayed + line.in_flight + line.dead))
}

/// A number of messages that may be unknown, in words.
pub(super) fn messages_text(messages: Option<u64>) -> String {
    messages.map_or_else(|| "messages".to_owned(), |count| counted(count, "message", "messages"))
}

impl Deletion {
    /// Asks a person, and refuses a script that would lose messages. For a command without `--accept-loss`.
    pub(super) async fn ask(self, client: &ClientArgs) -> Result<Consent, Failure> {
        let loses_nothing = self.messages == Some(0);
        let can_ask = !client.json && prompt::can_ask();
        if can_ask && (self.is_in_use || !loses_nothing) {
            let agrees = prompt::confirm(&self.question).await;
            return if agrees { Ok(Consent::ToLoss) } else { Err(Failure::refused("nothing was deleted")) };
        }
        if loses_nothing {
            return Ok(Consent::ToNoLoss);
        }
        let loss = match self.messages {
            Some(_) => format!("this deletes {} for good", messages_text(self.messages)),
            None => "this may delete messages for good, and counting them needs the permission `queue:look`".to_owned(),
        };
        Err(Failure::usage(format!("{loss}: repeat the command with --accept-loss to confirm")))
    }
}

/// Deletes a queue or a topic in which the command has counted no message.
pub(super) async fn delete_without_loss(connected: &Client, name: &str) -> Result<Deleted, Failure> {
    match operations::delete_if_empty(connected, name).await {
        Err(error) if error.code == ErrorCode::VersionMismatch => Err(Failure::usage(format!(
            "a message has just arrived in '{name}', and is kept: stop the producers, or repeat the command with --accept-loss"
        ))),
        Err(error) if error.reason() == Some(Reason::NeedsLevel) => {
            Err(Failure::refused(format!("{}; until then, a deletion needs --accept-loss", error.message)))
        }
        deleted => Ok(deleted?),
    }
}
