//! Parses a message that a script spells out field by field.
//!
//! Omitted fields are zero, false or empty, except that a snapshot has the number 1. The message need not be valid: scripts also show how a
//! replica handles invalid ones.

use bytes::Bytes;
use goldenscript::ArgumentConsumer;
use trine_primitives::ids::{Incarnation, Index, Term};

use super::{Result, key};
use crate::{Body, Entry, Message, SnapshotMeta};

fn entry(index: Index, term: Term, data: Bytes) -> Entry {
    Entry { index, term, log_ms: 0, elapsed_ms: 0, data, membership: None }
}

/// Entries with the given terms, starting at `first`. Their data is derived from the term.
pub(super) fn entries(first: Index, terms: &str) -> Result<Vec<Entry>> {
    let terms: Vec<Term> = terms.split('.').map(str::parse).collect::<std::result::Result<_, _>>()?;
    let data = |term| Bytes::from(format!("t{term}"));
    Ok((first..).zip(terms).map(|(index, term)| entry(index, term, data(term))).collect())
}

fn position(text: &str) -> Result<(Index, Term)> {
    let (index, term) = text.split_once('@').ok_or("index@term")?;
    Ok((index.parse()?, term.parse()?))
}

/// Parses the remaining arguments of `step` and `send`.
pub(super) fn message(arguments: &mut ArgumentConsumer<'_>) -> Result<Message> {
    let term = key(arguments, "term")?.ok_or("term=")?;
    let round = key(arguments, "round")?.unwrap_or(0);
    let mut position_of = |name: &str| arguments.take_key(name).map_or(Ok((0, 0)), position);
    let prev = position_of("prev")?;
    let last = position_of("last")?;
    let hint = position_of("hint")?;
    let end = arguments.take_key("end").map(position).transpose()?;
    let mut log = arguments.take_key("log").map_or(Ok(Vec::new()), |terms| entries(prev.0 + 1, terms))?;
    let (log_ms, elapsed_ms) = (key(arguments, "stamp")?.unwrap_or(0), key(arguments, "wall")?.unwrap_or(0));
    for entry in &mut log {
        (entry.log_ms, entry.elapsed_ms) = (log_ms, elapsed_ms);
    }
    let log_time_ms = key(arguments, "time")?.unwrap_or(0);
    let commit = key(arguments, "commit")?.unwrap_or(0);
    let index = key(arguments, "index")?.unwrap_or(0);
    let offset = key(arguments, "offset")?.unwrap_or(0);
    let number = key(arguments, "number")?.unwrap_or(1);
    let data = Bytes::from(arguments.take_key("data").unwrap_or_default().to_owned());
    let kind = arguments.next_pos().ok_or("which message?")?;
    let flag = arguments.next_pos();
    let granted = flag == Some("granted");
    let body = match kind {
        "pre-vote" => Body::PreVote { last_index: last.0, last_term: last.1 },
        "pre-vote-reply" => Body::PreVoteReply { granted },
        "vote" => Body::Vote { last_index: last.0, last_term: last.1, transfer: flag == Some("transfer") },
        "vote-reply" => Body::VoteReply { granted },
        "append" => Body::Append {
            prev_index: prev.0,
            prev_term: prev.1,
            entries: log,
            commit,
            round,
            log_time_ms,
            outages_counted: false,
        },
        "appended" => Body::Appended { index, round },
        "rejected" => Body::Rejected { prev_index: prev.0, hint_index: hint.0, hint_term: hint.1, round },
        "piece" => {
            let end = end.map(|(index, term)| SnapshotMeta { index, term, log_ms, elapsed_ms, membership: None });
            Body::Piece { number, offset, data, end }
        }
        "piece-reply" => Body::PieceReply { number, next_offset: Some(offset) },
        "snapshot-reply" => Body::SnapshotReply { index, next_offset: 0, installed: true },
        "timeout-now" => Body::TimeoutNow,
        other => return Err(format!("no message '{other}'").into()),
    };
    let from = Incarnation(key(arguments, "as")?.unwrap_or(0));
    let to = Incarnation(key(arguments, "life")?.unwrap_or(0));
    Ok(Message { from, to, ..Message::new(term, body) })
}
