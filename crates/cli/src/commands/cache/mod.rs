//! `trine cache`: reads and writes keys through the cache of the first endpoint that is healthy.
//!
//! `lifetime` has the commands about times to live, and `watch`, which any endpoint may answer.
//!
//! # Caveats
//! - `ls` keeps all keys in memory, to sort them.
//! - `ls` asks one group after the other, so its list is not of one instant.

mod leave_redis;
mod lifetime;

use clap::{Args, Subcommand};
use serde_json::json;
use trine_gateway::paging;
use trine_protocol::cache::{
    Add, Delete, KeyWrite, KeyWritten, ListKeys, OnlyIf, Put, PutEphemeral, Source, Version, WriteKey, WriteKeys,
};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::lock::IfToken;
use trine_protocol::operations::{ask, write_key};
use trine_text::duration;

use super::delivery::IfDelivery;
use super::explain;
use crate::terminal::client::{ClientArgs, merged, value_or_input, with_text};
use crate::terminal::{Exit, Failure, shown};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum CacheCommand {
    /// Prints the value of a key; exit code 3 if the key does not exist.
    Get {
        key: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Writes a key.
    Put(Box<PutArgs>),
    /// Deletes a key.
    Delete {
        key: String,
        #[command(flatten)]
        options: WriteOptions,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Adds to the number in a key and prints the sum.
    Add {
        key: String,
        /// Amount to add; may be negative.
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// Let the key expire this long after the addition that finds it missing or without a time to live, such as 1m.
        #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(1..=TTL_MS_MAX), conflicts_with = "if_delivery")]
        ttl: Option<u64>,
        #[command(flatten)]
        options: WriteOptions,
        #[command(flatten)]
        client: ClientArgs,
    },
    #[command(flatten)]
    Lifetime(lifetime::LifetimeCommand),
    /// Lists the keys.
    Ls {
        /// List only keys that begin with this.
        #[arg(default_value = "", value_parser = trine_settings::prefix::argument)]
        prefix: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows what every node knows of a key: its state, its copies, what it waits for and how it got there.
    Explain {
        key: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Gives up the writes that only a dead node has, so that requests for those keys stop waiting for it.
    Evacuate {
        /// Name of the dead node.
        node: String,
        /// Confirm that these writes are lost.
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Copies the values from Redis into the cluster, which then stops using Redis for good.
    LeaveRedis(leave_redis::LeaveRedisArgs),
    /// Deletes all keys that begin with a prefix.
    DeletePrefix {
        #[arg(value_parser = trine_settings::prefix::argument)]
        prefix: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct PutArgs {
    key: String,
    /// The value; by default, or if it is `-` and something is piped in, all of standard input.
    value: Option<String>,
    /// Write only if the key does not exist.
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Write only if the key has this version, as `get --json` prints it.
    #[arg(long, value_name = "VERSION", value_parser = version)]
    if_version: Option<Version>,
    /// Milliseconds until the key expires; 0 for never.
    #[arg(long, value_name = "MS", default_value_t = 0)]
    ttl_ms: u64,
    /// The same with a unit, such as 30s or 1h30m.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds, conflicts_with = "ttl_ms")]
    ttl: Option<u64>,
    /// Keep the key's time to live, or its tie to a lock.
    #[arg(long, conflicts_with_all = ["ttl", "ttl_ms", "evictable", "ends_with"])]
    keep_ttl: bool,
    /// Wait until a majority of nodes has the value, even if the key has a write-back prefix.
    #[arg(long, conflicts_with = "write_back")]
    through: bool,
    /// Let a full cache evict the value; implies --through.
    #[arg(long, conflicts_with = "if_delivery")]
    evictable: bool,
    /// Media type of the value, such as text/plain.
    #[arg(long, value_name = "TYPE", default_value = "")]
    content_type: String,
    /// Write only if this grant of a lock is still valid; implies --through.
    #[arg(long, value_name = "LOCK:TOKEN", value_parser = super::lock::if_token)]
    if_token: Option<IfToken>,
    /// Delete the key when this grant of a lock ends; implies --if-token.
    #[arg(long, value_name = "LOCK:TOKEN", value_parser = super::lock::if_token)]
    #[arg(conflicts_with_all = ["ttl", "ttl_ms", "evictable", "if_token", "if_delivery"])]
    ends_with: Option<IfToken>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: ClientArgs,
}

// The options that `put`, `delete` and `add` share. A doc comment here would replace their help texts.
#[derive(Debug, Args)]
pub(super) struct WriteOptions {
    /// Make the node the key's owner: its further write-backs wait only for its own disk, and are lost with that disk.
    #[arg(long)]
    write_back: bool,
    #[command(flatten)]
    if_delivery: IfDelivery,
}

impl WriteOptions {
    async fn send(self, client: &ClientArgs, mut write: WriteKey) -> Result<KeyWritten, Failure> {
        write.write_back = self.write_back;
        write.if_delivery = self.if_delivery.if_delivery;
        Ok(write_key(&client.connect().await?, write).await?)
    }
}

impl PutArgs {
    async fn run(self) -> Result<Exit, Failure> {
        let Self { key, through, content_type, if_token, client, .. } = self;
        let only_if = match self.if_version {
            Some(version) => OnlyIf::Version(version),
            None if self.if_absent => OnlyIf::Absent,
            None => OnlyIf::Anything,
        };
        let (value, ttl_ms) = (value_or_input(self.value)?, self.ttl.unwrap_or(self.ttl_ms));
        if let Some(ends_with) = self.ends_with {
            let put = PutEphemeral { key: key.clone(), value, ends_with, only_if, content_type };
            return done(&client, "written", &key, ask(&client.connect().await?, put).await?.version);
        }
        let put = Put { key: key.clone(), value, only_if, ttl_ms, through, content_type, fill: 0, if_token };
        let version = if self.evictable {
            let request = WriteKeys { writes: vec![KeyWrite::Put(put)], atomic: false, evictable: true };
            ask(&client.connect().await?, request).await?.results.pop().transpose()?.map(|written| written.version)
        } else {
            let mut write = WriteKey::put(put);
            write.keep_ttl = self.keep_ttl;
            Some(self.options.send(&client, write).await?.version)
        };
        done(&client, "written", &key, version.unwrap_or_default())
    }
}

impl CacheCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Get { key, client } => get(key, client).await,
            Self::Put(put) => put.run().await,
            Self::Lifetime(command) => command.run().await,
            Self::Delete { key, options, client } => {
                let delete = Delete { key: key.clone(), ..Delete::default() };
                let written = options.send(&client, WriteKey::delete(delete)).await?;
                done(&client, "deleted", &key, written.version)
            }
            Self::Add { key, by, ttl, options, client } => {
                let (sum, version) = if let Some(ttl_ms) = ttl {
                    let added = client.connect().await?.add_for(key.as_str(), by, ttl_ms).await?;
                    (added.sum, added.version)
                } else {
                    let add = Add { key: key.clone(), by, ..Add::default() };
                    let added = options.send(&client, WriteKey::add(add)).await?;
                    (added.sum.unwrap_or_default(), added.version)
                };
                client.answer(sum.to_string(), &json!({ "key": key, "sum": sum, "version": version.to_string() }))
            }
            Self::Ls { prefix, client } => {
                let keys = list(&client, &prefix).await?;
                let lines: Vec<_> = keys.iter().map(|key| shown(key)).collect();
                client.answer_data(lines.join("\n"), &json!({ "keys": keys }))
            }
            Self::Explain { key, client } => explain::explain(&client, &key).await,
            Self::Evacuate { node, accept_loss, client } => explain::evacuate(&client, &node, accept_loss).await,
            Self::LeaveRedis(args) => leave_redis::run(args).await,
            Self::DeletePrefix { prefix, client } => {
                let deleted = client.connect().await?.delete_prefix(prefix.as_str()).await?.deleted;
                let object = json!({ "prefix": prefix, "deleted": deleted });
                client.answer(format!("deleted {deleted} keys that begin with {prefix}"), &object)
            }
        }
    }
}

/// The keys of all groups, sorted.
async fn list(client: &ClientArgs, prefix: &str) -> Result<Vec<String>, Failure> {
    let connected = client.connect().await?;
    let mut keys = Vec::new();
    for group in 0..connected.ring().groups() {
        let listing = ListKeys { group, prefix: prefix.to_owned(), after: String::new() };
        paging::each(&connected, listing, &mut |key| keys.push(key)).await?;
    }
    keys.sort_unstable();
    Ok(keys)
}

/// Parses a version as it is printed: epoch, dot, count.
fn version(text: &str) -> Result<Version, String> {
    let wrong = || format!("'{text}' is not a version, such as 300.2");
    let (epoch, count) = text.split_once('.').ok_or_else(wrong)?;
    Ok(Version { epoch: epoch.parse().map_err(|_| wrong())?, count: count.parse().map_err(|_| wrong())? })
}

async fn get(key: String, client: ClientArgs) -> Result<Exit, Failure> {
    let got = client.connect().await?.get(key.as_str()).await?;
    let Some(value) = got.value else {
        return Err(no_key(&key));
    };
    let source = match got.source {
        Source::LocalCache => "local_cache",
        Source::MainMemory => "main_memory",
    };
    let about = json!({ "state": format!("{:?}", got.state), "source": source, "version": got.version.to_string() });
    client.answer_data(&value, &merged(with_text(json!({ "key": key }), "value", &value), about))
}

fn no_key(key: &str) -> Failure {
    Failure::new(Exit::Nothing, format!("no key '{key}'"))
}

fn done(client: &ClientArgs, status: &str, key: &str, version: Version) -> Result<Exit, Failure> {
    let object = json!({ "status": status, "key": key, "version": version.to_string() });
    client.answer(format!("{status} {key}, version {version}"), &object)
}
