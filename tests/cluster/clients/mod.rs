//! Clients in several languages, and clients that go away.
//!
//! | file | promise |
//! | --- | --- |
//! | `dropped` | acquires, releases, enqueues, subscriptions and reads of the client-side cache may be dropped at any await |
//! | `first_command` | a new client needs no request and no second connection before its first command |
//! | `gone` | what clients that died or hung up had waited for is for the next living one |
//! | `one_port` | clients and commands work through one forwarded port, beside another cluster with the same id and names |
//! | `walkthrough` | the REST walk-through from a fresh start; a killed cluster comes back with everything it acknowledged |

mod dropped;
mod first_command;
mod gone;
mod one_port;
mod silence;
mod walkthrough;
