//! The rules on messages: dead ones, ready ones that nobody takes, attempts that fail, and refused or lost work.
//!
//! The queues are listed with the client's own permissions, so a finding names only what that client may look at. Only
//! a page of a listing is in memory at a time. Losses need feature level 5, and the rest works at every level.

use std::collections::{BTreeMap, BTreeSet};

use trine_gateway::paging::{self, Listing};
use trine_protocol::operations::Call;
use trine_protocol::queue::is_temporary;
use trine_protocol::queue::{Flow, ListLosses, ListQueues, Loss, QueueLine};
use trine_protocol::small_code::SharedSort;
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode};
use trine_text::printable::escaped;
use trine_text::units::span;

use super::Severity::{Unchecked, Warning};
use super::cluster::leaders;
use super::{Answers, Check, Finding};
use crate::losses::{self, Impact};

/// The wait from which a ready message is old. A single scan cannot tell whether a shorter backlog is just a burst.
pub const AGE_MS_DEFAULT: u64 = 15 * 60_000;
/// Queues that one finding names.
const NAMED_MAX: usize = 3;
/// Queues that a survey keeps of each kind of problem.
const PROBLEMS_MAX: usize = 10;
/// Dead-letter queues that a survey knows as such.
const TARGETS_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    Failing,
    Looping,
    Paused,
    Old,
    Dead,
    /// The queue is the dead-letter queue of another, and has messages.
    DeadLetters,
    // One for each `Impact` of a loss.
    Refused,
    Lost,
    Blocked,
    Discarded,
}

/// What is wrong in one queue.
#[derive(Clone, Debug)]
pub struct Problem {
    pub kind: ProblemKind,
    pub queue: String,
    /// The messages that it concerns, or the attempts of the one that loops.
    pub count: u64,
    /// For how long it has lasted; for dead messages, the time since the last death.
    pub for_ms: Option<u64>,
    /// The message that loops.
    pub id: Option<u64>,
    /// The kind of the loss, if it is one.
    pub loss: Option<String>,
    pub sentence: String,
    /// A few words for a finding. They quote no reason, because a finding may go into a support bundle.
    brief: String,
}

/// One scan of all queues.
#[derive(Debug, Default)]
pub struct Survey {
    pub queues: usize,
    /// The messages in dead-letter queues that are not dead themselves.
    pub dead_letters: u64,
    pub findings: Vec<Finding>,
    /// What is worth knowing, and needs no attention.
    pub notes: Vec<String>,
    /// For each kind: its worst problems, and how many it has in total.
    worst: BTreeMap<ProblemKind, (Vec<Problem>, usize)>,
    /// The names of the dead-letter queues.
    targets: BTreeSet<String>,
}

impl Survey {
    pub fn problems(&self) -> Vec<&Problem> {
        self.worst.values().flat_map(|(problems, _)| problems).collect()
    }

    fn add(&mut self, problem: Problem) {
        let (problems, total) = self.worst.entry(problem.kind).or_default();
        problems.push(problem);
        let figure = |it: &Problem| match it.kind {
            ProblemKind::Old | ProblemKind::Blocked => it.for_ms,
            _ => Some(it.count),
        };
        // The highest figure comes first, and the queue's name breaks a tie.
        problems.shared_sort_by(|one, other| figure(other).cmp(&figure(one)).then(one.queue.cmp(&other.queue)));
        problems.truncate(PROBLEMS_MAX);
        *total += 1;
    }

    fn add_loss(&mut self, loss: Loss) {
        let kind = match Impact::of(&loss) {
            Impact::Refused => ProblemKind::Refused,
            Impact::Lost => ProblemKind::Lost,
            Impact::Blocked => ProblemKind::Blocked,
            Impact::Discarded => ProblemKind::Discarded,
        };
        let brief = match kind {
            ProblemKind::Blocked => format!("for {}", span(loss.first_ms)),
            _ => format!("{}: {}, the last {} ago", loss.kind.replace('_', " "), loss.count, span(loss.last_ms)),
        };
        let Loss { queue, count, first_ms, sentence, .. } = loss;
        self.add(Problem {
            kind,
            queue,
            count,
            for_ms: Some(first_ms),
            id: None,
            loss: Some(loss.kind),
            sentence,
            brief,
        });
    }

