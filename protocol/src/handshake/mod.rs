//! The handshake: the first frames of a connection, which settle identity and version.
//!
//! ```text
//!  connecting side                    listening node
//!       |------ Hello ------------------->|   within 2 s, or the node closes the connection
//!       |<----- Welcome ------------------|   the connection is open
//!       |<----- Goodbye(error), closed ---|   or: wrong version, cluster or credentials, or the first frame is no hello
//! ```
//!
//! The connecting side sends nothing more until the welcome arrives, because the version, limits and number of groups
//! in it determine what to send. TLS, if configured, lies below all this.
//!
//! # Invariants
//! - Both sides speak the version in the welcome, which lies in the range of both.
//! - Every version can read a hello, a welcome and a goodbye, so these only ever grow at the end.
//!
//! # Caveats
//! - The hello carries the credentials as plain bytes: without TLS, anybody on the path can read them.
//! - This module checks form, version and cluster. Only the node can tell whether the credentials are right and whether
//!   the incarnation is the one it knows under that name.

#[doc(hidden)]
pub mod offers;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec;
use crate::error::{Error, ErrorCode};
use crate::frame::{Frame, Kind};
use crate::limits;
use crate::validate::at_most;

/// The oldest version of the protocol that this crate speaks.
pub const VERSION_MIN: u16 = 1;
/// The newest version of the protocol that this crate speaks.
pub const VERSION_MAX: u16 = 1;

/// The text `TRNE`: the first thing in a hello.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Magic;

impl Magic {
    /// The text.
    pub const TEXT: &'static str = "TRNE";
}

impl Serialize for Magic {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(Self::TEXT)
    }
}

impl<'de> Deserialize<'de> for Magic {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text == Self::TEXT {
            return Ok(Self);
        }
        Err(serde::de::Error::custom(format_args!("the magic is {:?} and not 'TRNE'", text.get(..8).unwrap_or(&text))))
    }
}

/// The role of the connecting side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Sends requests.
    Client,
    /// Another node, which sends frames of kind `Peer`.
    Peer,
}

/// The first frame from the connecting side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// `TRNE`.
    pub magic: Magic,
    /// The oldest protocol version that the sender speaks.
    pub version_min: u16,
    /// The newest one, at least `version_min`.
    pub version_max: u16,
    /// The sender's role.
    pub role: Role,
    /// The node's name, or a name that the client chooses, for logs and metrics: 1 to [`limits::NAME_BYTES_MAX`] bytes.
    pub name: String,
    /// Of a node: a random number, new with each data directory. Clients may send any.
    pub incarnation: u64,
    /// The cluster to connect to, or 0 for any. A client that reconnects sends the id that it has learnt, because an
    /// address may have passed to another cluster.
    pub cluster_id: u64,
    /// The credentials that the node is configured to require, or empty. At most [`limits::CREDENTIALS_BYTES_MAX`]
    /// bytes.
    #[serde(default)]
    pub credentials: Bytes,
}

/// Accepts a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The version that both sides speak from here on.
    pub version: u16,
    /// The node's name.
    pub node: String,
    /// A random number, new with each data directory of the node.
    pub incarnation: u64,
    /// A random number, fixed when the cluster is created; never 0.
    pub cluster_id: u64,
    /// The number of groups, 1 to [`limits::GROUPS_MAX`]. It never changes. A client needs it to route names to groups.
    pub groups: u32,
    /// The node's limits.
    pub limits: Limits,
}

/// The limits of a node that a client can run into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// As [`limits::FRAME_BYTES_MAX`].
    pub frame_bytes_max: u32,
    /// As [`limits::VALUE_BYTES_MAX`].
    pub value_bytes_max: u32,
    /// As [`limits::KEY_BYTES_MAX`].
    pub key_bytes_max: u32,
    /// As [`limits::NAME_BYTES_MAX`].
    pub name_bytes_max: u32,
    /// As [`limits::IN_FLIGHT_MAX`].
    pub in_flight_max: u32,
    /// As [`limits::DEADLINE_MS_MAX`].
    pub deadline_ms_max: u32,
}

impl Default for Limits {
    /// The limits of this crate.
    fn default() -> Self {
        Self {
            frame_bytes_max: limits::FRAME_BYTES_MAX as u32,
            value_bytes_max: limits::VALUE_BYTES_MAX as u32,
            key_bytes_max: limits::KEY_BYTES_MAX as u32,
            name_bytes_max: limits::NAME_BYTES_MAX as u32,
            in_flight_max: limits::IN_FLIGHT_MAX as u32,
            deadline_ms_max: limits::DEADLINE_MS_MAX,
        }
    }
}

