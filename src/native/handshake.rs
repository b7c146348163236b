//! The accepting side of the handshake: checks the hello against this node and port.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use trine_gateway::log_limit;
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::build::Build;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::offers::health_hint;
use trine_protocol::handshake::{self, Hello, Role, Welcome};
use trine_protocol::limits::HANDSHAKE_MS_MAX;
use trine_protocol::saved::compared;
use trine_protocol::{Error, ErrorCode};
use trine_replica::start::Introduction;
use trine_telemetry::metrics::{self, Refused};
use trine_text::printable::cut;
use trine_tls::Proof;

use super::Connection;
use super::peer::inquiry::is_inquiry;

const LOG_TARGET: &str = "trine::api::native::handshake";

/// Bytes of a goodbye that the log repeats. Anybody may send one.
const QUOTED_BYTES_MAX: usize = 512;

/// A node's identity in a handshake, and the credentials that it requires.
#[derive(Clone)]
pub struct NodeIdentity {
    /// The node's name.
    pub node: NodeId,
    /// Identifies the node's data directory.
    pub incarnation: Incarnation,
    /// The id of the node's cluster.
    pub cluster_id: u64,
    /// Groups of the cluster.
    pub groups: u32,
    /// The credentials that the other side must present; empty if none.
    pub credentials: Bytes,
    /// The version and feature levels of the node's program.
    pub build: Build,
}

impl fmt::Debug for NodeIdentity {
    /// Omits the credentials, which do not belong in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, incarnation, cluster_id, groups, credentials, build } = self;
        f.debug_struct("NodeIdentity")
            .field("node", node)
            .field("incarnation", incarnation)
            .field("cluster_id", cluster_id)
            .field("groups", groups)
            .field("credentials", &format_args!("{} bytes", credentials.len()))
            .field("build", build)
            .finish()
    }
}

impl NodeIdentity {
    fn has_credentials(&self, hello: &Hello) -> bool {
        self.credentials.is_empty() || same(&compared(&self.credentials), &compared(&hello.credentials))
    }

    /// Checks a hello that arrived on the port for `role`, and makes the answer.
    fn check(&self, hello: &Hello, role: Role) -> Result<Welcome, Error> {
        // First, because the other errors tell of this cluster.
        if !self.has_credentials(hello) {
            return Err(Error::new(ErrorCode::Unauthenticated, "the credentials are missing or wrong"));
        }
        let welcome = handshake::welcome(hello, self.node.as_str(), self.incarnation.0, self.cluster_id, self.groups)?;
        if hello.role != role && !(role == Role::Peer && is_inquiry(hello)) {
            let message = format!("this port is for the role {role:?}, but the hello has the role {:?}", hello.role);
            return Err(Error::new(ErrorCode::InvalidArgument, message));
        }
        // A client may omit the cluster's id. A peer must not, or it would pass for a member of every cluster.
        if role == Role::Peer && hello.cluster_id != self.cluster_id {
            return Err(Error::new(ErrorCode::WrongCluster, "a peer must state its cluster"));
        }
        Ok(welcome)
    }
}

/// Compares in a time that depends only on the lengths, so that the delay of an answer reveals nothing about the
/// secret.
fn same(expected: &[u8], given: &[u8]) -> bool {
    let differing = expected.iter().zip(given).fold(0, |differing, (a, b)| differing | (a ^ b));
    expected.len() == given.len() && differing == 0
}

/// The role of a port, and a callback for a hello with another cluster id. That returns the hint for the refusal, or an
/// error in its place if the caller may not learn this cluster's id.
type Port<'a> = (Role, &'a (dyn Fn(&Hello, &Frame) -> Result<String, Error> + Sync));

/// Performs the handshake of a new connection. `admit` gets the hello and its frame, decides last, and turns the
/// welcome into the frame that is sent. Returns None if the handshake was refused; the other side then got one error,
/// and the connection is closed.
pub(super) async fn perform_handshake<S, A>(
    mut connection: Connection<S>,
    identity: &NodeIdentity,
    port: Port<'_>,
    admit: A,
) -> Option<(Connection<S>, Hello)>
where
    S: AsyncRead + AsyncWrite + Unpin,
    A: AsyncFnOnce(&Hello, &Frame, Welcome) -> Result<Frame, Error>,
{
    let first = tokio::time::timeout(Duration::from_millis(HANDSHAKE_MS_MAX), connection.read_frame());
    let error = match first.await {
        Err(_) => too_late(),
        // A connection that closes without a frame is a port check and not worth a log line.
        Ok(Ok(None)) => return None,
        Ok(Err(error)) => error.to_error(),
        Ok(Ok(Some(frame))) if frame.kind == Kind::Goodbye => return hear_refusal(&frame),
        Ok(Ok(Some(frame))) => match check_hello(&frame, identity, port, connection.proof(), admit).await {
            Ok((hello, welcome)) => {
                connection.put_frame(&welcome).expect("a welcome is a small frame");
                return Some((connection, hello));
            }
            Err(error) => error,
        },
    };
    refuse(connection, &error).await;
    None
}

/// The error for a handshake that times out. The client may only have stalled, so its code invites a retry.
pub(super) fn too_late() -> Error {
    Error::new(ErrorCode::NotReady, format!("no handshake within {HANDSHAKE_MS_MAX} ms"))
}

