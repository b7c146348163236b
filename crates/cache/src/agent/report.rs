//! Tells the home which lines this node has evicted, and which its readers hit. The home then forgets the copies, and
//! keeps the values that are in use when main memory is full. A report that is lost costs only that.

use super::{Agent, AgentTurn};
use crate::message::{ToHome, fingerprint};

/// Evicted keys in one report.
const EVICTED_MAX: usize = 256;
/// Lines that one report scans for hits.
const SCAN_MAX: usize = 2_048;

/// What the next report says.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Report {
    evicted: Vec<String>,
    /// The index in the table of eviction at which the search for hits goes on.
    hand: usize,
}

impl Agent {
    /// Reports reads that no line has seen.
    pub fn report_reads(&mut self, turn: &mut AgentTurn<'_>, keys: &[&String]) {
        let Some(tag) = self.valid_tag(turn.now_us).filter(|_| self.features.sends_reports && !keys.is_empty()) else {
            return;
        };
        let (request, used) = (self.next_request(), keys.iter().map(|key| fingerprint(key)).collect());
        turn.out.to_home.push(ToHome::Report { request, tag, evicted: Vec::new(), used });
    }

    pub(super) fn note_evicted(&mut self, turn: &mut AgentTurn<'_>, key: String) {
        if self.features.sends_reports {
            self.report.evicted.push(key);
        }
        if self.report.evicted.len() >= EVICTED_MAX {
            self.send_report(turn);
        }
    }

    pub(super) fn send_report(&mut self, turn: &mut AgentTurn<'_>) {
        let mut evicted = std::mem::take(&mut self.report.evicted);
        let Some(tag) = self.valid_tag(turn.now_us).filter(|_| self.features.sends_reports) else { return };
        // Without a slot the node takes no copy but by a later request than this report.
        evicted.retain(|key| self.lines.get(key).is_none());
        let mut used = Vec::new();
        self.lines.order().take_hits(&mut self.report.hand, SCAN_MAX, |key| used.push(fingerprint(key)));
        if !evicted.is_empty() || !used.is_empty() {
            let request = self.next_request();
            turn.out.to_home.push(ToHome::Report { request, tag, evicted, used });
        }
    }
}
