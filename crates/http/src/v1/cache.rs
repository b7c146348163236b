//! The cache of the node that is asked.

use std::time::Duration;

use bytes::Bytes;
use trine_protocol::cache::{
    Add, AddExpiring, Added, Delete, DeletePrefix, DeletedPrefix, Get, GetOrFill, GetTtl, Got, KeyWatched, KeyWrite,
    KeysWritten, MultiGet, MultiGot, OnlyIf, Put, PutEphemeral, SetTtl, TtlGot, Version, WatchKey, WriteKey, WriteKeys,
    Written,
};
use trine_protocol::limits::{self, CONTENT_TYPE_BYTES_MAX, FILL_MS_MAX, KEY_BYTES_MAX, MULTI_MAX};
use trine_protocol::lock::IfToken;
use trine_protocol::operations::{KeySet, answer, await_keys, set_ttl, write_key};
use trine_protocol::queue::{CacheWrite, QueueReceipt};
use trine_protocol::{Error, ErrorCode};
use trine_replica::claim::Won;

use super::common::{ENCODING, IF_DELIVERY, IF_TOKEN, PAIR, TTL_MS};
use super::error::{ERROR, FAILED, failed, refusal};
use super::form::{DATA, FLAG, Form, NUMBER, SIGNED, Shown, choice, nonempty, plain, range, text};
use super::node::Caller;
use super::shape::{Kind, Pattern, Rule};
use crate::http::WAIT_MS_MAX;
use crate::http::reply::Effect;

/// A shorter wait would often expire before the key's home has answered.
const FILL_WAIT_MS_MIN: u32 = 100;

pub(super) const KEY: Form = nonempty(KEY_BYTES_MAX).about("The key.");
/// The token of a fill lease. A string, because it has more bits than a double.
const FILL: Form = plain(Kind::Pattern(&Pattern {
    regex: "^[1-9a-f][0-9a-f]{0,15}$",
    fits: |text| fill_token(text).is_some(),
    expected: "the string `fill` from the answer of /v1/cache/fill",
}));
const FILL_STATUS: Form = choice("FillStatus", &["found", "yours", "timed_out"]);
const VERSION: Form = PAIR.about("The version of the value.");
const CONTENT_TYPE: Form = text(CONTENT_TYPE_BYTES_MAX).about("The type, for readers.");
const THROUGH: Form = FLAG.about("Waits for a majority, even if the key has one of the node's write-back prefixes.");
const WRITE_BACK: Form = FLAG.about(
    "Makes this node the key's owner. Its further write-backs wait only for its own disk, and are lost with that disk.",
);
const KEEP_TTL: Form = FLAG.about("Keeps the key's time to live, or its tie to a lock. Not with `ttl_ms` or `fill`.");
const KEYS_STATE: Form = plain(Kind::Pattern(&Pattern {
    regex: "^[0-9a-f]{16}$",
    fits: |text| keys_state(text).is_some(),
    expected: "the string `state` from an answer of /v1/cache/watch-keys",
}));
const EVICTABLE: Form = FLAG.about("Lets a full cache evict what this request writes. Waits for a majority.");
const ATOMIC: Form = FLAG.about("All or nothing: one refusal fails the request. The keys need a common `{tag}`.");
pub(super) const ENTRY_IF_ANY: Shown<(Bytes, Version, String)> = ENTRY.about("Present if the key exists.");
const ONE_CONDITION: Rule = Rule::NotBoth("if_exists", "if_version");

