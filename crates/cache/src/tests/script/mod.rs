//! The commands of the scripts in `src/cache/scripts`. Clients are numbered as they come, homes by their term.
//!
//! | command | what happens |
//! | --- | --- |
//! | `cluster` | three nodes on the bus, the home of term 1 on node 1; `nodes=2`; limits as `waiting=`, `directory=`, `memory=`, `lines=`, `dirty=` in milliseconds; `evictable=` a prefix; `reports=1`; `bare`: no home yet |
//! | `get 1 a`, `put 1 a x`, `delete 1 a`, `writeback 1 a`, `writebackall 1` | a client of node 1 asks |
//! | `modify 1 a x` | a client of node 1 writes through, and asks to keep the line |
//! | `fill 1 a` | a client of node 1 reads, or gets the fill lease |
//! | `batch 1 a.x b c.x.absent d.x.t5`, `atomic ...`, `evictable ...` | one entry writes `a`, deletes `b`, writes `c` if it is absent and fills `d` under token 5 of the first home; `by=team quota=20` pays |
//! | `expire 3` | client 3 waits no longer |
//! | `deliver [from=n1] [to=h1] [only=BusRd] [key=a] [count=1]` | what is on its way now arrives, or a part of it |
//! | `drop`, `repeat`, `swap` | lose, double or reverse what is on its way; the same filters |
//! | `stabilize` | deliver until there is rest |
//! | `hold log`, `hold journal`, `free log`, `free journal` | the log, or the disks, wait for `commit` and `flush`; or do not any more |
//! | `commit [2]`, `flush 1 [2]` | so many proposals get into the log and are applied; so many records get to the disk |
//! | `refuse`, `forget` | no proposal gets into the log, and the homes are told so, or not |
//! | `wait 100`, `tick [1 h1]`, `run 500` | milliseconds pass; nodes and homes see that; both, in steps, and everything is delivered |
//! | `drift 2 fast=10000` | the clock of node 2 is 1 % fast; or `slow=` |
//! | `elect 2 [told=1.3] [unsettled]` | a home of the next term, which all nodes hear of, or these |
//! | `hear 3`, `noop 2`, `lead 1`, `follow 1` | a node hears of the newest home; the home of term 2 has applied what earlier terms left; the home of term 1 has a leader lease, or has none |
//! | `crash 1`, `start 1 [life=11]` | all is lost that the disk has not; from its disk, or from an empty one |
//! | `pause 2`, `resume 2`, `cut 2`, `heal 2` | it stands still; no message reaches it or leaves it |
//! | `drain 1` | it is about to stop |
//! | `states`, `lines`, `home 1`, `memory`, `members`, `flights`, `log`, `leases`, `journal 1`, `counts 1` | shows it |

mod cluster;
mod network;
mod oracle;
mod show;

use std::error::Error;
use std::panic::catch_unwind;
use std::path::PathBuf;

use bytes::Bytes;
use cluster::Cluster;
use goldenscript::{ArgumentConsumer, Command, Context};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Incarnation, Term};
use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::cache::{Delete, KeyWrite, OnlyIf, Put, WriteKeys};

use crate::{CacheOperation, Config, Mutation, MutationKind};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Runs one script.
#[derive(Default)]
struct Runner {
    cluster: Option<Cluster>,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String> {
        let mut arguments = command.consume_args();
        if command.name == "cluster" {
            self.cluster = Some(new_cluster(&mut arguments)?);
        }
        let cluster = self.cluster.as_mut().ok_or("the first command is 'cluster'")?;
        let shown = match command.name.as_str() {
            "cluster" => String::new(),
            name if show::COMMANDS.contains(&name) => show::show(cluster, name, &mut arguments)?,
            name => {
                act(cluster, name, &mut arguments)?;
                String::new()
            }
        };
        arguments.reject_next()?;
        let nodes = cluster.members.iter().map(|(number, member)| (&member.lines, cluster.clock_us(*number)));
        cluster.oracle.one_writer_or_many_readers(nodes);
        let mut output = std::mem::take(&mut cluster.trace).join("\n");
        if !output.is_empty() {
            output.push('\n');
        }
        Ok(output + &shown)
    }
}

fn new_cluster(arguments: &mut ArgumentConsumer<'_>) -> Result<Cluster> {
    let mut number = |key: &str| arguments.take_key(key).map(str::parse::<usize>).transpose();
    let mut config = Config::default();
    let nodes = number("nodes")?.unwrap_or(3);
    config.waiting_max = number("waiting")?.unwrap_or(config.waiting_max);
    config.directory_max = number("directory")?.unwrap_or(config.directory_max);
    config.memory_bytes_max = number("memory")?.unwrap_or(config.memory_bytes_max);
    config.lines_bytes_max = number("lines")?.unwrap_or(config.lines_bytes_max);
    config.dirty_us_max = number("dirty")?.map_or(config.dirty_us_max, |ms| ms as u64 * 1000);
    let reports = number("reports")?.is_some();
    config.evictable.extend(arguments.take_key("evictable").map(str::to_owned));
    let mut cluster = Cluster::new(nodes, config, reports);
    if arguments.next_pos() != Some("bare") {
        let term = cluster.elect(1, true);
        (1..=nodes).for_each(|number| cluster.hears_of_home(number, term));
        cluster.run(200);
        cluster.trace.clear();
    }
    Ok(cluster)
}

