//! The wire protocol, byte for byte, against the outer part of a node: a listener, real sessions over loopback, and a
//! gateway whose answers the test decides.

mod bench;
mod cut_off;
mod handshake;
mod peers;
mod session;
mod tls;
mod unsent;
