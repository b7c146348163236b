//! The consent that a deletion needs before it drops messages: `--accept-loss`, or a yes at a prompt.
//!
//! # Caveats
//! - The protocol has no deletion on the condition that nothing is lost. A message that arrives between the count and
//!   the deletion goes too, so [`Consent::check`] turns that into a failure.

use trine_protocol::client::Client;
use trine_protocol::operations;
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode};

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, prompt};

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
pub(super) fn if_visible<T>(shown: Result<T, Error>) -> Result<Option<T>, Error> {
    match shown {
        Err(error) if error.code == ErrorCode::Forbidden => Ok(None),
        shown => shown.map(Some),
    }
}

/// The messages of a queue in all states and partitions. None if the client may not look at it.
pub(super) async fn messages_in(connected: &Client, queue: &str) -> Result<Option<u64>, Error> {
    let line = if_visible(operations::show(connected, queue).await)?.map(|shown| shown.line);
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

impl Consent {
    /// Fails if the deletion has dropped messages that nobody has agreed to lose.
    pub(super) fn check(self, dropped: u64) -> Result<(), Failure> {
        if self == Self::ToLoss || dropped == 0 {
            return Ok(());
        }
        let messages = messages_text(Some(dropped));
        let line =
            format!("the deletion is done, but has dropped {messages} that arrived after the check for messages");
        Err(Failure::new(Exit::Incomplete, line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_that_nobody_has_agreed_to_is_no_success() {
        assert!(Consent::ToLoss.check(2).is_ok() && Consent::ToNoLoss.check(0).is_ok());
        assert_eq!(Consent::ToNoLoss.check(2).unwrap_err().exit, Exit::Incomplete);
    }
}
