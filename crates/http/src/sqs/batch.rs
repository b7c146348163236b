//! The entries of a batch, and the answer with the result of each.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::fault::{Fault, Kind};
use super::input::Input;
use super::output::object;
use super::queue::{NAME_RULE, is_word};

pub(super) const ENTRIES_MAX: usize = 10;

/// The result of each entry: its members beside the id, or null.
pub(super) type Results = Vec<Result<Value, Fault>>;

/// Reads the entries, whose element in the Query protocol has this name.
pub(super) fn entries<'a>(input: Input<'a>, element: &str) -> Result<Vec<Input<'a>>, Fault> {
    let entries = input.list("Entries", element);
    match entries.len() {
        0 => return Err(Kind::EmptyBatch.of("a batch needs at least one entry")),
        1..=ENTRIES_MAX => {}
        count => {
            return Err(Kind::TooManyEntries.of(format!("the batch has {count} entries, {ENTRIES_MAX} are allowed")));
        }
    }
    let mut ids = BTreeSet::new();
    for entry in &entries {
        let id = entry.text("Id")?.filter(|id| is_word(id));
        let id = id.ok_or_else(|| Kind::InvalidEntryId.of(format!("the Id of an entry has {NAME_RULE}")))?;
        if !ids.insert(id) {
            return Err(Kind::IdsNotDistinct.of(format!("two entries have the Id {id}: give each its own")));
        }
    }
    Ok(entries)
}

/// Puts the outcomes of the valid entries between the faults of the others.
pub(super) fn merge<T>(
    checked: Vec<Result<T, Fault>>,
    outcomes: impl IntoIterator<Item = Result<Value, Fault>>,
) -> Results {
    let mut outcomes = outcomes.into_iter();
    checked.into_iter().filter_map(|entry| entry.map_or_else(|fault| Some(Err(fault)), |_| outcomes.next())).collect()
}

/// The answer of an action with one entry.
pub(super) fn single(mut results: Results) -> Result<Value, Fault> {
    results.pop().expect("each entry has a result")
}

pub(super) fn answer(entries: &[Input<'_>], results: Results) -> Value {
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (Input(entry), result) in entries.iter().zip(results) {
        match result {
            Ok(mut members) => {
                members["Id"] = entry["Id"].clone();
                successful.push(members);
            }
            Err(Fault { kind, message }) => {
                failed.push(json!({ "Id": entry["Id"], "SenderFault": true, "Code": kind.code(), "Message": message }));
            }
        }
    }
    object([("Successful", successful.into()), ("Failed", failed.into())])
}
