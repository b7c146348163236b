//! Checks that a server is a Redis that Trine can use, and whether its settings keep the values.

use std::collections::BTreeMap;

use redis::aio::MultiplexedConnection;
use redis::{FromRedisValue, RedisError, Value};
use trine_replica::redis::RedisSettings;

use super::{MemoryError, VALUE_PREFIX};

pub(super) const IS_SENTINEL: &str = "this is the port of Redis Sentinel, which stores no values: give --main-memory \
    the address of the master, or a name or proxy that follows it";
pub(super) const IS_CLUSTER: &str = "this is a node of Redis Cluster, which Trine cannot use: give --main-memory a \
    single Redis master with `cluster-enabled no`";

/// Each setting with its safe value, and the consequence of another one.
const SAFE: [(&str, &str, &str); 4] = [
    ("appendonly", "yes", "written values are lost when Redis stops"),
    ("appendfsync", "always", "a second or more of written values can be lost when the machine of Redis fails"),
    (
        "no-appendfsync-on-rewrite",
        "no",
        "up to 30 s of written values can be lost when the machine of Redis fails during a rewrite or a snapshot",
    ),
    ("maxmemory-policy", "noeviction", "Redis may evict values to free memory"),
];

/// The commands without which a connection still comes up, each with harmless arguments and with what needs it.
const LATER_COMMANDS: [(&str, &str, &str); 4] = [
    ("EXISTS", VALUE_PREFIX, "keys cannot be listed"),
    ("PTTL", VALUE_PREFIX, "an expiry that another program sets is ignored"),
    ("SCAN", "0", "keys cannot be listed, or copied out of Redis"),
    ("STRLEN", VALUE_PREFIX, "values cannot be copied out of Redis"),
];

/// Refuses Sentinel and Redis Cluster. Every user may send `HELLO`, but a proxy need not name a mode.
pub(super) async fn check_mode(inner: &mut MultiplexedConnection) -> Result<(), MemoryError> {
    let mut hello: BTreeMap<String, Value> = redis::cmd("HELLO").arg(3).query_async(inner).await.unwrap_or_default();
    match hello.remove("mode").and_then(|mode| String::from_redis_value(mode).ok()).as_deref() {
        Some("sentinel") => Err(MemoryError::Unusable(IS_SENTINEL)),
        Some("cluster") => Err(MemoryError::Unusable(IS_CLUSTER)),
        _ => Ok(()),
    }
}

/// Reads the settings that the durability of written values depends on, and checks the user's permissions.
pub(super) async fn read(inner: &mut MultiplexedConnection) -> RedisSettings {
    let info: String = redis::cmd("INFO").query_async(inner).await.unwrap_or_default();
    let mut settings = RedisSettings::default();
    for (setting, safe, consequence) in SAFE {
        let answer: Result<Vec<(String, String)>, RedisError> =
            redis::cmd("CONFIG").arg("GET").arg(setting).query_async(inner).await;
        // Hosted offers disable `CONFIG`, and `INFO` has two of the settings.
        let actual = match (answer.as_deref(), setting) {
            (Ok([(_, actual)]), _) => Some(actual.as_str()),
            (_, "appendonly") => field(&info, "aof_enabled").map(|enabled| if enabled == "1" { "yes" } else { "no" }),
            (_, "maxmemory-policy") => field(&info, "maxmemory_policy"),
            _ => None,
        };
        match actual {
            Some(actual) if actual == safe => {}
            Some(actual) => settings.risks.push(format!("Redis has {setting} {actual}, not {safe}: {consequence}")),
            None => settings.unchecked.push(format!("{setting} {safe}")),
        }
    }
    settings.risks.extend(replication_warning(&info));
    settings.risks.extend(memory_warning(&info));
    settings.risks.extend(missing_commands(inner).await);
    settings
}

async fn missing_commands(inner: &mut MultiplexedConnection) -> Vec<String> {
    let mut missing = Vec::new();
    for (command, argument, consequence) in LATER_COMMANDS {
        let answer: Result<Value, RedisError> = redis::cmd(command).arg(argument).query_async(inner).await;
        if answer.is_err_and(|error| error.code() == Some("NOPERM")) {
            missing.push(format!("Redis does not let the user of --main-memory run {command}: {consequence}"));
        }
    }
    missing
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

fn memory_warning(info: &str) -> Option<String> {
    let bytes = |name| field(info, name)?.parse::<u64>().ok();
    let max = bytes("maxmemory").filter(|max| *max > 0 && field(info, "maxmemory_policy") == Some("noeviction"))?;
    let warning =
        "Redis has used 95 % of its maxmemory: when it is full, new values fill the nodes, and then are refused";
    (bytes("used_memory")? >= max - max / 20).then(|| warning.to_owned())
}

/// Warns of a failover, which loses what the new master had not received.
fn replication_warning(info: &str) -> Option<String> {
    if field(info, "role") == Some("slave") {
        let master = field(info, "master_host").unwrap_or("another server");
        return Some(format!(
            "Redis is a replica of {master}, which does not get the written values and may overwrite them: name the master"
        ));
    }
    let replicas = field(info, "connected_slaves").filter(|replicas| *replicas != "0")?;
    Some(format!(
        "Redis replicates asynchronously, to {replicas} of its own replicas: the newest written values are lost when one of them takes over"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_redis_is_warned_of() {
        let warns = |max: u32| {
            memory_warning(&format!("used_memory:96\r\nmaxmemory:{max}\r\nmaxmemory_policy:noeviction\r\n")).is_some()
        };
        assert_eq!([0, 100, 200].map(warns), [false, true, false]);
    }

    #[test]
    fn replicas_and_masters_are_warned_of() {
        assert_eq!(replication_warning("# Replication\r\nrole:master\r\nconnected_slaves:0\r\n"), None);
        let master = replication_warning("role:master\r\nconnected_slaves:2\r\n").expect("a warning");
        assert!(master.contains("asynchronously, to 2 of"), "{master}");
        let replica = replication_warning("role:slave\r\nmaster_host:10.0.0.7\r\n").expect("a warning");
        assert!(replica.contains("a replica of 10.0.0.7"), "{replica}");
    }
}
