//! Stores the outcomes of a map in the steps of its caller. `joins::maps` has them until then.
//!
//! Each page but the last becomes a step of its own. The last one is the result of the map's step, with the names of
//! the others.

use trine_primitives::ids::Index;
use trine_protocol::queue::StepKind;
use xxhash_rust::xxh3::xxh3_64;

use super::Steps;
use super::step::{OVERHEAD_BYTES, Step};
use crate::request::transfer::CallState;
use crate::store::Store;

impl Steps {
    /// Takes a page of outcomes for the map at a position. Returns the map's result once that is settled.
    pub(super) fn take_outcomes(
        &mut self,
        store: &Store,
        (id, position): (Index, usize),
        (from, list, next): (u32, &str, Option<u32>),
    ) -> Option<CallState> {
        let map = self.step(id, position);
        // A former leader may bring a page again.
        if from != map.details.call.next_place {
            return None;
        }
        let prefix = format!("trine:map:{:016x}:", xxh3_64(map.details.watched_key.as_bytes()));
        let Some(next) = next else {
            let names = self.of_job(id).map(|step| &step.name).filter(|name| name.starts_with(&prefix));
            let pages = serde_json::to_string(&Vec::from_iter(names)).expect("texts have a form in JSON");
            let value = format!(r#"{{"pages":{pages},"outcomes":{list}}}"#);
            return Some(CallState::Done { value: Some(value), cached_as: None });
        };
        let limits = store.rules.step_limits();
        let name = format!("{prefix}{from}");
        let bytes = self.bytes_of(id) + OVERHEAD_BYTES + name.len() + list.len();
        if self.count_of(id) >= limits.count || bytes > limits.bytes {
            return Some(CallState::Done { value: None, cached_as: None });
        }
        let now_ms = store.time.now.log_ms;
        let mut page = Step::new(StepKind::Run, &name, now_ms, 0);
        page.finish(list, now_ms);
        self.add_unchecked(store, id, page);
        self.edit(id, position, |map| map.details.call.next_place = next);
        None
    }
}
