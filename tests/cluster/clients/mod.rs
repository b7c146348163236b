//! Clients in several languages, and clients that go away.
//!
//! | file | promise |
//! | --- | --- |
//! | `dropped` | acquires, releases, enqueues, subscriptions and near reads may be dropped at any await |
//! | `go` | the Go module passes its own tests, and the examples of its page run |
//! | `gone` | what clients that died or hung up had waited for is for the next living one |
//! | `one_port` | clients and commands work through one forwarded port, beside another cluster with the same id and names |
//! | `python` | a client in another language, written from the protocol's description alone, works |
//! | `scenarios` | the clients in Python, TypeScript and Go pass the same scenarios, and run each other's jobs under faults |
//! | `typescript` | the TypeScript package passes its own tests, and the examples of its page run |
//! | `walkthrough` | the REST walk-through from a fresh start; a killed cluster comes back with everything it acknowledged |

mod dropped;
mod go;
mod gone;
mod one_port;
mod python;
mod scenarios;
mod silence;
mod typescript;
mod walkthrough;
