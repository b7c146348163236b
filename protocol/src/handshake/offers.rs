//! What lets a new client send its first command right after the handshake: the node's status, and offers of sessions.
//!
//! Rust programs build [`Welcome`] and [`RequestHeader`] by naming their fields, so the fields that these have gained on
//! the wire are in types of their own. This module is for Trine's own crates, and may change in any release.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::Welcome;
use crate::cluster::NodeStatus;
use crate::codec;
use crate::command::RequestHeader;
use crate::frame::{Frame, HEADER_BYTES, Kind};
use crate::limits::HANDSHAKE_BYTES_MAX;

/// The timeout of every offered session, in milliseconds.
pub const OFFERED_SESSION_MS: u32 = 60_000;

/// A session that its first command opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOffer {
    /// The session's group.
    pub group: u32,
    /// Its id.
    pub session: u64,
    /// The value for [`FullHeader::opens`].
    pub opens: u64,
}

/// The last fields of a client's welcome.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Greeting {
    /// At most one for each group.
    pub offers: Vec<SessionOffer>,
    /// The answer that `Status` would get.
    pub status: Option<Box<NodeStatus>>,
}

/// A welcome, of which only the greeting is read.
#[derive(Deserialize)]
struct GreetingFields {
    _version: IgnoredAny,
    _node: IgnoredAny,
    _incarnation: IgnoredAny,
    _cluster_id: IgnoredAny,
    _groups: IgnoredAny,
    _limits: IgnoredAny,
    offers: Vec<SessionOffer>,
    status: Option<Box<NodeStatus>>,
}

impl Greeting {
    /// The frame of a welcome with this greeting. It lacks the status if that is too large for a handshake.
    pub fn to_frame(&self, welcome: &Welcome) -> Frame {
        let Welcome { version, node, incarnation, cluster_id, groups, limits } = welcome;
        let encode = |status: Option<&NodeStatus>| {
            codec::encode(&(version, node, incarnation, cluster_id, groups, limits, &self.offers, status))
        };
        let mut body = encode(self.status.as_deref());
        if HEADER_BYTES + body.len() > HANDSHAKE_BYTES_MAX {
            body = encode(None);
        }
        Frame::new(Kind::Welcome, body)
    }

    /// The greeting in a welcome. It is empty if the node has sent none.
    pub fn from_frame(frame: &Frame) -> Self {
        match codec::decode("Welcome", &frame.body) {
            Ok(GreetingFields { offers, status, .. }) => Self { offers, status },
            Err(_) => Self::default(),
        }
    }
}

/// The name in the hello of a health check. A node does not record it if such a client has no credentials.
pub const HEALTH_CHECK_NAME: &str = "trine-health";

/// The hint with which a node refuses a health check that has no credentials, so that it needs none.
pub fn health_hint(is_ready: bool) -> &'static str {
    if is_ready { "ready" } else { "not_ready" }
}

/// A [`RequestHeader`] with all the fields that it has on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
// Errors name it as the contract does.
#[serde(default, rename = "RequestHeader")]
pub struct FullHeader {
    /// [`RequestHeader::remaining_ms`].
    pub remaining_ms: u32,
    /// [`RequestHeader::session`].
    pub session: u64,
    /// [`RequestHeader::sequence`].
    pub sequence: u64,
    /// [`RequestHeader::acked_below`].
    pub acked_below: u64,
    /// [`SessionOffer::opens`] while the session may not be open yet; otherwise 0.
    pub opens: u64,
    /// Whether the client can do without the answer, so that a missing permission is not recorded.
    pub is_probe: bool,
}

/// Leaves out the last two fields as far as they have their defaults.
impl Serialize for FullHeader {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { remaining_ms, session, sequence, acked_below, opens, is_probe } = *self;
        match (opens, is_probe) {
            (0, false) => (remaining_ms, session, sequence, acked_below).serialize(serializer),
            (_, false) => (remaining_ms, session, sequence, acked_below, opens).serialize(serializer),
            (_, true) => (remaining_ms, session, sequence, acked_below, opens, is_probe).serialize(serializer),
        }
    }
}

impl From<RequestHeader> for FullHeader {
    fn from(RequestHeader { remaining_ms, session, sequence, acked_below }: RequestHeader) -> Self {
        Self { remaining_ms, session, sequence, acked_below, opens: 0, is_probe: false }
    }
}

impl From<FullHeader> for RequestHeader {
    fn from(FullHeader { remaining_ms, session, sequence, acked_below, .. }: FullHeader) -> Self {
        Self { remaining_ms, session, sequence, acked_below }
    }
}
