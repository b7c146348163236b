//! The cache of the node that is asked.

use std::time::Duration;

use trine_core::node::claim::Won;
use trine_protocol::cache::{
    Add, AddExpiring, Delete, DeletePrefix, Get, GetOrFill, Got, KeyWrite, MultiGet, OnlyIf, Put, Version, WriteKeys,
    Written,
};
use trine_protocol::limits::{CONTENT_TYPE_BYTES_MAX, FILL_MS_MAX, KEY_BYTES_MAX, MULTI_MAX};
use trine_protocol::operations::{answer, ask};
use trine_protocol::queue::{CacheWrite, Transact};
use trine_protocol::{Error, ErrorCode};

use crate::api::http::WAIT_MS_MAX;
use crate::api::http::reply::Failure;

use super::common::{
    DATA, ENCODING, Encoding, FAILED, IF_DELIVERY, IF_TOKEN, PAIR, TTL_MS, data, if_delivery, if_token, pair,
};
use super::error::{self, ERROR};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::shape::{Kind, Member, NUMBER, Pattern, Rule, SIGNED, Shape, list, name, optional, range, required, text};
use super::transact::guarded;
use super::{Answer, Route};

/// A shorter wait would often expire before the key's home has answered.
const FILL_WAIT_MS_MIN: u32 = 100;
const FILL_WAIT_MS_DEFAULT: u32 = 10_000;

pub(super) const KEY: Member = required("key", name(KEY_BYTES_MAX), "The key.");
const KEYS: Kind = Kind::List { of: &KEY.kind, min: 1, max: MULTI_MAX };
/// A string, because it has more bits than a double.
const FILL: Kind = Kind::Pattern(&Pattern {
    regex: "^[1-9a-f][0-9a-f]{0,15}$",
    fits: |text| fill_token(text).is_some(),
    expected: "the string `fill` from the answer of /v1/cache/fill",
});
const VERSION: Member = required("version", PAIR, "The version of the value.");
const CONTENT_TYPE: Member = optional("content_type", text(CONTENT_TYPE_BYTES_MAX), "The type, for readers.");
const ENTRY: Member = optional(
    "entry",
    Kind::Object(&Shape::new("Entry", &[&[required("value", DATA, "The value."), VERSION, CONTENT_TYPE]])),
    "Present if the key exists.",
);
const CONDITIONS: &[Member] = &[
    optional("if_exists", Kind::Flag, "Only if the key exists, or only if it does not; otherwise `ConditionFailed`."),
    optional("if_version", PAIR, "Only if the key has this version; otherwise `ConditionFailed`."),
    IF_TOKEN,
];
const ONE_CONDITION: Rule = Rule::NotBoth("if_exists", "if_version");
/// The members of a write that is not part of a transaction.
const ALONE: &[Member] =
    &[IF_DELIVERY, optional("through", Kind::Flag, "Waits for a majority, and not only for this node's disk.")];
const PUT: &[Member] = &[
    KEY,
    required("value", DATA, "At most 1 MiB."),
    optional("ttl_ms", TTL_MS, "The time to live; by default for ever."),
    CONTENT_TYPE,
    optional("fill", FILL, "Only while this right to fill the key lasts; otherwise `StaleFill`."),
];
const ADD: &[Member] = &[KEY, required("by", SIGNED, "The amount; may be negative."), IF_TOKEN];
pub(super) const PUT_STEP: Shape = Shape::new("PutStep", &[PUT, CONDITIONS]).with(ONE_CONDITION);
pub(super) const DELETE_STEP: Shape = Shape::new("DeleteStep", &[&[KEY], CONDITIONS]).with(ONE_CONDITION);
pub(super) const ADD_STEP: Shape = Shape::new("AddStep", &[ADD]);
const WRITTEN: Shape = Shape::new("Written", &[&[VERSION]]);
const RESULT: Shape = Shape::new("GetResult", &[&[ENTRY, ERROR]]);
const EVICTABLE: Member =
    optional("evictable", Kind::Flag, "Lets a full cache evict what this request writes. Waits for a majority.");
const ATOMIC: Member =
    optional("atomic", Kind::Flag, "All or nothing: one refusal fails the request. The keys need a common `{tag}`.");
