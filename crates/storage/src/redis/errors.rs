//! The effect of a Redis error on the connection.

use redis::{ErrorKind, RedisError, ServerErrorKind};

use super::MemoryError;
use super::settings::{IS_CLUSTER, IS_SENTINEL};

/// Answers of a server that is not the main memory now, although the connection holds: another one has taken over, its
/// data is being loaded, or it takes no writes.
const NOT_SERVING: [&str; 7] =
    ["READONLY ", "LOADING ", "MASTERDOWN ", "CLUSTERDOWN ", "MISCONF ", "NOREPLICAS ", "BUSY "];

/// Converts a Redis error. Redis returns a script's own errors unchanged or inside a sentence of its own.
pub(super) fn lost_or_refused(error: &RedisError, key: &str) -> MemoryError {
    let text = [error.code().unwrap_or_default(), error.detail().unwrap_or_default()].join(" ");
    let after = |word: &str| text.split_once(word).map(|(_, rest)| rest.trim().to_owned());
    if let Some(fence) = after("TRINEFENCED ") {
        return MemoryError::Fenced(fence);
    }
    if let Some(cluster) = after("TRINECLUSTER ") {
        return MemoryError::OtherCluster(cluster);
    }
    // With a database number in the URL, the connection fails before its mode can be checked.
    let whole = error.to_string();
    if whole.contains("SELECT is not allowed in cluster mode") {
        return MemoryError::Unusable(IS_CLUSTER);
    }
    // Valkey says this in cluster mode too.
    if whole.contains("DB index is out of range") {
        return MemoryError::Unusable(
            "Redis has no database of this number: give --main-memory a lower one, on a single master and not Redis Cluster",
        );
    }
    if whole.contains("unknown command") && whole.contains("SELECT") {
        return MemoryError::Unusable(IS_SENTINEL);
    }
    if text.contains("WRONGTYPE") && !key.is_empty() {
        return MemoryError::NoString(key.to_owned());
    }
    if text.contains("OOM ") {
        return MemoryError::Full(text.trim().to_owned());
    }
    if NOT_SERVING.iter().any(|code| text.contains(code)) {
        return MemoryError::Lost(format!("it does not serve: {}", text.trim()));
    }
    let passing = matches!(error.kind(), ErrorKind::Server(ServerErrorKind::TryAgain));
    if passing || error.is_io_error() || error.is_timeout() || error.is_unrecoverable_error() {
        return MemoryError::Lost(error.to_string());
    }
    MemoryError::Refused(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meaning(answer: &str) -> MemoryError {
        let parsed = redis::parse_redis_value(format!("-{answer}\r\n").as_bytes()).expect("an answer");
        let error = parsed.extract_error().expect_err("an error");
        lost_or_refused(&error, "k")
    }

    #[test]
    fn server_that_does_not_serve_counts_as_lost() {
        for answer in [
            "READONLY You can't write against a read only replica. script: 2085, on @user_script:1.",
            "ERR Error running script (call to f_2085): @user_script:1: -READONLY You can't write against a read only slave.",
            "LOADING Redis is loading the dataset in memory",
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk.",
            "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
            "NOREPLICAS Not enough good replicas to write.",
            "BUSY Redis is busy running a script.",
            "TRYAGAIN later",
        ] {
            assert!(matches!(meaning(answer), MemoryError::Lost(_)), "{answer}: {:?}", meaning(answer));
        }
        let full = meaning("OOM command not allowed when used memory > 'maxmemory'.");
        assert!(matches!(full, MemoryError::Full(_)), "{full:?}");
        let refused = meaning("NOPERM this user has no permissions");
        assert!(matches!(refused, MemoryError::Refused(_)), "{refused:?}");
    }
}
