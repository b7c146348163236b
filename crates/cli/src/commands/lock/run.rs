//! `trine lock run` and `trine lock elect`: hold a lock while this process runs.
//!
//! A command under a lock takes three processes: `front` stands for the command in the shell, `keeper` holds the lock,
//! and the third is the command. `keeper` describes how they exit.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::timeout;
use trine_protocol::lock::Observed;
use trine_text::duration;

use super::{Ask, Holder, Lease};
use crate::admin::lock_run::front;
use crate::admin::lock_run::keeper::Keeper;
use crate::terminal::client::{ClientArgs, with_text};
use crate::terminal::signals::StopSignals;
use crate::terminal::{Exit, Failure, no_reader, shown};

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    holder: Holder,
    #[command(flatten)]
    ask: Ask,
    /// Fail at once if another client holds the lock; by default, wait for it, forever unless --wait-ms sets a limit.
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    lease: Lease,
    /// Milliseconds before the end of a lost lease at which the command gets SIGTERM: by default a third of the lease,
    /// and at most half of it.
    #[arg(long, value_name = "MS")]
    notice_ms: Option<u32>,
    /// The same with a unit, such as 5s.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(0..=u32::MAX.into()), conflicts_with = "notice_ms")]
    notice: Option<u32>,
    #[command(flatten)]
    client: ClientArgs,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    #[command(flatten)]
    holder: Holder,
    /// Text that observers see while this candidate leads, such as its address.
    #[arg(long, default_value = "")]
    note: String,
    /// Do not take part; print the leader, and each new one.
    #[arg(long)]
    observe: bool,
    #[command(flatten)]
    lease: Lease,
    #[command(flatten)]
    client: ClientArgs,
    /// A command to run while this candidate leads, and its arguments.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs a command under a lock.
pub(super) async fn run(args: RunArgs) -> Result<Exit, Failure> {
    let Some(keeper) = Keeper::of_this_process()? else { return front::run() };
    let RunArgs { holder, ask, now, lease, notice_ms, notice, client, command } = args;
    let now = now || ask.wait_ms() == Some(0);
    let connected = client.connect().await?;
    let name = holder.name_of_process();
    let guard = loop {
        let request = ask.request(&connected, &holder.lock, &name, lease.ms());
        let guard = if now { request.try_acquire().await? } else { request.acquire().await? };
        // If this process was stopped while it waited, the lease may have expired by now.
        if guard.check().is_ok() {
            break guard;
        }
    };
    // The lease is renewed when two thirds of it are left. With a longer notice the lease would seem lost before its
    // renewal.
    let notice_ms = notice.or(notice_ms).unwrap_or(lease.ms() / 3).min(lease.ms() / 2);
    let notice = Duration::from_millis(notice_ms.into());
    keeper.run(guard, &holder.lock, &name, &command, notice).await
}

/// Takes part in an election, or shows its leaders.
pub(super) async fn elect(args: ElectArgs) -> Result<Exit, Failure> {
    let keeper = Keeper::of_this_process()?;
    if keeper.is_none() && !args.observe && !args.command.is_empty() {
        return front::run();
    }
    let ElectArgs { holder, note, observe, lease, client, command } = args;
    let connected = client.connect().await?;
    let election = connected.election(holder.lock.as_str());
    if observe {
        let mut observer = election.observe();
        loop {
            let leader = tokio::select! {
                leader = observer.next() => leader?,
                // The next leader may come in a year.
                () = no_reader() => return Ok(Exit::Done),
            };
            print_leader(&client, &holder.lock, &leader)?;
        }
    }
    let lease_for = Duration::from_millis(lease.ms().into());
    let name = holder.name_of_process();
    let guard = election.campaign(name.clone(), note.clone()).lease(lease_for).acquire().await?;
    let leader = Observed { client: name.clone(), token: guard.token(), note: note.into() };
    print_leader(&client, &holder.lock, &leader)?;
    if let Some(keeper) = keeper {
        return keeper.run(guard, &holder.lock, &name, &command, lease_for / 3).await;
    }
    let mut signals = StopSignals::new()?;
    tokio::select! {
        lost = guard.lost() => Err(Failure::refused(lost.to_string())),
        () = signals.recv() => {
            drop(timeout(Duration::from_secs(1), guard.release()).await);
            Ok(Exit::Done)
        }
    }
}

fn print_leader(client: &ClientArgs, lock: &str, leader: &Observed) -> Result<Exit, Failure> {
    let object = json!({ "election": lock, "leader": leader.client, "fencing_token": leader.token });
    let text = match leader.token {
        0 => "nobody".to_owned(),
        token => {
            let note = String::from_utf8_lossy(&leader.note);
            format!("{token} {} {}", shown(&leader.client), shown(&note)).trim_end().to_owned()
        }
    };
    client.answer_data(text, &with_text(object, "note", &leader.note))
}
