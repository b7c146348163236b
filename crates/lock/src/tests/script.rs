//! Runs the scripts in `scripts/`. Most commands are one log entry each; the output shows its
//! result and the waits that it ended.

use std::error::Error;
use std::fmt::Write as _;

use trine_primitives::ids::At;
use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::limits::WAIT_MS_FOREVER;
use trine_protocol::lock::{
    Acquire, Cancel, Fence, FenceFor, ForceRelease, ForceReleaseSeen, HoldAtLeast, KeepPlace, ListFences, Mode,
    Release, Renew, Unfence, UnfencePrefix,
};

use super::disk::Disk;
use super::show::{self, line, parse_token, token};
use crate::{Caller, Command, State};

/// A command of a script. A name such as `x@600` stands for 600 times `x`. Tokens of other
/// generations are written `GENERATION:INDEX`. An acquire is identified as `SESSION:SEQUENCE`; the
/// default is session 1 with the index of its entry.
#[derive(goldenscript::Command)]
enum Step {
    /// ```text
    /// acquire LOCK CLIENT [lease=10000] [mode=shared|COUNT/OF] [wait=0|forever] [also=a,b]
    ///         [reenter=TOKEN] [ends=session] [delay=0] [note=x] [by=1:N]
    /// ```
    Acquire {
        lock: String,
        client: String,
        #[arg(key)]
        lease: Option<u32>,
        #[arg(key)]
        mode: Option<String>,
        #[arg(key)]
        wait: Option<String>,
        #[arg(key)]
        also: Option<String>,
        #[arg(key)]
        reenter: Option<String>,
        #[arg(key)]
        ends: Option<String>,
        #[arg(key)]
        delay: Option<u32>,
        #[arg(key)]
        note: Option<String>,
        #[arg(key)]
        by: Option<String>,
    },
    /// `release LOCK CLIENT [token=0] [left=x] [also=a,b]`
    Release {
        lock: String,
        client: String,
        #[arg(key)]
        token: Option<String>,
        #[arg(key)]
        left: Option<String>,
        #[arg(key)]
        also: Option<String>,
    },
    /// `renew LOCK CLIENT TOKEN [lease=10000] [also=a,b]`
    Renew {
        lock: String,
        client: String,
        token: String,
        #[arg(key)]
        lease: Option<u32>,
        #[arg(key)]
        also: Option<String>,
    },
    /// `cancel LOCK CLIENT SESSION:SEQUENCE`
    Cancel { lock: String, client: String, command: String },
    /// `back LOCK CLIENT TOKEN`: releases what a cancelled acquire had been granted.
    Back { lock: String, client: String, token: String },
    /// `keep LOCK CLIENT`, for 500 ms
    Keep { lock: String, client: String },
    /// `force LOCK`
    Force(String),
    /// `seen LOCK TOKEN`: forces the grants up to the token.
    Seen { lock: String, token: String },
    /// `least LOCK CLIENT TOKEN MS`
    Least { lock: String, client: String, token: String, ms: u32 },
    /// `fence RESOURCE TOKEN [ttl=]`
    Fence {
        resource: String,
        token: String,
        #[arg(key)]
        ttl: Option<u64>,
    },
    /// `unfence RESOURCE TOKEN`
    Unfence { resource: String, token: String },
    /// `clear PREFIX`: removes fences.
    Clear(String),
    /// `fences [PREFIX] [after=]`
    Fences {
        prefix: Option<String>,
        #[arg(key)]
        after: Option<String>,
    },
    /// `identity NAME [locks=] [waiters=] [fences=] [ttl=]`: sets the sender of the next commands, and its quotas.
    /// `admin` administers the cluster, and `nobody` is a client without an access file. Before it, entries are of
    /// feature level 2.
    Identity {
        name: String,
        #[arg(key)]
        locks: Option<u64>,
        #[arg(key)]
        waiters: Option<u64>,
        #[arg(key)]
        fences: Option<u64>,
        #[arg(key)]
        ttl: Option<u64>,
    },
    /// `usage`: shows what each identity pays for.
    Usage,
    /// `again SESSION:SEQUENCE`: sends the acquire again.
    Again(String),
    /// `up SESSION:SEQUENCE`: abandons the command.
    Up(String),
    /// `end SESSION`: ends the session with the next entry.
    End(u64),
    /// `tick`: an empty entry.
    Tick,
    /// `advance MS`: advances log time, as of the next entry.
    Advance(u64),
    /// `skip COUNT`: skips log entries that do not concern locks.
    Skip(u64),
    /// `generation NUMBER`
    Generation(u16),
    /// `limit COUNT [waiters=] [line=] [fences=] [past=]`: sets the limits.
    Limit {
        locks: usize,
        #[arg(key)]
        waiters: Option<usize>,
        #[arg(key)]
        line: Option<usize>,
        #[arg(key)]
        fences: Option<usize>,
        #[arg(key)]
        past: Option<usize>,
    },
    /// `checkpoint`: shows what changed since the last checkpoint.
    Checkpoint,
    /// `restart`: takes a checkpoint and restores the state from it.
    Restart,
    /// `held`: shows all grants in order.
    Held,
    /// `line LOCK`: shows the waiters in order.
    Line(String),
    /// `records`: shows the keys of all records in order.
    Records,
    /// `holder LOCK`
    Holder(String),
    /// `demand LOCK TOKEN`: checks a token, as a write with `if_token` does.
    Demand { lock: String, token: String },
    /// `explain LOCK`
    Explain(String),
    /// `client NAME`
    Client(String),
    /// `ls [PREFIX] [after=]`
    Ls {
        prefix: Option<String>,
        #[arg(key)]
        after: Option<String>,
    },
    /// `standing SESSION:SEQUENCE`
    Standing(String),
    /// `observe LOCK`
    Observe(String),
    /// `stats`: shows the summary of all locks.
    Stats,
    /// `counts`: shows the counters.
    Counts,
    /// `deadline`: shows when something is due next.
    Deadline,
}

