//! Conditions of writes: the key has a certain version, the key is absent, or the fill lease is still valid.

use std::collections::BTreeMap;

use trine_protocol::cache::Version;

use crate::checker::Check;

/// The conditional writes of one key that were executed.
#[derive(Debug, Default)]
pub(super) struct Conditions {
    /// Each compare-and-swap: the version that it found and the one that it wrote. No version may lie between them.
    swaps: Vec<(Version, Version)>,
    /// How many writes of the key were sent so far.
    sent: u64,
    /// For each write without a verdict: how many were sent before it.
    starts: BTreeMap<u64, u64>,
    /// For each fill lease: how many writes had been sent when it was granted.
    grants: BTreeMap<u64, u64>,
    /// For each acknowledged write: how many were sent before it, and its version.
    done: Vec<(u64, Version)>,
    /// For each fill: how many writes had been sent when its lease was granted, and its version.
    fills: Vec<(u64, Version)>,
}

impl Conditions {
    /// A write is sent.
    pub(super) fn sent(&mut self, number: u64) {
        self.starts.insert(number, self.sent);
        self.sent += 1;
    }

    /// A write has ended; `written` is its version if it was executed.
    pub(super) fn ended(&mut self, number: u64, written: Option<Version>) -> Check {
        let Some(start) = self.starts.remove(&number) else { return Ok(()) };
        let Some(version) = written else { return Ok(()) };
        self.done.push((start, version));
        let overwrote = self.fills.iter().find(|(grant, fill)| *grant <= start && version < *fill);
        match overwrote {
            Some((_, fill)) => {
                Err(format!("{version:?} was written after a fill lease was granted, and filled over as {fill:?}"))
            }
            None => Ok(()),
        }
    }

    /// A fill lease was granted.
    pub(super) fn granted(&mut self, token: u64) {
        self.grants.insert(token, self.sent);
    }

    /// A fill was executed under its lease.
    pub(super) fn filled(&mut self, token: u64, version: Version) -> Check {
        let Some(grant) = self.grants.get(&token).copied() else {
            return Err(format!("{version:?} was filled under lease {token}, which was given to nobody"));
        };
        self.fills.push((grant, version));
        match self.done.iter().find(|(start, other)| grant <= *start && *other < version) {
            Some((_, other)) => {
                Err(format!("{other:?} was written after a fill lease was granted, and filled over as {version:?}"))
            }
            None => Ok(()),
        }
    }

    /// A compare-and-swap was executed.
    pub(super) fn swapped<'a>(
        &mut self,
        from: Version,
        to: Version,
        mut known: impl Iterator<Item = &'a Version>,
    ) -> Check {
        self.swaps.push((from, to));
        match known.find(|version| from < **version && **version < to) {
            Some(between) => Err(format!("a swap replaced {from:?} by {to:?}, but {between:?} was between them")),
            None => Ok(()),
        }
    }

    /// Somebody saw that version.
    pub(super) fn seen(&self, version: Version) -> Check {
        match self.swaps.iter().find(|(from, to)| *from < version && version < *to) {
            Some((from, to)) => Err(format!("a swap replaced {from:?} by {to:?}, but {version:?} was between them")),
            None => Ok(()),
        }
    }
}
