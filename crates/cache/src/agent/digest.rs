//! The state by which the model tells two agents apart: everything that a later step can depend on, and nothing else.
//!
//! Left out are settings, statistics, whatever the slots say already, the auditor, the history, the order of eviction,
//! and the numbers of journal records, of which only the order matters. Every field is named here, so that a new one
//! does not compile until someone has decided whether it belongs.

use std::hash::{Hash, Hasher};

use super::Agent;

impl Hash for Agent {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            group: _,
            node,
            incarnation,
            config: _,
            features: _,
            lease,
            lines,
            callers,
            written_epochs: _,
            last_request,
            journaled: _,
            flushing,
            draining,
            full_write_backs,
            fill_waiters,
            granted_fills,
            unused_fills,
            released,
            release_us,
            counts: _,
            audit: _,
            history: _,
            report,
        } = self;
        (
            node,
            incarnation,
            lease,
            callers,
            last_request,
            draining,
            full_write_backs,
            fill_waiters,
            granted_fills,
            unused_fills,
            released,
            release_us,
        )
            .hash(hasher);
        report.hash(hasher);
        for (key, slot) in lines.iter() {
            (key, &slot.state, &slot.waiting, slot.due_us).hash(hasher);
        }
        for (_, key) in flushing {
            key.hash(hasher);
        }
    }
}
