//! The state by which the model tells two homes apart: everything that a later step can depend on. Every field is named
//! here, so that a new one does not compile until someone has decided whether it belongs.

use std::hash::{Hash, Hasher};

use super::Home;

impl Hash for Home {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            node,
            term,
            config: _,
            elected_us,
            last_transaction,
            leases,
            directory,
            last_recalled,
            busy,
            fill_deadlines,
            redis,
            stage,
            batches,
            eviction,
        } = self;
        (node, term, elected_us, last_transaction, eviction).hash(hasher);
        (leases, directory, last_recalled, busy, fill_deadlines, redis, stage, batches).hash(hasher);
    }
}
