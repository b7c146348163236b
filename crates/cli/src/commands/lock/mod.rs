//! `trine lock`: locks for scripts and for people.
//!
//! With `acquire`, `renew` and `release`, a name holds the lock and not this process, so the lock stays held when the
//! command exits. `holder` has the rules of those names. `run` and `elect` (in `run`) hold a lock as long as they run.
//! The other commands show locks or revoke the grants of others (in `queries`).
//!
//! `--if-token LOCK:TOKEN` of `trine queue` and `trine cache` is parsed here too.
//!
//! # Caveats
//! - If a script is stopped between `acquire` and its use of the token, the lock stays held until the lease expires.

mod fences;
mod holder;
mod queries;
mod run;

use std::ffi::OsString;
use std::time::Duration;

use trine_text::duration;

use crate::admin::lock_run::keeper;
use clap::{Args, Subcommand};
use serde_json::json;
use trine_protocol::Error;
use trine_protocol::client::Client;
use trine_protocol::client::lock::LockRequest;
use trine_protocol::limits::{LEASE_MS_MAX, WAIT_MS_FOREVER};
use trine_protocol::lock::{Granted, IfToken};

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, shown};

use holder::Holder;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum LockCommand {
    /// Acquires a lock and prints its fencing token; exit code 4 if another client holds it.
    Acquire {
        #[command(flatten)]
        holder: Holder,
        #[command(flatten)]
        ask: Ask,
        #[command(flatten)]
        lease: Lease,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Releases a lock; exit code 3 if it is free, 4 if another client holds it.
    Release {
        #[command(flatten)]
        holder: Holder,
        /// The token that `acquire` printed. Only a release with --client can do without it.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        token: u64,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows who holds a lock; exit code 3 if it is free. The answer is never out of date.
    Show {
        /// Name of the lock.
        lock: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Lists the locks that are held or waited for.
    Ls {
        /// List only locks whose names begin with this.
        #[arg(default_value = "", value_parser = trine_settings::prefix::argument)]
        prefix: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Explains the state of a lock or of a client.
    ///
    /// For a lock: who holds it and for how long, who waits in which order, and how the last grant ended. With
    /// --client: all locks that the client holds or waits for.
    Explain {
        /// Name of the lock.
        #[arg(required_unless_present = "of_client")]
        lock: Option<String>,
        /// Explain this client instead of a lock.
        #[arg(long = "client", value_name = "NAME", conflicts_with = "lock")]
        of_client: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Takes a lock away from all its holders, and prints a token that is higher than all of theirs.
    ForceRelease {
        /// Name of the lock.
        lock: String,
        /// End only the grants up to this token, as `explain` shows it, so that a later holder stays.
        #[arg(long, value_name = "TOKEN", value_parser = clap::value_parser!(u64).range(1..))]
        through_token: Option<u64>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Checks a fencing token for a resource that cannot check tokens itself; exit code 4 if a higher one was checked
    /// before.
    Fence {
        /// Name of the resource, in the same namespace as the lock.
        resource: String,
        /// Fencing token of the lock.
        token: u64,
        /// Remove the fence after this time without an accepted token, such as 7d; 0 keeps it for ever.
        #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
        ttl: Option<u64>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Lists the fences, each with its highest token.
    Fences {
        /// List only resources whose names begin with this.
        #[arg(default_value = "", value_parser = trine_settings::prefix::argument)]
        prefix: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Removes a fence, so that its resource accepts any token again; exit code 3 if there is none.
    Unfence {
        /// Name of the resource.
        #[arg(required_unless_present = "prefix")]
        resource: Option<String>,
        /// Remove the fence only if it accepts this token; exit code 4 if it does not.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        token: u64,
        /// Remove the fences of all resources whose names begin with this.
        #[arg(long, conflicts_with_all = ["resource", "token"], value_parser = trine_settings::prefix::argument)]
        prefix: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Runs a command while holding a lock, and ends the command before another client can get the lock.
    ///
    /// The command gets TRINE_LOCK, TRINE_LOCK_HOLDER and TRINE_FENCING_TOKEN in its environment.
    /// `trine lock run` exits with the exit code of the command: 128 plus the signal that ended it, 127 if it does not
    /// exist, 126 if it cannot be run.
    /// Signals go to the command, and Ctrl-Z stops it without giving up the lock.
    Run(run::RunArgs),
    /// Replaces itself with a command that ends with its parent. `run` uses this.
    #[command(hide = true)]
    Launch {
        /// Process id of the parent.
        parent: i32,
        /// The command and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Takes part in a leader election, or shows who leads.
    Elect(run::ElectArgs),
    /// Renews the lease of a held lock.
    Renew {
        #[command(flatten)]
        holder: Holder,
        /// The token that `acquire` printed.
        #[arg(long)]
        token: u64,
        #[command(flatten)]
        lease: Lease,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct Lease {
    /// Milliseconds until the lease expires and the lock is free again, unless the lease is renewed.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=i64::from(LEASE_MS_MAX)))]
    lease_ms: u32,
    /// The same with a unit, such as 30s or 5m.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(1..=LEASE_MS_MAX.into()), conflicts_with = "lease_ms")]
    lease: Option<u32>,
}

impl Lease {
    fn ms(&self) -> u32 {
        self.lease.unwrap_or(self.lease_ms)
    }
}

// How to acquire a lock.
#[derive(Debug, Args)]
pub(super) struct Ask {
    /// Milliseconds to wait for the lock, or `forever`; by default, do not wait.
    #[arg(long = "wait-ms", value_name = "MS", value_parser = wait_ms)]
    wait_ms: Option<u32>,
    /// The same with a unit, such as 30s or 5m.
    #[arg(long = "wait", value_name = "TIME", value_parser = wait, conflicts_with = "wait_ms")]
    wait: Option<u32>,
    /// Share the lock with other clients that use --shared.
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Use the lock as a semaphore with OF permits, and take COUNT of them.
    #[arg(long, value_name = "COUNT/OF", value_parser = permits)]
    permits: Option<(u32, u32)>,
    /// Acquire this lock too, either all of them at once or none; may be repeated.
    #[arg(long = "and", value_name = "LOCK")]
    also: Vec<String>,
    /// Keep the lock from others until this long after its grant, such as 1m, even if it is released earlier.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(1..=LEASE_MS_MAX.into()), conflicts_with_all = ["shared", "permits"])]
    at_least: Option<u64>,
}

fn wait_ms(text: &str) -> Result<u32, String> {
    match text {
        "forever" => Ok(WAIT_MS_FOREVER),
        _ => text.parse().map_err(|error| format!("{error}; expected milliseconds or `forever`")),
    }
}

fn wait(text: &str) -> Result<u32, String> {
    match text {
        "forever" => Ok(WAIT_MS_FOREVER),
        _ => duration::within(0..=u64::from(WAIT_MS_FOREVER) - 1)(text),
    }
}

fn permits(text: &str) -> Result<(u32, u32), String> {
    let wrong = || format!("'{text}' is not COUNT/OF, such as 1/3");
    let (count, of) = text.split_once('/').ok_or_else(wrong)?;
    Ok((count.parse().map_err(|_| wrong())?, of.parse().map_err(|_| wrong())?))
}

/// Parses the grant that a write depends on.
pub(super) fn if_token(text: &str) -> Result<IfToken, String> {
    let wrong = || format!("'{text}' is not LOCK:TOKEN, such as demo:17");
    let (lock, token) = text.rsplit_once(':').ok_or_else(wrong)?;
    Ok(IfToken { lock: lock.to_owned(), token: token.parse().map_err(|_| wrong())? })
}

impl Ask {
    /// Milliseconds to wait for the lock. None if no wait was given.
    fn wait_ms(&self) -> Option<u32> {
        self.wait.or(self.wait_ms)
    }

    /// Builds the request for a lock.
    fn request(&self, client: &Client, lock: &str, holder: &str, lease_ms: u32) -> LockRequest {
        let mut request = client.lock(lock).holder(holder).lease(Duration::from_millis(lease_ms.into()));
        request = request.at_least(Duration::from_millis(self.at_least.unwrap_or(0)));
        if self.shared {
            request = request.shared();
        }
        if let Some((count, of)) = self.permits {
            request = request.permits(count, of);
        }
        if let Some(wait_ms) = self.wait_ms().filter(|wait_ms| *wait_ms != WAIT_MS_FOREVER) {
            request = request.wait(Duration::from_millis(wait_ms.into()));
        }
        self.also.iter().fold(request, |request, lock| request.and(lock.as_str()))
    }

    /// Acquires a lock that stays held when this process exits.
    async fn acquire(&self, client: &Client, lock: &str, holder: &str, lease_ms: u32) -> Result<Granted, Error> {
        let request = self.request(client, lock, holder, lease_ms).without_renewal();
        let guard = match self.wait_ms().unwrap_or(0) {
            0 => request.try_acquire().await?,
            _ => request.acquire().await?,
        };
        Ok(guard.keep())
    }
}

impl LockCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Acquire { holder, ask, lease, client } => {
                let (name, granted) = holder.acquire(&client.connect().await?, &ask, lease.ms()).await?;
                print_grant(&client, "acquired", &holder.lock, &name, granted)
            }
            Self::Ls { prefix, client } => queries::list(&client, &prefix).await,
            Self::Explain { lock: Some(lock), client, .. } => queries::explain(&client, &lock).await,
            Self::Explain { lock: None, of_client, client } => {
                queries::explain_client(&client, &of_client.unwrap_or_default()).await
            }
            Self::ForceRelease { lock, through_token, client } => {
                queries::force_release(&client, &lock, through_token).await
            }
            Self::Fence { resource, token, ttl, client } => fences::fence(&client, &resource, token, ttl).await,
            Self::Fences { prefix, client } => fences::list(&client, &prefix).await,
            Self::Unfence { prefix: Some(prefix), client, .. } => fences::remove_all(&client, &prefix).await,
            Self::Unfence { resource, token, client, .. } => {
                fences::remove(&client, &resource.unwrap_or_default(), token).await
            }
            Self::Run(args) => run::run(args).await,
            Self::Launch { parent, command } => keeper::launch(parent, &command),
            Self::Elect(args) => run::elect(args).await,
            Self::Renew { holder, token, lease, client } => {
                let connected = client.connect().await?;
                let name = holder.name_of_grant(&connected, token).await?;
                let granted = connected.renew(holder.lock.as_str(), name.as_str(), token, lease.ms()).await?;
                print_grant(&client, "renewed", &holder.lock, &name, granted)
            }
            Self::Show { lock, client } => {
                let inspected = client.connect().await?.inspect(lock.as_str()).await?;
                if inspected.client.is_empty() {
                    return Err(Failure::new(Exit::Nothing, format!("nobody holds lock '{lock}'")));
                }
                let object = json!({ "lock": lock, "client": inspected.client, "fencing_token": inspected.token });
                client.answer_data(format!("{} {}", inspected.token, shown(&inspected.client)), &object)
            }
            Self::Release { holder, token, client } => {
                holder.check_is_identified(token)?;
                let connected = client.connect().await?;
                let name = holder.name_of_grant(&connected, token).await?;
                let released = connected.release(holder.lock.as_str(), name, token).await?;
                if !released.was_held {
                    return Err(Failure::new(Exit::Nothing, format!("nobody holds lock '{}'", holder.lock)));
                }
                let object = json!({ "status": "released", "lock": holder.lock });
                client.answer(format!("released {}", holder.lock), &object)
            }
        }
    }
}

/// Prints the token alone, so that a script can put it into a variable.
fn print_grant(client: &ClientArgs, status: &str, lock: &str, name: &str, granted: Granted) -> Result<Exit, Failure> {
    let Granted { token, lease_ms, .. } = granted;
    let object = json!({
        "status": status, "lock": lock, "client": name,
        "fencing_token": token, "fencing_token_str": token.to_string(), "lease_ms": lease_ms,
    });
    client.answer(token.to_string(), &object)
}