requests! {
    CONDITION = Condition(only_if: OnlyIf) {
        if_exists?: FLAG, "Only if the key exists, or only if it does not; otherwise `ConditionFailed`."
            => *only_if = if if_exists { OnlyIf::Present } else { OnlyIf::Absent };
        if_version?: PAIR, "Only if the key has this version; otherwise `ConditionFailed`."
            => *only_if = OnlyIf::Version(if_version);
    };
    pub(super) PUT_STEP = PutStep(put: Put) {
        key: KEY;
        value: DATA, "At most 1 MiB.";
        ttl_ms?: TTL_MS, "The time to live; by default for ever.";
        content_type?: CONTENT_TYPE;
        fill?: FILL, "Only while this fill lease lasts; otherwise `StaleFill`."
            => put.fill = fill_token(String::as_str(&fill)).unwrap_or(0);
        ..CONDITION => put.only_if;
        if_token?: IF_TOKEN;
    } where ONE_CONDITION;
    pub(super) DELETE_STEP = DeleteStep(delete: Delete) {
        key: KEY;
        ..CONDITION => delete.only_if;
        if_token?: IF_TOKEN;
    } where ONE_CONDITION;
    OF_EXISTING = PersistRequest(set: SetTtl) {
        key: KEY;
        if_version?: PAIR, "Only if the key has this version; otherwise `ConditionFailed`.";
        if_token?: IF_TOKEN;
    };
    pub(super) ADD_STEP = AddStep(add: Add) {
        key: KEY;
        by: SIGNED, "The amount; may be negative.";
        if_token?: IF_TOKEN;
    };
}

answers! {
    ENTRY = Entry(value: Bytes, version: Version, content_type: String) {
        *value: DATA, "The value.";
        *version: VERSION;
        *content_type?: CONTENT_TYPE;
    };
    GET_RESULT = GetResult(result: Result<Got, Error>) {
        entry?: ENTRY_IF_ANY => result.as_ref().ok().and_then(entry);
        error?: ERROR => refusal(result);
    };
    WRITTEN = Written(version: Version) { *version: VERSION };
    WRITE_RESULT = WriteResult(result: Result<Written, Error>) {
        version?: PAIR, "Present if this one was written." => result.as_ref().ok().map(|written| written.version);
        error?: ERROR => refusal(result);
    };
    WRITTEN_BATCH = WrittenBatch(batch: KeysWritten) {
        failed: FAILED => failed(&batch.results);
        results: WRITE_RESULT.list(), "One for each key.";
    };
}

