//! The rules on messages: dead ones, and ready ones that nobody takes.
//!
//! The queues are listed with the client's own rights, so a finding names only what that client may look at. A listing
//! works at every feature level, and only a page of it is in memory at a time.

use std::cmp::Reverse;

use trine_protocol::operations::Call;
use trine_protocol::queue::{Flow, ListQueues, QueueLine};
use trine_protocol::{Error, ErrorCode};

use crate::paging;
use crate::text::printable::escaped;
use crate::text::units::span;

use super::Severity::{Unchecked, Warning};
use super::cluster::leaders;
use super::{Answers, Check, Finding};

/// The wait from which a ready message is old. A single look cannot tell whether a shorter backlog is just a burst.
pub(crate) const AGE_MS_DEFAULT: u64 = 15 * 60_000;
/// Queues that one finding names.
const NAMED_MAX: usize = 3;

/// The queues with the highest figures, and the number of all that were added.
#[derive(Default)]
struct Worst {
    named: Vec<(Reverse<u64>, String)>,
    count: usize,
}

impl Worst {
    fn add(&mut self, figure: u64, line: &QueueLine, shown: &str) {
        let paused = if line.flow == Flow::Paused { ", paused" } else { "" };
        self.count += 1;
        self.named.push((Reverse(figure), format!("'{}' ({shown}{paused})", escaped(&line.queue))));
        self.named.sort();
        self.named.truncate(NAMED_MAX);
    }

    fn finding(self, check: Check, start: &str, advice: &str) -> Option<Finding> {
        let rest = if self.count > NAMED_MAX { format!(" and {} more", self.count - NAMED_MAX) } else { String::new() };
        let named = self.named.into_iter().map(|(_, name)| name).collect::<Vec<_>>().join(", ");
        (self.count > 0).then(|| check.finds(Warning, format!("{start} {named}{rest}"), advice))
    }
}

/// Looks at the queues of each group that has a leader. Returns their number, and the findings.
pub(crate) async fn examine(node: &dyn Call, answers: &Answers, age_ms: u64) -> (usize, Vec<Finding>) {
    let (mut seen, mut dead, mut old) = (0, Worst::default(), Worst::default());
    let mut look = |line: QueueLine| {
        seen += 1;
        if line.dead > 0 {
            dead.add(line.dead, &line, &line.dead.to_string());
        }
        if line.oldest_ready_ms > age_ms {
            old.add(line.oldest_ready_ms, &line, &span(line.oldest_ready_ms));
        }
    };
    let failure = each_queue(node, &leaders(answers), &mut look).await.err();
    let redrive = "see why with `trine queue peek QUEUE --state dead`, and then redrive or purge them";
    let explain = "see why with `trine queue explain QUEUE`: most often consumers are gone or too few";
    let mut found = Vec::from_iter(dead.finding(Check::DeadMessages, "dead messages lie in", redrive));
    found.extend(old.finding(Check::OldMessages, "old messages wait in", explain));
    if let Some(error) = failure {
        let advice = match error.code {
            ErrorCode::Forbidden => "ask with the grant `queue:look *`",
            _ => "ask again when every group has a leader",
        };
        let text = format!("dead and old messages may be missed: {}", error.message);
        found.push(Check::Queues.finds(Unchecked, text, advice));
    }
    (seen, found)
}

/// Ends at the first error, because each further group might take a whole deadline too.
async fn each_queue(
    node: &dyn Call,
    leaders: &[Option<&str>],
    look: &mut (dyn FnMut(QueueLine) + Send),
) -> Result<(), Error> {
    for (group, _) in (0..).zip(leaders).filter(|(_, leader)| leader.is_some()) {
        paging::each(node, ListQueues { group, after: String::new() }, look).await?;
    }
    if leaders.contains(&None) { Err(Error::new(ErrorCode::NoLeader, "a group has no leader")) } else { Ok(()) }
}