const ENTRIES: Kind = Kind::List { of: &Kind::Object(&PUT_STEP), min: 1, max: MULTI_MAX };
const WRITE_RESULT: Shape =
    Shape::new("WriteResult", &[&[optional("version", PAIR, "Present if this one was written."), ERROR]]);
const WRITTEN_BATCH: Shape = Shape::new(
    "WrittenBatch",
    &[&[FAILED, required("results", list(&Kind::Object(&WRITE_RESULT)), "One for each key.")]],
);
const FILL_STATUS: Kind = Kind::Choice { name: "FillStatus", words: &["found", "yours", "timed_out"] };

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/cache/get",
        summary: "Reads a key.",
        changes: false,
        request: &Shape::new("GetRequest", &[&[KEY, ENCODING]]),
        example: r#"{"key": "user:1", "encoding": "json"}"#,
        response: &Shape::new("Got", &[&[ENTRY]]),
        handler: |caller, input| Box::pin(get(caller, input)),
    },
    Route {
        path: "/v1/cache/get-batch",
        summary: "Reads keys, each by itself. Values beyond 2 MiB in all get `TooLarge`.",
        changes: false,
        request: &Shape::new("GetBatchRequest", &[&[required("keys", KEYS, "The keys."), ENCODING]]),
        example: r#"{"keys": ["user:1", "user:2"]}"#,
        response: &Shape::new(
            "GotBatch",
            &[&[FAILED, required("results", list(&Kind::Object(&RESULT)), "One for each key.")]],
        ),
        handler: |caller, input| Box::pin(get_batch(caller, input)),
    },
    Route {
        path: "/v1/cache/put",
        summary: "Writes a key. The answer comes when no node can serve the old value and the new one is on disk.",
        changes: true,
        request: &Shape::new("PutRequest", &[PUT, CONDITIONS, ALONE, &[EVICTABLE]]).with(ONE_CONDITION),
        example: r#"{"key": "user:1", "value": {"json": {"name": "Ada"}}, "ttl_ms": 60000}"#,
        response: &WRITTEN,
        handler: |caller, input| Box::pin(put(caller, input)),
    },
    Route {
        path: "/v1/cache/put-batch",
        summary: "Writes keys, with values of 2 MiB in all. The answer comes when a majority has them on disk.",
        changes: true,
        request: &Shape::new(
            "PutBatchRequest",
            &[&[
                required("entries", ENTRIES, "Each is written or fails by itself, unless `atomic`."),
                ATOMIC,
                EVICTABLE,
            ]],
        ),
        example: r#"{"entries": [{"key": "user:1", "value": {"text": "Ada"}}, {"key": "user:2", "value": {"text": "Bo"}}]}"#,
        response: &WRITTEN_BATCH,
        handler: |caller, input| Box::pin(put_batch(caller, input)),
    },
    Route {
        path: "/v1/cache/add",
        summary: "Adds to the decimal number in a key. A missing key counts as 0.",
        changes: true,
        request: &Shape::new(
            "AddRequest",
            &[
                ADD,
                ALONE,
                &[optional(
                    "ttl_ms",
                    TTL_MS,
                    "The time to live, if the key is missing or has none. Later additions leave it.",
                )],
            ],
        )
        .with(Rule::NotBoth("ttl_ms", "if_delivery")),
        example: r#"{"key": "visits", "by": 1}"#,
        response: &Shape::new("Added", &[&[VERSION, required("sum", SIGNED, "The new number.")]]),
        handler: |caller, input| Box::pin(add(caller, input)),
    },
    Route {
        path: "/v1/cache/fill",
        summary: "Reads a key. If it is missing, one caller gets the right to fill it, and the others wait.",
        changes: true,
        request: &Shape::new(
            "FillRequest",
            &[&[
                KEY,
                required("lease_ms", range(1, FILL_MS_MAX), "After this time the right passes to the next caller."),
                optional("wait_ms", range(FILL_WAIT_MS_MIN, WAIT_MS_MAX), "How long to wait; by default 10,000."),
                ENCODING,
            ]],
        ),
        example: r#"{"key": "user:1", "lease_ms": 5000, "wait_ms": 500}"#,
        response: &Shape::new(
            "Filling",
            &[&[
                required("status", FILL_STATUS, "`yours`: compute the value, and put it with `fill`."),
                ENTRY,
                optional("fill", FILL, "The right to fill the key."),
            ]],
        ),
        handler: |caller, input| Box::pin(fill(caller, input)),
    },
    Route {
        path: "/v1/cache/delete",
        summary: "Deletes a key.",
        changes: true,
        request: &Shape::new("DeleteRequest", &[&[KEY], CONDITIONS, ALONE]).with(ONE_CONDITION),
        example: r#"{"key": "user:1"}"#,
        response: &WRITTEN,
        handler: |caller, input| Box::pin(guarded(caller, Transact::write(read_delete(input)), input)),
    },
    Route {
        path: "/v1/cache/delete-batch",
        summary: "Deletes keys. The answer comes when a majority has that on disk.",
        changes: true,
        request: &Shape::new(
            "DeleteBatchRequest",
            &[&[required("keys", KEYS, "Each is deleted or fails by itself, unless `atomic`."), ATOMIC, IF_TOKEN]],
        ),
        example: r#"{"keys": ["user:1", "user:2"]}"#,
        response: &WRITTEN_BATCH,
        handler: |caller, input| Box::pin(delete_batch(caller, input)),
    },
    Route {
        path: "/v1/cache/delete-prefix",
        summary: "Deletes all keys with a prefix, each by itself. Repeat it if it fails half-way.",
        changes: true,
        request: &Shape::new("DeletePrefixRequest", &[&[required("prefix", KEY.kind, "The start of the keys.")]]),
        example: r#"{"prefix": "user:"}"#,
        response: &Shape::new("DeletedPrefix", &[&[required("deleted", NUMBER, "The number of keys.")]]),
        handler: |caller, input| Box::pin(delete_prefix(caller, input)),
    },
];

