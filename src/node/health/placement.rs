//! The placement of the replicas as this node shows it, to clients and in its metrics.

use std::sync::Arc;

use trine_protocol::cluster::PlacementShown;
use trine_runtime::mutex::Mutex;
use trine_telemetry::metrics;

use crate::node::peers::standing::Standing;

/// The description of the newest roster, with that roster's version. Any client may ask for it, and a long plan takes
/// milliseconds to compute.
#[derive(Debug, Default)]
pub(crate) struct ShownPlacement(Mutex<Option<(u64, Arc<PlacementShown>)>>);

impl Standing {
    pub(crate) fn placement(&self) -> Arc<PlacementShown> {
        let roster = self.roster.borrow().clone();
        let known = self.shown_placement.0.lock().clone();
        if let Some((_, shown)) = known.filter(|(version, _)| *version == roster.version) {
            return shown;
        }
        let groups = self.ask(|peers, _, _| peers.start().flags.groups);
        let shown = Arc::new(roster.show_placement(groups, self.copies_meant()));
        *self.shown_placement.0.lock() = Some((roster.version, Arc::clone(&shown)));
        shown
    }

    /// Each node reports on itself and its own zone, so a scraper's label for the node names the one that is meant.
    pub(crate) fn update_placement_metrics(&self) {
        let shown = self.placement();
        let (node, zone) = (self.ask(|peers, _, _| peers.start().flags.node), &self.zone);
        let own = shown.nodes.iter().find(|placed| placed.node == node.as_str());
        let set = |name, count: usize| metrics::gauge(name, &[]).set(count as f64);
        set("trine_placement_replicas", own.map_or(0, |own| own.replicas as usize));
        set("trine_placement_moves", shown.planned.len() + usize::from(shown.moving.is_some()));
        set("trine_placement_paused", usize::from(shown.state == "paused"));
        let critical = shown.groups.iter().filter(|group| group.critical_zones.contains(zone)).count();
        metrics::gauge("trine_placement_zone_critical_groups", &[zone]).set(critical as f64);
        for group in &shown.groups {
            metrics::gauge("trine_placement_missing_copies", &[&group.group.to_string()]).set(group.missing_copies);
        }
    }
}