fn number<T: std::str::FromStr<Err: Error + 'static>>(arguments: &mut ArgumentConsumer<'_>) -> Result<T> {
    Ok(arguments.next_pos().ok_or("which one?")?.parse()?)
}

fn act(cluster: &mut Cluster, name: &str, arguments: &mut ArgumentConsumer<'_>) -> Result<()> {
    match name {
        "get" | "put" | "delete" | "writeback" | "add" | "absent" | "through" | "modify" | "fill" => {
            let (node, key) = (number(arguments)?, arguments.next_pos().ok_or("which key?")?.to_owned());
            let operation = match name {
                "get" => CacheOperation::Get,
                "fill" => CacheOperation::GetOrFill(1_000),
                "put" => put(Some(arguments.next_pos().ok_or("which value?")?)),
                "delete" => put(None),
                "add" => CacheOperation::Write(Mutation::of(MutationKind::Add(number(arguments)?))),
                "absent" | "through" => {
                    let value = Bytes::copy_from_slice(arguments.next_pos().ok_or("which value?")?.as_bytes());
                    let only_if = if name == "absent" { OnlyIf::Absent } else { OnlyIf::Anything };
                    CacheOperation::Write(Mutation { only_if, through: name == "through", ..Mutation::put(value) })
                }
                "modify" => {
                    let value = Bytes::copy_from_slice(arguments.next_pos().ok_or("which value?")?.as_bytes());
                    CacheOperation::Write(Mutation { through: true, keeps_line: true, ..Mutation::put(value) })
                }
                _ => CacheOperation::WriteBack,
            };
            cluster.asks(node, &key, operation);
        }
        "batch" | "atomic" | "evictable" => batch(cluster, name, arguments)?,
        "writebackall" => cluster.writes_all_back(number(arguments)?),
        "expire" => cluster.expire(number(arguments)?),
        "deliver" | "drop" | "repeat" | "swap" | "stabilize" => network::network(cluster, name, arguments)?,
        "hold" | "free" => hold(cluster, arguments.next_pos().ok_or("what?")?, name == "hold")?,
        "commit" => cluster.commit(arguments.next_pos().map_or(Ok(usize::MAX), str::parse)?),
        "flush" => {
            let node = number(arguments)?;
            cluster.flush(node, arguments.next_pos().map_or(Ok(usize::MAX), str::parse)?);
        }
        "refuse" => cluster.refuse(),
        "forget" => cluster.proposed.clear(),
        "wait" => cluster.now_us += number::<u64>(arguments)? * 1000,
        "run" => cluster.run(number(arguments)?),
        "tick" => tick(cluster, arguments)?,
        "elect" => elect(cluster, arguments)?,
        "noop" | "lead" | "follow" => {
            let term: Term = number(arguments)?;
            let office = cluster.homes.get_mut(&term).ok_or("no such home")?;
            match name {
                "noop" => office.settled = true,
                _ => office.leads = name == "lead",
            }
        }
        _ => return act_at(cluster, name, arguments),
    }
    Ok(())
}

/// Applies an event to a node.
fn act_at(cluster: &mut Cluster, name: &str, arguments: &mut ArgumentConsumer<'_>) -> Result<()> {
    let node: usize = number(arguments)?;
    let member = cluster.members.get_mut(&node).ok_or("no such node")?;
    match name {
        "drift" => {
            let mut ppm = |key: &str| arguments.take_key(key).map_or(Ok(0), str::parse::<i64>);
            member.drift_ppm = ppm("fast")? - ppm("slow")?;
        }
        "pause" | "resume" => member.paused = name == "pause",
        "cut" => drop(cluster.cut.insert(node)),
        "heal" => drop(cluster.cut.remove(&node)),
        "crash" => cluster.crash(node),
        "start" => {
            if let Some(life) = arguments.take_key("life") {
                member.life = Incarnation(life.parse()?);
                member.journal.clear();
            }
            cluster.start(node);
            hear(cluster, node);
        }
        "hear" => hear(cluster, node),
        "drain" => drop(cluster.agent(node, |agent, turn| agent.drain(turn))),
        _ => return Err(format!("no command '{name}'").into()),
    }
    Ok(())
}

/// A node learns of the newest home.
fn hear(cluster: &mut Cluster, node: usize) {
    if let Some(term) = cluster.homes.last_key_value().map(|(term, _)| *term) {
        cluster.hears_of_home(node, term);
    }
}

fn put(value: Option<&str>) -> CacheOperation {
    CacheOperation::Write(match value {
        Some(value) => Mutation::put(Bytes::copy_from_slice(value.as_bytes())),
        None => Mutation::delete(),
    })
}