/// Logs that the other side has rejected this node's certificate.
fn hear_refusal<T>(goodbye: &Frame) -> Option<T> {
    metrics::node().refuse(Refused::Handshake);
    if let Ok(error) = goodbye.decode_error()
        && let Some(suppressed) = log_limit::allow("refused by the other side")
    {
        let error = error.to_string();
        tracing::warn!(target: LOG_TARGET, error = %cut(&error, QUOTED_BYTES_MAX), suppressed, "the other side of a connection refuses this node");
    }
    None
}

async fn check_hello<A>(
    frame: &Frame,
    identity: &NodeIdentity,
    (role, stranger): Port<'_>,
    proof: &Proof,
    admit: A,
) -> Result<(Hello, Frame), Error>
where
    A: AsyncFnOnce(&Hello, &Frame, Welcome) -> Result<Frame, Error>,
{
    let hello = Hello::from_frame(frame)?;
    let welcome = identity.check(&hello, role).map_err(|error| match error.code {
        ErrorCode::WrongCluster => stranger(&hello, frame).map_or_else(|refusal| refusal, |hint| error.with_hint(hint)),
        _ => error,
    })?;
    if let (Role::Peer, Proof::Node(name)) = (role, proof)
        && **name != *hello.name
    {
        let message = format!("the certificate is that of {name}, and the hello is from {}", hello.name);
        return Err(Error::new(ErrorCode::Unauthenticated, message));
    }
    let welcome = admit(&hello, frame, welcome).await?;
    Ok((hello, welcome))
}

/// Sends the reason to the other side, and closes.
pub(super) async fn refuse<S: AsyncRead + AsyncWrite + Unpin>(connection: Connection<S>, error: &Error) {
    let answers_health_check = [true, false].map(health_hint).contains(&error.hint.as_str());
    if !answers_health_check {
        record_refusal(connection.from, error);
    }
    connection.close_with(&Frame::goodbye(error)).await;
}

fn record_refusal(from: Option<IpAddr>, error: &Error) {
    metrics::node().refuse(match error.code {
        ErrorCode::Unauthenticated => Refused::Unauthenticated,
        ErrorCode::WrongCluster => Refused::WrongCluster,
        ErrorCode::TooManyConnections => Refused::TooManyConnections,
        _ => Refused::Handshake,
    });
    if let Some(suppressed) = log_limit::allow("handshake refused") {
        let address = from.map(tracing::field::display);
        // Every node that joins is refused for a moment. The dialing side warns if that lasts.
        if serde_json::from_str::<Introduction>(&error.hint).is_ok() {
            tracing::info!(target: LOG_TARGET, address, %error, suppressed, "handshake refused");
        } else {
            tracing::warn!(target: LOG_TARGET, address, %error, suppressed, "handshake refused");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(credentials: &'static str) -> NodeIdentity {
        let node = NodeId::numbered(1);
        NodeIdentity {
            node,
            incarnation: Incarnation(7),
            cluster_id: 5,
            groups: 3,
            credentials: Bytes::from(credentials),
            build: Build::default(),
        }
    }

    fn code(identity: &NodeIdentity, hello: &Hello, role: Role) -> Option<ErrorCode> {
        identity.check(hello, role).err().map(|error| error.code)
    }

    #[test]
    fn credentials_must_be_the_same_whole() {
        for (given, expected) in
            [("secret", None), ("", Some(())), ("secre", Some(())), ("secretx", Some(())), ("Secret", Some(()))]
        {
            let hello = Hello::client("c", Bytes::from(given));
            let refused = code(&identity("secret"), &hello, Role::Client);
            assert_eq!(refused, expected.map(|()| ErrorCode::Unauthenticated), "{given:?}");
        }
        assert_eq!(code(&identity(""), &Hello::client("c", Bytes::from("any")), Role::Client), None);
    }

    #[test]
    fn invisible_characters_around_a_secret_do_not_count() {
        let is_welcome =
            |own, given| code(&identity(own), &Hello::client("c", Bytes::from(given)), Role::Client).is_none();
        for (own, given) in [("secret\n", "secret"), ("secret", "\u{feff}secret \r\n"), ("\n", "\n")] {
            assert!(is_welcome(own, given), "{own:?}, {given:?}");
        }
        assert!(!is_welcome("\n", "") && !is_welcome("\n", " "), "a blank secret is not none");
    }

    #[test]
    fn a_peer_names_its_cluster_and_takes_the_right_port() {
        let peer = |cluster_id| Hello::peer("node2", 1, cluster_id, Bytes::new());
        assert_eq!(code(&identity(""), &peer(5), Role::Peer), None);
        assert_eq!(code(&identity(""), &peer(6), Role::Peer), Some(ErrorCode::WrongCluster));
        assert_eq!(code(&identity(""), &peer(0), Role::Peer), Some(ErrorCode::WrongCluster));
        assert_eq!(code(&identity(""), &peer(5), Role::Client), Some(ErrorCode::InvalidArgument));
        assert_eq!(
            code(&identity(""), &Hello::client("c", Bytes::new()), Role::Peer),
            Some(ErrorCode::InvalidArgument)
        );
    }
}
