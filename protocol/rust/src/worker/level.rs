//! Keeps a worker from taking jobs of a cluster that could not store their steps, or accept its reports.

use std::time::Duration;

use tokio::time::sleep;
use trine_protocol::Error;
use trine_protocol::client::Client;
use trine_protocol::command::LEVEL_MIN;

use crate::retry::until_answered;

const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// A node may learn of a new level a moment after the others, so one answer with a low level settles nothing.
const LOW_ANSWERS_MAX: u32 = 10;

/// What a node knows of the cluster's feature level.
struct Known {
    level: u32,
    /// A node that is starting, or cut off, may not know the present level.
    is_ready: bool,
}

/// Waits until a node reports a level that is high enough. Fails if ready nodes keep reporting a lower one.
pub(super) async fn require(client: &Client) -> Result<(), Error> {
    require_of(|| async {
        let status = until_answered(|| client.status()).await?;
        Ok(Known { level: status.level, is_ready: status.groups.iter().all(|group| group.ready) })
    })
    .await
}

async fn require_of<F: Future<Output = Result<Known, Error>>>(mut ask: impl FnMut() -> F) -> Result<(), Error> {
    let mut low_answers = 0;
    while low_answers < LOW_ANSWERS_MAX {
        let Known { level, is_ready } = ask().await?;
        if level >= LEVEL_MIN {
            return Ok(());
        }
        low_answers += u32::from(is_ready);
        sleep(ASK_AGAIN_AFTER).await;
    }
    Err(Error::needs_level("the worker", LEVEL_MIN))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use trine_protocol::Reason;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cluster_below_the_level_is_refused_with_advice() {
        let error = require_of(|| ready(Ok(Known { level: LEVEL_MIN - 1, is_ready: true }))).await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::NeedsLevel));
        assert!(error.message.ends_with("upgrade the nodes first, then run `trine cluster upgrade`"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_not_ready_is_waited_for() {
        let starting = (0..100).map(|_| Known { level: 1, is_ready: false });
        let mut answers = starting.chain([1, LEVEL_MIN].map(|level| Known { level, is_ready: true }));
        assert_eq!(require_of(|| ready(Ok(answers.next().unwrap()))).await, Ok(()));
    }
}