struct Runner {
    state: State,
    disk: Disk,
    at: At,
    /// Sessions that end with the next entry.
    expiring: Vec<u64>,
    payer: Option<Payer>,
}

impl Runner {
    fn new() -> Self {
        let at = At { index: 0, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        Self { state: State::default(), disk: Disk::default(), at, expiring: Vec::new(), payer: None }
    }

    /// Applies the next log entry: first its time, then its command.
    fn entry(&mut self, act: impl FnOnce(&mut State, At) -> String) -> String {
        self.at.index += 1;
        let mut output = String::new();
        let expired = self.state.expire(self.at, &std::mem::take(&mut self.expiring));
        if expired > 0 {
            writeln!(output, "{}: {expired} expired", self.at.index).unwrap();
        }
        output += &self.ended_waits();
        self.state.ledger.set_payer(self.payer.clone());
        output += &act(&mut self.state, self.at);
        self.state.ledger.set_payer(None);
        output + &self.ended_waits()
    }

    fn ended_waits(&mut self) -> String {
        let ended = self.state.take_ended_waits();
        ended.iter().map(|one| format!("  {}:{} {}\n", one.session, one.sequence, show::result(&one.result))).collect()
    }

    fn command(&mut self, by: Option<&str>, command: &Command) -> Result<String, Box<dyn Error>> {
        let by = by.map_or(Ok(Caller { session: 1, sequence: self.at.index + 1 }), caller)?;
        Ok(self.entry(|state, at| {
            let result = state.apply(at, by, command);
            format!("{}: {}\n", at.index, show::result(&result))
        }))
    }

    /// Runs a command that is not a log entry.
    fn query(&mut self, step: &Step) -> Result<String, Box<dyn Error>> {
        let now_ms = self.at.log_ms;
        let reader = self.payer.as_ref().unwrap_or(Payer::NOBODY);
        Ok(match step {
            Step::Held => {
                let all: String = self.state.grants().map(|(lock, held)| line("", lock, held)).collect();
                if all.is_empty() { "no lock is held\n".into() } else { all }
            }
            Step::Line(lock) => {
                let explained = self.state.explain_lock(reader, lock, now_ms);
                let all: String = explained.waiters.iter().map(show::waiter).collect();
                if all.is_empty() { "nobody waits\n".into() } else { all }
            }
            Step::Records => self.state.records().iter().map(|(key, _)| format!("{}\n", key.escape_ascii())).collect(),
            Step::Holder(lock) => {
                self.state.holder(lock).map_or("nobody\n".into(), |held| format!("{}\n", held.client))
            }
            Step::Demand { lock, token } => match self.state.check_token(lock, parse_token(token)?) {
                Ok(()) => "it holds\n".into(),
                Err(error) => format!("{}\n", show::error(&error)),
            },
            Step::Explain(lock) => show::explained(&self.state.explain_lock(reader, lock, now_ms)),
            Step::Client(client) => show::client(&self.state.explain_client(reader, client, now_ms)),
            Step::Ls { prefix, after } => {
                let prefix = prefix.as_deref().unwrap_or("");
                let after = after.as_deref().unwrap_or("");
                show::page(&self.state.list_locks(prefix, after, now_ms))
            }
            Step::Fences { prefix, after } => {
                let (prefix, after) = (prefix.clone().unwrap_or_default(), after.clone().unwrap_or_default());
                show::fences(&self.state.list_fences(&ListFences { group: 0, prefix, after }, now_ms))
            }
            Step::Usage => show::usage(self.state.usage()),
            Step::Standing(command) => {
                let Caller { session, sequence } = caller(command)?;
                format!("{}\n", self.state.describe_wait(session, sequence))
            }
            Step::Observe(lock) => show::observed(&self.state.observe(lock)),
            Step::Stats => show::stats(&self.state.stats()),
            Step::Counts => format!("{:?}\n", self.state.counts()),
            Step::Deadline => match self.state.next_deadline_ms() {
                Some(at_ms) => format!("due at {at_ms} ms\n"),
                None => "nothing is due\n".into(),
            },
            Step::Checkpoint => self.checkpoint(),
            _ => unreachable!("a step that changes something"),
        })
    }

    fn set(&mut self, step: &Step) -> bool {
        match step {
            Step::Advance(ms) => self.at.log_ms += ms,
            Step::Skip(count) => self.at.index += count,
            Step::End(session) => self.expiring.push(*session),
            Step::Generation(generation) => self.at.generation = *generation,
            Step::Limit { locks, waiters, line, fences, past } => {
                let bounds = &mut self.state.bounds;
                bounds.locks_max = *locks;
                bounds.waiters_max = waiters.unwrap_or(bounds.waiters_max);
                bounds.waiters_per_lock_max = line.unwrap_or(bounds.waiters_per_lock_max);
                bounds.fences_max = fences.unwrap_or(bounds.fences_max);
                bounds.previous_max = past.unwrap_or(bounds.previous_max);
            }
            Step::Identity { name, .. } if name == "nobody" => self.payer = Some(Payer::default()),
            Step::Identity { name, locks, waiters, fences, ttl } => {
                let shares = [(Table::Locks, locks), (Table::LockWaiters, waiters), (Table::Fences, fences)];
                let shares = shares.into_iter().filter_map(|(table, share)| Some((table as u8, (*share)?))).collect();
                let (identity, administers) = (Identity::named(name), name == "admin");
                self.payer = Some(Terms { identity, administers, shares, fence_ttl_ms: ttl.unwrap_or(0) }.into());
            }
            Step::Restart => {
                self.disk.checkpoint(&mut self.state);
                self.state = self.disk.restore(self.state.bounds);
            }
            _ => return false,
        }
        true
    }

    fn checkpoint(&mut self) -> String {
        let changes = self.disk.checkpoint(&mut self.state);
        let one = |change: &trine_primitives::record::Change| match &change.value {
            Some(value) => {
                let mut alone = State::default();
                alone.restore(&change.key, value).unwrap();
                let holds: String = alone.grants().map(|(lock, held)| line("put ", lock, held)).collect();
                if holds.is_empty() { format!("put {}\n", change.key.escape_ascii()) } else { holds }
            }
            None => format!("delete {}\n", String::from_utf8_lossy(&change.key[3..])),
        };
        if changes.is_empty() { "nothing changed\n".into() } else { changes.iter().map(one).collect() }
    }
}

fn expand(text: &str) -> String {
    match text.split_once('@').map(|(unit, count)| (unit, count.parse())) {
        Some((unit, Ok(count))) => unit.repeat(count),
        _ => text.into(),
    }
}

fn list(text: Option<&str>) -> Vec<String> {
    text.map(|text| text.split(',').map(expand).collect()).unwrap_or_default()
}

fn caller(text: &str) -> Result<Caller, Box<dyn Error>> {
    let (session, sequence) = text.split_once(':').ok_or("a command is SESSION:SEQUENCE")?;
    Ok(Caller { session: session.parse()?, sequence: sequence.parse()? })
}

fn mode(text: Option<&str>) -> Result<Mode, Box<dyn Error>> {
    Ok(match text {
        None => Mode::Exclusive,
        Some("shared") => Mode::Shared,
        Some(text) => {
            let (count, of) = text.split_once('/').ok_or("a mode is `shared` or COUNT/OF")?;
            Mode::Permits { count: count.parse()?, of: of.parse()? }
        }
    })
}

fn acquire(step: &Step) -> Result<Acquire, Box<dyn Error>> {
    let Step::Acquire { lock, client, lease, mode: shared, wait, also, reenter, ends, delay, note, .. } = step else {
        return Err("no acquire".into());
    };
    Ok(Acquire {
        lock: expand(lock),
        client: expand(client),
        lease_ms: lease.unwrap_or(10_000),
        mode: mode(shared.as_deref())?,
        wait_ms: match wait.as_deref() {
            None => 0,
            Some("forever") => WAIT_MS_FOREVER,
            Some(ms) => ms.parse()?,
        },
        also: list(also.as_deref()),
        reenter: reenter.as_deref().map_or(Ok(0), parse_token)?,
        through_session: ends.as_deref() == Some("session"),
        delay_ms: delay.unwrap_or(0),
        note: expand(note.as_deref().unwrap_or("")).into(),
    })
}

impl goldenscript::Runner for Runner {
    type Command = Step;

