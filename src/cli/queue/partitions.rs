//! Finds the partitions of a queue, so that commands work by the queue's own name.
//!
//! The queue of that name has no messages. It refuses most requests with `QueuePartitioned`, which tells the number of
//! partitions. It accepts changes of its flow and its declaration without passing them on, so those commands ask first.
//!
//! # Caveats
//! - Partitions are in several groups, so no command is one step. One that fails half-way has to be repeated.
//! - A message that is sent between [`check_empty`] and the change stays in its partition.

use trine_protocol::client::Client;
use trine_protocol::queue::{QueueShown, Redrive, RedriveFilter};
use trine_protocol::{Error, ErrorCode};

use crate::cli::{Exit, Failure};
use crate::partitions::may_hide_them;
pub(super) use crate::partitions::{names, place, refused};

/// The number of partitions of a queue, if they may be why a message for it was refused.
pub(super) async fn of_refused<T>(client: &Client, queue: &str, answer: &Result<T, Error>) -> Option<u32> {
    if !may_hide_them(answer) {
        return refused(answer);
    }
    let policy = client.show_queue(queue).await.ok()?.policy?;
    Some(policy.partitions).filter(|count| *count > 1)
}

/// The names of the partitions of a queue that was shown.
pub(super) fn of_shown(queue: &str, shown: &QueueShown) -> Vec<String> {
    names(queue, shown.policy.as_ref().map_or(0, |policy| policy.partitions))
}

/// The same for a client that manages the queue, and may lack the grant to show it.
pub(super) async fn of_managed(
    client: &Client,
    queue: &str,
    shown: &Result<QueueShown, Error>,
) -> Result<Vec<String>, Error> {
    match shown {
        Ok(shown) => Ok(of_shown(queue, shown)),
        Err(error) if error.code == ErrorCode::Forbidden => {
            // No message has this id, so the redrive changes nothing. Its refusal tells the number.
            let filter = Some(RedriveFilter { ids: vec![u64::MAX], ..RedriveFilter::default() });
            let answer = client.redrive(Redrive { queue: queue.to_owned(), filter, count_max: 1, per_second: 0 }).await;
            match refused(&answer) {
                Some(count) => Ok(names(queue, count)),
                None => answer.map(|_| Vec::new()),
            }
        }
        Err(error) => Err(error.clone()),
    }
}

/// Refuses if one of these queues has a message: after a change of the partitions, nobody would receive it, or later
/// messages with its key would overtake it.
pub(super) async fn check_empty(client: &Client, queues: &[String]) -> Result<(), Failure> {
    for queue in queues {
        let line = client.show_queue(queue.as_str()).await?.line;
        let messages = line.ready + line.delayed + line.in_flight + line.dead;
        if messages > 0 {
            let why =
                format!("the partitions cannot change while '{queue}' has {messages} messages: consume or purge them");
            return Err(Failure::new(Exit::Refused, why));
        }
    }
    Ok(())
}