    fn add_queue(&mut self, line: &QueueLine, old_after_ms: u64) {
        self.queues += 1;
        let health = line.health.as_deref().cloned().unwrap_or_default();
        let paused = if line.flow == Flow::Paused { ", paused" } else { "" };
        let letters = if self.targets.contains(&line.queue) { line.ready + line.delayed + line.in_flight } else { 0 };
        self.dead_letters += letters;
        if !health.dead_to.is_empty() && self.targets.len() < TARGETS_MAX {
            self.targets.insert(health.dead_to);
        }
        let mut add = |kind, count, for_ms, sentence, brief: String| {
            let id = health.looping.as_ref().filter(|_| kind == ProblemKind::Looping).map(|looping| looping.id);
            let queue = line.queue.clone();
            self.add(Problem { kind, queue, count, for_ms, id, loss: None, sentence, brief: brief + paused });
        };
        let messages_are = |count| counted(count, "message is", "messages are");
        if let Some(failing) = &health.failing {
            let brief = format!("for {}", span(failing.for_ms));
            add(ProblemKind::Failing, health.retrying, Some(failing.for_ms), failing.to_string(), brief);
        }
        if let Some(looping) = &health.looping {
            let brief = format!("message {}, {} times", looping.id, looping.attempts);
            add(ProblemKind::Looping, looping.attempts.into(), Some(looping.for_ms), looping.to_string(), brief);
        }
        if line.flow == Flow::Paused {
            let sentence = format!("it is paused, and {} ready", messages_are(line.ready));
            add(ProblemKind::Paused, line.ready, health.paused_ms, sentence, String::new());
        }
        if line.dead > 0 {
            let sentence = format!("{} dead", messages_are(line.dead));
            add(ProblemKind::Dead, line.dead, health.died_ms, sentence, line.dead.to_string());
        }
        if letters > 0 {
            let letters_text = counted(letters, "dead letter", "dead letters");
            add(ProblemKind::DeadLetters, letters, None, format!("it has {letters_text}"), letters_text);
        } else if line.oldest_ready_ms > old_after_ms && !is_temporary(&line.queue) {
            let age = span(line.oldest_ready_ms);
            let sentence = format!("{} ready, the oldest for {age}", messages_are(line.ready));
            add(ProblemKind::Old, line.ready, Some(line.oldest_ready_ms), sentence, age);
        }
    }

    /// Names the worst queues with this kind of problem, if there are any.
    fn names(&self, kind: ProblemKind) -> Option<String> {
        let (problems, total) = self.worst.get(&kind)?;
        let name = |problem: &Problem| escaped(&format!("'{}' ({})", problem.queue, problem.brief)).into_owned();
        let named = Vec::from_iter(problems.iter().take(NAMED_MAX).map(name)).join(", ");
        let rest = if *total > NAMED_MAX { format!(" and {} more", total - NAMED_MAX) } else { String::new() };
        Some(named + &rest)
    }

    /// Adds a warning if any queue has this kind of problem. Its text is `start`, followed by the worst queues.
    fn judge(&mut self, kind: ProblemKind, check: Check, start: &str, advice: &str) {
        if let Some(names) = self.names(kind) {
            self.findings.push(check.finds(Warning, format!("{start} {names}"), advice));
        }
    }

    fn judge_losses(&mut self) {
        let make_room = "see why with `trine queue explain QUEUE`: most often it is full, draining or over a quota";
        self.judge(ProblemKind::Refused, Check::Losses, "sends were refused by", make_room);
        let send_again = "see why with `trine queue explain QUEUE`, and send again what is still needed";
        self.judge(ProblemKind::Lost, Check::Losses, "work was lost in", send_again);
        let unblock = "see which queue does not take them, and why, with `trine queue explain QUEUE`";
        self.judge(ProblemKind::Blocked, Check::Losses, "messages for other queues are stuck in", unblock);
        if let Some(names) = self.names(ProblemKind::Discarded) {
            self.notes.push(format!("messages were discarded, by a setting or for want of a subscription, by {names}"));
        }
    }
}