fn batch(cluster: &mut Cluster, name: &str, arguments: &mut ArgumentConsumer<'_>) -> Result<()> {
    let share = arguments.take_key("quota").map(str::parse::<u64>).transpose()?;
    let shares = share.map(|share| (Table::CacheBytes as u8, share)).into_iter().collect();
    let identity = arguments.take_key("by").map(Identity::named);
    let payer = identity.map_or_else(Payer::default, |identity| Terms { identity, shares, ..Terms::default() }.into());
    let node = number(arguments)?;
    let mut writes = Vec::new();
    while let Some(write) = arguments.next_pos() {
        let mut parts = write.split('.');
        let key = parts.next().unwrap_or_default().to_owned();
        let Some(value) = parts.next() else {
            writes.push(KeyWrite::Delete(Delete { key, ..Delete::default() }));
            continue;
        };
        let mut put = Put { key, value: Bytes::copy_from_slice(value.as_bytes()), ..Put::default() };
        match parts.next() {
            None => {}
            Some("absent") => put.only_if = OnlyIf::Absent,
            Some(token) => put.fill = (1 << 32) + token.trim_start_matches('t').parse::<u64>()?,
        }
        writes.push(KeyWrite::Put(put));
    }
    cluster.writes_keys(node, payer, WriteKeys { writes, atomic: name == "atomic", evictable: name == "evictable" });
    Ok(())
}

fn hold(cluster: &mut Cluster, what: &str, waits: bool) -> Result<()> {
    match what {
        "log" => {
            cluster.log_waits = waits;
            if !waits {
                cluster.commit(usize::MAX);
            }
        }
        "journal" => {
            cluster.journal_waits = waits;
            if !waits {
                let nodes: Vec<usize> = cluster.members.keys().copied().collect();
                nodes.into_iter().for_each(|node| cluster.flush(node, usize::MAX));
            }
        }
        _ => return Err("the log or the journal".into()),
    }
    Ok(())
}

fn tick(cluster: &mut Cluster, arguments: &mut ArgumentConsumer<'_>) -> Result<()> {
    let mut named = false;
    while let Some(who) = arguments.next_pos() {
        named = true;
        match who.strip_prefix('h') {
            Some(term) => cluster.tick_home(term.parse()?),
            None => drop(cluster.agent(who.parse()?, |agent, turn| agent.tick(turn))),
        }
    }
    if !named {
        cluster.tick_all();
    }
    Ok(())
}

fn elect(cluster: &mut Cluster, arguments: &mut ArgumentConsumer<'_>) -> Result<()> {
    let told = arguments.take_key("told").map(str::to_owned);
    let node = number(arguments)?;
    let settled = arguments.next_pos() != Some("unsettled");
    let term = cluster.elect(node, settled);
    let told: Vec<usize> = match told {
        Some(told) => {
            told.split('.').filter(|it| *it != "none").map(str::parse).collect::<std::result::Result<_, _>>()?
        }
        None => cluster.members.keys().copied().collect(),
    };
    told.into_iter().for_each(|node| cluster.hears_of_home(node, term));
    Ok(())
}

fn paths() -> Vec<PathBuf> {
    trine_primitives::testing::scripts(env!("CARGO_MANIFEST_DIR"), 150)
}

test_each_file::test_each_path! { in "crates/cache/src/scripts" as scripts => run_script }

/// With `UPDATE_GOLDENFILES=1`, this records the actual output in the script. Review the diff before you commit it.
fn run_script(path: &std::path::Path) {
    goldenscript::run(&mut Runner::default(), path).unwrap();
}

#[test]
fn scripts_added_since_the_build() {
    trine_primitives::testing::run_new_scripts(&paths(), run_script);
}

/// The rules of the bus.
const BUGS: [Bug; 16] = [
    Bug::NewHomeNotSilent,
    Bug::GrantWithoutLeaseCheck,
    Bug::LeaseBeforeJoin,
    Bug::BusLeaseFromAnswer,
    Bug::LapsedLeaseRenewed,
    Bug::LinesKeptAcrossLeases,
    Bug::WriteBeforeCopiesAreGone,
    Bug::InvalidationOnlyAcknowledged,
    Bug::FillInstalledAfterInvalidation,
    Bug::WriteBeforeJournal,
    Bug::OldValueWhileOwnerIsAway,
    Bug::DirtyLineEvicted,
    Bug::BatchBeforeCopiesAreGone,
    Bug::AtomicBatchHalfWritten,
    Bug::UnevictableValueEvicted,
    Bug::LateReportCounts,
];

/// Scripts that show nothing of a bug would pass without it.
#[test]
fn each_rule_that_is_left_out_is_missed_by_a_script() {
    let texts: Vec<String> = paths().iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
    let differs = |text: &&String| {
        let run = || goldenscript::generate(&mut Runner::default(), text);
        !matches!(catch_unwind(run), Ok(Ok(output)) if output == **text)
    };
    assert_eq!(texts.iter().filter(differs).count(), 0, "with all rules");
    for bug in BUGS {
        let noticed_by = bugs::with(bug, || texts.iter().find(differs));
        assert!(noticed_by.is_some(), "no script notices {bug:?}");
    }
}