routes! {
    /// Reads a key.
    reads "/v1/cache/get" {
        example: r#"{"key": "user:1", "encoding": "json"}"#,
        request: GetRequest(key: String) { *key: KEY; ..ENCODING },
        answer: Got(got: Got) { entry?: ENTRY_IF_ANY => entry(got) },
        execute: |caller| caller.ask(Get { key }).await?,
    }

    /// Reads keys, each by itself. Values beyond 2 MiB in all get `TooLarge`.
    reads "/v1/cache/get-batch" {
        example: r#"{"keys": ["user:1", "user:2"]}"#,
        request: GetBatchRequest(get: MultiGet) { keys: KEY.list_of(1, MULTI_MAX), "The keys."; ..ENCODING },
        answer: GotBatch(batch: MultiGot) {
            failed: FAILED => failed(&batch.results);
            results: GET_RESULT.list(), "One for each key.";
        },
    }

    /// Writes a key. The answer comes when no node can serve the old value, and a majority has the new one on disk.
    changes "/v1/cache/put" {
        example: r#"{"key": "user:1", "value": {"json": {"name": "Ada"}}, "ttl_ms": 60000}"#,
        request: PutRequest(
            put: Put, if_delivery: Option<QueueReceipt>, evictable: bool, write_back: bool, keep_ttl: bool
        ) {
            ..PUT_STEP;
            *if_delivery?: IF_DELIVERY;
            through?: THROUGH;
            *write_back?: WRITE_BACK;
            *keep_ttl?: KEEP_TTL;
            *evictable?: EVICTABLE;
        } where ONE_CONDITION,
        answer: WRITTEN,
        execute: |caller| match evictable {
            true => put_evictable(caller, put, if_delivery, keep_ttl).await?,
            false => {
                let mut write = with_options(CacheWrite::Put(put), if_delivery, write_back);
                write.keep_ttl = keep_ttl;
                write_key(caller.node, write).await?.version
            }
        },
    }

    /// Writes a key that the cluster deletes when the grant of a lock ends.
    changes "/v1/cache/put-ephemeral" {
        example: r#"{"key": "{hosts}a", "value": {"text": "10.0.0.1"}, "ends_with": {"lock": "{hosts}a", "token": 17}}"#,
        request: PutEphemeralRequest(put: PutEphemeral) {
            key: KEY;
            value: DATA, "At most 1 MiB.";
            ends_with: IF_TOKEN, "The grant, which must be active and exclusive. The lock needs the key's `{tag}`.";
            content_type?: CONTENT_TYPE;
            ..CONDITION => put.only_if;
        } where ONE_CONDITION,
        answer: WRITTEN,
        execute: |caller| caller.ask(put).await?.version,
    }

    /// Waits until a key differs from the version that the caller has seen. Answers at once if it does already.
    reads "/v1/cache/watch" {
        example: r#"{"key": "user:1", "seen": "7.0", "wait_ms": 500}"#,
        request: WatchRequest(watch: WatchKey) {
            key: KEY;
            seen?: PAIR, "The version of the last answer. Leave it out to wait until the key exists.";
            wait_ms = 10_000: range(0, limits::WAIT_MS_MAX), "How long to wait; by default 10,000.";
            ..ENCODING;
        },
        answer: KeyWatched(watched: KeyWatched) {
            changed: FLAG, "False if the key was as seen at the end of the wait." => watched.changed.is_some();
            entry?: ENTRY, "Present if the key has changed, and exists." => watched.changed.as_ref().and_then(entry);
        },
    }

    /// Waits until a key with a prefix appears, disappears or is written. Answers at once if the keys differ already.
    reads "/v1/cache/watch-keys" {
        example: r#"{"prefix": "user:", "wait_ms": 500}"#,
        request: WatchKeysRequest(prefix: String, seen: Option<String>, wait_ms: u32) {
            *prefix: KEY, "The start of the keys. At most 1,000 keys may have it.";
            *seen?: KEYS_STATE, "The state of the last answer. Leave it out to get the keys at once.";
            *wait_ms = 10_000: range(0, limits::WAIT_MS_MAX), "How long to wait; by default 10,000.";
        },
        answer: KeysWatched(current: Option<KeySet>, state: String) {
            changed: FLAG, "False if the keys were as seen at the end of the wait." => current.is_some();
            keys: KEY.list(), "All keys with the prefix, in order. Empty unless `changed`."
                => current.as_ref().map(|current| current.keys.clone()).unwrap_or_default();
            *state: KEYS_STATE, "Stands for these keys and their versions.";
        },
        execute: |caller| watch_keys(caller, &prefix, seen.as_deref(), wait_ms).await?,
    }

    /// Tells when a key ends.
    reads "/v1/cache/ttl" {
        example: r#"{"key": "user:1"}"#,
        request: TtlRequest(get: GetTtl) { key: KEY },
        answer: TtlGot(got: TtlGot) {
            version?: PAIR, "Present if the key exists.";
            ttl_ms?: NUMBER, "The time that is left; absent if the key has no time to live.";
            ephemeral: FLAG, "Whether the key ends with the grant of a lock.";
        },
    }

    /// Gives a key a new time to live, and a new version. `ConditionFailed` if the key does not exist.
    changes "/v1/cache/expire" {
        example: r#"{"key": "user:1", "ttl_ms": 60000}"#,
        request: ExpireRequest(set: SetTtl) { ..OF_EXISTING; ttl_ms: TTL_MS, "The time to live, from now." },
        answer: WRITTEN,
        execute: |caller| set_ttl(caller.node, set).await?.version,
    }

    /// Keeps a key for ever, under a new version. `ConditionFailed` if the key does not exist.
    changes "/v1/cache/persist" {
        example: r#"{"key": "user:1"}"#,
        request: OF_EXISTING(set),
        answer: WRITTEN,
        execute: |caller| set_ttl(caller.node, set).await?.version,
    }

    /// Writes keys, with values of 2 MiB in all. The answer comes when a majority has them on disk.
    changes "/v1/cache/put-batch" {
        example: r#"{"entries": [
            {"key": "user:1", "value": {"text": "Ada"}},
            {"key": "user:2", "value": {"text": "Bo"}}]}"#,
        request: PutBatchRequest(batch: WriteKeys) {
            entries: PUT_STEP.list_of(1, MULTI_MAX), "Each is written or fails by itself, unless `atomic`."
                => batch.writes = Vec::into_iter(entries).map(KeyWrite::Put).collect();
            atomic?: ATOMIC;
            evictable?: EVICTABLE;
        },
        answer: WRITTEN_BATCH,
    }

    /// Adds to the decimal number in a key. A missing key counts as 0.
    changes "/v1/cache/add" {
        example: r#"{"key": "visits", "by": 1}"#,
        request: AddRequest(add: Add, if_delivery: Option<QueueReceipt>, ttl_ms: Option<u64>, write_back: bool) {
            ..ADD_STEP;
            *if_delivery?: IF_DELIVERY;
            through?: THROUGH;
            *write_back?: WRITE_BACK;
            *ttl_ms?: TTL_MS, "The time to live, if the key is missing or has none. Later additions leave it.";
        } where Rule::NotBoth("ttl_ms", "if_delivery"),
        answer: Added(added: Added) { version: VERSION; sum: SIGNED, "The new number." },
        execute: |caller| match ttl_ms {
            Some(ttl_ms) => caller.ask(AddExpiring { key: add.key, by: add.by, ttl_ms, if_token: add.if_token }).await?,
            None => {
                let done = write_key(caller.node, with_options(CacheWrite::Add(add), if_delivery, write_back)).await?;
                Added { version: done.version, sum: done.sum.unwrap_or_default() }
            }
        },
    }

    /// Reads a key. If it is missing, one caller gets a fill lease, and the others wait.
    changes "/v1/cache/fill" {
        example: r#"{"key": "user:1", "lease_ms": 5000, "wait_ms": 500}"#,
        request: FillRequest(request: GetOrFill, wait_ms: u32) {
            key: KEY;
            lease_ms: range(1, FILL_MS_MAX), "After this time the right passes to the next caller.";
            *wait_ms = 10_000: range(FILL_WAIT_MS_MIN, WAIT_MS_MAX), "How long to wait; by default 10,000.";
            ..ENCODING;
        },
        answer: Filling(filling: Filling) {
            status: FILL_STATUS, "`yours`: compute the value, and put it with `fill`.";
            entry?: ENTRY_IF_ANY;
            fill?: FILL, "The fill lease for the key.";
        },
        execute: |caller| fill(caller, request, wait_ms).await?,
    }

    /// Deletes a key.
    changes "/v1/cache/delete" {
        example: r#"{"key": "user:1"}"#,
        request: DeleteRequest(delete: Delete, if_delivery: Option<QueueReceipt>, write_back: bool) {
            ..DELETE_STEP;
            *if_delivery?: IF_DELIVERY;
            through?: THROUGH;
            *write_back?: WRITE_BACK;
        } where ONE_CONDITION,
        answer: WRITTEN,
        execute: |caller| {
            write_key(caller.node, with_options(CacheWrite::Delete(delete), if_delivery, write_back)).await?.version
        },
    }

    /// Deletes keys. The answer comes when a majority has that on disk.
    changes "/v1/cache/delete-batch" {
        example: r#"{"keys": ["user:1", "user:2"]}"#,
        request: DeleteBatchRequest(keys: Vec<String>, atomic: bool, if_token: Option<IfToken>) {
            *keys: KEY.list_of(1, MULTI_MAX), "Each is deleted or fails by itself, unless `atomic`.";
            *atomic?: ATOMIC;
            *if_token?: IF_TOKEN;
        },
        answer: WRITTEN_BATCH,
        execute: |caller| {
            let deletion = |key| KeyWrite::Delete(Delete { key, if_token: if_token.clone(), ..Delete::default() });
            let writes = keys.into_iter().map(deletion).collect();
            caller.ask(WriteKeys { writes, atomic, evictable: false }).await?
        },
    }

    /// Deletes all keys with a prefix, each by itself. Repeat it if it fails half-way.
    changes "/v1/cache/delete-prefix" {
        example: r#"{"prefix": "user:"}"#,
        request: DeletePrefixRequest(delete: DeletePrefix) { prefix: KEY, "The start of the keys. A `*` is no wildcard." },
        answer: DeletedPrefix(done: DeletedPrefix) { deleted: NUMBER, "The number of keys." },
    }
}