/// Scans the queues of each group that has a leader.
pub async fn examine(node: &dyn Call, answers: &Answers, old_after_ms: u64) -> Survey {
    let (mut survey, leaders) = (Survey::default(), leaders(answers));
    let queues = |group| ListQueues { group, after: String::new() };
    let mut failure =
        each_in_groups(node, &leaders, queues, &mut |line| survey.add_queue(&line, old_after_ms)).await.err();
    if !survey.targets.is_empty() {
        // A dead-letter queue may come before the queue that names it.
        survey = Survey { targets: survey.targets, ..Survey::default() };
        failure = each_in_groups(node, &leaders, queues, &mut |line| survey.add_queue(&line, old_after_ms)).await.err();
    }
    let records_losses = answers.values().flatten().all(|status| status.level >= losses::LEVEL);
    // After an error, a second listing would only wait for the same one.
    if records_losses && failure.is_none() {
        let listing = |group| ListLosses::new(group, "");
        failure = each_in_groups(node, &leaders, listing, &mut |loss| survey.add_loss(loss)).await.err();
    }
    if failure.is_none() && leaders.contains(&None) {
        failure = Some(Error::new(ErrorCode::NoLeader, "a group has no leader"));
    }
    survey.judge_losses();
    let causes = "see why with `trine queue causes QUEUE --state retrying` and `trine queue explain QUEUE`";
    survey.judge(ProblemKind::Failing, Check::Failures, "most attempts fail in", causes);
    let limit = "cancel the message, or give its queue a limit with `trine queue set QUEUE --max-deliveries`";
    survey.judge(ProblemKind::Looping, Check::Failures, "a message fails again and again in", limit);
    let redrive = "see why with `trine queue causes QUEUE`, and then retry or remove them";
    survey.judge(ProblemKind::Dead, Check::DeadMessages, "dead messages lie in", redrive);
    let back =
        "see why with `trine queue causes QUEUE --state ready`, and send them back with `trine queue move QUEUE`";
    survey.judge(ProblemKind::DeadLetters, Check::DeadMessages, "dead messages have moved to", back);
    let explain = "see why with `trine queue explain QUEUE`: most often consumers are gone or too few";
    survey.judge(ProblemKind::Old, Check::OldMessages, "old messages wait in", explain);
    if let Some(error) = failure {
        let advice = match error.code {
            ErrorCode::Forbidden => "ask with the permission `queue:look *`",
            _ => "ask again when every group has a leader",
        };
        let text = format!("dead and old messages may be missed: {}", error.message);
        survey.findings.push(Check::Queues.finds(Unchecked, text, advice));
    }
    survey
}

/// Ends at the first error, because each further group might take a whole deadline too.
async fn each_in_groups<L: Listing>(
    node: &dyn Call,
    leaders: &[Option<&str>],
    listing: fn(u32) -> L,
    visit: &mut (dyn FnMut(L::Item) + Send),
) -> Result<(), Error> {
    for (group, _) in (0..).zip(leaders).filter(|(_, leader)| leader.is_some()) {
        paging::each(node, listing(group), visit).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unread_reply_is_not_an_old_message() {
        let mut survey = Survey::default();
        for queue in ["celery-reply.0b9c2f3e-7a41-3d55-9c1e-52f0a6d4b7c8", "mail"] {
            survey
                .add_queue(&QueueLine { queue: queue.into(), ready: 1, oldest_ready_ms: 2, ..QueueLine::default() }, 1);
        }
        assert_eq!(Vec::from_iter(survey.problems().iter().map(|problem| problem.queue.as_str())), ["mail"]);
    }
}
