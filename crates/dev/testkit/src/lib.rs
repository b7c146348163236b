//! Test helpers that several packages share: they start real nodes on loopback and observe them.
//!
//! | module | job |
//! | --- | --- |
//! | [`process`] | starts a program, keeps its output, and ends it with the test |
//! | [`turn`] | bounds how many tests with real nodes run at the same time |
//! | [`ports`] | finds ports that no other test uses, in this process or in another one |
//! | [`sandbox`] | a folder and ports for one cluster, and the commands that run there |
//! | [`clients`] | clients of the nodes in a sandbox, and questions about who leads |
//! | [`cluster`] | three nodes, each of which can be killed and restarted alone |
//! | [`certificates`] | makes certificates, good and bad ones |
//! | [`samples`] | a request of each command, and the permissions that it needs |
//! | [`wait`] | waits for something that can be observed, with a deadline |
//! | [`http`] | sends one request and reads the answer |
//! | [`redis`] | a `redis-server` on a socket of its own |
//! | [`disk`] | a small file system that can fill up |
//! | [`paths`] | finds the repository, and a `trine` that is already built |
//! | [`python`] | finds a Python with the modules that a test needs |
//!
//! The crate does not depend on the server's library, so a change in the server does not rebuild it. Cargo tells the path
//! of the `trine` binary only to the tests of that package, so they pass it in.
//!
//! Everything here panics if something goes wrong: a test has nobody to return an error to.

pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod disk;
pub mod http;
pub mod paths;
pub mod ports;
pub mod process;
pub mod python;
pub mod redis;
pub mod samples;
pub mod sandbox;
pub mod turn;
pub mod wait;
