//! The client, against a small server over loopback whose answers each test gives itself.

mod batches;
mod calls;
mod failover;
mod near;
mod partitioned;
mod routes;
mod server;
mod sessions;
mod subscriptions;
mod waits;
