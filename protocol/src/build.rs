//! The formats that a node can read. Nodes tell each other in their handshake, and operators in their status.
//!
//! While a cluster is upgraded, two versions of Trine run in it. Each version reads a range of *feature levels*. The
//! cluster has one level, and a node writes nothing that this level does not have, so every node can read it.
//!
//! ```text
//!   Hello, Welcome:  [ field, field, ..., build, lives, introduction ]     a version skips the elements that it does not know
//! ```
//!
//! The handshake also says which lives a node has had on its data directory ([`Life`]). So the other nodes notice if
//! its disk is an old copy.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::error::Error;
use crate::frame::{Frame, Kind};
use crate::handshake::{Hello, Limits, Magic, Role, Welcome};

/// The program of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The lowest feature level that it reads.
    pub level_min: u32,
    /// The highest feature level that it reads.
    pub level_max: u32,
    /// Its version, as in `trine --version`.
    pub version: String,
}

impl Default for Build {
    /// The first release, which does not say what it is.
    fn default() -> Self {
        Self { level_min: 1, level_max: 1, version: "0.1.0".to_owned() }
    }
}

/// The time from one start of a node to the next, on one data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    /// Counts the starts on this directory, from 1.
    pub number: u64,
    /// A random number.
    pub id: u32,
    /// How often the node has written to its directory that it goes on.
    pub age: u32,
}

impl Life {
    /// The lives of the node that sends a [`Hello`] or a [`Welcome`], the present one last. Empty if its version knows
    /// none.
    ///
    /// # Errors
    /// `MalformedBody` if the frame is neither.
    pub fn of_sender(frame: &Frame) -> Result<Vec<Self>, Error> {
        match frame.kind {
            Kind::Welcome => Ok(codec::decode::<NodeWelcome>("Welcome", &frame.body)?.lives.unwrap_or_default()),
            _ => Ok(codec::decode::<NodeHello>("Hello", &frame.body)?.lives.unwrap_or_default()),
        }
    }
}

/// The introduction of its cluster by the sender of a [`Hello`] or a [`Welcome`].
///
/// # Errors
/// `MalformedBody` if the frame is neither.
pub fn introduction_of_sender(frame: &Frame) -> Result<String, Error> {
    match frame.kind {
        Kind::Welcome => Ok(codec::decode::<NodeWelcome>("Welcome", &frame.body)?.introduction),
        _ => Ok(codec::decode::<NodeHello>("Hello", &frame.body)?.introduction),
    }
}

/// Fields are told apart by their position, so only the last ones can be left out.
fn before(introduction: &str, lives: Vec<Life>) -> Option<Vec<Life>> {
    (!lives.is_empty() || !introduction.is_empty()).then_some(lives)
}

/// A [`Hello`] with the build of the node that sends it.
#[derive(Serialize, Deserialize)]
struct NodeHello {
    magic: Magic,
    version_min: u16,
    version_max: u16,
    role: Role,
    name: String,
    incarnation: u64,
    cluster_id: u64,
    #[serde(default)]
    credentials: Bytes,
    #[serde(default)]
    build: Build,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lives: Option<Vec<Life>>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    introduction: String,
}

/// A [`Welcome`] with the build of the node that sends it.
#[derive(Serialize, Deserialize)]
struct NodeWelcome {
    version: u16,
    node: String,
    incarnation: u64,
    cluster_id: u64,
    groups: u32,
    limits: Limits,
    #[serde(default)]
    build: Build,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lives: Option<Vec<Life>>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    introduction: String,
}

impl Build {
    /// The frame of a node's hello, which says what it runs.
    pub fn hello(self, hello: Hello) -> Frame {
        self.hello_with_lives(hello, Vec::new())
    }

    /// The same, with the node's lives, the present one last.
    pub fn hello_with_lives(self, hello: Hello, lives: Vec<Life>) -> Frame {
        self.hello_with_introduction(hello, lives, String::new())
    }

