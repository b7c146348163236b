//! The way from HTTP to the clock of an ephemeral node. One task of the node takes the requests in turn, so an advance
//! completes even if its client leaves.

use tokio::sync::{mpsc, oneshot};
use trine_protocol::{Error, ErrorCode};

/// The sum of all advances: 100 years, which every timestamp and expiry can hold.
pub const AHEAD_MS_MAX: u64 = 36_525 * 24 * 60 * 60 * 1_000;

/// The clock after an advance.
#[derive(Debug)]
pub struct Advanced {
    pub now_ms: u64,
    pub ahead_ms: u64,
}

type Asked = (u64, oneshot::Sender<Result<Advanced, Error>>);

/// The node's end: the milliseconds of each request, and where its answer goes.
pub type Advances = mpsc::Receiver<Asked>;

/// Moves the clock of an ephemeral node.
#[derive(Clone, Debug)]
pub struct TestClock(mpsc::Sender<Asked>);

impl TestClock {
    pub fn new() -> (Self, Advances) {
        let (requests, advances) = mpsc::channel(1);
        (Self(requests), advances)
    }

    pub async fn advance(&self, by_ms: u64) -> Result<Advanced, Error> {
        let (answer, answered) = oneshot::channel();
        // A failure drops `answer`.
        drop(self.0.send((by_ms, answer)).await);
        answered.await.unwrap_or_else(|_| Err(Error::new(ErrorCode::ShuttingDown, "the node is shutting down")))
    }
}
