//! The leader of group 0 decides which nodes hold which group: it gives the nodes' reports to the planner, and proposes
//! the planner's tables. See [`placement`](crate::placement).
//!
//! The planner's clock is `running_us`, the time for which this replica has run. By the monotonic clock, a leader that
//! was paused would take all other nodes for dead.

use std::sync::Arc;

use trine_primitives::ids::NodeId;
use trine_primitives::record;

use crate::cluster::placement::supervisor::Facts;
use crate::cluster::placement::{NodeReport, Table, check_zone};
use crate::group::Group;
use crate::leader::Leadership;
use crate::machine::command::Command;
use crate::step::Step;

impl Leadership {
    pub(crate) fn hear_report(&mut self, group: &Group, from: NodeId, report: NodeReport, running_us: u64) {
        if check_zone(&report.zone).is_ok() {
            self.supervisor.hear(running_us, &group.roster, from, report);
        }
    }

    pub(super) fn propose_table(&mut self, group: &mut Group, step: &Step, running_us: u64) {
        if !group.plans_placement() || !group.leads() || !group.is_settled() {
            return;
        }
        let first = if group.roster.table.is_none() { group.first_table(&group.roster) } else { None };
        let (roster, shortages, timing) = (&group.roster, &group.shortages, &group.setup.timing);
        let supervisor = &mut self.supervisor;
        let is_due = running_us >= supervisor.due_us || roster.table.as_ref().is_some_and(|table| table.is_outdated);
        if !is_due || group.machine.applied().index < supervisor.proposed {
            return;
        }
        supervisor.due_us = running_us + timing.resend_us;
        let facts = Facts { now_us: running_us, log_ms: group.raft.log_time_ms(step.now), roster, shortages, timing };
        let next = match &roster.table {
            Some(table) => supervisor.decide(facts, table),
            None => first.map(|table| Table { is_inherited: true, ..table }),
        };
        if let Some(table) = next {
            let command = Command::Place(roster.version, Arc::new(table));
            // If the log is full, the next decision has the same result.
            supervisor.proposed = group.raft.propose(step.now, record::encode(&command).into()).unwrap_or(0);
        }
    }
}
