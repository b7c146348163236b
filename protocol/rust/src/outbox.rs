//! Writes jobs and signals into the table `trine_outbox`, as a part of the caller's transaction in Postgres. A relay
//! sends the committed rows (`docs/reference/outbox.md`).
//!
//! Each row is checked as a node would check it, because the relay would park it long after its sender has committed.

use std::borrow::Borrow;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use trine_protocol::Request;
use trine_protocol::queue::{BackOff, Signal, Submit};

use crate::error::{Error, to_json};
use crate::options::SendOptions;
use crate::task::Task;

/// All rows are one parameter of the type text, which every driver can pass, so the statement never changes.
const INSERT: &str = "INSERT INTO trine_outbox (queue, body, options) \
    SELECT item->>'queue', item->>'body', (item->'options')::jsonb \
    FROM json_array_elements($1::text::json) WITH ORDINALITY AS items (item, place) ORDER BY place";

type DriverError = Box<dyn std::error::Error + Send + Sync>;

impl<Args: Serialize + DeserializeOwned, Output> Task<Args, Output> {
    /// Writes a job to the outbox, as a part of your transaction in Postgres. After the commit, a relay sends it exactly
    /// once; after a rollback there is no job. The job has no id yet, so give it a unique key to find it later.
    ///
    /// `execute` gets a statement and its one parameter, and runs them **in your transaction, and not on a pool**. With
    /// tokio-postgres, that is `async |sql, rows| tx.execute(sql, &[&rows]).await`. No node is asked.
    ///
    /// # Errors
    /// [`Error::Outbox`] with the error of `execute`. Any other error comes before that call, and leaves the transaction
    /// usable: for a job that a node would refuse, a zero byte in an option, `if_token` or `if_delivery`.
    pub async fn send_tx<T, E: Into<DriverError>, F: Future<Output = Result<T, E>>>(
        &self,
        args: &Args,
        options: &SendOptions,
        execute: impl FnOnce(&'static str, String) -> F,
    ) -> Result<(), Error> {
        options.refuse_guards("the outbox")?;
        let job = self.job(args, options)?;
        Request::from(job.clone()).check()?;
        insert(vec![row_of(job)], execute).await
    }

    /// Like [`Task::send_tx`] for each of the arguments, in their order and in one statement. A deduplication id gets
    /// the job's position as a suffix.
    ///
    /// # Errors
    /// Those of [`Task::send_tx`]. Nothing is written if any job is invalid, or if the options have a unique key.
    pub async fn send_many_tx<T, E: Into<DriverError>, F: Future<Output = Result<T, E>>>(
        &self,
        all_args: impl IntoIterator<Item = impl Borrow<Args>>,
        options: &SendOptions,
        execute: impl FnOnce(&'static str, String) -> F,
    ) -> Result<(), Error> {
        options.refuse_guards("the outbox")?;
        let rows = self.checked_jobs(all_args, options)?.into_iter().map(row_of).collect();
        insert(rows, execute).await
    }

    /// Like [`Task::signal_unique`], but through the outbox. The relay delivers the signal after a job that
    /// [`Task::send_tx`] has written earlier.
    ///
    /// # Errors
    /// Those of [`Task::send_tx`].
    pub async fn signal_tx<T, E: Into<DriverError>, F: Future<Output = Result<T, E>>>(
        &self,
        unique_key: &str,
        name: &str,
        value: &(impl Serialize + ?Sized),
        execute: impl FnOnce(&'static str, String) -> F,
    ) -> Result<(), Error> {
        let queue = &*self.settings.queue;
        let body = to_json("the signal", value)?;
        Request::from(Signal::new(queue, unique_key.into(), name, &body)).check()?;
        let row = json!({"queue": queue, "body": body, "options": {"signal": {"unique": unique_key, "name": name}}});
        insert(vec![row], execute).await
    }
}

async fn insert<T, E: Into<DriverError>, F: Future<Output = Result<T, E>>>(
    rows: Vec<Value>,
    execute: impl FnOnce(&'static str, String) -> F,
) -> Result<(), Error> {
    // Postgres would abort the whole transaction.
    if rows.iter().any(has_zero_byte) {
        return Err(Error::invalid("a name, a key or a header has a zero byte, which Postgres cannot store"));
    }
    let parameter = Value::Array(rows).to_string();
    execute(INSERT, parameter).await.map(drop).map_err(|error| Error::Outbox(error.into()))
}

fn has_zero_byte(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains('\0'),
        Value::Object(members) => members.iter().any(|(name, value)| name.contains('\0') || has_zero_byte(value)),
        _ => false,
    }
}

/// The options have the names of the route `queue/send`. Those that nobody has set are left out.
fn row_of(job: Submit) -> Value {
    let message = job.enqueue.options.unwrap_or_default();
    let headers = Map::from_iter(job.headers.into_iter().map(|header| (header.name, header.value.into())));
    let options = [
        ("priority", json!(message.priority)),
        ("key", json!(message.key)),
        ("tenant", json!(message.tenant)),
        ("delay_ms", json!(message.delay_ms)),
        ("at_ms", json!(message.at_ms)),
        ("ttl_ms", json!(message.ttl_ms)),
        ("dedup_id", json!(message.dedup_id)),
        ("max_deliveries", json!(message.max_deliveries)),
        ("back_off", json!(message.back_off.map(json_of_back_off))),
        ("headers", json!(headers)),
        ("unique", json!(job.unique.map(|unique| json!({"key": unique.key, "replace": unique.replace})))),
        ("keep_ms", json!(job.keep_ms)),
    ];
    let unset = [json!(null), json!(0), json!(""), json!({})];
    let chosen = Value::from_iter(options.into_iter().filter(|(_, value)| !unset.contains(value)));
    json!({"queue": job.enqueue.queue, "body": String::from_utf8_lossy(&job.enqueue.body), "options": chosen})
}

fn json_of_back_off(back_off: BackOff) -> Value {
    match back_off {
        BackOff::None => json!({"fixed_ms": 0}),
        BackOff::Fixed { ms } => json!({"fixed_ms": ms}),
        BackOff::Linear { step_ms, max_ms } => json!({"linear": {"step_ms": step_ms, "max_ms": max_ms}}),
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => {
            json!({"exponential": {"first_ms": first_ms, "max_ms": max_ms, "jitter_percent": jitter_percent}})
        }
    }
}
