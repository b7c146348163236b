//! The steps of a script for receives, profiles and moves. A condition is `declared`, `undeclared` or a version.

use std::error::Error;

use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::queue::*;

use super::job_steps::Words;
use super::steps::Step;
use crate::{Command, SettleMove, State};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The tables whose quotas a script can set.
const TABLES: [Table; 3] = [Table::MessageBytes, Table::ProfileBytes, Table::RateLimiters];

pub(super) fn condition(word: &str) -> Outcome<Option<IfQueue>> {
    Ok(match word {
        "" => None,
        "declared" => Some(IfQueue::Declared),
        "undeclared" => Some(IfQueue::Undeclared),
        version => Some(IfQueue::Version(version.parse()?)),
    })
}

pub(super) fn payer(identity: &str, share: u64) -> Payer {
    let shares = TABLES.map(|table| (table as u8, share)).into();
    Terms { identity: Identity::named(identity), shares, ..Terms::default() }.into()
}

fn receive(queue: String, mut words: Words) -> Outcome<Receive> {
    let (count_max, visibility_ms) = (words.take("count")?, words.take("visibility")?);
    let receive = Receive {
        dequeue: Dequeue { queue, count_max, visibility_ms, ..Dequeue::default() },
        if_queue: condition(&words.take::<String>("when")?)?,
        visible: words.take("visible")?,
        runs: words.take("runs")?,
        attempt: words.take("attempt")?,
    };
    words.0.keys().next().map_or(Ok(receive), |word| Err(format!("no option: {word}").into()))
}

fn timeout(text: &str) -> Outcome<NewTimeout> {
    let [id, token, ms] = text.split('/').collect::<Vec<_>>()[..] else {
        return Err("a timeout is ID/TOKEN/MS".into());
    };
    Ok(NewTimeout { receipt: Receipt { id: id.parse()?, token: token.parse()? }, visibility_ms: ms.parse()? })
}

/// The command of one of these steps.
pub(super) fn command(step: &Step) -> Outcome<Option<Command>> {
    Ok(Some(match step.clone() {
        Step::Receive { queue, words } => Command::Receive(Box::new(receive(queue, Words(words))?)),
        Step::Retime(queue, timeouts) => Command::Retime(Retime {
            queue,
            timeouts: timeouts.split_whitespace().map(timeout).collect::<Outcome<_>>()?,
        }),
        Step::StartMove(queue, to) => Command::StartMove(StartMove { queue, to, per_second: 0 }),
        Step::CancelMove(queue, task) => Command::CancelMove(CancelMove { queue, task }),
        Step::Settle { queue, task, ids, trouble, ends } => {
            let ids = ids.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
            Command::SettleMove(SettleMove { queue, task, ids, trouble, ends })
        }
        Step::Attributes(queue, count) => {
            let settings = (0..count).map(|number| Setting::Attribute(Header::new(number.to_string(), "")));
            Command::Amend(Amend::new(queue, settings.collect()))
        }
        _ => return Ok(None),
    }))
}

/// The output of one of these queries.
pub(super) fn look(state: &mut State, step: &Step) -> Outcome<String> {
    let list = |what: &str, items: Vec<String>| format!("{what}: [{}]\n", items.join(", "));
    Ok(match step.clone() {
        Step::Profile(queue) => state.engine.store.profiles.get(&queue).map_or("no profile\n".into(), describe),
        Step::Sources { queue, after } => list("sources", state.sources(&queue, &after).collect()),
        Step::Woken => list("woken", state.take_refilled(true).iter().map(ToString::to_string).collect()),
        Step::AtOnce { queue, words } => {
            format!("at once: {}\n", state.answers_at_once(&queue)(&receive(queue.clone(), Words(words))?))
        }
        Step::Moves => {
            let due = state.due_moves().iter();
            list("due", due.map(|((queue, task), payer)| format!("{queue}/{task} by '{}'", payer.as_str())).collect())
        }
        Step::Usage => {
            let usage = state.usage().filter(|it| TABLES.contains(&it.fill.table) && !it.identity.is_nobody());
            list("usage", usage.map(|it| format!("{} has {} {}", it.identity, it.own, it.fill.table)).collect())
        }
        _ => unreachable!("an entry of the log"),
    })
}

fn describe(
    Profile { version, created_ms, changed_ms, attributes, dead_to, trouble, moves, events: _ }: &Profile,
) -> String {
    let head = format!("version {version} of {changed_ms} ms, since {created_ms} ms, dead to '{dead_to}' {trouble}");
    let attributes = attributes.iter().map(|Header { name, value }| format!("  {name}: {value:.20}"));
    let moves = moves.iter().map(|MoveTask { task, to, messages, moved, state, trouble, .. }| {
        format!("  move {task} to '{to}': {moved} of {messages}, {state:?} {trouble}")
    });
    [head].into_iter().chain(attributes).chain(moves).map(|line| format!("{}\n", line.trim_end())).collect()
}
