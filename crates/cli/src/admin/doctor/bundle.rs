//! The file for support: the findings, and the statuses and vitals behind them, as JSON that its sender can read first.
//!
//! Nothing has to be removed from it, because the doctor asks for no body, value, log line, flag or variable.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use serde_json::{Value, json};
use trine_runtime::clock;

use super::Visit;
use crate::terminal::Failure;

/// Adds the evidence to the object of `--json`.
pub(super) fn with_evidence(mut object: Value, visit: &Visit) -> Value {
    let nodes = visit.answers.iter().map(|(node, answer)| {
        let error = answer.as_ref().err().map(ToString::to_string);
        json!({ "node": node, "error": error, "status": answer.as_ref().ok(), "vitals": visit.vitals.get(node) })
    });
    object["version"] = env!("CARGO_PKG_VERSION").into();
    object["at_ms"] = clock::wall_ms().into();
    object["nodes"] = nodes.collect();
    object
}

/// Returns the name of the file. Replaces no file.
pub(super) fn write(path: Option<PathBuf>, object: &Value) -> Result<String, Failure> {
    let path = path.unwrap_or_else(|| format!("trine-doctor-{}.json", object["at_ms"]).into());
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    file.and_then(|mut file| file.write_all(format!("{object:#}\n").as_bytes())).map_err(|error| {
        let hint = if error.kind() == ErrorKind::AlreadyExists { "; name a file that does not exist yet" } else { "" };
        Failure::failed(format!("--bundle {}: {error}{hint}", path.display()))
    })?;
    Ok(path.display().to_string())
}
