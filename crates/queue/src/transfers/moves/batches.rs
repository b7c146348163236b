//! Sends one batch to its target, and settles it with the verdict.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::Index;
use trine_primitives::ledger::Payer;
use trine_primitives::record::job_value_id;
use trine_protocol::placement::partition;
use trine_protocol::queue::{BatchMessage, EnqueueBatch, Header, JobPlace, MessageContent};
use trine_protocol::{Error, ErrorCode, Reason};

use crate::request::transfer::{BatchId, JobRecord, Move, MoveKind, Outgoing, Piece, Query, Standing, Step, Verdict};
use crate::request::{CopyKind, past};
use crate::transfers::link::{Contents, Link};

/// Ends a batch. The `known` contents save reading its bodies a second time.
pub(super) async fn send(
    link: &Link<'_>,
    of: &Move,
    id: BatchId,
    to: &str,
    known: Option<&mut Contents>,
    is_admitted: bool,
    needs_standings: bool,
) -> Result<Verdict, Error> {
    // Only now can the jobs no longer change, so their records are read after they have departed.
    let query = Query::Batch { id, with_contents: known.is_none() };
    let (outgoing, mut read): (Vec<Outgoing>, _) = link.read_with_contents(query).await?;
    let (jobs, messages) = pack(of, outgoing, known.unwrap_or(&mut read), link.cluster.wall_ms());

    let standings = if needs_standings { ask_for_standings(link, &jobs, &messages, to).await? } else { Vec::new() };

    let target = link.to(to);
    let arrive = |jobs| Step::Arrive { from: link.group, id, of: of.clone(), jobs, standings: standings.clone() };
    let messages = (!messages.is_empty()).then(|| EnqueueBatch::new(to, messages));
    let deliver = async {
        if jobs.iter().any(|job| job.pieces.is_some()) {
            send_pieces(link, &target, id).await?;
        }
        target.deliver(arrive(jobs), messages, Payer::default(), is_admitted).await
    };
    let verdict: Verdict = match deliver.await {
        // A group that is short of disk space lets no messages into its log. The batch still needs a verdict, so that
        // its jobs can go back, and gets one without them.
        Err(error) if error.code == ErrorCode::QueueFull || error.reason() == Some(Reason::ShortOfSpace) => {
            Verdict { error: Some(error), ..target.apply(arrive(Vec::new())).await? }
        }
        result => result?,
    };
    let other_group = Some(target.group).filter(|group| *group != link.group);
    link.tell(Step::Settle { id, verdict: verdict.clone(), other_group }).await?;
    Ok(verdict)
}

/// Sends the data of a batch's jobs ahead of them.
async fn send_pieces(source: &Link<'_>, target: &Link<'_>, id: BatchId) -> Result<(), Error> {
    let mut from = (0, 0);
    loop {
        let (pieces, mut contents): (Vec<Piece>, _) = source.read_with_contents(Query::Pieces { id, from }).await?;
        let Some(last) = pieces.last() else { return Ok(()) };
        from = (last.job, last.position + 1);
        // A value is missing if the batch has ended meanwhile. The target takes no job that lacks a piece.
        let with_bytes = |piece: Piece| match piece.value {
            Some(value) => Some((piece, contents.remove(&job_value_id(value.number))?.body)),
            None => Some((piece, Bytes::new())),
        };
        let pieces = pieces.into_iter().filter_map(with_bytes).collect();
        target.tell(Step::Stage { from: source.group, id, pieces }).await?;
    }
}

/// Asks about the unique jobs that return to their queue, under the name `to`. Only the partition that each has left
/// knows whether a newer edit has come there.
async fn ask_for_standings(
    link: &Link<'_>,
    jobs: &[JobRecord],
    messages: &[BatchMessage],
    to: &str,
) -> Result<Vec<(Index, Standing)>, Error> {
    fn whole(name: &str) -> &str {
        partition(name).map_or(name, |(whole, _)| whole)
    }
    // For each name: the ids that the jobs have at the source, and those that they had under that name.
    let mut by_former_name = BTreeMap::<String, (Vec<Index>, Vec<Index>)>::new();
    for (job, message) in jobs.iter().zip(messages) {
        let is_unique = message.job.as_ref().is_some_and(|job| job.unique.is_some())
            || Header::find(&message.headers, Header::UNIQUE).is_some();
        if is_unique && let Some(former) = JobPlace::earlier(&message.headers).find(|it| whole(&it.queue) == whole(to))
        {
            let (at_source, former_ids) = by_former_name.entry(former.queue).or_default();
            at_source.push(job.id);
            former_ids.push(former.id);
        }
    }
    let mut standings = Vec::new();
    for (queue, (at_source, ids)) in by_former_name {
        let answers: Vec<Standing> = link.to(&queue).read(Query::Standings { queue, ids, to: to.to_owned() }).await?;
        standings.extend(at_source.into_iter().zip(answers));
    }
    Ok(standings)
}

fn pack(
    of: &Move,
    outgoing: Vec<Outgoing>,
    contents: &mut Contents,
    wall_ms: u64,
) -> (Vec<JobRecord>, Vec<BatchMessage>) {
    let kind = if of.kind == MoveKind::DeadLetters { CopyKind::DeadLetter } else { CopyKind::Task };
    let pack_one = |outgoing: Outgoing| {
        let Outgoing {
            mut moving,
            ttl_ms,
            at_ms,
            delay_ms,
            payer,
            step_details,
            is_given_up,
            is_result_unstored,
            pieces,
            is_copy,
        } = outgoing;
        let MessageContent { id, body, headers } = contents.remove(&moving.message.id)?;
        let record = JobRecord {
            id,
            token: moving.message.token,
            payer,
            steps: moving.steps.take(),
            step_details,
            is_given_up,
            is_result_unstored,
            pieces,
            is_copy,
        };
        moving.message.body = body;
        moving.message.attributes.headers = headers;
        let (mut message, past) = past::for_target(&of.queue, kind, moving, wall_ms);
        // To its consumer, a message that goes on to its partition has not moved.
        if of.kind != MoveKind::ToPartitions {
            message.headers.extend(past);
        }
        if ttl_ms > 0 || at_ms > 0 || delay_ms > 0 {
            let options = message.options.get_or_insert_default();
            options.ttl_ms = ttl_ms;
            options.at_ms = at_ms;
            options.delay_ms = delay_ms;
        }
        Some((record, message))
    };
    outgoing.into_iter().map_while(pack_one).unzip()
}