    fn run(&mut self, step: &Step, _: &goldenscript::Context) -> Result<String, Box<dyn Error>> {
        match step {
            Step::Acquire { by, .. } => self.command(by.as_deref(), &Command::Acquire(acquire(step)?)),
            Step::Release { lock, client, token, left, also } => {
                let token = token.as_deref().map_or(Ok(0), parse_token)?;
                let left = expand(left.as_deref().unwrap_or("")).into();
                let also = list(also.as_deref());
                let release = Release { lock: expand(lock), client: expand(client), token, left, also };
                self.command(None, &Command::Release(release))
            }
            Step::Renew { lock, client, token, lease, also } => {
                let token = parse_token(token)?;
                let lease_ms = lease.unwrap_or(10_000);
                let lock = expand(lock);
                let client = expand(client);
                let also = list(also.as_deref());
                self.command(None, &Command::Renew(Renew { lock, client, token, lease_ms, also }))
            }
            Step::Cancel { lock, client, command } => {
                let target = caller(command)?;
                let lock = lock.clone();
                let client = client.clone();
                let cancel = Cancel { lock, client, sequence: target.sequence, ..Cancel::default() };
                let by = format!("{}:{}", target.session, 1_000_000 + self.at.index);
                self.command(Some(&by), &Command::Cancel(cancel))
            }
            Step::Back { lock, client, token: of } => {
                let cancel = Cancel { lock: lock.clone(), client: client.clone(), ..Cancel::default() };
                let of = parse_token(of)?;
                Ok(self.entry(|state, at| {
                    state.release_unwanted(at, &cancel, of);
                    format!("{}: {} given back\n", at.index, token(of))
                }))
            }
            Step::Least { lock, client, token, ms } => {
                let (lock, client, token) = (expand(lock), expand(client), parse_token(token)?);
                self.command(
                    None,
                    &Command::HoldAtLeast(HoldAtLeast { lock, client, token, at_least_ms: *ms, also: vec![] }),
                )
            }
            Step::Keep { lock, client } => {
                self.command(None, &Command::KeepPlace(KeepPlace::new(&Acquire::new(lock, client, 1), 500)))
            }
            Step::Force(lock) => self.command(None, &Command::ForceRelease(ForceRelease { lock: expand(lock) })),
            Step::Seen { lock, token } => {
                self.command(None, &Command::ForceReleaseSeen(ForceReleaseSeen::new(lock, parse_token(token)?)))
            }
            Step::Fence { resource, token, ttl: Some(ttl_ms) } => self.command(
                None,
                &Command::FenceFor(FenceFor {
                    resource: expand(resource),
                    token: parse_token(token)?,
                    ttl_ms: *ttl_ms,
                }),
            ),
            Step::Unfence { resource, token } => self
                .command(None, &Command::Unfence(Unfence { resource: expand(resource), token: parse_token(token)? })),
            Step::Clear(prefix) => {
                self.command(None, &Command::UnfencePrefix(UnfencePrefix { group: 0, prefix: expand(prefix) }))
            }
            Step::Fence { resource, token, ttl: None } => {
                let resource = expand(resource);
                let token = parse_token(token)?;
                self.command(None, &Command::Fence(Fence { resource, token }))
            }
            Step::Again(command) => {
                let by = caller(command)?;
                Ok(self.entry(|state, at| {
                    state.keep_alive(at, by);
                    let waits = if state.is_waiting(by.session, by.sequence) { "waits" } else { "does not wait" };
                    format!("{}: {}:{} {waits}\n", at.index, by.session, by.sequence)
                }))
            }
            Step::Up(command) => {
                let by = caller(command)?;
                Ok(self.entry(|state, at| {
                    state.abandon_wait(at, by);
                    format!("{}: given up\n", at.index)
                }))
            }
            Step::Tick => Ok(self.entry(|_, _| String::new())),
            other if self.set(other) => Ok(String::new()),
            other => self.query(other),
        }
    }

    fn end_command(&mut self, _: &Step, _: &goldenscript::Context) -> Result<String, Box<dyn Error>> {
        self.state.check_invariants();
        Ok(String::new())
    }

    fn end_script(&mut self) -> Result<(), Box<dyn Error>> {
        self.disk.checkpoint(&mut self.state);
        Ok(())
    }
}

test_each_file::test_each_path! { in "crates/lock/src/scripts" as scripts => run_script }

/// With `UPDATE_GOLDENFILES=1`, this records the actual output in the script. Review the diff before you commit it.
fn run_script(path: &std::path::Path) {
    goldenscript::run(&mut Runner::new(), path).unwrap();
}

#[test]
fn scripts_added_since_the_build() {
    trine_primitives::testing::run_new_scripts(
        &trine_primitives::testing::scripts(env!("CARGO_MANIFEST_DIR"), 120),
        run_script,
    );
}
