//! One measure for dead, hanging and full nodes, and for replicas that do not keep up: how long they have not been
//! steadily useful.
//!
//! A trouble begins when something has not been useful for [`AWAY_US`]. It ends only after `calm_us` without such a
//! gap, so a node that comes and goes does not start the time again. Gaps are measured by the leader's running time, so
//! its own pause causes none. The beginning is a log time, which the next leader can continue from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{GroupId, NodeId};

use super::Table;
use super::supervisor::{AWAY_US, Facts};

/// A trouble gets into the table after this long, so that an ordinary restart causes no entry.
const STORED_AFTER_US_MAX: u64 = 10_000_000;

/// What keeps copies from being useful.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Trouble {
    /// The node is silent, or its disk hangs.
    Down(NodeId),
    /// The node is above the upper watermark.
    Full(NodeId),
    /// The replica does not keep up with its leader.
    Behind(GroupId, NodeId),
}

impl Trouble {
    pub(super) fn node(self) -> NodeId {
        let (Self::Down(node) | Self::Full(node) | Self::Behind(_, node)) = self;
        node
    }
}

/// The timers of everything that the leader watches.
#[derive(Debug, Default)]
pub(super) struct Troubles(BTreeMap<Trouble, Timer>);

#[derive(Debug)]
struct Timer {
    useful_us: u64,
    /// When the last gap was seen.
    gap_us: u64,
    /// None while there is no trouble.
    began_log_ms: Option<u64>,
}

impl Troubles {
    /// Takes an observation: `useful_us` is when the thing was last seen to be useful, and None if it is not. During a
    /// gap, returns how long the trouble has lasted.
    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        table: &Table,
        trouble: Trouble,
        useful_us: Option<u64>,
    ) -> Option<u64> {
        let Facts { now_us, log_ms, timing, .. } = facts;
        let timer = self.0.entry(trouble).or_insert_with(|| {
            let stored =
                table.marks.troubles.iter().find(|(other, _)| *other == trouble).map(|(_, began_ms)| *began_ms);
            let is_dead = matches!(trouble, Trouble::Down(node) if table.dead.contains(&node));
            Timer {
                useful_us: useful_us.unwrap_or(now_us),
                gap_us: now_us,
                began_log_ms: stored.or(is_dead.then_some(log_ms)),
            }
        });
        timer.useful_us = useful_us.unwrap_or(timer.useful_us);
        let useless_us = now_us - timer.useful_us;
        if useless_us < AWAY_US {
            timer.began_log_ms.take_if(|_| now_us >= timer.gap_us + timing.calm_us && timer.useful_us > timer.gap_us);
            return None;
        }
        timer.gap_us = now_us;
        let began_ms = *timer.began_log_ms.get_or_insert(log_ms.saturating_sub(useless_us / 1_000));
        Some(log_ms.saturating_sub(began_ms) * 1_000)
    }

    pub(super) fn has(&self, trouble: Trouble) -> bool {
        self.0.get(&trouble).is_some_and(|timer| timer.began_log_ms.is_some())
    }

    pub(super) fn retain(&mut self, is_watched: impl Fn(Trouble) -> bool) {
        self.0.retain(|trouble, _| is_watched(*trouble));
    }

    /// The troubles for the table.
    pub(super) fn lasting(
        &self,
        Facts { now_us, log_ms, timing, .. }: Facts<'_>,
        table: &Table,
    ) -> Vec<(Trouble, u64)> {
        let stored_after_ms = STORED_AFTER_US_MAX.min(timing.dead_after_us / 4) / 1_000;
        let lasting = self.0.iter().filter_map(|(trouble, timer)| {
            let entry = (*trouble, timer.began_log_ms?);
            let is_due = timer.gap_us == now_us && log_ms >= entry.1 + stored_after_ms;
            (is_due || table.marks.troubles.contains(&entry)).then_some(entry)
        });
        lasting.collect()
    }
}