fn fill_token(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|token| *token != 0 && format!("{token:x}") == text)
}

pub(super) fn entry(got: &Got) -> Option<(Bytes, Version, String)> {
    Some((got.value.clone()?, got.version, got.content_type.clone()))
}

fn keys_state(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|state| format!("{state:016x}") == text)
}

fn with_options(write: CacheWrite, if_delivery: Option<QueueReceipt>, write_back: bool) -> WriteKey {
    let mut write = WriteKey::new(write);
    write.if_delivery = if_delivery;
    write.write_back = write_back;
    write
}

/// The keys if they have changed, and their state in any case.
async fn watch_keys(
    caller: Caller<'_>,
    prefix: &str,
    seen: Option<&str>,
    wait_ms: u32,
) -> Result<(Option<KeySet>, String), Error> {
    let seen = seen.and_then(keys_state);
    let changed = await_keys(caller.node, caller.groups(), prefix, seen, Duration::from_millis(wait_ms.into())).await?;
    let state = changed.as_ref().map(|keys| keys.state).or(seen).unwrap_or_default();
    Ok((changed, format!("{state:016x}")))
}

async fn put_evictable(
    caller: Caller<'_>,
    put: Put,
    if_delivery: Option<QueueReceipt>,
    keep_ttl: bool,
) -> Result<Version, Error> {
    if keep_ttl {
        let what = "with keep_ttl, a value is evictable if the old one was: leave evictable out";
        return Err(Error::new(ErrorCode::InvalidArgument, what));
    }
    if if_delivery.is_some() {
        let what = "a write with if_delivery cannot be evictable: leave one of them out";
        return Err(Error::new(ErrorCode::InvalidArgument, what));
    }
    let mut batch = caller.ask(WriteKeys { writes: vec![KeyWrite::Put(put)], atomic: false, evictable: true }).await?;
    let result = batch.results.pop().ok_or_else(|| Error::new(ErrorCode::Internal, "the write has no result"))?;
    Ok(result?.version)
}

struct Filling {
    status: &'static str,
    entry: Option<(Bytes, Version, String)>,
    fill: Option<String>,
}

async fn fill(caller: Caller<'_>, request: GetOrFill, wait_ms: u32) -> Result<Filling, Error> {
    let key = request.key.clone();
    let call = caller.node.call_waiting(request, wait_ms);
    // At the timeout the call is dropped. A fill lease that is granted in that moment passes to the next caller.
    let waited = tokio::time::timeout(Duration::from_millis(wait_ms.into()), call).await;
    let got = match waited {
        Ok(result) => {
            let filling = answer::<GetOrFill>(result?)?;
            let Some(got) = filling.found else {
                caller.note(Effect::Undoable(Some(Box::new(Won::Fill { key, token: filling.token }))));
                return Ok(Filling { status: "yours", entry: None, fill: Some(format!("{:x}", filling.token)) });
            };
            got
        }
        // A read tells a slow filler from a cluster that does not answer.
        Err(_) => caller.ask(Get { key }).await?,
    };
    caller.note(Effect::Undoable(None));
    let status = if got.value.is_some() { "found" } else { "timed_out" };
    Ok(Filling { status, entry: entry(&got), fill: None })
}
