//! `trine cache leave-redis`: moves the cache's values from Redis to the nodes.
//!
//! The groups' leaders do the work, and the log has its state. So the command can be interrupted and repeated.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde_json::json;
use trine_protocol::cache::{LeaveProgress, LeaveRedis, LeaveStep};
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;

use crate::terminal::client::ClientArgs;
use crate::terminal::output::print_aside;
use crate::terminal::{Exit, Failure, human};

const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// The time between two lines of progress.
const REPORT_EVERY_US: u64 = 1_000_000;

#[derive(Debug, Args)]
pub(in crate::commands) struct LeaveRedisArgs {
    /// If Redis cannot be reached, give up the values that only Redis has.
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: LeaveRedisArgs) -> Result<Exit, Failure> {
    let client = args.client.connect().await?;
    let report = |line: String| {
        if !args.client.json {
            print_aside(line);
        }
    };
    if args.accept_loss {
        report("a group that has not reached Redis for 10 s gives up the values there".to_owned());
        in_all_groups(&client, LeaveStep::GiveUp, &|_| ()).await?;
    }
    // No group begins before the values of all are known to fit.
    let found =
        in_all_groups(&client, LeaveStep::Measure, &|so_far| report(format!("found {}", amount(so_far)))).await?;
    if found.keys > 0 {
        report(format!("copying {} from Redis", amount(found)));
    }
    let copied =
        in_all_groups(&client, LeaveStep::Copy, &|so_far| report(format!("copied {}", amount(so_far)))).await?;
    // A group that has changed its leader counts only what the last one has copied.
    let copied = if found.keys > copied.keys { found } else { copied };
    let text =
        format!("copied {}; the cache does not use Redis, so remove --main-memory from the nodes", amount(copied));
    args.client.answer(text, &json!({ "keys": copied.keys, "bytes": copied.bytes }))
}

fn amount(progress: LeaveProgress) -> String {
    format!("{} ({})", counted(progress.keys, "key", "keys"), human::bytes(progress.bytes))
}

/// Repeats a step until all groups have done it, and returns the sums.
async fn in_all_groups(
    client: &Client,
    step: LeaveStep,
    report: &(dyn Fn(LeaveProgress) + Sync),
) -> Result<LeaveProgress, Error> {
    let mut groups = vec![LeaveProgress::default(); client.ring().groups() as usize];
    let mut reported_us = clock::mono_us();
    loop {
        let unfinished: Vec<u32> = (0..).zip(&groups).filter(|(_, it)| !it.done).map(|(group, _)| group).collect();
        let answers = join_all(unfinished.iter().map(|group| ask(client, LeaveRedis::new(*group, step)))).await;
        for (group, answer) in unfinished.into_iter().zip(answers) {
            groups[group as usize] = answer.map_err(|error| with_advice(group, error))?;
        }
        let keys = groups.iter().map(|group| group.keys).sum();
        let bytes = groups.iter().map(|group| group.bytes).sum();
        let total = LeaveProgress::new(groups.iter().all(|group| group.done), keys, bytes);
        if total.done {
            return Ok(total);
        }
        if clock::mono_us() >= reported_us + REPORT_EVERY_US {
            reported_us = clock::mono_us();
            report(total);
        }
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
    }
}

fn with_advice(group: u32, mut error: Error) -> Error {
    error.message = format!("group {group}: {}", error.message);
    if error.code == ErrorCode::MainMemoryAway {
        error.message += "; repeat the command when Redis is back, or give up its values with --accept-loss";
    }
    error
}