fn fill_token(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|token| *token != 0 && format!("{token:x}") == text)
}

fn only_if(input: &mut Input) -> OnlyIf {
    match (pair(&input.text("if_version")), input.flag_if("if_exists")) {
        (Some((epoch, count)), _) => OnlyIf::Version(Version { epoch, count }),
        (None, Some(true)) => OnlyIf::Present,
        (None, Some(false)) => OnlyIf::Absent,
        (None, None) => OnlyIf::Anything,
    }
}

pub(super) fn read_put(input: &mut Input) -> Result<CacheWrite, Failure> {
    put_of(input).map(CacheWrite::Put)
}

fn put_of(input: &mut Input) -> Result<Put, Failure> {
    Ok(Put {
        key: input.text("key"),
        value: data(input, "value")?,
        only_if: only_if(input),
        ttl_ms: input.number("ttl_ms"),
        through: input.flag("through"),
        content_type: input.text("content_type"),
        fill: fill_token(&input.text("fill")).unwrap_or(0),
        if_token: if_token(input),
    })
}

pub(super) fn read_delete(input: &mut Input) -> CacheWrite {
    let (key, through) = (input.text("key"), input.flag("through"));
    CacheWrite::Delete(Delete { key, only_if: only_if(input), through, if_token: if_token(input) })
}

pub(super) fn read_add(input: &mut Input) -> CacheWrite {
    let (key, through) = (input.text("key"), input.flag("through"));
    CacheWrite::Add(Add { key, by: input.number("by"), through, if_token: if_token(input) })
}

fn entry(got: &Got, encoding: Encoding) -> Option<Json> {
    let entry = Json::new().object("value", encoding.show(got.value.as_ref()?));
    Some(entry.text("version", &got.version.to_string()).text_if("content_type", &got.content_type))
}

async fn get(caller: Caller<'_>, input: &mut Input) -> Answer {
    let got = ask(caller.node, Get { key: input.text("key") }).await?;
    Ok(Json::new().object("entry", entry(&got, Encoding::read(input))).reply())
}