impl Hello {
    /// A client's hello, for any cluster and all versions that this crate speaks.
    pub fn client(name: impl Into<String>, credentials: Bytes) -> Self {
        Self {
            magic: Magic,
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            role: Role::Client,
            name: name.into(),
            incarnation: 0,
            cluster_id: 0,
            credentials,
        }
    }

    /// A node's hello, for all versions that this crate speaks.
    pub fn peer(node: impl Into<String>, incarnation: u64, cluster_id: u64, credentials: Bytes) -> Self {
        Self { role: Role::Peer, incarnation, cluster_id, ..Self::client(node, credentials) }
    }

    /// The frame that carries it.
    pub fn to_frame(&self) -> Frame {
        Frame::new(Kind::Hello, codec::encode(self))
    }

    /// Reads the first frame of a connection.
    ///
    /// # Errors
    /// `BadFrame` if it is not a hello, `MalformedBody` if the hello cannot be decoded, `TooLarge` and
    /// `InvalidArgument` if a field is out of range. The caller sends the error as [`Frame::goodbye`] and closes the
    /// connection.
    pub fn from_frame(frame: &Frame) -> Result<Self, Error> {
        if frame.kind != Kind::Hello {
            return Err(Error::new(
                ErrorCode::BadFrame,
                format!("the first frame is a {:?} and not a Hello", frame.kind),
            ));
        }
        let hello: Self = codec::decode("Hello", &frame.body)?;
        if hello.name.is_empty() {
            return Err(Error::new(ErrorCode::InvalidArgument, "Hello.name is empty"));
        }
        at_most("Hello.name", hello.name.len(), limits::NAME_BYTES_MAX)?;
        at_most("Hello.credentials", hello.credentials.len(), limits::CREDENTIALS_BYTES_MAX)?;
        Ok(hello)
    }

    /// Returns the newest version that both sides speak.
    ///
    /// # Errors
    /// `UnsupportedVersion`, with both ranges in its message.
    pub fn negotiate(&self) -> Result<u16, Error> {
        let version = self.version_max.min(VERSION_MAX);
        if version >= self.version_min.max(VERSION_MIN) {
            return Ok(version);
        }
        let min = self.version_min;
        let max = self.version_max;
        let message =
            format!("the hello offers versions {min} to {max}, this node speaks {VERSION_MIN} to {VERSION_MAX}");
        Err(Error::new(ErrorCode::UnsupportedVersion, message))
    }
}

impl Welcome {
    /// The frame that carries it.
    pub fn to_frame(&self) -> Frame {
        Frame::new(Kind::Welcome, codec::encode(self))
    }

    /// Reads the answer to a hello.
    ///
    /// # Errors
    /// The node's own error if it rejected the hello; `BadFrame`, `MalformedBody` or `UnsupportedVersion` if the answer
    /// is invalid.
    pub fn from_frame(frame: &Frame) -> Result<Self, Error> {
        match frame.kind {
            Kind::Welcome => {}
            Kind::Goodbye => return Err(frame.decode_error()?),
            other => {
                return Err(Error::new(ErrorCode::BadFrame, format!("the hello was answered with a {other:?} frame")));
            }
        }
        let welcome: Self = codec::decode("Welcome", &frame.body)?;
        if !(VERSION_MIN..=VERSION_MAX).contains(&welcome.version) {
            let message = format!("the node chose version {}, which was not offered", welcome.version);
            return Err(Error::new(ErrorCode::UnsupportedVersion, message));
        }
        Ok(welcome)
    }
}

/// Checks a hello against the node's own cluster and versions, and returns the welcome.
///
/// # Errors
/// `UnsupportedVersion`; `WrongCluster` if the hello names another cluster.
pub fn welcome(hello: &Hello, node: &str, incarnation: u64, cluster_id: u64, groups: u32) -> Result<Welcome, Error> {
    let version = hello.negotiate()?;
    if hello.cluster_id != 0 && hello.cluster_id != cluster_id {
        let message = format!("this node is of cluster {cluster_id:016x}, the hello means {:016x}", hello.cluster_id);
        return Err(Error::new(ErrorCode::WrongCluster, message));
    }
    Ok(Welcome { version, node: node.into(), incarnation, cluster_id, groups, limits: Limits::default() })
}

#[cfg(test)]
mod tests;
