//! One node asks another a [`Question`], on behalf of a client that reaches only the first.
//!
//! ```text
//!   asking node                                  peer port of the other
//!       |-- Hello(Client, own name and incarnation) -->|   checked as for a peer: cluster, secret, certificate
//!       |<----------------------------------- Welcome --|
//!       |-- Peer(Question) ---------------------------->|
//!       |<---------------------- Peer(Report), closed --|
//! ```
//!
//! An inquiry has a connection of its own, and needs no admission. So it also reaches a node that waits to be admitted,
//! and the asked node keeps no record of the asker.
//!
//! # Caveats
//! - Nodes before 0.2.0 refuse an inquiry as the hello of a client on the wrong port.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use trine_gateway::inquiry::{Question, Report};
use trine_primitives::ids::NodeId;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::{Hello, Role, Welcome};
use trine_protocol::{ErrorCode, codec};
use trine_tls::Dialer;

use crate::native::{Connection, NodeIdentity};

/// Makes the reports of this node.
#[derive(Clone)]
pub(super) struct Reporter(pub(super) Arc<dyn Fn(Question) -> BoxFuture<'static, Report> + Send + Sync>);

impl Reporter {
    /// Answers an inquiry after its handshake; None if it breaks off.
    pub(super) async fn answer<S: AsyncRead + AsyncWrite + Unpin>(&self, mut connection: Connection<S>) -> Option<()> {
        let frame = connection.read_frame().await.ok()?.filter(|frame| frame.kind == Kind::Peer)?;
        let report = (self.0)(codec::decode("Question", &frame.body).ok()?).await;
        connection.put_frame(&Frame::peer(report.encode())).ok()?;
        connection.flush().await.ok()
    }
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reporter")
    }
}

/// Whether a hello on the peer port is an inquiry. A client that has the wrong port names no cluster in its first
/// hello.
pub(in crate::native) fn is_inquiry(hello: &Hello) -> bool {
    hello.role == Role::Client && hello.cluster_id != 0 && hello.incarnation != 0
}

/// Why an inquiry has brought no report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoReport {
    /// The node does not answer at this address.
    NoAnswer,
    /// A node of this cluster answers there, and its version knows no inquiries.
    TooOld,
}

/// The report of a node; None if that node does not answer at this address. `had_tls` is as in [`Dialer::connect`].
pub(super) async fn ask(
    way: (Dialer, bool),
    node: NodeId,
    address: String,
    own: &NodeIdentity,
    question: &Question,
) -> Option<Report> {
    try_ask(way, node, address, own, question).await.ok()
}

/// Like [`ask`], with the reason for a missing report.
pub(super) async fn try_ask(
    (dialer, mut had_tls): (Dialer, bool),
    node: NodeId,
    address: String,
    own: &NodeIdentity,
    question: &Question,
) -> Result<Report, NoReport> {
    let greeting = async {
        let mut connection = Connection::new(dialer.connect(&address, node.as_str(), &mut had_tls).await.ok()?.ok()?);
        let hello = Hello::peer(own.node.as_str(), own.incarnation.0, own.cluster_id, own.credentials.clone());
        connection.put_frame(&Hello { role: Role::Client, ..hello }.to_frame()).ok()?;
        let answer = connection.read_frame().await.ok()??;
        Some((connection, answer))
    };
    let (mut connection, answer) = greeting.await.ok_or(NoReport::NoAnswer)?;
    match Welcome::from_frame(&answer) {
        Ok(_) => {}
        // A node checks the id of the cluster before the role, and only a wrong role has this code.
        Err(refusal) if refusal.code == ErrorCode::InvalidArgument => return Err(NoReport::TooOld),
        Err(_) => return Err(NoReport::NoAnswer),
    }
    let asking = async {
        connection.put_frame(&Frame::peer(codec::encode(question))).ok()?;
        let frame = connection.read_frame().await.ok()?.filter(|frame| frame.kind == Kind::Peer)?;
        Report::decode(&frame.body).filter(|report| report.status.node == node.as_str())
    };
    asking.await.ok_or(NoReport::NoAnswer)
}
