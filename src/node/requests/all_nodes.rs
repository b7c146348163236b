//! The requests that this node passes on to all others, because its client may reach only this one.

use std::collections::BTreeMap;

use trine_gateway::Gateway;
use trine_gateway::inquiry::{Inquired, Question};
use trine_protocol::cluster::{BackupNoted, Examined, HoldMoves, MovesHeld, NoteBackup, Surveyed};
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, Response};
use trine_runtime::clock;

use super::{NodeGateway, NodeInfo};
use crate::node::health::timeline;

impl NodeGateway {
    pub(super) async fn survey(self) -> Result<Response, Error> {
        let Inquired { reports } = self.inquire(Question::Status).await?;
        Ok(Response::Survey(Surveyed {
            nodes: reports.into_iter().map(|report| report.status).collect(),
            older: Vec::new(),
        }))
    }

    pub(super) async fn examine(self) -> Result<Response, Error> {
        let reports = self.inquire(Question::Activity).await?.reports.into_iter();
        let vitals: BTreeMap<_, _> =
            reports.filter_map(|report| Some((report.status.node, report.activity?.vitals))).collect_by_insert();
        let vitals = serde_json::to_string(&vitals).expect("names and numbers have a JSON form");
        Ok(Response::Examine(Examined { vitals }))
    }

    pub(super) async fn timeline(self, since_ms: u64) -> Result<Response, Error> {
        let wall_ms = clock::wall_ms();
        let reports = self.inquire(Question::Timeline(since_ms)).await?.reports;
        let nodes = Vec::from_iter(reports.into_iter().filter_map(|report| report.timeline));
        Ok(Response::ShowTimeline(timeline::merge(&nodes, wall_ms)))
    }

    pub(super) async fn note_backup(self, note: NoteBackup) -> Result<Response, Error> {
        let NodeInfo { examiner, others, identity, .. } = &self.router.node;
        let question = Question::Note(note.clone());
        let (kept, _) = tokio::join!(examiner.note_backup(&note), others.survey(identity, &question));
        kept.map(|()| Response::NoteBackup(BackupNoted {}))
    }

    pub(super) async fn hold_moves(self, hold: HoldMoves) -> Result<Response, Error> {
        let mut indexes = vec![0; self.router.groups.len()];
        for report in self.inquire(Question::Hold(hold)).await?.reports {
            for (index, group) in indexes.iter_mut().zip(&report.status.groups) {
                *index = group.applied_index.max(*index);
            }
        }
        Ok(Response::HoldMoves(MovesHeld { indexes }))
    }
}
