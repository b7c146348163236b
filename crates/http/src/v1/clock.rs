//! The clock of an ephemeral node.

use trine_gateway::test_clock::{AHEAD_MS_MAX, Advanced};
use trine_protocol::{Error, ErrorCode};

use super::form::{Form, NUMBER, plain};
use super::shape::Kind;

const BY_MS: Form = plain(Kind::Integer { min: 0, max: AHEAD_MS_MAX as i64 });

routes! {
    /// Moves the clock of `trine up --ephemeral` forward, and waits for all that becomes due. Other nodes refuse.
    changes "/v1/clock/advance" {
        example: r#"{"by_ms": 600000}"#,
        request: AdvanceClockRequest(by_ms: u64) {
            *by_ms: BY_MS, "How far; 0 only waits for what is due already.";
        },
        answer: ClockAdvanced(advanced: Advanced) {
            now_ms: NUMBER, "The node's wall-clock time, in milliseconds since 1970.";
            ahead_ms: NUMBER, "The sum of all advances.";
        },
        execute: |caller| caller.node.options().clock.as_ref().ok_or_else(not_ephemeral)?.advance(by_ms).await?,
    }
}

fn not_ephemeral() -> Error {
    let what = "this node keeps real time: only a node of `trine up --ephemeral` moves its clock";
    Error::new(ErrorCode::InvalidArgument, what)
}