    /// The same, with what the node says of its cluster. This crate does not interpret that.
    pub fn hello_with_introduction(self, hello: Hello, lives: Vec<Life>, introduction: String) -> Frame {
        let lives = before(&introduction, lives);
        let Hello { magic, version_min, version_max, role, name, incarnation, cluster_id, credentials } = hello;
        let build = self;
        let hello = NodeHello {
            magic,
            version_min,
            version_max,
            role,
            name,
            incarnation,
            cluster_id,
            credentials,
            build,
            lives,
            introduction,
        };
        Frame::new(Kind::Hello, codec::encode(&hello))
    }

    /// The frame of a node's welcome, which says what it runs.
    pub fn welcome(self, welcome: Welcome) -> Frame {
        self.welcome_with_lives(welcome, Vec::new())
    }

    /// The same, with the node's lives, the present one last.
    pub fn welcome_with_lives(self, welcome: Welcome, lives: Vec<Life>) -> Frame {
        self.welcome_with_introduction(welcome, lives, String::new())
    }

    /// The same, with what the node says of its cluster.
    pub fn welcome_with_introduction(self, welcome: Welcome, lives: Vec<Life>, introduction: String) -> Frame {
        let lives = before(&introduction, lives);
        let Welcome { version, node, incarnation, cluster_id, groups, limits } = welcome;
        let welcome =
            NodeWelcome { version, node, incarnation, cluster_id, groups, limits, build: self, lives, introduction };
        Frame::new(Kind::Welcome, codec::encode(&welcome))
    }

    /// The build of the sender of a [`Hello`] or a [`Welcome`]: the first release if it names none.
    ///
    /// # Errors
    /// `MalformedBody` if the frame is neither.
    pub fn of_sender(frame: &Frame) -> Result<Self, Error> {
        match frame.kind {
            Kind::Welcome => Ok(codec::decode::<NodeWelcome>("Welcome", &frame.body)?.build),
            _ => Ok(codec::decode::<NodeHello>("Hello", &frame.body)?.build),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handshake::welcome;

    #[test]
    fn a_build_travels_behind_what_the_first_release_reads() {
        let build = Build { level_min: 1, level_max: 7, version: "9.8.7".into() };
        let hello = Hello::peer("node2", 3, 5, Bytes::from_static(b"secret"));
        let welcome = welcome(&hello, "node1", 1, 5, 3).unwrap();
        let (said, answered) = (build.clone().hello(hello.clone()), build.clone().welcome(welcome.clone()));
        assert_eq!(Hello::from_frame(&said).unwrap(), hello);
        assert_eq!(Welcome::from_frame(&answered).unwrap(), welcome);
        assert_eq!(Build::of_sender(&said).unwrap(), build);
        assert_eq!(Build::of_sender(&answered).unwrap(), build);
        assert_eq!(Build::of_sender(&hello.to_frame()).unwrap(), Build::default());
        assert_eq!(Build::of_sender(&welcome.to_frame()).unwrap(), Build::default());
        assert_eq!((Life::of_sender(&said).unwrap(), Life::of_sender(&answered).unwrap()), (vec![], vec![]));
    }

    #[test]
    fn lives_travel_behind_the_build() {
        let build = Build { level_min: 1, level_max: 7, version: "9.8.7".into() };
        let lives = vec![Life { number: 1, id: 9, age: 70_000 }, Life { number: 2, id: u32::MAX, age: 0 }];
        let hello = Hello::peer("node2", 3, 5, Bytes::new());
        let welcome = welcome(&hello, "node1", 1, 5, 3).unwrap();
        let said = build.clone().hello_with_lives(hello.clone(), lives.clone());
        let answered = build.clone().welcome_with_lives(welcome.clone(), lives.clone());
        assert_eq!(
            (Hello::from_frame(&said).unwrap(), Build::of_sender(&said).unwrap()),
            (hello.clone(), build.clone())
        );
        assert_eq!(Welcome::from_frame(&answered).unwrap(), welcome);
        assert_eq!(Life::of_sender(&said).unwrap(), lives);
        assert_eq!(Life::of_sender(&answered).unwrap(), lives);
        assert_eq!(Life::of_sender(&hello.to_frame()).unwrap(), vec![]);
    }
}
