//! Asks other groups about the jobs that have moved there.

use trine_primitives::ledger::Identity;
use trine_protocol::Error;

use super::Next;
use super::link::Link;
use crate::request::transfer::{DueTraces, Excess, Query, Step};

/// The pause between two polls while an identity is over its quota, or its jobs keep moving.
const QUOTA_POLL_MS: u64 = 250;

/// Removes the traces of the jobs that a queue no longer knows: see `jobs::moves::traces`.
pub(super) async fn check_traces(link: &Link<'_>, queue: &str) -> Result<Next, Error> {
    let DueTraces { rows, new_ids } = link.read(Query::Traces { queue: queue.to_owned() }).await?;
    if rows.is_empty() {
        return Ok(Next::Done);
    }
    let gone = link.to(queue).read(Query::Gone { queue: queue.to_owned(), ids: new_ids }).await?;
    link.tell(Step::RenewTraces { rows, gone }).await?;
    Ok(Next::Pause(0))
}

/// Updates by how much an identity is over its quotas in another group: see `store::excess`.
pub(super) async fn poll_quota(link: &Link<'_>, identity: &Identity, group: u32) -> Result<Next, Error> {
    let known: Option<(Excess, u64)> = link.read(Query::KnownExcess { identity: identity.clone(), group }).await?;
    let Some((known, version)) = known else { return Ok(Next::Done) };
    // An identity that the access file no longer has can send nothing anyway.
    let payer = link.cluster.authorize(identity, &[]).unwrap_or_default();
    let other = Link { cluster: link.cluster, group };
    let (excess, mut further_groups): (Excess, Vec<u32>) = other.read(Query::Excess { payer }).await?;
    further_groups.retain(|further| *further != link.group);
    if excess != known || excess == Excess::default() {
        link.tell(Step::SetExcess { identity: identity.clone(), group, version, excess, further_groups }).await?;
    }
    Ok(Next::Pause(QUOTA_POLL_MS))
}
