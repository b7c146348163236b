//! `trine cache ttl`, `expire`, `persist`, `watch` and `watch-keys`.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use trine_protocol::ErrorCode;
use trine_protocol::cache::{Got, Version, WatchKey};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::operations::ask;
use trine_text::duration;

use super::{done, no_key, version};
use crate::terminal::client::{ClientArgs, with_text};
use crate::terminal::{Exit, Failure, no_reader, shown};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(in crate::commands) enum LifetimeCommand {
    /// Prints the milliseconds until a key expires, `never` or `ephemeral`; exit code 3 if the key does not exist.
    Ttl {
        key: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Gives a key a new time to live; exit code 3 if the key does not exist.
    Expire {
        key: String,
        /// The time from now, such as 30s or 1h30m.
        #[arg(value_name = "TIME", value_parser = duration::within::<u64>(1..=TTL_MS_MAX))]
        ttl: u64,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Keeps a key for ever; exit code 3 if the key does not exist.
    Persist {
        key: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Prints the version and the value of a key, or `absent`, and again after each change.
    Watch(WatchArgs),
    /// Prints the keys that begin with a prefix on one line, and again whenever a key appears, disappears or is written.
    WatchKeys {
        #[arg(value_parser = trine_settings::prefix::argument)]
        prefix: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, Args)]
pub(in crate::commands) struct WatchArgs {
    key: String,
    /// Wait until the key differs from this version, or from `absent`; print that one state, and end.
    #[arg(long, value_name = "VERSION", value_parser = seen)]
    seen: Option<Seen>,
    /// End with exit code 3 after this time without a change, such as 30s; by default, wait for ever.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    wait: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A version, or the absence of the key.
#[derive(Clone, Copy, Debug)]
struct Seen(Option<Version>);

fn seen(text: &str) -> Result<Seen, String> {
    (text != "absent").then(|| version(text).map_err(|wrong| wrong + ", or `absent`")).transpose().map(Seen)
}

impl LifetimeCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Ttl { key, client } => ttl(&client, &key).await,
            Self::Expire { key, ttl, client } => set_ttl(&client, &key, ttl).await,
            Self::Persist { key, client } => set_ttl(&client, &key, 0).await,
            Self::Watch(watch) => watch.run().await,
            Self::WatchKeys { prefix, client } => watch_keys(&client, &prefix).await,
        }
    }
}

async fn ttl(client: &ClientArgs, key: &str) -> Result<Exit, Failure> {
    let got = client.connect().await?.ttl(key).await?;
    let version = got.version.ok_or_else(|| no_key(key))?.to_string();
    let ttl_ms = Some(got.ttl_ms).filter(|ms| *ms > 0);
    let text = ttl_ms.map_or(if got.ephemeral { "ephemeral" } else { "never" }.to_owned(), |ms| ms.to_string());
    client.answer(text, &json!({ "key": key, "version": version, "ttl_ms": ttl_ms, "ephemeral": got.ephemeral }))
}

async fn set_ttl(client: &ClientArgs, key: &str, ttl_ms: u64) -> Result<Exit, Failure> {
    match client.connect().await?.set_ttl(key, ttl_ms).await {
        Err(error) if error.code == ErrorCode::ConditionFailed => Err(no_key(key)),
        written => done(client, "changed", key, written?.version),
    }
}

async fn watch_keys(client: &ClientArgs, prefix: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut seen = None;
    loop {
        let current = tokio::select! {
            current = connected.keys_changed(prefix, seen.as_ref()) => current?,
            () = no_reader() => return Ok(Exit::Done),
        };
        let names: Vec<_> = current.keys.iter().map(|key| shown(key)).collect();
        let line = if names.is_empty() { "no keys".to_owned() } else { names.join("\t") };
        client.answer_data(line, &json!({ "keys": current.keys }))?;
        seen = Some(current);
    }
}

impl WatchArgs {
    async fn run(self) -> Result<Exit, Failure> {
        let (connected, key) = (self.client.connect().await?, &self.key);
        // No state of a key has version 0.0, so the first answer comes at once.
        let mut seen = self.seen.map_or(Some(Version::default()), |Seen(seen)| seen);
        loop {
            let got = tokio::select! {
                got = connected.changed(key, seen) => got?,
                () = no_reader() => return Ok(Exit::Done),
                () = tokio::time::sleep(self.wait.map_or(Duration::MAX, Duration::from_millis)) => {
                    // This tells a quiet key from a cluster that is away.
                    let last = ask(&connected, WatchKey { key: key.clone(), seen, wait_ms: 0 }).await?;
                    last.changed.ok_or_else(|| Failure::new(Exit::Nothing, format!("key '{key}' has not changed")))?
                }
            };
            seen = got.seen();
            let exit = self.print(got)?;
            if self.seen.is_some() {
                return Ok(exit);
            }
        }
    }

    fn print(&self, got: Got) -> Result<Exit, Failure> {
        let object = json!({ "key": self.key, "version": got.seen().map(|version| version.to_string()) });
        let Some(value) = got.value else { return self.client.answer_data("absent", &object) };
        let line = format!("{}\t{}", got.version, shown(&String::from_utf8_lossy(&value)));
        self.client.answer_data(line, &with_text(object, "value", &value))
    }
}
