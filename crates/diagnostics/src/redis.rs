//! The rules on Redis as main memory. All groups share one Redis, so equal findings are given once.

use trine_cache::RedisStage;
use trine_gateway::vitals::RedisVitals;

use super::Severity::{Problem, Warning};
use super::{Check, Finding, Measured};

pub fn findings(vitals: &Measured) -> Vec<Finding> {
    let mut all = state(vitals);
    all.extend(distinct(vitals, |_, redis| settings(redis)));
    all
}

/// The findings that `trine status` shows too: outages, and changes that are under way.
pub fn state(vitals: &Measured) -> Vec<Finding> {
    distinct(vitals, |node, redis| outage(node, redis).into_iter().chain(stage(redis)).collect())
}

fn distinct(vitals: &Measured, rule: fn(&str, &RedisVitals) -> Vec<Finding>) -> Vec<Finding> {
    let mut all: Vec<Finding> = Vec::new();
    for (node, vitals) in vitals {
        for finding in vitals.redis.iter().flat_map(|redis| rule(node, redis)) {
            if all.iter().all(|known| known.text != finding.text) {
                all.push(finding);
            }
        }
    }
    all
}

fn outage(node: &str, redis: &RedisVitals) -> Option<Finding> {
    let why = redis.outage.as_ref()?;
    let advice = match redis.stage {
        RedisStage::Unused | RedisStage::Unreached | RedisStage::Restored => {
            "start Redis, or correct --main-memory. No value has gone to Redis yet, so you can also remove that flag"
        }
        _ => "check Redis and --main-memory. If Redis is gone for good, run `trine cache leave-redis --accept-loss`",
    };
    Some(Check::Redis.finds(Problem, format!("the cache keys in Redis are unavailable on {node}: {why}"), advice))
}

fn stage(redis: &RedisVitals) -> Option<Finding> {
    let (text, advice) = match redis.stage {
        RedisStage::Importing if redis.import_lacks_room => (
            "results of jobs and cache locks still depend on Redis, because they do not fit into the cluster",
            "raise --cache-mb, or delete old results",
        ),
        RedisStage::Importing => (
            "results of jobs and cache locks depend on Redis until the cluster has scanned it once",
            "if this lasts, check that the user of --main-memory may run SCAN",
        ),
        RedisStage::Leaving => (
            "the cache's values are being copied out of Redis",
            "keep Redis running; `trine cache leave-redis` shows the progress",
        ),
        RedisStage::Left => {
            ("the cache has left Redis, so --main-memory has no effect", "remove the flag from all nodes")
        }
        _ => return None,
    };
    Some(Check::Redis.finds(Warning, text, advice))
}

fn settings(redis: &RedisVitals) -> Vec<Finding> {
    let advice = "change that in Redis, or move the values into the cluster with `trine cache leave-redis`";
    let mut all: Vec<Finding> = redis.risks.iter().map(|risk| Check::Redis.finds(Warning, risk, advice)).collect();
    // Hosted offers never show the settings of `appendfsync`, and nobody could resolve a finding about those alone.
    if redis.unchecked.iter().any(|setting| !setting.contains("appendfsync")) {
        let text = format!("Redis does not say whether it has these settings: {}", redis.unchecked.join(", "));
        all.push(Check::Redis.finds(Warning, text, "check them yourself, or let the user of --main-memory run INFO"));
    }
    all
}