async fn put(caller: Caller<'_>, input: &mut Input) -> Answer {
    if !input.flag("evictable") {
        return guarded(caller, Transact::write(read_put(input)?), input).await;
    }
    let writes = vec![KeyWrite::Put(put_of(input)?)];
    if if_delivery(input).is_some() {
        let what = "a write with if_delivery cannot be evictable: leave one of them out";
        return Err(Error::new(ErrorCode::InvalidArgument, what).into());
    }
    let written = ask(caller.node, WriteKeys { writes, atomic: false, evictable: true }).await?.results.pop();
    let written = written.ok_or_else(|| Error::new(ErrorCode::Internal, "the write has no result"))??;
    Ok(show(written).reply())
}

fn show(written: Written) -> Json {
    Json::new().text("version", &written.version.to_string())
}

async fn put_batch(caller: Caller<'_>, input: &mut Input) -> Answer {
    let puts = input
        .entries("entries")
        .iter_mut()
        .map(|(place, entry)| put_of(entry).map(KeyWrite::Put).map_err(|failure| failure.in_item("entries", place)));
    let writes = puts.collect::<Result<Vec<_>, Failure>>()?;
    write_keys(caller, WriteKeys { writes, atomic: input.flag("atomic"), evictable: input.flag("evictable") }).await
}

async fn delete_batch(caller: Caller<'_>, input: &mut Input) -> Answer {
    let grant = if_token(input);
    let deletion = |key| KeyWrite::Delete(Delete { key, if_token: grant.clone(), ..Delete::default() });
    let writes = input.texts("keys").into_iter().map(deletion).collect();
    write_keys(caller, WriteKeys { writes, atomic: input.flag("atomic"), evictable: false }).await
}

async fn write_keys(caller: Caller<'_>, request: WriteKeys) -> Answer {
    let results = ask(caller.node, request).await?.results;
    Ok(error::results(results.into_iter().map(|result| result.map(show)).collect()))
}

async fn add(caller: Caller<'_>, input: &mut Input) -> Answer {
    match (read_add(input), input.number_if("ttl_ms")) {
        (CacheWrite::Add(Add { key, by, if_token, through: _ }), Some(ttl_ms)) => {
            let added = ask(caller.node, AddExpiring { key, by, ttl_ms, if_token }).await?;
            Ok(Json::new().text("version", &added.version.to_string()).number("sum", added.sum).reply())
        }
        (add, _) => guarded(caller, Transact::write(add), input).await,
    }
}

async fn get_batch(caller: Caller<'_>, input: &mut Input) -> Answer {
    let encoding = Encoding::read(input);
    let all = ask(caller.node, MultiGet { keys: input.texts("keys") }).await?;
    let results = all.results.into_iter().map(|got| Ok(Json::new().object("entry", entry(&got?, encoding))));
    Ok(error::results(results.collect()))
}

async fn fill(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (key, encoding) = (input.text("key"), Encoding::read(input));
    let wait_ms = input.number_if("wait_ms").unwrap_or(FILL_WAIT_MS_DEFAULT);
    let request = GetOrFill { key: key.clone(), lease_ms: input.number("lease_ms") };
    let call = caller.node.call_waiting(request.into(), wait_ms);
    // At the timeout the call is dropped, which passes on a right that came in the same moment.
    let waited = tokio::time::timeout(Duration::from_millis(wait_ms.into()), call).await;
    let got = match waited {
        Ok(result) => {
            let filling = answer::<GetOrFill>(result?)?;
            let Some(got) = filling.found else {
                let yours = Json::new().text("status", "yours").text("fill", &format!("{:x}", filling.token));
                return Ok(yours.reply().winning(Some(Won::Fill { key, token: filling.token })));
            };
            got
        }
        // A read tells a slow filler from a cluster that does not answer.
        Err(_) => ask(caller.node, Get { key }).await?,
    };
    let status = if got.value.is_some() { "found" } else { "timed_out" };
    Ok(Json::new().text("status", status).object("entry", entry(&got, encoding)).reply().winning(None))
}

async fn delete_prefix(caller: Caller<'_>, input: &mut Input) -> Answer {
    let done = ask(caller.node, DeletePrefix { prefix: input.text("prefix") }).await?;
    Ok(Json::new().number("deleted", done.deleted).reply())
}
