//! The application's hit ratio: how many of its reads find a value, wherever that comes from.

use trine_primitives::ids::GroupId;
use trine_protocol::cache::{CopyGot, Got};
use trine_protocol::{Request, Response};
use trine_telemetry::metrics;

use super::Router;

impl Router {
    /// Counts the reads of client-side caches that a request reports. Returns whether the answer to the request counts.
    pub(super) fn note_reads(&self, request: &Request) -> bool {
        match request {
            Request::ReportCopies(report) => {
                metrics::node().count_reads(true, report.found.into());
                metrics::node().count_reads(false, report.missing.into());
                false
            }
            // Clients read a key before they ask to fill it, and that is one miss.
            Request::GetOrFill(get) => !self.lines.has_absence(GroupId(self.ring.group_of_key(&get.key)), &get.key),
            _ => true,
        }
    }
}

/// Counts the reads in an answer.
pub(super) fn count(response: &Response) {
    let one = |got: &Got| metrics::node().count_reads(got.value.is_some(), 1);
    match response {
        Response::Get(got) | Response::GetCopy(CopyGot { got, .. }) => one(got),
        Response::MultiGet(all) => all.results.iter().flatten().for_each(one),
        Response::GetOrFill(filling) => metrics::node().count_reads(filling.found.is_some(), 1),
        _ => {}
    }
}
